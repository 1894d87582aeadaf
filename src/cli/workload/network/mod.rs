//! `skep network`.

mod args;
mod containers;

pub use args::NetworkCommand;
use args::{CreateArgs, ListArgs, NetworkFilter};

use serde_json::{Value, json};

use skep_base::sys::order::Order as _;
use skep_base::types::api::Filter;
use skep_base::types::object::{Annotations, Driver, Ipam, IpamConfig, Network, NetworkSpec};
use skep_base::types::workload::network::{HOST_NETWORK, OVERLAY_DRIVER};
use skep_base::types::workload::tunnel::{Encryption, TunnelSettings};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, Object};
use skep_deploy::command::args::WriteArgs;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::rows;
use skep_deploy::command::objects::SHORT_ID;
use skep_deploy::command::steps::{ids, pairs};
use skep_deploy::command::ui::Text;
use skep_deploy::command::{parse, several};
use skep_manager::settings;

pub fn network(context: &mut CommandContext, command: &NetworkCommand) -> Ended {
    match command {
        NetworkCommand::Create(args) => {
            for warning in &settings::warnings::of_network(&spec(args)) {
                context.ui.warn(warning);
            }
            let names = std::slice::from_ref(&args.name);
            several::write_each(context, names, &args.write, "create network", |context, _| {
                context.write_workload(&args.write, WorkloadWrite::CreateNetwork(spec(args).into())).map(Some)
            })
        }
        NetworkCommand::Ls(args) => list(context, args),
        NetworkCommand::Inspect { networks } => several::show(context, networks, |context, name| {
            let network = context.client.network(name, context.stale, context.timeout);
            Ok(json!(network.map_err(cannot("show network", name))?))
        }),
        NetworkCommand::Rm { networks, force, write } => remove(context, networks, *force, write),
        NetworkCommand::Connect { target, alias, ip } => containers::connect(context, target, alias, *ip),
        NetworkCommand::Disconnect { target, force } => containers::disconnect(context, target, *force),
    }
}

fn spec(args: &CreateArgs) -> NetworkSpec {
    let config = args.subnet.clone().map(|subnet| IpamConfig {
        subnet,
        range: args.ip_range.clone().unwrap_or_default(),
        gateway: args.gateway.clone().unwrap_or_default(),
        reserved: pairs(&args.aux_address),
        ..IpamConfig::default()
    });
    let ipam = Ipam {
        driver: Driver { name: args.ipam_driver.clone().unwrap_or_default(), options: pairs(&args.ipam_opt) },
        configs: config.into_iter().collect(),
    };
    NetworkSpec {
        annotations: Annotations { name: args.name.clone(), labels: pairs(&args.label), ..Annotations::default() },
        driver: Some(Driver { name: args.driver.clone(), options: pairs(&args.opt) }),
        ipv6: args.ipv6,
        internal: args.internal,
        ipam: Some(ipam).filter(|ipam| *ipam != Ipam::default()),
        attachable: args.attachable,
        ingress: args.ingress,
        config_from: args.config_from.clone().unwrap_or_default(),
    }
}

fn list(context: &mut CommandContext, args: &ListArgs) -> Ended {
    let mut drivers = Vec::new();
    let mut common = Vec::new();
    for term in &args.filter {
        match term {
            NetworkFilter::Driver(name) => drivers.push(name.as_str()),
            NetworkFilter::Common(term) => common.push(term.clone()),
        }
    }
    let listed = context.client.networks(&parse::filters(&common)?, context.stale, context.timeout);
    let mut networks = listed.map_err(cannot("list", "networks"))?;
    networks.retain(|network| drivers.is_empty() || drivers.contains(&driver(network)));
    networks.order_by(|a, b| a.name().cmp(b.name()));
    let encrypts_all = encrypts_all(context)?;
    let is_encrypted = |network: &Network| !network.is_host() && (encrypts_all || network.spec.is_encrypted());
    if let Some(format) = args.format.get(args.quiet) {
        return format.print(
            &context.ui,
            &rows::NETWORK,
            networks.iter().map(|it| rows::network(it, is_encrypted(it), args.no_trunc)),
        );
    }
    if context.ui.is_brief(args.quiet) {
        return ids(context, networks.iter().map(|network| network.id));
    }
    let documents: Vec<Value> = networks.iter().map(|it| row(it, is_encrypted(it))).collect();
    let mut rows = documents.clone();
    if !args.no_trunc {
        for (row, network) in rows.iter_mut().zip(&networks) {
            row["id"] = network.id.to_string()[..SHORT_ID].into();
        }
    }
    context.ui.report(&documents.into(), Text::table(&COLUMNS, &rows))?;
    DONE
}

/// Whether `--encrypt-traffic` is in effect.
fn encrypts_all(context: &mut CommandContext) -> Result<bool, Failure> {
    let listed = context.client.list(Kind::Cluster, &Filter::default(), context.stale, context.timeout);
    let is_on = |it: &Object| matches!(it, Object::Cluster(it) if TunnelSettings::of(it).encryption == Encryption::On);
    Ok(listed.map_err(cannot("list", "networks"))?.iter().any(is_on))
}

fn row(network: &Network, is_encrypted: bool) -> Value {
    let config = network.ipam.as_ref().and_then(|ipam| ipam.configs.first());
    json!({
        "id": network.id.to_string(),
        "name": network.name(),
        "driver": driver(network),
        "subnet": config.map(|config| &config.subnet),
        "attachable": network.spec.attachable,
        "internal": network.spec.internal,
        "encrypted": is_encrypted,
        "ingress": network.spec.ingress,
        "labels": network.spec.annotations.labels,
    })
}

fn driver(network: &Network) -> &str {
    if network.is_host() { HOST_NETWORK } else { OVERLAY_DRIVER }
}

fn remove(context: &mut CommandContext, networks: &[String], force: bool, args: &WriteArgs) -> Ended {
    several::write_each(context, networks, args, "remove network", |context, network| {
        match context.write_workload(args, WorkloadWrite::RemoveNetwork { network: network.to_owned() }) {
            Err(Failure { code, .. }) if force && code == Code::NotFound.name() => Ok(None),
            other => other.map(Some),
        }
    })
}

const COLUMNS: [(&str, &str); 7] = [
    ("ID", "id"),
    ("NAME", "name"),
    ("DRIVER", "driver"),
    ("SUBNET", "subnet"),
    ("ATTACHABLE", "attachable"),
    ("INTERNAL", "internal"),
    ("ENCRYPTED", "encrypted"),
];
