//! Decides which access to its node keeps a deployer from entering a task, as `exec`, `cp` and `service run` do.
//!
//! The paths of the stack's own project are no obstacle, because the deployer chooses the program that has them anyway.

use std::path::Path;

use super::{reaches_node, restricted, stack_of};
use skep_base::types::object::{Annotations, ContainerSpec, Mount, MountKind, Runtime, ServiceSpec};
use skep_base::types::workload::stream::ExecSpec;
use skep_base::types::workload::volumes::DIRECTORY_LABEL;
use skep_base::types::workload::volumes::paths::{has_parent_step, managed_directory};

/// The rights with which a request acts in a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    OfTask,
    OfAnyUser,
}

impl Rights {
    pub const fn of_command(command: &ExecSpec) -> Self {
        if command.user.is_empty() { Self::OfTask } else { Self::OfAnyUser }
    }
}

/// Describes the settings that keep a deployer from entering the tasks of a spec with these rights.
pub fn obstacles(spec: &ServiceSpec, rights: Rights) -> Vec<String> {
    let mut rest = spec.clone();
    if let Runtime::Container(container) = &mut rest.task.runtime
        && (rights == Rights::OfTask || !is_confined(container))
    {
        container.mounts.retain(|mount| !is_of_project(&spec.annotations, mount));
    }
    reaches_node(&rest)
}

/// Returns whether an admin has kept the container from the rights of root. Otherwise a deployer gets those with an
/// image that has a set-user-ID program.
fn is_confined(container: &ContainerSpec) -> bool {
    let keeps_user = container.privileges.as_ref().is_some_and(|privileges| privileges.no_new_privileges);
    !container.capability_drop.is_empty() || (keeps_user && !container.user.is_empty())
}

/// Returns whether a mount gives the task a path in the directory of its project.
///
/// The label that names the directory can be trusted: only an admin may write it while a bind mount is below it.
fn is_of_project(service: &Annotations, mount: &Mount) -> bool {
    let source = &mount.source;
    let is_bind = matches!(mount.kind, MountKind::Bind(_));
    if !is_bind || source.contains("{{") || has_parent_step(Path::new(source)) || restricted::has_reserved_target(mount)
    {
        return false;
    }
    let is_managed =
        stack_of(&service.labels).is_some_and(|stack| Path::new(source).starts_with(managed_directory(stack)));
    let checkout = service.labels.get(DIRECTORY_LABEL).map(Path::new).filter(|directory| directory.parent().is_some());
    is_managed || checkout.is_some_and(|directory| Path::new(source).starts_with(directory))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::BindOptions;

    #[test]
    fn only_a_read_only_mount_of_the_time_zone_is_no_obstacle() {
        for (source, read_only, may_enter) in [
            ("/etc/localtime", true, true),
            ("/etc/timezone", true, true),
            ("/usr/share/zoneinfo/Europe/Berlin", true, true),
            ("/etc/localtime", false, false),
            ("/etc/localtime.d", true, false),
            ("/usr/share/zoneinfo/../../../etc/shadow", true, false),
            ("/etc", true, false),
        ] {
            let mount = Mount {
                kind: MountKind::Bind(BindOptions::default()),
                source: source.to_owned(),
                target: "/etc/localtime".to_owned(),
                read_only,
                consistency: Default::default(),
            };
            let mut spec = ServiceSpec::default();
            spec.task.runtime = Runtime::Container(ContainerSpec { mounts: vec![mount], ..Default::default() }.into());
            assert_eq!(obstacles(&spec, Rights::OfAnyUser).is_empty(), may_enter, "{source} {read_only}");
        }
    }
}
