//! Calls the program's closure, and moves the lead.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::machine::{Machine, Next, Outcome, Run};
use crate::library::Lead;
use crate::library::core::Core;
use skep_base::codec::envelope;
use skep_base::sys::queue::Received;
use skep_base::sys::thread::panic_message;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Admin, Call};
use skep_base::types::{MemberRole, NodeId};

type Work<'a> = dyn FnMut(&Lead) -> Result<(), Box<dyn std::error::Error>> + 'a;

/// Returns once the node is stopping or has ended.
pub fn work_while_leading(core: &Arc<Core>, work: &mut Work<'_>) {
    let mut machine = Machine::default();
    while let Some(lead) = Lead::wait(core) {
        let own = core.shared().map_or(NodeId(0), |shared| shared.node_id);
        loop {
            let run = run_once(core, &lead, work);
            let Next::Retry { successors, pause } = machine.step(run, own, &other_voters(core, own)) else { break };
            for successor in successors {
                offer_lead(core, &lead, successor);
            }
            if !lead.sleep(pause) {
                break;
            }
        }
        core.monitors.changes.wait_for(None, || lead.must_end().then_some(()));
    }
}

fn run_once(core: &Core, lead: &Lead, work: &mut Work<'_>) -> Run {
    let began = monotonic();
    let call = || {
        let result = catch_unwind(AssertUnwindSafe(|| work(lead).map_err(|error| error.to_string())));
        result.unwrap_or_else(|panic| Err(format!("it panicked: {}", panic_message(&*panic))))
    };
    let result = core.stopping.hold_up(call);
    let ended = monotonic();
    let outcome = match result {
        Some(Ok(())) if !lead.must_end() => Outcome::Done,
        // A leader that is cut off gets errors before it knows that its lead is over.
        Some(Err(why)) if lead.sleep(Duration::ZERO) => {
            warn!("the leader's work has failed: {}", why.escape_debug());
            Outcome::Failed
        }
        _ => Outcome::Interrupted,
    };
    Run { began, ended, outcome }
}

/// The reachable voters besides this node.
fn other_voters(core: &Core, own: NodeId) -> Vec<NodeId> {
    let Ok(manager) = core.manager() else { return Vec::new() };
    let report = manager.raft.report();
    let voters = report.members.iter().filter(|member| member.role == MemberRole::Voter);
    voters.map(|member| member.node_id).filter(|node| *node != own && report.reachable.contains(node)).collect()
}

/// Returns once the lead is over, or the transfer has failed.
fn offer_lead(core: &Core, lead: &Lead, successor: NodeId) {
    // A follower would forward the request, and so depose the new leader.
    if lead.must_end() {
        return;
    }
    let Ok(manager) = core.manager() else { return };
    let deadline = monotonic() + TRANSFER_TIMEOUT;
    let request = envelope::encode(&Admin::Transfer { to: Some(successor.to_string()) });
    let Some(replies) = manager.ask(Call::Admin, request.into(), deadline) else { return };
    while !lead.must_end() && monotonic() < deadline {
        match replies.recv_until(monotonic() + POLL_INTERVAL) {
            Received::Item(Err(status)) => return warn!("cannot hand over the lead: {}", status.message),
            Received::Closed => return,
            // The answer may come a moment before this thread can see that the lead is over.
            Received::Item(Ok(_)) => {
                core.monitors.changes.wait_for(Some(deadline), || lead.must_end().then_some(()));
            }
            Received::TimedOut => {}
        }
    }
}

/// Raft gives a transfer up sooner, with every profile.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
