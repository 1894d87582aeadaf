//! Finds the certificates of a host without a search through all of them.

use std::collections::{BTreeMap, BTreeSet};

use super::certificate::Certificate;

/// Certificates, indexed by the names that they are valid for.
///
/// A swarm may have as many certificates as routes, so code that looks at every route needs this index.
#[derive(Debug, Default)]
pub struct CertificateIndex {
    certificates: Vec<Certificate>,
    /// The positions in `certificates` of those that have each name or wildcard.
    positions_by_name: BTreeMap<String, Vec<usize>>,
}

impl CertificateIndex {
    /// Returns all certificates, in the order in which they were collected.
    pub fn all(&self) -> &[Certificate] {
        &self.certificates
    }

    /// Returns the certificates for which [`Certificate::covers`] holds. They keep the order of [`Self::all`], because
    /// that order decides between two equally good certificates.
    pub fn covering(&self, host: &str) -> Vec<&Certificate> {
        let mut positions: BTreeSet<usize> = BTreeSet::new();
        if let Some(exact) = self.positions_by_name.get(host) {
            positions.extend(exact);
        }
        if let Some((_, domain)) = host.split_once('.')
            && let Some(wildcards) = self.positions_by_name.get(&format!("*.{domain}"))
        {
            positions.extend(wildcards);
        }
        positions.into_iter().map(|position| &self.certificates[position]).collect()
    }
}

impl FromIterator<Certificate> for CertificateIndex {
    fn from_iter<I: IntoIterator<Item = Certificate>>(all: I) -> Self {
        let mut index = Self::default();
        for (position, certificate) in all.into_iter().enumerate() {
            for name in &certificate.hosts {
                index.positions_by_name.entry(name.clone()).or_default().push(position);
            }
            index.certificates.push(certificate);
        }
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_gets_each_certificate_that_covers_it_once_and_in_order() {
        let certificate = |(name, hosts): (&str, &str)| Certificate {
            name: name.to_owned(),
            hosts: hosts.split(' ').map(str::to_owned).collect(),
            ..Certificate::default()
        };
        let all = [("wild", "*.a.test"), ("shop", "shop.a.test"), ("both", "shop.a.test *.a.test"), ("apex", "a.test")];
        let index: CertificateIndex = all.into_iter().map(certificate).collect();
        for (host, expected) in [
            ("shop.a.test", "wild shop both"),
            ("blog.a.test", "wild both"),
            ("*.a.test", "wild both"),
            ("a.test", "apex"),
            ("deep.shop.a.test", ""),
            ("test", ""),
        ] {
            let found = index.covering(host);
            let names: Vec<&str> = found.iter().map(|it| it.name.as_str()).collect();
            assert_eq!(names.join(" "), expected, "{host}");
            let searched: Vec<&Certificate> = index.all().iter().filter(|it| it.covers(host)).collect();
            assert_eq!(found, searched, "{host}");
        }
    }
}
