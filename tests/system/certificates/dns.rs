//! Wildcards and DNS-01, through lego, Pebble, and a Knot that takes signed updates (RFC 2136).

use std::time::Duration;

use super::{DAY, fetch, route, row};
use crate::frame::{Host, Lan, Pebble};
use crate::page::follow_on;

const WILDCARD: &str = "*.preview.shop.test";
/// The secret of the key with which Knot accepts updates.
const SECRET: &str = "SElERS1NRS10aGUtc2VjcmV0LW9mLXRoZS16b25lISE=";
const WRONG_SECRET: &str = "SElERS1NRS1hLXNlY3JldC10aGF0LWlzLXdyb25nISE=";
/// Matches the command line of a lego that orders.
const LEGO: &str = "[^ ]*/lego .*--csr=.*";

#[test]
#[ignore = "slow: waits for an election and a renewal"]
fn a_wildcard_is_ordered_and_renewed_across_a_change_of_leader_and_its_credential_stays_hidden() {
    let Some(lan) = Lan::start_with(&["haproxy", "lego", "knotd"]) else { return };
    let Some(pebble) = Pebble::start(&lan, Duration::from_secs(30)) else { return };
    serve_zone(&lan.outside);
    let [first, second, third] = ["m1", "m2", "m3"].map(|name| lan.host(name));
    first.start_node("--containers none");
    second.join(&first, "manager", "--containers none");
    third.join(&first, "manager", "--containers none");
    first.until_eq(3, || first.rows("members").iter().filter(|member| member["role"] == "voter").count());

    let ci = first.skep(&format!("user add ci --role deployer --stack 'shop-pr-*' --host '{WILDCARD}'")).ok();
    let web = "{image: nginx, deploy: {replicas: 0}, labels: {skep.route: 'pr-${PR}.preview.shop.test:80'}}";
    lan.outside.write("compose.yaml", format!("services: {{web: {web}}}"));
    for number in [1, 2] {
        let variables = format!("-u SKEP_DATA_DIR PR={number} SKEP_CONTEXT={ci}");
        lan.outside.sh(&format!("env {variables} skep up --resolve-image never shop-pr-{number}")).ok();
    }

    write_credentials(&first, &lan.outside, SECRET);
    let dns = format!("--dns rfc2136 --dns-env-file dns.env --wildcard '{WILDCARD}' --dns-wait 4s");
    first.skep(&format!("https enable -d --email op@shop.test {} {dns}", pebble.flags())).ok();
    first.sh("rm dns.env secret").ok();

    // The leader dies while lego waits for the record.
    first.until_eq(1, || first.processes(LEGO));
    let lego = first.sh(&format!("cat /proc/$(pgrep -xf '{LEGO}')/status")).ok();
    assert!(lego.contains("Uid:\t65528") && lego.contains("CapEff:\t0000000000000000"), "{lego}");
    expect_no_secret(&first);
    first.kill("node", "KILL");
    first.until_eq(0, || first.processes(LEGO));
    assert_eq!(pebble.certificates(), 0);

    for host in ["pr-1.preview.shop.test", "pr-2.preview.shop.test"] {
        second.until(&fetch(&second, host, &pebble.root_file()));
    }
    assert_eq!(pebble.certificates(), 1);
    let expires_at = row(&second, WILDCARD)["expires_at"].clone();
    first.start_node("--containers none");
    second.until_eq(true, || row(&second, WILDCARD)["expires_at"].as_str() > expires_at.as_str());
    first.until(&fetch(&first, "pr-1.preview.shop.test", &pebble.root_file()));
    assert_eq!(second.skep("cert ls -q").ok(), format!("auto:{WILDCARD}"));
    for host in [&first, &second, &third] {
        expect_no_secret(host);
    }
}

#[test]
#[ignore = "slow: waits for the leader's checks"]
fn each_fault_of_dns_01_is_named_and_a_host_without_an_address_gets_its_certificate() {
    let Some(lan) = Lan::start_with(&["haproxy", "lego", "knotd"]) else { return };
    let Some(pebble) = Pebble::start(&lan, DAY) else { return };
    serve_zone(&lan.outside);
    let m = lan.host("m");
    m.start_node("--containers none");
    m.skep(&format!("https enable --email op@shop.test {}", pebble.flags())).ok();
    let enable = |flags: &str, words: &str| {
        m.skep(&format!("https enable {flags} > /dev/null")).refused_with_hint(4, &[words, "the settings are stored"]);
    };

    write_credentials(&m, &lan.outside, WRONG_SECRET);
    enable("--dns nosuch --dns-env-file dns.env", "lacks the provider nosuch");
    m.until_says("doctor", "lacks the provider nosuch");
    m.until_says("status", "could not renew certificates");
    enable(&format!("--dns rfc2136 --dns-env-file dns.env --wildcard '{WILDCARD}'"), "lego says");
    assert_eq!(row(&m, WILDCARD)["cause"], "dns_provider");
    m.until_says("status", "cannot be ordered or renewed");

    write_credentials(&m, &lan.outside, SECRET);
    m.skep("https enable --dns-env-file dns.env").ok();
    assert_eq!(row(&m, WILDCARD)["state"], "valid");
    m.sh("rm dns.env secret").ok();

    // Neither command gives the credentials again.
    m.skep("https enable --trusted-proxy 10.0.0.1").ok();
    m.skep(&format!("https enable --dns-resolver {}", lan.outside.address)).ok();
    route(&m, "intranet", "intranet.shop.test");
    m.until(&fetch(&m, "intranet.shop.test", &pebble.root_file()));
    expect_no_secret(&m);

    m.skep("https enable --unset dns").ok();
    assert!(m.skep("--json https enable").json()["dns"].is_null());
    m.until(&fetch(&m, "intranet.shop.test", &pebble.root_file()));
}

#[test]
#[ignore = "slow"]
fn every_command_of_the_guide_to_wildcards_works() {
    let Some(lan) = Lan::start_with(&["haproxy", "lego", "knotd"]) else { return };
    let Some(pebble) = Pebble::start(&lan, DAY) else { return };
    serve_zone(&lan.outside);
    let m = lan.host("m");
    m.start_node("--containers none");
    write_credentials(&m, &lan.outside, SECRET);
    m.sh("cp dns.env new.env").ok();
    let provider = format!("--dns rfc2136 {}", pebble.flags());
    let resolver = lan.outside.address.to_string();
    // Both domains have the same length, so the page's table keeps its columns.
    let stand_ins =
        [("example.com", "sample.test"), ("--dns cloudflare", provider.as_str()), ("9.9.9.9", resolver.as_str())];
    follow_on(&m, include_str!("../../../docs/guides/wildcards.md"), &stand_ins);

    route(&m, "preview", "pr-12.preview.sample.test");
    m.until(&fetch(&m, "pr-12.preview.sample.test", &pebble.root_file()));
    assert_eq!(pebble.certificates(), 1);
}

/// Replaces Pebble's name server by a Knot with the zone `test`.
fn serve_zone(outside: &Host) {
    let address = outside.address;
    let records = format!("@ 1 SOA ns admin 1 60 60 60 1\n@ 1 NS ns\nns 1 A {address}\noutside 1 A {address}\n");
    outside.write("test.zone", records);
    let directory = outside.path().display();
    let configuration = format!(
        "server:\n  listen: {address}@53\n  rundir: /run\n\
         database:\n  storage: {directory}\n\
         key:\n  - id: skep\n    algorithm: hmac-sha256\n    secret: {SECRET}\n\
         acl:\n  - id: update\n    key: skep\n    action: update\n\
         zone:\n  - domain: test\n    file: {directory}/test.zone\n    acl: update\n"
    );
    outside.write("knot.conf", configuration);
    outside.kill("names", "TERM");
    outside.spawn("knot", "knotd -c knot.conf");
    outside.until("grep -q 'loaded, serial' knot.log");
}

/// Writes `dns.env` as an editor on Windows does, and the file `secret` that it names.
fn write_credentials(host: &Host, name_server: &Host, secret: &str) {
    host.write("secret", format!("{secret}\r\n"));
    let lines = [
        format!("\u{feff}export RFC2136_NAMESERVER={}", name_server.address),
        "RFC2136_TSIG_KEY=skep".to_owned(),
        "RFC2136_TSIG_ALGORITHM=\"hmac-sha256.\"".to_owned(),
        "RFC2136_TSIG_SECRET_FILE=secret".to_owned(),
    ];
    host.write("dns.env", lines.join("\r\n"));
}

/// Asserts that no file, argument or output of a command on the host has a credential or a key of ACME.
#[track_caller]
fn expect_no_secret(host: &Host) {
    // The shell joins each pattern, because this script is an argument too.
    let secrets = format!("-e {}'{}'", &SECRET[..4], &SECRET[4..10]);
    let script = format!(
        "(skep --json https status || :; skep --json cert ls; skep --json resource ls; skep doctor || :) > shown 2>&1
         cat /proc/[0-9]*/cmdline >> shown 2>/dev/null || :
         grep -rl -D skip {secrets} . /dev/shm /var/tmp /run || :
         grep -rl -D skip 'PRIVATE'' KEY' shown node.log /dev/shm || :"
    );
    assert_eq!(host.sh(&script).ok(), "");
}
