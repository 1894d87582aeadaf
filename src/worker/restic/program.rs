//! Finds the restic program and its version. [`Restic`] holds the settings that apply to every run of restic in one
//! job.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use super::faults::{self, Remark};
use super::render::{go_settings, with_proxies};
use super::scratch::Scratch;
use crate::executor::spec::DEFAULT_PATH;
use crate::linux::programs;
use crate::linux::user::Accounts;
use skep_base::sys::child::find_program;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::backup::order::Access;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{Cause, Fault};

/// The restic program, set up with the credentials and limits of one job.
pub struct Restic {
    pub(super) program: PathBuf,
    pub(super) version: Version,
    pub(super) access: Access,
    pub(super) scratch: Scratch,
    pub(super) is_cancelled: Box<dyn Fn() -> bool + Send + Sync>,
    /// When the job began. The job's time limit is measured from this moment.
    pub(super) began: Instant,
    pub(super) uses_cgroups: bool,
    is_in_daemon: bool,
    /// In a trial, this function fails once restic must stop filling the disk.
    pub(super) trial_check: Option<Box<RoomCheck>>,
    /// The parts in which skep has stopped a restic that takes a lock. Such a restic may have left its lock behind.
    pub(super) interrupted_parts: Mutex<BTreeSet<Part>>,
}

type RoomCheck = dyn Fn() -> Result<(), Fault> + Send + Sync;

/// A version of restic, as its major, minor and patch numbers.
pub type Version = [u32; 3];

/// Returns the version of this machine's restic. Fails if restic is missing or too old.
pub fn installed() -> Result<String, Fault> {
    probe().map(|(_, version)| show(version))
}

impl Restic {
    /// Finds restic, and prepares it for one job. `work_dir` is the directory for restic's cache and temporary files,
    /// and is created if it is missing. Once `is_cancelled` returns `true`, every run of restic is stopped.
    pub fn new(
        access: &Access,
        work_dir: Option<&Path>,
        is_cancelled: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Self, Fault> {
        let (program, version) = probe()?;
        let mut access = access.clone();
        with_proxies(&mut access.location);
        let scratch = work_dir.map(Scratch::open).unwrap_or_default();
        let is_cancelled = Box::new(is_cancelled);
        Ok(Self {
            program,
            version,
            access,
            scratch,
            is_cancelled,
            began: monotonic(),
            uses_cgroups: false,
            is_in_daemon: false,
            trial_check: None,
            interrupted_parts: Mutex::default(),
        })
    }

    pub fn version(&self) -> String {
        show(self.version)
    }

    /// Whether this version of restic has `restore --sparse` (restic's changelog of 0.15.0, issue 79).
    pub fn restores_holes(&self) -> bool {
        self.version >= [0, 15, 0]
    }

    /// Whether this version of restic correctly saves symbolic links whose targets are not UTF-8. Before 0.16, restic
    /// replaces the invalid bytes (restic's changelog of 0.16.0, issue 3311).
    pub fn keeps_any_link_target(&self) -> bool {
        self.version >= [0, 16, 0]
    }

    /// Lets restic use the cache that is kept between jobs. The caller must hold the lock on the `work_dir` of
    /// [`Self::new`].
    pub fn share_cache(&mut self) {
        self.scratch.share_cache();
    }

    /// Runs restic in a cgroup, so that the kernel enforces the memory limit. Only a helper of the shim may call this.
    pub fn use_cgroups(&mut self) {
        self.uses_cgroups = true;
    }

    /// Notes that restic runs in the daemon's sandbox, so that a fault can name the sandbox.
    pub fn note_daemon(&mut self) {
        self.is_in_daemon = true;
    }

    /// Returns the fault of a run on the repository of `part`. `errors` is restic's standard error.
    pub(super) fn explain(&self, cause: Cause, errors: &str, part: &Part) -> Fault {
        let fault = faults::explain(cause, errors, &self.access.location, part);
        // systemd lets the daemon write to only a few directories, which may not include a local repository.
        if self.is_in_daemon && Remark::ReadOnlyFileSystem.is_in(errors) {
            return fault.with_hint("on a node without tasks, add the directory to ReadWritePaths= of skep.service");
        }
        fault
    }

    /// Makes restores verify their files, with the priority and the limits of a backup. They end once `check` fails.
    pub fn use_for_trial(&mut self, check: impl Fn() -> Result<(), Fault> + Send + Sync + 'static) {
        self.trial_check = Some(Box::new(check));
    }

    /// Returns when the job's time limit is reached.
    pub fn deadline(&self) -> Instant {
        self.began + self.time_limit()
    }

    /// Returns restic's memory limit. The default is half of the node's memory. If that is less than
    /// [`USUAL_MEMORY_BYTES`], the default is raised to that size, but never above three quarters of the node's memory.
    pub fn memory_bytes(&self) -> u64 {
        let machine = rustix::system::sysinfo();
        #[allow(clippy::useless_conversion)] // `totalram` has 32 bits on some architectures.
        let total_bytes = u64::from(machine.totalram) * u64::from(machine.mem_unit);
        let raised_bytes = USUAL_MEMORY_BYTES.min(total_bytes / 4 * 3);
        let default = raised_bytes.max(total_bytes / 2);
        self.access.limits.memory_bytes.unwrap_or(default)
    }

    pub fn time_limit(&self) -> Duration {
        self.access.limits.timeout_ms.map_or(DEFAULT_TIME_LIMIT, Duration::from_millis)
    }

    /// Returns the environment variables for restic that come from this node, such as `PATH` and `HOME`. ssh and rclone
    /// need them to find their configuration.
    pub(super) fn machine_variables(&self) -> BTreeMap<String, String> {
        let home = std::env::var_os("HOME").map(PathBuf::from);
        let home = home.or_else(|| Accounts::load().home(rustix::process::geteuid().as_raw()));
        let lossy = |path: PathBuf| path.to_string_lossy().into_owned();
        let processors = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
        let mut variables = BTreeMap::new();
        variables.insert("PATH", format!("{DEFAULT_PATH}:/run/current-system/sw/bin"));
        variables.insert("TMPDIR", lossy(self.scratch.temporary()));
        if let Some(home) = home {
            variables.insert("HOME", lossy(home));
        }
        if let Ok(socket) = std::env::var("SSH_AUTH_SOCK") {
            variables.insert("SSH_AUTH_SOCK", socket);
        }
        variables.extend(go_settings(self.memory_bytes(), processors));
        variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Returns the path and the version of this machine's restic.
fn probe() -> Result<(PathBuf, Version), Fault> {
    let program = find_program("restic").map_err(|_| {
        Fault::new(Cause::NoRestic, "restic is not installed").with_hint(format!(
            "`skep install --backup` on that node installs the package restic (0.14 or later); or put the program from \
             {RELEASES} into /usr/local/bin"
        ))
    })?;
    let output =
        programs::run("restic", &["version"], "").map_err(|error| Fault::new(Cause::NoRestic, error.to_string()))?;
    Ok((program, accept(&output)?))
}

/// Parses the output of `restic version`, such as `restic 0.18.1-dev (compiled manually) …`. Fails if the version is
/// too old.
pub fn accept(output: &str) -> Result<Version, Fault> {
    let version_text = output.strip_prefix("restic ").unwrap_or_default();
    let fields = version_text.split(|c: char| !c.is_ascii_digit());
    let leading_numbers: Vec<u32> = fields.map_while(|field| field.parse().ok()).collect();
    let hint = format!("backups need 0.14 or later; put the program from {RELEASES} into /usr/local/bin");
    let [major, minor, patch, ..] = leading_numbers[..] else {
        return Err(Fault::new(Cause::NoRestic, "restic does not say its version").with_hint(hint));
    };
    let version = [major, minor, patch];
    if version < OLDEST {
        return Err(Fault::new(Cause::NoRestic, format!("restic {} is too old", show(version))).with_hint(hint));
    }
    Ok(version)
}

fn show([major, minor, patch]: Version) -> String {
    format!("{major}.{minor}.{patch}")
}

const OLDEST: Version = [0, 14, 0];
const RELEASES: &str = "https://github.com/restic/restic/releases";
/// The memory that restic usually needs: up to 300 MiB for a backup itself, plus the page cache for its pack files.
const USUAL_MEMORY_BYTES: u64 = 512 << 20;
const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(24 * 3600);
