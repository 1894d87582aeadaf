//! The grammar of `skep network`.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use skep_base::types::workload::network::OVERLAY_DRIVER;
use skep_deploy::command::args::WriteArgs;
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::parse::{self, FilterTerm};
use skep_deploy::syntax::values;

#[derive(Clone, Debug, Subcommand)]
pub enum NetworkCommand {
    /// Create an overlay network, and print its id
    Create(Box<CreateArgs>),
    /// List networks
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Show networks
    Inspect {
        /// Names, ids, or unambiguous prefixes of ids
        #[arg(value_name = "NETWORK", required = true)]
        networks: Vec<String>,
    },
    /// Remove networks that no service or container uses
    #[command(alias = "remove")]
    Rm {
        /// Names, ids, or unambiguous prefixes of ids
        #[arg(value_name = "NETWORK", required = true)]
        networks: Vec<String>,
        /// A network that does not exist is no error
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Connect a container of this node to an attachable network
    Connect {
        #[command(flatten)]
        target: ContainerArgs,
        /// Another DNS name of the container on this network; may be repeated
        #[arg(long, value_name = "NAME")]
        alias: Vec<String>,
        /// Its address on the network [default: a free one]
        #[arg(long, value_name = "ADDRESS")]
        ip: Option<Ipv4Addr>,
    },
    /// Disconnect a container of this node from a network
    Disconnect {
        #[command(flatten)]
        target: ContainerArgs,
        /// Force it, on a local network of the node's engine
        #[arg(short, long)]
        force: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub struct CreateArgs {
    /// The name of the network
    pub name: String,
    /// The driver; overlay is the only one
    #[arg(short, long, default_value = OVERLAY_DRIVER)]
    pub driver: String,
    /// An option of the driver, such as com.docker.network.driver.mtu=1400; may be repeated
    #[arg(short, long, value_name = "K[=V]", value_parser = values::label)]
    pub opt: Vec<(String, String)>,
    /// A label; may be repeated
    #[arg(long, value_name = "K[=V]", value_parser = values::label)]
    pub label: Vec<(String, String)>,
    /// Let standalone containers connect
    #[arg(long)]
    pub attachable: bool,
    /// Give its containers no route to the outside
    #[arg(long)]
    pub internal: bool,
    /// Create the ingress network, after the first one was removed
    #[arg(long)]
    pub ingress: bool,
    /// Its subnet [default: the next free one of the pool]
    #[arg(long, value_name = "CIDR")]
    pub subnet: Option<String>,
    /// The gateway's address in the subnet
    #[arg(long, value_name = "ADDRESS", requires = "subnet")]
    pub gateway: Option<String>,
    /// The part of the subnet that addresses are taken from
    #[arg(long, value_name = "CIDR", requires = "subnet")]
    pub ip_range: Option<String>,
    /// An address of the subnet that is never given out; may be repeated
    #[arg(long, value_name = "NAME=ADDRESS", value_parser = parse::pair, requires = "subnet")]
    pub aux_address: Vec<(String, String)>,
    /// The driver that gives out addresses; default is the only one
    #[arg(long, value_name = "DRIVER")]
    pub ipam_driver: Option<String>,
    /// The scope; swarm is the only one
    #[arg(long, value_parser = ["swarm"], hide_possible_values = true)]
    pub scope: Option<String>,
    // Docker's flags for what skep does not have. The manager refuses them and says why.
    #[arg(long, hide = true, value_parser = values::label)]
    pub ipam_opt: Vec<(String, String)>,
    #[arg(long, hide = true)]
    pub ipv6: bool,
    #[arg(long, hide = true)]
    pub config_from: Option<String>,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Clone, Debug, Args)]
pub struct ListArgs {
    /// Print ids only
    #[arg(short, long)]
    pub quiet: bool,
    /// name=PREFIX, id=PREFIX, label=K[=V] or driver=D; may be repeated
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    pub filter: Vec<NetworkFilter>,
    /// Do not shorten ids
    #[arg(long)]
    pub no_trunc: bool,
    #[command(flatten)]
    pub format: FormatArg,
}

#[derive(Clone, Debug, Args)]
pub struct ContainerArgs {
    /// A name, an id, or an unambiguous prefix of an id
    pub network: String,
    /// The name or id of a container in this node's engine
    pub container: String,
    /// This node's Docker API socket [default: <data-dir>/docker.sock, or the one beside the control socket]
    #[arg(long, value_name = "PATH")]
    pub docker_socket: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub enum NetworkFilter {
    Driver(String),
    /// By name, id or label, as for every object.
    Common(FilterTerm),
}

fn filter(text: &str) -> Result<NetworkFilter, String> {
    match text.split_once('=').filter(|(_, value)| !value.is_empty()) {
        Some(("driver", name)) => Ok(NetworkFilter::Driver(name.to_owned())),
        Some(("name" | "id" | "label", _)) => parse::filter(text).map(NetworkFilter::Common),
        _ => Err("expected name=, id=, label= or driver=, and a value".to_owned()),
    }
}
