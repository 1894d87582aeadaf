//! The feature level that a route needs, and how a route stays closed on a node that is too old for it.
//!
//! An older daemon or shim skips the JSON fields that it does not know, and would serve a route without its protection.
//! So such a route travels *sealed*: two fields that every version knows have values that close the route, and their
//! real values are in a field that only newer versions know. The route is then closed wherever an old version has
//! read it, whether that is a daemon, its shim, or a shim that takes over after a downgrade.

use serde::{Deserialize, Serialize};

use super::HttpRoute;
use crate::types::api::FEATURE_LEVEL;
use crate::types::workload::harm::GUARD_LEVEL;
use crate::types::workload::https::{LEVEL, maintenance};

/// The real values of the fields that [`HttpRoute::seal`] has overwritten.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Seal {
    /// The feature level from which a node may open the seal.
    level: u32,
    auth_secret: Option<String>,
    timeout_ms: Option<u64>,
}

impl HttpRoute {
    /// Returns the feature level of the managers and entry nodes that know all options of this route.
    pub fn level(&self) -> u32 {
        if self.is_public || self.allows_bypass {
            return GUARD_LEVEL;
        }
        if self.error_page.is_some() {
            return maintenance::LEVEL;
        }
        let options_of_level_6 = [
            self.compresses,
            self.sticky_cookie.is_some(),
            self.is_behind_front,
            self.login.is_some(),
            !self.reserved_headers.is_empty(),
            !self.request_headers.is_empty(),
        ];
        if options_of_level_6.contains(&true) { 6 } else { LEVEL }
    }

    /// Returns the feature level below which an entry node must not serve this route. Compression, sticky sessions, the
    /// error page and the options for the guard do not count, because they protect nothing.
    pub fn level_to_serve(&self) -> u32 {
        Self {
            compresses: false,
            sticky_cookie: None,
            error_page: None,
            is_public: false,
            allows_bypass: false,
            ..self.clone()
        }
        .level()
    }

    /// Closes the route to the entry nodes below [`Self::level_to_serve`].
    pub fn seal(&mut self) {
        let level = self.level_to_serve();
        if level <= LEVEL || self.seal.is_some() {
            return;
        }
        // Every version answers 503 on a route with a timeout of 0, and refuses ambiguous paths on a route with a
        // secret. No secret has an empty name.
        let auth_secret = self.auth_secret.replace(String::new());
        let timeout_ms = self.timeout_ms.replace(0);
        self.seal = Some(Seal { level, auth_secret, timeout_ms });
    }

    /// Returns the route as it was before [`Self::seal`]. It stays closed if it needs a later version of skep.
    pub fn unsealed(&self) -> Self {
        let mut route = self.clone();
        if let Some(seal) = route.seal.take_if(|seal| seal.level <= FEATURE_LEVEL) {
            route.auth_secret = seal.auth_secret;
            route.timeout_ms = seal.timeout_ms;
        }
        route
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::workload::https::route::syntax;

    fn route(options: &str) -> HttpRoute {
        syntax::parse(&format!("host=a.test,port=80,{options}")).unwrap().remove(0)
    }

    fn sealed(options: &str) -> HttpRoute {
        let mut route = route(options);
        route.seal();
        route
    }

    #[test]
    fn an_older_entry_node_serves_a_route_whose_new_options_protect_nothing() {
        for (options, level) in [
            ("auth=staff", 5),
            ("compress=true", 6),
            ("sticky=true", 6),
            ("error-page=sorry", 7),
            ("public=true", 10),
            ("auth=staff,bypass=true", 10),
        ] {
            assert_eq!((route(options).level(), route(options).level_to_serve()), (level, 5));
            assert_eq!(sealed(options), route(options));
        }
    }

    #[test]
    fn a_sealed_route_opens_only_for_a_version_that_knows_its_options() {
        let options = "request-header=X-Role: guest,auth=staff,timeout=1m";
        let mut sent = sealed(options);
        sent.seal();
        assert_eq!(sent.unsealed(), route(options));

        let read_by_older = HttpRoute { seal: None, request_headers: Vec::new(), ..sent.clone() };
        assert_eq!(read_by_older.unsealed().timeout_ms, Some(0));
        sent.seal.as_mut().unwrap().level = FEATURE_LEVEL + 1;
        assert_eq!(sent.unsealed().timeout_ms, Some(0));
    }
}
