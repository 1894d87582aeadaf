//! `/networks`: the swarm's networks, merged with those of the node's engine.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::super::error::{ApiError, Result, refuse_if};
use super::super::exchange::{Call, Reply, TIMEOUT};
use super::super::filters::Filters;
use super::super::json::non_default;
use super::super::model::network::{Connection, Network, NetworkCreate, SWARM_SCOPE, driver_name};
use crate::http::{Query, encode_path};
use crate::types::api::Filter;
use crate::types::object as stored;
use crate::types::{Kind, Object, ObjectId};

/// The node may have to build the overlay first.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&["id", "name", "label", "driver", "scope", "type", "dangling"])?;
    let mut networks = Vec::new();
    // A worker has the engine's networks only.
    if filters.allows_exactly("scope", SWARM_SCOPE) && call.manager().is_ok() {
        let used = if filters.values("dangling").is_empty() { BTreeSet::new() } else { used_networks(call)? };
        let all = call.manager()?.networks(&Filter::default(), false, TIMEOUT)?;
        networks.extend(all.into_iter().filter(|it| matches(&filters, it, &used)).map(|it| json!(Network::from(it))));
    }
    if filters.allows("scope", |scope| scope != SWARM_SCOPE) {
        let mut local = engine_networks(call);
        // `host` is one network, which both have.
        local.retain(|own| own["Driver"] != "host" || networks.iter().all(|it| it["Driver"] != "host"));
        networks.extend(local);
    }
    Ok(Reply::json(200, &networks))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let found = match call.query.get("scope").unwrap_or_default() {
        SWARM_SCOPE => find(call),
        "" => match owner(call) {
            Owner::Swarm(found) => found,
            Owner::Engine => return Ok(Reply::PassThrough),
        },
        _ if call.engine().is_some() => return Ok(Reply::PassThrough),
        _ => Err(not_found(call)),
    };
    match found {
        Ok(network) => Ok(Reply::json(200, &Network::from(network))),
        // `docker inspect` tries networks for every name, also on a worker.
        Err(_) if call.manager().is_err() => Err(not_found(call)),
        Err(error) => Err(error),
    }
}

pub fn create(call: &mut Call<'_>) -> Result<Reply> {
    let request: NetworkCreate = call.json()?;
    if !request.is_for_swarm() {
        let message = "this node has no container engine for a local network\nhint: add `--driver overlay`";
        return call.engine().map(|_| Reply::PassThrough).ok_or_else(|| ApiError::new(501, message));
    }
    let spec = request.into_stored()?;
    let warning = crate::settings::warnings::of_network(&spec).join("; ");
    let written = call.manager()?.create_network(spec, TIMEOUT)?;
    Ok(Reply::json(201, &json!({ "Id": written.id, "Warning": warning })))
}

pub fn remove(call: &mut Call<'_>) -> Result<Reply> {
    let Owner::Swarm(found) = owner(call) else { return Ok(Reply::PassThrough) };
    let id = found?.id.to_string();
    call.manager()?.remove_network(&id, TIMEOUT)?;
    Ok(Reply::empty(204))
}

pub fn connect(call: &mut Call<'_>) -> Result<Reply> {
    if matches!(owner(call), Owner::Engine) {
        return Ok(Reply::PassThrough);
    }
    let Connection { container, endpoint } = call.json()?;
    for (field, is_set) in [
        ("IPAMConfig.IPv6Address", !endpoint.ipam.ipv6.is_empty()),
        ("IPAMConfig.LinkLocalIPs", !endpoint.ipam.link_local.is_empty()),
        ("Links", !endpoint.links.is_empty()),
        ("MacAddress", !endpoint.mac_address.is_empty()),
        ("DriverOpts", !endpoint.driver_options.is_empty()),
        ("GwPriority", endpoint.gateway_priority != 0),
    ] {
        refuse_if(is_set, field, "a container gets an IPv4 address and aliases on an overlay network")?;
    }
    let address = non_default(endpoint.ipam.ipv4).map(|text| text.parse()).transpose();
    let address = address.map_err(|_| ApiError::invalid("IPAMConfig.IPv4Address is not an IPv4 address"))?;
    let (network, (id, name)) = (call.id, find_container(call, &container)?);
    let names = std::iter::once(name).chain(endpoint.aliases).collect();
    call.client()?.attach_container(network, &id, names, address, ATTACH_TIMEOUT)?;
    Ok(Reply::empty(200))
}

pub fn disconnect(call: &mut Call<'_>) -> Result<Reply> {
    if matches!(owner(call), Owner::Engine) {
        return Ok(Reply::PassThrough);
    }
    let (network, (id, _)) = (call.id, find_container(call, &call.json::<Connection>()?.container)?);
    call.client()?.detach_container(network, &id, ATTACH_TIMEOUT)?;
    Ok(Reply::empty(200))
}

/// Who answers for the network that a path names.
#[expect(clippy::large_enum_variant, reason = "one value, on the stack")]
enum Owner {
    /// With an error if neither has the network, or if this node is no manager.
    Swarm(Result<stored::Network>),
    Engine,
}

/// A full name or id of the swarm's comes first, then whatever the engine has, then a prefix of an id of the swarm's.
fn owner(call: &mut Call<'_>) -> Owner {
    let found = find(call);
    let is_exact = found.as_ref().is_ok_and(|it| it.spec.annotations.name == call.id || it.id.to_string() == call.id);
    let is_local =
        || call.engine().is_some_and(|engine| engine.get(&format!("/networks/{}", encode_path(call.id))).is_ok());
    if !is_exact && is_local() { Owner::Engine } else { Owner::Swarm(found) }
}

fn find(call: &mut Call<'_>) -> Result<stored::Network> {
    let id = call.id;
    Ok(call.manager()?.network(id, false, TIMEOUT)?)
}

fn not_found(call: &Call<'_>) -> ApiError {
    ApiError::new(404, format!("network {:.200} not found", call.id))
}

/// The id and the name of one of the engine's containers.
fn find_container(call: &Call<'_>, reference: &str) -> Result<(String, String)> {
    let engine = call.engine().ok_or_else(|| ApiError::new(501, "this node has no container engine"))?;
    let container = engine.get(&format!("/containers/{}/json", encode_path(reference)))?;
    match (container["Id"].as_str(), container["Name"].as_str()) {
        (Some(id), Some(name)) => Ok((id.to_owned(), name.trim_start_matches('/').to_owned())),
        _ => Err(ApiError::new(404, format!("No such container: {reference:.200}"))),
    }
}

/// An engine that fails must not hide the swarm's networks.
fn engine_networks(call: &Call<'_>) -> Vec<Value> {
    let query = Query::default().with("filters", call.query.get("filters").unwrap_or("{}"));
    match call.engine().map(|engine| engine.get(&format!("/networks?{query}"))) {
        Some(Ok(Value::Array(networks))) => networks,
        Some(Err(error)) => {
            log::warn!("the engine's networks are not listed: {}", error.message);
            Vec::new()
        }
        _ => Vec::new(),
    }
}

fn used_networks(call: &mut Call<'_>) -> Result<BTreeSet<ObjectId>> {
    let targets = |object| match object {
        Object::Service(service) => service.spec.task.networks.iter().map(|network| network.target).collect(),
        _ => Vec::new(),
    };
    Ok(call
        .manager()?
        .list_as(Kind::Service, &Filter::default(), false, TIMEOUT, targets)?
        .into_iter()
        .flatten()
        .collect())
}

fn matches(filters: &Filters, network: &stored::Network, used: &BTreeSet<ObjectId>) -> bool {
    let annotations = &network.spec.annotations;
    let is_dangling = !network.is_host() && !network.spec.ingress && !used.contains(&network.id);
    filters.allows("id", |prefix| network.id.to_string().starts_with(prefix))
        && filters.allows("name", |pattern| matches_name(pattern, &annotations.name))
        && filters.allows_labels("label", &annotations.labels)
        && filters.allows_exactly("driver", driver_name(network))
        && filters.allows_exactly("type", if network.is_host() { "builtin" } else { "custom" })
        && filters.allows("dangling", |value| is_dangling != matches!(value, "0" | "false"))
}

/// Docker takes a regular expression. Scripts use only its anchors.
fn matches_name(pattern: &str, name: &str) -> bool {
    let text = pattern.trim_start_matches('^').trim_end_matches('$');
    match (pattern.starts_with('^'), pattern.ends_with('$')) {
        (true, true) => name == text,
        (true, false) => name.starts_with(text),
        (false, true) => name.ends_with(text),
        (false, false) => name.contains(text),
    }
}
