//! Shortens text, and escapes it for the programs that show it.

use skep_base::outbound::is_unsafe;

/// Returns the text as one line without control characters. Whatever exceeds `limit_bytes` is replaced by an ellipsis.
pub fn shortened(text: &str, limit_bytes: usize) -> String {
    let mut end = limit_bytes.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let mut line = text[..end].replace(is_unsafe, " ");
    if end < text.len() {
        line.push('…');
    }
    line
}

/// Shortens a hint like `shortened`, but never cuts inside a command in backticks.
/// Someone might run the cut command, and it could do something different from the whole command.
pub fn shortened_hint(hint: &str, limit_bytes: usize) -> String {
    let short = shortened(hint, limit_bytes);
    let was_cut = hint.len() > limit_bytes;
    let ends_inside_command = !short.matches('`').count().is_multiple_of(2);
    if was_cut
        && ends_inside_command
        && let Some((before_command, _)) = short.rsplit_once('`')
    {
        return format!("{before_command}…");
    }
    short
}

/// Puts a zero-width space after each `@`, so that a chat program does not read `@name` as a mention.
///
/// Mattermost and Rocket.Chat accept Slack's format, and find mentions even in plain text (Mattermost's developer
/// documentation, "Slack compatibility").
pub fn unmentioned(text: &str) -> String {
    outside_paths(text, |word| word.replace('@', "@\u{200b}"))
}

/// Makes a task's output safe to show between backticks in a chat.
///
/// It replaces the backticks in the output. It also puts zero-width spaces into addresses, which chat clients would
/// otherwise turn into links.
pub fn inert(text: &str) -> String {
    outside_paths(&text.replace('`', "'"), unlinked)
}

/// Escapes the three characters that Slack treats as control characters (its API documentation, "Escaping text").
///
/// Slack reads `<…>` as a mention or a link even if `mrkdwn` is off.
pub fn for_slack(line: &str) -> String {
    line.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Escapes Markdown for Discord. Code between a pair of backticks stays as it is.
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

/// Applies `change` to each word that is not a file path. Paths stay intact, because people copy and paste them.
fn outside_paths(text: &str, change: fn(&str) -> String) -> String {
    let words: Vec<String> =
        text.split(' ').map(|word| if is_path(word) { word.to_owned() } else { change(word) }).collect();
    words.join(" ")
}

/// Returns whether a word looks like a file path, and could not become a link or a mention.
fn is_path(word: &str) -> bool {
    let Some((before_slash, _)) = word.split_once('/') else { return false };
    let first_component = before_slash.trim_start_matches(['"', '\'', '(', '.']);
    let may_be_address = first_component.contains(['.', '@']);
    let lower = word.to_lowercase();
    let has_link_or_mention = LINKS_AND_MENTIONS.iter().any(|marker| lower.contains(marker));
    !may_be_address && !has_link_or_mention
}

/// Puts a zero-width space after each `@`, `.` and `:` inside a word, so that no client turns the word into a link.
fn unlinked(word: &str) -> String {
    let mut broken = String::new();
    let mut characters = word.chars().peekable();
    while let Some(character) = characters.next() {
        broken.push(character);
        let Some(next) = characters.peek() else { break };
        // Leave a dot before a digit alone, as in `1.5`.
        // It cannot make a link: no top-level domain begins with a digit.
        let is_in_number = character == '.' && next.is_ascii_digit();
        if matches!(character, '@' | '.' | ':') && !is_in_number {
            broken.push('\u{200b}');
        }
    }
    broken
}

const LINKS_AND_MENTIONS: [&str; 6] = ["//", "](", "@all", "@channel", "@everyone", "@here"];
