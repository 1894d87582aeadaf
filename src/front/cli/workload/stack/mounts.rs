//! Shows what the mounts of a stack will find.

use serde_json::json;

use crate::base::types::Status;
use crate::front::command::output::{self, tell, warn};
use crate::front::stack::{MountRow, StoragePlan};

/// Shows the mounts if the user may not expect them, and fails if the plan has refusals. A dry run prints them as its result.
pub fn review(json: bool, storage: &mut StoragePlan, is_dry_run: bool) -> Result<(), Status> {
    let refusals = &mut storage.refusals;
    let is_printed_later = json || is_dry_run && refusals.is_empty();
    if storage.is_notable && !storage.rows.is_empty() && !is_printed_later {
        tell(&table(&storage.rows));
    }
    let Some(last) = refusals.pop() else { return Ok(()) };
    refusals.retain(|it| it.message != last.message);
    refusals.dedup_by(|one, other| one.message == other.message);
    refusals.iter().for_each(|it| warn(json, &format!("{} ({})", it.message, it.hint)));
    Err(last)
}

pub fn table(mounts: &[MountRow]) -> String {
    let row = |it: &MountRow| {
        let node = it.node.as_deref().unwrap_or("any");
        json!({ "service": it.service, "target": it.target, "source": it.source, "node": node, "data": it.outlook() })
    };
    let columns =
        [("SERVICE", "service"), ("MOUNT", "target"), ("SOURCE", "source"), ("NODE", "node"), ("DATA", "data")];
    output::table(&columns, &Vec::from_iter(mounts.iter().map(row)))
}
