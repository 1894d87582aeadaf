//! Prints how soon a service serves again after a loss of power, and plays a long loss of packets. Run it with `--nocapture`.

use std::time::Duration;

use super::Site;
use crate::frame::run_alone;

#[test]
#[ignore = "a measurement"]
fn of_a_power_loss() {
    run_alone();
    for (number, role) in [(2, "a follower"), (1, "the leader")] {
        let mut seconds = Vec::new();
        for is_on in [true, false] {
            let Some(site) = Site::start(number) else { return };
            site.hosts[0].skep(&format!("cluster update --early-successors={is_on}")).ok();
            seconds.push(site.lose(number).1.as_secs_f64());
        }
        println!(
            "{role} loses power: served after {:.1} s, and without early successors {:.1} s",
            seconds[0], seconds[1]
        );
    }
}

/// `SKEP_LOSS_SECONDS` sets the length, which is ten minutes by default.
#[test]
#[ignore = "a measurement"]
fn of_a_fifth_of_all_packets_lost() {
    run_alone();
    let seconds = std::env::var("SKEP_LOSS_SECONDS").map_or(600, |text| text.parse().unwrap());
    let Some(site) = Site::start(4) else { return };
    let h1 = &site.hosts[0];
    // Each node gets a replica, so that the loss hits the tasks of the leader, the followers and the worker.
    h1.skep("service scale shop_web=4").ok();
    let tasks = site.tasks();

    for host in &site.hosts {
        host.sh(LOSS).ok();
    }
    std::thread::sleep(Duration::from_secs(seconds));
    for host in &site.hosts {
        print!(
            "{} has dropped {}",
            host.name,
            host.sh("nft list table inet loss | grep -o 'packets [0-9]*' | xargs").stdout
        );
        host.sh("nft delete table inet loss").ok();
    }

    let events = h1.until("skep events");
    let silences = events.matches("does not answer").count();
    let replaced = site.tasks().lines().count() - tasks.lines().count();
    println!(
        "{seconds} s with 20 % loss in each direction: {silences} nodes marked as silent, {replaced} tasks replaced"
    );
    assert_eq!((silences, replaced), (0, 0), "{events}");
}

/// Drops a fifth of the packets that a host receives. Dropping what it sends would tell the sender, and TCP would not back off.
const LOSS: &str = "nft -f - <<END
table inet loss {
    chain in { type filter hook prerouting priority -400; iifname eth0 numgen random mod 100 < 20 counter drop; }
}
END";
