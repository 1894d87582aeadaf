//! Keeps a deployer from taking the place of a login service.
//!
//! `forward-auth=` names its login service, which may not be deployed yet, or may have been removed. Whoever creates a
//! service of that name would decide who gets into the site. Whoever has the host of the sign-in page would get the
//! visitors' passwords.

use super::{Denial, Deployer, denied, specs};
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::https::route::{self, HttpRoute, Login};

/// Checks that the deployer may write `new`, in place of `old` or as a new service.
pub(super) fn check(deployer: &Deployer<'_>, old: Option<&ServiceSpec>, new: &ServiceSpec) -> Result<(), Denial> {
    let old_routes = old.map(|old| route::of(&old.annotations.labels)).unwrap_or_default();
    let new_routes = route::of(&new.annotations.labels);
    let is_new = |route: &&HttpRoute| {
        !old_routes.iter().any(|old| old.address() == route.address() && old.target == route.target)
    };
    let added_routes: Vec<&HttpRoute> = new_routes.iter().filter(is_new).collect();
    if old.is_some() && added_routes.is_empty() {
        return Ok(());
    }

    // A previous spec counts too, because a rollback brings its routes back.
    let all_specs = deployer.swarm.all_services().into_iter().flat_map(specs);
    for protected in all_specs.flat_map(|spec| route::of(&spec.annotations.labels)) {
        let Some(login) = &protected.login else { continue };
        let (key, why) = if login.service.eq_ignore_ascii_case(&new.annotations.name) {
            ("name", "a route has it as its login service")
        } else if added_routes.iter().any(|route| takes_requests_of(deployer, route, &protected, login)) {
            ("labels", "the host of its route belongs to a site with a login, or to the sign-in page of one")
        } else {
            continue;
        };
        let message = format!("the deployer {} may not write {} like this: {why}", deployer.name, deployer.object);
        return Err(denied(key, &message, "choose another name or host, or let an admin deploy this once"));
    }
    Ok(())
}

/// Whether `route` is on the host of the `protected` route, or would serve the host of its sign-in page.
fn takes_requests_of(deployer: &Deployer<'_>, route: &HttpRoute, protected: &HttpRoute, login: &Login) -> bool {
    if route.host == protected.host {
        // All routes of a preview on such a host get the grant's login, and `granted` keeps it off other stacks' hosts.
        let has_granted_login = deployer.user.options_for(&route.host).is_some_and(|options| options.login.is_some());
        return !(deployer.is_preview && has_granted_login);
    }
    let Some(rest) = login.sign_in.as_deref().and_then(|url| url.strip_prefix("https://")) else { return false };
    let sign_in_host = rest.split(['/', ':']).next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
    let wildcard = sign_in_host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    route.host == sign_in_host || Some(&route.host) == wildcard.as_ref()
}
