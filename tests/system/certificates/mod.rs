//! Certificates from Pebble, from the private root and from the user, as an entry node serves them.

mod authority;
mod dns;
mod rotation;

use std::time::Duration;

use serde_json::Value;

use crate::frame::{Host, Lan, Pebble};

const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn a_private_name_and_an_own_certificate_are_served_and_no_key_is_shown() {
    let Some(lan) = Lan::start_with(&["haproxy", "openssl"]) else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    m.skep("cert root").refused_with_hint(3, &["no root"]);
    m.skep("https enable").ok();
    route(&m, "apps", "*.apps.internal");
    route(&m, "own", "own.test");
    m.until("skep cert root > root.pem");
    m.until(&fetch(&m, "a.apps.internal", "root.pem"));

    let new = "openssl req -x509 -newkey rsa:2048 -nodes";
    m.sh(&format!(
        "{new} -subj /CN=ca -keyout ca.key -out ca.pem
         {new} -subj /CN=middle -keyout middle.key -out middle.pem -CA ca.pem -CAkey ca.key
         {new} -subj /CN=own -keyout own.key -out own.pem -CA middle.pem -CAkey middle.key \
             -addext subjectAltName=DNS:own.test -addext basicConstraints=CA:FALSE
         cat ca.pem middle.pem | sed 's/$/\\r/' > bundle.crt
         openssl rsa -in own.key -traditional -outform DER -out key.der
         openssl pkcs12 -export -in own.pem -inkey own.key -certfile bundle.crt -passout pass: -out own.pfx"
    ))
    .ok();
    m.skep("cert add own.pem middle.key").refused_with_hint(3, &["does not belong"]);
    m.skep("cert add own.pfx").refused_with_hint(3, &["openssl pkcs12 -in own.pfx -nodes | skep cert add -"]);
    assert!(m.skep("cert add own.pem own.key 2>&1").ok().contains("intermediate certificate may be missing"));
    assert_eq!(m.skep("cert add bundle.crt key.der own.pem").ok(), "own.test");
    m.until(&fetch(&m, "own.test", "ca.pem"));
    let again = m.sh("openssl pkcs12 -in own.pfx -nodes -passin pass: | skep --json cert add -").json();
    assert_eq!(again["changed"], false);
    assert!(m.rows("cert ls").iter().all(|row| row["state"] == "valid" && row["in_use"] == true));
    assert_eq!(m.skep("cert ls -q").ok(), "auto:*.apps.internal\nown.test");

    m.skep("debug bundle bundle.tar").ok();
    let shown =
        "skep --json cert ls; skep https status || :; skep --json resource ls; cat node.log; zcat -f bundle.tar";
    m.sh(&format!(
        "({shown}) > shown; if grep -r -e 'PRIVATE KEY' -e \"$(sed -n 9p own.key)\" shown data; then exit 1; fi"
    ))
    .ok();
    m.skep("cert rm own.test").ok();
    m.skep("cert rm own.test").refused_with_hint(3, &["no such certificate"]);
    assert!(m.log("node").contains(r#"removes certificate "own.test": ok"#));
}

#[test]
#[ignore = "slow: waits for the leader's checks"]
fn each_fault_of_a_name_is_told_apart_and_a_mended_name_gets_its_certificate() {
    let Some(lan) = Lan::start_with(&["haproxy"]) else { return };
    let Some(pebble) = Pebble::start(&lan, DAY) else { return };
    let m = lan.host("m");
    let other = lan.host("other");
    let closed = lan.host("closed");
    other.spawn("httpd", "busybox httpd -f -p 80");
    m.start_node("--containers none");
    let long = format!("{0}.{0}.test", "a".repeat(50));
    for (host, server) in [("shop.test", &m), (&long, &m), ("elsewhere.test", &other), ("closed.test", &closed)] {
        pebble.point(host, &[server.address]);
    }
    m.skep(&format!("https enable --email op@shop.test --acme-url {}", Pebble::URL)).ok();
    route(&m, "shop", "shop.test");
    m.until_eq("authority_unreachable", || row(&m, "shop.test")["cause"].clone());
    m.skep(&format!("https enable {}", pebble.flags())).ok();
    route(&m, "long", &long);
    for host in ["shop.test", &long] {
        m.until(&fetch(&m, host, &pebble.root_file()));
    }
    assert_eq!(pebble.orders(), 2);

    let faults = [("none.test", "no_address"), ("elsewhere.test", "points_elsewhere"), ("closed.test", "port_closed")];
    for (host, cause) in &faults {
        route(&m, cause, host);
    }
    for said_by_authority in [false, true] {
        for (host, cause) in faults {
            m.until_eq((Value::from(cause), said_by_authority), || {
                let row = row(&m, host);
                (row["cause"].clone(), row["error"].as_str().is_some_and(|it| it.starts_with("the authority says")))
            });
        }
    }
    m.skep("cert retry closed.test").refused_with_hint(3, &["the authority says"]);
    for host in ["closed.test", "elsewhere.test"] {
        pebble.point(host, &[m.address]);
    }
    assert_eq!(m.skep("cert retry closed.test").ok(), "auto:closed.test");
    m.until(&fetch(&m, "elsewhere.test", &pebble.root_file()));
    assert!(m.log("node").contains(r#"retries the order for "closed.test": ok"#));
    assert_eq!(m.log("node").matches("shop.test has a new certificate").count(), 1);
}

#[test]
#[ignore = "slow: waits for renewals"]
fn renewals_go_on_after_a_new_contact_and_after_the_authority_has_forgotten_the_account() {
    let Some(lan) = Lan::start_with(&["haproxy"]) else { return };
    let Some(pebble) = Pebble::start(&lan, Duration::from_secs(15)) else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    pebble.point("shop.test", &[m.address]);
    m.skep(&format!("https enable --email op@shop.test {}", pebble.flags())).ok();
    route(&m, "shop", "shop.test");
    // Pebble counts a certificate before the node has fetched it, and an order that is cut off is placed again.
    let certificates = || m.log("node").matches("shop.test has a new certificate").count();
    m.until_eq(1, certificates);
    m.skep("https enable --email new@shop.test").ok();
    m.until("grep -q 'with the contact new@shop.test' node.log");
    m.until_eq(2, certificates);
    assert_eq!(pebble.orders(), 2);

    lan.outside.kill("pebble", "TERM");
    m.until_eq("authority_unreachable", || row(&m, "shop.test")["cause"].clone());
    lan.outside.spawn("pebble", "env PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver 10.90.0.254:53");
    lan.outside.until("curl -fsS --cacert pebble-ca.pem -o pebble-root.pem https://10.90.0.254:15000/roots/0");
    m.until(&fetch(&m, "shop.test", &pebble.root_file()));
}

/// A service without tasks: the proxy answers for it.
fn route(m: &Host, service: &str, host: &str) {
    m.skep(&format!("service create -d --replicas 0 --name {service} --label 'skep.route={host}:80' host true")).ok();
}

/// Succeeds with any answer under a certificate that `root` vouches for.
fn fetch(m: &Host, host: &str, root: &str) -> String {
    format!("curl -sS --cacert {root} --resolve {host}:443:{} https://{host}/", m.address)
}

fn row(m: &Host, host: &str) -> Value {
    m.rows("cert ls").into_iter().find(|row| row["hosts"][0] == host).unwrap_or_default()
}
