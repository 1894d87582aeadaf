//! A service's registry login belongs to the registry of the image that it was stored with.
//!
//! Reads do not show a login, so a spec that was read and edited has none, and an update must carry it over.

use crate::base::image::login::{holds_login, is_same_registry};
use crate::base::image::reference::Reference;
use crate::base::types::object::{ContainerSpec, Runtime, Service, ServiceSpec};

/// Gives a spec without a login the one that the service has, or had before its last update, for the same registry.
pub(super) fn carry_over(old: &Service, new: &mut ServiceSpec) {
    let Runtime::Container(new) = &mut new.task.runtime else { return };
    let specs = std::iter::once(&old.spec).chain(old.previous_spec.as_deref());
    let same = specs.filter_map(|it| it.task.container()).find(|it| is_same_registry(&registry(it), &registry(new)));
    if let Some(same) = same.filter(|_| new.registry_auth.0.is_empty()) {
        new.registry_auth = same.registry_auth.clone();
    }
}

/// Names the registry of the login in a spec that is about to be shown without it. A write discards the name.
pub(super) fn name_registry(spec: &mut ServiceSpec) {
    if let Some(container) = spec.task.container().filter(|it| holds_login(&it.registry_auth)) {
        spec.annotations.indices.insert(INDEX.to_owned(), registry(container));
    }
}

/// What to tell a client that replaces a spec that it has read, if that leaves the service without its login.
pub(crate) fn warning(read: &ServiceSpec, new: &ServiceSpec) -> Option<String> {
    let (name, from) = (&read.annotations.name, read.annotations.indices.get(INDEX)?);
    let to = registry(new.task.container().filter(|it| !it.is_host() && !holds_login(&it.registry_auth))?);
    (!is_same_registry(from, &to)).then(|| {
        format!("the login of {name} for {from} is not sent to {to}; if that needs one, pass --with-registry-auth")
    })
}

/// A name that skep cannot read shares a registry only with itself.
fn registry(container: &ContainerSpec) -> String {
    Reference::parse(&container.image).map_or_else(|_| container.image.clone(), |it| it.registry)
}

const INDEX: &str = "registry-login";
