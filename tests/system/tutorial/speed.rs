//! Runs the tutorial's site with deploys, backups, renewals and requests all the while, and prints what its machines hold over time.
//!
//! Run it with `--nocapture`. `SKEP_SOAK_MINUTES` sets its length. A shorter run fails, because the revisions and the access
//! log are still filling when its last third begins.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::usage::{Usage, late_growth};
use super::{PAGE, PATIENCE, Reader, SITE, start_lan};
use crate::frame::{Https, Receiver, run_alone};
use crate::page::{Step, parse};

#[test]
#[ignore = "a measurement"]
fn memory_descriptors_processes_and_disk_level_off() {
    run_alone();
    let minutes = std::env::var("SKEP_SOAK_MINUTES").map_or(30, |text| text.parse().expect("a number of minutes"));
    let rounds = (Duration::from_secs(60) * minutes).as_secs() / ROUND.as_secs();
    assert!(rounds >= 3, "SKEP_SOAK_MINUTES must be at least 2");
    let Some(lan) = start_lan() else { return };
    let Some(reader) = Reader::prepare(&lan, CERTIFICATE_LIFETIME) else { return };
    let Some(_receiver) = Receiver::start(&lan) else { return };
    // The page's first block under load is the update of the finished site.
    let blocks =
        parse(PAGE).into_iter().filter_map(|step| if let Step::Run(block) = step { Some(block) } else { None });
    for block in blocks.take_while(|block| !block.has_load).filter(|block| !block.is_skipped) {
        block.run(PATIENCE, |script| reader.run(script));
    }
    // The default also keeps a copy of each hour, and so takes months to level off.
    run(&reader, "skep backup enable --keep last=5", 0).unwrap();

    let root = reader.pebble.root_file();
    let clients = reader.machines.each_ref().map(|host| Https::new(&reader.laptop, host.address, &root));
    let (stop, stopped) = mpsc::channel();
    let requests = std::thread::spawn(move || request_until(&stopped, &clients));
    let began = Instant::now();
    let certificates = reader.pebble.certificates();
    let mut deploys = Tally::default();
    let mut backups = Tally::default();
    let mut samples = Vec::new();
    let mut tasks = BTreeSet::new();
    for round in 1..=rounds {
        deploys.add(deploy(&reader, round));
        // restic takes more processor time than all the rest.
        if round % 2 == 1 {
            backups.add(run(&reader, "skep backup now", 0).map(drop));
        }
        // Each sample is from the same part of a round, when the work is over.
        std::thread::sleep((began + ROUND * u32::try_from(round).unwrap()).saturating_duration_since(Instant::now()));
        let mut usage = Usage::of(&reader.machines, &mut tasks);
        usage.add("repository KiB", usize::try_from(reader.bucket.size_bytes() / 1024).unwrap());
        println!("round {round} of {rounds} ends after {} s", began.elapsed().as_secs());
        samples.push((began.elapsed(), usage));
    }
    drop(stop);
    let requests = requests.join().unwrap();
    let renewals = reader.pebble.certificates() - certificates;

    let growing = report(&samples);
    let tallies = [("requests", requests), ("deploys", deploys), ("backups", backups)];
    for (name, Tally { good, failures }) in &tallies {
        println!("{name}: {good} good, {} failed", failures.len());
        for failure in failures.iter().take(10) {
            println!("    {failure}");
        }
    }
    println!("renewals: {renewals} of {} orders", reader.pebble.orders() - certificates);
    assert!(tallies.iter().all(|(_, tally)| tally.good > 0 && tally.failures.is_empty()) && renewals > 0);
    assert!(growing.is_empty(), "these still grow in the last third: {growing:?}");
}

#[derive(Default)]
struct Tally {
    good: usize,
    failures: Vec<String>,
}

impl Tally {
    fn add(&mut self, outcome: Result<(), String>) {
        self.good += usize::from(outcome.is_ok());
        self.failures.extend(outcome.err());
    }
}

/// Of a quantity that does not reach it in half an hour. The numbers are for one machine. `docs/internals/performance.md` explains each.
struct Bound {
    quantity: &'static str,
    per_round: u64,
    most: u64,
    until: &'static str,
}

/// Each image has a new layer that is large enough to be seen on a disk. Every seventh is broken as in the tutorial, and rolled back.
fn deploy(reader: &Reader<'_>, round: u64) -> Result<(), String> {
    let version = round + 1;
    let is_broken = round.is_multiple_of(7);
    let module = if is_broken { "psychopg" } else { "psycopg" };
    let edit = format!(
        "sed -i 's/^VERSION = .*/VERSION = {version}/; s/^import psyc.*/import {module}/; /^#:/d' app.py
         head -c {LAYER_KIB}K /dev/urandom | base64 | sed 's/^/#:/' >>app.py"
    );
    run(reader, &format!("{edit}; skep up"), if is_broken { 7 } else { 0 })?;
    let page = run(reader, &format!("curl -sS -d 'Note {round}' https://$SITE"), 0)?;
    let expected = format!("version {}\n", version - u64::from(is_broken));
    if page.starts_with(&expected) && page.contains(&format!("- Note {round}\n")) { Ok(()) } else { Err(page) }
}

fn run(reader: &Reader<'_>, script: &str, code: i32) -> Result<String, String> {
    let ended = reader.run(script);
    if ended.code == Some(code) { Ok(ended.stdout) } else { Err(format!("{script}: {ended:?}")) }
}

/// Asks the machines in turn, until the sender is dropped. Each request has a new connection, and so checks the certificate.
fn request_until(stopped: &mpsc::Receiver<()>, clients: &[Https]) -> Tally {
    let mut tally = Tally::default();
    let began = Instant::now();
    for client in clients.iter().cycle() {
        let answer = client.post(&format!("{SITE}/health"));
        tally.add(answer.map(drop).map_err(|error| format!("after {} s: {error}", began.elapsed().as_secs())));
        if stopped.recv_timeout(REQUEST_PAUSE) != Err(RecvTimeoutError::Timeout) {
            break;
        }
    }
    tally
}

/// Prints a row for each quantity, and returns those that grow more than they may.
fn report(samples: &[(Duration, Usage)]) -> Vec<&str> {
    let shown: BTreeSet<_> = (1..=COLUMNS).map(|column| (samples.len() * column).div_ceil(COLUMNS) - 1).collect();
    let print = |name: &str, series: &[u64], remark: &str| {
        let cells: Vec<_> = shown.iter().map(|&index| format!("{:7}", series[index])).collect();
        println!("{name:22}{}  {remark}", cells.join(" "));
    };
    print("minute", &samples.iter().map(|(time, _)| time.as_secs() / 60).collect::<Vec<_>>(), "");
    let mut growing = Vec::new();
    for name in samples.iter().flat_map(|(_, usage)| usage.0.keys()).collect::<BTreeSet<_>>() {
        let series: Vec<_> = samples.iter().map(|(_, usage)| usage.0.get(name).copied().unwrap_or(0)).collect();
        let (growth, rounds) = late_growth(&series);
        let last = series[series.len() - 1];
        let noise = match name.as_str() {
            // An allocator and a file system round sizes up.
            size if size.ends_with("KiB") => (last / 50).clamp(16, 512),
            _ => 0,
        };
        let remark = match BOUNDED_LATER.iter().find(|bound| bound.quantity == name) {
            _ if growth <= noise => String::new(),
            Some(bound) if growth <= MACHINES * bound.per_round * rounds && last <= MACHINES * bound.most => {
                format!("+{} a round, until {}", growth / rounds, bound.until)
            }
            _ => {
                growing.push(name.as_str());
                format!("GROWS by {growth} in {rounds} rounds")
            }
        };
        print(name, &series, &remark);
    }
    growing
}

/// One deploy and one sample. Most of it is idle.
const ROUND: Duration = Duration::from_secs(40);
/// A certificate is renewed after two thirds of it.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(120);
const REQUEST_PAUSE: Duration = Duration::from_millis(100);
const LAYER_KIB: u64 = 192;
const MACHINES: u64 = 3;
const COLUMNS: usize = 9;
const BOUNDED_LATER: [Bound; 5] = [
    Bound { quantity: "backup-cache/ KiB", per_round: 32, most: 7 << 10, until: "restic has made its 768 directories" },
    Bound { quantity: "daemon KiB", per_round: 192, most: 48 << 10, until: "the watch ring and each heap have peaked" },
    Bound { quantity: "event-history/ KiB", per_round: 16, most: 17 << 10, until: "its rings are full" },
    Bound { quantity: "images/ KiB", per_round: 2 * LAYER_KIB, most: 10 << 20, until: "an image is unused for 7 days" },
    Bound { quantity: "repository KiB", per_round: 160, most: 32 << 10, until: "the next day's prune" },
];
