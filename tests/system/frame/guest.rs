//! A lived-in virtual machine of `scripts/vm`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::{Mirror, quote};
use crate::command::Ended;

/// It has a new disk, and is deleted when it is dropped. With `VM_KEEP=1` it is taken as it is, and left running.
///
/// Two tests cannot have the same guest, so they run with `--test-threads=1`.
pub struct Guest {
    /// `vm1` or `vm2`.
    pub name: String,
    pub address: String,
    number: u8,
    mirror_port: u16,
}

impl Guest {
    /// Boots guest 1 or 2. The first time, that builds its image.
    #[track_caller]
    pub fn start(number: u8, mirror: &Mirror) -> Self {
        let (name, address) = (format!("vm{number}"), format!("198.51.100.{number}"));
        let guest = Self { name, address, number, mirror_port: mirror.port };
        if !is_kept() {
            guest.vm(&["down", "--wipe"]).ok();
        }
        guest.vm(&["up"]).ok();
        guest.root("systemctl is-system-running --wait || systemctl --failed").ok();
        guest
    }

    /// Copies a file of this machine into the guest.
    #[track_caller]
    pub fn put(&self, file: &Path, path: &str) {
        self.vm(&["put", file.to_str().unwrap(), path]).ok();
    }

    /// Runs a script as root to its end, which is the first command that fails.
    #[track_caller]
    pub fn root(&self, script: &str) -> Ended {
        self.vm(&["run", &format!("timeout {} sh -ec {}", PATIENCE.as_secs(), quote(script))])
    }

    /// Runs a script as the operator, who may use sudo, in that user's home.
    #[track_caller]
    pub fn op(&self, script: &str) -> Ended {
        self.root(&format!("exec runuser -l op -c {}", quote(&format!("set -e; {script}"))))
    }

    /// Repeats a script of root until it succeeds, and returns its output.
    #[track_caller]
    pub fn until(&self, script: &str) -> String {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let ended = self.root(script);
            if ended.code == Some(0) {
                return ended.ok();
            }
            assert!(Instant::now() < deadline, "on {}, not within {PATIENCE:?}: {script}\n{ended:?}", self.name);
            std::thread::sleep(PAUSE);
        }
    }

    #[track_caller]
    pub fn reboot(&self) {
        self.vm(&["reboot"]).ok();
    }

    fn vm(&self, arguments: &[&str]) -> Ended {
        let (began, mut command) = (Instant::now(), Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/vm")));
        command.env("VM_KIND", "lived-in").env("VM_MIRROR_PORT", self.mirror_port.to_string());
        let output = command.arg(self.number.to_string()).args(arguments).stdin(Stdio::null()).output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        eprintln!("{:>4} s {} {:.120}", began.elapsed().as_secs(), self.name, arguments.join(" "));
        Ended { code: output.status.code(), stdout, stderr, took: began.elapsed() }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- {}\n{}", self.name, self.root("journalctl -n 40 -u 'skep*'").stdout);
        }
        if !is_kept() {
            self.vm(&["down", "--wipe"]);
        }
    }
}

pub(super) fn is_kept() -> bool {
    std::env::var_os("VM_KEEP").is_some()
}

/// An emulated guest is slow.
const PATIENCE: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_secs(2);
