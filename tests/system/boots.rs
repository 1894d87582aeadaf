//! The order in which a project starts after a boot, and a boot without a network.

use crate::frame::{Host, IMAGE, Lan};

#[test]
#[ignore = "slow: boots twice"]
fn a_project_starts_in_order_after_a_power_cut_and_a_clean_reboot() {
    let Some(lan) = Lan::start() else { return };
    let mut host = lan.host("m");
    host.start_node("--containers builtin");
    host.write("shop/compose.yaml", COMPOSE.replace("IMAGE", IMAGE));
    host.sh("mkdir /srv/gate; touch /srv/gate/open; cd shop; skep up shop").ok();
    for is_clean in [false, true] {
        if is_clean {
            host.skep("shutdown").ok();
        }
        host.sh("rm /srv/gate/open").ok();
        lan.reboot(&mut host);
        host.start_node("--containers builtin");
        host.until("skep service ps shop_db | grep -i starting");
        host.until_says("service why shop_web", "waits until shop_db is healthy (depends_on)");
        host.sh("touch /srv/gate/open").ok();
        host.skep("service wait -q shop_web").ok();
        host.until_eq(1, || host.processes("sleep 1001"));
    }
    assert_eq!(host.sh("cat /srv/gate/web; wc -l </srv/gate/migrations").ok(), "open\nopen\nopen\n1");
    let before = tasks(&host);
    host.sh("cd shop; skep up shop").ok();
    assert_eq!(tasks(&host), before);
}

#[test]
fn a_published_port_answers_on_its_own_machine_whatever_becomes_of_its_address() {
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    host.start_node("--containers builtin");
    host.skep(&format!("service create -q --name till --stop-signal KILL -p 8080:80 {IMAGE} httpd -f -h /bin")).ok();
    let answers = "curl -fs -m 1 -o /dev/null http://127.0.0.1:8080/busybox";
    host.until(answers);
    host.sh("ip address flush dev eth0").ok();
    host.until(answers);
    host.sh("ip address add 10.91.0.7/24 dev eth0").ok();
    host.until(answers);
}

fn tasks(host: &Host) -> String {
    host.skep("service ps -q shop_db shop_web").ok()
}

/// `web` has no `restart`, and exits if it starts before `db` is healthy.
const COMPOSE: &str = "
x-task: &task {image: IMAGE, volumes: ['/srv/gate:/gate'], stop_signal: SIGKILL}
services:
  db:
    <<: *task
    command: sleep 1000
    healthcheck: {test: 'test -e /gate/open', interval: 500ms, start_period: 60s, start_interval: 500ms}
  migrate:
    <<: *task
    command: sh -c 'echo >>/gate/migrations'
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *task
    command: sh -c 'cd /gate; ls open >>web 2>&1 && exec sleep 1001'
    depends_on: {migrate: {condition: service_completed_successfully}}
";
