//! A first swarm on two lived-in virtual machines, as a user with sudo and without Docker. [`scenarios`] has the guests with Docker.

mod boxes;
mod encrypted;
mod rented;
mod scenarios;

use std::path::PathBuf;

use crate::frame::{Guest, Mirror, binary, quote};

#[test]
#[ignore = "slow"]
fn a_site_outlasts_the_upkeep_of_its_machines() {
    let Some(mirror) = Mirror::start() else { return };
    let [one, two] = start_guests(&mirror);
    let guests = [&one, &two];
    install_and_run_a_service(&one, &two);
    deploy_the_site(&one, &two);
    check_confinement(&one);
    let before = guests.map(task_pids);
    for (guest, upkeep) in [
        (&one, KILL_SHIM),
        (&two, KILL_SHIM),
        (&one, UPGRADE_LIBC),
        (&two, UPGRADE_LIBC),
        (&one, "firewall-cmd --reload"),
        (&one, "systemctl restart firewalld"),
        (&two, "ufw reload"),
        (&one, "systemctl restart NetworkManager"),
        (&two, "systemctl restart systemd-networkd systemd-resolved"),
    ] {
        eprintln!("{}: {upkeep}", guest.name);
        guest.root(upkeep).ok();
        await_site(&one, &two);
        assert_eq!(guests.map(task_pids), before, "after {upkeep} on {}", guest.name);
    }
    for guest in &guests {
        let _ = guest.until("skep doctor");
    }
    two.reboot();
    await_site(&one, &two);
    for guest in [&two, &one] {
        guest.op("sudo skep uninstall --purge --yes --force; sudo rm -rf /etc/skep").ok();
        assert_eq!(guest.root(LEFTOVERS).ok(), "", "on {}", guest.name);
    }
}

#[test]
#[ignore = "slow"]
fn containers_of_0_3_0_keep_running_through_the_upgrade_of_their_machine() {
    let old = released_binary("117a0db");
    let Some(mirror) = Mirror::start() else { return };
    let guest = Guest::start(2, &mirror);
    prepare(&guest);
    guest.put(&old, "/home/op/old");
    guest.op("sudo ./old install; sudo skep network create net").ok();
    let check = "--health-cmd 'wget -qO /dev/null 127.0.0.1 && echo >>/tmp/probes' --health-interval 5s";
    create(&guest, &format!("web --network net -p 80:80 --limit-memory 64M {check} nginx"));
    create(&guest, "process host sleep 100000");
    let before = task_pids(&guest);

    guest.op("sudo ./skep install").ok();
    guest.until("cmp /proc/$(systemctl show -P MainPID skep-shim)/exe /home/op/skep");
    guest.until("skep exec web.1 rm /tmp/probes");
    guest.until("skep exec web.1 test -e /tmp/probes");
    create(&guest, "new --network net nginx");
    assert_eq!(guest.until("skep exec new.1 wget -qO- web"), WELCOME);
    assert_eq!(guest.until("curl -fsm 10 127.0.0.1"), WELCOME);
    let after = task_pids(&guest);
    assert!(before.iter().all(|pid| after.contains(pid)), "{before:?} {after:?}");

    // The old tasks end with the unit. It must start again although they had cgroups below its own.
    let new = guest.root("skep --json service ps new | jq '.[0].pid'").ok();
    guest.root(KILL_SHIM).ok();
    assert_eq!(guest.until("skep exec new.1 wget -qO- web"), WELCOME);
    assert!(task_pids(&guest).contains(&new));
}

#[test]
#[ignore = "slow"]
fn one_command_upgrades_two_machines_under_load_with_the_same_pids() {
    let old = released_binary("e4b32f23");
    let Some(mirror) = Mirror::start() else { return };
    let [one, two] = start_guests(&mirror);
    let guests = [&one, &two];
    for guest in guests {
        prepare(guest);
    }
    one.put(&old, "/home/op/old");
    // Without firewalls, the published port needs no rule.
    one.root("systemctl stop firewalld").ok();
    two.root("ufw disable").ok();
    one.op(&format!("sudo ./old install --listen {}; sudo skep node add op@{}", one.address, two.address)).ok();
    create(&one, "web --mode global -p 80:80 nginx");
    create(&one, "process --mode global host sleep 100000");
    for (from, to) in [(&one, &two), (&two, &one)] {
        from.until(&format!("[ $(curl -fsm 20 -H 'Connection: close' '{}/?[1-4]' | wc -l) = 4 ]", to.address));
        let load = format!("while sleep 0.2; do curl -fsSm 60 {} || echo failed; done >/run/load 2>&1", to.address);
        from.root(&format!("systemd-run --unit load sh -c {}", quote(&load))).ok();
    }
    let state = || guests.map(|guest| (task_pids(guest), guest.root(SHIM_AND_OPTIONS).ok()));
    let before = state();

    let upgrade = format!("sudo ./skep cluster upgrade op@{}", two.address);
    let ended = one.op(&upgrade);
    eprintln!("$ {upgrade}\n{}{}", ended.stderr, ended.stdout);
    assert!(ended.ok().contains(&format!("the feature level is {}", skep::types::api::FEATURE_LEVEL)));
    assert_eq!(state(), before);
    for guest in guests {
        guest
            .root("for unit in skep skep-shim; do cmp /proc/$(systemctl show -P MainPID $unit)/exe /home/op/skep; done")
            .ok();
        let count = guest.root("wc -l </run/load").ok();
        guest.until(&format!("[ $(wc -l </run/load) -gt $(({count} + 20)) ]"));
        let log = guest.root("systemctl stop load; cat /run/load").ok();
        let errors: Vec<_> = log.lines().filter(|line| ![WELCOME, "failed"].contains(line)).collect();
        eprintln!("{}: {} answers, and {errors:?}", guest.name, log.matches(WELCOME).count());
        // Each of the two shims may close the one connection that is open. None refuses a new one.
        let is_closed = |error: &&str| error.starts_with("curl: (52)") || error.starts_with("curl: (56)");
        assert!(errors.len() <= 2 && errors.iter().all(is_closed), "{errors:?}");
    }
    one.root("/home/op/old backup inspect /var/lib/skep-backups/*-1.skep").ok();
    assert!(one.op(&upgrade).ok().contains("nothing to upgrade"));
}

fn start_guests(mirror: &Mirror) -> [Guest; 2] {
    std::thread::scope(|scope| {
        [1, 2].map(|number| scope.spawn(move || Guest::start(number, mirror))).map(|boot| boot.join().unwrap())
    })
}

/// `SKEP_OLD_BIN`, or the binary that `scripts/compat` has built from that commit.
fn released_binary(commit: &str) -> PathBuf {
    let built = || PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("../compat/{commit}/skep"));
    let old = std::env::var_os("SKEP_OLD_BIN").map_or_else(built, PathBuf::from);
    assert!(old.exists(), "`scripts/compat --build {commit}` builds {}", old.display());
    old
}

/// What the operator does before `skep install`.
fn prepare(guest: &Guest) {
    guest.put(&binary(), "/home/op/skep");
    guest.op("command -v crun || { sudo apt-get update; sudo apt-get install -y crun iproute2 nftables wireguard-tools; }").ok();
    let settings = r#"{"registry-mirrors": ["http://mirror.local:5000"]}"#;
    guest.op(&format!("sudo mkdir -p /etc/skep; echo '{settings}' | sudo tee /etc/skep/registries.json")).ok();
    guest.until("curl -fsm 10 mirror.local:5000/v2/");
}

/// The second machine gets its packages and the mirror from `node add`.
fn install_and_run_a_service(one: &Guest, two: &Guest) {
    prepare(one);
    two.until("curl -fsm 10 mirror.local:5000/v2/");
    for line in [
        "./skep install",
        &format!("skep node add --install-packages op@{}", two.address),
        "skep service create --name web --replicas 3 -p 80:80 nginx",
    ] {
        let ended = one.op(&format!("sudo {line}"));
        eprintln!("$ sudo {line}\n{}{}", ended.stderr, ended.stdout);
        assert!(!line.contains("-p 80") || ended.stderr.contains("--add-port=80/tcp"));
        ended.ok();
    }
    one.op("for lasting in '' --permanent; do sudo firewall-cmd $lasting --add-port=80-81/tcp; done").ok();
    two.op("sudo ufw allow 80:81/tcp").ok();
    let shell = one.op("echo 'tty; exit' | script -qec 'sudo skep exec -it web.2 sh' /dev/null").ok();
    assert!(shell.contains("/dev/pts/0"), "{shell}");
    let top = one.op("sudo skep top").ok();
    assert!(["web.1", "web.2", "web.3", "vm1", "vm2"].iter().all(|word| top.contains(word)), "{top}");
    for guest in [one, two] {
        assert!(guest.root("journalctl -u skep").ok().contains("containers run with /usr/bin/crun"));
    }
}

/// nginx on the first guest leads to PostgreSQL on the second, and to a server outside.
fn deploy_the_site(one: &Guest, two: &Guest) {
    one.op(&format!("echo {} >nginx.conf; sudo skep network create net", quote(NGINX_CONF))).ok();
    let check = "--health-cmd 'pg_isready -h 127.0.0.1' --health-interval 60s --health-start-period 5m";
    let volume = "--label skep.volumes=pin --mount src=db,dst=/data";
    create(one, &format!("db --network net --constraint node.hostname==vm2 {volume} {check} postgres"));
    let file = "--mount type=bind,src=/home/op/nginx.conf,dst=/etc/nginx/nginx.conf,ro";
    let ports = "-p 81:80 -p mode=host,published=82,target=80";
    create(one, &format!("site --network net --constraint node.hostname==vm1 {file} {ports} nginx"));
    create(one, "process --mode global host sleep 100000");
    create(one, "terminal --mode global --tty --stop-signal KILL nginx sh -c 'while sleep 5; do echo; done'");
    one.until("skep exec db.1 psql -h site -c \"create table t as select 'kept' as word\"");
    await_site(one, two);
}

fn await_site(one: &Guest, two: &Guest) {
    assert_eq!(one.until("skep exec db.1 timeout 20 psql -h site -Atc 'select word from t'"), "kept");
    // Each request to port 80 takes the next task.
    let ask = |to: &Guest| format!("curl -fsm 20 -H 'Connection: close' '{0}/?[1-3]' {0}:81", to.address);
    let expected = format!("{WELCOME}\n{WELCOME}\n{WELCOME}\n{{}}");
    for (from, to) in [(one, two), (two, one)] {
        from.until(&format!("[ \"$({})\" = {} ]", ask(to), quote(&expected)));
    }
    assert_eq!(two.until(&format!("curl -fsm 20 {}:82", one.address)), "{}");
}

/// Debian 13 has AppArmor 4, and a crun that stacks its own profile.
fn check_confinement(one: &Guest) {
    let service = "{image: nginx, network_mode: host, command: sleep 100000, stop_signal: SIGKILL, \
                   security_opt: [no-new-privileges], healthcheck: {test: 'echo >>/tmp/probes', interval: 5s}}";
    let placed = service.replacen('{', "{deploy: {placement: {constraints: [node.hostname==vm1]}}, ", 1);
    one.op(&format!("echo {} >compose.yaml", quote(&format!("services: {{box: {placed}}}")))).ok();
    one.op("sudo skep stack deploy --compose strict").ok();
    let inside = |script: &str| one.until(&format!("skep exec strict_box.1 sh -ec {}", quote(script)));
    assert_eq!(inside("cat /proc/self/oom_score_adj; sleep 100 & kill $!"), "0");
    assert!(inside("cat /proc/1/attr/current").contains("skep-container"));
    let share = one.root("systemctl show -P DefaultTasksMax").ok();
    assert_eq!(inside("cat /sys/fs/cgroup/pids.max"), share);
    let process = "cat /sys/fs/cgroup/$(cut -d: -f3 /proc/self/cgroup)/pids.max";
    assert_eq!(one.root(&format!("skep exec process.vm1 sh -c {}", quote(process))).ok(), share);

    one.root("aa-remove-unknown; rm /proc/$(skep --json service ps strict_box | jq '.[0].pid')/root/tmp/probes").ok();
    inside("test -e /tmp/probes");
    one.op("sudo skep stack rm --detach=false strict").ok();
}

#[track_caller]
fn create(guest: &Guest, line: &str) {
    guest.op(&format!("sudo skep service create -q --timeout 5m --name {line}")).ok();
}

/// The main processes of the tasks that run on the guest.
fn task_pids(guest: &Guest) -> Vec<String> {
    let script = "for record in /var/lib/skep/shim/tasks/*/record; do
        pid=$(tail -n 1 $record | jq 'select(.status.state == \"running\") | .process.pid'); [ -z \"$pid\" ] || ps -o pid= -p $pid
    done | sort";
    let pids: Vec<_> = guest.root(script).ok().split_whitespace().map(str::to_owned).collect();
    assert!(!pids.is_empty());
    pids
}

const WELCOME: &str = "Welcome to nginx";
/// The server outside is the mirror, which answers `{}`.
const NGINX_CONF: &str =
    "load_module /usr/lib/nginx/modules/ngx_stream_module.so; user nginx; pid /tmp/pid; error_log stderr; events {}
    http { access_log /dev/stdout; server { listen 80; location / { proxy_pass http://192.0.2.100:5000/v2/; } } }
    stream { server { listen 5432; proxy_pass db:5432; } }";
const SHIM_AND_OPTIONS: &str = "systemctl show -P MainPID skep-shim; grep ^SKEP_OPTIONS= /etc/skep/options";
const KILL_SHIM: &str = "pid() { systemctl show -P MainPID skep-shim; }; old=$(pid); kill -9 $old
    while [ $(pid) = $old ] || [ $(pid) = 0 ]; do sleep 1; done";
/// That needrestart has restarted the name service shows that it has run.
const UPGRADE_LIBC: &str = "pid() { systemctl show -P MainPID avahi-daemon; }; old=$(pid); apt-get update
    NEEDRESTART_MODE=a DEBIAN_FRONTEND=noninteractive apt-get install -y --reinstall libc6; [ $(pid) != $old ]";
const LEFTOVERS: &str = r"{
        find /etc /usr/local /usr/sbin /run /var/tmp /sys/fs/cgroup; find /var/lib -maxdepth 1; grep -rs skep /etc/ufw /etc/firewalld
        systemctl list-units --all --plain; ps -N --ppid 2 -o comm; cat /proc/mounts; ip link; nft list ruleset
    } 2>&1 | grep -E 'skep|\bsk[bgpw][0-9a-f+*]|^(nginx|postgres)$' || true";
