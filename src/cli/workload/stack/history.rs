//! `skep stack history`: lists the revisions of a stack.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skep_base::types::Timestamp;
use skep_base::types::workload::image;
use skep_base::types::workload::revision::{
    DeployOutcome, Purpose, ServiceAction, ServiceChange, StackHistory, StackLease, StackRevision,
};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::ui::Text;
use skep_deploy::queries::no_history;

/// Prints the revisions of a stack, oldest first. A deploy or rollback that is still running comes last.
pub fn list(context: &mut CommandContext, stack: &str, format: &FormatArg) -> Result<(), Failure> {
    let client = &mut context.client;
    let stale = context.stale;
    let timeout = context.timeout;
    let lease = client.record::<StackLease>(stack, stale, timeout)?.map(|stored| stored.value);
    let history = client.record::<StackHistory>(stack, stale, timeout)?.map(|stored| stored.value).unwrap_or_default();
    let format = format.unless_plain_table();
    let mut documents: Vec<_> = history.revisions.iter().map(|revision| document(&history, revision)).collect();
    let mut rows: Vec<_> = history.revisions.iter().map(|revision| row(&history, revision)).collect();
    if let Some(lease) = lease
        && matches!(lease.purpose, Purpose::Deploy | Purpose::Rollback(_))
    {
        documents.push(running_document(&lease));
        rows.push(running_row(&lease));
    }
    if rows.is_empty() {
        return Err(no_history(stack));
    }
    if let Some(format) = format {
        return format.print_documents(&context.ui, &documents).map(drop);
    }
    let mut columns = vec![
        ("REVISION", "revision"),
        ("WHEN", "time"),
        ("WHO", "author"),
        ("COMMIT", "commit"),
        ("OUTCOME", "outcome"),
        ("CHANGES", "changes"),
    ];
    if !history.backups.is_empty() {
        columns.insert(columns.len() - 1, ("DATA SAVED", "saved"));
    }
    context.ui.report(&documents.into(), Text::table(&columns, &rows))
}

/// Returns the JSON object for a deploy or rollback that is still running. It has the same fields as the object for a
/// revision.
fn running_document(lease: &StackLease) -> Value {
    json!({
        "revision": null,
        "time": lease.began,
        "author": lease.author,
        "outcome": "running",
        "recovered": false,
        "good": false,
        "rollback_to": lease.purpose.restores(),
        "spared": [],
        "commit": lease.commit.as_ref().map(|commit| &commit.id),
        "dirty": lease.commit.as_ref().map(|commit| commit.is_dirty),
        "changes": [],
        "images": {},
        "backup": null,
    })
}

/// Returns the row of the table for the command that holds the lease.
fn running_row(lease: &StackLease) -> Value {
    json!({
        "time": in_seconds(lease.began),
        "author": lease.author,
        "commit": lease.commit.as_ref().map(ToString::to_string),
        "outcome": format!("{}{}", lease.purpose.activity(), if lease.is_abandoned { ", by the leader" } else { "" }),
    })
}

/// Returns the object of `--json` for a revision.
fn document(history: &StackHistory, revision: &StackRevision) -> Value {
    let images: BTreeMap<_, _> = history.specs_of(revision.number).map(|kept| (&kept.service, &kept.image)).collect();
    let author = if revision.author.is_empty() { None } else { Some(&revision.author) };
    json!({
        "revision": revision.number,
        "time": revision.began,
        "author": author,
        "outcome": revision.outcome,
        "recovered": revision.has_recovered,
        "good": revision.is_good(),
        "rollback_to": revision.restores,
        "spared": revision.spared,
        "commit": revision.commit.as_ref().map(|commit| &commit.id),
        "dirty": revision.commit.as_ref().map(|commit| commit.is_dirty),
        "changes": revision.changes,
        "images": images,
        "backup": history.backup_of(revision.number),
    })
}

/// Returns the row of the table for a revision.
fn row(history: &StackHistory, revision: &StackRevision) -> Value {
    let outcome = match revision.outcome {
        DeployOutcome::Succeeded => "succeeded",
        DeployOutcome::Failed => "failed",
        DeployOutcome::Interrupted => "interrupted",
        DeployOutcome::Detached => "detached",
        DeployOutcome::Found => "by other means",
    };
    let mut changes = Vec::new();
    if let Some(to) = revision.restores {
        let spared = skep_deploy::stack::name_list(&revision.spared);
        let exception = if spared.is_empty() { String::new() } else { format!(", except {spared}") };
        changes.push(format!("rollback to {to}{exception}"));
    }
    for change in revision.changes.iter().take(MAX_NAMED_SERVICES) {
        let spec = history.specs_of(revision.number).find(|spec| spec.service == change.service);
        // A removed service has no spec in this revision, and so no image.
        let image = spec.map_or("", |spec| &spec.image);
        changes.push(describe(change, image));
    }
    if revision.changes.len() > MAX_NAMED_SERVICES {
        changes.push(format!("{} more", revision.changes.len() - MAX_NAMED_SERVICES));
    }
    let outcome_suffix = match revision {
        StackRevision { has_recovered: true, .. } => ", then ran",
        StackRevision { is_still_failing: true, outcome: DeployOutcome::Found, .. } => ", still failing",
        StackRevision { is_still_failing: true, .. } => ", then failed a rollback",
        _ => "",
    };
    json!({
        "revision": revision.number,
        "time": in_seconds(revision.began),
        "author": revision.author,
        "commit": revision.commit.as_ref().map(ToString::to_string),
        "outcome": format!("{outcome}{outcome_suffix}"),
        "saved": history.backup_of(revision.number).map(|backup| in_seconds(backup.began)),
        "changes": changes.join("; "),
    })
}

/// Describes the change of one service, such as `shop_web created`. `image` is the service's image after the change. It
/// is shown by the first 12 digits of its digest, or by its name if it has no digest.
fn describe(ServiceChange { service, action, fields }: &ServiceChange, image: &str) -> String {
    let (name, digest) = image::split(image);
    let version = match digest {
        // The 19 characters are `sha256:` and 12 digits.
        Some(digest) => format!("{digest:.19}"),
        None => name.to_owned(),
    };
    let describe_field = |field: &String| if field == "image" { format!("image {version}") } else { field.clone() };
    match action {
        ServiceAction::Create if digest.is_some() => format!("{service} created with {version}"),
        ServiceAction::Create => format!("{service} created"),
        ServiceAction::Remove => format!("{service} removed"),
        ServiceAction::Update if fields.is_empty() => format!("{service} updated"),
        ServiceAction::Update => {
            let descriptions: Vec<String> = fields.iter().map(describe_field).collect();
            format!("{service}: {}", descriptions.join(", "))
        }
    }
}

/// Rounds a time down to a whole second.
const fn in_seconds(time: Timestamp) -> Timestamp {
    Timestamp(time.0 / 1000 * 1000)
}

const MAX_NAMED_SERVICES: usize = 4;
