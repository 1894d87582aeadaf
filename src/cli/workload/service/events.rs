//! `skep events`, and the last events of a service for `skep service why`.

use std::ops::ControlFlow;
use std::time::Duration;

use clap::Args;
use rustix::event::{PollFd, PollFlags, poll};
use serde_json::{Value, json};

use super::args::{Tail, tail};
use skep_base::sys::thread;
use skep_base::types::event::{Event, Gap, Item, Kind, Level, Query};
use skep_base::types::{ObjectId, Timestamp};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::{Format, FormatArg};
use skep_deploy::command::ui::{Ui, Written};
use skep_deploy::syntax::values;

#[derive(Clone, Debug, Args)]
pub struct EventsArgs {
    /// Only events since then: a duration such as 10m, an RFC 3339 time, or seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = values::time_ns)]
    since: Option<u64>,
    /// Only events until then
    #[arg(long, value_name = "TIME", value_parser = values::time_ns, conflicts_with = "follow")]
    until: Option<u64>,
    /// Only events of this stack
    #[arg(long, value_name = "STACK", value_parser = name)]
    stack: Option<String>,
    /// Only events of this service, which may have been removed
    #[arg(long, value_name = "SERVICE", value_parser = name)]
    pub service: Option<String>,
    /// Only events of this node, by name or id
    #[arg(long, value_name = "NODE", value_parser = name)]
    node: Option<String>,
    /// Only what this user or account has done, such as ci, root or root@m1
    #[arg(long, value_name = "USER", value_parser = name)]
    user: Option<String>,
    /// Only these kinds, such as stack, update, task, node or access; may be repeated
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = str::parse::<Kind>)]
    kind: Vec<Kind>,
    /// Only the last N events [default: all]
    #[arg(short = 'n', long, value_name = "N", value_parser = tail, allow_negative_numbers = true)]
    tail: Option<Tail>,
    /// Go on printing new events
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    format: FormatArg,
}

/// Runs `skep events`.
pub fn events(context: &mut CommandContext, args: &EventsArgs) -> Ended {
    let mut query = args.query()?;
    let format = args.format.get(false);
    if args.follow && matches!(format, Some(Format::Table(_))) {
        return Err(Failure::usage("a table cannot be followed").with_hint("leave `table` out of --format"));
    }
    // Only a whole id is replaced by the service's name. A prefix of an id could also be the name of a removed service.
    if let Some(id) = args.service.as_deref().filter(|id| id.parse::<ObjectId>().is_ok()) {
        query.service = name_of(context, id, context.timeout).or(query.service);
    }
    if args.follow {
        exit_when_unread(context.ui.clone());
    }
    let mut printer = EventPrinter { ui: &context.ui, format, rows: Vec::new(), is_caught_up: false, is_empty: true };
    let mut failure = None;
    let read = context.client.events(&query, context.timeout, |item| match printer.take(item) {
        Ok(Written::Yes) => ControlFlow::Continue(()),
        ended => {
            failure = ended.err();
            ControlFlow::Break(())
        }
    });
    if printer.is_empty && printer.is_caught_up && !args.follow && query.limit != Some(0) {
        context.ui.note("no events match");
    }
    context.ui.flush()?;
    read.map_err(|error| Failure::from(error).while_attempting(|| "cannot read the events".to_owned()))?;
    failure.map_or(DONE, Err)
}

/// Returns the last events of a service. There are none if the history cannot be read.
pub(super) fn last_of(context: &mut CommandContext, service: &str) -> Vec<Event> {
    let timeout = context.timeout.min(LAST_EVENTS_TIMEOUT);
    let name = name_of(context, service, timeout);
    name.and_then(|name| context.client.last_events(&name, LAST_EVENTS, timeout).ok()).unwrap_or_default()
}

/// Returns an event as one line for people.
pub(super) fn line(event: &Event) -> String {
    let mark = match event.level {
        Level::Info => ' ',
        Level::Warning | Level::Error => '!',
    };
    let user = if event.user.is_empty() { String::new() } else { format!("{} ", event.user) };
    let outcome = if event.outcome.is_empty() { String::new() } else { format!(" [{}]", in_words(&event.outcome)) };
    format!("{} {mark} {:<7} {user}{}{outcome}", seconds(event.time), event.kind.name(), event.text)
}

/// Spells the name of an error code as words, such as `permission denied`. Any other outcome stays as it is.
fn in_words(outcome: &str) -> String {
    let is_code = outcome.bytes().all(|byte| byte.is_ascii_alphabetic());
    if !is_code {
        return outcome.to_owned();
    }
    let mut words = String::new();
    for letter in outcome.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

/// Returns an event as an object for `--json`. Every field is present, and is `null` if the event has no value for it.
pub(super) fn document(event: &Event) -> Value {
    let text = |text: &str| if text.is_empty() { Value::Null } else { text.into() };
    json!({
        "time": event.time,
        "level": event.level.name(),
        "kind": event.kind,
        "user": text(&event.user),
        "stack": text(&event.stack),
        "service": text(&event.service),
        "node": text(&event.node),
        "node_id": event.node_id,
        "text": event.text,
        "outcome": text(&event.outcome),
        "count": event.count.max(1),
        "manager": event.manager,
    })
}

impl EventsArgs {
    fn query(&self) -> Result<Query, Failure> {
        let timestamp = |ns: u64| Timestamp(ns / 1_000_000);
        let since = self.since.map(timestamp);
        let until = self.until.map(timestamp);
        if let (Some(since), Some(until)) = (since, until)
            && until < since
        {
            return Err(Failure::usage("--until is before --since")
                .with_hint("a duration counts back from now, as in `--since 2h --until 1h`"));
        }
        Ok(Query {
            since,
            until,
            stack: self.stack.clone(),
            service: self.service.clone(),
            node: self.node.clone(),
            user: self.user.clone(),
            kinds: self.kind.clone(),
            limit: self.tail.and_then(|tail| tail.0).map(|last| u32::try_from(last).unwrap_or(u32::MAX)),
            follow: self.follow,
            ..Query::default()
        })
    }
}

/// Prints the events and the gaps of the history as they arrive.
struct EventPrinter<'a> {
    ui: &'a Ui,
    format: Option<&'a Format>,
    /// The events that `format` has yet to print. It gets all stored events together, so that it can align them.
    rows: Vec<Value>,
    /// Whether all stored events have arrived, so that any further event is new.
    is_caught_up: bool,
    /// Whether no event has arrived yet.
    is_empty: bool,
}

impl EventPrinter<'_> {
    /// Prints one item of the history, or keeps it for `format`.
    fn take(&mut self, item: Item) -> Result<Written, Failure> {
        self.is_empty &= !matches!(item, Item::Event(_));
        self.is_caught_up |= item == Item::CaughtUp;
        let written = match (&item, self.format) {
            (Item::CaughtUp, _) => Written::Yes,
            (Item::Event(event), None) => self.ui.stream(|| document(event), || line(event))?,
            (Item::Event(event), Some(_)) => {
                let mut row = document(event);
                let fields = row.as_object_mut().into_iter().flat_map(|row| row.values_mut());
                for value in fields.filter(|value| value.is_null()) {
                    *value = "".into();
                }
                self.rows.push(row);
                Written::Yes
            }
            (Item::Gap(gap), None) => {
                let mut fields = json!(gap);
                fields["text"] = gap.what().into();
                self.ui.stream(|| json!({ "gap": fields }), || format!("gap: {}", describe_gap(gap)))?
            }
            (Item::Gap(gap), Some(_)) => {
                self.ui.warn(&describe_gap(gap));
                Written::Yes
            }
        };
        if !self.is_caught_up || matches!(written, Written::Closed) {
            return Ok(written);
        }
        // Without rows, a template would be checked against the default columns alone. `--json` is refused in any case.
        if let Some(format) = self.format
            && self.ui.pick(true, !self.rows.is_empty())
        {
            format.print_own(self.ui, COLUMNS, &std::mem::take(&mut self.rows))?;
        }
        self.ui.flush()
    }
}

fn describe_gap(gap: &Gap) -> String {
    let when = match (gap.since.map(seconds), gap.until.map(seconds)) {
        (Some(since), Some(until)) => format!("from {since} to {until}, "),
        (Some(since), None) => format!("since {since}, "),
        (None, Some(until)) => format!("before {until}, "),
        (None, None) => String::new(),
    };
    format!("{when}{}", gap.what())
}

/// Formats a time to the second, in a form that `--since` accepts.
fn seconds(time: Timestamp) -> String {
    format!("{:.19}Z", time.to_string())
}

fn name_of(context: &mut CommandContext, service: &str, timeout: Duration) -> Option<String> {
    Some(context.client.service(service, true, timeout).ok()?.service.spec.annotations.name)
}

/// Parses a name in a flag, and refuses an empty one.
fn name(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("it is empty; was a variable not set?".to_owned()) } else { Ok(text.to_owned()) }
}

/// Starts a thread that ends the process when the reader of standard output has gone. In a quiet swarm there is nothing
/// to write, so no failed write would reveal that.
fn exit_when_unread(ui: Ui) {
    // If the thread cannot start, the command ends when it fails to write the next event.
    let _ = thread::spawn("stdout", move || {
        let stdout = std::io::stdout();
        while poll(&mut [PollFd::new(&stdout, PollFlags::HUP)], None) == Err(rustix::io::Errno::INTR) {}
        if !ui.is_read() {
            std::process::exit(0);
        }
    });
}

const COLUMNS: &[(&str, &str)] = &[
    ("TIME", "time"),
    ("LEVEL", "level"),
    ("KIND", "kind"),
    ("USER", "user"),
    ("STACK", "stack"),
    ("SERVICE", "service"),
    ("NODE", "node"),
    ("OUTCOME", "outcome"),
    ("TEXT", "text"),
];
const LAST_EVENTS: u32 = 5;
const LAST_EVENTS_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::event::GapReason;
    use skep_deploy::command::ui::Text;

    #[test]
    fn an_event_is_one_line_whatever_its_names_hold() {
        let user = "ci\x1b[2J".to_owned();
        let outcome = "NotFound".to_owned();
        let event = Event { user, outcome, level: Level::Warning, ..Event::new(Kind::Service, "removes\nit") };
        let printed = Text::from(line(&event));
        assert_eq!(printed, "1970-01-01T00:00:00Z ! service ci\u{FFFD}[2J removes\u{FFFD}it [not found]\n");
        assert_eq!(document(&event)["outcome"], "NotFound");
        assert_eq!((&document(&event)["stack"], &document(&event)["count"]), (&Value::Null, &json!(1)));
    }

    #[test]
    fn a_gap_says_when_and_why() {
        let gap = Gap { reason: GapReason::Evicted, until: Some(Timestamp(61_500)), ..Gap::default() };
        assert_eq!(describe_gap(&gap), format!("before 1970-01-01T00:01:01Z, {}", gap.what()));
    }
}
