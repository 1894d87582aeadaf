//! Finds the ways by which visitors reach a service without the protection that its owner has given it.
//!
//! The guard refuses a write that adds one, and the judge of routes warns of those that are stored.

use super::other_proxies::{Definitions, Guard, tinyauth_rule};
use crate::settings;
use skep_base::types::object::{Protocol, PublishMode, ServiceSpec};
use skep_base::types::workload::host_ports::{self, Reach};
use skep_base::types::workload::https::route::HttpRoute;
use skep_base::types::workload::https::route::exposure::{BYPASS, Bypass, Exposure, PUBLIC, RouteLine};
use skep_base::types::workload::https::route::protection::ProtectedRoute;
use skep_base::types::workload::network::HOST_NETWORK_ID;

/// One way around a protection.
pub struct WayAround {
    pub exposure: Exposure,
    /// Whether the route has the option that allows it.
    pub is_allowed: bool,
    /// The tasks' port to which it leads.
    port: u16,
}

impl WayAround {
    /// Whether both let the same visitors in, although they may lead around different routes.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (&self.exposure, &other.exposure) {
            (Exposure::Alias { address: one, .. }, Exposure::Alias { address: two, .. })
            | (Exposure::IgnoredSetting { address: one, .. }, Exposure::IgnoredSetting { address: two, .. }) => {
                one == two
            }
            (
                Exposure::Bypass { way, is_protected, .. },
                Exposure::Bypass { way: other_way, is_protected: other_is_protected, .. },
            ) => (way, is_protected, self.port) == (other_way, other_is_protected, other.port),
            _ => false,
        }
    }
}

/// Returns the ways by which `spec`, which has `routes`, serves the pages of the `guarded` routes. Those are usually the
/// same. A setting of another proxy counts only if skep has seen that it restricts access.
pub(super) fn of(
    spec: &ServiceSpec,
    routes: &[HttpRoute],
    guarded: &[HttpRoute],
    definitions: &Definitions,
) -> Vec<WayAround> {
    let protected = ProtectedRoute::among(spec, guarded);
    let mut found = Vec::new();
    for route in guarded {
        found.extend(bypasses(spec, route));
    }
    for route in routes {
        found.extend(aliases(spec, route, routes, &protected));
        let ignored = ignored_setting(spec, route, routes, definitions);
        found.extend(ignored.filter(|(_, is_certain)| *is_certain).map(|(way, _)| way));
    }
    found
}

/// Returns the ports by which other machines avoid the protection of `route`, or its proxy in front.
pub fn bypasses(spec: &ServiceSpec, route: &HttpRoute) -> Vec<WayAround> {
    let is_protected = route.is_protected();
    let Some(port) = route.port() else { return Vec::new() };
    if !is_protected && !route.is_behind_front {
        return Vec::new();
    }
    let mut found = Vec::new();
    for way in direct_ways(spec, port) {
        let line = RouteLine::of(spec, route, BYPASS);
        let exposure = Exposure::Bypass { address: route.address(), is_protected, way, line };
        found.push(WayAround { exposure, is_allowed: route.allows_bypass, port });
    }
    found
}

/// Returns how other machines reach this port of the tasks without a route.
pub(super) fn direct_ways(spec: &ServiceSpec, port: u16) -> Vec<Bypass> {
    if is_on_host(spec) {
        return vec![Bypass::HostNetwork];
    }
    let mut ways = Vec::new();
    for config in settings::ports(spec) {
        if (config.publish_mode, config.protocol, config.target_port)
            == (PublishMode::Ingress, Protocol::Tcp, port.into())
        {
            ways.push(Bypass::Port(config.published_port));
        }
    }
    for host_port in host_ports::of(spec) {
        let leads_to_route = host_port.port.protocol == Protocol::Tcp && host_port.target == u32::from(port);
        if leads_to_route && host_port.reach != Reach::Loopback {
            ways.push(Bypass::Port(host_port.port.number.into()));
        }
    }
    ways
}

/// Whether the tasks are containers on the network `host`. A process does not count, because it listens on a task port.
pub fn is_on_host(spec: &ServiceSpec) -> bool {
    let is_container = spec.task.container().is_some_and(|container| !container.is_host());
    is_container && spec.task.networks.iter().any(|network| network.target == HOST_NETWORK_ID)
}

/// Returns the addresses at which `route`, if it is open, serves the pages of a `protected` route. `all` has the routes of
/// `spec`.
pub fn aliases(
    spec: &ServiceSpec,
    route: &HttpRoute,
    all: &[HttpRoute],
    protected: &[ProtectedRoute],
) -> Vec<WayAround> {
    let mut found = Vec::new();
    if route.is_protected() {
        return found;
    }
    for guarded in protected {
        let Some(address) = guarded.alias(route, all) else { continue };
        let exposure =
            Exposure::Alias { address, protected: guarded.address(), line: RouteLine::of(spec, route, PUBLIC) };
        found.push(WayAround { exposure, is_allowed: route.is_public, port: guarded.port });
    }
    found
}

/// Returns a setting with which another proxy would restrict access to `route`, and whether that is certain. `all` has the
/// routes of `spec`.
pub fn ignored_setting(
    spec: &ServiceSpec,
    route: &HttpRoute,
    all: &[HttpRoute],
    definitions: &Definitions,
) -> Option<(WayAround, bool)> {
    let port = route.port()?;
    let (guard, option, is_allowed) = if route.is_protected() {
        // tinyauth reads its rules from Docker's containers. Without them, it admits every user who signs in.
        route.login.as_ref()?;
        (tinyauth_rule(spec)?, BYPASS, route.allows_bypass)
    } else {
        (guard_of_open_route(spec, route, all, definitions)?, PUBLIC, route.is_public)
    };
    let doubt = if guard.is_certain { "" } else { ", which may restrict access" };
    let setting = format!("{}{doubt}", guard.what);
    let exposure =
        Exposure::IgnoredSetting { address: route.address(), setting, line: RouteLine::of(spec, route, option) };
    Some((WayAround { exposure, is_allowed, port }, guard.is_certain))
}

/// A protected route of the service is taken to replace the guards of other proxies. The exception is a guard whose Traefik
/// router names this host, while only other hosts are protected.
fn guard_of_open_route(
    spec: &ServiceSpec,
    route: &HttpRoute,
    all: &[HttpRoute],
    definitions: &Definitions,
) -> Option<Guard> {
    let protected: Vec<&HttpRoute> = all.iter().filter(|other| other.is_protected()).collect();
    if protected.iter().any(|other| other.host == route.host) {
        return None;
    }
    let quoted_host = format!("`{}`", route.host);
    let names_host = |guard: &Guard| guard.rule.as_ref().is_some_and(|rule| rule.contains(&quoted_host));
    definitions.guards(spec).into_iter().find(|guard| protected.is_empty() || names_host(guard))
}
