//! An ACME server, and the name server that it and all hosts ask.
//!
//! ```ignore
//! let Some(pebble) = Pebble::start(&lan, Duration::from_secs(120)) else { return };
//! pebble.point("shop.test", &[m.address]);
//! m.skep(&format!("https enable --email op@shop.test {}", pebble.flags())).ok();
//! lan.outside.until(&format!("curl -fsS --cacert {} https://shop.test/", pebble.root_file()));
//! ```

use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Host, Lan, OUTSIDE, quote};
use crate::needs;

/// It runs on [`Lan::outside`] as the program `pebble`. It rejects 5% of the nonces and reuses half of the authorizations.
pub struct Pebble<'a> {
    outside: &'a Host,
}

impl<'a> Pebble<'a> {
    pub const URL: &'static str = "https://10.90.0.254:14000/dir";

    /// Its certificates last for `lifetime`. Its name server replaces that of [`Lan::serve_dns`], and also knows `outside.test`.
    /// `None` if the machine lacks a program.
    #[track_caller]
    pub fn start(lan: &'a Lan, lifetime: Duration) -> Option<Self> {
        if !["openssl", "pebble", "pebble-challtestsrv"].into_iter().all(needs::tool) {
            return None;
        }
        let outside = &lan.outside;
        let key = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        let extensions = format!("-addext subjectAltName=IP:{OUTSIDE} -addext basicConstraints=CA:FALSE");
        let signed = "-CA pebble-ca.pem -CAkey pebble-ca.key";
        outside.sh(&format!("{key} -subj /CN=pebble-ca -keyout pebble-ca.key -out pebble-ca.pem")).ok();
        outside.sh(&format!("{key} -subj /CN=pebble -keyout pebble.key -out pebble.pem {signed} {extensions}")).ok();
        let config = json!({"pebble": {
            "listenAddress": format!("{OUTSIDE}:14000"),
            "managementListenAddress": format!("{OUTSIDE}:15000"),
            "certificate": "pebble.pem",
            "privateKey": "pebble.key",
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": lifetime.as_secs(),
        }});
        outside.write("pebble.json", config.to_string());
        let other_server = format!("dns-{OUTSIDE}");
        if outside.path().join(format!("{other_server}.pid")).exists() {
            outside.kill(&other_server, "TERM");
        }
        let only_dns = "-http01 '' -https01 '' -tlsalpn01 '' -defaultIPv4 '' -defaultIPv6 ''";
        outside.spawn("names", &format!("pebble-challtestsrv {only_dns} -dns01 {OUTSIDE}:53 -management {NAMES}"));
        outside.spawn("pebble", &format!("env PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver {OUTSIDE}:53"));
        let pebble = Self { outside };
        pebble.point("outside.test", &[OUTSIDE]);
        outside.until(&format!("curl -fsS --cacert pebble-ca.pem -o pebble-root.pem https://{OUTSIDE}:15000/roots/0"));
        outside.until(&format!("curl -fsS --cacert pebble-ca.pem {}", Self::URL));
        Some(pebble)
    }

    /// `--acme-url` and `--acme-ca`, for `skep https enable` on any host.
    pub fn flags(&self) -> String {
        format!("--acme-url {} --acme-ca {}", Self::URL, self.ca_file())
    }

    /// The root of the server's own TLS certificate. The path holds on every host.
    pub fn ca_file(&self) -> String {
        self.outside.path().join("pebble-ca.pem").display().to_string()
    }

    /// The root of the certificates that it issues. The path holds on every host.
    pub fn root_file(&self) -> String {
        self.outside.path().join("pebble-root.pem").display().to_string()
    }

    /// Replaces the addresses of a name. A name has none at first.
    #[track_caller]
    pub fn point(&self, name: &str, addresses: &[Ipv4Addr]) {
        self.manage("clear-a", &json!({"host": name}));
        if !addresses.is_empty() {
            self.manage("add-a", &json!({"host": name, "addresses": addresses}));
        }
    }

    /// How many orders it has accepted, whatever became of them.
    pub fn orders(&self) -> usize {
        self.outside.log("pebble").matches("Added order").count()
    }

    /// How many certificates it has issued.
    pub fn certificates(&self) -> usize {
        self.outside.log("pebble").matches("Issued certificate").count()
    }

    #[track_caller]
    fn manage(&self, call: &str, body: &Value) {
        self.outside.until(&format!("curl -fsS -d {} http://{NAMES}/{call}", quote(&body.to_string())));
    }
}

/// Where the name server takes its records.
const NAMES: &str = "127.0.0.1:8055";
