//! A worker's way to the swarm: a session with one manager, and calls to whichever answers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::own::Own;
use super::remotes::Remotes;
use super::run::{News, Swarm};
use crate::base::pki;
use crate::base::sys::entropy::{Entropy, OsEntropy, SeededEntropy};
use crate::base::sys::queue::{Received, Receiver};
use crate::base::sys::time::{Instant, monotonic, wall_ms};
use crate::base::types::api::{Answer, Call, Hello, IssueRequest, ReportRequest, SessionItem, SessionRequest};
use crate::base::types::object::NodeDescription;
use crate::base::types::session::{MISSED, VOUCH};
use crate::base::types::{Code, Lineage, NodeId, Revision, Status};
use crate::transport::client::{Client, ClientError, Session};

/// Connecting, and one call, may take so long.
const ATTEMPT: Duration = Duration::from_secs(3);
/// A call goes to so many managers before it has failed.
const ATTEMPTS: usize = 3;
/// The thread looks so often whether it is to end.
const TURN: Duration = Duration::from_millis(500);
/// The pause before the next session, and what it grows by each time: to twice as much and this (swarmkit's
/// `agent/session.go`).
const MORE_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause, at the default heartbeat period.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);
/// In a session the managers are written down so often at least, for the time that is written with them: a machine without a
/// battery for its clock begins there, and takes no certificate that is newer by more than a day.
const REMEMBER: Duration = Duration::from_secs(86_400);

/// A manager of another history is not taken for so long after one of the own has answered.
const LOYALTY: Duration = Duration::from_secs(60);

/// A session whose manager has nothing to say to this node for so long is begun with another one.
const FIRST_WORD: Duration = Duration::from_secs(15);

/// When none of the own has served for so long, another history is as good, and believed that this node was removed.
const OUTLIVED: Duration = Duration::from_secs(600);

/// Stands in the list of managers for one that a manager alone has left out.
pub const LEFT_OUT: NodeId = NodeId(0);

/// Writes down where the managers are, and to which history of the swarm they belong.
pub type Remember = Box<dyn FnMut(&[(NodeId, String)], Option<Lineage>) + Send>;

/// The manager that a worker is in touch with, or why there is none. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Link(Arc<Mutex<LinkState>>, Arc<Mutex<Option<Duration>>>);

/// What `skep status` says of a worker's connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// Who, and where it was dialled.
    pub manager: Option<(NodeId, String)>,
    /// Its clock minus ours, milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// Why there is no session; empty while there is one.
    pub trouble: String,
}

impl Link {
    /// As it is now.
    pub fn state(&self) -> LinkState {
        self.0.lock().expect("no code panics while it holds this lock").clone()
    }

    /// Pings and the pauses between attempts follow the swarm's heartbeat period from now on.
    pub(crate) fn set_heartbeat(&self, period: Duration) {
        *self.1.lock().expect("no code panics while it holds this lock") = Some(period);
    }

    fn heartbeat(&self) -> Duration {
        self.1.lock().expect("no code panics while it holds this lock").unwrap_or(VOUCH)
    }

    fn set(&self, state: LinkState) {
        *self.0.lock().expect("no code panics while it holds this lock") = state;
    }
}

/// What it is made of.
pub struct Parts {
    /// The node's identity.
    pub own: Own,
    /// This machine.
    pub description: NodeDescription,
    /// Managers that the node remembers.
    pub known: Vec<(NodeId, String)>,
    /// Addresses that a person gave.
    pub given: Vec<String>,
    /// The hello of a node with a manager's certificate.
    pub hello: Hello,
    /// The history of the swarm that the node belongs to, if it knows.
    pub lineage: Option<Lineage>,
    /// Dropping its other end stops the thread.
    pub stop: Receiver<()>,
    /// What `skep status` shows.
    pub link: Link,
    /// Writes the managers down when they are others, and now and then for the time's sake.
    pub remember: Remember,
}

/// The way.
pub struct Outside {
    own: Own,
    description: NodeDescription,
    remotes: Remotes,
    hello: Hello,
    /// The history of the managers that it was with.
    lineage: Option<Lineage>,
    /// When one of them answered last, whatever it said.
    own_seen: Option<Instant>,
    /// When one of them served last, or this node began, and where that was.
    own_served: (Instant, String),
    stop: Receiver<()>,
    stopped: bool,
    link: Link,
    remember: Remember,
    remember_at: Instant,
    managers: Vec<(NodeId, String)>,
    session: Option<Current>,
    /// The session has just said its first word.
    connected: bool,
    retry_at: Instant,
    /// The last moment to reconnect before the node is marked down. No pause goes past it.
    last_chance: Instant,
    pause: Duration,
    revision: Revision,
    jitter: SeededEntropy,
}

struct Current {
    session: Session,
    addr: String,
    /// The end of the certificate it was begun with: it begins anew with the next one, before its manager closes it.
    not_after_ms: u64,
    begun: Instant,
    /// It has said something.
    heard: bool,
}

impl std::fmt::Debug for Outside {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outside").field("remotes", &self.remotes).finish_non_exhaustive()
    }
}

impl Outside {
    /// Begins without a session.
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
            own_seen: None,
            own_served: (monotonic(), String::new()),
            stop,
            stopped: false,
            link,
            remember,
            remember_at: monotonic(),
            managers: known,
            session: None,
            connected: false,
            retry_at: monotonic(),
            last_chance: Instant::default(),
            pause: Duration::ZERO,
            revision: Revision(0),
            jitter: SeededEntropy::new(seed ^ 1),
        }
    }

    /// A connection to a manager, with the certificate as it is now.
    fn connect(&mut self, addr: &str) -> Result<Client, Status> {
        let hello = self.hello.clone();
        let target = self.own.target(addr, wall_ms(), || hello)?;
        let client = Client::tls(target, ATTEMPT).map_err(ClientError::into_status)?;
        self.check_history(monotonic(), addr, client.hello().lineage)?;
        self.revision = self.revision.max(client.hello().revision);
        Ok(client)
    }

    /// After `skep recover` on the wrong side of a cut there are managers of two histories. A node stays with its own, unless none
    /// of that can be reached any more.
    fn check_history(&mut self, now: Instant, addr: &str, lineage: Lineage) -> Result<(), Status> {
        if self.lineage == Some(lineage) {
            self.own_seen = Some(now);
        }
        // A swarm's only manager was restored or recovered in place: there is no other to wait for.
        let is_replaced = self.remotes.len() == 1 && self.own_served.1 == addr;
        if !self.is_foreign(lineage) || is_replaced || self.remotes.is_last_resort(addr) && !self.is_loyal(now) {
            return Ok(());
        }
        let message = format!("the manager at {addr} belongs to another history of this swarm");
        Err(Status::new(Code::Unavailable, message)
            .with_hint("it is tried again only if no other manager can be reached"))
    }

    /// Whether a manager that says so belongs to another history.
    fn is_foreign(&self, lineage: Lineage) -> bool {
        lineage != Lineage(0) && self.lineage.is_some_and(|own| own != lineage)
    }

    /// Whether the own managers have been there so lately that no other history is listened to. Those that answer without a
    /// leader may have one again soon, but not for ever.
    fn is_loyal(&self, now: Instant) -> bool {
        self.own_seen.is_some_and(|at| now.since(at) < LOYALTY) && now.since(self.own_served.0) < OUTLIVED
    }

    /// Begins a session with the next manager.
    fn begin(&mut self, now: Instant) -> News {
        let Some(addr) = self.remotes.choose() else {
            self.fail(now, None, Status::new(Code::Unavailable, "no manager's address is known"));
            return News::Nothing;
        };
        let not_after_ms = self.own.identity().not_after_ms;
        let request = SessionRequest { description: self.description.clone(), issuer: self.own.issuer() };
        let client = match self.connect(&addr) {
            Ok(client) => client,
            Err(status) => return self.refused(now, &addr, status, None),
        };
        let lineage = client.hello().lineage;
        match Session::begin(client, &request, ATTEMPT) {
            Ok(session) => {
                self.session = Some(Current { session, addr, not_after_ms, begun: now, heard: false });
                News::Nothing
            }
            Err(error) => self.refused(now, &addr, error.into_status(), Some(lineage)),
        }
    }

    /// A manager turned this node away, or could not be reached. `lineage`: the history that it belongs to, if it said so.
    fn refused(&mut self, now: Instant, addr: &str, status: Status, lineage: Option<Lineage>) -> News {
        // Another history may have removed nodes that this one has. An older manager turns a node away before its hello, and does
        // not say to which it belongs.
        let counts = match lineage {
            Some(lineage) => !self.is_foreign(lineage) || now.since(self.own_served.0) >= OUTLIVED,
            None => self.remotes.is_disowned() || !self.is_loyal(now) || self.own_served.1 == addr,
        };
        if status.is_removal() && counts {
            // Somebody who was removed itself, and whose certificate is not over yet, may say so of anybody: it counts when no
            // other manager has anything better to say.
            if self.remotes.disowned_by(addr) {
                return News::Removed(status);
            }
            self.fail(now, None, status);
            return News::Nothing;
        }
        let strange = status.message.contains(pki::UNKNOWN_ROOT);
        // Within a session the other side has proved to be a manager, and only a certificate that is over has it say this.
        let expired = self.session.is_some() && status.code == Code::Unauthenticated;
        self.fail(now, Some(addr), status);
        if expired {
            return News::Refused;
        }
        // Perhaps the roots were replaced while this node was away.
        match strange.then(|| fetch_roots(addr)).flatten() {
            Some(roots) if roots != self.own.roots() => News::Roots(roots),
            _ => News::Nothing,
        }
    }

    fn fail(&mut self, now: Instant, addr: Option<&str>, status: Status) {
        if let Some(addr) = addr {
            self.remotes.failed(addr);
        }
        let was_served = self.session.take().is_some_and(|current| current.heard);
        if was_served {
            self.last_chance = now + MISSED * self.link.heartbeat();
        }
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
        self.pause =
            (self.pause * 2 + MORE_PAUSE).min(LONGEST_PAUSE.mul_f64(self.link.heartbeat().div_duration_f64(VOUCH)));
        let millis = u64::try_from(self.pause.as_millis()).unwrap_or(u64::MAX);
        self.retry_at = now + Duration::from_millis(self.jitter.below(millis));
        if now < self.last_chance {
            self.retry_at = self.retry_at.min(self.last_chance);
        }
    }

    /// Waits on the session there is.
    fn listen(&mut self, deadline: Instant) -> News {
        let certificate_ms = self.own.identity().not_after_ms;
        let Some(current) = &mut self.session else { return News::Nothing };
        if current.not_after_ms != certificate_ms {
            // The next session shows the new certificate.
            debug!("beginning the session anew with the new certificate");
            (self.session, self.retry_at) = (None, monotonic());
            return News::Nothing;
        }
        current.session.set_heartbeat(self.link.heartbeat());
        let heard = current.session.next_until(deadline.min(monotonic() + TURN));
        let (addr, &Hello { node_id: manager, lineage, .. }) = (current.addr.clone(), current.session.hello());
        let clock_offset_ms = current.session.clock_offset_ms();
        let is_mute = !current.heard && monotonic().since(current.begun) > FIRST_WORD;
        match heard {
            // It is there, and perhaps lags by days: others know this node.
            Ok(None) if is_mute => {
                let status =
                    Status::new(Code::Unavailable, format!("the manager at {addr} did not send this node's role"));
                self.refused(monotonic(), &addr, status, Some(lineage))
            }
            Ok(item) => {
                if self.link.state().manager.is_none() && item.is_some() {
                    info!("connected to manager {manager} at {addr}");
                }
                // What it wants is heard before anything is tried again at once: a certificate for the role that it has no more
                // would end this session too.
                self.connected = item.is_some() && !std::mem::replace(&mut current.heard, true);
                // One that has just joined did not know yet when it said hello.
                if item.is_some() && lineage != Lineage(0) && self.lineage != Some(lineage) {
                    (self.lineage, self.remember_at) = (Some(lineage), Instant::default());
                }
                if item.is_some() || self.link.state().manager.is_some() {
                    self.remotes.served(&addr);
                    self.own_seen = Some(monotonic());
                    self.own_served = (monotonic(), addr.clone());
                    self.pause = Duration::ZERO;
                    self.link.set(LinkState {
                        manager: Some((manager, addr)),
                        clock_offset_ms,
                        trouble: String::new(),
                    });
                }
                let news = item.map_or(News::Nothing, |item| self.told(item));
                self.write_down(monotonic());
                news
            }
            Err(error) => {
                let status = error.into_status();
                self.refused(monotonic(), &addr, status, Some(lineage))
            }
        }
    }

    fn told(&mut self, item: SessionItem) -> News {
        let mut managers = item.managers.clone();
        // A manager that serves has a majority of those it names. Only one that names nobody else needs nobody's consent: it may
        // have been recovered on the wrong side of a cut, and when it is gone the others must be found again.
        if let [(only, at)] = &item.managers[..] {
            let others = self.managers.iter().filter(|(node, addr)| node != only && addr != at);
            managers.extend(others.map(|(_, addr)| (LEFT_OUT, addr.clone())));
        }
        if managers != self.managers && !managers.is_empty() {
            self.remotes.replace(managers.iter().map(|(_, addr)| addr.clone()));
            self.managers = managers;
            self.remember_at = Instant::default();
        }
        News::Told(Box::new(item))
    }

    /// Writes the managers down if it is time.
    fn write_down(&mut self, now: Instant) {
        if now >= self.remember_at {
            (self.remember)(&self.managers, self.lineage);
            self.remember_at = now + REMEMBER;
        }
    }

    /// One call, to the manager of the session if there is one, else to those that failed least.
    fn call<B: serde::Serialize>(&mut self, call: Call, body: &B) -> Result<Answer, Status> {
        let mut failure = Status::new(Code::Unavailable, "no manager's address is known");
        let mut first = self.session.as_ref().map(|current| current.addr.clone());
        for _ in 0..ATTEMPTS.min(self.remotes.len().max(1)) {
            if self.is_stopping() {
                break;
            }
            let Some(addr) = first.take().or_else(|| self.remotes.choose()) else { break };
            let called = self
                .connect(&addr)
                .and_then(|mut client| client.call(call, body, ATTEMPT).map_err(ClientError::into_status));
            match called {
                Ok(answer) => return Ok(answer),
                Err(status) if is_final(&status) => {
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

impl Swarm for Outside {
    fn wait(&mut self, deadline: Instant) -> News {
        if self.is_stopping() {
            return News::Stop;
        }
        if std::mem::take(&mut self.connected) {
            return News::Connected;
        }
        let now = monotonic();
        if self.session.is_some() {
            return self.listen(deadline);
        }
        // With a certificate that is over there is nothing to be had but a new one.
        let expired = self.own.identity().is_expired(wall_ms());
        if !expired && now >= self.retry_at {
            return self.begin(now);
        }
        let until = if expired { deadline } else { deadline.min(self.retry_at) };
        match self.stop.recv_until(until) {
            Received::TimedOut => News::Nothing,
            Received::Item(()) | Received::Closed => {
                self.stopped = true;
                News::Stop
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
        self.call(Call::Report, request)
    }

    fn roots(&mut self) -> Result<String, Status> {
        self.call(Call::GetRoot, &()).and_then(roots_in)
    }

    fn is_stopping(&self) -> bool {
        self.stopped || matches!(self.stop.recv_until(Instant::default()), Received::Item(()) | Received::Closed)
    }
}

/// Whether a manager's refusal is every manager's. One that is silent, or takes a certificate for over, speaks for itself.
pub const fn is_final(status: &Status) -> bool {
    !status.code.is_transient() && !matches!(status.code, Code::Unauthenticated | Code::DeadlineExceeded)
}

/// The roots in the answer to [`Call::GetRoot`].
pub fn roots_in(answer: Answer) -> Result<String, Status> {
    match answer {
        Answer::Root { root } => Ok(root),
        _ => Err(Status::new(Code::Internal, "the manager sent an unexpected answer")),
    }
}

/// The swarm's roots by somebody's word: believed only if our own certificate leads to them.
fn fetch_roots(addr: &str) -> Option<String> {
    let connect = |trust| {
        let config = pki::client_config(None, trust).ok()?;
        let server_name = pki::manager_name();
        let target = crate::transport::client::TlsTarget {
            addr: addr.to_owned(),
            server_name,
            config,
            expected: None,
            hello: None,
        };
        Client::tls(target, ATTEMPT).ok()
    };
    let answer = connect(pki::Trust::Anything)?.call(Call::GetRoot, &(), ATTEMPT);
    let roots = answer.map_err(ClientError::into_status).and_then(roots_in).ok()?;
    // A root with the right key may forbid the managers' names, and nothing that says so needs a signature.
    connect(pki::Trust::Roots(roots.clone()))?;
    Some(roots)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::Write as _;
    use std::os::unix::net::{UnixListener, UnixStream};
    use std::sync::mpsc;

    use super::*;
    use crate::base::codec::envelope;
    use crate::base::codec::frame::{self, FrameKind};
    use crate::base::pki::{NodeIdentity, RootCa};
    use crate::base::sys::metrics::Gauge;
    use crate::base::sys::queue::{Sender, bounded};
    use crate::base::types::api::{FEATURE_LEVEL, PROTOCOL};
    use crate::base::types::{ClusterId, Position, Role};

    const ADDR: &str = "10.0.0.1:4242";

    /// A worker in a session with a manager that tells it what it knows already, and then refuses it.
    struct Bench {
        outside: Outside,
        /// Something for each time that it wrote the managers down.
        written: mpsc::Receiver<()>,
        /// The other ends of its order to stop and of its session.
        _ends: (Sender<()>, UnixStream),
    }

    impl Bench {
        fn new() -> Self {
            let (node_id, cluster_id, hour) = (NodeId(9), ClusterId(1), Duration::from_secs(3600));
            let entropy = &mut SeededEntropy::new(5);
            let root = RootCa::generate(wall_ms(), entropy).unwrap();
            let key = pki::generate_key(entropy);
            let request = pki::signing_request(&key).unwrap();
            let chain =
                root.sign_request(&request, node_id, Role::Worker, cluster_id, wall_ms(), hour, entropy).unwrap();
            let own = Own::new(NodeIdentity::new(&chain, key).unwrap(), root.certificate_pem().to_owned());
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
            let mut outside = Outside::new(Parts {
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
            let client = Client::local(&path, ATTEMPT).unwrap();
            let request = SessionRequest { description: NodeDescription::default(), issuer: String::new() };
            let session = Session::begin(client, &request, ATTEMPT).unwrap();
            outside.session =
                Some(Current { session, addr: ADDR.to_owned(), not_after_ms, begun: monotonic(), heard: false });
            Self { outside, written, _ends: (stop, manager.join().unwrap()) }
        }

        fn listen(&mut self) -> News {
            self.outside.listen(monotonic() + ATTEMPT)
        }
    }

    #[test]
    fn a_manager_of_another_history_is_taken_when_there_is_no_other() {
        let mut bench = Bench::new();
        let now = monotonic();
        let check = |outside: &mut Outside, seconds, lineage| {
            outside.check_history(now + Duration::from_secs(seconds), "new:1", Lineage(lineage)).is_ok()
        };
        assert!(check(&mut bench.outside, 0, 2), "nothing was heard of any yet");
        assert!(matches!(bench.listen(), News::Told(_)));
        assert!(check(&mut bench.outside, 0, 1) && check(&mut bench.outside, 0, 0), "its own, and one that joins");
        assert!(!check(&mut bench.outside, 1, 2));
        bench.outside.remotes.failed(ADDR);
        // Who answered a moment ago may have a leader again soon.
        assert!(!check(&mut bench.outside, 2, 2));
        assert!(check(&mut bench.outside, 61, 2));
        // Those that answer and never serve are waited for some minutes.
        assert!(check(&mut bench.outside, 580, 1) && !check(&mut bench.outside, 590, 2));
        assert!(check(&mut bench.outside, 610, 2));
    }

    #[test]
    fn an_only_manager_that_was_restored_in_place_is_taken_at_once() {
        let mut bench = Bench::new();
        assert!(matches!(bench.listen(), News::Told(_)));
        assert!(bench.outside.check_history(monotonic(), ADDR, Lineage(2)).is_ok());
        bench.outside.remotes.replace([ADDR, "other:1"].map(str::to_owned));
        assert!(bench.outside.check_history(monotonic(), ADDR, Lineage(2)).is_err());
    }

    #[test]
    fn a_worker_tries_again_when_its_last_heartbeat_period_ends() {
        let mut bench = Bench::new();
        assert!(matches!(bench.listen(), News::Told(_)));
        let (lost, mut attempts) = (monotonic(), Vec::new());
        bench.outside.retry_at = lost;
        for _ in 0..100 {
            attempts.push(bench.outside.retry_at);
            bench.outside.fail(bench.outside.retry_at, Some(ADDR), Status::new(Code::Unavailable, "refused"));
        }
        assert!(attempts.contains(&(lost + MISSED * VOUCH)), "{attempts:?}");
    }

    #[test]
    fn a_session_that_has_just_ended_counts_as_an_answer() {
        let mut bench = Bench::new();
        assert!(matches!(bench.listen(), News::Told(_)));
        let now = monotonic();
        let check = |outside: &mut Outside, seconds| {
            outside.check_history(now + Duration::from_secs(seconds), "new:1", Lineage(2)).is_ok()
        };
        assert!(!check(&mut bench.outside, 0));
        bench.outside.remotes.failed(ADDR);
        assert!(!check(&mut bench.outside, 30) && check(&mut bench.outside, 61));
    }

    #[test]
    fn another_historys_word_that_this_node_was_removed_does_not_count() {
        for (own, counts) in [(1, true), (2, false)] {
            let mut bench = Bench::new();
            bench.outside.lineage = Some(Lineage(own));
            let status = Status::new(Code::PermissionDenied, "node 9 was removed from the swarm");
            let news = bench.outside.refused(monotonic(), ADDR, status, Some(Lineage(1)));
            assert_eq!(matches!(news, News::Removed(_)), counts, "{news:?}");
        }
    }

    #[test]
    fn a_manager_that_names_nobody_but_itself_has_no_other_forgotten() {
        let mut bench = Bench::new();
        let mut check = |named: &[(u128, &str)], known: &[&str]| {
            let managers = named.iter().map(|(node, addr)| (NodeId(*node), (*addr).to_owned())).collect();
            let (role, roots) = (Role::Worker, String::new());
            let item = SessionItem { role, desired_role: role, member: false, renew: false, roots, managers };
            bench.outside.told(item);
            let addrs: Vec<&str> = bench.outside.managers.iter().map(|(_, addr)| addr.as_str()).collect();
            assert_eq!((addrs.as_slice(), bench.outside.remotes.len()), (known, known.len()));
        };
        check(&[(1, "a:1"), (2, "b:1"), (3, "c:1")], &["a:1", "b:1", "c:1"]);
        for _ in 0..2 {
            check(&[(3, "c:1")], &["c:1", "a:1", "b:1"]);
        }
        check(&[(3, "d:1")], &["d:1", "a:1", "b:1"]);
        check(&[(1, "a:1")], &["a:1", "d:1", "b:1"]);
        // Two that agree are believed.
        check(&[(1, "a:1"), (2, "b:1")], &["a:1", "b:1"]);
    }

    #[test]
    fn managers_that_stay_the_same_are_written_down_once_a_day() {
        let mut bench = Bench::new();
        let began = monotonic();
        assert!(matches!(bench.listen(), News::Told(_)));
        assert_eq!(bench.written.try_iter().count(), 1);
        for (hours, expected) in [(23, 0), (25, 1), (26, 0)] {
            bench.outside.write_down(began + Duration::from_secs(hours * 3600));
            assert_eq!(bench.written.try_iter().count(), expected, "after {hours} h");
        }
    }

    #[test]
    fn a_manager_that_takes_the_certificate_for_over_is_believed_and_nobody_else() {
        let mut bench = Bench::new();
        assert!(matches!(bench.listen(), News::Told(_)));
        assert_eq!(bench.listen(), News::Refused);
        // Without a session it is our own word for a handshake that failed.
        let status = Status::new(Code::Unauthenticated, "the other side's certificate is expired");
        assert_eq!(bench.outside.refused(monotonic(), ADDR, status, None), News::Nothing);
    }
}
