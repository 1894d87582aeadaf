//! Finds OCI runtimes with a known flaw. skep checks an image's paths first, but only the runtime can rule out a race.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use skep_base::sys::child::{self, find_program};
use skep_base::sys::time::monotonic;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flaw {
    pub runtime: &'static str,
    pub advisory: &'static str,
    pub fixed_in: &'static str,
    /// The first version of the series that `fixed_in` belongs to, if earlier ones have a fix of their own.
    since: &'static str,
}

/// Of the runtimes that the shim may use. It falls back from crun to runc where cgroups are not purely of version 2.
pub fn flaws() -> Vec<Flaw> {
    let is_runc_unused = find_program("crun").is_ok() && Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let relevant = FLAWS.into_iter().filter(|flaw| !(is_runc_unused && flaw.runtime == "runc"));
    relevant.filter(|flaw| version_text(flaw.runtime).is_some_and(|text| flaw.affects(&text))).collect()
}

impl Flaw {
    /// `text` begins like `runc version 1.1.5+ds1`.
    fn affects(&self, text: &str) -> bool {
        let version = numbers(text.split_whitespace().nth(2).unwrap_or_default());
        (numbers(self.since)..numbers(self.fixed_in)).contains(&version)
    }
}

fn version_text(runtime: &str) -> Option<String> {
    let mut command = Command::new(find_program(runtime).ok()?);
    let running = command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    String::from_utf8(child::output(running.ok()?, monotonic() + TIMEOUT).ok()?).ok()
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-', '+', '~']).take(3).map_while(|part| part.parse().ok()).collect()
}

/// From runc's `CHANGELOG.md` and crun's `NEWS`.
const FLAWS: [Flaw; 3] = [
    Flaw { runtime: "runc", advisory: "CVE-2025-31133", fixed_in: "1.2.8", since: "0" },
    Flaw { runtime: "runc", advisory: "CVE-2025-31133", fixed_in: "1.3.3", since: "1.3" },
    Flaw { runtime: "crun", advisory: "CVE-2022-27650", fixed_in: "1.4.4", since: "0" },
];
const TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_compared_by_its_numbers() {
        let check = |version| FLAWS[..2].iter().any(|flaw| flaw.affects(&format!("runc version {version}")));
        assert_eq!(["1.1.12", "1.0.0~rc93", "1.1.5+ds1\ncommit: 1.1.5", "1.3.2"].map(check), [true; 4]);
        assert_eq!(["1.2.8", "1.3.3", "1.10", "unknown"].map(check), [false; 4]);
    }
}
