//! The thread `agent`: carries out what the machine decides.

use std::collections::VecDeque;
use std::time::Duration;

use super::machine::{Effect, Event, Facts, Machine};
use super::own::Own;
use crate::base::pki::{self, Identity, NodeIdentity};
use crate::base::sys::entropy::{Entropy, OsEntropy};
use crate::base::sys::thread::{self, Thread};
use crate::base::sys::time::{Instant, monotonic, wall_ms};
use crate::base::types::api::{Answer, IssueRequest, ReportRequest, SessionItem};
use crate::base::types::object::{Availability, NodeDescription, Sensitive};
use crate::base::types::{ChangeId, Code, NodeId, Revision, Status, session};

/// How the agent hears of the swarm's wishes, and reaches who can fulfil its own.
pub trait Swarm: Send {
    /// Waits until there is news, until `deadline` at the latest.
    fn wait(&mut self, deadline: Instant) -> News;
    /// A revision that is not far in the past.
    fn revision(&mut self) -> Revision;
    /// Asks for a certificate, and waits for the answer for a few seconds at most.
    fn issue(&mut self, request: &IssueRequest) -> Result<Answer, Status>;
    /// Hands in a report, as [`Self::issue`].
    fn report(&mut self, request: &ReportRequest) -> Result<Answer, Status>;
    /// Asks for the swarm's roots, PEM, as [`Self::issue`].
    fn roots(&mut self) -> Result<String, Status>;
    /// Whether the node stops: what takes long is broken off.
    fn is_stopping(&self) -> bool;
}

/// What a wait ended with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The deadline passed.
    Nothing,
    /// A manager can be reached.
    Connected,
    /// The swarm says what it wants of this node.
    Told(Box<SessionItem>),
    /// Somebody says that these are the swarm's roots.
    Roots(String),
    /// A manager takes this node's certificate for over.
    Refused,
    /// A manager that could not be mistaken says that this node is no longer part of the swarm.
    Removed(Status),
    /// The node stops.
    Stop,
}

/// Writes down what must outlive the process.
pub trait Keep: Send {
    /// Replaces certificate and key, so that a crash leaves either both old ones or both new ones.
    fn renew(&self, identity: &NodeIdentity) -> Result<(), String>;
    /// Replaces the roots.
    fn trust(&self, roots: &str) -> Result<(), String>;
}

/// What else the node hears of: called on the agent's thread, must not block.
pub trait Follow: Send {
    /// The node has this certificate: at the beginning, and after each renewal.
    fn holds(&mut self, _identity: &Identity) {}
    /// The swarm wants this, or the certificate is another: `identity` is what it says now.
    fn told(&mut self, identity: &Identity, item: &SessionItem);
    /// The node was removed from the swarm.
    fn removed(&mut self, why: &Status);
    /// The node's description, if it can change while the node runs. The agent reports each new one.
    fn description(&mut self) -> Option<NodeDescription> {
        None
    }
    /// The leader has stored this description.
    fn described(&mut self, _description: &NodeDescription) {}
}

/// What an agent is made of.
pub struct Agent<S> {
    /// The identity it keeps alive.
    pub own: Own,
    /// The way to the swarm.
    pub swarm: S,
    /// The way to the disk.
    pub keep: Box<dyn Keep>,
    /// Who else wants to know.
    pub follow: Box<dyn Follow>,
    /// This machine.
    pub description: NodeDescription,
    /// Where others reach this node; empty for one that listens nowhere.
    pub advertise: String,
}

impl<S> std::fmt::Debug for Agent<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agent").field("own", &self.own).finish_non_exhaustive()
    }
}

/// The wall clock is looked at so often: it may jump, and goes on while the machine sleeps.
const LOOK: Duration = Duration::from_secs(5);
/// A certificate that the swarm cannot sign at the moment is waited for so long within one attempt.
const PATIENCE: Duration = Duration::from_secs(20);
/// Before a new description is reported again.
const DESCRIBE_PAUSE: Duration = Duration::from_secs(2);
/// Between two questions for it.
const PAUSE: Duration = Duration::from_millis(500);

/// Starts the thread. It ends when its [`Swarm`] says [`News::Stop`], or after the node was removed.
pub fn spawn<S: Swarm + 'static>(agent: Agent<S>) -> std::io::Result<Thread> {
    thread::spawn("agent", move || Runner::new(agent).run())
}

struct Runner<S> {
    agent: Agent<S>,
    machine: Machine,
    /// What the swarm wanted last.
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
            self.report_new_description();
            let latest = monotonic() + LOOK;
            let deadline = self.machine.next_deadline().map_or(latest, |due| due.min(latest));
            match self.agent.swarm.wait(deadline) {
                News::Nothing => self.handle(Event::Tick),
                News::Connected => self.handle(Event::Connected),
                News::Told(item) => {
                    let (role, renew, roots) = (item.role, item.renew, item.roots.clone());
                    self.agent.follow.told(&self.agent.own.identity(), &item);
                    self.item = Some(item);
                    self.handle(Event::Told { role, renew, roots });
                }
                News::Roots(roots) => self.handle(Event::Offered(roots)),
                News::Refused => self.handle(Event::Refused),
                News::Removed(why) => return self.agent.follow.removed(&why),
                News::Stop => return,
            }
        }
    }

    fn report_new_description(&mut self) {
        if let Some(description) = self.agent.follow.description().filter(|new| *new != self.agent.description) {
            self.agent.description = description;
            self.describe_at.get_or_insert_default();
        }
        // Until the swarm has spoken there is nobody to tell, and the machine's own first report follows then.
        if self.item.is_some() && self.describe_at.is_some_and(|at| at <= monotonic()) {
            self.describe_at = self.report().err().map(|_| monotonic() + DESCRIBE_PAUSE);
        }
    }

    fn handle(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for effect in self.machine.step(monotonic(), wall_ms(), event) {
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
            // With the revision that the refusal came with, a new request is not too old.
            Effect::Renew => {
                match self
                    .renew()
                    .or_else(|status| if session::is_forgotten(&status) { self.renew() } else { Err(status) })
                {
                    Ok(identity) => {
                        let role = identity.role.name();
                        let end = crate::base::types::Timestamp(identity.not_after_ms);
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

    /// Gets a certificate for a key of its own, and uses it.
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
        let until = monotonic() + PATIENCE;
        let identity = loop {
            match self.agent.swarm.issue(&request) {
                Ok(Answer::Certificate { node_id, chain, .. }) => match NodeIdentity::new(&chain, key.clone()) {
                    Ok(identity) => {
                        self.learn_roots(&identity);
                        break check(identity, node_id, &own)?;
                    }
                    // The one before it: the new one is not signed yet.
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
            std::thread::sleep(PAUSE);
        };
        let failed = |why: String| Status::new(Code::Internal, format!("the new certificate is not used: {why}"));
        self.agent.keep.renew(&identity).map_err(failed)?;
        let certificate = *identity.identity();
        own.renew(identity)?;
        Ok(certificate)
    }

    /// A node that was off when a rotation ended, and whose certificate is over since, gets its next one of a root that it has
    /// not heard of: it has no session in which it would have.
    fn learn_roots(&mut self, next: &NodeIdentity) {
        if next.verify_at_its_time(&self.agent.own.roots(), wall_ms()).is_ok() {
            return;
        }
        let roots = self.agent.swarm.roots().map_err(|status| status.to_string());
        match roots
            .and_then(|roots| self.trust(&roots).map_err(|(Untrusted::Foreign(why) | Untrusted::Unwritten(why))| why))
        {
            Ok(()) => info!("this node trusts the swarm's new root certificates"),
            Err(why) => warn!("rejected the root certificate that signed the next certificate: {why}"),
        }
    }

    /// Takes roots that signed our own certificate.
    fn trust(&self, roots: &str) -> Result<(), Untrusted> {
        let own = &self.agent.own;
        own.node().verify_signed_by(roots, wall_ms()).map_err(|error| Untrusted::Foreign(error.to_string()))?;
        self.agent.keep.trust(roots).map_err(Untrusted::Unwritten)?;
        own.trust(roots.to_owned()).map_err(|error| Untrusted::Unwritten(error.to_string()))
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

/// Why roots are not in use.
enum Untrusted {
    /// They did not sign our own certificate.
    Foreign(String),
    /// They cannot be written down.
    Unwritten(String),
}

fn facts(identity: &Identity) -> Facts {
    let Identity { role, not_before_ms, not_after_ms, .. } = *identity;
    Facts { role, not_before_ms, not_after_ms }
}

/// A certificate is taken for what it is only if it is ours, and a root that we trust signed it.
fn check(identity: NodeIdentity, node_id: NodeId, own: &Own) -> Result<NodeIdentity, Status> {
    let (before, after) = (own.identity(), *identity.identity());
    if (after.node_id, after.cluster_id) != (before.node_id, before.cluster_id) || node_id != before.node_id {
        let message = format!("the swarm sent a certificate for node {} of swarm {}", after.node_id, after.cluster_id);
        return Err(Status::new(Code::Internal, message));
    }
    identity.verify_at_its_time(&own.roots(), wall_ms())?;
    Ok(identity)
}
