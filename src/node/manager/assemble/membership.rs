//! How a starting manager joins the Raft group, and finds the other members.

use std::sync::Arc;
use std::time::Duration;

use super::Starter;
use crate::common::description::non_member_hello;
use crate::common::error::internal;
use crate::common::{StartError, StartFailure};
use crate::datadir::open::open_log;
use crate::datadir::{Phase, keys, managers};
use crate::join;
use crate::manager::event_sink::Completion;
use crate::manager::handler::Identity;
use crate::manager::key_manager::{self, Needed};
use skep_base::pki::seal::DataKey;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::thread;
use skep_base::types::api::{Hello, JoinAnswer};
use skep_base::types::{Code, Lineage, RaftId, Status};
use skep_consensus::raft::recover::Recovery;
use skep_consensus::store::Store;
use skep_consensus::wal::Wal;
use skep_transport::net;

/// How long a new manager without state waits for a leader before it dials the other managers itself.
const DIAL_PEERS_AFTER_MS: u64 = 5000;

impl Starter<'_> {
    /// If autolock is on, seals the key file and adds a new data key before the log is created. The log is then
    /// encrypted with a key that was never on disk in plaintext.
    fn lock_early(&self, managers: &[String], hello: &Hello) -> Result<(), StartError> {
        let keys = &self.opened.keys;
        let Some(lock) = join::lock(managers, keys, hello) else { return Ok(()) };
        let disk = self.context.dir.disk();
        let needed =
            key_manager::needed_in(disk.as_ref(), self.context.dir.path(), &keys.store).unwrap_or_else(|error| {
                warn!("all former data keys are kept: {error}");
                Needed { unknown: true, ..Needed::default() }
            });
        let locked = keys.store.change(|file| {
            file.follow(lock);
            // Each join attempt adds a data key, so drop the unused ones.
            if !needed.unknown {
                key_manager::forget(file, &needed.live.union(&needed.aside).copied().collect());
            }
            // Keep the previous key for now: an earlier attempt may have created a log with it.
            file.data_keys.insert(0, DataKey::generate(&mut OsEntropy));
            file.rotate = false;
        });
        locked.map_err(|error| {
            let what = format!("cannot write {}", self.context.dir.path().join(keys::KEY_FILE).display());
            StartError::new(StartFailure::Internal, what, error, "")
        })
    }

    /// Returns a function that builds this member's hello with the current end of its log.
    pub(super) fn member_hello(&self, raft_id: RaftId, lineage: Lineage) -> impl Fn() -> Hello + Send + use<> {
        let raft = self.raft.clone();
        let address = self.context.address.clone();
        let hello = self.hello();
        move || {
            let last = raft.durable().last;
            let advertise = address.current(&hello.advertise);
            Hello { raft_id: Some(raft_id), lineage, last, advertise, ..hello.clone() }
        }
    }

    /// Dials addresses whose node ids are unknown, such as those of `--peer`, on a separate thread. If `uncalled` holds
    /// this manager's store, dials only if the store is still empty after [`DIAL_PEERS_AFTER_MS`] without a leader.
    pub(super) fn look_for_peers(
        &mut self,
        addrs: Vec<String>,
        raft_id: RaftId,
        lineage: Lineage,
        uncalled: Option<Arc<Store>>,
    ) -> Result<(), StartError> {
        if addrs.is_empty() {
            return Ok(());
        }
        let hello = self.member_hello(raft_id, lineage);
        let own = self.context.own.clone();
        let net = self.net.clone();
        let stop = self.stop.clone();
        let raft = self.raft.clone();
        let found = move |node, addr| {
            // If the queue is full, losing this address is harmless: the member list also has one for the node.
            let _ = net.send(Completion::Hint(node, addr));
        };
        let told = self.net.clone();
        let failed = move |status: Status| {
            // Report permanent refusals. The handler either stops the node or shows them to the operator.
            if matches!(status.code, Code::FailedPrecondition | Code::PermissionDenied) {
                // A full queue may drop the report: the manager is dialled again soon.
                let _ = told.send(Completion::TurnedAway(status));
            }
        };
        thread::spawn("peers", move || {
            if let Some(store) = uncalled {
                while raft.report().leaderless_ms < DIAL_PEERS_AFTER_MS {
                    if stop.is_stopped() || !store.view(|state| state.members().is_empty()) {
                        return;
                    }
                    std::thread::sleep(Duration::from_millis(200));
                }
            }
            if let Err(error) = join::find_peers(addrs, &own, &hello, found, failed, || stop.is_stopped()) {
                warn!("cannot look for --peer addresses: {error}");
            }
        })
        .map_err(internal)?;
        Ok(())
    }

    /// This node's hello before it has joined the Raft group.
    fn hello(&self) -> Hello {
        let Identity { boot, nonce, advertise, .. } = &self.identity;
        non_member_hello(&self.context.own.identity(), *boot, *nonce, advertise)
    }

    /// Joins the Raft group. Starts the net thread first, because the leader dials back with a health check.
    pub(super) fn join(&mut self, managers: &[String]) -> Result<(Wal, Recovery), StartError> {
        if let Some((config, handler, inbox)) = self.net_parts.take() {
            self.net_thread = Some(net::spawn(config, handler, inbox).map_err(internal)?);
        }
        let hello = self.hello();
        let advertise = &self.identity.advertise;
        // Only a promoted worker has saved manager addresses. Its join can fail fast, because it runs as a worker
        // between attempts.
        let is_first = managers::remembered(&self.context.dir).is_empty();
        let history = managers::remembered_lineage(&self.context.dir);
        let keys = &self.opened.keys;
        let progress = &self.context.progress;
        let answer = join::membership(managers, keys, &hello, advertise, is_first, history, progress)?;
        let JoinAnswer { raft_id, advertise, lineage, profile, .. } = answer;
        info!("joined the swarm as member {raft_id} at {advertise}");
        self.identity.advertise = advertise;
        self.file.profile = profile;
        self.file.lineage = Some(lineage);
        self.file.raft_id = Some(raft_id);
        self.file.phase = Phase::Member;
        self.file.left = false;
        self.lock_early(managers, &hello)?;
        let log = open_log(&self.context.dir, &self.opened.keys, profile, lineage)?;
        self.context.dir.write(&self.file)?;
        Ok(log)
    }
}
