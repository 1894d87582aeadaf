//! A node's connection for tasks. The node receives assignments, and sends statuses, heartbeats and logs.
//!
//! The stream never waits for an answer, so that one thread can serve both it and the node's executors.

use std::collections::BTreeSet;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use super::{Client, ClientError, Connection};
use skep_base::codec::frame::{END, FrameKind, INITIAL_CREDIT};
use skep_base::codec::{envelope, request};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::Call;
use skep_base::types::record::{Record, ReportedRecord};
use skep_base::types::session::LEASE;
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::wire::{Assignment, NodeCall, NodeReport, StatusBatch};
use skep_base::types::{ChangeId, Code, ObjectId, Status};

#[derive(Debug)]
pub struct AssignmentStream {
    connection: Connection,
    stream: u32,
    /// The bytes of an incomplete record.
    received: Vec<u8>,
    /// Bytes consumed since the manager was last granted flow-control credit.
    ungranted: u32,
    /// The streams of unanswered reports.
    reports: BTreeSet<u32>,
    /// When the manager last sent anything.
    heard: Instant,
    /// The newest request for a lease to start tasks: its stream, and the caller's number for it.
    lease_request: Option<(u32, u64)>,
    /// The caller's number of the answered lease request, and whether the lease was granted.
    lease_answer: Option<(u64, bool)>,
    /// The stream of the unanswered report of a record.
    record_report: Option<u32>,
    /// When a record that was refused may be reported again.
    record_retry_at: Option<Instant>,
    /// How long the manager may take for a call.
    call_deadline_ms: u32,
}

impl AssignmentStream {
    /// `instance` is the one that the node states in its description.
    pub fn open(client: Client, instance: Option<Instance>) -> Result<Self, ClientError> {
        Self::begin(client, &instance.map_or(NodeCall::Assignments, NodeCall::AssignmentsOf))
    }

    /// Opens the stream of [`NodeCall::Routing`]. [`Self::call`] must not be used on it, because a call counts as a heartbeat.
    pub fn open_routing(client: Client, instance: Instance) -> Result<Self, ClientError> {
        Self::begin(client, &NodeCall::Routing(instance))
    }

    fn begin(mut client: Client, call: &NodeCall) -> Result<Self, ClientError> {
        let deadline = monotonic() + SEND_TIMEOUT;
        client.connection(deadline)?;
        let mut connection = client.connection.take().expect("it was just made");
        let body = request::encode(Call::Session, 0, None, &envelope::encode_v2(call));
        let stream = connection.open(&body, deadline)?;
        Ok(Self {
            connection,
            stream,
            received: Vec::new(),
            ungranted: 0,
            reports: BTreeSet::new(),
            heard: monotonic(),
            lease_request: None,
            lease_answer: None,
            record_report: None,
            record_retry_at: None,
            call_deadline_ms: call_deadline_ms(LEASE.as_millis() as u64),
        })
    }

    /// Becomes readable when [`Self::receive`] has work.
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.connection.socket()
    }

    /// Tells the stream the period of its heartbeats.
    pub fn set_heartbeat(&self, period: Duration) {
        self.connection.set_heartbeat(period);
    }

    pub const fn heard(&self) -> Instant {
        self.heard
    }

    /// The records that have arrived. Call it when the socket is readable.
    pub fn receive(&mut self) -> Result<Vec<Assignment>, ClientError> {
        // A manager that refuses the node closes the connection. Its reason may have arrived with its hello, and comes first.
        let read = self.connection.read_available();
        self.heard = monotonic();
        while let Some((header, body)) = self.connection.try_receive()? {
            if matches!(header.kind, FrameKind::Answer | FrameKind::Error)
                && let Some((_, request)) = self.lease_request.take_if(|(stream, _)| *stream == header.stream)
            {
                self.lease_answer = Some((request, header.kind == FrameKind::Answer));
            }
            if self.record_report.take_if(|stream| *stream == header.stream).is_some() {
                self.record_retry_at = (header.kind == FrameKind::Error).then(|| monotonic() + RECORD_RETRY_PAUSE);
            }
            match header.kind {
                FrameKind::Error if header.stream == self.stream => return Err(ClientError::refusal(&body)),
                FrameKind::Answer if header.stream == self.stream && header.flags & END != 0 => {
                    return Err(ClientError::Lost(Status::new(Code::Unavailable, "the manager ended the stream")));
                }
                FrameKind::Answer if header.stream == self.stream => self.take_part(&body)?,
                FrameKind::Error => {
                    self.reports.remove(&header.stream);
                    debug!("a manager did not take a report: {}", ClientError::refusal(&body));
                }
                _ => drop(self.reports.remove(&header.stream)),
            }
        }
        read?;
        self.take_records()
    }

    pub fn call(&mut self, call: &NodeCall) -> Result<(), ClientError> {
        self.send(Call::Session, &envelope::encode_v2(call)).map(drop)
    }

    /// Keeps the connection open, and makes the manager send something for [`Self::heard`].
    pub fn ping(&mut self) -> Result<(), ClientError> {
        let now = monotonic();
        let ping = request::Ping { sent_ns: now.as_nanos(), wall_ms: wall_ms(), ..request::Ping::default() };
        self.connection.send(FrameKind::Ping, 0, &ping.encode(), now + SEND_TIMEOUT)
    }

    /// Asks the leader for a lease to start tasks.
    pub fn request_lease(&mut self, request: u64) -> Result<(), ClientError> {
        let stream = self.send(Call::Report, &envelope::encode_v2(&NodeReport::Statuses(StatusBatch(Vec::new()))))?;
        self.lease_request = Some((stream, request));
        Ok(())
    }

    /// Takes the lease answer that [`Self::receive`] stored: the request's number, and whether the lease was granted.
    pub const fn take_lease_answer(&mut self) -> Option<(u64, bool)> {
        self.lease_answer.take()
    }

    /// Asks the manager to confirm that the assignments are current ([`Assignment::Confirmed`]).
    pub fn confirm(&mut self, request: u64) -> Result<(), ClientError> {
        self.call(&NodeCall::Confirm { request })
    }

    /// Whether another report may be sent. Without a leader, unanswered reports accumulate.
    pub fn can_report(&self) -> bool {
        self.reports.len() < MAX_OPEN_REPORTS
    }

    pub fn report(&mut self, statuses: StatusBatch) -> Result<(), ClientError> {
        let stream = self.send(Call::Report, &envelope::encode_v2(&NodeReport::Statuses(statuses)))?;
        self.reports.insert(stream);
        Ok(())
    }

    /// Tells the leader that the shim runs without a daemon. Does nothing while too many reports are unanswered.
    pub fn report_unattended(&mut self, instance: Instance, failed: &BTreeSet<ObjectId>) -> Result<(), ClientError> {
        if self.can_report() {
            let failed_tasks = failed.iter().copied().take(MAX_FAILED_TASKS).collect();
            let stream =
                self.send(Call::Report, &envelope::encode_v2(&NodeReport::Unattended { instance, failed_tasks }))?;
            self.reports.insert(stream);
        }
        Ok(())
    }

    /// One record is under way at a time, so that an older one cannot overtake a newer one.
    pub const fn can_report_record(&self) -> bool {
        self.record_report.is_none() && self.record_retry_at.is_none()
    }

    /// As [`Client::report_record`], without waiting.
    pub fn report_record<R: Record>(&mut self, record: &R) -> Result<(), ClientError> {
        let record = ReportedRecord { kind: R::KIND.to_owned(), json: record.to_json() };
        let report = NodeReport::Record { change: ChangeId(OsEntropy.next_u128()), record };
        self.record_report = Some(self.send(Call::Report, &envelope::encode_v2(&report))?);
        Ok(())
    }

    /// When [`Self::take_record_refusal`] becomes true.
    pub const fn record_retry_at(&self) -> Option<Instant> {
        self.record_retry_at
    }

    /// Whether the last record was not stored, and it is time to report it again.
    pub fn take_record_refusal(&mut self) -> bool {
        self.record_retry_at.take_if(|at| monotonic() >= *at).is_some()
    }

    fn send(&mut self, call: Call, body: &[u8]) -> Result<u32, ClientError> {
        self.connection.open(&request::encode(call, self.call_deadline_ms, None, body), monotonic() + SEND_TIMEOUT)
    }

    fn take_part(&mut self, part: &[u8]) -> Result<(), ClientError> {
        self.received.extend_from_slice(part);
        self.ungranted += part.len() as u32;
        if self.ungranted >= INITIAL_CREDIT / 2 {
            let credit = std::mem::take(&mut self.ungranted).to_le_bytes();
            self.connection.send(FrameKind::Credit, self.stream, &credit, monotonic() + SEND_TIMEOUT)?;
        }
        Ok(())
    }

    fn take_records(&mut self) -> Result<Vec<Assignment>, ClientError> {
        let mut records = Vec::new();
        let mut rest = self.received.as_slice();
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            let length = u32::from_le_bytes(*length) as usize;
            if length > MAX_RECORD_BYTES {
                return Err(ClientError::garbled("an assignment that is too long"));
            }
            let Some((record, after)) = after.split_at_checked(length) else { break };
            let record = envelope::decode_v2(record).map_err(ClientError::undecodable)?;
            if let Assignment::LeaseLength { length_ms } = record {
                self.call_deadline_ms = call_deadline_ms(length_ms);
            }
            records.push(record);
            rest = after;
        }
        if !records.is_empty() {
            self.received = rest.to_vec();
        }
        Ok(records)
    }
}

/// An answer that takes longer leaves too little of a lease for the call that must follow.
fn call_deadline_ms(lease_ms: u64) -> u32 {
    u32::try_from(lease_ms / 3 * 2).unwrap_or(u32::MAX)
}

/// The connection is given up if a send blocks for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);
const RECORD_RETRY_PAUSE: Duration = Duration::from_millis(500);
const MAX_OPEN_REPORTS: usize = 8;
/// A manager of 0.8.0 takes a report of at most 32 KiB.
const MAX_FAILED_TASKS: usize = 1000;
/// Large enough for the ingress ports of a service with the maximum number of ports and backends.
const MAX_RECORD_BYTES: usize = 64 << 20;
