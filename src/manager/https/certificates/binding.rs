//! External account binding (RFC 8555 section 7.3.4): the rules of its record, and the signature that proves it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::jobs::JobFailure;
use crate::https::settings::is_https_url;
use crate::records::{Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::https::certificate::{ExternalAccount, OrderCause};
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

impl Rules for ExternalAccount {
    const NOUN: &'static str = "external account";
    const LIMIT: Limit =
        Limit { count: 16, bytes: 8 << 10, hint: "`skep https enable --unset eab` removes those of all authorities" };
    const READ: Permission = Permission::Read;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { acme_url, key_id, hmac_key: _ } = self;
        Self { acme_url, key_id, hmac_key: Sensitive::default() }
    }

    /// Stores the key in base64url without padding. Authorities show it with either alphabet, and some pad it.
    fn normalized(self) -> Result<Self, Status> {
        let mut hmac_key = Sensitive::default();
        for byte in self.hmac_key.0.trim_ascii() {
            hmac_key.0.push(match *byte {
                b'+' => b'-',
                b'/' => b'_',
                other => other,
            });
        }
        while hmac_key.0.ends_with(b"=") {
            hmac_key.0.pop();
        }
        Ok(Self { hmac_key, ..self })
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(new) = new else { return Ok(()) };
        let refused = |message: &str, hint: &str| Err(Status::new(Code::InvalidArgument, message).with_hint(hint));
        if !is_https_url(&new.acme_url) {
            return refused("--acme-url must be an https:// URL without a login", "name the server's directory");
        }
        let is_plain = new.key_id.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_plain || !(1..=MAX_KEY_ID_BYTES).contains(&new.key_id.len()) {
            let message = format!("--eab-kid must have 1 to {MAX_KEY_ID_BYTES} ASCII characters, and no space");
            return refused(&message, "copy the key's identifier from the authority");
        }
        if decoded_key(new).is_none() {
            let hint = "the file must hold only the HMAC key, on one line, as the authority shows it";
            return refused("--eab-key-file: the file holds no key in base64", hint);
        }
        Ok(())
    }
}

/// Returns the field `externalAccountBinding` of a request to `new_account_url`. It is a JWS of the ACME account's
/// public key, signed with the external account's key.
pub fn sign(external: &ExternalAccount, new_account_url: &str, public_jwk: &Value) -> Result<Value, JobFailure> {
    let Some(key) = decoded_key(external) else {
        return Err(JobFailure::new(OrderCause::BindingNeeded, "the stored key of the external account is damaged"));
    };
    let header = json!({ "alg": "HS256", "kid": external.key_id, "url": new_account_url });
    let protected = URL_SAFE_NO_PAD.encode(header.to_string());
    let payload = URL_SAFE_NO_PAD.encode(public_jwk.to_string());
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), format!("{protected}.{payload}").as_bytes());
    Ok(json!({ "protected": protected, "payload": payload, "signature": URL_SAFE_NO_PAD.encode(tag) }))
}

fn decoded_key(external: &ExternalAccount) -> Option<Zeroizing<Vec<u8>>> {
    let key = Zeroizing::new(URL_SAFE_NO_PAD.decode(&external.hmac_key.0).ok()?);
    if key.is_empty() { None } else { Some(key) }
}

const MAX_KEY_ID_BYTES: usize = 256;
