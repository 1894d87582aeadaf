//! The part of `skep https enable` that concerns the certificate authority, and the swarm's account there.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;

use super::NAMED_SITES;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::api::Filter;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::https::certificate::{AcmeAccount, Certificate, ExternalAccount, is_staging};
use skep_base::types::workload::https::{HttpsSettings, mounted};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::text::read_as;
use skep_deploy::command::ui::{Text, Ui};

#[derive(Clone, Debug, Args)]
pub struct BindingArgs {
    /// The key's identifier, for an authority that needs an external account binding, such as ZeroSSL or Google
    #[arg(long, value_name = "ID", requires = "eab_key_file", allow_hyphen_values = true)]
    eab_kid: Option<String>,
    /// A file with the HMAC key of that binding, in base64; - is standard input
    #[arg(long, value_name = "FILE", requires = "eab_kid")]
    eab_key_file: Option<PathBuf>,
}

impl BindingArgs {
    /// Returns the external account that the flags describe, for the authority of the settings.
    pub fn read(&self, settings: &HttpsSettings) -> Result<Option<ExternalAccount>, Failure> {
        let (Some(key_id), Some(path)) = (&self.eab_kid, &self.eab_key_file) else { return Ok(None) };
        let key = read_as(skep_base::text::token, path, MAX_KEY_BYTES)?;
        Ok(Some(ExternalAccount {
            acme_url: settings.directory_url().to_owned(),
            key_id: key_id.clone(),
            hmac_key: Sensitive(key.as_bytes().to_vec()),
        }))
    }
}

/// Names the sites whose certificates a change of the authority replaces. A person at a terminal is asked first. A
/// script gets a warning and goes on, because scripts have made this change without `--yes`.
pub fn confirm_change(
    context: &mut CommandContext,
    old: &HttpsSettings,
    new: &HttpsSettings,
    is_confirmed: bool,
) -> Result<(), Failure> {
    let url = new.directory_url();
    let is_unchanged = old.uses_authority() && old.directory_url() == url;
    if !new.uses_authority() || is_unchanged {
        return Ok(());
    }
    let hosts = replaced_hosts(context, url)?;
    if hosts.is_empty() {
        return Ok(());
    }

    let mut names: Vec<&str> = hosts.iter().take(NAMED_SITES).map(String::as_str).collect();
    let more = format!("and {} more", hosts.len() - names.len());
    if hosts.len() > NAMED_SITES {
        names.push(&more);
    }
    let effect = if is_staging(url) {
        "which is a staging server, so browsers will refuse them"
    } else {
        "and clients that do not trust it will refuse them"
    };
    let way_back = "the present certificates are kept, and return if you go back";

    let is_person = context.ui.has_person();
    if is_confirmed || !is_person {
        let names = names.join(", ");
        context.ui.warn(&format!("the sites {names} get certificates from {url}, {effect}; {way_back}"));
        return Ok(());
    }
    let mut lines = vec![format!("These sites get certificates from {url}, {effect}:")];
    for name in names {
        lines.push(format!("  {name}"));
    }
    lines.push(format!("Note: {way_back}."));
    context.confirm_as_admin(Text::of(lines), false)
}

/// Returns the routed and the mounted hosts that have a valid certificate from another authority than the one at `url`.
/// A certificate from a staging server is no loss, and is left out.
fn replaced_hosts(context: &mut CommandContext, url: &str) -> Result<BTreeSet<String>, Failure> {
    let now = Timestamp(wall_ms());
    let mut replaced_names = BTreeSet::new();
    let records = context.client.records::<Certificate>("", false, context.timeout)?;
    let certificates: Vec<Certificate> = records.into_iter().map(|record| record.value).collect();
    for certificate in &certificates {
        let is_foreign = certificate.acme_url.as_deref().is_some_and(|issuer| issuer != url && !is_staging(issuer));
        if is_foreign && certificate.is_valid(now) {
            replaced_names.insert(certificate.name.clone());
        }
    }
    let mut hosts = BTreeSet::new();
    if replaced_names.is_empty() {
        return Ok(hosts);
    }
    for route in context.client.http_routes(&Filter::default(), false, context.timeout)? {
        if route.certificate.is_some_and(|served| replaced_names.contains(&served.name)) {
            let host = route.address.split('/').next().unwrap_or_default();
            hosts.insert(host.to_owned());
        }
    }
    for summary in context.client.services(&Filter::default(), false, context.timeout)? {
        for host in mounted::hosts(&summary.service.spec.annotations.labels) {
            let chosen = mounted::choose(&certificates, &host, now);
            if chosen.is_some_and(|chosen| replaced_names.contains(&chosen.name)) {
                hosts.insert(host);
            }
        }
    }
    Ok(hosts)
}

/// Stores an external account. It warns if the ACME account exists already, because an authority binds only a new one.
pub fn store_binding(context: &mut CommandContext, binding: &ExternalAccount) -> Result<(), Failure> {
    let stored = context.client.record::<ExternalAccount>(&binding.acme_url, false, context.timeout)?;
    let account = context.client.record::<AcmeAccount>(AcmeAccount::KEY, false, context.timeout)?;
    context.client.put_record(binding, None, context.timeout)?;

    let is_new = stored.is_none_or(|stored| stored.value.key_id != binding.key_id);
    let registration = account.and_then(|account| account.value.registration);
    if is_new && registration.is_some_and(|registration| registration.acme_url == binding.acme_url) {
        let text = "the swarm has an account with this authority already; the binding applies only to a new account";
        context.ui.warn(text);
    }
    Ok(())
}

/// Removes the external accounts of all authorities, except the one that the command has just stored.
pub fn remove_bindings(context: &mut CommandContext, kept: Option<&ExternalAccount>) -> Result<(), Failure> {
    for stored in context.client.records::<ExternalAccount>("", false, context.timeout)? {
        let url = &stored.value.acme_url;
        if kept.is_none_or(|kept| kept.acme_url != *url) {
            context.client.remove_record::<ExternalAccount>(url, Some(stored.version), context.timeout)?;
        }
    }
    Ok(())
}

/// Warns if the contact is a placeholder that Let's Encrypt refuses (`forbiddenMailDomains` in Boulder's policy/pa.go).
pub fn warn_of_example_address(ui: &Ui, settings: &HttpsSettings) {
    let Some((_, domain)) = settings.email.as_deref().and_then(|email| email.split_once('@')) else { return };
    let is_example = ["example.com", "example.net", "example.org"].iter().any(|it| domain.eq_ignore_ascii_case(it));
    if is_example && settings.directory_url().contains(".api.letsencrypt.org/") {
        let remedy = "give your own --email, or `--unset email --accept-terms`";
        ui.warn(&format!("Let's Encrypt refuses an address at {domain}; {remedy}"));
    }
}

const MAX_KEY_BYTES: usize = 4 << 10;
