//! The connections on which the documents are read.

use std::sync::Mutex;
use std::time::Duration;

use skep_base::sys::mutex::lock;
use skep_base::types::{Code, Status};
use skep_transport::client::{Client, ClientError, Dialer};

pub(super) enum Connections {
    /// A node connects to its own control socket for each document.
    #[cfg(node)]
    Local(std::path::PathBuf),
    /// A laptop keeps its connections, because a new one costs a handshake or a session of ssh.
    Kept { dialer: Dialer, timeout: Duration, clients: Vec<Mutex<Option<Client>>> },
}

impl Connections {
    pub fn kept(dialer: Dialer, timeout: Duration) -> Self {
        Self::Kept { dialer, timeout, clients: (0..KEPT).map(|_| Mutex::default()).collect() }
    }

    pub fn read<T>(&self, read: impl FnOnce(&mut Client) -> Result<T, ClientError>) -> Result<T, ClientError> {
        match self {
            #[cfg(node)]
            Self::Local(socket) => read(&mut Client::local(socket, Duration::from_secs(1))?),
            Self::Kept { dialer, timeout, clients } => {
                let free = clients.iter().find_map(|client| client.try_lock().ok());
                let mut place = free.unwrap_or_else(|| lock(&clients[0]));
                let mut client = match place.take() {
                    Some(client) => client,
                    None => dialer.client(*timeout).map_err(passed_on)?,
                };
                let result = read(&mut client);
                if matches!(result, Ok(_) | Err(ClientError::Refused(_))) {
                    *place = Some(client);
                }
                result.map_err(passed_on)
            }
        }
    }
}

/// Lets the page show the client's own words, as the command line does. They may say that a manager has no leader.
fn passed_on(error: ClientError) -> ClientError {
    match error {
        ClientError::Refused(status) => ClientError::Refused(status),
        error => ClientError::Refused(Status::new(Code::Unavailable, error.into_status().message)),
    }
}

/// sshd allows ten sessions on a connection (`MaxSessions`), and streams to the nodes need the others.
const KEPT: usize = 3;
