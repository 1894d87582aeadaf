//! Decides which images a deployer may run.
//!
//! A deployer may run the images that were pushed for its stack, and the images of public registries. Any other image
//! is allowed only if a service of the stack already uses its repository, in its current or previous spec. A deployer
//! may replace such an image, although it may not remove other admin-only settings.
//! Changing images is a deployer's job.

use super::restricted::Restricted;
use super::{Denial, Deployer, Edit, specs, stack_of};
use skep_base::image::login::{holds_login, is_same_registry};
use skep_base::image::reference::{DOCKER_HUB, Reference};
use skep_base::outbound::dial::split_port;
use skep_base::types::object::{ContainerSpec, ServiceSpec};
use skep_base::types::workload::{image, pushed};

/// Checks that the deployer may use the image and the registry login of `spec`.
pub(super) fn check(deployer: &Deployer<'_>, spec: &ServiceSpec) -> Result<(), Denial> {
    let Some(new) = spec.task.container() else { return Ok(()) };
    // The image `host` is not pulled. The module `restricted` decides who may use it.
    if new.is_host() {
        return Ok(());
    }

    // Collect the containers in the stored service's current and previous spec.
    let same_service = deployer.services().filter(|service| service.spec.annotations.name == spec.annotations.name);
    let stored: Vec<&ContainerSpec> = same_service.flat_map(specs).filter_map(|spec| spec.task.container()).collect();

    // Refuse a login that the service does not have yet, because it would replace the login that an admin has set.
    // A spec without a login is fine: the service then keeps its stored login.
    let has_login = !new.registry_auth.0.is_empty();
    if has_login && !stored.iter().any(|container| container.registry_auth == new.registry_auth) {
        let login = Restricted::new("--with-registry-auth", "a registry login");
        let hint = "leave the flag out: a service keeps the login with which an admin has deployed it";
        let Denial { key, status } = deployer.refusal(Edit::Add, &login);
        return Err(Denial { key, status: status.with_hint(hint) });
    }

    // An image that needs an admin is still allowed if the stack already uses its repository.
    let Some(why) = why_restricted(deployer, new, &stored) else { return Ok(()) };
    let mut stack_containers = deployer.services().flat_map(specs).filter_map(|spec| spec.task.container());
    if stack_containers.any(|container| is_same_repository(&container.image, &new.image)) {
        return Ok(());
    }
    let setting = Restricted::new("image", format!("the image {:.120}", image::without_digest(&new.image)));
    Err(deployer.refusal(Edit::Add, &setting.because(why)))
}

/// Returns why only an admin may choose the image of `new`, or `None` if a deployer may choose it too.
///
/// `stored` holds the container specs from the current and the previous spec of the same service.
fn why_restricted(deployer: &Deployer<'_>, new: &ContainerSpec, stored: &[&ContainerSpec]) -> Option<&'static str> {
    let Some(reference) = parse_name(&new.image) else {
        return Some("it is an id or no name, and may be any image of a node");
    };
    if pushed::stack_of(&new.image).as_deref() == Some(deployer.stack) {
        return None;
    }
    if pushed::is_reserved(&new.image) || deployer.swarm.is_pushed(&new.image) {
        return Some("it is a pushed image that is not the stack's own");
    }
    if may_be_private(&reference.registry) {
        return Some("its registry has an address, a port or a local name, and nodes dial it from their own network");
    }
    // Official images of Docker Hub are public. A login gives no extra access to them, so skip the checks of logins.
    if reference.registry == DOCKER_HUB && reference.repository.starts_with("library/") {
        return None;
    }
    if stored.iter().any(|container| has_login_for(container, &reference.registry)) {
        return Some("it would be pulled with the login that an admin has given the service");
    }
    if is_pulled_with_foreign_login(deployer, &new.image) {
        return Some("another stack pulls it with a login, so nodes have it");
    }
    None
}

/// Returns whether a registry may be on the nodes' own network: it has a port, an IP address, or a local name.
fn may_be_private(registry: &str) -> bool {
    let (host, port) = split_port(registry);
    // A host without a dot is a local name.
    let Some((_, last_label)) = host.rsplit_once('.') else { return true };
    let is_ip_address = !last_label.starts_with(|c: char| c.is_ascii_alphabetic());
    port.is_some() || is_ip_address || last_label.eq_ignore_ascii_case("localhost")
}

fn has_login_for(container: &ContainerSpec, registry: &str) -> bool {
    let Some(reference) = parse_name(&container.image) else { return false };
    is_same_registry(&reference.registry, registry) && holds_login(&container.registry_auth)
}

/// Returns whether a service outside the deployer's stack pulls from the repository of `image` with a login.
fn is_pulled_with_foreign_login(deployer: &Deployer<'_>, image: &str) -> bool {
    let all_specs = deployer.swarm.all_services().into_iter().flat_map(specs);
    let foreign_specs = all_specs.filter(|spec| stack_of(&spec.annotations.labels) != Some(deployer.stack));
    let mut containers = foreign_specs.filter_map(|spec| spec.task.container());
    containers.any(|container| holds_login(&container.registry_auth) && is_same_repository(&container.image, image))
}

/// Parses an image's name. Returns `None` if the name is malformed, or if an engine could read it as an image id.
/// A prefix of an id counts as an id.
fn parse_name(image: &str) -> Option<Reference> {
    let may_be_id = image.starts_with("sha256:") || image.bytes().all(|byte| byte.is_ascii_hexdigit());
    if may_be_id { None } else { Reference::parse(image).ok() }
}

/// Returns whether two images come from the same repository. An id or a malformed name matches only itself.
fn is_same_repository(one: &str, other: &str) -> bool {
    match (parse_name(one), parse_name(other)) {
        (Some(one), Some(other)) => one.familiar_name() == other.familiar_name(),
        _ => one == other,
    }
}
