//! Leads the routes of a plan to the tasks that the managers list, while the daemon is down. No I/O.

use std::net::{IpAddr, SocketAddr};

use super::protocol::{Plan, Server};
use crate::base::types::workload::https::route::HttpRoute;
use crate::base::types::workload::{Backend, tunnel};
use crate::worker::network::routing::Routing;

/// Changes the servers and the outlook of each site, and returns whether anything has changed.
pub fn update(plan: &mut Plan, routing: &Routing) -> bool {
    let Some(services) = routing.routes() else { return false };
    let Some(addresses) = &routing.route_addresses else { return false };
    let is_encrypted = plan.namespace.is_some();
    let server = |backend: &Backend| {
        let ip =
            if is_encrypted { IpAddr::from(tunnel::address(backend.node)) } else { *addresses.get(&backend.node)? };
        Some(Server { task: backend.task, address: SocketAddr::new(ip, backend.port) })
    };
    let before = plan.sites.clone();
    for site in &mut plan.sites {
        let mut listed = Vec::new();
        // A service that was removed and deployed again has only its name in common with the former one.
        if let Some(service) = services.values().find(|service| service.service_name == site.service_name)
            && let Some(route) = service.routes.iter().find(|route| admits_the_same(route, &site.route))
        {
            let backends = route.port().and_then(|port| service.backends.get(&port));
            listed.extend(backends.into_iter().flatten().filter_map(&server));
            site.outlook = service.outlook;
        }
        if listed.is_empty() {
            site.servers.retain(|server| routing.is_unattended(server.task));
        } else {
            site.servers = listed;
        }
    }
    plan.sites != before
}

/// Whether two routes have the same address, and admit the same clients. New tasks may rely on a new guard, which only the
/// daemon can set up, so a route whose guard has changed must not lead to them.
fn admits_the_same(new: &HttpRoute, old: &HttpRoute) -> bool {
    if new.host != old.host || new.path != old.path {
        return false;
    }
    let new = new.unsealed();
    let old = old.unsealed();
    new.allowed == old.allowed && new.auth_secret == old.auth_secret && new.login == old.login
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::protocol::Site;
    use super::*;
    use crate::base::types::object::Sensitive;
    use crate::base::types::workload::https::route::ServiceRoutes;
    use crate::base::types::workload::wire::Assignment;
    use crate::base::types::{NodeId, ObjectId, Revision};

    fn route() -> HttpRoute {
        HttpRoute { host: "shop.test".to_owned(), ..HttpRoute::default() }
    }

    /// The site has the tasks 1 and 2, of which the first is unattended. Returns its tasks after the managers have listed these.
    fn check(listed_route: HttpRoute, listed_tasks: &[u128]) -> Vec<u128> {
        let address: SocketAddr = "192.0.2.1:20000".parse().unwrap();
        let backend =
            |task: &u128| Backend { task: ObjectId(*task), node: NodeId(2), host: String::new(), port: 20_000 };
        let backends = [(80, listed_tasks.iter().map(backend).collect())].into();
        let listed = ServiceRoutes { routes: vec![listed_route], backends, ..ServiceRoutes::default() };
        let json = Some(Sensitive(serde_json::to_vec(&listed).unwrap()));
        let mut routing = Routing::new(NodeId(1));
        routing.route_addresses = Some([(NodeId(2), address.ip())].into());
        routing.apply(Assignment::UnattendedTasks([ObjectId(1)].into()));
        routing.apply(Assignment::HttpRoutes { service: ObjectId(7), json });

        let servers = [1, 2].map(|task| Server { task: ObjectId(task), address }).into();
        let mut plan = Plan { sites: vec![Site { route: route(), servers, ..Site::default() }], ..Plan::default() };
        assert!(!update(&mut plan, &routing), "the routes are not complete yet");
        routing.apply(Assignment::HttpRoutesAsOf(Revision(5)));
        assert!(update(&mut plan, &routing));
        assert_eq!(plan.sites[0].route, route());
        plan.sites[0].servers.iter().map(|server| server.task.0).collect()
    }

    #[test]
    fn a_route_takes_the_listed_tasks_and_keeps_unattended_ones_only_if_none_is_listed() {
        assert_eq!(check(route(), &[3]), [3]);
        assert_eq!(check(HttpRoute { compresses: true, ..route() }, &[3]), [3]);
        assert_eq!(check(route(), &[]), [1]);
    }

    #[test]
    fn a_route_does_not_lead_to_tasks_that_expect_another_guard() {
        assert_eq!(check(HttpRoute { auth_secret: Some("staff".to_owned()), ..route() }, &[3]), [1]);
    }
}
