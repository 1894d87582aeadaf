//! The cgroups of tasks: limits on memory, CPU and processes, and a place outside the shim's unit.
//!
//! systemd empties a unit whose main process has ended, and cannot start one whose cgroup has children with controllers. So the
//! tasks of `skep-shim.service` live in [`TASKS`], which belongs to no unit, and outlive a crash of the shim. A transient scope
//! would need a process of its own to keep it, and would end all tasks with that process. Without the unit, the cgroups of
//! tasks are below the shim's own.
//!
//! Every task has a limit of process ids where the shim can set one. The cgroup of a container also holds its device rules.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::procfs;
use crate::executor::spec::Limits;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::Context as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::ObjectId;
use skep_base::types::workload::details::Notes;
use skep_base::types::workload::wording::sentences;

/// The kills for memory in a running task are read so often. Each rise is a write to the swarm's log.
pub const KILL_POLL: Duration = Duration::from_secs(5);

/// The cgroups of one task: one in version 2, one for each controller in version 1.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cgroup {
    dirs: Vec<(Version, PathBuf)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Version {
    V1,
    V2,
}

/// The limits on memory that the kernel has accepted for a cgroup.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimits {
    pub memory_bytes: u64,
    /// The limit on memory and swap together. A kernel that does not account for swap has none.
    pub with_swap_bytes: Option<u64>,
}

impl MemoryLimits {
    /// Reads the limits at a path of [`Cgroup::of_container`]. Returns `None` if version 1 has no such cgroup.
    pub fn of_version_1(path: &Path) -> Option<Self> {
        let dir = Path::new(ROOT).join("memory").join(path.strip_prefix("/").unwrap_or(path));
        let read = |file: &str| fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok();
        Some(Self {
            memory_bytes: read("memory.limit_in_bytes")?,
            with_swap_bytes: read("memory.memsw.limit_in_bytes"),
        })
    }
}

impl Limits {
    fn controllers(&self) -> impl Iterator<Item = &'static str> {
        let limits = [("memory", self.memory_bytes), ("cpu", self.nano_cpus), ("pids", self.pids)];
        limits.into_iter().filter_map(|(controller, limit)| limit.map(|_| controller))
    }

    /// Calls `apply` for each controller with a limit. Notes which have failed, and why.
    fn enforce(&self, notes: &mut Notes, mut apply: impl FnMut(&str, &Self) -> io::Result<()>) {
        if self.pids.is_none() {
            // The spec has not asked for it, so a failure is no warning.
            let _ = apply("pids", &Self { pids: Some(default_pids()), ..Self::default() });
        }
        let (controllers, reasons): (Vec<_>, Vec<_>) =
            self.controllers().filter_map(|it| Some((it, apply(it, self).err()?))).unzip();
        notes.is_memory_unlimited = controllers.contains(&"memory");
        if let Some(why) = reasons.first() {
            notes.warn(&sentences::not_enforced(&controllers, &why.to_string()));
        }
    }

    fn write(&self, controller: &str, version: Version, dir: &Path) -> io::Result<()> {
        for (index, (file, value)) in self.settings(controller, version).into_iter().enumerate() {
            match value.map(|value| write(&dir.join(file), &value.to_string())) {
                Some(Err(error)) if index == 0 || error.kind() != io::ErrorKind::NotFound => {
                    return Err(error).context(format!("cannot write {file}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The files of a controller to write, in order. The first is required; a kernel may lack the others.
    fn settings(&self, controller: &str, version: Version) -> Vec<(&'static str, Option<u64>)> {
        let swap = self.swap_bytes.map_or(self.memory_bytes, |swap| swap.try_into().ok());
        // Microseconds in each of the kernel's default periods of 100 ms. It takes no less than a millisecond.
        let quota = self.nano_cpus.map(|nano_cpus| (nano_cpus / 10_000).max(1000));
        match (controller, version) {
            ("memory", Version::V1) => vec![
                ("memory.limit_in_bytes", self.memory_bytes),
                ("memory.memsw.limit_in_bytes", self.memory_bytes.zip(swap).map(|(memory, swap)| memory + swap)),
                ("memory.swappiness", self.swappiness),
            ],
            ("memory", Version::V2) => vec![("memory.max", self.memory_bytes), ("memory.swap.max", swap)],
            ("cpu", Version::V1) => vec![("cpu.cfs_quota_us", quota)],
            ("cpu", Version::V2) => vec![("cpu.max", quota)],
            _ => vec![("pids.max", self.pids)],
        }
    }
}

impl Cgroup {
    /// Creates what the limits need. The notes say which limits are not enforced, and why.
    pub fn create(task: ObjectId, limits: &Limits) -> (Self, Notes) {
        let mut cgroup = Self::default();
        for (version, parent) in outside_unit() {
            // Without it the task runs too, but would end with the unit.
            let _ = cgroup.add_dir(version, parent.join(name_of(task)));
        }
        let mut notes = Notes::default();
        limits.enforce(&mut notes, |controller, limits| cgroup.add(task, controller, limits));
        (cgroup, notes)
    }

    /// For a program that must outlive a crash of the shim.
    pub fn of_helpers() -> Self {
        let mut cgroup = Self::default();
        for (version, parent) in outside_unit() {
            // Without it the program runs too, but would end with the unit.
            let _ = cgroup.add_dir(version, parent.join(HELPERS));
        }
        cgroup
    }

    /// Limits the memory of one run of a program, where the shim can. Deletes what killed helpers have left of that name.
    pub fn of_program(name: &str, memory_bytes: u64) -> Self {
        let mut cgroup = Self::default();
        let prefix = format!("skep-{name}-");
        let is_usable = |(version, dir): &(Version, PathBuf)| *version == Version::V1 || enable(dir, "memory").is_ok();
        let Some((version, parent)) = parent("memory").filter(is_usable) else { return cgroup };
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            let made_ms = |name: &str| name.strip_prefix(&prefix)?.split('-').next()?.parse::<u64>().ok();
            if entry.file_name().to_str().and_then(made_ms).is_some_and(|ms| wall_ms().abs_diff(ms) > 60_000) {
                // One that has a process stays. A new one may await its process.
                let _ = fs::remove_dir(entry.path());
            }
        }
        let dir = parent.join(format!("{prefix}{}-{:016x}", wall_ms(), OsEntropy.next_u64()));
        let limits = Limits { memory_bytes: Some(memory_bytes), ..Limits::default() };
        // The program runs without the limit too.
        let _ = cgroup.add_dir(version, dir.clone()).and_then(|()| limits.write("memory", version, &dir));
        cgroup
    }

    /// Chooses the cgroups of a container without creating them. Also returns their path for the runtime.
    ///
    /// They are beside those of processes if the shim may create any there. Else they are at the top, and so always in
    /// version 1, where a runtime takes one path for all hierarchies.
    pub fn of_container(task: ObjectId) -> (Self, PathBuf) {
        let name = name_of(task);
        if !is_unified() {
            let hierarchies = fs::read_dir(ROOT)
                .into_iter()
                .flatten()
                .flatten()
                .filter(|it| it.file_type().is_ok_and(|it| it.is_dir()) && is_hierarchy(&it.path()));
            return (
                Self { dirs: hierarchies.map(|it| (Version::V1, it.path().join(&name))).collect() },
                Path::new("/").join(name),
            );
        }
        let is_delegated = |dir: &PathBuf| dir.starts_with(ROOT) && enable(dir, "pids").is_ok();
        let dir = parent("pids").map(|(_, dir)| dir).filter(is_delegated).unwrap_or_else(|| ROOT.into()).join(name);
        let path = Path::new("/").join(dir.strip_prefix(ROOT).unwrap_or(&dir));
        (Self { dirs: vec![(Version::V2, dir)] }, path)
    }

    /// Sets the limits at a path of [`Self::of_container`]. Notes which are not enforced, and why.
    pub fn limit(path: &Path, limits: &Limits, notes: &mut Notes) {
        limits.enforce(notes, |controller, limits| {
            let (version, hierarchy) = if is_unified() { (Version::V2, "") } else { (Version::V1, controller) };
            let dir = Path::new(ROOT).join(hierarchy).join(path.strip_prefix("/").unwrap_or(path));
            if version == Version::V2
                && let Some(parent) = dir.parent()
            {
                enable(parent, controller)?;
            }
            create_dir(&dir).and_then(|()| limits.write(controller, version, &dir))
        });
    }

    fn add(&mut self, task: ObjectId, controller: &str, limits: &Limits) -> io::Result<()> {
        let (version, parent) = parent(controller).context("no cgroup file system is mounted")?;
        if version == Version::V2 {
            enable(&parent, controller)?;
        }
        let dir = parent.join(name_of(task));
        self.add_dir(version, dir.clone())?;
        limits.write(controller, version, &dir)
    }

    fn add_dir(&mut self, version: Version, dir: PathBuf) -> io::Result<()> {
        if !self.dirs.iter().any(|(_, own)| *own == dir) {
            create_dir(&dir)?;
            self.dirs.push((version, dir));
        }
        Ok(())
    }

    /// The files that a process with one thread writes `0` to, to enter the cgroups.
    pub fn open(&self) -> io::Result<Vec<File>> {
        let file = |version| if version == Version::V1 { "tasks" } else { "cgroup.procs" };
        self.dirs.iter().map(|(version, dir)| File::options().write(true).open(dir.join(file(*version)))).collect()
    }

    pub fn processes(&self) -> Vec<i32> {
        self.dirs.iter().flat_map(|(_, dir)| processes(dir)).collect()
    }

    /// Whether the kernel has killed a process here for lack of memory.
    pub fn was_out_of_memory(&self) -> bool {
        self.memory_kills() > 0
    }

    /// Counts those kills. Both versions have the counter since Linux 4.13.
    pub fn memory_kills(&self) -> u64 {
        let read = |(version, dir): &(Version, PathBuf)| {
            let file = if *version == Version::V1 { "memory.oom_control" } else { "memory.events" };
            let text = fs::read_to_string(dir.join(file)).ok()?;
            text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse::<u64>().ok())
        };
        self.dirs.iter().find_map(read).unwrap_or(0)
    }

    /// Finds the memory cgroup of an engine's container. Its path must name the container, because the pid may be one of another
    /// namespace, and a rootless container may share the cgroup of its user.
    pub fn of_engine_container(id: &str, pid: i32) -> Option<Self> {
        let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        let (version, dir) = locate("memory", &memberships, &MOUNTS)?;
        let own =
            dir.ancestors().find(|dir| dir.file_name().is_some_and(|name| name.to_string_lossy().contains(id)))?;
        // Only version 2 includes the kills in the cgroups below.
        let counting = if version == Version::V2 { own } else { dir.as_path() };
        Some(Self { dirs: vec![(version, counting.to_owned())] })
    }

    pub fn remove(self) {
        for (_, dir) in self.dirs {
            if let Some(error) = remove_dir(&dir).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                warn!("cannot delete the cgroup {}: {error}", dir.display());
            }
        }
    }
}

/// For a helper that must live as long as its task does.
pub fn leave_unit() {
    for (_, parent) in outside_unit() {
        let dir = parent.join(HELPERS);
        // If it stays, it ends with the unit.
        let _ = create_dir(&dir).map(|()| write(&dir.join("cgroup.procs"), "0"));
    }
}

/// For a shim that exits. What still has processes stays.
pub fn remove_shared() {
    for (_, parent) in outside_unit() {
        let _ = (fs::remove_dir(parent.join(HELPERS)), fs::remove_dir(parent));
    }
}

/// Creates [`TASKS`] in each hierarchy by which systemd finds the processes of a unit. Empty outside the shim's unit.
fn outside_unit() -> Vec<(Version, PathBuf)> {
    if !is_shim_unit(&OWN_CGROUPS) {
        return Vec::new();
    }
    let hierarchies: &[_] =
        if is_unified() { &[(Version::V2, "")] } else { &[(Version::V1, "systemd"), (Version::V2, "unified")] };
    let roots = hierarchies.iter().map(|(version, name)| (*version, Path::new(ROOT).join(name)));
    let dirs = roots.filter(|(_, root)| is_hierarchy(root)).map(|(version, root)| (version, root.join(TASKS)));
    dirs.filter(|(_, dir)| create_dir(dir).is_ok()).collect()
}

/// needrestart takes the last part of a cgroup for the unit of its processes. If that names none, it restarts the machine's own
/// service of the same program, such as nginx.
fn name_of(task: ObjectId) -> String {
    format!("skep-task-{task}{}", if is_shim_unit(&OWN_CGROUPS) { ".service" } else { "" })
}

/// The task whose cgroup has this name.
pub fn task_of(name: &str) -> Option<ObjectId> {
    name.strip_prefix("skep-task-")?.trim_end_matches(".service").parse().ok()
}

fn is_shim_unit(own_cgroups: &str) -> bool {
    own_cgroups.lines().any(|line| line.split('/').any(|name| name == "skep-shim.service"))
}

/// As much as systemd gives a service, and so Docker a container: 15 % of the machine's process ids.
fn default_pids() -> u64 {
    let read = |name| fs::read_to_string(Path::new("/proc/sys/kernel").join(name)).ok()?.trim().parse::<u64>().ok();
    ["pid_max", "threads-max"].into_iter().filter_map(read).min().unwrap_or(32_768) * 15 / 100
}

/// The mount point of one may be empty.
fn is_hierarchy(dir: &Path) -> bool {
    dir.join("cgroup.procs").exists()
}

fn is_unified() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Every user may enter it, because programs such as the JVM size themselves by the limits that they read there.
fn create_dir(dir: &Path) -> io::Result<()> {
    let created = if dir.exists() { Ok(()) } else { fs::create_dir(dir) };
    created
        .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o755)))
        .context(format!("cannot create a cgroup in {}", dir.parent().unwrap_or(dir).display()))
}

/// A container may have made cgroups below its own.
fn remove_dir(dir: &Path) -> io::Result<()> {
    fs::remove_dir(dir).or_else(|_| {
        let mut below = fs::read_dir(dir)?.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        below.try_for_each(|entry| remove_dir(&entry.path())).and_then(|()| fs::remove_dir(dir))
    })
}

/// This is read once, because the list of mounts grows with the containers.
static MOUNTS: LazyLock<String> = LazyLock::new(|| {
    let all = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    all.split_inclusive('\n').filter(|line| line.contains(" - cgroup")).collect()
});

/// The directory in which the cgroups of tasks are created for a controller.
fn parent(controller: &str) -> Option<(Version, PathBuf)> {
    let outside = if is_unified() { outside_unit().pop() } else { None };
    outside.or_else(|| locate(controller, &OWN_CGROUPS, &MOUNTS))
}

/// The directory of this process's own cgroup for a controller, without [`LEAF`].
fn locate(controller: &str, own_cgroups: &str, mountinfo: &str) -> Option<(Version, PathBuf)> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let memberships = || own_cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (version, path) = match memberships().find(|(controllers, _)| has_controller(controllers)) {
        Some((_, path)) => (Version::V1, Path::new(path)),
        None => (Version::V2, Path::new(memberships().find(|(controllers, _)| controllers.is_empty())?.1)),
    };
    let path = if version == Version::V2 && path.ends_with(LEAF) { path.parent()? } else { path };
    mountinfo.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let is_match = match source.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup", _, options] => version == Version::V1 && has_controller(options),
            ["cgroup2", ..] => version == Version::V2,
            _ => false,
        };
        let mut fields = mount.split(' ').skip(3);
        let root = fields.next()?;
        let mount_point = fields.next()?;
        is_match.then_some((version, Path::new(mount_point).join(path.strip_prefix(root).ok()?)))
    })
}

/// Enables a version 2 controller for the children of `parent`. Such a cgroup may hold no process unless it is the root,
/// so the shim and its tasks move to a leaf first. Other processes are never moved.
fn enable(parent: &Path, controller: &str) -> io::Result<()> {
    let lists = |file: &str| {
        fs::read_to_string(parent.join(file))
            .is_ok_and(|list| list.split_ascii_whitespace().any(|name| name == controller))
    };
    if lists("cgroup.subtree_control") {
        return Ok(());
    }
    if parent == Path::new(ROOT).join(TASKS) {
        enable(Path::new(ROOT), controller)?;
    }
    if !lists("cgroup.controllers") {
        let of_kernel = fs::read_to_string(Path::new(ROOT).join("cgroup.controllers"));
        let of_kernel = of_kernel.or_else(|_| fs::read_to_string(Path::new(ROOT).join("unified/cgroup.controllers")));
        if controller == "memory" && of_kernel.is_ok_and(|list| !list.contains(controller)) {
            bail!("the memory controller is off; add cgroup_enable=memory to the kernel's command line");
        }
        bail!("the cgroup {} has no {controller} controller", parent.display());
    }
    let failed = format!("cannot change the cgroup {}", parent.display());
    let is_root = !parent.join("cgroup.type").exists();
    let move_members = || {
        let members = if is_root { Vec::new() } else { processes(parent) };
        if members.iter().any(|pid| !procfs::is_in_own_tree(*pid) && procfs::stat(*pid).is_some()) {
            bail!("the shim shares its cgroup with other processes; skep-shim.service gives it its own");
        }
        for pid in members {
            fs::create_dir_all(parent.join(LEAF)).context(&failed)?;
            // The process may have ended. Any other failure shows when the controller is enabled.
            let _ = write(&parent.join(LEAF).join("cgroup.procs"), &pid.to_string());
        }
        Ok(())
    };
    let enable = || write(&parent.join("cgroup.subtree_control"), &format!("+{controller}")).context(&failed);
    enable_when_empty(move_members, enable)
}

/// A task may fork between the listing and its own move. The child stays behind, and the kernel answers `EBUSY`.
fn enable_when_empty(
    mut move_members: impl FnMut() -> io::Result<()>,
    mut enable: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    let mut passes = 0;
    loop {
        move_members()?;
        passes += 1;
        match enable() {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && passes < MOVE_PASSES => {}
            result => return result,
        }
    }
}

fn processes(dir: &Path) -> Vec<i32> {
    let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|pid| pid.parse().ok()).collect()
}

fn write(path: &Path, value: &str) -> io::Result<()> {
    File::options().write(true).open(path)?.write_all(value.as_bytes())
}

static OWN_CGROUPS: LazyLock<String> = LazyLock::new(|| fs::read_to_string("/proc/self/cgroup").unwrap_or_default());

/// At the top of a hierarchy.
const TASKS: &str = "skep";
/// In [`TASKS`].
const HELPERS: &str = "helpers";
/// In version 2, the shim's cgroup if those of tasks are beside it.
const LEAF: &str = "skep-shim";
/// Where runtimes expect the cgroups.
pub const ROOT: &str = "/sys/fs/cgroup";
const MOVE_PASSES: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_for_memory_are_counted_in_both_versions() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("memory.oom_control"), "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n").unwrap();
        fs::write(dir.path().join("memory.events"), "max 90\noom 9\noom_kill 7\noom_group_kill 0\n").unwrap();
        for (version, expected) in [(Version::V1, 3), (Version::V2, 7)] {
            let cgroup = Cgroup { dirs: vec![(version, dir.path().join("pids")), (version, dir.path().to_owned())] };
            assert_eq!(cgroup.memory_kills(), expected);
        }
    }

    #[test]
    fn tasks_get_cgroups_below_that_of_the_shim() {
        let mounts =
            "1 0 0:1 /box /cg/cpu rw shared:1 - cgroup cgroup rw,cpu,cpuacct\n2 0 0:2 / /cg/all rw - cgroup2 none rw";
        let check = |controller, own| locate(controller, own, mounts);
        let hybrid = "2:cpuset:/\n1:cpu,cpuacct:/box/a\n0::/b";
        assert_eq!(check("cpu", hybrid), Some((Version::V1, "/cg/cpu/a".into())));
        assert_eq!(check("memory", hybrid), Some((Version::V2, "/cg/all/b".into())));
        assert_eq!(check("pids", "0::/b/skep-shim"), Some((Version::V2, "/cg/all/b".into())));
        assert_eq!(check("cpu", "1:cpu:/elsewhere"), None);
    }

    #[test]
    fn the_unit_is_recognised_also_after_an_upgrade_from_tasks_inside_it() {
        let own = ["0::/system.slice/skep-shim.service\n", "0::/system.slice/skep-shim.service/skep-shim\n"];
        assert!(own.into_iter().all(is_shim_unit) && is_shim_unit("2:pids:/\n1:name=systemd:/a/skep-shim.service\n"));
        assert!(!is_shim_unit("0::/system.slice/embedder.service/skep-shim\n"));
    }

    #[test]
    fn processes_that_appear_during_the_move_are_moved_too() {
        let is_enabled = |generations: usize| {
            let left = std::cell::Cell::new(generations);
            let move_members = || {
                left.set(left.get() - 1);
                Ok(())
            };
            let enable = || if left.get() == 0 { Ok(()) } else { Err(io::ErrorKind::ResourceBusy.into()) };
            enable_when_empty(move_members, enable).is_ok()
        };
        assert_eq!([1, 3, usize::MAX].map(is_enabled), [true, true, false]);
    }

    #[test]
    fn limits_are_written_in_the_units_of_each_version() {
        let limits = Limits { memory_bytes: Some(100), nano_cpus: Some(500_000_000), ..Limits::default() };
        assert_eq!(limits.controllers().collect::<Vec<_>>(), ["memory", "cpu"]);
        assert_eq!(limits.settings("cpu", Version::V2), [("cpu.max", Some(50_000))]);
        assert_eq!(limits.settings("memory", Version::V1)[1], ("memory.memsw.limit_in_bytes", Some(200)));
        let unlimited_swap = Limits { swap_bytes: Some(-1), ..limits };
        assert_eq!(
            unlimited_swap.settings("memory", Version::V2),
            [("memory.max", Some(100)), ("memory.swap.max", None)]
        );
    }
}
