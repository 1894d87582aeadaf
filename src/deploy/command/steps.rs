//! Steps that the commands about stored objects share: list, inspect, write, remove.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::{LsArgs, RmArgs, WriteArgs};
use super::context::{CommandContext, unexpected};
use super::exit::{DONE, Ended, Failure};
use super::format::rows;
use super::nodes::member_reports;
use super::ui::Text;
use super::{objects, parse, several};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Answer, QueryKind, Write};
use skep_base::types::object::Kind;
use skep_base::types::{Object, ObjectId};
use skep_transport::client;

pub fn list(context: &mut CommandContext, kind: Kind, args: &LsArgs) -> Result<Vec<Object>, Failure> {
    list_as(context, kind, args, |object, _| object)
}

/// Returns what `take` leaves of each object, oldest first. A config comes without its data, and with the size of that.
fn list_as<T>(
    context: &mut CommandContext,
    kind: Kind,
    args: &LsArgs,
    take: impl Fn(Object, Option<u64>) -> T,
) -> Result<Vec<T>, Failure> {
    let filter = parse::filters(&args.filter)?;
    if kind != Kind::Resource && !filter.kinds.is_empty() {
        context.ui.warn("--filter kind= is only for resources");
    }
    let dated = |object: Object, size| (object.meta().created_at, take(object, size));
    let listed = if kind == Kind::Config {
        let configs = context.client.config_sizes(&filter, context.stale, context.timeout);
        configs.map(|configs| configs.into_iter().map(|(config, size)| dated(config, Some(size))).collect())
    } else {
        context.client.list_as(kind, &filter, context.stale, context.timeout, |object| dated(object, None))
    };
    let mut listed =
        listed.map_err(|error| Failure::from(error).while_attempting(|| format!("cannot list {kind}s")))?;
    // They come in the order of their ids, which are random: people look for what is new.
    listed.order_by_key(|(created_at, _)| *created_at);
    Ok(listed.into_iter().map(|(_, taken)| taken).collect())
}

pub fn ls(context: &mut CommandContext, kind: Kind, args: &LsArgs) -> Ended {
    if let Some(format) = args.format.get(args.quiet) {
        let fields = match kind {
            Kind::Secret => &rows::SECRET,
            Kind::Config => &rows::CONFIG,
            _ => {
                let rows = list_as(context, kind, args, listed_row)?;
                return format.print_own(&context.ui, objects::columns(kind), &rows);
            }
        };
        let mut rows = list_as(context, kind, args, |object, _| rows::data(&object, wall_ms()))?;
        rows.order_by(|a, b| a.fields["Name"].as_str().cmp(&b.fields["Name"].as_str()));
        return format.print(&context.ui, fields, rows);
    }
    if context.ui.is_brief(args.quiet) {
        let listed = list_as(context, kind, args, |object, _| object.id())?;
        return ids(context, listed);
    }
    let rows: Vec<Value> = list_as(context, kind, args, listed_row)?;
    context.ui.rows(objects::columns(kind), &rows)?;
    DONE
}

#[allow(clippy::needless_pass_by_value, reason = "`list_as` hands the object over")]
fn listed_row(object: Object, size: Option<u64>) -> Value {
    let mut row = objects::row(&object);
    if let Some(size) = size {
        row["size"] = size.into();
    }
    row
}

pub fn ids(context: &mut CommandContext, ids: impl IntoIterator<Item = ObjectId>) -> Ended {
    context.ui.print(Text::of(ids.into_iter().map(|id| id.to_string())))?;
    DONE
}

pub fn inspect(context: &mut CommandContext, kind: Kind, names: &[String]) -> Ended {
    several::show(context, names, |context, name| document(context, kind, name))
}

pub fn document(context: &mut CommandContext, kind: Kind, object: &str) -> Result<Value, Failure> {
    let answer = context
        .query(QueryKind::Inspect(kind, object.to_owned()))
        .map_err(|failure| failure.while_attempting(|| format!("cannot show {kind} {object}")))?;
    let Answer::Object(mut object) = answer else { return Err(unexpected()) };
    let mut phase = None;
    if let Object::Node(node) = &mut *object {
        let members = member_reports(context)?;
        phase = Some(objects::phase(node, &members));
        node.status.state = objects::shown_state(node, &members);
    }
    let describe = context.ui.pick::<fn(&Object) -> Value>(objects::document, objects::document_for_people);
    let mut document = describe(&object);
    if let Some(phase) = phase {
        document["phase"] = phase.into();
    }
    Ok(document)
}

pub fn rm(context: &mut CommandContext, kind: Kind, args: &RmArgs) -> Ended {
    let names = &args.objects.objects;
    let if_version = args.version.if_version;
    if if_version.is_some() && names.len() > 1 {
        return Err(Failure::usage("--if-version is about one object; give one name"));
    }
    several::write(context, names, &args.write, &format!("remove {kind}"), |object| Write::Remove {
        kind,
        object,
        if_version,
    })
}

pub fn write_and_show(
    context: &mut CommandContext,
    args: &WriteArgs,
    request: Write,
    attempted: impl FnOnce() -> String,
) -> Ended {
    let written = context.write(args, request).map_err(|failure| failure.while_attempting(attempted))?;
    show_written(context, written)
}

pub fn show_written(context: &mut CommandContext, written: client::Written) -> Ended {
    context.ui.report(&json!({ "id": written.id, "version": written.revision }), written.id.to_string())?;
    DONE
}

pub fn pairs(pairs: &[(String, String)]) -> BTreeMap<String, String> {
    pairs.iter().cloned().collect()
}

pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
