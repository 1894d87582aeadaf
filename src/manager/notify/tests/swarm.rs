//! A store and its leader on a virtual clock, with receivers that the test scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use raft::eraftpb::Entry;

use super::super::Notifier;
use super::super::jobs::{Job, Outcome, Runner};
use super::super::message::Message;
use crate::controller::{Machine, Now};
use crate::records::{self, Rules};
use crate::term::Ended;
use skep_base::history::Recorder;
use skep_base::types::alert::{Alert, AlertKind, Subject};
use skep_base::types::log::Command;
use skep_base::types::object::{Cluster, Profile, RootCa, Sensitive};
use skep_base::types::receiver::{Delivery, Format, Receiver, Resend};
use skep_base::types::{self, *};
use skep_consensus::apply::{self, Applier};
use skep_consensus::store::{State, Store};

pub const SECOND: u64 = 1000;
pub const MINUTE: u64 = 60 * SECOND;
pub const HOUR: u64 = 60 * MINUTE;

pub struct Swarm {
    /// Of the controller.
    pub writes: usize,
    pub refuses_writes: bool,
    pub history: Recorder,
    pub network: Network,
    applier: Applier,
    machine: Machine,
    term: Term,
    last_id: u128,
}

/// One manager's way to the receivers.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<Outside>>);

#[derive(Default)]
pub struct Outside {
    pub now_ms: u64,
    /// By receiver: how long its answer takes, and what it is. The others take a message at once.
    pub answers: BTreeMap<&'static str, (u64, Outcome)>,
    pub told_by_peers: BTreeSet<ObjectId>,
    pub attempts: usize,
    /// The message of each attempt.
    pub started: Vec<Message>,
    taken: Vec<Job>,
    running: Vec<(u64, ObjectId, Outcome)>,
}

impl Network {
    pub fn get(&self) -> MutexGuard<'_, Outside> {
        self.0.lock().unwrap()
    }

    pub fn set_down(&self, receiver: &'static str) {
        self.get().answers.insert(receiver, (0, Outcome::failed("it is down")));
    }

    /// The messages that a receiver has taken since the last call, each like `+n1 -n2` for a beginning and an end.
    /// An alert that got worse has a `!`, and a reminder a `*`.
    pub fn heard(&self, receiver: &str) -> Vec<String> {
        let words = |job: Job| {
            let word = |it: &types::receiver::DeliveryEntry| {
                let begins = match it.again {
                    Some(Resend::Worse) => "!",
                    Some(Resend::Reminder) => "*",
                    None if it.is_announced => "",
                    None => "+",
                };
                let ends = if it.alert.is_open() { "" } else { "-" };
                format!("{begins}{ends}{}", it.alert.subject.name())
            };
            let mut words: Vec<_> = job.message.entries.iter().map(word).collect();
            words.extend(job.message.is_test.then(|| "test".to_owned()));
            words.extend((job.message.dropped > 0).then(|| format!("dropped={}", job.message.dropped)));
            words.extend(job.message.deploy.as_deref().map(super::super::deploys::line));
            words.join(" ")
        };
        self.get().taken.extract_if(.., |job| job.receiver.name == receiver).map(words).collect()
    }

    /// As when the manager stops.
    pub fn forget_jobs(&self) {
        self.get().running.clear();
    }
}

impl Runner for Network {
    fn start(&mut self, job: Job) {
        let outside = &mut *self.get();
        let (delay_ms, outcome) = match job.must_ask_peers() && outside.told_by_peers.contains(&job.receiver.id) {
            true => (0, Outcome::SentByPeer),
            false => outside.answers.get(job.receiver.name.as_str()).cloned().unwrap_or((0, Outcome::Sent)),
        };
        assert!(outside.running.iter().all(|it| it.1 != job.receiver.id));
        outside.attempts += 1;
        outside.started.push(job.message.clone());
        outside.running.push((outside.now_ms + delay_ms, job.receiver.id, outcome.clone()));
        outside.taken.extend((outcome == Outcome::Sent).then_some(job));
    }

    fn take_ended(&mut self) -> Vec<(ObjectId, Outcome)> {
        let Outside { now_ms, running, .. } = &mut *self.get();
        running.extract_if(.., |it| it.0 <= *now_ms).map(|(_, id, outcome)| (id, outcome)).collect()
    }

    fn has_ended(&self) -> bool {
        let outside = self.get();
        outside.running.iter().any(|it| it.0 <= outside.now_ms)
    }
}

impl Swarm {
    /// With the receiver `chat`.
    pub fn new() -> Self {
        let store = Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 8 << 20);
        let mut swarm = Self {
            writes: 0,
            refuses_writes: false,
            history: Recorder::default(),
            network: Network::default(),
            applier: Applier::new(Arc::new(store)),
            machine: Machine::new(Term(1), 0, 0, Vec::new()),
            term: Term(1),
            last_id: 0,
        };
        swarm.network.get().now_ms = 1_800_000_000_000;
        swarm.change_leader();
        swarm.commit(vec![Operation::Create(Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan).into())]);
        swarm.add("chat", Format::Json);
        swarm
    }

    pub fn state(&self) -> State {
        self.applier.store().snapshot()
    }

    pub fn wall(&self) -> Timestamp {
        Timestamp(self.network.get().now_ms)
    }

    pub fn delivery(&self, receiver: &str) -> Option<Delivery> {
        records::get(&self.state(), receiver)
    }

    pub fn add(&mut self, name: &str, format: Format) {
        let id = self.new_id();
        let url = Sensitive(b"https://hooks.test/HIDE-ME".to_vec());
        self.put(&Receiver { name: name.to_owned(), id, format, url, ..Receiver::default() });
    }

    pub fn open(&mut self, node: &str) -> Alert {
        let subject = Subject { node: Some(node.to_owned()), ..Subject::default() };
        let alert =
            Alert { id: self.new_id(), kind: AlertKind::NodeDown, subject, since: self.wall(), ..Alert::default() };
        self.put(&alert);
        alert
    }

    pub fn end(&mut self, alert: Alert) {
        self.put(&Alert { ended: Some(self.wall()), ..alert });
    }

    pub fn put<R: Rules>(&mut self, record: &R) {
        self.commit(records::put(&self.state(), record).unwrap());
    }

    pub fn remove<R: Rules>(&mut self, key: &str) {
        self.commit(vec![records::remove::<R>(&self.state(), key).unwrap()]);
    }

    pub fn change_leader(&mut self) {
        self.network.forget_jobs();
        self.term = self.term.next();
        let notifier = Box::new(Notifier::new(NodeId(1), Box::new(self.network.clone()), self.history.clone()));
        self.machine = Machine::new(self.term, self.machine.next_token(), self.term.0.into(), vec![notifier]);
    }

    /// Runs for `span_ms`, and compares what `chat` has heard since the last check.
    #[track_caller]
    pub fn check(&mut self, span_ms: u64, expected: &[&str]) {
        self.run(span_ms);
        assert_eq!(self.network.heard("chat"), expected);
    }

    pub fn run(&mut self, span_ms: u64) {
        let end_ms = self.wall().0 + span_ms;
        while self.wall().0 < end_ms {
            let now = Now { wall_ms: self.wall().0, monotonic_ms: self.wall().0 };
            if let Some(proposal) = self.machine.step(now, self.applier.store()).pop() {
                let ended = match self.refuses_writes {
                    true => Ended::Declined(Status::new(Code::ResourceExhausted, "the disk is full")),
                    false => Ended::Committed(self.apply(proposal.command)),
                };
                self.writes += 1;
                self.machine.ended(now, proposal.token, &ended);
                self.network.get().now_ms += 1;
                continue;
            }
            let next_ms = self.machine.next_step_in_ms(now).map(|left_ms| now.wall_ms + left_ms);
            let outside = &mut *self.network.get();
            let times = outside.running.iter().map(|job| job.0).chain(next_ms);
            outside.now_ms = times.fold(end_ms, u64::min).max(now.wall_ms + 1);
        }
    }

    fn new_id(&mut self) -> ObjectId {
        self.last_id += 1;
        ObjectId(self.last_id)
    }

    fn commit(&mut self, operations: Vec<Operation>) {
        let after = self.state().revision();
        let time = self.wall();
        let change = Change { id: ChangeId(after.0.into()), after, time, term: None, operations };
        self.apply(apply::encode(&Command::Change(change)).into());
    }

    fn apply(&mut self, data: Bytes) -> Revision {
        let entry = Entry { index: self.state().applied().index.0 + 1, term: self.term.0, data, ..Entry::default() };
        match self.applier.apply(&entry).unwrap() {
            apply::Effect::Outcome(types::Outcome::Committed(revision)) => revision,
            other => panic!("{other:?}"),
        }
    }
}
