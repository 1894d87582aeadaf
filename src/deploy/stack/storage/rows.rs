//! Tells the user what each mount of a stack will find, and on which node.

use std::collections::BTreeMap;

use serde::Serialize;

use super::StoragePlanner;
use super::owners::mounts;
use super::sources::{DataSource, claimable, is_on_every_node};
use crate::stack::ServiceDefinition;
use skep_base::types::NodeId;
use skep_base::types::object::{Mount, MountKind};
use skep_base::types::workload::survey::Adoption;
use skep_base::types::workload::volumes;
use skep_manager::volumes::names;

/// One row of the table of mounts that a deploy shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MountRow {
    pub service: String,
    pub target: String,
    pub source: String,
    /// The hostname of the mount's node. It is `None` if the mount is not pinned, or if the scheduler chooses the node.
    pub node: Option<String>,
    pub state: MountState,
    /// The name of a container that writes to the source now, if there is one.
    pub writer: Option<String>,
}

/// What a mount will find at its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MountState {
    /// The node has data in the source.
    Found,
    /// The source is in use, either by a task of the stack or by the container in [`MountRow::writer`].
    InUse,
    Empty,
    /// The data comes from an anonymous volume.
    Adopted,
    /// The files are read on the client's host, and reach the service as secrets.
    Travels,
    /// The source has no claim, so each node has a copy of its own.
    NotPinned,
    /// Some nodes have data in the source, but none of them could be chosen.
    Ambiguous,
    /// The source has a claim, but its node no longer has the data.
    Vanished,
    /// A node has not reported what it has.
    Unknown,
}

impl MountRow {
    /// Describes the state for the user.
    pub fn outlook(&self) -> String {
        let text = match (self.state, &self.writer) {
            (MountState::InUse, Some(container)) => return format!("in use by {container}"),
            (MountState::InUse, None) => "found, and in use",
            (MountState::Found, _) => "found",
            (MountState::Empty, _) => "will be empty",
            (MountState::Adopted, _) => "found in an anonymous volume",
            (MountState::Travels, _) => "is sent with the service",
            (MountState::NotPinned, _) => "not pinned",
            (MountState::Ambiguous, _) => "found, but no node is chosen",
            (MountState::Vanished, _) => "has vanished",
            (MountState::Unknown, _) => "unknown",
        };
        text.to_owned()
    }
}

impl StoragePlanner<'_> {
    /// Returns the rows of all mounts. `node_of_source` maps the name of each source to its node, if one was chosen.
    pub(super) fn rows(
        &self,
        node_of_source: &BTreeMap<String, NodeId>,
        adoptions: &[(NodeId, Adoption)],
    ) -> Vec<MountRow> {
        let sources: BTreeMap<_, _> = self.groups().into_iter().flat_map(|group| group.sources).collect();
        let mut rows = Vec::new();
        for service in &self.stack.services {
            let claimable = claimable(&service.spec);
            for mount in mounts(&service.spec) {
                if matches!(mount.kind, MountKind::Bind(_)) && is_on_every_node(mount) {
                    continue;
                }
                // A pinned mount gets one row for each source. There are several if each slot has its own volume.
                let mut pinned_sources = Vec::new();
                for in_slot in &claimable {
                    if in_slot.mount.target == mount.target
                        && let Some(source) = sources.get(&in_slot.name)
                    {
                        pinned_sources.push(source);
                    }
                }
                pinned_sources.dedup_by_key(|source| &source.name);
                if pinned_sources.is_empty() {
                    rows.push(row(service, mount, MountState::NotPinned));
                }
                for source in pinned_sources {
                    let node = node_of_source.get(&source.name).copied();
                    rows.push(self.pinned_row(service, mount, source, node, adoptions));
                }
            }
            rows.extend(service.travelled.iter().map(|mount| row(service, mount, MountState::Travels)));
        }
        rows
    }

    /// Returns the row of a mount whose source has or gets a claim. `node` is the node that was chosen for it.
    fn pinned_row(
        &self,
        service: &ServiceDefinition,
        mount: &Mount,
        source: &DataSource,
        node: Option<NodeId>,
        adoptions: &[(NodeId, Adoption)],
    ) -> MountRow {
        let name = &source.name;
        let found = node.and_then(|node| self.facts.found(node, source.sought()));
        let writer = found.and_then(|copy| copy.writers.first()).map(|writer| writer.container.clone());
        let state = if self.facts.absence(name).is_some() {
            MountState::Vanished
        } else if writer.is_some() {
            MountState::InUse
        } else if adoptions.iter().any(|(_, adoption)| adoption.name == *name) {
            MountState::Adopted
        } else if self.facts.tasks.iter().any(|task| names(task).contains(name)) {
            MountState::InUse
        } else if found.is_some_and(|copy| !copy.is_empty) {
            MountState::Found
        } else {
            self.state_without_data(source.sought(), node)
        };
        let source = volumes::path_of(name).unwrap_or(name).to_owned();
        let node = node.map(|node| self.facts.hostname(node).to_owned());
        MountRow { source, node, writer, ..row(service, mount, state) }
    }

    /// Returns the state to show for a volume or path whose data was not found. `node` is the chosen node, if any.
    fn state_without_data(&self, name: &str, node: Option<NodeId>) -> MountState {
        let facts = self.facts;
        let Some(node) = node else {
            if facts.copies(name).any(|(_, copy)| !copy.is_empty) {
                return MountState::Ambiguous;
            }
            return if facts.silent.is_empty() { MountState::Empty } else { MountState::Unknown };
        };

        if !facts.has_answered(node) {
            return MountState::Unknown;
        }
        let had_data = facts.claim(name).is_some_and(|claim| claim.exists);
        if volumes::is_name(name) && had_data && facts.found(node, name).is_none() {
            return MountState::Vanished;
        }
        MountState::Empty
    }
}

fn row(service: &ServiceDefinition, mount: &Mount, state: MountState) -> MountRow {
    MountRow {
        service: service.spec.annotations.name.clone(),
        target: mount.target.clone(),
        source: mount.source.clone(),
        node: None,
        state,
        writer: None,
    }
}
