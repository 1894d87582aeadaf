//! A JSON document that is made on demand and shared by all browsers.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;

use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Document {
    pub status: u16,
    pub body: Bytes,
}

pub(super) struct Cache {
    make: Mutex<Box<dyn FnMut() -> Document + Send>>,
    /// With the time at which it expires.
    latest: Mutex<Option<(Instant, Document)>>,
    /// How long a document is kept, given how long it took to make.
    lifetime: fn(Duration) -> Duration,
}

impl Cache {
    pub fn new(lifetime: fn(Duration) -> Duration, make: impl FnMut() -> Document + Send + 'static) -> Self {
        Self { make: Mutex::new(Box::new(make)), latest: Mutex::default(), lifetime }
    }

    /// While one caller makes a new document, the others get the one before, or wait if there is none.
    pub fn get(&self) -> Document {
        let mut make = match (self.make.try_lock(), self.latest()) {
            (Ok(make), _) => make,
            (Err(_), Some((_, document))) => return document,
            (Err(_), None) => lock(&self.make),
        };
        let began = monotonic();
        if let Some((_, document)) = self.latest().filter(|(expires, _)| began < *expires) {
            return document;
        }
        let document = make();
        let now = monotonic();
        *lock(&self.latest) = Some((now + (self.lifetime)(now.since(began)), document.clone()));
        document
    }

    fn latest(&self) -> Option<(Instant, Document)> {
        lock(&self.latest).clone()
    }
}
