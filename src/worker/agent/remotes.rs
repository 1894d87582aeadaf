//! Which manager a worker asks next: at random among those with the best record.
//!
//! swarmkit weighs its managers with smoothed observations (`remotes/remotes.go`); what matters of it is that a manager
//! which failed is asked after those which did not, and that workers spread over the rest.

use std::collections::BTreeMap;

use crate::base::sys::entropy::SeededEntropy;

/// A manager that failed so often is no worse than one that failed oftener: it gets its chance again.
const MOST_FAILURES: u32 = 8;

/// Addresses of managers, and how they have served lately.
#[derive(Debug)]
pub struct Remotes {
    /// Failures since the last success.
    failures: BTreeMap<String, u32>,
    /// Addresses that a person gave: kept whatever the swarm says, since they may be names that it does not know.
    given: Vec<String>,
    /// Since a manager last served, one has said that this node was removed.
    disowned: bool,
    /// Since then, one would have been taken only for want of another.
    doubted: bool,
    random: SeededEntropy,
}

impl Remotes {
    /// Begins with these; `given` stay when the swarm names others.
    pub fn new(known: impl IntoIterator<Item = String>, given: Vec<String>, seed: u64) -> Self {
        let mut remotes = Self {
            failures: BTreeMap::new(),
            given,
            disowned: false,
            doubted: false,
            random: SeededEntropy::new(seed),
        };
        remotes.replace(known);
        remotes
    }

    /// These are the managers now. What is known of those that stay is kept.
    pub fn replace(&mut self, addrs: impl IntoIterator<Item = String>) {
        let given = self.given.clone();
        let addrs = addrs.into_iter().chain(given).filter(|addr| !addr.is_empty());
        let known = std::mem::take(&mut self.failures);
        let failures = |addr: &String| known.get(addr).copied().unwrap_or(0);
        self.failures = addrs.map(|addr| (failures(&addr), addr)).map(|(failures, addr)| (addr, failures)).collect();
    }

    /// One of those that failed least; `None` when none is known.
    pub fn choose(&mut self) -> Option<String> {
        let least = self.failures.values().min()?;
        let best: Vec<&String> =
            self.failures.iter().filter(|(_, failures)| *failures == least).map(|(addr, _)| addr).collect();
        let place = self.random.below(best.len() as u64) as usize;
        best.get(place).map(|addr| (*addr).clone())
    }

    /// It answered. What the others failed at in an outage of all of them says little of the day when this one is gone: each is worth
    /// a try then.
    pub fn served(&mut self, addr: &str) {
        (self.disowned, self.doubted) = (false, false);
        self.failures.values_mut().for_each(|failures| *failures = (*failures).min(1));
        if let Some(failures) = self.failures.get_mut(addr) {
            *failures = 0;
        }
    }

    /// It did not, or ended what it had begun.
    pub fn failed(&mut self, addr: &str) {
        if let Some(failures) = self.failures.get_mut(addr) {
            *failures = (*failures + 1).min(MOST_FAILURES);
        }
    }

    /// It says that this node was removed. True when that is to be believed: when each of the others has said so too, or has
    /// failed, since the first who did. One that failed before may be back, and know better.
    pub fn disowned_by(&mut self, addr: &str) -> bool {
        if !std::mem::replace(&mut self.disowned, true) {
            self.failures.values_mut().for_each(|failures| *failures = 0);
        }
        self.failed(addr);
        self.failures.values().all(|failures| *failures > 0)
    }

    /// Whether a manager has said so since one last served.
    pub const fn is_disowned(&self) -> bool {
        self.disowned
    }

    /// It would do if there were no other. True when that is so: when each of the others has failed since the first time that
    /// this was asked after a manager had served.
    pub fn is_last_resort(&mut self, addr: &str) -> bool {
        if !std::mem::replace(&mut self.doubted, true) {
            self.failures.values_mut().for_each(|failures| *failures = 0);
        }
        self.failures.iter().all(|(other, failures)| other == addr || *failures > 0)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.failures.len()
    }

    /// Whether nobody is known.
    pub fn is_empty(&self) -> bool {
        self.failures.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remotes(addrs: &[&str]) -> Remotes {
        Remotes::new(addrs.iter().map(|addr| (*addr).to_owned()), vec!["given:1".to_owned()], 3)
    }

    /// How often each was chosen.
    fn chosen(remotes: &mut Remotes) -> BTreeMap<String, u32> {
        let mut counts = BTreeMap::new();
        for _ in 0..300 {
            *counts.entry(remotes.choose().expect("there are some")).or_default() += 1;
        }
        counts
    }

    #[test]
    fn workers_spread_over_managers_that_serve() {
        let counts = chosen(&mut remotes(&["a:1", "b:1"]));
        assert_eq!(counts.len(), 3);
        assert!(counts.values().all(|count| *count > 50), "{counts:?}");
    }

    #[test]
    fn who_is_left_when_the_others_have_failed_is_the_last_resort() {
        let mut remotes = remotes(&["a:1", "b:1"]);
        // What failed long ago may be back.
        remotes.failed("b:1");
        remotes.failed("given:1");
        assert!(!remotes.is_last_resort("a:1"));
        remotes.failed("b:1");
        remotes.failed("given:1");
        assert!(remotes.is_last_resort("a:1") && !remotes.is_last_resort("b:1"));
        remotes.served("b:1");
        assert!(!remotes.is_last_resort("a:1"));
    }

    #[test]
    fn a_manager_that_failed_is_asked_after_the_others_and_not_never() {
        let mut remotes = remotes(&["a:1", "b:1"]);
        remotes.failed("a:1");
        assert!(!chosen(&mut remotes).contains_key("a:1"));
        remotes.failed("b:1");
        remotes.failed("given:1");
        assert_eq!(chosen(&mut remotes).len(), 3);
        for _ in 0..100 {
            remotes.failed("a:1");
            remotes.failed("b:1");
        }
        assert_eq!(chosen(&mut remotes).len(), 1);
        for _ in 0..100 {
            remotes.failed("given:1");
        }
        assert_eq!(chosen(&mut remotes).len(), 3);
        remotes.served("b:1");
        assert_eq!(chosen(&mut remotes).into_keys().collect::<Vec<_>>(), ["b:1"]);
        // Weeks later it is gone: the others are not asked only when it has failed as often as they had.
        remotes.failed("b:1");
        remotes.failed("b:1");
        assert_eq!(chosen(&mut remotes).into_keys().collect::<Vec<_>>(), ["a:1", "given:1"]);
    }

    #[test]
    fn a_removal_is_believed_when_every_other_manager_says_so_or_fails_after_it_was_said() {
        let mut remotes = remotes(&["a:1", "b:1"]);
        remotes.failed("b:1");
        remotes.failed("given:1");
        assert!(!remotes.disowned_by("a:1"), "the others failed before, and were not asked");
        assert_eq!(chosen(&mut remotes).into_keys().collect::<Vec<_>>(), ["b:1", "given:1"]);
        remotes.failed("b:1");
        assert!(!remotes.disowned_by("a:1"));
        // One knows the node: what was said until then counts no more.
        remotes.served("given:1");
        remotes.failed("given:1");
        assert!(!remotes.disowned_by("a:1"));
        remotes.failed("b:1");
        assert!(remotes.disowned_by("given:1"));
    }

    #[test]
    fn managers_that_the_swarm_does_not_name_any_more_are_forgotten_and_given_ones_kept() {
        let mut remotes = remotes(&["a:1", "b:1"]);
        remotes.failed("b:1");
        remotes.replace(["b:1".to_owned(), "c:1".to_owned()]);
        assert_eq!(chosen(&mut remotes).into_keys().collect::<Vec<_>>(), ["c:1", "given:1"]);
        let mut nobody = Remotes::new([], Vec::new(), 1);
        assert!(nobody.choose().is_none() && nobody.is_empty());
    }
}
