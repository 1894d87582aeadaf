//! Renders lego's arguments, variables and files for one order.
//!
//! The files are those of lego's `cmd/accounts_storage.go` in version 4, and `cmd/internal/storage` in version 5.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::json;
use ureq::http::Uri;
use zeroize::Zeroizing;

use super::program::{Dialect, Lego};
use crate::https::certificates::jobs::{DnsOrder, JobFailure};
use skep_base::outbound::proxy::Proxies;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::https::certificate::OrderCause;

/// All that lego is given. Paths are relative to lego's working directory.
#[derive(Debug, Default)]
pub(super) struct Input {
    pub arguments: Vec<String>,
    /// A later variable replaces an earlier one of the same name.
    pub environment: Vec<(String, Sensitive)>,
    /// The contents of files, each with the variable that must hold the file's path.
    pub named_files: Vec<(String, Sensitive)>,
    /// The contents of files, each with the path at which lego looks for it.
    pub placed_files: Vec<(String, Sensitive)>,
}

/// The path at which lego stores the chain.
pub(super) const CHAIN_PATH: &str = "certificates/site.crt";

impl Input {
    /// Returns the values that must not be shown, each with a name that stands in for it.
    pub fn secrets(&self) -> Vec<(&str, &[u8])> {
        let mut secrets = Vec::new();
        for (name, value) in self.environment.iter().chain(&self.named_files) {
            if !PUBLIC_ENDINGS.iter().any(|ending| name.ends_with(ending)) {
                secrets.push((name.as_str(), value.0.as_slice()));
            }
        }
        for (path, contents) in &self.placed_files {
            if path.ends_with(".key") {
                secrets.push(("account key", contents.0.as_slice()));
            }
        }
        secrets
    }
}

/// Renders the input for an order. `request` is the signing request in DER.
pub(super) fn input(lego: &Lego, order: &DnsOrder, request: &[u8], proxies: &Proxies) -> Result<Input, JobFailure> {
    let mut input = Input::default();
    for (name, value) in proxies.variables() {
        input.environment.push((name.to_owned(), text(value)));
    }
    // These variables name the machine's roots, which skep's own client trusts too.
    for name in ["SSL_CERT_FILE", "SSL_CERT_DIR"] {
        if let Ok(value) = std::env::var(name) {
            input.environment.push((name.to_owned(), text(&value)));
        }
    }
    input.environment.extend(order.settings.environment.clone());
    input.named_files.extend(order.settings.files.clone());
    if let Some(roots) = &order.roots {
        input.named_files.push(("LEGO_CA_CERTIFICATES".to_owned(), text(roots)));
        input.environment.push(("LEGO_CA_SYSTEM_CERT_POOL".to_owned(), text("true")));
    }
    input.placed_files = account_files(&lego.dialect, order)?;
    input.placed_files.push(("site.csr".to_owned(), Sensitive(request.to_vec())));

    let mut flags = vec![
        "--path=.".to_owned(),
        "--csr=site.csr".to_owned(),
        "--accept-tos".to_owned(),
        format!("--server={}", order.acme_url),
        format!("--email={ACCOUNT_NAME}"),
        format!("--dns={}", order.settings.provider),
        // lego waits only 30 seconds for the authority to sign, and some authorities take minutes.
        "--cert.timeout=300".to_owned(),
    ];
    for resolver in &order.settings.resolvers {
        flags.push(format!("--dns.resolvers={resolver}"));
    }
    if let Some(wait_ms) = order.settings.wait_ms {
        flags.push(wait_flag(&lego.dialect, wait_ms.div_ceil(1000), &mut input));
    } else if lego.dialect == Dialect::V5 {
        // Version 5 also polls the recursive resolver, which then caches that the record is missing (challenge/dns01,
        // `newPreCheck`). It refuses this flag beside a fixed wait (cmd/internal/flags/validation.go).
        flags.push("--dns.propagation.disable-rns".to_owned());
    }
    if lego.dialect == Dialect::V5 {
        input.arguments.extend(["run", "--cert.name=site"].map(str::to_owned));
        input.arguments.extend(flags);
    } else {
        // Without `--eab`, version 4 refuses an authority that requires a binding, even for a registered account. It
        // reads the binding's key only to register (cmd/setup.go, cmd/cmd_run.go).
        input.arguments.extend(flags);
        input.arguments.extend(["--eab", "--filename=site", "run"].map(str::to_owned));
    }
    Ok(input)
}

/// Returns the flag that makes lego wait for a fixed time, instead of polling the zone's name servers.
fn wait_flag(dialect: &Dialect, seconds: u64, input: &mut Input) -> String {
    match dialect {
        Dialect::V5 => format!("--dns.propagation.wait={seconds}s"),
        Dialect::Late4 => format!("--dns.propagation-wait={seconds}s"),
        // These versions sleep for one interval before their first poll (challenge/dns01/dns_challenge.go).
        Dialect::Early4 { interval_variable } => {
            if let Some(variable) = interval_variable {
                input.environment.push((variable.clone(), text(&seconds.to_string())));
            }
            "--dns.disable-cp".to_owned()
        }
    }
}

/// Returns the files that make lego use the swarm's account without registering it.
fn account_files(dialect: &Dialect, order: &DnsOrder) -> Result<Vec<(String, Sensitive)>, JobFailure> {
    let unusable = || JobFailure::new(OrderCause::Other, "the ACME account cannot be given to lego");
    let email = ACCOUNT_NAME;
    let account_url = &order.account.registration.as_ref().ok_or_else(unusable)?.account_url;
    let key = sec1_pem(&order.account.private_key).ok_or_else(unusable)?;
    let server: Uri = order.acme_url.parse().map_err(|_| unusable())?;
    let directory = format!("accounts/{}/{email}", server.authority().ok_or_else(unusable)?.as_str().replace(':', "_"));

    let (key_path, account) = if *dialect == Dialect::V5 {
        let account = json!({
            "id": email,
            "email": email,
            "keyType": "EC256",
            "server": order.acme_url,
            "origin": "command",
            "registration": { "status": "valid", "accountURL": account_url },
        });
        (format!("{directory}/{email}.key"), account)
    } else {
        let account = json!({ "email": email, "registration": { "body": { "status": "valid" }, "uri": account_url } });
        (format!("{directory}/keys/{email}.key"), account)
    };
    Ok(vec![(key_path, key), (format!("{directory}/account.json"), text(&account.to_string()))])
}

/// Converts a P-256 key from PKCS#8 to the form of RFC 5915, which is the only one that lego 4.9 reads.
fn sec1_pem(key: &Sensitive) -> Option<Sensitive> {
    // PKCS#8 contains that form, but without the name of the curve. It begins with the version and the 32-byte secret.
    const BEFORE_SECRET: [u8; 5] = [0x02, 0x01, 0x01, 0x04, 0x20];
    const SEQUENCE: [u8; 2] = [0x30, 0x31];
    const CURVE_P256: [u8; 12] = [0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    let pkcs8 = PrivatePkcs8KeyDer::from_pem_slice(&key.0).ok()?;
    let mut windows = pkcs8.secret_pkcs8_der().windows(BEFORE_SECRET.len() + 32);
    let version_and_secret = windows.find(|bytes| bytes.starts_with(&BEFORE_SECRET))?;
    let der = Zeroizing::new([SEQUENCE.as_slice(), version_and_secret, CURVE_P256.as_slice()].concat());
    let body = Zeroizing::new(STANDARD.encode(der.as_slice()));
    let pem = format!("-----BEGIN EC PRIVATE KEY-----\n{}\n-----END EC PRIVATE KEY-----\n", body.as_str());
    Some(Sensitive(pem.into_bytes()))
}

fn text(value: &str) -> Sensitive {
    Sensitive(value.as_bytes().to_vec())
}

/// lego files an account under an email address. It sends the address only to register, so the swarm needs none.
const ACCOUNT_NAME: &str = "swarm@skep.invalid";
/// The variables whose names end like this hold no secret. An error is easier to read with their values.
const PUBLIC_ENDINGS: [&str; 13] = [
    "_TIMEOUT",
    "_INTERVAL",
    "_TTL",
    "_NAMESERVER",
    "_ALGORITHM",
    "_REGION",
    "_CERT_POOL",
    "_CNAME_SUPPORT",
    "EXEC_PATH",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "LEGO_CA_CERTIFICATES",
];

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::pki::site;
    use skep_base::types::workload::https::certificate::{AcmeAccount, Registration};
    use skep_base::types::workload::https::dns::DnsSettings;

    fn check(dialect: Dialect, wait_ms: Option<u64>) -> Input {
        let registration = Some(Registration::default());
        let order = DnsOrder {
            acme_url: "https://ca.test:14000/dir".to_owned(),
            roots: None,
            account: AcmeAccount { private_key: site::generate_key(), registration, ..AcmeAccount::default() },
            settings: DnsSettings {
                provider: "hetzner".to_owned(),
                wait_ms,
                environment: [("HETZNER_API_KEY".to_owned(), text("HIDE-ME"))].into(),
                ..DnsSettings::default()
            },
            host: "*.shop.test".to_owned(),
        };
        let lego = Lego { path: "/usr/bin/lego".into(), dialect };
        let input = input(&lego, &order, b"request", &Proxies::default()).expect("an input");
        assert!(!input.arguments.concat().contains("HIDE-ME"));
        assert!(input.secrets().contains(&("HETZNER_API_KEY", b"HIDE-ME".as_slice())));
        input
    }

    #[test]
    fn version_5_never_waits_for_a_caching_resolver() {
        let has_flag = |dialect, wait_ms| check(dialect, wait_ms).arguments.concat().contains("disable-rns");
        assert!(has_flag(Dialect::V5, None));
        assert!(!has_flag(Dialect::V5, Some(1000)) && !has_flag(Dialect::Late4, None));
    }

    #[test]
    fn each_version_gets_its_own_flags_and_finds_the_account() {
        let early =
            check(Dialect::Early4 { interval_variable: Some("HETZNER_POLLING_INTERVAL".to_owned()) }, Some(90_000));
        assert!(early.arguments.join(" ").ends_with("--dns.disable-cp --eab --filename=site run"));
        assert_eq!(early.environment.last(), Some(&("HETZNER_POLLING_INTERVAL".to_owned(), text("90"))));

        let late = check(Dialect::Late4, Some(90_000));
        assert!(late.arguments.join(" ").ends_with("--dns.propagation-wait=90s --eab --filename=site run"));
        assert_eq!(late.placed_files[0].0, "accounts/ca.test_14000/swarm@skep.invalid/keys/swarm@skep.invalid.key");

        let newest = check(Dialect::V5, Some(90_000));
        let line = newest.arguments.join(" ");
        assert!(line.starts_with("run --cert.name=site") && line.ends_with("--dns.propagation.wait=90s"));
        assert_eq!(newest.placed_files[0].0, "accounts/ca.test_14000/swarm@skep.invalid/swarm@skep.invalid.key");
    }
}
