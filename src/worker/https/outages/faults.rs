//! Says what the visits mean for findings: whether a route has a fault that lasts.

use super::{FAILED_VISITS, PageHistory, ServerFault, VisitedServer, WatchedRoute};
use crate::https::visit::SILENCE_MS;
use skep_base::types::workload::https::entry::RouteFault;
use skep_base::types::workload::https::visit::VisitOutcome;

impl WatchedRoute {
    /// Whether the test request is expected to succeed, because it has succeeded before or `skep.probe` names its path.
    /// A failure of such a request is a fault even if other pages work. WordPress, for example, still serves some pages
    /// when its database is down.
    const fn must_visit_succeed(&self) -> bool {
        self.has_worked || self.visit.is_named
    }

    /// Whether to ignore failures of the test request, because it has never succeeded although real clients get pages.
    /// The tested path is then probably not a page of the site. Some APIs, for example, answer `/` with an error.
    pub(super) const fn is_excused(&self) -> bool {
        !self.must_visit_succeed() && self.credit >= EXCUSING_CREDIT
    }

    /// Returns how the route fails. It returns `None` if any server works, or has not been visited yet.
    pub(super) fn fault(&self, now_ms: u64) -> Option<RouteFault> {
        if self.visitors.are_failing(now_ms) {
            return Some(RouteFault::VisitorErrors);
        }
        self.fault_of_servers(now_ms).map(|found| found.fault)
    }

    /// Returns the fault that the visits show, or the former one if they say nothing just now.
    fn fault_of_servers(&self, now_ms: u64) -> Option<ServerFault> {
        let mut found = self.former_fault.filter(|former| now_ms < former.seen_ms + HANDOVER_MS);
        for (&server, visited) in &self.servers {
            match self.judge_server(visited, now_ms) {
                ServerVerdict::MayWork => return None,
                ServerVerdict::Fails(fault) => found = Some(ServerFault { server, fault, seen_ms: now_ms }),
                ServerVerdict::Ignored => {}
            }
        }
        found
    }

    /// Keeps the present fault. Call it before the servers or their outcomes change.
    pub(super) fn remember_fault(&mut self, now_ms: u64) {
        self.former_fault = self.fault_of_servers(now_ms);
    }

    /// Decides what the visits of one server say about the route.
    fn judge_server(&self, server: &VisitedServer, now_ms: u64) -> ServerVerdict {
        let Some(outcome) = server.outcome else { return ServerVerdict::MayWork };
        let is_confirmed = server.count >= FAILED_VISITS;
        match outcome {
            VisitOutcome::NotFound if is_confirmed && self.page == PageHistory::Gone => {
                ServerVerdict::Fails(RouteFault::NotFound)
            }
            VisitOutcome::Loop(_) if is_confirmed || !server.has_worked => ServerVerdict::Fails(RouteFault::Loop),
            VisitOutcome::Connected
            | VisitOutcome::Page(_)
            | VisitOutcome::Redirect(_)
            | VisitOutcome::NotFound
            | VisitOutcome::Loop(_) => ServerVerdict::MayWork,
            VisitOutcome::Closed => {
                // A closed connection counts as a server error, because clients get 502. A Go server, for example,
                // closes the connection after a panic.
                if self.has_worked && is_confirmed {
                    ServerVerdict::Fails(RouteFault::ServerErrors)
                } else {
                    ServerVerdict::Ignored
                }
            }
            VisitOutcome::Silent => {
                let has_served_recently = self.served_ms.is_some_and(|served_ms| now_ms < served_ms + SILENCE_MS);
                if has_served_recently { ServerVerdict::MayWork } else { ServerVerdict::Fails(RouteFault::Silent) }
            }
            VisitOutcome::Stalled => {
                // A page that never comes may be a long poll. It is a fault only if the test request must succeed.
                if self.must_visit_succeed() {
                    ServerVerdict::Fails(RouteFault::Silent)
                } else {
                    ServerVerdict::MayWork
                }
            }
            VisitOutcome::ServerError(_) => {
                if self.is_excused() {
                    ServerVerdict::MayWork
                } else if !self.must_visit_succeed() {
                    ServerVerdict::Fails(RouteFault::NeverWorked)
                } else if server.has_worked && !is_confirmed {
                    // A server that has worked may fail a few visits before that is a fault.
                    ServerVerdict::MayWork
                } else {
                    ServerVerdict::Fails(RouteFault::ServerErrors)
                }
            }
        }
    }
}

/// What the visits of one server say about its route.
enum ServerVerdict {
    /// The server works, or has not been shown to fail. The route then has no fault.
    MayWork,
    Fails(RouteFault),
    /// The server counts neither for nor against the route.
    Ignored,
}

/// How long a fault lasts after the visits have ceased to show it, unless a server works. A server that hangs stops taking
/// connections once its queue is full, and `health` needs about 5 s to confirm that. The route must not seem to work meanwhile.
const HANDOVER_MS: u64 = 10_000;
const EXCUSING_CREDIT: u32 = 8;
