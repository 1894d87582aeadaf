//! Compose's `cp` and `run` in a project, with built-in containers and with an engine.

use crate::frame::{Containers, Host, Image, Runtime, Swarm};

#[test]
#[ignore = "slow"]
fn files_are_copied_and_tools_are_run_as_with_compose() {
    let kinds = [Containers::Builtin(Runtime::Runc), Containers::Builtin(Runtime::Crun), Containers::Engine];
    let Some((swarm, image)) = Swarm::prepare(kinds).zip(Image::busybox()) else { return };
    swarm.form("worker");
    let client = &swarm.hosts[0];
    client.skep(&format!("image push -q {}", image.archive("box:latest"))).ok();
    client.write("compose.yaml", FILE);
    client.sh("mkdir -p site/deep; head -c 3M /dev/urandom >site/deep/bytes; ln -s /etc site/link").ok();
    client.skep("up -q --stack staging").ok();
    for home in &swarm.hosts {
        copies_stay_in_the_container(client, home);
        a_tool_runs_attached_and_detached(client, home);
    }
    assert_eq!(client.rows("stack history --stack staging").len(), 1, "a tool makes no revision");
    client.write("compose.yaml", FILE.replace("sleep 1000", "sleep 1001"));
    client.sh("skep up -q -p staging; skep rollback -q -p staging; skep service inspect staging_seed").ok();
}

fn copies_stay_in_the_container(client: &Host, home: &Host) {
    let task = format!("web.{}", home.name);
    client.skep(&format!("cp -p staging site {task}:/")).ok();
    client.sh(&format!("skep cp -p staging {task}:/site {task}; diff -r --no-dereference site {task}")).ok();
    client.skep(&format!("cp -p staging site/deep/bytes {task}:/../site/link/copied")).ok();
    assert_eq!(client.skep(&format!("exec -T -p staging {task} stat -c %u /etc/copied")).ok(), "1234");
    client.skep(&format!("cp -p staging site/deep/bytes {task}:/etc/hosts")).refused(3, &["mounted file"]);
    client.skep(&format!("cp -p staging {task}:/missing .")).refused(3, &["/missing"]);
    client
        .sh(&format!("skep cp -p staging {task}:/ whole && test -d whole/site && rmdir whole/proc && rm -r whole"))
        .ok();
    client.skep(&format!("exec -T -u 0 -p staging {task} truncate -s 10G /huge")).ok();
    client.sh("mkdir -p half").ok();
    client.spawn("copy", &format!("skep cp -p staging {task}:/huge half"));
    client.until("ls -A half | grep skep-cp");
    client.kill("copy", "TERM");
    client.until("rmdir half");
    client.skep(&format!("exec -T -u 0 -p staging {task} rm /huge")).ok();
}

fn a_tool_runs_attached_and_detached(client: &Host, home: &Host) {
    let run = format!("service run --stack staging --node {}", home.name);
    let ended = client.skep(&format!("{run} --rm seed"));
    assert!(!ended.stderr.contains("--detach"), "{}", ended.stderr);
    assert_eq!(ended.ok(), "seeded");
    let id = client.skep(&format!("{run} --detach seed sh -c 'echo begun; exec sleep 1006'")).ok();
    client.until(&format!("skep task logs {id} | grep begun"));
    home.until_eq(1, || home.processes("sleep 1006"));
    let word = if home.name == client.name { "seed" } else { id.as_str() };
    client.skep(&format!("stop --stack staging {word}")).ok();
    home.until_eq(0, || home.processes("sleep 1006"));
}

const FILE: &str = "
name: shop
services:
  web:
    image: box
    command: sleep 1000
    user: '1234'
    stop_signal: KILL
    healthcheck: {test: 'true', interval: 1s}
    deploy: {mode: global}
  seed: {image: box, command: echo seeded, stop_signal: KILL, profiles: [tools], depends_on: {web: {condition: service_healthy}}}
";
