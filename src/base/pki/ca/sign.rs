//! Signs certificates with their names copied byte for byte.
//!
//! Verifiers compare names as bytes. rcgen cannot write a name that repeats an attribute (`DC=example,DC=com`) or has
//! several in one component. So rcgen lays the certificate out unsigned, the names are put in, and then it is signed.

use rcgen::{CertificateParams, Issuer, KeyIdMethod, PublicKeyData, SignatureAlgorithm, SigningKey};

use super::{RootCa, signing};
use crate::pki::keys::{PublicKey, Signer};
use crate::pki::{PkiError, der, identity, pem};

impl RootCa {
    /// Signs a certificate for `key` and returns it as PEM. `subject` (DER) replaces the name in `params`.
    pub(super) fn sign(
        &self,
        params: &CertificateParams,
        key: &PublicKey,
        subject: Option<&[u8]>,
    ) -> Result<String, PkiError> {
        let mut issuer = CertificateParams::default();
        if let Some(identifier) = &self.key_identifier {
            issuer.key_identifier_method = KeyIdMethod::PreSpecified(identifier.clone());
        }
        let draft = params.signed_by(key, &Issuer::new(issuer, Unsigned(&self.signer))).map_err(signing)?;
        let malformed = || PkiError::Signing("its layout is not that of X.509".to_owned());
        let [body, algorithm, _] = der::fields(draft.der()).ok_or_else(malformed)?[..] else {
            return Err(malformed());
        };
        let mut fields = der::fields(body).filter(|fields| fields.len() > SUBJECT).ok_or_else(malformed)?;
        fields[ISSUER] = &self.subject;
        fields[SUBJECT] = subject.unwrap_or(fields[SUBJECT]);
        let body = der::element(der::SEQUENCE, &fields);
        let signature = der::bit_string(&self.signer.sign(&body).map_err(signing)?);
        let signed = der::element(der::SEQUENCE, &[&body, algorithm, &signature]);
        // The parser reads only the well-formed prefix of a damaged name, and a copy of that prefix is not a valid
        // name.
        let has_names = identity::parse(&signed)
            .is_ok_and(|made| made.issuer().as_raw() == fields[ISSUER] && made.subject().as_raw() == fields[SUBJECT]);
        if !has_names {
            return Err(PkiError::UnfitRoot("its subject is malformed".to_owned()));
        }
        Ok(pem::encode("CERTIFICATE", &signed).to_string())
    }
}

/// Describes a key to rcgen, and leaves the signature empty.
struct Unsigned<'a>(&'a Signer);

impl PublicKeyData for Unsigned<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.0.algorithm()
    }
}

impl SigningKey for Unsigned<'_> {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(Vec::new())
    }
}

/// Positions in a version 3 `TBSCertificate` (RFC 5280 section 4.1).
const ISSUER: usize = 3;
const SUBJECT: usize = 5;
