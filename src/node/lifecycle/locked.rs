//! A manager whose keys are locked. It only reports its status and accepts the unlock key.
//!
//! A locked manager has no data key to read its log, and no private key to talk to peers. It closes its peer port, so
//! that peers see it as down and do not wait for it. It knows its ids from `node.json`.

use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;

use crate::common::description::describe;
use crate::common::sockets::Sockets;
use crate::common::sockets::with_system_backlog;
use crate::common::startup_server::{StartupHandler, StartupServer};
use crate::common::{Config, StartError, StartFailure};
use crate::datadir::keys::{self, WRONG_KEY_HINT};
use crate::datadir::{DataDir, NodeFile};
use skep_base::codec::envelope;
use skep_base::pki::UnlockKey;
use skep_base::pki::keyfile::{KeyFileError, Locked, Read};
use skep_base::types::api::{Answer, Call, Query, QueryKind, UnlockRequest};
use skep_base::types::{ClusterId, Code, NodeId, Status};
use skep_manager::control;
use skep_transport::net::handler::Incoming;

/// The interval between calls of `while_waiting`.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the key file in the data directory `dir` is sealed. Also false if the file cannot be read; starting the node
/// reports that error.
pub fn is_locked(dir: &Path) -> bool {
    matches!(keys::read(dir), Ok(Some(Read::Locked(_))))
}

/// Gets the unlock key from the configuration, or waits for it on the control socket. The key is `None` if the key file
/// is not locked. `while_waiting` is called when the wait begins, and then about every [`NOTIFY_INTERVAL`].
pub(super) fn unlock(
    config: &Config,
    dir: &DataDir,
    file: &NodeFile,
    sockets: Sockets,
    while_waiting: Option<&mut dyn FnMut(&str)>,
) -> Result<(Sockets, Option<UnlockKey>), StartError> {
    let Some(Read::Locked(locked)) = keys::read(dir.path())? else { return Ok((sockets, None)) };
    if let Some(key) = &config.unlock_key {
        match locked.unlock(key) {
            // The configured key may predate a rotation, perhaps on all managers. Keep running, because a daemon that
            // has exited cannot be given the right key.
            Err(KeyFileError::WrongKey) if while_waiting.is_some() => warn!(
                "the unlock key given at the start does not open this manager's keys: correct the stored key, and \
                 run `skep unlock` with the right one"
            ),
            _ => {
                keys::unlock(dir.path(), &locked, key)?;
                return Ok((sockets, Some(key.clone())));
            }
        }
    }
    let Some(while_waiting) = while_waiting else {
        // The caller does not want to wait. Fail with the same error as the offline commands.
        return keys::open(dir.path(), None).map(|_| (sockets, None));
    };
    let Sockets { listen, unix, of_group, path, http, advertise } = sockets;
    let addr = listen.as_ref().map(TcpListener::local_addr);
    drop(listen);
    let waiting = Arc::new(UnlockHandler {
        node_id: file.node_id.unwrap_or(NodeId(0)),
        cluster_id: file.cluster_id.unwrap_or(ClusterId(0)),
        hostname: describe(config.name.as_deref()).hostname,
        locked,
        given: Mutex::new(None),
        changed: Condvar::new(),
    });
    let internal = |error: std::io::Error| {
        let what = "cannot wait for the unlock key";
        StartError::new(StartFailure::Internal, what, error, "")
    };
    let startup_server = StartupServer::open(&unix, of_group, http.as_ref(), waiting.clone()).map_err(internal)?;
    warn!("the keys of this manager are locked: it waits for `skep unlock`; its control socket is {}", path.display());
    let key = waiting.wait(while_waiting);
    drop(startup_server);
    info!("unlocked");
    let listen = addr.map(|addr| addr.and_then(TcpListener::bind).and_then(with_system_backlog)).transpose().map_err(
        |error| {
            let what = format!("cannot listen on {} again", config.listen);
            StartError::new(StartFailure::Internal, what, error, "another process listens there now: see `ss -ltnp`")
        },
    )?;
    Ok((Sockets { listen, unix, of_group, path, http, advertise }, Some(key)))
}

/// The startup handler of a manager that waits for its unlock key.
#[derive(Debug)]
struct UnlockHandler {
    node_id: NodeId,
    cluster_id: ClusterId,
    hostname: String,
    locked: Locked,
    given: Mutex<Option<UnlockKey>>,
    changed: Condvar,
}

impl UnlockHandler {
    fn wait(&self, while_waiting: &mut dyn FnMut(&str)) -> UnlockKey {
        loop {
            while_waiting("locked: waiting for `skep unlock`");
            let given = self.given.lock().expect("no code panics while it holds this lock");
            let (mut given, _) = self
                .changed
                .wait_timeout_while(given, NOTIFY_INTERVAL, |given| given.is_none())
                .expect("no code panics while it holds this lock");
            if let Some(key) = given.take() {
                return key;
            }
        }
    }

    fn unlock(&self, request: &Incoming) -> Result<Bytes, Status> {
        let UnlockRequest { key } = decode(request)?;
        let key = UnlockKey::from_bytes(&key.0)
            .ok_or_else(|| Status::new(Code::InvalidArgument, "an unlock key must have 32 bytes"))?;
        self.locked.unlock(&key).map_err(|error| match error {
            KeyFileError::WrongKey => Status::new(Code::PermissionDenied, "this is not the unlock key of this manager")
                .with_hint(WRONG_KEY_HINT),
            _ => {
                let hint = "restore pki/node.key from a backup; without it this node's log cannot be read";
                Status::new(Code::Internal, format!("the key file cannot be used: {error}")).with_hint(hint)
            }
        })?;
        *self.given.lock().expect("no code panics while it holds this lock") = Some(key);
        self.changed.notify_all();
        Ok(control::encode(&Answer::Done))
    }
}

impl StartupHandler for Arc<UnlockHandler> {
    fn identity(&self) -> (NodeId, ClusterId) {
        (self.node_id, self.cluster_id)
    }

    fn answer(&self, request: &Incoming) -> Result<Bytes, Status> {
        match request.call {
            Call::Unlock => self.unlock(request),
            Call::Query if !envelope::is_v2(&request.body) => match decode(request)? {
                Query { what: QueryKind::Status, .. } => {
                    let status = control::locked_status(self.node_id, self.cluster_id, &self.hostname);
                    Ok(control::encode(&Answer::Status(Box::new(status))))
                }
                _ => Err(self.refusal()),
            },
            _ => Err(self.refusal()),
        }
    }

    fn refusal(&self) -> Status {
        let hint = "run `skep unlock`; `skep unlock-key show` prints the key on any running manager (add `--stale` \
             if there is no leader); if autolock was turned off meanwhile, use the previous key";
        Status {
            // Retrying is useless until an operator unlocks the manager.
            hopeless: true,
            ..Status::new(Code::Unavailable, "this manager is locked: it needs its unlock key to read its state")
                .with_hint(hint)
        }
    }

    fn http(&self, path: &str) -> (u16, &'static str, String) {
        if path == "/healthz" {
            return (200, "text/plain", "ok\n".to_owned());
        }
        (503, "text/plain", "locked\n".to_owned())
    }
}

fn decode<T: serde::de::DeserializeOwned>(request: &Incoming) -> Result<T, Status> {
    envelope::decode(&request.body, request.body.len()).map_err(|error| {
        Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}"))
            .with_hint("use the same version of skep as the manager")
    })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::Node;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::types::api::{Autolock, Write};
    use skep_base::types::object::Sensitive;
    use skep_transport::client::Client;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(found) = look() {
                return found;
            }
            assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn key(seed: u64) -> UnlockKey {
        UnlockKey::generate(&mut SeededEntropy::new(seed))
    }

    fn sensitive(key: &UnlockKey) -> Sensitive {
        Sensitive(key.expose().to_vec())
    }

    fn autolock(node: &Node, autolock: Autolock) {
        let write = Write::UpdateCluster {
            snapshot_bytes: None,
            keep_bytes: None,
            expired_grace_ms: None,
            approve_joins: None,
            node_certificate_expiry_ms: None,
            if_version: None,
            autolock: Some(autolock),
        };
        node.client().unwrap().write(write, TIMEOUT).unwrap();
    }

    fn data_keys(dir: &Path, unlock: Option<&UnlockKey>) -> Vec<skep_base::pki::seal::DataKey> {
        keys::open(dir, unlock).unwrap().unwrap().data_keys
    }

    #[test]
    fn a_locked_manager_tells_that_it_is_and_works_once_it_has_its_key() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        let node = Node::start(Config::local(dir)).unwrap();
        let plain = data_keys(dir, None);
        let motd = Write::CreateConfig { name: "motd".into(), labels: Default::default(), data: b"x".to_vec() };
        node.client().unwrap().write(motd, TIMEOUT).unwrap();
        autolock(&node, Autolock::On { key: sensitive(&key(1)) });
        eventually("the key file is sealed", || is_locked(dir).then_some(()));
        let sealed = eventually("the data key that was never sealed is gone", || {
            let keys = data_keys(dir, Some(&key(1)));
            (keys.len() == 1 && keys != plain).then_some(keys)
        });
        // The running manager is not locked, so it refuses an unlock request.
        let refused = node.client().unwrap().call(Call::Unlock, &UnlockRequest { key: sensitive(&key(1)) }, TIMEOUT);
        assert_eq!(refused.unwrap_err().into_status().code, Code::FailedPrecondition);
        node.stop(Duration::from_secs(5));
        drop(node);

        // A start fails without the key, and with a wrong key.
        let error = Node::start(Config::local(dir)).unwrap_err();
        assert!(error.failure == StartFailure::Refused && error.why.contains("locked"), "{error:?}");
        let wrong = Config { unlock_key: Some(key(2)), ..Config::local(dir) };
        let error = Node::start(wrong).unwrap_err();
        assert!(error.failure == StartFailure::Refused && error.why.contains("not the unlock key"), "{error:?}");

        // A start that waits for the key.
        let http = "127.0.0.1:0".to_owned();
        let config = Config { http: Some(http), ..Config::local(dir) };
        let waiting = std::thread::spawn(move || {
            let mut told = 0;
            let node = Node::start_unlocked_by_others(config, &mut |_| told += 1).unwrap();
            assert!(told > 0);
            node
        });
        let socket = dir.join("skep.sock");
        let mut client = eventually("it answers", || Client::local(&socket, Duration::from_secs(5)).ok());
        let Ok(Answer::Status(status)) = client.query(QueryKind::Status, false, TIMEOUT) else { panic!() };
        assert_eq!((status.state.as_str(), status.node_id == NodeId(0)), ("locked", false));
        assert!(status.warnings[0].contains("skep unlock"));
        let mut ask = |what: QueryKind| client.query(what, true, TIMEOUT).unwrap_err().into_status();
        assert_eq!(ask(QueryKind::Members).code, Code::Unavailable);
        assert!(ask(QueryKind::UnlockKey).hint.contains("skep unlock"));
        let mut give = |key: Sensitive| client.call(Call::Unlock, &UnlockRequest { key }, TIMEOUT);
        assert_eq!(give(sensitive(&key(2))).unwrap_err().into_status().code, Code::PermissionDenied);
        assert_eq!(give(Sensitive(vec![1; 31])).unwrap_err().into_status().code, Code::InvalidArgument);
        assert_eq!(give(sensitive(&key(1))).unwrap(), Answer::Done);
        let node = waiting.join().unwrap();
        let configs = node.client().unwrap().list(skep_base::types::Kind::Config, &Default::default(), false, TIMEOUT);
        assert_eq!(configs.unwrap().len(), 1);

        // Turning autolock off unseals the key file and keeps the data key.
        autolock(&node, Autolock::Off);
        eventually("the key file is in the clear", || (!is_locked(dir)).then_some(()));
        assert_eq!(data_keys(dir, None), sealed);
        node.stop(Duration::from_secs(5));
        drop(node);
        Node::start(Config::local(dir)).unwrap().stop(Duration::from_secs(5));
    }
}
