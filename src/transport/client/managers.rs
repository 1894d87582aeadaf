//! The managers of a context, and the choice of the one that a connection goes to.
//!
//! A new connection goes to the manager that answered last. If that one fails, or is silent for a head start, the next
//! is tried beside it, and the first to answer wins (as in RFC 8305). A machine that is off therefore costs one head
//! start, once: all connections of a command share the order.
//!
//! Invariant: each manager that is used belongs to the context's swarm, and to the history of the first one that
//! answered. Write ids and revisions mean nothing in another.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::{Client, ClientError, Connection, SshTarget, Target, TlsTarget};
use crate::stream::Stream;
use skep_base::pki;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::mutex::lock;
use skep_base::sys::order::Order as _;
use skep_base::sys::queue::{Received, Receiver, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Hello, QueryKind};
use skep_base::types::names::name_list;
use skep_base::types::user::{User, UserRole};
use skep_base::types::{ClusterId, Code, Kind, Lineage, Status};

/// How one manager is reached.
#[derive(Clone, Debug)]
pub enum ManagerAddress {
    Ssh(SshTarget),
    Tls(Box<TlsTarget>),
}

#[derive(Debug)]
pub(super) struct Managers {
    swarm: ClusterId,
    lineage: OnceLock<Lineage>,
    targets: Vec<Target>,
    ranking: Mutex<Ranking>,
    /// The streams that are being opened in advance. Each comes with the time at which it was ready.
    spare_streams: Mutex<Vec<Receiver<(Instant, Stream)>>>,
    /// Called before each request that changes something.
    pub before_change: fn(),
}

#[derive(Debug)]
struct Ranking {
    /// Indexes of targets, in the order in which they are tried.
    order: Vec<usize>,
    /// For each target that has said that it cannot serve: until when it is the last resort.
    avoided_until: Vec<Instant>,
    /// How long the last connection took, or more after a manager was given up as silent.
    latency: Duration,
    /// How long one manager gets for a request. One that was just cut off waits for a leader for many seconds.
    turn: Duration,
}

impl Client {
    /// Connects to one of the managers of `swarm`, and goes on to another whenever that one fails. `ssh` may ask a
    /// person only if there is one manager. With `needs_stream`, a stream over TLS is opened meanwhile.
    #[doc(hidden)]
    pub fn any(
        swarm: ClusterId,
        addresses: Vec<ManagerAddress>,
        before_change: fn(),
        needs_stream: bool,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let target = |address| match address {
            ManagerAddress::Ssh(target) => Target::Ssh(target.with_connect_timeout()),
            ManagerAddress::Tls(target) => Target::Tls(target),
        };
        let managers = Arc::new(Managers::new(swarm, addresses.into_iter().map(target).collect(), before_change));
        if needs_stream && !managers.uses_ssh() {
            managers.open_spare_stream(monotonic() + timeout);
        }
        let [Target::Ssh(only)] = managers.targets.as_slice() else {
            return Self::connect(Target::Any(managers), timeout);
        };
        let client = Self::ssh(only.clone(), timeout)?;
        managers.check(0, &client.hello)?;
        managers.lineage.get_or_init(|| client.hello.lineage);
        Ok(Self { target: Target::Any(managers), ..client })
    }

    /// Begins to open streams that are needed in a moment, so that their handshakes overlap other requests.
    ///
    /// It does nothing for a near manager, or over ssh, where each stream may count as a login.
    #[doc(hidden)]
    pub fn open_streams_ahead(&self, count: usize, timeout: Duration) {
        let round_trip = self.connection.as_ref().and_then(|connection| connection.fastest_exchange);
        if let Target::Any(managers) = &self.target
            && !managers.uses_ssh()
            && round_trip.is_some_and(|round_trip| round_trip >= DISTANT)
        {
            for _ in 0..count.min(MAX_SPARE_STREAMS) {
                managers.open_spare_stream(monotonic() + timeout);
            }
        }
    }

    /// Whether the manager that answers is one of several, and so says nothing about where the caller is.
    #[doc(hidden)]
    pub fn has_several_managers(&self) -> bool {
        self.target.several().is_some()
    }

    /// The place of the connected manager among the addresses that [`Self::any`] was given.
    #[doc(hidden)]
    pub fn manager_in_use(&self) -> Option<usize> {
        self.connection.as_ref().map(|connection| connection.manager)
    }

    /// The name or address by which this machine reaches the connected manager. It is `None` for a local socket, and
    /// behind a jump host.
    #[doc(hidden)]
    pub fn manager_host(&self) -> Option<String> {
        let target = match &self.target {
            Target::Any(managers) => managers.targets.get(self.manager_in_use()?)?,
            only => only,
        };
        match target {
            Target::Ssh(target) => target.direct_host(),
            Target::Tls(target) => Some(target.addr.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned()),
            Target::Local(_) | Target::ActingFor(..) | Target::Any(_) => None,
        }
    }

    /// The record of the viewer or deployer with whose key the client connects. Such a user is shown no other record, and an
    /// admin is also shown its own.
    #[doc(hidden)]
    pub fn restricted_user(&mut self, timeout: Duration) -> Result<Option<User>, ClientError> {
        self.read_restricted_user(false, timeout)
    }

    /// As [`Self::restricted_user`]. With `stale` it needs no leader.
    #[doc(hidden)]
    pub fn read_restricted_user(&mut self, stale: bool, timeout: Duration) -> Result<Option<User>, ClientError> {
        if !matches!(&self.target, Target::Any(managers) if matches!(managers.targets.first(), Some(Target::Tls(_)))) {
            return Ok(None);
        }
        let mut users = self.records::<User>("", stale, timeout)?;
        Ok(users.pop().map(|it| it.value).filter(|user| users.is_empty() && user.role != UserRole::Admin))
    }

    /// Prepares the next attempt after a request has failed. If another manager may do better, it drops the
    /// connection, and returns the error as one that is worth a retry.
    pub(super) fn fail_over(&mut self, error: ClientError) -> ClientError {
        let (Some(managers), Some(connection)) = (self.target.several(), &self.connection) else { return error };
        let error = match error {
            ClientError::Refused(status) if status.hopeless && !status.is_forgotten_write() => {
                if !managers.avoid(connection.manager) {
                    return ClientError::Refused(status);
                }
                ClientError::Refused(Status { hopeless: false, ..status })
            }
            ClientError::Refused(ref status) if status.code != Code::Unavailable => return error,
            error => error,
        };
        managers.demote(connection.manager, connection.has_fallen_silent());
        self.connection = None;
        error
    }

    /// As [`Self::fail_over`], after a request has used up the manager's turn and the caller has time left.
    pub(super) fn end_turn(&mut self, error: ClientError) -> ClientError {
        if let (Some(managers), Some(connection)) = (self.target.several(), &self.connection) {
            managers.avoid(connection.manager);
            // If it is the request that is slow, a later turn is long enough.
            let mut ranking = lock(&managers.ranking);
            ranking.turn = Backoff::new(FIRST_TURN, LONGEST_TURN).after(ranking.turn);
        }
        self.fail_over(match error {
            ClientError::Refused(status) if status.code == Code::Unknown => ClientError::Lost(status),
            ClientError::Refused(status) if status.code == Code::DeadlineExceeded => {
                ClientError::Refused(Status { code: Code::Unavailable, ..status })
            }
            other => other,
        })
    }
}

impl Target {
    pub(super) fn several(&self) -> Option<&Managers> {
        if let Self::Any(managers) = self { Some(&**managers).filter(|it| it.targets.len() > 1) } else { None }
    }

    /// How long a manager may take to answer a ping, if there is another to go on to.
    pub(super) fn patience(&self) -> Option<Duration> {
        self.several().map(|managers| lock(&managers.ranking).latency.max(SHORTEST_PATIENCE))
    }

    /// When a request that is sent now goes on to another manager, if there is one.
    pub(super) fn turn_ends(&self) -> Option<Instant> {
        self.several().map(|managers| monotonic() + lock(&managers.ranking).turn)
    }

    pub(super) fn announce_change(&self) {
        if let Self::Any(managers) = self {
            (managers.before_change)();
        }
    }
}

impl Managers {
    pub fn new(swarm: ClusterId, targets: Vec<Target>, before_change: fn()) -> Self {
        let order = (0..targets.len()).collect();
        let avoided_until = vec![Instant::default(); targets.len()];
        let ranking = Mutex::new(Ranking { order, avoided_until, latency: Duration::ZERO, turn: FIRST_TURN });
        Self { swarm, lineage: OnceLock::new(), targets, ranking, spare_streams: Mutex::default(), before_change }
    }

    pub fn connect(self: &Arc<Self>, deadline: Instant) -> Result<(Connection, Hello), ClientError> {
        let (connection, hello) = self.first_to_answer(deadline, Self::connect_to)?;
        self.lineage.get_or_init(|| hello.lineage);
        Ok((connection, hello))
    }

    /// A stream on which nothing has been requested yet. One that breaks later is not opened again.
    pub fn stream(self: &Arc<Self>, deadline: Instant) -> Result<Stream, ClientError> {
        let spare = lock(&self.spare_streams).pop();
        if let Some(Received::Item((opened, stream))) = spare.map(|spare| spare.recv_until(deadline))
            && monotonic() < opened + SPARE_LIFE
        {
            return Ok(stream);
        }
        self.first_to_answer(deadline, Self::stream_to)
    }

    /// Begins to open a stream that a later call of [`Self::stream`] takes.
    fn open_spare_stream(self: &Arc<Self>, deadline: Instant) {
        let (sender, receiver) = bounded(1, Gauge::default());
        let managers = self.clone();
        let open = move || {
            if let Ok(stream) = managers.first_to_answer(deadline, Self::stream_to) {
                let _ = sender.try_send((monotonic(), stream));
            }
        };
        if thread::spawn("connect", open).is_ok() {
            lock(&self.spare_streams).push(receiver);
        }
    }

    pub fn uses_ssh(&self) -> bool {
        self.targets.iter().any(Target::uses_ssh)
    }

    fn connect_to(&self, index: usize, deadline: Instant) -> Result<(Connection, Hello), ClientError> {
        let (mut connection, hello) = self.targets[index].connect(deadline)?;
        self.check(index, &hello)?;
        connection.manager = index;
        Ok((connection, hello))
    }

    fn stream_to(&self, index: usize, deadline: Instant) -> Result<Stream, ClientError> {
        let is_in_use = lock(&self.ranking).order[0] == index;
        let Target::Tls(target) = &self.targets[index] else {
            let (connection, hello) = self.connect_to(index, deadline)?;
            return connection.request_stream(&hello, false, deadline);
        };
        // A stream over TLS has no hello, which alone tells the manager's history.
        if !is_in_use {
            self.connect_to(index, deadline)?;
        }
        let stream = Connection::tls_stream(target, deadline)?;
        match pki::classify(Some(&stream.peer_certificates()), wall_ms()) {
            pki::Class::Valid(identity) if identity.cluster_id == self.swarm => Ok(stream),
            _ => Err(self.unfit(index, Code::FailedPrecondition, "belongs to another swarm")),
        }
    }

    fn check(&self, index: usize, hello: &Hello) -> Result<(), ClientError> {
        let (code, why) = if hello.raft_id.is_none() {
            (Code::Unavailable, "is not a running manager: it is locked, joining or a worker".to_owned())
        } else if hello.cluster_id != self.swarm {
            (Code::FailedPrecondition, format!("belongs to swarm {}, not to {}", hello.cluster_id, self.swarm))
        } else if self.lineage.get().is_some_and(|lineage| *lineage != hello.lineage) {
            (Code::Unavailable, "has another history of the swarm, after a recovery or a restore".to_owned())
        } else {
            return Ok(());
        };
        Err(self.unfit(index, code, &why))
    }

    fn unfit(&self, index: usize, code: Code, why: &str) -> ClientError {
        let status = Status::new(code, format!("{} {why}", self.name(index)));
        ClientError::Unreachable(status.with_hint(CHECK_ADDRESSES))
    }

    fn name(&self, index: usize) -> &str {
        match &self.targets[index] {
            Target::Tls(target) => &target.addr,
            Target::Ssh(target) => &target.destination,
            _ => "the manager",
        }
    }

    /// Runs `attempt` for one manager after the other, each on a thread of its own, and returns the first success. A
    /// thread that loses ends by itself at the deadline.
    fn first_to_answer<T: Send + 'static>(
        self: &Arc<Self>,
        mut deadline: Instant,
        attempt: fn(&Self, usize, Instant) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        if self.targets.len() == 1 {
            return attempt(self, 0, deadline);
        }
        let (sender, results) = bounded(self.targets.len(), Gauge::default());
        let mut waiting = lock(&self.ranking).schedule(monotonic()).into_iter().peekable();
        let mut errors = Vec::new();
        while errors.len() < self.targets.len() && monotonic() < deadline {
            if let Some((index, _)) = waiting.next() {
                let managers = self.clone();
                let sender = sender.clone();
                let began = monotonic();
                // The queue has a place for each manager.
                let run = move || drop(sender.try_send((index, began, attempt(&managers, index, deadline))));
                thread::spawn("connect", run).map_err(|error| {
                    ClientError::Unreachable(Status::new(Code::Internal, format!("cannot start a thread: {error}")))
                })?;
            }
            let until = waiting.peek().map_or(deadline, |(_, head_start)| deadline.min(monotonic() + *head_start));
            match results.recv_until(until) {
                Received::Item((index, began, Ok(value))) => {
                    lock(&self.ranking).promote(index, monotonic().since(began));
                    return Ok(value);
                }
                Received::Item((index, _, Err(error))) => {
                    // The others will agree, unless this manager lags. One that is off need not be waited for.
                    if is_denial(&error) {
                        deadline = deadline.min(monotonic() + SECOND_OPINION);
                    }
                    errors.push((index, error));
                }
                Received::TimedOut | Received::Closed => {}
            }
        }
        Err(self.all_failed(&errors))
    }

    fn all_failed(&self, errors: &[(usize, ClientError)]) -> ClientError {
        if let Some((_, denial)) = errors.iter().find(|(_, error)| is_denial(error)) {
            return denial.clone();
        }
        let status_of = |index| errors.iter().find(|(other, _)| *other == index).map(|(_, error)| error.status());
        let reason = |index| match status_of(index) {
            Some(status) if status.message.contains(self.name(index)) => status.message.clone(),
            Some(status) => format!("{}: {}", self.name(index), status.message),
            None => format!("{} did not answer in time", self.name(index)),
        };
        // The words of a manager that has answered say more than the system's errors for those that have not.
        let has_answer = errors.iter().any(|(_, error)| matches!(error, ClientError::Refused(_)));
        let is_silent = |index: &usize| match errors.iter().find(|(other, _)| other == index) {
            Some((_, ClientError::Unreachable(status))) => {
                status.code == Code::Unavailable && status.hint != CHECK_ADDRESSES
            }
            Some(_) => false,
            None => true,
        };
        let (silent, others): (Vec<_>, Vec<_>) = (0..self.targets.len()).partition(|it| has_answer && is_silent(it));
        let mut reasons: Vec<_> = others.into_iter().map(reason).collect();
        if !silent.is_empty() {
            reasons.push(format!("no answer from {}", name_list(silent.into_iter().map(|index| self.name(index)))));
        }
        let is_lasting = |index| {
            status_of(index).is_some_and(|it| matches!(it.code, Code::Unauthenticated | Code::FailedPrecondition))
        };
        let code = if (0..self.targets.len()).all(is_lasting) { errors[0].1.status().code } else { Code::Unavailable };
        let hint = errors.first().map(|(_, error)| error.status().hint.as_str()).filter(|hint| !hint.is_empty());
        let hint = match hint {
            // A context that was not used while all managers were replaced has learnt none of the new ones.
            Some(hint) if code == Code::Unavailable && hint != CHECK_ADDRESSES => {
                format!("{hint}; if the swarm has other managers now, {CHECK_ADDRESSES}")
            }
            Some(hint) => hint.to_owned(),
            None => CHECK_ADDRESSES.to_owned(),
        };
        let status = Status::new(code, format!("no manager of the context can be used: {}", reasons.join("; ")));
        ClientError::Unreachable(status.with_hint(hint))
    }

    fn demote(&self, index: usize, was_silent: bool) {
        let mut ranking = lock(&self.ranking);
        ranking.order.order_by_key(|other| *other == index);
        // If it is the network that is slow, the next manager must not be given up as soon.
        if was_silent {
            ranking.latency = Backoff::new(2 * SHORTEST_PATIENCE, LONGEST_PATIENCE).after(ranking.latency);
        }
    }

    /// Returns false if the manager is avoided already: the client has come back to it for want of a better one.
    fn avoid(&self, index: usize) -> bool {
        let now = monotonic();
        let mut ranking = lock(&self.ranking);
        std::mem::replace(&mut ranking.avoided_until[index], now + AVOIDED_FOR) <= now
    }
}

impl Ranking {
    /// The targets in order, each with the head start that the one before it gets.
    fn schedule(&self, now: Instant) -> Vec<(usize, Duration)> {
        let usual = (self.latency + self.latency / 2).clamp(HEAD_START, LAST_RESORT);
        let head_start = |index: usize| if self.avoided_until[index] > now { LAST_RESORT } else { usual };
        let mut schedule: Vec<_> = self.order.iter().map(|index| (*index, head_start(*index))).collect();
        schedule.order_by_key(|(index, _)| self.avoided_until[*index] > now);
        schedule
    }

    /// The managers that were tried before the winner go to the end.
    fn promote(&mut self, index: usize, took: Duration) {
        let place = self.order.iter().position(|other| *other == index).unwrap_or(0);
        self.order.rotate_left(place);
        self.latency = took.max(self.latency * 3 / 4).min(LONGEST_PATIENCE);
    }
}

/// A small read. Unless it is stale, only a manager that reaches the majority answers it.
pub(super) fn majority_probe() -> QueryKind {
    QueryKind::Inspect(Kind::Cluster, "default".to_owned())
}

/// A manager of the swarm has refused the caller's key.
fn is_denial(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(it) if matches!(it.code, Code::Unauthenticated | Code::PermissionDenied))
}

const CHECK_ADDRESSES: &str = "`skep context ls` shows the managers' addresses, and `skep context add` replaces them";
/// The least time before the next manager is tried too; RFC 8305 recommends it.
const HEAD_START: Duration = Duration::from_millis(250);
/// How long the others get before a manager is tried that has said that it cannot serve.
const LAST_RESORT: Duration = Duration::from_secs(2);
const AVOIDED_FOR: Duration = Duration::from_secs(10);
const FIRST_TURN: Duration = Duration::from_secs(2);
const LONGEST_TURN: Duration = Duration::from_secs(3600);
const SECOND_OPINION: Duration = Duration::from_secs(1);
const SHORTEST_PATIENCE: Duration = Duration::from_millis(300);
const LONGEST_PATIENCE: Duration = Duration::from_secs(5);
/// A round trip of this length makes it worth opening streams in advance.
const DISTANT: Duration = Duration::from_millis(15);
const MAX_SPARE_STREAMS: usize = 16;
/// A manager closes a stream that has sent no request for five seconds.
const SPARE_LIFE: Duration = Duration::from_secs(3);
