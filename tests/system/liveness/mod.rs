//! A worker keeps its connections on links that are slow, or that forget it when it is quiet.

use std::time::Duration;

use crate::frame::{Host, Lan};

mod speed;

#[test]
#[ignore = "slow"]
fn a_worker_behind_a_nat_that_forgets_after_thirty_seconds_keeps_its_connections() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    let router = lan.host("nat");
    lan.connect(&router, "inner");
    lan.outside
        .sh("ip link add inner up type bridge; ip link set nat-inner master inner; ip link set w-eth0 master inner")
        .ok();
    router.sh(FORGETFUL_NAT).ok();
    w.sh("ip address flush dev eth0; ip address add 172.16.3.2/24 dev eth0; ip route add default via 172.16.3.1").ok();
    m.start_node("");
    w.join(&m, "worker", "");
    rest_between_tasks(&m, &w);
}

#[test]
#[ignore = "slow"]
fn a_worker_with_a_round_trip_of_two_seconds_keeps_its_connections() {
    let Some(lan) = Lan::start_with(&["python3"]) else { return };
    let mut m = lan.host("m");
    let mut w = lan.host("w");
    m.patience = PATIENCE;
    w.patience = PATIENCE;
    let outside = &lan.outside;
    outside.write("delay.py", include_str!("delay.py"));
    outside.spawn("delay", "python3 delay.py near far 1");
    outside.until("ip link set far up");
    outside.sh("ip link set near up master lan; ip link add remote up type bridge").ok();
    outside.sh("ip link set far master remote; ip link set w-eth0 master remote").ok();
    m.start_node("--profile wan");
    w.join(&m, "worker", "");
    rest_between_tasks(&m, &w);
}

/// Runs a task on the worker, leaves the swarm alone, and runs another. The worker must not connect anew meanwhile.
#[track_caller]
fn rest_between_tasks(manager: &Host, worker: &Host) {
    let create = format!("service create -q --constraint node.hostname=={}", worker.name);
    manager.skep(&format!("{create} --name first host sleep 1000")).ok();
    let before = session_ports(worker);
    std::thread::sleep(REST);
    manager.skep(&format!("{create} --name second host sleep 1000")).ok();
    assert_eq!(session_ports(worker), before, "{}", worker.log("node"));
    assert_eq!(manager.rows("service ps first").len(), 1);
}

/// Returns the worker's ends of its two connections to a manager, once it has no others.
#[track_caller]
pub fn session_ports(worker: &Host) -> String {
    worker.until(
        "ends=$(ss -Htn state established dport = :4242 | awk '{ print $3 }' | sort)
         [ $(echo $ends | wc -w) = 2 ]; echo $ends",
    )
}

const PATIENCE: Duration = Duration::from_secs(120);
const REST: Duration = Duration::from_secs(100);

/// Makes a host a router that drops the packets of a connection which has been idle for 30 s.
const FORGETFUL_NAT: &str = "ip address add 172.16.3.1/24 dev inner
nft -f - <<END
table ip forgetful {
    chain out { type nat hook postrouting priority srcnat; oifname eth0 masquerade; }
    chain early { type filter hook prerouting priority filter; ct state invalid drop; }
    chain in { type filter hook input priority filter; iifname eth0 meta l4proto tcp drop; }
}
END
sysctl -w net.ipv4.ip_forward=1 net.netfilter.nf_conntrack_tcp_loose=0 net.netfilter.nf_conntrack_tcp_timeout_established=30";
