//! Runs the client's side of a move, an import or a restore.
//!
//! Other threads wait for the nodes, so that the main thread can renew the hold and show progress meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal as _, stderr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::nodes::Peer;
use crate::workload::service::ports;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::size::binary_size;
use skep_base::types::workload::stream::Message;
use skep_base::types::workload::volumes::transfer::{
    CopyDetails, Inspection, Intent, LEASE_MS, Plan, Step, Subject, Summary,
};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Status};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::CommandError;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::progress::Progress;
use skep_deploy::wait::{Goal, Target, WaitOptions, Waiter};
use skep_manager::volumes::holds::under_way;
use skep_manager::volumes::search::stop_command;
use skep_transport::client::{ClientError, of_manager};
use skep_transport::stream::Stream;

/// The state of one command that transfers volumes: its progress line, and its hold (a lease on the claims). Dropping
/// the session aborts a hold that was not committed.
pub struct Session<'a> {
    pub context: &'a mut CommandContext,
    progress: Progress,
    is_quiet: bool,
    /// The earliest time at which the progress may be shown again.
    show_at: Instant,
    hold: Option<ActiveHold>,
}

/// The hold that a session has on the claims of its transfer.
struct ActiveHold {
    id: u64,
    intent: Intent,
    /// The names of the held claims.
    names: BTreeSet<String>,
    /// The generation that the leader has chosen for the new data.
    generation: u64,
    renew_at: Instant,
}

/// The data of one volume on its way to a node.
pub struct Upload {
    pub name: String,
    pub peer: Peer,
    /// The stream on which the node has accepted an `Action::Write`.
    pub stream: Stream,
    /// The expected size of the data, or 0 if it is unknown.
    pub expected_bytes: u64,
}

/// Data that a node has staged and synced.
pub struct StagedData {
    pub name: String,
    pub peer: Peer,
    /// Puts the data in place. It takes the new generation, and returns the path at which the replaced data is kept.
    pub install: Box<dyn FnOnce(u64) -> Result<Option<String>, Status> + Send>,
}

impl From<Upload> for StagedData {
    fn from(Upload { name, peer, stream, .. }: Upload) -> Self {
        let target = peer.clone();
        let install = move |generation: u64| -> Result<Option<String>, Status> {
            stream.send(&Message::Json(generation.to_string())).map_err(of_manager)?;
            target.receive_json(&stream)
        };
        Self { name, peer, install: Box::new(install) }
    }
}

impl<'a> Session<'a> {
    pub fn new(context: &'a mut CommandContext, is_quiet: bool) -> Self {
        let is_quiet = !context.ui.shows_progress(is_quiet);
        let progress = Progress::new(&context.ui, is_quiet);
        Self { context, progress, is_quiet, show_at: monotonic(), hold: None }
    }

    pub fn note(&mut self, text: &str) {
        self.progress.clear();
        self.progress.note(text);
    }

    /// Erases the progress line, for example before a question.
    pub fn clear(&mut self) {
        self.progress.clear();
    }

    pub fn warn(&mut self, text: &str) {
        self.progress.clear();
        self.context.ui.warn(text);
    }

    /// Shows a line of progress, unless one was shown a moment ago. A log gets fewer lines than a terminal.
    pub fn show(&mut self, text: impl FnOnce() -> String) {
        if monotonic() >= self.show_at {
            self.progress.show(&text(), Vec::new);
            self.show_at = monotonic() + if stderr().is_terminal() { POLL } else { LOG_PERIOD };
        }
    }

    /// Returns the leader's plan for a transfer, once none of its claims is held.
    ///
    /// It waits for the hold of a killed command, which expires soon. It fails if a running command renews its hold.
    pub fn plan(&mut self, intent: &Intent) -> Result<Plan, Failure> {
        let mut first_seen = None;
        let deadline = monotonic() + 3 * Duration::from_millis(LEASE_MS);
        loop {
            let plan = self.context.client.plan_transfer(intent, self.context.timeout)?;
            let Some(claim) = plan.claims.iter().find(|claim| claim.hold.is_some()) else { return Ok(plan) };
            if first_seen.is_none() {
                let name = &claim.name;
                self.note(&format!("waiting for the end of an earlier move, import, restore or backup of {name}"));
                first_seen = claim.hold;
            }
            let has_changed = claim.hold != first_seen;
            if has_changed || monotonic() > deadline {
                return Err(under_way(&claim.name).into());
            }
            std::thread::sleep(POLL);
        }
    }

    /// Takes the hold on the plan's claims, and waits until the tasks that mount them have ended.
    pub fn stop_tasks(&mut self, intent: &Intent, plan: &Plan) -> Result<(), Failure> {
        if !plan.services.is_empty() {
            self.note(&format!("stopping {}", listed(&plan.services)));
        }
        let claims: BTreeMap<_, _> =
            plan.claims.iter().map(|claim| (claim.name.clone(), (claim.node, claim.generation))).collect();
        let id = OsEntropy.next_u64();
        let names = claims.keys().cloned().collect();
        let renew_at = monotonic() + RENEWAL;
        self.write(id, Step::Hold { intent: intent.clone(), claims })?;
        self.hold = Some(ActiveHold { id, intent: intent.clone(), names, generation: 0, renew_at });

        loop {
            // Poll with the plan of an import, because the leader does not check placement constraints for an import.
            // The transfer must go on even if the target no longer meets the constraints.
            let mut plans = Vec::new();
            for claim in &plan.claims {
                let import = Intent::import(&claim.name, claim.node, intent.to);
                plans.push(self.context.client.plan_transfer(&import, self.context.timeout)?);
            }
            let mut holds = plans.iter().flat_map(|plan| &plan.claims).filter_map(|claim| claim.hold);
            let own_hold = holds.find(|hold| hold.id == id);
            self.held().generation = own_hold.map_or(0, |hold| hold.generation);

            let tasks: BTreeSet<_> = plans.into_iter().flat_map(|plan| plan.tasks).collect();
            if tasks.is_empty() {
                return Ok(());
            }
            self.show(|| format!("waiting for {} to stop", listed(&tasks)));
            self.renew_if_due()?;
            std::thread::sleep(POLL / 4);
        }
    }

    /// Waits until nothing on the node has the subject mounted for writing, and returns what the node has. A task's
    /// mounts may outlast the task by a moment.
    pub fn await_unused(&mut self, peer: &Peer, subject: &Subject) -> Result<Inspection, Failure> {
        let deadline = monotonic() + UNMOUNT_WAIT;
        loop {
            let peer_for_thread = peer.clone();
            let subject_for_thread = subject.clone();
            let found = self.during(
                || format!("checking that nothing on {} uses {}", peer.hostname, subject.name),
                move || peer_for_thread.inspect(&subject_for_thread, false),
            )?;
            check_writers(peer, &subject.name, &found)?;
            if !stores(&found).any(|copy| copy.is_in_use) {
                return Ok(found);
            }
            if monotonic() > deadline {
                let why = format!("a container on {} still has {} mounted for writing", peer.hostname, subject.name);
                return Err(Failure::refused(Code::FailedPrecondition, why)
                    .with_hint("stop it first; the task of a global service is not stopped for this"));
            }
            std::thread::sleep(POLL);
        }
    }

    /// Sends an archive to a node, and checks that the node has staged the same bytes.
    ///
    /// `feed` runs on another thread. It sends the archive as `Data` messages, adds the number of bytes to its second
    /// argument, and returns the archive's digest.
    pub fn upload(
        &mut self,
        Upload { name, peer, stream, expected_bytes }: &Upload,
        feed: impl FnOnce(&Stream, &AtomicU64) -> Result<Summary, Status> + Send + 'static,
    ) -> Result<(), Failure> {
        let sent = Arc::new(AtomicU64::new(0));
        let (sender, fed) = bounded(1, Gauge::default());
        let counter = sent.clone();
        let sending = stream.clone();
        let receiving = stream.clone();
        let target = peer.clone();
        let send = move || {
            let result = feed(&sending, &counter).and_then(|summary| {
                sending.send(&Message::End).map_err(of_manager)?;
                Ok(summary)
            });
            let has_failed = result.is_err();
            // The queue has room for this one result.
            let _ = sender.try_send(result);
            if has_failed {
                sending.close();
            }
        };
        thread::spawn("volume-data", send).map_err(no_thread)?;

        // Wait for the node's answer while the data is still being sent, because the node may refuse at any time.
        let receive = move || match target.receive_json::<Summary>(&receiving) {
            Ok(staged) => {
                let fed_result = fed.recv().ok_or_else(skep_transport::stream::unexpected)?;
                Ok((fed_result?, staged))
            }
            Err(status) => match fed.try_recv() {
                // The sender has failed first and closed the stream, so its error is the cause.
                Some(Err(cause)) => Err(cause),
                _ => Err(status),
            },
        };
        let progress_text = || format!("{name}: {} to {}", amount(sent.load(Relaxed), *expected_bytes), peer.hostname);
        let (read, staged): (Summary, Summary) = self.during(progress_text, receive)?;
        if read.digest != staged.digest {
            return Err(Failure::damaged(format!("the data of {name} was damaged on its way; nothing was replaced")));
        }
        self.note(&format!("{name}: copied and verified {} on {}", binary_size(sent.load(Relaxed)), peer.hostname));
        let skipped = [
            (staged.skipped_devices, "device files"),
            (read.skipped_attributes + staged.skipped_attributes, "extended attributes"),
        ];
        for (count, what) in skipped.into_iter().filter(|(count, _)| *count > 0) {
            self.warn(&format!("{what} of {name} that were left out: {count}"));
        }
        Ok(())
    }

    /// Puts the staged data in place, binds the claims in `rebound` to the target, and ends the hold. The tasks then
    /// start again. The value in `rebound` says whether the volume exists on the target.
    ///
    /// Returns, for each name, the path at which the target keeps the replaced data.
    pub fn commit(
        &mut self,
        staged: impl IntoIterator<Item = impl Into<StagedData>>,
        rebound: BTreeMap<String, bool>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let ActiveHold { id, names, generation, intent, .. } = self.held();
        let id = *id;
        let names = names.clone();
        let generation = *generation;
        let to = intent.to;
        let replaced = names.iter().filter(|name| rebound.contains_key(*name)).cloned().collect();
        self.write(id, Step::Renew { names: names.clone() })?;
        self.write(id, Step::Install { names: replaced, to })?;
        let mut kept = BTreeMap::new();
        for data in staged {
            let StagedData { name, peer, install } = data.into();
            let progress_text = || format!("{name}: putting it in place on {}", peer.hostname);
            if let Some(path) = self.during(progress_text, move || install(generation))? {
                self.note_kept(&name, &peer, &path);
                kept.insert(name, path);
            }
        }
        self.write(id, Step::Commit { names, to, rebound }).map_err(|error| {
            Failure::from(error).with_hint("`skep volume ls` shows which node has the volume; run the command again")
        })?;
        self.hold = None;
        Ok(kept)
    }

    /// Returns the generation that the new data gets. Call it only after [`Self::stop_tasks`].
    pub fn generation(&mut self) -> u64 {
        self.held().generation
    }

    /// Returns the services to wait for after the plan's volumes have arrived on `target`. If the services also need
    /// volumes on another node, it prints a warning and returns an empty set.
    pub fn able_to_run(&mut self, name: &str, plan: &Plan, target: &Peer) -> BTreeSet<String> {
        let has_moved = plan.claims.iter().any(|claim| claim.node != target.id);
        let tied = self.context.client.plan_transfer(&Intent::restore(name, target.id, true), self.context.timeout);
        let is_all_on_target = tied.is_ok_and(|tied| tied.claims.iter().all(|claim| claim.node == target.id));
        if has_moved && !is_all_on_target {
            let hostname = &target.hostname;
            self.warn(&format!(
                "its services cannot run on {hostname} yet; `skep service why` says what else they need"
            ));
            return BTreeSet::new();
        }
        plan.users.clone()
    }

    /// Tells the user at which path a node keeps its replaced copy.
    pub fn note_kept(&mut self, name: &str, peer: &Peer, path: &str) {
        let hostname = &peer.hostname;
        self.note(&format!(
            "{hostname} keeps its former copy in {path}; `skep volume rm --replaced {name}` deletes all such copies"
        ));
    }

    /// Tells the user which ports these services now publish in host mode on `peer`. Such a port moves with the data,
    /// so its clients may need another address.
    pub fn note_host_ports(&mut self, services: &BTreeSet<String>, peer: &Peer) {
        for name in services {
            let Ok(summary) = self.context.client.service(name, true, self.context.timeout) else { continue };
            if let Some(ports) = ports::in_host_mode(&summary.service.spec, || format!("node {}", peer.hostname)) {
                self.note(&format!("{name}: publishes {ports}"));
            }
        }
    }

    /// Waits until these services run again.
    pub fn await_services(&mut self, services: &BTreeSet<String>) -> Result<(), Failure> {
        self.progress.clear();
        let target = |service: &String| Target { service: service.clone(), goal: Goal::Tasks, written: None };
        let waiter = Waiter::new(self.context, WaitOptions { is_quiet: self.is_quiet, fails_fast: false });
        let failure = match waiter.wait(self.context, &services.iter().map(target).collect::<Vec<_>>()) {
            Ok(_) => return Ok(()),
            Err(CommandError::Failure(failure)) => failure,
            Err(CommandError::ServiceFailed(failed)) => Failure::refused(Code::FailedPrecondition, failed.reason)
                .with_hint(format!("`skep service why {}` says more", failed.service)),
        };
        Err(failure.while_attempting(|| "the data is in place, but a service does not run again".to_owned()))
    }

    /// Sends one step of a transfer to the leader. `hold` is the id of the transfer's hold.
    pub fn write(&mut self, hold: u64, step: Step) -> Result<(), ClientError> {
        self.context.client.write_workload(WorkloadWrite::Transfer { hold, step }, None, self.context.timeout).map(drop)
    }

    /// Runs `work` on another thread, and meanwhile renews the hold and shows `progress_text`. If the hold is
    /// lost, it fails and leaves the thread behind.
    pub fn during<T: Send + 'static>(
        &mut self,
        progress_text: impl Fn() -> String,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, result) = bounded(1, Gauge::default());
        thread::spawn("volume", move || drop(sender.try_send(work()))).map_err(no_thread)?;
        loop {
            self.renew_if_due()?;
            if let Received::Item(result) = result.recv_until(monotonic() + POLL) {
                return Ok(result?);
            }
            self.show(&progress_text);
        }
    }

    /// Renews the hold when that is due. It fails only if the leader says that the hold has ended. Other errors are
    /// ignored, because a hold cannot expire while the swarm has no leader.
    fn renew_if_due(&mut self) -> Result<(), Failure> {
        let Some(held) = &mut self.hold else { return Ok(()) };
        if monotonic() < held.renew_at {
            return Ok(());
        }
        held.renew_at = monotonic() + RENEWAL;
        let id = held.id;
        let names = held.names.clone();
        match self.write(id, Step::Renew { names }) {
            Err(ClientError::Refused(status)) if status.code == Code::Aborted => Err(status.into()),
            _ => Ok(()),
        }
    }

    fn held(&mut self) -> &mut ActiveHold {
        self.hold.as_mut().expect("the tasks are stopped first")
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.progress.clear();
        if let Some(ActiveHold { id, names, .. }) = self.hold.take() {
            // If this write fails, the leader ends the hold when its lease expires.
            let _ = self.write(id, Step::Abort { names });
        }
    }
}

/// Fails if a container that is not a task can write to the volume.
pub fn check_writers(peer: &Peer, name: &str, found: &Inspection) -> Result<(), Failure> {
    let Some(writer) = stores(found).flat_map(|copy| &copy.writers).next() else { return Ok(()) };
    let why = format!("the container {} on {} writes to {name}", writer.container, peer.hostname);
    Err(Failure::refused(Code::FailedPrecondition, why).with_hint(format!("run `{}` there", stop_command(writer))))
}

/// Formats the progress of a transfer, such as `3MiB of about 10MiB`. The size on disk is only an estimate of the
/// archive's size, so the total is left out once it is exceeded.
pub fn amount(bytes: u64, expected_bytes: u64) -> String {
    if bytes <= expected_bytes {
        format!("{} of about {}", binary_size(bytes), binary_size(expected_bytes))
    } else {
        binary_size(bytes)
    }
}

/// Joins names with commas.
pub fn listed<'n>(names: impl IntoIterator<Item = &'n String>) -> String {
    names.into_iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Returns the copies in both of a node's stores.
fn stores(found: &Inspection) -> impl Iterator<Item = &CopyDetails> {
    found.mounted.iter().chain(&found.other_store)
}

fn no_thread(error: std::io::Error) -> Failure {
    Failure::internal(format!("cannot start a thread: {error}"))
}

const POLL: Duration = Duration::from_millis(200);
/// The time between two lines of progress if standard error is not a terminal.
const LOG_PERIOD: Duration = Duration::from_secs(5);
/// The time between two renewals of the hold. Several renewals may fail before the lease expires.
const RENEWAL: Duration = Duration::from_millis(LEASE_MS / 5);
/// How long the mounts of a stopped task may take to disappear.
const UNMOUNT_WAIT: Duration = Duration::from_secs(5);
