//! Saves the swarm's list of nodes, and has the host's firewall follow it.
//!
//! A helper of the shim changes the firewall, because the daemon has no capabilities. The helper does nothing unless
//! `skep install` was allowed to manage that firewall. The thread `admission` exists only while a change is under way.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::reach;
use crate::executor::NodeInfo;
use crate::executor::access::Helpers;
use crate::network::node_list::SavedList;
use crate::shim::layout::Layout;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::types::NodeId;
use skep_base::types::workload::node_list::NodeList;

/// Dropping it ends its thread.
pub struct Admission {
    own: NodeId,
    layout: Layout,
    /// The hosts for which the thread was last started. `None` before the first list.
    hosts: Option<BTreeSet<String>>,
    work: Arc<Mutex<Work>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Idle,
    Running,
    /// The list has changed again since the helper began.
    Outdated,
}

impl Admission {
    pub fn new(node: &NodeInfo) -> Self {
        Self { own: node.id, layout: Layout::of(&node.data_dir), hosts: None, work: Arc::new(Mutex::new(Work::Idle)) }
    }

    /// Takes the JSON of an `Assignment::NodeList`.
    pub fn follow(&mut self, json: &str, helpers: Option<Helpers>) {
        let files = self.layout.network();
        let Ok(Some(list)) = serde_json::from_slice::<Option<NodeList>>(json.as_bytes()) else {
            // The swarm has outgrown its list, and the firewall stays as it is. There may be no file.
            let _ = fs::remove_file(files.node_list());
            return;
        };
        let hosts = list.other_hosts(self.own);
        let saved = SavedList { own: self.own, list };
        if let Err(error) = self.layout.create().and_then(|()| saved.save(&files)) {
            warn!("cannot write {}, which the firewall follows: {error}", files.node_list().display());
            return;
        }
        if self.hosts.as_ref() != Some(&hosts)
            && let Some(helpers) = helpers
        {
            self.hosts = Some(hosts);
            self.start(helpers);
        }
    }

    fn start(&mut self, helpers: Helpers) {
        let before = std::mem::replace(&mut *lock(&self.work), Work::Outdated);
        if before != Work::Idle {
            return;
        }
        let work = Arc::downgrade(&self.work);
        if let Err(error) = thread::spawn("admission", move || admit(&work, &helpers)) {
            warn!("cannot admit the swarm's nodes in the firewall: {error}");
            *lock(&self.work) = Work::Idle;
            self.hosts = None;
        }
    }
}

/// Runs the helper until it has succeeded with the latest list.
fn admit(work: &Weak<Mutex<Work>>, helpers: &Helpers) {
    let mut pause = FIRST_PAUSE;
    loop {
        let Some(state) = work.upgrade() else { return };
        *lock(&state) = Work::Running;
        match reach::admit_nodes(helpers) {
            Ok(changes) => {
                for change in changes {
                    info!("{change}");
                }
                let mut state = lock(&state);
                if *state == Work::Running {
                    *state = Work::Idle;
                    return;
                }
            }
            Err(why) => {
                // The first attempt may meet a shim that is being upgraded.
                if pause > FIRST_PAUSE {
                    warn!("cannot admit the swarm's nodes in the firewall: {why}");
                }
                drop(state);
                std::thread::sleep(pause);
                pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(pause);
            }
        }
    }
}

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
