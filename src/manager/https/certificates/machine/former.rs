//! Keeps the certificate that a change of the authority replaces, and brings it back when the change is undone.
//!
//! Let's Encrypt issues five certificates for a name in a week, so a few trials of its staging server could otherwise
//! leave a site without a trusted certificate for days.

use super::host::{Next, Pass};
use crate::records;
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::https::renewal::FormerCertificates;

/// Keeps the host's stored certificate if `successor`, which the batch writes in its place, is from another authority.
pub(super) fn keep_replaced(host: &str, successor: &Certificate, pass: &mut Pass<'_>) {
    let old = stored(host, pass);
    let mut kept = old.clone();
    kept.retain(|certificate| certificate.acme_url != successor.acme_url);
    if let Some(replaced) = records::get::<Certificate>(pass.state, &successor.name)
        && replaced.acme_url.is_some()
        && replaced.acme_url != successor.acme_url
        && replaced.not_after > pass.wall
    {
        kept.push(replaced);
    }
    // The oldest one stays, because it is probably from the authority that the user will go back to.
    if kept.len() > MAX_KEPT {
        kept.remove(1);
    }
    if kept != old {
        write(host, kept, pass);
    }
}

/// Brings back the host's certificate from the present authority, if one is kept. Returns whether it has written.
pub(super) fn restore(host: &str, pass: &mut Pass<'_>) -> bool {
    let Some(authority) = &pass.authority else { return false };
    let is_usable = |kept: &Certificate| kept.acme_url.as_ref() == Some(&authority.url) && kept.is_valid(pass.wall);
    let Some(certificate) = stored(host, pass).into_iter().find(is_usable) else { return false };
    // If the store refuses the write, the order that follows reports that.
    pass.put_certificate(host, &certificate).is_ok()
}

/// Removes the kept certificates that have expired. Returns whether it has written.
pub(super) fn remove_expired(host: &str, pass: &mut Pass<'_>) -> bool {
    let mut kept = stored(host, pass);
    let old_count = kept.len();
    kept.retain(|certificate| certificate.not_after > pass.wall);
    kept.len() < old_count && write(host, kept, pass)
}

/// Returns the next step of a host that has nothing left but kept certificates.
pub(super) fn await_expiry(host: &str, pass: &Pass<'_>) -> Option<Next> {
    let first_expiry = stored(host, pass).iter().map(|certificate| certificate.not_after).min()?;
    Some(Next::At(pass.steady(first_expiry)))
}

fn stored(host: &str, pass: &Pass<'_>) -> Vec<Certificate> {
    records::get::<FormerCertificates>(pass.state, host).map(|former| former.certificates).unwrap_or_default()
}

/// Replaces the host's kept certificates. Returns false if the store refuses.
fn write(host: &str, certificates: Vec<Certificate>, pass: &mut Pass<'_>) -> bool {
    if certificates.is_empty() {
        pass.remove::<FormerCertificates>(host);
        return true;
    }
    let written = pass.put_former(&FormerCertificates { host: host.to_owned(), certificates });
    if let Err(failure) = &written {
        warn!("cannot keep the former certificate of {host}: {}", failure.detail);
    }
    written.is_ok()
}

const MAX_KEPT: usize = 3;
