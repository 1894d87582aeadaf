//! Three processes of `docs/examples/till.rs`, and their receiver outside the swarm.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use super::Boxes;
use crate::embedding::example;
use crate::frame::{Host, Lan, quote, run_alone};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};

#[test]
fn tills_lose_no_order_through_each_kind_of_fault_and_repeat_none_in_an_upgrade() {
    endure(Duration::ZERO);
}

#[test]
#[ignore = "slow: ten minutes of faults"]
fn tills_lose_no_order_in_ten_minutes_of_faults_and_exit_within_five_seconds() {
    run_alone();
    let Some(slowest_exit) = endure(Duration::from_secs(600)) else { return };
    assert!(slowest_exit < Duration::from_secs(5), "a till took {slowest_exit:?} to exit");
}

/// The input of each till. It is a named pipe that stays open here, so it outlasts the till.
struct Clerks {
    pipes: [File; 3],
    orders: AtomicU64,
}

impl Clerks {
    fn order_at_each_till(&self, count: usize) {
        for mut pipe in self.pipes.iter().cycle().take(3 * count) {
            pipe.write_all(format!("tea {}\n", self.orders.fetch_add(1, Relaxed)).as_bytes()).unwrap();
        }
    }
}

/// The first till has a dead uplink during all faults. Returns how long the slowest till took to exit in the upgrade.
fn endure(duration: Duration) -> Option<Duration> {
    let program = example("till")?;
    let mut lan = Lan::start()?;
    // A till that has handed over several times keeps the lead for minutes.
    lan.outside.patience += duration + Duration::from_secs(180);
    let receiver = format!("{}:7000", lan.outside.address);
    lan.outside.spawn("receiver", &format!("{} receive ledger {receiver}", quote(program.to_str().unwrap())));
    let hosts = ["a", "b", "c"].map(|name| lan.host(name));
    let pipes = hosts.each_ref().map(|host| {
        host.sh("mkfifo orders; ln -s till/skep $SKEP_DATA_DIR").ok();
        File::options().read(true).write(true).open(host.path().join("orders")).unwrap()
    });
    let clerks = Clerks { pipes, orders: AtomicU64::new(0) };
    let arguments = format!("<orders $(uname -n) till secret {receiver}");
    let mut tills = Boxes::start_with(hosts, program, arguments);
    let drop_uplink = format!(
        "nft add table uplink; nft 'add chain uplink input {{ type filter hook input priority 0; }}'
         nft add rule uplink input ip saddr {} tcp dport 7000 drop",
        tills.hosts[0].address
    );
    lan.outside.sh(&drop_uplink).ok();
    tills.hosts[0].until("skep raft transfer a");

    let faults = std::thread::scope(|scope| {
        let (_running, ended) = channel::<()>();
        let clerks = &clerks;
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(200)) == Err(RecvTimeoutError::Timeout) {
                clerks.order_at_each_till(1);
            }
        });
        tills.hosts[0].until("grep 'cannot deliver' box.log");
        tills.hosts[0].until_eq(false, || ledger(&lan).is_empty());
        disturb(&lan, &mut tills, duration)
    });
    await_all(&lan, &tills);
    let repeats = lan.outside.log("receiver");

    lan.outside.sh("nft delete table uplink").ok();
    let slowest_exit = upgrade(&lan, &tills, &clerks);
    let orders = await_all(&lan, &tills);
    assert_eq!(lan.outside.log("receiver"), repeats, "the upgrade has repeated an order");
    let repeats = repeats.lines().filter(|line| line.starts_with("repeat")).count();
    println!("{faults} faults, {orders} orders, {repeats} repeats, the slowest exit took {slowest_exit:?}");
    Some(slowest_exit)
}

/// Cuts the power of all tills and boots one alone. Then come a partition, a kill and a power cut of the leader, and random ones
/// until `duration` is over. Returns the number of faults.
fn disturb(lan: &Lan, tills: &mut Boxes, duration: Duration) -> u64 {
    let began = Instant::now();
    for host in &mut tills.hosts {
        lan.reboot(host);
    }
    tills.run(1);
    await_orders(&tills.hosts[1], 10);
    tills.run(0);
    tills.run(2);
    let mut faults = 1;
    while faults < 4 || began.elapsed() < duration {
        tills.await_voters();
        let random = OsEntropy.next_u64();
        let leader = if faults < 4 || random & 1 == 0 { tills.leader() } else { None };
        let index = leader.unwrap_or((random >> 16) as usize % 3);
        let fault = if faults < 4 { faults } else { 1 + (random >> 8) % 3 };
        // Some faults end before the others have elected a leader.
        let length = Duration::from_millis(if faults < 4 { 4000 } else { (random >> 24) % 8000 });
        tills.disturb(lan, fault, index, || std::thread::sleep(length));
        await_orders(&tills.hosts[index], 25);
        faults += 1;
    }
    faults
}

/// Restarts each till by SIGTERM while orders are being delivered, the leader first. Returns the slowest exit.
fn upgrade(lan: &Lan, tills: &Boxes, clerks: &Clerks) -> Duration {
    let mut slowest_exit = Duration::ZERO;
    let mut waiting = vec![0, 1, 2];
    while !waiting.is_empty() {
        clerks.order_at_each_till(100);
        await_deliveries(lan, 10);
        let leader = tills.leader();
        let index = waiting.remove(waiting.iter().position(|index| Some(*index) == leader).unwrap_or(0));
        let began = Instant::now();
        tills.hosts[index].kill("box", "TERM");
        slowest_exit = slowest_exit.max(began.elapsed());
        tills.run(index);
        tills.await_voters();
    }
    slowest_exit
}

/// The orders that a till has acknowledged, as the ledger has them.
fn accepted(host: &Host) -> Vec<String> {
    let log = host.log("box");
    let lines = log.split_inclusive('\n').filter_map(|line| line.split_once("accepted ")?.1.strip_suffix('\n'));
    lines.map(str::to_owned).collect()
}

fn ledger(lan: &Lan) -> Vec<String> {
    std::fs::read_to_string(lan.outside.path().join("ledger")).unwrap().lines().map(str::to_owned).collect()
}

fn await_orders(host: &Host, count: usize) {
    let wanted = accepted(host).len() + count;
    host.until_eq(true, || accepted(host).len() >= wanted);
}

fn await_deliveries(lan: &Lan, count: usize) {
    let wanted = ledger(lan).len() + count;
    lan.outside.until_eq(true, || ledger(lan).len() >= wanted);
}

/// Waits until the ledger has every acknowledged order, and no order is on its way. Returns the number of orders.
fn await_all(lan: &Lan, tills: &Boxes) -> usize {
    let count_missing = || {
        let delivered: BTreeSet<String> = ledger(lan).into_iter().collect();
        tills.hosts.iter().flat_map(accepted).filter(|order| !delivered.contains(order)).count()
    };
    lan.outside.until_eq(0, count_missing);
    for host in &tills.hosts {
        host.until("[ -z \"$(ls till/spool)\" ]; skep map ls orders >left; ! grep order/ left");
    }
    lan.outside.until_eq(0, count_missing);
    let ledger = ledger(lan);
    let orders: BTreeSet<&str> = ledger.iter().map(|line| line.split_once(' ').unwrap().1).collect();
    assert_eq!(orders.len(), ledger.len(), "the ledger has an order twice");
    ledger.len()
}
