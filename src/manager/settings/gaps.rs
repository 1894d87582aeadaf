//! Whether an update leaves a service without a task for a while, why, and what would avoid that.

use std::collections::BTreeSet;

use super::{TaskTemplate, ports, update_config};
use skep_base::types::labels::{CONCURRENT_VOLUMES, DRAIN, STOPPED};
use skep_base::types::object::{Mount, MountKind, PublishMode, ServiceMode, ServiceSpec, UpdateOrder};
use skep_base::types::workload::https::{LONGEST_GAP_MS, route};
pub use skep_base::types::workload::rollout::GapCause;
use skep_base::types::workload::volumes::system::is_on_every_node;
use skep_base::types::workload::volumes::{self, STACK_LABEL};

/// What decides a gap besides the spec.
#[derive(Debug, Default)]
pub struct Gaps {
    /// The names of the claims that exist, or that the deploy makes.
    pub claims: BTreeSet<String>,
}

impl Gaps {
    /// The cause of the gap in the update from `old` to `new`. Without routes, only a gap for the sake of data counts.
    pub fn of_update(&self, old: &ServiceSpec, new: &ServiceSpec) -> Option<GapCause> {
        if !replaces_all_at_once(old, new) {
            return None;
        }
        let (cause, _) = self.obstacles(new).into_iter().next()?;
        (cause == GapCause::Data || is_served(old) && is_served(new)).then_some(cause)
    }

    /// Returns whether the update order is start-first, and nothing overrules it.
    pub fn starts_first(&self, spec: &ServiceSpec) -> bool {
        self.obstacles(spec).is_empty()
    }

    /// What a user should know of the updates of `new`: of this one, or of all from now on. `old` is `None` for a new service.
    pub fn warnings(&self, old: Option<&ServiceSpec>, new: &ServiceSpec) -> Vec<String> {
        let mut warnings = self.without_effect(new);
        if is_served(new) {
            let old = old.filter(|old| is_served(old));
            warnings.extend(old.and_then(|old| self.gap_warning(old, new)));
            warnings.extend(self.health_warning(old, new));
            if new.annotations.labels.contains_key(DRAIN.key) && !self.obstacles(new).is_empty() {
                let name = &new.annotations.name;
                warnings.push(format!("label skep.drain: {name} stops first, so a slot has no task during the drain"));
            }
        }
        warnings
    }

    /// Warns of the gap of a service without a route, such as an application behind nginx. `caller` has routes and depends
    /// on it. No entry node holds the requests between the two, so the site fails them.
    ///
    /// Only a gap that the order alone causes counts. A database must stop first, and its plan says so.
    pub fn warning_for_caller(&self, old: &ServiceSpec, new: &ServiceSpec, caller: &ServiceSpec) -> Option<String> {
        if is_served(new) || !is_served(caller) || !replaces_all_at_once(old, new) {
            return None;
        }
        let [(GapCause::Order, _)] = self.obstacles(new).as_slice() else { return None };
        let name = &new.annotations.name;
        let caller = &caller.annotations.name;
        Some(format!(
            "{name} stops before its new tasks start, so {caller} may fail requests meanwhile; if two of its tasks may \
             run at once, give it a health check and `deploy: {{update_config: {{order: start-first}}}}`"
        ))
    }

    /// Warns of an order that the service's data overrules, and of a name in `skep.volumes.concurrent` that is no mount.
    pub fn without_effect(&self, spec: &ServiceSpec) -> Vec<String> {
        let name = &spec.annotations.name;
        let labels = &spec.annotations.labels;
        let mut warnings = Vec::new();
        let mut configs = [("update", spec.update), ("rollback", spec.rollback)].into_iter();
        let asking = configs.find(|(_, config)| update_config(*config).order == UpdateOrder::StartFirst);
        if let Some(((what, _), remedy)) = asking.zip(self.data_remedy(spec)) {
            warnings.push(format!(
                "{what}-order start-first has no effect: the pinned data of {name} has one writer; to start first, {remedy}"
            ));
        }
        for item in CONCURRENT_VOLUMES.of(labels) {
            if !mounts(spec).iter().any(|mount| volumes::names_mount(&item, labels, mount)) {
                warnings.push(format!(
                    "{item:.120} in the label {} has no effect: {name} has no such mount; name it by its path in the container",
                    CONCURRENT_VOLUMES.key
                ));
            }
        }
        warnings
    }

    fn gap_warning(&self, old: &ServiceSpec, new: &ServiceSpec) -> Option<String> {
        let condition = if self.of_update(old, new).is_some() {
            ""
        } else if replaces_tasks(old, new) && new.mode.is_global() && unpinned_data_remedy(new).is_some() {
            // The nodes take turns, and the spec does not say how many there are.
            "if it runs on only one node, "
        } else {
            return None;
        };
        let remedies: Vec<String> = self.obstacles(new).into_iter().map(|(_, remedy)| remedy).collect();
        let name = &new.annotations.name;
        Some(format!(
            "{name} stops before its new tasks start, so {condition}the requests of its routes wait for up to {} s; \
             to avoid that, {}",
            LONGEST_GAP_MS / 1000,
            remedies.join(", and ")
        ))
    }

    /// The image may have a check, so this is said only once.
    fn health_warning(&self, old: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<String> {
        let is_blind = |spec: &ServiceSpec| {
            self.obstacles(spec).is_empty() && spec.task.container().is_some_and(|it| !it.has_health_check())
        };
        let unless = if new.task.container()?.is_host() { "" } else { "unless its image has one, " };
        let name = &new.annotations.name;
        (is_blind(new) && !old.is_some_and(is_blind))
            .then(|| format!("{name} has no health check; {unless}a new task gets requests as soon as it answers HTTP"))
    }

    /// Everything that keeps the service from starting first, each with its remedy.
    fn obstacles(&self, spec: &ServiceSpec) -> Vec<(GapCause, String)> {
        let mut obstacles = Vec::new();
        if let Some(remedy) = self.data_remedy(spec).or_else(|| unpinned_data_remedy(spec)) {
            obstacles.push((GapCause::Data, remedy));
        }
        let stops_first = update_config(spec.update).order == UpdateOrder::StopFirst;
        // Otherwise a new task may start on another node.
        let stays_on_node = spec.mode.is_global() || !self.pinned(spec).is_empty();
        for port in ports(spec) {
            if port.publish_mode == PublishMode::Host && port.published_port != 0 && (stays_on_node || stops_first) {
                obstacles.push((GapCause::HostPort, format!("publish port {} in ingress mode", port.published_port)));
            }
        }
        if stops_first {
            obstacles.push((GapCause::Order, "set the update order start-first".to_owned()));
        }
        obstacles
    }

    /// `None` if two tasks of a slot may have all of its pinned data at once.
    fn data_remedy(&self, spec: &ServiceSpec) -> Option<String> {
        remedy_for(spec, self.pinned(spec))
    }

    /// The mounts that have a claim, or get one with their first task.
    fn pinned<'s>(&self, spec: &'s ServiceSpec) -> Vec<&'s Mount> {
        let labels = &spec.annotations.labels;
        let Some(container) = spec.task.container() else { return Vec::new() };
        if spec.mode.is_global() {
            return Vec::new();
        }
        let named = container.local_volumes().filter(|mount| {
            let has_claim = volumes::is_pinned(labels) || self.claims.contains(&mount.source);
            has_claim && !volumes::is_disposable(labels, mount)
        });
        let paths = container.mounts.iter().filter(|mount| {
            let has_claim = |stack: &String| self.claims.contains(&volumes::path_name(stack, &mount.source));
            matches!(mount.kind, MountKind::Bind(_))
                && labels.get(STACK_LABEL).is_some_and(has_claim)
                && !volumes::is_shared(labels, mount)
        });
        named.chain(paths).collect()
    }
}

/// Returns the remedy for a service that stops first and writes to data without a claim, such as that of a global service
/// or of a file server. Such data does not overrule the order start-first.
fn unpinned_data_remedy(spec: &ServiceSpec) -> Option<String> {
    let stops_first = update_config(spec.update).order == UpdateOrder::StopFirst;
    if stops_first { remedy_for(spec, exclusive_mounts(spec)) } else { None }
}

/// Returns what would let two tasks have these mounts at once, or `None` if they may already.
fn remedy_for(spec: &ServiceSpec, mut exclusive: Vec<&Mount>) -> Option<String> {
    exclusive.retain(|mount| !volumes::allows_overlap(spec, mount));
    let label = concurrent_label(spec, &exclusive);
    (!exclusive.is_empty())
        .then(|| format!("add the label {label} if two tasks may write there at once (most databases may not)"))
}

/// Returns the mounts that hold data, on a node or a file server, and that two tasks of the service must not have at once.
pub fn exclusive_mounts(spec: &ServiceSpec) -> Vec<&Mount> {
    let has_data = |mount: &Mount| match mount.kind {
        // Each task has its own volume if that has no name.
        MountKind::Volume(_) | MountKind::Cluster => {
            !mount.source.is_empty() && !volumes::is_disposable(&spec.annotations.labels, mount)
        }
        MountKind::Bind(_) => !is_on_every_node(mount),
        MountKind::Tmpfs(_) | MountKind::Npipe => false,
    };
    mounts(spec).iter().filter(|mount| has_data(mount) && !volumes::allows_overlap(spec, mount)).collect()
}

/// The service's label `skep.volumes.concurrent` as `KEY=VALUE`, with these mounts added.
pub(super) fn concurrent_label(spec: &ServiceSpec, mounts: &[&Mount]) -> String {
    let mut items: Vec<String> = CONCURRENT_VOLUMES.of(&spec.annotations.labels).into_iter().collect();
    for mount in mounts {
        // The target of a process's volume may be relative.
        items.push(if mount.target.starts_with('/') { mount.target.clone() } else { mount.source.clone() });
    }
    format!("{}={}", CONCURRENT_VOLUMES.key, items.join(","))
}

fn mounts(spec: &ServiceSpec) -> &[Mount] {
    spec.task.container().map_or(&[], |container| &container.mounts)
}

fn replaces_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    !TaskTemplate::of(new).is_met_by(&TaskTemplate::of(old))
}

/// Whether the update replaces every task of a running service in one batch.
fn replaces_all_at_once(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let parallelism = update_config(new.update).parallelism;
    let is_one_batch = |spec: &ServiceSpec| {
        parallelism == 0 || matches!(spec.mode, ServiceMode::Replicated { replicas } if replicas <= parallelism)
    };
    runs(old) && runs(new) && (is_one_batch(old) || is_one_batch(new)) && replaces_tasks(old, new)
}

/// Whether the service is meant to have a task at all times.
fn runs(spec: &ServiceSpec) -> bool {
    !spec.mode.is_job() && !STOPPED.of(&spec.annotations.labels) && spec.mode != ServiceMode::Replicated { replicas: 0 }
}

fn is_served(spec: &ServiceSpec) -> bool {
    runs(spec) && !route::ports(&spec.annotations.labels).is_empty()
}
