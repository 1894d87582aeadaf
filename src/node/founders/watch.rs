//! The thread `founder-watch` of a manager, which asks who answers at the founders' addresses.
//!
//! It asks when the members or their connections change, and repeats that only while something is amiss. A whole swarm therefore
//! has no traffic from it.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::machine::{self, Answer};
use super::newcomer::{self, Chore};
use super::report::{self, Report};
use super::run::ask_all;
use super::second_swarm::{self, Membership};
use crate::common::founders::Founders;
use crate::common::startup_server::Progress;
use crate::common::stop::{StopCell, Stopped};
use skep_base::sys::backoff::Backoff;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::Write;
use skep_base::types::founding::Vacancy;
use skep_base::types::object::NodeState;
use skep_base::types::{ClusterId, NodeId, Role};
use skep_consensus::raft::run::Handle;
use skep_consensus::store::{State, Store};
use skep_transport::client::{Client, ClientError};

/// This manager's swarm. Clones share it.
#[derive(Clone, Debug)]
pub struct OwnSwarm {
    pub id: ClusterId,
    pub node: NodeId,
    /// Empty until the manager has joined and opened its log.
    pub store: Arc<OnceLock<Arc<Store>>>,
}

impl OwnSwarm {
    pub fn view<T>(&self, read: impl FnOnce(&State) -> T) -> Option<T> {
        Some(self.store.get()?.view(read))
    }

    pub fn membership(&self) -> Option<Membership> {
        self.view(|state| Membership::of(state, self.id, self.node))?
    }
}

pub struct Watch {
    pub founders: Founders,
    pub own: OwnSwarm,
    pub raft: Handle,
    /// The manager's control socket.
    pub socket: PathBuf,
    pub progress: Progress,
    pub stop: Arc<StopCell<Stopped>>,
    /// Hands a new report to `skep status`. Returns false if that must be repeated.
    pub publish: Box<dyn Fn(Report) -> bool + Send>,
}

impl Watch {
    /// Starts the thread, which ends when the manager stops.
    pub fn spawn(self) -> std::io::Result<()> {
        thread::spawn("founder-watch", move || self.run()).map(drop)
    }

    fn run(self) {
        let mut published = Report::default();
        let mut asked_with = None;
        let mut ask_at: Option<Instant> = None;
        let mut pause = Duration::ZERO;
        loop {
            let surroundings = Some((self.raft.report().reachable, self.own.view(|state| state.members().len())));
            if surroundings != asked_with {
                asked_with = surroundings;
                ask_at = Some(monotonic());
                pause = Duration::ZERO;
            }
            if ask_at.is_some_and(|at| at <= monotonic()) {
                let is_settled = self.look(&mut published);
                pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(pause);
                ask_at = (!is_settled).then(|| monotonic() + pause);
            }
            if self.stop.is_stopped_within(if ask_at.is_some() { FIRST_PAUSE } else { LONGEST_PAUSE }) {
                return;
            }
        }
    }

    /// Asks all addresses, and acts on the answers. Returns whether nothing is left to watch for.
    fn look(&self, published: &mut Report) -> bool {
        let addresses = self.founders.addresses();
        let Ok(answers) = ask_all(&self.founders, &self.progress) else { return false };
        // Until the manager serves, its store may lack the last writes, and with them its data.
        let raft = self.raft.report();
        let is_current = raft.serving && raft.applied == raft.last;
        let Some(own) = self.own.membership() else { return false };

        let groups = machine::groups(&answers);
        if is_current && let Some(group) = second_swarm::gives_way_to(&own, &groups) {
            let others: Vec<&str> = group.places.iter().map(|place| addresses[*place].as_str()).collect();
            self.stop.give_way(format!(
                "this box has a swarm of its own without data, and the founders at {} have another one {}",
                others.join(" and "),
                report::contents(group.swarm)
            ));
            return true;
        }

        let report = Report::new(addresses, &answers, &own, &self.own.view(worker_hosts).unwrap_or_default());
        if report != *published && (self.publish)(report.clone()) {
            if published.two_swarms.is_none()
                && let Some(notice) = &report.two_swarms
            {
                error!("{notice}");
            }
            published.clone_from(&report);
        }
        let managers = answers.iter().filter(|answer| matches!(answer, Answer::Swarm { .. })).count();
        let is_connected = raft.reachable.iter().filter(|node| **node != self.own.node).count() + 1 >= managers;
        let is_tidy = raft.leader.is_some() && self.tidy(&answers);
        is_tidy && is_connected && report == Report::default() && report == *published
    }

    /// Does the next chore. Returns true if there is none.
    fn tidy(&self, answers: &[Answer]) -> bool {
        let addresses = self.founders.addresses();
        let is_own = |answer: &Answer| answer.swarm().is_some_and(|swarm| swarm.details.node == self.own.node);
        let Some(place) = answers.iter().position(is_own) else { return true };
        let next = |state: &State| newcomer::next_chore(state, self.own.node, &addresses[place], addresses.len());
        let Some(chore) = self.own.view(next).flatten() else { return true };
        if let Err(error) = self.carry_out(chore) {
            warn!("cannot tidy up after this box's join yet: {}", error.into_status());
        }
        false
    }

    fn carry_out(&self, chore: Chore) -> Result<(), ClientError> {
        let mut client = Client::local(&self.socket, TIMEOUT)?;
        match chore {
            Chore::SetLabels(set) => {
                let node = self.own.node.to_string();
                let remove = Vec::new();
                let write = Write::UpdateNode { node, role: None, availability: None, set, remove, if_version: None };
                client.write(write, TIMEOUT)?;
                info!("this box has taken over the labels of the one that it replaces");
            }
            Chore::CloseVacancy(key) => {
                client.remove_record::<Vacancy>(&key, None, TIMEOUT)?;
            }
            Chore::RemoveNode(node) => {
                client.write(Write::RemoveNode { node: node.to_string(), force: true }, TIMEOUT)?;
                info!("removed node {node}, which an interrupted join of this box has left");
            }
        }
        Ok(())
    }
}

fn worker_hosts(state: &State) -> Vec<String> {
    let workers = state.nodes().filter(|node| node.role == Role::Worker && node.status.state == NodeState::Ready);
    workers.map(|node| skep_manager::constraint::host(node).to_owned()).collect()
}

const TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
