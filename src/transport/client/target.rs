//! Where a client connects to, and the hellos that open a connection.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::managers::Managers;
use super::{Client, ClientError, Connection, GRACE, SshTarget};
use skep_base::codec::envelope;
use skep_base::codec::frame::FrameKind;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::Principal;
use skep_base::types::api::Hello;
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::{Code, NodeId, Status, floor};

/// A manager on the network.
#[derive(Clone, Debug)]
pub struct TlsTarget {
    /// `host:port`.
    pub addr: String,
    /// The server name passed to the certificate verifier of `config`.
    pub server_name: rustls::pki_types::ServerName<'static>,
    /// The trusted roots and the caller's certificate.
    pub config: Arc<rustls::ClientConfig>,
    /// The node that must answer.
    pub expected: Option<NodeId>,
    /// The hello to send first, if the caller is a manager.
    pub hello: Option<Hello>,
}

/// What a client connects to, and reconnects to after its connection broke.
#[derive(Clone, Debug)]
pub(super) enum Target {
    Local(PathBuf),
    /// The control socket of this process, with the principal of all requests.
    ActingFor(PathBuf, Principal),
    Tls(Box<TlsTarget>),
    Ssh(SshTarget),
    /// The managers of a context.
    Any(Arc<Managers>),
}

/// These connect to a node below the floor too. Only the installer may do that, to learn what it would upgrade.
impl Client {
    #[doc(hidden)]
    pub fn local_of_any_level(path: &Path, timeout: Duration) -> Result<Self, ClientError> {
        let deadline = monotonic() + timeout;
        Self::of_any_level(Connection::local(path, deadline)?, Target::Local(path.to_owned()), deadline)
    }

    #[doc(hidden)]
    pub fn tls_of_any_level(target: TlsTarget, timeout: Duration) -> Result<Self, ClientError> {
        let deadline = monotonic() + timeout;
        Self::of_any_level(Connection::tls(&target, deadline)?, Target::Tls(Box::new(target)), deadline)
    }

    fn of_any_level(mut connection: Connection, target: Target, deadline: Instant) -> Result<Self, ClientError> {
        let hello = target.read_hello_of_any_level(&mut connection, deadline)?;
        Ok(Self::connected(target, connection, hello))
    }
}

impl Target {
    pub(super) fn connect(&self, deadline: Instant) -> Result<(Connection, Hello), ClientError> {
        let mut connection = match self {
            Self::Local(path) | Self::ActingFor(path, _) => Connection::local(path, deadline)?,
            Self::Tls(target) => Connection::tls(target, deadline)?,
            Self::Ssh(target) => Connection::ssh(target, Some(deadline))?,
            Self::Any(managers) => return managers.connect(deadline),
        };
        let hello = self.read_hello(&mut connection, deadline)?;
        if let Self::ActingFor(_, principal) = self {
            let body = envelope::with_principal(*principal, &[]);
            connection.send(FrameKind::Hello, 0, &body, deadline).map_err(ClientError::before_sending)?;
        }
        Ok((connection, hello))
    }

    pub(super) fn uses_ssh(&self) -> bool {
        match self {
            Self::Ssh(_) => true,
            Self::Any(managers) => managers.uses_ssh(),
            Self::Local(_) | Self::ActingFor(..) | Self::Tls(_) => false,
        }
    }

    /// Exchanges the hellos, and refuses a peer below the floor.
    pub(super) fn read_hello(&self, connection: &mut Connection, deadline: Instant) -> Result<Hello, ClientError> {
        let hello = self.read_hello_of_any_level(connection, deadline)?;
        floor::check(connection.peer(), hello.feature_level).map_err(ClientError::Refused)?;
        Ok(hello)
    }

    fn read_hello_of_any_level(&self, connection: &mut Connection, deadline: Instant) -> Result<Hello, ClientError> {
        let deadline = deadline + connection.greeting_allowance();
        if let Self::Tls(target) = self
            && let Some(hello) = &target.hello
        {
            connection.send(FrameKind::Hello, 0, &envelope::encode(hello), deadline)?;
        }
        let began = monotonic();
        let hello: Hello = match connection.receive(Some(deadline + GRACE)).map_err(ClientError::before_sending)? {
            (header, body) if header.kind == FrameKind::Hello => {
                envelope::decode(&body, MAX_FRAME_BYTES).map_err(ClientError::undecodable)?
            }
            (header, body) if header.kind == FrameKind::Error => return Err(ClientError::refusal(&body)),
            _ => return Err(ClientError::garbled("a first frame that is not a hello")),
        };
        if matches!(self, Self::Tls(_)) {
            // The hello answers the end of the handshake.
            connection.note_exchange(monotonic().since(began));
        }
        let expected = match self {
            Self::Local(_) | Self::ActingFor(..) | Self::Ssh(_) | Self::Any(_) => None,
            Self::Tls(target) => target.expected,
        };
        match expected {
            Some(expected) if hello.node_id != expected => {
                let message = format!("{} is node {}, not {expected}", connection.peer(), hello.node_id);
                Err(ClientError::Refused(Status::new(Code::Unauthenticated, message)))
            }
            _ => Ok(hello),
        }
    }
}
