//! Judges what clients and watchers of one key have seen, by nothing but their own records.
//!
//! Versions order all writes, so no search for a linearization is needed: the order of the versions is the only candidate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

#[derive(Clone, Debug)]
pub struct Call {
    pub began: Instant,
    pub ended: Instant,
    pub outcome: Outcome,
}

/// Every write has a value of its own. The version 0 means that the key is absent.
#[derive(Clone, Debug)]
pub enum Outcome {
    Read {
        version: u64,
        value: u64,
    },
    /// `expected` is the condition of a swap.
    Written {
        value: u64,
        expected: Option<u64>,
        version: u64,
    },
    Overtaken {
        value: u64,
        expected: u64,
    },
    /// The write was refused for certain.
    Refused {
        value: u64,
    },
    Unknown {
        value: u64,
    },
}

impl Call {
    fn version(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Read { version, .. } | Outcome::Written { version, .. } => Some(version),
            _ => None,
        }
    }
}

/// All versions that the key is known to have had. `logs` are the outputs of the example.
pub fn versions(calls: &[Call], logs: &[String]) -> BTreeSet<u64> {
    let watched = logs.iter().flat_map(|log| log.lines()).filter_map(|line| line.strip_prefix(CHANGED)?.parse().ok());
    calls.iter().filter_map(Call::version).chain(watched).collect()
}

pub fn check_linearizable(calls: &[Call], versions: &BTreeSet<u64>) -> Result<(), String> {
    let mut writes = BTreeMap::new();
    for call in calls {
        if let Outcome::Written { value, .. }
        | Outcome::Overtaken { value, .. }
        | Outcome::Refused { value }
        | Outcome::Unknown { value } = call.outcome
        {
            writes.insert(value, call);
        }
    }
    let mut by_end: Vec<&Call> = calls.iter().collect();
    by_end.sort_by_key(|call| call.ended);
    let mut newest = 0;
    let newest_by_end: Vec<u64> = by_end
        .iter()
        .map(|call| {
            newest = newest.max(call.version().unwrap_or(0));
            newest
        })
        .collect();
    let mut versions_of_values = BTreeMap::new();
    for call in calls {
        let ended_before = by_end.partition_point(|other| other.ended < call.began);
        let floor = ended_before.checked_sub(1).map_or(0, |last| newest_by_end[last]);
        let is_right = match call.outcome {
            Outcome::Read { version: 0, .. } => floor == 0,
            Outcome::Read { version, value } => {
                let is_of_a_write = writes.get(&value).is_some_and(|write| match write.outcome {
                    Outcome::Written { version: written, .. } => written == version && write.began < call.ended,
                    Outcome::Unknown { .. } => write.began < call.ended,
                    _ => false,
                });
                let is_applied_once = *versions_of_values.entry(value).or_insert(version) == version;
                version >= floor && is_of_a_write && is_applied_once
            }
            Outcome::Written { expected, version, .. } => {
                let before = versions.range(..version).next_back().copied().unwrap_or(0);
                version > floor && expected.is_none_or(|expected| expected == before)
            }
            Outcome::Overtaken { expected, .. } => versions.last().is_some_and(|last| *last > expected),
            Outcome::Refused { .. } | Outcome::Unknown { .. } => true,
        };
        if !is_right {
            return Err(format!("{:?} is wrong; version {floor} was acknowledged before it began", call.outcome));
        }
    }
    Ok(())
}

/// After each list of all entries, a watch has every later version, once and in order.
pub fn check_watch(log: &str, versions: &BTreeSet<u64>) -> Result<(), String> {
    let mut seen = 0;
    for line in log.lines() {
        if let Some(version) = line.strip_prefix("settings as of version ") {
            seen = version.parse().unwrap();
        } else if let Some(version) = line.strip_prefix(CHANGED) {
            let next = versions.range(seen + 1..).next().copied();
            if version.parse().ok() != next {
                return Err(format!("a watch has version {version} after {seen}, and the next one is {next:?}"));
            }
            seen = next.unwrap();
        }
    }
    if versions.last() == Some(&seen) { Ok(()) } else { Err(format!("a watch ends at version {seen}")) }
}

/// `fences` has the fence of each version of the meter that was acknowledged or read.
pub fn check_fences(fences: &BTreeMap<u64, u64>) -> Result<(), String> {
    match fences.iter().zip(fences.values().skip(1)).find(|((_, fence), next)| next < fence) {
        Some(((version, fence), next)) => {
            Err(format!("the fence {next} has written after {fence} in version {version}"))
        }
        None => Ok(()),
    }
}

/// The versions and fences of the meter's writes that a box has logged as accepted.
pub fn logged_fences(log: &str) -> impl Iterator<Item = (u64, u64)> {
    log.lines().filter_map(|line| {
        let (version, fence) = line.strip_prefix("meter read in version ")?.split_once(" with the fence ")?;
        Some((version.parse().ok()?, fence.parse().ok()?))
    })
}

const CHANGED: &str = "key has changed in version ";

#[test]
fn a_gap_in_a_watch_and_an_old_fence_are_found() {
    let versions = [3, 5, 8].into();
    let log = |versions: &[u64]| -> String { versions.iter().map(|version| format!("{CHANGED}{version}\n")).collect() };
    assert_eq!(check_watch(&log(&[3, 5, 8]), &versions), Ok(()));
    for wrong in [&[3, 8][..], &[5, 3, 8], &[3, 5], &[3, 5, 5, 8]] {
        assert!(check_watch(&log(wrong), &versions).is_err(), "{wrong:?}");
    }
    assert!(check_fences(&[(1, 2), (2, 3), (3, 2)].into()).is_err());
}
