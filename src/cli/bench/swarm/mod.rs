//! `skep bench swarm`: joins simulated nodes to a real swarm, and times what the managers do with them.
//!
//! The nodes have real certificates, sessions and task managers (`node`), and share one thread (`fleet`). Their
//! executor is a fake, with a unique name in each run. The benchmark's tasks are therefore never scheduled on real
//! nodes, nor real tasks on simulated nodes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_json::{Value, json};

use crate::bench_args::SwarmBenchArgs;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::limits::allow_open_files;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::{Answer, Call, Filter, QueryKind, Write};
use skep_base::types::object::{Annotations, RestartPolicy, Runtime, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig};
use skep_base::types::{Code, Kind, ObjectId, Role, Status};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::command::progress::Progress;
use skep_deploy::command::ui::{Text, Ui};
use skep_transport::client::{Client, ClientError};

mod dial;
mod fleet;
mod node;

use dial::Swarm;
use fleet::{Counts, Fleet};

struct Bench<'a> {
    ui: &'a Ui,
    args: &'a SwarmBenchArgs,
    /// The executor's name, which is also the prefix of the names of services and nodes.
    name: String,
    client: Client,
    socket: PathBuf,
    timeout: Duration,
    fleet: Fleet,
    /// The services that were created.
    services: Vec<String>,
    interrupted: Arc<AtomicBool>,
}

/// `skep bench swarm`.
pub fn run(common: &Common, args: &SwarmBenchArgs, interrupted: Arc<AtomicBool>, ui: &Ui) -> Result<Exit, Failure> {
    check(args)?;
    let name = format!("bench-{:06x}", OsEntropy.next_u64() >> 40);
    let mut context = CommandContext::open(common, ui)?;
    let swarm = find_swarm(&mut context, &name)?;
    check_manager(&mut context, args)?;
    ui.note(format!("the names of this run's nodes and services begin with {name}"));
    let fleet = Fleet::start(swarm, args.nodes as usize)
        .map_err(|error| Failure::internal(format!("cannot start the simulated nodes: {error}")))?;
    let CommandContext { client, socket, timeout, .. } = context;
    let mut bench = Bench { args, ui, name, client, socket, timeout, fleet, services: Vec::new(), interrupted };
    let reported = bench.measure().and_then(|figures| report(&figures, ui));
    if let Err(failure) = &reported {
        // Report the failure now, because the cleanup can take minutes.
        ui.note(format!("cleaning up after a failure: {}", failure.message));
    }
    // Reset the flag, so that only another Ctrl-C interrupts the cleanup.
    bench.interrupted.store(false, Relaxed);
    let name = bench.name.clone();
    let cleaned = bench.clean_up().map_err(|failure| {
        failure.while_attempting(|| "cannot clean up".to_owned()).with_hint(format!(
            "remove the services and nodes whose names begin with {name}: `skep service rm`, `skep node rm --force`"
        ))
    });
    match (reported, cleaned) {
        (Err(failure), Err(leftover)) => {
            ui.tell(Text::block(&leftover.text()));
            Err(failure)
        }
        (reported, cleaned) => reported.and(cleaned).map(|()| Exit::Done),
    }
}

fn check(args: &SwarmBenchArgs) -> Result<(), Failure> {
    if args.services > args.tasks {
        return Err(Failure::usage("--services is more than --tasks").with_hint("each service needs a task"));
    }
    // A node has a connection for its session and one for its tasks.
    let needed = 2 * u64::from(args.nodes) + 64;
    match allow_open_files(needed) {
        allowed if allowed >= needed => Ok(()),
        allowed => {
            Err(Failure::usage(format!("{} nodes need {needed} open files, and the limit is {allowed}", args.nodes))
                .with_hint("raise it with `ulimit -Hn`, for the managers too, or ask for fewer nodes"))
        }
    }
}

/// Checks that the manager's limit on open files suffices for all nodes. Every node connects to this manager if the
/// other managers fail. A manager that runs out of descriptors would refuse real nodes too.
fn check_manager(context: &mut CommandContext, args: &SwarmBenchArgs) -> Result<(), Failure> {
    let present = context.client.list_as(Kind::Node, &Filter::default(), false, context.timeout, drop)?.len();
    let needed = 2 * (u64::from(args.nodes) + present as u64) + MANAGER_SPARE_FILES;
    match manager_figure(&mut context.client, "limits", "Max open files", context.timeout) {
        Some(allowed) if allowed < needed => {
            let message = format!(
                "with {} more nodes the manager needs {needed} open files, and its limit is {allowed}",
                args.nodes
            );
            Err(Failure::usage(message).with_hint("restart it with a higher limit, or ask for fewer nodes"))
        }
        _ => Ok(()),
    }
}

/// Reads the number after `label` from `/proc/PID/file`, where PID is the manager that `client` is connected to.
fn manager_figure(client: &mut Client, file: &str, label: &str, timeout: Duration) -> Option<u64> {
    let text = std::fs::read_to_string(manager_in_proc(client, timeout)?.join(file)).ok()?;
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

fn manager_in_proc(client: &mut Client, timeout: Duration) -> Option<PathBuf> {
    let Ok(Answer::Diagnosis(diagnosis)) = client.call(Call::Diagnose, &(), timeout) else { return None };
    Some(format!("/proc/{}", diagnosis.pid).into())
}

fn find_swarm(context: &mut CommandContext, name: &str) -> Result<Swarm, Failure> {
    let (Answer::Token(token), Answer::Members(members), Answer::Root { root }) = (
        context.query(QueryKind::Token(Role::Worker))?,
        context.query(QueryKind::Members)?,
        context.client.call(Call::GetRoot, &(), context.timeout)?,
    ) else {
        return Err(unexpected());
    };
    let managers = members.into_iter().map(|member| member.addr).collect();
    Ok(Swarm { name: name.to_owned(), managers, root, token })
}

impl Bench<'_> {
    fn measure(&mut self) -> Result<Value, Failure> {
        let nodes = self.args.nodes as usize;
        let tasks = self.args.tasks as usize;
        let idle_bytes = self.manager_memory_bytes();
        let began = monotonic();
        self.wait("nodes joined", nodes, |counts| counts.connected)?;
        let join = monotonic().since(began);
        let joined_bytes = self.manager_memory_bytes();
        let began = monotonic();
        self.create_services()?;
        self.wait("tasks running", tasks, |counts| counts.confirmed)?;
        let start = monotonic().since(began);
        let running_bytes = self.manager_memory_bytes();
        self.check_convergence()?;
        let mut replacements =
            (0..REPLACEMENTS.min(tasks)).map(|_| self.replace_one()).collect::<Result<Vec<_>, _>>()?;
        replacements.sort();
        let mut figures = json!({
            "nodes": nodes,
            "tasks": tasks,
            "services": self.args.services,
            "join_seconds": join.as_secs_f64(),
            "start_seconds": start.as_secs_f64(),
            "tasks_per_second": tasks as f64 / start.as_secs_f64(),
            "replace_seconds": replacements[replacements.len() / 2].as_secs_f64(),
            "manager_bytes": { "idle": idle_bytes, "joined": joined_bytes, "running": running_bytes },
        });
        if let Some(span) = self.args.hold {
            figures["hold"] = self.hold(span);
        }
        if self.args.update_global {
            figures["global_update_cpu_seconds"] = self.update_global()?.into();
        }
        Ok(figures)
    }

    fn create_services(&mut self) -> Result<(), Failure> {
        let tasks = u64::from(self.args.tasks);
        let services = u64::from(self.args.services);
        for number in 0..services {
            self.create(ServiceMode::Replicated { replicas: tasks / services + u64::from(number < tasks % services) })?;
        }
        Ok(())
    }

    fn create(&mut self, mode: ServiceMode) -> Result<ServiceSpec, Failure> {
        let name = format!("{}-{}", self.name, self.services.len());
        let spec = ServiceSpec {
            annotations: Annotations { name: name.clone(), ..Annotations::default() },
            mode,
            task: TaskSpec {
                runtime: Runtime::Generic { kind: self.name.clone(), payload: vec![0; PAYLOAD_BYTES] },
                restart: Some(RestartPolicy { delay_ms: 0, ..RestartPolicy::default() }),
                ..TaskSpec::default()
            },
            ..ServiceSpec::default()
        };
        self.services.push(name);
        self.client.create_service(spec.clone(), self.timeout)?;
        Ok(spec)
    }

    /// Runs a rolling update of a global service, and returns the manager's CPU time for it, in seconds.
    fn update_global(&mut self) -> Result<Option<f64>, Failure> {
        let nodes = self.args.nodes as usize;
        let mut spec = self.create(ServiceMode::Global)?;
        self.wait("tasks running", self.args.tasks as usize + nodes, |counts| counts.confirmed)?;
        spec.task.force_update += 1;
        spec.update = Some(UpdateConfig { parallelism: 2, monitor_ms: Some(0), ..UpdateConfig::default() });
        let started = self.fleet.counts().started;
        let before = self.manager_cpu_seconds();
        self.client.update_service(&spec.annotations.name.clone(), spec, None, self.timeout)?;
        self.wait("tasks updated", nodes, |counts| counts.started - started)?;
        Ok(self.manager_cpu_seconds().zip(before).map(|(after, before)| after - before))
    }

    fn manager_cpu_seconds(&mut self) -> Option<f64> {
        let threads = std::fs::read_dir(manager_in_proc(&mut self.client, self.timeout)?.join("task")).ok()?;
        let texts = threads.flatten().filter_map(|it| std::fs::read_to_string(it.path().join("schedstat")).ok());
        texts.filter_map(|text| Some(text.split(' ').next()?.parse::<f64>().ok()? / 1e9)).reduce(|sum, it| sum + it)
    }

    /// The managers must count as many running tasks as the nodes do.
    fn check_convergence(&mut self) -> Result<(), Failure> {
        for name in &self.services {
            let summary = self.client.service(name, false, self.timeout)?;
            if summary.running != summary.desired {
                let running = summary.running;
                let desired = summary.desired;
                return Err(Failure::internal(format!("the managers count {running} of {desired} tasks of {name}")));
            }
        }
        Ok(())
    }

    /// Fails one task, and measures the time until the managers record its replacement as running.
    fn replace_one(&mut self) -> Result<Duration, Failure> {
        let tasks = self.args.tasks as usize;
        let started = self.fleet.counts().started;
        let began = monotonic();
        self.fleet.fail_a_task();
        self.wait("tasks replaced", 1, |counts| usize::from(counts.started > started && counts.confirmed == tasks))?;
        Ok(monotonic().since(began))
    }

    fn hold(&self, span: Duration) -> Value {
        self.ui.tell(format!("holding {} tasks on {} nodes; Ctrl-C ends that", self.args.tasks, self.args.nodes));
        let before = self.fleet.counts();
        let began = monotonic();
        while monotonic().since(began) < span && !self.interrupted.load(Relaxed) {
            std::thread::sleep(PROGRESS);
        }
        let after = self.fleet.counts();
        json!({
            "seconds": monotonic().since(began).as_secs_f64(),
            "tasks_started": after.started - before.started,
            "tasks_stopped": after.stopped - before.stopped,
            "reconnections": after.connections - before.connections,
            "nodes_connected": after.connected,
        })
    }

    /// Waits until `count` reaches `goal`. Fails if the count stops changing.
    fn wait(&self, what: &str, goal: usize, count: impl Fn(&Counts) -> usize) -> Result<(), Failure> {
        let mut last = 0;
        let mut moved_at = monotonic();
        // A log would get a line for each count.
        let mut progress = Progress::new(self.ui, !self.ui.can_redraw());
        let result = loop {
            let counts = self.fleet.wait(PROGRESS, |counts| count(counts) >= goal);
            let now: Instant = monotonic();
            let done: usize = count(&counts);
            if done >= goal {
                break Ok(());
            }
            if std::mem::replace(&mut last, done) != done {
                moved_at = now;
            }
            if self.interrupted.load(Relaxed) {
                break Err(super::interrupted());
            }
            if counts.is_refused || now.since(moved_at) > STANDSTILL {
                let why = counts.last_error.unwrap_or_else(|| Status::new(Code::DeadlineExceeded, "nothing moves"));
                break Err(Failure::from(ClientError::Refused(why))
                    .while_attempting(|| format!("only {done} of {goal} {what}")));
            }
            progress.show(&format!("{done} of {goal} {what}"), Vec::new);
        };
        progress.clear();
        result
    }

    /// The resident memory of the manager that owns the control socket.
    fn manager_memory_bytes(&mut self) -> Option<u64> {
        manager_figure(&mut self.client, "status", "VmRSS:", self.timeout).map(|kib| kib << 10)
    }

    fn clean_up(mut self) -> Result<(), Failure> {
        for name in &self.services {
            unless_gone(self.client.remove_service(name, self.timeout).map(drop))?;
        }
        let tasks = self.args.tasks as usize;
        // Ignore a failed wait: removing the nodes below also deletes their tasks.
        let _ = self.wait("tasks removed", tasks, |counts| tasks.saturating_sub(counts.held));
        self.fleet.stop();
        let socket = &self.socket;
        let timeout = self.timeout;
        // Find the nodes by name, to include those that were created but never received their certificate.
        let own = Filter { name_prefixes: vec![format!("{}-", self.name)], ..Filter::default() };
        let nodes = self.client.list_as(Kind::Node, &own, false, timeout, |node| node.id())?;
        let remove = |nodes: &[ObjectId]| {
            let mut client = Client::local(socket, timeout)?;
            nodes.iter().try_for_each(|node| {
                unless_gone(client.write(Write::RemoveNode { node: node.to_string(), force: true }, timeout).map(drop))
            })
        };
        std::thread::scope(|scope| {
            let parts = nodes.chunks(nodes.len().div_ceil(REMOVERS).max(1));
            let threads: Vec<_> = parts.map(|part| scope.spawn(|| remove(part))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("removing a node does not panic"))
        })?;
        Ok(())
    }
}

fn unless_gone(result: Result<(), ClientError>) -> Result<(), ClientError> {
    result.or_else(|error| if error.status().code == Code::NotFound { Ok(()) } else { Err(error) })
}

fn report(figures: &Value, ui: &Ui) -> Result<(), Failure> {
    let mut text = Text::new();
    let number = |key: &str| figures[key].as_f64().unwrap_or_default();
    let mib =
        |key: &str| figures["manager_bytes"][key].as_u64().map_or("?".to_owned(), |bytes| (bytes >> 20).to_string());
    text.line(format!("{} nodes joined in {:.1} s", figures["nodes"], number("join_seconds")));
    let seconds = number("start_seconds");
    let rate = number("tasks_per_second");
    text.line(format!("{} tasks ran after {seconds:.2} s: {rate:.0} a second", figures["tasks"]));
    let replace_ms = number("replace_seconds") * 1e3;
    text.line(format!("a failed task was replaced in {replace_ms:.1} ms (median of up to {REPLACEMENTS})"));
    let idle = mib("idle");
    let joined = mib("joined");
    let running = mib("running");
    text.line(format!(
        "the manager's memory: {idle} MiB before, {joined} MiB with the nodes, {running} MiB with the tasks"
    ));
    if let Some(seconds) = figures["global_update_cpu_seconds"].as_f64() {
        text.line(format!("the update of a global service took the manager {seconds:.2} s of processor time"));
    }
    if let Some(hold) = figures.get("hold") {
        let started = &hold["tasks_started"];
        let stopped = &hold["tasks_stopped"];
        let again = &hold["reconnections"];
        text.line(format!("during the hold {started} tasks started, {stopped} stopped, and {again} nodes reconnected"));
    }
    ui.report(figures, text)
}

/// About the size of a small container spec.
const PAYLOAD_BYTES: usize = 200;
const REPLACEMENTS: usize = 15;
/// The descriptors that a manager needs for its log, peers and clients.
const MANAGER_SPARE_FILES: u64 = 512;
const REMOVERS: usize = 8;
const PROGRESS: Duration = Duration::from_millis(200);
const STANDSTILL: Duration = Duration::from_secs(60);
