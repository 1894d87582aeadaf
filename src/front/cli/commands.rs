//! Commands about stored objects: configs, secrets, extensions, resources, the swarm's settings; and the steps that others
//! share with them, such as to list, to show and to write.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::*;
use super::context::{CommandContext, read_data, unexpected};
use super::exit::{DONE, Ended, Failure};
use super::format::rows;
use super::nodes::member_reports;
use super::objects;
use super::output::{Written, clean, tell, tell_first, warn};
use super::parse;
use super::{labels, several, unlock};
use crate::base::sys::time::wall_ms;
use crate::base::types::api::{Answer, Autolock, QueryKind, Write};
use crate::base::types::limits::{MAX_CONFIG_BYTES, MAX_SECRET_BYTES};
use crate::base::types::object::{Annotations, ConfigSpec, Driver, Kind, SecretSpec, Sensitive};
use crate::base::types::workload::wire::WorkloadWrite;
use crate::base::types::{Object, ObjectId};
use crate::transport::client;

/// The bytes of the file, or of standard input, that a command sends; none for a command that sends none. Read before a
/// manager is asked anything: a person who types them keeps no connection waiting.
pub fn input(command: &Command) -> Result<Vec<u8>, Failure> {
    let (path, limit, attempted) = match command {
        Command::Config(DataCommand::Create { name, file, .. }) => {
            (file, MAX_CONFIG_BYTES, cannot_create("config", name))
        }
        Command::Secret(DataCommand::Create { name, file, .. }) => {
            (file, MAX_SECRET_BYTES, cannot_create("secret", name))
        }
        Command::Resource(ResourceCommand::Create { name, file, .. }) => {
            (file, MAX_CONFIG_BYTES, cannot_create("resource", name))
        }
        Command::Resource(ResourceCommand::Update { object, file, .. }) => {
            (file, MAX_CONFIG_BYTES, cannot_update_resource(&object.object))
        }
        _ => return Ok(Vec::new()),
    };
    read_data(path, limit).map_err(|failure| failure.while_attempting(|| attempted))
}

fn cannot_create(kind: &str, name: &str) -> String {
    format!("cannot create {kind} {}", clean(name))
}

fn cannot_update_resource(object: &str) -> String {
    format!("cannot update resource {}", clean(object))
}

/// `skep config` and `skep secret`. `data` is what a new one holds.
pub fn data(context: &mut CommandContext, kind: Kind, command: &DataCommand, data: Vec<u8>) -> Ended {
    if kind == Kind::Secret && !data.is_empty() && data.trim_ascii().is_empty() {
        warn(context.out.json, "the secret's data is only white space; was a variable not set?");
    }
    match command {
        DataCommand::Create { name, label, template_driver: Some(driver), write, .. } => {
            let annotations = Annotations { name: name.clone(), labels: pairs(label), ..Annotations::default() };
            let written = context
                .write_workload(write, create_template(kind, annotations, driver, data))
                .map_err(|failure| failure.while_attempting(|| cannot_create(kind.name(), name)))?;
            show_written(context, written)
        }
        DataCommand::Create { name, label, write, .. } => {
            let attempted = || cannot_create(kind.name(), name);
            let (name, labels) = (name.clone(), pairs(label));
            let request = match kind {
                Kind::Secret => Write::CreateSecret { name, labels, data: Sensitive(data) },
                _ => Write::CreateConfig { name, labels, data },
            };
            write_and_show(context, write, request, attempted)
        }
        DataCommand::Update { object, label, label_rm, version, write } => {
            let request = Write::UpdateLabels {
                kind,
                object: object.object.clone(),
                set: pairs(label),
                remove: labels::keys_to_remove(context, kind, &object.object, label_rm, write),
                if_version: version.if_version,
            };
            write_and_show(context, write, request, || format!("cannot update {kind} {}", clean(&object.object)))
        }
        DataCommand::Ls(args) => ls(context, kind, args),
        DataCommand::Inspect(names) => inspect(context, kind, &names.objects),
        DataCommand::Rm(args) => rm(context, kind, args),
    }
}

fn create_template(kind: Kind, annotations: Annotations, driver: &str, data: Vec<u8>) -> WorkloadWrite {
    let templating = Some(Driver { name: driver.to_owned(), ..Driver::default() });
    match kind {
        Kind::Secret => WorkloadWrite::CreateSecret(Box::new(SecretSpec {
            annotations,
            data: Sensitive(data),
            templating,
            driver: None,
        })),
        _ => WorkloadWrite::CreateConfig(Box::new(ConfigSpec {
            annotations,
            data,
            templating: templating.map(Box::new),
        })),
    }
}

/// `skep extension`.
pub fn extension(context: &mut CommandContext, command: &ExtensionCommand) -> Ended {
    match command {
        ExtensionCommand::Create { name, description, write } => {
            let request = Write::CreateExtension {
                name: name.clone(),
                description: description.clone(),
                labels: BTreeMap::new(),
            };
            write_and_show(context, write, request, || format!("cannot create extension {}", clean(name)))
        }
        ExtensionCommand::Ls(args) => ls(context, Kind::Extension, args),
        ExtensionCommand::Inspect(names) => inspect(context, Kind::Extension, &names.objects),
        ExtensionCommand::Rm(args) => rm(context, Kind::Extension, args),
    }
}

/// `skep resource`. `payload` is what one holds from now on.
pub fn resource(context: &mut CommandContext, command: &ResourceCommand, payload: Vec<u8>) -> Ended {
    match command {
        ResourceCommand::Create { name, kind, label, index, write, .. } => {
            let attempted = || cannot_create("resource", name);
            let request = Write::CreateResource {
                name: name.clone(),
                kind: kind.clone(),
                labels: pairs(label),
                indices: pairs(index),
                payload,
            };
            write_and_show(context, write, request, attempted)
        }
        ResourceCommand::Update { object, version, write, .. } => {
            let attempted = || cannot_update_resource(&object.object);
            let request = Write::UpdateResource {
                object: object.object.clone(),
                payload: Some(Sensitive(payload)),
                labels: None,
                indices: None,
                if_version: version.if_version,
            };
            write_and_show(context, write, request, attempted)
        }
        ResourceCommand::Ls(args) => ls(context, Kind::Resource, args),
        ResourceCommand::Inspect(names) => inspect(context, Kind::Resource, &names.objects),
        ResourceCommand::Rm(args) => rm(context, Kind::Resource, args),
    }
}

/// Managers that lock already keep their key.
const UNLESS: &str = ", unless there was one before";

/// `skep cluster`.
pub fn cluster(context: &mut CommandContext, command: &ClusterCommand) -> Ended {
    match command {
        ClusterCommand::Inspect => {
            let id = context.client.hello().cluster_id.to_string();
            inspect(context, Kind::Cluster, &[id])
        }
        ClusterCommand::Update {
            snapshot_bytes,
            keep_bytes,
            cert_expiry,
            expired_grace,
            approve_joins,
            autolock,
            heartbeat,
            task_history_limit,
            default_addr_pool,
            default_addr_pool_mask_length,
            version,
            write,
        } => {
            let attempted = || "cannot update the swarm's settings".to_owned();
            let mut if_version = version.if_version;
            let has_timing = heartbeat.is_some() || task_history_limit.is_some();
            let has_pool = !default_addr_pool.is_empty() || default_addr_pool_mask_length.is_some();
            let has_others = snapshot_bytes.or(*keep_bytes).is_some()
                || cert_expiry.or(*expired_grace).is_some()
                || approve_joins.or(*autolock).is_some();
            if write.change_id.is_some() && u8::from(has_timing) + u8::from(has_pool) + u8::from(has_others) > 1 {
                return Err(Failure::usage("--change-id repeats one change, and these settings are several")
                    .with_hint(
                        "give --heartbeat and --task-history-limit in a command of their own, and the address pool too",
                    ));
            }
            let mut last = None;
            if has_pool {
                let (pools, mask_length) = (default_addr_pool.clone(), *default_addr_pool_mask_length);
                let request = WorkloadWrite::SetAddressPool { pools, mask_length, if_version };
                let written = context.write_workload(write, request).map_err(|it| it.while_attempting(attempted))?;
                if_version = if_version.and(Some(written.revision));
                last = Some(written);
            }
            if has_timing {
                let request = WorkloadWrite::UpdateCluster {
                    heartbeat_period_ms: *heartbeat,
                    task_history_limit: *task_history_limit,
                    if_version,
                };
                let written = context.write_workload(write, request).map_err(|it| it.while_attempting(attempted))?;
                if_version = if_version.and(Some(written.revision));
                last = Some(written);
            }
            if let Some(written) = last.filter(|_| !has_others) {
                return show_written(context, written);
            }
            let key = unlock::generate();
            let request = Write::UpdateCluster {
                autolock: autolock.map(|on| match on {
                    true => Autolock::On { key: key.clone() },
                    false => Autolock::Off,
                }),
                snapshot_bytes: *snapshot_bytes,
                keep_bytes: *keep_bytes,
                node_certificate_expiry_ms: cert_expiry.map(milliseconds),
                expired_grace_ms: expired_grace.map(milliseconds),
                approve_joins: *approve_joins,
                if_version,
            };
            if *autolock == Some(false) {
                // Before the change: after it nobody can show the key, even if the answer is lost.
                if let Some(text) = unlock::parting(context).map_err(|failure| failure.while_attempting(attempted))? {
                    tell_first(context.out.json, &text);
                }
            }
            if *autolock != Some(true) {
                return write_and_show(context, write, request, attempted);
            }
            context
                .write(write, request)
                .map_err(|failure| unlock::in_doubt(failure, write, &key, UNLESS))
                .map_err(|failure| failure.while_attempting(attempted))?;
            unlock::show(context).map_err(|failure| unlock::perhaps(failure, write, &key, UNLESS))?;
            if context.out.json {
                return DONE;
            }
            tell(
                "hint: this is the unlock key; store it away from the managers. From its next start, each manager \
                 waits for this key (`skep unlock`). `skep unlock-key show` prints it again on any running manager",
            );
            DONE
        }
    }
}

pub(super) fn list(context: &mut CommandContext, kind: Kind, args: &LsArgs) -> Result<Vec<Object>, Failure> {
    list_as(context, kind, args, |object| object)
}

/// Of each object what `take` leaves, oldest first.
fn list_as<T>(
    context: &mut CommandContext,
    kind: Kind,
    args: &LsArgs,
    take: impl Fn(Object) -> T,
) -> Result<Vec<T>, Failure> {
    let filter = parse::filters(&args.filter)?;
    if kind != Kind::Resource && !filter.kinds.is_empty() {
        warn(context.out.json, "--filter kind= is only for resources");
    }
    let mut listed = context
        .client
        .list_as(kind, &filter, context.stale, context.timeout, |object| (object.meta().created_at, take(object)))
        .map_err(|error| Failure::from(error).while_attempting(|| format!("cannot list {kind}s")))?;
    // They come in the order of their ids, which are random: people look for what is new.
    listed.sort_by_key(|(created_at, _)| *created_at);
    Ok(listed.into_iter().map(|(_, taken)| taken).collect())
}

fn ls(context: &mut CommandContext, kind: Kind, args: &LsArgs) -> Ended {
    if let Some(format) = args.format.get(args.quiet) {
        let fields = match kind {
            Kind::Secret => &rows::SECRET,
            Kind::Config => &rows::CONFIG,
            _ => {
                let rows = list_as(context, kind, args, |object| objects::row(&object))?;
                return format.print_own(&mut context.out, objects::columns(kind), &rows);
            }
        };
        let mut rows = list_as(context, kind, args, |object| rows::data(&object, wall_ms()))?;
        rows.sort_by(|a, b| a.fields["Name"].as_str().cmp(&b.fields["Name"].as_str()));
        return format.print(&mut context.out, fields, rows);
    }
    if args.quiet && !context.out.json {
        let listed = list_as(context, kind, args, |object| object.id())?;
        return ids(context, listed);
    }
    let rows: Vec<Value> = list_as(context, kind, args, |object| objects::row(&object))?;
    context.out.rows(objects::columns(kind), &rows)?;
    DONE
}

pub(super) fn ids(context: &mut CommandContext, ids: impl IntoIterator<Item = ObjectId>) -> Ended {
    for id in ids {
        if let Written::Closed = context.out.line(&id.to_string())? {
            break;
        }
    }
    DONE
}

pub(super) fn inspect(context: &mut CommandContext, kind: Kind, names: &[String]) -> Ended {
    several::show(context, names, |context, name| document(context, kind, name))
}

fn document(context: &mut CommandContext, kind: Kind, object: &str) -> Result<Value, Failure> {
    let answer = context
        .query(QueryKind::Inspect(kind, object.to_owned()))
        .map_err(|failure| failure.while_attempting(|| format!("cannot show {kind} {}", clean(object))))?;
    let Answer::Object(mut object) = answer else { return Err(unexpected()) };
    let mut phase = None;
    if let Object::Node(node) = &mut *object {
        let members = member_reports(context)?;
        phase = Some(objects::phase(node, &members));
        node.status.state = objects::shown_state(node, &members);
    }
    let mut document =
        if context.out.json { objects::document(&object) } else { objects::document_for_people(&object) };
    if let Some(phase) = phase {
        document["phase"] = phase.into();
    }
    Ok(document)
}

fn rm(context: &mut CommandContext, kind: Kind, args: &RmArgs) -> Ended {
    let (names, if_version) = (&args.objects.objects, args.version.if_version);
    if if_version.is_some() && names.len() > 1 {
        return Err(Failure::usage("--if-version is about one object; give one name"));
    }
    several::write(context, names, &args.write, &format!("remove {kind}"), |object| Write::Remove {
        kind,
        object,
        if_version,
    })
}

pub(super) fn write_and_show(
    context: &mut CommandContext,
    args: &WriteArgs,
    request: Write,
    attempted: impl FnOnce() -> String,
) -> Ended {
    let written = context.write(args, request).map_err(|failure| failure.while_attempting(attempted))?;
    show_written(context, written)
}

fn show_written(context: &mut CommandContext, written: client::Written) -> Ended {
    match context.out.json {
        true => context.out.document(&json!({ "id": written.id, "version": written.revision }))?,
        false => context.out.line(&written.id.to_string())?,
    };
    DONE
}

pub(super) fn pairs(pairs: &[(String, String)]) -> BTreeMap<String, String> {
    pairs.iter().cloned().collect()
}

pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
