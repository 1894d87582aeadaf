//! The loop that an upgrade and a reboot share: one node at a time, each when the swarm can spare it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use super::lock::Lock;
use super::plan::{self, Plan, Progress, unready};
use super::target::Target;
use super::view::{Member, Swarm, Tasks, activity, tasks_on};
use skep_base::sys::time::monotonic;
use skep_base::types::api::Admin;
use skep_base::types::workload::survey::Query;
use skep_base::types::{Code, NodeId};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;

pub struct Run<'a> {
    context: &'a mut CommandContext,
    lock: &'a Lock,
    /// For each wait.
    patience: Duration,
    is_interrupted: Arc<AtomicBool>,
}

/// A node just before its turn.
pub struct Before {
    pub member: Member,
    pub tasks: Tasks,
}

impl Before {
    /// Checks that the node receives its tasks. The store may still show its former daemon as ready.
    pub fn check_heard(&self, context: &mut CommandContext) -> Result<(), Failure> {
        let Member { id, executors, .. } = &self.member;
        if !executors.is_empty() && !context.client.silent_nodes(&[*id], context.timeout)?.is_empty() {
            return Err(unready("it does not receive its tasks"));
        }
        Ok(())
    }
}

impl<'a> Run<'a> {
    /// From now on the first SIGINT or SIGTERM ends the run after its present node, and the second at once.
    ///
    /// `patience` limits each wait, unless `--timeout` does.
    pub fn new(context: &'a mut CommandContext, lock: &'a Lock, patience: Duration) -> Self {
        let is_interrupted = Arc::<AtomicBool>::default();
        // Registering fails only for signals that cannot be caught.
        for signal in [SIGINT, SIGTERM] {
            let _ = flag::register_conditional_default(signal, is_interrupted.clone())
                .and_then(|_| flag::register(signal, is_interrupted.clone()));
        }
        let _ = flag::register(SIGHUP, Arc::default());
        let patience = if context.is_limited { context.timeout } else { patience };
        Self { context, lock, patience, is_interrupted }
    }

    /// Calls `take` for each pending node, until it fails. It notes in the node's [`Progress`] what has become of the node.
    ///
    /// `noun` names the work in messages.
    pub fn each(
        &mut self,
        noun: &str,
        plan: &mut Plan,
        targets: &[Target<'_>],
        mut take: impl FnMut(&mut Self, &Target<'_>, NodeId, &mut Progress) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.lock.hold(self.context)?;
        self.context.ui.note(format!("Ctrl-C stops the {noun} after the node whose turn it is"));
        let mut outcome = Ok(());
        while outcome.is_ok() && !plan.pending().is_empty() {
            outcome = self.wait("the swarm", true, Swarm::read).and_then(|swarm| {
                let index = plan.next(&swarm).expect("a step is pending");
                let step = &mut plan.steps[index];
                let target = &targets[step.host.as_ref().expect("a pending step has a machine").0];
                let stopped = format!("the {noun} has stopped at {}", step.member.name);
                take(self, target, step.member.id, &mut step.progress).map_err(|it| it.while_attempting(|| stopped))
            });
        }
        self.lock.release(self.context);
        outcome
    }

    /// Brings the roles and versions in `plan` up to date, and returns the feature level.
    pub fn last_look(&mut self, plan: &mut Plan, awaits_level: bool) -> Option<u32> {
        let deadline = monotonic() + PATIENCE_FOR_LEVEL;
        loop {
            let swarm = Swarm::read(self.context).ok()?;
            if !awaits_level || swarm.managers().any(|it| it.level <= swarm.level) || monotonic() >= deadline {
                for step in &mut plan.steps {
                    step.member = swarm.member(step.member.id).unwrap_or(&step.member).clone();
                }
                return Some(swarm.level);
            }
            std::thread::sleep(POLL);
        }
    }

    /// Waits until the leader has reached the upgraded nodes again, and has had a moment to name the volumes of their
    /// images. A task that is replaced before that still loses those volumes.
    pub fn await_named_volumes(&mut self, plan: &Plan) {
        let deadline = monotonic() + PATIENCE_FOR_LEVEL;
        let upgraded = plan.steps.iter().filter(|step| step.host.is_some());
        let mut silent: BTreeSet<NodeId> = upgraded.map(|step| step.member.id).collect();
        while !silent.is_empty() && monotonic() < deadline {
            let answers = self.context.client.dialer().survey(&Query::default(), &silent, self.context.timeout);
            silent.retain(|node| !answers.get(node).is_some_and(Result::is_ok));
            std::thread::sleep(TIME_TO_NAME_VOLUMES);
        }
    }

    /// Waits until the swarm can spare the node. A leader hands over first, by preference to a manager with `version`.
    pub fn await_clearance(&mut self, target: &Target<'_>, id: NodeId, version: &str) -> Result<Before, Failure> {
        let lock = self.lock;
        self.wait(target.host.destination, true, |context| {
            // Somebody may have removed it, and begun another run.
            lock.hold(context)?;
            let mut swarm = Swarm::read(context)?;
            if let Some(successor) = plan::clearance(&swarm, id, version)? {
                target.host.say(&format!("handing leadership over to {}", successor.name));
                context.admin(&Admin::Transfer { to: Some(successor.id.to_string()) })?;
                swarm = Swarm::read(context)?;
                if plan::clearance(&swarm, id, version)?.is_some() {
                    return Err(activity("it is still the leader".to_owned(), "try `skep raft transfer`"));
                }
            }
            Ok(Before { member: swarm.member(id)?.clone(), tasks: tasks_on(context, id)? })
        })
    }

    /// Repeats `attempt` until it succeeds, and says what it waits for if that takes a while.
    pub fn wait<T>(
        &mut self,
        place: &str,
        may_interrupt: bool,
        mut attempt: impl FnMut(&mut CommandContext) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let began = monotonic();
        let mut told = String::new();
        loop {
            if may_interrupt {
                self.check_interrupt()?;
            }
            let mut failure = match attempt(self.context) {
                Ok(value) if may_interrupt => return self.check_interrupt().map(|()| value),
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let waited = monotonic().since(began);
            if waited >= self.patience {
                failure.message = format!("after {} s, {}", waited.as_secs(), failure.message);
                return Err(failure);
            }
            if waited >= QUIET && told != failure.message {
                self.context.ui.note(format!("{place}: waiting: {}", failure.message));
                told = failure.message;
            }
            std::thread::sleep(POLL.max(waited / 2).min(MAX_POLL));
        }
    }

    pub fn check_interrupt(&self) -> Result<(), Failure> {
        match self.is_interrupted.load(SeqCst) {
            true => Err(Failure::refused(Code::Unavailable, "it was interrupted")),
            false => Ok(()),
        }
    }
}

const PATIENCE_FOR_LEVEL: Duration = Duration::from_secs(15);
const QUIET: Duration = Duration::from_secs(3);
/// The leader asks a node ten times a second.
const TIME_TO_NAME_VOLUMES: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(500);
/// An attempt may be a login, and some firewalls limit those.
const MAX_POLL: Duration = Duration::from_secs(15);
