//! The snapshot threads: `snapshot` writes snapshots of the local store, and `transfer` sends and receives them.
//!
//! The leader's Raft message only names a snapshot. The follower fetches the bytes with a separate call, and grants
//! credit as it writes them. It resumes at the same offset if the connection breaks. The snapshot is used only once all
//! of it is verified and on disk.
//!
//! Each credit shows the leader that the transfer makes progress. A stream that has ended takes no credit, so the sender
//! ends it only when the follower has written every part.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::event_sink::Completion;
use super::pace::{Pace, WritePacer};
use super::window::Window;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::files::{self, RealDisk};
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::queue::{Latest, Received, Receiver, Sender, bounded};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::DiskLevel;
use skep_base::types::{Code, Position, Status};
use skep_consensus::raft::recover::Snapshots;
use skep_consensus::raft::run::{Handle, Input};
use skep_consensus::raft::{Event, SnapshotMark};
use skep_consensus::store::{SnapshotDecoder, State, Store};
use skep_consensus::wal::{
    self, LogReader, SnapshotReader, SnapshotWriter, WalError, list_snapshots, named_keys, remove_snapshots_before,
};
use skep_transport::net::handler::StreamId;
use skep_transport::net::run::NetHandle;

/// Snapshots kept: the newest, and the one before it, which may be on its way to a peer.
const KEPT: usize = 2;

/// The time within which a healthy log records a new snapshot.
const RECORD_DELAY: Duration = Duration::from_secs(30);

/// A job for the `snapshot` thread.
#[derive(Debug)]
pub enum Job {
    /// Write a snapshot of the current state.
    Create,
    /// Remove old snapshots, including those sealed with an old key, if the log no longer depends on them.
    Tidy,
    /// Replace `peers.json`. This runs here because the net thread must not wait for a sync.
    Remember(Vec<u8>),
}

/// A message for the `transfer` thread.
#[derive(Debug)]
pub enum Transfer {
    /// A peer requests a snapshot.
    Serve {
        stream: StreamId,
        position: Position,
        /// The byte offset at which to resume.
        offset: u64,
    },
    /// The peer has granted credit.
    Credit {
        stream: StreamId,
        /// How many more bytes the peer accepts, beyond the bytes counted in `answered`.
        available: u32,
        /// The bytes handed to the socket loop so far. More may still be queued for it.
        answered: u64,
    },
    /// The peer is gone.
    Cancel(StreamId),
    /// A fetch of the leader's snapshot begins.
    Begin(SnapshotMark),
    /// The next part of the snapshot being fetched.
    Part(Bytes),
    /// All parts have arrived.
    End,
    /// The fetch has failed or was abandoned.
    Abort,
}

/// Starts the thread that writes snapshots.
pub fn spawn_writer(
    store: Arc<Store>,
    snapshots: Snapshots,
    recorded: LogReader,
    raft: Handle,
    metrics: &Metrics,
    peers_file: PathBuf,
    mut paces: WritePacer,
) -> io::Result<(Sender<Job>, Thread)> {
    let (sender, inbox) = bounded(4, metrics.queue("snapshot"));
    let seconds = metrics.histogram("skep_snapshot_seconds");
    let thread = thread::spawn_background("snapshot", move || {
        // When to delete the previous snapshot if disk space is low. The delay lets the log record the new snapshot
        // first.
        let mut tidy_at = None;
        loop {
            let job = match tidy_at {
                None => inbox.recv().map_or(Received::Closed, Received::Item),
                Some(at) => inbox.recv_until(at),
            };
            let job = match job {
                Received::Item(job) => job,
                Received::TimedOut => {
                    tidy_at = None;
                    if raft.report().disk.level == DiskLevel::Ok {
                        continue;
                    }
                    Job::Tidy
                }
                Received::Closed => return,
            };
            if let Job::Remember(bytes) = job {
                if let Err(error) = files::replace(&RealDisk, &peers_file, &bytes) {
                    warn!("cannot write {}: {error}", peers_file.display());
                }
                continue;
            }
            if let Job::Tidy = job {
                // If the log's files were removed or replaced, the snapshots now in the directory are not this
                // manager's, so keep them.
                if !raft.report().disk.is_log_lost() {
                    remove_old_keys(&snapshots, &recorded);
                }
                continue;
            }
            let begin = monotonic();
            let wait = |bytes: usize| {
                let mut now = monotonic();
                let pace = paces.pace(now, &raft.report());
                pace.refill(now);
                while !pace.has_room(bytes as u64) {
                    std::thread::sleep(pace.ready_at(now).since(now));
                    now = monotonic();
                    pace.refill(now);
                }
                pace.spend(bytes as u64);
                match inbox.is_closed() {
                    true => Err(io::Error::other("the node stops")),
                    false => Ok(()),
                }
            };
            if raft.report().disk.level != DiskLevel::Ok && snapshots.is_whole(recorded.snapshot().index) {
                // Remove the spare older snapshot to make room for the new one.
                remove_old_keys(&snapshots, &recorded);
            }
            let event = match snapshots.save_slowly(store.snapshot(), &mut OsEntropy, wait) {
                Ok(mark) => {
                    let took = monotonic().since(begin);
                    seconds.record(took);
                    info!("wrote a snapshot at log index {} ({} bytes) in {took:?}", mark.position.index, mark.bytes);
                    remove_old(&snapshots, &recorded);
                    tidy_at = Some(monotonic() + RECORD_DELAY);
                    Event::SnapshotCreated { mark }
                }
                Err(_) if inbox.is_closed() => return,
                Err(error) if error.is_rot() => Event::Rotten { what: error.to_string() },
                Err(error) => {
                    error!("cannot write a snapshot: {error}; the log grows until one succeeds");
                    Event::SnapshotFailed
                }
            };
            raft.internal(Input::Event(event));
        }
    })?;
    Ok((sender, thread))
}

/// Removes all but the newest snapshots. Always keeps the one that the log has recorded, because a newer file may be an
/// orphan that raft did not accept.
fn remove_old(snapshots: &Snapshots, recorded: &LogReader) {
    let result = list_snapshots(snapshots.disk.as_ref(), &snapshots.dir).and_then(|indexes| {
        match indexes.len().checked_sub(KEPT) {
            Some(first) => {
                let keep = indexes[first].min(recorded.snapshot().index);
                remove_snapshots_before(snapshots.disk.as_ref(), &snapshots.dir, keep)
            }
            None => Ok(()),
        }
    });
    if let Err(error) = result {
        warn!("cannot remove old snapshots: {error}");
    }
}

/// Removes all snapshots older than the one that the log has recorded, if that one is sealed with the newest key. A
/// running transfer has its file open and can finish.
fn remove_old_keys(snapshots: &Snapshots, recorded: &LogReader) {
    let Snapshots { disk, dir, keys, .. } = snapshots;
    let index = recorded.snapshot().index;
    let result = named_keys(disk.as_ref(), dir).and_then(|named| {
        match named.newest_snapshot == Some((index, keys.newest().id())) {
            true => remove_snapshots_before(disk.as_ref(), dir, index),
            false => Ok(()),
        }
    });
    if let Err(error) = result {
        warn!("cannot remove old snapshots: {error}");
    }
}

/// Starts the thread that sends and receives snapshots.
pub fn spawn_transfer(
    snapshots: Snapshots,
    recorded: LogReader,
    raft: Handle,
    net: NetHandle<Completion>,
    metrics: &Metrics,
    pace: Pace,
) -> io::Result<(Sender<Transfer>, Thread)> {
    let (sender, inbox) = bounded(4096, metrics.queue("transfer"));
    let mut transfers = Transfers {
        snapshots,
        recorded,
        raft,
        net,
        serving: BTreeMap::new(),
        served: None,
        pace,
        receiving: None,
        no_room_until: Instant::default(),
    };
    let thread = thread::spawn_background("transfer", move || transfers.run(&inbox))?;
    Ok((sender, thread))
}

struct OutgoingSnapshot {
    reader: SnapshotReader,
    window: Window,
    /// The rest of a chunk that was sent in part.
    next: Option<Bytes>,
    is_read: bool,
}

impl OutgoingSnapshot {
    /// Whether the next part, or the end of the stream, may be sent now.
    fn can_send(&self) -> bool {
        if self.is_read { self.window.is_drained() } else { self.window.next_part() > 0 }
    }
}

struct Receiving {
    mark: SnapshotMark,
    writer: SnapshotWriter,
    /// The queue of the `decode` thread; decoding takes as long as writing, so it runs in parallel. `None` once all
    /// parts have arrived.
    parts: Option<Sender<Bytes>>,
    /// Flow-control credit, in bytes, that is withheld from the snapshot's sender until the decoder catches up.
    owed: Arc<AtomicU32>,
    /// The decoder's result.
    decoded: Latest<Result<State, String>>,
}

/// How often to check whether decoding has finished.
const DECODE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long fetching pauses after the disk was full. The leader would otherwise trigger a new fetch every few seconds.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(120);

/// The snapshot's sender gets no more flow-control credit once this many parts, at most 8 MiB, wait for the decoder.
const PARTS: usize = 32;

struct Transfers {
    snapshots: Snapshots,
    recorded: LogReader,
    raft: Handle,
    net: NetHandle<Completion>,
    serving: BTreeMap<StreamId, OutgoingSnapshot>,
    /// The stream that was served last, for round-robin order.
    served: Option<StreamId>,
    pace: Pace,
    receiving: Option<Receiving>,
    /// The earliest time to fetch a snapshot again, after a fetch failed on a full disk.
    no_room_until: Instant,
}

impl Transfers {
    fn run(&mut self, inbox: &Receiver<Transfer>) {
        loop {
            self.poll_decoder();
            let transfer = match self.next_turn() {
                None => inbox.recv(),
                Some(at) => match inbox.recv_until(at) {
                    Received::Item(transfer) => Some(transfer),
                    Received::Closed => None,
                    Received::TimedOut => {
                        self.send_on();
                        continue;
                    }
                },
            };
            let Some(transfer) = transfer else { return };
            match transfer {
                Transfer::Serve { stream, position, offset } => self.serve(stream, position, offset),
                Transfer::Credit { stream, available, answered } => {
                    if let Some(serving) = self.serving.get_mut(&stream) {
                        serving.window.grant(monotonic(), answered + u64::from(available));
                    }
                    self.send_on();
                }
                Transfer::Cancel(stream) => {
                    self.serving.remove(&stream);
                }
                Transfer::Begin(mark) => self.begin(mark),
                Transfer::Part(bytes) => self.part(bytes),
                Transfer::End => self.end_input(),
                Transfer::Abort => self.abort(None),
            }
        }
    }

    /// When to resume rate-limited streams, or to check the decoder.
    fn next_turn(&self) -> Option<Instant> {
        let now = monotonic();
        let send = self.serving.values().any(OutgoingSnapshot::can_send).then(|| self.pace.ready_at(now));
        let poll_decoder = self.receiving.as_ref().map(|_| now + DECODE_POLL_INTERVAL);
        send.into_iter().chain(poll_decoder).min()
    }

    /// Sends parts round-robin to the streams that have credit, until the rate limit is reached.
    fn send_on(&mut self) {
        loop {
            let waiting = self.serving.iter().filter(|(_, serving)| serving.can_send()).map(|(stream, _)| *stream);
            let turns = in_turn(waiting.collect(), self.served);
            if turns.is_empty() {
                return;
            }
            for stream in turns {
                if !self.send_part(stream) {
                    return;
                }
            }
        }
    }

    fn report(&self, completion: Completion) {
        // If the net thread's queue is full, the stream stalls until its deadline.
        let _ = self.net.send(completion);
    }

    fn serve(&mut self, stream: StreamId, position: Position, offset: u64) {
        let Snapshots { disk, dir, keys, lineage } = &self.snapshots;
        let opened = SnapshotReader::open(disk.as_ref(), dir, keys, *lineage, position.index).and_then(|mut reader| {
            reader.skip_to(offset)?;
            Ok(reader)
        });
        match opened {
            Ok(reader) if reader.meta().position == position => {
                let window = Window::new(monotonic());
                self.serving.insert(stream, OutgoingSnapshot { reader, window, next: None, is_read: false });
                self.send_on();
            }
            Ok(_) => {
                let status = Status::new(Code::NotFound, "that snapshot no longer exists");
                self.report(Completion::NotServed { stream, status });
            }
            Err(error) => {
                self.raft.internal(Input::Event(Event::SnapshotUnreadable { position }));
                let status = Status::new(Code::NotFound, format!("the snapshot cannot be read: {error}"));
                self.report(Completion::NotServed { stream, status });
            }
        }
    }

    /// Sends as much of the current chunk as the stream's window allows. Returns false if the rate limit is reached.
    fn send_part(&mut self, stream: StreamId) -> bool {
        let Some(serving) = self.serving.get_mut(&stream) else { return true };
        let allowed = self.pace.refill(monotonic());
        if allowed == 0 {
            return false;
        }
        self.served = Some(stream);
        let chunk = match serving.next.take() {
            Some(chunk) => Ok(Some(chunk)),
            None if serving.is_read => Ok(None),
            None => serving.reader.next_chunk().map(|chunk| chunk.map(Bytes::from)),
        };
        match chunk {
            Ok(Some(mut chunk)) => {
                // Bytes beyond the window or the rate limit are kept for a later call.
                let window = serving.window.next_part().min(allowed);
                let room = usize::try_from(window).unwrap_or(usize::MAX).min(chunk.len());
                let rest = chunk.split_off(room);
                self.pace.spend(room as u64);
                serving.window.spend(room as u64);
                serving.next = (!rest.is_empty()).then_some(rest);
                let _ = self.net.send(Completion::Served { stream, body: chunk, end: false });
            }
            Ok(None) if !serving.is_read => serving.is_read = true,
            Ok(None) => {
                let _ = self.net.send(Completion::Served { stream, body: Bytes::new(), end: true });
                self.serving.remove(&stream);
            }
            Err(error) => {
                error!("a snapshot that was to be sent cannot be read: {error}");
                let position = serving.reader.meta().position;
                self.raft.internal(Input::Event(Event::SnapshotUnreadable { position }));
                let status = Status::new(Code::Internal, "the snapshot cannot be read; the sender's log says why");
                let _ = self.net.send(Completion::NotServed { stream, status });
                self.serving.remove(&stream);
            }
        }
        true
    }

    fn begin(&mut self, mark: SnapshotMark) {
        // Drop any running fetch first, because its file may have the same name. The net thread's handler started the
        // new fetch, so it needs no notice of the old one's end.
        self.receiving = None;
        let Snapshots { disk, dir, keys, lineage } = &self.snapshots;
        let position = mark.position;
        if monotonic() < self.no_room_until {
            // Another partial file would fill the disk again, for other programs too.
            warn!("there was no room for the leader's snapshot in {}: waiting before the next attempt", dir.display());
            self.raft.internal(Input::Event(Event::SnapshotNotFetched { position }));
            return self.report(Completion::FetchEnded(position));
        }
        let writer = SnapshotWriter::create(disk.clone(), dir, keys, *lineage, position, &mark.configuration);
        let begun = writer.map(SnapshotWriter::uncached).map_err(|error| error.to_string()).and_then(|writer| {
            let owed = Arc::default();
            let decoded = Latest::default();
            let parts = self.spawn_decoder(position, &owed, &decoded).map_err(|error| error.to_string())?;
            Ok(Receiving { mark, writer, parts: Some(parts), owed, decoded })
        });
        match begun {
            Ok(receiving) => self.receiving = Some(receiving),
            Err(error) => {
                error!("cannot begin to write a snapshot: {error}");
                self.raft.internal(Input::Event(Event::SnapshotNotFetched { position }));
                self.report(Completion::FetchEnded(position));
            }
        }
    }

    /// Starts the thread that decodes the parts of one snapshot. It ends when no more come, or one is bad.
    fn spawn_decoder(
        &self,
        position: Position,
        owed: &Arc<AtomicU32>,
        decoded: &Latest<Result<State, String>>,
    ) -> io::Result<Sender<Bytes>> {
        // This queue needs no limit: `part` stops granting the sender flow-control credit when the queue grows.
        let (parts, inbox) = bounded(usize::MAX, Gauge::default());
        let net = self.net.clone();
        let owed = owed.clone();
        let decoded = decoded.clone();
        thread::spawn_background("decode", move || {
            let mut decoder = SnapshotDecoder::new();
            let result = loop {
                let Some(part): Option<Bytes> = inbox.recv() else { break decoder.finish() };
                if Arc::strong_count(&owed) == 1 {
                    // The fetch was abandoned.
                    return;
                }
                if let Err(error) = decoder.push(&part) {
                    break Err(error);
                }
                if inbox.len() < PARTS {
                    let owed = owed.swap(0, Ordering::SeqCst);
                    if owed > 0 {
                        let _ = net.send(Completion::Taken(position, owed));
                    }
                }
            };
            decoded.put(result.map_err(|error| error.to_string()));
        })?;
        Ok(parts)
    }

    fn part(&mut self, bytes: Bytes) {
        let Some(receiving) = self.receiving.as_mut() else { return };
        let Some(parts) = &receiving.parts else { return };
        if let Err(error) = receiving.writer.write_chunk(&bytes) {
            let why = self.not_written(&error);
            return self.abort(Some(why));
        }
        receiving.owed.fetch_add(bytes.len() as u32, Ordering::SeqCst);
        // Queue the part after adding to `owed`. The decoder checks `owed` after every part, so no credit is lost.
        let _ = parts.try_send(bytes);
        if parts.len() < PARTS {
            let owed = receiving.owed.swap(0, Ordering::SeqCst);
            let position = receiving.mark.position;
            if owed > 0 {
                self.report(Completion::Taken(position, owed));
            }
        }
    }

    /// Returns the message for a write error. If the disk is full, also delays the next fetch.
    fn not_written(&mut self, error: &WalError) -> String {
        if matches!(error, WalError::Io { source, .. } if wal::is_full(source)) {
            self.no_room_until = monotonic() + NO_ROOM_PAUSE;
        }
        error.to_string()
    }

    fn end_input(&mut self) {
        if let Some(receiving) = self.receiving.as_mut() {
            receiving.parts = None;
        }
    }

    /// Completes the fetch once the decoder has succeeded or failed.
    fn poll_decoder(&mut self) {
        let Some(result) = self.receiving.as_ref().and_then(|receiving| receiving.decoded.take()) else { return };
        let Some(Receiving { mark, writer, .. }) = self.receiving.take() else { return };
        let position = mark.position;
        let finished = result.and_then(|state| {
            if state.applied() != position || state.lineage() != self.snapshots.lineage {
                return Err("its log position or swarm is not the announced one".to_owned());
            }
            let meta = writer.finish().map_err(|error| self.not_written(&error))?;
            Ok((state, meta))
        });
        match finished {
            Ok((state, meta)) => {
                info!("fetched a snapshot at log index {} ({} bytes)", position.index, meta.bytes);
                remove_old(&self.snapshots, &self.recorded);
                self.raft.internal(Input::Fetched { position, bytes: meta.bytes, state: Box::new(state) });
            }
            Err(error) => {
                error!("the snapshot that was fetched cannot be used: {error}");
                self.raft.internal(Input::Event(Event::SnapshotNotFetched { position }));
            }
        }
        self.report(Completion::FetchEnded(position));
    }

    fn abort(&mut self, why: Option<String>) {
        let Some(receiving) = self.receiving.take() else { return };
        if let Some(why) = why {
            error!("the snapshot that is being fetched cannot be used: {why}");
        }
        let position = receiving.mark.position;
        self.raft.internal(Input::Event(Event::SnapshotNotFetched { position }));
        self.report(Completion::FetchEnded(position));
    }
}

/// Orders the waiting streams round-robin, starting after `last`.
fn in_turn(mut waiting: Vec<StreamId>, last: Option<StreamId>) -> Vec<StreamId> {
    let first = waiting.iter().position(|stream| last.is_none_or(|last| *stream > last)).unwrap_or(0);
    waiting.rotate_left(first);
    waiting
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_transport::net::handler::ConnectionId;

    #[test]
    fn streams_are_served_round_robin() {
        let streams: Vec<StreamId> =
            [(1, 5), (2, 1), (2, 3)].map(|(on, stream)| StreamId { connection: ConnectionId(on), stream }).into();
        let [a, b, c] = [streams[0], streams[1], streams[2]];
        let check = |last, expected: &[StreamId]| assert_eq!(in_turn(streams.clone(), last), expected);
        check(None, &[a, b, c]);
        check(Some(a), &[b, c, a]);
        check(Some(b), &[c, a, b]);
        check(Some(c), &[a, b, c]);
        // The stream that was served last has ended.
        check(Some(StreamId { connection: ConnectionId(2), stream: 2 }), &[c, a, b]);
        assert_eq!(in_turn(Vec::new(), Some(a)), []);
    }
}
