//! `skep bench`: runs many clients in one event loop, and reports throughput and latency.
//!
//! A client is one connection with one request in flight. An operation is one answered request. Nothing is retried, and
//! a refusal counts as an error. With `--rate`, operations start at fixed intervals, so a slow swarm does not reduce
//! the load.
//!
//! The driver shares the machine with the managers that it measures, so it uses a single thread and does little beyond
//! system calls. With a thread per client, the benchmark would measure the kernel's scheduler.
//!
//! Ctrl-C ends a run with a report of the operations that were answered until then.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::bench_args::{BenchArgs, BenchCommand, WatchBenchArgs, WriteBenchArgs};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::api::{Answer, Write};
use skep_base::types::{Kind, ObjectId};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::{default_socket, unexpected};
use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::command::progress::Progress;
use skep_deploy::command::ui::{Text, Ui};
use skep_transport::client::Client;

mod connection;
mod counters;
mod driver;
mod histogram;
mod report;
mod seen;
mod swarm;

use counters::Sample;
use histogram::Histogram;
use report::report;

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Write,
    Read,
    Mixed,
    Watch,
    /// Removes the resources that a run created.
    Remove,
}

/// A benchmark, ready to run.
#[derive(Clone, Debug)]
pub struct BenchPlan {
    pub work: Work,
    /// The managers' control sockets. Clients are assigned to them round-robin.
    pub sockets: Vec<PathBuf>,
    pub clients: usize,
    /// The number of additional watchers that receive every change of every kind.
    pub unfiltered: usize,
    /// The number of additional clients that write during a watch benchmark.
    pub writers: usize,
    /// The number of groups that the writes are divided into. Each filtered watcher receives one group.
    pub groups: u64,
    /// The total number of operations.
    pub total: u64,
    /// The operations to start per second. With `None`, each client starts its next one as soon as it gets an answer.
    pub rate: Option<u64>,
    /// Bytes of each resource.
    pub size: usize,
    /// Reads may be answered from the local store.
    pub stale: bool,
    /// How long an answer may take.
    pub timeout: Duration,
    /// The name of the extension created for this run, which is the kind of its resources.
    pub extension: String,
    /// The resource that reads fetch.
    pub object: Option<ObjectId>,
    /// The resources to overwrite round-robin. If empty, each write creates a resource.
    pub overwrite: Vec<ObjectId>,

    /// Set by Ctrl-C to end the run early.
    pub stop: Arc<AtomicBool>,
}

impl BenchPlan {
    fn watchers(&self) -> usize {
        self.clients + self.unfiltered
    }

    /// The name of the resource with this number.
    fn name(&self, number: u64) -> String {
        format!("{}-{}-{number}", self.extension, number % self.groups)
    }

    /// How many numbered resources the run creates.
    fn created_count(&self) -> u64 {
        match self.work {
            _ if !self.overwrite.is_empty() => self.overwrite.len() as u64,
            Work::Write => self.total,
            Work::Mixed => self.total.div_ceil(10),
            Work::Watch => self.writes(),
            Work::Read | Work::Remove => 0,
        }
    }

    /// The name prefix of the resources in `group`.
    fn prefix(&self, group: u64) -> String {
        format!("{}-{group}-", self.extension)
    }

    /// The number of writes needed for `total` deliveries. Each write reaches one group and every unfiltered watcher.
    fn writes(&self) -> u64 {
        let reached = self.clients as u64 + self.unfiltered as u64 * self.groups;
        (self.total * self.groups).div_ceil(reached.max(1))
    }
}

/// What was measured.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    pub writes: Histogram,
    pub reads: Histogram,
    pub deliveries: Histogram,
    pub errors: u64,
    /// The first error's text.
    pub first_error: Option<String>,
    pub elapsed: Duration,
}

impl Measured {
    /// The latencies that count as operations for this kind of benchmark.
    fn operations(&self, work: Work) -> Histogram {
        match work {
            Work::Write | Work::Remove => self.writes.clone(),
            Work::Read => self.reads.clone(),
            Work::Watch => self.deliveries.clone(),
            Work::Mixed => {
                let mut both = self.writes.clone();
                both.add(&self.reads);
                both
            }
        }
    }
}

/// `skep bench`.
pub fn run(common: &Common, command: &BenchCommand, ui: &Ui) -> Result<Exit, Failure> {
    let stop: Arc<AtomicBool> = Arc::default();
    // A second Ctrl-C exits immediately.
    signal_hook::flag::register_conditional_shutdown(SIGINT, i32::from(Exit::Internal as u8), stop.clone())
        .and_then(|_| signal_hook::flag::register(SIGINT, stop.clone()))
        .map_err(|error| Failure::internal(format!("cannot install a signal handler: {error}")))?;
    let creates = WriteBenchArgs::default();
    let everything = WatchBenchArgs::default();
    let (work, args, write, watch) = match command {
        BenchCommand::Write { bench, write } => (Work::Write, bench, write, &everything),
        BenchCommand::Read(bench) => (Work::Read, bench, &creates, &everything),
        BenchCommand::Mixed { bench, write } => (Work::Mixed, bench, write, &everything),
        BenchCommand::Watch { bench, watch } => (Work::Watch, bench, &creates, watch),
        BenchCommand::Swarm(args) => {
            for signal in [SIGTERM, SIGHUP] {
                signal_hook::flag::register(signal, stop.clone())
                    .map_err(|error| Failure::internal(format!("cannot install a signal handler: {error}")))?;
            }
            return swarm::run(common, args, stop, ui);
        }
    };
    let plan = prepare(ui, common, work, args, write, watch, stop)?;
    let sample = || plan.sockets.iter().map(|socket| Sample::take(socket, plan.timeout)).collect::<Result<Vec<_>, _>>();
    let before = sample().inspect_err(|_| report_leftovers(ui, &plan.extension, "the operation was not attempted"))?;
    // If the run fails, skip the cleanup, which would put more load on a failing swarm.
    let measured = driver::drive(&plan, Progress::new(ui, !ui.can_redraw()))
        .inspect_err(|_| report_leftovers(ui, &plan.extension, "the operation was not attempted"))?;
    // Report the results even if a manager went away during the run.
    let after = sample().unwrap_or_default();
    let operations = measured.operations(work).total();
    let costs =
        after.iter().zip(&before).filter_map(|(after, before)| after.per_operation(before, operations)).collect();
    report(&plan, &measured, costs, ui)?;
    if let Some(error) = measured.first_error.as_ref() {
        let ended = operations + measured.errors;
        ui.note(format!("skep: {} of {ended} operations failed, the first with: {error}", measured.errors));
    }
    if plan.stop.load(Relaxed) {
        if !args.keep {
            report_leftovers(ui, &plan.extension, "the operation was not attempted");
        }
        return Err(interrupted());
    }
    if !args.keep
        && let Err(failure) = clean_up(ui, &plan)
    {
        report_leftovers(ui, &plan.extension, &failure.message);
    }
    Ok(if operations == 0 { Exit::Unavailable } else { Exit::Done })
}

fn interrupted() -> Failure {
    Failure::internal("the benchmark was interrupted")
}

/// Tells the user how to remove the benchmark's remaining objects.
fn report_leftovers(ui: &Ui, extension: &str, why: &str) {
    ui.tell(Text::block(&format!(
        "skep: cannot remove all of the benchmark's resources: {why}\n\
         hint: `skep resource ls --quiet --filter kind={extension}` lists what is left, for `skep resource rm`; \
         then run `skep extension rm {extension}`"
    )));
}

/// Removes the benchmark's objects, because the swarm may be in real use.
fn clean_up(ui: &Ui, plan: &BenchPlan) -> Result<(), Failure> {
    let created_count = plan.created_count();
    if created_count > 0 {
        let clients = plan.clients.min(created_count as usize).min(MAX_CLEANUP_CLIENTS);
        let removal = BenchPlan { work: Work::Remove, total: created_count, clients, rate: None, ..plan.clone() };
        driver::drive(&removal, Progress::new(ui, !ui.can_redraw()))?;
    }
    if plan.stop.load(Relaxed) {
        return Err(interrupted());
    }
    let mut client = Client::local(&plan.sockets[0], plan.timeout)?;
    let mut remove = |kind, object| client.write(Write::Remove { kind, object, if_version: None }, plan.timeout);
    if let Some(object) = plan.object {
        remove(Kind::Resource, object.to_string())?;
    }
    // An extension that still has resources cannot be removed, so success proves that the cleanup missed none.
    remove(Kind::Extension, plan.extension.clone())?;
    Ok(())
}

/// The maximum number of clients that remove resources during the cleanup.
const MAX_CLEANUP_CLIENTS: usize = 128;

/// Creates the benchmark's extension, the resource to read, and the resources to overwrite.
fn prepare(
    ui: &Ui,
    common: &Common,
    work: Work,
    args: &BenchArgs,
    write: &WriteBenchArgs,
    watch: &WatchBenchArgs,
    stop: Arc<AtomicBool>,
) -> Result<BenchPlan, Failure> {
    let sockets = match common.socket.as_slice() {
        [] => vec![default_socket(common)?],
        sockets => sockets.to_vec(),
    };
    let mut client = Client::local(&sockets[0], common.timeout)?;
    let extension = format!("bench-{:08x}", OsEntropy.next_u64() as u32);
    let size = usize::try_from(args.size).map_err(|_| Failure::usage("--size is too large"))?;
    let mut make = |write| -> Result<ObjectId, Failure> {
        if stop.load(Relaxed) {
            return Err(interrupted());
        }
        let attempted = || "cannot prepare the benchmark".to_owned();
        let written =
            client.write(write, common.timeout).map_err(|error| Failure::from(error).while_attempting(attempted))?;
        Ok(written.id)
    };
    make(Write::CreateExtension {
        name: extension.clone(),
        description: "made by skep bench".to_owned(),
        labels: Default::default(),
    })?;
    let resource = |name| Write::CreateResource {
        name,
        kind: extension.clone(),
        labels: Default::default(),
        indices: Default::default(),
        payload: vec![b'x'; size],
    };
    let mut fill = || -> Result<(Option<ObjectId>, Vec<ObjectId>), Failure> {
        let mut object = None;
        if matches!(work, Work::Read | Work::Mixed) {
            let id = make(resource(format!("{extension}-object")))?;
            // Do a linearizable read on each manager, so that later stale reads find the resource too.
            for socket in &sockets {
                let mut client = Client::local(socket, common.timeout)?;
                let what = skep_base::types::api::QueryKind::Inspect(Kind::Resource, id.to_string());
                match client.query(what, false, common.timeout)? {
                    Answer::Object(_) => {}
                    _ => return Err(unexpected()),
                }
            }
            object = Some(id);
        }
        let names = (0..write.overwrite.unwrap_or(0)).map(|number| format!("{extension}-0-{number}"));
        Ok((object, names.map(|name| make(resource(name))).collect::<Result<_, _>>()?))
    };
    let (object, overwrite) =
        fill().inspect_err(|_| report_leftovers(ui, &extension, "the operation was not attempted"))?;
    Ok(BenchPlan {
        work,
        sockets,
        clients: args.clients as usize,
        unfiltered: watch.unfiltered as usize,
        writers: watch.writers as usize,
        groups: u64::from(watch.one_in),
        total: args.total,
        rate: args.rate,
        size,
        stale: common.stale,
        timeout: common.timeout,
        extension,
        object,
        overwrite,

        stop,
    })
}

#[cfg(test)]
mod tests;
