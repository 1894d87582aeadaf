//! PEM text around DER bytes (RFC 7468).

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use zeroize::Zeroizing;

use super::PkiError;
use crate::types::base64;

/// Certificates in PEM text, in order; at least one. `what` names them in errors.
pub(super) fn certificates(text: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    if text.len() > MAX_BUNDLE_BYTES {
        return Err(PkiError::TooLarge { what, limit: MAX_BUNDLE_BYTES });
    }
    let chain = CertificateDer::pem_slice_iter(without_bom(text).as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| PkiError::Unreadable { what })?;
    if chain.is_empty() { Err(PkiError::Unreadable { what }) } else { Ok(chain) }
}

/// Some editors begin a file with a byte order mark, which would hide a `-----BEGIN` on the first line.
pub(super) fn without_bom(text: &str) -> &str {
    text.trim_start_matches('\u{FEFF}')
}

/// PEM text of `der`. Wiped when dropped, because `der` may be a private key.
pub(super) fn encode(label: &str, der: &[u8]) -> Zeroizing<String> {
    // Allocate once: a string that grows leaves copies of the key in memory.
    let mut text = Zeroizing::new(String::with_capacity(2 * der.len() + 2 * label.len() + 64));
    text.push_str("-----BEGIN ");
    text.push_str(label);
    text.push_str("-----\n");
    for line in der.chunks(48) {
        base64::encode_into(line, &mut text);
        text.push('\n');
    }
    text.push_str("-----END ");
    text.push_str(label);
    text.push_str("-----\n");
    text
}

/// The bytes of a base64 text, wiped when dropped.
pub(super) fn decode_base64(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(base64::capacity(text)));
    base64::decode_into(text, &mut bytes)?;
    Some(bytes)
}

/// Root bundles and chains hold a few certificates of at most a few KiB.
const MAX_BUNDLE_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn what_is_encoded_is_read_back() {
        for length in [1, 2, 3, 47, 48, 49, 138] {
            let der: Vec<u8> = (0..length).collect();
            let text = encode("CERTIFICATE", &der);
            assert_eq!(certificates(&text, "test").unwrap(), [CertificateDer::from(der)]);
        }
    }
}
