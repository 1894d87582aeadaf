//! Shortens text, and escapes it for the programs that show it.

use crate::base::outbound::is_unsafe;

/// Returns one line without control characters. An ellipsis stands for what exceeds `limit_bytes`.
pub fn shortened(text: &str, limit_bytes: usize) -> String {
    let end = (0..=limit_bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    text[..end].replace(is_unsafe, " ") + if end < text.len() { "…" } else { "" }
}

/// Shortens a hint, and leaves no half of a command, which could do something else than the whole.
pub fn shortened_hint(hint: &str, limit_bytes: usize) -> String {
    let short = shortened(hint, limit_bytes);
    match short.rsplit_once('`') {
        Some((before, _)) if hint.len() > limit_bytes && before.matches('`').count().is_multiple_of(2) => {
            format!("{before}…")
        }
        _ => short,
    }
}

/// Breaks mentions. Mattermost and Rocket.Chat take Slack's body, and find them in plain text.
pub fn unmentioned(text: &str) -> String {
    outside_paths(text, |word| word.replace('@', "@\u{200b}"))
}

/// Returns a task's text, for use between backticks. Chat clients make a link of anything that looks like an address, and
/// spaces without width prevent that.
pub fn inert(text: &str) -> String {
    outside_paths(&text.replace('`', "'"), unlinked)
}

/// Slack reads `<…>` as a mention or a link even where `mrkdwn` is off.
pub fn for_slack(line: &str) -> String {
    line.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Escapes Markdown, except for pairs of backticks and what they enclose.
pub fn for_discord(line: &str) -> String {
    let is_paired = line.matches('`').count().is_multiple_of(2);
    let mut is_code = false;
    let mut escaped = String::new();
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

/// Changes each word except the paths of files, which people paste.
fn outside_paths(text: &str, change: fn(&str) -> String) -> String {
    let words: Vec<String> =
        text.split(' ').map(|word| if is_path(word) { word.to_owned() } else { change(word) }).collect();
    words.join(" ")
}

fn is_path(word: &str) -> bool {
    let Some((start, _)) = word.split_once('/') else { return false };
    let start = start.trim_start_matches(['"', '\'', '(', '.']);
    let lower = word.to_lowercase();
    let is_active = ["//", "](", "@all", "@channel", "@everyone", "@here"].into_iter().any(|part| lower.contains(part));
    !is_active && !start.contains(['.', '@'])
}

fn unlinked(word: &str) -> String {
    let mut broken = String::new();
    let mut characters = word.chars().peekable();
    while let Some(character) = characters.next() {
        broken.push(character);
        // No top-level domain begins with a digit, so numbers stay whole.
        let may_link = |next: &char| !(character == '.' && next.is_ascii_digit());
        if matches!(character, '@' | '.' | ':') && characters.peek().is_some_and(may_link) {
            broken.push('\u{200b}');
        }
    }
    broken
}
