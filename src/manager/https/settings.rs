//! Validates the settings that `skep https enable` stores.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use ureq::http::Uri;

use super::{claims, is_entry};
use crate::constraint::{Constraint, host};
use crate::records::{Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::object::Node;
use skep_base::types::workload::addresses::is_relative;
use skep_base::types::workload::https::{FloatingIp, HttpsSettings, forwarding_header, route};
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

impl Rules for HttpsSettings {
    const NOUN: &'static str = "HTTPS setting";
    const LIMIT: Limit =
        Limit { count: 1, bytes: 64 << 10, hint: "give --acme-ca only the roots of the ACME server's own certificate" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    /// Returns the settings unchanged, because they hold no secret.
    fn redacted(self) -> Self {
        // Every field is listed, so that a new field does not compile until somebody decides whether it is secret.
        let Self {
            email: _,
            accepts_terms: _,
            acme_url: _,
            acme_ca: _,
            entry_constraints: _,
            trusted_proxies: _,
            proxy_protocol: _,
            floating_ip: _,
            default_certificate: _,
            idle_timeout_ms: _,
            trusted_headers: _,
        } = &self;
        self
    }

    fn check_write(state: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(new) = new else { return Ok(()) };
        check_values(new)?;
        let nodes: Vec<_> = state.nodes().collect();
        check_nodes(&nodes, old, new)?;
        match claims::publishers(state, new).first() {
            Some((service, port)) => {
                let name = &service.spec.annotations.name;
                let hint =
                    format!("give it a route instead, after `skep service update --publish-rm TARGET_PORT {name}`");
                let message = format!("service {name} publishes port {port}, which the entry nodes need");
                Err(Status::new(Code::FailedPrecondition, message).with_hint(hint))
            }
            None => Ok(()),
        }
    }
}

/// Checks what can be checked without looking at the swarm.
fn check_values(settings: &HttpsSettings) -> Result<(), Status> {
    if let Some(email) = &settings.email
        && !is_email(email)
    {
        return Err(invalid(format!("--email: {email:.80?} is not one email address"), "write it like op@example.com"));
    }
    if settings.acme_url.as_ref().is_some_and(|url| !is_https_url(url)) {
        let hint = "name the server's directory, like https://acme-staging-v02.api.letsencrypt.org/directory";
        return Err(invalid("--acme-url must be an https:// URL without a login".to_owned(), hint));
    }
    if let Some(pem) = &settings.acme_ca {
        check_roots(pem)?;
    }
    if settings.entry_constraints.len() > MAX_ITEMS || settings.trusted_proxies.len() > MAX_ITEMS {
        return Err(invalid(format!("--constraint and --trusted-proxy take at most {MAX_ITEMS} values each"), ""));
    }
    if let Some(names) = &settings.trusted_headers
        && (names.len() > MAX_ITEMS || names.iter().any(|name| forwarding_header(name).as_ref() != Ok(name)))
    {
        let message = format!("--trusted-header takes at most {MAX_ITEMS} names of forwarding headers");
        return Err(invalid(message, "write each like x-forwarded-host"));
    }
    for text in &settings.entry_constraints {
        let hint = "write it like node.labels.entry==true";
        Constraint::parse(text).map_err(|why| invalid(format!("--constraint {text:.80?}: {why:.200}"), hint))?;
    }
    if settings.proxy_protocol && settings.trusted_proxies.is_empty() {
        let hint = "name the load balancer with --trusted-proxy, or add --proxy-protocol=false";
        return Err(invalid(
            "the PROXY protocol is taken only from trusted proxies, and there is none".to_owned(),
            hint,
        ));
    }
    if let Some(host) = settings.default_host()
        && !route::syntax::host(host).is_ok_and(|normalized| normalized == host)
    {
        let hint = "name a host that has a certificate, in lower case, or write self-signed";
        return Err(invalid(format!("--default-certificate: {host:.80?} is not a host"), hint));
    }
    if settings.idle_timeout_ms.is_some_and(|timeout_ms| !IDLE_TIMEOUTS_MS.contains(&timeout_ms)) {
        let hint = "choose a little more than the idle timeout of the proxy in front";
        return Err(invalid("--idle-timeout must be from 1s to 1h".to_owned(), hint));
    }
    match &settings.floating_ip {
        Some(floating_ip) => check_floating_ip(floating_ip),
        None => Ok(()),
    }
}

fn check_floating_ip(FloatingIp { address, hook }: &FloatingIp) -> Result<(), Status> {
    let is_ipv4_in_ipv6_form = address.to_canonical() != *address;
    if is_relative(*address) || is_ipv4_in_ipv6_form {
        let hint = "give a free address of the entry nodes' network, or one that the provider can move";
        return Err(invalid(format!("--floating-ip: {address} cannot move between nodes"), hint));
    }
    if let Some(path) = hook
        && !is_plain_path(path)
    {
        return Err(invalid(
            format!("--floating-ip-hook: {path:.80?} is not an absolute path of letters, digits and ._+-"),
            "name a program that each entry node has; put arguments into a script",
        ));
    }
    Ok(())
}

/// Checks the constraints and the floating address against the nodes. Unchanged values are not checked. Otherwise the
/// loss of a node could make every later change of the settings fail.
fn check_nodes(nodes: &[&Node], old: Option<&HttpsSettings>, new: &HttpsSettings) -> Result<(), Status> {
    let refused = |message: String, hint: &str| Err(Status::new(Code::FailedPrecondition, message).with_hint(hint));

    // New constraints must match at least one node.
    let constraints = &new.entry_constraints;
    let are_unchanged = old.is_some_and(|old| old.entry_constraints == *constraints);
    let has_new_constraints = !constraints.is_empty() && !are_unchanged;
    if has_new_constraints && !nodes.iter().any(|node| is_entry(new, node)) {
        let message = format!("no node matches {:.300}, so there would be no entry node", constraints.join(" and "));
        return refused(message, "label the nodes first, with `skep node update`; `skep node ls` lists them");
    }

    // A new floating address must not belong to a node.
    let address_of = |settings: &HttpsSettings| settings.floating_ip.as_ref().map(|floating| floating.address);
    let Some(address) = address_of(new) else { return Ok(()) };
    if old.and_then(address_of) == Some(address) {
        return Ok(());
    }
    match nodes.iter().find(|node| is_own_address(node, address)) {
        Some(node) => refused(
            format!("--floating-ip: {address} is an address of node {}", node.description.hostname),
            "give an address that no machine has; the entry nodes add and remove it",
        ),
        None => Ok(()),
    }
}

/// Whether `address` is a permanent address of the node.
fn is_own_address(node: &Node, address: IpAddr) -> bool {
    if host(node).parse() == Ok(address) {
        return true;
    }
    node.description.link_addresses().any(|link| {
        // A /32 or /128 address on an interface is not counted, because it may be a leftover floating address.
        let is_single_address = link.prefix_len() >= link.max_prefix_len();
        link.addr() == address && !is_single_address
    })
}

/// Checks that the text holds only valid certificates. A private key is refused, because everybody who may read the
/// settings would see the key.
fn check_roots(pem: &str) -> Result<(), Status> {
    let hint = "give a PEM file with only the root certificate of the ACME server";
    if pem.contains("PRIVATE KEY") {
        return Err(invalid("--acme-ca: the file holds a private key".to_owned(), hint));
    }
    // If any PEM block is unreadable, the list is empty, and so the file is refused below.
    let parsed_roots: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let roots = parsed_roots.unwrap_or_default();
    let (valid_count, damaged_count) = RootCertStore::empty().add_parsable_certificates(roots);
    if valid_count == 0 || damaged_count > 0 {
        return Err(invalid("--acme-ca: the file holds no certificate, or a damaged one".to_owned(), hint));
    }
    Ok(())
}

/// Whether the text is one plain email address. The check is strict because the address becomes a `mailto:` URL, in
/// which a comma or a question mark has a meaning.
fn is_email(text: &str) -> bool {
    if text.len() > 254 {
        return false;
    }
    let Some((user, domain)) = text.split_once('@') else { return false };
    let is_valid_domain = domain.contains('.') && domain.split('.').all(|label| is_word(label, "-"));
    is_word(user, "._+-'=") && is_valid_domain
}

/// Whether the text is not empty, and has only ASCII letters, digits and the characters of `punctuation`.
fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Whether the text is an `https://` URL with a host, and without a login.
pub(super) fn is_https_url(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let Some(authority) = uri.authority() else { return false };
    let has_plain_host = !authority.host().is_empty() && !authority.as_str().contains('@');
    text.len() <= 1000 && uri.scheme_str() == Some("https") && has_plain_host
}

fn is_plain_path(path: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._+-".contains(c);
    path.starts_with('/') && !path.ends_with('/') && path.len() <= 255 && path.chars().all(is_plain)
}

fn invalid(message: String, hint: &str) -> Status {
    Status::new(Code::InvalidArgument, message).with_hint(hint)
}

const MAX_ITEMS: usize = 64;
const IDLE_TIMEOUTS_MS: RangeInclusive<u64> = 1000..=3_600_000;

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use skep_base::pki::testing;

    /// Returns the message of the refusal, or nothing.
    fn check(old: Option<Value>, new: &Value) -> String {
        let read = |json: Value| serde_json::from_value::<HttpsSettings>(json).expect("settings");
        let mut node = super::super::judge::tests::node(1);
        let links = ["192.0.2.7/24", "192.0.2.9/32"].map(|it| it.parse().expect("an address"));
        node.description.update_facts(|facts| facts.link_addresses = links.to_vec());
        let old = old.map(read);
        let new = read(new.clone());
        let checked = check_values(&new).and_then(|()| check_nodes(&[&node], old.as_ref(), &new));
        checked.err().map(|status| status.message).unwrap_or_default()
    }

    #[test]
    fn the_leader_refuses_each_bad_value() {
        let root = testing::root(1).certificate_pem().to_owned();
        let floating =
            |address: &str, hook: Option<&str>| json!({ "floating_ip": { "address": address, "hook": hook } });
        for (settings, refusal) in [
            (json!({}), ""),
            (json!({ "email": "o.p+x@example.com", "acme_url": "https://[::1]:14000/dir", "acme_ca": root }), ""),
            (json!({ "email": "op" }), "not one email address"),
            (json!({ "email": "a@example.com,b@example.com" }), "not one email address"),
            (json!({ "acme_url": "http://example.com/dir" }), "must be an https:// URL"),
            (json!({ "acme_url": "https://a:b@example.com/dir" }), "without a login"),
            (json!({ "acme_ca": "hello" }), "holds no certificate"),
            (json!({ "acme_ca": root.clone() + "-----BEGIN PRIVATE KEY-----" }), "holds a private key"),
            (json!({ "entry_constraints": ["node.hostname==n1"] }), ""),
            (json!({ "entry_constraints": ["node.hostname"] }), "needs the operator"),
            (json!({ "entry_constraints": ["node.hostname==n2"] }), "no node matches node.hostname==n2"),
            (json!({ "proxy_protocol": true }), "only from trusted proxies"),
            (json!({ "proxy_protocol": true, "trusted_proxies": ["10.0.0.0/8"] }), ""),
            (floating("192.0.2.9", Some("/usr/local/bin/move-ip.sh")), ""),
            (json!({ "default_certificate": "self-signed" }), ""),
            (json!({ "default_certificate": "*.example.com" }), ""),
            (json!({ "default_certificate": "cert.pem/x" }), "is not a host"),
            (json!({ "idle_timeout_ms": 620_000 }), ""),
            (json!({ "trusted_headers": ["forwarded", "x-forwarded-host"] }), ""),
            (json!({ "trusted_headers": ["x-forwarded-a b"] }), "names of forwarding headers"),
            (json!({ "idle_timeout_ms": 0 }), "from 1s to 1h"),
            (floating("127.0.0.2", None), "cannot move"),
            (floating("10.0.0.1", None), "an address of node n1"),
            (floating("192.0.2.7", None), "an address of node n1"),
            (floating("192.0.2.9", Some("move-ip")), "not an absolute path"),
            (floating("192.0.2.9", Some("/bin/a\"\nb")), "not an absolute path"),
        ] {
            let message = check(None, &settings);
            assert!(message.contains(refusal) && message.is_empty() == refusal.is_empty(), "{settings}: {message}");
        }
    }

    #[test]
    fn a_node_that_has_lost_its_label_blocks_no_other_change() {
        let old = json!({ "entry_constraints": ["node.labels.entry==true"] });
        let new = json!({ "entry_constraints": ["node.labels.entry==true"], "email": "op@example.com" });
        assert_eq!(check(Some(old), &new), "");
    }
}
