//! The blocking part of a simulated node: getting a certificate, and opening its two connections.

use std::sync::Arc;
use std::time::Duration;

use skep_base::pki::{self, NodeIdentity, PkiError, Trust};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::api::{Answer, Call, IssueRequest, ReportRequest, SessionRequest};
use skep_base::types::object::{Availability, NodeDescription, Sensitive};
use skep_base::types::{ChangeId, Code, Status};
use skep_transport::client::{AssignmentStream, Client, ClientError, Session, TlsTarget};

/// What a node needs to join.
#[derive(Debug)]
pub struct Swarm {
    /// The executor's name, which is also the prefix of the nodes' names.
    pub name: String,
    pub managers: Vec<String>,
    /// The root certificate, in PEM.
    pub root: String,
    pub token: Sensitive,
}

/// Connects one simulated node. It remembers the completed steps, so that a retry does not repeat them.
#[derive(Debug)]
pub struct Dialer {
    pub number: usize,
    /// The number of attempts so far. Each attempt uses the next manager.
    attempts: usize,
    certificate: Option<Certificate>,
    has_reported: bool,
}

#[derive(Debug)]
struct Certificate {
    issuer: String,
    config: Arc<rustls::ClientConfig>,
}

#[derive(Debug)]
pub struct Link {
    pub session: Session,
    pub assignments: AssignmentStream,
}

impl Dialer {
    pub const fn new(number: usize) -> Self {
        Self { number, attempts: 0, certificate: None, has_reported: false }
    }

    pub fn dial(&mut self, swarm: &Swarm) -> Result<Link, ClientError> {
        let addr = &swarm.managers[(self.number + self.attempts) % swarm.managers.len()];
        self.attempts += 1;
        let description = describe(&swarm.name, self.number);
        let certificate = match &mut self.certificate {
            Some(certificate) => certificate,
            none => none.insert(join(swarm, addr, &description)?),
        };
        let mut client = connect(addr, certificate.config.clone())?;
        let issuer = certificate.issuer.clone();
        if !self.has_reported {
            let change = ChangeId(OsEntropy.next_u128());
            let after = client.hello().revision;
            let description = description.clone();
            let issuer = issuer.clone();
            client.call(
                Call::Report,
                &ReportRequest { change, after, description, issuer, addr: String::new() },
                TIMEOUT,
            )?;
            self.has_reported = true;
        }
        let session = Session::begin(client, &SessionRequest { description, issuer }, TIMEOUT)?;
        Ok(Link { session, assignments: AssignmentStream::open(connect(addr, certificate.config.clone())?, None)? })
    }
}

fn describe(name: &str, number: usize) -> NodeDescription {
    let mut description = NodeDescription {
        hostname: format!("{name}-{number}"),
        nano_cpus: 4_000_000_000,
        memory_bytes: 8 << 30,
        ..NodeDescription::default()
    };
    description.state_feature_level();
    description.update_facts(|facts| facts.executors = [(name.to_owned(), Ok(()))].into());
    description
}

fn join(swarm: &Swarm, addr: &str, description: &NodeDescription) -> Result<Certificate, ClientError> {
    let unusable = |error: PkiError| ClientError::Refused(error.into());
    let config = |identity: Option<&NodeIdentity>| {
        pki::client_config(identity, Trust::Roots(swarm.root.clone())).map_err(unusable)
    };
    let mut client = connect(addr, config(None)?)?;
    let key = pki::generate_key(&mut OsEntropy);
    let request = IssueRequest {
        change: ChangeId(OsEntropy.next_u128()),
        after: client.hello().revision,
        csr: pki::signing_request(&key).map_err(unusable)?,
        token: swarm.token.clone(),
        role: None,
        description: description.clone(),
        availability: Availability::Active,
    };
    let Answer::Certificate { chain, .. } = client.call(Call::Issue, &request, TIMEOUT)? else {
        return Err(ClientError::Refused(Status::new(Code::Internal, "the manager sent no certificate")));
    };
    let identity = NodeIdentity::new(&chain, key).map_err(unusable)?;
    let issuer = pki::issuer_of(identity.chain_pem(), &swarm.root).unwrap_or_default();
    Ok(Certificate { issuer, config: config(Some(&identity))? })
}

fn connect(addr: &str, config: Arc<rustls::ClientConfig>) -> Result<Client, ClientError> {
    let target =
        TlsTarget { addr: addr.to_owned(), server_name: pki::manager_name(), config, expected: None, hello: None };
    Client::tls(target, TIMEOUT)
}

const TIMEOUT: Duration = Duration::from_secs(10);
