//! One machine: namespaces for the network, mounts, processes and the host name.
//!
//! `tests/process` includes this folder too, so it imports nothing from the rest of the frame.

mod docker;
mod engine;
mod network;

use std::cell::RefCell;
use std::fmt::Debug;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use serde_json::Value;
use tempfile::TempDir;

pub use self::docker::Container;
pub use self::network::Network;
use crate::command::{Ended, PATIENCE, eventually, run_within};

/// The address of every host's name server and registry.
pub const OUTSIDE: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 254);
/// Every host finds it by `/etc/hosts`, and `/etc/docker/daemon.json` allows its plain HTTP.
pub const REGISTRY: &str = "registry.test:5000";

/// The one OCI runtime that a host has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    Crun,
    Runc,
}

/// How much a host shares with the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The host sees only its own processes, and has one runtime.
    Isolated(Runtime),
    /// The host has the same pids as the test, and both runtimes. It can hold nodes with and without an engine.
    SharedPids,
}

/// Its `/etc` is a copy that a test may change. `/run`, `/var/tmp` and `/dev/shm` are empty. Its `/srv` is its own, and
/// outlasts a reboot.
///
/// A script runs as root in [`Self::path`], which is also its home. It has `skep` in its `PATH`, with the data directory `data`.
pub struct Host {
    pub name: String,
    pub address: Ipv4Addr,
    /// How long a script may run, and how long the host waits for a condition.
    pub patience: Duration,
    /// A script that runs before the host's processes are killed.
    pub shutdown_script: Option<String>,
    kind: Kind,
    /// `unshare`. Its child is the first process of the host, which ends when its input is closed.
    holder: Child,
    init: u32,
    programs: RefCell<Vec<Child>>,
    dir: TempDir,
}

/// The binary under test.
pub fn binary() -> PathBuf {
    fs::canonicalize(std::env::var_os("SKEP_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_skep").into())).unwrap()
}

/// One word of a script.
pub fn quote(text: &str) -> String {
    shlex::try_quote(text).unwrap().into_owned()
}

impl Host {
    #[track_caller]
    pub(super) fn start(name: &str, address: Ipv4Addr, kind: Kind) -> Self {
        let dir = tempfile::Builder::new().prefix("skep-host").tempdir().unwrap();
        fs::create_dir(dir.path().join("bin")).unwrap();
        std::os::unix::fs::symlink(binary(), dir.path().join("bin/skep")).unwrap();
        engine::link_programs(dir.path());
        let (holder, init) = boot(name, dir.path(), kind);
        Self {
            name: name.to_owned(),
            address,
            patience: PATIENCE,
            shutdown_script: None,
            kind,
            holder,
            init,
            programs: RefCell::default(),
            dir,
        }
    }

    /// Kills every process, and makes new namespaces. Only the files below [`Self::path`] stay.
    #[track_caller]
    pub(super) fn restart(&mut self) {
        self.power_off();
        (self.holder, self.init) = boot(&self.name, self.path(), self.kind);
        self.sh("cd /proc/sys/kernel/random; cat uuid >/run/boot_id; mount --bind /run/boot_id boot_id").ok();
    }

    /// A directory that is deleted with the host. It has the same path inside and outside.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The first process of the host, as the test sees it. The pids that an isolated host prints hold only in its own scripts.
    pub const fn pid(&self) -> u32 {
        self.init
    }

    /// Writes a file of the host, and its directory. A relative path is below [`Self::path`].
    #[track_caller]
    pub fn write(&self, path: &str, contents: impl AsRef<[u8]>) {
        let script = format!("mkdir -p \"$(dirname {0})\"; cat >{0}", quote(path));
        self.sh_with_input(&script, contents.as_ref()).ok();
    }

    /// Runs a script to its end, which is the first command that fails.
    #[track_caller]
    pub fn sh(&self, script: &str) -> Ended {
        self.sh_with_input(script, b"")
    }

    #[track_caller]
    pub fn sh_with_input(&self, script: &str, input: &[u8]) -> Ended {
        self.run(self.patience, script, input)
    }

    /// As [`Self::sh`], for a script that may outlast the host's patience.
    #[track_caller]
    pub fn sh_within(&self, patience: Duration, script: &str) -> Ended {
        self.run(patience, script, b"")
    }

    #[track_caller]
    fn run(&self, patience: Duration, script: &str, input: &[u8]) -> Ended {
        // A script that outlived `nsenter` would be adopted outside the host, which cannot end until it is reaped there.
        let limit_s = patience.as_secs() - 2;
        let mut command = self.command(&format!("exec timeout --verbose -s KILL {limit_s} sh -ec {}", quote(script)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        run_within(patience, command, input)
    }

    /// Repeats a script until it succeeds, and returns its output.
    #[track_caller]
    pub fn until(&self, script: &str) -> String {
        let deadline = Instant::now() + self.patience;
        loop {
            let ended = self.sh(script);
            if ended.code == Some(0) {
                return ended.ok();
            }
            assert!(Instant::now() < deadline, "on {}, not within {:?}: {script}\n{ended:?}", self.name, self.patience);
            std::thread::sleep(PAUSE);
        }
    }

    /// Repeats `look` until it returns `expected`.
    #[track_caller]
    pub fn until_eq<T: PartialEq<E> + Debug, E: Debug>(&self, expected: E, mut look: impl FnMut() -> T) {
        let deadline = Instant::now() + self.patience;
        loop {
            let found = look();
            if found == expected {
                return;
            }
            assert!(Instant::now() < deadline, "not {expected:?} within {:?}, but {found:?}", self.patience);
            std::thread::sleep(2 * PAUSE);
        }
    }

    /// Repeats a command of `skep` until it prints `text`, whatever its exit code.
    #[track_caller]
    pub fn until_says(&self, line: &str, text: &str) {
        self.until_eq(None, || Some(self.skep(&format!("{line} 2>&1")).stdout).filter(|said| !said.contains(text)));
    }

    /// Counts the host's processes whose whole command line matches a regular expression.
    #[track_caller]
    pub fn processes(&self, pattern: &str) -> usize {
        self.sh(&format!("pgrep -cxf {}", quote(pattern))).stdout.trim().parse().unwrap()
    }

    /// Installs another `skep`, as a package does. The shim executes its own path again when its daemon restarts.
    #[track_caller]
    pub fn install(&self, binary: &Path) {
        self.sh(&format!("install {} bin/next; mv bin/next bin/skep", quote(binary.to_str().unwrap()))).ok();
    }

    /// `line` is read by the shell.
    #[track_caller]
    pub fn skep(&self, line: &str) -> Ended {
        self.sh(&format!("skep {line}"))
    }

    /// The rows of a listing, such as `service ps web`.
    #[track_caller]
    pub fn rows(&self, line: &str) -> Vec<Value> {
        serde_json::from_value(self.skep(&format!("--json {line}")).json()).unwrap()
    }

    /// Starts one command in the background. Its output is added to `NAME.log`, and its pid is in `NAME.pid`.
    #[track_caller]
    pub fn spawn(&self, name: &str, command: &str) {
        let log = File::options().create(true).append(true).open(self.path().join(format!("{name}.log"))).unwrap();
        let pid_file = self.path().join(format!("{name}.pid"));
        let _ = fs::remove_file(&pid_file);
        let mut command = self.command(&format!("echo $$ >{name}.pid; exec {command}"));
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.programs.borrow_mut().push(command.spawn().unwrap());
        eventually("the program has started", || fs::read(&pid_file).ok().filter(|pid| pid.ends_with(b"\n")));
    }

    /// Sends a signal such as `TERM` to a program of [`Self::spawn`], and waits until it has ended.
    #[track_caller]
    pub fn kill(&self, name: &str, signal: &str) {
        self.sh(&format!("kill -s {signal} $(cat {name}.pid)")).ok();
        self.until(&format!("[ ! -e /proc/$(cat {name}.pid) ]"));
    }

    /// Stops a program of [`Self::spawn`] while `meanwhile` runs.
    pub fn freeze(&self, name: &str, meanwhile: impl FnOnce()) {
        self.sh(&format!("kill -s STOP $(cat {name}.pid)")).ok();
        meanwhile();
        self.sh(&format!("kill -s CONT $(cat {name}.pid)")).ok();
        // nsenter stops together with its child, and would never reap it.
        for program in self.programs.borrow_mut().iter_mut() {
            if program.try_wait().unwrap().is_none() {
                rustix::process::kill_process(Pid::from_child(program), Signal::CONT).unwrap();
            }
        }
    }

    /// What a program of [`Self::spawn`] has printed.
    pub fn log(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path().join(format!("{name}.log"))).unwrap_or_default()).into_owned()
    }

    /// Starts `skep run` as the program `node`, and waits until it has a leader.
    #[track_caller]
    pub fn start_node(&self, flags: &str) {
        self.spawn("node", &format!("skep run {flags}"));
        self.until("skep status --timeout 1s");
    }

    /// Starts a node that joins as a `worker` or a `manager`.
    #[track_caller]
    pub fn join(&self, manager: &Self, role: &str, flags: &str) {
        self.write("token", manager.skep(&format!("token show --role {role}")).ok());
        self.sh("chmod 600 token").ok();
        self.start_node(&format!("--join {} --token-file token {flags}", manager.address));
    }

    /// Runs `body` on a thread in the host's network.
    pub fn inside<T: Send>(&self, body: impl FnOnce() -> T + Send) -> T {
        self.network().run(body)
    }

    pub fn network(&self) -> Network {
        Network::of(self, if self.kind == Kind::SharedPids { self.init } else { 1 })
    }

    /// A script in the host, with nothing of the test's environment.
    pub fn command(&self, script: &str) -> Command {
        let dir = self.path().display().to_string();
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string(), "--net", "--mount", "--uts", "--ipc", "--pid", "sh", "-ec"]);
        command.arg(format!("{FORGET_LOGIN}\ncd {}\n{script}", quote(&dir))).env_clear();
        command.env("PATH", format!("{dir}/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"));
        // The machine's own engine, if it has one, is not the host's.
        command.env("SKEP_DATA_DIR", format!("{dir}/data")).env("SKEP_ENGINE_SOCKET", "none").env("HOME", dir);
        if self.kind == Kind::SharedPids {
            command.env("DOCKER_HOST", format!("unix://{}", self.engine_socket().display()));
        }
        command
    }

    fn print_logs(&self) {
        let logs = entries(self.path()).filter(|path| path.extension().is_some_and(|it| it == "log"));
        for path in logs.chain([self.path().join("data/shim/log")]) {
            let text = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
            let lines: Vec<_> = text.lines().skip(text.lines().count().saturating_sub(LOG_LINES)).collect();
            if !lines.is_empty() {
                eprintln!("---- {}: {}\n{}", self.name, path.display(), lines.join("\n"));
            }
        }
    }

    fn power_off(&mut self) {
        if let Some(script) = &self.shutdown_script {
            let _ = self.command(script).output();
        }
        // A process that the freezer of cgroup v1 holds cannot even be killed.
        let note = fs::read(self.path().join("data/shim/paused")).unwrap_or_default();
        for state in String::from_utf8_lossy(&note).split(r#""v1":""#).skip(1).filter_map(|rest| rest.split('"').next())
        {
            let _ = fs::write(state, "THAWED");
        }
        if self.kind == Kind::SharedPids {
            self.kill_members();
        }
        // When process 1 has ended, so have all others.
        self.holder.stdin = None;
        while matches!(self.holder.try_wait(), Ok(None)) {
            // `nsenter` stops when its child does. Process 1 cannot end until that child is reaped.
            for program in self.programs.get_mut() {
                let _ = rustix::process::kill_process(Pid::from_child(program), Signal::CONT);
            }
            std::thread::sleep(PAUSE / 10);
        }
        for mut program in self.programs.take() {
            let _ = program.wait();
        }
        self.remove_cgroups();
    }

    /// Without a namespace for pids, the kernel does not end the other processes with the first.
    fn kill_members(&self) {
        eventually("the processes of the host have ended", || {
            let members = self.members();
            for pid in &members {
                let _ = rustix::process::kill_process(*pid, Signal::KILL);
            }
            members.is_empty().then_some(())
        });
    }

    /// Returns the processes in the host's mount namespace and in its engine's cgroup, except the holder and its child.
    fn members(&self) -> Vec<Pid> {
        let mounts = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
        let own_mounts = mounts(self.holder.id());
        let is_member = |pid: &u32| {
            let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            // A zombie has no namespace.
            let Some(found) = mounts(*pid) else { return false };
            Some(found) == own_mounts || cgroups.contains(self.engine_cgroup())
        };
        let pids = entries(Path::new("/proc")).filter_map(|dir| dir.file_name()?.to_str()?.parse().ok());
        let others = pids.filter(|pid| ![self.holder.id(), self.init].contains(pid));
        others.filter(is_member).filter_map(|pid| Pid::from_raw(pid.cast_signed())).collect()
    }

    /// Cgroups belong to the machine, and outlive the namespaces.
    fn remove_cgroups(&self) {
        let tasks = entries(self.path()).flat_map(|data_dir| entries(&data_dir.join("shim/tasks")));
        let mut find = Command::new("find");
        find.args(["/sys/fs/cgroup", "-depth", "-type", "d", "(", "-path", &format!("*/{}*", self.engine_cgroup())]);
        for task in tasks {
            find.args(["-o", "-path", &format!("*/skep-task-{}*", task.file_name().unwrap().to_string_lossy())]);
        }
        // Those of other tests may vanish meanwhile, which `find` reports.
        find.args([")", "-delete"]).output().unwrap();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        self.power_off();
    }
}

/// Returns `unshare`, and the pid of its child.
#[track_caller]
fn boot(name: &str, dir: &Path, kind: Kind) -> (Child, u32) {
    let choose_runtime = match kind {
        Kind::Isolated(runtime) => keep_only(runtime),
        Kind::SharedPids => String::new(),
    };
    let engine_settings = engine::settings();
    let script = format!(
        r#"for dir in /run /var/tmp /dev/shm; do mount -t tmpfs tmpfs $dir; done; chmod 755 /run
        [ ! -d /boot ] || mount -t tmpfs tmpfs /boot # A newer kernel there would ask for a reboot.
        mkdir -p .srv; mount --bind .srv /srv
        mkdir -p /run/.etc/upper /run/.etc/work
        mount -t overlay -o lowerdir=/etc,upperdir=/run/.etc/upper,workdir=/run/.etc/work overlay /etc
        rm -rf /etc/resolv.conf /etc/skep /etc/docker; mkdir /etc/docker
        echo 'nameserver {OUTSIDE}' >/etc/resolv.conf
        printf '127.0.0.1 localhost {name}\n{OUTSIDE} registry.test\n' >/etc/hosts
        echo '{engine_settings}' >/etc/docker/daemon.json
        {choose_runtime}
        hostname {name}; ip link set lo up; touch ready; exec catatonit -- cat"#
    );
    let mut command = Command::new("unshare");
    if kind != Kind::SharedPids {
        command.args(["--pid", "--mount-proc"]);
    }
    command.args("--net --mount --uts --ipc --fork --kill-child sh -ec".split(' ')).arg(script);
    let mut holder = command.current_dir(dir).stdin(Stdio::piped()).spawn().unwrap();
    let init = eventually("the host has its namespaces", || {
        assert!(holder.try_wait().unwrap().is_none(), "cannot create the namespaces of {name}");
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", holder.id())).ok()?;
        children.trim().parse().ok().filter(|_| dir.join("ready").exists())
    });
    fs::remove_file(dir.join("ready")).unwrap();
    (holder, init)
}

/// Returns a script that leaves a host with only this runtime.
fn keep_only(runtime: Runtime) -> String {
    let (other, cgroups) = match runtime {
        Runtime::Crun => ("runc", HIDE_CGROUP2),
        Runtime::Runc => ("crun", ""),
    };
    format!(
        "for path in /usr/local/sbin /usr/local/bin /usr/sbin /usr/bin; do
            [ ! -f $path/{other} ] || mount --bind /dev/null $path/{other}
        done
        {cgroups}"
    )
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// A script that fills its working directory with the files of an image of busybox.
pub const BUSYBOX_FILES: &str = r#"chmod 755 .; mkdir bin etc www; mkdir -m 1777 tmp; cp "$(command -v busybox)" bin
    for program in $(busybox --list); do [ -e bin/$program ] || busybox ln -s busybox bin/$program; done"#;
const PAUSE: Duration = Duration::from_millis(100);
/// Otherwise the author of each change would be the person who has started the tests with sudo.
const FORGET_LOGIN: &str = "echo 4294967295 2>/dev/null >/proc/self/loginuid || :";
const LOG_LINES: usize = 30;
/// crun refuses a mix of both versions of cgroups. It still writes below that directory.
pub const HIDE_CGROUP2: &str = "! mountpoint -q /sys/fs/cgroup/unified || mount -t tmpfs tmpfs /sys/fs/cgroup/unified";
