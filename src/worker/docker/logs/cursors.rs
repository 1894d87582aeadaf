//! Answers of the engine that are kept open between two pages, so that a long log is read once and not once for each page.
//!
//! They belong to the process and not to an executor, because what they use up is the process's descriptors.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::{Cursor, Log};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};

/// The engine's socket, the container, and the position.
type Key = (PathBuf, String, u64);

struct Parked {
    /// Oldest first.
    cursors: Vec<(Key, Instant, Cursor)>,
    /// A thread closes the cursors whose readers have gone.
    has_closer: bool,
}

static PARKED: Mutex<Parked> = Mutex::new(Parked { cursors: Vec::new(), has_closer: false });

pub fn take(log: &Log<'_>, position: u64) -> Option<Cursor> {
    let wanted = key(log, position);
    let mut parked = lock();
    let index = parked.cursors.iter().position(|(key, ..)| *key == wanted)?;
    Some(parked.cursors.remove(index).2)
}

/// If there is no room, only a cursor that is still seeking displaces another: it would otherwise begin again for ever.
pub fn park(log: &Log<'_>, cursor: Cursor) {
    let mut parked = lock();
    if parked.cursors.len() >= MAX_PARKED {
        if !cursor.is_seeking {
            return;
        }
        parked.cursors.remove(0);
    }
    parked.has_closer = parked.has_closer || thread::spawn_background("log-cursors", close_idle).is_ok();
    if parked.has_closer {
        parked.cursors.push((key(log, cursor.position), monotonic(), cursor));
    }
}

fn close_idle() {
    loop {
        std::thread::sleep(IDLE / 4);
        let mut parked = lock();
        parked.cursors.retain(|(_, since, _)| monotonic().since(*since) < IDLE);
        if parked.cursors.is_empty() {
            parked.has_closer = false;
            return;
        }
    }
}

fn key(log: &Log<'_>, position: u64) -> Key {
    (log.engine.socket.clone(), log.container.to_owned(), position)
}

fn lock() -> MutexGuard<'static, Parked> {
    PARKED.lock().expect("no code panics while it holds this lock")
}

const MAX_PARKED: usize = 32;
const IDLE: Duration = Duration::from_secs(8);
