//! Watches which of the devices that services ask for this node has. A helper of the shim looks, because the daemon's own
//! `/dev` may be private.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::reach;
use crate::executor::access::Helpers;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;

/// Dropping it ends its thread.
#[derive(Debug, Default)]
pub struct Devices {
    wanted: BTreeSet<String>,
    /// Whether each is there, once that is known.
    found: Arc<Mutex<BTreeMap<String, bool>>>,
}

impl Devices {
    pub fn watch(&mut self, wanted: BTreeSet<String>, helpers: Option<Helpers>) {
        if wanted == self.wanted {
            return;
        }
        let known = self.found().into_iter().filter(|(path, _)| wanted.contains(path)).collect();
        *self = Self { wanted: wanted.clone(), found: Arc::new(Mutex::new(known)) };
        let Some(helpers) = helpers else { return };
        if wanted.is_empty() {
            return;
        }
        let found = Arc::downgrade(&self.found);
        let look = move || {
            while let Some(found) = found.upgrade() {
                // While the shim is away, the last answer stays.
                if let Ok(answer) = reach::devices(&helpers, wanted.clone()) {
                    *lock(&found) = answer;
                }
                drop(found);
                std::thread::sleep(INTERVAL);
            }
        };
        thread::spawn("devices", look).map_or_else(|error| warn!("cannot look for devices: {error}"), drop);
    }

    pub fn found(&self) -> BTreeMap<String, bool> {
        lock(&self.found).clone()
    }
}

const INTERVAL: Duration = Duration::from_secs(3);
