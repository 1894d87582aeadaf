//! Converts private keys to PKCS#8, the one form that ring and every released version read. An EC key must include its
//! public key.

use zeroize::Zeroizing;

use super::der::{self, OCTET_STRING, SEQUENCE};

/// From an `RSA PRIVATE KEY` (RFC 8017 appendix A.1.2).
pub(super) fn from_pkcs1(key: &[u8]) -> Zeroizing<Vec<u8>> {
    wrap(&der::element(SEQUENCE, &[RSA_ENCRYPTION, NULL]), key)
}

/// From an `EC PRIVATE KEY` (RFC 5915), which must name its curve.
pub(super) fn from_sec1(key: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let parameters = der::fields(key)?.into_iter().find(|field| field.first() == Some(&EC_PARAMETERS))?;
    Some(wrap(&der::element(SEQUENCE, &[EC_PUBLIC_KEY, der::contents(parameters)?]), key))
}

/// Adds `point` to an EC key that was stored without its public key, as Java does. `None` for every other key.
pub(super) fn with_public_key(pkcs8: &[u8], point: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let [_version, algorithm, key, ..] = der::fields(pkcs8)?[..] else { return None };
    let mut fields = der::fields(der::contents(key)?)?;
    let is_ec = der::fields(algorithm)?.first() == Some(&EC_PUBLIC_KEY);
    if !is_ec || fields.iter().any(|field| field.first() == Some(&EC_POINT)) {
        return None;
    }
    let point = der::element(EC_POINT, &[&der::bit_string(point)]);
    fields.push(&point);
    Some(wrap(algorithm, &der::element(SEQUENCE, &fields)))
}

/// A `PrivateKeyInfo` (RFC 5208 section 5).
fn wrap(algorithm: &[u8], key: &[u8]) -> Zeroizing<Vec<u8>> {
    der::element(SEQUENCE, &[VERSION_0, algorithm, &der::element(OCTET_STRING, &[key])])
}

const VERSION_0: &[u8] = &[0x02, 0x01, 0x00];
const NULL: &[u8] = &[0x05, 0x00];
/// OID 1.2.840.113549.1.1.1.
const RSA_ENCRYPTION: &[u8] = &[0x06, 0x09, 0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 0x01, 0x01, 0x01];
/// OID 1.2.840.10045.2.1.
const EC_PUBLIC_KEY: &[u8] = &[0x06, 0x07, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x02, 0x01];
/// The tags of the optional fields of an `ECPrivateKey`.
const EC_PARAMETERS: u8 = 0xA0;
const EC_POINT: u8 = 0xA1;
