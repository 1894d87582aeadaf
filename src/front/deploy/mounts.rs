//! Shows which data each mount of a stack will have, and asks before a service stops using its present data.

use serde_json::json;

use crate::command::output::{self, tell, warn};
use crate::command::question::ask;
use crate::stack::{MountRow, StoragePlan};
use skep_base::types::{Code, Status};

/// Prints the table of mounts if it may surprise the user. Then fails if the plan refuses any mount: the last refusal
/// becomes the error, and the earlier ones are printed as warnings.
pub fn review(json: bool, storage: &mut StoragePlan, is_dry_run: bool) -> Result<(), Status> {
    let refusals = &mut storage.refusals;
    // With `--json`, and in a dry run that succeeds, the mounts are printed later with the command's result.
    let is_printed_later = json || (is_dry_run && refusals.is_empty());
    if storage.is_notable && !storage.rows.is_empty() && !is_printed_later {
        tell(&table(&storage.rows));
    }

    let Some(last_refusal) = refusals.pop() else { return Ok(()) };
    // Several mounts may be refused with the same message, so leave out the repeats.
    refusals.retain(|refusal| refusal.message != last_refusal.message);
    refusals.dedup_by(|one, other| one.message == other.message);
    for refusal in refusals {
        warn(json, &format!("{} ({})", refusal.message, refusal.hint));
    }
    Err(last_refusal)
}

/// Asks the user to confirm that services stop using their present data. Each of `losses` describes one such case.
/// `is_assumed` answers yes without asking. The error repeats the list, because a script never sees the question.
pub fn confirm(json: bool, losses: &[String], is_assumed: bool) -> Result<(), Status> {
    if losses.is_empty() {
        return Ok(());
    }
    for loss in losses {
        warn(json, loss);
    }
    let question = "No data is copied, and no pinned data is deleted. Deploy all the same?";
    ask(question, is_assumed, json, std::io::stdin().lock()).map_err(|_| {
        Status::new(Code::FailedPrecondition, format!("this was not confirmed: {}", losses.join("; ")))
            .with_hint("if that is what you want, add --yes; to stay with the former source, write it in the file")
    })
}

/// Returns the table that shows which data each mount will find, and on which node.
pub fn table(mounts: &[MountRow]) -> String {
    let mut rows = Vec::new();
    for mount in mounts {
        rows.push(json!({
            "service": mount.service,
            "target": mount.target,
            "source": mount.source,
            "node": mount.node.as_deref().unwrap_or("any"),
            "data": mount.outlook(),
        }));
    }
    let columns =
        [("SERVICE", "service"), ("MOUNT", "target"), ("SOURCE", "source"), ("NODE", "node"), ("DATA", "data")];
    output::table(&columns, &rows)
}
