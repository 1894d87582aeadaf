//! The one definition of a service that is down: it is meant to serve, and none of its tasks does.
//!
//! A job, a stopped service and a one-shot service that has succeeded are not meant to serve. A task in a crash loop serves only
//! once it has run for a minute.

use super::crashes::{Crashes, entered_ms};
use super::symptom;
use crate::controller::Clock;
use crate::orchestrator::view::View;
use crate::traffic;
use skep_base::types::Selector;
use skep_base::types::object::{Service, Task, TaskState};
use skep_consensus::store::State;

/// Returns whether the service is down. It stops at the first task that decides that, so a large service costs little.
pub fn is_down(clock: &Clock, state: &State, service: &Service) -> bool {
    of(&View::at(clock, state, service))
}

/// Returns the tasks of the service that get requests and can answer them.
pub fn serving_tasks<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Task> + use<'a> {
    state.tasks(Selector::Service(service.id)).filter(move |task| {
        let Some(node) = task.node_id.and_then(|id| state.node(id)) else { return false };
        traffic::is_ready(task, node) && !node.is_silent() || traffic::is_stand_in(state, task, node)
    })
}

pub(super) fn of(view: &View<'_>) -> bool {
    let View { state, service, .. } = *view;
    if service.spec.mode.is_job() || serving_tasks(state, service).any(|task| is_steady(view, task)) {
        return false;
    }
    state.tasks(Selector::Service(service.id)).any(|task| is_meant_to_serve(view, task))
}

fn is_steady(view: &View<'_>, task: &Task) -> bool {
    let now_ms = view.clock.now_ms();
    if entered_ms(view, task) + STEADY_MS <= now_ms {
        return true;
    }
    let slot = view.slot_of(task);
    // The crashes are those of the newest task. Beside a failing update, an older one may serve.
    let is_newest = slot.newest().is_some_and(|newest| newest.task.id == task.id);
    let is_looping = |crashes: Crashes| crashes.loop_began_ms.is_some() && !crashes.are_over(now_ms);
    !(is_newest && Crashes::of(view, &slot).is_some_and(is_looping))
}

/// Returns whether the slot of `task` should have a task that serves.
fn is_meant_to_serve(view: &View<'_>, task: &Task) -> bool {
    let slot = view.slot_of(task);
    let has_exited = slot.newest().is_some_and(|newest| newest.task.status.state == TaskState::Complete);
    let is_done = has_exited && symptom::main(view, &slot).is_none() && !view.service.is_server();
    view.is_counted(&slot) && !is_done
}

const STEADY_MS: u64 = 60_000;
