//! The words of a message, and its body in each format.

use serde_json::{Value, json};

use crate::base::sys::order::Order as _;
use crate::base::types::Timestamp;
use crate::base::types::alert::Alert;
use crate::base::types::duration::short_duration;
use crate::base::types::receiver::{Entry, Format};

#[derive(Clone, Debug, Default)]
pub struct Message {
    /// In ASCII.
    pub swarm: String,
    pub swarm_id: String,
    /// The sender's hostname.
    pub manager: String,
    pub now: Timestamp,
    pub is_test: bool,
    /// Each is owed.
    pub entries: Vec<Entry>,
    pub dropped: u64,
}

/// What a POST carries.
pub struct Body {
    pub headers: Vec<(&'static str, String)>,
    pub text: String,
}

impl Message {
    /// `None` for a heartbeat.
    pub fn body(&self, format: Format) -> Option<Body> {
        let value = match format {
            Format::Heartbeat => return None,
            Format::Ntfy => return Some(self.for_ntfy()),
            Format::Slack => json!({
                "text": self.text(CHAT_BYTES, for_slack),
                "mrkdwn": false,
                "unfurl_links": false,
                "unfurl_media": false,
            }),
            Format::Discord => json!({
                "content": self.text(CHAT_BYTES, for_discord),
                "allowed_mentions": { "parse": [] },
                "flags": DISCORD_SUPPRESS_EMBEDS,
            }),
            Format::Json => json!({
                "swarm": self.swarm,
                "swarm_id": self.swarm_id,
                "manager": self.manager,
                "test": self.is_test,
                "title": self.title(),
                "text": self.text(TEXT_BYTES, str::to_owned),
                "dropped": self.dropped,
                "alerts": Value::from_iter(self.entries.iter().flat_map(items)),
            }),
        };
        Some(Body { headers: vec![("Content-Type", "application/json".to_owned())], text: value.to_string() })
    }

    fn for_ntfy(&self) -> Body {
        let (priority, tag) = if self.open_count() > 0 { ("high", "warning") } else { ("default", "white_check_mark") };
        let headers = vec![
            ("Content-Type", "text/plain; charset=utf-8".to_owned()),
            ("X-Title", self.title()),
            ("X-Priority", priority.to_owned()),
            ("X-Tags", tag.to_owned()),
        ];
        Body { headers, text: self.paragraphs(TEXT_BYTES, str::to_owned) }
    }

    fn open_count(&self) -> usize {
        self.entries.iter().filter(|entry| entry.alert.is_open()).count()
    }

    fn title(&self) -> String {
        let alerts = |count: usize| format!("{count} alert{}", if count == 1 { "" } else { "s" });
        let news = match (self.open_count(), self.entries.len() - self.open_count()) {
            _ if self.is_test => "test".to_owned(),
            (open, 0) => alerts(open),
            (0, ended) => format!("{} ended", alerts(ended)),
            (open, ended) => format!("{}, {ended} ended", alerts(open)),
        };
        format!("Swarm {}: {news}", self.swarm)
    }

    fn text(&self, limit_bytes: usize, escape: fn(&str) -> String) -> String {
        let title = escape(&self.title());
        format!("{title}\n{}", self.paragraphs(limit_bytes - title.len() - 1, escape))
    }

    /// With too little room, alerts get one line each, and then the last ones are only counted.
    fn paragraphs(&self, limit_bytes: usize, escape: fn(&str) -> String) -> String {
        let mut footer = format!("Sent by manager {:.64}.", unmentioned(&self.manager));
        if self.is_test {
            footer = format!("This is a test, and nothing is wrong. {footer}");
        }
        if self.dropped > 0 {
            footer += &format!(" {} earlier alerts were not delivered: `skep events --kind alert`.", self.dropped);
        }
        let footer = escape(&footer);
        let forms = |entry: &Entry| {
            let lines = Vec::from_iter(self.lines(entry).iter().map(|line| escape(line) + "\n"));
            (entry.alert.is_open(), lines[0].clone(), lines.concat() + "\n")
        };
        // A preview shows the first line, which must be no all-clear. An end stays before the return of the same failure.
        let is_failing = |key: &str| self.entries.iter().any(|it| it.alert.is_open() && it.alert.key == key);
        let mut entries = Vec::from_iter(&self.entries);
        entries.order_by_key(|entry| !is_failing(&entry.alert.key));
        let mut forms = Vec::from_iter(entries.into_iter().map(forms));
        let room_bytes = limit_bytes.saturating_sub(footer.len() + REST_BYTES);
        let mut later_bytes: usize = forms.iter().map(|(_, short, _)| short.len()).sum();
        if later_bytes > room_bytes {
            forms.order_by_key(|(is_open, ..)| !is_open);
        }
        let mut text = String::new();
        for (index, (_, short, full)) in forms.iter().enumerate() {
            later_bytes -= short.len();
            // The first keeps its hint, whatever follows.
            if text.len() + full.len() + if index == 0 { 0 } else { later_bytes } <= room_bytes {
                text += full;
            } else if text.len() + short.len() <= room_bytes {
                text += short;
            } else {
                text += &format!("And {} more: `skep alert ls` lists the open ones.\n", forms.len() - index);
                break;
            }
        }
        text + &footer
    }

    /// The first line can stand alone.
    fn lines(&self, Entry { alert, is_announced }: &Entry) -> Vec<String> {
        let (summary, since) = (unmentioned(&alert.summary), minute(alert.since));
        let lasted = duration(alert.ended.unwrap_or(self.now).0.saturating_sub(alert.since.0));
        let mut lines = match alert.ended {
            None => vec![format!("ALERT: {summary}"), format!("Since {since}, for {lasted}.")],
            Some(_) => vec![format!("ENDED after {lasted}: {summary}")],
        };
        if alert.is_moot {
            lines.push("It was removed or stopped, and not repaired.".to_owned());
        }
        if !is_announced && !alert.is_open() {
            lines.push(format!("It began at {since}, and ended before a message was delivered."));
        }
        if !is_announced && !alert.detail.is_empty() {
            lines.push(format!("Detail: `{}`", inert(&alert.detail)));
        }
        if alert.is_open() && !alert.hint.is_empty() {
            lines.push(format!("Hint: {}", alert.hint));
        }
        lines
    }
}

/// An alert that was missed gives two: a program never sees an end without its beginning.
fn items(Entry { alert, is_announced }: &Entry) -> impl Iterator<Item = Value> {
    let Alert { id, kind, subject, summary, hint, detail, since, .. } = alert;
    let item = |ended: Option<Timestamp>| {
        json!({
            "status": if ended.is_some() { "ended" } else { "open" },
            "id": id,
            "kind": kind,
            "node": subject.node,
            "stack": subject.stack,
            "service": subject.service,
            "volume": subject.volume,
            "host": subject.host,
            "summary": summary,
            "hint": hint,
            "detail": detail,
            "since": since,
            "ended": ended,
            "duration_seconds": ended.map(|ended| ended.0.saturating_sub(since.0) / 1000),
        })
    };
    [(!is_announced).then(|| item(None)), alert.ended.map(|ended| item(Some(ended)))].into_iter().flatten()
}

/// Mattermost and Rocket.Chat take Slack's body, and find mentions in plain text.
fn unmentioned(text: &str) -> String {
    text.replace('@', "@\u{200b}")
}

/// A task's text, for use between backticks. Chat clients make a link of anything that looks like an address, and
/// spaces without width prevent that.
fn inert(text: &str) -> String {
    let mut inert = String::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        inert.push(if character == '`' { '\'' } else { character });
        // No top-level domain begins with a digit, so numbers stay whole.
        let may_link = |next: &char| *next != ' ' && !(character == '.' && next.is_ascii_digit());
        if matches!(character, '@' | '.' | ':') && characters.peek().is_some_and(may_link) {
            inert.push('\u{200b}');
        }
    }
    inert
}

/// Slack reads `<…>` as a mention or a link even where `mrkdwn` is off.
fn for_slack(line: &str) -> String {
    line.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Escapes Markdown, except for pairs of backticks and what they enclose.
fn for_discord(line: &str) -> String {
    let (is_paired, mut is_code, mut escaped) = (line.matches('`').count().is_multiple_of(2), false, String::new());
    for character in line.chars() {
        if character == '`' && is_paired {
            is_code = !is_code;
        } else if !is_code && "\\`*_~|[]<>".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

fn minute(time: Timestamp) -> String {
    format!("{:.16} UTC", time.to_string().replace('T', " "))
}

fn duration(ms: u64) -> String {
    match ms / 60_000 {
        minutes @ 120..2880 => format!("{}h{:02}m", minutes / 60, minutes % 60),
        _ => short_duration(ms / 1000 * 1000),
    }
}

/// Discord refuses more than 2,000 characters, also in Slack's body. No character is shorter than a byte.
const CHAT_BYTES: usize = 2000;
/// From 4,096 bytes ntfy makes an attachment of a message.
const TEXT_BYTES: usize = 4000;
/// For the line that counts the alerts without room.
const REST_BYTES: usize = 60;
const DISCORD_SUPPRESS_EMBEDS: u32 = 1 << 2;
