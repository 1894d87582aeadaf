//! Two boxes with the program, and a plain `skep run` as the third founder.

use std::time::{Duration, Instant};

use super::Boxes;
use crate::embedding::example;
use crate::frame::Lan;

const TIE_BREAKER: usize = 2;

fn start(lan: &Lan) -> Option<Boxes> {
    let hosts = ["a", "b", "c"].map(|name| lan.host(name));
    let boxes = Boxes { hosts, program: example("boxes")?, arguments: "$SKEP_DATA_DIR secret".to_owned() };
    for host in &boxes.hosts {
        host.write("secret", "q3JxT0mYb7Zk1VwLp9RfAg==\n");
    }
    let founders = boxes.hosts.each_ref().map(|host| format!("{}:4242", host.address)).join(",");
    let plain = format!("skep run --containers none --founders {founders} --founder-secret-file secret");
    boxes.hosts[TIE_BREAKER].spawn("box", &plain);
    boxes.run(0);
    boxes.run(1);
    boxes.await_voters();
    Some(boxes)
}

/// Returns the fence of the meter's last reading.
fn fence(boxes: &Boxes) -> u64 {
    boxes.hosts[TIE_BREAKER].until("skep map get meter last --stale").parse().unwrap()
}

/// Ends the leader by a stop and by a power cut in turn, and returns for how long the work has paused each time.
fn change_leaders(count: usize) -> Option<Vec<Duration>> {
    let lan = Lan::start()?;
    let boxes = start(&lan)?;
    let mut pauses = Vec::new();
    for round in 0..count {
        lan.outside.until_eq(true, || boxes.leader().is_some_and(|leader| leader != TIE_BREAKER));
        let leader = boxes.leader()?;
        boxes.hosts[leader].until("skep map get meter last");
        let before = fence(&boxes);
        let began = Instant::now();
        if round % 2 == 0 {
            boxes.hosts[leader].kill("box", "TERM");
        } else {
            lan.set_link(&boxes.hosts[leader], "down");
        }
        lan.outside.until_eq(true, || fence(&boxes) > before);
        pauses.push(began.elapsed());
        if round % 2 == 1 {
            boxes.hosts[leader].kill("box", "KILL");
            lan.set_link(&boxes.hosts[leader], "up");
        }
        boxes.run(leader);
        boxes.await_voters();
    }
    Some(pauses)
}

#[test]
fn the_work_goes_to_the_other_box_after_a_stop_and_after_a_power_cut() {
    if let Some(pauses) = change_leaders(2) {
        assert_eq!(pauses.len(), 2);
    }
}

#[test]
#[ignore = "benchmark: prints for how long the work pauses"]
fn pauses_of_the_work_in_twelve_changes_of_leader() {
    println!("{:.1?}", change_leaders(12));
}

#[test]
#[ignore = "slow: the leader must first declare the box down"]
fn a_box_with_a_damaged_log_returns_by_itself_and_a_removed_one_stays_out() {
    let Some(lan) = Lan::start() else { return };
    let Some(boxes) = start(&lan) else { return };
    let [unfit, other, _] = &boxes.hosts;
    let damage = "dd if=/dev/urandom of=$(ls $SKEP_DATA_DIR/raft/wal-* | tail -n 1) bs=512 seek=3 count=1 conv=notrunc";
    let id = || unfit.skep("status --json").json()["node_id"].clone();
    let first_id = id();
    other.skep("map put settings mode eco").ok();
    unfit.kill("box", "TERM");
    unfit.sh(damage).ok();
    boxes.run(0);
    unfit.sh_within(Duration::from_secs(150), "until skep map get settings mode --timeout 1s; do sleep 1; done").ok();
    boxes.await_voters();
    assert_eq!(id(), first_id);
    other.until("(skep status || true) | grep 'founder a has given up its log, because its log was damaged'");

    unfit.kill("box", "TERM");
    unfit.sh(damage).ok();
    assert!(other.sh("skep node rm --force a 2>&1").ok().contains("give the others a new secret"));
    boxes.run(0);
    unfit.until("grep 'cannot go on as a worker.*was removed' box.log");
    assert_eq!(other.rows("node ls").len(), 2);
}
