//! `skep map`: the keys and values that embedding programs and scripts share.

use std::ffi::OsString;
use std::io::{IsTerminal as _, stdout};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};

use skep_base::sys::time::monotonic;
use skep_base::template::RowTemplate;
use skep_base::types::map::watch::Line;
use skep_base::types::map::{self, ListRequest, ListedValue, Listing, MapWrite, StoredEntry};
use skep_base::types::object::Sensitive;
use skep_base::types::record::Versioned;
use skep_base::types::{Code, Revision, base64};
use skep_deploy::command::context::{CommandContext, read_data_with_hint};
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::{Format, FormatArg};
use skep_deploy::command::ui::{Text, Ui, Written};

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
}

fn get(context: &mut CommandContext, map: &str, key: &str) -> Ended {
    let Some(found) = context.client.map_entry(map, key, context.stale, context.timeout)? else {
        let failure = Failure::refused(Code::NotFound, format!("the map {map:?} has no key {key:?}"));
        return Err(failure.with_hint("`skep map ls MAP` lists its keys"));
    };
    context.ui.print_json(&StoredEntry { map, key, value: &found.value.0, version: found.version }.document())?;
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
    Ok(context.client.map_listing(request, context.stale, context.timeout)?)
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

    let listed = listing(context, &keys.request(map::MAX_VALUE_BYTES))?;
    let entries: Vec<_> = listed.entries(keys.map).collect();
    let rows = || entries.iter().map(StoredEntry::document).collect::<Vec<_>>();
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
    let mut watch = context.client.watch_map(keys.map, keys.prefix, context.stale, context.timeout)?;
    loop {
        for line in
            watch.next_lines(monotonic() + READER_PERIOD, || context.client.check_is_current(keys.map).is_ok())?
        {
            show(&context.ui, &line)?;
        }
        let (Written::Yes, true) = (context.ui.flush()?, context.ui.is_read()) else { return DONE };
        if deadline.is_some_and(|deadline| deadline <= monotonic()) {
            return Err(Failure::refused(Code::DeadlineExceeded, "the watch has reached its time limit")
                .with_hint("without --timeout, it goes on until its reader ends"));
        }
    }
}

fn show(ui: &Ui, line: &Line) -> Result<Written, Failure> {
    let record = || line.document();
    match line {
        Line::Mark(mark, version) => ui.stream(record, || format!("{version} {mark}")),
        Line::Remove(key, version) => ui.stream(record, || format!("{version} remove {key}")),
        Line::Set(key, Versioned { value, version }) if stdout().is_terminal() => {
            ui.stream(record, || format!("{version} set {key} {}", String::from_utf8_lossy(&value.0)))
        }
        Line::Set(key, Versioned { value, version }) => ui.stream_raw(record, || {
            let head = format!("{version} set {} ", clean(key));
            ui.bytes(&[head.as_bytes(), value.0.strip_suffix(b"\n").unwrap_or(&value.0), b"\n"].concat())
        }),
    }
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
