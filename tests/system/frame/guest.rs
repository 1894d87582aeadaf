//! A virtual machine of `scripts/vm`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::router::lay_cable;
use super::{Lan, Mirror, Router, Switch, quote, run_alone};
use crate::command::Ended;
use crate::needs;

/// It has a new disk, and is deleted when it is dropped. With `VM_KEEP=1` it is taken as it is, and left running.
///
/// Two tests cannot have the same guest, so they run alone.
pub struct Guest {
    /// `vm1` to `vm3`, or `board`.
    pub name: String,
    pub address: String,
    /// `GUEST` of `scripts/vm`.
    id: String,
    kind: Kind,
    /// `VM_ROUTER` of `scripts/vm`.
    router: Option<PathBuf>,
    /// `VM_SWITCH` of `scripts/vm`.
    switch: Option<PathBuf>,
    /// `VM_SUITE` of `scripts/vm`.
    suite: Option<&'static str>,
}

impl Guest {
    /// Makes the test run alone. Returns whether the machine has root and the programs that run a guest.
    pub fn reserve_machine() -> bool {
        run_alone();
        needs::condition(rustix::process::geteuid().is_root(), "root")
            && ["qemu-system-x86_64", "ssh"].into_iter().all(needs::tool)
    }

    /// Boots the lived-in guest 1 or 2. The first time, that builds its image.
    #[track_caller]
    pub fn start(number: u8, mirror: &Mirror) -> Self {
        let guest = Self::new(number, Kind::LivedIn { mirror_port: mirror.port });
        guest.boot_anew();
        guest
    }

    /// Boots the guests 1 and 2 with Debian 12, which has ufw.
    pub fn start_behind_ufw(mirror: &Mirror) -> [Self; 2] {
        let start = |number| {
            let mut guest = Self::new(number, Kind::LivedIn { mirror_port: mirror.port });
            guest.suite = Some("bookworm");
            guest.boot_anew();
            guest
        };
        [1, 2].map(start)
    }

    /// As [`Self::start`], but in a public subnet of its own behind the router.
    #[track_caller]
    pub fn start_rented(number: u8, mirror: &Mirror, router: &Router) -> Self {
        let mut guest = Self::new(number, Kind::LivedIn { mirror_port: mirror.port });
        guest.address = format!("{}.{number}", Router::SUBNETS[usize::from(number) - 1]);
        guest.router = Some(router.sockets.clone());
        guest.boot_anew();
        guest
    }

    /// Boots the guests 1 to 3 as identical boxes with Debian 12, on one link.
    #[track_caller]
    pub fn start_boxes(mirror: &Mirror, switch: &Switch) -> [Self; 3] {
        [1, 2, 3].map(|number| {
            let mut guest = Self::new(number, Kind::LivedIn { mirror_port: mirror.port });
            guest.switch = Some(switch.sockets().to_owned());
            guest.suite = Some("bookworm");
            guest.boot_anew();
            guest
        })
    }

    /// Boots guest 1 or 2 with Docker and without a firewall. Its disk is new also with `VM_KEEP=1`.
    #[track_caller]
    pub fn with_engine(number: u8) -> Self {
        let guest = Self::new(number, Kind::Engine);
        guest.vm(&["down", "--wipe"]).ok();
        guest.boot();
        guest
    }

    /// Boots the ARM board on the link of the hosts. Its disk is new also with `VM_KEEP=1`.
    ///
    /// Call this before the hosts talk, because the bridge may take the link address of its new port.
    #[track_caller]
    pub fn board(lan: &Lan) -> Self {
        let link = lay_cable(&lan.outside, "board");
        lan.outside.sh(&format!("ip link set {link} master lan")).ok();
        let guest = Self {
            name: "board".to_owned(),
            address: "10.90.0.50".to_owned(),
            id: "board".to_owned(),
            kind: Kind::Board,
            router: Some(lan.outside.path().to_owned()),
            switch: None,
            suite: None,
        };
        guest.vm(&["down", "--wipe"]).ok();
        guest.boot();
        guest
    }

    /// A relative path is below root's home.
    #[track_caller]
    pub fn write(&self, path: &str, text: &str) {
        self.root(&format!("printf %s {} >{}", quote(text), quote(path))).ok();
    }

    /// Copies a file of this machine into the guest.
    #[track_caller]
    pub fn put(&self, file: &Path, path: &str) {
        self.vm(&["put", file.to_str().unwrap(), path]).ok();
    }

    /// Returns the bytes of a file of the guest.
    #[track_caller]
    pub fn read(&self, path: &str) -> Vec<u8> {
        let output = self.command(&format!("cat {}", quote(path))).output().unwrap();
        assert!(output.status.success(), "cannot read {path}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// Runs a script as root to its end, which is the first command that fails.
    #[track_caller]
    pub fn root(&self, script: &str) -> Ended {
        self.run(&mut self.command(script), script)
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

    /// What the guest has not written to its disk is lost.
    #[track_caller]
    pub fn cut_power(&self) {
        self.vm(&["power-cut"]).ok();
    }

    /// Waits until commands can run. Services may still be starting.
    #[track_caller]
    pub fn boot(&self) {
        self.vm(&["up"]).ok();
    }

    /// Shuts the guest down cleanly, and boots it on other hardware, which it keeps until it loses power.
    #[track_caller]
    pub fn resize(&self, memory_mib: u32, processors: u32) {
        self.vm(&["down"]).ok();
        let hardware = [("VM_MEMORY", format!("{memory_mib}M")), ("VM_CPUS", processors.to_string())];
        self.run(self.vm_command(&["up"]).envs(hardware), "up").ok();
    }

    /// A script of root, for a test that reads its output while it runs.
    pub fn command(&self, script: &str) -> Command {
        self.vm_command(&["run", &format!("timeout {} sh -ec {}", SCRIPT_LIMIT.as_secs(), quote(script))])
    }

    fn new(number: u8, kind: Kind) -> Self {
        let address = format!("198.51.100.{number}");
        Self {
            name: format!("vm{number}"),
            address,
            id: number.to_string(),
            kind,
            router: None,
            switch: None,
            suite: None,
        }
    }

    #[track_caller]
    fn boot_anew(&self) {
        if !is_kept() {
            self.vm(&["down", "--wipe"]).ok();
        }
        self.boot();
        self.root("systemctl is-system-running --wait || systemctl --failed").ok();
    }

    fn vm(&self, arguments: &[&str]) -> Ended {
        self.run(&mut self.vm_command(arguments), &arguments.join(" "))
    }

    fn vm_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/vm"));
        match self.kind {
            Kind::LivedIn { mirror_port } => {
                command.env("VM_KIND", "lived-in").env("VM_MIRROR_PORT", mirror_port.to_string())
            }
            Kind::Engine => command.env("VM_KIND", "engine"),
            Kind::Board => command.env_remove("VM_KIND"),
        };
        if let Some(sockets) = &self.router {
            command.env("VM_ROUTER", sockets);
        }
        if let Some(sockets) = &self.switch {
            command.env("VM_SWITCH", sockets).env("VM_CPUS", "1");
        }
        if let Some(suite) = self.suite {
            command.env("VM_SUITE", suite);
        }
        command.arg(&self.id).args(arguments).stdin(Stdio::null());
        command
    }

    fn run(&self, command: &mut Command, title: &str) -> Ended {
        let began = Instant::now();
        let output = command.output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        eprintln!("{:>4} s {} {title:.120}", began.elapsed().as_secs(), self.name);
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

/// The system of a guest, which for a PC is `VM_KIND` of `scripts/vm`.
enum Kind {
    LivedIn { mirror_port: u16 },
    Engine,
    Board,
}

pub(super) fn is_kept() -> bool {
    std::env::var_os("VM_KEEP").is_some()
}

/// An emulated guest is slow.
const PATIENCE: Duration = Duration::from_secs(600);
const SCRIPT_LIMIT: Duration = Duration::from_secs(1200);
const PAUSE: Duration = Duration::from_secs(2);
