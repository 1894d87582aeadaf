//! The settings of the challenge DNS-01, and what the managers report about lego, the program that answers it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::certificate::is_private;
use super::route::syntax;
use super::status::Problem;
use crate::types::object::Sensitive;
use crate::types::record::Record;
use crate::types::{Code, NodeId, Revision, Status};

/// The settings that `skep https enable --dns` stores. DNS-01 is on while this record exists. No node receives it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsSettings {
    /// lego's code for the DNS provider, such as `cloudflare`.
    pub provider: String,
    /// The wildcards that are ordered although no route may name them.
    pub wildcards: Vec<String>,
    /// The name servers that lego asks instead of the leader's own, each as `HOST:PORT`.
    pub resolvers: Vec<String>,
    /// How long lego waits for a new record to spread. With `None`, lego polls the zone's name servers instead.
    pub wait_ms: Option<u64>,
    /// The provider's variables by name. Clients get the names with empty values.
    pub environment: BTreeMap<String, Sensitive>,
    /// The contents of the files that variables name, by variable. Clients get the names with empty values.
    pub files: BTreeMap<String, Sensitive>,
}

impl Record for DnsSettings {
    const KIND: &'static str = " skep.acme-dns";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl DnsSettings {
    pub const KEY: &'static str = "swarm";
    /// The most bytes that the names and contents of all variables and files may have.
    pub const MAX_CREDENTIAL_BYTES: usize = 64 << 10;

    /// Refuses a value that lego must not be given. No message quotes a credential.
    pub fn check(&self) -> Result<(), Status> {
        let is_code = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let provider = &self.provider;
        if !(1..=40).contains(&provider.len()) || !provider.bytes().all(is_code) || provider.starts_with('-') {
            let hint = "give one of the codes that `lego dnshelp` lists, such as cloudflare or rfc2136";
            return Err(invalid("--dns: this is not the code of a provider".to_owned(), hint));
        }
        if provider == "manual" {
            let hint = "`--dns exec` runs a program of yours that sets the record";
            return Err(invalid("--dns: the provider manual needs a person at each renewal".to_owned(), hint));
        }
        if self.wildcards.len() > MAX_WILDCARDS || self.resolvers.len() > MAX_RESOLVERS {
            let why = format!("--wildcard takes at most {MAX_WILDCARDS} values, and --dns-resolver {MAX_RESOLVERS}");
            return Err(invalid(why, "a wildcard route needs no --wildcard"));
        }
        for name in &self.wildcards {
            if wildcard(name).as_ref() != Ok(name) {
                return Err(invalid(format!("--wildcard: {name:.80?} is not a public wildcard"), WILDCARD_FORM));
            }
        }
        for address in &self.resolvers {
            if resolver(address).as_ref() != Ok(address) {
                return Err(invalid(format!("--dns-resolver: {address:.80?} is not a name server"), RESOLVER_FORM));
            }
        }
        if self.wait_ms.is_some_and(|wait_ms| !(1000..=MAX_WAIT_MS).contains(&wait_ms)) {
            return Err(invalid("--dns-wait must be between 1s and 2h".to_owned(), "try --dns-wait 2m"));
        }
        self.check_credentials()
    }

    fn check_credentials(&self) -> Result<(), Status> {
        let hint = "keep only the variables that `lego dnshelp -c PROVIDER` lists";
        let mut size_bytes = 0;
        for (name, value) in self.environment.iter().chain(&self.files) {
            size_bytes += name.len() + value.0.len();
            let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            if !is_name || is_reserved(name) {
                return Err(invalid("--dns-env-file: a variable has a name that is not allowed".to_owned(), hint));
            }
        }
        if self.environment.values().any(|value| value.0.contains(&0)) {
            return Err(invalid("--dns-env-file: a value has a zero byte".to_owned(), "save the file as UTF-8"));
        }
        if size_bytes > Self::MAX_CREDENTIAL_BYTES || self.files.len() > MAX_FILES {
            let kib = Self::MAX_CREDENTIAL_BYTES >> 10;
            let why = format!("--dns-env-file: the credentials have more than {kib} KiB or {MAX_FILES} files");
            return Err(invalid(why, hint));
        }
        Ok(())
    }
}

/// Whether the variable would change lego's account, files or log, which skep must control.
pub fn is_reserved(variable: &str) -> bool {
    let is_about_dns = variable == "LEGO_DISABLE_CNAME_SUPPORT" || variable.starts_with("LEGO_EXPERIMENTAL_");
    variable.starts_with("LEGO_") && !is_about_dns
}

/// Checks the value of `--wildcard`, and returns it in the form that routes have.
pub fn wildcard(text: &str) -> Result<String, String> {
    let host = syntax::host(text)?;
    if !host.starts_with("*.") {
        return Err(WILDCARD_FORM.to_owned());
    }
    if is_private(&host) {
        return Err("the swarm's own root signs private names, so they need no --wildcard".to_owned());
    }
    Ok(host)
}

/// Checks the value of `--dns-resolver`, and returns it as `HOST:PORT`.
pub fn resolver(text: &str) -> Result<String, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, DNS_PORT).to_string());
    }
    if let Ok(address) = text.parse::<SocketAddr>()
        && address.port() != 0
    {
        return Ok(address.to_string());
    }
    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, port.parse::<u16>().ok()),
        None => (text, Some(DNS_PORT)),
    };
    match (syntax::host(host), port) {
        (Ok(host), Some(port @ 1..)) if !host.starts_with('*') => Ok(format!("{host}:{port}")),
        _ => Err(RESOLVER_FORM.to_owned()),
    }
}

/// Returns the wildcard that matches a host, or `None` if the host is a wildcard itself.
pub fn wildcard_over(host: &str) -> Option<String> {
    let (first_label, domain) = host.split_once('.')?;
    if first_label == "*" { None } else { Some(format!("*.{domain}")) }
}

/// What a manager has found out about its lego. A manager states it only while DNS-01 is on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LegoReport {
    /// The revision of the settings for which lego was tested.
    pub settings_version: Revision,
    /// Why the manager could not order a certificate, or `None` if it could.
    pub fault: Option<String>,
}

/// The state of DNS-01 in the swarm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsStatus {
    /// The settings, without the values of the credentials.
    pub settings: DnsSettings,
    /// All managers, in order of name, because each may become the leader.
    pub managers: Vec<ManagerStatus>,
    /// The wildcards of `--wildcard`.
    pub wildcards: Vec<WildcardStatus>,
}

/// Whether a manager has a lego that can use the provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManagerStatus {
    pub id: NodeId,
    pub name: String,
    pub problem: Option<Problem>,
}

/// Whether a wildcard of `--wildcard` has a good certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WildcardStatus {
    pub host: String,
    pub problem: Option<Problem>,
}

impl DnsStatus {
    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        let of_managers = self.managers.iter().filter_map(|manager| manager.problem.as_ref());
        of_managers.chain(self.wildcards.iter().filter_map(|wildcard| wildcard.problem.as_ref()))
    }
}

fn invalid(message: String, hint: &str) -> Status {
    Status::new(Code::InvalidArgument, message).with_hint(hint)
}

const WILDCARD_FORM: &str = "write it like '*.preview.example.com'";
const RESOLVER_FORM: &str = "write it like 192.0.2.53, [2001:db8::53]:53 or ns1.example.com:53";
const DNS_PORT: u16 = 53;
const MAX_WILDCARDS: usize = 100;
const MAX_RESOLVERS: usize = 8;
const MAX_FILES: usize = 16;
const MAX_WAIT_MS: u64 = 2 * 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resolver_gets_its_port_and_a_wildcard_its_usual_form() {
        assert_eq!(resolver("192.0.2.53").as_deref(), Ok("192.0.2.53:53"));
        assert_eq!(resolver("2001:db8::53").as_deref(), Ok("[2001:db8::53]:53"));
        assert_eq!(resolver("NS1.example.com:5353").as_deref(), Ok("ns1.example.com:5353"));
        for text in ["", "--path", "a.example.com,b", "192.0.2.53:0", "ns.example.com:x", "*.example.com"] {
            assert!(resolver(text).is_err(), "{text}");
        }
        assert_eq!(wildcard("*.Preview.example.com.").as_deref(), Ok("*.preview.example.com"));
        for text in ["example.com", "*", "*.*.example.com", "*.shop.internal"] {
            assert!(wildcard(text).is_err(), "{text}");
        }
    }

    #[test]
    fn settings_that_would_mislead_lego_are_refused() {
        let check = |change: fn(&mut DnsSettings)| {
            let mut settings = DnsSettings { provider: "acme-dns".to_owned(), ..DnsSettings::default() };
            change(&mut settings);
            settings.check().is_ok()
        };
        assert!(check(|it| it.wait_ms = Some(1000)));
        assert!(!check(|it| it.wait_ms = Some(0)));
        assert!(!check(|it| it.provider = "--http".to_owned()));
        assert!(!check(|it| it.provider = "manual".to_owned()));
        assert!(!check(|it| it.wildcards = vec!["example.com".to_owned()]));
        assert!(!check(|it| it.environment = [("LEGO_PATH".to_owned(), Sensitive::default())].into()));
        assert!(!check(|it| it.environment = [("A=B".to_owned(), Sensitive::default())].into()));
        assert!(!check(|it| it.files = [("A_FILE".to_owned(), Sensitive(vec![1; 64 << 10]))].into()));
    }
}
