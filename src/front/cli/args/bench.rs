//! The grammar of `skep bench`.

use clap::{Args, Subcommand};

use super::parse;

#[derive(Clone, Debug, Args)]
pub struct BenchArgs {
    /// Clients; each is one connection with one request outstanding
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Operations in all
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub total: u64,
    /// Bytes of each resource
    #[arg(long, value_name = "BYTES", default_value = "256", value_parser = parse::payload_size)]
    pub size: u64,
    /// Begin N operations a second instead of as many as are answered; one that must wait for a client counts from
    /// when it was due
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub rate: Option<u64>,
    /// Leave in the swarm what was made for this; else it is removed at the end
    #[arg(long)]
    pub keep: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum BenchCommand {
    /// Create resources, each with its own id, or write over some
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
}

#[derive(Clone, Debug, Default, Args)]
pub struct WriteBenchArgs {
    /// Write over N resources in turn instead of creating one each time, so that nothing grows
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub overwrite: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub struct WatchBenchArgs {
    /// Each client wants one change in N, by the beginning of its name
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub one_in: u32,
    /// Watchers besides that want every change, of all kinds
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub unfiltered: u32,
    /// Clients besides that write
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub writers: u32,
}

impl Default for WatchBenchArgs {
    fn default() -> Self {
        Self { one_in: 1, unfiltered: 0, writers: 16 }
    }
}
