//! `skep map`: the keys and values that embedding programs and scripts share.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use clap::Subcommand;
use serde_json::{Value, json};

use skep_base::types::api::{Action, QueryKind, WatchItem};
use skep_base::types::map::{self, MapWrite, StoredEntry};
use skep_base::types::object::Sensitive;
use skep_base::types::{Code, Object, Revision, base64};
use skep_deploy::command::context::{CommandContext, read_data_with_hint};
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::output::{Output, Written, is_read};
use skep_transport::client::Watch;

#[derive(Clone, Debug, Subcommand)]
pub enum MapCommand {
    /// List the maps, or the keys of one
    #[command(alias = "list")]
    Ls {
        /// The map
        map: Option<String>,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Print the value of a key
    Get {
        /// The map
        map: String,
        /// The key
        key: String,
    },
    /// Set a key and print its new version
    Put {
        /// The map; it needs no creation
        map: String,
        /// The key
        key: String,
        /// The value, or `-` for standard input
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        /// Only if the key has this version; 0 means that it is absent
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Remove a key, if it exists
    #[command(alias = "remove")]
    Rm {
        /// The map
        map: String,
        /// The key
        key: String,
        /// Only if the key has this version
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Print all keys of a map, and then each change
    Watch {
        /// The map
        map: String,
    },
}

impl MapCommand {
    /// The value that the command sends, if it sends one. Standard input is read before a manager is dialled.
    pub fn input(&self) -> Result<Option<Sensitive>, Failure> {
        match self {
            Self::Put { value, .. } if value == "-" => {
                let data =
                    read_data_with_hint(Path::new("-"), map::MAX_VALUE_BYTES + 1, "keep larger data in a volume")?;
                Ok(Some(Sensitive(data)))
            }
            Self::Put { value, .. } => Ok(Some(Sensitive(value.as_bytes().to_vec()))),
            _ => Ok(None),
        }
    }
}

/// `skep map`. `input` is what [`MapCommand::input`] has returned.
pub fn run(context: &mut CommandContext, command: &MapCommand, input: Option<Sensitive>) -> Ended {
    match command {
        MapCommand::Ls { map: None, format } => list_maps(context, format),
        MapCommand::Ls { map: Some(map), format } => list_keys(context, map, format),
        MapCommand::Get { map, key } => get(context, map, key),
        MapCommand::Put { map, key, if_version, .. } | MapCommand::Rm { map, key, if_version } => {
            write(context, map, key, input, *if_version)
        }
        MapCommand::Watch { map } => watch(context, map),
    }
}

fn get(context: &mut CommandContext, map: &str, key: &str) -> Ended {
    let Some(found) = context.client.map_entry(map, key, context.stale, context.timeout)? else {
        let failure = Failure::refused(Code::NotFound, format!("the map {map:?} has no key {key:?}"));
        return Err(failure.with_hint("`skep map ls MAP` lists its keys"));
    };
    let out = &mut context.out;
    if out.json {
        out.document(&document(StoredEntry { map, key, value: &found.value.0, version: found.version }))?;
    } else if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        for line in String::from_utf8_lossy(&found.value.0).lines() {
            out.line(&clean(line))?;
        }
    } else {
        out.bytes(&found.value.0)?;
    }
    DONE
}

/// Removes the key if there is no `value`.
fn write(
    context: &mut CommandContext,
    map: &str,
    key: &str,
    value: Option<Sensitive>,
    if_version: Option<u64>,
) -> Ended {
    let is_put = value.is_some();
    let condition = if_version.map(|version| (key.to_owned(), (version > 0).then_some(Revision(version))));
    let write = MapWrite {
        map: map.to_owned(),
        conditions: condition.into_iter().collect(),
        edits: [(key.to_owned(), value)].into(),
        ..MapWrite::default()
    };
    let version = context.client.write_map(write, context.timeout).map_err(|error| match error {
        skep_transport::client::ClientError::OutcomeUnknown { status, .. } => {
            let why = status.message.trim_start_matches("the outcome is not known: ");
            Failure::refused(Code::Unknown, format!("the outcome is not known: {why}"))
                .with_hint("`skep map get` shows whether the key was written")
        }
        error => error.into(),
    })?;
    if context.out.json {
        context.out.document(&json!({ "version": version }))?;
    } else if is_put {
        context.out.line(&version.to_string())?;
    }
    DONE
}

fn list_maps(context: &mut CommandContext, format: &FormatArg) -> Ended {
    let mut sizes = BTreeMap::<&str, (usize, usize)>::new();
    let objects = snapshot(&mut begin_watch(context, None)?)?;
    for entry in objects.iter().filter_map(StoredEntry::of) {
        let (keys, bytes) = sizes.entry(entry.map).or_default();
        *keys += 1;
        *bytes += entry.key.len() + entry.value.len();
    }
    let rows: Vec<Value> =
        sizes.iter().map(|(map, (keys, bytes))| json!({ "map": map, "keys": keys, "bytes": bytes })).collect();
    let columns = [("MAP", "map"), ("KEYS", "keys"), ("BYTES", "bytes")];
    if let Some(format) = format.unless_plain_table() {
        return format.print_own(&mut context.out, &columns, &rows);
    }
    context.out.rows(&columns, &rows)?;
    DONE
}

fn list_keys(context: &mut CommandContext, map: &str, format: &FormatArg) -> Ended {
    let objects = snapshot(&mut begin_watch(context, Some(map))?)?;
    let columns = [("KEY", "key"), ("VERSION", "version"), ("VALUE", "value")];
    if let Some(format) = format.unless_plain_table() {
        let rows: Vec<Value> = in_order(&objects, map).map(document).collect();
        return format.print_own(&mut context.out, &columns, &rows);
    }
    let row = |entry: StoredEntry<'_>| match context.out.json {
        true => document(entry),
        false => json!({ "key": entry.key, "version": entry.version, "value": shortened(entry.value) }),
    };
    let rows: Vec<Value> = in_order(&objects, map).map(row).collect();
    context.out.rows(&columns, &rows)?;
    DONE
}

fn watch(context: &mut CommandContext, map: &str) -> Ended {
    // The command ends at a gap, because a script could not tell a second list of all keys from their changes.
    let mut watch = begin_watch(context, Some(map))?;
    let out = &mut context.out;
    for entry in in_order(&snapshot(&mut watch)?, map) {
        show_change(out, Action::Create, entry)?;
    }
    while let (Written::Yes, true) = (out.flush()?, is_read(&std::io::stdout())) {
        let Some(WatchItem::Change { revision, events }) = watch.next_until(None)? else { continue };
        for event in &events {
            if let Some(entry) = StoredEntry::of(&event.object).filter(|entry| entry.map == map) {
                show_change(out, event.action, StoredEntry { version: revision, ..entry })?;
            }
        }
    }
    DONE
}

fn show_change(out: &mut Output, action: Action, entry: StoredEntry<'_>) -> Result<Written, Failure> {
    match (out.json, action) {
        (true, Action::Remove) => {
            out.record(&json!({ "action": "remove", "key": entry.key, "version": entry.version }))
        }
        (true, _) => {
            let mut record = document(entry);
            record["action"] = json!("set");
            out.record(&record)
        }
        (false, Action::Remove) => out.line(&format!("{} remove {}", entry.version, clean(entry.key))),
        (false, _) => {
            let value = clean(&String::from_utf8_lossy(entry.value));
            out.line(&format!("{} set {} {value}", entry.version, clean(entry.key)))
        }
    }
}

fn begin_watch(context: &mut CommandContext, map: Option<&str>) -> Result<Watch, Failure> {
    map.map_or(Ok(()), map::check_name)?;
    // After this read the manager has every acknowledged write.
    context.query(QueryKind::RootCa)?;
    Ok(context.client.watch_map(map, context.timeout)?)
}

/// Reads the entries with which a watch begins. They are all of one moment.
fn snapshot(watch: &mut Watch) -> Result<Vec<Object>, Failure> {
    let mut all = Vec::new();
    while let Some(WatchItem::Snapshot { objects }) = watch.next_until(None)? {
        all.extend(objects);
    }
    Ok(all)
}

fn in_order<'a>(objects: &'a [Object], map: &str) -> impl Iterator<Item = StoredEntry<'a>> + use<'a> {
    let entries = objects.iter().filter_map(StoredEntry::of).filter(|entry| entry.map == map);
    entries.map(|entry| (entry.key, entry)).collect::<BTreeMap<_, _>>().into_values()
}

/// `value` is null if the bytes are not UTF-8.
fn document(entry: StoredEntry<'_>) -> Value {
    json!({
        "key": entry.key,
        "version": entry.version,
        "value": str::from_utf8(entry.value).ok(),
        "value_base64": base64::encode(entry.value),
    })
}

fn shortened(value: &[u8]) -> String {
    match str::from_utf8(value) {
        Ok(text) if text.chars().count() <= LONGEST_SHOWN_VALUE => text.to_owned(),
        _ => format!("({} bytes)", value.len()),
    }
}

const LONGEST_SHOWN_VALUE: usize = 60;
