//! Processes are closed to other machines and to other stacks, and a Docker socket with `:ro` takes no writes.

use std::path::Path;

use crate::frame::{Host, Image, Lan, Runtime, quote};
use crate::needs;

/// The image and the command of a process that serves its working directory.
pub const SERVER: &str = "host sh -c 'echo private >index.html; exec busybox httpd -f -p $SKEP_HOST:$PORT'";
pub const CREATE: &str = "service create -q --stop-signal KILL";
pub const PROTECTED: &str = "port=80,allow=192.0.2.0/24";
const FLAGS: &str = "--containers builtin";

/// Returns the address of the task port of a service that runs on `host`.
pub fn task_port(manager: &Host, host: &Host, service: &str) -> String {
    let tasks = manager.rows(&format!("service ps {service}"));
    let task = tasks.iter().find(|task| task["state"] == "running").unwrap();
    let port = task["ports"].as_str().unwrap().split(|it: char| !it.is_ascii_digit()).next().unwrap();
    format!("{}:{port}", host.address)
}

pub fn reaches(client: &Host, address: &str) -> bool {
    client.sh(&format!("curl -fsS -m 1 {address}")).code == Some(0)
}

pub fn inside(host: &Host, service: &str, script: &str) -> String {
    host.skep(&format!("exec {service} sh -ec {}", quote(script))).ok()
}

/// Pushes an image for [`ask`].
pub fn push_curl(lan: &Lan) -> Option<String> {
    let image = Image::busybox()?;
    image.add(Path::new("/usr/bin/curl"));
    Some(image.push(lan, "curl:1"))
}

/// Sends a request from a service that mounts the Docker socket at `/sock`. Returns the body, and then the status.
pub fn ask(host: &Host, service: &str, method: &str, path: &str) -> String {
    let curl = "/usr/bin/curl -s -w '%{http_code}' --unix-socket /sock";
    host.skep(&format!("exec {service} {curl} -X {method} 'http://docker/{path}'")).ok()
}

#[test]
fn only_the_nodes_and_the_allowed_addresses_reach_the_task_port_of_a_process() {
    let Some(lan) = Lan::start_with(&["nft"]) else { return };
    let [m, w, balancer] = ["m", "w", "balancer"].map(|name| lan.host(name));
    m.start_node(FLAGS);
    // The managers name the swarm's nodes to a node without containers only when it needs them.
    w.join(&m, "worker", &format!("--containers none --task-ports-allow {}", balancer.address));
    let on_worker = format!("{CREATE} --constraint node.hostname==w");
    m.skep(&format!("{on_worker} --name site --route host=site.test,{PROTECTED} {SERVER}")).ok();
    m.skep(&format!("{on_worker} --name open -p 8080:80 -p mode=host,published=8081,target=81 {SERVER}")).ok();
    m.skep(&format!("{on_worker} --name public -p mode=host,published=8082,target=80 {SERVER}")).ok();
    let ports = [task_port(&m, &w, "site"), format!("{}:{}", w.address, inside(&m, "open", "echo $SKEP_PORT_80"))];
    for address in &ports {
        m.until(&format!("curl -fsS -m 1 {address}"));
        assert!(reaches(&balancer, address));
        w.until_eq(false, || reaches(&lan.outside, address));
    }
    for published in [format!("{}:8080", m.address), format!("{}:8082", w.address)] {
        lan.outside.until(&format!("curl -fsS -m 1 {published}"));
    }

    // A shim that takes the processes over keeps their ports closed, and opens none that has no task.
    w.sh("kill -KILL $(pgrep -of '[s]kep shim'); nft flush ruleset").ok();
    w.until("nft list tables | grep -e -ports");
    assert!(reaches(&m, &ports[0]) && !reaches(&lan.outside, &ports[0]));
    m.skep("service rm site open").ok();
    w.until("! nft list tables | grep -e -ports");
}

#[test]
fn a_node_that_cannot_filter_rejects_only_new_tasks_whose_protection_would_have_a_way_around() {
    let Some(lan) = Lan::start_with(&["nft"]) else { return };
    let m = lan.host("m");
    m.start_node(FLAGS);
    let create = |name: &str, rest: &str| m.skep(&format!("{CREATE} --name {name} --route host={name}.test,{rest}"));
    create("running", &format!("{PROTECTED} {SERVER}")).ok();
    let running = task_port(&m, &m, "running");
    m.sh("nft flush ruleset; mount --bind /bin/false $(readlink -f $(command -v nft))").ok();

    let container = format!("{} sleep 1000", crate::frame::IMAGE);
    for (name, program) in [("process", SERVER), ("container", &container)] {
        create(name, &format!("{PROTECTED} -d {program}")).ok();
        m.until_says(
            &format!("service ps --no-trunc {name}"),
            "`skep run --task-ports-allow all` leaves the ports open",
        );
    }
    create("plain", &format!("port=80 {SERVER}")).ok();
    assert_eq!(task_port(&m, &m, "running"), running);

    m.restart_node("--task-ports-allow all");
    create("meant", &format!("{PROTECTED} {SERVER}")).ok();
    lan.outside.until(&format!("curl -fsS -m 1 {}", task_port(&m, &m, "meant")));
}

#[test]
fn a_node_without_root_on_the_loopback_runs_a_protected_process_as_its_own_user() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.sh("mount -t tmpfs -o uid=1234,mode=755 tmpfs /mnt; install $(command -v skep) /mnt/skep").ok();
    let skep = "setpriv --reuid 1234 --regid 1234 --clear-groups env -C /mnt SKEP_DATA_DIR=data ./skep";
    m.spawn("node", &format!("{skep} run --listen 127.0.0.1:4242"));
    m.until(&format!("{skep} status --timeout 1s"));
    m.sh(&format!("{skep} {CREATE} --name site --route host=site.test,{PROTECTED} {SERVER}")).ok();
    assert_eq!(m.sh(&format!("{skep} exec site id -u")).ok(), "1234");
    m.sh("! test -e /mnt/data/shim/firewall").ok();
}

const SHOP: &str = r#"
services:
  web:
    image: host
    command: sh -c 'date >>$$SKEP_VOLUMES_DIR/data/log; exec sleep 1000'
    stop_signal: KILL
    healthcheck: {test: 'test -r $$SKEP_SECRETS_DIR/word', interval: 100ms}
    secrets: [word]
    volumes: ["data:/data"]
  worker: {image: host, command: sleep 1000, stop_signal: KILL}
secrets: {word: {file: word}}
volumes: {data: {}}
"#;

#[test]
fn the_processes_of_a_stack_share_a_user_that_no_other_has_and_that_outlives_the_stack() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node(FLAGS);
    m.write("word", "hidden");
    m.write("shop.yml", SHOP);
    let deploy = || m.skep("stack deploy -c shop.yml shop").ok();
    let uid = |service: &str| inside(&m, service, "id -u");
    deploy();
    let own = uid("shop_web");
    assert_eq!(uid("shop_worker"), own);
    assert_eq!(inside(&m, "shop_worker", "touch ~/file; echo $USER $(id -G)"), format!("skep-{own} {own}"));
    assert_eq!(m.skep("service run shop_worker id -u").ok().trim(), own);

    let read = format!("cat {}/word", inside(&m, "shop_web", "echo $SKEP_SECRETS_DIR"));
    m.skep(&format!("{CREATE} --name other host sleep 1000")).ok();
    m.skep(&format!("{CREATE} --name meant --user nobody host sleep 1000")).ok();
    assert_eq!(inside(&m, "shop_worker", &read), "hidden");
    assert!(inside(&m, "other", &format!("! {read} 2>&1")).contains("Permission denied"));
    assert_eq!(uid("meant"), "65534");

    // A service that mounts the stack's volume can read it.
    m.skep(&format!("{CREATE} --name copy --mount src=shop_data,dst=/data,ro host sleep 1000")).ok();
    assert_eq!(inside(&m, "copy", "wc -l <$SKEP_VOLUMES_DIR/data/log"), "1");
    m.until_says("--json service ps copy", &format!("it runs as user {own}, who owns volume shop_data"));

    let tasks = m.rows("stack ps shop");
    deploy();
    assert_eq!(m.rows("stack ps shop").len(), tasks.len());
    m.skep("service rm copy").ok();
    m.skep("stack rm --yes shop").ok();
    deploy();
    assert_eq!(uid("shop_web"), own);
    assert_eq!(inside(&m, "shop_web", "wc -l <$SKEP_VOLUMES_DIR/data/log"), "2");
}

#[test]
fn a_new_process_stays_nobody_on_a_volume_that_belongs_to_nobody() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node(FLAGS);
    let append = "--mount src=data,dst=/data host sh -c 'id -u >>$SKEP_VOLUMES_DIR/data/log; exec sleep 1000'";
    for (user, expected) in [("--user nobody", "65534"), ("", "65534\n65534")] {
        m.skep(&format!("{CREATE} --name app {user} {append}")).ok();
        m.until_eq(expected, || m.sh("cat data/volumes/data/_data/log").stdout.trim().to_owned());
        m.skep("service rm app").ok();
    }
}

#[test]
fn ro_allows_every_read_and_no_write_in_a_builtin_container() {
    check_socket(false);
}

#[test]
#[ignore = "slow: starts an engine"]
fn ro_allows_every_read_and_no_write_on_an_engine() {
    check_socket(true);
}

fn check_socket(has_engine: bool) {
    if has_engine && !needs::tool("dockerd") {
        return;
    }
    let Some(lan) = Lan::start() else { return };
    let Some(image) = push_curl(&lan) else { return };
    let m = lan.host_with("m", Runtime::Runc);
    if has_engine {
        m.start_engine();
    }
    m.start_node(m.container_flags());
    let deploy = |mode: &str| {
        let service = format!("image: '{image}', command: sleep 1000, stop_signal: KILL");
        m.write("a.yml", format!("services: {{board: {{{service}, volumes: ['/var/run/docker.sock:/sock{mode}']}}}}"));
        m.sh("skep stack deploy -c a.yml a 2>&1").ok()
    };
    let note = "a_board mounts the Docker socket with :ro, so it can read and not write";
    assert!(deploy(":ro").contains(note));
    assert!(!deploy(":ro").contains(note));
    m.skep(&format!("{CREATE} --name other host sleep 1000")).ok();
    let ask = |method: &str, path: &str| ask(&m, "a_board", method, path);

    for path in ["info", "services", "services/other/logs?stdout=1", "containers/json", "images/json", "volumes"] {
        assert!(ask("GET", path).ends_with("200"), "{path}");
    }
    let token = m.skep("token show --role manager").ok();
    let swarm = ask("GET", "swarm");
    assert!(swarm.ends_with("200") && !swarm.contains(token.trim()), "{swarm}");
    for (method, path) in [("DELETE", "services/other"), ("POST", "volumes/create"), ("GET", "swarm/unlockkey")] {
        let answer = ask(method, path);
        assert!(answer.ends_with("403") && answer.contains("drop `:ro`"), "{answer}");
    }

    // Docker's client reads a spec and writes it back.
    if has_engine {
        m.node_docker("service update -d --label-rm skep.docker-socket.ro a_board").ok();
        assert!(m.skep("service inspect a_board").ok().contains("skep.docker-socket.ro"));
    }
    deploy("");
    assert_eq!(ask("DELETE", "services/other"), "200");
}
