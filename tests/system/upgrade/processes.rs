//! Processes and a dashboard from before the upgrade keep what they had, except for the open port of a protected route.

use super::{FLAGS, NEW_LEVEL, level, old_binary, upgrade};
use crate::frame::Lan;
use crate::processes::{CREATE, PROTECTED, SERVER, ask, inside, push_curl, reaches, task_port};

const SHOP: &str = r#"
services:
  web:
    image: host
    command: sh -c 'id -u >>$$SKEP_VOLUMES_DIR/data/log; exec sleep 1000'
    stop_signal: KILL
    volumes: ["data:/data"]
  board: {image: IMAGE, command: sleep 1000, stop_signal: KILL, volumes: ["/var/run/docker.sock:/sock:ro"]}
volumes: {data: {}}
"#;

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn older_services_keep_their_user_and_their_socket_and_a_protected_port_closes() {
    let lan = Lan::start().expect("the machine can run system tests");
    let shop = SHOP.replace("IMAGE", &push_curl(&lan).unwrap());
    let [m, w] = ["m", "w"].map(|name| lan.host(name));
    for host in [&m, &w] {
        host.install(&old_binary());
    }
    m.start_node(FLAGS);
    let deploy = |file: &str| {
        m.write("shop.yml", file);
        m.skep("stack deploy -c shop.yml shop").ok();
    };
    deploy(&shop);
    m.skep(&format!("{CREATE} --name closed --route host=closed.test,{PROTECTED} {SERVER}")).ok();
    m.skep(&format!("{CREATE} --name open --route open.test:80 {SERVER}")).ok();
    let [closed, open] = ["closed", "open"].map(|service| task_port(&m, &m, service));
    lan.outside.until(&format!("curl -fsS -m 1 {closed} {open}"));
    let task_ids = || m.skep("service ps -q shop_web shop_board closed open").ok();
    let tasks = task_ids();

    upgrade(&m);
    m.until_eq(NEW_LEVEL, || level(&m));
    m.until_eq(false, || reaches(&lan.outside, &closed));
    assert!(reaches(&m, &closed) && reaches(&lan.outside, &open));
    deploy(&shop);
    let status = m.skep("status").ok();
    for line in ["skep.process-user: own", "skep.task-ports: filter", "skep.docker-socket.ro: enforce"] {
        assert!(status.contains(line), "{status}");
    }
    assert!(ask(&m, "shop_board", "DELETE", "services/none").ends_with("404"));

    // A password closes the port of a task that runs.
    m.skep(&format!("service update -q --route-rm open.test --route-add host=open.test,{PROTECTED} open")).ok();
    m.until_eq(false, || reaches(&lan.outside, &open));
    assert_eq!(task_ids(), tasks);

    deploy(&shop.replace("  board:", "  job: {image: host, command: sleep 1000, stop_signal: KILL}\n  board:"));
    assert_eq!(inside(&m, "shop_job", "id -u"), "65534");
    m.skep("service update -q --label-add skep.docker-socket.ro=enforce shop_board").ok();
    assert!(ask(&m, "shop_board", "DELETE", "services/none").ends_with("403"));
    m.skep("stack rm --yes shop").ok();
    deploy(&shop);
    m.until_eq("65534\n65534", || inside(&m, "shop_web", "cat $SKEP_VOLUMES_DIR/data/log"));

    w.join(&m, "worker", FLAGS);
    m.skep(&format!("{CREATE} -d --name new --constraint node.hostname==w host sleep 1000")).ok();
    m.until_says("service why new", "too old for a process with a user of its own");
    m.skep(&format!("{CREATE} --name meant --user nobody --constraint node.hostname==w host sleep 1000")).ok();
}
