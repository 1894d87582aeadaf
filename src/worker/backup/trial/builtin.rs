//! Starts the twin of a built-in container, from the plan in the original's bundle.

use std::fs::{self, Permissions};
use std::io::{self, PipeReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use rustix::process::{Pid, getpid, set_child_subreaper};

use super::twin::{OOM_SCORE, Setting, Twin};
use crate::executor::container::Description;
use crate::executor::health::HealthCheck;
use crate::executor::spec::{DEFAULT_PATH, Limits};
use crate::linux::cgroup::Cgroup;
use crate::linux::spawn::{self, Environment};
use crate::oci::bundle::{ANONYMOUS_VOLUMES, Bundle, NetworkPlan, Plan, helper_command};
use crate::oci::exec::wait;
use crate::shim::layout::Layout;
use crate::target::TwinRecord;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::types::map::SOCKET_VARIABLE;
use skep_base::types::object::{BindOptions, Mount, MountKind, Privileges, VolumeOptions};
use skep_base::types::workload::details::Notes;
use skep_base::types::workload::devices::HostAccess;
use skep_base::types::workload::exclusive::FENCE_VARIABLE;

pub fn start(setting: &Setting<'_>) -> io::Result<Box<dyn Twin>> {
    let dir = &setting.scratch.dir;
    let original = Bundle(&Layout::current().task(setting.order.task)).plan()?;
    let names = setting.order.names.iter().chain([&original.description.hostname]);
    let own_hosts: String = names.map(|name| format!("127.0.0.1 {name}\n")).collect();
    let hosts = format!("127.0.0.1 localhost\n::1 localhost\n{own_hosts}");
    let plan = Plan {
        task: setting.scratch.id,
        description: description(setting, original.description.clone())?,
        api_socket: None,
        maps_dir: None,
        network: NetworkPlan { namespace: Some(PathBuf::new()), hosts, ..NetworkPlan::default() },
        ..original
    };
    Bundle(dir).save_plan(&plan)?;

    let (cgroup, cgroup_path) = Cgroup::of_container(plan.task);
    TwinRecord::Builtin(cgroup.clone()).save(dir)?;
    Cgroup::limit(&cgroup_path, &plan.description.limits, &mut Notes::default());
    let (reader, writer) = io::pipe()?;
    let output = Arc::<Mutex<Vec<u8>>>::default();
    let kept = output.clone();
    thread::spawn("twin-output", move || keep_end(reader, &kept))?;

    // The runtime leaves the twin to this process. The shim would kill it as a child that it does not know.
    set_child_subreaper(Some(getpid()))?;
    let variables = [("PATH".to_owned(), DEFAULT_PATH.to_owned())].into();
    let environment = Environment { variables, dir: dir.clone(), ..Environment::default() };
    let argv = helper_command(&["launch", &cgroup_path.to_string_lossy()]);
    let streams = [writer.try_clone()?.into(), writer.into()];
    let launcher = spawn::spawn(&argv, &environment, &Cgroup::default(), streams, None).map_err(io::Error::other)?;
    if Pid::from_raw(launcher).map(wait) != Some(0) {
        return Err(io::Error::other(Bundle(dir).error().unwrap_or_else(|| "the runtime has failed".to_owned())));
    }
    Ok(Box::new(Builtin { health_check: plan.health_check, cgroup, output }))
}

struct Builtin {
    health_check: Option<HealthCheck>,
    cgroup: Cgroup,
    output: Arc<Mutex<Vec<u8>>>,
}

impl Twin for Builtin {
    fn health_check(&self) -> Option<&HealthCheck> {
        self.health_check.as_ref()
    }

    fn directories(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    fn was_out_of_memory(&self) -> bool {
        self.cgroup.was_out_of_memory()
    }

    fn last_output(&self) -> Vec<u8> {
        lock(&self.output).clone()
    }
}

fn description(setting: &Setting<'_>, original: Description) -> io::Result<Description> {
    let memory_bytes = setting.memory_bytes.min(original.limits.memory_bytes.unwrap_or(u64::MAX));
    let nano_cpus = Some(setting.nano_cpus.min(original.limits.nano_cpus.unwrap_or(u64::MAX)));
    Ok(Description {
        mounts: mounts(setting, original.mounts)?,
        entrypoint: original.entrypoint,
        args: original.args,
        hostname: original.hostname,
        env: original.env.into_iter().filter(|entry| !is_of_original(entry)).collect(),
        dir: original.dir,
        user: original.user,
        groups: original.groups,
        init: original.init,
        open_stdin: original.open_stdin || original.tty,
        read_only: original.read_only,
        file_targets: original.file_targets,
        sysctls: original.sysctls,
        capability_add: original.capability_add,
        capability_drop: original.capability_drop,
        ulimits: original.ulimits,
        privileges: Privileges { no_new_privileges: original.privileges.no_new_privileges, ..Privileges::default() },
        host_access: HostAccess { shm_bytes: original.host_access.shm_bytes, ..HostAccess::default() },
        limits: Limits { memory_bytes: Some(memory_bytes), swap_bytes: Some(0), nano_cpus, ..original.limits },
        oom_score_adj: OOM_SCORE,
        ..Description::default()
    })
}

/// A twin has no permit and no socket for maps, and must not act under the task's fence.
fn is_of_original(entry: &str) -> bool {
    entry.split_once('=').is_some_and(|(name, _)| [FENCE_VARIABLE, SOCKET_VARIABLE].contains(&name))
}

/// Returns the twin's mounts, and creates its new volumes.
fn mounts(setting: &Setting<'_>, original: Vec<Mount>) -> io::Result<Vec<Mount>> {
    let mut mounts = Vec::new();
    for (index, wanted) in setting.order.mounts.iter().enumerate() {
        let (kind, source) = match setting.files(wanted) {
            Some(files) => (MountKind::Bind(BindOptions::default()), files.to_string_lossy().into_owned()),
            None => {
                let volume = setting.scratch.dir.join(ANONYMOUS_VOLUMES).join(index.to_string());
                fs::create_dir_all(&volume)?;
                fs::set_permissions(&volume, Permissions::from_mode(0o755))?;
                setting.set_owner(wanted, &volume)?;
                let options = VolumeOptions { no_copy: !wanted.copies_image, ..VolumeOptions::default() };
                (MountKind::Volume(options), String::new())
            }
        };
        let target = wanted.target.clone();
        mounts.push(Mount { kind, source, target, read_only: wanted.is_read_only, consistency: Default::default() });
    }
    // The order has neither the tmpfs mounts nor the image's own volumes. The launcher skips a volume that it has twice.
    for mount in original {
        match mount.kind {
            MountKind::Tmpfs(_) => mounts.push(mount),
            MountKind::Volume(_) if mount.source.is_empty() => {
                mounts.push(Mount { kind: MountKind::Volume(VolumeOptions::default()), ..mount });
            }
            _ => {}
        }
    }
    Ok(mounts)
}

/// Reads the twin's output to its end, and keeps the last bytes.
fn keep_end(mut reader: PipeReader, kept: &Mutex<Vec<u8>>) {
    let mut buffer = [0; OUTPUT_BYTES];
    while let Ok(count @ 1..) = reader.read(&mut buffer) {
        let mut kept = lock(kept);
        kept.extend_from_slice(&buffer[..count]);
        let excess_bytes = kept.len().saturating_sub(OUTPUT_BYTES);
        kept.drain(..excess_bytes);
    }
}

const OUTPUT_BYTES: usize = 4096;
