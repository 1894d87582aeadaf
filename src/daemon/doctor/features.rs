//! Collects the facts about what a swarm does beyond running tasks: alerts, backups, HTTPS and the placement of services.

use std::path::Path;
use std::time::Duration;

use super::facts::ManagerFacts;
use skep_base::sys::child::find_program;
use skep_base::sys::error::describe;
use skep_base::types::api::Filter;
use skep_base::types::finding::Judgement;
use skep_base::types::workload::backup::Fault;
use skep_base::types::workload::backup::status::BackupStatus;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault, EntryReport};
use skep_base::types::workload::https::status::{Problem, Scope};
use skep_base::types::workload::https::{HTTP_PORT, HTTPS_PORT};
use skep_deploy::command::args::Freshness;
use skep_deploy::command::placement;
use skep_manager::https::judge;
use skep_manager::notify::judgement;
use skep_transport::client::Client;
use skep_worker::https::client::ShimClient;
use skep_worker::https::protocol::{Request, Response};
use skep_worker::network::input::{self, ClosedPorts, Opening};
use skep_worker::shim::layout::Layout;
use skep_worker::{backup, restic};

/// Returns the swarm's findings, or `None` if the manager does not report them.
/// The reads are stale, so no leader is needed.
pub fn collect_alerts(socket: &Path, manager: &ManagerFacts, timeout: Duration) -> Option<Judgement> {
    let mut client = Client::local(socket, timeout).ok()?;
    judgement(&mut client, manager.status.as_ref()?, timeout).ok()
}

/// The managers' judgement of the backups, and whether this node has restic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupFacts {
    /// `None` unless a manager answers.
    pub status: Option<BackupStatus>,
    /// Why this node cannot run restic, if it is known to need it.
    pub restic_fault: Option<Fault>,
}

impl BackupFacts {
    /// `manager` is the control socket, if a manager answers there. The read is stale, so no leader is needed.
    pub fn collect(dir: &Path, manager: Option<&Path>, timeout: Duration) -> Self {
        let status = manager.and_then(|socket| Client::local(socket, timeout).ok()?.backup_status(true, timeout).ok());
        // A worker knows of backups only by the jobs that it was given.
        let needs_restic =
            status.as_ref().map_or_else(|| dir.join(backup::WORK_DIR).exists(), |it| it.settings.is_some());
        Self { status, restic_fault: needs_restic.then(restic::installed).and_then(Result::err) }
    }
}

/// The managers' judgement of HTTPS. An entry node that is no manager judges the report of its own shim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpsFacts {
    /// `None` unless this node is an entry node.
    pub own: Option<Vec<Problem>>,
    /// On a manager: those of the other entry nodes and of the routes.
    pub others: Vec<Problem>,
    /// Whether this entry node serves HTTP/1.1 where it can.
    pub prefers_http1: bool,
    /// The chains of this entry node's firewall that close port 80 or 443.
    pub closed_ports: Vec<ClosedPorts>,
}

impl HttpsFacts {
    /// `manager` is the control socket, if a manager answers there. The reads are stale, so no leader is needed.
    pub fn collect(dir: &Path, manager: Option<&Path>, timeout: Duration) -> Self {
        let mut facts = manager.and_then(|socket| Self::of_manager(socket, timeout)).unwrap_or_else(|| {
            let layout = Layout::of(dir);
            let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
            let report = layout.entry_mark().exists().then(|| report(&layout));
            let own = report.as_ref().map(|report| judge::of_report(&name, report));
            Self { own, prefers_http1: report.is_some_and(|report| report.prefers_http1), ..Self::default() }
        });
        if facts.own.is_some() {
            facts.closed_ports = input::closed_ports(&[HTTP_PORT, HTTPS_PORT].map(Opening::tcp));
        }
        facts
    }

    fn of_manager(socket: &Path, timeout: Duration) -> Option<Self> {
        let mut client = Client::local(socket, timeout).ok()?;
        let status = client.https_status(true, timeout).ok()?;
        let here = client.hello().node_id;
        let routes = client.http_routes(&Filter::default(), true, timeout).ok()?;
        // That HTTPS is off is no problem without routes.
        let is_told = status.settings.is_some() || !routes.is_empty();
        let prefers_http1 = status.entry_nodes.iter().any(|node| node.id == here && node.prefers_http1);
        let others = if is_told { status.problems } else { Vec::new() };
        let mut facts = Self { others, prefers_http1, ..Self::default() };
        if let Some(dns) = &status.dns {
            facts.others.extend(dns.problems().cloned());
        }
        for node in status.entry_nodes {
            match node.id == here {
                true => facts.own = Some(node.problems),
                false => facts.others.extend(node.problems),
            }
        }
        for problem in routes.into_iter().flat_map(|route| route.problems).filter(|it| it.scope != Scope::Entry) {
            if !facts.others.contains(&problem) {
                facts.others.push(problem);
            }
        }
        Some(facts)
    }
}

fn report(layout: &Layout) -> EntryReport {
    let (cause, detail) = match ShimClient::new(layout.https_socket()).call(&Request::Status) {
        Ok(Response::Status(status)) if status.plan_id.is_some() => return status.report,
        _ if find_program("haproxy").is_err() => (EntryCause::ProgramMissing, "haproxy is not installed".to_owned()),
        Ok(_) => (EntryCause::NoShim, "its shim has not been told the routes".to_owned()),
        Err(error) => (EntryCause::NoShim, format!("its shim does not answer: {}", describe(&error))),
    };
    EntryReport { fault: Some(EntryFault { cause, detail }), ..EntryReport::default() }
}

/// Where the swarm's services can run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementFacts {
    /// The daemon's flags leave it to the machine whether the node runs containers.
    pub expects_containers: bool,
    /// The services that wait because no node runs containers.
    pub without_runtime: Vec<String>,
    /// The services whose replicas all run on one node, although other nodes fit.
    pub on_one_node: Vec<String>,
}

impl PlacementFacts {
    /// `manager` is the control socket, if a manager answers there. The reads are stale, so no leader is needed.
    pub fn collect(daemon: Option<u32>, manager: Option<&Path>, timeout: Duration) -> Self {
        let mut facts = Self { expects_containers: daemon.is_some_and(expects_containers), ..Self::default() };
        let Some(mut client) = manager.and_then(|socket| Client::local(socket, timeout).ok()) else { return facts };
        let services = client.services(&Filter::default(), true, timeout).unwrap_or_default();
        let waiting = services.iter().filter(|summary| placement::awaits_containers(summary));
        let waiting: Vec<String> = waiting.map(|summary| summary.service.spec.annotations.name.clone()).collect();
        if !waiting.is_empty() && placement::lacks_runtime(&mut client, Freshness::Stale, timeout) {
            facts.without_runtime = waiting;
        }
        facts.on_one_node = placement::on_one_node(&mut client, &services, Freshness::Stale, timeout);
        facts
    }
}

/// Returns whether the process is a `skep run` that was not told how to run tasks. It does not use the grammar, which a program
/// that embeds a node would otherwise link for this check alone.
fn expects_containers(pid: u32) -> bool {
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let names: Vec<&str> = line.split('\0').filter_map(|word| word.split('=').next()).collect();
    names.contains(&"run") && !["--executor", "--containers", "--engine-socket"].iter().any(|flag| names.contains(flag))
}
