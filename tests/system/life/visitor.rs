//! The client that writes numbered rows all through a life, at each entry node in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use super::model::now_s;
use super::timeline::Request;
use crate::frame::Https;

/// It ends when it is dropped.
#[derive(Default)]
pub struct Visitor {
    seen: Arc<Mutex<Seen>>,
    /// The entry nodes that it asks. Each request holds this lock for reading.
    entries: Arc<RwLock<Vec<Https>>>,
}

/// The numbers of the rows that each place has acknowledged.
pub type Rows = BTreeMap<String, BTreeSet<usize>>;

#[derive(Clone, Debug)]
pub struct FailedRequest {
    pub service: &'static str,
    pub began: Instant,
    pub took: Duration,
    pub error: String,
}

impl Visitor {
    /// Returns a visitor who expects these rows, and writes no more.
    pub fn with_rows(rows: Rows) -> Self {
        Self { seen: Arc::new(Mutex::new(Seen { rows, ..Seen::default() })), entries: Arc::default() }
    }

    pub fn rows(&self) -> Rows {
        self.seen.lock().unwrap().rows.clone()
    }

    /// Gives up the rows of one place that are not in `saved`.
    pub fn keep_only(&self, place: &str, saved: &Rows) {
        self.seen.lock().unwrap().rows.insert(place.to_owned(), saved.get(place).cloned().unwrap_or_default());
    }

    pub fn start(&self, entries: &[Https]) {
        self.use_entries(entries);
        self.visit("web", "write");
        self.visit("api", "version");
    }

    /// Returns once no request to a former entry node is under way.
    pub fn use_entries(&self, entries: &[Https]) {
        *self.entries.write().unwrap() = entries.to_vec();
    }

    /// Returns the rows that `uploads`, `db` or `queue` has acknowledged.
    pub fn acknowledged(&self, place: &str) -> BTreeSet<usize> {
        self.seen.lock().unwrap().rows.get(place).cloned().unwrap_or_default()
    }

    pub fn failures_since(&self, time: Instant) -> Vec<FailedRequest> {
        self.seen.lock().unwrap().failures.iter().filter(|failure| failure.began >= time).cloned().collect()
    }

    /// Returns the requests to each site, with those that still wait for their answer.
    pub fn requests(&self) -> BTreeMap<String, Vec<Request>> {
        self.seen.lock().unwrap().requests.clone()
    }

    fn visit(&self, service: &'static str, program: &'static str) {
        let seen = Arc::downgrade(&self.seen);
        let entries = Arc::clone(&self.entries);
        let site = format!("{service}.internal");
        std::thread::spawn(move || {
            for row in 0.. {
                let entries = entries.read().unwrap();
                let began = Instant::now();
                let request = Request { began_s: now_s(), ended_s: None, has_failed: false };
                if let Some(seen) = seen.upgrade() {
                    seen.lock().unwrap().requests.entry(site.clone()).or_default().push(request.clone());
                }
                let answer = entries[row % entries.len()].post(&format!("{site}/cgi-bin/{program}?{row}"));
                drop(entries);
                let Some(seen) = seen.upgrade() else { return };
                seen.lock().unwrap().requests.get_mut(&site).unwrap()[row] =
                    Request { ended_s: Some(now_s()), has_failed: answer.is_err(), ..request };
                match answer {
                    Ok(places) if program == "write" => {
                        for place in places.split_whitespace() {
                            seen.lock().unwrap().rows.entry(place.to_owned()).or_default().insert(row);
                        }
                    }
                    Ok(_) => {}
                    Err(error) => {
                        let failure = FailedRequest { service, began, took: began.elapsed(), error: error.to_string() };
                        seen.lock().unwrap().failures.push(failure);
                    }
                }
                // Otherwise the two threads would keep each other alive.
                drop(seen);
                std::thread::sleep(PAUSE);
            }
        });
    }
}

#[derive(Default)]
struct Seen {
    rows: Rows,
    requests: BTreeMap<String, Vec<Request>>,
    failures: Vec<FailedRequest>,
}

const PAUSE: Duration = Duration::from_secs(1);
