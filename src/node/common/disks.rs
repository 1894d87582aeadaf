//! The thread `disks`: tells the leader which of the node's file systems are nearly full. It also drives `checkup`.
//!
//! A healthy node says so once after its start, which removes an earlier report and otherwise writes nothing.
//! The daemon measures its own directories. A helper of the shim looks at the tasks' data, which the daemon's sandbox may hide.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::checkup::Checker;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Received, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::object::TaskState;
use skep_base::types::record::Record;
use skep_base::types::workload::disk::{Content, Disk, DiskReport};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::{NodeId, ObjectId, Status};
use skep_transport::client::{Client, ClientError};
use skep_worker::data::disks::{Directories, directories, measure};
use skep_worker::data::usage;
use skep_worker::executor::Executor;
use skep_worker::oci::volumes::Volumes;
use skep_worker::tasks::{TaskManager, reach};

/// The thread ends when this is dropped.
#[derive(Debug)]
pub struct DiskWatch {
    latest: Arc<Mutex<Option<DiskReport>>>,
    is_read_only: Arc<AtomicBool>,
    _running: Sender<()>,
}

/// What the thread needs of its node.
pub struct Parts {
    pub node: NodeId,
    pub data_dir: PathBuf,
    /// It leads nowhere on a node without executors.
    pub tasks: Weak<TaskManager>,
    pub executors: Vec<Weak<dyn Executor>>,
    pub connect: Box<dyn Fn() -> Result<Client, Status> + Send>,
}

impl DiskWatch {
    pub fn start(parts: Parts, mut checker: Checker) -> io::Result<Self> {
        let (running, stop) = bounded::<()>(1, Gauge::default());
        let watch = Self { latest: Arc::default(), is_read_only: Arc::default(), _running: running };
        let latest = watch.latest.clone();
        let is_read_only = watch.is_read_only.clone();
        thread::spawn("disks", move || {
            let mut runner = Runner::default();
            while !matches!(stop.recv_until(monotonic() + INTERVAL), Received::Closed) {
                let disks = runner.look(&parts);
                let mut own = disks.iter().filter(|disk| disk.holds.first() != Some(&Content::Mounts));
                is_read_only.store(own.any(|disk| disk.is_read_only), Relaxed);
                let news = runner.reports.next(disks.clone());
                *lock(&latest) = Some(DiskReport { node: parts.node, full: runner.reports.full.clone() });
                if let Some(full) = news {
                    runner.send(&parts, full);
                }
                checker.step(&disks, |checkup| parts.report(checkup));
            }
        })?;
        Ok(watch)
    }

    /// Returns whether a disk that all tasks need takes no writes.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only.load(Relaxed)
    }

    /// Returns the last measurement, whether or not a leader has stored it.
    pub fn latest(&self) -> Option<DiskReport> {
        lock(&self.latest).clone()
    }
}

#[derive(Default)]
struct Runner {
    reports: Reports,
    looks: u64,
    directories: Directories,
    /// The tasks at the last search for their disks.
    tasks: Vec<(ObjectId, TaskState)>,
    /// The saved claims are not older than `tasks`.
    knows_claims: bool,
    /// The disks that only a helper finds.
    others: Vec<Disk>,
    /// A helper has looked since the tasks and the claims last changed.
    knows_others: bool,
    /// The disks as they were when their consumers were counted.
    counted: Vec<Disk>,
    /// No helper is asked before this time, so that those which hang do not pile up.
    examine_at: Instant,
    examine_pause: Duration,
    send_at: Instant,
    send_pause: Duration,
}

impl Runner {
    fn look(&mut self, parts: &Parts) -> Vec<Disk> {
        // The table of mounts is long on a node with many containers.
        if self.looks.is_multiple_of(LOOKS_PER_SEARCH) {
            self.directories = directories(&parts.data_dir, |why| {
                if self.looks == 0 {
                    warn!("{why}; that disk is measured only while the node has tasks or volumes");
                }
            });
            self.knows_claims = self.knows_claims || parts.save_claims();
        }
        let mut disks = measure(&self.directories);
        if self.looks.is_multiple_of(LOOKS_PER_HELPER) {
            self.find_others(parts, &disks);
        }
        disks.extend(self.others.iter().cloned());
        self.add_consumers(parts, &mut disks);
        self.looks += 1;
        disks
    }

    /// Starts no helper while the tasks stay the same and all their data is on the `own` disks.
    fn find_others(&mut self, parts: &Parts, own: &[Disk]) {
        let tasks = parts.live_tasks();
        if tasks != self.tasks {
            self.tasks = tasks;
            self.knows_claims = false;
            self.knows_others = false;
        }
        if !parts.has_data() {
            self.others.clear();
        } else if (!self.knows_others || !self.others.is_empty())
            && let Some(disks) = self.examine(parts, false)
        {
            self.others = disks;
            self.knows_others = self.knows_claims;
        }
        self.others.retain(|other| own.iter().all(|disk| disk.path != other.path));
    }

    fn add_consumers(&mut self, parts: &Parts, disks: &mut [Disk]) {
        let is_old = self.looks.is_multiple_of(LOOKS_PER_COUNT);
        let mut crowded = disks.iter().filter(|disk| disk.space.is_nearly_full());
        let is_due = crowded.any(|disk| is_old || self.counted.iter().all(|counted| differs(counted, disk)));
        let fresh = if is_due { self.examine(parts, true) } else { None };
        for disk in disks.iter_mut() {
            if let Some(counted) = fresh.as_ref().unwrap_or(&self.counted).iter().find(|other| other.path == disk.path)
            {
                disk.consumers.clone_from(&counted.consumers);
            }
        }
        if fresh.is_some() {
            self.counted = disks.to_vec();
        }
        self.counted
            .retain(|counted| disks.iter().any(|disk| disk.path == counted.path && !disk.space.has_recovered()));
    }

    fn examine(&mut self, parts: &Parts, counts: bool) -> Option<Vec<Disk>> {
        if monotonic() < self.examine_at {
            return None;
        }
        let result = match parts.executors.iter().find_map(|executor| executor.upgrade()?.helpers()) {
            Some(helpers) if parts.has_data() => reach::disks(&helpers, counts),
            _ => usage::examine(&parts.data_dir, self.directories.clone(), counts),
        };
        match &result {
            Ok(_) => self.examine_pause = Duration::ZERO,
            Err(why) => {
                // A single failure may be the restart of the shim.
                if !self.examine_pause.is_zero() {
                    warn!("cannot measure the disks of the tasks' data: {why}");
                }
                self.examine_pause = (4 * self.examine_pause).clamp(INTERVAL, LONGEST_HELPER_PAUSE);
                self.examine_at = monotonic() + self.examine_pause;
            }
        }
        result.ok()
    }

    fn send(&mut self, parts: &Parts, full: Vec<Disk>) {
        if monotonic() < self.send_at {
            return;
        }
        let report = DiskReport { node: parts.node, full };
        let is_stored = match parts.report(&report) {
            Ok(()) => true,
            Err(status) => {
                debug!("cannot report the node's disks: {status}");
                false
            }
        };
        self.send_pause =
            if is_stored { Duration::ZERO } else { Backoff::new(INTERVAL, LONGEST_PAUSE).after(self.send_pause) };
        self.send_at = monotonic() + self.send_pause;
        self.reports.stored = is_stored.then_some(report.full);
    }
}

impl Parts {
    fn report(&self, record: &impl Record) -> Result<(), Status> {
        (self.connect)()?.report_record(record, TIMEOUT).map_err(ClientError::into_status)
    }

    fn live_tasks(&self) -> Vec<(ObjectId, TaskState)> {
        self.tasks.upgrade().map(|tasks| tasks.live_tasks()).unwrap_or_default()
    }

    /// Returns whether the node has anything that is worth the start of a shim.
    fn has_data(&self) -> bool {
        !self.live_tasks().is_empty()
            || !usage::claimed_paths(&self.data_dir).is_empty()
            || !Volumes::of(&self.data_dir).names().is_empty()
    }

    /// Asks a manager for the paths that are pinned to this node. Returns false if that must be repeated.
    fn save_claims(&self) -> bool {
        if self.executors.is_empty() {
            return true;
        }
        let Ok(mut manager) = (self.connect)() else { return false };
        let Ok(volumes) = manager.live_volumes(TIMEOUT) else { return false };
        let paths: BTreeSet<String> =
            volumes.iter().filter_map(|volume| path_of(&volume.claim.name)).map(str::to_owned).collect();
        usage::save_claimed_paths(&self.data_dir, &paths).is_ok()
    }
}

/// Decides what is reported.
#[derive(Debug, Default)]
struct Reports {
    /// The disks that were nearly full, and have not recovered.
    full: Vec<Disk>,
    /// What the leader has; `None` while that is not known.
    stored: Option<Vec<Disk>>,
}

impl Reports {
    fn next(&mut self, mut disks: Vec<Disk>) -> Option<Vec<Disk>> {
        disks.retain(|disk| !disk.space.has_recovered());
        let has_little_room = !disks.is_empty();
        disks.retain(|disk| disk.space.is_nearly_full() || self.full.iter().any(|known| known.path == disk.path));
        disks.truncate(MAX_REPORTED);
        self.full.clone_from(&disks);
        let largest = |disk: &Disk| disk.consumers.first().map(|largest| (largest.kind, largest.name.clone()));
        let is_news = match &self.stored {
            // A restart must not end the alert of a disk that has not recovered.
            None => !disks.is_empty() || !has_little_room,
            Some(stored) => {
                stored.len() != disks.len()
                    || stored.iter().zip(&disks).any(|(old, new)| differs(old, new) || largest(old) != largest(new))
            }
        };
        is_news.then_some(disks)
    }
}

/// The numbers of a report may be off by a factor of two, so that a disk that fills causes few writes.
fn differs(old: &Disk, new: &Disk) -> bool {
    let is_far = |old: u64, new: u64, least: u64| old.max(new) / 2 > old.min(new).max(least);
    old.path != new.path
        || old.space.is_full() != new.space.is_full()
        || is_far(old.space.free_bytes, new.space.free_bytes, 8 << 20)
        || new.space.lacks_inodes() && is_far(old.space.free_inodes, new.space.free_inodes, 100)
}

const INTERVAL: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(40);
const LOOKS_PER_SEARCH: u64 = 12;
const LOOKS_PER_HELPER: u64 = 3;
const LOOKS_PER_COUNT: u64 = 120;
const LONGEST_HELPER_PAUSE: Duration = Duration::from_secs(1800);
/// More disks might not fit into the record.
const MAX_REPORTED: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::disk::Space;

    /// What a new node reports of a disk of 8 GB with these MiB free: `F` for full, `-` for well, and a space for nothing.
    fn check(free_mib: &[u64]) -> String {
        let mut reports = Reports::default();
        let look = |free_mib: &u64| {
            let space = Space { free_bytes: free_mib << 20, total_bytes: 8_000_000_000, ..Space::default() };
            let Some(full) = reports.next(vec![Disk { space, ..Disk::default() }]) else { return ' ' };
            if reports.stored.insert(full).is_empty() { '-' } else { 'F' }
        };
        free_mib.iter().map(look).collect()
    }

    #[test]
    fn a_disk_that_hovers_at_the_threshold_is_reported_once() {
        assert_eq!(check(&[4000, 600, 500, 520, 500, 630, 700, 600]), "- F   - ");
    }

    #[test]
    fn a_disk_that_goes_on_filling_is_reported_a_few_times() {
        assert_eq!(check(&[500, 400, 200, 150, 5, 0, 3]), "F F F  ");
    }

    #[test]
    fn a_restart_ends_no_report_before_the_disk_has_recovered() {
        assert_eq!(check(&[600, 600, 700]), "  -");
    }

    #[test]
    fn a_small_step_from_nearly_full_to_full_is_reported() {
        assert_eq!(check(&[20, 17, 15, 14]), "F F ");
    }
}
