//! Keeps a service's registry login across updates, as long as its image stays in the same registry.
//!
//! Reads redact the login. A spec that a client reads and edits therefore has none, so the update must copy it.

use skep_base::image::login::{holds_login, is_same_registry};
use skep_base::image::reference::Reference;
use skep_base::types::object::{ContainerSpec, Runtime, Service, ServiceSpec};

/// If `new` has no login, copies the login for the same registry from the service's current or previous spec.
pub(super) fn carry_over(old: &Service, new: &mut ServiceSpec) {
    let Runtime::Container(new) = &mut new.task.runtime else { return };
    let specs = std::iter::once(&old.spec).chain(old.previous_spec.as_deref());
    let same = specs.filter_map(|it| it.task.container()).find(|it| is_same_registry(&registry(it), &registry(new)));
    if new.registry_auth.0.is_empty()
        && let Some(same) = same
    {
        new.registry_auth = same.registry_auth.clone();
    }
}

/// Records which registry the login is for, before the login is redacted from `spec`. Writes discard this entry.
pub(super) fn name_registry(spec: &mut ServiceSpec) {
    if let Some(container) = spec.task.container().filter(|it| holds_login(&it.registry_auth)) {
        spec.annotations.indices.insert(INDEX.to_owned(), registry(container));
    }
}

/// Returns a warning if replacing the spec `read` with `new` drops the login, because the registry changes.
pub fn warning(read: &ServiceSpec, new: &ServiceSpec) -> Option<String> {
    let name = &read.annotations.name;
    let from = read.annotations.indices.get(INDEX)?;
    let to = registry(new.task.container().filter(|it| !it.is_host() && !holds_login(&it.registry_auth))?);
    (!is_same_registry(from, &to)).then(|| {
        format!("the login of {name} for {from} is not sent to {to}; if that needs one, pass --with-registry-auth")
    })
}

/// The image's registry. An unparsable reference is returned whole, so that it matches only itself.
fn registry(container: &ContainerSpec) -> String {
    Reference::parse(&container.image).map_or_else(|_| container.image.clone(), |it| it.registry)
}

const INDEX: &str = "registry-login";
