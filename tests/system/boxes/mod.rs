//! Three processes of `docs/examples/boxes.rs`, each on a host of its own.

pub mod history;
mod through_map;
mod tie_breaker;
mod tills;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use self::history::{Call, Outcome};
use crate::embedding::example;
use crate::frame::{Host, Lan, quote};
use skep::client::{Client, ClientError};
use skep::types::Revision;
use skep::types::object::Sensitive;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::map::{self, MapWrite};

#[test]
fn a_map_stays_linearizable_through_each_kind_of_fault() {
    endure(Duration::ZERO);
}

#[test]
#[ignore = "slow: ten minutes of faults"]
fn a_map_stays_linearizable_through_ten_minutes_of_faults() {
    endure(Duration::from_secs(600));
}

#[test]
fn a_box_that_boots_alone_drives_its_fan_by_the_last_settings_and_exits_when_it_is_told_to() {
    let Some(lan) = Lan::start() else { return };
    let Some(mut boxes) = Boxes::start(&lan) else { return };
    boot_one_alone(&lan, &mut boxes);
    boxes.hosts[1].kill("box", "TERM");
}

/// Sets the mode `eco`, cuts the power of all boxes, and waits until the second one runs in that mode by itself.
fn boot_one_alone(lan: &Lan, boxes: &mut Boxes) {
    boxes.hosts[0].skep("map put settings mode eco").ok();
    for host in &boxes.hosts {
        host.until("grep 'runs in the mode eco' box.log");
    }
    // A box syncs the last write as committed 2 s after the writes have paused, or with the meter's next one.
    boxes.hosts[1].until("skep map get meter last");
    let meter = || boxes.hosts[1].skep("map get meter last --json").json()["version"].as_u64().unwrap();
    let before = meter();
    boxes.hosts[1].until_eq(true, || meter() > before + 1);

    for host in &mut boxes.hosts {
        lan.reboot(host);
        host.sh("rm box.log").ok();
    }
    boxes.run(1);
    boxes.hosts[1].until("grep 'runs in the mode eco' box.log; grep 'cut off' box.log");
}

#[test]
#[ignore = "slow: a wiped box waits two minutes"]
fn boxes_outlast_a_boot_alone_a_wiped_disk_and_the_loss_of_all_disks() {
    let Some(lan) = Lan::start() else { return };
    let Some(mut boxes) = Boxes::start(&lan) else { return };
    boot_one_alone(&lan, &mut boxes);

    // The first box is the one that could found a second swarm.
    boxes.hosts[0].sh("rm -r $SKEP_DATA_DIR").ok();
    boxes.run(0);
    boxes.run(2);
    boxes.hosts[0].until("skep status | grep 'silent for 2m'");
    boxes.hosts[0]
        .sh_within(Duration::from_secs(300), "until grep 'runs in the mode eco' box.log; do sleep 1; done")
        .ok();
    boxes.await_voters();

    let fence = |host: &Host| host.until("skep map get meter last").parse::<u64>().unwrap();
    let before = fence(&boxes.hosts[0]);
    boxes.hosts[0].skep("backup save --unencrypted saved").ok();
    for host in &mut boxes.hosts {
        lan.reboot(host);
        host.sh("rm -r $SKEP_DATA_DIR").ok();
    }
    boxes.hosts[0].skep(&format!("backup restore saved --yes --advertise {}", boxes.hosts[0].address)).ok();
    for index in 0..3 {
        boxes.run(index);
    }
    boxes.await_voters();
    assert_eq!(boxes.hosts[2].skep("map get settings mode").ok(), "eco");
    boxes.hosts[2].until_eq(true, || fence(&boxes.hosts[2]) > before + (1 << 31));
}

struct Boxes {
    hosts: [Host; 3],
    program: PathBuf,
    /// What the command line has before the addresses.
    arguments: String,
}

impl Boxes {
    fn start(lan: &Lan) -> Option<Self> {
        let program = example("boxes")?;
        Some(Self::start_with(["a", "b", "c"].map(|name| lan.host(name)), program, "$SKEP_DATA_DIR secret".to_owned()))
    }

    fn start_with(hosts: [Host; 3], program: PathBuf, arguments: String) -> Self {
        let boxes = Self { hosts, program, arguments };
        for index in [2, 0, 1] {
            boxes.hosts[index].write("secret", "q3JxT0mYb7Zk1VwLp9RfAg==\n");
            boxes.run(index);
        }
        boxes.await_voters();
        boxes
    }

    fn run(&self, index: usize) {
        let founders = self.hosts.each_ref().map(|host| format!("{}:4242", host.address)).join(" ");
        let program = quote(self.program.to_str().unwrap());
        self.hosts[index].spawn("box", &format!("{program} {} 0.0.0.0:4242 {founders}", self.arguments));
    }

    fn await_voters(&self) {
        for host in &self.hosts {
            host.until("skep status; [ $(skep members --json | grep -c '\"voter\"') = 3 ]");
        }
    }

    fn leader(&self) -> Option<usize> {
        self.hosts.iter().position(|host| host.sh("skep status --timeout 1s | grep '^role *leader'").code == Some(0))
    }

    /// Brings a fault upon one box, calls `meanwhile`, and ends the fault.
    fn disturb(&mut self, lan: &Lan, fault: u64, index: usize, meanwhile: impl FnOnce()) {
        let host = &mut self.hosts[index];
        match fault {
            0 => host.freeze("box", meanwhile),
            1 => {
                lan.set_link(host, "down");
                meanwhile();
                lan.set_link(host, "up");
            }
            _ => {
                if fault == 2 {
                    host.kill("box", "KILL")
                } else {
                    lan.reboot(host)
                }
                meanwhile();
                self.run(index);
            }
        }
    }
}

/// What the clients have seen.
#[derive(Default)]
struct Clients {
    calls: Mutex<Vec<Call>>,
    fences: Mutex<BTreeMap<u64, u64>>,
    values: AtomicU64,
    acknowledged: AtomicU64,
    must_stop: AtomicBool,
}

impl Clients {
    fn work(&self, socket: &Path) {
        while !self.must_stop.load(Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
            let Ok(mut client) = Client::local(socket, CALL_TIMEOUT) else { continue };
            if let Ok(Some(meter)) = client.map_entry("meter", "last", false, CALL_TIMEOUT) {
                self.fences.lock().unwrap().insert(meter.version.0, number(&meter.value));
            }
            let expected = self.read(&mut client, false).filter(|_| OsEntropy.next_u64().is_multiple_of(2));
            self.write(&mut client, expected);
        }
    }

    fn read(&self, client: &mut Client, stale: bool) -> Option<u64> {
        let began = Instant::now();
        let found = client.map_entry("settings", "key", stale, CALL_TIMEOUT).ok()?;
        let (version, value) = found.map_or((0, 0), |entry| (entry.version.0, number(&entry.value)));
        self.record(began, Outcome::Read { version, value });
        Some(version)
    }

    fn write(&self, client: &mut Client, expected: Option<u64>) -> bool {
        let value = self.next_value();
        let condition = expected.map(|version| ("key".to_owned(), (version > 0).then_some(Revision(version))));
        let write = MapWrite {
            map: "settings".to_owned(),
            conditions: condition.into_iter().collect(),
            edits: [("key".to_owned(), Some(Sensitive(value.to_string().into())))].into(),
            ..MapWrite::default()
        };
        let began = Instant::now();
        let outcome = match (client.write_map(write, CALL_TIMEOUT), expected) {
            (Ok(version), _) => Outcome::Written { value, expected, version: version.0 },
            (Err(ClientError::OutcomeUnknown { .. }), _) => Outcome::Unknown { value },
            (Err(error), Some(expected)) if error.status().code == map::CONDITION_FAILED => {
                Outcome::Overtaken { value, expected }
            }
            (Err(_), _) => Outcome::Refused { value },
        };
        self.record_write(began, outcome)
    }

    fn next_value(&self) -> u64 {
        self.values.fetch_add(1, Relaxed) + 1
    }

    /// Returns whether the write was acknowledged.
    fn record_write(&self, began: Instant, outcome: Outcome) -> bool {
        let is_written = matches!(outcome, Outcome::Written { .. });
        self.acknowledged.fetch_add(is_written.into(), Relaxed);
        self.record(began, outcome);
        is_written
    }

    fn record(&self, began: Instant, outcome: Outcome) {
        self.calls.lock().unwrap().push(Call { began, ended: Instant::now(), outcome });
    }

    /// Waits until the swarm has taken further writes.
    fn await_writes(&self, lan: &Lan) {
        let wanted = self.acknowledged.load(Relaxed) + 20;
        lan.outside.until_eq(true, || self.acknowledged.load(Relaxed) >= wanted);
    }

    /// Waits until the present leader has written the meter. It first does so after a second, and faults can follow each other sooner.
    fn await_meter(&self, lan: &Lan) {
        let readings = || self.fences.lock().unwrap().len();
        let before = readings();
        lan.outside.until_eq(true, || readings() > before);
    }
}

/// Stops the clients also if the test fails, because their scope waits for them.
struct StopOnDrop<'a>(&'a Clients);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.must_stop.store(true, Relaxed);
    }
}

/// Brings each kind of fault upon the leader, and then random faults upon random boxes until `duration` is over.
fn endure(duration: Duration) {
    let Some(lan) = Lan::start() else { return };
    let Some(mut boxes) = Boxes::start(&lan) else { return };
    let sockets = boxes.hosts.each_ref().map(|host| PathBuf::from(host.sh("echo $SKEP_DATA_DIR/skep.sock").ok()));
    let clients = Clients::default();
    let began = Instant::now();
    let mut faults = 0;
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&clients);
        for socket in &sockets {
            scope.spawn(|| clients.work(socket));
        }
        clients.await_meter(&lan);
        while faults < 4 || began.elapsed() < duration {
            let random = OsEntropy.next_u64();
            let leader = if faults < 4 || random & 1 == 0 { boxes.leader() } else { None };
            let fault = if faults < 4 { faults } else { (random >> 8) % 4 };
            boxes.disturb(&lan, fault, leader.unwrap_or((random >> 16) as usize % 3), || clients.await_writes(&lan));
            clients.await_writes(&lan);
            faults += 1;
        }
        clients.await_meter(&lan);
    });

    // A write whose outcome was unknown comes before this one, or never.
    boxes.await_voters();
    let connect = |index: usize| Client::local(&sockets[index], Duration::from_secs(30)).unwrap();
    lan.outside.until_eq(true, || clients.write(&mut connect(0), None));
    let calls = clients.calls.lock().unwrap().clone();
    let logs = || boxes.hosts.each_ref().map(|host| host.log("box"));
    let check_watches =
        || logs().iter().try_for_each(|log| history::check_watch(log, &history::versions(&calls, &logs())));
    lan.outside.until_eq(Ok(()), check_watches);
    let versions = history::versions(&calls, &logs());
    history::check_linearizable(&calls, &versions).unwrap();
    let mut fences = clients.fences.lock().unwrap().clone();
    fences.extend(logs().iter().flat_map(|log| history::logged_fences(log)));
    history::check_fences(&fences).unwrap();
    assert!(fences.first_key_value().map(|it| it.1) < fences.last_key_value().map(|it| it.1), "the lead never moved");
    println!("{faults} faults, {} calls, {} versions, {} fenced writes", calls.len(), versions.len(), fences.len());

    // The planted fault: a box that is cut off answers from its own copy.
    lan.set_link(&boxes.hosts[0], "down");
    lan.outside.until_eq(true, || clients.write(&mut connect(1), None));
    clients.read(&mut connect(0), true).unwrap();
    let calls = clients.calls.lock().unwrap();
    let found = history::check_linearizable(&calls, &history::versions(&calls, &logs())).unwrap_err();
    assert!(found.starts_with("Read"), "{found}");
}

fn number(value: &Sensitive) -> u64 {
    str::from_utf8(&value.0).unwrap().parse().unwrap()
}

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
