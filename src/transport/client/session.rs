//! A node's session with a manager, which streams the node's desired state while the connection lasts.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use super::connection::offset_ms;
use super::ping_schedule::PingSchedule;
use super::{Client, ClientError};
use skep_base::codec::frame::{END, FrameKind, INITIAL_CREDIT};
use skep_base::codec::request::Ping;
use skep_base::codec::{envelope, request};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Call, Hello, SessionItem, SessionRequest};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::{Code, Status};

/// A stream of [`SessionItem`]s. It ends with its connection, and the caller then chooses the next manager.
#[derive(Debug)]
pub struct Session {
    client: Client,
    stream: u32,
    /// Bytes consumed since the manager was last granted flow-control credit.
    ungranted: u32,
    pings: PingSchedule,
    clock_offset_ms: Option<i64>,
    /// The manager's clock in its latest pong, until the caller takes it.
    manager_time_ms: Option<u64>,
}

impl Session {
    /// Starts a session on the connection of `client`.
    pub fn begin(mut client: Client, request: &SessionRequest, timeout: Duration) -> Result<Self, ClientError> {
        let deadline = monotonic() + timeout;
        let body = request::encode(Call::Session, u32::MAX, None, &envelope::encode(request));
        let stream = client.connection(deadline)?.open(&body, deadline)?;
        let pings = PingSchedule::new(monotonic(), PING_INTERVAL);
        Ok(Self { client, stream, ungranted: 0, pings, clock_offset_ms: None, manager_time_ms: None })
    }

    /// Sets the ping interval to the swarm's heartbeat period.
    #[doc(hidden)]
    pub fn set_heartbeat(&mut self, period: Duration) {
        if self.pings.period() != period {
            // Restart the idle timer: the last ping may have been sent under a longer interval.
            self.pings = PingSchedule::new(monotonic(), period);
            if let Some(connection) = &self.client.connection {
                connection.set_heartbeat(period);
            }
        }
    }

    /// Notes when the node last heard the same manager on another connection, which saves this one most of its pings.
    #[doc(hidden)]
    pub fn set_heard_elsewhere(&mut self, at: Instant) {
        self.pings.on_heard_elsewhere(at);
    }

    /// The hello that the manager sent.
    pub const fn hello(&self) -> &Hello {
        self.client.hello()
    }

    /// The manager's clock minus ours, milliseconds, once it is known.
    pub const fn clock_offset_ms(&self) -> Option<i64> {
        self.clock_offset_ms
    }

    /// Returns the manager's clock in milliseconds since 1970, if the manager has told it since the last call.
    #[doc(hidden)]
    pub const fn take_manager_time_ms(&mut self) -> Option<u64> {
        self.manager_time_ms.take()
    }

    /// Becomes readable when the manager has sent something.
    #[doc(hidden)]
    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.client.connection.as_ref().map(|connection| connection.socket())
    }

    /// Keeps the session alive without waiting, for a caller that wants none of its items.
    #[doc(hidden)]
    pub fn discard_items(&mut self, is_readable: bool) -> Result<(), ClientError> {
        if is_readable && let Some(connection) = &mut self.client.connection {
            connection.read_available()?;
        }
        while self.next_until(Instant::default())?.is_some() {}
        Ok(())
    }

    /// Returns the next item, or `None` once the deadline has passed. Pings the manager meanwhile, and fails if the
    /// manager is silent for three heartbeat periods.
    pub fn next_until(&mut self, deadline: Instant) -> Result<Option<SessionItem>, ClientError> {
        loop {
            let now = monotonic();
            if self.pings.is_manager_lost(now) {
                return Err(lost("the manager has stopped responding"));
            }
            let stream = self.stream;
            let Some(connection) = self.client.connection.as_mut() else {
                return Err(lost("the session's connection was closed"));
            };
            if self.pings.take_ping(now) {
                let ping = Ping { sent_ns: now.as_nanos(), wall_ms: wall_ms(), ..Ping::default() };
                connection.send(FrameKind::Ping, 0, &ping.encode(), now + SILENCE)?;
            }
            let (header, body) = match connection.receive(Some(deadline.min(self.pings.deadline()))) {
                Ok(frame) => frame,
                Err(ClientError::Lost(status)) if status.code == Code::DeadlineExceeded => {
                    if monotonic() >= deadline {
                        return Ok(None);
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };
            self.pings.on_frame(monotonic());
            match header.kind {
                FrameKind::Pong => {
                    let pong = Ping::decode(&body).map_err(ClientError::undecodable)?;
                    self.clock_offset_ms = Some(offset_ms(&pong));
                    self.manager_time_ms = Some(pong.wall_ms);
                }
                _ if header.stream != stream => {}
                FrameKind::Answer if header.flags & END != 0 => return Err(lost("the manager ended the session")),
                FrameKind::Answer => {
                    self.ungranted += header.length;
                    if self.ungranted >= INITIAL_CREDIT / 2 {
                        let credit = self.ungranted.to_le_bytes();
                        connection.send(FrameKind::Credit, stream, &credit, monotonic() + SILENCE)?;
                        self.ungranted = 0;
                    }
                    return envelope::decode(&body, MAX_FRAME_BYTES).map(Some).map_err(ClientError::undecodable);
                }
                FrameKind::Error => return Err(ClientError::refusal(&body)),
                FrameKind::Credit => {}
                _ => return Err(ClientError::garbled("an unexpected frame in a session")),
            }
        }
    }
}

fn lost(message: &str) -> ClientError {
    ClientError::Lost(Status::new(Code::Unavailable, message))
}

/// The default interval between pings, equal to SwarmKit's heartbeat period.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Three default ping intervals. A manager that is unresponsive for this long counts as gone.
pub const SILENCE: Duration = Duration::from_secs(15);
