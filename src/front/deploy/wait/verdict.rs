//! Judges a service by more than the counts of its tasks: whether it answers its routes, and whether waiting can help
//! at all.

use std::time::Duration;

use skep_base::types::labels::KEEPS_UNHEALTHY;
use skep_base::types::workload::https::{mounted, route};
use skep_base::types::workload::readiness::Readiness;
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_transport::client::{Client, ClientError};

/// What a service must achieve to count as converged. Each variant includes the requirements of the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Criterion {
    /// The tasks run.
    Tasks,
    /// The tasks also answer their routes, and their first start ends within the update deadline.
    Site,
    /// In addition, the swarm has a node that could run the tasks. If it has none, `skep up` and a stack's rollback
    /// fail at once instead of waiting for such a node to join.
    Up,
}

/// Returns the convergence of a service. `counted` is a first result, based only on the numbers of tasks. This function
/// corrects it with the manager's readiness report. An older manager has no such report, so `counted` is returned.
pub fn judge(
    client: &mut Client,
    summary: &ServiceSummary,
    counted: Convergence,
    criterion: Criterion,
    timeout: Duration,
) -> Result<Convergence, ClientError> {
    let labels = &summary.service.spec.annotations.labels;
    let needs_readiness = match criterion {
        Criterion::Tasks => false,
        Criterion::Site => route::is_routed(labels) || mounted::is_mounted(labels) || KEEPS_UNHEALTHY.of(labels),
        Criterion::Up => true,
    };
    if !needs_readiness {
        return Ok(counted);
    }
    let id = summary.service.id.to_string();
    let mut readiness = client.readiness(&id, timeout)?.unwrap_or_default();
    // If no node could run the service, ask once more after a pause. A node that has just started may not yet have
    // reported what it can run.
    if criterion == Criterion::Up && readiness.unplaceable.is_some() {
        std::thread::sleep(DESCRIPTION_DELAY);
        readiness = client.readiness(&id, timeout)?.unwrap_or_default();
    }
    // During an update, ignore a task that has never been healthy. The update has its own deadline, and may tolerate
    // failed slots.
    if matches!(summary.update, Convergence::Converging { .. }) {
        readiness.never_healthy = None;
    }
    Ok(corrected(counted, readiness, criterion))
}

/// Corrects `counted`, the convergence based on the numbers of tasks, with the manager's readiness report.
fn corrected(counted: Convergence, readiness: Readiness, criterion: Criterion) -> Convergence {
    // `skep up` fails at once if no node could run the tasks, instead of waiting for such a node to join.
    if criterion == Criterion::Up
        && let Some(reason) = readiness.unplaceable
    {
        return Convergence::Failed { reason, task: None };
    }

    if matches!(counted, Convergence::Converging { .. })
        && let Some(waiting) = readiness.without_certificate
        && waiting.is_overdue
    {
        return Convergence::Failed { reason: waiting.text, task: Some(waiting.task) };
    }

    match counted {
        // All tasks run, but one of them may not answer its routes. That task has until its deadline to answer.
        Convergence::Converged => match readiness.unanswered {
            None => Convergence::Converged,
            Some(silent) if silent.is_overdue => Convergence::Failed { reason: silent.text, task: Some(silent.task) },
            Some(silent) => Convergence::Converging { obstacle: silent.text },
        },
        // Some tasks do not run yet. The service fails if one of them has not become healthy by its deadline.
        Convergence::Converging { .. } => match readiness.never_healthy {
            Some(unhealthy) if unhealthy.is_overdue => {
                Convergence::Failed { reason: unhealthy.text, task: Some(unhealthy.task) }
            }
            _ => counted,
        },
        _ => counted,
    }
}

/// How long to wait before asking again when no node could run a service. A node that has just started may not yet have
/// reported what it can run.
const DESCRIPTION_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::readiness::Delay;

    #[test]
    fn running_tasks_are_no_success_until_their_route_answers() {
        let check = |unanswered| {
            corrected(Convergence::Converged, Readiness { unanswered, ..Readiness::default() }, Criterion::Site)
        };
        assert_eq!(check(None), Convergence::Converged);
        assert!(matches!(check(Some(Delay::default())), Convergence::Converging { .. }));
        assert!(matches!(check(Some(Delay { is_overdue: true, ..Delay::default() })), Convergence::Failed { .. }));
    }

    #[test]
    fn only_up_gives_up_on_tasks_that_no_node_could_run() {
        let waiting = Convergence::Converging { obstacle: String::new() };
        let readiness = Readiness { unplaceable: Some("no node".to_owned()), ..Readiness::default() };
        assert_eq!(corrected(waiting.clone(), readiness.clone(), Criterion::Site), waiting);
        assert!(matches!(corrected(waiting, readiness, Criterion::Up), Convergence::Failed { .. }));
    }
}
