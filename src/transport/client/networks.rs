//! Networks, and the attachment of standalone containers.
//!
//! A `network` argument is a name, an id or an unambiguous id prefix.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::services::all_pages;
use super::{Client, ClientError, Retries, Written};
use skep_base::codec::envelope;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Call, Filter};
use skep_base::types::object::{Network, NetworkSpec};
use skep_base::types::workload::wire::{
    AttachmentAction, AttachmentProgress, AttachmentRequest, NodeReport, WorkloadAnswer, WorkloadRead, WorkloadWrite,
};
use skep_base::types::{ChangeId, Code, Status};

impl Client {
    /// Creates an overlay network. It has its subnet when this returns.
    pub fn create_network(&mut self, spec: NetworkSpec, timeout: Duration) -> Result<Written, ClientError> {
        self.write_workload(WorkloadWrite::CreateNetwork(Box::new(spec)), None, timeout)
    }

    /// Removes a network that no service and no standalone container uses. Its name is free at once.
    pub fn remove_network(&mut self, network: &str, timeout: Duration) -> Result<Written, ClientError> {
        self.write_workload(WorkloadWrite::RemoveNetwork { network: network.to_owned() }, None, timeout)
    }

    /// Reads one network. With `stale`, the manager answers from its local state.
    pub fn network(&mut self, network: &str, stale: bool, timeout: Duration) -> Result<Network, ClientError> {
        match self.read_workload(WorkloadRead::Network(network.to_owned()), stale, timeout)? {
            WorkloadAnswer::Networks(page) => page.items.into_iter().next().ok_or_else(|| self.unexpected()),
            _ => Err(self.unexpected()),
        }
    }

    /// The networks that match, `host` and `ingress` included, in order of id.
    pub fn networks(&mut self, filter: &Filter, stale: bool, timeout: Duration) -> Result<Vec<Network>, ClientError> {
        all_pages(|after| {
            match self.read_workload(WorkloadRead::Networks { filter: filter.clone(), after }, stale, timeout)? {
                WorkloadAnswer::Networks(page) => Ok(page),
                _ => Err(self.unexpected()),
            }
        })
    }

    /// Attaches a container of the calling node to an attachable network, under these DNS names. Returns the
    /// attachment's task when the container is connected. On a control socket the calling node is the socket's own.
    pub fn attach_container(
        &mut self,
        network: &str,
        container_id: &str,
        names: Vec<String>,
        address: Option<Ipv4Addr>,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let action = AttachmentAction::Attach { task: OsEntropy.next_u128(), names, address };
        self.repeat_until_done(network, container_id, action, timeout)
    }

    /// Detaches a container of the calling node. Returns when it is disconnected.
    pub fn detach_container(
        &mut self,
        network: &str,
        container_id: &str,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        self.repeat_until_done(network, container_id, AttachmentAction::Detach { is_repeated: false }, timeout)
    }

    /// Sends one attachment request. The request is idempotent.
    #[doc(hidden)]
    pub fn attachment(
        &mut self,
        request: &AttachmentRequest,
        timeout: Duration,
    ) -> Result<AttachmentProgress, ClientError> {
        let body = envelope::encode_v2(&NodeReport::Attachment(request.clone()));
        self.read(timeout, |client, deadline| client.attempt_with(Call::Report, &body, deadline, envelope::decode_v2))
    }

    fn repeat_until_done(
        &mut self,
        network: &str,
        container: &str,
        action: AttachmentAction,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let deadline = monotonic() + timeout;
        let mut retries = Retries::default();
        let change = ChangeId(OsEntropy.next_u128());
        let network = network.to_owned();
        let container = container.to_owned();
        let mut request = AttachmentRequest { change, network, container, action };
        let mut obstacle = "no manager has answered".to_owned();
        loop {
            match self.attachment(&request, deadline.since(monotonic()).max(SHORTEST_REQUEST))? {
                AttachmentProgress::Done { task, revision } => return Ok(Written { id: task, revision }),
                AttachmentProgress::Relaying => {}
                AttachmentProgress::Waiting(why) => {
                    obstacle = why;
                    request.change = ChangeId(OsEntropy.next_u128());
                    if let AttachmentAction::Detach { is_repeated } = &mut request.action {
                        *is_repeated = true;
                    }
                }
            }
            if !retries.wait(deadline) {
                let status = Status::new(Code::DeadlineExceeded, format!("the node has not finished yet: {obstacle}"));
                return Err(ClientError::Refused(
                    status.with_hint("it goes on trying; `skep network disconnect` ends that"),
                ));
            }
        }
    }
}

const SHORTEST_REQUEST: Duration = Duration::from_secs(1);
