//! Warns of the ways around a protection that are stored. The guard refuses new ones, so these are older than it, or unsure.

use crate::guard::Definitions;
use crate::guard::ways_around::{aliases, bypasses, ignored_setting};
use skep_base::types::object::Service;
use skep_base::types::workload::https::route::HttpRoute;
use skep_base::types::workload::https::route::protection::ProtectedRoute;
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity};

/// Returns a warning for each kind of way around `route`, or through it. `all` has the routes of its service,
/// and `protected` those of them that have a protection.
pub(super) fn problems(
    service: &Service,
    route: &HttpRoute,
    all: &[HttpRoute],
    protected: &[ProtectedRoute],
    definitions: &Definitions,
) -> Vec<Problem> {
    let spec = &service.spec;
    let ignored = ignored_setting(spec, route, all, definitions).map(|(way, _)| way);
    let ways_by_cause = [
        (Cause::TraefikGuardIgnored, ignored.into_iter().collect()),
        (Cause::Bypassed, bypasses(spec, route)),
        (Cause::OpenRoute, aliases(spec, route, all, protected)),
    ];
    let mut problems = Vec::new();
    for (cause, ways) in ways_by_cause {
        let Some(way) = ways.into_iter().find(|way| !way.is_allowed) else { continue };
        let text = way.exposure.to_string();
        let hint = way.exposure.hint();
        problems.push(Problem { cause, scope: Scope::Backend, severity: Severity::Warning, text, hint });
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ContainerSpec, EndpointSpec, PortConfig, PublishMode, Runtime};
    use skep_base::types::workload::https::route;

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
        definitions.add(&site.spec);
        definitions.add(&service(other).spec);
        let routes = route::of(&site.spec.annotations.labels);
        let protected = ProtectedRoute::among(&site.spec, &routes);
        let mut found = problems(&site, &routes[0], &routes, &protected, &definitions).into_iter();
        found.find(|it| it.cause == Cause::TraefikGuardIgnored).map(|it| it.text).unwrap_or_default()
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
            let publish_mode = PublishMode::Host;
            let ports = vec![PortConfig { published_port: 8080, target_port, publish_mode, ..PortConfig::default() }];
            service.spec.endpoint = Some(EndpointSpec { ports, ..EndpointSpec::default() });
            service.spec.task.runtime = Runtime::Container(Box::default());
            let routes = route::of(&service.spec.annotations.labels);
            let protected = ProtectedRoute::among(&service.spec, &routes);
            let found = problems(&service, &routes[0], &routes, &protected, &Definitions::default());
            found.first().map(|problem| problem.cause)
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
        assert_eq!(check(&format!("{guarded},bypass=true"), 80, other), None);
        assert_eq!(check("host=a.test,port=80,public=true", 80, login), None);
        assert_eq!([check(guarded, 81, login), check(open, 80, other)], [None; 2]);
    }
}
