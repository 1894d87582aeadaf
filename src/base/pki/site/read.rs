//! Finds certificates and keys in files. The contents decide what something is, and not the name of a file or a PEM label.

use std::borrow::Cow;

use zeroize::Zeroizing;

use crate::pki::der::{self, OCTET_STRING, SEQUENCE};
use crate::pki::{pem, pkcs8};
use crate::types::{Code, Status};

/// What some files hold, in any order. An error names its file, and quotes nothing of it.
#[derive(Default)]
pub struct Parts {
    /// DER, each once.
    pub(super) certificates: Vec<Vec<u8>>,
    /// PKCS#8.
    pub(super) keys: Vec<Zeroizing<Vec<u8>>>,
    pub(super) has_request: bool,
}

impl Parts {
    /// Whether a file is for [`Self::read_der`]. Text that begins with the digit 0 has no control character so early.
    pub fn is_der(bytes: &[u8]) -> bool {
        bytes.first() == Some(&SEQUENCE) && bytes.iter().take(12).any(|byte| (1..=6).contains(byte))
    }

    /// Reads every PEM block, and skips the text between them. A text without any may be bare base64.
    pub fn read_text(&mut self, file: &str, text: &str) -> Result<(), Status> {
        let mut blocks = text.split("-----BEGIN ").skip(1).peekable();
        if blocks.peek().is_none() {
            let der = decode(text).filter(|der| Self::is_der(der)).ok_or_else(|| unknown(file))?;
            return self.read_der(file, &der);
        }
        // Otherwise a block whose first line was lost would be skipped as text.
        if text.matches("-----END ").count() > blocks.clone().count() {
            return Err(damaged(file));
        }
        for block in blocks {
            let (label, rest) = block.split_once("-----").ok_or_else(|| damaged(file))?;
            let (body, _) = rest.split_once("-----END ").ok_or_else(|| damaged(file))?;
            let der = || decode(body).ok_or_else(|| damaged(file));
            match label {
                _ if label.starts_with("ENCRYPTED") || body.contains("Proc-Type:") => return Err(encrypted(file, "")),
                "PKCS7" | "CMS" => return Err(pkcs7(file, "")),
                "OPENSSH PRIVATE KEY" => return Err(invalid(format!("{file} holds a key for SSH"), KEY_HINT)),
                // Some authorities label PKCS#7 as a certificate.
                _ if label.ends_with("CERTIFICATE") && is_pkcs7(&der()?) => return Err(pkcs7(file, "")),
                // OpenSSL's settings of trust may follow the certificate.
                _ if label.ends_with("CERTIFICATE") => {
                    self.take_certificate(&der()?).ok_or_else(|| damaged(file))?;
                }
                _ if label.ends_with("PRIVATE KEY") => self.keys.push(key(&der()?).ok_or_else(|| damaged(file))?),
                _ => self.has_request |= label.ends_with("REQUEST"),
            }
        }
        Ok(())
    }

    /// Reads a key, or certificates that follow each other.
    pub fn read_der(&mut self, file: &str, mut bytes: &[u8]) -> Result<(), Status> {
        if is_pkcs7(bytes) {
            return Err(pkcs7(file, " -inform DER"));
        }
        // Version 3, and then the contents.
        if after_header(bytes).starts_with(&[INTEGER, 1, 3, SEQUENCE]) {
            let convert = format!("openssl pkcs12 -in {} -nodes | skep cert add -", quoted(file));
            let hint = format!("convert it: `{convert}`; for an old file, OpenSSL 3 also needs `-legacy`");
            return Err(invalid(format!("{file} is a PKCS#12 archive"), hint));
        }
        if tags(bytes) == [SEQUENCE, OCTET_STRING] {
            return Err(encrypted(file, " -inform DER"));
        }
        if let Some(key) = key(bytes) {
            self.keys.push(key);
            return Ok(());
        }
        while !bytes.trim_ascii().is_empty() {
            bytes = &bytes[self.take_certificate(bytes).ok_or_else(|| unknown(file))?..];
        }
        Ok(())
    }

    /// Returns the length of the certificate that `bytes` begin with.
    fn take_certificate(&mut self, bytes: &[u8]) -> Option<usize> {
        let (rest, _) = x509_parser::parse_x509_certificate(bytes).ok()?;
        let der = &bytes[..bytes.len() - rest.len()];
        if !self.certificates.iter().any(|known| known == der) {
            self.certificates.push(der.to_vec());
        }
        Some(der.len())
    }
}

/// Base64 with any white space, also with the `\n` of a JSON string or an environment variable.
fn decode(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut bare = Zeroizing::new(String::with_capacity(text.len()));
    bare.extend(text.split("\\n").flat_map(|line| line.split("\\r")).flat_map(str::split_whitespace));
    pem::decode_base64(&bare)
}

/// From PKCS#8, PKCS#1 or SEC1.
fn key(der: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    match tags(der)[..] {
        [INTEGER, SEQUENCE, OCTET_STRING, ..] => Some(Zeroizing::new(der.to_vec())),
        [INTEGER, INTEGER, INTEGER, ..] => Some(pkcs8::from_pkcs1(der)),
        [INTEGER, OCTET_STRING, ..] => pkcs8::from_sec1(der),
        _ => None,
    }
}

fn tags(sequence: &[u8]) -> Vec<u8> {
    der::fields(sequence).unwrap_or_default().iter().filter_map(|field| field.first().copied()).collect()
}

/// Archives may be BER of indefinite length, which `der` does not split.
fn after_header(bytes: &[u8]) -> &[u8] {
    let length_bytes = bytes.get(1).map_or(0, |first| usize::from(first.saturating_sub(0x80)));
    bytes.get(2 + length_bytes..).unwrap_or_default()
}

fn is_pkcs7(bytes: &[u8]) -> bool {
    after_header(bytes).starts_with(SIGNED_DATA)
}

fn pkcs7(file: &str, form: &str) -> Status {
    let hint = format!("convert it: `openssl pkcs7{form} -in {} -print_certs -out chain.pem`", quoted(file));
    invalid(format!("{file} is a PKCS#7 bundle"), hint)
}

fn encrypted(file: &str, form: &str) -> Status {
    let hint = format!("decrypt it: `openssl pkey{form} -in {} | skep cert add CERTIFICATE -`", quoted(file));
    invalid(format!("the key in {file} is encrypted with a passphrase"), hint)
}

fn damaged(file: &str) -> Status {
    invalid(
        format!("{file} has a PEM block that is damaged or cut off"),
        "copy it again, from `-----BEGIN` to `-----END`",
    )
}

fn unknown(file: &str) -> Status {
    invalid(format!("{file} holds no certificate and no key"), "give files in PEM or DER")
}

fn quoted(file: &str) -> Cow<'_, str> {
    if file == "standard input" { "FILE".into() } else { shlex::try_quote(file).unwrap_or(Cow::Borrowed("FILE")) }
}

pub(super) fn invalid(message: impl Into<String>, hint: impl Into<String>) -> Status {
    Status::new(Code::InvalidArgument, message).with_hint(hint)
}

pub(super) const KEY_HINT: &str = "give the key with which the certificate was requested, such as privkey.pem";
const INTEGER: u8 = 0x02;
/// OID 1.2.840.113549.1.7.2.
const SIGNED_DATA: &[u8] = &[0x06, 0x09, 0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 0x01, 0x07, 0x02];
