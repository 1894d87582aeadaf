//! Values on the command line: sizes, durations, labels, filters, ids.

use std::time::Duration;

use super::exit::Failure;
use skep_base::types::api::Filter;
use skep_base::types::limits::MAX_CONFIG_BYTES;
use skep_base::types::object::{Kind, Sensitive};
use skep_base::types::size::{self, SizeError};
use skep_base::types::{ChangeId, Revision};
use skep_transport::client::WriteId;

pub use crate::syntax::values::{any_duration, pair};

/// `64MiB`, `1.5GiB`, `100000`: bytes. Powers of 1024 for KiB and its like, of 1000 for kB.
pub fn size(text: &str) -> Result<u64, String> {
    size::parse_mixed(text).map_err(|error| match error {
        SizeError::Malformed => {
            "expected a number of bytes, or a number with KiB, MiB or GiB, such as 64MiB".to_owned()
        }
        SizeError::TooLarge => "a size is less than 16 EiB".to_owned(),
    })
}

/// The size of a resource's payload.
pub fn payload_size(text: &str) -> Result<u64, String> {
    match size(text)? {
        size if size < MAX_CONFIG_BYTES as u64 => Ok(size),
        _ => Err(format!("the payload must be smaller than {MAX_CONFIG_BYTES} bytes")),
    }
}

/// `90d`, `1.5h`, `1h30m`, `500ms`: a whole number of milliseconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration =
        any_duration(text).ok_or("expected numbers with the units d, h, m, s or ms, such as 90d, 1h30m or 500ms")?;
    if u64::try_from(duration.as_millis()).is_err() {
        return Err("a duration is at most 584 million years".to_owned());
    }
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return Err("the duration must be a whole number of milliseconds".to_owned());
    }
    Ok(duration)
}

/// A revision, as `version` in JSON shows it.
pub fn revision(text: &str) -> Result<Revision, String> {
    text.parse().map(Revision).map_err(|_| "expected a number, such as the version that `inspect` shows".to_owned())
}

/// A kind of object.
pub fn kind(text: &str) -> Result<Kind, String> {
    Kind::parse(&text.to_ascii_lowercase())
        .ok_or_else(|| format!("not a kind of object; kinds are {}", Kind::ALL.map(Kind::name).join(", ")))
}

/// A join token. What it says is for the manager to check; here it only must not be printed.
pub fn token(text: &str) -> Result<Sensitive, std::convert::Infallible> {
    Ok(Sensitive(text.as_bytes().to_vec()))
}

/// `ID@REV`.
pub fn write_id(text: &str) -> Result<WriteId, String> {
    let bad = || "expected ID@REV, as printed in the error of the earlier attempt".to_owned();
    let (id, after) = text.split_once('@').ok_or_else(bad)?;
    let change: ChangeId = id.parse().map_err(|_| bad())?;
    Ok(WriteId { change, after: Revision(after.parse().map_err(|_| bad())?) })
}

/// One `--filter`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilterTerm {
    /// The name begins with this.
    Name(String),
    /// The id begins with this.
    Id(String),
    /// The label is there, and has the value if one is given.
    Label(String, Option<String>),
    /// A resource of this extension.
    Kind(String),
}

/// `name=P`, `id=P`, `label=K[=V]`, `kind=K`.
pub fn filter(text: &str) -> Result<FilterTerm, String> {
    let bad = || "expected name=P, id=P, label=K, label=K=V or kind=K".to_owned();
    let (field, value) = text.split_once('=').ok_or_else(bad)?;
    if value.is_empty() {
        return Err(bad());
    }
    match field.to_ascii_lowercase().as_str() {
        "name" => Ok(FilterTerm::Name(value.to_owned())),
        "id" => Ok(FilterTerm::Id(value.to_owned())),
        "kind" => Ok(FilterTerm::Kind(value.to_owned())),
        "label" => Ok(match value.split_once('=') {
            Some((key, value)) => FilterTerm::Label(key.to_owned(), Some(value.to_owned())),
            None => FilterTerm::Label(value.to_owned(), None),
        }),
        _ => Err(bad()),
    }
}

/// The filter that several `--filter` make.
pub fn filters(terms: &[FilterTerm]) -> Result<Filter, Failure> {
    let mut filter = Filter::default();
    for term in terms.iter().cloned() {
        match term {
            FilterTerm::Name(prefix) => filter.name_prefixes.push(prefix),
            FilterTerm::Id(prefix) => filter.id_prefixes.push(prefix),
            FilterTerm::Kind(kind) => filter.kinds.push(kind),
            FilterTerm::Label(key, value) => {
                let wanted = filter.labels.entry(key.clone()).or_default();
                if let (Some(one), Some(other)) = (&*wanted, &value)
                    && one != other
                {
                    return Err(Failure::usage(format!("the label {key} cannot be both {one} and {other}")));
                }
                // That it has a value says that it is there.
                *wanted = value.or(wanted.take());
            }
        }
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::exit::show_write_id;

    #[test]
    fn sizes() {
        for (text, bytes) in [
            ("0", 0),
            ("100000", 100_000),
            ("64MiB", 64 << 20),
            ("1gib", 1 << 30),
            ("3kB", 3000),
            ("7B", 7),
            ("2k", 2048),
            ("1.5GiB", 3 << 29),
            ("1.5kB", 1500),
            ("64 MiB", 64 << 20),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5.1MiB", "1,5MiB", "1XB", "99999999999999999999", "18446744073709551615KiB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations() {
        for (text, ms) in [
            ("90d", 90 * 86_400_000),
            ("12h", 43_200_000),
            ("1h30m", 5_400_000),
            ("500ms", 500),
            ("1m1s1ms", 61_001),
            ("0s", 0),
            ("0", 0),
            ("2weeks", 14 * 86_400_000),
            ("0.3333h", 1_199_880),
            ("1.5h", 5_400_000),
            ("1m0.5s", 60_500),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in [
            "",
            "5",
            "d",
            "5M",
            "1us",
            "1h30",
            "-1s",
            "1,5s",
            "1.2.3s",
            "1e3s",
            "inf",
            "1s.s",
            "1 5s",
            "18446744073709551615s1000ms",
            "99999999999999999999d",
            "18446744073709551615d",
        ] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn labels_filters_and_ids() {
        assert_eq!(pair("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(pair("a="), Ok(("a".to_owned(), String::new())));
        assert!(pair("a").is_err() && pair("=b").is_err());

        let terms: Vec<_> = ["name=web", "name=db", "id=0a", "label=x", "label=y=1=2", "kind=route"]
            .into_iter()
            .map(|text| filter(text).unwrap())
            .collect();
        let made = filters(&terms).unwrap();
        assert_eq!(made.name_prefixes, ["web", "db"]);
        assert_eq!((made.id_prefixes, made.kinds), (vec!["0a".to_owned()], vec!["route".to_owned()]));
        assert_eq!(made.labels["x"], None);
        assert_eq!(made.labels["y"].as_deref(), Some("1=2"));
        let labels = |terms: &[&str]| {
            filters(&terms.iter().map(|text| filter(text).unwrap()).collect::<Vec<_>>()).map(|made| made.labels)
        };
        for terms in [["label=a", "label=a=1"], ["label=a=1", "label=a"]] {
            assert_eq!(labels(&terms).unwrap()["a"].as_deref(), Some("1"));
        }
        assert!(labels(&["label=a=1", "label=a=2"]).is_err());
        for text in ["web", "names=x", "name=", "=x"] {
            assert!(filter(text).is_err(), "{text}");
        }

        let id = WriteId { change: ChangeId(12), after: Revision(34) };
        assert_eq!(write_id(&show_write_id(id)), Ok(id));
        for text in ["", "x@1", "0000000000000000000000000", "0000000000000000000000000@x"] {
            assert!(write_id(text).is_err(), "{text}");
        }
    }
}
