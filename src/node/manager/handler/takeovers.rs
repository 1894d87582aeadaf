//! Carries out what [`Takeovers`](takeover::Takeovers) decides: probes a node's holder, and resumes or refuses the requests of
//! the instance that claims the node.

use super::*;
use skep_base::codec::envelope;
use skep_base::types::object::Node;
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::log_details;
use skep_base::types::workload::wire::WorkloadAnswer;
use skep_manager::dispatcher::takeover::{self, Claim, Holder};
use skep_manager::logbroker::LogRead;

impl NodeHandler {
    /// Takes a request that the router has found to make a claim.
    pub(super) fn hold_claim(&mut self, request: Incoming, out: &mut Outbox) {
        let Some(member) = &mut self.member else { return };
        let Some(claim) = member.store.view(|state| Claim::of(state, &request)) else {
            return self.backlog.push_back(Event::Request(request));
        };
        if let Err(request) = member.requests.service_mut().takeovers.hold(monotonic(), claim, request) {
            out.refuse(request.stream, Status::new(Code::ResourceExhausted, "too many requests of this node wait"));
        }
    }

    pub(super) fn advance_takeovers(&mut self, now: Instant, out: &mut Outbox) {
        let Some(member) = &mut self.member else { return };
        let effects = member.requests.service_mut().takeovers.tick(now);
        self.carry_out_takeovers(now, effects, out);
    }

    /// Takes the result of the read of logs that [`Self::probe_holder`] began.
    pub(super) fn holder_probed(&mut self, probe: StreamId, result: Result<Bytes, Status>, out: &mut Outbox) {
        let (Some(claim), Some(member)) = (self.probes.remove(&probe), &mut self.member) else { return };
        let holder = match result.map(|body| envelope::decode_v2(&body)).map_err(|status| status.code) {
            Ok(Ok(WorkloadAnswer::Logs(pages))) => match log_details::detach(pages).is_empty() {
                true => Holder::Gone,
                false => Holder::Answers,
            },
            // A holder that runs has no stream for a moment whenever it changes its manager.
            Err(Code::Unavailable) if member.store.view(|state| state.node(claim.node).is_none_or(has_left)) => {
                Holder::Gone
            }
            // `Internal` is the node's own refusal.
            Ok(_) | Err(Code::Internal) => Holder::Answers,
            Err(_) => return,
        };
        let now = monotonic();
        let effects = member.requests.service_mut().takeovers.probed(now, claim, holder);
        self.carry_out_takeovers(now, effects, out);
    }

    fn carry_out_takeovers(&mut self, now: Instant, effects: Vec<takeover::Effect<Incoming>>, out: &mut Outbox) {
        for effect in effects {
            match effect {
                takeover::Effect::Probe { claim, deadline } => self.probe_holder(claim, deadline, out),
                takeover::Effect::Retry(request) => self.drive(now, Event::Request(request), out),
                takeover::Effect::Refuse(request) => self.refuse_copy(&request, out),
            }
        }
    }

    fn probe_holder(&mut self, claim: Claim, deadline: Instant, out: &mut Outbox) {
        let caller = StreamId { connection: IN_PROCESS, stream: self.own_token() as u32 };
        self.probes.insert(caller, claim);
        let read = LogRead { caller, node: claim.node, tasks: Instance::probe(claim.instance), deadline, window: None };
        let effect = self.begin_log_read(read, false);
        self.carry_out_log_effect(effect, out);
    }

    fn refuse_copy(&self, request: &Incoming, out: &mut Outbox) {
        let (Some(member), Some(id)) = (&self.member, request.caller.node_id()) else { return };
        let state = member.store.snapshot();
        let Some(node) = state.node(id) else { return out.refuse(request.stream, Status::removed(id)) };
        warn!("node {} ({id}): {}", node.description.hostname, takeover::notice(&request.addr));
        member.requests.service().attendance.note_copy(id, &request.addr);
        out.refuse(request.stream, takeover::refusal(node));
    }
}

/// A node without an instance is new, or of version 0.3.0.
fn has_left(node: &Node) -> bool {
    node.description.is_shutting_down() || node.description.instance().is_none()
}
