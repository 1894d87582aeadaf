//! The event loop that all clients share.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mio::{Events, Poll, Token};

use super::connection::{Connection, next_frame};
use super::seen::Seen;
use super::{BenchPlan, Measured, Work};
use skep_base::codec::envelope;
use skep_base::codec::frame::{FrameKind, Header, INITIAL_CREDIT};
use skep_base::codec::request::{self, Ping};
use skep_base::sys::entropy::{Entropy as _, OsEntropy, SeededEntropy};
use skep_base::sys::limits::allow_open_files;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{
    Answer, Call, Filter, Hello, Query, QueryKind, WatchItem, WatchRequest, Write, WriteRequest,
};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::object::Sensitive;
use skep_base::types::{ChangeId, Code, Kind, Object, Revision, Status};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::progress::Progress;

/// Runs the plan to its end, or until it is told to stop.
pub fn drive(plan: &BenchPlan, mut progress: Progress) -> Result<Measured, Failure> {
    let mut driver = Driver::connect(plan)?;
    driver.greet()?;
    let worked = driver.work(&mut progress);
    progress.clear();
    worked?;
    Ok(driver.measured)
}

struct Driver<'a> {
    plan: &'a BenchPlan,
    poll: Poll,
    clients: Vec<Client>,
    /// When the measurement started.
    start: Instant,
    /// Operations begun.
    begun: u64,
    /// Operations that have ended, with an answer or an error.
    ended: u64,
    /// The newest revision seen, which each write sends as its `after`.
    revision: Revision,
    /// Generates change ids. It is seeded, because a system call for each id would distort the measurement.
    entropy: SeededEntropy,
    /// The last write, edited in place to form the next one. Building each from scratch would take CPU time from the
    /// managers.
    request: WriteRequest,
    /// The encoded query that every read sends.
    query: Vec<u8>,
    /// The last request, encoded.
    body: Vec<u8>,
    /// Reusable buffers for poll events and socket reads.
    events: Events,
    chunk: Vec<u8>,
    /// Writes of a watch benchmark that were committed, by group.
    committed: Vec<u64>,
    /// The start time of each write of a watch benchmark, by sequence number.
    write_times: Vec<Instant>,
    /// Caches the start time of a write by its encoded watch item.
    seen: Seen<Instant>,
    measured: Measured,
}

struct Client {
    connection: Option<Connection>,
    socket: usize,
    watches: bool,
    /// The group of changes that this client watches, or `None` for all changes.
    group: Option<u64>,
    state: State,
    ungranted: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waits for the manager's hello.
    Greeting,
    /// May begin an operation.
    Ready,
    /// Waits for the answer to an operation on this stream.
    Waiting { stream: u32, since: Instant, operation: Operation },
    /// Backs off after an error, to avoid flooding a swarm that has no leader.
    Pausing { until: Instant },
    /// Receives a watch on this stream. `begun` is set when `WatchItem::Begin` arrives.
    Watching { stream: u32, begun: bool },
    /// Has lost its manager, and does not reconnect.
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Write(u64),
    Read,
}

impl<'a> Driver<'a> {
    fn connect(plan: &'a BenchPlan) -> Result<Self, Failure> {
        let watchers = plan.watchers();
        let all = if plan.work == Work::Watch { watchers + plan.writers } else { plan.clients };
        // If the limit stays too low, connecting reports the error.
        allow_open_files(all as u64 + 64);
        let poll = Poll::new().map_err(|error| Failure::internal(format!("cannot poll sockets: {error}")))?;
        let mut clients = Vec::with_capacity(all);
        for number in 0..all {
            let socket = number % plan.sockets.len();
            let connection = Connection::open(&plan.sockets[socket], plan.timeout, poll.registry(), Token(number))
                .map_err(|error| {
                    Failure::from(Status::new(
                        Code::Unavailable,
                        format!("client {number} cannot connect to {}: {error}", plan.sockets[socket].display()),
                    ))
                    .with_hint("check with `skep status` that the manager runs; with many clients, raise `ulimit -n`")
                })?;
            let watches = plan.work == Work::Watch && number < watchers;
            let group = (number < plan.clients).then_some(number as u64 % plan.groups);
            let connection = Some(connection);
            clients.push(Client { connection, socket, watches, group, state: State::Greeting, ungranted: 0 });
        }
        Ok(Self {
            plan,
            poll,
            clients,
            start: monotonic(),
            begun: 0,
            ended: 0,
            revision: Revision(0),
            entropy: SeededEntropy::new(OsEntropy.next_u64()),
            request: WriteRequest { change: ChangeId(0), after: Revision(0), write: first_write(plan) },
            query: plan.object.map_or_else(Vec::new, |object| {
                let what = QueryKind::Inspect(Kind::Resource, object.to_string());
                envelope::encode(&Query { stale: plan.stale, what })
            }),
            body: Vec::new(),
            events: Events::with_capacity(1024),
            chunk: vec![0; CHUNK],
            committed: vec![0; plan.groups as usize],
            write_times: Vec::new(),
            seen: Seen::new(),
            measured: Measured::default(),
        })
    }

    /// Waits until every client has received its hello, and every watch has begun.
    fn greet(&mut self) -> Result<(), Failure> {
        let deadline = monotonic() + self.plan.timeout;
        loop {
            let waiting = self.clients.iter().any(|client| {
                matches!(client.state, State::Greeting | State::Watching { begun: false, .. })
                    || (client.watches && client.state == State::Ready)
            });
            if !waiting {
                return Ok(());
            }
            if monotonic() >= deadline {
                return Err(stalled(self.plan.timeout));
            }
            for number in 0..self.clients.len() {
                if self.clients[number].watches && self.clients[number].state == State::Ready {
                    self.begin_watch(number);
                }
            }
            self.turn(POLL, false)?;
            self.check_clients_remain()?;
        }
    }

    fn work(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let start = monotonic();
        self.start = start;
        let mut last_ended = 0;
        let mut last_progress = start;
        let mut last_shown = start;
        while !self.is_done() && !self.plan.stop.load(Relaxed) {
            let now = monotonic();
            for number in self.first_requester()..self.clients.len() {
                match self.clients[number].state {
                    State::Pausing { until } if until <= now => self.resume(number),
                    _ => {}
                }
                self.begin(number, false);
            }
            self.turn(self.wait(), true)?;
            self.check_clients_remain()?;
            let now = monotonic();
            let done = self.ended + self.measured.deliveries.total();
            let none_due = self.plan.rate.is_some() && self.begun == self.ended && self.begun < self.request_count();
            if done != last_ended || none_due {
                last_ended = done;
                last_progress = now;
            } else if now.since(last_progress) > self.plan.timeout + STALL_SLACK {
                return Err(stalled(self.plan.timeout));
            }
            if now.since(last_shown) > SHOW_EVERY {
                last_shown = now;
                progress.finish(&self.state(now.since(start)), Vec::new);
            }
        }
        self.measured.elapsed = monotonic().since(start);

        Ok(())
    }

    /// The index of the first client that sends operations. All earlier clients are watchers.
    fn first_requester(&self) -> usize {
        if self.plan.work == Work::Watch { self.plan.watchers() } else { 0 }
    }

    fn is_done(&self) -> bool {
        match self.plan.work {
            Work::Watch => {
                self.ended >= self.request_count() && self.measured.deliveries.total() >= self.deliveries_due()
            }
            _ => self.ended >= self.plan.total,
        }
    }

    /// The number of requests to send. In a watch benchmark these are the writes, each of which may cause many
    /// deliveries.
    fn request_count(&self) -> u64 {
        match self.plan.work {
            Work::Watch => self.plan.writes(),
            _ => self.plan.total,
        }
    }

    /// The number of deliveries that the remaining watchers should get for the committed writes.
    fn deliveries_due(&self) -> u64 {
        let watchers = self.clients.iter().filter(|client| client.watches && client.state != State::Gone);
        let of = |group: Option<u64>| match group {
            Some(group) => self.committed[group as usize],
            None => self.committed.iter().sum(),
        };
        watchers.map(|client| of(client.group)).sum()
    }

    /// Polls the sockets once, and handles the received frames.
    fn turn(&mut self, wait: Duration, begin: bool) -> Result<(), Failure> {
        let mut events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        if let Err(error) = self.poll.poll(&mut events, Some(wait))
            && error.kind() != std::io::ErrorKind::Interrupted
        {
            return Err(Failure::internal(format!("cannot poll sockets: {error}")));
        }
        for event in &events {
            let number = event.token().0;
            let was_busy = self.clients[number].state != State::Ready;
            let Some(connection) = self.clients[number].connection.as_mut() else { continue };
            let flushed = if event.is_writable() { connection.flush(self.poll.registry()) } else { Ok(()) };
            let filled = flushed.and_then(|()| connection.fill(&mut self.chunk));
            // Handle the frames that arrived before any error or end of file.
            let received = connection.take();
            let mut rest = &received[..];
            let framed = loop {
                match next_frame(&mut rest) {
                    Ok(Some((header, body))) => self.frame(number, header, body),
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(error),
                }
            };
            let used = received.len() - rest.len();
            if let Some(connection) = self.clients[number].connection.as_mut() {
                connection.give_back(received, used);
            }
            if let Err(error) = framed.and(filled) {
                self.disconnect(number, &error);
            }
            if begin {
                self.begin(number, was_busy);
            }
        }
        self.events = events;
        Ok(())
    }

    /// When the next operation is due, if there is a rate.
    fn due(&self) -> Option<Instant> {
        let nanos = u128::from(self.begun) * 1_000_000_000 / u128::from(self.plan.rate?);
        Some(self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
    }

    /// The poll timeout. It is shortened to the next operation's due time if a client is free to send it.
    fn wait(&self) -> Duration {
        let is_free = |client: &Client| client.state == State::Ready && !client.watches;
        match self.due() {
            Some(due) if self.begun < self.request_count() && self.clients.iter().any(is_free) => {
                due.since(monotonic()).min(POLL)
            }
            _ => POLL,
        }
    }

    /// Starts the client's next operation, if the client is ready and an operation is due.
    ///
    /// With a fixed rate, an operation may start after its due time. If the client `was_busy`, the swarm caused the
    /// delay, so latency counts from the due time. Otherwise the driver's timer caused it, and latency counts from now.
    fn begin(&mut self, number: usize, was_busy: bool) {
        let client = &mut self.clients[number];
        if client.state != State::Ready || client.watches || self.begun >= self.request_count() {
            return;
        }
        let due = self.due();
        if due.is_some_and(|due| due > monotonic()) {
            return;
        }
        let operation = match self.plan.work {
            Work::Write | Work::Watch | Work::Remove => Operation::Write(self.begun),
            Work::Mixed if self.begun.is_multiple_of(10) => Operation::Write(self.begun),
            Work::Mixed | Work::Read => Operation::Read,
        };
        self.begun += 1;
        self.encode(operation);
        let since = match due {
            Some(due) if was_busy => due,
            _ => monotonic(),
        };
        if self.plan.work == Work::Watch {
            self.write_times.push(since);
        }
        let client = &mut self.clients[number];
        let Some(connection) = client.connection.as_mut() else { return };
        match connection.request(self.poll.registry(), &self.body) {
            Ok(stream) => client.state = State::Waiting { stream, since, operation },
            Err(error) => {
                client.state = State::Waiting { stream: 0, since, operation };
                self.disconnect(number, &error);
            }
        }
    }

    /// Encodes the operation's request into `self.body`.
    fn encode(&mut self, operation: Operation) {
        let deadline_ms = u32::try_from(self.plan.timeout.as_millis()).unwrap_or(u32::MAX);
        self.body.clear();
        match operation {
            Operation::Write(sequence) => {
                self.request.change = ChangeId::ordered(wall_ms(), self.entropy.next_u128());
                self.request.after = self.revision;
                self.number(sequence);
                request::encode_head(Call::Write, deadline_ms, None, &mut self.body);
                envelope::encode_into(&self.request, &mut self.body);
            }
            Operation::Read => {
                request::encode_head(Call::Query, deadline_ms, None, &mut self.body);
                self.body.extend_from_slice(&self.query);
            }
        }
    }

    /// Edits `self.request` into the write with this sequence number.
    fn number(&mut self, sequence: u64) {
        // In a mixed run, every tenth operation is a write.
        let number = if self.plan.work == Work::Mixed { sequence / 10 } else { sequence };
        let payload = match &mut self.request.write {
            Write::CreateResource { name, payload, .. } => {
                *name = self.plan.name(number);
                payload
            }
            Write::UpdateResource { object, payload: Some(payload), .. } => {
                let over = &self.plan.overwrite;
                *object = over[(number % over.len() as u64) as usize].to_string();
                &mut payload.0
            }
            Write::Remove { object, .. } => {
                *object = self.plan.name(number);
                return;
            }
            _ => return,
        };
        // Make each payload unique, so that a manager could not skip an update as a no-op.
        for (to, byte) in payload.iter_mut().zip(sequence.to_le_bytes()) {
            *to = byte;
        }
    }

    fn begin_watch(&mut self, number: usize) {
        let mut kinds = Vec::new();
        let mut filter = Filter::default();
        if let Some(group) = self.clients[number].group {
            kinds.push(Kind::Resource);
            filter.kinds.push(self.plan.extension.clone());
            if self.plan.groups > 1 {
                filter.name_prefixes.push(self.plan.prefix(group));
            }
        }
        let request = WatchRequest { from: None, skip_snapshot: true, kinds, filter, include_old: false };
        let body = request::encode(Call::Watch, u32::MAX, None, &envelope::encode(&request));
        let client = &mut self.clients[number];
        let Some(connection) = client.connection.as_mut() else { return };
        match connection.request(self.poll.registry(), &body) {
            Ok(stream) => client.state = State::Watching { stream, begun: false },
            Err(error) => self.disconnect(number, &error),
        }
    }

    fn frame(&mut self, number: usize, header: Header, body: &[u8]) {
        let client = &mut self.clients[number];
        match (header.kind, client.state) {
            (FrameKind::Hello, State::Greeting) => match envelope::decode::<Hello>(body, MAX_FRAME_BYTES) {
                Ok(hello) => {
                    client.state = State::Ready;
                    self.revision = self.revision.max(hello.revision);
                }
                Err(error) => self.disconnect(number, &std::io::Error::other(error)),
            },
            (FrameKind::Ping, _) => {
                let sent_ns = Ping::decode(body).map(|ping| ping.sent_ns).unwrap_or_default();
                let pong = Ping { sent_ns, wall_ms: wall_ms(), ..Ping::default() }.encode();
                if let Some(connection) = client.connection.as_mut() {
                    let _ = connection.send(self.poll.registry(), FrameKind::Pong, 0, &pong);
                }
            }
            (FrameKind::Error, _) if header.stream == 0 => {
                let text = refusal(body);
                self.disconnect(number, &std::io::Error::other(text));
            }
            (FrameKind::Answer, State::Waiting { stream, since, operation }) if header.stream == stream => {
                client.state = State::Ready;
                self.answered(since, operation, body);
            }
            (FrameKind::Error, State::Waiting { stream, .. }) if header.stream == stream => {
                client.state = State::Pausing { until: monotonic() + PAUSE };
                self.ended += 1;
                self.count_error(refusal(body));
            }
            (FrameKind::Answer, State::Watching { stream, .. }) if header.stream == stream => {
                self.watched(number, header, body);
            }
            (FrameKind::Error, State::Watching { stream, .. }) if header.stream == stream => {
                self.disconnect(number, &std::io::Error::other(refusal(body)));
            }
            _ => {}
        }
    }

    fn answered(&mut self, since: Instant, operation: Operation, body: &[u8]) {
        let us = micros(monotonic().since(since));
        self.ended += 1;
        match (operation, envelope::decode::<Answer>(body, MAX_FRAME_BYTES)) {
            (Operation::Write(sequence), Ok(Answer::Written { revision, .. })) => {
                self.revision = self.revision.max(revision);
                self.committed[(sequence % self.plan.groups) as usize] += 1;
                self.measured.writes.record(us);
            }
            (Operation::Read, Ok(Answer::Object(_))) => self.measured.reads.record(us),
            (_, Ok(_)) => self.count_error("the manager sent an unexpected answer".to_owned()),
            (_, Err(error)) => self.count_error(error.to_string()),
        }
    }

    fn watched(&mut self, number: usize, header: Header, body: &[u8]) {
        if let Some(began) = self.seen.get(body) {
            self.delivered(began);
        } else {
            match envelope::decode::<WatchItem>(body, MAX_FRAME_BYTES) {
                Ok(WatchItem::Begin { .. }) => {
                    self.clients[number].state = State::Watching { stream: header.stream, begun: true };
                }
                Ok(WatchItem::Change { events, .. }) => {
                    for event in &events {
                        let Some(began) = self.write_time(&event.object) else { continue };
                        self.delivered(began);
                        if events.len() == 1 {
                            self.seen.put(body, began);
                        }
                    }
                }
                Ok(WatchItem::Snapshot { .. } | WatchItem::Mark { .. }) => {}
                Err(error) => return self.disconnect(number, &std::io::Error::other(error)),
            }
        }
        let client = &mut self.clients[number];
        client.ungranted += header.length;
        if client.ungranted >= INITIAL_CREDIT / 2 {
            let credit = std::mem::take(&mut client.ungranted).to_le_bytes();
            if let Some(connection) = client.connection.as_mut()
                && let Err(error) = connection.send(self.poll.registry(), FrameKind::Credit, header.stream, &credit)
            {
                self.disconnect(number, &error);
            }
        }
    }

    fn delivered(&mut self, began: Instant) {
        self.measured.deliveries.record(micros(monotonic().since(began)));
    }

    fn write_time(&self, object: &Object) -> Option<Instant> {
        let Object::Resource(resource) = object else { return None };
        let (_, sequence) = resource.name().strip_prefix(&self.plan.extension)?.rsplit_once('-')?;
        self.write_times.get(sequence.parse::<usize>().ok()?).copied()
    }

    /// Handles a broken connection. An operation in flight counts as failed.
    fn disconnect(&mut self, number: usize, error: &std::io::Error) {
        let client = &mut self.clients[number];
        client.connection = None;
        let waited = matches!(client.state, State::Waiting { .. });
        client.state = match client.watches || client.state == State::Greeting {
            true => State::Gone,
            false => State::Pausing { until: monotonic() + PAUSE },
        };
        if waited {
            self.ended += 1;
        }
        self.count_error(format!("the connection broke: {error}"));
    }

    /// Resumes a client after its pause, and reconnects it if necessary.
    fn resume(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if client.connection.is_some() {
            client.state = State::Ready;
            return;
        }
        let path: &Path = &self.plan.sockets[client.socket];
        match Connection::open(path, PAUSE, self.poll.registry(), Token(number)) {
            Ok(connection) => {
                client.connection = Some(connection);
                client.state = State::Greeting;
            }
            Err(_) => client.state = State::Gone,
        }
    }

    fn count_error(&mut self, text: String) {
        self.measured.errors += 1;
        self.measured.first_error.get_or_insert(text);
    }

    /// Fails if all clients that send operations, or all watchers, have lost their manager.
    fn check_clients_remain(&self) -> Result<(), Failure> {
        if self.clients[self.first_requester()..].iter().any(|client| client.state != State::Gone)
            && self.watchers_alive()
        {
            return Ok(());
        }
        let why = self.measured.first_error.clone().unwrap_or_default();
        Err(Failure::from(Status::new(Code::Unavailable, format!("all clients lost their manager: {why}")))
            .with_hint("check the managers with `skep members`"))
    }

    fn watchers_alive(&self) -> bool {
        self.plan.work != Work::Watch || self.clients.iter().any(|client| client.watches && client.state != State::Gone)
    }

    fn state(&self, elapsed: Duration) -> String {
        let (done, total) = match self.plan.work {
            Work::Watch => (self.measured.deliveries.total(), self.plan.total),
            _ => (self.ended, self.plan.total),
        };
        let rate = done as f64 / elapsed.as_secs_f64().max(0.001);
        format!("{done}/{total}  {rate:.0}/s  {} errors", self.measured.errors)
    }
}

/// The template for all writes of the plan.
fn first_write(plan: &BenchPlan) -> Write {
    if plan.work == Work::Remove {
        return Write::Remove { kind: Kind::Resource, object: String::new(), if_version: None };
    }
    let payload = vec![b'x'; plan.size];
    if plan.overwrite.is_empty() {
        let labels = BTreeMap::new();
        let indices = BTreeMap::new();
        return Write::CreateResource { name: String::new(), kind: plan.extension.clone(), labels, indices, payload };
    }
    let payload = Some(Sensitive(payload));
    Write::UpdateResource { object: String::new(), payload, labels: None, indices: None, if_version: None }
}

fn refusal(body: &[u8]) -> String {
    match envelope::decode::<Status>(body, MAX_FRAME_BYTES) {
        Ok(status) => format!("{}: {}", status.code.name(), status.message),
        Err(error) => error.to_string(),
    }
}

fn stalled(timeout: Duration) -> Failure {
    let message = format!("no operation has finished for {} s", (timeout + STALL_SLACK).as_secs());
    Failure::from(Status::new(Code::Unavailable, message)).with_hint("check that the swarm has a leader: `skep status`")
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Bytes read at once.
const CHUNK: usize = 64 << 10;
/// The longest poll timeout, after which paused clients are checked.
const POLL: Duration = Duration::from_millis(10);
/// How long a client pauses after an error.
const PAUSE: Duration = Duration::from_millis(20);
/// The run fails if nothing completes for the request timeout plus this margin.
const STALL_SLACK: Duration = Duration::from_secs(1);
/// The interval between progress updates on a terminal.
const SHOW_EVERY: Duration = Duration::from_millis(200);
