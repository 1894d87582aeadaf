//! The grammar of `skep bench`.

use std::time::Duration;

use clap::{Args, Subcommand};

use skep_base::types::labels::duration::label_ms;
use skep_base::types::workload::MAX_DESIRED_TASKS;
use skep_deploy::command::parse;

#[derive(Clone, Debug, Args)]
pub struct BenchArgs {
    /// Number of clients; each is one connection with one request in flight
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Total number of operations
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub total: u64,
    /// Size of each resource
    #[arg(long, value_name = "BYTES", default_value = "256", value_parser = parse::payload_size)]
    pub size: u64,
    /// Start N operations a second instead of as many as possible; latency counts from the time at which
    /// an operation was due
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub rate: Option<u64>,
    /// Keep the benchmark's resources instead of removing them at the end
    #[arg(long)]
    pub keep: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum BenchCommand {
    /// Create new resources, or overwrite existing ones
    Write {
        #[command(flatten)]
        bench: BenchArgs,
        #[command(flatten)]
        write: WriteBenchArgs,
    },
    /// Read one resource, linearizably; --stale reads it locally
    Read(BenchArgs),
    /// One write to nine reads
    Mixed {
        #[command(flatten)]
        bench: BenchArgs,
        #[command(flatten)]
        write: WriteBenchArgs,
    },
    /// Watch from every client while others write; an operation is one change delivered to one watcher
    Watch {
        #[command(flatten)]
        bench: BenchArgs,
        #[command(flatten)]
        watch: WatchBenchArgs,
    },
    /// Join simulated nodes to a test swarm, time the start of tasks on them, and remove both
    Swarm(SwarmBenchArgs),
}

#[derive(Clone, Debug, Default, Args)]
pub struct WriteBenchArgs {
    /// Overwrite N resources in turn instead of creating new ones, so that the state does not grow
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub overwrite: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub struct WatchBenchArgs {
    /// Each client watches one change in N, selected by name prefix
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub one_in: u32,
    /// Number of additional watchers that receive every change
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub unfiltered: u32,
    /// Number of additional clients that write
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub writers: u32,
}

impl Default for WatchBenchArgs {
    fn default() -> Self {
        Self { one_in: 1, unfiltered: 0, writers: 16 }
    }
}

#[derive(Clone, Debug, Args)]
pub struct SwarmBenchArgs {
    /// Simulated nodes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=30_000))]
    pub nodes: u32,
    /// Tasks in all
    #[arg(long, value_name = "M", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=MAX_DESIRED_TASKS.cast_signed()))]
    pub tasks: u32,
    /// Services that share the tasks
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub services: u32,
    /// Keep the tasks running for this long, or until Ctrl-C, and count those that start or stop meanwhile
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| label_ms(text).map(Duration::from_millis))]
    pub hold: Option<Duration>,
    /// At the end, update a global service two tasks at a time, and report the manager's processor time
    #[arg(long)]
    pub update_global: bool,
}
