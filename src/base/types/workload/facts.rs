//! What a node states of itself beyond the fields of its description, whose layout is frozen.
//!
//! A new fact is a new field of [`NodeFacts`]. Such fields are JSON in one entry of `plugins`, which managers of every release
//! store unread. The facts of 0.3.0 stay in the entries that its managers read and edit (`wording::plugins`), and have no copy
//! in the JSON that could fall behind. Each report replaces the whole description, so nothing stale remains.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::addresses::AddressCheck;
use super::https::dns::LegoReport;
use super::instance::Instance;
use super::wording::plugins;
use super::{extensible, printable, tunnel};
use crate::types::api::FEATURE_LEVEL;
use crate::types::object::NodeDescription;
use crate::types::{ObjectId, Timestamp};

/// A node that does not state a fact has its default. A whole description has at most 16 KiB.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    /// `None` for a node without executors, and for a node of version 0.3.0 or earlier.
    pub instance: Option<Instance>,
    /// The node has announced a shutdown, and has not started since. All its executors are then unavailable.
    pub is_shutting_down: bool,
    /// The node runs built-in containers, and has no program for `--init`.
    pub lacks_init: bool,
    pub platforms: NodePlatforms,
    /// The node is an installed service, and asks for the swarm's list of nodes.
    pub wants_node_list: bool,
    /// The IPv4 networks that the node has routes to, without default routes.
    pub routes: Vec<String>,
    /// Whether the node's lego can use the swarm's DNS provider. Only a manager states it, and only while DNS-01 is on.
    pub lego: Option<LegoReport>,
    /// The node's machine has stopped answering. The leader sets this, and the node's next report removes it.
    pub is_silent: bool,
    /// The node is down, and its shim still answers. The leader sets this, and the node's next report removes it.
    pub unattended: Option<Unattended>,
    /// The node was a manager until its disk went back in time. The leader sets this, and keeps it until somebody sets the
    /// node's role.
    pub was_rolled_back: bool,
    /// The node resumes its tasks if it boots without a leader.
    pub boots_alone: bool,
    /// The node has the founders' list and secret.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_founder: bool,
    /// The volumes of running tasks that had files before a boot and none after it, each with when the node found that.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub emptied_volumes: BTreeMap<String, Timestamp>,
    /// The connections of routes and published ports that must end before the node follows a switch of the encryption.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draining_connections: Option<std::num::NonZeroU64>,
    /// The id of the unlock key that seals the key file on the node's disk. Only a manager of level 10 or later states it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unlock_key_id: Option<u64>,
    /// The executors whose tasks are children of the shim. Only those can be exclusive, or have a socket for maps.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub shim_executors: BTreeSet<String>,

    // The facts of 0.3.0. `NodeDescription` also has a method that reads each one alone, for loops over nodes or tasks.
    /// Of the node's build. Releases below level 3 do not state it.
    #[serde(skip)]
    pub feature_level: Option<u32>,
    /// `None` for the default.
    #[serde(skip)]
    pub task_ports: Option<RangeInclusive<u16>>,
    /// The TCP ports that the node cannot publish because its daemon needs them, each with the flag that sets it.
    #[serde(skip)]
    pub daemon_ports: Vec<(u16, String)>,
    /// The addresses of the node's links, the most important first.
    #[serde(skip)]
    pub link_addresses: Vec<IpNet>,
    /// By name. An error says why the executor cannot start tasks now.
    #[serde(skip)]
    pub executors: BTreeMap<String, Result<(), String>>,
    /// Of the node's Docker or Podman. The description's `engine_version` is that of skep.
    #[serde(skip)]
    pub container_engine_version: Option<String>,
    /// Whether the node has each device that a service asks for.
    #[serde(skip)]
    pub devices: BTreeMap<String, bool>,
    #[serde(skip)]
    pub tunnel: tunnel::Report,
    /// Why the node cannot serve a published port, which is written as `80/tcp`.
    #[serde(skip)]
    pub port_errors: BTreeMap<String, String>,
    /// The leader sets it, whatever the node has stated.
    #[serde(skip)]
    pub address_check: AddressCheck,
}

/// What the shim of a node without a daemon has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unattended {
    /// The tasks that the store shows as running, and that have since ended or become unhealthy. The shim does not see the
    /// containers of Docker and Podman.
    pub failed_tasks: BTreeSet<ObjectId>,
}

/// The images that a node can run. Each text is a platform, such as `linux/arm/v7`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodePlatforms {
    /// The node also runs what this platform falls back on. A description from before 0.5.0 has none.
    pub native: Option<String>,
    pub emulated: Vec<String>,
}

/// Whether a node can run the tasks of an executor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecutorState<'a> {
    Ready,
    /// The executor cannot start tasks now, for this reason. Its running tasks stay.
    Unavailable(&'a str),
    Missing,
}

impl NodeDescription {
    /// Decodes all facts, which is too slow to do for each task.
    #[doc(hidden)]
    pub fn facts(&self) -> NodeFacts {
        plugins::read(self, self.json_facts())
    }

    /// Facts that only a newer release knows are kept.
    #[doc(hidden)]
    pub fn update_facts(&mut self, change: impl FnOnce(&mut NodeFacts)) {
        let before = self.facts();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return;
        }
        let json = extensible::update(self.entries(ENTRY).next().unwrap_or(extensible::EMPTY), &before, &after);
        plugins::write(self, &after);
        self.plugins.retain(|(kind, _)| kind != ENTRY);
        if json != extensible::EMPTY {
            self.plugins.push((ENTRY.to_owned(), printable(&json, usize::MAX)));
        }
    }

    /// States the level of this build.
    #[doc(hidden)]
    pub fn state_feature_level(&mut self) {
        self.update_facts(|facts| facts.feature_level = Some(FEATURE_LEVEL));
    }

    /// [`NodeFacts::instance`] alone.
    #[doc(hidden)]
    pub fn instance(&self) -> Option<Instance> {
        self.json_facts().instance
    }

    /// [`NodeFacts::is_shutting_down`] alone. The dispatcher asks for each backend, so the usual answer decodes nothing.
    #[doc(hidden)]
    pub fn is_shutting_down(&self) -> bool {
        !plugins::has_ready_executor(self) && self.json_facts().is_shutting_down
    }

    /// Returns [`NodeFacts::is_silent`] alone. The orchestrator asks for each task, so the usual answer decodes nothing.
    #[doc(hidden)]
    pub fn is_silent(&self) -> bool {
        self.entries(ENTRY).any(|json| json.contains("is_silent")) && self.json_facts().is_silent
    }

    /// Returns [`NodeFacts::was_rolled_back`] alone.
    #[doc(hidden)]
    pub fn was_rolled_back(&self) -> bool {
        self.json_facts().was_rolled_back
    }

    /// [`NodeFacts::lacks_init`] alone.
    #[doc(hidden)]
    pub fn lacks_init(&self) -> bool {
        self.json_facts().lacks_init
    }

    /// Returns whether [`NodeFacts::shim_executors`] has this one.
    #[doc(hidden)]
    pub fn runs_in_shim(&self, executor: &str) -> bool {
        self.json_facts().shim_executors.contains(executor)
    }

    /// Returns [`NodeFacts::platforms`] alone.
    #[doc(hidden)]
    pub fn platforms(&self) -> NodePlatforms {
        self.json_facts().platforms
    }

    /// Returns [`NodeFacts::wants_node_list`] alone.
    #[doc(hidden)]
    pub fn wants_node_list(&self) -> bool {
        self.json_facts().wants_node_list
    }

    /// Returns [`NodeFacts::routes`] alone.
    #[doc(hidden)]
    pub fn routes(&self) -> Vec<Ipv4Net> {
        self.json_facts().routes.iter().filter_map(|network| network.parse().ok()).collect()
    }

    pub(super) fn entries(&self, wanted: &'static str) -> impl Iterator<Item = &str> {
        self.plugins.iter().filter(move |(kind, _)| kind == wanted).map(|(_, value)| value.as_str())
    }

    /// The fields that serde does not skip.
    pub(super) fn json_facts(&self) -> NodeFacts {
        let of_older_node =
            || NodeFacts { is_shutting_down: plugins::says_shutting_down(self), ..NodeFacts::default() };
        self.entries(ENTRY).next().map_or_else(of_older_node, extensible::decode)
    }
}

/// The type of the entry that holds the JSON.
const ENTRY: &str = "Facts";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    fn sample() -> NodeFacts {
        NodeFacts {
            instance: Some(Instance::new(u128::MAX)),
            feature_level: Some(5),
            task_ports: Some(100..=200),
            daemon_ports: vec![(4242, "--listen".to_owned())],
            link_addresses: vec!["10.0.0.1/24".parse().expect("it is an address")],
            executors: [("docker".to_owned(), Err("no: none".to_owned())), ("process".to_owned(), Ok(()))].into(),
            container_engine_version: Some("27.1".to_owned()),
            devices: [("/dev/a".to_owned(), true), ("/dev/b".to_owned(), false)].into(),
            tunnel: tunnel::Report {
                end: Some(tunnel::End { public_key: "A".repeat(43) + "=", port: 4243, link_mtu: 1400 }),
                error: Some("no port".to_owned()),
                follows: Some((tunnel::Encryption::Preparing, 3)),
                faults: [(NodeId(7), tunnel::Fault::MtuTooLarge)].into(),
            },
            port_errors: [("80/tcp".to_owned(), "in use".to_owned())].into(),
            address_check: AddressCheck::Refused("127.0.0.1".to_owned()),
            ..NodeFacts::default()
        }
    }

    fn described(stated: NodeFacts) -> NodeDescription {
        let mut description = NodeDescription::default();
        description.update_facts(|facts| *facts = stated);
        description
    }

    #[test]
    fn facts_survive_the_description() {
        assert_eq!(described(sample()).facts(), sample());
    }

    #[test]
    fn a_malformed_key_does_not_reach_other_nodes() {
        for public_key in ["A".repeat(42) + "B=", "-".repeat(42) + "A=", "remove".to_owned()] {
            let mut facts = sample();
            facts.tunnel.end = Some(tunnel::End { public_key, port: 4243, link_mtu: 1400 });
            assert_eq!(described(facts).facts().tunnel.end, None);
        }
    }

    #[test]
    fn a_shutdown_depends_on_its_sentence_only_for_an_older_node() {
        let stated = described(NodeFacts { is_shutting_down: true, ..sample() });
        let check = |has_json: bool, words: &str| {
            let mut description = stated.clone();
            description.plugins.retain(|(kind, _)| has_json || kind != ENTRY);
            for (_, text) in &mut description.plugins {
                *text = text.replace("shutting down", words);
            }
            description.is_shutting_down()
        };
        assert!(check(true, "going away") && check(false, "shutting down") && !check(false, "going away"));
        assert!(!described(NodeFacts { executors: stated.facts().executors, ..sample() }).is_shutting_down());
    }

    #[test]
    fn what_an_older_leader_has_changed_counts() {
        let mut description = described(sample());
        description.plugins.retain(|(kind, _)| kind != "TunnelEnd" && kind != "AddressRefused");
        description.plugins.push(("AddressUnconfirmed".to_owned(), "true".to_owned()));
        let facts = description.facts();
        assert_eq!((facts.tunnel.end, facts.address_check), (None, AddressCheck::Unconfirmed));
    }

    #[test]
    fn facts_of_a_newer_node_hide_no_others_and_survive_an_update() {
        let entry = (ENTRY.to_owned(), r#"{"future":1,"instance":{"new":2},"is_shutting_down":true}"#.to_owned());
        let mut description = NodeDescription { plugins: vec![entry.clone()], ..NodeDescription::default() };
        description.update_facts(|facts| facts.address_check = AddressCheck::Unconfirmed);
        assert!(description.is_shutting_down() && description.plugins.contains(&entry));
    }
}
