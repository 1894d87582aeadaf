//! Compares routes by their protections, which are `forward-auth=`, `auth=` and `allow=`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::syntax::is_at_or_below;
use super::{HttpRoute, Target};
use crate::types::object::ServiceSpec;
use crate::types::record::Record;
use crate::types::workload::image;
use crate::types::workload::volumes::STACK_LABEL;

/// A protected route that leads to tasks. The manager stores one as a record while no service has its address, because
/// a route can be removed in one write and come back without its protection in the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProtectedRoute {
    pub host: String,
    pub path: String,
    pub port: u16,
    pub strips_path: bool,
    pub protections: Protections,
    pub service: String,
    /// The repository of the service's image, by which a renamed service is recognised.
    pub repository: String,
    pub stack: Option<String>,
}

impl ProtectedRoute {
    /// Returns the protected ones among `routes`, which belong to `spec`.
    pub fn among(spec: &ServiceSpec, routes: &[HttpRoute]) -> Vec<Self> {
        let mut protected = Vec::new();
        for route in routes.iter().filter(|route| route.is_protected()) {
            let Target::Port { port, strips_path, .. } = route.target else { continue };
            protected.push(Self {
                host: route.host.clone(),
                path: route.path.clone(),
                port,
                strips_path,
                protections: Protections::of(route),
                service: spec.annotations.name.clone(),
                repository: repository_of(spec).to_owned(),
                stack: spec.annotations.labels.get(STACK_LABEL).cloned(),
            });
        }
        protected
    }

    pub fn address(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    /// Returns this route as one of the new service `spec`, if that looks like its own service under another name.
    pub fn moved_to(&self, spec: &ServiceSpec) -> Option<Self> {
        let is_in_same_stack = self.stack.is_some() && self.stack.as_ref() == spec.annotations.labels.get(STACK_LABEL);
        let has_same_image =
            spec.task.container().is_some_and(|it| !it.is_host()) && self.repository == repository_of(spec);
        (is_in_same_stack && has_same_image).then(|| Self { service: spec.annotations.name.clone(), ..self.clone() })
    }

    /// Returns the route that has this address and leads to tasks. A redirect reveals nothing, and so does not count.
    pub fn holder<'a>(&self, routes: &'a [HttpRoute]) -> Option<&'a HttpRoute> {
        routes.iter().find(|route| route.host == self.host && route.path == self.path && route.port().is_some())
    }

    /// Returns the address at which `other` serves all that this route guards. `all` has the routes of their service. A
    /// route for only a part of that, such as a webhook, is taken to be deliberate.
    pub fn alias(&self, other: &HttpRoute, all: &[HttpRoute]) -> Option<String> {
        let Target::Port { port, strips_path, .. } = other.target else { return None };
        let guarded_path = if self.strips_path { "" } else { &self.path };
        if port != self.port || (guarded_path.is_empty() && is_another_site(other, &self.host)) {
            return None;
        }
        let path_at_task = if strips_path { "" } else { &other.path };
        let rest = guarded_path.strip_prefix(path_at_task)?;
        let path = format!("{}{rest}", other.path);
        let chosen = route_for(&other.host, &path, all.iter())?;
        (chosen.path == other.path).then(|| format!("{}{path}", other.host))
    }

    /// Returns the routes of `service` that serve the pages of this route with less protection, each with that loss.
    /// Without a route for this address, those are a shorter path, a wildcard, or another address of the same tasks.
    pub fn losses<'a>(&self, service: &str, routes: &'a [HttpRoute]) -> Vec<(&'a HttpRoute, Loss)> {
        let mut successors: Vec<&HttpRoute> = self.holder(routes).into_iter().collect();
        if successors.is_empty() {
            let fallback = route_for(&self.host, &self.path, routes.iter());
            successors.extend(fallback.filter(|route| route.port() == Some(self.port)));
            if service == self.service {
                let is_alias = |route: &&HttpRoute| Some(*route) != fallback && self.alias(route, routes).is_some();
                successors.extend(routes.iter().filter(is_alias));
            }
        }
        let mut losses = Vec::new();
        for route in successors {
            let remaining = Protections::of(route);
            let lost = self.protections.without(remaining);
            if !lost.is_empty() {
                losses.push((route, Loss { address: self.address(), successor: route.address(), lost, remaining }));
            }
        }
        losses
    }

    /// Returns those [`Self::losses`] with the `new` routes of a service that its `old` routes did not have already.
    pub fn added_losses<'a>(
        &self,
        service: &str,
        old: &[HttpRoute],
        new: &'a [HttpRoute],
    ) -> Vec<(&'a HttpRoute, Loss)> {
        let mut losses = self.with_present_port(old, new).losses(service, new);
        if losses.is_empty() {
            return losses;
        }
        // An alias of the old routes was open even while this route was there.
        let was_open = |route: &HttpRoute| {
            let is_alias = |known: &HttpRoute| service == self.service && self.alias(known, old).is_some();
            old.iter().any(|known| {
                let is_same = known.address() == route.address() && known.address() != self.address();
                is_same && !self.protections.without(Protections::of(known)).is_empty() && is_alias(known)
            })
        };
        let known = self.losses(service, old);
        losses.retain(|(route, loss)| !was_open(route) && known.iter().all(|(_, it)| it.successor != loss.successor));
        losses
    }

    /// Follows a program that moves to another port. The shorter route to the same tasks shows where it listens afterwards.
    fn with_present_port(&self, old: &[HttpRoute], new: &[HttpRoute]) -> Self {
        let others = old.iter().filter(|route| route.host != self.host || route.path != self.path);
        let shorter = route_for(&self.host, &self.path, others).filter(|route| route.port() == Some(self.port));
        let moved = shorter.and_then(|shorter| new.iter().find(|route| route.address() == shorter.address()));
        Self { port: moved.and_then(HttpRoute::port).unwrap_or(self.port), ..self.clone() }
    }
}

impl Record for ProtectedRoute {
    const KIND: &'static str = " skep.protected-route";

    fn key(&self) -> String {
        self.address()
    }
}

/// The options that protect a route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Protections {
    pub login: bool,
    pub password: bool,
    pub addresses: bool,
}

impl Protections {
    const fn of(route: &HttpRoute) -> Self {
        Self {
            login: route.login.is_some(),
            password: route.auth_secret.is_some(),
            addresses: !route.allowed.is_empty(),
        }
    }

    const fn without(self, other: Self) -> Self {
        Self {
            login: self.login && !other.login,
            password: self.password && !other.password,
            addresses: self.addresses && !other.addresses,
        }
    }

    pub const fn is_empty(self) -> bool {
        !(self.login || self.password || self.addresses)
    }
}

impl fmt::Display for Protections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = Vec::new();
        if self.login {
            names.push("its login (forward-auth=)");
        }
        if self.password {
            names.push("its password (auth=)");
        }
        if self.addresses {
            names.push("its list of addresses (allow=)");
        }
        f.write_str(&names.join(" and "))
    }
}

/// The protections that the pages of one route lose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub address: String,
    /// The address of the route that serves the pages afterwards. It is usually `address`.
    pub successor: String,
    pub lost: Protections,
    pub remaining: Protections,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} loses {}", self.address, self.lost)?;
        if self.remaining.is_empty() {
            write!(f, " and is open to everybody")?;
        } else {
            write!(f, " and is protected only by {}", self.remaining)?;
        }
        if self.successor != self.address {
            write!(f, " through the route {}", self.successor)?;
        }
        Ok(())
    }
}

/// Returns the route among `all` that would get the requests for `route` while `route` is missing.
pub fn fallback<'a>(route: &HttpRoute, all: &'a [HttpRoute]) -> Option<&'a HttpRoute> {
    let others = all.iter().filter(|other| other.host != route.host || other.path != route.path);
    route_for(&route.host, &route.path, others)
}

fn repository_of(spec: &ServiceSpec) -> &str {
    spec.task.container().map_or("", |container| image::repository(&container.image))
}

/// Returns the route that an entry node chooses for this host and path.
fn route_for<'a>(host: &str, path: &str, routes: impl Iterator<Item = &'a HttpRoute> + Clone) -> Option<&'a HttpRoute> {
    // The requests go to the wildcard host only if no route has the exact host.
    let has_exact_host = routes.clone().any(|route| route.host == host);
    let (_, parent_domain) = host.split_once('.').unwrap_or_default();
    let host = if has_exact_host { host.to_owned() } else { format!("*.{parent_domain}") };
    let covering = routes.filter(|route| route.host == host && is_at_or_below(path, &route.path));
    covering.max_by_key(|route| route.path.len())
}

/// Whether `route` shows that the tasks choose a site other than `host`: it is a wildcard, or sets a `Host` of its own.
fn is_another_site(route: &HttpRoute, host: &str) -> bool {
    match route.request_headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("host")) {
        Some((_, sent)) => !sent.eq_ignore_ascii_case(host),
        None => route.host.starts_with('*') && route.host != host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WIKI: &str = "host=a.test,port=80,forward-auth=http://sso/verify";
    const ADMIN: &str = "host=a.test,path=/admin,port=80,auth=b";

    fn routes(texts: &[&str]) -> Vec<HttpRoute> {
        texts.iter().flat_map(|text| super::super::syntax::parse(text).unwrap()).collect()
    }

    fn protected(routes: &[HttpRoute]) -> Vec<ProtectedRoute> {
        ProtectedRoute::among(&ServiceSpec::default(), routes)
    }

    fn check(before: &[&str], after: &[&str]) -> String {
        let before = routes(before);
        let after = routes(after);
        let losses = protected(&before).into_iter().flat_map(|route| route.added_losses("", &before, &after));
        losses.map(|(_, loss)| loss.to_string()).collect()
    }

    #[test]
    fn an_open_route_to_a_protected_port_and_path_is_a_way_around() {
        for (labels, expected) in [
            (&[ADMIN, "host=a.test,host=www.a.test,port=80"][..], "www.a.test/admin"),
            (&[ADMIN, "host=a.test,path=/v1,strip=true,port=80"], "a.test/v1/admin"),
            (&[ADMIN, "*.a.test:80"], "*.a.test/admin"),
            (&[WIKI, "b.test:80"], "b.test"),
            (&[WIKI, "host=b.test,port=80,request-header=Host: a.test"], "b.test"),
            (&[WIKI, "host=b.test,port=80,request-header=Host: b.test", "*.a.test:80", "c.test:81"], ""),
            (&[WIKI, "host=a.test,path=/hooks,port=80", "host=b.test,path=/hooks,port=80"], ""),
            (&[ADMIN, "host=b.test,path=/ad,port=80"], ""),
            (&[ADMIN, "b.test:80", "host=b.test,path=/admin,redirect=https://a.test/admin"], ""),
        ] {
            let all = routes(labels);
            let found: String = all[1..].iter().filter_map(|open| protected(&all)[0].alias(open, &all)).collect();
            assert_eq!(found, expected, "{labels:?}");
        }
    }

    #[test]
    fn each_lost_protection_is_named_with_what_remains() {
        assert_eq!(check(&[WIKI], &["a.test:80"]), "a.test loses its login (forward-auth=) and is open to everybody");
        assert_eq!(
            check(&["host=a.test,port=80,auth=b,allow=10.0.0.0/8"], &["host=a.test,port=80,auth=b"]),
            "a.test loses its list of addresses (allow=) and is protected only by its password (auth=)"
        );
    }

    #[test]
    fn a_protection_is_lost_through_a_shorter_path_a_wildcard_or_a_new_host() {
        assert!(check(&["a.test:80", ADMIN], &["a.test:80"]).ends_with("everybody through the route a.test"));
        assert!(check(&["a.test:80", ADMIN], &["a.test:8080"]).ends_with("everybody through the route a.test"));
        assert!(check(&[WIKI], &["b.test:80"]).ends_with("everybody through the route b.test"));
        let private = "host=x.a.test,port=80,auth=b";
        assert!(check(&[private, "*.a.test:80"], &["*.a.test:80"]).ends_with("through the route *.a.test"));
    }

    #[test]
    fn a_route_that_is_kept_removed_renamed_or_protected_loses_nothing() {
        assert_eq!(check(&[WIKI], &[WIKI, "b.test:80"]), "");
        assert_eq!(check(&[WIKI, "b.test:80"], &["b.test:80"]), "");
        assert_eq!(check(&["a.test:80"], &[WIKI]), "");
        assert_eq!(check(&["a.test:80", ADMIN], &["b.test:80", &ADMIN.replace("a.test", "b.test")]), "");
        assert_eq!(check(&["a.test:81", ADMIN], &["a.test:81"]), "");
    }
}
