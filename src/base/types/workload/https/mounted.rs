//! The label `skep.certificate`, with which a service mounts the certificate of a host.
//!
//! The label names a host and not a certificate. So a renewal changes no spec, and no rollback brings back an old
//! certificate. `manager::https::mounted` tracks which certificate each task has.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::certificate::{Certificate, Source};
use super::route;
use crate::types::Timestamp;
use crate::types::object::FileTarget;

/// The key of the label. A service may also have labels `skep.certificate.NAME`.
pub const LABEL: &str = "skep.certificate";
/// The most certificates that one service may mount.
pub const MAX_PER_SERVICE: usize = 16;

/// The value of one label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    host: String,
    chain: Option<String>,
    key: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
}

/// One mounted certificate, with the files in which a task finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateMount {
    pub host: String,
    pub chain: FileTarget,
    pub key: FileTarget,
}

impl Options {
    /// Reads `HOST`, or `host=HOST` with options. The error says what is wrong with the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut options = Self::default();
        let mut seen = BTreeSet::new();
        for (index, field) in text.split(',').map(str::trim).enumerate() {
            let (name, value) = match field.split_once('=') {
                Some((name, value)) => (name.trim().to_ascii_lowercase(), value.trim()),
                None if field.is_empty() => continue,
                None if index == 0 => ("host".to_owned(), field),
                None => return Err(format!("{field:.80?} is no OPTION=VALUE; {ONE_HOST}")),
            };
            if !seen.insert(name.clone()) {
                let advice = if name == "host" { ONE_HOST } else { "keep one" };
                return Err(format!("{name}= is given twice; {advice}"));
            }
            match name.as_str() {
                "host" => options.host = host(value)?,
                "chain" => options.chain = Some(path(value)?),
                "key" => options.key = Some(path(value)?),
                "uid" => options.uid = Some(number(&name, value)?),
                "gid" => options.gid = Some(number(&name, value)?),
                _ => return Err(format!("{name:.80?} is no option; the options are host, chain, key, uid and gid")),
            }
        }
        if options.host.is_empty() {
            return Err("it names no host".into());
        }
        Ok(options)
    }

    /// Applies the defaults. The files are `STEM.crt` and `STEM.key` unless the options name them.
    fn into_mount(self, stem: &str) -> CertificateMount {
        // A key without an owner is readable by any user of the task, as a secret is, because only the node knows the
        // image's user. PostgreSQL takes 0400 for its own user, or 0440 for root ("Secure TCP/IP Connections with SSL").
        let key_mode = match (self.uid, self.gid) {
            (None, None) => 0o444,
            (None | Some(0), Some(_)) => 0o440,
            (Some(_), _) => 0o400,
        };
        let target = |name: String, mode| FileTarget {
            name,
            uid: self.uid.unwrap_or(0).to_string(),
            gid: self.gid.unwrap_or(0).to_string(),
            mode,
        };
        let chain = target(self.chain.clone().unwrap_or_else(|| format!("{stem}.crt")), 0o444);
        let key = target(self.key.clone().unwrap_or_else(|| format!("{stem}.key")), key_mode);
        CertificateMount { host: self.host, chain, key }
    }
}

/// Returns the certificates that a service with these labels mounts.
pub fn of(labels: &BTreeMap<String, String>) -> Vec<CertificateMount> {
    let mut mounts = Vec::new();
    for (stem, text) in entries(labels) {
        if let Ok(options) = Options::parse(text) {
            mounts.push(options.into_mount(stem));
        }
    }
    mounts
}

/// Returns the hosts whose certificates a service with these labels mounts.
pub fn hosts(labels: &BTreeMap<String, String>) -> BTreeSet<String> {
    of(labels).into_iter().map(|mount| mount.host).collect()
}

/// Whether a service with these labels mounts a certificate. This is cheap enough to ask for each task.
pub fn is_mounted(labels: &BTreeMap<String, String>) -> bool {
    entries(labels).next().is_some()
}

/// Whether `key` is `skep.certificate` or `skep.certificate.NAME`.
pub fn is_label(key: &str) -> bool {
    stem(key).is_some()
}

/// Chooses the certificate that a task gets for a host.
///
/// Unlike an entry node, a task cannot switch at the moment of an expiry. So a certificate loses to any other valid one
/// from [`stale_at`] on. The host's own name beats a wildcard, so that the renewals of both do not each replace the tasks.
/// A certificate from a staging server is the last choice among the valid ones.
pub fn choose<'a>(all: &'a [Certificate], host: &str, now: Timestamp) -> Option<&'a Certificate> {
    let covering = all.iter().filter(|certificate| certificate.covers(host) && !certificate.is_for_front);
    covering.max_by_key(|candidate| {
        let is_fresh = now < stale_at(candidate.not_before, candidate.not_after);
        let is_from_user = candidate.source == Source::Own;
        // The user's newest certificate wins whatever its names are, because the user has chosen to add it.
        let is_exact = !is_from_user && candidate.hosts.iter().any(|name| name == host);
        (candidate.is_valid(now), !candidate.is_from_staging(), is_fresh, is_from_user, is_exact, candidate.not_after)
    })
}

/// Returns the time from which no task should still have a certificate: when a sixth of its life is left. Its renewal
/// has then been due for as long.
pub const fn stale_at(not_before: Timestamp, not_after: Timestamp) -> Timestamp {
    Timestamp(not_after.0 - not_after.0.saturating_sub(not_before.0) / 6)
}

/// Returns the text of each label, with the stem of its default file names.
fn entries(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    let from_label = labels.range::<str, _>((Bound::Included(LABEL), Bound::Unbounded));
    let candidates = from_label.take_while(|(key, _)| key.starts_with(LABEL));
    candidates.filter_map(|(key, text)| Some((stem(key)?, text.as_str())))
}

fn stem(key: &str) -> Option<&str> {
    match key.strip_prefix(LABEL)? {
        "" => Some("tls"),
        rest => rest.strip_prefix('.'),
    }
}

fn host(text: &str) -> Result<String, String> {
    // The refusals of a route's host would advise options that only a route has.
    if text.contains([':', '/']) || text.parse::<std::net::Ipv4Addr>().is_ok() {
        return Err(format!("host {text:.80?} must be a DNS name alone, such as mail.example.com or db.internal"));
    }
    route::syntax::host(text)
}

fn path(text: &str) -> Result<String, String> {
    let name = text.rsplit('/').next().unwrap_or_default();
    let climbs = text.split('/').any(|part| part == "..");
    if name.is_empty() || name == "." || climbs || text.contains(char::is_control) || text.len() > MAX_PATH_BYTES {
        return Err(format!("{text:.80?} is not the name or the path of a file"));
    }
    Ok(text.to_owned())
}

fn number(name: &str, text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| format!("{name}= takes a number, and not {text:.80?}"))
}

const ONE_HOST: &str = "a label has one host, and skep.certificate.NAME mounts another";
const MAX_PATH_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_names_the_host_and_may_name_the_files_and_their_owner() {
        for (key, text, expected) in [
            (LABEL, " Mail.Example.com. ", "mail.example.com tls.crt tls.key 0:0 444"),
            ("skep.certificate.mx", "*.example.com,", "*.example.com mx.crt mx.key 0:0 444"),
            (LABEL, "db.internal, UID = 999, gid=999", "db.internal tls.crt tls.key 999:999 400"),
            (LABEL, "gid=70,key=/etc/k.pem,chain=c.pem,host=db.internal", "db.internal c.pem /etc/k.pem 0:70 440"),
        ] {
            let labels = [(key.to_owned(), text.to_owned()), ("skep.certificates".to_owned(), text.to_owned())].into();
            let describe = |CertificateMount { host, chain, key }| {
                format!("{host} {} {} {}:{} {:o}", chain.name, key.name, key.uid, key.gid, key.mode)
            };
            assert_eq!(of(&labels).into_iter().map(describe).collect::<Vec<_>>(), [expected]);
        }
    }

    #[test]
    fn a_mistake_in_a_label_is_named() {
        for (text, words) in [
            ("", "names no host"),
            ("uid=1", "names no host"),
            ("a.test,b.test", "skep.certificate.NAME mounts another"),
            ("host=a.test,host=b.test", "skep.certificate.NAME mounts another"),
            ("a.test:993", "a DNS name alone"),
            ("10.0.0.1", "a DNS name alone"),
            ("a.test,cert=x", "the options are"),
            ("a.test,uid=postgres", "takes a number"),
            ("a.test,key=/etc/", "not the name or the path of a file"),
            ("a.test,key=../key", "not the name or the path of a file"),
        ] {
            assert!(Options::parse(text).is_err_and(|why| why.contains(words)), "{text}");
        }
    }

    #[test]
    fn a_task_gets_the_users_certificate_or_the_hosts_own_until_that_is_about_to_expire() {
        let certificate = |name: &str, source, not_after| Certificate {
            name: name.to_owned(),
            hosts: vec![name.to_owned()],
            source,
            not_after: Timestamp(not_after),
            ..Certificate::default()
        };
        let all = [
            certificate("*.a.test", Source::Own, 600),
            certificate("db.a.test", Source::Acme, 1200),
            certificate("*.a.test", Source::Acme, 2400),
        ];
        for (now, index) in [(499, 0), (500, 1), (999, 1), (1000, 2), (2000, 2)] {
            assert_eq!(choose(&all, "db.a.test", Timestamp(now)), Some(&all[index]), "{now}");
        }
        assert_eq!(choose(&all, "db.b.test", Timestamp(0)), None);
    }

    #[test]
    fn a_staging_certificate_loses_to_a_valid_one_for_tasks_and_for_routes() {
        let certificate = |host: &str, acme_url: &str, not_after| Certificate {
            hosts: vec![host.to_owned()],
            acme_url: Some(acme_url.to_owned()),
            not_after: Timestamp(not_after),
            ..Certificate::default()
        };
        for (trusted_host, trial_host) in [("db.a.test", "*.a.test"), ("*.a.test", "db.a.test")] {
            let all = [
                certificate(trusted_host, "https://ca.test", 600),
                certificate(trial_host, "https://acme-staging.test", 1200),
            ];
            for (now, index) in [(0, 0), (599, 0), (600, 1)] {
                assert_eq!(choose(&all, "db.a.test", Timestamp(now)), Some(&all[index]), "{now}");
                assert_eq!(Certificate::best_for(&all, "db.a.test", Timestamp(now)), Some(&all[index]), "{now}");
            }
        }
    }
}
