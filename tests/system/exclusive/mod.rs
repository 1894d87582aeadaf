//! Tasks with `skep.exclusive`, judged by the lines that they write. `socket` has those with `skep.maps`.

mod guide;
mod socket;

use std::fs;
use std::time::{Duration, Instant};

use crate::frame::{Host, IMAGE, Lan, binary, quote};

const FLAGS: &str = "--containers builtin";
/// Longer than a permit lasts.
const PERMIT_PASSED: Duration = Duration::from_secs(13);

/// Three managers.
struct Boxes {
    hosts: [Host; 3],
    lan: Lan,
}

impl Boxes {
    fn start() -> Option<Self> {
        let lan = Lan::start_with(&["python3", "setsid"])?;
        let hosts = ["b1", "b2", "b3"].map(|name| lan.host(name));
        hosts[0].start_node(FLAGS);
        for host in &hosts[1..] {
            host.join(&hosts[0], "manager", FLAGS);
        }
        let boxes = Self { hosts, lan };
        boxes.until_whole();
        Some(boxes)
    }

    fn until_whole(&self) {
        for host in &self.hosts {
            host.until_says("status --timeout 2s", "(3 reachable)");
        }
    }

    fn lead_at(&self, index: usize) {
        self.hosts[index].until(&format!("skep raft transfer b{}", index + 1));
    }

    /// Creates the service `writer`. Its lines come from a child in a session of its own, which ignores SIGTERM.
    fn create_writer(&self, image: &str, flags: &str) {
        let dir = self.lan.outside.path().display();
        let (mount, lines) = match image {
            "host" => (String::new(), format!("{dir}/lines")),
            _ => (
                format!("--mount type=bind,src={dir},dst=/out --label skep.volumes.disposable=/out"),
                "/out/lines".into(),
            ),
        };
        let script = format!(
            "trap '' TERM HUP; setsid sh -c 'while :; do echo $SKEP_FENCE $NODE >>{lines}; sleep 0.05; done' & wait"
        );
        let common = "-d --name writer --user 0 --label skep.exclusive=10s --restart-condition none";
        let node = "--env 'NODE={{.Node.Hostname}}'";
        self.hosts[0]
            .skep(&format!("service create {common} {node} {mount} {flags} {image} sh -c {}", quote(&script)))
            .ok();
        self.until_runs(1);
    }

    fn lines(&self) -> String {
        fs::read_to_string(self.lan.outside.path().join("lines")).unwrap_or_default()
    }

    /// Returns the fence and the node of each unbroken run of lines. The fences rise unless two tasks have overlapped.
    fn runs(&self) -> Vec<(u64, String)> {
        let lines = self.lines();
        let whole = lines.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.split_once(' '));
        let mut runs: Vec<(u64, String)> = whole.map(|(fence, node)| (fence.parse().unwrap(), node.into())).collect();
        runs.dedup();
        assert!(runs.is_sorted_by(|first, second| first.0 < second.0), "two tasks have overlapped: {runs:?}");
        runs
    }

    /// Waits until this many tasks have written, and the last one still does.
    #[track_caller]
    fn until_runs(&self, count: usize) {
        self.lan.outside.until_eq(count, || self.runs().len());
        let length = self.lines().len();
        self.lan.outside.until_eq(true, || self.lines().len() > length + 100);
        assert_eq!(self.runs().len(), count);
    }

    /// Returns the index of the box that writes.
    fn actor(&self) -> usize {
        self.runs().last().unwrap().1[1..].parse::<usize>().unwrap() - 1
    }

    /// Harms the box that writes, and waits for a successor. `fault` gets the box, and a function that waits.
    #[track_caller]
    fn lose_actor(&self, name: &str, fault: impl FnOnce(&Host, &dyn Fn())) {
        let count = self.runs().len() + 1;
        let host = &self.hosts[self.actor()];
        let began = Instant::now();
        fault(host, &|| {
            self.until_runs(count);
            println!("{name}: a successor after {:.1?}", began.elapsed());
        });
        self.until_whole();
        self.until_runs(count);
    }

    fn cut_actor_off(&self) {
        self.lose_actor("cut off", |host, until_successor| {
            self.lan.set_link(host, "down");
            until_successor();
            self.lan.set_link(host, "up");
        });
    }
}

fn signal_shim(host: &Host, signal: &str) {
    host.sh(&format!("kill -s {signal} $(cat data/shim/lock)")).ok();
}

#[test]
fn a_box_that_is_cut_off_kills_its_task_before_the_successor_starts() {
    let Some(boxes) = Boxes::start() else { return };
    let helpers = "cat /proc/[0-9]*/task/*/comm 2>/dev/null | grep -cx 'permits\\|maps\\|task-guard' || true";
    boxes.hosts[0].skep("service create -q --name plain --mode global --stop-signal KILL host sleep 1000").ok();
    assert_eq!(boxes.hosts.each_ref().map(|host| host.sh(helpers).ok()), ["0"; 3]);

    boxes.create_writer("host", "--stop-grace-period 1s");
    assert_eq!(boxes.hosts[boxes.actor()].sh(helpers).ok(), "2");
    boxes.cut_actor_off();
    boxes.hosts[0].until_says("service ps --no-trunc writer", "permit");
    boxes.hosts[0].skep("service rm writer").ok();
    for host in &boxes.hosts {
        host.until_eq("0", || host.sh(helpers).ok());
    }
}

#[test]
#[ignore = "slow"]
fn no_fault_lets_two_processes_overlap() {
    check_faults("host");
}

#[test]
#[ignore = "slow"]
fn no_fault_lets_two_containers_overlap() {
    check_faults(IMAGE);
}

fn check_faults(image: &str) {
    let Some(mut boxes) = Boxes::start() else { return };
    boxes.create_writer(image, "--stop-grace-period 60s");
    boxes.cut_actor_off();
    boxes.lead_at(boxes.actor());
    boxes.lose_actor("a frozen leader", |host, until_successor| host.freeze("node", until_successor));
    boxes.lose_actor("a frozen daemon and shim", |host, until_successor| {
        signal_shim(host, "STOP");
        host.freeze("node", until_successor);
        signal_shim(host, "CONT");
    });
    boxes.lose_actor("a killed daemon and shim", |host, until_successor| {
        host.kill("node", "KILL");
        signal_shim(host, "KILL");
        until_successor();
        host.start_node(FLAGS);
    });
    boxes.lose_actor("a killed guard", |host, until_successor| {
        host.sh("pkill -KILL -x task-guard").ok();
        until_successor();
    });

    let (lost, count) = (boxes.actor(), boxes.runs().len());
    boxes.lead_at(lost);
    let began = Instant::now();
    boxes.lan.reboot(&mut boxes.hosts[lost]);
    boxes.until_runs(count + 1);
    println!("the leader's power cut: a successor after {:.1?}", began.elapsed());
    boxes.hosts[lost].start_node(FLAGS);
    boxes.until_whole();

    let removed = boxes.actor();
    let other = (removed + 1) % 3;
    boxes.lead_at(other);
    boxes.lan.set_link(&boxes.hosts[removed], "down");
    boxes.hosts[other].skep(&format!("node rm --force b{}", removed + 1)).ok();
    boxes.until_runs(count + 2);
}

#[test]
#[ignore = "slow"]
fn a_task_on_a_worker_is_killed_only_when_the_majority_is_lost() {
    let Some(boxes) = Boxes::start() else { return };
    let worker = boxes.lan.host("w");
    worker.join(&boxes.hosts[0], "worker", FLAGS);
    boxes.create_writer("host", "--stop-grace-period 25s --constraint node.hostname==w");
    let survives = || {
        std::thread::sleep(PERMIT_PASSED);
        boxes.until_runs(1);
    };
    for (index, host) in boxes.hosts.iter().enumerate() {
        boxes.lead_at(index);
        boxes.lan.set_link(host, "down");
        survives();
        boxes.lan.set_link(host, "up");
        boxes.until_whole();
    }
    signal_shim(&worker, "STOP");
    survives();
    signal_shim(&worker, "KILL");
    survives();
    // The new daemon has the shim execute the new binary.
    worker.install(&binary());
    worker.kill("node", "TERM");
    worker.start_node(FLAGS);
    survives();

    let began = Instant::now();
    boxes.hosts[0].skep("service update -d --force writer").ok();
    boxes.until_runs(2);
    assert!(began.elapsed() >= Duration::from_secs(25), "the grace period has lasted {:?}", began.elapsed());

    for host in &boxes.hosts[..2] {
        boxes.lan.set_link(host, "down");
    }
    worker.until_eq("0", || worker.sh("pgrep -cx task-guard || true").ok());
    let lines = boxes.lines();
    std::thread::sleep(PERMIT_PASSED);
    assert!(boxes.lines() == lines, "a task has run without a majority");
    boxes.lan.set_link(&boxes.hosts[0], "up");
    boxes.until_runs(3);
}
