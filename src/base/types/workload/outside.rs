//! Whether a task may call out: open a connection, or resolve a name, beyond its overlays.
//!
//! The addresses of its own node count as outside. A task that may not call out still answers on its ports and routes.

use serde::{Deserialize, Serialize};

use super::network::{HOST_NETWORK_ID, Overlay};
use crate::types::labels::INTERNAL;
use crate::types::object::{Runtime, Task, TaskSpec};

/// What decides whether a task may call out. A node stores it with the task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Confinement {
    /// Internal networks cut the task off, unless it has a port or a route. Its service lacks the label `skep.internal`.
    #[default]
    UnlessPublished,
    /// Internal networks cut the task off.
    ByNetworks,
    /// The task is cut off whatever its networks are, as in a drill.
    Total,
}

/// Why no node can cut a task off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unconfinable {
    Process,
    HostNetwork,
    /// The node mounts the volume, so the task's writes would reach the server whatever its own network allows.
    RemoteVolume,
}

impl Confinement {
    /// Reads a task as its node gets it.
    pub fn of(task: &Task) -> Self {
        if task.annotations.labels.contains_key(CUT_OFF_LABEL) {
            Self::Total
        } else if INTERNAL.of(&task.service_annotations.labels) {
            Self::ByNetworks
        } else {
            Self::UnlessPublished
        }
    }

    /// Returns whether a container on these overlays may call out. One without overlays is on its node's default network.
    pub fn may_call_out(self, overlays: &[&Overlay], has_ports: bool) -> bool {
        let has_ordinary_network = overlays.is_empty() || overlays.iter().any(|overlay| !overlay.internal);
        match self {
            Self::UnlessPublished => has_ordinary_network || has_ports,
            Self::ByNetworks => has_ordinary_network,
            Self::Total => false,
        }
    }
}

impl Unconfinable {
    /// Returns `None` for a task that a node can cut off.
    pub fn of(spec: &TaskSpec) -> Option<Self> {
        let container = match &spec.runtime {
            Runtime::Container(container) if !container.is_host() => container,
            Runtime::Container(_) | Runtime::Generic { .. } => return Some(Self::Process),
            // The swarm does not start a standalone container.
            Runtime::Attachment { .. } => return None,
        };
        if spec.networks.iter().any(|network| network.target == HOST_NETWORK_ID) {
            return Some(Self::HostNetwork);
        }
        container.has_remote_volume().then_some(Self::RemoteVolume)
    }

    /// Names such a task, as in "a drill cannot cut off a process".
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Process => "a process",
            Self::HostNetwork => "a task on the network host",
            Self::RemoteVolume => "a task with a remote volume, such as one on NFS or CIFS",
        }
    }
}

/// The label of a task that is cut off whatever its networks are.
pub const CUT_OFF_LABEL: &str = "skep.cut-off";
/// The feature level from which managers and nodes obey `skep.internal` and [`CUT_OFF_LABEL`].
pub const CONFINEMENT_LEVEL: u32 = 10;
/// The command that starts the tasks of a drill with a way out.
pub const OPEN_DRILL: &str = "skep backup resume --drill --allow-outside";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::object::{ContainerSpec, Driver, Mount, MountKind, NetworkAttachmentConfig, VolumeOptions};

    #[test]
    fn only_an_ordinary_network_outside_a_drill_or_an_older_services_port_leads_out() {
        let internal = Overlay::sample().with_internal(true);
        let ordinary = Overlay::sample();
        let check = |overlays: &[&Overlay], has_ports| {
            [Confinement::UnlessPublished, Confinement::ByNetworks, Confinement::Total]
                .map(|confinement| confinement.may_call_out(overlays, has_ports))
        };
        assert_eq!(check(&[&internal], false), [false, false, false]);
        assert_eq!(check(&[&internal], true), [true, false, false]);
        assert_eq!(check(&[&internal, &ordinary], true), [true, true, false]);
        assert_eq!(check(&[], false), [true, true, false]);
    }

    #[test]
    fn processes_the_hosts_network_and_remote_volumes_cannot_be_cut_off() {
        let check = |image: &str, file_system: &str, network| {
            let driver = Driver { name: String::new(), options: [("type".to_owned(), file_system.to_owned())].into() };
            let kind = MountKind::Volume(VolumeOptions { driver: Some(driver), ..VolumeOptions::default() });
            let mounts = vec![Mount {
                kind,
                source: "data".to_owned(),
                target: "/data".to_owned(),
                read_only: false,
                consistency: Default::default(),
            }];
            let container = ContainerSpec { image: image.to_owned(), mounts, ..ContainerSpec::default() };
            let networks = vec![NetworkAttachmentConfig { target: network, ..NetworkAttachmentConfig::default() }];
            Unconfinable::of(&TaskSpec {
                runtime: Runtime::Container(container.into()),
                networks,
                ..TaskSpec::default()
            })
        };
        let overlay = Overlay::sample().id;
        assert_eq!(check("nginx", "tmpfs", overlay), None);
        assert_eq!(check("host", "tmpfs", overlay), Some(Unconfinable::Process));
        assert_eq!(check("nginx", "tmpfs", HOST_NETWORK_ID), Some(Unconfinable::HostNetwork));
        for file_system in ["nfs", "nfs4", "cifs"] {
            assert_eq!(check("nginx", file_system, overlay), Some(Unconfinable::RemoteVolume));
        }
    }
}
