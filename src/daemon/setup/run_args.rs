//! The flags of `skep run`, which `skep install` takes too. `executor_args` has those about tasks.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::executor_args::ExecutorArgs;
use skep_base::types::object::{Profile, Sensitive};
use skep_deploy::command::parse;
use skep_deploy::command::unlock_key::UnlockArgs;

#[derive(Clone, Debug, Args)]
pub struct RunArgs {
    /// The address to listen on for other nodes
    #[arg(long, value_name = "ADDR", default_value = "0.0.0.0:4242")]
    pub listen: String,
    /// The address at which other nodes reach this node [default: the listen address; for 0.0.0.0, the one used
    /// at the first start, which is that of the route to --join or else of the default route]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// Join the swarm of the manager at this address
    #[arg(long, value_name = "ADDR")]
    pub join: Option<String>,
    /// The join token; it is visible in `ps`, so prefer --token-file or SKEP_TOKEN
    #[arg(long, value_name = "T", conflicts_with = "token_file", value_parser = parse::token)]
    pub token: Option<Sensitive>,
    /// Read the join token from this file, or from standard input with `-`
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Form a swarm with the machines at these addresses, this one among them; give each the same list
    #[arg(
        long,
        value_name = "ADDRESS,...",
        value_delimiter = ',',
        conflicts_with_all = ["join", "token", "token_file"]
    )]
    pub founders: Vec<String>,
    /// The file with the secret that all founders share
    #[arg(long, value_name = "FILE")]
    pub founder_secret_file: Option<PathBuf>,
    /// The address of a manager to try besides the known ones; may be repeated
    #[arg(long, value_name = "ADDR")]
    pub peer: Vec<String>,
    /// Refuse an empty data directory, so that an unmounted disk does not lead to a new swarm
    #[arg(long)]
    pub existing: bool,
    /// Serve the Docker Engine API on this socket [default: <data-dir>/docker.sock]
    #[arg(long, value_name = "PATH")]
    pub docker_socket: Option<PathBuf>,
    /// Let this group use the control socket
    #[arg(long, value_name = "G")]
    pub socket_group: Option<String>,
    /// Serve /healthz, /readyz and /metrics at this address
    #[arg(long, value_name = "ADDR")]
    pub http: Option<String>,
    /// Also serve a read-only status page at --http, without authentication
    #[arg(long, requires = "http")]
    pub ui: bool,
    /// A name under which --http serves the status page and /metrics; may be repeated
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    pub http_host: Vec<String>,
    /// Timeouts for the network and disk; only the swarm's first manager sets them
    #[arg(long, value_name = "PROFILE", ignore_case = true, default_value = "lan")]
    pub profile: ProfileArg,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NODE")]
    pub name: Option<String>,
    #[command(flatten)]
    pub executors: ExecutorArgs,
    #[command(flatten)]
    pub unlock: UnlockArgs,
    /// How much to log
    #[arg(
        long,
        value_name = "LEVEL",
        ignore_case = true,
        env = "SKEP_LOG",
        hide_env_values = true,
        default_value = "info"
    )]
    pub log: LevelArg,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProfileArg {
    /// One site
    Lan,
    /// Several sites
    Wan,
    /// Slow flash
    Sdcard,
}

impl From<ProfileArg> for Profile {
    fn from(profile: ProfileArg) -> Self {
        match profile {
            ProfileArg::Lan => Self::Lan,
            ProfileArg::Wan => Self::Wan,
            ProfileArg::Sdcard => Self::Sdcard,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LevelArg {
    Off,
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl From<LevelArg> for log::LevelFilter {
    fn from(level: LevelArg) -> Self {
        match level {
            LevelArg::Off => Self::Off,
            LevelArg::Error => Self::Error,
            LevelArg::Warn => Self::Warn,
            LevelArg::Info => Self::Info,
            LevelArg::Debug => Self::Debug,
            LevelArg::Trace => Self::Trace,
        }
    }
}

fn host_name(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    (is_name || text == "*").then(|| text.to_owned()).ok_or("give one host name without a port, or `*` for any")
}
