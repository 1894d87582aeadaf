//! The visitors, who write numbered rows all through a life. Each entry node has its own for each site.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use super::model::now_s;
use super::project::{PLACES, SITES, STORES};
use super::timeline::{PAUSE_S, Request};
use crate::command::eventually;
use crate::frame::Https;

/// The visitors end when this is dropped.
#[derive(Default)]
pub struct Visitors {
    seen: Arc<Mutex<Seen>>,
    /// The threads of each entry node. A thread ends when its sender is dropped.
    threads: RefCell<BTreeMap<String, Vec<Thread>>>,
}

/// The numbers of the rows that each place must have.
pub type Rows = BTreeMap<&'static str, BTreeSet<usize>>;

#[derive(Clone, Debug)]
pub struct FailedRequest {
    pub request: Request,
    /// The store that the application has named in its answer, or else the site's own service.
    pub service: &'static str,
    pub error: String,
}

impl Visitors {
    /// Returns visitors who expect these rows, and write no more.
    pub fn with_rows(rows: Rows) -> Self {
        Self { seen: Arc::new(Mutex::new(Seen { rows, ..Seen::default() })), threads: RefCell::default() }
    }

    /// Starts the visitors of an entry node, unless it has them.
    pub fn arrive(&self, node: &str, client: &Https) {
        let mut threads = self.threads.borrow_mut();
        if threads.contains_key(node) {
            return;
        }
        // The entry nodes take turns, so that a short gap meets a request.
        let delay = Duration::from_secs(threads.len() as u64);
        for (site, service) in SITES {
            let seen = Arc::clone(&self.seen);
            let visitor = Visitor { site, service, node: node.to_owned(), client: client.clone(), seen };
            threads.entry(node.to_owned()).or_default().push(visitor.spawn(delay));
        }
    }

    /// Ends the visitors of an entry node, and waits for their last answers.
    pub fn leave(&self, node: &str) {
        for Thread { stop, handle } in self.threads.borrow_mut().remove(node).unwrap_or_default() {
            drop(stop);
            handle.join().unwrap();
        }
    }

    /// Returns the rows that were acknowledged before that second.
    pub fn rows_before(&self, time_s: u64) -> Rows {
        let seen = self.seen.lock().unwrap();
        let mut rows = seen.rows.clone();
        for of_place in rows.values_mut() {
            of_place.retain(|row| seen.requests[*row].ended_s.is_some_and(|ended_s| ended_s < time_s));
        }
        rows
    }

    /// Gives up the rows of one place that are not in `saved`.
    pub fn keep_only(&self, place: &'static str, saved: &Rows) {
        self.seen.lock().unwrap().rows.insert(place, saved.get(place).cloned().unwrap_or_default());
    }

    /// Returns the rows that `uploads`, `db` or `queue` must have.
    pub fn acknowledged(&self, place: &str) -> BTreeSet<usize> {
        self.seen.lock().unwrap().rows.get(place).cloned().unwrap_or_default()
    }

    /// Waits for the requests that are under way, and returns the failures since the last call.
    pub fn take_failures(&self) -> Vec<FailedRequest> {
        let begun = self.seen.lock().unwrap().requests.len();
        eventually("each request ends or times out", || {
            let mut seen = self.seen.lock().unwrap();
            let have_ended = seen.requests[..begun].iter().all(|request| request.ended_s.is_some());
            have_ended.then(|| std::mem::take(&mut seen.failures))
        })
    }

    /// Returns all requests, with those that still wait for their answer.
    pub fn requests(&self) -> Vec<Request> {
        self.seen.lock().unwrap().requests.clone()
    }
}

#[derive(Default)]
struct Seen {
    rows: Rows,
    /// The index of a request is the number of its row.
    requests: Vec<Request>,
    failures: Vec<FailedRequest>,
}

struct Thread {
    stop: Sender<()>,
    handle: JoinHandle<()>,
}

struct Visitor {
    site: &'static str,
    service: &'static str,
    node: String,
    client: Https,
    seen: Arc<Mutex<Seen>>,
}

impl Visitor {
    fn spawn(self, delay: Duration) -> Thread {
        let (stop, stopped) = mpsc::channel();
        let work = move || {
            let mut pause = delay;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                self.visit();
                pause = Duration::from_secs(PAUSE_S);
            }
        };
        Thread { stop, handle: std::thread::Builder::new().name("visitor".to_owned()).spawn(work).unwrap() }
    }

    fn visit(&self) {
        let mut request = Request { site: self.site, node: self.node.clone(), began_s: now_s(), ..Request::default() };
        let row = {
            let mut seen = self.seen.lock().unwrap();
            seen.requests.push(request.clone());
            seen.requests.len() - 1
        };
        let writes = self.service == "web";
        let program = if writes { "write" } else { "version" };
        let answer = self.client.post(&format!("{}/cgi-bin/{program}?{row}", self.site));
        request.ended_s = Some(now_s());
        request.has_failed = answer.is_err();

        let mut seen = self.seen.lock().unwrap();
        seen.requests[row] = request.clone();
        if let Err(error) = answer {
            let error = error.to_string();
            let store = STORES.into_iter().find(|store| error.contains(&format!("cannot use {store}")));
            seen.failures.push(FailedRequest { request, service: store.unwrap_or(self.service), error });
        } else if writes {
            for (place, _) in PLACES {
                seen.rows.entry(place).or_default().insert(row);
            }
        }
    }
}
