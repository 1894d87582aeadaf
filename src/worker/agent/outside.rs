//! A worker's connection to the swarm: a session with one manager, and calls to any manager that answers.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::duplicate::{Duplicate, REMINDER_PAUSE};
use super::own::SharedIdentity;
use super::remotes::Remotes;
use super::run::{Swarm, SwarmEvent};
use skep_base::pki;
use skep_base::sys::entropy::{Entropy, OsEntropy, SeededEntropy};
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Received, Receiver};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Answer, Call, Hello, IssueRequest, ReportRequest, SessionItem, SessionRequest};
use skep_base::types::object::NodeDescription;
use skep_base::types::session::{MISSED, VOUCH};
use skep_base::types::{ChangeId, Code, Lineage, NodeId, Revision, Status};
use skep_transport::client::{Client, ClientError, Session};

/// The timeout for connecting, and for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The most attempts for one call, each with a newly chosen manager.
const MAX_ATTEMPTS: usize = 3;
/// How often the thread checks for a stop request during a session.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The first pause between sessions. Each further pause is twice the previous one plus this (swarmkit's
/// `agent/session.go`).
const PAUSE_INCREMENT: Duration = Duration::from_millis(100);
/// The longest pause. A short heartbeat period shortens it.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);
/// During a session, the manager list is saved at least this often, to refresh the timestamp saved with it. After a
/// reboot without a real-time clock, the node uses that timestamp as the current time.
const SAVE_INTERVAL: Duration = Duration::from_secs(86_400);

/// Managers of another lineage are rejected for this long after a manager of this node's lineage has answered.
const LINEAGE_SEEN_TIMEOUT: Duration = Duration::from_secs(60);

/// If a new session delivers no item for this long, the worker tries another manager.
const FIRST_ITEM_TIMEOUT: Duration = Duration::from_secs(15);

/// After this long without a session with a manager of its own lineage, the node accepts managers of another lineage,
/// including their claim that it was removed.
const LINEAGE_SERVED_TIMEOUT: Duration = Duration::from_secs(600);

/// The placeholder id of a manager that stays in the list although a sole manager no longer names it.
pub const LEFT_OUT: NodeId = NodeId(0);

/// A callback that saves the managers' addresses and their lineage.
pub type Remember = Box<dyn FnMut(&[(NodeId, String)], Option<Lineage>) + Send>;

/// The status of a worker's connection to a manager. Clones share the status.
#[derive(Clone, Debug, Default)]
pub struct Link(Arc<Mutex<LinkState>>, Arc<Mutex<Heartbeats>>, Arc<OnceLock<Duplicate>>, Arc<AtomicBool>);

/// What the task manager tells the session about its own connection to the manager.
#[derive(Debug, Default)]
struct Heartbeats {
    period: Option<Duration>,
    /// The manager that has last sent something, and when.
    heard: Option<(NodeId, Instant)>,
}

/// What `skep status` says of a worker's connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// The connected manager's id and the address that was dialled.
    pub manager: Option<(NodeId, String)>,
    /// The manager's clock minus this node's, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// Why there is no session; empty while there is one.
    pub trouble: String,
}

impl Link {
    /// The current status.
    pub fn state(&self) -> LinkState {
        self.0.lock().expect("no code panics while it holds this lock").clone()
    }

    /// Why the worker no longer acts as its node, if another machine does. [`LinkState::trouble`] explains it.
    pub fn duplicate(&self) -> Option<Duplicate> {
        self.2.get().copied()
    }

    /// Whether a manager has said since the last session that the node was removed, or has shown that its history is over.
    pub fn is_turned_away(&self) -> bool {
        self.3.load(SeqCst)
    }

    fn set_turned_away(&self, is_turned_away: bool) {
        self.3.store(is_turned_away, SeqCst);
    }

    /// Pings and the pauses between attempts follow the swarm's heartbeat period from now on.
    pub fn set_heartbeat(&self, period: Duration) {
        lock(&self.1).period = Some(period);
    }

    /// Notes that the task manager has just heard this manager.
    pub fn note_heard(&self, manager: NodeId) {
        lock(&self.1).heard = Some((manager, monotonic()));
    }

    fn last_heard(&self, manager: NodeId) -> Option<Instant> {
        let (heard, at) = lock(&self.1).heard?;
        (heard == manager).then_some(at)
    }

    fn heartbeat(&self) -> Duration {
        lock(&self.1).period.unwrap_or(VOUCH)
    }

    fn set(&self, state: LinkState) {
        *self.0.lock().expect("no code panics while it holds this lock") = state;
    }
}

/// The arguments of [`RemoteSwarm::new`].
pub struct Parts {
    /// The node's identity.
    pub own: SharedIdentity,
    /// The description of this machine.
    pub description: NodeDescription,
    /// Managers that the node remembers.
    pub known: Vec<(NodeId, String)>,
    /// Manager addresses that the operator supplied.
    pub given: Vec<String>,
    /// The hello to send while the node has a manager's certificate.
    pub hello: Hello,
    /// The node's lineage, if known.
    pub lineage: Option<Lineage>,
    /// Dropping the sender stops the thread.
    pub stop: Receiver<()>,
    /// The connection status that `skep status` shows.
    pub link: Link,
    /// Saves the manager list when it changes, and daily to refresh the saved timestamp.
    pub remember: Remember,
}

/// A worker's implementation of [`Swarm`], which reaches the managers over the network.
pub struct RemoteSwarm {
    own: SharedIdentity,
    description: NodeDescription,
    remotes: Remotes,
    hello: Hello,
    /// The node's lineage, taken from the last manager that served it.
    lineage: Option<Lineage>,
    /// When a manager of this lineage last answered, even with an error.
    lineage_seen: Option<Instant>,
    /// When a manager of this lineage last served a session, and its address. Initially the node's start time.
    lineage_served: (Instant, String),
    stop: Receiver<()>,
    stopped: bool,
    link: Link,
    remember: Remember,
    remember_at: Instant,
    managers: Vec<(NodeId, String)>,
    session: Option<ActiveSession>,
    /// Whether the session has just delivered its first item, so that [`SwarmEvent::Connected`] is due.
    connected: bool,
    retry_at: Instant,
    /// The last moment to reconnect before the node is marked down. No pause goes past it.
    reconnect_deadline: Instant,
    pause: Duration,
    revision: Revision,
    jitter: SeededEntropy,
    /// The last report that the agent has made, whether or not it arrived.
    last_report: Option<ReportRequest>,
}

struct ActiveSession {
    session: Session,
    addr: String,
    /// The expiry of the certificate that the session began with. After a renewal the worker restarts the session,
    /// before the manager would close it as expired.
    not_after_ms: u64,
    begun: Instant,
    /// Whether the session has delivered an item.
    heard: bool,
}

impl std::fmt::Debug for RemoteSwarm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteSwarm").field("remotes", &self.remotes).finish_non_exhaustive()
    }
}

impl RemoteSwarm {
    /// Creates the client without connecting.
    pub fn new(parts: Parts) -> Self {
        let Parts { own, description, known, given, hello, lineage, stop, link, remember } = parts;
        let seed = OsEntropy.next_u64();
        let addrs = known.iter().map(|(_, addr)| addr.clone());
        Self {
            remotes: Remotes::new(addrs, given, seed),
            own,
            description,
            hello,
            lineage,
            lineage_seen: None,
            lineage_served: (monotonic(), String::new()),
            stop,
            stopped: false,
            link,
            remember,
            remember_at: monotonic(),
            managers: known,
            session: None,
            connected: false,
            retry_at: monotonic(),
            reconnect_deadline: Instant::default(),
            pause: Duration::ZERO,
            revision: Revision(0),
            jitter: SeededEntropy::new(seed ^ 1),
            last_report: None,
        }
    }

    /// Connects to a manager with the current certificate.
    fn connect(&mut self, addr: &str) -> Result<Client, Status> {
        let hello = self.hello.clone();
        let target = self.own.target(addr, wall_ms(), || hello)?;
        let client = Client::tls(target, CALL_TIMEOUT).map_err(ClientError::into_status)?;
        if let Err(status) = self.check_lineage(monotonic(), addr, client.hello().lineage) {
            // A recovery raises the revision. The managers of this node's lineage answer, but none of them serves it.
            if client.hello().revision > self.revision && self.remotes.have_others_failed(addr) {
                self.link.set_turned_away(true);
            }
            return Err(status);
        }
        self.revision = self.revision.max(client.hello().revision);
        Ok(client)
    }

    /// Rejects a manager of another lineage, unless no manager of this node's lineage is reachable. Two lineages exist
    /// after `skep recover` ran on the wrong side of a network partition.
    fn check_lineage(&mut self, now: Instant, addr: &str, lineage: Lineage) -> Result<(), Status> {
        if self.lineage == Some(lineage) {
            self.lineage_seen = Some(now);
        }
        // A swarm's only manager was restored or recovered in place: there is no other to wait for.
        let is_replaced = self.remotes.len() == 1 && self.lineage_served.1 == addr;
        if !self.is_foreign(lineage) || is_replaced {
            return Ok(());
        }
        self.remotes.recount_failures_once();
        if self.remotes.have_others_failed(addr) && !self.is_lineage_alive(now) {
            return Ok(());
        }
        let message = format!("the manager at {addr} belongs to another history of this swarm");
        Err(Status::new(Code::Unavailable, message)
            .with_hint("it is tried again only if no other manager can be reached"))
    }

    /// Whether `lineage` and this node's lineage are both known, and differ.
    fn is_foreign(&self, lineage: Lineage) -> bool {
        lineage != Lineage(0) && self.lineage.is_some_and(|own| own != lineage)
    }

    /// Whether this node's lineage was seen recently enough to reject other lineages. Managers that answer without a
    /// leader may soon elect one, but the wait is limited by [`LINEAGE_SERVED_TIMEOUT`].
    fn is_lineage_alive(&self, now: Instant) -> bool {
        self.lineage_seen.is_some_and(|at| now.since(at) < LINEAGE_SEEN_TIMEOUT)
            && now.since(self.lineage_served.0) < LINEAGE_SERVED_TIMEOUT
    }

    /// Begins a session with the next manager.
    fn begin(&mut self, now: Instant) -> SwarmEvent {
        let Some(addr) = self.remotes.choose() else {
            self.fail(now, None, Status::new(Code::Unavailable, "no manager's address is known"));
            return SwarmEvent::Nothing;
        };
        let not_after_ms = self.own.identity().not_after_ms;
        let request = SessionRequest { description: self.description.clone(), issuer: self.own.issuer() };
        let client = match self.connect(&addr) {
            Ok(client) => client,
            Err(status) => return self.refused(now, &addr, status, None),
        };
        let lineage = client.hello().lineage;
        match Session::begin(client, &request, CALL_TIMEOUT) {
            Ok(session) => {
                self.session = Some(ActiveSession { session, addr, not_after_ms, begun: now, heard: false });
                SwarmEvent::Nothing
            }
            Err(error) => self.refused(now, &addr, error.into_status(), Some(lineage)),
        }
    }

    /// Handles a manager that refused this node or was unreachable. `lineage` is the manager's lineage, if known.
    fn refused(&mut self, now: Instant, addr: &str, status: Status, lineage: Option<Lineage>) -> SwarmEvent {
        if status.code == Code::Aborted {
            self.claim(now, addr, status);
            return SwarmEvent::Nothing;
        }
        // This holds only until a manager serves the node, so it needs none of the doubts below.
        if status.is_removal() {
            self.link.set_turned_away(true);
        }
        // Decides whether to trust a reply that the node was removed. A manager of another lineage (a history forked by
        // a recovery or a restore) may have removed the node while its own lineage has not. The lineage is unknown if
        // the manager has refused before its hello.
        let counts = match lineage {
            Some(lineage) => !self.is_foreign(lineage) || now.since(self.lineage_served.0) >= LINEAGE_SERVED_TIMEOUT,
            None => self.remotes.is_disowned() || !self.is_lineage_alive(now) || self.lineage_served.1 == addr,
        };
        if status.is_removal() && counts {
            // A removed manager with an unexpired certificate could claim this about any node. Believe it only if no
            // other manager serves this node.
            if self.remotes.disowned_by(addr) {
                return SwarmEvent::Removed(status);
            }
            self.fail(now, None, status);
            return SwarmEvent::Nothing;
        }
        let is_unknown_root = pki::is_unknown_root(&status);
        // In a session the peer is an authenticated manager, which sends this code only for an expired certificate.
        let expired = self.session.is_some() && status.code == Code::Unauthenticated;
        self.fail(now, Some(addr), status);
        if expired {
            return SwarmEvent::Refused;
        }
        // Perhaps the roots were replaced while this node was away.
        let fetched = if is_unknown_root { fetch_roots(addr) } else { None };
        match fetched {
            Some(roots) if roots != self.own.roots() => SwarmEvent::Roots(roots),
            _ => SwarmEvent::Nothing,
        }
    }

    /// Handles a manager's word that another instance holds the node.
    fn claim(&mut self, now: Instant, addr: &str, status: Status) {
        if self.session.take().is_some_and(|current| current.heard) {
            // A new claim could displace the successor before that has opened its stream.
            return self.withdraw(&status);
        }
        // The report was lost, as when the managers were down at this machine's start, or were restored from a backup.
        let Some(report) = self.last_report.clone() else { return self.fail(now, None, status) };
        let change = ChangeId::ordered(wall_ms(), OsEntropy.next_u128());
        let report = ReportRequest { change, after: self.revision, ..report };
        match self.call_first(Some(addr.to_owned()), Call::Report, &report) {
            _ if self.link.duplicate().is_some() => {}
            Ok(_) => self.pause_sessions(monotonic()),
            Err(status) => self.fail(monotonic(), None, status),
        }
    }

    /// Stops acting as the node, for as long as this process runs.
    fn withdraw(&mut self, status: &Status) {
        // A copy on the original's machine would find the original's processes, and must not stop them.
        let was_served = !self.lineage_served.1.is_empty();
        let duplicate = if was_served { Duplicate::Displaced } else { Duplicate::Refused };
        let trouble = duplicate.explain(status);
        error!("{trouble}");
        self.link.set(LinkState { manager: None, clock_offset_ms: None, trouble });
        self.link.2.get_or_init(|| duplicate);
        self.session = None;
        self.retry_at = monotonic();
    }

    /// Lets the managers' `skep doctor` name this duplicate.
    fn remind_leader(&mut self, now: Instant) {
        self.retry_at = now + REMINDER_PAUSE;
        let Some(addr) = self.remotes.choose() else { return };
        let report = |mut client: Client| client.report_duplicate(CALL_TIMEOUT).map_err(ClientError::into_status);
        if self.connect(&addr).and_then(report).is_err() {
            self.remotes.failed(&addr);
        }
    }

    fn fail(&mut self, now: Instant, addr: Option<&str>, status: Status) {
        if let Some(addr) = addr {
            self.remotes.failed(addr);
        }
        let was_served = self.session.take().is_some_and(|current| current.heard);
        if was_served {
            self.reconnect_deadline = now + MISSED * self.link.heartbeat();
        }
        let status = with_peer_hint(status);
        if was_served || self.link.state().trouble.is_empty() {
            warn!("no session with a manager: {status}");
        } else {
            debug!("no session with a manager: {status}");
        }
        let trouble = match status.hint.is_empty() {
            true => status.message,
            false => format!("{}; {}", status.message, status.hint),
        };
        self.link.set(LinkState { manager: None, clock_offset_ms: None, trouble });
        self.pause_sessions(now);
    }

    fn pause_sessions(&mut self, now: Instant) {
        self.pause = (self.pause * 2 + PAUSE_INCREMENT)
            .min(LONGEST_PAUSE.mul_f64(self.link.heartbeat().min(VOUCH).div_duration_f64(VOUCH)));
        let millis = u64::try_from(self.pause.as_millis()).unwrap_or(u64::MAX);
        self.retry_at = now + Duration::from_millis(self.jitter.below(millis));
        if now < self.reconnect_deadline {
            self.retry_at = self.retry_at.min(self.reconnect_deadline);
        }
    }

    /// Waits for the next item of the current session.
    fn listen(&mut self, deadline: Instant) -> SwarmEvent {
        let certificate_ms = self.own.identity().not_after_ms;
        let Some(current) = &mut self.session else { return SwarmEvent::Nothing };
        if current.not_after_ms != certificate_ms {
            // Reconnect, to present the new certificate.
            debug!("beginning the session anew with the new certificate");
            self.session = None;
            self.retry_at = monotonic();
            return SwarmEvent::Nothing;
        }
        current.session.set_heartbeat(self.link.heartbeat());
        if let Some(at) = self.link.last_heard(current.session.hello().node_id) {
            current.session.set_heard_elsewhere(at);
        }
        let heard = current.session.next_until(deadline.min(monotonic() + STOP_POLL_INTERVAL));
        let (addr, &Hello { node_id: manager, lineage, .. }) = (current.addr.clone(), current.session.hello());
        let clock_offset_ms = current.session.clock_offset_ms();
        if let Some(time_ms) = current.session.take_manager_time_ms() {
            self.own.set_managers_time(time_ms);
        }
        let is_mute = !current.heard && monotonic().since(current.begun) > FIRST_ITEM_TIMEOUT;
        match heard {
            // The manager is reachable but may lag by days. Another manager may know this node.
            Ok(None) if is_mute => {
                let status =
                    Status::new(Code::Unavailable, format!("the manager at {addr} did not send this node's role"));
                self.refused(monotonic(), &addr, status, Some(lineage))
            }
            Ok(item) => {
                if self.link.state().manager.is_none() && item.is_some() {
                    info!("connected to manager {manager} at {addr}");
                }
                // Deliver the item before `Connected` triggers retries. A renewal for an outdated role would end this
                // session too.
                self.connected = item.is_some() && !std::mem::replace(&mut current.heard, true);
                // Zero means that the manager had just joined and did not know its lineage at the hello.
                if item.is_some() && lineage != Lineage(0) && self.lineage != Some(lineage) {
                    self.lineage = Some(lineage);
                    self.remember_at = Instant::default();
                }
                if item.is_some() || self.link.state().manager.is_some() {
                    self.remotes.served(&addr);
                    self.link.set_turned_away(false);
                    self.lineage_seen = Some(monotonic());
                    self.lineage_served = (monotonic(), addr.clone());
                    self.pause = Duration::ZERO;
                    self.link.set(LinkState {
                        manager: Some((manager, addr)),
                        clock_offset_ms,
                        trouble: String::new(),
                    });
                }
                let event = item.map_or(SwarmEvent::Nothing, |item| self.on_item(item));
                self.save_if_due(monotonic());
                event
            }
            Err(error) => {
                let status = error.into_status();
                self.refused(monotonic(), &addr, status, Some(lineage))
            }
        }
    }

    fn on_item(&mut self, item: SessionItem) -> SwarmEvent {
        let mut managers = item.managers.clone();
        // A serving manager is backed by a majority of the managers that it lists. If it lists only itself, it may have
        // been recovered on the wrong side of a partition. Keep the other addresses in case it disappears.
        if let [(only, at)] = &item.managers[..] {
            let others = self.managers.iter().filter(|(node, addr)| node != only && addr != at);
            managers.extend(others.map(|(_, addr)| (LEFT_OUT, addr.clone())));
        }
        if managers != self.managers && !managers.is_empty() {
            self.remotes.replace(managers.iter().map(|(_, addr)| addr.clone()));
            self.managers = managers;
            self.remember_at = Instant::default();
        }
        SwarmEvent::Told(Box::new(item))
    }

    /// Saves the manager list if a save is due.
    fn save_if_due(&mut self, now: Instant) {
        if now >= self.remember_at {
            (self.remember)(&self.managers, self.lineage);
            self.remember_at = now + SAVE_INTERVAL;
        }
    }

    /// Makes a call. Tries the session's manager first, if any, then the managers with the fewest failures.
    fn call<B: serde::Serialize>(&mut self, call: Call, body: &B) -> Result<Answer, Status> {
        self.call_first(self.session.as_ref().map(|current| current.addr.clone()), call, body)
    }

    fn call_first<B: serde::Serialize>(
        &mut self,
        mut first: Option<String>,
        call: Call,
        body: &B,
    ) -> Result<Answer, Status> {
        if self.link.duplicate().is_some() {
            return Err(Status::new(Code::AlreadyExists, "another machine runs as this node"));
        }
        let mut failure = Status::new(Code::Unavailable, "no manager's address is known");
        for _ in 0..MAX_ATTEMPTS.min(self.remotes.len().max(1)) {
            if self.is_stopping() {
                break;
            }
            let Some(addr) = first.take().or_else(|| self.remotes.choose()) else { break };
            let called = self
                .connect(&addr)
                .and_then(|mut client| client.call(call, body, CALL_TIMEOUT).map_err(ClientError::into_status));
            match called {
                Ok(answer) => return Ok(answer),
                Err(status) if is_final(&status) => {
                    if status.code == Code::AlreadyExists {
                        self.withdraw(&status);
                    }
                    if call == Call::Issue && is_removal_in_renewal(&status) && self.session.is_none() {
                        self.link.set_turned_away(true);
                    }
                    return Err(status);
                }
                Err(status) => {
                    self.remotes.failed(&addr);
                    failure = status;
                }
            }
        }
        Err(failure)
    }
}

impl Swarm for RemoteSwarm {
    fn wait(&mut self, deadline: Instant) -> SwarmEvent {
        if self.is_stopping() {
            return SwarmEvent::Stop;
        }
        if std::mem::take(&mut self.connected) {
            return SwarmEvent::Connected;
        }
        let now = monotonic();
        if self.session.is_some() {
            return self.listen(deadline);
        }
        // With an expired certificate the node cannot begin a session. It can only renew.
        let expired = self.own.identity().is_expired(self.own.now_ms());
        if !expired && now >= self.retry_at {
            if self.link.duplicate().is_none() {
                return self.begin(now);
            }
            self.remind_leader(now);
        }
        let until = if expired { deadline } else { deadline.min(self.retry_at) };
        match self.stop.recv_until(until) {
            Received::TimedOut => SwarmEvent::Nothing,
            Received::Item(()) | Received::Closed => {
                self.stopped = true;
                SwarmEvent::Stop
            }
        }
    }

    fn revision(&mut self) -> Revision {
        self.revision
    }

    fn issue(&mut self, request: &IssueRequest) -> Result<Answer, Status> {
        self.call(Call::Issue, request)
    }

    fn report(&mut self, request: &ReportRequest) -> Result<Answer, Status> {
        self.last_report = Some(request.clone());
        self.call(Call::Report, request)
    }

    fn roots(&mut self) -> Result<String, Status> {
        self.call(Call::GetRoot, &()).and_then(roots_in)
    }

    fn is_stopping(&self) -> bool {
        self.stopped || matches!(self.stop.recv_until(Instant::default()), Received::Item(()) | Received::Closed)
    }
}

/// Whether every other manager would refuse the call too. A timeout, or a certificate rejected as expired, may be
/// specific to one manager.
pub const fn is_final(status: &Status) -> bool {
    !status.code.is_transient() && !matches!(status.code, Code::Unauthenticated | Code::DeadlineExceeded)
}

/// Whether the refusal of a renewal says that the swarm no longer lists the node. A node whose certificate has expired gets
/// no session and no link, so it hears of its removal only in this way.
pub fn is_removal_in_renewal(status: &Status) -> bool {
    status.code == Code::NotFound || status.is_removal()
}

/// The roots in the answer to [`Call::GetRoot`].
pub fn roots_in(answer: Answer) -> Result<String, Status> {
    match answer {
        Answer::Root { root } => Ok(root),
        _ => Err(Status::new(Code::Internal, "the manager sent an unexpected answer")),
    }
}

/// Fetches the roots from an unauthenticated peer. The caller must verify that they signed this node's certificate.
fn fetch_roots(addr: &str) -> Option<String> {
    let connect = |trust| {
        let config = pki::client_config(None, trust).ok()?;
        let server_name = pki::manager_name();
        let target = skep_transport::client::TlsTarget {
            addr: addr.to_owned(),
            server_name,
            config,
            expected: None,
            hello: None,
        };
        Client::tls(target, CALL_TIMEOUT).ok()
    };
    let answer = connect(pki::Trust::Anything)?.call(Call::GetRoot, &(), CALL_TIMEOUT);
    let roots = answer.map_err(ClientError::into_status).and_then(roots_in).ok()?;
    // Test the roots in a handshake. A root's own signature is not verified, so a forged root could have the right key
    // and name constraints that exclude the managers.
    connect(pki::Trust::Roots(roots.clone()))?;
    Some(roots)
}

/// A worker cannot tell a manager that is down from one that has moved, or that was replaced while the worker was off.
fn with_peer_hint(status: Status) -> Status {
    if !matches!(status.code, Code::Unavailable | Code::DeadlineExceeded) {
        return status;
    }
    let peer = "if the managers have moved or were replaced, name one here with `skep install --peer HOST:PORT` (without \
                systemd: restart skep with that flag)";
    // The hint for a timeout names a flag of the command line.
    let keeps_hint = status.code == Code::Unavailable && !status.hint.is_empty();
    let hint = if keeps_hint { format!("{}; {peer}", status.hint) } else { peer.to_owned() };
    status.with_hint(hint)
}

#[cfg(test)]
mod tests {

    use std::io::Write as _;
    use std::os::unix::net::{UnixListener, UnixStream};
    use std::sync::mpsc;

    use super::*;
    use skep_base::codec::envelope;
    use skep_base::codec::frame::{self, FrameKind};
    use skep_base::pki::{NodeIdentity, RootCa};
    use skep_base::sys::metrics::Gauge;
    use skep_base::sys::queue::{Sender, bounded};
    use skep_base::types::api::{FEATURE_LEVEL, PROTOCOL};
    use skep_base::types::{ClusterId, Position, Role};

    const ADDR: &str = "10.0.0.1:4242";

    /// A worker in a session with a mock manager, which sends one item without changes and then refuses the worker.
    struct Fixture {
        swarm: RemoteSwarm,
        /// Receives one message each time the worker saves the manager list.
        written: mpsc::Receiver<()>,
        /// Keeps the stop channel and the session's socket open.
        _ends: (Sender<()>, UnixStream),
    }

    impl Fixture {
        fn new() -> Self {
            let node_id = NodeId(9);
            let cluster_id = ClusterId(1);
            let hour = Duration::from_secs(3600);
            let entropy = &mut SeededEntropy::new(5);
            let root = RootCa::generate(wall_ms(), entropy).unwrap();
            let key = pki::generate_key(entropy);
            let request = pki::signing_request(&key).unwrap();
            let chain =
                root.sign_request(&request, node_id, Role::Worker, cluster_id, wall_ms(), hour, entropy).unwrap();
            let own = SharedIdentity::new(NodeIdentity::new(&chain, key).unwrap(), root.certificate_pem().to_owned());
            let not_after_ms = own.identity().not_after_ms;
            let hello = Hello {
                protocol: PROTOCOL,
                cluster_id,
                node_id: NodeId(1),
                raft_id: None,
                lineage: Lineage(1),
                boot: 1,
                nonce: 1,
                last: Position::default(),
                advertise: String::new(),
                feature_level: FEATURE_LEVEL,
                revision: Revision(7),
            };
            let managers = vec![(NodeId(1), ADDR.to_owned())];
            let (stop, stopped) = bounded(1, Gauge::default());
            let (sender, written) = mpsc::channel();
            let mut swarm = RemoteSwarm::new(Parts {
                own,
                description: NodeDescription::default(),
                known: managers.clone(),
                given: Vec::new(),
                hello: hello.clone(),
                lineage: None,
                stop: stopped,
                link: Link::default(),
                remember: Box::new(move |_, _| sender.send(()).unwrap()),
            });

            let role = Role::Worker;
            let roots = String::new();
            let item = SessionItem { role, desired_role: role, member: false, renew: false, roots, managers };
            let refusal = Status::new(Code::Unauthenticated, "the caller's certificate has expired");
            let mut said = Vec::new();
            frame::write(&mut said, FrameKind::Hello, 0, 0, &envelope::encode(&hello));
            frame::write(&mut said, FrameKind::Answer, 0, 1, &envelope::encode(&item));
            frame::write(&mut said, FrameKind::Error, frame::END, 1, &envelope::encode(&refusal));
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("manager");
            let listener = UnixListener::bind(&path).unwrap();
            let manager = std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                stream.write_all(&said).unwrap();
                stream
            });
            let client = Client::local(&path, CALL_TIMEOUT).unwrap();
            let request = SessionRequest { description: NodeDescription::default(), issuer: String::new() };
            let session = Session::begin(client, &request, CALL_TIMEOUT).unwrap();
            swarm.session =
                Some(ActiveSession { session, addr: ADDR.to_owned(), not_after_ms, begun: monotonic(), heard: false });
            Self { swarm, written, _ends: (stop, manager.join().unwrap()) }
        }

        fn listen(&mut self) -> SwarmEvent {
            self.swarm.listen(monotonic() + CALL_TIMEOUT)
        }
    }

    #[test]
    fn a_manager_of_another_history_is_taken_when_there_is_no_other() {
        let mut fixture = Fixture::new();
        let now = monotonic();
        let check = |swarm: &mut RemoteSwarm, seconds, lineage| {
            swarm.check_lineage(now + Duration::from_secs(seconds), "new:1", Lineage(lineage)).is_ok()
        };
        assert!(check(&mut fixture.swarm, 0, 2), "nothing was heard of any yet");
        assert!(matches!(fixture.listen(), SwarmEvent::Told(_)));
        assert!(check(&mut fixture.swarm, 0, 1) && check(&mut fixture.swarm, 0, 0), "its own, and one that joins");
        assert!(!check(&mut fixture.swarm, 1, 2));
        fixture.swarm.remotes.failed(ADDR);
        // Lineage 2 is still rejected: a manager of the worker's own lineage answered recently, and that lineage may
        // soon elect a leader.
        assert!(!check(&mut fixture.swarm, 2, 2));
        assert!(check(&mut fixture.swarm, 61, 2));
        // If managers of its own lineage answer but never grant a session, the worker accepts another lineage only
        // after ten minutes.
        assert!(check(&mut fixture.swarm, 580, 1) && !check(&mut fixture.swarm, 590, 2));
        assert!(check(&mut fixture.swarm, 610, 2));
    }

    #[test]
    fn an_only_manager_that_was_restored_in_place_is_taken_at_once() {
        let mut fixture = Fixture::new();
        assert!(matches!(fixture.listen(), SwarmEvent::Told(_)));
        assert!(fixture.swarm.check_lineage(monotonic(), ADDR, Lineage(2)).is_ok());
        fixture.swarm.remotes.replace([ADDR, "other:1"].map(str::to_owned));
        assert!(fixture.swarm.check_lineage(monotonic(), ADDR, Lineage(2)).is_err());
    }

    #[test]
    fn a_worker_tries_again_when_its_last_heartbeat_period_ends() {
        let mut fixture = Fixture::new();
        assert!(matches!(fixture.listen(), SwarmEvent::Told(_)));
        let lost = monotonic();
        let mut attempts = Vec::new();
        fixture.swarm.retry_at = lost;
        for _ in 0..100 {
            attempts.push(fixture.swarm.retry_at);
            fixture.swarm.fail(fixture.swarm.retry_at, Some(ADDR), Status::new(Code::Unavailable, "refused"));
        }
        assert!(attempts.contains(&(lost + MISSED * VOUCH)), "{attempts:?}");
    }

    #[test]
    fn a_session_that_has_just_ended_counts_as_an_answer() {
        let mut fixture = Fixture::new();
        assert!(matches!(fixture.listen(), SwarmEvent::Told(_)));
        let now = monotonic();
        let check = |swarm: &mut RemoteSwarm, seconds| {
            swarm.check_lineage(now + Duration::from_secs(seconds), "new:1", Lineage(2)).is_ok()
        };
        assert!(!check(&mut fixture.swarm, 0));
        fixture.swarm.remotes.failed(ADDR);
        assert!(!check(&mut fixture.swarm, 30) && check(&mut fixture.swarm, 61));
    }

    #[test]
    fn a_removal_reported_by_another_lineage_is_ignored() {
        for (own, counts) in [(1, true), (2, false)] {
            let mut fixture = Fixture::new();
            fixture.swarm.lineage = Some(Lineage(own));
            let status = Status::new(Code::PermissionDenied, "node 9 was removed from the swarm");
            let event = fixture.swarm.refused(monotonic(), ADDR, status, Some(Lineage(1)));
            assert_eq!(matches!(event, SwarmEvent::Removed(_)), counts, "{event:?}");
        }
    }

    #[test]
    fn a_list_of_one_manager_keeps_the_other_known_addresses() {
        let mut fixture = Fixture::new();
        let mut check = |named: &[(u128, &str)], known: &[&str]| {
            let managers = named.iter().map(|(node, addr)| (NodeId(*node), (*addr).to_owned())).collect();
            let role = Role::Worker;
            let roots = String::new();
            let item = SessionItem { role, desired_role: role, member: false, renew: false, roots, managers };
            fixture.swarm.on_item(item);
            let addrs: Vec<&str> = fixture.swarm.managers.iter().map(|(_, addr)| addr.as_str()).collect();
            assert_eq!((addrs.as_slice(), fixture.swarm.remotes.len()), (known, known.len()));
        };
        check(&[(1, "a:1"), (2, "b:1"), (3, "c:1")], &["a:1", "b:1", "c:1"]);
        for _ in 0..2 {
            check(&[(3, "c:1")], &["c:1", "a:1", "b:1"]);
        }
        check(&[(3, "d:1")], &["d:1", "a:1", "b:1"]);
        check(&[(1, "a:1")], &["a:1", "d:1", "b:1"]);
        // A list of two managers replaces the known addresses.
        check(&[(1, "a:1"), (2, "b:1")], &["a:1", "b:1"]);
    }

    #[test]
    fn managers_that_stay_the_same_are_written_down_once_a_day() {
        let mut fixture = Fixture::new();
        let began = monotonic();
        assert!(matches!(fixture.listen(), SwarmEvent::Told(_)));
        assert_eq!(fixture.written.try_iter().count(), 1);
        for (hours, expected) in [(23, 0), (25, 1), (26, 0)] {
            fixture.swarm.save_if_due(began + Duration::from_secs(hours * 3600));
            assert_eq!(fixture.written.try_iter().count(), expected, "after {hours} h");
        }
    }

    #[test]
    fn only_a_manager_can_declare_the_certificate_expired() {
        let mut fixture = Fixture::new();
        assert!(matches!(fixture.listen(), SwarmEvent::Told(_)));
        assert_eq!(fixture.listen(), SwarmEvent::Refused);
        // Without a session, this status comes from a local handshake failure, not from a manager.
        let status = Status::new(Code::Unauthenticated, "the other side's certificate is expired");
        assert_eq!(fixture.swarm.refused(monotonic(), ADDR, status, None), SwarmEvent::Nothing);
    }
}
