//! A node's current certificate, key and roots, shared by all code that dials or accepts connections.

use std::sync::{Arc, Mutex, MutexGuard};

use skep_base::pki::{self, Identity, LinkSettings, NodeIdentity, PkiError, Trust};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{CertificateReport, Hello};
use skep_base::types::{Role, Timestamp};
use skep_transport::client::TlsTarget;
use skep_transport::net::Credentials;

/// A node's current certificate, key and trusted roots. Clones share them.
#[derive(Clone, Debug)]
pub struct SharedIdentity(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    identity: NodeIdentity,
    /// The managers' time and the moment at which it was learned, if it was ahead of this machine's clock.
    managers_time: Option<(u64, Instant)>,
    roots: String,
    roots_end_ms: u64,
    /// The socket loop's TLS settings, updated whenever the identity or the roots change.
    credentials: Option<Credentials>,
    renews_at_ms: u64,
    trouble: String,
}

impl Inner {
    /// Returns the later of `wall_ms` and the managers' time. The latter counts on by the monotonic clock, so it stays
    /// right when this machine's clock is set.
    fn now_ms(&self, wall_ms: u64) -> u64 {
        let Some((then_ms, at)) = self.managers_time else { return wall_ms };
        let passed_ms = u64::try_from(monotonic().since(at).as_millis()).unwrap_or(u64::MAX);
        wall_ms.max(then_ms.saturating_add(passed_ms))
    }

    fn set_managers_time(&mut self, time_ms: u64) {
        self.managers_time = (time_ms > wall_ms()).then(|| (time_ms, monotonic()));
    }
}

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
            managers_time: None,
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

    /// The time by which the node judges its certificate, in milliseconds since 1970: that of the managers, if this
    /// machine's clock is behind theirs. By its own clock such a node would renew too late, and then without end.
    pub fn now_ms(&self) -> u64 {
        self.lock().now_ms(wall_ms())
    }

    /// Notes what the managers' clocks say now.
    pub fn set_managers_time(&self, time_ms: u64) {
        self.lock().set_managers_time(time_ms);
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
        let config = pki::client_config(Some(&inner.identity), Trust::Roots(inner.roots.clone()))?;
        let identity = inner.identity.identity();
        let greets = identity.role == Role::Manager && !identity.is_expired(inner.now_ms(now_ms));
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
        // The certificate has just been signed, so the managers' time is not before its start.
        inner.set_managers_time(identity.identity().not_before_ms);
        inner.identity = identity;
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

    #[test]
    fn a_node_whose_clock_is_behind_judges_its_certificate_by_the_managers_time() {
        let start_ms = wall_ms();
        let entropy = &mut SeededEntropy::new(5);
        let root = RootCa::generate(start_ms, entropy).unwrap();
        let mut issue = |day: u64| {
            let key = pki::generate_key(entropy);
            let life = Duration::from_millis(90 * DAY_MS);
            let request = pki::signing_request(&key).unwrap();
            let signed_ms = start_ms + day * DAY_MS;
            let chain = root.sign_request(&request, NodeId(9), Role::Worker, ClusterId(1), signed_ms, life, entropy);
            NodeIdentity::new(&chain.unwrap(), key).unwrap()
        };
        let own = SharedIdentity::new(issue(0), root.certificate_pem().to_owned());
        let day = || (own.now_ms() + DAY_MS / 2 - start_ms) / DAY_MS;
        assert_eq!(day(), 0);
        own.set_managers_time(start_ms + 75 * DAY_MS);
        assert_eq!(day(), 75);
        // A new certificate does not seem to be from the future, even before a manager has told the time.
        own.renew(issue(400)).unwrap();
        assert_eq!(day(), 399);
        // The managers' clocks were ahead, and have been corrected.
        own.set_managers_time(start_ms - DAY_MS);
        assert_eq!(day(), 0);
    }
}
