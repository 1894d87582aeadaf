//! Runs the controllers of one term. The daemon and the simulator share it.

use bytes::Bytes;

use super::{Batch, Changed, Clock, Controller, Now};
use crate::term::Ended;
use skep_base::codec::{digest128, envelope};
use skep_base::sys::backoff::Backoff;
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::change::TaskChange;
use skep_base::types::{Change, ChangeId, Revision, Term, Timestamp};
use skep_consensus::store::{Cursor, State, Store};

/// Shows store events to the controllers and turns their batches into log entries.
pub struct Machine {
    term: Term,
    /// Random for the term, so that nobody can guess the id of a change or of a task.
    salt: u128,
    loops: Vec<Loop>,
    /// The events up to here have been shown; `None` before the first step.
    cursor: Option<Cursor>,
    next_token: u64,
    clock: Clock,
    slice_tasks: u64,
}

/// A log entry to propose. Its outcome goes to [`Machine::ended`].
#[derive(Clone, Debug)]
pub struct Proposal {
    pub token: u64,
    pub command: Bytes,
}

struct Loop {
    controller: Box<dyn Controller>,
    phase: Phase,
    /// Nothing is proposed before this time.
    paused_until_ms: u64,
    /// Changes in a row that were not committed.
    failures: u32,
}

enum Phase {
    /// May reconcile once the state has this revision.
    Idle(Revision),
    /// `in_doubt`: an earlier attempt may have been committed.
    Proposed { proposal: Proposal, in_doubt: bool },
    /// The outcome of this command is not known.
    InDoubt(Bytes),
}

impl Machine {
    /// `first_token` and its successors name the proposals; no two terms of a process may share one.
    pub fn new(term: Term, first_token: u64, salt: u128, controllers: Vec<Box<dyn Controller>>) -> Self {
        let idle = |controller| Loop { controller, phase: Phase::Idle(Revision(0)), paused_until_ms: 0, failures: 0 };
        Self {
            term,
            salt,
            loops: controllers.into_iter().map(idle).collect(),
            cursor: None,
            next_token: first_token,
            clock: Clock::default(),
            slice_tasks: super::SLICE_TASKS,
        }
    }

    /// Sets [`Batch::slice_tasks`]. The simulator's swarms are small, and must get slices too.
    pub const fn with_slice_tasks(mut self, slice_tasks: u64) -> Self {
        self.slice_tasks = slice_tasks;
        self
    }

    pub const fn next_token(&self) -> u64 {
        self.next_token
    }

    /// How long after `now` to step although the store has not moved and no outcome has come.
    pub fn next_step_in_ms(&self, now: Now) -> Option<u64> {
        let deadline = |it: &Loop| match it.phase {
            Phase::Idle(_) => it.controller.next_deadline().map(|at_ms| at_ms.max(it.paused_until_ms)),
            Phase::Proposed { .. } => None,
            Phase::InDoubt(_) => Some(it.paused_until_ms),
        };
        self.loops.iter().filter_map(deadline).min().map(|at_ms| at_ms.saturating_sub(self.clock.steady_at(now)))
    }

    /// See [`Controller::backlog`].
    pub fn backlogs(&self) -> impl Iterator<Item = (&'static str, usize)> {
        self.loops.iter().filter_map(|it| it.controller.backlog())
    }

    /// Takes the store's new events and returns what to propose.
    pub fn step(&mut self, now: Now, store: &Store) -> Vec<Proposal> {
        let step_ms = self.clock.advance(now);
        let state = self.catch_up(store);
        if step_ms != 0 {
            for control_loop in &mut self.loops {
                control_loop.controller.clock_stepped(&state);
            }
        }
        (0..self.loops.len()).filter_map(|index| self.propose(index, &state)).collect()
    }

    /// A proposal ended. An unknown token belongs to a former term.
    pub fn ended(&mut self, now: Now, token: u64, result: &Ended) {
        let now_ms = self.clock.steady_at(now);
        let has_token =
            |it: &&mut Loop| matches!(&it.phase, Phase::Proposed { proposal, .. } if proposal.token == token);
        let Some(it) = self.loops.iter_mut().find(has_token) else { return };
        let Phase::Proposed { proposal, in_doubt } = std::mem::replace(&mut it.phase, Phase::Idle(Revision(0))) else {
            return;
        };
        match result {
            Ended::Committed(revision) => {
                it.phase = Phase::Idle(*revision);
                it.failures = 0;
                return;
            }
            Ended::Uncertain => it.phase = Phase::InDoubt(proposal.command),
            Ended::Declined(_) if in_doubt => it.phase = Phase::InDoubt(proposal.command),
            Ended::Declined(_) | Ended::Refused(_) | Ended::Done => it.controller.retry(),
        }
        // The pauses are 0, 1, 3, 7 ms and so on. The first is zero, because a first refusal is an ordinary conflict
        // with a user's write.
        let pause_ms = Backoff::new(1, LONGEST_PAUSE_MS + 1).doubled(it.failures) - 1;
        it.paused_until_ms = now_ms + pause_ms;
        it.failures += 1;
    }

    /// Returns the present state, after showing the controllers exactly the events that lead to it.
    fn catch_up(&mut self, store: &Store) -> State {
        let (state, at_state) = store.view_and_watch();
        let is_shown = self.cursor.replace(at_state).map(|cursor| self.show_events(store, cursor, &state));
        match is_shown {
            Some(true) => return state,
            Some(false) => self.clock.rebuild(&state),
            None => self.clock.inherit(&state),
        }
        self.rebuild(&state, is_shown.is_none());
        state
    }

    fn rebuild(&mut self, state: &State, is_first: bool) {
        for control_loop in &mut self.loops {
            control_loop.controller.rebuild(state);
        }
        let mut tasks = state.all_tasks().peekable();
        while tasks.peek().is_some() {
            let part: Vec<_> = tasks.by_ref().take(CACHED_TASKS).collect();
            if is_first {
                self.clock.inherit_tasks(&part);
            }
            for control_loop in &mut self.loops {
                control_loop.controller.found(state, &part);
            }
        }
        for control_loop in &mut self.loops {
            control_loop.controller.found_all(state);
        }
    }

    /// False if the watch ring no longer has all events, or if the standby has changed, which concerns everything.
    fn show_events(&mut self, store: &Store, mut cursor: Cursor, state: &State) -> bool {
        while cursor.seen() < state.revision() {
            let behind = usize::try_from(state.revision().0 - cursor.seen().0).unwrap_or(usize::MAX);
            let batches = store.poll(&mut cursor, behind.min(EVENT_BATCHES)).unwrap_or_default();
            if batches.is_empty() {
                return false;
            }
            for change in batches.iter().flat_map(|batch| &*batch.events).filter_map(Changed::of) {
                if matches!(change, Changed::Record { old, new } if new.or(old).is_some_and(|it| it.is::<Standby>())) {
                    self.clock.restart_deadlines();
                    return false;
                }
                self.clock.changed(change);
                for control_loop in &mut self.loops {
                    control_loop.controller.changed(state, change);
                }
            }
            for control_loop in &mut self.loops {
                control_loop.controller.store_moved(state);
            }
        }
        true
    }

    fn propose(&mut self, index: usize, state: &State) -> Option<Proposal> {
        let now_ms = self.clock.now_ms();
        let token = self.next_token;
        let it = &mut self.loops[index];
        if now_ms < it.paused_until_ms {
            return None;
        }
        let (command, in_doubt) = match &it.phase {
            Phase::InDoubt(command) => (command.clone(), true),
            Phase::Idle(revision) if *revision <= state.revision() => {
                it.controller.next_deadline().filter(|at_ms| *at_ms <= now_ms)?;
                let seed = digest128(&[&self.salt.to_le_bytes(), &token.to_le_bytes()]);
                let mut batch = Batch { seed, slice_tasks: self.slice_tasks, ..Batch::default() };
                it.controller.reconcile(&self.clock, state, &mut batch);
                if batch.is_empty() {
                    return None;
                }
                let time = Timestamp(self.clock.wall_ms());
                let id = ChangeId(seed);
                let after = state.revision();
                let term = Some(self.term);
                let change = Change { id, after, time, term, operations: batch.objects };
                (envelope::encode_v2(&TaskChange { change, tasks: batch.tasks }).into(), false)
            }
            Phase::Idle(_) | Phase::Proposed { .. } => return None,
        };
        self.next_token += 1;
        let proposal = Proposal { token, command };
        it.phase = Phase::Proposed { proposal: proposal.clone(), in_doubt };
        Some(proposal)
    }
}

/// Changes that are read under one lock of the store.
const EVENT_BATCHES: usize = 256;
/// So many tasks stay in the processor's cache while one controller after the other reads them.
const CACHED_TASKS: usize = 128;
const LONGEST_PAUSE_MS: u64 = 1000;
