//! Chooses the manager that a worker tries next: a random one among those with the fewest failures.
//!
//! swarmkit weights its managers with smoothed observations (`remotes/remotes.go`). Counting failures keeps the two
//! properties that matter: a failed manager is tried last, and workers spread over the others.

use std::collections::BTreeMap;

use skep_base::sys::entropy::SeededEntropy;

/// The cap on a failure count, so that a manager that failed often is eventually tried again.
const MAX_FAILURES: u32 = 8;

/// The managers' addresses and their recent failures.
#[derive(Debug)]
pub struct Remotes {
    /// Failures since the last success.
    failures: BTreeMap<String, u32>,
    /// Addresses that the operator supplied. They are always kept, because the swarm may not know these names.
    given: Vec<String>,
    /// Whether a manager has reported this node as removed since the last success.
    removal_reported: bool,
    /// Whether [`Self::recount_failures_once`] was called since the last success.
    has_recounted: bool,
    random: SeededEntropy,
}

impl Remotes {
    /// Starts with the addresses `known` and `given`. [`Self::replace`] never removes `given`.
    pub fn new(known: impl IntoIterator<Item = String>, given: Vec<String>, seed: u64) -> Self {
        let mut remotes = Self {
            failures: BTreeMap::new(),
            given,
            removal_reported: false,
            has_recounted: false,
            random: SeededEntropy::new(seed),
        };
        remotes.replace(known);
        remotes
    }

    /// Replaces the managers' addresses. Addresses that remain keep their failure counts.
    pub fn replace(&mut self, addrs: impl IntoIterator<Item = String>) {
        let given = self.given.clone();
        let addrs = addrs.into_iter().chain(given).filter(|addr| !addr.is_empty());
        let known = std::mem::take(&mut self.failures);
        let failures = |addr: &String| known.get(addr).copied().unwrap_or(0);
        self.failures = addrs.map(|addr| (failures(&addr), addr)).map(|(failures, addr)| (addr, failures)).collect();
    }

    /// Picks a random address among those with the fewest failures; `None` if no address is known.
    pub fn choose(&mut self) -> Option<String> {
        let least = self.failures.values().min()?;
        let best: Vec<&String> =
            self.failures.iter().filter(|(_, failures)| *failures == least).map(|(addr, _)| addr).collect();
        let place = self.random.below(best.len() as u64) as usize;
        best.get(place).map(|addr| (*addr).clone())
    }

    /// Records a success of `addr`. Caps the other failure counts at 1, so that an old outage does not delay failover
    /// when `addr` fails later.
    pub fn served(&mut self, addr: &str) {
        self.removal_reported = false;
        self.has_recounted = false;
        for failures in self.failures.values_mut() {
            *failures = (*failures).min(1);
        }
        if let Some(failures) = self.failures.get_mut(addr) {
            *failures = 0;
        }
    }

    /// Records that `addr` did not answer or ended a session.
    pub fn failed(&mut self, addr: &str) {
        if let Some(failures) = self.failures.get_mut(addr) {
            *failures = (*failures + 1).min(MAX_FAILURES);
        }
    }

    /// Records that `addr` reported this node as removed. Returns true once every other manager has agreed or failed
    /// since the first such report. Earlier failures do not count: that manager may be back and still know the node.
    pub fn disowned_by(&mut self, addr: &str) -> bool {
        if !std::mem::replace(&mut self.removal_reported, true) {
            for failures in self.failures.values_mut() {
                *failures = 0;
            }
        }
        self.failed(addr);
        self.failures.values().all(|failures| *failures > 0)
    }

    /// Whether a manager has reported this node as removed since the last success.
    pub const fn is_disowned(&self) -> bool {
        self.removal_reported
    }

    /// Resets the failure counts, if this is the first call since the last success. Only later failures then count for
    /// `have_others_failed`.
    pub(crate) fn recount_failures_once(&mut self) {
        if !std::mem::replace(&mut self.has_recounted, true) {
            for failures in self.failures.values_mut() {
                *failures = 0;
            }
        }
    }

    /// Whether every manager except `addr` has failed.
    pub(crate) fn have_others_failed(&self, addr: &str) -> bool {
        self.failures.iter().all(|(other, failures)| other == addr || *failures > 0)
    }

    /// The number of known addresses.
    pub fn len(&self) -> usize {
        self.failures.len()
    }

    /// Whether no address is known.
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

    /// Counts how often each address is chosen.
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
    fn a_manager_is_the_last_resort_when_all_others_have_failed() {
        let mut remotes = remotes(&["a:1", "b:1"]);
        // A manager that failed long ago may be back.
        remotes.failed("b:1");
        remotes.failed("given:1");
        remotes.recount_failures_once();
        assert!(!remotes.have_others_failed("a:1"));
        remotes.failed("b:1");
        remotes.failed("given:1");
        remotes.recount_failures_once();
        assert!(remotes.have_others_failed("a:1") && !remotes.have_others_failed("b:1"));
        remotes.served("b:1");
        remotes.recount_failures_once();
        assert!(!remotes.have_others_failed("a:1"));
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
        // When `b` fails later, the others are tried soon, despite their many old failures.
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
        // A manager serves the node, which cancels the earlier removal reports.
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
