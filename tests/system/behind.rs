//! A manager that hears its leader and cannot keep up says so, and so does the swarm. A slow link is no such case.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::frame::{Host, Lan, Receiver};
use crate::needs;
use crate::private_thread::{self, Loopback};
use skep::{Event, Node};

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow: fills a card, and waits until its box is behind"]
fn a_box_with_a_full_card_is_cut_off_until_the_card_has_room() {
    if !needs::condition(rustix::process::geteuid().is_root(), "root") {
        return;
    }
    let _loopback = Loopback::acquire();
    private_thread::use_empty_disk();
    if !needs::condition(private_thread::temp_dir() != std::env::temp_dir(), "a mount namespace") {
        return;
    }
    let dir = private_thread::temp_dir();
    let card = dir.join("2");
    fs::create_dir(&card).unwrap();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=150m", "card"]).arg(&card).status();
    assert!(mounted.unwrap().success());
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    let nodes = [0, 1, 2].map(|index| {
        let builder = Node::builder(dir.join(format!("{index}/skep"))).name(format!("box-{index}"));
        builder.listen(&addresses[index]).founders(&addresses, "q3JxT0mYb7Zk1VwLp9RfAg7w").start().unwrap()
    });
    for node in &nodes {
        node.wait_until_ready(PATIENCE).unwrap();
    }
    let settings = nodes[0].map("settings").with_timeout(PATIENCE);
    let on_card = nodes[2].map("settings");
    settings.put("heating", "on").unwrap();
    on_card.get("heating").unwrap();
    let (sender, events) = mpsc::channel();
    let mut watch = on_card.watch().unwrap();
    std::thread::spawn(move || watch.try_for_each(|event| sender.send(event).map_err(drop)));
    let next = || events.recv_timeout(PATIENCE).unwrap();
    assert!(matches!(next(), Event::All(_)));

    // The box goes on until the part of its log that was set aside is used up.
    let mut filler = File::create(card.join("filler")).unwrap();
    for _ in 0..300 {
        io::copy(&mut io::repeat(1), &mut filler).unwrap_err();
        nodes[0].map("readings").with_timeout(PATIENCE).put("last", vec![1; 250_000]).unwrap();
    }
    settings.put("heating", "off").unwrap();
    assert_eq!(next(), Event::CutOff);
    let error = on_card.clone().with_timeout(Duration::from_secs(1)).get("heating").unwrap_err();
    assert_eq!(error.to_string(), "the request timed out: manager box-2 is behind, because its disk is full");

    filler.set_len(0).unwrap();
    // A box that had no room for a snapshot waits two minutes before it fetches another.
    let deadline = Instant::now() + 4 * PATIENCE;
    while !matches!(
        events.recv_timeout(deadline - Instant::now()).unwrap(),
        Event::All(all) if all["heating"].value == b"off"
    ) {}
    assert_eq!(on_card.get("heating").unwrap().unwrap().value, b"off");
}

#[test]
#[ignore = "slow: waits until a manager is behind"]
fn a_manager_whose_disk_hangs_is_reported_everywhere_until_it_has_caught_up() {
    let Some(lan) = Lan::start_with(&["mkfs.ext4", "fsfreeze"]) else { return };
    let Some(receiver) = Receiver::start(&lan) else { return };
    let hosts = hosts(&lan);
    let [m1, m2, m3] = &hosts;
    m3.sh("truncate -s 2G card; mkfs.ext4 -qF card; mkdir -p data; mount -o loop card data; rmdir data/lost+found; chmod 700 data")
        .ok();
    form(&hosts);
    m1.skep(&format!("alert add hook {}; skep alert update --after 1s", Receiver::url("hook"))).ok();
    m3.spawn("watch", "skep map watch settings");
    m3.until("grep listed watch.log");

    let frozen = Frozen::new(m3);
    m1.skep("map put settings heating off").ok();
    m3.until("grep cut-off watch.log");
    m3.until_says("status", "manager m3 is behind, because its disk does not finish a write");
    m3.skep("map get settings heating --timeout 1s").refused_with_hint(4, &["its disk does not finish a write"]);
    m3.sh("{ skep status --json || true; } | grep '\"state\": *\"behind\"'").ok();
    for host in &hosts {
        for command in ["status", "members"] {
            host.until_says(command, "3 voters, tolerates 0 more (3 reachable, 1 behind)");
        }
    }
    let alerts = |text: &str| receiver.bodies("hook").iter().filter(|body| body.contains(text)).count();
    m1.until_eq(1, || alerts("manager m3 is behind, because its disk or its link has stalled"));

    // A new leader neither ends the alert nor repeats it.
    m1.skep("raft transfer m2").ok();
    let until = Instant::now() + Duration::from_secs(12);
    while Instant::now() < until {
        assert_eq!(status(m2)["tolerates_now"], 0);
    }
    assert_eq!((alerts("m3 is behind"), alerts("no longer behind")), (1, 0));

    drop(frozen);
    m3.until("grep 'set heating off' watch.log; grep connected watch.log");
    for host in &hosts {
        host.until_says("status", "3 voters, tolerates 1 (3 reachable)");
    }
    m1.until_eq(1, || alerts("node m3 is no longer behind"));
}

#[test]
#[ignore = "slow: a megabyte takes a minute"]
fn a_snapshot_arrives_once_and_without_an_alarm_at_160_kbit_per_second() {
    const SNAPSHOT_BYTES: u64 = 1_200_000;
    let Some(lan) = Lan::start_with(&["tc"]) else { return };
    let hosts = hosts(&lan);
    let [m1, _, m3] = &hosts;
    form(&hosts);
    m1.skep("cluster update --snapshot-bytes 64KiB --keep-bytes 64KiB").ok();
    m3.kill("node", "TERM");
    m1.sh("for key in $(seq 12); do head -c 100000 /dev/urandom | skep map put data $key -; done; skep raft snapshot")
        .ok();
    let term = status(m1)["term"].clone();
    lan.outside.sh("tc qdisc add dev m3-eth0 root tbf rate 160kbit burst 4kb latency 2s").ok();
    m3.sh("tc qdisc add dev eth0 root tbf rate 160kbit burst 4kb latency 2s").ok();
    let received = || m3.sh("ip -json -s link show eth0").json()[0]["stats64"]["rx"]["bytes"].as_u64().unwrap();
    let before = received();

    m3.spawn("node", "skep run");
    let deadline = Instant::now() + 3 * PATIENCE;
    while !m3.log("node").contains("fetched a snapshot at log index")
        || m3.skep("map get data 12 --stale").code != Some(0)
    {
        assert!(Instant::now() < deadline, "the snapshot does not arrive: {}", m3.log("node"));
        assert_eq!(status(m1)["behind"], 0);
        assert!(!m3.skep("status").stdout.contains("is behind"));
        std::thread::sleep(Duration::from_millis(500));
    }
    let bytes = received() - before;
    assert!((SNAPSHOT_BYTES..SNAPSHOT_BYTES * 3 / 2).contains(&bytes), "{bytes} bytes");
    assert!(!m3.log("node").contains("resuming the snapshot"), "{}", m3.log("node"));
    m1.skep("map put data after x").ok();
    assert_eq!(m3.skep("map get data after").ok(), "x");
    assert_eq!(status(m1)["term"], term);
}

fn hosts(lan: &Lan) -> [Host; 3] {
    ["m1", "m2", "m3"].map(|name| {
        let mut host = lan.host(name);
        host.patience = PATIENCE;
        host
    })
}

/// The first host leads.
fn form([m1, m2, m3]: &[Host; 3]) {
    m1.start_node("");
    m2.join(m1, "manager", "");
    m3.join(m1, "manager", "");
    m1.until_says("status", "3 voters, tolerates 1");
}

fn status(host: &Host) -> Value {
    host.skep("status --json").json()
}

/// A host's data directory takes no write until this is dropped. A process that waits for it could not even be killed.
struct Frozen<'a>(&'a Host);

impl<'a> Frozen<'a> {
    fn new(host: &'a Host) -> Self {
        host.sh("fsfreeze -f data").ok();
        Self(host)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.0.sh("fsfreeze -u data");
    }
}
