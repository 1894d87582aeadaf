//! The processes that wait for what may block: a name service, a home directory, the lock of a volume, or the firewall.
//!
//! Each has a thread to itself while it waits, and the budget of descriptors bounds them. A thread that is done takes the next
//! task of a burst. A pending task has no record yet. Like a request that was not read, it is forgotten with the daemon's
//! connection, and the daemon repeats the start if it is still due.
//!
//! The swarm may run the task elsewhere meanwhile, so a process that has waited long needs a permit (`executor::permits`).

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::event::{EventfdFlags, eventfd};

use super::spec::ProcessSpec;
use super::volume_owner::DefaultUsers;
use super::volumes::{self, Source};
use crate::executor::permits::uptime;
use crate::executor::status::Status;
use crate::linux::budget::{self, Claim};
use crate::linux::user::{Accounts, Credentials};
use skep_base::sys::error::Context as _;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::object::{PortConfig, TaskState};
use skep_base::types::workload::details::TaskCause;

/// A process that can be started without waiting.
#[derive(Debug)]
pub struct Ready {
    /// With numbers as the owners of its files.
    pub spec: ProcessSpec,
    pub credentials: Credentials,
    /// `None` if the directory does not exist.
    pub home: Option<PathBuf>,
    pub volumes: Vec<Source>,
    /// The ports that were drawn for it in advance, so that the firewall has them before it starts.
    pub reserved_ports: Vec<PortConfig>,
}

/// Whether the firewall lets a process start.
#[derive(Debug, Default)]
pub enum Clearance {
    #[default]
    Granted,
    /// The process has waited since this time for its ports to be filtered.
    Awaited(Instant),
    Refused(String),
}

/// The error says why the task is rejected.
pub type Outcome = io::Result<(Ready, Claim)>;

#[derive(Debug)]
pub struct Pending {
    /// A thread's reference is weak, so it learns that its task was forgotten.
    tasks: BTreeMap<ObjectId, Arc<Mutex<Progress>>>,
    wake: Arc<OwnedFd>,
    /// Hands work to the newest thread. It has no capacity, so no task queues behind one that waits.
    latest: Option<Sender<Work>>,
}

type Work = Box<dyn FnOnce() + Send>;

#[derive(Debug, Default)]
struct Progress {
    /// What the thread waits for and since when, until that is reported.
    wait: Option<(String, Instant)>,
    outcome: Option<Outcome>,
    clearance: Clearance,
    /// The [`uptime`] from which it needs a new permit. `None` if its daemon grants none.
    permit_end: Option<Instant>,
    /// When it may ask for one again.
    ask_at: Instant,
}

impl Progress {
    fn lacks_permit(&self) -> bool {
        matches!(self.outcome, Some(Ok(_))) && self.permit_end.is_some_and(|end| uptime() >= end)
    }

    fn is_due(&self) -> bool {
        self.outcome.is_some() && !self.lacks_permit() && !matches!(self.clearance, Clearance::Awaited(_))
    }

    fn take_outcome(&mut self) -> Option<Outcome> {
        let outcome = self.outcome.take()?;
        Some(if let Clearance::Refused(why) = &self.clearance { Err(io::Error::other(why.clone())) } else { outcome })
    }
}

impl Pending {
    /// Each outcome is an event of `token`.
    pub fn new(registry: &Registry, token: Token) -> io::Result<Self> {
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        registry.register(&mut SourceFd(&wake.as_raw_fd()), token, Interest::READABLE)?;
        Ok(Self { tasks: BTreeMap::new(), wake: Arc::new(wake), latest: None })
    }

    /// The task must not be pending already.
    pub fn begin(&mut self, spec: ProcessSpec, claim: Option<Claim>, clearance: Clearance, gets_permits: bool) {
        let progress = Arc::clone(self.tasks.entry(spec.id).or_default());
        lock(&progress).clearance = clearance;
        lock(&progress).permit_end = gets_permits.then(|| uptime() + FIRST_PERMIT);
        let shared = Arc::downgrade(&progress);
        let wake = self.wake.clone();
        let run = move |claim: Claim| {
            let announce = |what: String| {
                let progress = shared.upgrade().context("the task is no longer wanted")?;
                lock(&progress).wait = Some((what, monotonic()));
                Ok(())
            };
            let outcome = resolve(spec, announce).map(|ready| (ready, claim));
            if let Some(progress) = shared.upgrade() {
                let mut progress = lock(&progress);
                progress.wait = None;
                progress.outcome = Some(outcome);
                // If it fails, the next tick finds the outcome.
                let _ = rustix::io::write(&*wake, &1_u64.to_ne_bytes());
            }
        };
        let begun = match claim {
            Some(claim) => {
                let work: Work = Box::new(move || run(claim));
                hand_over(&mut self.latest, work).context("cannot start a thread")
            }
            None => Err(budget::exhausted()),
        };
        if let Err(error) = begun {
            lock(&progress).outcome = Some(Err(error));
        }
    }

    pub fn contains(&self, id: ObjectId) -> bool {
        self.tasks.contains_key(&id)
    }

    /// Asks `decide` about each process that waits for the firewall. It gets the length of the wait.
    pub fn clear_with(&self, now: Instant, decide: impl Fn(Duration) -> Option<Result<(), String>>) {
        for progress in self.tasks.values() {
            let mut progress = lock(progress);
            if let Clearance::Awaited(since) = progress.clearance
                && let Some(result) = decide(now.since(since))
            {
                progress.clearance = result.map_or_else(Clearance::Refused, |()| Clearance::Granted);
            }
        }
    }

    pub fn permit(&self, id: ObjectId, end: Instant) {
        if let Some(progress) = self.tasks.get(&id) {
            lock(progress).permit_end = Some(end);
        }
    }

    /// The tasks for which to ask for a permit now.
    pub fn take_prepared(&self, now: Instant) -> Vec<ObjectId> {
        let mut prepared = Vec::new();
        for (id, progress) in &self.tasks {
            let mut progress = lock(progress);
            if progress.lacks_permit() && now >= progress.ask_at {
                progress.ask_at = now + ASK_PAUSE;
                prepared.push(*id);
            }
        }
        prepared
    }

    pub fn forget(&mut self, id: ObjectId) {
        self.tasks.remove(&id);
    }

    pub fn forget_all(&mut self) -> Vec<ObjectId> {
        std::mem::take(&mut self.tasks).into_keys().collect()
    }

    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub fn has_outcome(&self) -> bool {
        self.tasks.values().any(|progress| lock(progress).is_due())
    }

    pub fn take_outcome(&mut self) -> Option<(ObjectId, Outcome)> {
        let mut due = self.tasks.iter().filter(|(_, progress)| lock(progress).is_due());
        let (id, outcome) = due.find_map(|(id, progress)| Some((*id, lock(progress).take_outcome()?)))?;
        self.forget(id);
        Some((id, outcome))
    }

    /// A status for each wait that has lasted.
    pub fn take_waits(&self, now: Instant) -> impl Iterator<Item = (ObjectId, Status)> {
        self.tasks.iter().filter_map(move |(id, progress)| {
            let (what, _) = lock(progress).wait.take_if(|(_, since)| now.since(*since) >= QUIET_WAIT)?;
            let message = format!("waiting for {what}");
            Some((*id, Status::new(TaskState::Preparing, &message, TaskCause::Waiting)))
        })
    }
}

/// Gives `work` to the newest thread if that is free in time, and else to a new thread.
///
/// Without the wait a burst has dozens of threads. The C library keeps their stacks, and every later fork copies those.
fn hand_over(latest: &mut Option<Sender<Work>>, mut work: Work) -> io::Result<()> {
    if let Some(sender) = latest {
        match sender.send_timeout(work, THREAD_PATIENCE) {
            Ok(()) => return Ok(()),
            Err(error) => work = error.into_inner(),
        }
    }
    let (sender, receiver) = bounded::<Work>(0);
    thread::spawn("pending", move || {
        work();
        while let Ok(next) = receiver.recv_timeout(THREAD_LINGER) {
            next();
        }
    })?;
    *latest = Some(sender);
    Ok(())
}

/// `announce` names each wait before it begins, and fails if the task is forgotten.
fn resolve(mut spec: ProcessSpec, announce: impl Fn(String) -> io::Result<()>) -> io::Result<Ready> {
    announce("the node's name service".to_owned())?;
    let accounts = Accounts::load().with_user(&spec.user);
    for name in &spec.existing_volumes {
        volumes::check_not_emptied(name)?;
    }
    let (credentials, volumes) = if spec.user.is_empty() && rustix::process::geteuid().is_root() {
        as_default_user(&mut spec, &accounts, &announce)?
    } else {
        let credentials = accounts.credentials(&spec.user, &spec.groups)?;
        let volumes = prepare_volumes(&spec, &credentials, None, &announce)?;
        (credentials, volumes)
    };
    announce("the node's name service".to_owned())?;
    for target in spec.secrets.iter_mut().chain(&mut spec.configs).map(|file| &mut file.target) {
        // Clients send 0 when the user gave no owner.
        let uid = if matches!(target.uid.as_str(), "" | "0") { Ok(credentials.uid) } else { accounts.uid(&target.uid) };
        let gid = if matches!(target.gid.as_str(), "" | "0") { Ok(credentials.gid) } else { accounts.gid(&target.gid) };
        let failed = format!("cannot write {:?}", target.name);
        let uid = uid.context(&failed)?;
        let gid = gid.context(&failed)?;
        target.uid = uid.to_string();
        target.gid = gid.to_string();
    }
    announce("the home directory of its user".to_owned())?;
    let home = accounts.home(credentials.uid).filter(|home| home.is_dir());
    Ok(Ready { spec, credentials, home, volumes, reserved_ports: Vec::new() })
}

/// Chooses the user of a process that names none, and prepares its volumes.
fn as_default_user(
    spec: &mut ProcessSpec,
    accounts: &Accounts,
    announce: &impl Fn(String) -> io::Result<()>,
) -> io::Result<(Credentials, Vec<Source>)> {
    let users = DefaultUsers::new(accounts, spec.given_uid);
    let mut volume = users.find_volume(&spec.volumes);
    loop {
        let credentials = users.credentials(accounts, volume.as_ref(), &spec.groups)?;
        let sources = prepare_volumes(spec, &credentials, Some(users), announce)?;
        if let Some(volume) = volume {
            let name = accounts.name(volume.uid).map_or_else(|| volume.uid.to_string(), str::to_owned);
            spec.warnings.push(format!("it runs as user {name}, who owns volume {}", volume.name));
            return Ok((credentials, sources));
        }
        // A process of another user may have created one of the volumes meanwhile.
        volume = users.find_volume(&spec.volumes);
        if volume.is_none() {
            return Ok((credentials, sources));
        }
    }
}

fn prepare_volumes(
    spec: &ProcessSpec,
    owner: &Credentials,
    default_users: Option<DefaultUsers>,
    announce: &impl Fn(String) -> io::Result<()>,
) -> io::Result<Vec<Source>> {
    let mut sources = Vec::new();
    for mount in &spec.volumes {
        let go_on = || announce(format!("volume {}, which another task may be preparing", mount.source));
        let source = go_on().and_then(|()| volumes::prepare(mount, owner, default_users, go_on));
        sources.push(source.context(format!("mount {}", mount.target))?);
    }
    Ok(sources)
}

/// A shorter wait of a starting task is not worth a write to the swarm's log.
pub const QUIET_WAIT: Duration = Duration::from_secs(1);
/// The request to start was made under a lease, and counts as a permit for this long.
const FIRST_PERMIT: Duration = Duration::from_secs(1);
/// About as long as a start takes the loop.
const THREAD_PATIENCE: Duration = Duration::from_millis(2);
/// A thread ends after this long without work. It is longer than a turn of the loop in a burst.
const THREAD_LINGER: Duration = Duration::from_millis(100);
const ASK_PAUSE: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_blocks_holds_up_no_later_work() {
        let mut latest = None;
        let (release, blocked) = bounded::<()>(0);
        let (done, finished) = bounded::<u32>(20);
        for number in 0..20 {
            let blocked = blocked.clone();
            let done = done.clone();
            let work = move || {
                if number % 5 == 0 {
                    blocked.recv().unwrap_err();
                }
                done.send(number).unwrap();
            };
            hand_over(&mut latest, Box::new(work)).unwrap();
        }

        let next = |_| finished.recv_timeout(Duration::from_secs(30)).unwrap();
        assert!((0..16).map(next).all(|number| number % 5 != 0));
        drop(release);
        assert!((0..4).map(next).all(|number| number % 5 == 0));
    }
}
