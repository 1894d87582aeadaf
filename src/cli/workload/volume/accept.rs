//! `skep volume accept`, with which a person confirms a loss of data. It changes no file and removes no backup.

use serde_json::json;

use super::{nodes, print_result};
use skep_base::types::Code;
use skep_base::types::workload::survey::Query;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::paths::Absence;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_transport::client::ClientError;

/// Accepts the loss that the volume's claim records. Without one, it accepts that the volume is gone or was emptied.
pub fn run(context: &mut CommandContext, reference: &str) -> Result<(), Failure> {
    let name = nodes::resolve_name(context, reference)?;
    let Some(stored) = context.client.record::<Claim>(&name, false, context.timeout)? else {
        return Err(Failure::refused(Code::NotFound, "no volume with this name is pinned")
            .with_hint("`skep volume ls` lists them"));
    };
    let claim = stored.value.clone();
    if let Some(loss) = claim.loss {
        let may_shrink = loss.kind.is_of_size();
        let accept = |claim: &mut Claim| {
            claim.loss = None;
            claim.may_shrink |= may_shrink;
        };
        context.client.update_record(stored, accept, context.timeout)?;
    }

    let is_gone = claim.undecided_loss().is_none() && claim.exists && is_gone(context, &claim)?;
    if is_gone {
        // A new claim on the same node lets a task start without data, and keeps the last backup from before.
        let write = WorkloadWrite::ReleaseVolume { name: name.clone(), node: Some(claim.node.to_string()) };
        match context.client.write_workload(write, None, context.timeout) {
            // A task still uses the volume, and has drained it. Only the backup's notice was to be accepted.
            Err(ClientError::Refused(status)) if status.code == Code::FailedPrecondition && claim.loss.is_some() => {}
            written => _ = written?,
        }
    }

    let is_accepted = is_gone || claim.loss.is_some();
    if !is_accepted {
        context.ui.warn(&format!("{name} has no loss to accept"));
    }
    print_result(context, &name, &json!({ "name": name, "accepted": is_accepted }))
}

/// Asks the claim's node whether the data is missing there.
fn is_gone(context: &mut CommandContext, claim: &Claim) -> Result<bool, Failure> {
    let query = Query { sources: [claim.name.clone()].into(), ..Query::default() };
    let mut answers = context.client.dialer().survey(&query, &[claim.node].into(), context.timeout);
    let Some(Ok(answer)) = answers.remove(&claim.node) else {
        let why = format!("node {} has not said what the volume holds", claim.hostname);
        return Err(Failure::refused(Code::FailedPrecondition, why).with_hint(
            "try again when it is up; if it is lost for good, see `skep service why` for the volume's service",
        ));
    };
    let found = answer.found.get(&claim.name);
    Ok(found.is_some_and(|found| found.is_emptied) || Absence::of(found, claim.mount_point.as_deref()).is_some())
}
