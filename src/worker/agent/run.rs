//! The thread `agent`: carries out what the machine decides.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use super::machine::{Effect, Event, Facts, Machine};
use super::own::SharedIdentity;
use skep_base::pki::{self, Identity, NodeIdentity};
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Answer, IssueRequest, ReportRequest, SessionItem};
use skep_base::types::object::{Availability, NodeDescription, Sensitive};
use skep_base::types::{ChangeId, Code, NodeId, Revision, Status, session};

/// The agent's interface to the swarm: receives updates and sends requests.
pub trait Swarm: Send {
    /// Waits for the next event, until `deadline` at the latest.
    fn wait(&mut self, deadline: Instant) -> SwarmEvent;
    /// A recent revision of the store.
    fn revision(&mut self) -> Revision;
    /// Asks for a certificate, and waits for the answer for a few seconds at most.
    fn issue(&mut self, request: &IssueRequest) -> Result<Answer, Status>;
    /// Sends a report, and waits as [`Self::issue`] does.
    fn report(&mut self, request: &ReportRequest) -> Result<Answer, Status>;
    /// Requests the swarm's roots (PEM), and waits as [`Self::issue`] does.
    fn roots(&mut self) -> Result<String, Status>;
    /// Whether the node is stopping. The agent then abandons long operations.
    fn is_stopping(&self) -> bool;
}

/// The result of [`Swarm::wait`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwarmEvent {
    /// The deadline passed.
    Nothing,
    /// A manager can be reached.
    Connected,
    /// The swarm sent this node's desired state.
    Told(Box<SessionItem>),
    /// An unauthenticated peer offered these roots (PEM).
    Roots(String),
    /// A manager rejected this node's certificate as expired.
    Refused,
    /// This node's removal from the swarm is confirmed.
    Removed(Status),
    /// The node is stopping.
    Stop,
}

/// Durable storage for the node's certificate, key and roots.
pub trait IdentityStore: Send {
    /// Replaces certificate and key, so that a crash leaves either both old ones or both new ones.
    fn renew(&self, identity: &NodeIdentity) -> io::Result<()>;
    /// Replaces the roots.
    fn trust(&self, roots: &str) -> io::Result<()>;
}

/// Callbacks that inform the rest of the node. They run on the agent's thread and must not block.
pub trait Observer: Send {
    /// Called with the node's identity at startup and after each renewal.
    fn holds(&mut self, _identity: &Identity) {}
    /// Called after each update from the swarm and each later renewal, with the current identity and the latest update.
    fn told(&mut self, identity: &Identity, item: &SessionItem);
    /// The node was removed from the swarm.
    fn removed(&mut self, why: &Status);
    /// The node's description, if it can change while the node runs. The agent reports each new one.
    fn description(&mut self) -> Option<NodeDescription> {
        None
    }
    /// The leader has stored this description.
    fn described(&mut self, _description: &NodeDescription) {}
    /// Called after each event, and at least once a second.
    fn tick(&mut self) {}
    /// The node's advertised address, if it can change while the node runs. The agent reports each new one.
    fn advertise(&mut self) -> Option<String> {
        None
    }
}

/// The components of an agent, passed to [`spawn`].
pub struct Agent<S> {
    /// The identity that the agent keeps current.
    pub own: SharedIdentity,
    /// The connection to the swarm.
    pub swarm: S,
    /// The storage for the certificate, key and roots.
    pub keep: Box<dyn IdentityStore>,
    /// The callbacks that inform the rest of the node.
    pub follow: Box<dyn Observer>,
    /// The description of this machine.
    pub description: NodeDescription,
    /// The node's advertised address; empty if the node does not listen.
    pub advertise: String,
}

impl<S> std::fmt::Debug for Agent<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agent").field("own", &self.own).finish_non_exhaustive()
    }
}

/// How often the node's description and the wall clock are checked. The clock may jump, and it keeps running while the machine
/// is suspended.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long one renewal attempt waits for a certificate that the swarm cannot sign yet.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a failed report of a new description is retried.
const DESCRIBE_PAUSE: Duration = Duration::from_secs(2);
/// The pause between certificate requests within one renewal attempt.
const ISSUE_PAUSE: Duration = Duration::from_millis(500);

/// Starts the thread. It ends when its [`Swarm`] says [`SwarmEvent::Stop`], or after the node was removed.
pub fn spawn<S: Swarm + 'static>(agent: Agent<S>) -> std::io::Result<Thread> {
    thread::spawn("agent", move || Runner::new(agent).run())
}

struct Runner<S> {
    agent: Agent<S>,
    machine: Machine,
    /// The latest update from the swarm.
    item: Option<Box<SessionItem>>,
    /// When to report a description that has changed.
    describe_at: Option<Instant>,
}

impl<S: Swarm> Runner<S> {
    fn new(agent: Agent<S>) -> Self {
        let machine = Machine::new(facts(&agent.own.identity()), agent.own.roots(), OsEntropy.next_u64());
        Self { agent, machine, item: None, describe_at: None }
    }

    fn run(mut self) {
        self.agent.own.note(self.machine.renews_at_ms(), None);
        self.agent.follow.holds(&self.agent.own.identity());
        self.handle(Event::Tick);
        loop {
            self.agent.follow.tick();
            self.report_new_description();
            let latest = monotonic() + CHECK_INTERVAL;
            let deadline = self.machine.next_deadline().map_or(latest, |due| due.min(latest));
            match self.agent.swarm.wait(deadline) {
                SwarmEvent::Nothing => self.handle(Event::Tick),
                SwarmEvent::Connected => self.handle(Event::Connected),
                SwarmEvent::Told(item) => {
                    let role = item.role;
                    let renew = item.renew;
                    let roots = item.roots.clone();
                    self.agent.follow.told(&self.agent.own.identity(), &item);
                    self.item = Some(item);
                    self.handle(Event::Told { role, renew, roots });
                }
                SwarmEvent::Roots(roots) => self.handle(Event::Offered(roots)),
                SwarmEvent::Refused => self.handle(Event::Refused),
                SwarmEvent::Removed(why) => return self.agent.follow.removed(&why),
                SwarmEvent::Stop => return,
            }
        }
    }

    fn report_new_description(&mut self) {
        if let Some(description) = self.agent.follow.description().filter(|new| *new != self.agent.description) {
            self.agent.description = description;
            self.describe_at.get_or_insert_default();
        }
        if let Some(advertise) = self.agent.follow.advertise().filter(|new| *new != self.agent.advertise) {
            self.agent.advertise = advertise;
            self.describe_at.get_or_insert_default();
        }
        // Wait for the swarm's first update. No manager is connected before it, and the machine's first report follows
        // it.
        if self.item.is_some() && self.describe_at.is_some_and(|at| at <= monotonic()) {
            self.describe_at = self.report().err().map(|_| monotonic() + DESCRIBE_PAUSE);
        }
    }

    fn handle(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for effect in self.machine.step(monotonic(), self.agent.own.now_ms(), event) {
                if self.agent.swarm.is_stopping() {
                    return;
                }
                events.push_back(self.carry_out(effect));
            }
        }
        self.agent.own.note(self.machine.renews_at_ms(), None);
    }

    fn carry_out(&mut self, effect: Effect) -> Event {
        match effect {
            // If the request's revision was too old, retry once with the revision learned from the refusal.
            Effect::Renew => {
                match self
                    .renew()
                    .or_else(|status| if session::is_forgotten(&status) { self.renew() } else { Err(status) })
                {
                    Ok(identity) => {
                        let role = identity.role.name();
                        let end = skep_base::types::Timestamp(identity.not_after_ms);
                        info!("this node has a new certificate: {role}, valid until {end}");
                        self.agent.own.note(self.machine.renews_at_ms(), Some(String::new()));
                        self.agent.follow.holds(&identity);
                        if let Some(item) = &self.item {
                            self.agent.follow.told(&identity, item);
                        }
                        Event::Renewed(facts(&identity))
                    }
                    Err(status) => {
                        let is_known = self.agent.own.report().trouble == status.message;
                        let level = if is_known { log::Level::Debug } else { log::Level::Warn };
                        log!(level, "no new certificate yet: {status}");
                        self.agent.own.note(self.machine.renews_at_ms(), Some(status.message));
                        Event::NotRenewed
                    }
                }
            }
            Effect::Trust(roots) => match self.trust(&roots) {
                Ok(()) => {
                    info!("this node trusts the swarm's new root certificates");
                    Event::Trusted(roots)
                }
                Err(Untrusted::Foreign(why)) => {
                    warn!("rejected the offered root certificates: {why}");
                    Event::NotTrusted
                }
                Err(Untrusted::Unwritten(why)) => {
                    warn!("cannot save the swarm's new root certificates, so the old ones stay in use: {why}");
                    Event::NotWritten
                }
            },
            Effect::Report => match self.report() {
                Ok(()) => Event::Reported,
                Err(status) => {
                    debug!("this node's report did not arrive: {status}");
                    Event::NotReported
                }
            },
        }
    }

    /// Generates a key, obtains a certificate for it, and saves and uses both.
    fn renew(&mut self) -> Result<Identity, Status> {
        let own = self.agent.own.clone();
        let key = pki::generate_key(&mut OsEntropy);
        let request = IssueRequest {
            change: ChangeId::ordered(wall_ms(), OsEntropy.next_u128()),
            after: self.agent.swarm.revision(),
            csr: pki::signing_request(&key)?,
            token: Sensitive::default(),
            role: None,
            description: self.agent.description.clone(),
            availability: Availability::Active,
        };
        let until = monotonic() + ISSUE_TIMEOUT;
        let identity = loop {
            match self.agent.swarm.issue(&request) {
                Ok(Answer::Certificate { node_id, chain, .. }) => match NodeIdentity::new(&chain, key.clone()) {
                    Ok(identity) => {
                        self.learn_roots(&identity);
                        break check(identity, node_id, &own)?;
                    }
                    // The manager returned the previous certificate, because the new one is not signed yet.
                    Err(pki::PkiError::KeyMismatch { .. }) if monotonic() < until => {}
                    Err(error) => return Err(error.into()),
                },
                Ok(_) => return Err(Status::new(Code::Internal, "the manager sent an unexpected answer")),
                Err(status) if status.code.is_transient() && !status.hopeless && monotonic() < until => {
                    debug!("waiting for a new certificate: {status}");
                }
                Err(status) => return Err(status),
            }
            if self.agent.swarm.is_stopping() {
                return Err(Status::new(Code::Unavailable, "the node stops"));
            }
            std::thread::sleep(ISSUE_PAUSE);
        };
        let failed = |why: io::Error| Status::new(Code::Internal, format!("the new certificate is not used: {why}"));
        self.agent.keep.renew(&identity).map_err(failed)?;
        let certificate = *identity.identity();
        own.renew(identity)?;
        Ok(certificate)
    }

    /// Fetches the roots if `next` is signed by an unknown one. This happens if a node missed the end of a rotation and
    /// its certificate has expired since: it then has no session that would deliver the new root.
    fn learn_roots(&mut self, next: &NodeIdentity) {
        if next.verify_at_its_time(&self.agent.own.roots(), wall_ms()).is_ok() {
            return;
        }
        let roots = self.agent.swarm.roots().map_err(|status| status.to_string());
        match roots.and_then(|roots| self.trust(&roots).map_err(|error| error.to_string())) {
            Ok(()) => info!("this node trusts the swarm's new root certificates"),
            Err(why) => warn!("rejected the root certificate that signed the next certificate: {why}"),
        }
    }

    /// Saves and uses `roots` if they signed this node's certificate.
    fn trust(&self, roots: &str) -> Result<(), Untrusted> {
        let own = &self.agent.own;
        own.node().verify_signed_by(roots, wall_ms()).map_err(Untrusted::Foreign)?;
        self.agent.keep.trust(roots).map_err(Untrusted::Unwritten)?;
        own.trust(roots.to_owned()).map_err(|error| Untrusted::Unwritten(io::Error::other(error)))
    }

    fn report(&mut self) -> Result<(), Status> {
        let own = &self.agent.own;
        let description =
            NodeDescription { trust_root_digest: pki::root_digest(&own.roots()), ..self.agent.description.clone() };
        let request = ReportRequest {
            change: ChangeId::ordered(wall_ms(), OsEntropy.next_u128()),
            after: self.agent.swarm.revision(),
            description,
            issuer: own.issuer(),
            addr: self.agent.advertise.clone(),
        };
        self.agent.swarm.report(&request).map(|_| self.agent.follow.described(&request.description))
    }
}

/// Why offered roots were not adopted.
#[derive(Debug, thiserror::Error)]
enum Untrusted {
    /// The roots did not sign this node's certificate.
    #[error(transparent)]
    Foreign(pki::PkiError),
    /// The roots could not be saved or used.
    #[error(transparent)]
    Unwritten(io::Error),
}

fn facts(identity: &Identity) -> Facts {
    let Identity { role, not_before_ms, not_after_ms, .. } = *identity;
    Facts { role, not_before_ms, not_after_ms }
}

/// Checks that a new certificate names this node and this swarm, and chains to a trusted root.
fn check(identity: NodeIdentity, node_id: NodeId, own: &SharedIdentity) -> Result<NodeIdentity, Status> {
    let before = own.identity();
    let after = *identity.identity();
    if (after.node_id, after.cluster_id) != (before.node_id, before.cluster_id) || node_id != before.node_id {
        let message = format!("the swarm sent a certificate for node {} of swarm {}", after.node_id, after.cluster_id);
        return Err(Status::new(Code::Internal, message));
    }
    identity.verify_at_its_time(&own.roots(), wall_ms())?;
    Ok(identity)
}
