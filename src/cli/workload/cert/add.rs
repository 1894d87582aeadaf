//! `skep cert add`: stores a certificate that the user has got elsewhere.

use std::path::PathBuf;

use zeroize::Zeroizing;

use super::changes::{self, Changes, Usage};
use skep_base::pki::site::{Assembled, Parts, subject_of};
use skep_base::sys::time::wall_ms;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::certificate::{Certificate, Source};
use skep_base::types::{Code, Timestamp};
use skep_deploy::command::context::{CommandContext, read_data};
use skep_deploy::command::exit::{Ended, Failure};
use skep_deploy::command::text::name_of;
use skep_deploy::command::ui::{Text, Ui};

/// Assembles a certificate from the files, and warns if its chain may be incomplete or it is not valid yet.
pub fn read(files: &[PathBuf], ui: &Ui) -> Result<Certificate, Failure> {
    let mut parts = Parts::default();
    let now = Timestamp(wall_ms());
    for path in files {
        let name = name_of(path);
        let bytes = Zeroizing::new(read_data(path, MAX_FILE_BYTES)?);
        if Parts::is_der(&bytes) {
            parts.read_der(&name, &bytes)?;
            continue;
        }
        let text = skep_base::text::pem(&bytes)
            .map_err(|why| Failure::refused(Code::InvalidArgument, format!("{name} is neither PEM nor DER: {why}")))?;
        parts.read_text(&name, &text)?;
    }
    let Assembled { certificate, absent_issuer } = parts.assemble(now)?;

    // The issuer at the end of the chain need not be in the files if it is a root that this system trusts.
    if let Some(issuer) = absent_issuer
        && !is_system_root(&issuer)
    {
        let what = format!("an intermediate certificate may be missing: no file holds \"{issuer}\"");
        ui.warn(&format!("{what}; unless your clients trust that as a root, also give the authority's bundle"));
    }
    if now < certificate.not_before {
        ui.warn(&format!("the certificate is not valid before {}", certificate.not_before));
    }
    Ok(certificate)
}

/// Whether this system trusts a root certificate with this subject.
fn is_system_root(subject: &str) -> bool {
    let system_roots = rustls_native_certs::load_native_certs().certs;
    system_roots.iter().any(|root| subject_of(root).as_deref() == Some(subject))
}

/// Stores the certificate, unless the swarm has it already. `name`, `front` and `is_confirmed` are the values of
/// `--name`, `--front` and `--yes`.
pub fn run(
    context: &mut CommandContext,
    mut certificate: Certificate,
    name: Option<&str>,
    front: Option<bool>,
    is_confirmed: bool,
) -> Ended {
    let records = context.client.records::<Certificate>("", false, context.timeout)?;
    let certificates: Vec<_> = records.into_iter().map(|record| record.value).collect();
    let user_certificates: Vec<_> = certificates.iter().filter(|stored| stored.source == Source::Own).collect();

    // Look for the same chain in the swarm. With `--name`, it must also be stored under that name.
    for stored in &user_certificates {
        let is_name_right = name.is_none() || name == Some(stored.name.as_str());
        if stored.chain != certificate.chain || !is_name_right {
            continue;
        }
        certificate.name.clone_from(&stored.name);
        if front.is_none_or(|front| front == stored.is_for_front) {
            context.ui.note("skep: the swarm has this certificate already");
            let is_changed = false;
            return super::show(context, stored, is_changed);
        }
    }

    if let Some(name) = name {
        certificate.name = name.to_owned();
    }
    let summaries = context.client.services(&Filter::default(), false, context.timeout)?;
    let services: Vec<_> = summaries.into_iter().map(|summary| summary.service).collect();
    let roots = changes::system_roots();
    let usage = Usage { services: &services, stored: &certificates, roots: &roots, now: Timestamp(wall_ms()) };
    certificate.is_untrusted = !usage.is_trusted(&certificate);
    certificate.is_for_front = front.unwrap_or_else(|| usage.is_meant_for_front(&certificate));
    let changes = usage.changes(&certificate);
    let is_answered = confirm(context, &changes, is_confirmed)?;
    context.client.put_record(&certificate, None, context.timeout)?;

    if !changes.changed.is_empty() {
        context.ui.note(format!("The certificate is now served for {}.", changes::list(&changes.changed)));
    }
    if certificate.is_for_front {
        context.ui.note("Only hosts with tls=front get it. With --front=false, all hosts that it covers would.");
    }
    if !changes.refused.is_empty() && !is_answered {
        let hosts = changes::list(&changes.refused);
        let undo = format!("`skep cert rm {}` removes it", certificate.name);
        context.ui.warn(&format!("clients without its root will refuse {hosts}, because {DISTRUST}; {undo}"));
    }

    // Warn if the certificate has replaced one that covered more hosts.
    if let Some(replaced) = user_certificates.iter().find(|stored| stored.name == certificate.name) {
        let lost_hosts: Vec<_> =
            replaced.hosts.iter().map(String::as_str).filter(|host| !certificate.covers(host)).collect();
        if !lost_hosts.is_empty() {
            context.ui.warn(&format!("the replaced certificate also covered {}", lost_hosts.join(", ")));
        }
    }
    let is_changed = true;
    super::show(context, &certificate, is_changed)
}

/// Asks before browsers would begin to refuse a site, and returns whether somebody has answered. A script is not asked,
/// because it could not answer.
fn confirm(context: &mut CommandContext, changes: &Changes, is_confirmed: bool) -> Result<bool, Failure> {
    if changes.distrusted.is_empty() || is_confirmed || !context.ui.has_keyboard() {
        return Ok(false);
    }
    let text = Text::of([
        format!(
            "Browsers will refuse these sites, which have a trusted certificate now: {}",
            changes::list(&changes.distrusted)
        ),
        format!(
            "The reason is that {DISTRUST}. If it is the origin certificate of a CDN, give the CDN's routes tls=front, \
             and add --front."
        ),
    ]);
    context.confirm_as_admin(&text, is_confirmed)?;
    Ok(true)
}

const DISTRUST: &str = "the new certificate's chain leads to no root that this machine trusts";
/// The largest file that is read. It is generous, because some authorities' bundles hold every root that they know.
const MAX_FILE_BYTES: usize = 1 << 20;
