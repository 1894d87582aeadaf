//! The flags of `skep run` that choose how a node runs tasks.

use std::net::{IpAddr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use ipnet::IpNet;

use skep_base::types::object::GenericResource;
use skep_base::types::workload::addresses::TaskPortClients;
use skep_base::types::workload::{DOCKER_EXECUTOR, PROCESS_EXECUTOR};
use skep_deploy::command::exit::Failure;

#[derive(Clone, Debug, Args)]
pub struct ExecutorArgs {
    /// What runs tasks on this node: process, docker, process,docker or none [default: process, and docker if it can run containers]
    #[arg(long, value_name = "NAMES", value_parser = executor)]
    pub executor: Option<ExecutorChoice>,
    /// What runs containers; volumes do not move when this changes
    #[arg(
        long,
        value_name = "KIND",
        ignore_case = true,
        env = "SKEP_CONTAINERS",
        hide_env_values = true,
        default_value = "auto"
    )]
    pub containers: ContainersArg,
    /// The socket of the node's Docker or Podman engine, or none [default: their usual sockets]
    #[arg(long, value_name = "PATH", env = "SKEP_ENGINE_SOCKET", hide_env_values = true, value_parser = engine_socket)]
    pub engine_socket: Option<EngineSocket>,
    /// A resource that tasks can reserve, as KIND=COUNT or KIND=NAME; can be repeated
    #[arg(long, value_name = "KIND=VALUE", value_parser = generic_resource)]
    pub generic_resource: Vec<GenericResource>,
    /// The ports that tasks with published ports listen on [default: 20000-29999]
    #[arg(long, value_name = "FIRST-LAST", value_parser = port_range)]
    pub task_ports: Option<RangeInclusive<u16>>,
    /// Who may reach the task ports: nodes, all, or addresses and subnets besides the nodes [default: nodes; all
    /// with a data directory of version 0.1.0]
    #[arg(long, value_name = "nodes|all|CIDR,...", value_parser = task_port_clients)]
    pub task_ports_allow: Option<TaskPortClients>,
    /// The addresses that published ports listen on, or all [default: all; that of --listen if it is a loopback address, or
    /// with a data directory of version 0.1.0]
    #[arg(long, value_name = "all|ADDR,...", value_delimiter = ',', value_parser = publish_ip)]
    pub publish_addr: Vec<IpAddr>,
    /// The UDP port of encrypted traffic between nodes [default: 4243]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub tunnel_port: Option<u16>,
    /// Refuse `skep exec` and `docker exec` in this node's tasks
    #[arg(long)]
    pub no_exec: bool,
    /// After a boot without a leader, run the tasks that ran before; this keeps their secrets on the disk, encrypted
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub boot_alone: Option<bool>,
    /// Never start a shim: a service manager runs `skep shim --stay`
    #[arg(long)]
    pub external_shim: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecutorChoice {
    pub process: bool,
    pub docker: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ContainersArg {
    /// What ran the node's first container; before that, an engine if one is installed, else builtin
    Auto,
    /// Docker or Podman
    Engine,
    /// skep itself, with crun or runc
    Builtin,
    None,
}

impl ExecutorArgs {
    fn has_containers(&self) -> bool {
        match self.containers {
            ContainersArg::None => false,
            ContainersArg::Builtin => true,
            ContainersArg::Auto | ContainersArg::Engine => self.engine_socket != Some(EngineSocket::None),
        }
    }

    pub fn check(&self) -> Result<(), Failure> {
        check_generic_resources(&self.generic_resource).map_err(Failure::usage)?;
        if self.publish_addr.len() > MAX_PUBLISH_ADDRESSES {
            return Err(Failure::usage(format!("--publish-addr takes at most {MAX_PUBLISH_ADDRESSES} addresses"))
                .with_hint("use `--publish-addr all`, and close the other addresses in the host's firewall"));
        }
        let is_named = matches!(self.containers, ContainersArg::Engine | ContainersArg::Builtin);
        if self.containers != ContainersArg::Auto && is_named != self.choice().docker
            || self.containers == ContainersArg::Builtin && matches!(self.engine_socket, Some(EngineSocket::Path(_)))
        {
            return Err(Failure::usage("--containers contradicts --executor or --engine-socket")
                .with_hint("give only --containers, and unset SKEP_ENGINE_SOCKET"));
        }
        if self.choice().docker && !self.has_containers() {
            return Err(Failure::usage("--executor docker needs an engine, and --engine-socket is none")
                .with_hint("name the engine's socket, or leave out --engine-socket and SKEP_ENGINE_SOCKET"));
        }
        Ok(())
    }

    pub fn choice(&self) -> ExecutorChoice {
        self.executor.unwrap_or(ExecutorChoice { process: true, docker: self.has_containers() })
    }

    pub fn without_effect(&self) -> Option<&'static str> {
        let ExecutorChoice { process, docker } = self.choice();
        if !docker && !process && !self.publish_addr.is_empty() {
            return Some("--publish-addr has no effect: a node without executors serves no published ports");
        }
        if !docker && !process && self.boot_alone == Some(true) {
            return Some("--boot-alone has no effect: a node without executors runs no tasks");
        }
        None
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineSocket {
    Path(PathBuf),
    None,
}

fn executor(text: &str) -> Result<ExecutorChoice, String> {
    let names: Vec<&str> = text.split(',').collect();
    if text != "none" && names.iter().any(|name| ![PROCESS_EXECUTOR, DOCKER_EXECUTOR].contains(name)) {
        return Err("expected process, docker, process,docker or none".to_owned());
    }
    Ok(ExecutorChoice { process: names.contains(&PROCESS_EXECUTOR), docker: names.contains(&DOCKER_EXECUTOR) })
}

fn engine_socket(text: &str) -> Result<EngineSocket, String> {
    match text.strip_prefix("unix://").unwrap_or(text) {
        "none" => Ok(EngineSocket::None),
        path if path.contains("://") => Err("expected the path of a Unix socket, or none".to_owned()),
        path => std::path::absolute(path).map(EngineSocket::Path).map_err(|error| error.to_string()),
    }
}

fn generic_resource(text: &str) -> Result<GenericResource, String> {
    let pair = text.split_once('=').filter(|(kind, value)| !kind.is_empty() && !value.is_empty());
    let (kind, value) = pair.ok_or("expected KIND=COUNT or KIND=NAME, such as ssd=2 or gpu=UUID1")?;
    match value.parse::<i64>() {
        Ok(..0) => Err("a count cannot be negative".to_owned()),
        Ok(value) => Ok(GenericResource::Discrete { kind: kind.to_owned(), value }),
        Err(_) => Ok(GenericResource::Named { kind: kind.to_owned(), value: value.to_owned() }),
    }
}

/// A kind has one count, or different names.
fn check_generic_resources(resources: &[GenericResource]) -> Result<(), String> {
    use GenericResource::{Discrete, Named};
    for (index, resource) in resources.iter().enumerate() {
        let (Discrete { kind, .. } | Named { kind, .. }) = resource;
        let clashes = |earlier: &GenericResource| match (earlier, resource) {
            (Named { .. }, Named { .. }) => earlier == resource,
            (Discrete { kind: other, .. } | Named { kind: other, .. }, _) => other == kind,
        };
        if resources[..index].iter().any(clashes) {
            return Err(format!("--generic-resource {kind} must have one count, or names that differ"));
        }
    }
    Ok(())
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let range = text.split_once('-').and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?));
    let range = range.filter(|range| *range.start() > 0 && !range.is_empty());
    range.ok_or_else(|| "expected FIRST-LAST between 1 and 65535, such as 20000-29999".to_owned())
}

fn publish_ip(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>() {
        _ if text == "all" => Ok(Ipv6Addr::UNSPECIFIED.into()),
        Ok(IpAddr::V6(ip)) if ip.is_unicast_link_local() => {
            Err("a link-local IPv6 address is served only with `all`".to_owned())
        }
        Ok(ip) if !ip.is_multicast() => Ok(ip),
        _ => Err("expected all, or IP addresses without ports, such as 203.0.113.7,127.0.0.1".to_owned()),
    }
}

fn task_port_clients(text: &str) -> Result<TaskPortClients, String> {
    if text == "all" {
        return Ok(TaskPortClients::All);
    }
    let network = |text: &str| match text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)) {
        Ok(network) if network == network.trunc() => Ok(network),
        Ok(network) => Err(format!("write {} for the subnet, or {} for one address", network.trunc(), network.addr())),
        Err(_) => Err("expected nodes, all, or IP addresses and subnets, such as 10.0.5.7,10.0.6.0/24".to_owned()),
    };
    text.split(',').filter(|word| *word != "nodes").map(network).collect::<Result<_, _>>().map(TaskPortClients::Nodes)
}

/// Each takes a socket for each published port.
const MAX_PUBLISH_ADDRESSES: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_for_ports_that_the_node_does_not_have_is_warned_of() {
        let warns = |line: &str| {
            let matches = ExecutorArgs::augment_args(clap::Command::new("run")).get_matches_from(line.split(' '));
            <ExecutorArgs as clap::FromArgMatches>::from_arg_matches(&matches)
                .is_ok_and(|it| it.without_effect().is_some())
        };
        assert!(warns("run --executor none --publish-addr all"));
        assert!(!warns("run --executor process --task-ports-allow nodes"));
        assert!(!warns("run --executor docker --publish-addr all --task-ports-allow nodes"));
    }

    #[test]
    fn a_published_address_has_no_port_and_no_prefix() {
        assert_eq!(publish_ip("all"), publish_ip("[::]"));
        assert_eq!(publish_ip("10.0.0.1"), Ok([10, 0, 0, 1].into()));
        for text in ["", "10.0.0.1:80", "10.0.0.0/24", "eth0", "fe80::1", "224.0.0.1"] {
            assert!(publish_ip(text).is_err(), "{text}");
        }
    }

    #[test]
    fn task_ports_admit_all_or_the_nodes_and_some_subnets() {
        assert_eq!(task_port_clients("all"), Ok(TaskPortClients::All));
        assert_eq!(task_port_clients("nodes"), Ok(TaskPortClients::Nodes(Vec::new())));
        assert_eq!(task_port_clients("nodes,10.0.0.7,fd00::/8"), task_port_clients("10.0.0.7/32,fd00::/8"));
        for text in ["", "nodes,all", "10.0.0.7/24", "prometheus"] {
            assert!(task_port_clients(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_kind_of_generic_resource_has_one_count_or_different_names() {
        let check = |flags: &[&str]| {
            let resources = flags.iter().map(|flag| generic_resource(flag)).collect::<Result<Vec<_>, _>>();
            resources.and_then(|resources| check_generic_resources(&resources)).is_ok()
        };
        assert!(check(&["gpu=a", "gpu=b", "ssd=2"]));
        for flags in [&["gpu"][..], &["=1"], &["gpu=-1"], &["gpu=a", "gpu=a"], &["gpu=1", "gpu=a"], &["gpu=a", "gpu=1"]]
        {
            assert!(!check(flags), "{flags:?}");
        }
    }

    #[test]
    fn executors_are_a_list_or_none() {
        let check = |text| executor(text).ok().map(|choice| (choice.process, choice.docker));
        assert_eq!(
            ["docker,process", "docker", "none"].map(check),
            [(true, true), (false, true), (false, false)].map(Some)
        );
        assert_eq!(["", "docker,", "none,docker", "podman"].map(check), [None; 4]);
    }

    #[test]
    fn an_engine_socket_is_a_path_or_none() {
        assert_eq!(engine_socket("unix:///a/b"), Ok(EngineSocket::Path("/a/b".into())));
        assert_eq!(engine_socket("none"), Ok(EngineSocket::None));
        assert!(engine_socket("tcp://host:2375").is_err() && engine_socket("").is_err());
    }

    #[test]
    fn a_port_range_is_not_empty() {
        assert_eq!(port_range("80-80"), Ok(80..=80));
        for text in ["80", "0-5", "9-8", "1-65536", "a-b"] {
            assert!(port_range(text).is_err(), "{text}");
        }
    }
}
