//! `port-forward`, `top`, the `docker` command, and skep on a laptop.

use super::{saved, stack_file, start, targets};
use crate::frame::{Host, Image, Swarm};

#[test]
#[ignore = "slow"]
fn every_client_reaches_the_tasks_of_other_nodes() {
    let Some(swarm) = start(&["psql", "ssh", "sshd"]) else { return };
    let h1 = &swarm.hosts[0];
    ports_on_the_loopback_of_containers_are_forwarded(h1);
    let has_figures =
        |task: &serde_json::Value| task["memory_bytes"].as_u64() > Some(0) && task["cpu_percent"].as_f64() >= Some(0.0);
    h1.until_eq([true; TASKS], || h1.rows("top").iter().map(has_figures).collect::<Vec<_>>());
    for (service, home) in targets(&swarm) {
        the_docker_command_reaches_a_task(h1, service, home);
    }
    a_laptop_works_over_ssh(&swarm);
}

fn ports_on_the_loopback_of_containers_are_forwarded(client: &Host) {
    for (forward, request, answer) in [
        ("app_web.h2 8001:80", "curl -fsS 127.0.0.1:8001", "one"),
        ("app_web.h3 8002:80", "curl -fsS 127.0.0.1:8002", "one"),
        ("app_db 5432", "psql -h 127.0.0.1 -p 5432 -U postgres -tAc 'select 6 * 7'", "42"),
    ] {
        client.spawn("forward", &format!("skep port-forward {forward}"));
        assert_eq!(client.until(request), answer);
        client.kill("forward", "TERM");
    }
}

fn the_docker_command_reaches_a_task(client: &Host, service: &str, home: &Host) {
    let task = &client.rows(&format!("service ps {service} -f node={} -f state=running", home.name))[0];
    let name = ["name", "id"].map(|field| task[field].as_str().unwrap()).join(".");
    client.write("input", "hello");
    assert_eq!(client.node_docker(&format!("exec -i {name} cat <input")).ok(), "hello");
    assert_eq!(client.node_docker(&format!("exec {name} sh -c 'exit 3'")).code, Some(3));
    let docker = |command: &str| client.node_docker(&format!("{command} {name}")).ok();
    assert_eq!(docker("inspect -f '{{.Name}} {{.State.Running}}'"), format!("/{name} true"));
    let memory = docker("stats --no-stream --format '{{.MemUsage}}'");
    assert!(matches!(memory.chars().next(), Some('1'..='9')), "{name}: {memory}");
    if service == "plain" {
        assert!(docker("top").contains("sleep"));
    } else {
        assert!(docker("top").contains("nginx"), "{name}");
        assert!(docker("logs").contains("GET /"), "{name}");
    }
}

fn a_laptop_works_over_ssh(swarm: &Swarm) {
    let laptop = &swarm.lan.outside;
    let h1 = &swarm.hosts[0];
    start_sshd(h1, laptop);
    let skep = format!("XDG_RUNTIME_DIR=$PWD SKEP_SOCKET=ssh://root@{} skep", h1.address);
    assert_eq!(laptop.until(&format!("{skep} node ls -q")).lines().count(), 3);
    let checksum = laptop.sh("head -c 50M /dev/urandom | tee /var/tmp/data | cksum").ok();
    assert_eq!(laptop.sh(&format!("cat /var/tmp/data | {skep} exec app_web.h3 cat | cksum")).ok(), checksum);
    assert_eq!(laptop.sh(&format!("{skep} --json top")).json().as_array().unwrap().len(), TASKS);
    laptop.sh(&format!("cat {} | {skep} image push -q -", saved(swarm, &Image::busybox().unwrap(), "box"))).ok();
    assert!(h1.skep("image ls").ok().contains("box"));
    laptop.sh(&format!("{skep} stack deploy -q -c {} app", stack_file(laptop))).ok();
}

/// One new key serves as the server's and as the client's.
///
/// The login has a home of its own, because bash would otherwise run the `.bashrc` of this machine's root.
fn start_sshd(server: &Host, client: &Host) {
    server.sh("mkdir /run/sshd; ssh-keygen -q -t ed25519 -N '' -f key").ok();
    let dir = server.path().display();
    let config = format!(
        "HostKey {dir}/key\nAuthorizedKeysFile {dir}/key.pub\nStrictModes no\n\
         SetEnv HOME={dir} SKEP_DATA_DIR={dir}/data\n\
         ForceCommand PATH={dir}/bin:$PATH sh -c \"$SSH_ORIGINAL_COMMAND\"\n"
    );
    server.write("sshd_config", config);
    server.spawn("sshd", "$(command -v sshd) -D -e -f $PWD/sshd_config");
    let config = format!("IdentityFile {dir}/key\nUserKnownHostsFile /run/known_hosts\nStrictHostKeyChecking no\n");
    client.write("/etc/ssh/ssh_config", config);
}

/// `web` and `plain` on each node, and `db`.
const TASKS: usize = 7;
