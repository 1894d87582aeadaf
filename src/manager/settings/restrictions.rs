//! Finds the settings that ask for a restriction, and would have no effect.
//!
//! Other settings without effect only get [`warnings`](super::warnings). These are refused, because their author would
//! rely on them. A stored spec keeps them.

use skep_base::types::labels::{DOCKER_SOCKET, EXCLUSIVE, FIREWALL, PORT_ADDRESSES};
use skep_base::types::object::{NetworkSpec, ServiceSpec};
use skep_base::types::workload::https::route::{self, HttpRoute};
use skep_base::types::{Code, Status};

/// A restriction that would have no effect.
#[derive(Debug, PartialEq, Eq)]
pub struct Restriction {
    /// The setting, such as `the container label skep.firewall`.
    pub setting: String,
    /// How to get the restriction.
    pub hint: String,
}

/// Returns the restricting labels of `spec` that are in the wrong place, or have the wrong case or punctuation.
pub fn of_service(spec: &ServiceSpec) -> Vec<Restriction> {
    let labels = &spec.annotations.labels;
    let mut found = Vec::new();
    for own in [DOCKER_SOCKET.key, EXCLUSIVE.key, FIREWALL.key, PORT_ADDRESSES.key] {
        // The service has the setting, so a stray copy takes nothing away.
        if labels.contains_key(own) {
            continue;
        }
        let asks_for_it = |(key, value): &(&String, &String)| loosely(key) == loosely(own) && value.trim() != "none";
        let hint = format!("make it the label {own} of the service, with --label or under deploy.labels");
        for (key, _) in labels.iter().filter(asks_for_it) {
            found.push(Restriction { setting: format!("the label {key:?}"), hint: hint.clone() });
        }
        for (key, _) in spec.task.container().iter().flat_map(|container| &container.labels).filter(asks_for_it) {
            found.push(Restriction { setting: format!("the container label {key}"), hint: hint.clone() });
        }
    }
    found.extend(stray_routes(spec));
    found
}

/// Returns the protected routes whose labels are misspelt or misplaced, while another route may serve their pages.
fn stray_routes(spec: &ServiceSpec) -> Vec<Restriction> {
    let labels = &spec.annotations.labels;
    let of_service = labels.iter().filter(|(key, _)| route::name_in(key).is_none());
    let of_container = spec.task.container().into_iter().flat_map(|container| &container.labels);
    let mut found = Vec::new();
    for (key, text) in of_service.chain(of_container).filter(|(key, _)| loosely(key).starts_with("skep")) {
        let Ok(meant) = route::syntax::parse(text.trim()) else { continue };
        let routes = route::of(labels);
        let is_lost = |meant: &HttpRoute| {
            let is_in_effect = routes.iter().any(|route| route.is_protected() && route.address() == meant.address());
            meant.is_protected() && !is_in_effect && routes.iter().any(|route| route.port() == meant.port())
        };
        if meant.iter().any(is_lost) {
            let hint = "make it a label skep.route.NAME of the service, with --route or under deploy.labels".to_owned();
            found.push(Restriction { setting: format!("the protected route in the label {key:.80?}"), hint });
        }
    }
    found
}

/// Returns the restriction that an option of Docker's bridge driver asks for (Docker's manual, "Bridge network driver").
pub fn of_network_option(key: &str, value: &str) -> Option<Restriction> {
    let is_off = ["false", "f", "0"].contains(&value.to_ascii_lowercase().as_str());
    let remedy = match key.strip_prefix("com.docker.network.bridge.")? {
        "enable_icc" if is_off => "put services that must not reach each other on separate networks",
        "enable_ip_masquerade" if is_off => "make the network internal",
        "gateway_mode_ipv4" if value == "isolated" => "make the network internal",
        "host_binding_ipv4" if !["", "0.0.0.0", "::"].contains(&value) => "give each published port its address",
        _ => return None,
    };
    Some(Restriction { setting: format!("the option {key}"), hint: format!("delete the option, and {remedy}") })
}

/// Refuses a restriction without effect that `new` adds to the stored spec `old`.
pub(crate) fn check_service(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Result<(), Status> {
    let stored = old.map(of_service).unwrap_or_default();
    refuse(of_service(new).into_iter().find(|restriction| !stored.contains(restriction)))
}

/// Refuses a new network with a restriction that an overlay cannot apply.
pub(crate) fn check_network(spec: &NetworkSpec) -> Result<(), Status> {
    let mut options = spec.driver.iter().flat_map(|driver| &driver.options);
    refuse(options.find_map(|(key, value)| of_network_option(key, value)))
}

fn refuse(restriction: Option<Restriction>) -> Result<(), Status> {
    let Some(Restriction { setting, hint }) = restriction else { return Ok(()) };
    Err(Status::new(Code::InvalidArgument, format!("{setting} would have no effect")).with_hint(hint))
}

/// Returns a key without its case and the differences between its separators.
fn loosely(key: &str) -> String {
    key.trim().to_ascii_lowercase().replace(['_', '-'], ".")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labelled(labels: &[(&str, &str)]) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.annotations.labels.extend(labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        spec
    }

    #[test]
    fn a_protected_route_in_a_misspelt_label_is_refused_if_another_route_would_serve_it() {
        let admin = "host=a.test,path=/admin,port=80,auth=staff";
        let is_refused = |labels: &[(&str, &str)]| check_service(None, &labelled(labels)).is_err();
        assert!(is_refused(&[("skep.route", "a.test:80"), ("skep-route-admin", admin)]));
        assert!(!is_refused(&[("skep.route", "a.test:80"), ("skep.route.admin", admin), ("skep-route", admin)]));
        assert!(!is_refused(&[("skep.route", "a.test:80"), ("skep-route-www", "www.a.test:80")]));
        assert!(!is_refused(&[("skep-route-admin", admin)]));
    }

    #[test]
    fn only_a_write_that_adds_a_restriction_without_effect_is_refused() {
        let slip = labelled(&[("SKEP_FIREWALL", "5432")]);
        assert!(check_service(None, &slip).is_err() && check_service(Some(&labelled(&[])), &slip).is_err());
        assert_eq!(check_service(Some(&slip), &slip), Ok(()));
        for labels in [
            &[("SKEP_FIREWALL", "5432"), ("skep.firewall", "5432")][..],
            &[("SKEP_FIREWALL", "none")],
            &[("step.firewall", "5432")],
        ] {
            assert_eq!(check_service(None, &labelled(labels)), Ok(()), "{labels:?}");
        }
    }
}
