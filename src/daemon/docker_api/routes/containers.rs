//! Lists and inspects the engine's containers, with their overlays and their health.

use std::collections::BTreeSet;

use serde_json::Value;

use super::super::engine::{Engine, EngineReply};
use super::super::exchange::{Call, Reply};
use super::super::filters::Filters;
use crate::docker_api::views::engine_view::{show_health, show_listed_health, show_networks};
use crate::docker_model::error::Result;
use skep_base::http::{Query, encode_path};

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let (Some(engine), Some(executor)) = (call.engine(), call.executor()) else { return Ok(Reply::PassThrough) };
    let reply = engine.send("GET", &format!("/containers/{}/json?{}", encode_path(call.id), call.query), None)?;
    let Some(mut container) = reply.json() else { return Ok(reply.into()) };
    let before = container.clone();
    show_networks(&mut container, &executor.networks(), &executor.attachments());
    if let Some(health) = container["Id"].as_str().and_then(|id| executor.health(id)) {
        show_health(&mut container, &health);
    }
    // The engine's own bytes keep the order of the fields.
    Ok(if container == before { reply.into() } else { Reply::json(200, &container) })
}

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let (Some(engine), Some(executor)) = (call.engine(), call.executor()) else { return Ok(Reply::PassThrough) };
    let own = executor.networks();
    let statuses = executor.health_statuses();
    let filters = Filters::parse_any(&call.query);
    if own.overlays.is_empty() && statuses.is_empty() {
        return Ok(Reply::PassThrough);
    }
    let Ok(mut filters) = filters else { return Ok(Reply::PassThrough) };
    let mut networks = filters.take("network");
    networks.extend(networks.clone().iter().flat_map(|it| own.bridges_of(it)).map(str::to_owned));
    filters.set("network", networks);
    // A limit applies after the filters, and includes stopped containers.
    let limit = call.query.get("limit").and_then(|text| text.parse::<usize>().ok());
    let limit = limit.filter(|limit| *limit > 0 && !filters.values("health").is_empty());
    let query = if limit.is_some() { call.query.clone().with("limit", 0).with("all", 1) } else { call.query.clone() };
    let reply = request(&engine, query.clone(), &filters)?;
    let Some(Value::Array(mut containers)) = reply.json() else { return Ok(reply.into()) };
    let id = |container: &Value| container["Id"].as_str().unwrap_or_default().to_owned();
    let wanted = filters.take("health");
    if !wanted.is_empty() {
        // The engine's verdict holds for the containers that skep does not check.
        let accepted: BTreeSet<String> = containers.iter().map(id).collect();
        let Value::Array(all) = request(&engine, query, &filters)?.into_json()? else { return Ok(reply.into()) };
        let is_wanted = |container: &Value| match statuses.get(&id(container)) {
            Some(status) => wanted.iter().any(|it| it == status.name()),
            None => accepted.contains(&id(container)),
        };
        containers = all.into_iter().filter(is_wanted).take(limit.unwrap_or(usize::MAX)).collect();
    }
    for container in &mut containers {
        // As in Docker, a list has no aliases.
        show_networks(container, &own, &[]);
        if let Some(status) = statuses.get(&id(container)) {
            show_listed_health(container, *status);
        }
    }
    Ok(Reply::json(200, &containers))
}

fn request(engine: &Engine, query: Query, filters: &Filters) -> Result<EngineReply> {
    engine.send("GET", &format!("/containers/json?{}", query.with("filters", filters.to_json())), None)
}
