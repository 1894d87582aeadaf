//! The last step of a command that joins machines: it tests the paths between them, and fails if tasks could not talk.
//!
//! The firewalls of the earlier nodes follow the swarm's list within seconds, so a test that fails is repeated for a while.
//! A manager has all nodes probe each other. A worker may ask no other node, and tests only the paths that begin at itself.
//!
//! Not here: the packets (`worker::network::paths::exchange`), and what the answers mean (`verdict`).

pub mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::verdict::Verdict;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::monotonic;
use skep_base::types::NodeId;
use skep_base::types::api::Filter;
use skep_base::types::object::{Kind, Node, Object};
use skep_base::types::workload::node_list::{ListedNode, NodeList};
use skep_base::types::workload::path_test::{PathReport, PathTest};
use skep_base::types::workload::tunnel::{Encryption, TunnelSettings};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Ui;
use skep_manager::dispatcher;
use skep_transport::client::Client;

/// For how long a test is repeated, unless `--timeout` is given. It allows for ufw on a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Lists the swarm's nodes.
pub fn nodes(client: &mut Client) -> Result<Vec<Node>, Failure> {
    let as_node = |object| if let Object::Node(node) = object { Some(*node) } else { None };
    let nodes = client.list_as(Kind::Node, &Filter::default(), false, READ_TIMEOUT, as_node)?;
    Ok(nodes.into_iter().flatten().collect())
}

/// Has all nodes probe each other. `client` talks to a manager, and `joined` are the nodes that have just joined.
pub fn test_all(client: &mut Client, joined: &BTreeSet<NodeId>, patience: Duration, ui: &Ui) -> Result<(), Failure> {
    let began = monotonic();
    let round = || {
        let mut nodes = nodes(client)?;
        // Of a large swarm, the new nodes and some others take part.
        nodes.order_by_key(|node| !joined.contains(&node.id));
        let whole = dispatcher::node_list::of(nodes.iter(), encryption(client)?);
        let list = participants(&whole);
        let senders = nodes.iter().map(|node| node.id).filter(|id| list.get(*id).is_some());
        let test = PathTest { tag: OsEntropy.next_u64(), senders: senders.collect(), list };
        let reports = ask(client, &test)?;
        // A node reports itself and connects to its manager a moment after it has joined.
        let is_late = |id: &NodeId| !whole.get(*id).is_some_and(|node| node.is_ready);
        let is_early = monotonic().since(began) < CONNECT_PATIENCE;
        let lacks_reports = test.list.nodes.len() > 1 && reports.len() < test.senders.len();
        let is_incomplete = is_early && (joined.iter().any(is_late) || lacks_reports);
        Ok(Round { verdict: Verdict::of(&whole, &test.list, &reports), is_incomplete })
    };
    let last = repeat(round, patience, ui)?;
    if let Some(untested) = last.verdict.untested() {
        ui.warn(&untested);
    }
    conclude(&last, ui)
}

/// Warns if the swarm has exactly two managers.
pub fn warn_of_two_managers(managers: usize, ui: &Ui) {
    if managers == 2 {
        let warning = "two managers are less available than one: losing either of them stops the swarm; add a third \
                       with `skep node add --role manager USER@HOST`, or make one a worker with `skep node demote NODE`";
        ui.warn(warning);
    }
}

/// The result of one test.
pub struct Round {
    pub verdict: Verdict,
    /// A node that will soon be able to take part could not yet.
    pub is_incomplete: bool,
}

pub fn repeat(
    mut round: impl FnMut() -> Result<Round, Failure>,
    patience: Duration,
    ui: &Ui,
) -> Result<Round, Failure> {
    let deadline = monotonic() + patience;
    let mut has_told = false;
    loop {
        let last = round().map_err(|failure| {
            failure.while_attempting(|| "the machines have joined, but their paths cannot be tested".to_owned())
        })?;
        if !last.is_incomplete && !last.verdict.has_faults() || monotonic() >= deadline {
            return Ok(last);
        }
        if last.verdict.has_faults() && !has_told {
            ui.note("waiting until the firewalls of all nodes admit each other");
            has_told = true;
        }
        std::thread::sleep(PAUSE);
    }
}

pub fn conclude(last: &Round, ui: &Ui) -> Result<(), Failure> {
    if let Some(warning) = last.verdict.behind_nat() {
        ui.warn(&warning);
    }
    if let Some(failure) = last.verdict.failure() {
        return Err(failure);
    }
    if let Some(summary) = last.verdict.summary() {
        ui.note(&summary);
    }
    Ok(())
}

/// Returns the first nodes that are ready and run tasks.
pub fn participants(whole: &NodeList) -> NodeList {
    let takes_part = |node: &&ListedNode| node.is_ready && node.task_ports.is_some();
    let nodes = whole.nodes.iter().filter(takes_part).take(MAX_PARTICIPANTS).cloned().collect();
    NodeList { nodes, is_encrypted: whole.is_encrypted }
}

fn encryption(client: &mut Client) -> Result<Encryption, Failure> {
    for object in client.list(Kind::Cluster, &Filter::default(), false, READ_TIMEOUT)? {
        if let Object::Cluster(cluster) = object {
            return Ok(TunnelSettings::of(&cluster).encryption);
        }
    }
    Ok(Encryption::Off)
}

/// Returns the reports of the nodes that have answered.
fn ask(client: &Client, test: &PathTest) -> Result<BTreeMap<NodeId, PathReport>, Failure> {
    if test.list.nodes.len() < 2 {
        return Ok(BTreeMap::new());
    }
    let json = serde_json::to_string(test).map_err(|error| Failure::internal(error.to_string()))?;
    let answers = client.dialer().test_paths(test.senders.iter().copied().collect(), json, ANSWER_PATIENCE);
    Ok(answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect())
}

/// All of them must be asked at the same time, and each may cost a login over ssh.
const MAX_PARTICIPANTS: usize = 32;
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const ANSWER_PATIENCE: Duration = Duration::from_secs(25);
const CONNECT_PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);
