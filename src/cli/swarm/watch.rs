//! `skep watch`: changes as they are committed, a line or a JSON document for each.

use clap::Args;
use serde_json::{Value, json};

use crate::workload::service::rows;
use skep_base::types::api::{Action, Answer, Filter, QueryKind, WatchItem, WatchRequest};
use skep_base::types::object::Kind;
use skep_base::types::{Code, Object, Revision};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::output::{Written, is_read};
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
        include_old: context.out.json,
    };
    let watch = context.client.watch(request, context.timeout)?;
    for item in watch {
        let item = item?;
        // A mark shows nothing, and so would never learn that the terminal or the pipe is gone.
        if matches!(item, WatchItem::Mark { .. }) && !is_read(&std::io::stdout()) {
            return DONE;
        }
        if let Written::Closed = show_watch_item(context, item)? {
            return DONE;
        }
        if let Written::Closed = context.out.flush()? {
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
        WatchItem::Begin { revision, .. } | WatchItem::Mark { revision } => match context.out.json {
            true => context.out.record(&json!({ "revision": revision, "mark": true })),
            false => Ok(Written::Yes),
        },
        WatchItem::Change { revision, events } if context.out.json => {
            let events: Vec<Value> = events
                .iter()
                .map(|event| {
                    let mut shown = json!({
                        "action": event.action,
                        "kind": event.object.kind(),
                        "object": objects::document(&event.object),
                    });
                    if let Some(old) = &event.old {
                        shown["old"] = objects::document(old);
                    }
                    shown
                })
                .collect();
            context.out.record(&json!({ "revision": revision, "events": events }))
        }
        WatchItem::Change { revision, events } => {
            for event in &events {
                let action = match event.action {
                    Action::Create => "create",
                    Action::Update => "update",
                    Action::Remove => "remove",
                };
                let kind = event.object.kind();
                let id = event.object.id();
                let name = clean(&describe(&event.object));
                if let Written::Closed = context.out.line(&format!("{revision} {action} {kind} {id} {name}"))? {
                    return Ok(Written::Closed);
                }
            }
            Ok(Written::Yes)
        }
    }
}
