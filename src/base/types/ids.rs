//! Identifiers and counters, one type each so that none is taken for another.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::date;

/// Characters of a printed id. 36^25 > 2^128.
pub const ID_LENGTH: usize = 25;

/// As many digits as fit 64 bits. Numbers of 128 bits are divided by a function and multiplied in several steps, so that ids
/// are printed and read by parts of this length: every request names an object by its printed id.
const PART: usize = 12;

/// Prints 128 bits as 25 characters `[0-9a-z]`, most significant first.
pub fn base36(mut value: u128) -> String {
    const EACH: u128 = 36_u128.pow(PART as u32);
    let mut digits = [b'0'; ID_LENGTH];
    for part in digits.rchunks_mut(PART) {
        let mut rest = (value % EACH) as u64;
        value /= EACH;
        for digit in part.iter_mut().rev() {
            *digit = b"0123456789abcdefghijklmnopqrstuvwxyz"[(rest % 36) as usize];
            rest /= 36;
        }
    }
    String::from_utf8_lossy(&digits).into_owned()
}

/// Reads what [`base36`] prints; `None` for another length, another character, or a number over 128 bits.
pub fn parse_base36(text: &str) -> Option<u128> {
    if text.len() == ID_LENGTH { digits(text) } else { None }
}

/// The first and the last number whose printed form begins with `prefix`; `None` when there is none. The empty prefix
/// stands for every number.
pub fn prefix_range(prefix: &str) -> Option<(u128, u128)> {
    if prefix.is_empty() {
        return Some((0, u128::MAX));
    }
    let others = u32::try_from(ID_LENGTH.checked_sub(prefix.len())?).ok()?;
    let each = 36_u128.pow(others);
    let first = digits(prefix)?.checked_mul(each)?;
    // 25 times `z` is more than 128 bits hold.
    Some((first, first.saturating_add(each - 1)))
}

/// The number that these digits are.
fn digits(text: &str) -> Option<u128> {
    text.as_bytes().chunks(PART).try_fold(0_u128, |value, part| {
        let number = part.iter().try_fold(0_u64, |number, byte| {
            let digit = match byte {
                b'0'..=b'9' => byte - b'0',
                b'a'..=b'z' => byte - b'a' + 10,
                _ => return None,
            };
            Some(number * 36 + u64::from(digit))
        })?;
        value.checked_mul(36_u128.pow(part.len() as u32))?.checked_add(u128::from(number))
    })
}

/// The text is not an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id must be 25 characters of 0-9 and a-z")]
pub struct ParseIdError;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&base36(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                parse_base36(text).map(Self).ok_or(ParseIdError)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_u128(self.0)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
                } else {
                    u128::deserialize(deserializer).map(Self)
                }
            }
        }
    };
}

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The next one.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

id!(
    /// An object of any kind; unique within its kind.
    // Aligned as its halves: with a word beside it, as in most entries of the store's trees, it takes 24 bytes, not 32.
    #[repr(Rust, packed(8))]
    ObjectId
);
id!(
    /// A node: the CN of its certificate and the id of its node object.
    NodeId
);
id!(
    /// A swarm: the O of its certificates and the id of its cluster object.
    ClusterId
);
id!(
    /// A change, chosen by the caller before its first attempt.
    ChangeId
);

impl ChangeId {
    /// An id that sorts by when it was made: 48 bits of milliseconds, then 80 random bits. Any 128 bits will do, but those
    /// that are made within a moment are neighbours among the remembered changes, and so in the processor's cache. Clocks
    /// that disagree cost that and nothing else.
    pub const fn ordered(time_ms: u64, random: u128) -> Self {
        Self((time_ms as u128) << 80 | random >> 48)
    }
}

id!(
    /// One unbroken history of a swarm; recovery and restore begin a new one.
    Lineage
);
counter!(
    /// A Raft member; small, from a replicated counter, never used again.
    RaftId
);
counter!(
    /// A position in the Raft log.
    Index
);
counter!(
    /// A Raft term.
    Term
);
counter!(
    /// Counts committed changes, without gaps. An object's version is the revision that last wrote it.
    Revision
);

impl From<NodeId> for ObjectId {
    fn from(id: NodeId) -> Self {
        Self(id.0)
    }
}

impl From<ClusterId> for ObjectId {
    fn from(id: ClusterId) -> Self {
        Self(id.0)
    }
}

impl From<ObjectId> for NodeId {
    fn from(id: ObjectId) -> Self {
        Self(id.0)
    }
}

/// Milliseconds since 1970-01-01 UTC, from the leader's wall clock. JSON shows RFC 3339.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(pub u64);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // jiff ends with the year 9999, and the calendar repeats every 400 years.
        const ERA_MS: u64 = 146_097 * 86_400_000;
        let time = date::in_utc(self.0 % ERA_MS).expect("the first era ends in 2370");
        let year = self.0 / ERA_MS * 400 + u64::from(time.year().unsigned_abs());
        write!(f, "{year:04}-{:02}-{:02}T", time.month(), time.day())?;
        write!(f, "{:02}:{:02}:{:02}.{:03}Z", time.hour(), time.minute(), time.second(), time.millisecond())
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { serializer.serialize_u64(self.0) }
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let time_ns = date::parse_rfc3339_ns(&String::deserialize(deserializer)?);
            let time_ms = time_ns.and_then(|time_ns| u64::try_from(time_ns.div_euclid(1_000_000)).ok());
            return time_ms.map(Self).ok_or_else(|| serde::de::Error::custom("expected a time since 1970 in RFC 3339"));
        }
        u64::deserialize(deserializer).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_survives_printing() {
        for value in [0, 1, 35, 36, u128::MAX, 0x0123_4567_89ab_cdef] {
            assert_eq!(base36(value).parse::<ObjectId>(), Ok(ObjectId(value)));
        }
        for bad in ["", "short", "zzzzzzzzzzzzzzzzzzzzzzzzz", "0000000000000000000000_00", "000000000000000000000000A"]
        {
            assert_eq!(bad.parse::<ObjectId>(), Err(ParseIdError), "{bad}");
        }
    }

    #[test]
    fn an_id_is_printed_in_base_36() {
        for (value, text) in [
            (35, "000000000000000000000000z"),
            (36_u128.pow(12), "0000000000001000000000000"),
            (36_u128.pow(24) - 1, "0zzzzzzzzzzzzzzzzzzzzzzzz"),
            (u128::MAX, "f5lxx1zz5pnorynqglhzmsp33"),
        ] {
            assert_eq!((base36(value).as_str(), parse_base36(text)), (text, Some(value)));
        }
    }

    #[test]
    fn a_prefix_stands_for_the_ids_that_print_with_it() {
        assert_eq!(prefix_range(""), Some((0, u128::MAX)));
        for value in [0, 1, 36, 0x0123_4567_89ab_cdef, u128::MAX - 1, u128::MAX] {
            let text = base36(value);
            for length in 0..=ID_LENGTH {
                let (first, last) = prefix_range(&text[..length]).unwrap();
                assert!(first <= value && value <= last, "{text} {length}");
                assert!(base36(first).starts_with(&text[..length]) && base36(last).starts_with(&text[..length]));
                assert!(first == 0 || !base36(first - 1).starts_with(&text[..length]));
                assert!(last == u128::MAX || !base36(last + 1).starts_with(&text[..length]));
            }
        }
        for bad in ["zz", "A", "-", "00000000000000000000000000"] {
            assert_eq!(prefix_range(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_timestamp_prints_as_rfc_3339() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_795_452_689_123, "2026-11-23T16:51:29.123Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(Timestamp(millis).to_string(), text);
            assert_eq!(serde_json::from_value::<Timestamp>(text.into()).unwrap(), Timestamp(millis));
        }
    }

    #[test]
    fn a_timestamp_after_the_year_9999_is_printed_too() {
        assert_eq!(Timestamp(253_402_300_800_000).to_string(), "10000-01-01T00:00:00.000Z");
        assert_eq!(Timestamp(u64::MAX).to_string(), "584556019-04-03T14:25:51.615Z");
    }

    #[test]
    fn a_timestamp_before_1970_is_refused() {
        assert!(serde_json::from_value::<Timestamp>("1969-12-31T23:59:59.9999Z".into()).is_err());
    }
}
