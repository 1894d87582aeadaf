//! The endpoints of a node whose containers are built in. On any other node they are the engine's.
//!
//! They show the containers of tasks, and reach into them. Nothing here creates a container or an image.

mod containers;
mod images;
mod volumes;

pub use images::resolve as resolve_image;

use super::super::exchange::Call;
use super::{Route, exec, logs, stats};
use crate::docker_model::error::{ApiError, Result};
use skep_base::types::access::Permission::{Administer, Exec, Operate, Read};
use skep_worker::container::{Container, ContainerView};

/// As [`super::find`]. An image's name has slashes.
pub fn find<'a>(method: &str, path: &'a str) -> Option<(Route, &'a str)> {
    let (resource, rest) = path.strip_prefix('/')?.trim_end_matches('/').split_once('/').unwrap_or((&path[1..], ""));
    let (id, action) = rest.rsplit_once('/').unwrap_or(("", rest));
    let route: Route = match (method, resource.trim_end_matches('/'), id, action) {
        ("GET", "containers", "", "json") => (Read, containers::list),
        ("GET", "containers", _, "json") => (Read, containers::inspect),
        ("GET", "containers", _, "logs") => (Read, logs::of_container),
        ("GET", "containers", _, "stats") => (Read, stats::of_builtin_container),
        ("GET", "containers", _, "top") => (Read, containers::processes),
        ("POST", "containers", _, "kill") => (Operate, containers::kill),
        ("POST", "containers", _, "exec") => (Exec, exec::create_builtin),
        (_, "exec", _, _) => (Exec, |call| Err(ApiError::new(404, format!("No such exec instance: {:.200}", call.id)))),
        ("GET", "images", "", "json") => (Read, images::list),
        ("GET", "images", _, "json") => (Read, images::inspect),
        ("GET", "volumes", "", "") => (Read, volumes::list),
        ("GET", "volumes", "", name) => return Some(((Read, volumes::inspect), name)),
        ("DELETE", "volumes", "", name) => return Some(((Administer, volumes::remove), name)),
        ("POST", "containers", "", "create") => (Operate, |_| Err(needs_engine("POST", "/containers/create"))),
        _ => return None,
    };
    Some((route, id))
}

/// The answer to a request that only an engine serves.
pub fn needs_engine(method: &str, path: &str) -> ApiError {
    let hint = match path.split('/').nth(1).unwrap_or_default() {
        "build" | "commit" | "grpc" | "session" => {
            "build the image on a machine with Docker, and push it to a registry"
        }
        "images" => "a node pulls the images of its tasks, and deletes unused ones by itself",
        "auth" => "log in with `skopeo login --authfile ~/.docker/config.json`, or copy that file from another machine",
        "volumes" => "a task creates the volumes that it mounts, and `docker volume rm` deletes one",
        _ => "use `docker service create` to run a container, and `docker kill` or `docker service update` to end one",
    };
    let why = "needs a container engine, and this node runs its containers itself";
    ApiError::new(501, format!("{method} {path:.200} {why}\nhint: {hint}"))
}

fn view(call: &Call<'_>) -> Result<ContainerView> {
    call.builtin().ok_or_else(|| ApiError::new(503, "the node has not started yet: `skep status` shows why"))
}

/// The container that the path names: by its name, or by a prefix of its id that no other id has.
pub fn container(call: &Call<'_>) -> Result<(ContainerView, Container)> {
    let view = view(call)?;
    let name = call.id.trim_start_matches('/');
    let mut found = view.containers();
    found.retain(|it| it.plan.name == name || !name.is_empty() && it.plan.container_id.starts_with(name));
    match (found.pop(), found.is_empty()) {
        (Some(container), true) => Ok((view, container)),
        (Some(_), false) => Err(ApiError::invalid(format!("multiple IDs found with provided prefix: {name}"))),
        (None, _) => Err(ApiError::new(404, format!("No such container: {name:.200}"))),
    }
}

pub fn running_container(call: &Call<'_>) -> Result<(ContainerView, Container)> {
    let (view, container) = container(call)?;
    if !container.is_running() {
        return Err(ApiError::new(409, format!("container {} is not running", container.plan.container_id)));
    }
    Ok((view, container))
}

fn internal(error: impl ToString) -> ApiError {
    ApiError::new(500, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_its_object_and_the_swarm_keeps_its_own_routes() {
        let id = |line: &'static str| line.split_once(' ').and_then(|(method, path)| Some(find(method, path)?.1));
        assert_eq!(id("GET /images/r:5000/team/app:1/json"), Some("r:5000/team/app:1"));
        assert_eq!(id("DELETE /volumes/db"), Some("db"));
        assert_eq!(["GET /volumes", "GET /volumes/", "GET /containers/json"].map(id), [Some(""); 3]);
        assert_eq!(["GET /", "GET /services", "GET /distribution/host/json", "POST /build"].map(id), [None; 4]);
    }
}
