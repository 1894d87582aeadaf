//! The `prober` thread: sends a manager's probes to the other machines, for `dispatcher::silence`.
//!
//! The probed machine's kernel answers, so a node needs no running daemon and no particular version. The thread exists only while
//! there is a machine to probe.

use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Latest, Received, Receiver, Sender, bounded};
use skep_base::sys::time::monotonic;
use skep_base::sys::{icmp, thread};
use skep_manager::dispatcher::presence::SessionTable;
use skep_manager::dispatcher::silence::{ProbeSchedule, TICK, Targets};

/// A handle to the thread, which ends when this is dropped.
#[derive(Default)]
pub struct Prober {
    targets: Latest<Targets>,
    /// Dropping the sender stops the thread.
    stop: Option<Sender<()>>,
}

impl Prober {
    /// Sets the machines to probe, and starts or stops the thread. The results go to `sessions`.
    pub fn set_targets(&mut self, targets: Targets, sessions: &SessionTable) {
        if targets.is_empty() {
            self.stop = None;
            return;
        }
        if self.stop.is_none() {
            // A thread that is still ending must not take the new thread's targets.
            self.targets = Latest::default();
            let (stop, stopped) = bounded(1, Gauge::default());
            let targets = self.targets.clone();
            let sessions = sessions.clone();
            match thread::spawn("prober", move || run(&targets, &sessions, &stopped)) {
                Ok(_) => self.stop = Some(stop),
                Err(error) => warn!("cannot start the thread that probes the other machines: {error}"),
            }
        }
        self.targets.put(targets);
    }
}

/// A TCP connection attempt that has had no answer yet.
struct Attempt {
    socket: Socket,
    address: SocketAddr,
    ticks_left: u32,
}

fn run(targets: &Latest<Targets>, sessions: &SessionTable, stop: &Receiver<()>) {
    // A manager without root has no such socket, and probes with TCP alone.
    let echo = icmp::open().ok();
    let mut schedule = ProbeSchedule::default();
    let mut attempts = Vec::new();
    loop {
        if let Some(targets) = targets.take() {
            schedule.set_targets(&targets);
        }
        send(&mut schedule, echo.as_ref(), &mut attempts);
        if !matches!(stop.recv_until(monotonic() + TICK), Received::TimedOut) {
            break;
        }
        if let Some(echo) = &echo {
            take_echoes(&mut schedule, echo);
        }
        take_handshakes(&mut schedule, &mut attempts);
        sessions.set_silences(Some(schedule.silences()));
    }
    sessions.set_silences(None);
}

fn send(schedule: &mut ProbeSchedule, echo: Option<&Socket>, attempts: &mut Vec<Attempt>) {
    for probe in schedule.tick() {
        let address = probe.address;
        if let Some(echo) = echo
            && address.is_ipv4()
        {
            // A probe that cannot be sent is a probe without an answer.
            let _ = echo.send_to(&icmp::ECHO_REQUEST, &SocketAddr::new(address.ip(), 0).into());
        }
        if !probe.needs_tcp {
            continue;
        }
        let socket = if attempts.len() < MAX_ATTEMPTS { open(address).ok() } else { None };
        let Some(socket) = socket else {
            schedule.on_unsent(address.ip());
            continue;
        };
        match socket.connect(&address.into()) {
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {
                attempts.push(Attempt { socket, address, ticks_left: ATTEMPT_TICKS });
            }
            Err(error) if !is_refusal(&error) => {}
            Ok(()) | Err(_) => schedule.on_answer(address.ip()),
        }
    }
}

fn open(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    // Closing then sends a reset, and leaves nothing in TIME_WAIT.
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(socket)
}

fn take_echoes(schedule: &mut ProbeSchedule, mut echo: &Socket) {
    let mut packet = [0; 128];
    // The socket gets all ICMP packets of the machine, and a flood must not keep the thread here.
    for _ in 0..MAX_PACKETS {
        let Ok(length) = echo.read(&mut packet) else { return };
        if let Some(source) = icmp::replier(&packet[..length]) {
            schedule.on_answer(source.into());
        }
    }
}

fn take_handshakes(schedule: &mut ProbeSchedule, attempts: &mut Vec<Attempt>) {
    for mut attempt in std::mem::take(attempts) {
        let is_answered = match attempt.socket.take_error() {
            Ok(Some(error)) => is_refusal(&error),
            Ok(None) | Err(_) => attempt.socket.peer_addr().is_ok(),
        };
        attempt.ticks_left -= 1;
        if is_answered {
            schedule.on_answer(attempt.address.ip());
        } else if attempt.ticks_left > 0 {
            attempts.push(attempt);
        }
    }
}

/// A refusal shows that the machine runs.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

/// An attempt waits a second for its answer.
const ATTEMPT_TICKS: u32 = 4;
/// Bounds the open descriptors.
const MAX_ATTEMPTS: usize = 256;
const MAX_PACKETS: usize = 20_000;

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_open_port_and_a_closed_port_both_show_that_a_machine_runs() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open_port = listener.local_addr().unwrap();
        // A port that is bound and does not listen refuses connections.
        let bound = open(open_port).unwrap();
        bound.bind(&SocketAddr::new(open_port.ip(), 0).into()).unwrap();
        let closed_port = bound.local_addr().unwrap().as_socket().unwrap();
        for address in [open_port, closed_port] {
            let mut schedule = ProbeSchedule::default();
            schedule.set_targets(&[(address.ip(), address.port())].into());
            schedule.on_answer(address.ip());
            let mut attempts = Vec::new();
            for _ in 0..100 {
                send(&mut schedule, None, &mut attempts);
                take_handshakes(&mut schedule, &mut attempts);
            }
            assert!(schedule.silences().is_empty(), "{address}");
        }
    }
}
