//! Finds services that are more open than their owner probably intends.

use super::guards::{Definitions, Guard, tinyauth_rule};
use skep_base::types::labels::PORT_ADDRESSES;
use skep_base::types::object::{PortConfig, Protocol, Service};
use skep_base::types::workload::https::route::{self, HttpRoute, protection};
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity};

/// Returns a warning if a published port bypasses the route's protection or its proxy in front. For an open route, it
/// warns if the service has a setting with which another proxy restricts access, because skep ignores that.
pub(super) fn problem(service: &Service, route: &HttpRoute, definitions: &Definitions) -> Option<Problem> {
    let port = route.port()?;
    if route.is_protected() {
        return bypass(service, route, port).or_else(|| ignored_login_rule(service, route));
    }
    let problem = ignored_guard(service, route, definitions);
    if problem.is_none() && route.is_behind_front {
        return bypass(service, route, port);
    }
    problem
}

/// Warns if the route is open, and serves what another of `all` routes of its service protects.
pub(super) fn open_route(route: &HttpRoute, all: &[HttpRoute]) -> Option<Problem> {
    for protected in all {
        let Some(address) = protection::way_around(protected, route, all) else { continue };
        let text = format!("{address} is open to all, and leads to the same port and path as {}", protected.address());
        let mut hint = format!("give {address} a route with the same protection, or with redirect=");
        if protected.path.is_empty() && protected.host != route.host {
            hint += &format!("; if it is another site, say so with `request-header=Host: {}`", route.host);
        }
        return Some(warning(Cause::OpenRoute, text, hint));
    }
    None
}

/// Warns of a rule that tinyauth reads from Docker's containers. Without the rule, it admits every user who signs in.
fn ignored_login_rule(service: &Service, route: &HttpRoute) -> Option<Problem> {
    route.login.as_ref()?;
    let Guard { what, .. } = tinyauth_rule(service)?;
    let name = &service.spec.annotations.name;
    let text = format!("{name} may admit every user who signs in: skep does not give tinyauth {what}");
    let hint = "move the rule into tinyauth's own configuration, and remove the label".to_owned();
    Some(warning(Cause::TraefikGuardIgnored, text, hint))
}

/// Warns of a published port that reaches the route's `port` from other machines.
fn bypass(service: &Service, route: &HttpRoute, port: u16) -> Option<Problem> {
    let name = &service.spec.annotations.name;
    let addresses = PORT_ADDRESSES.of(&service.spec.annotations.labels);
    let is_open_to_other_machines = |config: &PortConfig| {
        let bindings: Vec<_> =
            addresses.iter().filter(|binding| u32::from(binding.published) == config.published_port).collect();
        // A port without bindings listens on all addresses.
        bindings.is_empty() || bindings.iter().any(|binding| !binding.ip.is_loopback())
    };
    let published_ports = &service.endpoint.as_ref()?.ports;
    let bypassing_port = published_ports.iter().find(|config| {
        let leads_to_route_port = config.protocol == Protocol::Tcp && config.target_port == u32::from(port);
        leads_to_route_port && is_open_to_other_machines(config)
    })?;

    let published = bypassing_port.published_port;
    let text = if route.is_protected() {
        format!("port {published} reaches {name} without the auth=, forward-auth= or allow= of {}", route.address())
    } else {
        format!("port {published} reaches {name} without passing the proxy in front of {}", route.address())
    };
    let hint = format!("remove it from `ports`, or run `skep service update --publish-rm {port} {name}`");
    Some(warning(Cause::Bypassed, text, hint))
}

/// Warns of a setting with which another proxy would restrict access to the route.
fn ignored_guard(service: &Service, route: &HttpRoute, definitions: &Definitions) -> Option<Problem> {
    let mut guards = definitions.guards(service);
    if guards.is_empty() {
        return None;
    }

    // A protected route of the service is taken to replace the guards. The exception is a guard whose Traefik router
    // names this host, while only other hosts are protected.
    let mut protected_routes = route::of(&service.spec.annotations.labels);
    protected_routes.retain(HttpRoute::is_protected);
    if protected_routes.iter().any(|protected| protected.host == route.host) {
        return None;
    }
    if !protected_routes.is_empty() {
        let quoted_host = format!("`{}`", route.host);
        guards.retain(|guard| guard.rule.as_ref().is_some_and(|rule| rule.contains(&quoted_host)));
    }

    let Guard { what, is_certain, .. } = guards.first()?;
    let name = &service.spec.annotations.name;
    let doubt = if *is_certain { "" } else { ", which may restrict access" };
    let text = format!("{name} is open to all: skep does not act on {what}{doubt}");
    let hint = format!(
        "give the route {} forward-auth=, auth= or allow=; if it should be open, remove that setting",
        route.address()
    );
    Some(warning(Cause::TraefikGuardIgnored, text, hint))
}

const fn warning(cause: Cause, text: String, hint: String) -> Problem {
    Problem { cause, scope: Scope::Backend, severity: Severity::Warning, text, hint }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ContainerSpec, Endpoint, Runtime};

    /// Makes a service from lines `KEY=VALUE`. A key in upper case is a variable, and any other is a label.
    fn service(lines: &[&str]) -> Service {
        let mut service = Service::default();
        let mut container = ContainerSpec::default();
        for line in lines {
            let (key, value) = line.split_once('=').expect("a key and a value");
            if key.starts_with(char::is_uppercase) {
                container.env.push((*line).to_owned());
            } else {
                service.spec.annotations.labels.insert(key.to_owned(), value.to_owned());
            }
        }
        service.spec.task.runtime = Runtime::Container(container.into());
        service
    }

    /// Returns the warning about the route `a.test` of a site, or nothing. `other` is a second service.
    fn warning_of(site: &[&str], other: &[&str]) -> String {
        let site = service(&[&["skep.route=a.test:80"], site].concat());
        let mut definitions = Definitions::default();
        definitions.add(&site);
        definitions.add(&service(other));
        let routes = route::of(&site.spec.annotations.labels);
        problem(&site, &routes[0], &definitions).map(|problem| problem.text).unwrap_or_default()
    }

    const DEFINITIONS: [&str; 9] = [
        "traefik.http.middlewares.sso.forwardAuth.address=http://login",
        "traefik.http.middlewares.gzip.compress=true",
        "traefik.http.middlewares.secured.chain.middlewares=gzip, sso@swarm",
        "traefik.http.middlewares.circle.chain.middlewares=gzip,circle",
        "traefik.http.middlewares.bouncer.plugin.crowdsec.enabled=true",
        "caddy_0=(login)",
        "caddy_0.forward_auth=login:3000",
        "caddy_1=(packed)",
        "caddy_1.encode=gzip",
    ];

    #[test]
    fn a_guard_of_another_proxy_is_found_in_each_spelling() {
        for (line, ending) in [
            ("traefik.http.routers.a.middlewares=gzip,sso@docker", "middleware sso"),
            ("traefik.http.routers.a.middlewares=secured@swarm", "middleware secured"),
            ("traefik.http.routers.a.middlewares=gzip@file", "gzip@file, which may restrict access"),
            ("traefik.http.routers.a.middlewares[0]=bouncer", "bouncer, which may restrict access"),
            ("traefik.http.routers.a.rule=Host(`a.test`) && ClientIP(`10.0.0.0/8`)", "routers.a.rule"),
            ("traefik.frontend.auth.basic.users=ann:x", "auth.basic.users"),
            ("traefik.admin.frontend.whiteList.sourceRange=10.0.0.0/8", "whitelist.sourcerange"),
            ("caddy.basicauth.ann=x", "basicauth for Caddy"),
            ("caddy_2.route.0_forward_auth=login:9091", "forward_auth for Caddy"),
            ("caddy.@outside=not remote_ip 10.0.0.0/8", "remote_ip for Caddy"),
            ("caddy.import=login *", "snippet (login)"),
            ("com.github.nginx-proxy.nginx-proxy.ssl_verify_client=on", "ssl_verify_client"),
        ] {
            let text = warning_of(&[line], &DEFINITIONS);
            assert!(text.ends_with(ending), "{line}: {text}");
        }
        assert!(warning_of(&["VIRTUAL_HOST=a.test", "NETWORK_ACCESS=internal"], &[]).ends_with("NETWORK_ACCESS"));
        let traefik = ["TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES=sso@file"];
        assert!(warning_of(&["traefik.http.routers.a.tls=true"], &traefik).contains("entry point, sso@file"));
    }

    #[test]
    fn harmless_settings_and_the_login_service_itself_are_not_warned_of() {
        for line in ["traefik.http.routers.a.middlewares=gzip@docker,circle", "caddy.import=packed", "caddy=a.test"] {
            assert_eq!(warning_of(&[line], &DEFINITIONS), "", "{line}");
        }
        let login = [DEFINITIONS[0], DEFINITIONS[5], DEFINITIONS[6]];
        assert_eq!(warning_of(&login, &["traefik.http.routers.a.middlewares=sso"]), "");
    }

    #[test]
    fn a_protected_route_replaces_only_the_guard_of_its_own_host() {
        let check = |protected_route: &str, rule: &str| {
            let route = format!("skep.route.b={protected_route},port=80,auth=staff");
            let rule = format!("traefik.http.routers.a.rule={rule}");
            warning_of(&[&route, &rule, "traefik.http.routers.a.middlewares=sso"], &DEFINITIONS)
        };
        assert_eq!(check("host=a.test,path=/admin", "Host(`a.test`) && PathPrefix(`/admin`)"), "");
        assert_eq!(check("host=b.test", "Host(`b.test`)"), "");
        assert_ne!(check("host=b.test", "Host(`a.test`) || Host(`b.test`)"), "");
    }

    #[test]
    fn a_published_port_beside_a_guard_and_a_guard_of_traefik_are_warned_of() {
        let check = |route: &str, target_port: u32, label: (&str, &str)| {
            let mut service = Service::default();
            let labels = [("skep.route", route), label].map(|(key, value)| (key.to_owned(), value.to_owned()));
            service.spec.annotations.labels = labels.into();
            let ports = vec![PortConfig { published_port: 8080, target_port, ..PortConfig::default() }];
            service.endpoint = Some(Endpoint { ports, ..Endpoint::default() });
            let routes = route::of(&service.spec.annotations.labels);
            problem(&service, &routes[0], &Definitions::default()).map(|problem| problem.cause)
        };
        let open = "a.test:80";
        let guarded = "host=a.test,port=80,auth=staff";
        let other = ("traefik.enable", "true");
        let login = ("traefik.http.middlewares.sso.forwardAuth.address", "http://sso");
        let with_login = "host=a.test,port=80,forward-auth=http://tinyauth/api/auth/traefik";
        for route in [open, with_login] {
            assert_eq!(check(route, 81, ("tinyauth.apps.a.users.allow", "ann")), Some(Cause::TraefikGuardIgnored));
            assert_eq!(check(route, 81, ("tinyauth.apps.users.config.domain", "a.test")), None);
        }
        assert_eq!(check(guarded, 80, other), Some(Cause::Bypassed));
        assert_eq!(check("host=a.test,port=80,tls=front", 80, other), Some(Cause::Bypassed));
        assert_eq!(check(open, 80, login), Some(Cause::TraefikGuardIgnored));
        assert_eq!(check(guarded, 80, ("skep.port-addresses", "127.0.0.1:8080:80")), None);
        assert_eq!([check(guarded, 81, login), check(open, 80, other)], [None; 2]);
    }
}
