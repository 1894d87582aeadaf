//! The flags of `skep https enable` for DNS-01. No message quotes a value of the credentials.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::super::credentials::{Credentials, Meaning, Reader};
use skep_base::types::Expect;
use skep_base::types::duration::short_duration;
use skep_base::types::record::Versioned;
use skep_base::types::workload::https::dns::{self, DnsSettings, DnsStatus};
use skep_base::types::workload::https::status::{Cause, Problem, Severity};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::parse;
use skep_deploy::command::steps::milliseconds;

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct DnsArgs {
    /// Get wildcards, and hosts that port 80 does not reach, through this DNS provider of lego, like cloudflare; needs lego on each manager
    #[arg(long, value_name = "PROVIDER")]
    dns: Option<String>,
    /// A file with the provider's credentials as NAME=VALUE, or - for standard input; replaces the stored ones
    #[arg(long, value_name = "FILE")]
    dns_env_file: Option<PathBuf>,
    /// Order a wildcard like '*.preview.example.com' for the hosts under it; may be repeated, and replaces the list
    #[arg(long, value_name = "NAME", value_parser = dns::wildcard)]
    wildcard: Vec<String>,
    /// A name server that knows the public zone, for split DNS; may be repeated, and replaces the list [default: the leader's]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = dns::resolver)]
    dns_resolver: Vec<String>,
    /// Wait this long for a DNS record to spread, like 2m, instead of asking the zone's name servers
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    dns_wait: Option<Duration>,
}

/// The settings of DNS-01 that `--unset` names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unset {
    pub dns: bool,
    pub wildcard: bool,
    pub resolver: bool,
    pub wait: bool,
}

/// A checked change of the settings of DNS-01, which is not written yet.
pub struct Change {
    stored: Option<Versioned<DnsSettings>>,
    /// `None` turns DNS-01 off.
    new: Option<DnsSettings>,
}

impl DnsArgs {
    /// Whether any of these flags is given.
    pub fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// Reads and checks all that the flags need. Returns `None` if no flag concerns DNS-01.
    pub fn prepare(&self, context: &mut CommandContext, unset: Unset) -> Result<Option<Change>, Failure> {
        if !self.is_given() && unset == Unset::default() {
            return Ok(None);
        }
        let mut credentials = None;
        if let Some(path) = &self.dns_env_file {
            let reader = Reader { limit_bytes: DnsSettings::MAX_CREDENTIAL_BYTES, meaning_of };
            credentials = Some(reader.read(path, &context.ui)?);
        }
        let stored = context.client.record::<DnsSettings>(DnsSettings::KEY, false, context.timeout)?;
        let new = self.apply(stored.as_ref().map(|stored| stored.value.clone()), unset, credentials)?;
        Ok(Some(Change { stored, new }))
    }

    /// Applies `--unset` and then the flags to the stored settings.
    fn apply(
        &self,
        stored: Option<DnsSettings>,
        unset: Unset,
        credentials: Option<Credentials>,
    ) -> Result<Option<DnsSettings>, Failure> {
        let mut settings = if unset.dns { DnsSettings::default() } else { stored.unwrap_or_default() };
        if let Some(provider) = &self.dns {
            let provider = provider.to_ascii_lowercase();
            // One provider's credentials are never given to another.
            if provider != settings.provider && credentials.is_none() {
                let hint = "`lego dnshelp -c PROVIDER` lists the variables; if it needs none, give /dev/null";
                return Err(Failure::usage("a new provider in --dns needs --dns-env-file").with_hint(hint));
            }
            settings.provider = provider;
        }
        if settings.provider.is_empty() {
            if !self.is_given() {
                return Ok(None);
            }
            let hint = "add --dns PROVIDER --dns-env-file FILE";
            return Err(Failure::usage("these flags need a DNS provider, and the swarm has none").with_hint(hint));
        }

        if let Some(Credentials { environment, files }) = credentials {
            settings.environment = environment;
            settings.files = files;
        }
        if unset.wildcard || !self.wildcard.is_empty() {
            settings.wildcards.clone_from(&self.wildcard);
            settings.wildcards.sort();
            settings.wildcards.dedup();
        }
        if unset.resolver || !self.dns_resolver.is_empty() {
            settings.resolvers.clone_from(&self.dns_resolver);
        }
        if unset.wait || self.dns_wait.is_some() {
            settings.wait_ms = self.dns_wait.map(milliseconds);
        }
        settings.check()?;
        Ok(Some(settings))
    }
}

impl Change {
    /// Stores the change, and warns of each wildcard that is no longer listed.
    pub fn write(self, context: &mut CommandContext) -> Result<(), Failure> {
        let mut dropped = self.stored.as_ref().map(|stored| stored.value.wildcards.clone()).unwrap_or_default();
        if let Some(new) = &self.new {
            dropped.retain(|wildcard| !new.wildcards.contains(wildcard));
        }
        let timeout = context.timeout;
        match (self.stored, self.new) {
            // An update keeps the stored values of the credentials, which this client has not seen.
            (Some(stored), Some(new)) => context.client.update_record(stored, |value| *value = new, timeout)?,
            (None, Some(new)) => context.client.put_record(&new, Some(Expect::Absent), timeout)?,
            (Some(stored), None) => {
                context.client.remove_record::<DnsSettings>(DnsSettings::KEY, Some(stored.version), timeout)?
            }
            (None, None) => return Ok(()),
        };
        for wildcard in dropped {
            let text = format!("{wildcard} is no longer in --wildcard; the hosts under it may each need a certificate");
            context.ui.warn(&text);
        }
        Ok(())
    }
}

/// Removes the settings of DNS-01 with their credentials, if there are any.
pub fn forget(context: &mut CommandContext) -> Result<(), Failure> {
    let stored = context.client.record::<DnsSettings>(DnsSettings::KEY, false, context.timeout)?;
    if stored.is_some() {
        context.client.remove_record::<DnsSettings>(DnsSettings::KEY, None, context.timeout)?;
    }
    Ok(())
}

/// Returns the first problem that lasts until somebody acts: an unfit lego, or a wildcard whose order has failed.
pub fn blocker(status: &DnsStatus) -> Option<&Problem> {
    status.problems().find(|problem| problem.severity != Severity::Pending && !awaits_order(problem))
}

/// Whether the order of a wildcard is under way, and nothing is known against it.
pub fn is_ordering(status: &DnsStatus) -> bool {
    blocker(status).is_none() && status.problems().any(awaits_order)
}

/// Whether an order ends the problem. A renewal is overdue only while no attempt with the present settings has failed.
fn awaits_order(problem: &Problem) -> bool {
    matches!(problem.cause, Cause::CertificatePending | Cause::NotRenewed)
}

/// Describes the settings in one line.
pub fn summary(settings: &DnsSettings) -> String {
    let mut text = settings.provider.clone();
    if !settings.wildcards.is_empty() {
        text += &format!(", for {}", settings.wildcards.join(", "));
    }
    if !settings.resolvers.is_empty() {
        text += &format!("; asks {}", settings.resolvers.join(", "));
    }
    if let Some(wait_ms) = settings.wait_ms {
        text += &format!("; waits {}", short_duration(wait_ms));
    }
    text
}

/// Describes the settings for `--json`.
pub fn document(settings: &DnsSettings) -> serde_json::Value {
    let variables: Vec<&String> = settings.environment.keys().chain(settings.files.keys()).collect();
    serde_json::json!({
        "provider": settings.provider,
        "wildcards": settings.wildcards,
        "resolvers": settings.resolvers,
        "wait_ms": settings.wait_ms,
        "variables": variables,
    })
}

/// Returns what a variable of `--dns-env-file` means to lego.
fn meaning_of(variable: &str) -> Meaning {
    if dns::is_reserved(variable) {
        Meaning::Reserved("skep sets lego's own options")
    } else if variable.ends_with("_FILE") || OTHER_FILE_VARIABLES.contains(&variable) {
        Meaning::File
    } else {
        Meaning::Value
    }
}

/// lego takes each variable also as `NAME_FILE`. These variables name files too (lego's providers/dns/*/*.toml).
const OTHER_FILE_VARIABLES: [&str; 6] = [
    "ACME_DNS_STORAGE_PATH",
    "AZURE_CLIENT_CERTIFICATE_PATH",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "HYPERONE_PASSPORT_LOCATION",
    "OCI_PRIVATE_KEY_PATH",
    "TRANSIP_PRIVATE_KEY_PATH",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::Parser;

    use super::*;
    use skep_base::types::object::Sensitive;
    use skep_deploy::command::ui::{Form, Ui};

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: DnsArgs,
    }

    /// Applies a command line. `token` stands for the contents of `--dns-env-file`.
    fn check(
        stored: Option<&DnsSettings>,
        line: &str,
        unset: Unset,
        token: Option<&str>,
    ) -> Result<Option<DnsSettings>, String> {
        let credentials = token.map(|token| Credentials { environment: one("TOKEN", token), files: BTreeMap::new() });
        let args = Line::parse_from(format!("enable {line}").split_whitespace()).args;
        args.apply(stored.cloned(), unset, credentials).map_err(|failure| failure.message)
    }

    fn one(name: &str, value: &str) -> BTreeMap<String, Sensitive> {
        [(name.to_owned(), Sensitive(value.as_bytes().to_vec()))].into()
    }

    #[test]
    fn an_overdue_renewal_is_waited_for_and_a_failed_one_is_not() {
        use skep_base::types::workload::https::dns::WildcardStatus;
        use skep_base::types::workload::https::status::Scope;

        for (cause, is_awaited) in [(Cause::NotRenewed, true), (Cause::DnsProviderFailed, false)] {
            let problem = Problem {
                cause,
                scope: Scope::Certificate,
                severity: Severity::Warning,
                text: String::new(),
                hint: String::new(),
            };
            let wildcard = WildcardStatus { host: "*.a.test".to_owned(), problem: Some(problem) };
            let status = DnsStatus { wildcards: vec![wildcard], ..DnsStatus::default() };
            assert_eq!(is_ordering(&status), is_awaited);
            assert_eq!(blocker(&status).is_none(), is_awaited);
        }
    }

    #[test]
    fn enabling_again_changes_only_what_is_given() {
        let none = Unset::default();
        let all = "--dns Hetzner --wildcard *.a.test --dns-resolver 192.0.2.1 --dns-wait 2m";
        let stored = check(None, all, none, Some("old")).expect("no refusal").expect("settings");
        assert_eq!(check(Some(&stored), "--dns hetzner", none, None), Ok(Some(stored.clone())));

        let with_new_token = DnsSettings { environment: one("TOKEN", "new"), ..stored.clone() };
        assert_eq!(check(Some(&stored), "--dns-env-file f", none, Some("new")), Ok(Some(with_new_token)));
        let without_wait = DnsSettings { wait_ms: None, ..stored.clone() };
        assert_eq!(check(Some(&stored), "", Unset { wait: true, ..none }, None), Ok(Some(without_wait)));
        assert_eq!(check(Some(&stored), "", Unset { dns: true, ..none }, None), Ok(None));

        assert!(check(Some(&stored), "--dns ovh", none, None).is_err_and(|why| why.contains("--dns-env-file")));
        assert!(check(None, "--wildcard *.a.test", none, None).is_err_and(|why| why.contains("need a DNS provider")));
    }

    #[test]
    fn the_files_of_lego_travel_and_its_own_options_are_left_out() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("dns.env");
        std::fs::write(&path, "TOKEN=a\nKEY_FILE=key\nLEGO_PATH=/x\n").expect("a write");
        std::fs::write(directory.path().join("key"), "secret").expect("a write");
        let credentials =
            Reader { limit_bytes: 1024, meaning_of }.read(&path, &Ui::new(Form::Json)).expect("credentials");
        assert_eq!(credentials, Credentials { environment: one("TOKEN", "a"), files: one("KEY_FILE", "secret\n") });
    }
}
