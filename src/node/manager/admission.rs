//! A manager's answers to founders (`crate::founders`): it says that there is a swarm, and admits an empty box.
//!
//! The box gets the swarm's token for managers, once it has answered at its listed address. A member at that address is removed
//! first, if it has been silent for long enough. Its claims stay, so the services that need its volumes wait for a person.
//! Its labels stay in a [`Vacancy`], from which the new box takes them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::event_sink::Completion;
use crate::common::founders::Founders;
use crate::founders::protocol::{self, MOST_CONNECTIONS, Question, Reply};
use crate::founders::watch::OwnSwarm;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, MemberReport, QueryKind, RaftState, Write};
use skep_base::types::duration::short_duration;
use skep_base::types::founding::Vacancy;
use skep_base::types::object::{Node, Sensitive};
use skep_base::types::{MemberRole, NodeId, Role};
use skep_consensus::store::State;
use skep_manager::records;
use skep_transport::client::{Client, ClientError};
use skep_transport::net::{Handover, NetHandle};
use skep_worker::linux::budget::Pool;

/// Starts the thread `founders`, which ends when the returned queue is dropped. `socket` is the manager's control socket.
pub fn spawn(
    founders: Founders,
    own: OwnSwarm,
    socket: PathBuf,
    net: NetHandle<Completion>,
) -> io::Result<Sender<Handover>> {
    let (queue, handovers) = bounded::<Handover>(MOST_CONNECTIONS, Gauge::default());
    let admission = Arc::new(Admission { founders, own, socket, net });
    thread::spawn("founders", move || {
        let connections = Pool::new(MOST_CONNECTIONS);
        while let Some(Handover { socket, tls, early, .. }) = handovers.recv() {
            let (Some(tls), Some(claim), Ok(())) = (tls, connections.claim(1), socket.set_nonblocking(false)) else {
                continue;
            };
            let admission = admission.clone();
            // Without a thread the connection is closed, and the box asks again.
            let _ = thread::spawn("founder", move || {
                let _claim = claim;
                protocol::serve(&admission.founders, socket, tls, early, |question| admission.reply(question));
            });
        }
    })?;
    Ok(queue)
}

struct Admission {
    founders: Founders,
    own: OwnSwarm,
    socket: PathBuf,
    net: NetHandle<Completion>,
}

/// Why a box is not admitted now. Nothing is wrong with the box, so it asks again.
struct Refusal(String);

impl From<ClientError> for Refusal {
    fn from(error: ClientError) -> Self {
        Self(error.into_status().message)
    }
}

impl Admission {
    fn reply(&self, question: Question) -> Reply {
        let (id, place) = match question {
            Question::State => return Reply::Swarm { leads: self.leads() },
            Question::Membership => return Reply::Membership(self.own.membership().filter(|own| !own.is_spare())),
            Question::DetailedMembership => return Reply::Membership(self.own.membership()),
            Question::Admission { id, place } => (id, place),
        };
        let answers_there = |address: &&String| {
            let reply = protocol::ask(&self.founders, address, Question::State);
            matches!(reply, Ok(Reply::Empty(found)) if found == id)
        };
        let admitted = match self.founders.addresses().get(place).filter(answers_there) {
            Some(address) => self.admit(address),
            None => Err(Refusal("the manager cannot reach this box at its address".to_owned())),
        };
        match admitted {
            Ok(token) => Reply::Admitted(token),
            Err(Refusal(why)) => Reply::NotYet { why },
        }
    }

    fn leads(&self) -> bool {
        let status = Client::local(&self.socket, TIMEOUT).and_then(|mut it| it.query(QueryKind::Status, true, TIMEOUT));
        matches!(status, Ok(Answer::Status(status)) if status.role == RaftState::Leader)
    }

    fn admit(&self, address: &str) -> Result<Sensitive, Refusal> {
        let mut client = Client::local(&self.socket, TIMEOUT)?;
        let Answer::Members(members) = client.query(QueryKind::Members, true, TIMEOUT)? else {
            return Err(unexpected());
        };
        if !members.is_empty() && members.iter().all(|member| !member.leader) {
            return Err(without_leader(&members));
        }
        if let Some(member) = predecessor(&members, address, self.founders.addresses().len()) {
            self.replace(&mut client, member, address)?;
        }
        if self.own.view(|state| records::get::<Vacancy>(state, address)).flatten().is_none() {
            self.keep_labels(&mut client, address, |node| node.was_dropped() && node.status.addr == address)?;
        }
        match client.query(QueryKind::Token(Role::Manager), false, TIMEOUT)? {
            Answer::Token(token) => {
                info!("admitting the empty founder at {address}");
                Ok(token)
            }
            _ => Err(unexpected()),
        }
    }

    /// Always fails, because the member is gone only a moment after its removal. The box then asks again.
    fn replace(&self, client: &mut Client, member: &MemberReport, address: &str) -> Result<(), Refusal> {
        let name = format!("the member {} ({})", member.name, member.node_id);
        let wait = self.founders.replace_after;
        // A member that has never voted is a join that was interrupted.
        if member.role == MemberRole::Voter && self.silence_of(member.node_id).is_none_or(|silence| silence < wait) {
            let wait = short_duration(wait.as_millis() as u64);
            return Err(Refusal(format!("it replaces {name} once that has been silent for {wait}")));
        }
        self.keep_labels(client, address, |node| node.id == member.node_id)?;
        client.write(Write::RemoveNode { node: member.node_id.to_string(), force: true }, TIMEOUT)?;
        warn!("an empty founder at {address} replaces {name}; services that need its volumes wait for them");
        Err(Refusal(format!("{name} is being removed")))
    }

    /// Stores the labels of the box's predecessor, if it has any.
    fn keep_labels(
        &self,
        client: &mut Client,
        address: &str,
        is_predecessor: impl Fn(&Node) -> bool,
    ) -> Result<(), Refusal> {
        let find = |state: &State| {
            let node = state.nodes().filter(|node| is_predecessor(node)).max_by_key(|node| node.meta.created_at)?;
            let labels = node.spec.annotations.labels.clone();
            Some(Vacancy { address: address.to_owned(), predecessor: node.id, labels })
        };
        if let Some(vacancy) = self.own.view(find).flatten().filter(|vacancy| !vacancy.labels.is_empty()) {
            client.put_record(&vacancy, None, TIMEOUT)?;
        }
        Ok(())
    }

    /// How long this manager has had no connection to a member. `None` if it has one.
    fn silence_of(&self, member: NodeId) -> Option<Duration> {
        let (reply, replies) = bounded(1, Gauge::default());
        self.net.send(Completion::AskSilence { member, reply }).ok()?;
        match replies.recv_until(monotonic() + TIMEOUT) {
            Received::Item(silence) => silence,
            Received::TimedOut | Received::Closed => None,
        }
    }
}

/// Returns the member whose place an empty box at `address` takes. If the addresses were dealt anew, that is a silent one at
/// whose address another member answers.
fn predecessor<'a>(members: &'a [MemberReport], address: &str, founders: usize) -> Option<&'a MemberReport> {
    let is_displaced = |member: &&MemberReport| {
        !member.reachable && members.iter().any(|other| other.reachable && other.addr == member.addr)
    };
    let at_address = members.iter().filter(|member| member.addr == address).min_by_key(|member| member.reachable);
    if at_address.is_some() || members.len() < founders { at_address } else { members.iter().find(is_displaced) }
}

fn without_leader(members: &[MemberReport]) -> Refusal {
    let reachable = members.iter().filter(|member| member.reachable).count();
    if reachable > members.len() / 2 {
        return Refusal("its managers are electing a leader".to_owned());
    }
    Refusal(format!(
        "the swarm has no majority: {reachable} of its {} managers answer; start the others, or, if their disks are lost, stop \
         the remaining one and run `skep recover` there",
        members.len()
    ))
}

fn unexpected() -> Refusal {
    Refusal("the manager has sent an unexpected answer".to_owned())
}

const TIMEOUT: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::RaftId;

    /// Returns the index of the member that an empty box at `a` replaces. Each has an address, and is reachable or not.
    fn check(members: &[(&str, bool)]) -> Option<u128> {
        let report = |(index, (addr, reachable)): (usize, &(&str, bool))| MemberReport {
            node_id: NodeId(index as u128),
            raft_id: RaftId(index as u64),
            name: String::new(),
            addr: (*addr).to_owned(),
            role: MemberRole::Voter,
            leader: false,
            reachable: *reachable,
            matched: None,
            rtt_us: None,
        };
        let members: Vec<MemberReport> = members.iter().enumerate().map(report).collect();
        predecessor(&members, "a", 3).map(|member| member.node_id.0)
    }

    #[test]
    fn a_box_replaces_the_member_at_its_address_or_a_silent_one_whose_address_is_taken() {
        assert_eq!(check(&[("b", true), ("a", false), ("c", true)]), Some(1));
        assert_eq!(check(&[("b", true), ("c", true), ("c", false)]), Some(2));
        assert_eq!(check(&[("b", true), ("c", true), ("d", false)]), None);
        assert_eq!(check(&[("b", true), ("c", false)]), None);
    }
}
