//! The client's side of a stack's lease, which keeps two commands from changing the stack at once.
//!
//! A thread renews the lease until the command has stored a plan. It gives the lease back, or halts that plan, when the
//! process gets SIGINT or SIGTERM.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use super::wait::{Poll, Waiter, is_transient};
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::command::ui::Ui;
use crate::stack::DeployPlan;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Received, Receiver, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::object::Sensitive;
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::revision::{
    DeployOutcome, DeployStep, GitCommit, LEASE_MS, LeaseAction, Purpose, StackLease,
};
use skep_base::types::workload::rollout::Rollout;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Status};
use skep_manager::revisions;
use skep_transport::client::{Client, ClientError};

/// The lease of one stack. The caller must always end it with [`Self::finish`], even after an error, unless it has
/// stored a plan. Otherwise other commands have to wait until the lease expires.
pub struct Lease {
    /// The lease, or `None` if the command runs without one, as a removal does if the leader's disk is full.
    held: Option<Arc<HeldLease>>,
    /// Dropping this sender stops the thread that renews the lease.
    _stop_renewals: Option<Sender<()>>,
}

/// Where the specs of a deploy come from. The deploy's revision records this.
#[derive(Default)]
pub struct Origin {
    pub commit: Option<GitCommit>,
    pub inputs: Option<DeployInputs>,
}

/// The part of a lease that the command shares with the thread that renews it.
struct HeldLease {
    stack: String,
    /// A random number that identifies this command to the leader.
    id: u64,
    origin: Origin,
    /// The command holds this lock during each write. After a signal, the renewing thread takes the lock before it
    /// gives the lease back. A write in progress thus finishes first, and is included in the stack's revision.
    writing: Mutex<()>,
    /// The warning for a user who interrupts the command, once there is something to say.
    farewell: OnceLock<String>,
    /// Why the command must end, once a rollback has ended its deploy.
    ending: OnceLock<Status>,
    /// When the last confirmed renewal was sent, by the monotonic clock and in milliseconds of the wall clock.
    renewed_at: Mutex<(Instant, u64)>,
    /// Whether the leader runs a plan under the lease, which then needs no renewal.
    has_plan: AtomicBool,
    ui: Ui,
}

/// What a command does about a deploy that holds the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rival {
    Awaited,
    Ended,
}

/// The result of one attempt to renew a lease.
enum Renewal {
    Confirmed,
    /// There is no connection, or the request has failed. A later attempt may succeed.
    Failed,
    /// The leader has already ended the lease.
    LeaseHasEnded,
}

/// The flags that the handlers of SIGINT and SIGTERM use. The handlers stay installed for the life of the process.
#[derive(Default)]
struct Signals {
    /// The number of the signal that was caught, or 0.
    caught: Arc<AtomicUsize>,
    /// Whether a signal kills the process at once. It is true while no lease is held, and after the first signal.
    is_fatal: Arc<AtomicBool>,
}

impl Lease {
    const NONE: Self = Self { held: None, _stop_renewals: None };

    /// Takes the lease of `stack`. If another command holds it, this waits until that command ends or the time of
    /// `waiter` is up.
    pub fn take(context: &mut CommandContext, stack: &str, purpose: Purpose, waiter: &Waiter) -> Result<Self, Failure> {
        Self::take_for_deploy(context, stack, purpose, Origin::default(), waiter)
    }

    /// Takes the lease as [`Self::take`] does, for a deploy whose revision records `origin`.
    pub fn take_for_deploy(
        context: &mut CommandContext,
        stack: &str,
        purpose: Purpose,
        origin: Origin,
        waiter: &Waiter,
    ) -> Result<Self, Failure> {
        Self::begin(context, stack, purpose, origin, waiter, Rival::Awaited)
    }

    /// Takes the lease for a rollback to revision `to`. A deploy that holds it must give way, and a rollback is awaited.
    pub fn take_over(context: &mut CommandContext, stack: &str, to: u64, waiter: &Waiter) -> Result<Self, Failure> {
        Self::begin(context, stack, Purpose::Rollback(Some(to)), Origin::default(), waiter, Rival::Ended)
    }

    fn begin(
        context: &mut CommandContext,
        stack: &str,
        purpose: Purpose,
        origin: Origin,
        waiter: &Waiter,
        rival: Rival,
    ) -> Result<Self, Failure> {
        // The wait for another command polls.
        context.client.forget_reads();
        let held = Arc::new(HeldLease {
            stack: stack.to_owned(),
            origin,
            id: OsEntropy.next_u64(),
            writing: Mutex::new(()),
            farewell: OnceLock::new(),
            ending: OnceLock::new(),
            renewed_at: Mutex::default(),
            has_plan: AtomicBool::new(false),
            ui: context.ui.clone(),
        });
        context.ui.set_activity(&format!("waiting until the stack {stack} is free"));
        let is_granted = held.acquire(context, purpose, waiter, rival)?;
        if !is_granted {
            return Ok(Self::NONE);
        }

        // Renew the lease in a thread, which runs until `stop` is dropped.
        let (stop, stopped) = bounded(1, Gauge::default());
        let shared = held.clone();
        let connect = context.client.connector();
        thread::spawn("lease", move || shared.keep_renewing(&stopped, connect))
            .map_err(|error| Failure::internal(format!("cannot start a thread: {error}")))?;
        // From now on a signal does not kill the process at once, so that the lease can be given back first.
        Signals::get().is_fatal.store(false, SeqCst);
        context.ui.set_activity(&format!("{} {stack}", purpose.activity()));
        Ok(Self { held: Some(held), _stop_renewals: Some(stop) })
    }

    /// Stores the `parts` of a plan, which the leader then runs. Returns the key of its [`Rollout`]. `farewell` is the
    /// warning for a user who interrupts the command from then on.
    pub fn store_plan(
        &self,
        context: &mut CommandContext,
        parts: Vec<Sensitive>,
        farewell: String,
    ) -> Result<String, ClientError> {
        let Some(held) = &self.held else {
            let status = Status::new(Code::FailedPrecondition, "the leader has refused the stack's lease");
            return Err(ClientError::Refused(status.with_hint("`skep status` shows whether its disk is full")));
        };
        let _writing = lock(&held.writing);
        let count = parts.len();
        for (json, index) in parts.into_iter().zip(0..) {
            held.exit_if_signalled(Some(&mut context.client));
            held.check_not_ended()?;
            let is_last = index as usize + 1 == count;
            // A renewal that reached the leader after the plan would mean something else.
            held.has_plan.store(is_last, SeqCst);
            let write = WorkloadWrite::StorePlan { stack: held.stack.clone(), lease: held.id, index, is_last, json };
            context.client.write_workload(write, None, context.timeout)?;
        }
        held.farewell.get_or_init(|| farewell);
        Ok(Rollout::key_of(&held.stack, held.id))
    }

    /// Tells the leader that the command has read the output of the failed tasks, which the undo is about to remove.
    pub fn confirm_output_read(&self, context: &mut CommandContext) {
        if let Some(held) = &self.held {
            // Without this, the leader goes on a little later.
            let _ = held.send(&mut context.client, LeaseAction::Renew, REQUEST_TIMEOUT);
        }
    }

    /// Lets go of a lease whose plan has ended, or that the command can no longer follow.
    pub fn release(self) {
        let Some(held) = &self.held else { return };
        let _writing = lock(&held.writing);
        held.has_plan.store(false, SeqCst);
        Signals::get().is_fatal.store(true, SeqCst);
        held.exit_if_signalled(None);
    }

    /// Has the guard judge a plan that the command writes itself, and whose harms the user has confirmed.
    pub fn accept_plan(&self, context: &mut CommandContext, plan: &DeployPlan) -> Result<(), ClientError> {
        let writes = plan.guarded_writes();
        let Some(held) = &self.held else { return Ok(()) };
        if writes.is_empty() {
            return Ok(());
        }
        let write = WorkloadWrite::AcceptPlan { stack: held.stack.clone(), lease: held.id, writes };
        context.client.write_workload(write, None, context.timeout).map(drop)
    }

    /// Sets the warning for a user who interrupts the command.
    pub fn set_farewell(&self, text: String) {
        if let Some(held) = &self.held {
            held.farewell.get_or_init(|| text);
        }
    }

    /// Asks for a new round of visits to the stack's sites.
    pub fn ask_for_visits(&self, context: &mut CommandContext) -> Result<(), ClientError> {
        let Some(held) = &self.held else { return Ok(()) };
        held.send(&mut context.client, LeaseAction::Visit, context.timeout)
    }

    /// Renews the lease unless that was just done, and then calls `write` with a timeout that runs out before the lease can expire.
    pub fn write<T>(
        &self,
        context: &mut CommandContext,
        write: impl FnOnce(&mut Client, Duration) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let Some(held) = &self.held else { return write(&mut context.client, context.timeout) };
        let _writing = lock(&held.writing);
        loop {
            held.exit_if_signalled(Some(&mut context.client));
            held.check_not_ended()?;

            // Write only if the last renewal is recent: the process may have been suspended since. The age is measured
            // with both clocks, because the monotonic clock stops while the computer sleeps.
            let (sent, sent_ms) = *lock(&held.renewed_at);
            let age_by_wall_clock = Duration::from_millis(wall_ms().saturating_sub(sent_ms));
            let age = monotonic().since(sent).max(age_by_wall_clock);
            if age < LEASE / 2 {
                return write(&mut context.client, context.timeout.min(LEASE.saturating_sub(age)));
            }
            held.send(&mut context.client, LeaseAction::Renew, context.timeout)?;
        }
    }

    /// Tells the leader that this command restarts the stack. The entry nodes then delay HTTP requests for the stopped
    /// services until those run again.
    pub fn announce_restart(&self, context: &mut CommandContext) {
        if let Some(held) = &self.held {
            // An error occurs again at the next write, which reports it.
            let _ = held.send(&mut context.client, LeaseAction::Restart, context.timeout);
        }
    }

    /// Tells the leader that the command goes on as a rollback to revision `to`.
    pub fn roll_back(&self, context: &mut CommandContext, to: u64) -> Result<(), ClientError> {
        let Some(held) = &self.held else { return Ok(()) };
        held.send(&mut context.client, LeaseAction::RollBack(to), context.timeout)
    }

    /// Gives the lease back, and tells the leader the outcome. If the request fails, the lease expires.
    pub fn finish(self, context: &mut CommandContext, outcome: DeployOutcome) {
        self.end(context, outcome, false);
    }

    /// Gives the lease back after the command has failed, and has changed no service.
    pub fn give_up(self, context: &mut CommandContext, failure: &Failure) {
        self.end(context, DeployOutcome::Interrupted, failure.is_refusal());
    }

    /// Gives the lease back after the command was refused. Unlike [`Self::finish`], it tells the leader of the refusal,
    /// so that the command is not reported as interrupted.
    pub fn finish_refused(self, context: &mut CommandContext) {
        self.end(context, DeployOutcome::Interrupted, true);
    }

    /// Gives the lease back. If a signal was caught meanwhile, the process then exits.
    fn end(self, context: &mut CommandContext, outcome: DeployOutcome, is_refused: bool) {
        let Some(held) = &self.held else { return };
        let _writing = lock(&held.writing);
        // An interrupted command may have lost its manager, so it waits only briefly for the answer.
        let is_interrupted = outcome == DeployOutcome::Interrupted;
        let limit = if is_interrupted { REQUEST_TIMEOUT } else { LEASE };
        let timeout = limit.min(context.timeout);

        let action = if is_refused { LeaseAction::FinishRefused } else { LeaseAction::Finish(outcome) };
        let result = held.send(&mut context.client, action, timeout);

        // No lease is left to give back, so a signal may kill the process at once again.
        Signals::get().is_fatal.store(true, SeqCst);
        held.exit_if_signalled(None);

        // If the request has failed, the lease expires, and the leader records the command as interrupted. That is
        // worth a warning only if the command had another outcome.
        if !is_interrupted && let Err(error) = result {
            let why = &error.status().message;
            context.ui.warn(&format!("the history may show this command as interrupted: {why}"));
        }
    }
}

impl HeldLease {
    fn check_not_ended(&self) -> Result<(), ClientError> {
        self.ending.get().map_or(Ok(()), |status| Err(ClientError::Refused(status.clone())))
    }

    fn send(&self, client: &mut Client, action: LeaseAction, timeout: Duration) -> Result<(), ClientError> {
        self.check_not_ended()?;
        let sent = (monotonic(), wall_ms());
        let mut step = DeployStep::new(self.id, action);
        step.commit.clone_from(&self.origin.commit);
        if matches!(action, LeaseAction::Begin(_)) {
            step.inputs.clone_from(&self.origin.inputs);
        }
        client.deploy_step(&self.stack, &step, timeout)?;
        *lock(&self.renewed_at) = sent;
        Ok(())
    }

    /// Asks the leader for the lease until it is granted. Returns false if the command is to go on without a lease.
    fn acquire(
        &self,
        context: &mut CommandContext,
        purpose: Purpose,
        waiter: &Waiter,
        rival: Rival,
    ) -> Result<bool, Failure> {
        let mut poll = waiter.poll();
        let mut last_warning = String::new();
        loop {
            let busy = match self.send(&mut context.client, LeaseAction::Begin(purpose), context.timeout) {
                Ok(()) => return Ok(true),
                // Another command holds the lease.
                Err(ClientError::Refused(status)) if status.code == Code::Aborted => status,
                Err(ClientError::Refused(status)) if may_go_on_without_lease(purpose, status.code) => return Ok(false),
                Err(ClientError::OutcomeUnknown { status, .. }) => {
                    return Err(Failure::refused(Code::Unavailable, status.message).with_hint("run the command again"));
                }
                Err(error) => return Err(error.into()),
            };
            let demand = DeployStep { ends_deploy: true, ..DeployStep::new(self.id, LeaseAction::Begin(purpose)) };
            if rival == Rival::Ended && context.client.deploy_step(&self.stack, &demand, context.timeout).is_ok() {
                context.ui.warn(&format!("{}; this rollback ends that deploy", busy.message));
                last_warning = busy.message;
                continue;
            }
            if last_warning != busy.message {
                context.ui.warn(&format!("{}; waiting until that has ended", busy.message));
                last_warning.clone_from(&busy.message);
            }
            if !wait_until_free(context, &self.stack, &mut poll) {
                return Err(waiter.timed_out("the stack is still busy", &busy.message).with_hint(busy.hint));
            }
        }
    }

    /// The body of the renewing thread. It renews the lease and watches for signals, until the sender of `stopped` is
    /// dropped. It connects only when first needed, so a short command opens no second connection.
    fn keep_renewing(&self, stopped: &Receiver<()>, connect: impl Fn(Duration) -> Result<Client, ClientError>) {
        let mut client = None;
        // The time of the next renewal, or `None` once the leader has ended the lease.
        let mut renew_at = Some(monotonic() + RENEWAL_PERIOD);
        while matches!(stopped.recv_until(monotonic() + SIGNAL_POLL), Received::TimedOut) {
            let is_signalled = Signals::get().caught.load(SeqCst) != 0;
            let is_due = renew_at.is_some_and(|at| monotonic() >= at) && !self.has_plan.load(SeqCst);
            if !is_signalled && !is_due {
                continue;
            }
            if client.is_none() {
                client = connect(REQUEST_TIMEOUT).ok();
            }
            if is_signalled {
                // Let a write in progress finish, and then give the lease back and exit.
                let _writing = lock(&self.writing);
                self.exit_if_signalled(client.as_mut());
            }

            renew_at = match self.renew(client.as_mut()) {
                Renewal::Confirmed => Some(monotonic() + RENEWAL_PERIOD),
                Renewal::Failed => Some(monotonic() + RENEWAL_PERIOD / 4),
                // From now on the thread just watches for signals.
                Renewal::LeaseHasEnded => None,
            };
        }
    }

    /// Tries once to renew the lease. `client` is `None` if the thread could not connect.
    fn renew(&self, client: Option<&mut Client>) -> Renewal {
        let Some(client) = client else { return Renewal::Failed };
        match self.send(client, LeaseAction::Renew, REQUEST_TIMEOUT) {
            Ok(()) => Renewal::Confirmed,
            Err(ClientError::Refused(status)) if status.code == Code::Aborted => {
                self.give_way(client);
                Renewal::LeaseHasEnded
            }
            Err(_) => Renewal::Failed,
        }
    }

    /// If a rollback has ended this deploy, lets a write in progress finish, and gives the lease back.
    fn give_way(&self, client: &mut Client) {
        let Ok(Some(stored)) = client.record::<StackLease>(&self.stack, false, REQUEST_TIMEOUT) else { return };
        let Some(user) = stored.value.ended_by else { return };
        let _writing = lock(&self.writing);
        self.ending.get_or_init(|| revisions::ended(&user));
        // If this request fails, the lease expires.
        let step = DeployStep::new(self.id, LeaseAction::Finish(DeployOutcome::Interrupted));
        let _ = client.deploy_step(&self.stack, &step, REQUEST_TIMEOUT);
    }

    /// If a signal was caught, gives the lease back through `client`, and ends the process as the signal would have.
    fn exit_if_signalled(&self, client: Option<&mut Client>) {
        let caught_signal = Signals::get().caught.load(SeqCst);
        if caught_signal == 0 {
            return;
        }
        let Ok(signal) = i32::try_from(caught_signal) else { return };
        // If this request fails, a lease without a plan expires.
        let finish = LeaseAction::Finish(DeployOutcome::Interrupted);
        let result = client.map(|client| self.send(client, finish, REQUEST_TIMEOUT));
        let is_unheard = result.is_none_or(|result| result.is_err_and(|error| !error.is_definite()));
        if is_unheard && self.has_plan.load(SeqCst) {
            let stack = &self.stack;
            let text =
                format!("interrupted, but no manager answers, so the leader goes on; see `skep stack history {stack}`");
            self.ui.warn(&text);
        } else if let Some(farewell) = self.farewell.get() {
            self.ui.warn(farewell);
        }
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
}

impl Signals {
    /// Returns the flags. The first call installs the handlers.
    fn get() -> &'static Self {
        static SIGNALS: OnceLock<Signals> = OnceLock::new();
        SIGNALS.get_or_init(|| {
            let signals = Self::default();
            for signal in [SIGINT, SIGTERM] {
                // If a handler cannot be installed, the signal ends the process, and the lease expires.
                let _ = signals.install_handlers(signal);
            }
            signals
        })
    }

    /// Installs three handlers for `signal`, which run in the order of their installation.
    fn install_handlers(&self, signal: i32) -> std::io::Result<()> {
        // If `is_fatal` is set, end the process at once.
        flag::register_conditional_default(signal, self.is_fatal.clone())?;
        // Otherwise note the number of the signal in `caught`.
        flag::register_usize(signal, self.caught.clone(), signal.unsigned_abs() as usize)?;
        // Then set `is_fatal`, so that a second signal ends the process.
        flag::register(signal, self.is_fatal.clone())?;
        Ok(())
    }
}

/// Returns whether a command may go on after the leader has refused its lease with `code`.
fn may_go_on_without_lease(purpose: Purpose, code: Code) -> bool {
    match code {
        Code::Unavailable | Code::PermissionDenied => false,
        // A removal or a stop must work even if the leader's disk is too full to store a lease. If the lease was
        // refused for another reason, the command's writes will report that reason.
        _ => matches!(purpose, Purpose::Remove | Purpose::Switch),
    }
}

/// Polls while one other command holds the lease of `stack`. Returns false if the time is up.
fn wait_until_free(context: &mut CommandContext, stack: &str, poll: &mut Poll) -> bool {
    let mut holder_began = None;
    while poll.pause() {
        match context.client.record::<StackLease>(stack, false, poll.read_timeout()) {
            Ok(Some(stored))
                if !stored.value.is_abandoned && holder_began.is_none_or(|began| began == stored.value.began) =>
            {
                holder_began = Some(stored.value.began);
            }
            Err(error) if is_transient(&error) => {}
            // After any other error, the caller asks for the lease again, and reports the error of that request.
            Ok(_) | Err(_) => return true,
        }
    }
    false
}

const LEASE: Duration = Duration::from_millis(LEASE_MS);
const RENEWAL_PERIOD: Duration = Duration::from_millis(LEASE_MS / 5);
/// The timeout of one request about the lease. It is short, so that an unanswered request can be retried before the
/// lease expires.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the renewing thread checks whether a signal was caught.
const SIGNAL_POLL: Duration = Duration::from_millis(50);
