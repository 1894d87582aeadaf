//! Chooses which of a volume's good backups is restored.
//!
//! Several swarms may write to one repository. Each backup names the lineage of the swarm that made it, and a swarm
//! that is restored from a backup gets a new lineage.

use std::str::FromStr;

use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_deploy::syntax::values::time_ns;

/// The value of `--at`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Asks for the newest backup that is not later than this time.
    Time(Timestamp),
    /// Asks for the backup whose snapshot id begins with this text.
    Id(String),
}

impl FromStr for Moment {
    type Err = String;

    /// Parses an id, an age, a date or a time. A date or a time stands for the end of its day, minute or second. So a
    /// date includes that day's backups, and a time that is copied from a list includes the backup of that row.
    fn from_str(text: &str) -> Result<Self, String> {
        if (8..=64).contains(&text.len()) && text.chars().all(|c| c.is_ascii_hexdigit()) {
            return Ok(Self::Id(text.to_ascii_lowercase()));
        }
        let expected = "expected an age such as 2d, a date, a time such as 2026-01-02T15:04:05Z, or the id of a backup";
        let is_bare_number = text.parse::<f64>().is_ok();
        let time_ms = match time_ns(text) {
            Ok(nanoseconds) if !is_bare_number => nanoseconds / 1_000_000,
            _ => return Err(expected.to_owned()),
        };
        let is_exact = !text.contains('-') || text.contains('.');
        let span_ms = if is_exact {
            1
        } else if text.len() <= "2026-01-02".len() {
            86_400_000
        } else if text.len() <= "2026-01-02T15:04".len() {
            60_000
        } else {
            1000
        };
        Ok(Self::Time(Timestamp(time_ms + span_ms - 1)))
    }
}

/// Returns the backup that `at` asks for, or the newest one. An id must match exactly one snapshot.
///
/// `lineages` has the swarm's own lineage, followed by the lineages of the swarms that it was restored from. A backup
/// whose lineage comes earlier in that list wins, even against a newer backup. Backups of unrelated swarms come last.
/// An example is a test recovery that has written to the same repository.
pub fn choose<'c>(copies: &'c [GoodCopy], lineages: &[String], at: Option<&Moment>) -> Option<&'c GoodCopy> {
    let latest = match at {
        Some(Moment::Id(id)) => return with_id(copies, id),
        Some(Moment::Time(time)) => Some(*time),
        None => None,
    };
    let allowed = copies.iter().filter(|copy| latest.is_none_or(|latest| copy.time <= latest));
    allowed.min_by_key(|copy| (distance(copy, copies, lineages), is_ahead(copy), std::cmp::Reverse(copy.time)))
}

/// Returns the backup whose snapshot id begins with `id`, or `None` if no snapshot or several snapshots match.
fn with_id<'c>(copies: &'c [GoodCopy], id: &str) -> Option<&'c GoodCopy> {
    let mut matching = copies.iter().filter(|copy| copy.snapshot.starts_with(id));
    let first = matching.next()?;
    if matching.all(|other| other.snapshot == first.snapshot) { Some(first) } else { None }
}

/// Chooses a backup of a second volume, to restore together with the backup `first`. It prefers the backup from the
/// same run, then the backup that `at` asks for, and then the backup that is nearest in time.
pub fn companion<'c>(
    copies: &'c [GoodCopy],
    lineages: &[String],
    at: Option<&Moment>,
    first: &GoodCopy,
) -> Option<&'c GoodCopy> {
    if let Some(copy) = of_run(copies, first) {
        return Some(copy);
    }
    // An id names a backup of the first volume, and says nothing about this one.
    if !matches!(at, Some(Moment::Id(_)))
        && let Some(copy) = choose(copies, lineages, at)
    {
        return Some(copy);
    }
    copies.iter().min_by_key(|copy| (copy.lineage != first.lineage, copy.time.0.abs_diff(first.time.0)))
}

/// Returns whether a backup is dated in the future, by this machine's clock.
pub fn is_ahead(copy: &GoodCopy) -> bool {
    copy.is_ahead(Timestamp(wall_ms()))
}

/// Sorts backups so that the newest is last. Backups that are dated in the future count as the oldest.
pub fn oldest_first(mut copies: Vec<GoodCopy>) -> Vec<GoodCopy> {
    let now = Timestamp(wall_ms());
    copies.order_by_key(|copy| (!copy.is_ahead(now), copy.time));
    copies
}

/// Returns a warning if a backup is dated in the future. The cause may also be a wrong clock on this computer.
pub fn clock_warning(name: &str, copies: &[GoodCopy]) -> Option<String> {
    let GoodCopy { snapshot, time, .. } = copies.iter().rfind(|copy| is_ahead(copy))?;
    Some(format!(
        "the backup {snapshot:.8} of {name} is dated {time}, in the future, and counts as the oldest; check this machine's clock"
    ))
}

/// Returns a warning if the replicas of a set would not be restored from the same round of backups. `copies` has the
/// backup of each replica, or `None` for a replica without one.
pub fn set_warning(service: &str, copies: &[Option<&GoodCopy>]) -> Option<String> {
    const ONE_ROUND_MS: u64 = 10 * 60_000;
    let times = || copies.iter().flatten().map(|copy| copy.time);
    let oldest = times().min()?;
    let difference = if copies.contains(&None) {
        "some start EMPTY".to_owned()
    } else if times().any(|time| time.0 > oldest.0 + ONE_ROUND_MS) {
        format!("one has a backup as old as {oldest}")
    } else {
        return None;
    };
    Some(format!("any replica of {service} may become the one that the others copy, and {difference}"))
}

/// Returns the backup in `copies` that was made in the same run as `first`.
pub fn of_run<'c>(copies: &'c [GoodCopy], first: &GoodCopy) -> Option<&'c GoodCopy> {
    copies.iter().find(|copy| copy.run == first.run && !copy.run.is_empty())
}

/// Returns whether an unrelated swarm made the backup: neither this swarm, nor a swarm that it was restored from.
pub fn is_foreign(copy: &GoodCopy, copies: &[GoodCopy], lineages: &[String]) -> bool {
    distance(copy, copies, lineages) == usize::MAX
}

/// Returns the rank of the backup's lineage: 0 for the swarm's own, more for an ancestor, and `usize::MAX` for an
/// unrelated swarm.
fn distance(copy: &GoodCopy, copies: &[GoodCopy], lineages: &[String]) -> usize {
    let mut known: Vec<&String> = lineages.iter().collect();
    // The last backup of each known lineage may name further ancestors.
    for lineage in lineages {
        if let Some(last) = copies.iter().rfind(|other| other.lineage == *lineage) {
            known.extend(&last.ancestors);
        }
    }
    known.iter().position(|lineage| **lineage == copy.lineage).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Returns a backup that was made 3.4 s after the beginning of a day in January 1970.
    fn copy(snapshot: &str, day: u64, lineage: &str, run: &str) -> GoodCopy {
        let snapshot = snapshot.repeat(16);
        let lineage = lineage.to_owned();
        let run = run.to_owned();
        GoodCopy { snapshot, time: Timestamp((day - 1) * DAY_MS + 3400), lineage, run, ..GoodCopy::default() }
    }

    #[test]
    fn the_newest_copy_of_the_nearest_lineage_is_chosen() {
        let own = GoodCopy { ancestors: vec!["old".to_owned()], ..copy("c", 3, "own", "") };
        let copies =
            [copy("a", 1, "old", ""), copy("b", 2, "old", ""), own, copy("d", 4, "old", ""), copy("e", 5, "drill", "")];
        for (lineage, at, expected) in [
            ("own", "", Some("c")),
            ("old", "", Some("d")),
            ("stranger", "", Some("e")),
            ("own", "1970-01-02", Some("b")),
            ("own", "1970-01-02T00:00:03Z", Some("b")),
            ("own", "1970-01-02T00:00:02Z", Some("a")),
            ("own", "1970-01-01T00:00:02Z", None),
            ("own", "2d", Some("c")),
            ("own", "EEEEEEEE", Some("e")),
            ("own", "12345678", None),
        ] {
            let at = (!at.is_empty()).then(|| at.parse::<Moment>().unwrap());
            let chosen = choose(&copies, &[lineage.to_owned()], at.as_ref());
            assert_eq!(chosen.map(|it| &it.snapshot[..1]), expected, "{lineage} {at:?}");
        }
        let foreign = copies.each_ref().map(|copy| is_foreign(copy, &copies, &["own".to_owned()]));
        assert_eq!(foreign, [false, false, false, false, true]);
        assert!(["", "3", "yesterday", "abc"].iter().all(|text| text.parse::<Moment>().is_err()));
    }

    #[test]
    fn a_copy_from_the_future_is_chosen_only_if_there_is_no_other() {
        let copies = [copy("a", 2, "own", ""), copy("b", 100_000, "own", "")];
        assert_eq!(choose(&copies, &[], None), Some(&copies[0]));
        assert_eq!(choose(&copies[1..], &[], None), Some(&copies[1]));
        assert_eq!(oldest_first(copies.to_vec()).last(), Some(&copies[0]));
    }

    #[test]
    fn replicas_that_come_from_different_backups_get_a_warning() {
        let [old, new] = [1, 2].map(|day| copy("a", day, "own", ""));
        let warns = |copies: [Option<&GoodCopy>; 2]| set_warning("pg", &copies).is_some();
        assert!(warns([Some(&old), Some(&new)]) && warns([Some(&new), None]));
        assert!(!warns([Some(&new), Some(&new)]) && !warns([None, None]));
    }

    #[test]
    fn a_tied_volume_comes_from_the_same_run_if_it_can() {
        let copies = [copy("a", 2, "own", "1"), copy("b", 4, "own", "2"), copy("c", 9, "own", "3")];
        for (run, at, expected) in [("1", "", "a"), ("x", "", "c"), ("x", "ffffffff", "b"), ("x", "1970-01-01", "b")] {
            let at = (!at.is_empty()).then(|| at.parse::<Moment>().unwrap());
            let chosen = companion(&copies, &["own".to_owned()], at.as_ref(), &copy("f", 5, "own", run));
            assert_eq!(&chosen.unwrap().snapshot[..1], expected, "{run} {at:?}");
        }
    }
}
