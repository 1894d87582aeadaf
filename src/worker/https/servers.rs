//! Leads the routes of a plan to the tasks that the managers list, while the daemon is down. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::protocol::{Plan, Server};
use crate::network::routing::Routing;
use skep_base::types::ObjectId;
use skep_base::types::workload::https::route::{HttpRoute, Target};
use skep_base::types::workload::{Backend, tunnel};

/// Changes the servers and the outlook of each site, and returns whether anything has changed.
pub fn update(plan: &mut Plan, routing: &Routing) -> bool {
    let Some(services) = routing.routes() else { return false };
    let Some(addresses) = &routing.route_addresses else { return false };
    let is_encrypted = plan.namespace.is_some();
    if routing.demands_encryption() && !is_encrypted {
        return false;
    }
    let address = |backend: &Backend| {
        let ip =
            if is_encrypted { IpAddr::from(tunnel::address(backend.node)) } else { *addresses.get(&backend.node)? };
        Some(SocketAddr::new(ip, backend.port))
    };

    let before = plan.sites.clone();
    let served: BTreeMap<String, HttpRoute> =
        before.iter().map(|site| (site.route.address(), rules(&site.route))).collect();
    // A route may have moved to another service, so only its address identifies it.
    let mut unchanged = BTreeMap::new();
    let mut missing_guards = Vec::new();
    for service in services.values() {
        for route in &service.routes {
            let listed_rules = rules(route);
            if served.get(&route.address()) == Some(&listed_rules) {
                unchanged.insert(route.address(), (service, route));
            } else if is_guard(&listed_rules) {
                missing_guards.push(route);
            }
        }
    }
    let listed_tasks: BTreeSet<ObjectId> = routing.route_backends().map(|backend| backend.task).collect();

    for site in &mut plan.sites {
        // Without a daemon, nobody would report the visits of a round, or end it.
        site.visit_round = None;

        // A route that now admits only some clients must not stay open here, not even to the tasks that it has.
        let address_of_site = site.route.address();
        let has_new_restriction = missing_guards.iter().any(|guard| restricts_anew(&site.route, guard));
        if has_new_restriction && !unchanged.contains_key(&address_of_site) {
            site.servers.clear();
            continue;
        }

        let mut listed = Vec::new();
        // New tasks may rely on a new guard, which only the daemon can set up.
        let lacks_guard = missing_guards.iter().any(|guard| covers(&site.route, guard));
        if !lacks_guard && let Some((service, route)) = unchanged.get(&address_of_site) {
            let backends = route.port().and_then(|port| service.backends.get(&port));
            for backend in backends.into_iter().flatten() {
                // If the name of its node cannot be looked up just now, a known task keeps its address.
                let known = site.servers.iter().find(|server| server.task == backend.task);
                if let Some(address) = address(backend).or(known.map(|server| server.address)) {
                    listed.push(Server { task: backend.task, address });
                }
            }
            site.outlook = service.outlook;
        }
        if listed.is_empty() {
            site.servers.retain(|server| listed_tasks.contains(&server.task) || routing.is_unattended(server.task));
        } else {
            site.servers = listed;
        }
    }
    plan.sites != before
}

/// Returns the route without the settings on which no task depends. A setting that is added later counts unless it is named here.
fn rules(route: &HttpRoute) -> HttpRoute {
    let mut rules = HttpRoute {
        name: String::new(),
        headers: Vec::new(),
        timeout_ms: None,
        is_shared: false,
        compresses: false,
        sticky_cookie: None,
        error_page: None,
        ..route.unsealed()
    };
    if let Target::Port { port, .. } = &mut rules.target {
        *port = 0;
    }
    rules
}

/// Whether the route keeps some requests from the tasks, or changes what the tasks may believe of them.
fn is_guard(route: &HttpRoute) -> bool {
    route.is_protected() || route.is_behind_front || !route.request_headers.is_empty() || route.port().is_none()
}

/// Whether `listed` replaces the route `served`, and admits only some clients by other rules than that.
fn restricts_anew(served: &HttpRoute, listed: &HttpRoute) -> bool {
    let served = served.unsealed();
    let listed = listed.unsealed();
    let admits_the_same =
        served.auth_secret == listed.auth_secret && served.login == listed.login && served.allowed == listed.allowed;
    served.address() == listed.address() && listed.is_protected() && !admits_the_same
}

/// Whether `wide` would get requests of `narrow`, if there were no route `narrow`.
fn covers(wide: &HttpRoute, narrow: &HttpRoute) -> bool {
    let is_below_wildcard = wide.host.strip_prefix('*').is_some_and(|domain| narrow.host.ends_with(domain));
    if is_below_wildcard && wide.host != narrow.host {
        return true;
    }
    let rest = narrow.path.strip_prefix(&wide.path);
    wide.host == narrow.host && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::super::protocol::Site;
    use super::*;
    use skep_base::types::object::Sensitive;
    use skep_base::types::workload::https::route::{Scheme, ServiceRoutes};
    use skep_base::types::workload::wire::Assignment;
    use skep_base::types::{NodeId, Revision};

    fn route() -> HttpRoute {
        HttpRoute { host: "shop.test".to_owned(), ..HttpRoute::default() }
    }

    fn staff_only(path: &str) -> HttpRoute {
        HttpRoute { path: path.to_owned(), auth_secret: Some("staff".to_owned()), ..route() }
    }

    /// The site has the tasks 1 and 2, of which the first is unattended. Returns its tasks after the managers have listed these.
    /// Each task runs on the node of its own number, and the address of node 2 is unknown.
    fn check(routes: Vec<HttpRoute>, listed_tasks: &[u128]) -> Vec<u128> {
        let address: SocketAddr = "192.0.2.1:20000".parse().unwrap();
        let backend = |task: &u128| Backend::new(ObjectId(*task), NodeId(*task), String::new(), 20_000);
        let backends = [(80, listed_tasks.iter().map(backend).collect())].into();
        let listed = ServiceRoutes { routes, backends, service_name: "green".to_owned(), ..ServiceRoutes::default() };
        let json = Some(Sensitive(serde_json::to_vec(&listed).unwrap()));
        let mut routing = Routing::new(NodeId(1));
        routing.route_addresses = Some([(NodeId(3), address.ip())].into());
        routing.apply(Assignment::UnattendedTasks([ObjectId(1)].into()));
        routing.apply(Assignment::HttpRoutes { service: ObjectId(7), json });

        let servers = [1, 2].map(|task| Server { task: ObjectId(task), address }).into();
        let site = Site { route: route(), servers, service_name: "blue".to_owned(), ..Site::default() };
        let mut plan = Plan { sites: vec![site], ..Plan::default() };
        assert!(!update(&mut plan, &routing), "the routes are not complete yet");
        routing.apply(Assignment::HttpRoutesAsOf(Revision(5)));
        update(&mut plan, &routing);
        assert_eq!(plan.sites[0].route, route());
        plan.sites[0].servers.iter().map(|server| server.task.0).collect()
    }

    #[test]
    fn a_route_takes_the_listed_tasks_and_keeps_unattended_ones_only_if_none_is_listed() {
        assert_eq!(check(vec![route()], &[3]), [3]);
        assert_eq!(check(vec![HttpRoute { compresses: true, ..route() }], &[3]), [3]);
        assert_eq!(check(vec![route()], &[]), [1]);
    }

    #[test]
    fn a_task_keeps_its_address_if_the_name_of_its_node_cannot_be_looked_up() {
        assert_eq!(check(vec![route()], &[2, 3]), [2, 3]);
    }

    #[test]
    fn a_route_does_not_lead_to_new_tasks_that_expect_other_rules() {
        for changed in [
            HttpRoute { is_behind_front: true, ..route() },
            HttpRoute { reserved_headers: ["remote-user".to_owned()].into(), ..route() },
            HttpRoute { request_headers: vec![("x-admin".to_owned(), String::new())], ..route() },
            HttpRoute { target: Target::Port { port: 80, scheme: Scheme::Https, strips_path: false }, ..route() },
        ] {
            assert_eq!(check(vec![changed.clone()], &[3]), [1], "{changed:?}");
            assert_eq!(check(vec![changed], &[2]), [1, 2], "the tasks that it has are still served");
        }
    }

    #[test]
    fn a_route_that_now_admits_only_some_clients_leads_to_no_task() {
        assert_eq!(check(vec![staff_only("")], &[3]), [0; 0]);
        assert_eq!(check(vec![staff_only("")], &[2]), [0; 0]);
        assert_eq!(check(vec![staff_only(""), route()], &[2]), [1, 2], "another claim to its address closes nothing");
        assert!(!restricts_anew(&staff_only(""), &HttpRoute { is_behind_front: true, ..staff_only("") }));
        assert!(!restricts_anew(&staff_only(""), &route()));
    }

    #[test]
    fn a_route_does_not_lead_to_new_tasks_that_expect_a_guard_on_one_of_its_paths() {
        assert_eq!(check(vec![route(), staff_only("/admin")], &[3]), [1]);
        let other_host = HttpRoute { host: "admin.test".to_owned(), ..staff_only("") };
        assert_eq!(check(vec![route(), other_host], &[3]), [3]);
        assert!(covers(&HttpRoute { host: "*.test".to_owned(), ..route() }, &staff_only("")));
        assert!(!covers(&staff_only("/api"), &staff_only("/apis")));
    }
}
