//! One of the three nodes of `scripts/bench/maps`: a program that embeds skep, and calls a map from many threads.
//!
//! `map-bench DIR PROFILE LISTEN FOUNDER...` answers each line of its standard input with one line:
//!
//! | Command | Answer |
//! |---|---|
//! | `led` | When `lead` has returned, in milliseconds since 1970, or 0 if this node does not lead |
//! | `put CALLERS TOTAL KEYS`, `get CALLERS TOTAL KEYS` | Calls a second, and the median and the 99th percentile in microseconds |
//! | `count` | The number of keys |
//!
//! `scripts/bench/hiqlite.rs` answers the same commands.
#![allow(clippy::unwrap_used, missing_docs)]

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use skep_embed::Node;
use skep_embed::types::object::Profile;

const VALUE: [u8; 256] = [b'v'; 256];
const SECRET: &str = "5f0c1e7a9b3d48c6a2e4f6081b3d5f79";
const TIMEOUT: Duration = Duration::from_secs(60);

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, profile, listen, founders @ ..] = &arguments[..] else {
        panic!("usage: map-bench DIR PROFILE LISTEN FOUNDER...");
    };
    let profile = match profile.as_str() {
        "lan" => Profile::Lan,
        "wan" => Profile::Wan,
        "sdcard" => Profile::Sdcard,
        other => panic!("there is no profile {other}"),
    };
    let node = Node::builder(dir).profile(profile).listen(listen).founders(founders, SECRET).start().unwrap();
    let node = Arc::new(node);
    node.wait_until_ready(TIMEOUT).unwrap();
    let led_ms = note_leads(node.clone());
    let map = node.map("bench").with_timeout(TIMEOUT);

    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["led"] => println!("{}", led_ms.load(Relaxed)),
            ["count"] => println!("{}", map.list("").unwrap().len()),
            ["put", ref load @ ..] => measure(load, |key| assert!(map.put(key, VALUE).unwrap() > 0)),
            ["get", ref load @ ..] => measure(load, |key| assert_eq!(map.get(key).unwrap().unwrap().value, VALUE)),
            _ => panic!("unknown command: {line}"),
        }
    }
    node.stop(Duration::from_secs(5));
}

/// Returns the time at which this node's present lead has begun, which a thread keeps up to date.
fn note_leads(node: Arc<Node>) -> Arc<AtomicU64> {
    let led_ms = Arc::new(AtomicU64::new(0));
    let noted = led_ms.clone();
    thread::spawn(move || {
        while let Some(lead) = node.lead() {
            noted.store(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64, Relaxed);
            while lead.sleep(TIMEOUT) {}
            noted.store(0, Relaxed);
        }
    });
    led_ms
}

/// Makes the calls of a load, each caller on a thread of its own, and prints the rate and the latencies.
fn measure(load: &[&str], call: impl Fn(&str) + Sync) {
    let numbers: Vec<u64> = load.iter().map(|word| word.parse().unwrap()).collect();
    let [callers, total, keys] = numbers[..] else { panic!("a load is CALLERS TOTAL KEYS") };
    let next_call = AtomicU64::new(0);
    let start = Barrier::new(callers as usize + 1);
    let run_caller = || {
        let mut latencies = Vec::new();
        start.wait();
        loop {
            let number = next_call.fetch_add(1, Relaxed);
            if number >= total {
                return latencies;
            }
            let began = Instant::now();
            call(&format!("key-{}", number % keys));
            latencies.push(began.elapsed().as_micros());
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..callers).map(|_| scope.spawn(run_caller)).collect();
        let began = Instant::now();
        start.wait();
        let mut latencies: Vec<u128> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
        let rate = total as f64 / began.elapsed().as_secs_f64();
        latencies.sort_unstable();
        println!("{rate:.0} {} {}", latencies[latencies.len() / 2], latencies[latencies.len() * 99 / 100]);
    });
}
