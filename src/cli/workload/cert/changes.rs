//! Finds the hosts whose certificate `skep cert add` would change, and whether browsers accept the new one.

use std::collections::BTreeSet;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;

use skep_base::outbound::tls;
use skep_base::types::Timestamp;
use skep_base::types::object::Service;
use skep_base::types::workload::https::certificate::{Certificate, Source};
use skep_base::types::workload::https::{mounted, route};

/// The swarm's certificates, and the services that use them.
pub struct Usage<'a> {
    pub services: &'a [Service],
    pub stored: &'a [Certificate],
    pub roots: &'a RootCertStore,
    pub now: Timestamp,
}

/// What a new certificate does to the hosts of routes and of mounted certificates.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The hosts that get the new certificate.
    pub changed: BTreeSet<String>,
    /// Those of them whose clients would refuse it. Clients never see the certificate of a route with `tls=front`.
    pub refused: BTreeSet<String>,
    /// Those of the refused hosts that have a trusted certificate now.
    pub distrusted: BTreeSet<String>,
}

impl Usage<'_> {
    /// Whether `new` seems to be a CDN's origin certificate: it is untrusted, covers a host with `tls=front`, and no other
    /// host needs it. One from a company's own authority is needed by the hosts that have no trusted certificate.
    pub fn is_meant_for_front(&self, new: &Certificate) -> bool {
        if self.is_trusted(new) {
            return false;
        }
        // A renewal keeps the reach of the certificate that it replaces.
        if let Some(replaced) = self.stored.iter().find(|stored| stored.name == new.name) {
            return replaced.is_for_front;
        }
        let front_hosts = route::front_hosts(self.services);
        let changes = self.changes(new);
        let is_needed_elsewhere = changes.refused.difference(&changes.distrusted).any(|it| !front_hosts.contains(it));
        front_hosts.iter().any(|host| new.covers(host)) && !is_needed_elsewhere
    }

    /// Compares what is used now with what is used after `new` is stored.
    pub fn changes(&self, new: &Certificate) -> Changes {
        let mut afterwards = self.stored.to_vec();
        afterwards.retain(|stored| stored.name != new.name);
        afterwards.push(new.clone());
        let front_hosts = route::front_hosts(self.services);
        let is_new_trusted = self.is_trusted(new);

        let mut changes = Changes::default();
        let mut note = |host: &str, is_direct: bool, before: Option<&Certificate>, after: Option<&Certificate>| {
            if after.is_none_or(|after| after.name != new.name) {
                return;
            }
            changes.changed.insert(host.to_owned());
            if is_direct && !is_new_trusted {
                changes.refused.insert(host.to_owned());
                if before.is_some_and(|before| self.is_trusted(before)) {
                    changes.distrusted.insert(host.to_owned());
                }
            }
        };
        for service in self.services {
            let labels = &service.spec.annotations.labels;
            for route in route::of(labels).iter().filter(|route| !route.is_for_challenges()) {
                let before = Certificate::served_for(self.stored, &route.host, &front_hosts, self.now);
                let after = Certificate::served_for(&afterwards, &route.host, &front_hosts, self.now);
                note(&route.host, !route.is_behind_front, before, after);
            }
            for host in mounted::hosts(labels) {
                let before = mounted::choose(self.stored, &host, self.now);
                let after = mounted::choose(&afterwards, &host, self.now);
                let is_direct = true;
                note(&host, is_direct, before, after);
            }
        }
        changes
    }

    /// Whether the site's clients accept the certificate, once it is valid. They are taken to trust the swarm's ACME
    /// server, even if this machine does not.
    pub fn is_trusted(&self, certificate: &Certificate) -> bool {
        if certificate.source == Source::Acme {
            return certificate.is_valid(self.now);
        }
        let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate.chain.as_bytes()).flatten().collect();
        let Some((own, intermediates)) = chain.split_first() else { return false };
        let Ok(parsed) = ParsedCertificate::try_from(own) else { return false };
        let time = UnixTime::since_unix_epoch(Duration::from_millis(self.now.max(certificate.not_before).0));
        let algorithms = tls::provider().signature_verification_algorithms;
        verify_server_cert_signed_by_trust_anchor(&parsed, self.roots, intermediates, time, algorithms.all).is_ok()
    }
}

/// Returns the roots that this machine trusts. They stand for those of the visitors' browsers.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Lists hosts for people, and leaves out the end of a long list.
pub fn list(hosts: &BTreeSet<String>) -> String {
    let named: Vec<&str> = hosts.iter().take(NAMED_HOSTS).map(String::as_str).collect();
    match hosts.len() - named.len() {
        0 => named.join(", "),
        others => format!("{} and {others} more", named.join(", ")),
    }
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

    /// Returns a service with a direct site `a`, a site `b` behind a proxy, and the mounted certificate of `c`.
    fn service() -> Service {
        let mut service = Service::default();
        for (key, text) in [
            ("skep.route.a", "a.x.test:80"),
            ("skep.route.b", "host=b.x.test,port=80,tls=front"),
            ("skep.certificate", "c.x.test"),
        ] {
            service.spec.annotations.labels.insert(key.to_owned(), text.to_owned());
        }
        service
    }

    #[test]
    fn an_origin_certificate_is_questioned_only_where_clients_would_meet_it() {
        let stored = ["b.x.test", "c.x.test"].map(|host| certificate(host, host, Source::Acme));
        let origin = certificate("origin", "*.x.test", Source::Own);
        let check = |new: &Certificate, roots: &RootCertStore| {
            let changes = Usage { services: &[service()], stored: &stored, roots, now: NOW }.changes(new);
            [list(&changes.changed), list(&changes.refused), list(&changes.distrusted)]
        };
        let mut roots = RootCertStore::empty();
        assert_eq!(check(&origin, &roots), ["a.x.test, b.x.test, c.x.test", "a.x.test, c.x.test", "c.x.test"]);
        assert_eq!(check(&Certificate { is_for_front: true, ..origin.clone() }, &roots), ["b.x.test", "", ""]);
        roots.add(CertificateDer::from_pem_slice(origin.chain.as_bytes()).unwrap()).unwrap();
        assert_eq!(check(&origin, &roots), ["a.x.test, b.x.test, c.x.test", "", ""]);
    }

    #[test]
    fn an_untrusted_certificate_is_for_the_proxy_unless_another_host_needs_it_and_a_renewal_keeps_its_reach() {
        let check = |host: &str, stored: &[Certificate]| {
            let usage = Usage { services: &[service()], stored, roots: &RootCertStore::empty(), now: NOW };
            usage.is_meant_for_front(&certificate("new", host, Source::Own))
        };
        let ordered = [certificate("ordered", "*.x.test", Source::Acme)];
        assert!(check("*.x.test", &ordered) && check("b.x.test", &[]));
        assert!(!check("*.x.test", &[]) && !check("a.x.test", &ordered));
        for is_for_front in [false, true] {
            let replaced = Certificate { is_for_front, ..certificate("new", "b.x.test", Source::Own) };
            assert_eq!(check("b.x.test", &[replaced]), is_for_front);
        }
    }
}
