//! Manages the floating address. keepalived runs on each entry node, and uses VRRP to elect the node that holds it.
//!
//! keepalived runs while the node serves and is not leaving. Stopping it hands the address over at once. The settings
//! are kept in a file, so none of this needs a manager or the daemon.
//!
//! Not here: telling the floating address from the node's own addresses (`skep_transport::links`).
//!
//! Invariants: the address is on a link only while keepalived runs. The hook runs only while the address is on a link.
//! Neither a change of the peers nor a new shim moves the address.
//!
//! | part | charter |
//! |---|---|
//! | `instance` | decides keepalived's configuration, and renders it |
//! | `keepalived` | one run of the program |
//! | `hook` | the operator's program that tells a cloud where the address is |
//! | `names` | looks up the entry nodes that have host names |

mod hook;
mod instance;
mod keepalived;
mod names;

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::hook::Hook;
use self::instance::Instance;
use self::keepalived::Keepalived;
use self::names::Names;
use super::protocol::Plan;
use crate::network::files;
use skep_base::sys::error::{Context as _, describe};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::tree;
use skep_base::types::NodeId;
use skep_base::types::workload::https::FloatingIp;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault, FloatingState};
use skep_transport::links;

/// Runs keepalived and the operator's hook on this node, so that the node can hold the floating address.
pub struct Floating {
    /// The directory for the settings and keepalived's files. It exists only while there are settings or a keepalived.
    dir: PathBuf,
    settings: Option<FloatingSettings>,
    names: Names,
    keepalived: Option<Keepalived>,
    hook: Option<Hook>,
    /// Why the last keepalived has ended or failed to start. It is cleared once the next one has run for a while.
    crash: Option<EntryFault>,
    /// The earliest time at which keepalived may be started again.
    start_at: Instant,
    /// When HAProxy was last seen serving.
    served_at: Instant,
    /// When [`Self::step`] next does its work.
    next_step_at: Instant,
    state: Option<FloatingState>,
}

/// The part of the plan that concerns the floating address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FloatingSettings {
    node: NodeId,
    node_name: String,
    ip: FloatingIp,
    entry_nodes: BTreeMap<NodeId, String>,
    is_leaving: bool,
}

impl FloatingSettings {
    /// Returns `None` if the plan has no floating address.
    fn of(plan: &Plan) -> Option<Self> {
        let config = &plan.config;
        Some(Self {
            node: plan.node,
            node_name: config.node_name.clone(),
            ip: config.floating_ip.clone()?,
            entry_nodes: config.entry_nodes.clone(),
            is_leaving: config.is_leaving,
        })
    }
}

impl Floating {
    /// Takes over from the last shim. Call it before the shim kills the children that it does not know.
    pub fn recover(dir: &Path) -> Self {
        let saved = fs::read(dir.join(SETTINGS_FILE)).ok();
        let settings = saved.and_then(|bytes| serde_json::from_slice::<FloatingSettings>(&bytes).ok());
        let keepalived = Keepalived::adopt(dir);
        let now = monotonic();
        // If keepalived has died while no shim ran, it may have left the address on a link.
        if let Some(settings) = &settings
            && keepalived.is_none()
        {
            keepalived::release(settings.ip.address);
        }
        Self {
            dir: dir.to_owned(),
            settings,
            names: Names::default(),
            keepalived,
            hook: None,
            crash: None,
            start_at: now,
            served_at: now,
            next_step_at: now,
            state: None,
        }
    }

    /// Takes the settings from a plan, and saves them. `plan` is `None` if the node is no longer an entry node, or if
    /// the shim is shutting down.
    pub fn follow(&mut self, plan: Option<&Plan>) {
        let settings = plan.and_then(FloatingSettings::of);
        if settings == self.settings {
            return;
        }

        // Save the settings for the next shim.
        if let Some(settings) = &settings {
            let file = self.dir.join(SETTINGS_FILE);
            let saved = fs::create_dir_all(&self.dir).and_then(|()| files::save(&file, settings));
            if let Err(error) = saved {
                warn!("cannot write {}: {}", file.display(), describe(&error));
            }
        }

        // The running hook and the last crash belong to the old floating address.
        let old_ip = self.settings.as_ref().map(|old| &old.ip);
        let new_ip = settings.as_ref().map(|new| &new.ip);
        if new_ip != old_ip {
            self.hook = None;
            self.crash = None;
        }
        self.settings = settings;
        self.next_step_at = monotonic();
        self.forget_if_unused();
    }

    /// Starts, changes or stops keepalived, and runs the hook. Call it several times a second. `is_serving` says
    /// whether HAProxy can serve requests.
    pub fn step(&mut self, is_serving: bool) {
        let now = monotonic();
        if is_serving {
            self.served_at = now;
        }
        if now < self.next_step_at {
            return;
        }
        self.next_step_at = now + STEP_PAUSE;
        self.reap(now);

        let Some(settings) = self.settings.clone() else {
            if let Some(keepalived) = &mut self.keepalived {
                keepalived.stop(now);
            }
            self.state = None;
            return;
        };
        let state = self.reconcile(now, &settings, is_serving);
        if self.state.as_ref() != Some(&state) {
            log_state(&state);
        }
        self.state = Some(state);
    }

    /// Returns the state for the node's report, or `None` if there is no floating address.
    pub fn state(&self) -> Option<FloatingState> {
        self.state.clone()
    }

    /// Whether keepalived has ended, so that the node cannot have the address.
    pub const fn is_idle(&self) -> bool {
        self.keepalived.is_none()
    }

    /// Cleans up after a keepalived that has ended. If it has crashed, records the reason.
    fn reap(&mut self, now: Instant) {
        if let Some(ended) = self.keepalived.take_if(|keepalived| keepalived.poll_end(now)) {
            if let Some(why) = ended.failure() {
                self.crash = Some(failed(why));
                self.start_at = now + RESTART_PAUSE;
            }
            // Dropping the value takes the address off its link.
            drop(ended);
            self.forget_if_unused();
        }

        // Forget the last crash once a new keepalived has survived the restart pause.
        if self.keepalived.is_some() && now >= self.start_at {
            self.crash = None;
        }
    }

    /// Deletes the directory once there are neither settings nor a keepalived.
    fn forget_if_unused(&self) {
        if self.settings.is_none() && self.keepalived.is_none() {
            // If the directory cannot be deleted now, a later call deletes it.
            let _ = tree::remove(&self.dir);
        }
    }

    /// Makes keepalived and the hook match the settings, and returns the resulting state.
    fn reconcile(&mut self, now: Instant, settings: &FloatingSettings, is_serving: bool) -> FloatingState {
        let address = settings.ip.address;

        // Stop keepalived if this node must give the address up, or if the address has changed.
        let must_give_up = settings.is_leaving || now.since(self.served_at) > SERVING_GRACE;
        if let Some(keepalived) = &mut self.keepalived
            && (must_give_up || keepalived.instance.address != address)
        {
            keepalived.stop(now);
        }
        let may_start = is_serving && !settings.is_leaving;
        let fault = self.start_or_update_keepalived(now, settings, may_start).err();

        // The hook runs only while this node holds the address.
        let keepalived = match &mut self.keepalived {
            Some(keepalived) if !keepalived.is_stopping() && is_on_a_link(address) => keepalived,
            _ => {
                self.hook = None;
                return match fault.or_else(|| self.crash.clone()) {
                    Some(fault) => FloatingState::Failed(fault),
                    None => FloatingState::Standby,
                };
            }
        };

        // If a second node has held the address, it has run the hook too, so this node must run the hook again.
        let had_second_holder = keepalived.take_rival_event();
        let Some(path) = &settings.ip.hook else { return FloatingState::Holding { hook_error: None } };
        let hook = self.hook.get_or_insert_with(|| Hook::new(path, address, &settings.node_name));
        if had_second_holder {
            hook.repeat(now);
        }
        FloatingState::Holding { hook_error: hook.step(now) }
    }

    /// Starts keepalived, or changes its configuration. After an error, a running keepalived goes on unchanged.
    fn start_or_update_keepalived(
        &mut self,
        now: Instant,
        settings: &FloatingSettings,
        may_start: bool,
    ) -> Result<(), EntryFault> {
        let program = keepalived::program()?;
        // Nothing can be decided until the names of all entry nodes have been looked up.
        let Some(node_addresses) = self.names.resolve(now, &settings.entry_nodes) else { return Ok(()) };
        let local_addresses = links::named_addresses().context("cannot list the addresses").map_err(failed)?;
        let mut instance =
            Instance::of(settings.ip.address, settings.node, &node_addresses, &local_addresses).map_err(failed)?;

        // Update a running keepalived.
        if let Some(keepalived) = &mut self.keepalived {
            // If a node's name does not resolve, the old peers are kept. A peer that stopped receiving adverts would
            // think that this node is down, and would take the address too.
            let has_unresolved_name = node_addresses.values().any(Vec::is_empty);
            if has_unresolved_name {
                instance.peers.extend(&keepalived.instance.peers);
            }
            return keepalived.follow(now, instance).map_err(failed);
        }

        // Otherwise start keepalived, unless the pause after the last start or crash is still running.
        if !may_start || now < self.start_at {
            return Ok(());
        }
        self.start_at = now + RESTART_PAUSE;
        match Keepalived::start(&program, &self.dir, instance) {
            Ok(keepalived) => {
                self.keepalived = Some(keepalived);
                Ok(())
            }
            Err(why) => {
                let fault = failed(why);
                self.crash = Some(fault.clone());
                Err(fault)
            }
        }
    }
}

/// Whether keepalived has put the address on one of this machine's links.
fn is_on_a_link(address: IpAddr) -> bool {
    links::floating_addresses().is_ok_and(|all| all.iter().any(|(_, network)| network.addr() == address))
}

fn log_state(state: &FloatingState) {
    match state {
        FloatingState::Standby => info!("this node does not hold the floating address"),
        FloatingState::Holding { hook_error: None } => info!("this node holds the floating address"),
        FloatingState::Holding { hook_error: Some(error) } => {
            warn!("this node holds the floating address, but its hook {error}")
        }
        FloatingState::Failed(fault) => warn!("cannot hold the floating address: {}", fault.detail),
    }
}

fn failed(why: impl ToString) -> EntryFault {
    EntryFault { cause: EntryCause::Failed, detail: why.to_string() }
}

const SETTINGS_FILE: &str = "settings";
const STEP_PAUSE: Duration = Duration::from_millis(200);
const RESTART_PAUSE: Duration = Duration::from_secs(2);
/// How long the node keeps the address while HAProxy does not serve. During a restart of HAProxy, clients wait in the
/// listener's backlog. That wait disturbs them less than a move of the address to another node.
const SERVING_GRACE: Duration = Duration::from_millis(500);
