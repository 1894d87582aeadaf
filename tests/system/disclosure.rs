//! What a node tells readers without a login, and where a registry's login goes.

use crate::frame::{IMAGE, Lan, REGISTRY};

#[test]
fn the_page_hides_the_output_of_a_health_check_and_needs_a_known_host_name() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let get = |host: &str, path: &str| m.sh(&format!("curl -sSi -H 'Host: {host}' 127.0.0.1:4280{path}")).ok();
    let statuses = |host| ["/", "/metrics", "/healthz"].map(|path| get(host, path)[9..12].to_owned()).join(" ");
    m.start_node("--containers none --http 127.0.0.1:4280 --ui");
    let check = "--health-cmd 'echo hunter2; false' --health-start-period 1h";
    m.skep(&format!("service create -d --name db {check} host sleep 1000")).ok();
    m.until("skep service why db | grep hunter2");
    let shown = get("localhost", "/ui/swarm.json") + &get("localhost", "/metrics");
    assert!(shown.contains("waits for its health check") && !shown.contains("hunter2"), "{shown}");

    assert_eq!(["m:4280", "status.test"].map(statuses), ["200 200 200", "403 200 200"]);
    assert!(get("status.test", "/ui/swarm.json").contains("unknown host name"));
    m.kill("node", "TERM");
    m.start_node("--containers none --http 127.0.0.1:4280 --ui --http-host status.test");
    assert_eq!(["status.test", "other.test"].map(statuses), ["200 200 200", "403 403 200"]);
}

#[test]
fn a_login_that_is_left_behind_and_a_refused_pull_are_warned_of() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let outside = &lan.outside;
    m.start_node("--containers builtin");
    m.write("client/config.json", format!(r#"{{"auths": {{"{REGISTRY}": {{"auth": "bWU6aHVudGVyMg=="}}}}}}"#));
    m.sh(&format!("DOCKER_CONFIG=client skep service create -d --replicas 0 --with-registry-auth --name app {IMAGE}"))
        .ok();
    let update = |image: &str| m.skep(&format!("service update -d -q --no-resolve-image --image {image} app")).stderr;
    assert_eq!(update(&format!("{IMAGE}:2")), "");
    let warning = update("other.test/box");
    assert!(warning.contains(&format!("login of app for {REGISTRY} is not sent to other.test")), "{warning}");

    let run = |name: &str| {
        m.skep(&format!("service create -q --no-resolve-image --name {name} {IMAGE} sleep 1000")).ok();
        m.skep(&format!("service why {name}")).ok()
    };
    assert!(!run("first").contains("own copy"));
    outside.kill("registry", "KILL");
    outside.sh("touch users; echo 'auth: {htpasswd: {realm: test, path: users}}' >>registry.yml").ok();
    outside.spawn("locked", "docker-registry serve registry.yml");
    outside.until(&format!("curl -s {REGISTRY}/v2/ | grep UNAUTHORIZED"));
    let why = run("second");
    assert!(why.contains("the node's own copy") && why.contains("denies access"), "{why}");
}

#[test]
fn encrypted_networks_are_listed_as_such_and_an_attachable_one_is_warned_of() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--executor none");
    m.skep("cluster update --encrypt-traffic=false").ok();
    let warns = |flags| m.skep(&format!("network create {flags}")).stderr.contains("root on any node can join");
    assert_eq!(["--attachable a", "-o encrypted b", "--attachable -o encrypted c"].map(warns), [false, false, true]);
    let encrypted = || m.skep("network ls --format '{{.Name}} {{.Encrypted}}' | sed -n 's/ true//p' | xargs").ok();
    assert_eq!(encrypted(), "b c");
    assert_eq!(m.rows("network ls -f name=b")[0]["encrypted"], true);
    m.skep("cluster update --encrypt-traffic").ok();
    assert_eq!(encrypted(), "a b c ingress");
}
