//! Commands from a machine that runs no node, and new versions of secrets.

use std::time::{Duration, Instant};

use crate::frame::{Host, Lan, run_alone};
use crate::install::serve_ssh;

#[test]
fn a_secret_update_rolls_its_services_once_and_later_ones_follow_it() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    let update = |data: &str| m.sh(&format!("printf {data} | skep --json secret update db -")).json();
    let names = || m.skep("secret ls --format '{{.Name}}'").ok().split_whitespace().collect::<Vec<_>>().join(" ");
    let data_in = |service: &str| m.skep(&format!("exec {service} sh -c 'cat $SKEP_SECRETS_DIR/db'")).ok();
    let create = "service create -q --update-monitor 1ms --secret db --name";
    m.sh("printf one | skep secret create db -").ok();
    m.skep(&format!("{create} a host sleep 1000")).ok();
    assert_eq!(update("one")["created"], false);

    assert_eq!(update("two")["services"][0], "a");
    assert_eq!(data_in("a"), "two");
    let again = update("two");
    assert!(again["created"] == false && again["services"][0].is_null(), "{again}");
    m.skep(&format!("{create} b host sleep 1000")).ok();
    assert_eq!(data_in("b"), "two");

    update("three");
    update("four");
    assert_eq!(names(), "db db.v3 db.v4");
    m.skep("service rm a").ok();
    m.skep("secret rm db").refused(3, &["in use", ": b"]);
    m.skep("service update -d --secret-rm db b").ok();
    m.skep("secret rm db").ok();
    assert_eq!(names(), "");
}

#[test]
#[ignore = "slow"]
fn a_context_by_ssh_goes_on_to_the_next_manager() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let managers = three_managers(&lan);
    let laptop = lan.host("laptop");
    for host in managers.iter().chain([&laptop]) {
        host.sh("mkdir /run/root; sed -i 's|:/root:|:/run/root:|' /etc/passwd").ok();
    }
    laptop.sh("ssh-keygen -q -t ed25519 -N '' -f /run/key; install -D -m 600 /run/key /run/root/.ssh/id_ed25519").ok();
    let mut urls = String::new();
    for manager in &managers {
        let path = manager.path().display();
        let socket = manager.sh("echo $SKEP_DATA_DIR/skep.sock").ok();
        manager.sh(&format!("mount -t tmpfs none /usr/local/bin; ln -s {path}/bin/skep /usr/local/bin/skep")).ok();
        serve_ssh(manager, &laptop);
        laptop.sh("cat /etc/ssh/ssh_known_hosts >>/run/root/.ssh/known_hosts").ok();
        urls += &format!(" ssh://root@{}{}", manager.address, socket.trim());
    }
    // The context learns of the last manager.
    let first_two = urls.rsplit_once(' ').unwrap().0;
    laptop.sh(&format!("{AWAY} skep context add two {first_two} && skep --context two node ls")).ok();
    let listed = laptop.sh(&format!("{AWAY} skep context ls")).ok();
    assert!(listed.contains(&format!("ssh://root@{}/", managers[2].address)), "{listed}");
    laptop.sh(&format!("{AWAY} skep context add prod {urls} && skep context use prod")).ok();
    laptop.spawn("ui", &format!("sh -c '{AWAY} exec skep ui'"));
    let get = "curl -sN -m 5 $(grep -om1 'http://127[^ ]*' ui.log)ui";
    laptop.until(&format!("{get}/swarm.json | grep '\"m3\"'"));
    outlives_each_manager(&lan, &managers, &laptop);

    // The page has outlived its manager too.
    laptop.until(&format!("{get}/access.json | grep admin && {get}/stack.json?service=clock | grep running"));
    laptop.until(&format!("{get}/log?service=clock >lines || true; grep -q tick lines"));
}

#[test]
#[ignore = "slow"]
fn a_context_with_a_key_goes_on_to_the_next_manager() {
    let Some(lan) = Lan::start() else { return };
    let managers = three_managers(&lan);
    let laptop = lan.host("laptop");
    let line = managers[0].skep("user add alice --role admin").ok();
    laptop.write("line", &line);
    let cut = laptop.sh(&format!("{AWAY} SKEP_CONTEXT=$(head -c 300 line) skep node ls"));
    assert!(cut.code == Some(2) && cut.stderr.contains("cut off") && !cut.stderr.contains(&line[20..40]));
    laptop.sh(&format!("{AWAY} SKEP_CONTEXT=$(cat line) skep node ls")).ok();
    laptop.write("compose.yaml", "x-skep: {context: prod}\nservices: {a: {image: host, command: sleep 1000}}");
    laptop.sh(&format!("{AWAY} skep stack deploy -c compose.yaml s")).refused(3, &["no context is named prod"]);
    for line in ["stack rollback s", "stack rm s"] {
        let ended = laptop.sh(&format!("{AWAY} COMPOSE_PROJECT_NAME=s skep {line}"));
        ended.refused(3, &["no context is named prod"]);
    }
    let addresses = managers.each_ref().map(|manager| manager.address.to_string()).join(" ");
    laptop.sh(&format!("{AWAY} skep context add prod {addresses} <line")).ok();
    laptop.sh(&format!("{AWAY} skep stack deploy -c compose.yaml s && skep context use prod")).ok();
    outlives_each_manager(&lan, &managers, &laptop);

    managers[0].until("skep user rm alice");
    laptop.until(&format!("{AWAY} ! skep node ls"));
    laptop.sh(&format!("{AWAY} skep node ls")).refused(3, &["alice"]);
}

#[test]
#[ignore = "slow"]
fn a_saved_context_outlives_all_its_managers_and_a_line_warns_in_time() {
    run_alone();
    let Some(lan) = Lan::start() else { return };
    let managers = ["m1", "m2", "m3"].map(|name| lan.host(name));
    let laptop = lan.host("laptop");
    let sh = |script: &str| laptop.sh(&format!("{AWAY} {script}"));
    managers[0].start_node("--containers none");
    managers[1].join(&managers[0], "manager", "--containers none");
    laptop.write("line", managers[0].skep("user add alice --role viewer").ok());
    sh("skep context add prod <line && skep context use prod").ok();
    let remove = |old: &Host| {
        managers[2].skep(&format!("node demote {}", old.name)).ok();
        managers[2].until(&format!("skep --json members >members && ! grep -F {}: members", old.address));
        old.kill("node", "KILL");
    };

    managers[2].join(&managers[0], "manager", "--containers none");
    assert_eq!(sh("SKEP_CONTEXT=$(cat line) skep node ls").stderr, "");
    remove(&managers[0]);
    let stale = sh("SKEP_CONTEXT=$(cat line) skep node ls");
    assert!(stale.stderr.contains("going stale") && stale.stderr.contains("skep user renew alice"), "{}", stale.stderr);
    stale.ok();
    let at_once = sh("for n in 1 2 3 4 5 6; do (skep node ls >/dev/null || echo failed >&2) & done; wait");
    assert_eq!(at_once.stderr, "");

    remove(&managers[1]);
    sh("skep node ls").ok();
    let only = serde_json::json!([format!("{}:4242", managers[2].address)]);
    assert_eq!(sh("skep --json context ls").json()[1]["managers"], only);
    let outdated = sh("SKEP_CONTEXT=$(cat line) skep node ls --timeout 10s");
    outdated.refused_with_hint(4, &["if the swarm has other managers now", "skep context add"]);
}

fn three_managers(lan: &Lan) -> [Host; 3] {
    let managers = ["m1", "m2", "m3"].map(|name| lan.host(name));
    managers[0].start_node("--containers none");
    for host in &managers[1..] {
        host.join(&managers[0], "manager", "--containers none");
    }
    managers
}

fn outlives_each_manager(lan: &Lan, managers: &[Host; 3], laptop: &Host) {
    let sh = |script: &str| laptop.sh(&format!("{AWAY} {script}"));
    let create = |name: &str| {
        let began = Instant::now();
        let created = sh(&format!("echo data | skep config create {name} -"));
        assert_eq!(created.stderr.matches("skep: changing swarm").count(), 1, "{}", created.stderr);
        created.ok();
        println!("{name} took {:?}", began.elapsed());
        laptop.until(&format!("grep {name} watch.log"));
        let tick = laptop.log("logs").lines().count();
        laptop.until(&format!("[ $(wc -l <logs.log) -gt {} ]", tick + 10));
        began.elapsed()
    };
    assert_eq!(sh("skep node ls").stderr, "");
    sh("skep leave --force").refused(4, &["no node answers"]);
    sh("skep --context prod leave").refused(2, &["about this machine"]);
    sh("skep node rm self").refused(2, &["no node is `self`"]);
    let script = "sh -c 'n=0; while sleep 0.05; do echo tick $((n += 1)); done'";
    sh(&format!("skep service create -q --name clock --constraint node.hostname==m3 host {script}")).ok();
    laptop.spawn("watch", &format!("sh -c '{AWAY} exec skep watch --kind config'"));
    laptop.spawn("logs", &format!("sh -c '{AWAY} exec skep service logs -f clock'"));
    laptop.until("grep tick logs.log");
    create("while-all-run");

    // The first machine is off.
    lan.set_link(&managers[0], "down");
    managers[1].until("skep config ls");
    assert!(create("while-one-is-off") < Duration::from_secs(8));
    sh("skep exec clock true").ok();
    lan.set_link(&managers[0], "up");
    managers[0].until("skep config ls");

    // The laptop reaches them all, and one is cut off from the other two.
    for (cut_off, others) in [(0, [1, 2]), (1, [0, 2])] {
        let routes = |verb: &str| {
            let route = |other: usize| format!("ip route {verb} blackhole {}", managers[other].address);
            managers[cut_off].sh(&others.map(route).join("; ")).ok();
        };
        routes("add");
        managers[2].until("skep config ls");
        create(&format!("while-{cut_off}-is-cut-off"));
        routes("del");
        managers[cut_off].until("skep config ls");
    }
    let log = laptop.log("logs");
    let ticks = log.lines().filter_map(|line| line.split_once("tick ")?.1.parse::<usize>().ok());
    assert!(ticks.enumerate().all(|(place, tick)| tick == place + 1), "{log}");
}

/// Every host of the frame names a data directory, which would come before a context.
const AWAY: &str = "unset SKEP_DATA_DIR SKEP_SOCKET;";
