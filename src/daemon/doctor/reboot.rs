//! Finds out whether the machine has updates that take effect only with a reboot.

use std::fs;
use std::path::Path;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebootNeed {
    Kernel {
        running: String,
        installed: String,
    },
    /// `/run/reboot-required` exists, as the packages of Debian and Ubuntu leave it. The list of their names may be empty.
    Packages(Vec<String>),
}

impl RebootNeed {
    /// `running` is the kernel's release, as `uname -r` prints it.
    pub fn find(root: &Path, running: &str) -> Option<Self> {
        let files = fs::read_dir(root.join("boot")).into_iter().flatten().flatten();
        let releases = files.filter_map(|file| Some(file.file_name().to_str()?.strip_prefix("vmlinuz-")?.to_owned()));
        let newer = releases.filter(|it| flavour(it) == flavour(running) && numbers(it) > numbers(running));
        if let Some(installed) = newer.max_by_key(|release| numbers(release)) {
            return Some(Self::Kernel { running: running.to_owned(), installed });
        }
        if !root.join("run/reboot-required").exists() {
            return None;
        }
        let listed = fs::read_to_string(root.join("run/reboot-required.pkgs")).unwrap_or_default();
        let mut packages: Vec<String> = listed.split_whitespace().map(str::to_owned).collect();
        packages.sort();
        packages.dedup();
        Some(Self::Packages(packages))
    }
}

/// Returns the numbers before the first letter: 6, 1, 0 and 18 of `6.1.0-18-cloud-amd64`.
fn numbers(release: &str) -> Vec<u64> {
    release.split(['.', '-', '+', '_']).map_while(|part| part.parse().ok()).collect()
}

/// Returns the variant of a kernel, such as `cloud-amd64`. A machine goes on booting its own, also if another is newer.
fn flavour(release: &str) -> Vec<&str> {
    release.split('-').skip_while(|part| part.starts_with(|first: char| first.is_ascii_digit())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(running: &str, files: &[&str]) -> Option<RebootNeed> {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "libc6\ndbus\nlibc6\n").unwrap();
        }
        RebootNeed::find(root.path(), running)
    }

    #[test]
    fn a_newer_kernel_of_the_same_flavour_needs_a_reboot() {
        for (running, installed, is_needed) in [
            ("6.1.0-9-amd64", "6.1.0-18-amd64", true),
            ("6.1.0-18-amd64", "6.1.0-9-amd64", false),
            ("6.1.0-18-amd64", "6.1.0-18-amd64", false),
            ("6.1.0-9-cloud-amd64", "6.1.0-18-amd64", false),
            ("6.12.38+deb13-amd64", "6.12.41+deb13-amd64", true),
            ("6.8.0-45-generic", "6.11.0-17-generic", true),
            ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-2712", false),
            ("5.14.0-427.13.1.el9_4.x86_64", "5.14.0-503.11.1.el9_5.x86_64", true),
            ("5.14.0-427.13.1.el9_4.x86_64", "0-rescue-5f3c", false),
            ("6.9.7-arch1-1", "linux", false),
        ] {
            let need = RebootNeed::Kernel { running: running.to_owned(), installed: installed.to_owned() };
            assert_eq!(check(running, &[&format!("boot/vmlinuz-{installed}")]), is_needed.then_some(need));
        }
    }

    #[test]
    fn the_packages_that_ask_for_a_reboot_are_named_once() {
        let found = check("6.1.0", &["run/reboot-required", "run/reboot-required.pkgs"]);
        assert_eq!(found, Some(RebootNeed::Packages(vec!["dbus".to_owned(), "libc6".to_owned()])));
        assert_eq!(check("6.1.0", &["run/reboot-required"]), Some(RebootNeed::Packages(Vec::new())));
        assert_eq!(check("6.1.0", &[]), None);
    }
}
