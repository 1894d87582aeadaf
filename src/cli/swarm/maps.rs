//! `skep map`: the keys and values that embedding programs and scripts share.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{IsTerminal as _, stdout};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};

use skep_base::sys::time::{Instant, monotonic};
use skep_base::template::RowTemplate;
use skep_base::types::api::{Action, QueryKind, WatchItem};
use skep_base::types::map::{self, ListRequest, ListedValue, Listing, MapWrite, StoredEntry};
use skep_base::types::object::Sensitive;
use skep_base::types::{Code, Object, Revision, base64};
use skep_deploy::command::context::{CommandContext, read_data_with_hint};
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::{Format, FormatArg};
use skep_deploy::command::ui::{Text, Ui, Written};
use skep_transport::client::{Client, Watch};

#[derive(Clone, Debug, Subcommand)]
pub enum MapCommand {
    /// List the maps, or the keys of one
    #[command(alias = "list")]
    Ls {
        /// The map
        map: Option<String>,
        /// Only the keys that begin with this text
        #[arg(long, requires = "map")]
        prefix: Option<String>,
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
        /// The value, or `-` for standard input; directly after `--`, any text is the value itself
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        /// Whether the value stands directly after `--`.
        #[arg(skip)]
        is_literal: bool,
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
        #[arg(required_unless_present_any = ["prefix", "all"])]
        key: Option<String>,
        /// Remove all keys that begin with this text
        #[arg(long, conflicts_with_all = ["key", "if_version"], value_parser = prefix_to_remove)]
        prefix: Option<String>,
        /// Remove all keys of the map
        #[arg(long, conflicts_with_all = ["key", "if_version", "prefix"])]
        all: bool,
        /// Only if the key has this version
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Print all keys of a map, the line `VERSION listed`, and then each change
    Watch {
        /// The map
        map: String,
        /// Only the keys that begin with this text
        #[arg(long)]
        prefix: Option<String>,
    },
}

impl MapCommand {
    /// The value that the command sends, if it sends one. Standard input is read before a manager is dialled.
    pub fn input(&self) -> Result<Option<Sensitive>, Failure> {
        match self {
            Self::Put { value, is_literal: false, .. } if value == "-" => {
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
        MapCommand::Ls { map: None, format, .. } => list_maps(context, format),
        MapCommand::Ls { map: Some(map), prefix, format } => list_keys(context, Keys::new(map, prefix), format),
        MapCommand::Get { map, key } => get(context, map, key),
        MapCommand::Put { map, key, if_version, .. } | MapCommand::Rm { map, key: Some(key), if_version, .. } => {
            write(context, map, key, input, *if_version)
        }
        MapCommand::Rm { map, all: true, .. } => remove_all(context, Keys { map, prefix: "" }),
        MapCommand::Rm { map, key: None, prefix, .. } => remove_all(context, Keys::new(map, prefix)),
        MapCommand::Watch { map, prefix } => watch(context, Keys::new(map, prefix)),
    }
}

/// Refuses the empty prefix, which an unset variable leaves, and which every key has.
fn prefix_to_remove(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("it is empty, as if a variable were not set; --all removes every key"),
        _ => Ok(text.to_owned()),
    }
}

/// The keys of one map that begin with a prefix.
#[derive(Clone, Copy)]
struct Keys<'a> {
    map: &'a str,
    prefix: &'a str,
}

impl<'a> Keys<'a> {
    fn new(map: &'a str, prefix: &'a Option<String>) -> Self {
        Self { map, prefix: prefix.as_deref().unwrap_or_default() }
    }

    fn request(self, longest_value: usize) -> ListRequest {
        ListRequest::Keys {
            map: self.map.to_owned(),
            prefix: self.prefix.to_owned(),
            longest_value: longest_value as u32,
        }
    }

    /// Returns the entry that `object` holds, if it is one of these keys.
    fn entry_of(self, object: &Object) -> Option<StoredEntry<'_>> {
        StoredEntry::of(object).filter(|entry| entry.map == self.map && entry.key.starts_with(self.prefix))
    }

    fn in_order(self, objects: &[Object]) -> Vec<StoredEntry<'_>> {
        let entries = objects.iter().filter_map(|object| self.entry_of(object));
        entries.map(|entry| (entry.key, entry)).collect::<BTreeMap<_, _>>().into_values().collect()
    }
}

fn get(context: &mut CommandContext, map: &str, key: &str) -> Ended {
    let Some(found) = context.client.map_entry(map, key, context.stale, context.timeout)? else {
        let failure = Failure::refused(Code::NotFound, format!("the map {map:?} has no key {key:?}"));
        return Err(failure.with_hint("`skep map ls MAP` lists its keys"));
    };
    context.ui.print_json(&document(StoredEntry { map, key, value: &found.value.0, version: found.version }))?;
    if stdout().is_terminal() {
        context.ui.print(Text::of(String::from_utf8_lossy(&found.value.0).lines()))?;
    } else {
        context.ui.print_raw(&found.value.0)?;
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
    let version = commit(context, write)?;
    context.ui.report(&json!({ "version": version }), Text::of(is_put.then(|| version.to_string())))?;
    DONE
}

/// Removes the keys that exist now, in as many transactions as that takes.
fn remove_all(context: &mut CommandContext, keys: Keys<'_>) -> Ended {
    // A stale list could miss keys.
    context.stale = false;
    let entries: Vec<String> = listing(context, &keys.request(0))?.keys.into_keys().collect();
    for part in entries.chunks(map::MAX_TRANSACTION_KEYS) {
        let edits = part.iter().map(|key| (key.clone(), None)).collect();
        commit(context, MapWrite { map: keys.map.to_owned(), edits, ..MapWrite::default() })?;
    }
    context.ui.print_json(&json!({ "removed": entries.len() }))?;
    DONE
}

fn commit(context: &mut CommandContext, write: MapWrite) -> Result<Revision, Failure> {
    // A read proves nothing, because the write may take effect after it.
    let hint = if write.conditions.is_empty() {
        "the write may still take effect, even if `skep map get` does not show it yet; only a write with \
         `--if-version` can be repeated without taking effect twice"
    } else {
        "repeat the command with the same `--if-version`, so that at most one attempt takes effect; if that is \
         refused, `skep map get` shows whose value was written"
    };
    context.client.write_map(write, context.timeout).map_err(|error| match error {
        skep_transport::client::ClientError::OutcomeUnknown { status, .. } => {
            let why = status.message.trim_start_matches("the outcome is not known: ");
            Failure::refused(Code::Unknown, format!("the outcome is not known: {why}")).with_hint(hint)
        }
        error => error.into(),
    })
}

fn listing(context: &mut CommandContext, request: &ListRequest) -> Result<Listing, Failure> {
    if let Some(listing) = context.client.map_listing(request.clone(), context.stale, context.timeout)? {
        return Ok(listing);
    }
    let mut listing = Listing::default();
    for entry in snapshot(&mut begin_watch(context, request.map())?)?.iter().filter_map(StoredEntry::of) {
        listing.add(request, entry);
    }
    Ok(listing)
}

fn list_maps(context: &mut CommandContext, format: &FormatArg) -> Ended {
    let sizes = listing(context, &ListRequest::Maps)?.maps;
    let rows: Vec<Value> =
        sizes.iter().map(|(map, size)| json!({ "map": map, "keys": size.keys, "bytes": size.bytes })).collect();
    let columns = [("MAP", "map"), ("KEYS", "keys"), ("BYTES", "bytes")];
    if let Some(format) = format.unless_plain_table() {
        return format.print_own(&context.ui, &columns, &rows);
    }
    context.ui.rows(&columns, &rows)?;
    DONE
}

fn list_keys(context: &mut CommandContext, keys: Keys<'_>, format: &FormatArg) -> Ended {
    let columns = [("KEY", "key"), ("VERSION", "version"), ("VALUE", "value")];
    let format = format.unless_plain_table();
    // A table needs only the start of each value.
    if context.ui.pick(false, format.is_none()) {
        let listed = listing(context, &keys.request(LONGEST_SHOWN_VALUE * char::MAX_LEN_UTF8))?.keys;
        let row =
            |(key, it): (&String, &ListedValue)| json!({ "key": key, "version": it.version, "value": shortened(it) });
        context.ui.rows(&columns, &listed.iter().map(row).collect::<Vec<_>>())?;
        return DONE;
    }

    let listed = listing(context, &keys.request(map::MAX_VALUE_BYTES))?.keys;
    let mut entries = Vec::new();
    for (key, ListedValue { version, value, .. }) in &listed {
        entries.push(StoredEntry { map: keys.map, key, value: &value.0, version: *version });
    }
    let rows = || entries.iter().copied().map(document).collect::<Vec<_>>();
    match format {
        Some(Format::Lines(template)) if !stdout().is_terminal() => {
            Format::refuse_with_json(&context.ui)?;
            print_exactly(&context.ui, template, &entries)
        }
        Some(format) => format.print_own(&context.ui, &columns, &rows()),
        None => {
            context.ui.rows(&columns, &rows())?;
            DONE
        }
    }
}

/// Fills in a template for each entry, with the value's own bytes.
fn print_exactly(ui: &Ui, template: &RowTemplate, entries: &[StoredEntry<'_>]) -> Ended {
    for entry in entries {
        let fields = json!({ "Key": entry.key, "Version": entry.version, "ValueBase64": base64::encode(entry.value) });
        let row = template.row_with_bytes(&fields, "Value", entry.value).map_err(|error| {
            Failure::usage(format!("--format: {}", error.message))
                .with_hint("the fields are .Key, .Value, .ValueBase64, .Version")
        })?;
        ui.bytes(&row)?;
        ui.bytes(b"\n")?;
    }
    DONE
}

/// Reports what the library's watch reports: all entries, each change, and that its manager is cut off.
fn watch(context: &mut CommandContext, keys: Keys<'_>) -> Ended {
    let deadline = context.is_limited.then(|| monotonic() + context.timeout);
    let mut shown = BTreeMap::new();
    let mut watch = begin_watch(context, Some(keys.map))?;
    show_differences(&context.ui, &mut watch, keys, &mut shown)?;
    show_mark(&context.ui, &watch, "listed")?;
    let mut contact = Contact { confirmed_at: monotonic(), is_cut_off: false };
    while let (Written::Yes, true) = (context.ui.flush()?, context.ui.is_read()) {
        if deadline.is_some_and(|deadline| deadline <= monotonic()) {
            return Err(Failure::refused(Code::DeadlineExceeded, "the watch has reached its time limit")
                .with_hint("without --timeout, it goes on until its reader ends"));
        }
        let item = match watch.next_until(Some(monotonic() + READER_PERIOD)) {
            // The manager has caught up by a snapshot, and so has not seen each change.
            Err(error) if error.status().code == Code::OutOfRange => {
                watch = context.client.watch_map(Some(keys.map), context.timeout)?;
                show_differences(&context.ui, &mut watch, keys, &mut shown)?;
                continue;
            }
            item => item?,
        };
        if let Some(WatchItem::Change { revision, events }) = item {
            for event in &events {
                let Some(entry) = keys.entry_of(&event.object) else { continue };
                show_change(&context.ui, event.action, StoredEntry { version: revision, ..entry })?;
                match event.action {
                    Action::Remove => shown.remove(entry.key),
                    _ => shown.insert(entry.key.to_owned(), revision),
                };
            }
            // The manager is catching up or up to date, and a probe must not hold back its changes.
            contact.confirmed_at = monotonic();
        } else if let Some(mark) = contact.probe(&mut context.client) {
            show_mark(&context.ui, &watch, mark)?;
        }
    }
    DONE
}

/// Prints how the entries with which `watch` begins differ from the versions that have been `shown`.
fn show_differences(
    ui: &Ui,
    watch: &mut Watch,
    keys: Keys<'_>,
    shown: &mut BTreeMap<String, Revision>,
) -> Result<(), Failure> {
    let objects = snapshot(watch)?;
    let mut former = std::mem::take(shown);
    for entry in keys.in_order(&objects) {
        if former.remove(entry.key) != Some(entry.version) {
            show_change(ui, Action::Create, entry)?;
        }
        shown.insert(entry.key.to_owned(), entry.version);
    }
    let version = Watch::position(watch).map_or(Revision(0), |(_, revision)| revision);
    for key in former.keys() {
        show_change(ui, Action::Remove, StoredEntry { map: keys.map, key, value: &[], version })?;
    }
    Ok(())
}

/// Whether a watch's manager reaches the majority and keeps up with it. One that does not is as quiet as a map without changes.
struct Contact {
    confirmed_at: Instant,
    is_cut_off: bool,
}

impl Contact {
    /// Makes a read that needs the majority and all its changes, if one is due. Returns the mark to print if the state has changed.
    fn probe(&mut self, client: &mut Client) -> Option<&'static str> {
        if monotonic().since(self.confirmed_at) < PROBE_PERIOD {
            return None;
        }
        if client.query(QueryKind::RootCa, false, PROBE_PERIOD).is_ok() {
            self.confirmed_at = monotonic();
            return std::mem::take(&mut self.is_cut_off).then_some("connected");
        }
        if self.is_cut_off || monotonic().since(self.confirmed_at) < PROBE_PERIOD + ELECTION_PATIENCE {
            return None;
        }
        self.is_cut_off = true;
        Some("cut-off")
    }
}

/// Prints a line about the watch itself, with the version up to which it has reported.
fn show_mark(ui: &Ui, watch: &Watch, mark: &str) -> Result<Written, Failure> {
    let version = watch.position().map_or(Revision(0), |(_, revision)| revision);
    ui.stream(|| json!({ "action": mark, "version": version }), || format!("{version} {mark}"))
}

fn show_change(ui: &Ui, action: Action, entry: StoredEntry<'_>) -> Result<Written, Failure> {
    let StoredEntry { key, value, version, .. } = entry;
    if action == Action::Remove {
        let record = || json!({ "action": "remove", "key": key, "version": version });
        return ui.stream(record, || format!("{version} remove {key}"));
    }
    let record = || {
        let mut record = document(entry);
        record["action"] = json!("set");
        record
    };
    if stdout().is_terminal() {
        return ui.stream(record, || format!("{version} set {key} {}", String::from_utf8_lossy(value)));
    }
    ui.stream_raw(record, || {
        let head = format!("{version} set {} ", clean(key));
        ui.bytes(&[head.as_bytes(), value.strip_suffix(b"\n").unwrap_or(value), b"\n"].concat())
    })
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

/// `value` is null if the bytes are not UTF-8.
fn document(entry: StoredEntry<'_>) -> Value {
    json!({
        "key": entry.key,
        "version": entry.version,
        "value": str::from_utf8(entry.value).ok(),
        "value_base64": base64::encode(entry.value),
    })
}

fn shortened(ListedValue { bytes, value, .. }: &ListedValue) -> String {
    match str::from_utf8(&value.0) {
        Ok(text) if text.len() as u64 == *bytes && text.chars().count() <= LONGEST_SHOWN_VALUE => text.to_owned(),
        _ => format!("({bytes} bytes)"),
    }
}

const LONGEST_SHOWN_VALUE: usize = 60;
/// How often a quiet watch looks whether its reader has ended.
const READER_PERIOD: Duration = Duration::from_millis(250);
const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// An election after the loss of a leader is over by then. The library's watch waits as long.
const ELECTION_PATIENCE: Duration = Duration::from_secs(3);
