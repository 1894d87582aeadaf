//! The connections on which the documents are read.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use skep_base::sys::mutex::lock;
use skep_base::sys::time::monotonic;
use skep_base::types::{Code, Status};
use skep_transport::client::{Client, ClientError, Dialer};

pub(super) enum Connections {
    /// A node connects to its own control socket for each document.
    #[cfg(node)]
    Local(std::path::PathBuf),
    /// A laptop keeps its connections, because a new one costs a handshake or a session of ssh.
    Kept {
        dialer: Dialer,
        timeout: Duration,
        clients: Vec<Mutex<Option<Client>>>,
        /// Allows one more connection while all are busy. A read whose manager is gone repeats itself until its timeout,
        /// but a new connection says at once what is wrong.
        spare: Mutex<()>,
    },
}

impl Connections {
    pub fn kept(dialer: Dialer, timeout: Duration) -> Self {
        Self::Kept { dialer, timeout, clients: (0..KEPT).map(|_| Mutex::default()).collect(), spare: Mutex::default() }
    }

    pub fn read<T>(&self, read: impl FnOnce(&mut Client) -> Result<T, ClientError>) -> Result<T, ClientError> {
        match self {
            #[cfg(node)]
            Self::Local(socket) => read(&mut Client::local(socket, Duration::from_secs(1))?),
            Self::Kept { dialer, timeout, clients, spare } => {
                let Some(mut place) = await_free(clients) else {
                    let _only_one = lock(spare);
                    return dialer.client(*timeout).and_then(|mut client| read(&mut client)).map_err(passed_on);
                };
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

fn await_free(clients: &[Mutex<Option<Client>>]) -> Option<MutexGuard<'_, Option<Client>>> {
    let deadline = monotonic() + PATIENCE;
    while monotonic() < deadline {
        if let Some(free) = clients.iter().find_map(|client| client.try_lock().ok()) {
            return Some(free);
        }
        std::thread::sleep(POLL_PAUSE);
    }
    None
}

/// Lets the page show the client's own words, as the command line does. They may say that a manager has no leader.
fn passed_on(error: ClientError) -> ClientError {
    match error {
        ClientError::Refused(status) => ClientError::Refused(status),
        // The key was refused during the handshake, or on a connection that was open.
        error if error.status().code == Code::Unauthenticated => ClientError::Refused(error.into_status()),
        error => ClientError::Refused(Status::new(Code::Unavailable, error.into_status().message)),
    }
}

/// sshd allows ten sessions on a connection (`MaxSessions`), and streams to the nodes need the others.
const KEPT: usize = 3;
const PATIENCE: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(10);
