//! Takes the daemon's ports back from a shim that has published them under the daemon's earlier flags.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use super::layout::Layout;
use super::protocol::{Connection, Request};
use crate::network::proxy;
use skep_base::sys::time::monotonic;
use skep_transport::client::connect_unix;

/// Returns when the daemon can bind `listeners`, as far as its shim is concerned. The caller holds the lock of the data
/// directory. A failure shows when the daemon binds.
pub fn reclaim(data_dir: &Path, listeners: &[(String, SocketAddr)]) {
    let layout = Layout::of(data_dir);
    let published = proxy::saved_tcp_ports(&layout.ingress_ports());
    let is_taken = |address: &SocketAddr| {
        published.contains(&address.port())
            && TcpListener::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    let is_any_taken = || listeners.iter().any(|(_, address)| is_taken(address));
    if !is_any_taken() {
        return;
    }
    let Ok(mut connection) = connect_unix(&layout.socket(), PATIENCE).and_then(Connection::new) else { return };
    info!("asking the shim to close the published ports that the daemon needs");
    connection.queue(&Request::LeaveFree(listeners.to_vec()));
    let deadline = monotonic() + PATIENCE;
    while connection.flush().is_ok() && is_any_taken() && monotonic() < deadline {
        std::thread::sleep(POLL);
    }
}

/// The shim may first execute a new binary.
const PATIENCE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);
