//! The settings of a local cluster, and its directory.
//!
//! ```text
//! NAME/data, log, host, port   a node's data directory, its log and its address
//! NAME/machine, machine.log    the lock and the log of its machine's first process
//! NAME/srv                     its machine's /srv/skep
//! NAME/cut, frozen             marks while it is cut off or frozen
//! cluster.d/subnet             the first three numbers of the machines' addresses; only a cluster of machines has it
//! cluster.d/flags, context     the flags of `skep run` for all nodes, and the key of the user `local`
//! ```

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::{env, io};

use rustix::fs::Mode;
use rustix::process::{geteuid, getppid, umask};

use skep_base::image::digest::Digest;
use skep_base::sys::child::find_program;
use skep_deploy::command::context::SEPARATE_DATA_FILE;
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::ui::Ui;

pub type Done<T = ()> = Result<T, Failure>;

pub struct Cluster {
    pub ui: Ui,
    /// It has no symbolic link in it.
    pub dir: PathBuf,
    /// The path of this program when it began. The kernel's link changes when an upgrade or a build replaces the file.
    pub own_binary: PathBuf,
    /// The binary of the nodes.
    pub binary: PathBuf,
    /// Whether `scripts/cluster` has called. Scripts rely on its addresses 127.0.*.*, and it may run an old release.
    pub is_checkout: bool,
    /// The user who has typed sudo.
    pub sudo_uid: Option<u32>,
    /// The socket of an engine for all nodes, or `none`.
    pub engine: String,
    /// Six hexadecimal digits that follow from `dir`. The names of links and tables have them.
    pub id: String,
    /// As the user has named it.
    given_dir: PathBuf,
    home: PathBuf,
}

impl Cluster {
    /// Reads the environment. The default directory is the same with and without sudo, so it cannot follow `XDG_STATE_HOME`.
    pub fn find(ui: &Ui) -> Done<Self> {
        let sudo_uid = if is_root() { variable("SUDO_UID").and_then(|uid| uid.parse().ok()) } else { None };
        let home = sudo_uid.map_or_else(|| variable("HOME"), home_of).map(PathBuf::from).unwrap_or_default();
        let given_dir = match env::var_os(DIR_VARIABLE).filter(|dir| !dir.is_empty()) {
            Some(dir) => std::path::absolute(dir).or_fail("cannot find the cluster's directory")?,
            None if home.as_os_str().is_empty() => {
                return Err(Failure::internal("there is no home directory for the cluster")
                    .with_hint("name a directory in SKEP_CLUSTER_DIR"));
            }
            None => home.join(".local/state/skep-local"),
        };
        let dir = resolved(&given_dir);
        let node_binary = variable("SKEP_CLUSTER_NODE_BIN").map(PathBuf::from);
        let own_binary = env::current_exe().or_fail("cannot find skep's own binary")?;
        let cluster = Self {
            ui: ui.clone(),
            id: Digest::of(dir.as_os_str().as_bytes()).hex()[..6].to_owned(),
            dir,
            is_checkout: node_binary.is_some(),
            binary: node_binary.unwrap_or_else(|| own_binary.clone()),
            own_binary,
            sudo_uid,
            engine: variable("SKEP_ENGINE_SOCKET").unwrap_or_else(|| NO_ENGINE.to_owned()),
            given_dir,
            home,
        };
        // The user who has typed sudo must be able to read the addresses.
        if sudo_uid.is_some() {
            umask(Mode::from_raw_mode(0o022));
        }
        cluster.check_sudo()?;
        cluster.check_directory()?;
        Ok(cluster)
    }

    /// Returns the words that the user has typed before the subcommand.
    pub const fn name(&self) -> &'static str {
        if self.is_checkout { "scripts/cluster" } else { "skep local" }
    }

    /// Like [`Self::name`], with the variable that selects this cluster.
    pub fn with_variable(&self) -> String {
        match variable(DIR_VARIABLE) {
            Some(_) => format!("{DIR_VARIABLE}={} {}", quoted(&self.dir), self.name()),
            None => self.name().to_owned(),
        }
    }

    pub fn as_root(&self) -> String {
        format!("sudo {}", self.with_variable())
    }

    /// Returns a file of the cluster itself. The user may keep files beside the nodes, also one named `flags`.
    pub fn setting(&self, name: &str) -> PathBuf {
        self.settings_dir().join(name)
    }

    pub fn settings_dir(&self) -> PathBuf {
        self.dir.join("cluster.d")
    }

    pub fn forget_settings(&self) {
        let names = ["subnet", "flags", "context", "context.flags", "https", "resolv.conf", "path/skep"];
        for name in names.into_iter().chain([NEW_FILE, SEPARATE_DATA_FILE]) {
            let _ = fs::remove_file(self.setting(name));
        }
    }

    /// Returns the address with this last number, in a cluster of machines.
    pub fn address(&self, last: u8) -> Option<Ipv4Addr> {
        format!("{}.{last}", read_line(&self.setting("subnet"))?).parse().ok()
    }

    pub fn has_machines(&self) -> bool {
        self.address(0).is_some()
    }

    pub fn bridge(&self) -> String {
        format!("skl{}", self.id)
    }

    /// Lists the existing nodes in numerical order.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.retain(|name| name.starts_with(['m', 'w']) && read_line(&self.dir.join(name).join("port")).is_some());
        names.sort_by_key(|name| (name.starts_with('w'), name.len(), name.clone()));
        names
    }

    /// Returns whether the directory holds a cluster, or what an interrupt has left of one.
    pub fn exists(&self) -> bool {
        self.settings_dir().is_dir() || !self.names().is_empty()
    }

    pub fn require_nodes(&self) -> Done {
        if self.names().is_empty() {
            let why = format!("there is no cluster in {}", self.dir.display());
            return Err(refusal(why, format!("start one with `{} up`", self.as_root())));
        }
        Ok(())
    }

    /// Returns whether the caller's own user has made the nodes.
    pub fn is_owner(&self) -> bool {
        let is_own = |name: &String| fs::metadata(self.dir.join(name)).is_ok_and(|dir| dir.uid() == geteuid().as_raw());
        self.names().first().is_none_or(is_own)
    }

    pub fn may_control(&self) -> bool {
        is_root() || self.is_owner()
    }

    /// Waits until no other command starts or removes nodes. The lock lasts as long as the file.
    pub fn lock(&self) -> Done<Option<File>> {
        let Ok(dir) = File::open(&self.dir) else { return Ok(None) };
        if dir.try_lock().is_err() {
            self.ui.note("waiting for another command on this cluster");
            dir.lock().or_fail("cannot lock the cluster's directory")?;
        }
        Ok(Some(dir))
    }

    /// Returns a command with the environment of the nodes, which points at no swarm.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env("PATH", format!("{}:/usr/sbin:/sbin", variable("PATH").unwrap_or_default()));
        for name in ["SKEP_SOCKET", "SKEP_DATA_DIR", "SKEP_CONTEXT", "SKEP_CLUSTER_NODE_BIN"] {
            command.env_remove(name);
        }
        command.env("SKEP_ENGINE_SOCKET", &self.engine);
        if self.engine == NO_ENGINE && is_root() && has_runtime() && variable("SKEP_CONTAINERS").is_none() {
            command.env("SKEP_CONTAINERS", "builtin");
        }
        command
    }

    /// Returns a command that runs as the user who has typed sudo.
    pub fn command_of_caller(&self, program: &str) -> Command {
        let Some(uid) = self.sudo_uid else { return self.command(program) };
        let gid = variable("SUDO_GID").unwrap_or_else(|| uid.to_string());
        let user = variable("SUDO_USER").unwrap_or_default();
        let mut command = self.command("setpriv");
        command.args(["--reuid", &uid.to_string(), "--regid", &gid, "--init-groups", program]);
        command.env("HOME", &self.home).env("USER", &user).env("LOGNAME", &user);
        command
    }

    /// Prints a result that scripts read as it is, also with `--json`.
    pub fn print_line(&self, line: &str) -> Done {
        self.ui.bytes(format!("{line}\n").as_bytes())?;
        self.ui.flush().map(drop)
    }

    /// Refuses a directory whose files a third user could replace, and so make root run or overwrite whatever they like.
    pub fn check_directory(&self) -> Done {
        if !is_root() || self.is_checkout {
            return Ok(());
        }
        // In a container, root's home or the root directory may belong to the user who has started it.
        let owners = [Path::new("/"), &self.home].map(|path| fs::metadata(path).map_or(0, |dir| dir.uid()));
        let is_trusted = |uid: u32| uid == 0 || Some(uid) == self.sudo_uid || owners.contains(&uid);
        let is_open = |path: &PathBuf| {
            let Ok(file) = fs::symlink_metadata(path) else { return false };
            let is_writable_by_all = file.is_dir() && file.mode() & (libc::S_IWOTH | libc::S_ISVTX) == libc::S_IWOTH;
            !is_trusted(file.uid()) || is_writable_by_all
        };

        let mut paths = vec![self.settings_dir()];
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        paths
            .extend(entries.filter(|entry| is_node_name(&entry.file_name().to_string_lossy())).map(|node| node.path()));
        paths.extend(self.given_dir.ancestors().chain(self.dir.ancestors()).map(Path::to_owned));
        paths.retain(|path| path.parent().is_some());
        let Some(path) = paths.into_iter().find(is_open) else { return Ok(()) };
        let why = format!(
            "root keeps no cluster in {}, because another user can change {}",
            self.given_dir.display(),
            path.display()
        );
        Err(refusal(why, "name another directory in SKEP_CLUSTER_DIR, or run the command as that user"))
    }

    /// Refuses the command if sudo has dropped the caller's `SKEP_CLUSTER_DIR`. It would act on another cluster, and might wipe it.
    fn check_sudo(&self) -> Done {
        if self.sudo_uid.is_none() || self.is_checkout || is_dir_named() {
            return Ok(());
        }
        let Some(parent) = getppid() else { return Ok(()) };
        let environment = fs::read(format!("/proc/{}/environ", parent.as_raw_pid())).unwrap_or_default();
        let mut values =
            environment.split(|byte| *byte == 0).filter_map(|entry| entry.strip_prefix(b"SKEP_CLUSTER_DIR="));
        let Some(meant) = values.find(|value| !value.is_empty()) else { return Ok(()) };
        let meant = quoted(OsStr::from_bytes(meant));
        let hint = format!("run `sudo {DIR_VARIABLE}={meant} {} {}`", self.name(), typed_arguments());
        Err(refusal("sudo has not passed on SKEP_CLUSTER_DIR", hint))
    }
}

/// Turns an error of the system into the failure of the command.
pub trait OrFail<T> {
    fn or_fail(self, attempted: &str) -> Done<T>;
}

impl<T, E: Into<io::Error>> OrFail<T> for Result<T, E> {
    fn or_fail(self, attempted: &str) -> Done<T> {
        self.map_err(|error| Failure::internal(format!("{attempted}: {}", error.into())))
    }
}

/// Returns whether the user has named a directory in place of the default.
pub fn is_dir_named() -> bool {
    variable(DIR_VARIABLE).is_some()
}

pub fn is_root() -> bool {
    geteuid().is_root()
}

pub fn has_runtime() -> bool {
    find_program("crun").is_ok() || find_program("runc").is_ok()
}

/// Fails unless each program is installed. The second of a pair is its package.
pub fn require_programs(programs: &[(&str, &str)]) -> Done {
    match programs.iter().find(|(program, _)| find_program(program).is_err()) {
        Some((program, package)) => Err(Failure::internal(format!("{program} is not installed"))
            .with_hint(format!("install the package {package}"))),
        None => Ok(()),
    }
}

/// Returns whether a name is one that `up` gives, such as `m1` or `w12`.
pub fn is_node_name(name: &str) -> bool {
    name.strip_prefix(['m', 'w']).is_some_and(|number| number.parse::<u8>().is_ok())
}

/// Returns the text of a file without its last line break, or `None` if that is empty.
pub fn read_line(path: &Path) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim_end().to_owned()).filter(|line| !line.is_empty())
}

pub fn write_line(path: &Path, line: &str) -> Done {
    fs::write(path, format!("{line}\n")).or_fail(&format!("cannot write {}", path.display()))
}

/// Like [`write_line`], for what must survive a power cut as a node's data does.
pub fn write_lasting_line(path: &Path, line: &str) -> Done {
    write_line(path, line)?;
    File::open(path).and_then(|file| file.sync_all()).or_fail(&format!("cannot write {}", path.display()))
}

/// Like [`write_line`], for a file that only its owner may read.
pub fn write_secret_line(path: &Path, line: &str) -> Done {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    let _ = fs::remove_file(path);
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| writeln!(file, "{line}")).or_fail(&format!("cannot write {}", path.display()))
}

/// Returns a word as a shell needs it.
pub fn quoted(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().to_string_lossy();
    shlex::try_quote(&word).map_or_else(|_| word.to_string(), String::from)
}

/// Returns what the user has typed after `local`.
pub fn typed_arguments() -> String {
    let words: Vec<String> = env::args_os().skip_while(|word| word != "local").skip(1).map(quoted).collect();
    words.join(" ")
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// A static binary cannot ask a directory service by itself.
fn home_of(uid: u32) -> Option<String> {
    let output = Command::new("getent").args(["passwd", &uid.to_string()]).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).split(':').nth(5)?.to_owned())
}

/// Resolves the symbolic links of an absolute path, whose end need not exist.
fn resolved(path: &Path) -> PathBuf {
    let mut real = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            real.pop();
        } else {
            real.push(component);
            // A wipe removes the directory behind a link, and the cluster must keep its path.
            let end = link_end(&real);
            let in_real_parent = || Some(fs::canonicalize(end.parent()?).ok()?.join(end.file_name()?));
            real = fs::canonicalize(&end).ok().or_else(in_real_parent).unwrap_or(end);
        }
    }
    real
}

/// Follows symbolic links to a path that does not exist.
pub fn link_end(path: &Path) -> PathBuf {
    let mut end = path.to_owned();
    // The kernel gives up after as many links.
    for _ in 0..40 {
        let Ok(target) = fs::read_link(&end) else { break };
        end.set_file_name(target);
    }
    end
}

/// The mark of a cluster of machines whose first `up` has not finished.
pub const NEW_FILE: &str = "new";
pub const NO_ENGINE: &str = "none";
const DIR_VARIABLE: &str = "SKEP_CLUSTER_DIR";
