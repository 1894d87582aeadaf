//! `/networks`: the swarm's networks, merged with those of the node's engine.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::super::filters::Filters;
use super::standalone;
use crate::docker_api::views::{builtin_view, engine_view};
use crate::docker_model::error::{ApiError, Result};
use crate::docker_model::network::{Network, NetworkCreate, SWARM_SCOPE, driver_name};
use skep_base::http::{Query, encode_path};
use skep_base::types::api::Filter;
use skep_base::types::object as stored;
use skep_base::types::workload::network::{OVERLAY_DRIVER, Overlay};
use skep_base::types::{Kind, Object, ObjectId};

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&["id", "name", "label", "driver", "scope", "type", "dangling"])?;
    let mut networks = Vec::new();
    if filters.allows_exactly("scope", SWARM_SCOPE) && call.manager().is_ok() {
        let used = if filters.values("dangling").is_empty() { BTreeSet::new() } else { used_networks(call)? };
        let all = call.manager()?.networks(&Filter::default(), false, TIMEOUT)?;
        networks.extend(all.into_iter().filter(|it| matches(&filters, it, &used)).map(|it| json!(Network::from(it))));
    } else if filters.allows_exactly("scope", SWARM_SCOPE) {
        let joined = joined_overlays(call).into_iter().filter(|overlay| matches_joined(&filters, overlay));
        networks.extend(joined.map(|overlay| engine_view::network(&overlay, &bridge(call, &overlay))));
    }
    if filters.allows("scope", |scope| scope != SWARM_SCOPE) {
        let mut local = engine_networks(call);
        // `host` is one network, which both have.
        local.retain(|own| own["Driver"] != "host" || networks.iter().all(|it| it["Driver"] != "host"));
        if let Some(own) = call.executor().map(|executor| executor.networks()) {
            local.retain(|network| !own.is_bridge(network["Name"].as_str().unwrap_or_default()));
        }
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
    let joined = match &found {
        Ok(network) => joined_overlays(call).into_iter().find(|overlay| overlay.id == network.id),
        Err(error) if error.status < 500 => None,
        Err(_) => find_joined(call),
    };
    let bridge = joined.as_ref().map(|overlay| bridge(call, overlay)).unwrap_or_default();
    let mut network = match (found, &joined) {
        (Ok(network), _) => json!(Network::from(network)),
        (Err(_), Some(overlay)) => engine_view::network(overlay, &bridge),
        // `docker inspect` tries networks for every name, also on a worker.
        (Err(_), None) if call.manager().is_err() => return Err(not_found(call)),
        (Err(error), None) => return Err(error),
    };
    let node = call.executor().map(|it| it.node()).or_else(|| Some(call.builtin()?.node()));
    if let Some((overlay, node)) = joined.zip(node) {
        engine_view::show_members(&mut network, &overlay, &bridge, node, call.flag("verbose"));
    }
    Ok(Reply::json(200, &network))
}

pub fn create(call: &mut Call<'_>) -> Result<Reply> {
    let request: NetworkCreate = call.json()?;
    if !request.is_for_swarm() {
        let message = "this node has no container engine for a local network\nhint: add `--driver overlay`";
        return call.engine().map(|_| Reply::PassThrough).ok_or_else(|| ApiError::new(501, message));
    }
    let spec = request.into_stored()?;
    let warning = skep_manager::settings::warnings::of_network(&spec).join("; ");
    let written = call.manager()?.create_network(spec, TIMEOUT)?;
    Ok(Reply::json(201, &json!({ "Id": written.id, "Warning": warning })))
}

pub fn remove(call: &mut Call<'_>) -> Result<Reply> {
    let Owner::Swarm(found) = owner(call) else { return Ok(Reply::PassThrough) };
    let id = found?.id.to_string();
    standalone::await_reports(call);
    call.manager()?.remove_network(&id, TIMEOUT)?;
    Ok(Reply::empty(204))
}

/// Whether the network that the path names is one of the engine's.
pub fn is_engines(call: &mut Call<'_>) -> bool {
    matches!(owner(call), Owner::Engine)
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

/// The overlays on which this node has containers. A worker knows no others.
fn joined_overlays(call: &Call<'_>) -> Vec<Overlay> {
    let overlays = call.executor().map(|executor| executor.overlays());
    let overlays = overlays.or_else(|| Some(call.builtin()?.overlays())).unwrap_or_default();
    overlays.into_iter().filter(|overlay| !overlay.name.is_empty()).collect()
}

/// By its name or id, or by a prefix that no other id has.
fn find_joined(call: &Call<'_>) -> Option<Overlay> {
    let mut overlays = joined_overlays(call);
    if let Some(named) = overlays.iter().position(|overlay| overlay.name.eq_ignore_ascii_case(call.id)) {
        return Some(overlays.swap_remove(named));
    }
    overlays.retain(|overlay| overlay.id.to_string().starts_with(call.id));
    if overlays.len() == 1 { overlays.pop() } else { None }
}

/// The engine's network for an overlay; `null` if it has none or does not answer.
fn bridge(call: &Call<'_>, overlay: &Overlay) -> Value {
    if let Some(view) = call.builtin() {
        return json!({ "Containers": builtin_view::members(&view.containers(), &overlay.name) });
    }
    let own = call.executor().map(|executor| executor.networks()).unwrap_or_default();
    let id = overlay.id.to_string();
    let inspect = |name: &str| call.engine()?.get(&format!("/networks/{name}")).ok();
    own.bridges_of(&id).next().and_then(inspect).unwrap_or_default()
}

/// An engine that fails must not hide the swarm's networks.
fn engine_networks(call: &Call<'_>) -> Vec<Value> {
    let query = Query::default().with("filters", call.query.get("filters").unwrap_or("{}"));
    match call.engine().map(|engine| engine.get(&format!("/networks?{query}"))) {
        Some(Ok(Value::Array(networks))) => networks,
        Some(Err(error)) => {
            warn!("the engine's networks are not listed: {}", error.message);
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
        && filters.allows_name(&annotations.name)
        && filters.allows_labels("label", &annotations.labels)
        && filters.allows_exactly("driver", driver_name(network))
        && filters.allows_exactly("type", if network.is_host() { "builtin" } else { "custom" })
        && filters.allows("dangling", |value| is_dangling != matches!(value, "0" | "false"))
}

/// A node is not told the labels of an overlay.
fn matches_joined(filters: &Filters, overlay: &Overlay) -> bool {
    filters.allows("id", |prefix| overlay.id.to_string().starts_with(prefix))
        && filters.allows_name(&overlay.name)
        && filters.values("label").is_empty()
        && filters.allows_exactly("driver", OVERLAY_DRIVER)
        && filters.allows_exactly("type", "custom")
        && filters.allows("dangling", |value| matches!(value, "0" | "false"))
}
