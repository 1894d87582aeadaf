//! Keeps a deploy from leaving a protected route open to everybody for a while.
//!
//! Moving a route from one service to another takes two writes. Between the writes, the route's requests go to a less
//! specific route, which might be unprotected. If the deploy fails at that point, the route stays unprotected.

use super::write_order::PlannedService;
use skep_base::types::Status;
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::https::route::protection::fallback;
use skep_base::types::workload::https::route::{self, HttpRoute};

/// Refuses to move a protected route to another service if an unprotected route would get its requests meanwhile.
///
/// `declared` has the services that are to be written. `deployed` has all services of the swarm, including those that
/// the deploy prunes.
pub fn check_moves(declared: &[PlannedService<'_>], deployed: &[Service]) -> Result<(), Status> {
    let declared_routes = all_routes(declared.iter().map(|service| service.spec));
    if !declared_routes.iter().any(HttpRoute::is_protected) {
        return Ok(());
    }
    let mut routes_by_holder = Vec::new();
    for service in deployed {
        let annotations = &service.spec.annotations;
        routes_by_holder.push((annotations.name.as_str(), route::of(&annotations.labels)));
    }
    let deployed_routes: Vec<HttpRoute> = routes_by_holder.iter().flat_map(|(_, routes)| routes).cloned().collect();

    for service in declared {
        let annotations = &service.spec.annotations;
        for protected in route::of(&annotations.labels).iter().filter(|route| route.is_protected()) {
            // A route moves only if another service has it now.
            let Some(former_holder) = other_holder(&routes_by_holder, protected, &annotations.name) else { continue };

            // During the move, the other services may or may not have been updated yet. So both the deployed routes and
            // the declared routes are checked.
            if let Some(open) = unprotected_fallback(protected, &deployed_routes) {
                return Err(refusal(service, protected, former_holder, open));
            }
            if let Some(open) = unprotected_fallback(protected, &declared_routes) {
                return Err(refusal(service, protected, former_holder, open));
            }
        }
    }
    Ok(())
}

/// Returns the routes of all the `specs`.
fn all_routes<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> Vec<HttpRoute> {
    specs.flat_map(|spec| route::of(&spec.annotations.labels)).collect()
}

/// Returns the name of the service that now has a route with the same host and path as `wanted`. The service
/// `new_holder` is skipped. `routes_by_holder` lists each deployed service's name with that service's routes.
fn other_holder<'a>(
    routes_by_holder: &[(&'a str, Vec<HttpRoute>)],
    wanted: &HttpRoute,
    new_holder: &str,
) -> Option<&'a str> {
    for (holder, held_routes) in routes_by_holder {
        let holds_address = held_routes.iter().any(|held| held.host == wanted.host && held.path == wanted.path);
        if holds_address && *holder != new_holder {
            return Some(*holder);
        }
    }
    None
}

/// Returns the [`fallback`] for the `missing` route, but only if that fallback is unprotected.
fn unprotected_fallback<'a>(missing: &HttpRoute, all: &'a [HttpRoute]) -> Option<&'a HttpRoute> {
    fallback(missing, all).filter(|substitute| !substitute.is_protected())
}

/// Returns the error that refuses to move the `protected` route from `former_holder` to `service`. `open` is the
/// unprotected route that would get the requests during the move.
fn refusal(service: &PlannedService<'_>, protected: &HttpRoute, former_holder: &str, open: &HttpRoute) -> Status {
    let moved = protected.address();
    let open = open.address();
    let why =
        format!("while the protected route {moved} moves here from {former_holder}, {open} would serve it to all");
    let hint = format!(
        "deploy once with its auth= or allow= on {open} too, then move it, and then open {open} again with public=true"
    );
    service.error(why).with_hint(hint)
}
