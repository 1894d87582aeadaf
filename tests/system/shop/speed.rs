//! Prints what an encrypted overlay costs. Run it with `--nocapture` on an idle machine.

use super::encrypted::form;
use super::pair::{Pair, address};
use crate::frame::{Host, run_alone};
use crate::needs;

#[test]
#[ignore = "a measurement"]
fn of_an_encrypted_overlay_and_of_a_bare_tunnel() {
    run_alone();
    let Some(shop) = needs::tool("iperf3").then(form).flatten() else { return };
    let ([h1, h2, _], Pair { near, far, .. }) = (&shop.swarm.hosts, Pair::create(&shop));
    connect_bare_tunnel([h1, h2]);
    for pid in [1, far.pid()] {
        h2.spawn(&format!("iperf3-{pid}"), &format!("nsenter --net --target {pid} iperf3 -s"));
        h2.until(&format!("nsenter --net --target {pid} ss -Hltn 'sport = 5201' | grep ."));
    }
    let gigabits = |pid: u32, to: &str| {
        h1.until(&format!("nsenter --net --target {pid} busybox ping -c1 -W1 {to}"));
        let report = h1.sh(&format!("nsenter --net --target {pid} iperf3 --json -t 2 -c {to}")).json();
        report["end"]["sum_received"]["bits_per_second"].as_f64().unwrap() / 1e9
    };
    let task = address(&near, "tasks.far.secret");
    let mut sums = (0.0, 0.0);
    let print = |what: &str, bare: f64, tasks: f64| {
        let percent = 100.0 * tasks / bare;
        println!("{what}: a bare tunnel {bare:.2} Gbit/s, task to task {tasks:.2} Gbit/s ({percent:.0} %)");
    };
    // Short turns, because the speed of a shared machine varies from second to second.
    for round in 1..=ROUNDS {
        let bare = gigabits(1, "10.9.0.2");
        let tasks = gigabits(near.pid(), &task);
        print(&format!("round {round}"), bare, tasks);
        sums = (sums.0 + bare, sums.1 + tasks);
    }
    print("mean", sums.0 / f64::from(ROUNDS), sums.1 / f64::from(ROUNDS));
}

/// The hosts get 10.9.0.1 and 10.9.0.2.
fn connect_bare_tunnel(hosts: [&Host; 2]) {
    let keys = hosts.map(|host| host.sh("wg genkey | tee key | wg pubkey").ok());
    for (index, host) in hosts.into_iter().enumerate() {
        if host.sh("ip link add bare type wireguard").code != Some(0) {
            host.spawn("bare", "wireguard-go -f bare");
        }
        let peer = format!("{} endpoint {}:5000 allowed-ips 10.9.0.0/24", keys[1 - index], hosts[1 - index].address);
        host.until(&format!("wg set bare listen-port 5000 private-key key peer {peer}"));
        host.sh(&format!("ip address add 10.9.0.{}/24 dev bare; ip link set bare up", index + 1)).ok();
    }
}

const ROUNDS: u32 = 8;
