//! HAProxy follows the updates of its libraries.

use super::A_DAY;
use crate::frame::{Https, Lan, Load, Pebble, WebApp};

#[test]
#[ignore = "slow"]
fn haproxy_is_replaced_after_its_library_was_and_no_request_fails() {
    let Some(lan) = Lan::start_with(&["haproxy"]) else { return };
    let Some(pebble) = Pebble::start(&lan, A_DAY) else { return };
    let m = lan.host("m");
    m.sh(USE_OWN_LIBRARY).ok();
    m.start_node("");
    m.install_webapp();
    pebble.point("shop.test", &[m.address]);
    m.skep(&format!("https enable --email op@shop.test {}", pebble.flags())).ok();
    m.skep(&format!("service create -q --name shop --route shop.test:80 {}", WebApp::process())).ok();
    let client = Https::new(&lan.outside, m.address, &pebble.root_file());
    lan.outside.until_eq(None, || client.post("shop.test").err().map(|error| error.to_string()));
    let load = Load::posts(&client, "shop.test");

    let install = |file: &str| m.sh(&format!("cd /run/own; install {file} new; mv new lib/libssl*")).ok();
    let has_old_library = "grep -qs '/run/own/lib/libssl.* (deleted)' /proc/[0-9]*/maps";
    for is_broken_at_first in [false, true] {
        m.sh("grep -qs /run/own/lib/libssl /proc/[0-9]*/maps").ok();
        if is_broken_at_first {
            install("/dev/null");
            m.until("skep https status 2>&1 | grep libssl");
            load.check("a broken library");
        }
        install("original");
        m.until(&format!("if {has_old_library}; then false; fi"));
        load.check("an update of the library");
    }
    println!("{} requests were answered", load.answers());
}

/// Makes HAProxy load a copy of libssl, in the mount namespace of one host.
const USE_OWN_LIBRARY: &str = r#"
    haproxy=$(command -v haproxy)
    library=$(ldd $haproxy | awk '/libssl/ { print $3 }')
    mkdir -p /run/own/lib; cd /run/own
    cp $haproxy haproxy; cp $library original; cp $library lib/
    printf '#!/bin/sh\nLD_LIBRARY_PATH=/run/own/lib exec /run/own/haproxy "$@"\n' >wrapper
    chmod -R a+rx /run/own
    mount --bind wrapper $haproxy
"#;
