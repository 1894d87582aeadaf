//! Internal networks and drills keep tasks from calling out, and their ports and routes still answer.

use crate::frame::{Host, IMAGE, Lan, Runtime};

/// `site` has a route, `db` has ports in both modes, and `mailer` also has an ordinary network.
pub const SHOP: &str = r#"
name: shop
x-server: &server
  image: IMAGE
  command: sh -c 'echo hi >/www/index.html; exec httpd -f -h /www'
  stop_signal: SIGKILL
  restart: always
services:
  site: {<<: *server, networks: [back], labels: {skep.route: "shop.internal:80"}}
  db:
    <<: *server
    networks: [back]
    ports: [{target: 80, published: 8080, mode: ingress}, {target: 80, published: 8081, mode: host}, "127.0.0.1:8082:80"]
  mailer: {<<: *server, networks: [back, default], ports: ["8083:80"]}
networks: {back: {internal: true}}
"#;

/// What a task reaches that may call out: another machine, its own node, and the host's DNS server.
pub const EVERYTHING: &str = "machine node name";

#[test]
fn a_port_or_a_route_gives_a_builtin_container_on_internal_networks_no_way_out() {
    let Some(lan) = start_lan(&[]) else { return };
    check_internal_networks(&lan, &start_node(&lan, "m", false));
}

#[test]
#[ignore = "slow: starts an engine"]
fn a_port_or_a_route_gives_an_engines_container_on_internal_networks_no_way_out() {
    let Some(lan) = start_lan(&["dockerd"]) else { return };
    check_internal_networks(&lan, &start_node(&lan, "m", true));
}

#[test]
#[ignore = "slow: restores a swarm"]
fn a_drill_cuts_builtin_containers_off_and_holds_back_what_it_cannot() {
    let Some(lan) = start_lan(&["restic"]) else { return };
    check_drill(&lan, false);
}

#[test]
#[ignore = "slow: restores a swarm, and starts an engine"]
fn a_drill_cuts_an_engines_containers_off_and_holds_back_what_it_cannot() {
    let Some(lan) = start_lan(&["restic", "dockerd"]) else { return };
    check_drill(&lan, true);
}

#[test]
#[ignore = "slow: restores a volume and a swarm"]
fn a_database_has_no_way_out_while_it_loads_its_dump() {
    let Some(lan) = start_lan(&["restic"]) else { return };
    let real = start_node(&lan, "real", false);
    real.skep("network create --internal back").ok();
    real.skep("backup enable --schedule @weekly $PWD/repository --key-file recovery.key").ok();
    let call = format!("timeout 2 wget -qO /dev/null {}:5000/v2/", lan.outside.address);
    for (name, network) in [("inner", "--network back"), ("outer", "")] {
        let load = format!("cat >/data/rows; if {call}; then echo out >>/data/rows; fi");
        let labels = format!("-l 'skep.backup.dump=echo rows' -l 'skep.backup.load={load}'");
        let flags = format!("--name {name} {network} {labels} --mount src={name},dst=/data --stop-signal KILL");
        real.skep(&format!("service create -q {flags} {IMAGE} sh -c 'touch /data/rows; exec sleep 1000'")).ok();
    }
    real.skep("backup now").ok();
    let loaded = |host: &Host| ["inner", "outer"].map(|name| host.until(&format!("skep exec {name} cat /data/rows")));
    for name in ["inner", "outer"] {
        real.skep(&format!("volume restore --yes {name}")).ok();
    }
    assert_eq!(loaded(&real), ["rows", "rows\nout"]);

    let drill = restore(&lan, &real, false);
    drill.skep("backup resume --drill --yes").ok();
    assert_eq!(loaded(&drill), ["rows", "rows"]);
    drill.skep("backup resume --yes").ok();
    drill.until(&format!("skep exec outer {call}"));
}

fn check_internal_networks(lan: &Lan, m: &Host) {
    m.write("shop/compose.yaml", SHOP.replace("IMAGE", IMAGE));
    m.sh("cd shop; skep up").ok();
    assert_eq!(reached(lan, m, "shop_mailer"), EVERYTHING);
    assert_eq!([reached(lan, m, "shop_site"), reached(lan, m, "shop_db")], ["", ""]);
    check_answers(lan, m);
    assert_eq!(m.skep("exec shop_site wget -qO- db").ok(), "hi");

    let tasks = task_ids(m, "shop_site shop_db shop_mailer");
    m.sh("cd shop; skep up").ok();
    m.skep("service update -q --label-rm skep.internal --label-rm skep.firewall shop_db").ok();
    if m.has_engine() {
        m.node_docker("service update -d --label-rm skep.internal --label-rm skep.firewall shop_db").ok();
        let labels = m.node_docker("service inspect -f '{{.Spec.Labels}}' shop_db").ok();
        assert!(labels.contains("skep.internal:strict") && labels.contains("skep.firewall:8081"), "{labels}");
        let create = format!("service create -d --name port -p mode=host,published=81,target=80 {IMAGE} true 2>&1");
        assert!(m.node_docker(&create).ok().contains("ufw allow 81/tcp"));
        m.skep("service rm port").ok();
    }
    assert_eq!(task_ids(m, "shop_site shop_db shop_mailer"), tasks);

    // The shim restores the rules without its daemon.
    m.kill("node", "KILL");
    m.sh("nft delete $(nft list tables | grep -e -closed)").ok();
    m.until("nft list tables | grep -e -closed");
    m.start_node(m.container_flags());
    m.until("skep exec shop_db true");
    assert_eq!(reached(lan, m, "shop_db"), "");

    m.skep("service update -q --network-add shop_default shop_site").ok();
    assert_eq!(reached(lan, m, "shop_site"), EVERYTHING);
    m.skep("service rm shop_db").ok();
    m.until("! nft list tables | grep -e -closed");

    // Without its rules the task would have a way out.
    m.sh(r#"cp "$(command -v nft)" real-nft
         printf '#!/bin/sh\nin=$(cat); case $in in *-closed*) exit 1; esac; echo "$in" | exec %s "$@"\n' $PWD/real-nft >nft
         chmod +x nft; mount --bind nft "$(command -v nft)""#)
        .ok();
    m.skep(&format!("service create -d --name open --network shop_back -p 8090:80 {IMAGE} httpd -f")).ok();
    m.until_says("service why open", "cannot cut it off from the outside");
}

fn check_drill(lan: &Lan, has_engine: bool) {
    let real = start_node(lan, "real", false);
    real.write("shop/compose.yaml", SHOP.replace("IMAGE", IMAGE));
    real.sh("cd shop; skep up").ok();
    // This task calls out as soon as it starts.
    let call = format!("timeout 2 wget -qO /dev/null {}:8025/sent; exec sleep 1000", lan.outside.address);
    lan.outside.spawn("calls", "busybox httpd -f -vv -p 8025");
    lan.outside.until("curl -s 127.0.0.1:8025");
    let calls = || lan.outside.log("calls").matches("url:/sent").count();
    let share =
        "--mount dst=/share,src=share,volume-opt=type=nfs,volume-opt=device=:/share,volume-opt=o=addr=127.0.0.1";
    for service in [
        format!("-q --name plain {IMAGE} sh -c '{call}'"),
        "-q --name process host sleep 1000".to_owned(),
        format!("-q --name on-host --network host {IMAGE} sleep 1000"),
        format!("-d --name shared -l skep.backup.exclude=share {share} {IMAGE} sleep 1000"),
    ] {
        real.skep(&format!("service create --stop-signal KILL {service}")).ok();
    }
    real.until_eq(1, calls);
    real.skep("backup enable --schedule @weekly $PWD/repository --key-file recovery.key").ok();
    real.skep("backup now").ok();

    let drill = restore(lan, &real, has_engine);
    let said = drill.skep("backup resume --drill --yes 2>&1").ok();
    for (service, reason) in [("process", "a process"), ("on-host", "the network host"), ("shared", "NFS or CIFS")] {
        let is_named = |line: &str| line.contains(&format!("{service} is held back")) && line.contains(reason);
        assert!(said.lines().any(is_named), "{said}");
        drill.until_says(&format!("service why {service}"), reason);
        drill.until_says(&format!("service why {service}"), "skep backup resume --drill --allow-outside");
        assert_eq!(task_ids(&drill, service).len(), 0);
    }
    for service in ["plain", "shop_mailer", "shop_db"] {
        assert_eq!(reached(lan, &drill, service), "", "{service}");
    }
    check_answers(lan, &drill);
    assert_eq!(drill.skep("exec shop_mailer wget -qO- db").ok(), "hi");
    assert_ne!(
        drill.skep(&format!("service run plain timeout 2 wget {}:8025/sent", lan.outside.address)).code,
        Some(0)
    );
    assert_eq!(calls(), 1);

    drill.skep("service rm shared").ok();
    drill.skep("backup resume --drill --allow-outside --yes").ok();
    drill.until_eq(2, calls);
    assert_eq!(task_ids(&drill, "process on-host").len(), 2);
    assert_eq!([reached(lan, &drill, "shop_mailer"), reached(lan, &drill, "shop_db")], [EVERYTHING, ""]);
    drill.skep("backup resume --drill --yes").refused_with_hint(3, &["already been started with a way out"]);
}

/// Like [`Lan::start_with`], with a DNS server outside.
pub fn start_lan(programs: &[&str]) -> Option<Lan> {
    let lan = Lan::start_with(programs)?;
    lan.serve_dns(lan.outside.address);
    Some(lan)
}

/// Returns a new host with the swarm of `real`, which is on standby.
fn restore(lan: &Lan, real: &Host, has_engine: bool) -> Host {
    let host = prepare_host(lan, "drill", has_engine);
    let files = real.path().display();
    host.sh(&format!("cp -a {files}/repository {files}/recovery.key .")).ok();
    host.skep("backup restore --from $PWD/repository --key-file recovery.key --yes").ok();
    host.start_node(host.container_flags());
    host
}

fn start_node(lan: &Lan, name: &str, has_engine: bool) -> Host {
    let host = prepare_host(lan, name, has_engine);
    host.start_node(host.container_flags());
    host
}

/// Returns a host that has everything which [`reached`] looks for.
pub fn prepare_host(lan: &Lan, name: &str, has_engine: bool) -> Host {
    let host = lan.host_with(name, Runtime::Runc);
    host.write("own/index.html", "");
    host.spawn("own", "busybox httpd -f -p 8025 -h own");
    if has_engine {
        host.start_engine();
    }
    host
}

/// Returns the words of [`EVERYTHING`] that the task of a service reaches.
#[track_caller]
pub fn reached(lan: &Lan, host: &Host, service: &str) -> String {
    let script = format!(
        "timeout 2 wget -qO /dev/null {}:5000/v2/ && echo machine
         timeout 2 wget -qO /dev/null {}:8025 && echo node
         timeout 2 nslookup -type=a outside.test >/dev/null && echo name
         true",
        lan.outside.address, host.address
    );
    host.skep(&format!("exec {service} sh -c '{script}'")).ok().replace('\n', " ")
}

/// Requests the ports of [`SHOP`], and the task port behind its route.
fn check_answers(lan: &Lan, host: &Host) {
    for port in [8080, 8081, 8083] {
        assert_eq!(lan.outside.until(&format!("curl -fsS -m 2 {}:{port}", host.address)), "hi");
    }
    assert_eq!(host.until("curl -fsS -m 2 127.0.0.1:8082"), "hi");
    let tasks = host.rows("service ps shop_site");
    let ports = tasks.iter().find(|task| task["state"] == "running").unwrap()["ports"].as_str().unwrap();
    let port = ports.split(|it: char| !it.is_ascii_digit()).next().unwrap();
    assert_eq!(host.until(&format!("curl -fsS -m 2 {}:{port}", host.address)), "hi");
}

/// Returns the ids of the running tasks on this host.
pub fn task_ids(host: &Host, services: &str) -> Vec<String> {
    let mut tasks = host.rows(&format!("service ps {services}"));
    tasks.retain(|task| task["state"] == "running" && task["node"] == host.name);
    tasks.iter().map(|task| task["id"].to_string()).collect()
}
