//! Parses YAML text into a tree, with aliases and merge keys resolved, and prints a tree as YAML or JSON.

use std::collections::BTreeMap;
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, ScanError, StrInput, Tag};
use serde_json::json;

use super::Source;
use super::budget::Budget;
use super::node::{self, Location, Map, Node, Number, Value, Warnings};
use skep_base::text::{INVISIBLE_SPACES, TYPOGRAPHIC_QUOTES};
use skep_base::types::Status;

/// A parsed file.
pub struct Parsed {
    /// The documents of the file, without the empty ones.
    pub documents: Vec<Node>,
    /// The end of the file, to which a message about an empty file points.
    pub end: Location,
}

impl Parsed {
    /// Returns the file's only document. It fails unless there is exactly one, as `docker stack deploy` does.
    pub fn single(mut self) -> Result<Node, Status> {
        if let Some(second) = self.documents.get(1) {
            let error = second.error("a second YAML document begins");
            return Err(error.with_hint("give each its own file and its own -c"));
        }
        self.documents.pop().ok_or_else(|| self.end.error("the file is empty"))
    }

    /// Returns all documents. Compose treats each as a file of its own (compose-go's `loader/loader.go`).
    pub fn all(self, warnings: &mut Warnings) -> Vec<Node> {
        if self.documents.is_empty() {
            warnings.add(&self.end, "the file is empty");
        }
        self.documents
    }
}

/// Parses a file into its YAML documents. Empty documents are left out.
pub fn parse(source: &Source, budget: &Budget, warnings: &mut Warnings) -> Result<Parsed, Status> {
    let file = source.name.as_str();
    let text = source.text.as_str();
    budget.spend_on_file(source)?;
    warn_of_pasted_text(file, text, warnings);
    // This option makes the parser behave like libyaml. Docker's YAML library is a port of libyaml (go-yaml's README).
    let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    let mut reader = Reader {
        text,
        events: Parser::new_from_str_with_options(text, options),
        location: Location::in_file(file, 1),
        budget,
        warnings,
        anchors: BTreeMap::new(),
        values: 0,
        bytes: 0,
    };
    let mut documents = Vec::new();
    loop {
        match reader.next()? {
            Event::StreamEnd { .. } => break,
            event if event.is_node() => {
                let document = reader.node(event, 0)?;
                if !document.is_null() {
                    documents.push(document);
                }
            }
            _ => {}
        }
    }
    Ok(Parsed { documents, end: reader.location })
}

/// Warns of code fences and invisible characters, which often come from copying a web page. They cause syntax errors
/// that can point to the wrong line.
fn warn_of_pasted_text(file: &str, text: &str, warnings: &mut Warnings) {
    if let Some(index) = text.lines().position(|line| line.starts_with("```")) {
        warnings.add(&Location::in_file(file, index + 1), "a Markdown code fence is not YAML");
    }
    if let Some(index) = text.lines().position(has_invisible_space) {
        let message = "a no-break or zero-width space is part of a word, here and on any later line";
        warnings.add(&Location::in_file(file, index + 1), message);
    }
}

/// Warns if a value without quotes begins with a typographic quote, which its author has probably meant as a quote.
pub(super) fn warn_of_typographic_quote(unquoted: &str, at: &Location, warnings: &mut Warnings) {
    if unquoted.starts_with(TYPOGRAPHIC_QUOTES) {
        warnings.add(at, "a typographic quote is part of the value; to quote it, write \" or '");
    }
}

/// Returns whether `line` has a no-break or zero-width space. A line that is only a comment does not count.
fn has_invisible_space(line: &str) -> bool {
    let is_comment = line.trim_start().starts_with('#');
    !is_comment && line.contains(INVISIBLE_SPACES)
}

/// Builds nodes from the events of the YAML parser.
struct Reader<'a> {
    text: &'a str,
    events: Parser<'a, StrInput<'a>>,
    /// The location of the last event.
    location: Location,
    budget: &'a Budget,
    warnings: &'a mut Warnings,
    /// The nodes that have an anchor, by the parser's id for the anchor.
    anchors: BTreeMap<usize, Node>,
    /// The number of values so far, including the copies that aliases make.
    values: usize,
    /// The bytes of text so far, including the copies that aliases make.
    bytes: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, Status> {
        match self.events.next() {
            Some(Ok((event, span))) => {
                self.location.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => Err(self.syntax_error(&error)),
            None => Err(self.location.error("the file ends too early")),
        }
    }

    fn syntax_error(&self, error: &ScanError) -> Status {
        let location = Location { line: error.marker().line(), ..self.location.clone() };
        // The scanner reads ahead, and so can reach its own limit on nesting before this reader reaches a lower one.
        if matches!(error.kind(), granit_parser::ErrorKind::RecursionLimitExceeded) {
            return too_deep(&location);
        }
        if let Some(line) = self.line_of_tab(error) {
            let error = Location { line, ..location }.error("not valid YAML: the line is indented with a tab");
            return error.with_hint("indent with spaces");
        }
        location
            .error(format!("not valid YAML at column {}: {}", error.marker().col() + 1, error.info()))
            .with_hint("indent with spaces, and put a value in quotes if it contains `: ` or begins with a symbol")
    }

    /// If a tab has caused `error`, returns the number of the line with the tab. The error's own position does not
    /// help: it marks the start of the value, which can be several lines earlier.
    fn line_of_tab(&self, error: &ScanError) -> Option<usize> {
        let info = error.info().to_string();
        let error_line = error.marker().line();
        // If the error says "found a tab", the tab can be on the error's line or on any later line. For other errors
        // about tabs, only the error's line is searched.
        let last_line = if info.contains("found a tab") {
            usize::MAX
        } else if info.contains("tab") {
            error_line.max(1)
        } else {
            return None;
        };

        for (number, line) in (1..=last_line).zip(self.text.lines()) {
            let is_indented_with_tab = line.trim_start_matches(' ').starts_with('\t') && !line.trim().is_empty();
            if number >= error_line && is_indented_with_tab {
                return Some(number);
            }
        }
        None
    }

    /// Reads the node that begins with `event`, and everything below it.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Node, Status> {
        let location = self.location.clone();
        let anchor = event.anchor_id();
        let text_bytes = event.scalar().map_or(0, |(text, _)| text.len());
        self.count(text_bytes, depth)?;

        // A tag outside YAML's core schema must be `!reset` or `!override`.
        let own_tag = match event.tag() {
            Some(tag) if tag.core_suffix().is_none() => Some(merge_tag(tag, &location)?),
            _ => None,
        };

        if let Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } = &event {
            warn_of_typographic_quote(value, &location, self.warnings);
        }

        let value = match event {
            Event::Scalar { value, style, tag, .. } => scalar(value.into_owned(), style, tag.as_deref()),
            Event::SequenceStart { .. } => self.list(depth)?,
            Event::MappingStart { .. } => self.map(depth)?,
            // An alias is a copy of the anchored node. An anchor is recorded only once its node is complete.
            Event::Alias { anchor_id, .. } => {
                let Some(node) = self.anchors.get(&anchor_id).cloned() else {
                    return Err(location.error("an alias is inside its own anchor"));
                };
                self.count_copy(&node, depth)?;
                self.budget.spend_on_tree(&location, &node)?;
                return Ok(node);
            }
            _ => return Err(location.error("expected a value")),
        };
        self.budget.spend_on_value(&location, &value)?;
        let node = Node { location, value, tag: own_tag, misreading: None };

        // Keep a copy of an anchored node for its aliases.
        if let Some(anchor) = anchor {
            self.count_copy(&node, depth)?;
            self.budget.spend_on_tree(&node.location, &node)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Value, Status> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd { .. } => return Ok(Value::List(items)),
                event => items.push(self.node(event, depth + 1)?),
            }
        }
    }

    /// Reads the entries of a mapping whose start has just been read, and resolves its merge key.
    fn map(&mut self, depth: usize) -> Result<Value, Status> {
        let mut map = Map::new();
        loop {
            let key = match self.next()? {
                Event::MappingEnd { .. } => return resolve_merge_key(map, self.budget),
                event => self.node(event, depth + 1)?,
            };
            let Value::Scalar { text: name, .. } = key.value else {
                let hint = "put a value that begins with { in quotes";
                return Err(key.error("a key must be a string").with_hint(hint));
            };
            let event = self.next()?;
            let mut node = self.node(event, depth + 1)?;
            // Messages about the value point to the line of its key.
            node.location.line = key.location.line;
            set_key(&mut node, &name.as_str().into());
            if let Some(first) = map.get(&name) {
                let hint = if name == MERGE_KEY { "write <<: [*first, *second]" } else { "remove one of the two" };
                return Err(node.error(format!("the key is already on line {}", first.location.line)).with_hint(hint));
            }
            map.insert(name, node);
        }
    }

    /// Counts a copy of `node` against the limits of the file. Every copy counts, because a few lines of aliases can
    /// stand for billions of values.
    fn count_copy(&mut self, node: &Node, depth: usize) -> Result<(), Status> {
        match &node.value {
            Value::Null => self.count(0, depth),
            Value::Scalar { text, .. } => self.count(text.len(), depth),
            Value::List(items) => {
                self.count(0, depth)?;
                items.iter().try_for_each(|item| self.count_copy(item, depth + 1))
            }
            Value::Map(map) => {
                self.count(map.keys().map(String::len).sum(), depth)?;
                map.values().try_for_each(|item| self.count_copy(item, depth + 1))
            }
        }
    }

    /// Counts one value with `bytes` of text, and fails if the file is too large or too deeply nested.
    fn count(&mut self, bytes: usize, depth: usize) -> Result<(), Status> {
        self.values += 1;
        self.bytes += bytes;
        if depth > MAX_DEPTH {
            return Err(too_deep(&self.location));
        }
        if self.values > MAX_VALUES || self.bytes > MAX_EXPANDED_BYTES {
            let limit = format!("{MAX_VALUES} values or {} MiB", MAX_EXPANDED_BYTES >> 20);
            let error = self.location.error(format!("with its aliases expanded, the file exceeds {limit}"));
            return Err(error.with_hint("use fewer aliases, or split the stack"));
        }
        Ok(())
    }
}

/// Returns the tag `!reset` or `!override`. Any other tag outside YAML's core schema is an error.
fn merge_tag(tag: &Tag, location: &Location) -> Result<node::Tag, Status> {
    let written = tag.original();
    let known = [node::Tag::Reset, node::Tag::Override].into_iter().find(|known| known.name() == written);
    known.ok_or_else(|| location.error(format!("the tag {written:.40} is not supported")))
}

/// Returns the value of a scalar. It counts as plain if it has neither quotes nor the tag `!!str`.
fn scalar(text: String, style: ScalarStyle, tag: Option<&Tag>) -> Value {
    let is_tagged_as_string = tag.is_some_and(|tag| tag.is_yaml_core_schema_tag("str"));
    let is_plain = matches!(style, ScalarStyle::Plain { .. }) && !is_tagged_as_string;
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" if is_plain => Value::Null,
        _ => Value::Scalar { text, is_plain },
    }
}

/// Records the key under which `node` was written, for use in messages. The items of a list get the list's key.
fn set_key(node: &mut Node, key: &Rc<str>) {
    node.location.key = key.clone();
    if let Value::List(items) = &mut node.value {
        for item in items {
            set_key(item, key);
        }
    }
}

/// Resolves the merge key in `map`: `<<: [*first, *second]` is replaced by the entries of `first` and `second`.
///
/// If keys clash, an entry of `map` itself wins over `first`, and `first` wins over `second`.
fn resolve_merge_key(mut map: Map, budget: &Budget) -> Result<Value, Status> {
    let sources = match map.remove(MERGE_KEY) {
        Some(Node { value: Value::List(items), .. }) => items,
        Some(mapping) => vec![mapping],
        None => Vec::new(),
    };
    for source in sources {
        let Value::Map(entries) = source.value else { return Err(source.mismatch("a mapping")) };
        budget.spend(&source.location, entries.len(), 0)?;
        for (key, node) in entries {
            map.entry(key).or_insert(node);
        }
    }
    Ok(Value::Map(map))
}

/// Prints the tree as a stack file. Each `$` in a value is doubled, so that reading the text gives the same tree.
pub fn print(node: &Node) -> String {
    lines(node).into_iter().map(|line| line + "\n").collect()
}

/// Returns `node` as lines of YAML, without their line breaks.
fn lines(node: &Node) -> Vec<String> {
    match &node.value {
        Value::Null => vec!["null".to_owned()],
        // A number or a boolean is printed as it was written.
        Value::Scalar { text, .. } if !to_json(node).is_string() => vec![text.clone()],
        Value::Scalar { text, .. } => vec![quoted(&text.replace('$', "$$"))],
        Value::List(items) if items.is_empty() => vec!["[]".to_owned()],
        Value::Map(map) if map.is_empty() => vec!["{}".to_owned()],
        Value::List(items) => items.iter().flat_map(|item| indented("- ", item)).collect(),
        Value::Map(map) => map.iter().flat_map(|(key, node)| entry_lines(&quoted(key), node)).collect(),
    }
}

/// Returns the lines of one entry of a mapping. A list or a mapping with content begins on the line below the key.
fn entry_lines(key: &str, node: &Node) -> Vec<String> {
    let is_block = match &node.value {
        Value::List(items) => !items.is_empty(),
        Value::Map(map) => !map.is_empty(),
        Value::Null | Value::Scalar { .. } => false,
    };
    if is_block {
        let mut entry = vec![format!("{key}:")];
        entry.extend(indented("  ", node));
        entry
    } else {
        indented(&format!("{key}: "), node)
    }
}

/// Returns the lines of `node`, with the prefix `first` before the first line and two spaces before the others.
fn indented(first: &str, node: &Node) -> Vec<String> {
    let mut indented_lines = Vec::new();
    for (index, line) in lines(node).into_iter().enumerate() {
        let prefix = if index == 0 { first } else { "  " };
        indented_lines.push(format!("{prefix}{line}"));
    }
    indented_lines
}

/// Puts `text` in quotes. The quotes are left out only if every YAML reader would still read `text` as a string.
fn quoted(text: &str) -> String {
    const KEYWORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
    let is_word = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
        && text.chars().all(|character| character.is_ascii_alphanumeric() || "_-./:=@".contains(character))
        && !text.ends_with(':');
    if is_word && !KEYWORDS.contains(&text.to_ascii_lowercase().as_str()) {
        return text.to_owned();
    }

    // A JSON string is also a valid YAML string, once a few more characters are escaped.
    let json_string = json!(text).to_string();
    json_string.chars().map(escape_for_yaml).collect()
}

/// Escapes the characters that JSON leaves alone but that are unsafe in YAML output. Each of them is forbidden in YAML,
/// counts as a line break there, or makes a terminal reorder text. Any other character is returned unchanged.
fn escape_for_yaml(character: char) -> String {
    match character {
        '\u{7f}'..='\u{9f}'
        | '\u{61c}'
        | '\u{200e}'
        | '\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2066}'..='\u{206f}'
        | '\u{feff}' => format!("\\u{:04x}", u32::from(character)),
        _ => character.to_string(),
    }
}

/// Converts the tree to JSON. Only a scalar without quotes can become a number or a boolean.
pub fn to_json(node: &Node) -> serde_json::Value {
    match &node.value {
        Value::Null => serde_json::Value::Null,
        Value::Scalar { text, is_plain } => match node.number() {
            Some(Number::Integer(integer)) => match i64::try_from(integer) {
                Ok(integer) => json!(integer),
                // An integer that does not fit stays a string.
                Err(_) => json!(text),
            },
            Some(Number::Float(float)) => json!(float),
            None if *is_plain && text == "true" => json!(true),
            None if *is_plain && text == "false" => json!(false),
            None => json!(text),
        },
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(map) => map.iter().map(|(key, child)| (key.clone(), to_json(child))).collect(),
    }
}

fn too_deep(at: &Location) -> Status {
    at.error(format!("values are nested more than {MAX_DEPTH} deep"))
}

const MERGE_KEY: &str = "<<";
const MAX_DEPTH: usize = 64;
pub const MAX_VALUES: usize = 250_000;
pub const MAX_EXPANDED_BYTES: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<serde_json::Value, String> {
        let source = Source { name: "f".to_owned(), text: text.to_owned() };
        let parsed = parse(&source, &Budget::default(), &mut Warnings::default());
        parsed.and_then(Parsed::single).map(|node| to_json(&node)).map_err(|status| status.message)
    }

    #[test]
    fn own_keys_win_over_merged_ones_and_then_the_first_mapping() {
        let tree = check("a: &a {x: 1, y: 1}\nb: &b {<<: *a, y: 2, z: 2}\nc: {x: 3, <<: [*b, {z: 4, w: 4}]}");
        assert_eq!(tree.map(|tree| tree["c"].clone()), Ok(json!({ "x": 3, "y": 2, "z": 2, "w": 4 })));
    }

    #[test]
    fn only_plain_scalars_have_a_type() {
        let tree = check("---\n[0440, '0440', !!str 1, yes, true, ~, '~', 22:22]\n---\n");
        assert_eq!(tree, Ok(json!([288, "0440", "1", "yes", true, null, "~", "22:22"])));
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, start) in [
            ("a: 1\nb: 2\na: 3", "f, line 3: a: the key is already on line 1"),
            ("a: 1\nb: *missing", "f, line 2: not valid YAML"),
            ("a:\n\tb: 1", "f, line 2: not valid YAML"),
            ("a:\n  b: x\n\tc: 1", "f, line 3: not valid YAML: the line is indented with a tab"),
            ("a:\n  b: x\n\n \tc: 1", "f, line 4: not valid YAML: the line is indented with a tab"),
            ("a:\n  b: 'x'\n\tc: 1", "f, line 3: not valid YAML: the line is indented with a tab"),
            ("a: &a [1,\n *a]", "f, line 2: an alias is inside its own anchor"),
            ("a: 1\nb: {{.Node.ID}}", "f, line 2: a key must be a string"),
            ("a: 1\n---\nb: 2", "f, line 3: a second YAML document"),
            ("a: !merge []", "f, line 1: the tag !merge"),
            ("a:\n  <<: 1", "f, line 2: <<: expected a mapping"),
            ("", "f, line 1: the file is empty"),
        ] {
            let error = check(text).expect_err(text);
            assert!(error.starts_with(start), "{error}");
        }
    }

    #[test]
    fn aliases_cannot_make_a_tree_large_or_deep() {
        let chain = |first: &str, next: &str, links: usize| {
            let link = |n: usize| format!("k{n}: &k{n} {}\n", next.replace('*', &format!("*k{}", n - 1)));
            check(&format!("k0: &k0 {first}\n{}", (1..=links).map(link).collect::<String>())).expect_err(next)
        };
        assert!(chain("x", "[*,*,*,*,*,*,*,*,*]", 12).contains("exceeds 250000 values"));
        assert!(chain(&"x".repeat(100_000), "[*,*,*,*,*,*,*,*,*]", 3).contains("or 16 MiB"));
        assert!(chain("x", "[[[[*]]]]", 20).contains("nested more than 64 deep"));
        for opening in ["- ", "["] {
            assert!(check(&opening.repeat(100_000)).is_err_and(|error| error.contains("nested more than 64 deep")));
        }
    }
}
