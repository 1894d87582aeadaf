//! Parses the short forms that pack several values into one string: commands, ports and mounts.
//!
//! [`super::expand`] puts the results into the tree.

use serde_json::json;

use super::Dialect;
use super::expand::child;
use super::node::{Node, Value, Warnings};
use super::yaml::MAX_VALUES;
use crate::syntax::mounts::PROPAGATIONS;
use crate::syntax::ports;
use skep_base::types::Status;
use skep_base::types::object::PortConfig;
use skep_manager::settings::limits::MAX_PORTS;

/// Splits a command into words. If it stops early at a shell operator such as `|`, it returns that operator too.
///
/// The stack dialect follows google/shlex, which docker/cli uses. Unlike in a shell, a backslash in double quotes
/// escapes any character, even a line break.
///
/// Compose's dialect follows go-shellwords, which compose-go uses. It has no comments, keeps `$(...)` and backquotes in
/// one word, and stops at a shell operator.
pub fn split_words(text: &str, dialect: Dialect) -> Result<(Vec<String>, Option<char>), String> {
    let is_compose = dialect == Dialect::Compose;
    let mut splitter = WordSplitter::default();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if splitter.finished_words.len() > MAX_VALUES {
            return Err(format!("more than {MAX_VALUES} words"));
        }

        let is_between_words = splitter.current_word.is_none();
        if character == '\\' && splitter.allows_escapes() {
            let escaped = characters.next().ok_or("the text ends in a backslash")?;
            splitter.append(escaped);
        } else if splitter.is_in_quote() {
            splitter.read_quoted(character);
        } else if is_compose && SHELL_OPERATORS.contains(&character) {
            // A final semicolon cuts nothing off.
            let is_final_semicolon = character == ';' && characters.as_str().trim().is_empty();
            return Ok((splitter.finish_at_operator(character), (!is_final_semicolon).then_some(character)));
        } else if !is_compose && character == '#' && is_between_words {
            // A comment is skipped up to the end of its line.
            characters.find(|skipped| *skipped == '\n');
        } else {
            splitter.read_unquoted(character, is_compose);
        }
    }
    Ok((splitter.finish()?, None))
}

/// The characters at which a command ends in Compose's dialect, unless they are quoted or escaped.
const SHELL_OPERATORS: [char; 5] = [';', '&', '|', '<', '>'];

/// The state of `split_words` between two characters. Backquotes and `$(...)` count as quotes here.
#[derive(Default)]
struct WordSplitter {
    finished_words: Vec<String>,
    /// The word that is being read. It is `None` between words.
    current_word: Option<String>,
    /// The character that will close the open quote. It is `None` outside quotes.
    closing_character: Option<char>,
}

impl WordSplitter {
    fn is_in_quote(&self) -> bool {
        self.closing_character.is_some()
    }

    /// Returns whether a backslash escapes the next character. It does so outside quotes and in double quotes.
    fn allows_escapes(&self) -> bool {
        matches!(self.closing_character, None | Some('"'))
    }

    /// Appends `character` to the current word. Between words, the character begins a new word.
    fn append(&mut self, character: char) {
        self.current_word.get_or_insert_default().push(character);
    }

    /// Reads one character inside a quote.
    fn read_quoted(&mut self, character: char) {
        if self.closing_character == Some(character) {
            self.closing_character = None;
            // A closing quotation mark is dropped, while a closing backquote or parenthesis stays in the word.
            if matches!(character, '"' | '\'') {
                return;
            }
        }
        self.append(character);
    }

    /// Reads one character outside quotes. The character opens a quote, ends the current word, or is part of a word.
    fn read_unquoted(&mut self, character: char, is_compose: bool) {
        let follows_dollar = self.current_word.as_ref().is_some_and(|word| word.ends_with('$'));
        match character {
            '"' | '\'' => {
                // A quote begins a word, even if the quote is empty.
                self.current_word.get_or_insert_default();
                self.closing_character = Some(character);
            }
            '`' if is_compose => {
                self.append(character);
                self.closing_character = Some('`');
            }
            '(' if is_compose && follows_dollar => {
                self.append(character);
                self.closing_character = Some(')');
            }
            ' ' | '\t' | '\r' | '\n' => self.end_word(),
            _ => self.append(character),
        }
    }

    /// Moves the current word, if there is one, to the finished words.
    fn end_word(&mut self) {
        if let Some(word) = self.current_word.take() {
            self.finished_words.push(word);
        }
    }

    /// Returns the words that come before the shell operator `operator`.
    fn finish_at_operator(mut self, operator: char) -> Vec<String> {
        let Some(last_word) = self.current_word else { return self.finished_words };
        // The number in `2>` is a file descriptor. It belongs to the operator, so it is not a word.
        let is_descriptor = operator == '>' && last_word.starts_with(|first: char| first.is_ascii_digit());
        if !is_descriptor {
            self.finished_words.push(last_word);
        }
        self.finished_words
    }

    /// Returns all words at the end of the text. Fails if a quote is still open.
    fn finish(mut self) -> Result<Vec<String>, String> {
        if self.is_in_quote() {
            return Err("a quote is not closed".to_owned());
        }
        self.end_word();
        Ok(self.finished_words)
    }
}

/// Returns the long form of a service's `ports`. A range becomes one item for each port.
///
/// In Compose's dialect, a range with a single target, such as `8000-8010:80`, stays one item. [`super::ranges`] later
/// chooses one port from it.
pub fn port_list(node: &Node, dialect: Dialect) -> Result<Node, Status> {
    let mut expanded = Vec::new();
    for item in node.list()? {
        refuse_split_short_form(item, "8080:80", starts_like_port)?;
        let is_long_form = matches!(item.value, Value::Map(_));
        if is_long_form {
            expanded.push(item.clone());
        } else {
            push_long_ports(item, dialect, &mut expanded)?;
        }
    }
    Ok(node.with(Value::List(expanded)))
}

/// Returns whether `key` starts with a digit or a variable, as the short form of a port does.
fn starts_like_port(key: &str) -> bool {
    key.starts_with(|first: char| first.is_ascii_digit() || first == '$')
}

/// Parses `item`, a port or a range of ports in short form, and appends the long form of each port to `expanded`.
fn push_long_ports(item: &Node, dialect: Dialect, expanded: &mut Vec<Node>) -> Result<(), Status> {
    let (address, port_text) = split_address(item, dialect)?;
    let range = ports::parse(port_text).map_err(|why| item.error(why))?;

    // In Compose's dialect, a range with a single target, such as `8000-8010:80`, stays one item.
    let has_single_target = !range.target_text().contains('-');
    let stays_one_item = dialect == Dialect::Compose && range.count() > 1 && has_single_target;
    let item_count = if stays_one_item { 1 } else { range.count() };
    if expanded.len() + item_count > MAX_PORTS {
        return Err(item.error(format!("a service publishes at most {MAX_PORTS} ports")));
    }

    // In Compose's dialect no default mode is filled in here, because the default depends on the service.
    let has_mode = dialect == Dialect::Stack || port_text.to_ascii_lowercase().contains("mode=");
    for port in range.iter().take(item_count) {
        let mut long_form = long_port(item, &port, address, has_mode);
        if stays_one_item && let Some(published) = child(&mut long_form, "published") {
            let first = port.published_port as usize;
            let last = first + range.count() - 1;
            *published = item.with_text(format!("{first}-{last}"));
        }
        expanded.push(long_form.derived_from(item));
    }
    Ok(())
}

/// Splits the short form of a port, `[ADDRESS:]PUBLISHED:TARGET`, into the address and the rest. The address is `None`
/// if it is absent or 0.0.0.0. Only Compose's dialect allows any other address.
fn split_address(item: &Node, dialect: Dialect) -> Result<(Option<&str>, &str), Status> {
    let text = item.text()?;
    // The address ends at the second colon from the right, because an IPv6 address has colons of its own.
    let Some((colon, _)) = text.rmatch_indices(':').nth(1) else { return Ok((None, text)) };
    let written_address = &text[..colon];
    let port_text = &text[colon + 1..];
    if dialect != Dialect::Compose && written_address != "0.0.0.0" {
        return Err(item.error(WITHOUT_ADDRESS).with_hint(WITH_COMPOSE));
    }
    match written_address.trim_matches(['[', ']']) {
        "" | "0.0.0.0" => Ok((None, port_text)),
        address => Ok((Some(address), port_text)),
    }
}

/// Refuses a short form with a space after its colon, such as `- 80: 80`. YAML reads such an item as a mapping.
///
/// The long form is a mapping too, so `is_short` tells the two forms apart by the key. For a port, `is_short` is true
/// for `80` and false for `target`.
pub fn refuse_split_short_form(item: &Node, example: &str, is_short: impl Fn(&str) -> bool) -> Result<(), Status> {
    let Value::Map(map) = &item.value else { return Ok(()) };
    let is_split = map.len() == 1 && map.keys().all(|key| is_short(key));
    if !is_split {
        return Ok(());
    }
    let error = item.error("a space or line break after a colon makes this a mapping");
    Err(error.with_hint(format!("write it without spaces, such as \"{example}\"")))
}

/// Returns the long form of one port, at the location of `at`.
fn long_port(at: &Node, port: &PortConfig, address: Option<&str>, has_mode: bool) -> Node {
    // The long form spells a protocol or a mode the same way as JSON does.
    let text_node = |value: serde_json::Value| at.with_text(value.as_str().unwrap_or_default());
    let protocol = text_node(json!(port.protocol));
    let mut keys = vec![("target", at.with_plain(port.target_port)), ("protocol", protocol)];
    if has_mode {
        let mode = text_node(json!(port.publish_mode));
        keys.push(("mode", mode));
    }
    if port.published_port != 0 {
        keys.push(("published", at.with_plain(port.published_port)));
    }
    if let Some(address) = address {
        keys.push(("host_ip", at.with_text(address)));
    }
    at.with_map(keys)
}

/// Returns the long form of the mount `[SOURCE:]TARGET[:OPTION,...]`. The source is a path if it begins with `/`, `.`
/// or `~`, and otherwise a volume.
pub fn short_volume(item: &Node, warnings: &mut Warnings) -> Result<Node, Status> {
    let parts: Vec<&str> = item.text()?.split(':').collect();
    if parts.len() > 3 || parts.contains(&"") {
        return Err(item.error("expected [SOURCE:]TARGET[:OPTIONS], such as data:/var/lib/data:ro"));
    }
    let (source, target) = if parts.len() == 1 { (None, parts[0]) } else { (Some(parts[0]), parts[1]) };
    let is_bind = source.is_some_and(|source| source.starts_with(['/', '.', '~']));
    let kind = if is_bind { "bind" } else { "volume" };
    let mut keys = vec![("type", item.with_text(kind)), ("target", item.with_text(target))];
    if let Some(source) = source {
        keys.push(("source", item.with_text(source)));
    }
    let options: Vec<&str> = match parts.get(2) {
        Some(option_list) => option_list.split(',').collect(),
        None => Vec::new(),
    };
    for option in options {
        match option {
            "ro" | "rw" => keys.push(("read_only", item.with_plain(option == "ro"))),
            "nocopy" => keys.push(("volume", item.with_map([("nocopy", item.with_plain(true))]))),
            // Docker ignores these options too (docker/cli's `internal/volumespec/volumespec.go`).
            "z" | "Z" | "cached" | "delegated" | "consistent" => {
                warnings.remark(&item.location, format!("the option {option} has no effect in a stack"));
            }
            _ if PROPAGATIONS.iter().any(|(name, _)| *name == option) => {
                keys.push(("bind", item.with_map([("propagation", item.with_text(option))])));
            }
            _ => {
                let hint = "the options are ro, rw, nocopy, and a propagation such as rslave";
                return Err(item.error(format!("unknown option {option:.40}")).with_hint(hint));
            }
        }
    }
    Ok(item.with_map(keys))
}

pub const WITHOUT_ADDRESS: &str = "a port is published on each node's own address; leave out the IP address";
pub const WITH_COMPOSE: &str = "it works with --compose";
