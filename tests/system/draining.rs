//! Connections that are open while an update stops their task.

use std::time::Duration;

use crate::frame::{Host, IMAGE, Lan, Runtime, eventually, quote, run_alone};

const START_FIRST: &str = "--update-order start-first --update-monitor 0s";

#[test]
fn with_a_longer_drain_a_download_lives_through_an_update() {
    let Some(lan) = Lan::start() else { return };
    check(&lan.host("m"), "--containers builtin", Duration::from_secs(1));
}

#[test]
#[ignore = "slow"]
fn a_download_of_20_seconds_lives_through_an_update() {
    let Some(lan) = Lan::start() else { return };
    check(&lan.host("m"), "--containers builtin", Duration::from_secs(20));
}

#[test]
#[ignore = "slow"]
fn a_download_of_20_seconds_lives_through_an_update_on_an_engine() {
    let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
    let m = lan.host_with("m", Runtime::Runc);
    m.start_engine();
    check(&m, "--engine-socket /run/docker.sock", Duration::from_secs(20));
    m.kill("engine", "TERM");
}

/// Each download has a service of its own. They go on for `time` after the one without the label was cut off.
fn check(m: &Host, node_flags: &str, time: Duration) {
    let wait = "until [ -e /run/www/finish ]; do sleep 0.2";
    m.write("/run/www/cgi-bin/get", format!("#!/bin/sh\nprintf '\\r\\n'; {wait}; seq 2000; done; echo complete\n"));
    m.sh("cd /run/www; { seq 40000; echo complete; } >file; chmod -R a+rx .").ok();
    m.start_node(node_flags);
    m.skep("network create net").ok();
    let image = format!("--mount type=bind,src=/run/www,dst=/run/www {IMAGE}");
    let long = "-l skep.drain=10m";
    let server = format!("{image} httpd -f -h /run/www");
    let process = "host sh -c 'exec busybox httpd -f -p $PORT -h /run/www'";
    let services = [
        ("port", format!("{long} -p 81:80 {server}"), "10.90.0.1:81"),
        ("process", format!("{long} -p 82:80 {process}"), "10.90.0.1:82"),
        ("virtual", format!("{long} --network net {server}"), "virtual"),
        // The server has closed the connection, and its kernel holds the rest.
        ("buffered", format!("{long} --network net {server}"), "buffered"),
        ("default", format!("-p 83:80 {server}"), "10.90.0.1:83"),
    ];
    let create = format!("service create -q {START_FIRST} --stop-signal KILL --name");
    for (name, rest, _) in &services {
        let _ = m.skep(&format!("{create} {name} -d {rest}")).ok();
    }
    // A larger buffer would take the whole file, and leave nothing to drain.
    let buffer = "--sysctl 'net.ipv4.tcp_rmem=4096 32768 32768'";
    m.skep(&format!("{create} client --network net {buffer} {image} sh -c {}", quote(RUN_ORDERS))).ok();
    for (name, _, address) in &services {
        m.until(&format!("skep exec client.1 timeout 5 wget -qO /dev/null {address}/file"));
        let download = match *name {
            "buffered" => format!("wget -qO- {address}/file | {{ head -n 1; {wait}; done; cat; }}"),
            _ => format!("wget -qO- {address}/cgi-bin/get"),
        };
        m.write("/run/www/next", format!("{download} >{name}.out; touch {name}.ended"));
        m.sh("mv /run/www/next /run/www/order").ok();
        m.until(&format!("[ -s /run/www/{name}.out ]"));
    }
    let running = |name: &str| m.rows(&format!("service ps {name}")).into_iter().filter(|it| it["state"] == "running");
    let (kept, _) = services.split_at(4);
    for (name, ..) in kept {
        m.skep(&format!("service update -d --force {name}")).ok();
    }
    for (name, ..) in kept {
        eventually(&format!("the old task of {name} drains"), || {
            running(name).find(|task| task["desired_state"] == "shutdown")
        });
    }
    m.skep("service update -d --force default").ok();
    m.until("[ -e /run/www/default.ended ]");
    m.kill("node", "TERM");
    m.start_node(node_flags);
    std::thread::sleep(time);
    m.sh("touch /run/www/finish").ok();
    for (name, ..) in &services {
        let last = m.until(&format!("cd /run/www; [ -e {name}.ended ]; tail -n 1 {name}.out"));
        assert_eq!(last == "complete", *name != "default", "{name} ends with {last}");
        eventually("the drain ends with the last connection", || (running(name).count() == 1).then_some(()));
    }
}

/// Unlike an exec, these scripts outlive the daemon.
const RUN_ORDERS: &str =
    r#"cd /run/www; while sleep 0.1; do [ -e order ] || continue; it=$(cat order); rm order; sh -c "$it" & done"#;

#[test]
#[ignore = "slow"]
fn no_request_fails_on_kept_connections_that_nginx_retires_within_the_drain() {
    run_alone();
    let Some(lan) = Lan::start_with(&["nginx", "wrk"]) else { return };
    let m = lan.host("m");
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path .;")).concat();
    let server = "server { listen $PORT; keepalive_time 3s; keepalive_requests 1000000; location / { return 200; } }";
    let config = format!("daemon off; pid pid; events {{}} http {{ access_log off; {temporary} {server} }}");
    let script = quote(&format!("echo \"{config}\" >conf; exec nginx -e stderr -p $PWD -c conf"));
    m.start_node("");
    let flags = "-l skep.drain=1m -p 81:80 --health-cmd 'curl -fs 127.0.0.1:$PORT' --health-start-period 1m";
    m.skep(&format!("service create -q --name web {START_FIRST} {flags} host sh -c {script}")).ok();
    lan.outside.until("curl -fsS 10.90.0.1:81");
    lan.outside.write("post.lua", "wrk.method = 'POST'; wrk.body = 'x'; function delay() return 1 end");
    lan.outside.spawn("load", "wrk -t 1 -c 16 -d 1h --timeout 1m -s post.lua http://10.90.0.1:81");
    for _ in 0..20 {
        m.skep("service update -q --force web").ok();
        m.until("[ $(pgrep -cf '^nginx: master') = 1 ]");
    }
    lan.outside.kill("load", "INT");
    let report = lan.outside.log("load");
    println!("{report}");
    assert!(report.contains("requests in") && !report.contains("errors") && !report.contains("Non-2xx"));
}
