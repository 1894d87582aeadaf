//! A node's current certificate, key and roots, shared by all code that dials or accepts connections.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use skep_base::pki::{self, Identity, LinkSettings, NodeIdentity, PkiError, Trust};
use skep_base::types::api::{CertificateReport, Hello};
use skep_base::types::{Role, Timestamp};
use skep_transport::client::TlsTarget;
use skep_transport::net::Credentials;

/// A node's current certificate, key and trusted roots. Clones share them.
#[derive(Clone, Debug)]
pub struct SharedIdentity(Arc<Mutex<Inner>>);

#[doc(hidden)]
pub use SharedIdentity as Own;

#[derive(Debug)]
struct Inner {
    identity: NodeIdentity,
    /// The last few previous identities, oldest first. They are not on disk.
    former: VecDeque<NodeIdentity>,
    roots: String,
    roots_end_ms: u64,
    /// The socket loop's TLS settings, updated whenever the identity or the roots change.
    credentials: Option<Credentials>,
    renews_at_ms: u64,
    trouble: String,
}

impl Inner {
    /// The identity to present. A certificate issued while the clocks were ahead is refused after they are corrected,
    /// even for its own renewal. The node then presents a previous certificate that is valid.
    fn to_show(&self, now_ms: u64) -> &NodeIdentity {
        let current = self.identity.identity();
        let stands_in = |former: &&NodeIdentity| {
            let former = former.identity();
            former.role == current.role && former.not_before_ms <= now_ms && !former.is_expired(now_ms)
        };
        if now_ms >= current.not_before_ms {
            return &self.identity;
        }
        self.former.iter().rfind(stands_in).unwrap_or(&self.identity)
    }
}

/// How many previous identities are kept, for use while the current certificate is not yet valid. Each forward jump of
/// the clock can cause a renewal that yields such a certificate.
const MAX_FORMER: usize = 3;

fn end_of(roots: &str) -> u64 {
    // Unreadable roots are reported elsewhere.
    pki::root_facts(roots).ok().and_then(|roots| roots.iter().map(|root| root.not_after_ms).max()).unwrap_or(u64::MAX)
}

impl SharedIdentity {
    /// Wraps the identity and roots that were read from disk.
    pub fn new(identity: NodeIdentity, roots: String) -> Self {
        let roots_end_ms = end_of(&roots);
        let inner = Inner {
            identity,
            former: VecDeque::new(),
            roots,
            roots_end_ms,
            credentials: None,
            renews_at_ms: 0,
            trouble: String::new(),
        };
        Self(Arc::new(Mutex::new(inner)))
    }

    /// The identity in the current certificate.
    pub fn identity(&self) -> Identity {
        *self.lock().identity.identity()
    }

    /// The current certificate chain and key.
    pub fn node(&self) -> NodeIdentity {
        self.lock().identity.clone()
    }

    /// The roots, PEM.
    pub fn roots(&self) -> String {
        self.lock().roots.clone()
    }

    /// The latest expiry among the roots, milliseconds since 1970.
    pub fn roots_end_ms(&self) -> u64 {
        self.lock().roots_end_ms
    }

    /// The certificate's issuer, from `pki::issuer_of`; empty if unknown.
    pub fn issuer(&self) -> String {
        let inner = self.lock();
        pki::issuer_of(inner.identity.chain_pem(), &inner.roots).unwrap_or_default()
    }

    /// TLS settings for a socket loop, which follow every renewal from now on.
    ///
    /// # Errors
    /// When the certificate or the roots cannot be used.
    pub fn credentials(&self) -> Result<Credentials, PkiError> {
        let mut inner = self.lock();
        let credentials = Credentials::new(LinkSettings::new(&inner.identity, &inner.roots)?);
        inner.credentials = Some(credentials.clone());
        Ok(credentials)
    }

    /// The TLS target for any manager at `addr`. It includes `hello` if this node has an unexpired manager certificate,
    /// because managers expect a hello from each other.
    ///
    /// # Errors
    /// When the certificate or the roots cannot be used.
    pub fn target(&self, addr: &str, now_ms: u64, hello: impl FnOnce() -> Hello) -> Result<TlsTarget, PkiError> {
        let inner = self.lock();
        let shown = inner.to_show(now_ms);
        let config = pki::client_config(Some(shown), Trust::Roots(inner.roots.clone()))?;
        let identity = shown.identity();
        let greets = identity.role == Role::Manager && !identity.is_expired(now_ms);
        drop(inner);
        let hello = greets.then(hello);
        Ok(TlsTarget { addr: addr.to_owned(), server_name: pki::manager_name(), config, expected: None, hello })
    }

    /// Uses another certificate and key from now on.
    ///
    /// # Errors
    /// When the certificate or key cannot be used. Nothing changes then.
    pub fn renew(&self, identity: NodeIdentity) -> Result<(), PkiError> {
        let mut inner = self.lock();
        let settings = LinkSettings::new(&identity, &inner.roots)?;
        if let Some(credentials) = &inner.credentials {
            credentials.replace(settings);
        }
        let former = std::mem::replace(&mut inner.identity, identity);
        inner.former.push_back(former);
        if inner.former.len() > MAX_FORMER {
            inner.former.pop_front();
        }
        Ok(())
    }

    /// Trusts other roots from now on.
    ///
    /// # Errors
    /// When the roots cannot be used. Nothing changes then.
    pub fn trust(&self, roots: String) -> Result<(), PkiError> {
        let mut inner = self.lock();
        let settings = LinkSettings::new(&inner.identity, &roots)?;
        if let Some(credentials) = &inner.credentials {
            credentials.replace(settings);
        }
        inner.roots_end_ms = end_of(&roots);
        inner.roots = roots;
        Ok(())
    }

    /// The certificate status that `skep status` shows.
    pub fn report(&self) -> CertificateReport {
        let inner = self.lock();
        let identity = inner.identity.identity();
        CertificateReport {
            role: identity.role,
            expires_at: Timestamp(identity.not_after_ms),
            renews_at: Timestamp(inner.renews_at_ms),
            trouble: inner.trouble.clone(),
        }
    }

    /// Records the time of the scheduled renewal and, if given, why the last attempt failed.
    pub(super) fn note(&self, renews_at_ms: u64, trouble: Option<String>) {
        let mut inner = self.lock();
        inner.renews_at_ms = renews_at_ms;
        if let Some(trouble) = trouble {
            inner.trouble = trouble;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use skep_base::pki::RootCa;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::types::{ClusterId, NodeId};

    const DAY_MS: u64 = 86_400_000;
    const NOW_MS: u64 = 20_000 * DAY_MS;

    #[test]
    fn a_certificate_from_a_clock_that_was_ahead_gives_way_to_a_former_one() {
        let entropy = &mut SeededEntropy::new(5);
        let root = RootCa::generate(NOW_MS, entropy).unwrap();
        let mut issue = |day: u64| {
            let key = pki::generate_key(entropy);
            let life = Duration::from_millis(90 * DAY_MS);
            let request = pki::signing_request(&key).unwrap();
            let signed_ms = NOW_MS + day * DAY_MS;
            let chain = root.sign_request(&request, NodeId(9), Role::Worker, ClusterId(1), signed_ms, life, entropy);
            NodeIdentity::new(&chain.unwrap(), key).unwrap()
        };
        let issued = [issue(0), issue(70), issue(400)];
        let own = SharedIdentity::new(issued[0].clone(), root.certificate_pem().to_owned());
        for next in &issued[1..] {
            own.renew(next.clone()).unwrap();
        }
        // On day 200 none of the certificates is valid.
        for (day, expected) in [(400, 2), (200, 2), (80, 1), (1, 0)] {
            assert_eq!(own.lock().to_show(NOW_MS + day * DAY_MS).identity(), issued[expected].identity(), "{day}");
        }
    }
}
