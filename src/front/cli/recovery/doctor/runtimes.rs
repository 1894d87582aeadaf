//! Finds OCI runtimes with a known flaw. An image's working directory and mounts reach the runtime as they are.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::base::sys::child;
use crate::base::sys::time::monotonic;
use crate::worker::linux::programs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flaw {
    pub runtime: &'static str,
    pub advisory: &'static str,
    pub fixed_in: &'static str,
    /// Parts of the `--version` of older builds that have the fix.
    backports: &'static [&'static str],
}

/// Of all installed runtimes, because the shim falls back from one to the other.
pub fn flaws() -> Vec<Flaw> {
    FLAWS.into_iter().filter(|flaw| version_text(flaw.runtime).is_some_and(|text| flaw.affects(&text))).collect()
}

impl Flaw {
    /// `text` begins like `runc version 1.1.5+ds1`.
    fn affects(&self, text: &str) -> bool {
        let version = numbers(text.split_whitespace().nth(2).unwrap_or_default());
        !version.is_empty() && version < numbers(self.fixed_in) && !self.backports.iter().any(|it| text.contains(it))
    }
}

fn version_text(runtime: &str) -> Option<String> {
    let mut command = Command::new(programs::find(runtime).ok()?);
    let running = command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    String::from_utf8(child::output(running.ok()?, monotonic() + TIMEOUT).ok()?).ok()
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-', '+', '~']).take(3).map_while(|part| part.parse().ok()).collect()
}

const FLAWS: [Flaw; 2] = [
    Flaw { runtime: "runc", advisory: "CVE-2024-21626", fixed_in: "1.1.12", backports: &["1.1.5+ds1-1+deb12u"] },
    Flaw { runtime: "crun", advisory: "CVE-2022-27650", fixed_in: "1.4.4", backports: &[] },
];
const TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_compared_by_its_numbers() {
        let check = |version| FLAWS[0].affects(&format!("runc version {version}"));
        assert_eq!(["1.1.9", "1.0.0~rc93", "1.1.5+ds1\ncommit: 1.1.5+ds1-1+b1"].map(check), [true; 3]);
        assert_eq!(["1.1.12", "1.10", "unknown", "1.1.5+ds1\ncommit: 1.1.5+ds1-1+deb12u1"].map(check), [false; 4]);
    }
}
