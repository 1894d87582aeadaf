//! Has the pinned volumes of running tasks looked into, so that a boot cannot empty one unnoticed (`oci::power_cuts`).
//!
//! A short-lived thread asks the shim every 30 seconds, and only while a task has such a volume.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::reach;
use super::volumes::NodeVolumes;
use crate::executor::access::Helpers;
use crate::linux::budget::Pool;
use crate::oci::power_cuts::{Seen, Watched};
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::Instant;
use skep_base::types::Timestamp;

/// The results of the last look, by the name of each volume. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Findings(Arc<Mutex<BTreeMap<String, Seen>>>);

impl Findings {
    /// Returns the volumes that were found empty after a boot, each with the time of that.
    pub fn emptied(&self) -> BTreeMap<String, Timestamp> {
        let seen = lock(&self.0);
        let emptied = seen.iter().filter_map(|(name, seen)| Some((name.clone(), seen.found_empty_at?)));
        emptied.take(MAX_REPORTED).collect()
    }
}

pub struct VolumeWatch {
    data_dir: PathBuf,
    docker_socket: Option<PathBuf>,
    findings: Findings,
    /// The volumes of the last look, each with whether it has a database.
    volumes: BTreeMap<String, bool>,
    /// How many looks there have been at exactly these.
    looks: u32,
    check_at: Instant,
    look_at: Instant,
    threads: Pool,
}

impl VolumeWatch {
    pub fn new(data_dir: &Path, docker_socket: Option<PathBuf>, findings: Findings) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            docker_socket,
            findings,
            volumes: BTreeMap::new(),
            looks: 0,
            check_at: Instant::default(),
            look_at: Instant::default(),
            threads: Pool::new(1),
        }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        now >= self.check_at
    }

    /// Begins a look at these volumes if it is time, and does not block.
    pub fn follow(&mut self, now: Instant, volumes: BTreeMap<String, bool>, helpers: Option<Helpers>) {
        self.check_at = now + CHECK_INTERVAL;
        if volumes != self.volumes {
            lock(&self.findings.0).retain(|name, _| volumes.contains_key(name));
            self.volumes = volumes;
            self.looks = 0;
            self.look_at = now;
        }
        if self.volumes.is_empty() || now < self.look_at {
            return;
        }
        let Some(helpers) = helpers else { return };
        let Some(claim) = self.threads.claim(1) else { return };
        self.looks = self.looks.saturating_add(1);
        self.look_at = now + if self.looks < FIRST_LOOKS { FIRST_INTERVAL } else { INTERVAL };
        let data_dir = self.data_dir.clone();
        let docker_socket = self.docker_socket.clone();
        let volumes = self.volumes.clone();
        let findings = self.findings.clone();
        let spawned = thread::spawn("volumes", move || {
            let node = NodeVolumes { data_dir: &data_dir, docker_socket: docker_socket.as_deref(), helpers: &helpers };
            if let Err(why) = look(&node, volumes, &findings) {
                debug!("cannot look into the volumes: {why}");
            }
            drop(claim);
        });
        if let Err(error) = spawned {
            debug!("cannot look into the volumes: {error}");
        }
    }
}

fn look(node: &NodeVolumes<'_>, volumes: BTreeMap<String, bool>, findings: &Findings) -> io::Result<()> {
    let mut names = Vec::new();
    let mut watched = Vec::new();
    for (name, is_database) in volumes {
        if let Some(contents) = node.contents(&name)? {
            let had_files = lock(&findings.0).get(&name).is_some_and(|seen| seen.has_files);
            watched.push(Watched { contents, is_database, had_files });
            names.push(name);
        }
    }
    let seen = reach::watch_files(node.helpers, watched)?;
    *lock(&findings.0) = names.into_iter().zip(seen).collect();
    Ok(())
}

/// How often the list of volumes is made, at most.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A new task gets so many looks in quick succession, because it is protected only after two have found files.
const FIRST_LOOKS: u32 = 3;
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(30);
/// The names must fit into the node's description.
const MAX_REPORTED: usize = 16;
