//! Replaces the key of an account (RFC 8555 section 7.3.5).

use ring::signature::EcdsaKeyPair;
use serde_json::json;

use super::{AcmeClient, encode, jwk, other, signed};
use crate::https::certificates::jobs::{JobFailure, KeyChange, Loss};
use skep_base::pki::site;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{AccountKey, AcmeAccount};

impl AcmeClient {
    /// Gives the account the key `next`. The call may be repeated after any failure, even by another leader.
    pub fn change_key(
        &self,
        account: &AcmeAccount,
        next: &AccountKey,
        now: Timestamp,
    ) -> Result<KeyChange, JobFailure> {
        let registration = match &account.registration {
            Some(registration) if registration.acme_url == self.authority.url => registration,
            // The account was never registered with this server.
            _ => return Ok(KeyChange::NoAccount),
        };
        let old_key = site::es256_signer(&account.private_key)?;
        let new_key = site::es256_signer(&next.private_key)?;
        let Err(failure) = self.request_change(&registration.account_url, &old_key, &new_key) else {
            return Ok(KeyChange::Done);
        };

        // The key may have changed despite the error, through this request or a former leader's. So ask the authority.
        if self.knows(&new_key)? {
            return Ok(KeyChange::Done);
        }
        if self.knows(&old_key)? {
            // The key is unchanged. `Refused` gives up the rotation, whereas an error makes the leader try again.
            return if is_final(&failure, account, now) { Ok(KeyChange::Refused(failure)) } else { Err(failure) };
        }
        // Neither key was known. A delayed request may have changed the key between the two lookups, so look again.
        if self.knows(&new_key)? { Ok(KeyChange::Done) } else { Ok(KeyChange::NoAccount) }
    }

    /// Asks whether the server has a working account with this key, without creating one (RFC 8555 section 7.3.1).
    pub(super) fn knows(&self, key: &EcdsaKeyPair) -> Result<bool, JobFailure> {
        let request = json!({ "onlyReturnExisting": true });
        match self.post(key, None, &self.directory()?.new_account, Some(&request)) {
            Ok(_) => Ok(true),
            Err(failure) if failure.loss == Loss::Registration => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Sends the request to change the key. The new key signs an inner JWS, and the old key signs the JWS around it.
    fn request_change(&self, account_url: &str, old: &EcdsaKeyPair, new: &EcdsaKeyPair) -> Result<(), JobFailure> {
        let Some(url) = &self.directory()?.key_change else {
            return Err(other("the authority offers no change of an account's key"));
        };
        let header = json!({ "alg": "ES256", "url": url, "jwk": jwk(new) });
        let request = json!({ "account": account_url, "oldKey": jwk(old) });
        let inner = signed(new, &header, &encode(request.to_string()))?;
        self.post(old, Some(account_url), url, Some(&inner))?;
        Ok(())
    }
}

/// Whether the leader gives up the key change after this failure, and forgets the new key.
///
/// The leader never gives up at the first failure: the request may take effect late, and Let's Encrypt looks keys up in
/// replicas that lag. It retries for seconds after a refusal, and for an hour during an outage. A limit is needed
/// because no certificate is renewed in the meantime.
fn is_final(failure: &JobFailure, account: &AcmeAccount, now: Timestamp) -> bool {
    let timeout_ms = if failure.cause.is_outage() { OUTAGE_TIMEOUT_MS } else { REFUSAL_TIMEOUT_MS };
    let Some(first_failure) = &account.rotation_failure else { return false };
    let failing_for_ms = first_failure.at.0.abs_diff(now.0);
    failing_for_ms >= timeout_ms
}

const REFUSAL_TIMEOUT_MS: u64 = 8000;
const OUTAGE_TIMEOUT_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::https::certificates::problem::ProblemDocument;
    use skep_base::types::workload::https::certificate::{OrderCause, OrderFailure};

    #[test]
    fn the_next_key_is_kept_after_a_first_refusal_and_through_an_hour_of_outage() {
        let first = OrderFailure { cause: OrderCause::Other, detail: String::new(), at: Timestamp(0) };
        let failed = AcmeAccount { rotation_failure: Some(first), ..AcmeAccount::default() };
        let refusal = JobFailure::new(OrderCause::Other, "malformed");
        let answer = |status| ProblemDocument::default().of_request(status, None);
        assert!(!is_final(&refusal, &AcmeAccount::default(), Timestamp(10_000)));
        for (failure, after_ms, expected) in [
            (refusal.clone(), 1000, false),
            (refusal, 10_000, true),
            (answer(501), 10_000, true),
            (answer(503), 10_000, false),
            (answer(429), 10_000, false),
            (answer(503), 3_600_000, true),
        ] {
            assert_eq!(is_final(&failure, &failed, Timestamp(after_ms)), expected, "{failure:?} {after_ms}");
        }
    }
}
