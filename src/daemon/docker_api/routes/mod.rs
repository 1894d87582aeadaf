//! The endpoints that skep serves itself.

mod bridge;
pub mod builtin;
mod containers;
mod data;
mod events;
pub mod exec;
mod logs;
mod networks;
mod nodes;
mod prune;
pub mod remote;
mod sequence;
mod services;
mod standalone;
mod stats;
mod swarm;
mod system;
mod tasks;
mod volumes_from;

use std::net::IpAddr;

use serde_json::json;

use super::exchange::{Call, Reply, TIMEOUT};
use crate::docker_model::Labels;
use crate::docker_model::error::Result;
use crate::docker_model::swarm::{JoinTokens, Swarm};
use skep_base::image::platform::Platform;
use skep_base::sys::lookup;
use skep_base::types::Kind;
use skep_base::types::access::Permission::{self, Administer, Deploy, Operate, Read, ReadKeys, View};
use skep_deploy::command::args::Freshness;
use skep_transport::client::Written;

/// What a request needs, and its handler. The calls that the handler makes are authorized too.
pub type Route = (Permission, fn(&mut Call<'_>) -> Result<Reply>);

/// The route of a request and the object that it names. `path` is decoded and has no version. `None`: it is the engine's.
pub fn find<'a>(method: &str, path: &'a str) -> Option<(Route, &'a str)> {
    let parts: Vec<&str> = path.strip_prefix('/')?.trim_end_matches('/').split('/').collect();
    let route: Route = match (method, parts.as_slice()) {
        ("GET" | "HEAD", ["_ping"]) => (View, system::ping),
        ("GET", ["version"]) => (View, system::version),
        ("GET", ["info"]) => (View, system::info),
        ("GET", ["events"]) => (View, events::stream),
        ("GET", ["distribution", "host" | "host:latest", "json"]) => (Read, system::host_image),

        ("GET", ["distribution", .., "json"]) => return Some(((Read, distribution), path.get(14..path.len() - 5)?)),
        ("GET", ["swarm"]) => (ReadKeys, swarm::inspect),
        ("GET", ["swarm", "unlockkey"]) => (ReadKeys, swarm::unlock_key),
        ("POST", ["swarm", "update"]) => (Administer, swarm::update),
        ("POST", ["swarm", "unlock"]) => (Operate, swarm::unlock),
        ("POST", ["swarm", "init" | "join"]) => (Operate, swarm::enter),
        ("POST", ["swarm", "leave"]) => (Operate, swarm::leave),

        ("GET", ["nodes"]) => (View, nodes::list),
        ("GET", ["nodes", _]) => (View, nodes::inspect),
        ("POST", ["nodes", _, "update"]) => (Administer, nodes::update),
        ("DELETE", ["nodes", _]) => (Administer, nodes::remove),

        ("GET", ["services"]) => (View, services::list),
        ("GET", ["services", _]) => (View, services::inspect),
        ("GET", ["services", _, "logs"]) => (Read, logs::of_service),
        ("POST", ["services", "create"]) => (Deploy, services::create),
        ("POST", ["services", _, "update"]) => (Deploy, services::update),
        ("DELETE", ["services", _]) => (Deploy, services::remove),

        ("GET", ["tasks"]) => (View, tasks::list),
        ("GET", ["tasks", _]) => (View, tasks::inspect),
        ("GET", ["tasks", _, "logs"]) => (Read, logs::of_task),

        ("GET", ["secrets"]) => (Read, |call| data::list(call, Kind::Secret)),
        ("GET", ["secrets", _]) => (Read, |call| data::inspect(call, Kind::Secret)),
        ("POST", ["secrets", "create"]) => (Deploy, data::create_secret),
        ("POST", ["secrets", _, "update"]) => (Deploy, |call| data::update(call, Kind::Secret)),
        ("DELETE", ["secrets", _]) => (Deploy, |call| data::remove(call, Kind::Secret)),

        ("GET", ["configs"]) => (Read, |call| data::list(call, Kind::Config)),
        ("GET", ["configs", _]) => (Read, |call| data::inspect(call, Kind::Config)),
        ("POST", ["configs", "create"]) => (Deploy, data::create_config),
        ("POST", ["configs", _, "update"]) => (Deploy, |call| data::update(call, Kind::Config)),
        ("DELETE", ["configs", _]) => (Deploy, |call| data::remove(call, Kind::Config)),

        ("GET", ["networks"]) => (View, networks::list),
        ("GET", ["networks", _]) => {
            (View, |call| if bridge::is_asked_for(call) { bridge::inspect(call) } else { networks::inspect(call) })
        }
        ("POST", ["networks", "create"]) => (Deploy, networks::create),
        ("POST", ["networks", "prune"]) => (Operate, prune::networks),
        ("POST", ["networks", _, "connect"]) => (Operate, standalone::connect),
        ("POST", ["networks", _, "disconnect"]) => (Operate, standalone::disconnect),
        ("DELETE", ["networks", _]) => (Deploy, networks::remove),

        ("GET", ["containers", "json"]) => (Read, containers::list),
        ("GET", ["containers", _, "json"]) => (Read, containers::inspect),
        ("POST", ["containers", "create"]) => (Operate, standalone::create),
        ("POST", ["containers", _, "start"]) => (Operate, |call| standalone::start(call, false)),
        ("POST", ["containers", _, "restart"]) => (Operate, |call| standalone::start(call, true)),

        // The engine's own swarm mode must stay out of reach.
        (_, ["swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs", ..]) => (Read, system::not_found),
        _ => return None,
    };
    Some((route, parts.get(1).copied().unwrap_or_default()))
}

/// As [`find`], for a caller who may not write. A join token would allow any write.
pub fn find_without_keys<'a>(method: &str, path: &'a str) -> Option<(Route, &'a str)> {
    if method == "GET" && path.trim_end_matches('/') == "/swarm" {
        return Some(((Read, swarm_without_tokens), ""));
    }
    find(method, path)
}

fn swarm_without_tokens(call: &mut Call<'_>) -> Result<Reply> {
    let mut swarm = Swarm::from(swarm::cluster(call, Freshness::Current)?);
    swarm.join_tokens = Some(JoinTokens { worker: String::new(), manager: String::new() });
    Ok(Reply::json(200, &swarm))
}

/// The look-up with which clients pin a tag. A pushed name is found before any registry is asked.
fn distribution(call: &mut Call<'_>) -> Result<Reply> {
    let name = call.id.to_owned();
    let pushed = match call.manager() {
        Ok(client) => client.find_images(vec![name], TIMEOUT)?.pop().flatten(),
        Err(_) => None,
    };
    match pushed {
        Some(image) => {
            let descriptor =
                json!({ "mediaType": image.media_type, "digest": image.digest, "size": image.manifest_bytes });
            let platforms: Vec<_> = image.platforms.iter().map(|platform| Platform::parse(platform)).collect();
            Ok(Reply::json(200, &json!({ "Descriptor": descriptor, "Platforms": platforms })))
        }
        None if call.options.builtin.is_some() => builtin::resolve_image(call),
        None => Ok(Reply::PassThrough),
    }
}

fn created(written: Written) -> Reply {
    Reply::json(201, &json!({ "ID": written.id }))
}

/// The reply to an update of a node or of the swarm. Docker's has no body, so most clients show no warning.
fn updated(what: &str, warnings: &[String]) -> Reply {
    for warning in warnings {
        warn!("an update of {what} through the Docker API: {warning}");
    }
    if warnings.is_empty() { Reply::empty(200) } else { Reply::json(200, &json!({ "Warnings": warnings })) }
}

/// The keys to remove so that the labels `current` can become `wanted`.
fn dropped_labels(current: &Labels, wanted: &Labels) -> Vec<String> {
    current.keys().filter(|key| !wanted.contains_key(*key)).cloned().collect()
}

/// A node's IP address or host name as a CIDR address, which clients parse strictly. IPv4 is preferred.
fn host_cidr(host: &str) -> Option<String> {
    let address = lookup::host(host).ok()?.into_iter().min_by_key(IpAddr::is_ipv6)?;
    Some(ipnet::IpNet::from(address).to_string())
}
