//! Lists, inspects and signals containers.

use super::super::super::exchange::{Call, Reply};
use super::super::super::filters::Filters;
use super::{container, internal, running_container, view};
use crate::docker_api::views::builtin_view;
use crate::docker_model::error::{ApiError, Result};
use skep_base::sys::time::wall_ms;
use skep_base::types::workload::image;
use skep_base::types::workload::process::signal_number;
use skep_worker::container::Container;
use skep_worker::tasks::reach;

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let keys = ["id", "name", "label", "status", "health", "ancestor", "network", "volume", "exited", "is-task"];
    let filters = call.filters(&keys)?;
    let view = view(call)?;
    let limit = call.query.get("limit").and_then(|text| text.parse().ok()).filter(|limit| *limit > 0);
    let shows_ended = call.flag("all") || limit.is_some() || !filters.values("status").is_empty();
    let listed = view.containers().into_iter().filter(|it| (shows_ended || it.is_running()) && matches(&filters, it));
    let listed = listed.take(limit.unwrap_or(usize::MAX)).map(|it| builtin_view::listed(&it, wall_ms()));
    Ok(Reply::json(200, &listed.collect::<Vec<_>>()))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let (_, container) = container(call)?;
    Ok(Reply::json(200, &builtin_view::inspected(&container)))
}

pub fn processes(call: &mut Call<'_>) -> Result<Reply> {
    if call.query.get("ps_args").is_some_and(|args| !matches!(args, "" | "-ef")) {
        return Err(ApiError::invalid("the options of ps work only on a node with an engine"));
    }
    let (view, container) = running_container(call)?;
    Ok(Reply::json(200, &reach::processes(&view.helpers(), container.plan.task).map_err(internal)?))
}

pub fn kill(call: &mut Call<'_>) -> Result<Reply> {
    let name = call.query.get("signal").filter(|name| !name.is_empty()).unwrap_or("SIGKILL");
    let signal = signal_number(name).map_err(|_| ApiError::invalid(format!("invalid signal: {name:.40}")))?;
    let (view, container) = running_container(call)?;
    view.signal(&container.plan, signal).map_err(internal)?;
    // Scripts count on the container's end once `docker kill` has returned.
    if signal == libc::SIGKILL {
        view.wait_for_end(container.plan.task);
    }
    Ok(Reply::empty(204))
}

fn matches(filters: &Filters, container: &Container) -> bool {
    let plan = &container.plan;
    let own = &container.plan.description;
    let exit_code =
        if container.is_running() { None } else { container.status.process.as_ref().map(|process| process.exit_code) };
    let tagged = image::split(&own.image).0;
    let is_image = |name: &str| [&own.image, tagged, tagged.trim_end_matches(":latest")].contains(&name);
    let networks = builtin_view::networks(plan);
    let has_id =
        |network: &serde_json::Value, id: &str| network["NetworkID"].as_str().is_some_and(|it| it.starts_with(id));
    filters.allows("id", |prefix| plan.container_id.starts_with(prefix))
        && (filters.allows_name(&plan.name) || filters.allows_name(&format!("/{}", plan.name)))
        && filters.allows_labels("label", &own.labels)
        && filters.allows_exactly("status", builtin_view::state(container))
        && filters.allows_exactly("health", container.health().unwrap_or("none"))
        && filters.allows("ancestor", |name| is_image(name) || plan.image_id.hex().starts_with(name))
        && filters.allows("network", |name| networks.iter().any(|(own, it)| own == name || has_id(it, name)))
        && filters.allows("volume", |name| own.mounts.iter().any(|it| it.source == name || it.target == name))
        && filters.allows("exited", |code| exit_code.is_some() && exit_code == code.parse().ok())
        && filters.allows("is-task", |value| value == "true")
}
