//! Parses the values of the labels `skep.backup` and `skep.backup.*`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::{Method, Retention};
use crate::types::labels::{BACKUP, BACKUP_DUMP, BACKUP_LOAD, duration};

/// The value of the label `skep.backup`, with which a service chooses how its data is backed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The service does not have the label.
    Unset,
    /// The service asks for no backup.
    None,
    By(Method),
}

impl Choice {
    pub fn parse(text: &str) -> Result<Self, String> {
        Ok(match text {
            "freeze" => Self::By(Method::Freeze),
            "stop" => Self::By(Method::Stop),
            "live" => Self::By(Method::Live),
            "dump" => Self::By(Method::Dump),
            "none" => Self::None,
            _ => return Err("it must be freeze, stop, live, dump or none".into()),
        })
    }

    /// Returns the choice of a service with these labels. Without `skep.backup`, a dump or load command implies `dump`.
    pub fn of(labels: &BTreeMap<String, String>) -> Self {
        let choice = BACKUP.of(labels);
        let has_command = || BACKUP_DUMP.of(labels).is_some() || BACKUP_LOAD.of(labels).is_some();
        if choice == Self::Unset && has_command() { Self::By(Method::Dump) } else { choice }
    }
}

/// Whether a service with these labels can load a dump: by a command of its own, or by its recipe.
pub fn loads_dumps(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(BACKUP_LOAD.key) || BACKUP.of(labels) == Choice::By(Method::Dump)
}

/// Parses the value of `skep.backup.dump`, `skep.backup.load` or `skep.backup.test`.
pub fn command(text: &str) -> Result<Option<String>, String> {
    let is_valid = (1..=MAX_COMMAND_BYTES).contains(&text.len()) && !text.contains('\0');
    if !is_valid {
        return Err(format!("it must be a command of 1 to {MAX_COMMAND_BYTES} bytes"));
    }
    Ok(Some(text.to_owned()))
}

/// Parses the value of `skep.backup.max-pause`.
pub fn pause_ms(text: &str) -> Result<Option<u64>, String> {
    match duration::label_ms(text) {
        Ok(pause_ms @ 1000..=86_400_000) => Ok(Some(pause_ms)),
        _ => Err("it must be a duration from 1s to 24h, such as 2m".into()),
    }
}

impl Retention {
    pub const NOTHING: Self = Self { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0, yearly: 0 };
    pub const MAX_COUNT: u32 = 10_000;

    /// Returns a retention that keeps every copy which `self` or `other` keeps.
    pub fn union(self, other: Self) -> Self {
        Self {
            last: self.last.max(other.last),
            hourly: self.hourly.max(other.hourly),
            daily: self.daily.max(other.daily),
            weekly: self.weekly.max(other.weekly),
            monthly: self.monthly.max(other.monthly),
            yearly: self.yearly.max(other.yearly),
        }
    }

    /// Returns the retention if it keeps at least one copy, and no count is above [`Self::MAX_COUNT`].
    pub fn check(self) -> Result<Self, String> {
        let is_valid = self != Self::NOTHING && self.counts().iter().all(|(_, count)| *count <= Self::MAX_COUNT);
        if !is_valid {
            return Err(format!("one count must be above 0, and none above {}", Self::MAX_COUNT));
        }
        Ok(self)
    }

    /// Returns the name of each period with its count.
    pub fn counts(self) -> [(&'static str, u32); 6] {
        let Self { last, hourly, daily, weekly, monthly, yearly } = self;
        [
            ("last", last),
            ("hourly", hourly),
            ("daily", daily),
            ("weekly", weekly),
            ("monthly", monthly),
            ("yearly", yearly),
        ]
    }
}

/// Parses text such as `daily=7,weekly=4`. A period that is not named keeps nothing.
impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut keep = Self::NOTHING;
        for item in text.split(',').map(str::trim) {
            let invalid = || format!("{item:.40?} is not last, hourly, daily, weekly, monthly or yearly with =COUNT");
            let (period, count_text) = item.split_once('=').ok_or_else(invalid)?;
            let count = count_text.trim().parse().map_err(|_| invalid())?;
            match period.trim() {
                "last" => keep.last = count,
                "hourly" => keep.hourly = count,
                "daily" => keep.daily = count,
                "weekly" => keep.weekly = count,
                "monthly" => keep.monthly = count,
                "yearly" => keep.yearly = count,
                _ => return Err(invalid()),
            }
        }
        keep.check()
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kept = self.counts().into_iter().filter(|(_, count)| *count > 0);
        let items: Vec<_> = kept.map(|(name, count)| format!("{name}={count}")).collect();
        f.pad(&items.join(","))
    }
}

const MAX_COMMAND_BYTES: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_keeps_only_the_periods_that_it_names() {
        assert_eq!("daily=7, weekly=4".parse(), Ok(Retention { daily: 7, weekly: 4, ..Retention::NOTHING }));
        assert_eq!(Retention::default().to_string().parse(), Ok(Retention::default()));
        for text in ["", "7", "daily", "daily=-1", "daily=0", "dayly=7", "daily=7,", "last=10001"] {
            assert!(text.parse::<Retention>().is_err(), "{text}");
        }
    }
}
