//! A client that adds numbered notes to a site all the while, and remembers which were acknowledged.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use super::site::PATIENCE;
use crate::frame::Https;

/// It writes through every entry node, repeats no request, and ends when it is dropped.
pub struct Writer {
    /// Below it the site answers `add?number=N`, `list` and `version`.
    url: &'static str,
    clients: [Https; 3],
    tally: Arc<Mutex<Tally>>,
}

impl Writer {
    /// Returns once some notes are written. The site must answer from the first request on.
    #[track_caller]
    pub fn start(mut clients: [Https; 3], url: &'static str) -> Self {
        let tally = Arc::default();
        for (index, client) in clients.iter_mut().enumerate() {
            client.timeout = TIMEOUT;
            let client = client.clone();
            let tally = Arc::downgrade(&tally);
            std::thread::spawn(move || write_notes(&client, url, index, &tally));
        }
        let writer = Self { url, clients, tally };
        writer.check_no_failure("the first requests");
        writer
    }

    /// Checks that every entry node answers with this version at once.
    #[track_caller]
    pub fn check_version(&self, version: &str) {
        for client in &self.clients {
            assert_eq!(client.post(&format!("{}/version", self.url)).unwrap(), version);
        }
    }

    /// Checks the data, and that no request has failed since the last check.
    #[track_caller]
    pub fn check_no_failure(&self, step: &str) {
        let failures = self.check_data(step);
        assert!(failures.is_empty(), "requests failed during {step}: {failures:#?}");
    }

    /// Waits until the site takes notes steadily, and checks that it has all that it has acknowledged. Returns the failures since
    /// the last check.
    #[track_caller]
    pub fn check_data(&self, step: &str) -> Vec<String> {
        let began = Instant::now();
        self.tally.lock().unwrap().answers_in_a_row = [0; 3];
        while self.tally.lock().unwrap().answers_in_a_row.iter().any(|answers| *answers < STEADY) {
            let last = self.tally.lock().unwrap().failures.last().cloned();
            assert!(began.elapsed() < PATIENCE, "{} does not work after {step}: {last:?}", self.url);
            std::thread::sleep(PAUSE);
        }
        let acknowledged = self.tally.lock().unwrap().acknowledged.clone();
        let listed = self.clients[0].post(&format!("{}/list", self.url)).unwrap();
        let present = listed.split_whitespace().map(|number| number.parse().unwrap()).collect();
        let lost: Vec<_> = acknowledged.difference(&present).collect();
        assert!(lost.is_empty(), "these notes are lost after {step}: {lost:?}");

        let failures = std::mem::take(&mut self.tally.lock().unwrap().failures);
        println!(
            "{:.0?} after {step}: {} notes, {} failed requests",
            began.elapsed(),
            acknowledged.len(),
            failures.len()
        );
        failures
    }
}

#[derive(Default)]
struct Tally {
    acknowledged: BTreeSet<usize>,
    /// Each entry node has its own count.
    answers_in_a_row: [usize; 3],
    failures: Vec<String>,
}

fn write_notes(client: &Https, url: &str, index: usize, tally: &Weak<Mutex<Tally>>) {
    for number in (index + 1..).step_by(3) {
        let began = Instant::now();
        let answer = client.post(&format!("{url}/add?number={number}"));
        let Some(tally) = tally.upgrade() else { return };
        let mut tally = tally.lock().unwrap();
        if answer.as_ref().is_ok_and(|body| *body == number.to_string()) {
            tally.acknowledged.insert(number);
            tally.answers_in_a_row[index] += 1;
        } else {
            tally.answers_in_a_row[index] = 0;
            tally.failures.push(format!("note {number} at h{} after {:.1?}: {answer:?}", index + 1, began.elapsed()));
        }
        drop(tally);
        std::thread::sleep(PAUSE);
    }
}

const PAUSE: Duration = Duration::from_millis(500);
const STEADY: usize = 5;
/// An entry node holds a request for up to 30 s.
const TIMEOUT: Duration = Duration::from_secs(45);
