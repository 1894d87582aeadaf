//! The daemon's copy of what the shim has, from which it tells the shim only what has changed.

use std::io;

use super::{NetworksClient, Request};
use crate::network::state::{NetworkErrors, NetworkState};
use skep_base::types::workload::difference::EndpointChange;

/// Keeps one shim up to date: call [`Self::set`], which does not block, and then [`Self::send`].
#[derive(Debug, Default)]
pub struct Feed {
    state: NetworkState,
    /// The shim's last answer. `None` if it needs the whole state.
    errors: Option<NetworkErrors>,
    /// What turns the shim's state into `state`, unless it needs the whole.
    changes: Vec<EndpointChange>,
    /// The shim has closed the connection at a change, as one of version 0.4.0 does.
    is_shim_older: bool,
}

impl Feed {
    /// Takes the state that the shim should have. With `repeats` it gets the whole, because it may be another shim by now.
    pub fn set(&mut self, state: &NetworkState, repeats: bool) {
        if repeats {
            self.errors = None;
            self.is_shim_older = false;
        }
        let is_rest_equal = without_overlays(&self.state) == without_overlays(state);
        if is_rest_equal && let Some(changes) = EndpointChange::follow(&mut self.state.overlays, &state.overlays) {
            self.changes.extend(changes);
        } else {
            self.state = state.clone();
            self.errors = None;
        }
    }

    /// Returns the shim's errors once it has the state. `send_whole` may start a shim.
    pub fn send(
        &mut self,
        client: &NetworksClient,
        send_whole: &dyn Fn(&NetworkState) -> io::Result<NetworkErrors>,
    ) -> io::Result<NetworkErrors> {
        let changes = std::mem::take(&mut self.changes);
        let answer = match self.errors.take() {
            Some(errors) if changes.is_empty() => Some(errors),
            Some(_) if !self.is_shim_older => self.send_changes(client, changes),
            _ => None,
        };
        let errors = match answer {
            Some(errors) => errors,
            None if self.state.is_empty() && !client.has_state() => NetworkErrors::new(),
            None => send_whole(&self.state)?,
        };
        Ok(self.errors.insert(errors).clone())
    }

    /// Returns `None` unless the shim has applied them all.
    fn send_changes(&mut self, client: &NetworksClient, changes: Vec<EndpointChange>) -> Option<NetworkErrors> {
        match client.call(&Request::Change(changes)) {
            Ok(answer) => answer,
            Err(error) => {
                self.is_shim_older = error.kind() == io::ErrorKind::UnexpectedEof;
                None
            }
        }
    }
}

fn without_overlays(state: &NetworkState) -> impl PartialEq {
    let NetworkState {
        node,
        overlays: _,
        resolvers,
        containers,
        nameservers,
        gateway_mtu,
        is_builtin,
        sandboxes,
        listen_ip,
        cut_off,
    } = state;
    (node, resolvers, containers, nameservers, gateway_mtu, is_builtin, sandboxes, listen_ip, cut_off)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::os::unix::net::UnixListener;

    use super::super::{PATIENCE, receive, send};
    use super::*;
    use crate::network::files::StateFiles;
    use skep_base::types::workload::difference::testing::overlay;
    use skep_base::types::workload::network::{EndpointState, OverlayEndpoint};
    use skep_base::types::{NodeId, ObjectId};

    fn state(task: u8) -> NetworkState {
        let endpoint = OverlayEndpoint::new(
            ObjectId(task.into()),
            None,
            NodeId(2),
            [10, 0, 1, task].into(),
            Vec::new(),
            EndpointState::Ready,
        );
        NetworkState { overlays: overlay(&[endpoint]).into(), ..NetworkState::default() }
    }

    /// Sends three states to a shim that gives these answers to changes, and with `None` closes the connection. Returns how many
    /// states were sent whole.
    fn check(answers: &[Option<Option<NetworkErrors>>]) -> u32 {
        let dir = tempfile::tempdir().unwrap();
        let files = StateFiles { root: dir.path().to_owned() };
        let listener = UnixListener::bind(files.networks_socket()).unwrap();
        let client = NetworksClient::new(files);
        let whole = Cell::new(0);
        let mut feed = Feed::default();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for answer in answers {
                    let (stream, _) = listener.accept().unwrap();
                    assert!(matches!(receive(&stream, PATIENCE).unwrap(), Request::Change(_)));
                    if let Some(answer) = answer {
                        send(&stream, answer).unwrap();
                    }
                }
            });
            for task in [1, 2, 2, 3] {
                feed.set(&state(task), false);
                let send_whole = |sent: &NetworkState| {
                    assert_eq!(*sent, state(task));
                    whole.set(whole.get() + 1);
                    Ok(NetworkErrors::new())
                };
                feed.send(&client, &send_whole).unwrap();
            }
        });
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "a further change was sent");
        whole.get()
    }

    #[test]
    fn a_shim_gets_the_whole_state_at_first_and_when_it_has_another_base() {
        let applied = Some(Some(NetworkErrors::new()));
        assert_eq!(check(&[applied.clone(), applied.clone()]), 1);
        assert_eq!(check(&[Some(None), applied]), 2);
    }

    #[test]
    fn an_older_shim_is_asked_once_and_then_gets_whole_states() {
        assert_eq!(check(&[None]), 3);
    }
}
