//! The launcher: builds the bundle in its working directory from the plan there, and executes the runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use rustix::fs::FileType;
use rustix::process::{Resource, getrlimit};

use super::bundle::{Bundle, CONFIG, MAPS_DIR, PID, PROBE, Plan, ROOTFS, RUNTIME_LOG, RUNTIME_STATE};
use super::config::{self, Capabilities, Config, Linux, Mount, Process, Rlimit, Root, User};
use super::paths::read_below;
use super::seccomp::Profile;
use super::{apparmor, attach, capabilities, devices, filters, mounts, runtime, targets, terminal};
use crate::executor::container::Description;
use crate::linux::cgroup::MemoryLimits;
use crate::linux::procfs::kernel_version;
use crate::linux::user::Accounts;
use skep_base::sys::error::Context as _;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Apparmor, Privileges, Seccomp, Ulimit};
use skep_base::types::workload::devices::HostAccess;

/// The container inherits this process's standard output and standard error.
pub fn run(cgroup: &Path) -> io::Result<Infallible> {
    let plan = Bundle(Path::new(".")).plan().context("cannot read its plan")?;
    let mut command = command(&plan).context("cannot prepare its input and output")?;
    let mut config = configure(&plan, cgroup)?;
    if plan.description.awaits_client {
        let user = config.process.user.clone();
        let taken = attach::take(&mut command, &mut config.process, |pipe| give_stream(pipe, &user));
        taken.context("cannot take the streams of its client")?;
    }
    for stream in &[io::stdout().as_fd(), io::stderr().as_fd()] {
        give_stream(stream, &config.process.user);
    }
    if runtime::is_crun(&plan.runtime) {
        if let Some(profile) = &mut config.linux.seccomp
            && let Some(filter) = filters::find(Bundle(Path::new(".")), &plan.runtime, profile)
        {
            config.annotations.insert(filters::ANNOTATION.to_owned(), filter);
        }
        // If this fails, as before Linux 5.12, crun protects its binary by itself.
        let _ = runtime::mount_read_only(&plan.runtime, &config.mounts);
    }
    let write = || {
        if let Some(check) = &plan.health_check {
            let probe = Process { args: check.argv.clone(), terminal: false, ..config.process.clone() };
            fs::write(PROBE, serde_json::to_vec(&probe)?)?;
        }
        fs::write(CONFIG, serde_json::to_vec(&config)?)
    };
    write().context("cannot write its configuration")?;
    Err(command.exec()).context(format!("cannot run {}", plan.runtime.display()))
}

fn command(plan: &Plan) -> io::Result<Command> {
    let mut command = Command::new(&plan.runtime);
    command.arg("--root").arg(absolute(RUNTIME_STATE)?).arg("--log").arg(absolute(RUNTIME_LOG)?);
    command.args(["--log-format", "json", "run", "--detach", "--pid-file"]).arg(absolute(PID)?);
    if plan.description.awaits_client {
        command.args(plan.description.tty.then_some(["--console-socket", terminal::SOCKET]).into_iter().flatten());
    } else if plan.description.tty {
        command.args(["--console-socket", terminal::start_relay()?]);
    } else if plan.description.open_stdin {
        // The container holds both ends, so its input never ends.
        rustix::fs::mkfifoat(rustix::fs::CWD, "stdin", rustix::fs::Mode::RWXU)?;
        command.stdin(File::options().read(true).write(true).open("stdin")?);
    }
    command.arg(plan.task.to_string());
    Ok(command)
}

fn configure(plan: &Plan, cgroup: &Path) -> io::Result<Config> {
    let Description {
        entrypoint,
        args,
        hostname,
        env,
        dir,
        user,
        groups,
        privileges,
        init,
        tty,
        read_only,
        mounts,
        file_targets,
        sysctls,
        capability_add,
        capability_drop,
        ulimits,
        oom_score_adj,
        host_access: HostAccess { devices: wanted_devices, is_privileged, shm_bytes: _, port_addresses: _ },
        limits,
        // The daemon has applied these.
        image: _,
        labels: _,
        hosts: _,
        dns: _,
        // The shim and `command` apply these.
        stop_signal: _,
        stop_grace_ms: _,
        log_driver: _,
        open_stdin: _,
        awaits_client: _,
    } = plan.description.clone();
    let available = rustix::thread::capabilities(None).context("cannot read the shim's capabilities")?.permitted;
    let capabilities = match is_privileged {
        true => capabilities::resolve(&["ALL".to_owned()], &[], available),
        false => capabilities::resolve(&capability_add, &capability_drop, available),
    }?;
    let mut mounts = mounts::prepare(plan, &mounts)?;
    let files = file_targets.iter().enumerate();
    mounts.extend(
        files.filter_map(|(index, target)| {
            Some(Mount::bind(plan.files.as_ref()?.join(index.to_string()), target, true))
        }),
    );
    mounts.extend(plan.maps_dir.iter().map(|dir| Mount::bind(dir, MAPS_DIR, true)));
    let mut args = [entrypoint, args].concat();
    if init == Some(true) {
        mounts.push(Mount::bind(runtime::init_program()?, INIT, true));
        args.splice(..0, [INIT.to_owned(), "--".to_owned()]);
    }
    let mut linux = Linux::new(cgroup, plan.network.namespace.as_deref());
    linux.sysctl.extend(sysctls);
    if limits.memory_bytes.is_some()
        && let Some(accepted) = MemoryLimits::of_version_1(cgroup)
    {
        linux.keep_memory_limits(accepted);
    }
    let has_own_profile = matches!(privileges.seccomp, Some(Seccomp::Custom(_)));
    let profile = seccomp(&privileges, &capabilities)?;
    linux.seccomp = if is_privileged && !has_own_profile { None } else { profile };
    let own_devices = wanted_devices.iter().map(devices::resolve).collect::<Result<Vec<_>, _>>()?;
    let host_devices = if is_privileged { devices::all() } else { Vec::new() };
    for device in host_devices.into_iter().chain(own_devices.into_iter().flatten()) {
        linux.add_device(device);
    }
    if is_privileged {
        linux.make_privileged();
    }
    linux.rootfs_propagation = mounts::root_propagation(&mounts).unwrap_or(linux.rootfs_propagation);
    let is_unconfined = is_privileged || privileges.apparmor == Some(Apparmor::Disabled);
    let profile = if is_unconfined { None } else { apparmor::load()? };
    let mut mounts = with_standard(plan, mounts).context("cannot write its hosts and resolv.conf")?;
    targets::settle(Path::new(ROOTFS), &mut mounts)?;
    let (user, home) = resolve_user(Path::new(ROOTFS), &user, &groups)?;
    let process = Process {
        terminal: tty,
        console_size: None,
        user,
        args,
        env: with_home(env, &home),
        cwd: targets::working_directory(Path::new(ROOTFS), &mounts, Path::new(&dir))?,
        capabilities: Capabilities {
            bounding: capabilities.clone(),
            permitted: capabilities.clone(),
            effective: capabilities,
        },
        rlimits: rlimits(&ulimits),
        no_new_privileges: privileges.no_new_privileges,
        oom_score_adj: Some(oom_score_adj).filter(|score| *score != 0),
        apparmor_profile: profile.map(str::to_owned),
    };
    Ok(Config {
        oci_version: config::VERSION,
        root: Root { path: ROOTFS, readonly: read_only },
        hostname,
        process,
        mounts,
        linux,
        annotations: BTreeMap::new(),
    })
}

/// `USER` or `USER:GROUP` by the accounts of the file system at `root`, and that user's home.
pub fn resolve_user(root: &Path, user: &str, groups: &[String]) -> io::Result<(User, PathBuf)> {
    let accounts = Accounts::of_image(read_below(root, "/etc/passwd")?, read_below(root, "/etc/group")?);
    let found = accounts.credentials(user, groups)?;
    let home = accounts.home(found.uid).filter(|home| home != Path::new("")).unwrap_or_else(|| "/".into());
    Ok((User { uid: found.uid, gid: found.gid, additional_gids: found.groups.unwrap_or_default() }, home))
}

/// Sets `HOME` unless it has a value. Each runtime would choose its own.
pub fn with_home(mut env: Vec<String>, home: &Path) -> Vec<String> {
    env.retain(|entry| entry != "HOME=");
    if !env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.push(format!("HOME={}", home.display()));
    }
    env
}

/// Lets the user open a pipe anew as `/dev/stdout`. crun before 1.5 does not.
pub fn give_stream(stream: &impl AsFd, user: &User) {
    if rustix::fs::fstat(stream).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo) {
        // The stream itself works without it.
        let _ = std::os::unix::fs::fchown(stream, Some(user.uid), None);
    }
}

fn seccomp(privileges: &Privileges, capabilities: &BTreeSet<String>) -> io::Result<Option<Profile>> {
    match &privileges.seccomp {
        None | Some(Seccomp::Default) => Ok(Some(Profile::standard(capabilities))),
        Some(Seccomp::Custom(json)) => Profile::custom(json, capabilities, kernel_version()).map(Some),
        Some(Seccomp::Unconfined) => Ok(None),
    }
}

/// Adds the mounts that every container has, unless the spec has its own there. Each comes after those that it lies in.
fn with_standard(plan: &Plan, own: Vec<Mount>) -> io::Result<Vec<Mount>> {
    let mut all = Mount::standard(&plan.description.host_access);
    let hostname = format!("{}\n", plan.description.hostname);
    // Programs such as docker-gen find their container's id in this path, which `/proc/self/mountinfo` shows.
    let named = absolute(format!("docker/containers/{}", plan.container_id))?;
    fs::create_dir_all(&named)?;
    for (name, text) in
        [("hosts", &plan.network.hosts), ("hostname", &hostname), ("resolv.conf", &plan.network.resolv_conf)]
    {
        let path = if name == "hostname" { named.join(name) } else { absolute(name)? };
        fs::write(&path, text)?;
        all.push(Mount::bind(path, Path::new("/etc").join(name), plan.description.read_only));
    }
    let has_own = |path: &Path| own.iter().any(|mount| mount.destination == path);
    all.retain(|it| !(has_own(&it.destination) || it.destination.starts_with("/dev") && has_own(Path::new("/dev"))));
    all.extend(own);
    all.order_by_key(|mount| mount.destination.components().count());
    Ok(all)
}

/// Images count on many open files, as Docker gives them. The other limits are those of a process task.
fn rlimits(ulimits: &[Ulimit]) -> Vec<Rlimit> {
    let open_files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX).min(MAX_OPEN_FILES);
    let mut limits = vec![Rlimit { kind: "RLIMIT_NOFILE".to_owned(), soft: open_files, hard: open_files }];
    for Ulimit { name, soft, hard } in ulimits {
        let kind = format!("RLIMIT_{}", name.to_ascii_uppercase());
        // A negative number means no limit.
        let [soft, hard] = [*soft, *hard].map(|value| value.try_into().unwrap_or(u64::MAX));
        limits.retain(|limit| limit.kind != kind);
        limits.push(Rlimit { kind, soft, hard });
    }
    limits
}

/// Where Docker has it.
const INIT: &str = "/sbin/docker-init";
/// Some programs allocate or loop by this limit, and hang if it is a billion.
const MAX_OPEN_FILES: u64 = 1 << 20;
