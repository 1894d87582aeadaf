//! Waits until a drained node is empty, for `skep node update --availability drain --wait`.

use std::time::Duration;

use skep_base::types::ObjectId;
use skep_base::types::object::TaskState;
use skep_base::types::workload::TaskFilter;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::wait::{WaitOptions, Waiter, is_transient};
use skep_transport::client::Client;

/// Waits until every task on the node has ended. `reference` selects the node, and `node` is its name in messages.
pub fn wait(context: &mut CommandContext, reference: &str, node: &str) -> Result<(), Failure> {
    let waiter = Waiter::new(context, WaitOptions::default());
    let mut poll = waiter.poll();
    let mut progress = waiter.progress();
    let states = TaskState::ALL.into_iter().filter(|state| !state.is_terminal()).collect();
    let filter = TaskFilter::default().with_nodes(vec![reference.to_owned()]).with_states(states);
    loop {
        let listed =
            context.client.tasks_as(&filter, false, poll.read_timeout(), |summary| (summary.name, summary.task.id));
        let (state, mut tasks) = match listed {
            Ok(tasks) if tasks.is_empty() => {
                progress.finish(&format!("{node}: no task is left"), Vec::new);
                return Ok(());
            }
            Ok(tasks) => (format!("{} task{} left", tasks.len(), if tasks.len() == 1 { "" } else { "s" }), tasks),
            Err(error) if is_transient(&error) => {
                (format!("waiting for a manager: {}", error.status().message), Vec::new())
            }
            Err(error) => return Err(cannot("wait for node", node)(error)),
        };
        tasks.sort();
        progress.show(&format!("{node}: {state}"), || tasks.iter().map(|(name, _)| format!("  {name}")).collect());
        if !poll.pause() {
            let mut parts = vec![state];
            for (name, id) in tasks.iter().take(EXPLAINED_TASKS) {
                parts.push(explain(&mut context.client, name, *id));
            }
            let state = parts.join("; ");
            let hint = format!(
                "the drain goes on: `skep node ps {node}` lists the tasks, and `skep task why TASK` explains one"
            );
            return Err(waiter.timed_out(&format!("node {node} is not empty"), &state).with_hint(hint));
        }
    }
}

/// Returns the manager's explanation of a task that has not ended, or only its name if the manager gives none.
fn explain(client: &mut Client, name: &str, task: ObjectId) -> String {
    match client.explain_task(&task.to_string(), true, Duration::from_secs(1)) {
        Ok(explanation) => {
            let mut text = explanation.summary;
            for reason in &explanation.reasons {
                text += &format!(": {}", reason.text);
            }
            text
        }
        Err(_) => name.to_owned(),
    }
}

/// How many of the remaining tasks the message about a timeout explains.
const EXPLAINED_TASKS: usize = 3;
