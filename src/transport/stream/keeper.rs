//! The thread `stream-keeper`: sends keep-alives, and closes the streams that must end while their own threads block.
//!
//! One thread serves the whole process, and runs only while there are streams. Nothing in it blocks.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{KEEP_ALIVE, LOST, Message, Shared, Status, Stream, frame, lock};
use skep_base::pki;
use skep_base::sys::socket::PEER_HAS_CLOSED;
use skep_base::sys::thread;
use skep_base::sys::time::wall_ms;

pub enum Role {
    Requester,
    Server,
    Guard(Box<dyn FnMut() -> Result<(), String> + Send>),
    /// As `Guard`, and the other end is told why.
    Permit(Box<dyn FnMut() -> Result<(), Status> + Send>),
}

struct Watch {
    stream: Weak<Shared>,
    role: Role,
    /// The end of the other side's certificate.
    expires_ms: u64,
}

/// `None` while the thread does not run.
static NEW: Mutex<Option<Vec<Watch>>> = Mutex::new(None);

pub fn watch(stream: &Stream, role: Role) {
    let certificates =
        if matches!(role, Role::Guard(_) | Role::Permit(_)) { Vec::new() } else { stream.peer_certificates() };
    let expires_ms = match pki::classify(Some(&certificates), 0) {
        pki::Class::Valid(identity) | pki::Class::Expired(identity) => identity.not_after_ms,
        pki::Class::None => u64::MAX,
    };
    let mut new = lock(&NEW);
    if new.is_none() && thread::spawn("stream-keeper", run).is_err() {
        drop(new);
        return end(stream, "this machine cannot start a thread".to_owned());
    }
    new.get_or_insert_default().push(Watch { stream: Arc::downgrade(&stream.0), role, expires_ms });
}

fn run() {
    let mut watches = Vec::new();
    for tick in 1_u64.. {
        std::thread::sleep(TICK);
        let mut new = lock(&NEW);
        watches.append(new.get_or_insert_default());
        if watches.is_empty() {
            *new = None;
            return;
        }
        drop(new);
        watches.retain_mut(|watch| watch.check(tick % TICKS_PER_KEEP_ALIVE == 0));
    }
}

impl Watch {
    /// Returns whether the stream is still open.
    fn check(&mut self, sends_keep_alive: bool) -> bool {
        let Some(stream) = self.stream.upgrade().map(Stream).filter(|stream| !stream.is_closed()) else { return false };
        let verdict = match &mut self.role {
            Role::Guard(check) => check(),
            Role::Permit(check) => check().map_err(|status| {
                let why = status.message.clone();
                if let Ok(frame) = frame(&Message::Failed(status)) {
                    send_if_room(&stream, &frame);
                }
                why
            }),
            _ if wall_ms() > self.expires_ms && !stream.0.ignores_expiry.load(Relaxed) => {
                Err("its certificate has expired".to_owned())
            }
            Role::Server if is_ready(&stream, PEER_HAS_CLOSED) => Err("it has closed the connection".to_owned()),
            Role::Server | Role::Requester => {
                // A send that is under way is sign of life enough.
                if sends_keep_alive {
                    send_if_room(&stream, &KEEP_ALIVE);
                }
                Ok(())
            }
        };
        verdict.map_err(|why| end(&stream, why)).is_ok()
    }
}

/// Sends a short frame, unless that would block this thread.
fn send_if_room(stream: &Stream, frame: &[u8]) {
    if let Ok(mut records) = stream.0.output.try_lock()
        && is_ready(stream, PollFlags::OUT)
    {
        // The stream's own threads notice a failure.
        let _ = stream.write(&mut records, frame);
    }
}

fn end(stream: &Stream, why: String) {
    stream.abort(format!("{LOST}{why}"));
}

/// Also true for a socket that is broken.
fn is_ready(stream: &Stream, interest: PollFlags) -> bool {
    matches!(poll(&mut [PollFd::new(stream, interest)], Some(&Timespec::default())), Ok(1..))
}

const TICK: Duration = Duration::from_millis(500);
const TICKS_PER_KEEP_ALIVE: u64 = 8;
