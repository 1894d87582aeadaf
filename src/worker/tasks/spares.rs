//! Decides when the node pulls its spare images, and what it reports of them.
//!
//! Each image is pulled again every hour. That asks no registry while the node has the image, and keeps it from being
//! collected for its age. A spare image has no lease, so the node still deletes it when its disk is low.
//! An engine keeps every image that it has pulled, spare or not.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_base::sys::backoff::Backoff;
use skep_base::sys::time::Instant;
use skep_base::types::object::{ContainerSpec, Placement, Runtime, Task, TaskSpec};
use skep_base::types::workload::spare::{MissingSpares, SpareImage};
use skep_base::types::{NodeId, ObjectId};

pub struct Spares {
    node: NodeId,
    /// The images to keep, by their service.
    entries: BTreeMap<ObjectId, Entry>,
    /// The reasons in the report that the swarm has stored.
    stored: BTreeMap<String, String>,
    /// The one pull that is under way. More would compete with those of the node's tasks.
    pulling: Option<SpareImage>,
}

struct Entry {
    spare: SpareImage,
    /// The result of the last attempt, if there was one.
    result: Option<Result<(), String>>,
    failures: u32,
    due_at: Instant,
}

impl Spares {
    pub const fn new(node: NodeId) -> Self {
        Self { node, entries: BTreeMap::new(), stored: BTreeMap::new(), pulling: None }
    }

    /// Sets the images to keep. One with a new name or login is due at once.
    pub fn set_wanted(&mut self, wanted: Vec<SpareImage>) {
        let mut former = std::mem::take(&mut self.entries);
        for spare in wanted {
            let entry = match former.remove(&spare.service) {
                Some(entry) if is_same_pull(&entry.spare, &spare) => Entry { spare, ..entry },
                _ => Entry { spare, result: None, failures: 0, due_at: Instant::default() },
            };
            self.entries.insert(entry.spare.service, entry);
        }
    }

    pub fn set_stored(&mut self, reports: Vec<MissingSpares>) {
        self.stored = reports.into_iter().flat_map(|report| report.reasons).collect();
    }

    /// Returns a task whose image should be pulled now. No other follows until [`Self::finish`] is called.
    pub fn next_pull(&mut self, now: Instant, is_disk_low: impl Fn() -> bool) -> Option<Task> {
        while self.pulling.is_none() {
            let due = self.entries.values().filter(|entry| entry.due_at <= now);
            let spare = due.min_by_key(|entry| entry.due_at)?.spare.clone();
            self.pulling = Some(spare.clone());
            if !spare.lacks_room && !is_disk_low() {
                return Some(task_of(spare));
            }
            self.finish(now, Err("its disk has too little room".to_owned()));
        }
        None
    }

    /// Takes the result of the pull that is under way.
    pub fn finish(&mut self, now: Instant, result: Result<(), String>) {
        let Some(pulled) = self.pulling.take() else { return };
        for entry in self.entries.values_mut().filter(|entry| is_same_pull(&entry.spare, &pulled)) {
            if result.is_ok() {
                entry.due_at = now + REFRESH_PAUSE;
                entry.failures = 0;
            } else {
                entry.due_at = now + Backoff::new(FIRST_RETRY_PAUSE, LONGEST_RETRY_PAUSE).doubled(entry.failures);
                entry.failures += 1;
            }
            entry.result = Some(result.clone());
        }
    }

    /// Returns a report if the stored one names other images than are missing.
    pub fn report(&self) -> Option<MissingSpares> {
        let missing = self.entries.values().filter_map(|entry| {
            let reason = match &entry.result {
                Some(result) => result.as_ref().err()?,
                None => self.stored.get(&entry.spare.image)?,
            };
            Some((entry.spare.image.clone(), format!("{reason:.300}")))
        });
        let reasons: BTreeMap<String, String> = missing.take(MAX_REPORTED).collect();
        let has_changed = reasons.keys().ne(self.stored.keys());
        has_changed.then_some(MissingSpares { node: self.node, reasons })
    }
}

fn is_same_pull(one: &SpareImage, other: &SpareImage) -> bool {
    one.image == other.image && one.registry_auth == other.registry_auth
}

/// Returns a task that has only what an executor needs for a pull.
fn task_of(SpareImage { image, registry_auth, platforms, .. }: SpareImage) -> Task {
    let runtime = Runtime::Container(ContainerSpec { image, registry_auth, ..ContainerSpec::default() }.into());
    let placement = Some(Placement { platforms, ..Placement::default() });
    Task { spec: TaskSpec { runtime, placement, ..TaskSpec::default() }, ..Task::default() }
}

const REFRESH_PAUSE: Duration = Duration::from_secs(3600);
const FIRST_RETRY_PAUSE: Duration = Duration::from_secs(15);
/// A failed pull may have downloaded much, and counts against the registry's rate limit.
const LONGEST_RETRY_PAUSE: Duration = Duration::from_secs(6 * 3600);
/// A manager of 0.8.0 takes a report of at most 32 KiB.
const MAX_REPORTED: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Sensitive;

    fn wanted(login: &str) -> Vec<SpareImage> {
        vec![SpareImage { image: "app".to_owned(), registry_auth: Sensitive(login.into()), ..SpareImage::default() }]
    }

    /// Returns whether a pull is due after `seconds`, and ends it with `result`.
    fn pulls(spares: &mut Spares, seconds: u64, result: Result<(), &str>) -> bool {
        let now = Instant::default() + Duration::from_secs(seconds);
        let is_due = spares.next_pull(now, || false).is_some();
        spares.finish(now, result.map_err(str::to_owned));
        is_due
    }

    #[test]
    fn an_image_is_refreshed_every_hour_without_a_report() {
        let mut spares = Spares::new(NodeId(1));
        spares.set_wanted(wanted(""));
        assert_eq!([0, 3599, 3600].map(|at| pulls(&mut spares, at, Ok(()))), [true, false, true]);
        assert_eq!(spares.report(), None);
    }

    #[test]
    fn a_failure_is_reported_once_and_withdrawn_when_a_new_login_works() {
        let mut spares = Spares::new(NodeId(1));
        spares.set_wanted(wanted("expired"));
        assert_eq!([0, 14, 15, 44].map(|at| pulls(&mut spares, at, Err("denied"))), [true, false, true, false]);
        spares.set_stored(vec![spares.report().unwrap()]);
        spares.set_wanted(wanted("new"));
        assert_eq!(spares.report(), None);
        assert!(pulls(&mut spares, 44, Ok(())));
        assert!(spares.report().unwrap().reasons.is_empty());
    }

    #[test]
    fn a_low_disk_gets_no_spare_image() {
        let mut spares = Spares::new(NodeId(1));
        spares.set_wanted(wanted(""));
        assert!(spares.next_pull(Instant::default(), || true).is_none());
        assert!(spares.report().unwrap().reasons["app"].contains("room"));
    }
}
