//! Finds the hosts whose certificate `skep cert add` would change, and whether browsers accept the new one.

use std::collections::BTreeMap;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;

use skep_base::outbound::tls;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{Certificate, Source};
use skep_base::types::workload::https::status::RouteStatus;

/// What a new certificate does to the hosts of the routes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The hosts that get the new certificate.
    pub changed: Vec<String>,
    /// Those of them that browsers accept now, and would refuse afterwards.
    pub distrusted: Vec<String>,
}

impl Changes {
    /// Compares what is served now with what is served after `new` is stored.
    pub fn of(
        routes: &[RouteStatus],
        stored: &[Certificate],
        new: &Certificate,
        roots: &RootCertStore,
        now: Timestamp,
    ) -> Self {
        // Browsers never see the certificate of a host whose routes all have `tls=front`.
        let mut is_direct_by_host = BTreeMap::<&str, bool>::new();
        for route in routes {
            let host = route.address.split('/').next().unwrap_or_default();
            *is_direct_by_host.entry(host).or_default() |= !route.is_behind_front;
        }

        let is_new_trusted = is_trusted(new, roots, now);
        let mut changes = Self::default();
        for (host, is_direct) in is_direct_by_host {
            let kept = stored.iter().filter(|certificate| certificate.name != new.name);
            let after = Certificate::best_for(kept.chain([new]), host, now);
            if after.is_none_or(|after| after.name != new.name) {
                continue;
            }
            changes.changed.push(host.to_owned());
            let before = Certificate::best_for(stored, host, now);
            if is_direct && !is_new_trusted && before.is_some_and(|before| is_trusted(before, roots, now)) {
                changes.distrusted.push(host.to_owned());
            }
        }
        changes
    }
}

/// Returns the roots that this machine trusts. They stand for those of the visitors' browsers.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Lists hosts for people, and leaves out the end of a long list.
pub fn list(hosts: &[String]) -> String {
    if hosts.len() <= NAMED_HOSTS {
        return hosts.join(", ");
    }
    format!("{} and {} more", hosts[..NAMED_HOSTS].join(", "), hosts.len() - NAMED_HOSTS)
}

/// Whether the site's clients accept the certificate. They are taken to trust the swarm's ACME server, even if this
/// machine does not.
fn is_trusted(certificate: &Certificate, roots: &RootCertStore, now: Timestamp) -> bool {
    if certificate.source == Source::Acme {
        return certificate.is_valid(now);
    }
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate.chain.as_bytes()).flatten().collect();
    let Some((own, intermediates)) = chain.split_first() else { return false };
    let Ok(parsed) = ParsedCertificate::try_from(own) else { return false };
    let time = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
    let algorithms = tls::provider().signature_verification_algorithms;
    verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, time, algorithms.all).is_ok()
}

const NAMED_HOSTS: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn certificate(name: &str, host: &str, source: Source) -> Certificate {
        let key = rcgen::KeyPair::generate().unwrap();
        let chain = rcgen::CertificateParams::new([host.to_owned()]).unwrap().self_signed(&key).unwrap().pem();
        let hosts = vec![host.to_owned()];
        let not_after = Timestamp(NOW.0 + 1000);
        Certificate { name: name.to_owned(), hosts, source, chain, not_after, ..Certificate::default() }
    }

    #[test]
    fn an_origin_certificate_is_questioned_only_where_browsers_would_meet_it() {
        let route = |address: &str, is_behind_front| RouteStatus {
            address: address.to_owned(),
            is_behind_front,
            ..RouteStatus::default()
        };
        let routes =
            [route("a.x.test/api", false), route("b.x.test", true), route("c.x.test", false), route("y.test", false)];
        let stored = ["a.x.test", "b.x.test", "y.test"].map(|host| certificate(host, host, Source::Acme));
        let origin = certificate("origin", "*.x.test", Source::Own);

        let mut roots = RootCertStore::empty();
        let changes = Changes::of(&routes, &stored, &origin, &roots, NOW);
        assert_eq!(changes.changed, ["a.x.test", "b.x.test", "c.x.test"]);
        assert_eq!(changes.distrusted, ["a.x.test"]);

        roots.add(CertificateDer::from_pem_slice(origin.chain.as_bytes()).unwrap()).unwrap();
        assert!(Changes::of(&routes, &stored, &origin, &roots, NOW).distrusted.is_empty());
    }
}
