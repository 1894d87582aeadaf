//! Chooses the certificate of each host. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::sites::consists_of;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{Certificate, Source};

/// The certificates that the daemon has sent, and whether HAProxy has accepted or refused each.
#[derive(Default, Serialize, Deserialize)]
pub struct Keys {
    /// The certificates, by a digest of their name, chain and key.
    certificates: BTreeMap<String, Certificate>,
    /// The reason for each refused certificate, by its digest.
    refused: BTreeMap<String, String>,
    /// The digests of the certificates that some HAProxy process has loaded.
    accepted: BTreeSet<String>,
    /// The digest of the certificate for handshakes that name no host with a certificate.
    #[serde(skip)]
    default: Option<String>,
}

/// A line of HAProxy's list of certificates: one certificate, and the hosts for which it is served.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listing {
    pub digest: String,
    /// The hosts as SNI filters, separated by spaces. Options in brackets may precede them (configuration manual,
    /// `crt-list`).
    pub hosts: String,
}

impl Keys {
    /// Replaces all certificates. A certificate that is not valid PEM is refused here, without asking HAProxy.
    pub fn replace(&mut self, certificates: Vec<Certificate>) {
        self.certificates = certificates.into_iter().map(|certificate| (digest(&certificate), certificate)).collect();
        self.refused.retain(|digest, _| self.certificates.contains_key(digest));
        self.accepted.retain(|digest| self.certificates.contains_key(digest));
        for digest in self.certificates.keys().filter(|digest| !self.accepted.contains(*digest)) {
            if self.pem(digest).is_none() {
                self.refused.insert(digest.clone(), format!("it is not PEM of at most {MAX_PEM_BYTES} bytes"));
            }
        }
    }

    /// Returns the list of certificates that gives each of these hosts its best certificate. `front_hosts` have `tls=front`.
    pub fn listings<'a>(
        &self,
        hosts: impl Iterator<Item = &'a str>,
        front_hosts: &BTreeSet<String>,
        now: Timestamp,
    ) -> BTreeSet<Listing> {
        let hosts_by_digest = self.choose(hosts.collect(), front_hosts, now);
        let mut listings = BTreeSet::new();
        for (&digest, served_hosts) in &hosts_by_digest {
            let (wildcards, exact_hosts): (Vec<&str>, Vec<&str>) =
                served_hosts.iter().partition(|host| host.starts_with('*'));

            // Exact hosts share a line.
            for hosts_of_line in exact_hosts.chunks(HOSTS_PER_LINE) {
                listings.insert(Listing { digest: digest.to_owned(), hosts: hosts_of_line.join(" ") });
            }
            // Each wildcard has a line of its own, which also names the hosts that the wildcard must not match.
            for wildcard in wildcards {
                let filter = self.wildcard_filter(wildcard, digest, &hosts_by_digest);
                listings.insert(Listing { digest: digest.to_owned(), hosts: filter });
            }
        }
        listings
    }

    /// Returns the hosts whose certificates the leader may renew with a challenge over HTTP.
    pub fn renewable_hosts(&self) -> impl Iterator<Item = &String> {
        let ordered = self.certificates.values().filter(|certificate| certificate.source == Source::Acme);
        ordered.flat_map(|certificate| &certificate.hosts).filter(|host| !host.starts_with('*'))
    }

    /// Makes the best certificate of `host` the default. If there is none, HAProxy's default is self-signed.
    pub fn choose_default(&mut self, host: Option<&str>, now: Timestamp) {
        let Some(host) = host else {
            self.default = None;
            return;
        };
        // The default certificate is meant for a proxy.
        let front_hosts = BTreeSet::from([host.to_owned()]);
        let digest = self.choose([host].into(), &front_hosts, now).into_keys().next().map(str::to_owned);
        self.default = digest;
    }

    /// Returns the digest of the default certificate, unless HAProxy has refused that.
    pub fn default_digest(&self) -> Option<&str> {
        self.default.as_deref().filter(|digest| !self.refused.contains_key(*digest))
    }

    /// Chooses the best certificate for each host. Returns the hosts of each chosen certificate, by its digest.
    fn choose<'a>(
        &self,
        hosts: BTreeSet<&'a str>,
        front_hosts: &BTreeSet<String>,
        now: Timestamp,
    ) -> BTreeMap<&str, Vec<&'a str>> {
        // Index the usable certificates, each with its digest, by the host names and wildcards that they cover.
        let mut certificates_by_name = BTreeMap::<&str, Vec<(&str, &Certificate)>>::new();
        for (digest, certificate) in &self.certificates {
            if self.refused.contains_key(digest) {
                continue;
            }
            for name in &certificate.hosts {
                certificates_by_name.entry(name).or_default().push((digest, certificate));
            }
        }

        let mut hosts_by_digest = BTreeMap::<&str, Vec<&str>>::new();
        for host in hosts {
            // A candidate names the host itself, or has the wildcard of the host's parent domain.
            let (_, parent_domain) = host.split_once('.').unwrap_or_default();
            let wildcard = format!("*.{parent_domain}");
            let mut candidates: Vec<(&str, &Certificate)> = Vec::new();
            for name in [host, wildcard.as_str()] {
                if let Some(certificates) = certificates_by_name.get(name) {
                    candidates.extend_from_slice(certificates);
                }
            }

            let certificates = candidates.iter().map(|(_, certificate)| *certificate);
            let Some(best) = Certificate::served_for(certificates, host, front_hosts, now) else { continue };

            // `best` is a reference to one of the candidates. Find that candidate again to get its digest.
            if let Some(&(digest, _)) = candidates.iter().find(|(_, certificate)| std::ptr::eq(best, *certificate)) {
                hosts_by_digest.entry(digest).or_default().push(host);
            }
        }
        hosts_by_digest
    }

    /// Returns the SNI filter of a wildcard, such as `*.example.com !shop.example.com`. `digest` identifies the
    /// wildcard's certificate. The filter excludes each host for which the user has supplied another certificate.
    /// Without that, HAProxy would prefer a wildcard certificate with an ECDSA key to the user's one with an RSA key.
    fn wildcard_filter(&self, wildcard: &str, digest: &str, hosts_by_digest: &BTreeMap<&str, Vec<&str>>) -> String {
        let mut exclusions = Vec::new();
        for (&other_digest, other_hosts) in hosts_by_digest {
            let is_from_user = self.certificates[other_digest].source == Source::Own;
            if other_digest == digest || !is_from_user {
                continue;
            }
            for host in other_hosts {
                let Some((_, parent_domain)) = host.split_once('.') else { continue };
                if parent_domain == &wildcard["*.".len()..] {
                    exclusions.push(format!(" !{host}"));
                }
            }
        }
        exclusions.truncate(HOSTS_PER_LINE);
        format!("{wildcard}{}", exclusions.concat())
    }

    /// Whether any certificate is valid at one of these times and not at the other.
    pub fn has_validity_changed(&self, one: Timestamp, other: Timestamp) -> bool {
        self.certificates.values().any(|certificate| certificate.is_valid(one) != certificate.is_valid(other))
    }

    /// Returns a certificate's chain and key as one PEM text, or `None` if they are not PEM or too long.
    ///
    /// Empty lines are removed. In a command to HAProxy, an empty line would end the certificate, and HAProxy would
    /// read the remaining lines as commands (management guide, section 9.3).
    pub fn pem(&self, digest: &str) -> Option<Zeroizing<String>> {
        if digest == PLACEHOLDER_DIGEST {
            return placeholder().ok().map(Zeroizing::new);
        }
        let Certificate { chain, private_key, .. } = self.certificates.get(digest)?;
        let key = str::from_utf8(&private_key.0).ok()?;
        let mut pem = Zeroizing::new(String::with_capacity(chain.len() + key.len() + 2));
        for line in chain.lines().chain(key.lines()).map(str::trim).filter(|line| !line.is_empty()) {
            if !consists_of(line, "+/=- ") {
                return None;
            }
            pem.push_str(line);
            pem.push('\n');
        }
        if pem.is_empty() || pem.len() > MAX_PEM_BYTES {
            return None;
        }
        Some(pem)
    }

    pub fn is_accepted(&self, digest: &str) -> bool {
        self.accepted.contains(digest)
    }

    pub fn is_refused(&self, digest: &str) -> bool {
        self.refused.contains_key(digest)
    }

    pub fn accept(&mut self, digest: &str) {
        self.accepted.insert(digest.to_owned());
    }

    pub fn refuse(&mut self, digest: &str, reason: String) {
        self.refused.insert(digest.to_owned(), reason);
    }

    /// Forgets which certificates HAProxy has accepted and refused. Another version of HAProxy may decide differently.
    pub fn forget_refusals(&mut self) {
        // Reset `self` to its default, and add the same certificates again.
        let certificates = std::mem::take(self).certificates;
        self.replace(certificates.into_values().collect());
    }

    /// Returns the reason for each refused certificate, by the certificate's name.
    pub fn refusals(&self) -> BTreeMap<String, String> {
        let mut refusals = BTreeMap::new();
        for (digest, reason) in &self.refused {
            if let Some(certificate) = self.certificates.get(digest) {
                refusals.insert(certificate.name.clone(), reason.clone());
            }
        }
        refusals
    }
}

/// Returns a digest of a certificate's name, chain and key, in hexadecimal.
fn digest(certificate: &Certificate) -> String {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    context.update(certificate.name.as_bytes());
    context.update(certificate.chain.as_bytes());
    context.update(&certificate.private_key.0);
    context.finish().as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Makes a dummy certificate with its key, as PEM. No client trusts it.
pub fn placeholder() -> Result<String, rcgen::Error> {
    let key = rcgen::KeyPair::generate()?;
    let certificate = rcgen::CertificateParams::new([PLACEHOLDER_HOST.to_owned()])?.self_signed(&key)?;
    Ok(certificate.pem() + &key.serialize_pem())
}

pub const PLACEHOLDER_HOST: &str = "skep.invalid";
/// The digest in a [`Listing`] that stands for a dummy certificate.
pub const PLACEHOLDER_DIGEST: &str = "placeholder";
/// The largest chain and key. A command and its payload must fit into `tune.bufsize` (management guide, section 9.3).
const MAX_PEM_BYTES: usize = 20_000;
const HOSTS_PER_LINE: usize = 50;
