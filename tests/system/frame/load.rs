//! A steady stream of HTTP requests, of which every failure is kept.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::{Network, eventually};

/// One client, with a new connection for each request. It ends when it is dropped.
pub struct Load {
    pub url: String,
    tally: Arc<Mutex<Tally>>,
}

#[derive(Debug)]
pub struct Failure {
    /// When the request was sent.
    pub began: Instant,
    pub error: std::io::Error,
}

impl Load {
    /// Requests `ADDRESS:PORT[/PATH]`. Returns once the answers come steadily, and forgets the failures until then.
    #[track_caller]
    pub fn start(from: Network, url: &str) -> Self {
        Self::with_timeout(from, url, Duration::from_secs(10))
    }

    #[track_caller]
    pub fn with_timeout(from: Network, url: &str, timeout: Duration) -> Self {
        let load = Self { url: url.to_owned(), tally: Arc::default() };
        let (url, tally) = (url.to_owned(), Arc::downgrade(&load.tally));
        std::thread::spawn(move || {
            loop {
                let (began, answer) = (Instant::now(), from.get(&url, timeout));
                let Some(tally) = tally.upgrade() else { return };
                tally.lock().unwrap().add(answer.err().map(|error| Failure { began, error }));
                std::thread::sleep(PAUSE);
            }
        });
        load.failures();
        load
    }

    /// Waits for a further run of answers, and takes the failures since the last call.
    #[track_caller]
    pub fn failures(&self) -> Vec<Failure> {
        self.tally.lock().unwrap().answers_in_a_row = 0;
        eventually(&format!("{} answers {STEADY} times in a row", self.url), || {
            let mut tally = self.tally.lock().unwrap();
            (tally.answers_in_a_row >= STEADY).then(|| std::mem::take(&mut tally.failures))
        })
    }

    /// No request has failed since the last call, and answers still come.
    #[track_caller]
    pub fn check(&self, during: &str) {
        let failures = self.failures();
        assert!(failures.is_empty(), "requests to {} failed during {during}: {failures:?}", self.url);
    }
}

#[derive(Default)]
struct Tally {
    answers_in_a_row: usize,
    failures: Vec<Failure>,
}

impl Tally {
    fn add(&mut self, failure: Option<Failure>) {
        self.answers_in_a_row = if failure.is_some() { 0 } else { self.answers_in_a_row + 1 };
        self.failures.extend(failure);
    }
}

const PAUSE: Duration = Duration::from_millis(20);
/// Enough requests to reach every task of a service several times.
const STEADY: usize = 20;
