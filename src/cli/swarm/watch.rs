//! `skep watch`: changes as they are committed, a line or a JSON document for each.

use clap::Args;
use serde_json::{Value, json};

use crate::workload::service::rows;
use skep_base::types::api::{Action, Answer, Filter, QueryKind, WatchEvent, WatchItem, WatchRequest};
use skep_base::types::object::Kind;
use skep_base::types::{Code, Object, Revision};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::ui::{Text, Written};
use skep_deploy::command::{objects, parse};

#[derive(Clone, Debug, Args)]
pub struct WatchArgs {
    /// Start after this revision [default: the current revision]
    #[arg(long, value_name = "REV", value_parser = parse::revision)]
    pub from: Option<Revision>,
    /// Only this kind of object; may be repeated
    #[arg(long, value_name = "K", value_parser = parse::kind)]
    pub kind: Vec<Kind>,
}

/// `skep watch`.
pub fn watch(context: &mut CommandContext, args: &WatchArgs) -> Ended {
    if let Some(from) = args.from {
        check_reached(context, from)?;
    }
    let request = WatchRequest {
        from: args.from.map(|revision| (context.client.hello().lineage, revision)),
        skip_snapshot: true,
        kinds: args.kind.clone(),
        filter: Filter::default(),
        // Only JSON shows the former objects.
        include_old: context.ui.pick(true, false),
    };
    let watch = context.client.watch(request, context.timeout)?;
    for item in watch {
        let item = item?;
        // A mark shows nothing, and so would never learn that the terminal or the pipe is gone.
        if matches!(item, WatchItem::Mark { .. }) && !context.ui.is_read() {
            return DONE;
        }
        if let Written::Closed = show_watch_item(context, item)? {
            return DONE;
        }
        if let Written::Closed = context.ui.flush()? {
            return DONE;
        }
    }
    DONE
}

/// A watch that begins ahead of its manager waits until that gets there. From a revision that nobody has reached it would wait
/// without a word, and pass over what comes before.
fn check_reached(context: &mut CommandContext, from: Revision) -> Result<(), Failure> {
    // Without a majority nobody knows how far the swarm is.
    if context.stale || from <= context.client.hello().revision || context.query(QueryKind::RootCa).is_err() {
        return Ok(());
    }
    let Answer::Status(status) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
    if from <= status.revision {
        return Ok(());
    }
    let message = format!("revision {from} does not exist yet: the newest is {}", status.revision);
    Err(Failure::refused(Code::OutOfRange, message)
        .with_hint("use a revision that a command or a watch printed for this swarm"))
}

/// The name of an object, and the state of a service or a task.
fn describe(object: &Object) -> String {
    match object {
        Object::Service(service) => rows::service_event(service),
        Object::Task(task) => rows::task_event(task),
        _ => objects::name(object).to_owned(),
    }
}

fn show_watch_item(context: &mut CommandContext, item: WatchItem) -> Result<Written, Failure> {
    match item {
        WatchItem::Snapshot { .. } => Ok(Written::Yes),
        WatchItem::Begin { revision, .. } | WatchItem::Mark { revision } => {
            context.ui.stream(|| json!({ "revision": revision, "mark": true }), Text::new)
        }
        WatchItem::Change { revision, events } => context.ui.stream(
            || json!({ "revision": revision, "events": events.iter().map(event_document).collect::<Value>() }),
            || Text::of(events.iter().map(|event| event_line(revision, event))),
        ),
    }
}

fn event_document(event: &WatchEvent) -> Value {
    let mut document =
        json!({ "action": event.action, "kind": event.object.kind(), "object": objects::document(&event.object) });
    if let Some(old) = &event.old {
        document["old"] = objects::document(old);
    }
    document
}

fn event_line(revision: Revision, event: &WatchEvent) -> String {
    let action = match event.action {
        Action::Create => "create",
        Action::Update => "update",
        Action::Remove => "remove",
    };
    format!("{revision} {action} {} {} {}", event.object.kind(), event.object.id(), describe(&event.object))
}
