//! An empty box at work: it asks the founders' addresses in rounds, and answers their questions meanwhile.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustls::{ServerConfig, ServerConnection};

use super::machine::{self, Answer, Awaited, BoxId, Decision, Machine, Mistake};
use super::protocol::{self, MOST_CONNECTIONS, Question, Reply};
use super::report;
use super::second_swarm::Group;
use crate::common::description::describe;
use crate::common::error::internal;
use crate::common::founders::Founders;
use crate::common::startup_server::{CANCEL_POLL_INTERVAL, Progress};
use crate::common::{StartError, StartFailure};
use crate::datadir::bootstrap;
use skep_base::pki;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, Receiver, bounded};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::object::{CaSettings, Sensitive};
use skep_base::types::{ClusterId, NodeId};
use skep_manager::ca;
use skep_worker::linux::budget::Pool;

/// How the box stops being empty.
#[derive(Debug)]
pub struct Outcome {
    /// The box's entry in the list.
    pub own_address: String,
    /// The address of a manager, and a token. `None` if this box creates the swarm.
    pub join: Option<(String, Sensitive)>,
}

/// Returns once the box may create the swarm or join it. It then no longer answers as empty.
///
/// `while_waiting` is called with each new description of what the box waits for.
pub fn wait(
    founders: &Founders,
    listen: &TcpListener,
    progress: &Progress,
    while_waiting: &mut dyn FnMut(&str),
) -> Result<Outcome, StartError> {
    let id = BoxId(OsEntropy.next_u64());
    let server = Server::start(founders, listen, id).map_err(internal)?;
    let addresses = founders.addresses();
    let mut machine = Machine::new(id);
    let mut pause = Duration::ZERO;
    loop {
        let answers = ask_all(founders, progress)?;
        let warnings = mismatches(addresses, &answers);
        let decision = machine.step(&answers);
        server.is_founding.store(matches!(decision, Decision::Confirm | Decision::Found), SeqCst);
        let awaited = match decision {
            Decision::Confirm => continue,
            Decision::Found => match bootstrap::time(WHAT) {
                Ok(_) => return Ok(Outcome { own_address: addresses[0].clone(), join: None }),
                Err(error) => format!("the clock to be set: {}", error.why),
            },
            Decision::Join { own, manager } => {
                let address = addresses[manager].clone();
                let question = Question::Admission { id, place: own };
                let reply =
                    ask_on_thread(founders, &address, move |founders, to| protocol::ask(founders, to, question))?;
                match receive(&reply, progress)? {
                    Ok(Reply::Admitted(token)) => {
                        progress.set_warnings(Vec::new());
                        return Ok(Outcome { own_address: addresses[own].clone(), join: Some((address, token)) });
                    }
                    Ok(Reply::NotYet { why }) => format!("the swarm at {address} to admit it: {why}"),
                    Ok(_) | Err(_) => format!("the swarm at {address} to admit it"),
                }
            }
            Decision::Wait(awaited) => in_words(&awaited, addresses, &answers),
            Decision::GiveUp(Mistake::Mismatch) => {
                return Err(StartError::refused(WHAT, warnings.join("; "), MISMATCH_HINT));
            }
            Decision::GiveUp(Mistake::NotListed) => {
                let why = format!("this box is not among the founders: others answer at {}", addresses.join(","));
                return Err(StartError::refused(WHAT, why, "a further machine joins with a token"));
            }
        };
        let text = format!("waiting for {awaited}");
        if warnings != progress.warnings() {
            for warning in &warnings {
                error!("{warning}");
            }
            progress.set_warnings(warnings);
        }
        if text != progress.status_text() {
            info!("{text}");
            progress.set_status_text(text.clone());
            while_waiting(&text);
            pause = Duration::ZERO;
        }
        pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(pause);
        if !progress.sleep(pause) {
            return Err(cancelled());
        }
    }
}

pub(super) fn ask_all(founders: &Founders, progress: &Progress) -> Result<Vec<Answer>, StartError> {
    let ask = |address: &String| ask_on_thread(founders, address, protocol::ask_state);
    let pending: Vec<_> = founders.addresses().iter().map(ask).collect::<Result<_, _>>()?;
    pending.iter().map(|answer| receive(answer, progress)).collect()
}

/// A question has its own thread, so that a silent address delays neither the other questions nor a stop.
fn ask_on_thread<T: Send + 'static>(
    founders: &Founders,
    address: &str,
    ask: impl FnOnce(&Founders, &str) -> T + Send + 'static,
) -> Result<Receiver<T>, StartError> {
    let (sender, receiver) = bounded(1, Gauge::default());
    let founders = founders.clone();
    let address = address.to_owned();
    thread::spawn("founder-ask", move || drop(sender.try_send(ask(&founders, &address)))).map_err(internal)?;
    Ok(receiver)
}

fn receive<T>(answer: &Receiver<T>, progress: &Progress) -> Result<T, StartError> {
    loop {
        match answer.recv_until(monotonic() + CANCEL_POLL_INTERVAL) {
            Received::Item(item) => return Ok(item),
            Received::TimedOut if !progress.is_cancelled() => {}
            Received::TimedOut | Received::Closed => return Err(cancelled()),
        }
    }
}

fn cancelled() -> StartError {
    StartError::new(StartFailure::Unavailable, WHAT, "the node was stopped", "")
}

fn mismatches(addresses: &[String], answers: &[Answer]) -> Vec<String> {
    let describe = |(address, answer): (&String, &Answer)| match answer {
        Answer::Mismatch(what) => Some(format!("the founder at {address} {what}")),
        _ => None,
    };
    addresses.iter().zip(answers).filter_map(describe).collect()
}

fn in_words(awaited: &Awaited, addresses: &[String], answers: &[Answer]) -> String {
    match awaited {
        Awaited::First => format!("{} to found the swarm", addresses[0]),
        Awaited::DifferentBoxes => "a box of its own at each address: one answers at two of them".to_owned(),
        Awaited::OneSwarm => {
            let describe = |group: &Group<'_>| {
                let at: Vec<&str> = group.places.iter().map(|place| addresses[*place].as_str()).collect();
                format!("one at {} {}", at.join(" and "), report::contents(group.swarm))
            };
            let swarms: Vec<String> = machine::groups(answers).iter().map(describe).collect();
            format!(
                "the founders to have only one swarm: there is {}; {}",
                swarms.join(", and "),
                report::clearing_advice()
            )
        }
        Awaited::OwnAddress(places) => {
            let free: Vec<&str> = places.iter().map(|place| addresses[*place].as_str()).collect();
            format!(
                "a founder's address: {}; give it {}, where no founder answers",
                report::not_listed(addresses),
                free.join(" or ")
            )
        }
        Awaited::Answers(places) => {
            let describe = |place: &usize| match &answers[*place] {
                Answer::Silent(why) => format!("{} ({why})", addresses[*place]),
                Answer::Swarm { .. } => format!("{} (it is starting or joining)", addresses[*place]),
                _ => addresses[*place].clone(),
            };
            let missing: Vec<String> = places.iter().map(describe).collect();
            format!("the founder{} {}", if missing.len() > 1 { "s" } else { "" }, missing.join(" and "))
        }
    }
}

/// Answers on the peer port as an empty box, until it is dropped.
struct Server {
    is_founding: Arc<AtomicBool>,
    is_empty: Arc<AtomicBool>,
    /// Closing this end stops the thread.
    stop: Option<UnixStream>,
    thread: Option<Thread>,
}

impl Server {
    fn start(founders: &Founders, listen: &TcpListener, id: BoxId) -> io::Result<Self> {
        let is_founding = Arc::new(AtomicBool::new(false));
        let is_empty = Arc::new(AtomicBool::new(true));
        let responder = Arc::new(Responder {
            founders: founders.clone(),
            tls: throwaway_tls().map_err(io::Error::other)?,
            id,
            is_founding: is_founding.clone(),
            is_empty: is_empty.clone(),
        });
        let listen = listen.try_clone()?;
        listen.set_nonblocking(true)?;
        let (stop, stopped) = UnixStream::pair()?;
        let thread = thread::spawn("founders", move || responder.accept(&listen, &stopped))?;
        Ok(Self { is_founding, is_empty, stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.is_empty.store(false, SeqCst);
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            thread.join(STOP_TIMEOUT);
        }
    }
}

struct Responder {
    founders: Founders,
    tls: Arc<ServerConfig>,
    id: BoxId,
    is_founding: Arc<AtomicBool>,
    /// A connection may outlast the [`Server`], and must not say "empty" then.
    is_empty: Arc<AtomicBool>,
}

impl Responder {
    fn accept(self: &Arc<Self>, listen: &TcpListener, stopped: &UnixStream) {
        let connections = Pool::new(MOST_CONNECTIONS);
        while self.is_empty.load(SeqCst) {
            match listen.accept() {
                Ok((socket, _)) => {
                    let Some(claim) = connections.claim(1) else { continue };
                    let responder = self.clone();
                    let answer = move || {
                        let _claim = claim;
                        responder.answer(socket).unwrap_or_else(|error| debug!("a caller is no founder: {error}"));
                    };
                    // Without a thread the connection is closed, and the other box asks again.
                    let _ = thread::spawn("founder", answer);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // An interrupted wait is repeated by the loop.
                    let _ = poll(&mut [PollFd::new(listen, PollFlags::IN), PollFd::new(stopped, PollFlags::IN)], None);
                }
                Err(_) => std::thread::sleep(FIRST_PAUSE),
            }
        }
    }

    fn answer(&self, socket: TcpStream) -> io::Result<()> {
        let mut tls = ServerConnection::new(self.tls.clone()).map_err(io::Error::other)?.into();
        protocol::shake_hands(&socket, &mut tls)?;
        protocol::serve(&self.founders, socket.into(), tls, Vec::new(), |_| {
            if !self.is_empty.load(SeqCst) {
                Reply::Swarm { leads: false }
            } else if self.is_founding.load(SeqCst) {
                Reply::Founding(self.id)
            } else {
                Reply::Empty(self.id)
            }
        });
        Ok(())
    }
}

/// TLS needs a certificate. Nobody checks this one, and it never reaches the disk.
fn throwaway_tls() -> Result<Arc<ServerConfig>, pki::PkiError> {
    let made = ca::found(ClusterId(1), NodeId(1), describe(None), CaSettings::VALIDITY, wall_ms(), &mut OsEntropy)?;
    let mut config = Arc::unwrap_or_clone(pki::server_config(&made.identity, &made.root_ca.certificate)?);
    config.alpn_protocols = vec![pki::tls::FOUNDERS_PROTOCOL.to_vec()];
    Ok(config.into())
}

const WHAT: &str = "cannot form a swarm with the founders";
const MISMATCH_HINT: &str = "give every box the same secret, and the same addresses in the same order";
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
