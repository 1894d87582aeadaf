//! Root rotation: cross-signing and checking a successor.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyIdMethod};

use super::super::{NodeIdentity, signing_request};
use super::*;

/// The parsed fields of a root certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootFacts {
    /// The certificate alone, PEM without any text around it.
    pub pem: String,
    /// The subject, as text.
    pub subject: String,
    /// Valid from, milliseconds since 1970.
    pub not_before_ms: u64,
    /// The certificate's `notAfter`, in milliseconds since 1970. It is valid until the end of that second.
    pub not_after_ms: u64,
    /// The digest of its public key: see [`RootCa::issuer`].
    pub issuer: String,
    /// How many intermediate CAs may follow this root in a chain; `None` means no limit.
    pub path_length: Option<u32>,
}

/// Parses a PEM bundle of one or more root certificates.
///
/// # Errors
/// When the text is unreadable or holds a certificate that may not sign others.
pub fn root_facts(roots_pem: &str) -> Result<Vec<RootFacts>, PkiError> {
    let facts = |der: CertificateDer<'static>| {
        check_authority(&der)?;
        let certificate = identity::parse(&der)?;
        let validity = certificate.validity();
        let milliseconds = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1000);
        Ok(RootFacts {
            pem: pem::encode("CERTIFICATE", &der).to_string(),
            subject: certificate.subject().to_string(),
            not_before_ms: milliseconds(validity.not_before.timestamp()),
            not_after_ms: milliseconds(validity.not_after.timestamp()),
            issuer: identity::key_digest(&certificate),
            path_length: path_length(&certificate),
        })
    };
    pem::certificates(roots_pem, ROOT)?.into_iter().map(facts).collect()
}

impl RootCa {
    /// Signs the successor's certificate with this root's key, and returns it as PEM. The result has the successor's
    /// subject, key and dates, and may sign nodes but no further CAs.
    ///
    /// The result may outlive this root, because an expired root must still be replaceable. Verifiers do not check the
    /// dates of a trust anchor.
    ///
    /// # Errors
    /// [`PkiError::NoSuccessor`] when this root may sign nodes only.
    pub fn cross_sign(&self, successor: &Self, entropy: &mut dyn Entropy) -> Result<String, PkiError> {
        if self.path_length == Some(0) {
            return Err(PkiError::NoSuccessor);
        }
        let given = identity::parse(&successor.certificate)?;
        let mut params = CertificateParams::default();
        params.serial_number = Some(serial(entropy));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = authority_usages();
        params.use_authority_key_identifier_extension = true;
        // Keep the successor's key identifier, because the certificates that it signs refer to that identifier.
        if let Some(identifier) = key_identifier(&given) {
            params.key_identifier_method = KeyIdMethod::PreSpecified(identifier);
        }
        params.not_before = given.validity().not_before.to_datetime();
        params.not_after = given.validity().not_after.to_datetime();
        self.sign(&params, &successor.key.public(), Some(&successor.subject))
    }

    /// Makes this root append `cross_signed` (PEM, from [`Self::cross_sign`]) to every chain that it signs.
    #[must_use]
    pub fn succeeding(self, cross_signed: String) -> Self {
        Self { cross_signed: Some(cross_signed), ..self }
    }

    /// Signs throwaway certificates and verifies them, both against `roots_pem` and against this root alone. A
    /// user-supplied root may have constraints that only verification reveals.
    ///
    /// # Errors
    /// [`PkiError::UnfitRoot`] with the reason.
    pub fn rehearse(
        &self,
        roots_pem: &str,
        cluster: ClusterId,
        now_ms: u64,
        entropy: &mut dyn Entropy,
    ) -> Result<(), PkiError> {
        let key = generate_key(entropy);
        let request = signing_request(&key)?;
        for role in [Role::Worker, Role::Manager] {
            let validity = Duration::from_secs(3600);
            let chain = self.sign_request(&request, NodeId(0), role, cluster, now_ms, validity, entropy)?;
            let identity = NodeIdentity::new(&chain, key.clone())?;
            for roots_pem in [roots_pem, self.certificate_pem()] {
                identity.verify(roots_pem, now_ms).map_err(|error| PkiError::UnfitRoot(error.to_string()))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {

    use rcgen::{BasicConstraints, CertificateParams, GeneralSubtree, NameConstraints};

    use super::*;
    use crate::pki::issuer_of;
    use crate::pki::testing::*;
    use crate::sys::entropy::SeededEntropy;

    fn certificates(pem_text: &str) -> Vec<CertificateDer<'static>> {
        pem::certificates(pem_text, "test").unwrap()
    }

    /// A user-supplied root with the constraints that `limit` sets.
    fn limited(limit: impl FnOnce(&mut CertificateParams)) -> RootCa {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        limit(&mut params);
        RootCa::load(&params.self_signed(&key).unwrap().pem(), &key.serialize_pem()).unwrap()
    }

    #[test]
    fn the_successor_keeps_its_name_key_and_dates_under_the_old_roots_signature() {
        for (old, new) in [(root(1), root(2)), (root(1), given_root()), (given_root(), root(2))] {
            let cross = old.cross_sign(&new, &mut SeededEntropy::new(5)).unwrap();
            let [der] = certificates(&cross).try_into().unwrap();
            let [given] = certificates(new.certificate_pem()).try_into().unwrap();
            let made = identity::parse(&der).unwrap();
            let given = identity::parse(&given).unwrap();
            assert_eq!(made.subject().as_raw(), given.subject().as_raw());
            assert_eq!(made.public_key().raw, given.public_key().raw);
            assert_eq!(made.validity(), given.validity());
            assert_eq!(key_identifier(&made), key_identifier(&given));
            assert_eq!(path_length(&made), Some(0));
            assert_eq!(made.key_usage().unwrap().unwrap().value.to_string(), "Key Cert Sign, CRL Sign");
            let [old_der] = certificates(old.certificate_pem()).try_into().unwrap();
            assert!(identity::is_signed_by(&der, &old_der));
            assert!(!identity::is_signed_by(&der, &certificates(new.certificate_pem())[0]));
        }
    }

    #[test]
    fn a_chain_of_a_rotation_is_taken_under_either_root_and_says_who_signed_it() {
        for (old, new) in [(root(1), root(2)), (root(1), given_root()), (given_root(), root(2))] {
            let old_pem = old.certificate_pem().to_owned();
            let new_pem = new.certificate_pem().to_owned();
            let new = succeeding(&old, new);
            let node = manager(&new, NODE, NOW_MS);
            assert_eq!(certificates(node.chain_pem()).len(), 2);
            for roots in [&old_pem, &new_pem] {
                assert_eq!(node.verify(roots, NOW_MS), Ok(()));
                assert_eq!(issuer_of(node.chain_pem(), roots).as_deref(), Ok(new.issuer()));
            }
            let old_node = manager(&old, NODE, NOW_MS);
            assert_eq!(old_node.verify(&old_pem, NOW_MS), Ok(()));
            assert!(old_node.verify(&new_pem, NOW_MS).is_err());
            assert_ne!(old.issuer(), new.issuer());
        }
    }

    #[test]
    fn a_root_that_has_expired_still_hands_over() {
        let old = root(1);
        let later_ms = NOW_MS + 21 * 365 * 86_400_000;
        let new = RootCa::generate(later_ms, &mut SeededEntropy::new(2)).unwrap();
        let old_pem = old.certificate_pem().to_owned();
        let node = manager(&succeeding(&old, new), NODE, later_ms);
        assert_eq!(node.verify(&old_pem, later_ms), Ok(()));
    }

    #[test]
    fn a_root_for_nodes_only_has_no_successor() {
        let narrow = limited(|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
        assert_eq!(narrow.cross_sign(&root(2), &mut SeededEntropy::new(5)), Err(PkiError::NoSuccessor));
        assert!(!PkiError::NoSuccessor.hint().is_empty());
        assert_eq!(root_facts(narrow.certificate_pem()).unwrap()[0].path_length, Some(0));
    }

    #[test]
    fn a_root_whose_limits_shut_nodes_out_is_found_before_it_is_used() {
        let entropy = &mut SeededEntropy::new(5);
        let old = root(1);
        let only_example = NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("example.org".to_owned())],
            excluded_subtrees: Vec::new(),
        };
        let walled = limited(|params| params.name_constraints = Some(only_example));
        let cross = old.cross_sign(&walled, entropy).unwrap();
        let error = walled.succeeding(cross).rehearse(old.certificate_pem(), CLUSTER, NOW_MS, entropy).unwrap_err();
        assert!(matches!(&error, PkiError::UnfitRoot(why) if !why.is_empty()), "{error}");
        let fit = root(2);
        let cross = old.cross_sign(&fit, entropy).unwrap();
        assert_eq!(fit.succeeding(cross).rehearse(old.certificate_pem(), CLUSTER, NOW_MS, entropy), Ok(()));
        // Cross-signed by a root that the nodes do not trust.
        let cross = root(3).cross_sign(&root(2), entropy).unwrap();
        assert!(root(2).succeeding(cross).rehearse(old.certificate_pem(), CLUSTER, NOW_MS, entropy).is_err());
    }

    #[test]
    fn facts_are_those_of_every_root_in_the_text() {
        let ours = root(1);
        let given = given_root();
        let both = format!("some text\n{}more\n{}", given.certificate_pem(), ours.certificate_pem());
        let [first, second] = root_facts(&both).unwrap().try_into().unwrap();
        assert_eq!((first.issuer.as_str(), second.issuer.as_str()), (given.issuer(), ours.issuer()));
        assert_eq!(second.subject, "CN=swarm-ca");
        assert!(first.subject.contains("O=Example Ltd"), "{}", first.subject);
        assert_eq!(second.not_before_ms, NOW_MS - 86_400_000);
        assert_eq!(second.not_after_ms, NOW_MS + 630_720_000_000);
        assert_eq!((first.path_length, second.path_length), (None, Some(1)));
        // Re-encoding a generated root gives the same PEM, so its digest still matches join tokens.
        assert_eq!(second.pem, ours.certificate_pem());
        assert!(matches!(root_facts("hello"), Err(PkiError::Unreadable { .. })));
        let node = manager(&ours, NODE, NOW_MS);
        assert_eq!(root_facts(node.chain_pem()), Err(PkiError::NotAnAuthority));
    }

    #[test]
    fn roots_made_by_other_tools_take_over_sign_and_hand_over() {
        for name in [
            "p256-sec1",
            "p256-no-public-key",
            "p384-pkcs8",
            "p384-sec1",
            "rsa2048-pkcs8",
            "rsa4096-pkcs1",
            "repeated-attributes",
            "multi-valued-name",
        ] {
            let file = root_file(name);
            let given = || RootCa::load(&file, &file).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(PrivateKey::from_pem(&given().key().to_pem(), "key").unwrap().public(), given().key().public());
            for (old, new) in [(root(1), given()), (given(), root(2))] {
                let new = succeeding(&old, new);
                let node = manager(&new, NODE, NOW_MS);
                for roots in [old.certificate_pem(), new.certificate_pem()] {
                    assert_eq!(node.verify(roots, NOW_MS), Ok(()), "{name}");
                    assert_eq!(issuer_of(node.chain_pem(), roots).as_deref(), Ok(new.issuer()), "{name}");
                }
                let cross = &certificates(node.chain_pem())[1];
                assert!(identity::is_signed_by(cross, &certificates(old.certificate_pem())[0]), "{name}");
            }
        }
    }

    #[test]
    fn an_unsupported_root_key_is_refused_with_the_supported_kinds() {
        for name in ["rsa1024", "p521"] {
            let error = RootCa::load(&root_file(name), &root_file(name)).unwrap_err();
            assert!(error.to_string().contains("P-384, or RSA of 2048"), "{name}: {error}");
        }
        let error = RootCa::load(&root_file("p256-sec1"), &root_file("p256-no-public-key")).unwrap_err();
        assert_eq!(error, PkiError::KeyMismatch { what: "root" });
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        let root = root(1);
        let marked = |text: &str| format!("\u{FEFF}{text}");
        assert_eq!(
            RootCa::load(&marked(root.certificate_pem()), &marked(&root.key().to_pem())).unwrap().issuer(),
            root.issuer()
        );
    }
}
