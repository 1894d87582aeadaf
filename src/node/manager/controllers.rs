//! The `controllers` thread: runs the controllers of services and tasks while this manager leads.
//!
//! It is separate from the `leader` thread, so that a burst of scheduling does not delay certificates, role changes or
//! the tracking of which nodes are up.
//!
//! While this manager knows no leader, or leads and can store nothing, the thread sends the alert about that.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::elections::Elections;
use super::leader::{self, CONTROLLER_TOKENS, LeaderHandle, Mailbox};
use super::monitor::SchedulingObserver;
use super::own_view::OwnView;
use crate::common::operations;
use skep_base::history::Recorder;
use skep_base::image::settings::SettingsDirs;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::{Gauge, Histogram, Metrics};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::DiskLevel;
use skep_base::types::receiver::Receiver;
use skep_base::types::record::Record as _;
use skep_base::types::{Code, NodeId, Term};
use skep_consensus::raft::run::Handle;
use skep_consensus::raft::{self, Leadership};
use skep_consensus::store::Store;
use skep_manager::alerts::Alerts;
use skep_manager::backup::{BackupRunner, Backups, Link};
use skep_manager::controller::absences::AbsenceInbox;
use skep_manager::controller::{Machine, Now, Proposal};
use skep_manager::dispatcher::status::{StatusInbox, StatusWriter};
use skep_manager::exclusive::{Renewals, Revoker};
use skep_manager::https::certificates::{CertificateRunner, Issuer};
use skep_manager::lag::LagWriter;
use skep_manager::mending::Mender;
use skep_manager::notify::outage::{ManagerView, Trouble};
use skep_manager::notify::{DeliveryRunner, Notifier, OutageWatch, Peers};
use skep_manager::orchestrator::{self, EventLog, FlapCounter};
use skep_manager::outdated::{CheckRunner, ImageChecker};
use skep_manager::rollout::{Auditor, Rollouts};
use skep_manager::scheduler::spares::SparePlanner;
use skep_manager::term::Ended;
use skep_manager::volumes::Surveys;
use skep_manager::{records, revisions};
use skep_transport::access::audit;
use skep_transport::access::witness::WitnessSlot;

/// If the controllers find no work twice within this time, store changes do not wake the thread for this long.
/// Otherwise every write that is unrelated to tasks would run the controllers.
const IDLE_PAUSE: Duration = Duration::from_millis(5);
/// Caps the wait for a controller's deadline, because the wall clock may be stepped meanwhile.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
const FOR_EVER: Duration = Duration::from_secs(86_400);

/// What the controllers share with other threads.
pub struct Links {
    pub absences: AbsenceInbox,
    pub own_view: OwnView,
    pub statuses: StatusInbox,
    pub renewals: Renewals,
    pub surveys: Surveys,
    pub backups: Link,
    pub outages: Peers,
    pub recorder: Recorder,
    pub witness: WitnessSlot,
    pub hostname: String,
}

pub fn spawn(
    node_id: NodeId,
    store: Arc<Store>,
    raft: Handle,
    links: Links,
    data_dir: &Path,
    metrics: &Metrics,
) -> io::Result<(LeaderHandle, Thread)> {
    let (handle, mailbox) = leader::mailbox(CONTROLLER_TOKENS, metrics.queue("controllers"));
    let Links { absences, own_view, statuses, renewals, surveys, backups, outages, recorder, witness, hostname } =
        links;
    absences.wake_with(mailbox.waiter.weak_notifier());
    let outage = OutageWatch::open(node_id, data_dir, delivery_runner(&mailbox, outages, metrics), recorder.clone());
    let runner = Runner {
        elections: Elections::start(monotonic(), node_id, hostname, store.clone(), recorder.clone()),
        node_id,
        store,
        raft,
        absences,
        statuses,
        renewals,
        surveys,
        backups,
        recorder,
        witness,
        outage,
        own_view,
        leader: None,
        refused_at: None,
        outage_step_at: Instant::default(),
        mailbox,
        current: None,
        next_token: CONTROLLER_TOKENS.start,
        metrics: metrics.clone(),
        step_time: metrics.histogram("skep_controller_step_seconds"),
        backlogs: BTreeMap::new(),
    };
    Ok((handle, thread::spawn("controllers", move || runner.run())?))
}

struct Runner {
    node_id: NodeId,
    store: Arc<Store>,
    raft: Handle,
    statuses: StatusInbox,
    renewals: Renewals,
    absences: AbsenceInbox,
    surveys: Surveys,
    backups: Link,
    recorder: Recorder,
    witness: WitnessSlot,
    outage: OutageWatch,
    own_view: OwnView,
    leader: Option<NodeId>,
    /// When a change was last declined for lack of room, unless one was committed since.
    refused_at: Option<Instant>,
    outage_step_at: Instant,
    elections: Elections,
    mailbox: Mailbox,
    current: Option<(Term, Machine)>,
    next_token: u64,
    metrics: Metrics,
    step_time: Histogram,
    backlogs: BTreeMap<&'static str, Gauge>,
}

impl Runner {
    fn run(mut self) {
        let mut deadline = monotonic();
        let mut idle_at = Instant::default();
        while self.mailbox.waiter.wait_until(deadline) {
            if let Some(leadership) = self.mailbox.leadership.take() {
                self.elections.follow(monotonic(), leadership);
                self.follow(leadership);
            }
            let has_worked = self.step();
            let now = monotonic();
            let left_ms = self.current.as_ref().and_then(|(_, machine)| machine.next_step_in_ms(clocks()));
            let left = left_ms.map(|left_ms| Duration::from_millis(left_ms).min(LONGEST_WAIT));
            deadline = (now + left.unwrap_or(FOR_EVER)).min(self.watch_outage(now));
            deadline = deadline.min(self.elections.tick(now).unwrap_or(deadline));
            if !has_worked && self.current.is_some() && now.since(std::mem::replace(&mut idle_at, now)) < IDLE_PAUSE {
                self.mailbox.armed.store(false, SeqCst);
                deadline = deadline.min(now + IDLE_PAUSE);
            }
        }
    }

    /// Returns when to call it again.
    fn watch_outage(&mut self, now: Instant) -> Instant {
        if now < self.outage_step_at {
            return self.outage_step_at;
        }
        self.outage_step_at = now + OutageWatch::PERIOD;
        let report = self.raft.report();
        let leads = self.leader == Some(self.node_id);
        // Only a refusal shows that the full disks of followers block the majority. The controllers try again each second.
        let is_refused = self.refused_at.is_some_and(|at| now.since(at) < LONGEST_WAIT);
        let trouble = match self.leader {
            None => Some(Trouble::NoLeader),
            Some(_) if leads => {
                trouble_of_leader(report.disk.level, report.serving, is_refused, self.raft.lags().has_full_peer)
            }
            Some(_) => None,
        };
        self.own_view.set_lacks_room(trouble == Some(Trouble::NoRoom));
        if trouble.is_none() && self.outage.is_idle() {
            // Nothing wakes this thread when the disk fills.
            let watches = leads && self.store.view(|state| records::of_kind(state, Receiver::KIND).next().is_some());
            return now + if watches { LONGEST_WAIT } else { FOR_EVER };
        }
        let mut state = self.store.snapshot();
        if report.disk.level != DiskLevel::Ok {
            state = self.own_view.corrected(state);
        }
        self.outage.step(clocks(), &state, ManagerView { trouble, reachable: &report.reachable });
        self.outage_step_at
    }

    fn follow(&mut self, leadership: Leadership) {
        self.leader = leadership.leader;
        self.outage_step_at = Instant::default();
        let leads = leadership.serving && leadership.leader == Some(self.node_id);
        if leads && self.current.as_ref().is_some_and(|(term, _)| *term == leadership.term) {
            return;
        }
        if let Some((_, ended)) = self.current.take() {
            self.next_token = ended.next_token();
            self.statuses.clear();
            for gauge in self.backlogs.values() {
                gauge.set(0);
            }
        }
        if leads {
            let mut controllers = orchestrator::controllers(self.surveys.clone());
            controllers.push(Box::new(revisions::StackLeaseReaper::default()));
            controllers.push(Box::new(revisions::RevisionReaper::default()));
            controllers.push(Box::new(Revoker::new(leadership.term, self.renewals.clone())));
            controllers.push(Box::new(SparePlanner::default()));
            controllers.push(Box::new(Rollouts::new(&self.surveys, auditor(self.witness.clone()))));
            controllers.push(Box::new(StatusWriter::new(self.statuses.clone())));
            controllers.push(Box::new(SchedulingObserver::new(&self.metrics)));
            controllers.push(Box::new(EventLog::to_log(self.recorder.clone())));
            let wake = self.mailbox.waiter.weak_notifier();
            let jobs = self.metrics.gauge("skep_certificate_jobs");
            let runner = CertificateRunner::new(wake, || SettingsDirs::from_environment().proxies(), jobs);
            controllers.push(Box::new(Issuer::new(Box::new(runner))));
            let wake = self.mailbox.waiter.weak_notifier();
            let jobs = self.metrics.gauge("skep_backup_jobs");
            let runner = BackupRunner::new(self.backups.clone(), wake, jobs);
            controllers.push(Box::new(Backups::new(self.node_id, Box::new(runner))));
            let runner = CheckRunner::new(self.mailbox.waiter.weak_notifier());
            controllers.push(Box::new(ImageChecker::new(Box::new(runner))));
            controllers.push(Box::new(FlapCounter::new(self.absences.clone(), self.recorder.clone())));
            let raft = self.raft.clone();
            controllers.push(Box::new(LagWriter::new(self.node_id, move || raft.lags())));
            controllers.push(Box::new(Mender::default()));
            controllers.push(Box::new(Alerts::default()));
            let runner = delivery_runner(&self.mailbox, Peers::default(), &self.metrics);
            controllers.push(Box::new(Notifier::new(self.node_id, Box::new(runner), self.recorder.clone())));
            let machine = Machine::new(leadership.term, self.next_token, OsEntropy.next_u128(), controllers);
            self.current = Some((leadership.term, machine));
        }
    }

    /// Runs the controllers once. Returns whether they received a proposal's outcome or proposed a change.
    fn step(&mut self) -> bool {
        let outcomes: Vec<_> = std::iter::from_fn(|| self.mailbox.outcomes.try_recv()).collect();
        for (_, ended) in &outcomes {
            match ended {
                Ended::Declined(status) if status.code == Code::ResourceExhausted => {
                    self.refused_at = Some(monotonic())
                }
                Ended::Committed(_) => self.refused_at = None,
                _ => {}
            }
        }
        // Set `armed` before reading the store, so that any later change wakes the thread.
        self.mailbox.armed.store(self.current.is_some(), SeqCst);
        let Some((_, machine)) = &mut self.current else { return false };
        for (token, ended) in &outcomes {
            machine.ended(clocks(), *token, ended);
        }
        let began = monotonic();
        let proposals = machine.step(clocks(), &self.store);
        self.step_time.record(monotonic().since(began));
        for (name, keys) in machine.backlogs() {
            let gauge = || self.metrics.gauge(&format!("skep_controller_backlog{{controller=\"{name}\"}}"));
            self.backlogs.entry(name).or_insert_with(gauge).set(keys as u64);
        }
        let has_proposed = !proposals.is_empty();
        for Proposal { token, command } in proposals {
            if !self.raft.request(raft::Event::Propose { token, command }) {
                machine.ended(clocks(), token, &leader::overloaded());
            }
        }
        if has_proposed {
            self.raft.turn();
        }
        has_proposed || !outcomes.is_empty()
    }
}

/// Returns why a leader can store nothing. `is_refused` says that Raft has just refused a change for lack of resources.
fn trouble_of_leader(disk: DiskLevel, is_serving: bool, is_refused: bool, has_full_peer: bool) -> Option<Trouble> {
    let is_blocked = is_refused || !is_serving;
    if disk != DiskLevel::Ok || is_blocked && has_full_peer {
        return Some(Trouble::NoRoom);
    }
    // No majority has this leader's log, as when the only other voter catches up over a slow link.
    (!is_serving).then_some(Trouble::NoLeader)
}

/// The writes of a plan get the same lines and events as if its author had sent them.
fn auditor(witness: WitnessSlot) -> Auditor {
    Box::new(move |author, act| {
        audit::Entry::begin(module_path!(), author, operations::action_of(act)).seen_by(witness.get())
    })
}

fn delivery_runner(mailbox: &Mailbox, peers: Peers, metrics: &Metrics) -> DeliveryRunner {
    let wake = mailbox.waiter.weak_notifier();
    let failures = metrics.counter("skep_alert_delivery_failures_total");
    DeliveryRunner::new(wake, || SettingsDirs::from_environment().proxies(), peers, failures)
}

fn clocks() -> Now {
    Now { wall_ms: wall_ms(), monotonic_ms: monotonic().as_nanos() / 1_000_000 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_blames_a_disk_only_if_one_is_full() {
        assert_eq!(trouble_of_leader(DiskLevel::Ok, true, false, true), None);
        assert_eq!(trouble_of_leader(DiskLevel::Ok, true, true, false), None);
        assert_eq!(trouble_of_leader(DiskLevel::Low, true, false, false), Some(Trouble::NoRoom));
        assert_eq!(trouble_of_leader(DiskLevel::Ok, true, true, true), Some(Trouble::NoRoom));
        assert_eq!(trouble_of_leader(DiskLevel::Ok, false, false, true), Some(Trouble::NoRoom));
        assert_eq!(trouble_of_leader(DiskLevel::Ok, false, false, false), Some(Trouble::NoLeader));
    }
}
