//! The protections that could take a deployed service down, and that only new services therefore get by default.
//!
//! Each is a label that can only restrict. A service gets it when it is created, or when a write first gives it something
//! to protect. No later write removes the label. The user opts out in the rest of the spec, such as by dropping `:ro`.

use crate::settings::routes;
use skep_base::types::labels::{FILTERS_TASK_PORTS, Label, PROCESS_USER, SOCKET_RO};
use skep_base::types::object::{PublishMode, ServiceSpec};
use skep_base::types::workload::defaults::ProcessUser;
use skep_base::types::workload::docker_socket::{self, Access};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_consensus::store::State;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaferDefault {
    /// A Docker socket that is mounted with `:ro` takes no writes.
    SocketRo,
    /// The task ports of processes are filtered like those of containers.
    TaskPorts,
    /// Processes run as a user of their stack.
    ProcessUser,
}

impl SaferDefault {
    pub const ALL: [Self; 3] = [Self::SocketRo, Self::TaskPorts, Self::ProcessUser];

    pub fn label(self) -> &'static Label {
        match self {
            Self::SocketRo => &SOCKET_RO,
            Self::TaskPorts => &FILTERS_TASK_PORTS,
            Self::ProcessUser => &PROCESS_USER,
        }
    }

    /// Returns the text of the label that turns the protection on.
    pub fn value(self) -> &'static str {
        self.label().example
    }

    /// Says what these services risk without the protection.
    pub fn risk(self, services: &str) -> String {
        match self {
            Self::SocketRo => format!("{services} can write through the Docker socket in spite of `:ro`"),
            Self::TaskPorts => format!("the task ports of {services} are not filtered, except for protected routes"),
            Self::ProcessUser => format!("the processes of {services} have no user of their own"),
        }
    }

    /// Returns whether a service needs the label, and the swarm would accept it.
    pub fn is_missing(self, state: &State, spec: &ServiceSpec) -> bool {
        state.feature_level() >= self.label().level && self.is_lacked_by(spec)
    }

    fn is_lacked_by(self, spec: &ServiceSpec) -> bool {
        !spec.annotations.labels.contains_key(self.label().key) && self.concerns(spec)
    }

    /// Returns whether the service has what the default protects.
    fn concerns(self, spec: &ServiceSpec) -> bool {
        let Some(container) = spec.task.container() else { return false };
        match self {
            Self::SocketRo => {
                let is_stricter = docker_socket::is_read_only(&spec.annotations.labels);
                !container.is_host() && !is_stricter && docker_socket::is_mounted_ro(&container.mounts)
            }
            Self::TaskPorts => container.is_host() && has_task_ports(spec),
            Self::ProcessUser => container.is_host() && container.user.is_empty(),
        }
    }

    /// Adds the label if the write from `old` to `new` is the first that needs it.
    pub(super) fn add_if_due(self, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
        if self.is_lacked_by(new) && !old.is_some_and(|old| self.concerns(old)) {
            new.annotations.labels.insert(self.label().key.to_owned(), self.value().to_owned());
        }
    }
}

/// Adds the labels that are due. A rollback gets none, because it returns to a spec that has run without them.
pub fn protect(state: &State, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    for default in SaferDefault::ALL {
        if default.is_missing(state, new)
            && !(default == SaferDefault::ProcessUser && has_older_process_beside(state, new))
        {
            default.add_if_due(old, new);
        }
    }
}

/// Gives `new` the labels that the stored spec `old` has.
pub fn keep(old: &ServiceSpec, new: &mut ServiceSpec) {
    for default in SaferDefault::ALL {
        let key = default.label().key;
        if let Some(text) = old.annotations.labels.get(key) {
            new.annotations.labels.entry(key.to_owned()).or_insert_with(|| text.clone());
        }
    }
    // A file goes on saying `own` after the manager has chosen the uid.
    if let Some(ProcessUser::Uid(uid)) = PROCESS_USER.of(&old.annotations.labels)
        && PROCESS_USER.of(&new.annotations.labels).is_some()
    {
        new.annotations.labels.insert(PROCESS_USER.key.to_owned(), uid.to_string());
    }
}

/// Returns what a plan says if the write from `old` to the completed spec `new` ends the writes through a Docker socket.
pub fn socket_note(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<String> {
    let refuses_writes = |spec: &ServiceSpec| {
        let container = spec.task.container();
        container.is_some_and(|it| Access::of(&spec.annotations.labels, &it.mounts) == Access::NoWrites)
    };
    let name = &new.annotations.name;
    (refuses_writes(new) && !old.is_some_and(refuses_writes)).then(|| {
        format!("{name} mounts the Docker socket with :ro, so it can read and not write; drop `:ro` if it must write")
    })
}

/// The processes of one stack share volumes, so a new one stays `nobody` as long as an older one is.
fn has_older_process_beside(state: &State, spec: &ServiceSpec) -> bool {
    let Some(stack) = stack_of(spec) else { return false };
    let mut of_stack = state.services().map(|service| &service.spec).filter(|other| stack_of(other) == Some(stack));
    of_stack.any(|other| SaferDefault::ProcessUser.is_lacked_by(other))
}

pub(super) fn stack_of(spec: &ServiceSpec) -> Option<&str> {
    spec.annotations.labels.get(STACK_LABEL).map(String::as_str).filter(|stack| !stack.is_empty())
}

fn has_task_ports(spec: &ServiceSpec) -> bool {
    let endpoint = routes::task_endpoint(spec);
    endpoint.is_some_and(|endpoint| endpoint.spec.ports.iter().any(|port| port.publish_mode == PublishMode::Ingress))
}
