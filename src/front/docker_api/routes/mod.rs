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

use super::error::Result;
use super::exchange::{Call, Reply, TIMEOUT};
use super::model::Labels;
use crate::base::sys::lookup;
use crate::base::types::Kind;
use crate::transport::client::Written;
use crate::worker::image::Platform;

pub type Handler = fn(&mut Call<'_>) -> Result<Reply>;

/// The handler of a request and the object that it names. `path` is decoded and has no version. `None`: it is the engine's.
pub fn find<'a>(method: &str, path: &'a str) -> Option<(Handler, &'a str)> {
    let parts: Vec<&str> = path.strip_prefix('/')?.trim_end_matches('/').split('/').collect();
    let handler: Handler = match (method, parts.as_slice()) {
        ("GET" | "HEAD", ["_ping"]) => system::ping,
        ("GET", ["version"]) => system::version,
        ("GET", ["info"]) => system::info,
        ("GET", ["events"]) => events::stream,
        ("GET", ["distribution", "host" | "host:latest", "json"]) => system::host_image,

        ("GET", ["distribution", .., "json"]) => return Some((distribution, path.get(14..path.len() - 5)?)),
        ("GET", ["swarm"]) => swarm::inspect,
        ("GET", ["swarm", "unlockkey"]) => swarm::unlock_key,
        ("POST", ["swarm", "update"]) => swarm::update,
        ("POST", ["swarm", "unlock"]) => swarm::unlock,
        ("POST", ["swarm", "init" | "join"]) => swarm::enter,
        ("POST", ["swarm", "leave"]) => swarm::leave,

        ("GET", ["nodes"]) => nodes::list,
        ("GET", ["nodes", _]) => nodes::inspect,
        ("POST", ["nodes", _, "update"]) => nodes::update,
        ("DELETE", ["nodes", _]) => nodes::remove,

        ("GET", ["services"]) => services::list,
        ("GET", ["services", _]) => services::inspect,
        ("GET", ["services", _, "logs"]) => logs::of_service,
        ("POST", ["services", "create"]) => services::create,
        ("POST", ["services", _, "update"]) => services::update,
        ("DELETE", ["services", _]) => services::remove,

        ("GET", ["tasks"]) => tasks::list,
        ("GET", ["tasks", _]) => tasks::inspect,
        ("GET", ["tasks", _, "logs"]) => logs::of_task,

        ("GET", ["secrets"]) => |call| data::list(call, Kind::Secret),
        ("GET", ["secrets", _]) => |call| data::inspect(call, Kind::Secret),
        ("POST", ["secrets", "create"]) => data::create_secret,
        ("POST", ["secrets", _, "update"]) => |call| data::update(call, Kind::Secret),
        ("DELETE", ["secrets", _]) => |call| data::remove(call, Kind::Secret),

        ("GET", ["configs"]) => |call| data::list(call, Kind::Config),
        ("GET", ["configs", _]) => |call| data::inspect(call, Kind::Config),
        ("POST", ["configs", "create"]) => data::create_config,
        ("POST", ["configs", _, "update"]) => |call| data::update(call, Kind::Config),
        ("DELETE", ["configs", _]) => |call| data::remove(call, Kind::Config),

        ("GET", ["networks"]) => networks::list,
        ("GET", ["networks", _]) => {
            |call| if bridge::is_asked_for(call) { bridge::inspect(call) } else { networks::inspect(call) }
        }
        ("POST", ["networks", "create"]) => networks::create,
        ("POST", ["networks", "prune"]) => prune::networks,
        ("POST", ["networks", _, "connect"]) => standalone::connect,
        ("POST", ["networks", _, "disconnect"]) => standalone::disconnect,
        ("DELETE", ["networks", _]) => networks::remove,

        ("GET", ["containers", "json"]) => containers::list,
        ("GET", ["containers", _, "json"]) => containers::inspect,
        ("POST", ["containers", "create"]) => standalone::create,
        ("POST", ["containers", _, "start"]) => |call| standalone::start(call, false),
        ("POST", ["containers", _, "restart"]) => |call| standalone::start(call, true),

        // The engine's own swarm mode must stay out of reach.
        (_, ["swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs", ..]) => system::not_found,
        _ => return None,
    };
    Some((handler, parts.get(1).copied().unwrap_or_default()))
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
            let platforms = Vec::from_iter(image.platforms.iter().map(|platform| Platform::parse(platform)));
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
    warnings.iter().for_each(|warning| warn!("an update of {what} through the Docker API: {warning}"));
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
