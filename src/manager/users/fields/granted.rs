//! Decides which restricted settings are free for one deployer after all.
//!
//! A route is free if an admin has granted its hosts to the deployer. In a preview, constraints and the labels of
//! backups are free too, so that the project's ordinary Compose file works. A constraint only narrows the nodes that a
//! service could use anyway, and a preview has no backups.
//!
//! A grant may carry a login and `tls=front`. The client adds them to each route of a preview, so that its plan shows what
//! will be stored. The leader refuses a new or changed route that lacks them.

use std::collections::BTreeSet;

use super::restricted::{self, Reason, Restricted};
use super::{Denial, Deployer, denied, labels, stack_of};
use skep_base::types::object::ServiceSpec;
use skep_base::types::preview::matches_host;
use skep_base::types::workload::https::dns::wildcard_over;
use skep_base::types::workload::https::mounted;
use skep_base::types::workload::https::route::{self, HttpRoute};
use skep_base::types::{Kind, ObjectId};

/// Returns the settings in `spec` that this deployer may not write.
pub(super) fn restricted_settings(deployer: &Deployer<'_>, spec: &ServiceSpec) -> Vec<Restricted> {
    let mut settings = restricted::of(deployer.swarm, spec);
    if deployer.is_preview {
        settings
            .retain(|setting| setting.key != restricted::CONSTRAINTS && !labels::is_free_in_preview(&setting.label));
    }
    let may_have_routes = deployer.is_preview || !deployer.user.hosts.is_empty();
    if !may_have_routes || !route::is_routed(&spec.annotations.labels) {
        return settings;
    }

    let grant = HostGrant::of(deployer);
    let stack_has_admins_route = grant.has_admins_route();
    let mut kept = Vec::new();
    for setting in settings {
        let Some(text) = route_text(spec, &setting) else {
            kept.push(setting);
            continue;
        };
        match grant.why_restricted(text) {
            Some(why) => kept.push(setting.because(why)),
            // A second route could lead around the protection of the admin's route.
            None if stack_has_admins_route => kept.push(setting.because("the stack has a route that is an admin's")),
            None => {}
        }
    }
    kept
}

/// Checks that the routes of a preview's service have the options of their grants, unless the routes are unchanged.
pub(super) fn check_inherited(
    deployer: &Deployer<'_>,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Result<(), Denial> {
    if !deployer.is_preview {
        return Ok(());
    }
    let old_routes = old.map(|old| route::of(&old.annotations.labels)).unwrap_or_default();
    let new_routes = route::of(&new.annotations.labels);
    if new_routes == old_routes {
        return Ok(());
    }
    for route in &new_routes {
        if let Some(options) = deployer.user.options_for(&route.host)
            && !options.are_in(route)
        {
            let message =
                format!("the deployer {} may route {} only with {}", deployer.name, route.host, options.text());
            return Err(denied(
                "labels",
                &message,
                "add that to the route; this version's `skep up` does so by itself",
            ));
        }
    }
    Ok(())
}

/// Returns whether `setting` is a route of `spec` that some grant of hosts would make free.
pub(super) fn is_plain_route(deployer: &Deployer<'_>, spec: &ServiceSpec, setting: &Restricted) -> bool {
    let Some(text) = route_text(spec, setting) else { return false };
    let Ok(routes) = route::syntax::parse(text.trim()) else { return false };
    routes.iter().all(|route| admins_option(deployer, route).is_none())
}

/// Returns the text of the route's label, if `setting` stands for one.
fn route_text<'s>(spec: &'s ServiceSpec, setting: &Restricted) -> Option<&'s String> {
    route::name_in(&setting.label)?;
    spec.annotations.labels.get(&setting.label)
}

/// The hosts that a deployer may use in one stack.
struct HostGrant<'a> {
    deployer: &'a Deployer<'a>,
    /// The hosts on which services outside the stack have routes or certificates. Even `shared=true` does not open them
    /// to a deployer, whose route for a longer path would take requests and cookies from the other stack.
    foreign_hosts: BTreeSet<String>,
    /// Those of `foreign_hosts` that have a protected route. A route for a host below such a wildcard would take all
    /// requests for that host, without the protection and with the visitors' sessions and passwords.
    protected_hosts: BTreeSet<String>,
}

impl<'a> HostGrant<'a> {
    fn of(deployer: &'a Deployer<'a>) -> Self {
        let mut foreign_hosts = BTreeSet::new();
        let mut protected_hosts = BTreeSet::new();
        for service in deployer.swarm.all_services() {
            let labels = &service.spec.annotations.labels;
            if stack_of(labels) != Some(deployer.stack) {
                for route in route::of(labels) {
                    if route.is_protected() {
                        protected_hosts.insert(route.host.clone());
                    }
                    foreign_hosts.insert(route.host);
                }
                foreign_hosts.extend(mounted::hosts(labels));
            }
        }
        Self { deployer, foreign_hosts, protected_hosts }
    }

    /// Returns whether a deployed service of the stack has a route that the deployer could not have written.
    fn has_admins_route(&self) -> bool {
        for service in self.deployer.services() {
            if route::texts(&service.spec.annotations.labels).any(|(_, text)| self.why_restricted(text).is_some()) {
                return true;
            }
        }
        false
    }

    /// Returns why only an admin may write a route label with this text, or `None` if the deployer may write it too.
    fn why_restricted(&self, text: &str) -> Option<Reason> {
        let Ok(routes) = route::syntax::parse(text.trim()) else { return Some("it is not a valid route".into()) };
        for route in &routes {
            if let Some(why) = why_not_granted(self.deployer, route) {
                return Some(why);
            }
            if self.foreign_hosts.contains(&route.host) {
                return Some("another stack has a route or a certificate for its host".into());
            }
            if wildcard_over(&route.host).is_some_and(|wildcard| self.protected_hosts.contains(&wildcard)) {
                return Some("a protected wildcard route of another stack covers its host".into());
            }
            if let Some(why) = admins_option(self.deployer, route) {
                return Some(why.into());
            }
        }
        None
    }
}

/// Returns why no grant covers the route's host, its login and its `tls=front`.
///
/// A grant with a login covers any login, so that a preview can follow a change of the grant. [`check_inherited`] decides
/// which login may be written.
fn why_not_granted(deployer: &Deployer<'_>, route: &HttpRoute) -> Option<Reason> {
    let user = deployer.user;
    let patterns: Vec<_> = user.hosts.iter().filter(|pattern| matches_host(pattern, &route.host)).collect();
    if patterns.is_empty() {
        return Some(Reason::OutsideGrant);
    }
    if !deployer.is_preview && patterns.iter().all(|pattern| user.host_options.contains_key(*pattern)) {
        return Some("its host is granted with options, and so only for previews".into());
    }
    let options = if deployer.is_preview { user.options_for(&route.host) } else { None };
    let covers_login = route.login.is_none() || options.as_ref().is_some_and(|options| options.login.is_some());
    let covers_front = !route.is_behind_front || options.is_some_and(|options| options.is_behind_front);
    if covers_login && covers_front { None } else { Some(Reason::UngrantedOption) }
}

/// Returns why one of the route's options needs an admin, whatever its grant carries.
///
/// The free options are listed, so a new option is an admin's until it is added to them.
fn admins_option(deployer: &Deployer<'_>, route: &HttpRoute) -> Option<&'static str> {
    let with_free_options = HttpRoute {
        name: route.name.clone(),
        host: route.host.clone(),
        path: route.path.clone(),
        target: route.target.clone(),
        auth_secret: route.auth_secret.clone(),
        headers: route.headers.clone(),
        allowed: route.allowed.clone(),
        timeout_ms: route.timeout_ms,
        request_headers: route.request_headers.clone(),
        compresses: route.compresses,
        sticky_cookie: route.sticky_cookie.clone(),
        error_page: route.error_page.clone(),
        login: route.login.clone(),
        is_behind_front: route.is_behind_front,
        ..HttpRoute::default()
    };
    if *route != with_free_options {
        return Some("it has an admin's option, such as shared=true");
    }
    let is_foreign = |kind: Kind, name: &str| {
        let object = deployer.swarm.object(kind, ObjectId(0), name);
        object.and_then(|(_, labels)| stack_of(labels)) != Some(deployer.stack)
    };
    if route.auth_secret.as_deref().is_some_and(|name| is_foreign(Kind::Secret, name)) {
        return Some("its auth= secret is not one of the stack's own");
    }
    if route.error_page.as_deref().is_some_and(|name| is_foreign(Kind::Config, name)) {
        return Some("its error-page= config is not one of the stack's own");
    }
    None
}
