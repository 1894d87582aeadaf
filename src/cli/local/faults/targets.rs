//! Finds what `faults` watches, and visits it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use super::super::cluster::{Cluster, Done, read_line};
use super::super::node::{ANSWER_TIME, Node};
use super::now_ms;
use skep_base::types::Code;
use skep_base::types::api::Filter;
use skep_base::types::object::{PortConfig, Protocol, PublishMode, TaskState};
use skep_base::types::workload::{TaskFilter, TaskSummary};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Text;
use skep_transport::client::ClientError;

pub struct Target {
    pub kind: Kind,
    pub label: String,
    /// The service behind it. The user's command has none.
    pub service: Option<String>,
    /// The nodes at which it has answered before the first fault.
    pub places: Vec<String>,
}

pub enum Kind {
    /// Its label is its URL.
    Site,
    HttpPort(u16),
    TcpPort(u16),
    /// `usual_ms` is the longest time that the user's command has taken before the first fault.
    Command {
        words: Vec<String>,
        usual_ms: Option<u64>,
    },
    /// It works while a task of it runs on a node that the fault has spared.
    Service(Spread),
}

/// Where the tasks of a service run.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    pub tasks: usize,
    pub nodes: BTreeSet<String>,
}

/// The outcome of one visit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Visit {
    Works,
    /// It speaks HTTP, and has answered with a status of 500 or more.
    ErrorPage,
    /// The text is the output of the user's command, or empty.
    Fails(String),
}

/// Returns the tasks that are meant to run, or to start later.
pub fn wanted_tasks(observer: &Node<'_>) -> Result<Vec<TaskSummary>, ClientError> {
    let mut filter = TaskFilter::default();
    filter.desired_states = vec![TaskState::Ready, TaskState::Running];
    observer.client()?.tasks(&filter, true, ANSWER_TIME)
}

/// Counts the running tasks of each service.
pub fn spreads<'a>(tasks: impl Iterator<Item = &'a TaskSummary>) -> BTreeMap<String, Spread> {
    let mut spreads = BTreeMap::<String, Spread>::new();
    for listed in tasks.filter(|listed| listed.task.status.state == TaskState::Running) {
        let spread = spreads.entry(listed.task.service_annotations.name.clone()).or_default();
        spread.tasks += 1;
        spread.nodes.insert(listed.node_name.clone());
    }
    spreads
}

/// Returns the user's `command`, or else all sites and published TCP ports, and then all services.
pub fn find(observer: &Node<'_>, command: &[String]) -> Done<Vec<Target>> {
    let cluster = observer.cluster;
    let tasks = wanted_tasks(observer)?;
    let mut spreads = spreads(tasks.iter());
    let mut client = observer.client()?;
    let mut services = client.services(&Filter::default(), false, READ_TIME)?;
    services.sort_by(|one, other| one.service.spec.annotations.name.cmp(&other.service.spec.annotations.name));

    let mut targets = Vec::new();
    if command.is_empty() {
        for route in client.http_routes(&Filter::default(), false, READ_TIME)? {
            if route.redirect.is_none() && spreads.contains_key(&route.service) && !route.url.contains('*') {
                targets.push(vital(cluster, Target::new(Kind::Site, route.url, Some(route.service)))?);
            }
        }
        // A service has its ingress ports, and a task its ports in host mode.
        let mut ports = Vec::new();
        for service in services.iter().map(|summary| &summary.service) {
            let published = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
            let ingress = published.filter(|port| port.publish_mode == PublishMode::Ingress);
            ports.extend(ingress.map(|port| (port, &service.spec.annotations.name)));
        }
        for task in tasks.iter().map(|listed| &listed.task) {
            let of_host = task.status.ports.iter().filter(|port| port.publish_mode == PublishMode::Host);
            ports.extend(of_host.map(|port| (port, &task.service_annotations.name)));
        }
        ports.retain(|(_, service)| spreads.contains_key(*service));
        targets.extend(of_ports(cluster, &ports));
    } else {
        let kind = Kind::Command { words: command.to_vec(), usual_ms: None };
        targets.push(vital(cluster, Target::new(kind, "your command".to_owned(), None))?);
    }

    for spec in services.iter().map(|summary| &summary.service.spec).filter(|spec| !spec.mode.is_job()) {
        let name = &spec.annotations.name;
        match spreads.remove(name) {
            Some(spread) => targets.push(Target::new(Kind::Service(spread), name.clone(), Some(name.clone()))),
            None => cluster.ui.warn(&format!("{name} is left out, because no task of it runs")),
        }
    }
    if targets.is_empty() {
        return Err(
            Failure::refused(Code::Unavailable, "no service is running").with_hint("deploy a project with `skep up`")
        );
    }
    Ok(targets)
}

/// Finds out which ports speak HTTP. Projects also publish ports that are mostly closed, as a debugger's.
fn of_ports(cluster: &Cluster, ports: &[(&PortConfig, &String)]) -> Vec<Target> {
    let mut tried = BTreeSet::new();
    let mut targets = Vec::new();
    for (index, (port, service)) in ports.iter().enumerate() {
        // The first port of a range stands for all.
        let follows = |(before, owner): &(&PortConfig, &String)| {
            owner == service
                && before.published_port + 1 == port.published_port
                && before.target_port + 1 == port.target_port
        };
        let Ok(number @ 1..) = u16::try_from(port.published_port) else { continue };
        if port.protocol != Protocol::Tcp || ports[..index].last().is_some_and(follows) || !tried.insert(number) {
            continue;
        }
        let mut target = Target::new(Kind::HttpPort(number), format!("port {number}"), Some((*service).clone()));
        let visits = target.locate(cluster);
        if target.places.is_empty() && !visits.contains(&Visit::ErrorPage) {
            target.kind = Kind::TcpPort(number);
            target.locate(cluster);
        }
        if target.places.is_empty() {
            cluster.ui.warn(&format!(
                "port {number} of {service} is left out, because it is silent or fails before any fault"
            ));
        } else {
            targets.push(target);
        }
    }
    targets
}

/// Waits for a target without which the result would mean nothing.
fn vital(cluster: &Cluster, mut target: Target) -> Done<Target> {
    let deadline_ms = now_ms() + VITAL_MS;
    loop {
        let mut visits = target.locate(cluster);
        if !target.places.is_empty() {
            return Ok(target);
        }
        if now_ms() < deadline_ms {
            sleep(Duration::from_secs(1));
            continue;
        }
        if let Some(Visit::Fails(output)) = visits.pop() {
            let lines: Vec<&str> = output.lines().collect();
            cluster.ui.note(Text::of(&lines[lines.len().saturating_sub(5)..]));
        }
        let hint = match target.kind {
            Kind::Site => "`skep status` says what is wrong; `faults -- COMMAND` runs a check of your own",
            _ => "it must exit with 0 within 10 s",
        };
        return Err(
            Failure::refused(Code::Unavailable, format!("{} fails before any fault", target.label)).with_hint(hint)
        );
    }
}

impl Target {
    const fn new(kind: Kind, label: String, service: Option<String>) -> Self {
        Self { kind, label, service, places: Vec::new() }
    }

    pub const fn is_service(&self) -> bool {
        matches!(self.kind, Kind::Service(_))
    }

    /// Visits the target at each node, and notes where it answers.
    fn locate(&mut self, cluster: &Cluster) -> Vec<Visit> {
        let mut visits = Vec::new();
        let mut longest_ms = 0;
        self.places.clear();
        for node in cluster.nodes() {
            let began_ms = now_ms();
            let visit = self.visit(cluster, node.address());
            if visit == Visit::Works {
                longest_ms = longest_ms.max(now_ms() - began_ms);
                self.places.push(node.name);
            }
            visits.push(visit);
        }
        if let Kind::Command { usual_ms, .. } = &mut self.kind {
            *usual_ms = (!self.places.is_empty()).then_some(longest_ms);
        }
        visits
    }

    pub fn visit(&self, cluster: &Cluster, address: Ipv4Addr) -> Visit {
        match &self.kind {
            Kind::Site => request(cluster, &self.label, address),
            Kind::HttpPort(port) => request(cluster, &format!("http://{address}:{port}/"), address),
            Kind::TcpPort(port) => greet((address, *port).into()),
            Kind::Command { words, usual_ms } => run_check(cluster, words, *usual_ms, address),
            Kind::Service(_) => unreachable!("a service is looked up, and not visited"),
        }
    }
}

/// A page works if its status is below 500. The client is curl, so that the result is what a user's own client would see.
fn request(cluster: &Cluster, url: &str, address: Ipv4Addr) -> Visit {
    let mut curl = cluster.command("curl");
    curl.args(["-qsk", "--globoff", "--noproxy", "*", "--max-time", "2", "--connect-to", &format!("::{address}:")]);
    let output = curl.args(["-o", "/dev/null", "-w", "%{http_code}", url]).stdin(Stdio::null()).output();
    let answer = output.ok().filter(|output| output.status.success());
    match answer.and_then(|output| String::from_utf8_lossy(&output.stdout).parse::<u16>().ok()) {
        Some(500..) => Visit::ErrorPage,
        Some(_) => Visit::Works,
        None => Visit::Fails(String::new()),
    }
}

/// An open connection proves nothing: the node's proxy accepts it, and then seeks a task in silence for 5 s. A server answers a line
/// that it does not understand, or hangs up.
fn greet(address: SocketAddr) -> Visit {
    let Ok(mut stream) = TcpStream::connect_timeout(&address, VISIT_TIME) else { return Visit::Fails(String::new()) };
    let _ = stream.write_all(b"skep-local-faults\r\n\r\n");
    match stream.set_read_timeout(Some(VISIT_TIME)).and_then(|()| stream.read(&mut [0])) {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            Visit::Fails(String::new())
        }
        _ => Visit::Works,
    }
}

/// Many clients wait out a fault and then succeed, so a run also fails if it takes 2 s longer than usual.
fn run_check(cluster: &Cluster, words: &[String], usual_ms: Option<u64>, address: Ipv4Addr) -> Visit {
    // A process that the command leaves behind would keep a pipe open.
    let log = cluster.setting("check.log");
    let began_ms = now_ms();
    let run = || {
        let output = std::fs::File::create(&log)?;
        let mut command = cluster.command_of_caller("timeout");
        command.args(["-k", "1", "10"]).args(words).env("SKEP_ADDRESS", address.to_string());
        command.env("SKEP_CONTEXT", read_line(&cluster.setting("context")).unwrap_or_default());
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).status()
    };
    let status = run();
    let output = String::from_utf8_lossy(&std::fs::read(&log).unwrap_or_default()).into_owned();
    let _ = std::fs::remove_file(&log);
    let is_slow = usual_ms.is_some_and(|usual_ms| now_ms() - began_ms > usual_ms + VISIT_TIME.as_millis() as u64);
    match status {
        Ok(status) if status.success() && !is_slow => Visit::Works,
        Ok(status) => Visit::Fails(format!("{output}(exit code {})", status.code().unwrap_or(1))),
        Err(error) => Visit::Fails(error.to_string()),
    }
}

const VISIT_TIME: Duration = Duration::from_secs(2);
const READ_TIME: Duration = Duration::from_secs(10);
const VITAL_MS: u64 = 15_000;
