//! Tracks incoming and outgoing snapshot transfers, and resumes interrupted fetches. The transfer thread reads and
//! writes the files.

use super::*;
use crate::manager::window::RECEIVER_CREDIT;
use skep_base::sys::backoff::Backoff;

/// A fetch is aborted after this many consecutive attempts that receive nothing.
const FETCH_ATTEMPTS: u32 = 6;
/// The first pause before a fetch is retried; doubled for each attempt.
const FETCH_PAUSE: Duration = Duration::from_millis(100);
/// The timeout between two parts. It is a last resort: a leader that sees no progress offers the snapshot again far sooner.
const FETCH_DEADLINE_MS: u32 = 600_000;
/// Extra initial credit, which widens the sender's window to 1 MiB. With one chunk in flight, the network and both CPUs
/// would wait for each other, especially at high latency.
const EXTRA_CREDIT: u32 = RECEIVER_CREDIT - skep_base::codec::frame::INITIAL_CREDIT;

/// A snapshot fetch in progress.
pub(super) struct Fetching {
    pub(super) fetch: FetchSnapshot,
    pub(super) token: u64,
    received: u64,
    /// Attempts since something was received.
    attempts: u32,
    /// When to ask again, after the connection broke.
    pub(super) retry_at: Option<Instant>,
}

impl NodeHandler {
    pub(super) fn serve_snapshot(&mut self, request: &Incoming, out: &mut Outbox) {
        let (Some(member), Some(node)) = (&self.member, request.caller.node_id()) else { return };
        let wanted: SnapshotRequest = match skep_base::codec::envelope::decode(&request.body, request.body.len()) {
            Ok(wanted) => wanted,
            Err(error) => {
                let status = Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}"));
                out.refuse(request.stream, status);
                return;
            }
        };
        let SnapshotRequest { position, offset } = wanted;
        let job = Transfer::Serve { stream: request.stream, position, offset };
        if member.transfer.try_send(job).is_err() {
            out.refuse(request.stream, Status::new(Code::ResourceExhausted, "too many snapshots are being sent"));
            return;
        }
        self.serving.insert(request.stream, node);
        self.raft.link(raft::Event::SnapshotServing { node });
    }

    pub(super) fn begin_fetch(&mut self, fetch: FetchSnapshot, out: &mut Outbox) {
        if let Some(old) = &mut self.fetching {
            out.commands.push(Command::Abandon { token: old.token });
            if (old.fetch.from, old.fetch.mark.position) == (fetch.from, fetch.mark.position) {
                // The leader has offered the same snapshot again. Resume, keeping the bytes received so far.
                old.attempts = 0;
                self.call_for_snapshot(out);
                return;
            }
        }
        self.fetching = None;
        info!("fetching a snapshot at log index {} from node {}", fetch.mark.position.index, fetch.from);
        let Some(member) = &self.member else { return };
        if member.transfer.try_send(Transfer::Begin(fetch.mark.clone())).is_err() {
            self.raft.link(raft::Event::SnapshotNotFetched { position: fetch.mark.position });
            return;
        }
        self.fetching = Some(Fetching { fetch, token: 0, received: 0, attempts: 0, retry_at: None });
        self.call_for_snapshot(out);
    }

    pub(super) fn call_for_snapshot(&mut self, out: &mut Outbox) {
        let token = self.own_token();
        let Some(fetching) = &mut self.fetching else { return };
        fetching.token = token;
        fetching.attempts += 1;
        fetching.retry_at = None;
        if fetching.received > 0 {
            info!("resuming the snapshot after byte {}", fetching.received);
        }
        let request = SnapshotRequest { position: fetching.fetch.mark.position, offset: fetching.received };
        out.commands.push(Command::Call {
            token,
            to: Target::Node(fetching.fetch.from),
            call: Call::Snapshot,
            deadline_ms: FETCH_DEADLINE_MS,
            forwarded: None,
            body: skep_base::codec::envelope::encode(&request).into(),
        });
        out.commands.push(Command::Grant { token, bytes: EXTRA_CREDIT });
    }

    pub(super) fn fetch_replied(&mut self, reply: Reply) {
        let Some(fetching) = &mut self.fetching else { return };
        match reply {
            Reply::Answer { body, end } => {
                fetching.received += body.len() as u64;
                fetching.attempts = 0;
                self.raft.link(raft::Event::SnapshotServing { node: fetching.fetch.from });
                if !body.is_empty() {
                    self.transfer(Transfer::Part(body));
                }
                if end {
                    self.transfer(Transfer::End);
                }
            }
            Reply::Refused(status) => {
                warn!("the snapshot is refused: {status}");
                self.transfer(Transfer::Abort);
            }
            Reply::Lost { .. } if fetching.attempts < FETCH_ATTEMPTS => {
                // Allow time for a redial, then resume.
                let pause = Backoff::new(FETCH_PAUSE, Duration::MAX).doubled(fetching.attempts);
                fetching.retry_at = Some(monotonic() + pause);
            }
            Reply::Lost { .. } => {
                warn!("the snapshot's sender cannot be reached");
                self.transfer(Transfer::Abort);
            }
        }
    }

    pub(super) fn transfer(&mut self, transfer: Transfer) {
        if let Some(member) = &self.member
            && member.transfer.try_send(transfer).is_err()
        {
            // The queue holds thousands of parts, and credit allows only a few in flight, so this means a hung disk.
            error!("the transfer thread is stuck");
        }
    }
}
