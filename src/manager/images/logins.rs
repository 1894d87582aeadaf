//! Finds the stored login with which a manager asks a registry for a client.

use skep_base::image::login::holds_login;
use skep_base::image::reference::Reference;
use skep_base::types::object::{Sensitive, Service};
use skep_consensus::store::State;

/// Returns the login of the most recently changed service that has one for the repository of `image`. It may be empty.
pub fn stored_for(state: &State, image: &str) -> Sensitive {
    let logins = state.services().filter(|service| uses_repository(service, image)).filter_map(|service| {
        let login = &service.spec.task.container()?.registry_auth;
        holds_login(login).then_some((service.meta.version, login))
    });
    logins.max_by_key(|(version, _)| *version).map(|(_, login)| login.clone()).unwrap_or_default()
}

/// Whether the service's image comes from the same repository as `image`.
pub fn uses_repository(service: &Service, image: &str) -> bool {
    let repository = |name: &str| Reference::parse(name).ok().map(|reference| reference.familiar_name());
    let own = service.spec.task.container().and_then(|container| repository(&container.image));
    own.is_some() && own == repository(image)
}
