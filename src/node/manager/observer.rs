//! What a manager does on its agent's thread besides keeping its certificate.

use std::sync::Arc;

use super::event_sink::Completion;
use crate::common::stop::{StopCell, Stopped};
use crate::common::task_host::TaskHost;
use crate::datadir::DataDir;
use crate::datadir::keys::KeyStore;
use crate::own_address::OwnAddress;
use skep_base::pki::Identity;
use skep_base::types::api::SessionItem;
use skep_base::types::object::NodeDescription;
use skep_base::types::{Role, Status};
use skep_consensus::store::Store;
use skep_manager::https::certificates::LegoWatch;
use skep_manager::https::dns;
use skep_transport::net::NetHandle;
use skep_worker::agent::run::Observer;

/// Ends the manager role at a demotion, and passes changes of the machine's address on to the agent and the net thread.
pub struct ManagerObserver {
    pub tasks: TaskHost,
    pub stop: Arc<StopCell<Stopped>>,
    pub dir: Arc<DataDir>,
    pub net: NetHandle<Completion>,
    pub address: OwnAddress,
    pub store: Arc<Store>,
    pub keys: KeyStore,
    pub lego: LegoWatch,
    /// The advertised address and the warning that the net thread has.
    pub told: (String, Option<String>),
    /// The notice about resumed tasks that the net thread has.
    pub told_resumption: Option<String>,
}

impl Observer for ManagerObserver {
    /// A role changes only after the node has left the Raft group, and a manager that was offline then may have no other
    /// way to learn of it than its worker certificate.
    fn holds(&mut self, identity: &Identity) {
        if identity.role == Role::Worker {
            self.stop.stop(Stopped::Demoted);
        }
    }

    /// Session updates are ignored, because they come from the manager's own store.
    fn told(&mut self, _: &Identity, _: &SessionItem) {}
    fn removed(&mut self, _: &Status) {}

    fn description(&mut self) -> Option<NodeDescription> {
        let mut description = self.tasks.describe();
        let stored = self.store.view(|state| Some((dns::settings(state)?, dns::settings_version(state)?)));
        if let Some(report) = self.lego.report(stored) {
            description.update_facts(|facts| facts.lego = Some(report));
        }
        if let Some(id) = self.keys.unlock_key_id() {
            description.update_facts(|facts| facts.unlock_key_id = Some(id));
        }
        Some(description)
    }

    fn described(&mut self, description: &NodeDescription) {
        self.tasks.described(description);
    }

    fn tick(&mut self) {
        self.address.look(&self.dir, true);
        let found = (self.address.current(&self.told.0), self.address.warning());
        let (advertise, warning) = found.clone();
        if found != self.told && self.net.send(Completion::OwnAddress { advertise, warning }).is_ok() {
            self.told = found;
        }
        let notice = self.tasks.resumption_notice();
        if notice != self.told_resumption && self.net.send(Completion::Resumption(notice.clone())).is_ok() {
            self.told_resumption = notice;
        }
    }

    fn advertise(&mut self) -> Option<String> {
        Some(self.told.0.clone())
    }
}
