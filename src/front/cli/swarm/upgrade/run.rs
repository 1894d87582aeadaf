//! The steps of each node: copy, wait until the swarm can spare it, install, wait until it is back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use super::lock;
use super::plan::{self, Plan, Progress, unready};
use super::target::Target;
use super::view::{Member, Seat, Swarm, activity, tasks_on};
use crate::base::sys::time::monotonic;
use crate::base::types::api::Admin;
use crate::base::types::{Code, NodeId, ObjectId};
use crate::front::cli::swarm::add::binary::Binary;
use crate::front::command::context::CommandContext;
use crate::front::command::escape::clean;
use crate::front::command::exit::{Exit, Failure};
use crate::front::install::{progress, refusal};

pub struct Run<'a> {
    context: &'a mut CommandContext,
    targets: &'a [Target<'a>],
    binary: &'a Binary,
    version: &'a str,
    unlock_key: Option<&'a str>,
    /// For each wait.
    patience: Duration,
    is_interrupted: Arc<AtomicBool>,
}

/// A node just before its installation.
struct Before {
    member: Member,
    tasks: BTreeMap<ObjectId, String>,
}

impl<'a> Run<'a> {
    /// From now on the first SIGINT or SIGTERM ends the run after its present node, and the second at once.
    pub fn new(
        context: &'a mut CommandContext,
        targets: &'a [Target<'a>],
        binary: &'a Binary,
        version: &'a str,
        unlock_key: Option<&'a str>,
    ) -> Self {
        let is_interrupted = Arc::<AtomicBool>::default();
        // Registering fails only for signals that cannot be caught.
        for signal in [SIGINT, SIGTERM] {
            let _ = flag::register_conditional_default(signal, is_interrupted.clone())
                .and_then(|_| flag::register(signal, is_interrupted.clone()));
        }
        let _ = flag::register(SIGHUP, Arc::default());
        let patience = if context.is_limited { context.timeout } else { PATIENCE };
        Self { context, targets, binary, version, unlock_key, patience, is_interrupted }
    }

    /// Notes in `plan` what has become of each node.
    pub fn upgrade(&mut self, plan: &mut Plan) -> Result<(), Failure> {
        lock::hold(self.context)?;
        progress(self.context.out.json, "Ctrl-C stops the upgrade after the node that is being installed");
        let outcome = self.upgrade_each(plan);
        lock::release(self.context);
        outcome.map_err(|failure| {
            let hint = if failure.hint.is_empty() { String::new() } else { format!("{}; then ", failure.hint) };
            failure.with_hint(format!("{hint}repeat this command, which skips the nodes that are done"))
        })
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

    fn upgrade_each(&mut self, plan: &mut Plan) -> Result<(), Failure> {
        while !plan.pending().is_empty() {
            let swarm = self.wait("the swarm", true, Swarm::read)?;
            let index = plan.next(&swarm).expect("a step is pending");
            let step = &mut plan.steps[index];
            let targets = self.targets;
            let target = &targets[step.host.as_ref().expect("a pending step has a machine").0];
            let name = step.member.name.clone();
            self.upgrade_node(target, step.member.id, &mut step.progress).map_err(|failure| {
                failure.while_attempting(|| format!("the upgrade has stopped at {}", clean(&name)))
            })?;
        }
        Ok(())
    }

    fn upgrade_node(&mut self, target: &Target<'_>, id: NodeId, progress: &mut Progress) -> Result<(), Failure> {
        // Repeated, because the shared login may have ended, and a firewall may limit new ones.
        let (binary, place) = (self.binary, target.host.destination);
        let found = self.wait(place, true, |_| target.look())?;
        let copied = self.wait(place, true, |_| match binary.copy_to(&target.host) {
            Err(failure) if failure.exit == Exit::Unavailable => Err(failure),
            copied => Ok(copied),
        })??;
        let before = self.await_clearance(target, id).inspect_err(|_| copied.remove(&target.host))?;
        *progress = Progress::Failed;
        let unlock_key = self.unlock_key.filter(|_| before.member.seat != Seat::Worker);
        if let Err(failure) = target.install(&copied, found.is_daemon_new, unlock_key) {
            self.await_end_of_install(target, failure).inspect_err(|_| copied.remove(&target.host))?;
        }
        self.await_return(target, &before)?;
        *progress = Progress::Upgraded;
        target.host.say(&format!("upgraded; tasks that kept running: {}", before.tasks.len()));
        Ok(())
    }

    fn await_clearance(&mut self, target: &Target<'_>, id: NodeId) -> Result<Before, Failure> {
        let version = self.version;
        self.wait(target.host.destination, true, |context| {
            // Somebody may have removed it, and begun another run.
            lock::hold(context)?;
            let mut swarm = Swarm::read(context)?;
            if let Some(successor) = plan::clearance(&swarm, id, version)? {
                target.host.say(&format!("handing leadership over to {}", successor.name));
                context.admin(&Admin::Transfer { to: Some(successor.id.to_string()) })?;
                swarm = Swarm::read(context)?;
                if plan::clearance(&swarm, id, version)?.is_some() {
                    return Err(activity("it is still the leader".to_owned(), "try `skep raft transfer`"));
                }
            }
            Ok(Before { member: swarm.member(id)?.clone(), tasks: tasks_on(context, id)?.0 })
        })
    }

    /// The connection may be lost, or the daemon slow or locked, while the installation succeeds. The machine says which.
    fn await_end_of_install(&mut self, target: &Target<'_>, failure: Failure) -> Result<(), Failure> {
        if failure.exit != Exit::Unavailable && self.check_interrupt().is_ok() {
            return Err(failure);
        }
        let found = self.wait(target.host.destination, false, |_| match target.look()? {
            found if found.is_installing => Err(unready("the installation has not ended")),
            found => Ok(found),
        })?;
        if found.is_daemon_new { Ok(()) } else { self.check_interrupt().and(Err(failure)) }
    }

    fn await_return(&mut self, target: &Target<'_>, before: &Before) -> Result<(), Failure> {
        let (version, id, place) = (self.version, before.member.id, target.host.destination);
        self.wait(place, false, |context| {
            let swarm = Swarm::read(context)?;
            plan::check_return(&swarm, &before.member, version)?;
            plan::check_machine(&before.member, &target.look()?, swarm.commit)?;
            // The store may still show the former daemon as ready.
            if !before.member.executors.is_empty() && !context.client.silent_nodes(&[id], context.timeout)?.is_empty() {
                return Err(unready("it does not receive its tasks"));
            }
            Ok(())
        })?;
        if before.tasks.is_empty() {
            return Ok(());
        }
        std::thread::sleep(REPORT_DELAY);
        let (running, complete) = self.wait(place, false, |context| tasks_on(context, id))?;
        let mut lost = before.tasks.iter().filter(|(id, _)| !running.contains_key(*id) && !complete.contains(*id));
        let Some((task, name)) = lost.next() else { return Ok(()) };
        let why =
            format!("it runs the new version, but {} of its tasks ended meanwhile, such as {name}", lost.count() + 1);
        Err(refusal(why, format!("see whether the upgrade is the cause, with `skep task inspect {task}`")))
    }

    /// Repeats `attempt` until it succeeds, and says what it waits for if that takes a while.
    fn wait<T>(
        &mut self,
        place: &str,
        may_interrupt: bool,
        mut attempt: impl FnMut(&mut CommandContext) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (began, mut told) = (monotonic(), String::new());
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
                progress(self.context.out.json, &clean(&format!("{place}: waiting: {}", failure.message)));
                told = failure.message;
            }
            std::thread::sleep(POLL.max(waited / 2).min(MAX_POLL));
        }
    }

    fn check_interrupt(&self) -> Result<(), Failure> {
        match self.is_interrupted.load(SeqCst) {
            true => Err(Failure::refused(Code::Unavailable, "it was interrupted")),
            false => Ok(()),
        }
    }
}

const PATIENCE: Duration = Duration::from_secs(300);
const PATIENCE_FOR_LEVEL: Duration = Duration::from_secs(15);
/// A daemon that has its assignments reports a task that it has lost at once. This allows for the way into the store.
const REPORT_DELAY: Duration = Duration::from_secs(2);
const QUIET: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(500);
/// An attempt may be a login, and some firewalls limit those.
const MAX_POLL: Duration = Duration::from_secs(15);
