//! Shows which data each mount of a stack will have.

use serde_json::json;

use crate::command::ui::{Text, Ui};
use crate::stack::{MountRow, StoragePlan};
use skep_base::types::Status;

/// Prints the table of mounts if it may surprise the user. Then fails if the plan refuses any mount: the last refusal
/// becomes the error, and the earlier ones are printed as warnings.
pub fn review(ui: &Ui, storage: &mut StoragePlan, is_dry_run: bool) -> Result<(), Status> {
    let refusals = &mut storage.refusals;
    // In a dry run that succeeds, the mounts are printed later with the command's result.
    let is_printed_later = is_dry_run && refusals.is_empty();
    if storage.is_notable && !storage.rows.is_empty() && !is_printed_later {
        let mut text = table(&storage.rows);
        text.line("");
        ui.note(text);
    }

    let Some(last_refusal) = refusals.pop() else { return Ok(()) };
    // Several mounts may be refused with the same message, so leave out the repeats.
    refusals.retain(|refusal| refusal.message != last_refusal.message);
    refusals.dedup_by(|one, other| one.message == other.message);
    for refusal in refusals {
        ui.warn(&format!("{} ({})", refusal.message, refusal.hint));
    }
    Err(last_refusal)
}

/// Returns what follows the steps of a deploy. Only a dry run shows the mounts there.
pub fn after_steps(mounts: &[MountRow], is_dry_run: bool) -> Text {
    let mut text = Text::new();
    if is_dry_run && !mounts.is_empty() {
        text.line("");
        text.append(&table(mounts));
    }
    text
}

/// Returns the table that shows which data each mount will find, and on which node.
pub fn table(mounts: &[MountRow]) -> Text {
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
    Text::table(&columns, &rows)
}
