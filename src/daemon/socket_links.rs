//! Links from the default paths of a node's sockets to the paths that its flags name.
//!
//! With them, moving a socket breaks neither root's command line nor a running container that has mounted the Docker socket.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_deploy::command::context::{DOCKER_SOCKET_FILE, SOCKET_FILE};
use skep_transport::client::connect_unix;

/// Dropping it removes the links.
#[derive(Debug, Default)]
pub struct SocketLinks(Vec<PathBuf>);

impl SocketLinks {
    /// Does nothing if `link` is the socket. The caller's node holds the lock of the data directory.
    pub fn add(&mut self, link: PathBuf, socket: &Path) {
        if self.0.contains(&link) || fs::canonicalize(&link).ok() == fs::canonicalize(socket).ok() {
            return;
        }
        // A daemon that was killed has left its socket.
        let _ = fs::remove_file(&link);
        match symlink(socket, &link) {
            Ok(()) => self.0.push(link),
            Err(error) => warn!("cannot link {} to {}: {error}", link.display(), socket.display()),
        }
    }
}

impl Drop for SocketLinks {
    fn drop(&mut self) {
        for link in &self.0 {
            let _ = fs::remove_file(link);
        }
    }
}

/// Removes the links of a daemon that was killed. They are in the way of a socket at the default path.
pub fn remove_stale(data_dir: &Path) {
    for link in [SOCKET_FILE, DOCKER_SOCKET_FILE].map(|name| data_dir.join(name)) {
        if link.is_symlink() && connect_unix(&link, Duration::from_secs(1)).is_err() {
            // Binding reports a link that stays.
            let _ = fs::remove_file(link);
        }
    }
}
