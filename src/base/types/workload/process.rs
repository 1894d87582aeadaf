//! The settings of a process that a spec gives as text. Managers check them, and nodes apply them.

use serde::{Deserialize, Serialize};

use crate::types::object::{Driver, Ulimit};
use crate::types::size;

/// The log drivers that need no engine. The empty name means the default.
pub const LOG_DRIVERS: [&str; 5] = ["", "json-file", "local", JOURNALD, "none"];
/// The log driver that also sends each line to systemd's journal.
pub const JOURNALD: &str = "journald";

/// How much of a task's log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    #[doc(hidden)]
    pub file_bytes: u64,
    #[doc(hidden)]
    pub files: usize,
}

impl Rotation {
    /// `None` if the driver keeps no log.
    #[doc(hidden)]
    pub fn of(driver: Option<&Driver>) -> Result<Option<Self>, String> {
        let mut rotation = Self { file_bytes: 1 << 20, files: 4 };
        let Some(driver) = driver else { return Ok(Some(rotation)) };
        match driver.name.as_str() {
            "" | "json-file" | "local" | JOURNALD => {}
            "none" => return Ok(None),
            name => {
                return Err(format!("processes have no log driver {name:?}; use json-file, local, journald or none"));
            }
        }
        let invalid = |name: &str, value: &str| format!("invalid log option {name}={value:.80}");
        if let Some(value) = driver.options.get("max-size") {
            let bytes = size::parse_binary(value).ok().filter(|bytes| *bytes > 0);
            rotation.file_bytes = bytes.ok_or_else(|| invalid("max-size", value))?;
        }
        if let Some(value) = driver.options.get("max-file") {
            rotation.files = value.parse().ok().filter(|files| *files > 0).ok_or_else(|| invalid("max-file", value))?;
        }
        Ok(Some(rotation))
    }
}

/// Returns the options of a log driver that only an engine applies.
pub fn unknown_log_options(driver: &Driver) -> impl Iterator<Item = &str> {
    let known: &[&str] =
        if driver.name == JOURNALD { &["max-size", "max-file", "tag"] } else { &["max-size", "max-file"] };
    driver.options.keys().map(String::as_str).filter(move |option| !known.contains(option))
}

/// A signal by its number, or by its name with or without `SIG`. Empty means `SIGTERM`.
pub fn signal_number(text: &str) -> Result<i32, String> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let offset = |rest: &str| if rest.is_empty() { Some(0) } else { rest.parse::<i8>().ok().map(i32::from) };
    let number = if text.is_empty() {
        Some(libc::SIGTERM)
    } else if let Some(rest) = name.strip_prefix("RTMIN") {
        offset(rest).map(|offset| FIRST_REAL_TIME_SIGNAL + offset)
    } else if let Some(rest) = name.strip_prefix("RTMAX") {
        offset(rest).map(|offset| LAST_SIGNAL + offset)
    } else {
        SIGNALS.iter().find(|(known, _)| *known == name).map(|(_, number)| *number).or_else(|| text.parse().ok())
    };
    number.filter(|number| (1..=LAST_SIGNAL).contains(number)).ok_or_else(|| format!("unknown stop signal {text:.40?}"))
}

/// Such as `SIGKILL`.
pub fn signal_name(number: i32) -> String {
    let known = SIGNALS.iter().find(|(_, known)| *known == number);
    known.map_or_else(|| format!("signal {number}"), |(name, _)| format!("SIG{name}"))
}

/// Every name must be one of [`ULIMITS`].
pub fn check_ulimits(ulimits: &[Ulimit]) -> Result<(), String> {
    let unknown = ulimits.iter().find(|ulimit| !ULIMITS.contains(&ulimit.name.as_str()));
    unknown.map_or(Ok(()), |ulimit| Err(format!("unknown ulimit {:.40?}", ulimit.name)))
}

/// As glibc and Docker number it.
const FIRST_REAL_TIME_SIGNAL: i32 = 34;
pub const LAST_SIGNAL: i32 = 64;
/// Linux's numbers on x86 and ARM (signal(7)). Tasks run there, and the C library of a client may number them otherwise.
const SIGNALS: [(&str, i32); 30] = [
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ILL", 4),
    ("TRAP", 5),
    ("ABRT", 6),
    ("BUS", 7),
    ("FPE", 8),
    ("KILL", 9),
    ("USR1", 10),
    ("SEGV", 11),
    ("USR2", 12),
    ("PIPE", 13),
    ("ALRM", 14),
    ("TERM", 15),
    ("CHLD", 17),
    ("CONT", 18),
    ("STOP", 19),
    ("TSTP", 20),
    ("TTIN", 21),
    ("TTOU", 22),
    ("URG", 23),
    ("XCPU", 24),
    ("XFSZ", 25),
    ("VTALRM", 26),
    ("PROF", 27),
    ("WINCH", 28),
    ("IO", 29),
    ("PWR", 30),
    ("SYS", 31),
];

/// Docker's names of the limits.
pub const ULIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_signal_is_a_name_or_a_number() {
        for (text, number) in [("", 15), ("SIGINT", 2), ("quit", 3), ("9", 9), ("SIGRTMIN+3", 37), ("RTMAX", 64)] {
            assert_eq!(signal_number(text), Ok(number), "{text}");
        }
        for text in ["SIG", "0", "65", "-9", "SIG9", "RTMAX+1", "STOPPP"] {
            assert!(signal_number(text).is_err(), "{text}");
        }
    }

    #[test]
    fn signals_have_the_numbers_of_linux_on_every_client() {
        for (name, number) in [("SIGBUS", 7), ("SIGUSR1", 10), ("SIGUSR2", 12), ("SIGSTOP", 19), ("SIGPWR", 30)] {
            assert_eq!(signal_number(name), Ok(number));
            assert_eq!(signal_name(number), name);
        }
    }

    #[test]
    fn log_options_set_the_rotation() {
        let check = |name: &str, size: &str, files: &str| {
            let options = [("max-size".to_owned(), size.to_owned()), ("max-file".to_owned(), files.to_owned())].into();
            Rotation::of(Some(&Driver { name: name.to_owned(), options })).ok()
        };
        assert_eq!(check("local", "1.5k", "2"), Some(Some(Rotation { file_bytes: 1536, files: 2 })));
        assert_eq!(check("none", "", ""), Some(None));
        assert_eq!(
            [check("", "-1", "2"), check("", "1x", "2"), check("", "1m", "0"), check("gelf", "1m", "1")],
            [None; 4]
        );
    }
}
