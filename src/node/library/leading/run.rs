//! Calls the program's closure, and moves the lead.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::machine::{Machine, Next, Outcome, Run};
use crate::library::Lead;
use crate::library::core::Core;
use skep_base::sys::thread::panic_message;
use skep_base::sys::time::monotonic;
use skep_consensus::raft::Event;

type Work<'a> = dyn FnMut(&Lead) -> Result<(), Box<dyn std::error::Error>> + 'a;

/// Returns once the node is stopping or has ended.
pub fn work_while_leading(core: &Arc<Core>, work: &mut Work<'_>) {
    let mut machine = Machine::default();
    while let Some(lead) = Lead::wait(core) {
        loop {
            let run = run_once(core, &lead, work);
            let has_relief = core.manager().is_ok_and(|manager| manager.raft.lags().work.has_relief);
            let pause = match machine.step(run, has_relief) {
                Next::AwaitNextLead => break,
                Next::HandOver => offer_lead(core, &lead),
                Next::Retry(pause) => pause,
            };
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
    lead.take_rounds();
    let result = core.stopping.hold_up(|| lead.run_here(call));
    let ended = monotonic();
    let rounds = lead.take_rounds();
    let outcome = match result {
        Some(Ok(())) if !lead.must_end() => Outcome::Done,
        // A leader that is cut off gets errors before it knows that its lead is over.
        Some(Err(why)) if lead.sleep(Duration::ZERO) => {
            warn!("the leader's work has failed: {}", why.escape_debug());
            Outcome::Failed
        }
        _ => Outcome::Interrupted,
    };
    Run { began, ended, rounds, outcome }
}

/// Asks Raft to hand the lead over, and returns how long to wait before the work is tried again here.
fn offer_lead(core: &Core, lead: &Lead) -> Duration {
    if let Ok(manager) = core.manager() {
        manager.raft.link(Event::WorkFailed { term: lead.term() });
    }
    HANDOVER_PAUSE
}

/// Raft lets some seconds pass after the last handover.
const HANDOVER_PAUSE: Duration = Duration::from_secs(5);
