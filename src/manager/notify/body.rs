//! Renders a message in the format of each receiver.

use serde_json::{Value, json};

use super::mail::header_words;
use super::message::{Message, recovery_time};
use super::text::{for_discord, for_slack};
use skep_base::outbound::is_unsafe;
use skep_base::types::Timestamp;
use skep_base::types::alert::Alert;
use skep_base::types::finding::Impact;
use skep_base::types::receiver::{DeliveryEntry, Format};

/// The headers and the text of an HTTP POST or of an e-mail.
pub struct Body {
    pub headers: Vec<(&'static str, String)>,
    pub text: String,
}

impl Body {
    /// Creates a body, and replaces each unsafe character in `text` with a space.
    ///
    /// Every body is created here. So no text can carry a control character, such as a bidirectional override, to a
    /// receiver.
    fn new(headers: Vec<(&'static str, String)>, text: &str) -> Self {
        Self { headers, text: text.replace(|character: char| character != '\n' && is_unsafe(character), " ") }
    }
}

impl Message {
    /// Renders the message in `format`. Returns `None` for a heartbeat, which has no body.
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
            Format::Email => return Some(self.for_email()),
            Format::Gotify => json!({
                "title": self.title(),
                "message": self.paragraphs(TEXT_BYTES, str::to_owned),
                "priority": self.by_urgency(8, 5, 2),
            }),
            // The body needs no `chat_id`, because the URL has it. The body also has no `parse_mode`, so Telegram shows
            // the text without markup (Bot API, `sendMessage`).
            Format::Telegram => json!({
                "text": self.text(TEXT_BYTES, str::to_owned),
                "disable_notification": self.urgency() == Impact::Notice,
                "link_preview_options": { "is_disabled": true },
            }),
            Format::Teams => self.for_teams(),
            Format::Json => json!({
                "swarm": self.swarm,
                "swarm_id": self.swarm_id,
                "manager": self.manager,
                "test": self.is_test,
                "title": self.title(),
                "text": self.text(TEXT_BYTES, str::to_owned),
                "dropped": self.dropped,
                "deploy": self.deploy,
                "alerts": self.entries.iter().flat_map(json_items).collect::<Value>(),
            }),
        };
        Some(Body::new(vec![("Content-Type", "application/json".to_owned())], &value.to_string()))
    }

    fn for_ntfy(&self) -> Body {
        let tag = match self.open_impact() {
            Some(Impact::Down) => "rotating_light",
            Some(Impact::Degraded) => "warning",
            Some(Impact::Notice) => "information_source",
            None => "white_check_mark",
        };
        let headers = vec![
            ("Content-Type", PLAIN_TEXT.to_owned()),
            ("X-Title", header_words(&self.title()).join(" ")),
            ("X-Priority", self.by_urgency("urgent", "default", "low").to_owned()),
            ("X-Tags", tag.to_owned()),
        ];
        // Use the shorter limit, `CHAT_BYTES`. ntfy copies the text twice into a push message of at most 4,000 bytes:
        // as data, and as the payload for Apple devices (`toFirebaseMessage` in ntfy's `server/server_firebase.go`).
        Body::new(headers, &self.paragraphs(CHAT_BYTES, str::to_owned))
    }

    fn for_email(&self) -> Body {
        let headers = vec![
            ("Content-Type", PLAIN_TEXT.to_owned()),
            ("Subject", header_words(&self.title()).join("\r\n ")),
            ("Importance", self.by_urgency("high", "normal", "low").to_owned()),
        ];
        Body::new(headers, &self.paragraphs(MAIL_BYTES, str::to_owned))
    }

    /// Renders the message as an Adaptive Card for Microsoft Teams.
    ///
    /// The card uses `TextRun`, which has no Markdown (Adaptive Cards schema, `TextRun`).
    /// A `TextBlock` would be read as Markdown.
    fn for_teams(&self) -> Value {
        let color = match self.open_impact() {
            Some(Impact::Down) => "attention",
            Some(Impact::Degraded) => "warning",
            Some(Impact::Notice) => "default",
            None => "good",
        };
        let block = |run: Value| json!({ "type": "RichTextBlock", "inlines": [run] });
        let title = json!({ "type": "TextRun", "text": self.title(), "weight": "bolder", "color": color });
        let mut blocks = vec![block(title)];
        for line in self.paragraphs(TEXT_BYTES, str::to_owned).lines().filter(|line| !line.is_empty()) {
            blocks.push(block(json!({ "type": "TextRun", "text": line })));
        }
        let card = json!({ "type": "AdaptiveCard", "version": "1.2", "body": blocks });
        json!({
            "type": "message",
            "summary": self.title(),
            "attachments": [{ "contentType": "application/vnd.microsoft.card.adaptive", "content": card }],
        })
    }

    /// Chooses one of three values by the urgency of the message.
    fn by_urgency<T>(&self, down: T, degraded: T, notice: T) -> T {
        match self.urgency() {
            Impact::Down => down,
            Impact::Degraded => degraded,
            Impact::Notice => notice,
        }
    }
}

/// Returns the items of the JSON array `alerts` for one entry.
///
/// If the alert ended before the receiver heard of it, there are two items: "open" and "ended". So a program never sees
/// an alert end that it has not seen open.
fn json_items(entry: &DeliveryEntry) -> Vec<Value> {
    let mut items = Vec::new();
    if !entry.is_announced || entry.alert.is_open() {
        items.push(json_item(entry, None));
    }
    if let Some(ended) = entry.alert.ended {
        items.push(json_item(entry, Some(ended)));
    }
    items
}

/// Returns one item of the JSON array `alerts`. Its status is "open" if `ended` is `None`, and "ended" otherwise.
fn json_item(entry: &DeliveryEntry, ended: Option<Timestamp>) -> Value {
    let alert = &entry.alert;
    let Alert { id, kind, subject, summary, hint, detail, since, .. } = alert;
    let seconds_until = |time: Timestamp| time.0.saturating_sub(since.0) / 1000;
    let recovered = if ended.is_some() { recovery_time(alert) } else { None };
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
        "duration_seconds": ended.map(seconds_until),
        "key": alert.key,
        "cause": alert.cause,
        "impact": alert.impact,
        "sites": alert.sites,
        "receiver": subject.receiver,
        "again": entry.again,
        "moot": ended.is_some() && alert.is_moot,
        "recovered": recovered,
        "failed_seconds": recovered.or(ended).map(seconds_until),
    })
}

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// The size limit for chat messages. Discord takes up to 2,000 characters (its API documentation, "Execute Webhook").
///
/// The limit also applies to Slack's format, because Discord accepts that format too. A text never has more characters
/// than bytes, so it is safe to count bytes.
const CHAT_BYTES: usize = 2000;
/// The size limit for most other formats.
///
/// Telegram takes up to 4,096 characters (Bot API, `sendMessage`). ntfy turns a message of more than 4,096 bytes into
/// an attachment (ntfy's `docs/publish.md`).
const TEXT_BYTES: usize = 4000;
const MAIL_BYTES: usize = 64 << 10;
/// The message flag that turns off link previews (Discord's API documentation, "Message Flags").
const DISCORD_SUPPRESS_EMBEDS: u32 = 1 << 2;
