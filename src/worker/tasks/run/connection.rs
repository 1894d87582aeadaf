//! The task manager's connection to a manager: receives assignments, sends reports, and connects again.

use std::sync::Arc;
use std::time::Duration;

use super::{DEFAULT_PERIOD, Link, Runner};
use crate::executor::permits::uptime;
use crate::tasks::lease::LeaseRequest;
use skep_base::sys::backoff::{self, Backoff};
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::session::heartbeat_interval;
use skep_base::types::workload::wire::{Assignment, NodeCall};
use skep_base::types::{Code, Status};
use skep_transport::client::{AssignmentStream, Client, ClientError};

impl Runner {
    pub(super) fn receive(&mut self) -> Result<(), Status> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let records = link.stream.receive().map_err(ClientError::into_status)?;
        self.connector.note_heard(link.manager);
        if let Some((request, is_granted)) = link.stream.take_lease_answer() {
            self.machine.lease_answered(request, is_granted);
        }
        for record in records {
            match record {
                Assignment::HeartbeatPeriod { period_ms } => {
                    self.period = Duration::from_millis(period_ms);
                    self.connector.set_heartbeat(self.period);
                    self.pause = Duration::ZERO;
                    if let Some(link) = &mut self.link {
                        link.heartbeat_at = Instant::default();
                        link.stream.set_heartbeat(self.period);
                    }
                }
                Assignment::ReadLogs { request, tasks } => self.read_logs(request, tasks)?,
                Assignment::Devices(wanted) => self.shared.lock().devices.watch(wanted, self.helpers()),
                Assignment::NodeList(json) => self.admission.follow(&json, self.helpers()),
                Assignment::OpenStream { ticket } => {
                    // The stream may move or restore a volume whose hold has just come.
                    self.save_boot_memo();
                    self.streams.open(ticket, self.helpers(), self.recorder.trends.clone());
                }
                Assignment::ReadUsage { request } => {
                    self.streams.read_usage(self.links, request, self.machine.running().collect(), self.helpers());
                }
                record => self.machine.assignment(record).map_err(|_| unavailable("the manager is behind"))?,
            }
        }
        Ok(())
    }

    pub(super) fn send(&mut self) -> Result<(), Status> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let now = monotonic();
        if now >= link.heartbeat_at {
            link.heartbeat_at = now + heartbeat_interval(self.period);
            link.stream.call(&NodeCall::Heartbeat).map_err(ClientError::into_status)?;
            link.look_at = now;
        }
        if now >= link.look_at {
            link.look_at = now + self.period.min(DEFAULT_PERIOD) / 2;
            if now.since(link.stream.heard()) > (3 * self.period).max(SHORTEST_SILENCE) {
                return Err(unavailable("the manager has stopped responding"));
            }
            if self.connector.target().is_some_and(|target| target != link.target) {
                return Err(unavailable("the node has another manager or certificate"));
            }
            // The certificate, the roots or the managers may have changed.
            let access = self.connector.manager_access(link.lineage).encode();
            if self.manager_access.as_deref() != Some(&access) {
                let access = self.manager_access.insert(Arc::new(access));
                for (_, reporter) in &self.executors {
                    reporter.manager_access.set(access);
                }
            }
        }
        match self.machine.take_lease_request(uptime()) {
            Some(LeaseRequest::Grant(request)) => link.stream.request_lease(request),
            Some(LeaseRequest::Confirm(request)) => link.stream.confirm(request),
            None => Ok(()),
        }
        .map_err(ClientError::into_status)?;
        while link.stream.can_report()
            && let Some(statuses) = self.machine.take_report(uptime())
        {
            link.stream.report(statuses).map_err(ClientError::into_status)?;
        }
        if link.stream.take_record_refusal() {
            link.entry_report = None;
            link.spare_report = None;
        }
        let report = lock(&self.shared.entry).report();
        if link.stream.can_report_record() && report != link.entry_report {
            report.iter().try_for_each(|report| link.stream.report_record(report)).map_err(ClientError::into_status)?;
            link.entry_report = report;
        }
        let report = self.spares.report();
        if link.stream.can_report_record() && report != link.spare_report {
            if let Some(report) = &report {
                link.stream.report_record(report).map_err(ClientError::into_status)?;
            }
            link.spare_report = report;
        }
        while let Some((asked_on, answer)) = self.log_answers.try_recv().or_else(|| self.streams.take_answer()) {
            if let NodeCall::Logs { result: Ok(pages), .. } = &answer {
                for page in pages.iter().filter(|(_, page)| !page.more) {
                    self.machine.followers.caught_up(uptime(), page.0);
                }
            }
            if asked_on == self.links {
                link.stream.call(&answer).map_err(ClientError::into_status)?;
            }
        }
        Ok(())
    }

    pub(super) fn connect_if_due(&mut self) {
        if self.link.is_some() || monotonic() < self.connect_at {
            return;
        }
        let Some(target) = self.connector.target() else {
            self.machine.disconnected(uptime());
            self.connect_at = monotonic() + FIRST_PAUSE;
            return;
        };
        let open = |client: Client| {
            self.streams.set_manager(client.dialer());
            let hello = client.hello().clone();
            let stream = AssignmentStream::open(client, Some(self.connector.instance()));
            stream.map(|stream| (stream, hello)).map_err(ClientError::into_status)
        };
        match self.connector.connect().and_then(open) {
            Ok((stream, hello)) => {
                self.machine.connected();
                self.links += 1;
                let look_at = monotonic() + self.period.min(DEFAULT_PERIOD) / 2;
                self.link = Some(Link {
                    stream,
                    target,
                    lineage: hello.lineage,
                    manager: hello.node_id,
                    heartbeat_at: look_at,
                    look_at,
                    entry_report: None,
                    spare_report: None,
                });
            }
            Err(status) => self.disconnect(&status),
        }
    }

    /// The agent's session has the same trouble, and tells people of it.
    pub(super) fn disconnect(&mut self, why: &Status) {
        debug!("no stream of assignments: {why}");
        self.link = None;
        self.machine.disconnected(uptime());
        self.pause = Backoff::new(FIRST_PAUSE, self.period.min(DEFAULT_PERIOD) / 2).after(self.pause);
        self.connect_at = monotonic() + backoff::jitter(self.pause, &mut OsEntropy);
    }
}

fn unavailable(why: &str) -> Status {
    Status::new(Code::Unavailable, why)
}

const SHORTEST_SILENCE: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
