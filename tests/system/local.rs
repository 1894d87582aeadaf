//! `skep local` with machines: its guide, its faults, and what it leaves on the host.

use std::time::Duration;

use crate::frame::{Host, IMAGE, Image, Lan, eventually, run_alone};
use crate::kernels::{LACKS_OF_WSL, refuse_in_nft};
use crate::needs;
use crate::page::{Step, parse};

const PAGE: &str = include_str!("../../docs/guides/local-cluster.md");
pub const PROGRAMS: &[&str] = &["haproxy", "iptables", "setpriv"];

/// A host with the firewall of Docker, the resolv.conf of systemd-resolved, and the kernel of WSL 2.
fn laptop(lan: &Lan) -> Host {
    let mut host = lan.host("laptop");
    host.patience = Duration::from_secs(330);
    host.shutdown_script = Some("skep local down".to_owned());
    host.sh("iptables -P FORWARD DROP; sysctl -qw net.ipv4.ip_forward=0
             mkdir -p /run/systemd/resolve; mv /etc/resolv.conf /run/systemd/resolve
             echo nameserver 127.0.0.53 >/run/systemd/resolve/stub-resolv.conf
             ln -s ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf")
        .ok();
    refuse_in_nft(&host, LACKS_OF_WSL);
    host
}

/// Returns all that a cluster may change on the host.
pub fn settings(host: &Host) -> String {
    host.sh("ip -o link | cut -d: -f2; ip -4 route; nft -s list ruleset; cut -d' ' -f5 /proc/self/mountinfo; ls -A /run /srv
             grep -r . /proc/sys/net/ipv4/conf; pgrep -l 'skep|haproxy|unshare|sleep' || true")
        .ok()
}

#[test]
fn each_machine_has_its_own_data_and_a_frozen_one_goes_on_or_is_wiped() {
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    let host = laptop(&lan);
    let before = settings(&host);
    host.skep("local up --no-example").ok();
    let clock = "sh -c 'while echo $SKEP_NODE_NAME >>/srv/skep/ticks; do sleep 0.1; done'";
    let create = "service create -q --name clock --mode global --user 0 --stop-signal KILL host";
    host.sh(&format!("eval \"$(skep local env)\"; skep {create} {clock}")).ok();
    let ticks = |node: &str| format!(".local/state/skep-local/{node}/srv/ticks");
    for node in ["m1", "m2", "m3"] {
        assert_eq!(host.until(&format!("sort -u {} | grep .", ticks(node))), node);
    }
    assert_eq!(host.sh("ls /srv/skep").ok(), "");

    let leader = host.skep("local leader").ok();
    let count = || host.sh(&format!("wc -l <{}", ticks(&leader))).ok();
    host.skep(&format!("local freeze {leader}")).ok();
    let frozen_at = count();
    host.until(&format!("new=$(skep local leader); [ $new != {leader} ]"));
    assert!(host.skep("local status").ok().contains(" frozen "));
    assert_eq!(count(), frozen_at);
    host.skep("local heal").ok();
    eventually("the task goes on", || (count() != frozen_at).then_some(()));

    host.skep("local freeze m1").ok();
    host.skep("local freeze m2").ok();
    host.skep("local crash m2").ok();
    host.skep("local start m2").ok();
    host.skep("local down --wipe").ok();
    assert_eq!(settings(&host), before);
    host.sh("[ ! -e .local/state/skep-local ]").ok();
}

#[test]
fn a_second_cluster_starts_beside_a_vpn_and_names_the_place_for_a_checkouts_files() {
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    let mut host = laptop(&lan);
    host.shutdown_script = Some("SKEP_CLUSTER_DIR=other skep local down".to_owned());
    host.sh("ip link add vpn up type veth peer name tunnel
             for range in 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16; do ip route add $range dev vpn; done")
        .ok();
    let up = host.sh("SKEP_CLUSTER_DIR=other skep local up 1 --no-example").ok();
    assert!(up.contains("other skep local down"), "{up}");

    let service =
        format!("{{image: {IMAGE}, command: sleep 1000, stop_signal: KILL, volumes: ['./uploads:/uploads']}}");
    host.write("shop/compose.yaml", format!("services: {{web: {service}}}"));
    host.write("shop/uploads/photo", "old");
    let in_shop = |line: &str| host.sh(&format!("eval \"$(SKEP_CLUSTER_DIR=other skep local env)\"; cd shop; {line}"));
    let refused = in_shop("skep up");
    assert!(refused.code == Some(3) && refused.stderr.contains("copy it to m1/srv/shop/uploads"), "{refused:?}");
    in_shop("mkdir -p ../other/m1/srv/shop; cp -a uploads ../other/m1/srv/shop; skep up").ok();
    assert_eq!(in_shop("skep exec shop_web sh -c 'touch /uploads/new; cat /uploads/photo'").ok(), "old");
    assert_eq!(host.sh("ls shop/uploads").ok(), "photo");
}

#[test]
fn up_names_a_firewall_between_the_machines_and_starts_no_node() {
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    let has_bridge_filter = std::path::Path::new("/proc/sys/net/bridge").exists();
    if !needs::condition(has_bridge_filter, "the module br_netfilter") {
        return;
    }
    let host = laptop(&lan);
    host.sh("sysctl -qw net.bridge.bridge-nf-call-iptables=1
             nft 'table inet own { chain passing { type filter hook forward priority 0; policy drop; }; }'")
        .ok();
    let before = settings(&host);
    let up = host.skep("local up");
    assert!(up.code == Some(3) && up.stderr.contains("passing"), "{up:?}");
    assert_eq!(settings(&host), before);

    // The repeated command finishes the cluster.
    host.sh("nft delete table inet own; skep local up --no-example").ok();
    let cluster = host.sh("eval \"$(skep local env)\"; skep cluster inspect").ok();
    assert!(cluster.contains("encrypt-traffic.chosen") && !cluster.contains("encrypt_traffic"), "{cluster}");
    // A new machine is not cut off in place of the one whose address it gets.
    host.sh("skep local cut m3; skep local rm m3; skep local up 3 --no-example").ok();
}

#[test]
#[ignore = "slow"]
fn every_command_of_the_guide_prints_what_its_page_shows() {
    run_alone();
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    let (Some(nginx), Some(postgres)) = (Image::nginx(), Image::postgres()) else { return };
    nginx.write(
        "/etc/nginx/conf.d/default.conf",
        "server { listen 80; return 200 '<title>Welcome to nginx!</title>'; }",
    );
    let page = PAGE
        .replace("sudo ", "")
        .replace("nginx:alpine", &nginx.push(&lan, "nginx:alpine"))
        .replace("postgres:17-alpine", &postgres.push(&lan, "postgres:17-alpine"));
    let host = laptop(&lan);
    let before = settings(&host);
    // Each block has a shell of its own.
    let shell = |script: &str| host.sh(&format!("eval \"$(skep local env 2>/dev/null)\"; exec 2>&1\n{script}"));
    for step in parse(&page) {
        match step {
            Step::Save { name, text } => host.write(&name, text),
            Step::Run(block) if !block.is_skipped => block.run(Duration::from_secs(30), shell),
            _ => {}
        }
    }
    assert_eq!(settings(&host), before);
}

#[test]
#[ignore = "slow"]
fn faults_end_with_a_whole_cluster_and_with_7_if_a_service_is_lost() {
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    let host = laptop(&lan);
    host.sh("skep local up --no-example").ok();
    let create = "service create -q --name once --restart-condition none --constraint node.hostname==m1";
    host.sh(&format!("eval \"$(skep local env)\"; skep {create} --stop-signal KILL {IMAGE} sleep 1000")).ok();

    let without_env = host.sh("unshare -m sh -c 'mount -t tmpfs tmpfs /var/lib; env -u SKEP_DATA_DIR skep service ls'");
    assert!(without_env.code == Some(4) && without_env.stderr.contains("skep local env"), "{without_env:?}");

    let interrupted = host.sh("timeout --preserve-status -s INT 4 skep local faults");
    assert!(interrupted.code == Some(130) && interrupted.stderr.contains("cut m1"), "{interrupted:?}");
    assert_eq!(host.skep("local status").ok().matches(" running ").count(), 3);
    host.until("eval \"$(skep local env)\"; skep status | grep '3 voters, tolerates 1'");
    host.sh("! grep 'another skep process' .local/state/skep-local/m?/log").ok();

    let lost = host.skep("local faults --json");
    assert!(lost.code == Some(7) && lost.stderr.contains("did not come back"), "{lost:?}");
    let rows: serde_json::Value = serde_json::from_str(&lost.stdout).unwrap();
    // The task outlives the cut, and nothing restarts it after the crash.
    assert!(rows[0]["fault"] == "cut" && rows[0]["lasted"] == true && rows[0]["came_back"] == true, "{rows}");
    assert!(rows[1]["fault"] == "crash" && rows[1]["target"] == "once" && rows[1]["came_back"] == false, "{rows}");
    assert_eq!(host.skep("local status").ok().matches(" running ").count(), 3);
}

#[test]
#[ignore = "slow"]
fn faults_see_a_dead_port_behind_the_proxy_and_follow_one_that_moves() {
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    let Some(postgres) = Image::postgres() else { return };
    let postgres = postgres.push(&lan, "postgres:17");
    let host = laptop(&lan);
    host.sh("skep local up 1 --workers 2 --no-example").ok();
    host.sh(&format!(
        "eval \"$(skep local env)\"; skep cluster update --heartbeat 1s
         skep service create -q --name db --constraint node.hostname==w1 -p 5432:5432 -p 9229:9229 {postgres}
         skep service create -q --name moving --constraint node.role==worker -p mode=host,published=5433,target=5432 {postgres}"
    ))
    .ok();
    for service in ["db", "moving"] {
        host.until(&format!("eval \"$(skep local env)\"; skep exec {service}.1 pg_isready -h 127.0.0.1"));
    }

    let faults = host.skep("local faults --json");
    assert!(faults.code == Some(0) && faults.stderr.contains("port 9229 of db is left out"), "{faults:?}");
    // The ports that skep opens for its own proxy are no targets.
    assert_eq!(faults.stderr.matches(" is left out").count(), 1, "{faults:?}");
    let rows: Vec<serde_json::Value> = serde_json::from_str(&faults.stdout).unwrap();
    let lasting =
        rows.iter().filter(|row| row["node"] == "w1" && row["target"] == "port 5432" && row["lasted"] == true);
    assert_eq!(lasting.count(), 2, "{rows:?}");
    // The workers' tasks outlast the only manager.
    assert!(!rows.iter().any(|row| row["node"] == "m1" && row["lasted"] == true), "{rows:?}");
}

#[test]
#[ignore = "slow"]
fn root_keeps_no_cluster_where_another_user_can_change_it() {
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    let host = laptop(&lan);
    host.sh("mkdir theirs open; chown 4711 theirs; chmod 777 open; ln -s . link; chown -h 4711 link").ok();
    for dir in ["theirs", "theirs/cluster", "open/cluster", "link/cluster"] {
        let up = host.sh(&format!("SKEP_CLUSTER_DIR={dir} skep local up"));
        assert!(up.code == Some(3) && up.stderr.contains("another user can change"), "{up:?}");
    }
    assert_eq!(host.sh("find theirs open -mindepth 1").ok(), "");
}

#[test]
#[ignore = "slow"]
fn down_takes_back_what_its_own_up_has_changed() {
    let Some(lan) = Lan::start_with(PROGRAMS) else { return };
    lan.serve_dns(lan.outside.address);
    let mut host = laptop(&lan);
    let before = settings(&host);
    for delay in ["0.02", "0.05", "0.1", "0.15", "0.2", "0.3", "0.4", "0.6", "0.9", "1.4", "2"] {
        host.sh(&format!("timeout -s INT {delay} skep local up || true; skep local down --wipe")).ok();
        assert_eq!(settings(&host), before, "after {delay} s");
        host.sh("[ ! -e .local/state/skep-local ]").ok();
    }

    host.sh("SKEP_CLUSTER_DIR=other skep local up 1; skep local up 1").ok();
    assert_ne!(host.sh("SKEP_CLUSTER_DIR=other skep local address m1").ok(), host.skep("local address m1").ok());
    host.sh("SKEP_CLUSTER_DIR=other skep local down --wipe").ok();
    // The shell stands for sudo, which has the variable and does not pass it on.
    let dropped =
        host.sh("SKEP_CLUSTER_DIR=other sh -c 'env -u SKEP_CLUSTER_DIR SUDO_UID=0 skep local down --wipe; exit $?'");
    assert!(dropped.code == Some(3) && dropped.stderr.contains("sudo SKEP_CLUSTER_DIR=other"), "{dropped:?}");
    let reach_out = "eval \"$(skep local env)\"; skep exec hello.1 curl -fsS -m 5 outside.test:5000/v2/";
    host.sh(reach_out).ok();
    // A VPN has only an address of its own, and a default route in another table.
    host.sh("ip link add vpn up type veth peer name tunnel; ip address add 10.66.0.2/32 dev vpn
             sysctl -qw net.ipv4.conf.vpn.forwarding=0; skep local up")
        .ok();
    assert_eq!(host.sh("sysctl -n net.ipv4.conf.vpn.forwarding").ok(), "1");

    lan.reboot(&mut host);
    host.sh("skep local down; [ ! -e /srv/skep ]").ok();
    let before = settings(&host);
    host.skep("local up").ok();
    host.until(reach_out);
    host.sh("rm -r .local; skep local down").ok();
    assert_eq!(settings(&host), before);
}
