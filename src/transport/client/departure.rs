//! Calls that stop a node's tasks before a shutdown, that remove a worker, and that demote a rolled-back manager.

use std::time::Duration;

use super::{Client, ClientError};
use skep_base::codec::envelope;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::monotonic;
use skep_base::types::ChangeId;
use skep_base::types::api::Call;
use skep_base::types::founding::LogDefect;
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::workload::wire::{NodeCall, NodeReport, ShutdownState};

impl Client {
    /// Tells the local node to stop its tasks. Returns whether they have ended; call it again until they have.
    #[doc(hidden)]
    pub fn shut_down(&mut self, timeout: Duration) -> Result<bool, ClientError> {
        Ok(self.shutdown_state(true, timeout)? == ShutdownState::Done)
    }

    /// Tells the local node that its tasks must not resume after a boot.
    #[doc(hidden)]
    pub fn stop_booting_alone(&mut self, timeout: Duration) -> Result<(), ClientError> {
        let body = envelope::encode_v2(&NodeCall::StopBootingAlone);
        self.read(timeout, |client, deadline| client.attempt_with(Call::Session, &body, deadline, envelope::decode_v2))
    }

    /// Whether the node of this control socket was told to [`Self::shut_down`].
    #[doc(hidden)]
    pub fn is_shut_down(&mut self, timeout: Duration) -> Result<bool, ClientError> {
        Ok(self.shutdown_state(false, timeout)? != ShutdownState::NotBegun)
    }

    /// Returns the claims that hold a service's data on the calling node, or on the node of this control socket.
    #[doc(hidden)]
    pub fn live_volumes(&mut self, timeout: Duration) -> Result<Vec<VolumeSummary>, ClientError> {
        let body = envelope::encode_v2(&NodeCall::LiveVolumes);
        self.read(timeout, |client, deadline| client.attempt_with(Call::Session, &body, deadline, envelope::decode_v2))
    }

    /// Removes the calling worker from the swarm.
    #[doc(hidden)]
    pub fn leave_as_worker(&mut self, timeout: Duration) -> Result<(), ClientError> {
        self.read(timeout, |client, deadline| {
            let body = envelope::encode_v2(&NodeReport::Leave { change: ChangeId(OsEntropy.next_u128()) });
            client.attempt_with(Call::Report, &body, deadline, envelope::decode_v2)
        })
    }

    /// Tells the leader that the caller still runs, though another machine holds its node.
    #[doc(hidden)]
    pub fn report_duplicate(&mut self, timeout: Duration) -> Result<(), ClientError> {
        let body = envelope::encode_v2(&NodeReport::Duplicate);
        self.read(timeout, |client, deadline| client.attempt_with(Call::Report, &body, deadline, envelope::decode_v2))
    }

    /// Sends [`NodeReport::RolledBack`] once.
    #[doc(hidden)]
    pub fn report_rollback(
        &mut self,
        instance: Option<Instance>,
        defect_of_founder: Option<LogDefect>,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        let change = ChangeId(OsEntropy.next_u128());
        let body = envelope::encode_v2(&match defect_of_founder {
            Some(defect) => NodeReport::Mend { change, instance, defect },
            None => NodeReport::RolledBack { change, instance },
        });
        self.attempt_with(Call::Report, &body, monotonic() + timeout, envelope::decode_v2)
    }

    fn shutdown_state(&mut self, begins: bool, timeout: Duration) -> Result<ShutdownState, ClientError> {
        let body = envelope::encode_v2(&NodeCall::Shutdown { begins });
        self.read(timeout, |client, deadline| client.attempt_with(Call::Session, &body, deadline, envelope::decode_v2))
    }
}
