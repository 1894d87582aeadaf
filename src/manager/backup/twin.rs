//! Decides whether a trial starts a twin of a service, and what that twin mounts.
//!
//! A twin must never touch production. So a service that needs privileges, or files without a backup, gets no twin.

use std::collections::BTreeMap;

use crate::settings::recipes::Recipe;
use crate::volumes::mounts;
use skep_base::types::labels::BACKUP_TEST;
use skep_base::types::object::{Apparmor, ContainerSpec, Mount, MountKind, Seccomp, Service, Task};
use skep_base::types::workload::backup::coverage::Covered;
use skep_base::types::workload::backup::database::empty_start_limit_ms;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::trial::{TEST_OFF, TwinMount, TwinOrder};
use skep_base::types::workload::backup::{Cause, Fault, Method};
use skep_base::types::workload::devices::HostAccess;
use skep_consensus::store::State;

/// Returns the service whose twin tries this data: the one that dumps it, or else the first one with a test, or else
/// its database if the backup `is_counted`.
pub(super) fn tester<'a>(state: &'a State, covered: &Covered, is_counted: bool) -> Option<&'a Service> {
    let plan = covered.plan.as_ref().ok()?;
    let database = plan.database.as_ref().filter(|database| is_counted && database.has_recipe);
    let is_database = |name: &String| database.is_some_and(|database| database.service == *name);
    let is_tester = |service: &&Service| {
        let name = &service.spec.annotations.name;
        let test = test_of(service);
        let is_asked = match &plan.dump {
            Some(commands) => commands.service == *name,
            None => covered.services.contains(name) && (test.is_some() || is_database(name)),
        };
        is_asked && test.as_deref() != Some(TEST_OFF)
    };
    state
        .services()
        .filter(is_tester)
        .min_by_key(|service| (test_of(service).is_none(), &service.spec.annotations.name))
}

pub(super) fn test_of(service: &Service) -> Option<String> {
    BACKUP_TEST.of(&service.spec.annotations.labels)
}

/// Describes the twin of a running task. `saved` has the data that is backed up, by name, with its newest copy.
pub(super) fn order(
    service: &Service,
    task: &Task,
    saved: &BTreeMap<&str, (&Covered, Option<&GoodCopy>)>,
) -> Result<TwinOrder, Fault> {
    let service_name = &service.spec.annotations.name;
    let hint = "only the files are tried; the label skep.backup.test=off accepts that";
    let refuse = |why: &str| Err(Fault::new(Cause::Untestable, format!("{service_name} {why}")).with_hint(hint));
    let Some(container) = task.spec.container().filter(|container| !container.is_host()) else {
        return refuse("is a process, which cannot be isolated");
    };
    if needs_privileges(task, container) {
        return refuse("needs privileges or devices");
    }

    let mut twin = TwinOrder { task: task.id, names: task.own_names(), test: test_of(service), ..TwinOrder::default() };
    twin.start_limit_ms = Some(empty_start_limit_ms(&service.spec.annotations.labels));
    for (name, mount) in mounts::of(task) {
        let mut copies_image = false;
        if let MountKind::Volume(volume) = &mount.kind {
            if !volume.subpath.is_empty() {
                return refuse(&format!("mounts a subpath of {name}"));
            }
            copies_image = !volume.no_copy;
        }
        if let Some((covered, Some(copy))) = saved.get(name.as_str())
            && copy.census.is_some()
            && let Some(database) = covered.plan.as_ref().ok().and_then(|plan| plan.database.as_ref())
            && database.has_recipe
            && database.service == *service_name
        {
            twin.count = Some((covered.part.clone(), Recipe::of(database.kind).count()));
        }
        let part = match saved.get(name.as_str()) {
            Some((covered, Some(copy))) if copy.method == Method::Dump => {
                let commands = covered.plan.as_ref().ok().and_then(|plan| plan.dump.as_ref());
                match commands {
                    Some(commands) if commands.service == *service_name && !copy.is_file && twin.load.is_none() => {
                        twin.load = Some((covered.part.clone(), commands.load.clone()));
                        twin.loads_by_recipe = commands.is_of_recipe;
                    }
                    _ => return refuse(&format!("cannot load the dump of {name} into one new volume")),
                }
                Some(Part::of_claim(&name))
            }
            Some((_, None)) => return Err(Fault::new(Cause::Interrupted, format!("{name} has no good backup yet"))),
            Some(_) => Some(Part::of_claim(&name)),
            None if may_start_empty(mount) => None,
            None if TIME_ZONE_FILES.contains(&mount.target.as_str()) => continue,
            None => return refuse(&format!("mounts {name}, which has no backup of its own")),
        };
        twin.mounts.push(TwinMount { target: mount.target.clone(), part, is_read_only: mount.read_only, copies_image });
    }
    Ok(twin)
}

/// Whether the mount is a local volume that the task itself fills, as it would after the loss of its node.
fn may_start_empty(mount: &Mount) -> bool {
    let MountKind::Volume(volume) = &mount.kind else { return false };
    !mount.read_only && volume.driver.as_ref().is_none_or(mounts::is_plain)
}

fn needs_privileges(task: &Task, container: &ContainerSpec) -> bool {
    let access = HostAccess::of(&task.service_annotations.labels);
    let is_confined = container.privileges.as_ref().is_none_or(|privileges| {
        matches!(privileges.seccomp, None | Some(Seccomp::Default)) && privileges.apparmor != Some(Apparmor::Disabled)
    });
    let is_harmless = |name: &String| {
        let name = name.to_ascii_uppercase();
        HARMLESS_CAPABILITIES.split(' ').any(|harmless| harmless == name.trim_start_matches("CAP_"))
    };
    access.is_privileged
        || !access.devices.is_empty()
        || !is_confined
        || !container.capability_add.iter().all(is_harmless)
}

/// Docker's default capabilities, which a service adds again after it has dropped all, and two that databases ask for.
const HARMLESS_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW \
                                     SETFCAP SETGID SETPCAP SETUID SYS_CHROOT IPC_LOCK SYS_NICE";
/// Many services mount these files of the node, and start without them too.
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
