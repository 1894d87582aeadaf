//! Finds the routes that lose `forward-auth=`, `auth=` or `allow=` when services change, or that another route leads around.

use std::fmt;

use super::syntax::is_at_or_below;
use super::{HttpRoute, Target};
use crate::types::object::ServiceSpec;

/// The protections that one route loses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    address: String,
    /// The address of the route that leads to the same tasks afterwards. It is usually `address`.
    successor: String,
    lost: Vec<&'static str>,
    remaining: Vec<&'static str>,
}

impl Loss {
    /// Returns what is lost if `new` serves what `old` has served. A redirect reveals nothing, so it loses nothing.
    pub fn between(old: &HttpRoute, new: &HttpRoute) -> Option<Self> {
        let remaining = protections(new);
        let mut lost = protections(old);
        lost.retain(|option| !remaining.contains(option));
        if lost.is_empty() || new.port().is_none() {
            return None;
        }
        Some(Self { address: old.address(), successor: new.address(), lost, remaining })
    }

    /// Whether `forward-auth=` is lost. Only a person may decide that. Scripts may depend on dropping the other options.
    pub fn is_of_login(&self) -> bool {
        self.lost.contains(&LOGIN)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} loses {}", self.address, self.lost.join(" and "))?;
        if self.remaining.is_empty() {
            write!(f, " and is open to everybody")?;
        } else {
            write!(f, " and is protected only by {}", self.remaining.join(" and "))?;
        }
        if self.successor != self.address {
            write!(f, " through the route {}", self.successor)?;
        }
        Ok(())
    }
}

/// Returns what is lost if the services `after` replace the services `before`. A route that is merely removed serves
/// nothing, and so loses nothing.
pub fn losses(before: &[&ServiceSpec], after: &[&ServiceSpec]) -> Vec<Loss> {
    let all_after: Vec<HttpRoute> = after.iter().copied().flat_map(routes).collect();
    let mut losses = Vec::new();
    for old_spec in before {
        let old_routes = routes(old_spec);
        let new_spec = after.iter().copied().find(|spec| spec.annotations.name == old_spec.annotations.name);
        let new_routes = new_spec.map(routes).unwrap_or_default();
        for old in old_routes.iter().filter(|old| old.is_protected()) {
            // Another service may have taken the address over, as after a renaming.
            if let Some(new) = all_after.iter().find(|new| new.address() == old.address()) {
                losses.extend(Loss::between(old, new));
                continue;
            }
            // The address is gone. The same tasks may still be reached by a shorter path, or at a new address.
            let is_added = |new: &&HttpRoute| old_routes.iter().all(|known| known.address() != new.address());
            let added = new_routes.iter().filter(is_added);
            let mut successors = fallback(old, &new_routes).into_iter().chain(added);
            let loss_through = |new: &HttpRoute| if new.port() == old.port() { Loss::between(old, new) } else { None };
            losses.extend(successors.find_map(loss_through));
        }
    }
    losses
}

/// Describes all `losses` in one clause.
pub fn describe(losses: &[Loss]) -> String {
    let mut clauses: Vec<String> = losses.iter().take(MAX_DESCRIBED).map(Loss::to_string).collect();
    if losses.len() > MAX_DESCRIBED {
        clauses.push(format!("{} more routes lose a protection", losses.len() - MAX_DESCRIBED));
    }
    clauses.join(", and ")
}

/// Returns the route among `all` that would get the requests for `route` while `route` is missing.
pub fn fallback<'a>(route: &HttpRoute, all: &'a [HttpRoute]) -> Option<&'a HttpRoute> {
    let others: Vec<&HttpRoute> = all.iter().filter(|other| other.address() != route.address()).collect();

    // The requests go to the wildcard host only if no other route has the exact host.
    let (_, parent_domain) = route.host.split_once('.').unwrap_or_default();
    let wildcard = format!("*.{parent_domain}");
    let has_exact_host = others.iter().any(|other| other.host == route.host);
    let host = if has_exact_host { &route.host } else { &wildcard };

    // The longest path that covers the route wins. The added slashes keep `/app` from covering `/apple`.
    let path = format!("{}/", route.path);
    let mut covering_routes = Vec::new();
    for other in others {
        let prefix = format!("{}/", other.path);
        if other.host == *host && path.starts_with(&prefix) {
            covering_routes.push(other);
        }
    }
    covering_routes.into_iter().max_by_key(|other| other.path.len())
}

/// Returns the address at which the route `open` serves all that `protected` guards. Both are among `all`, which are
/// the routes of one service. An open route for only a part of that, such as a webhook, is taken to be deliberate.
pub fn way_around(protected: &HttpRoute, open: &HttpRoute, all: &[HttpRoute]) -> Option<String> {
    if !protected.is_protected() || open.is_protected() || protected.port()? != open.port()? {
        return None;
    }
    let guarded_path = path_at_task(protected);
    if guarded_path.is_empty() && is_another_site(open, protected) {
        return None;
    }
    let path = format!("{}{}", open.path, guarded_path.strip_prefix(path_at_task(open))?);
    let matching = all.iter().filter(|route| route.host == open.host && is_at_or_below(&path, &route.path));
    let chosen = matching.max_by_key(|route| route.path.len())?;
    (chosen.path == open.path).then(|| format!("{}{path}", open.host))
}

/// Returns the path below which the route's requests arrive at a task.
fn path_at_task(route: &HttpRoute) -> &str {
    if matches!(route.target, Target::Port { strips_path: true, .. }) { "" } else { &route.path }
}

/// Whether `route` shows that the tasks choose a site by the host: it is a wildcard, or sets a `Host` of its own.
fn is_another_site(route: &HttpRoute, other: &HttpRoute) -> bool {
    match route.request_headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("host")) {
        Some((_, host)) => !host.eq_ignore_ascii_case(&other.host),
        None => route.host.starts_with('*') && route.host != other.host,
    }
}

fn routes(spec: &ServiceSpec) -> Vec<HttpRoute> {
    super::of(&spec.annotations.labels)
}

/// Returns the options that protect `route`, as messages name them.
fn protections(route: &HttpRoute) -> Vec<&'static str> {
    let mut options = Vec::new();
    if route.login.is_some() {
        options.push(LOGIN);
    }
    if route.auth_secret.is_some() {
        options.push("its password (auth=)");
    }
    if !route.allowed.is_empty() {
        options.push("its list of addresses (allow=)");
    }
    options
}

const LOGIN: &str = "its login (forward-auth=)";
/// Keeps the status of an update short.
const MAX_DESCRIBED: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    const WIKI: &str = "host=a.test,port=80,forward-auth=http://sso/verify";

    fn spec(name: &str, routes: &[&str]) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.annotations.name = name.to_owned();
        for (index, route) in routes.iter().enumerate() {
            spec.annotations.labels.insert(format!("skep.route.r{index}"), (*route).to_owned());
        }
        spec
    }

    fn check(before: &[&str], after: &[&str]) -> String {
        describe(&losses(&[&spec("web", before)], &[&spec("web", after)]))
    }

    #[test]
    fn an_open_route_to_a_protected_port_and_path_is_a_way_around() {
        let admin = "host=a.test,path=/admin,port=80,auth=b";
        for (labels, expected) in [
            (&[admin, "host=a.test,host=www.a.test,port=80"][..], "www.a.test/admin"),
            (&[admin, "host=a.test,path=/v1,strip=true,port=80"], "a.test/v1/admin"),
            (&[admin, "*.a.test:80"], "*.a.test/admin"),
            (&[WIKI, "b.test:80"], "b.test"),
            (&[WIKI, "host=b.test,port=80,request-header=Host: a.test"], "b.test"),
            (&[WIKI, "host=b.test,port=80,request-header=Host: b.test", "*.a.test:80", "c.test:81"], ""),
            (&[WIKI, "host=a.test,path=/hooks,port=80", "host=b.test,path=/hooks,port=80"], ""),
            (&[admin, "host=b.test,path=/ad,port=80"], ""),
            (&[admin, "b.test:80", "host=b.test,path=/admin,redirect=https://a.test/admin"], ""),
        ] {
            let all = routes(&spec("web", labels));
            let found: String = all.iter().filter_map(|open| way_around(&all[0], open, &all)).collect();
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
    fn a_protection_is_lost_through_a_shorter_path_a_new_host_or_a_renamed_service() {
        let admin = "host=a.test,path=/admin,port=80,auth=b";
        assert!(check(&["a.test:80", admin], &["a.test:80"]).ends_with("everybody through the route a.test"));
        assert!(check(&[WIKI], &["b.test:80"]).ends_with("everybody through the route b.test"));
        assert_eq!(losses(&[&spec("web", &[WIKI])], &[&spec("app", &["a.test:80"])]).len(), 1);
    }

    #[test]
    fn a_route_that_is_kept_removed_or_protected_loses_nothing() {
        assert_eq!(check(&[WIKI], &[WIKI, "b.test:80"]), "");
        assert_eq!(check(&[WIKI, "b.test:80"], &["b.test:80"]), "");
        assert_eq!(check(&["a.test:80"], &[WIKI]), "");
    }
}
