//! Passes the proxy from one shim to the next.
//!
//! In an upgrade, the shim passes a file in memory to its new binary. The file holds the proxy's state and descriptor
//! numbers. If the shim is killed, only the HAProxy processes remain. The next shim copies the sockets back from
//! HAProxy, but trusts no data that HAProxy could have written.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};

use serde::{Deserialize, Serialize};
use socket2::{Socket, Type};
use zeroize::Zeroizing;

use super::admin::Admin;
use super::fleet::Fleet;
use super::generation::{Generation, GenerationState};
use super::log::Log;
use super::proxy::{EntryProxy, Received};
use super::{child, config, ports};
use crate::linux::procfs::uptime_ms;
use skep_base::sys::mutex::lock;
use skep_base::types::ObjectId;
use skep_base::types::workload::https::entry::BackendFault;

/// The state that the next binary gets. The type is generic so that it can be written from references, and read into
/// owned values.
#[derive(Serialize, Deserialize)]
struct Saved<G, S, L> {
    #[serde(rename = "given")]
    received: G,
    /// The state of each generation and the descriptor of its admin connection, by the generation's number.
    generations: BTreeMap<u64, (S, Option<RawFd>)>,
    listeners: Vec<(SocketAddr, RawFd)>,
    log_sockets: Option<[RawFd; 2]>,
    log: L,
    faults: Vec<(ObjectId, u16, BackendFault)>,
}

/// Writes the proxy's state to a file in memory. Returns that file and the other descriptors that the next binary must
/// inherit.
pub fn save(proxy: &EntryProxy, log: &Log) -> io::Result<Vec<OwnedFd>> {
    let fleet = &proxy.fleet;
    let mut kept_descriptors = Vec::new();

    // The state refers to each socket by the number of a duplicate, which the next binary inherits.
    let mut generations = BTreeMap::new();
    for generation in fleet.all() {
        let admin_number = match &generation.admin {
            Some(Admin(stream)) => Some(keep_duplicate(stream.as_fd(), &mut kept_descriptors)?),
            None => None,
        };
        generations.insert(generation.number, (&generation.state, admin_number));
    }
    let mut listeners = Vec::new();
    for (address, socket) in &fleet.listeners {
        listeners.push((*address, keep_duplicate(socket.as_fd(), &mut kept_descriptors)?));
    }
    let mut log_sockets = None;
    if let Some([writer, reader]) = &fleet.log {
        let writer_number = keep_duplicate(writer.as_fd(), &mut kept_descriptors)?;
        let reader_number = keep_duplicate(reader.as_fd(), &mut kept_descriptors)?;
        log_sockets = Some([writer_number, reader_number]);
    }

    // Write the state. The JSON is wiped after use, because it contains private keys.
    let faults = proxy.health.faults.clone();
    let saved = Saved { received: &proxy.received, generations, listeners, log_sockets, log, faults };
    let json = Zeroizing::new(serde_json::to_vec(&saved)?);
    let state_file = child::memfd(NAME, &json)?;
    kept_descriptors.push(state_file.into());
    Ok(kept_descriptors)
}

/// Adds a duplicate of `descriptor` to `kept_descriptors`, and returns the duplicate's number.
fn keep_duplicate(descriptor: BorrowedFd<'_>, kept_descriptors: &mut Vec<OwnedFd>) -> io::Result<RawFd> {
    let duplicate = descriptor.try_clone_to_owned()?;
    let number = duplicate.as_raw_fd();
    kept_descriptors.push(duplicate);
    Ok(number)
}

/// Takes over the processes and the state that an earlier shim has left. Removes the proxy's descriptors from
/// `inherited`.
pub fn recover(proxy: &mut EntryProxy, inherited: &mut Vec<OwnedFd>) {
    let mut generations = Generation::adopt_all(&proxy.fleet.dir);
    if let Some(saved) = load(inherited) {
        // The shim was upgraded.
        restore(saved, proxy, &mut generations, inherited);
    } else if let Some(newest) = generations.last_mut() {
        // The previous shim was killed, so only HAProxy still has the sockets.
        newest.state.started_ms = uptime_ms();
        copy_sockets(newest, &mut proxy.fleet);
    }

    // The newest process goes on serving, unless it was told to stop.
    proxy.fleet.serving = generations.pop_if(|newest| newest.state.retired_ms.is_none());

    // Tell the older processes to stop, in case the previous shim was killed before it did so. A process in which
    // requests wait for a task keeps running.
    for former in generations.iter_mut().filter(|former| !former.is_holding()) {
        former.retire(uptime_ms());
    }
    proxy.fleet.formers = generations;
}

/// Puts the saved state back into `proxy` and `generations`. The sockets that the state names are taken out of
/// `inherited`.
fn restore(
    mut saved: Saved<Received, GenerationState, Log>,
    proxy: &mut EntryProxy,
    generations: &mut [Generation],
    inherited: &mut Vec<OwnedFd>,
) {
    for generation in generations {
        let (state, admin_number) = saved.generations.remove(&generation.number).unwrap_or_default();
        let admin_socket = admin_number.and_then(|number| take_descriptor(inherited, number));
        generation.state = state;
        generation.admin = admin_socket.map(|socket| Admin(socket.into()));
    }

    let mut listeners = BTreeMap::new();
    for (address, number) in saved.listeners {
        if let Some(socket) = take_descriptor(inherited, number) {
            listeners.insert(address, Socket::from(socket));
        }
    }
    proxy.fleet.listeners = listeners;

    proxy.fleet.log = if let Some([writer_number, reader_number]) = saved.log_sockets
        && let Some(writer) = take_descriptor(inherited, writer_number)
        && let Some(reader) = take_descriptor(inherited, reader_number)
    {
        Some([writer, reader])
    } else {
        None
    };

    proxy.received = saved.received;
    proxy.health.faults = saved.faults;
    *lock(&proxy.log) = saved.log;
    proxy.on_received();
}

/// Removes the descriptor with this number from `inherited`, and returns that descriptor.
fn take_descriptor(inherited: &mut Vec<OwnedFd>, number: RawFd) -> Option<OwnedFd> {
    let index = inherited.iter().position(|descriptor| descriptor.as_raw_fd() == number)?;
    Some(inherited.remove(index))
}

/// Whether the descriptor is the file in memory that [`save`] has written. The file's name shows in `/proc/self/fd`.
fn is_state_file(descriptor: &OwnedFd) -> bool {
    let Ok(link_target) = fs::read_link(config::path(descriptor.as_raw_fd())) else { return false };
    link_target.to_string_lossy().starts_with(&format!("/memfd:{NAME}"))
}

/// Takes the file that [`save`] has written out of `inherited`, and reads it. Returns `None` if the file is unreadable
/// or missing, as it is when the previous shim was killed.
fn load(inherited: &mut Vec<OwnedFd>) -> Option<Saved<Received, GenerationState, Log>> {
    let index = inherited.iter().position(is_state_file)?;
    let file = File::from(inherited.remove(index));
    // The file is opened again by its path, so that reading begins at its start.
    let bytes = Zeroizing::new(fs::read(config::path(file.as_raw_fd())).ok()?);
    let Ok(saved) = serde_json::from_slice(&bytes) else {
        // The error is not logged, because it could quote a private key.
        warn!("cannot read the proxy's state; the daemon sends it again");
        return None;
    };
    Some(saved)
}

/// Copies the listeners and the log's sockets out of a running HAProxy. Each socket is checked, because HAProxy could
/// have put another file at that descriptor number.
fn copy_sockets(generation: &Generation, fleet: &mut Fleet) {
    let copy = |number| generation.child.copy_descriptor(number).map(Socket::from);
    for (number, address) in (config::FIRST_LISTENER..).zip(&generation.binding.listeners) {
        if let Some(socket) = copy(number)
            && ports::is_listener(&socket, *address)
        {
            fleet.listeners.insert(*address, socket);
        }
    }
    let is_datagram = |socket: &Socket| socket.r#type().is_ok_and(|kind| kind == Type::DGRAM);
    let writer = copy(config::LOG_WRITER).filter(is_datagram);
    let reader = copy(config::LOG_READER).filter(is_datagram);
    fleet.log = match (writer, reader) {
        (Some(writer), Some(reader)) => Some([writer.into(), reader.into()]),
        _ => None,
    };
}

const NAME: &str = "https-state";
