//! The tree of a stack file. Every node knows its file and line, also after files are merged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::rc::Rc;

use skep_base::sys::order::Order as _;
use skep_base::types::{Code, Status};

/// A YAML value and where it was written.
#[derive(Clone, Debug)]
pub struct Node {
    pub location: Location,
    pub value: Value,
    pub tag: Option<Tag>,
    /// What the file has, if Docker's rules have made something else of it.
    pub misreading: Option<Rc<Misreading>>,
}

/// The way in which a value differs from the text in its file.
#[derive(Debug)]
pub enum Misreading {
    /// A number without quotes is spelled differently, as `1.10` becomes `1.1`.
    Number { written: String },
    /// A command ends at a shell operator. `written` is `None` if it refers to a variable, which may be a password.
    Cut { operator: char, written: Option<String> },
    /// A variable without a default is not set, and has become an empty text.
    Unset { variable: String },
}

/// A YAML tag that controls how files are merged. [`super::tags`] explains both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    Reset,
    Override,
}

#[derive(Clone, Debug)]
pub enum Value {
    Null,
    /// A single value, with its text as it was written. A plain value has no quotes. Only a plain value can be a YAML
    /// number or boolean: `80` is a number, but `"80"` is a string.
    Scalar {
        text: String,
        is_plain: bool,
    },
    List(Vec<Node>),
    Map(Map),
}

pub type Map = BTreeMap<String, Node>;

/// The file, line and key to which a message points.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub file: Rc<str>,
    /// The line number, counted from 1. It is 0 if the source is not a text file.
    pub line: usize,
    /// The innermost key that contains the value, such as `ports` for a port. The key is empty at the top level.
    pub key: Rc<str>,
    /// The other files, each with its line, that add to this mapping or list. A message about the merged value names
    /// them too, because the fault may be in any of them.
    pub other_files: Vec<(Rc<str>, usize)>,
}

/// The warnings about a stack's files. Each text appears once, with a count if it applies to several locations.
#[derive(Debug, Default)]
pub struct Warnings {
    by_text: BTreeMap<String, Warning>,
}

#[derive(Debug)]
struct Warning {
    /// The number of warnings that were added before this one.
    position: usize,
    /// The locations to which the warning applies. Each counts once, however often a YAML alias repeats it.
    places: BTreeSet<Location>,
    /// Whether the warning is about a harmless line. See [`Warnings::remark`].
    is_remark: bool,
}

/// A number as Docker's YAML library, go-yaml, reads it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Integer(i128),
    Float(f64),
}

/// An integer type that [`Node::integer`] can return.
pub trait Integer: TryFrom<i128> {
    /// The least and the greatest value of the type.
    const RANGE: (i128, i128);
}

macro_rules! integers {
    ($($kind:ty),*) => {
        $(impl Integer for $kind {
            const RANGE: (i128, i128) = (<$kind>::MIN as i128, <$kind>::MAX as i128);
        })*
    };
}

integers!(u16, u32, u64, i64);

impl Node {
    /// Returns a node with another value at the same location.
    pub fn with(&self, value: Value) -> Self {
        Self { location: self.location.clone(), value, tag: None, misreading: None }
    }

    /// Notes that this value differs from the text in its file.
    pub fn misread_as(self, misreading: Misreading) -> Self {
        Self { misreading: Some(Rc::new(misreading)), ..self }
    }

    /// Passes the misreading of `source`, from which this value was derived, on to this value.
    pub fn derived_from(self, source: &Self) -> Self {
        Self { misreading: source.misreading.clone(), ..self }
    }

    /// Returns a string at the same location.
    pub fn with_text(&self, text: impl Into<String>) -> Self {
        self.with(Value::Scalar { text: text.into(), is_plain: false })
    }

    /// Returns a number or a boolean at the same location.
    pub fn with_plain(&self, value: impl Display) -> Self {
        self.with(Value::Scalar { text: value.to_string(), is_plain: true })
    }

    /// Returns a mapping at the same location.
    pub fn with_map<K: Into<String>>(&self, entries: impl IntoIterator<Item = (K, Self)>) -> Self {
        let mut map = Map::new();
        for (key, node) in entries {
            map.insert(key.into(), node);
        }
        self.with(Value::Map(map))
    }

    pub fn error(&self, why: impl Display) -> Status {
        self.location.error(why)
    }

    pub const fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Returns whether the value is the empty string.
    pub fn is_empty_text(&self) -> bool {
        matches!(&self.value, Value::Scalar { text, .. } if text.is_empty())
    }

    /// Returns the value under `key` in a mapping. Returns `None` if the key is absent or its value is null.
    pub fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(map) = &self.value else { return None };
        map.get(key).filter(|node| !node.is_null())
    }

    /// Follows the keys in `path` through nested mappings. Returns `None` if a value on the way is absent or null.
    pub fn at_path(&self, path: &[&str]) -> Option<&Self> {
        let mut node = self;
        for key in path {
            node = node.get(key)?;
        }
        Some(node)
    }

    /// Returns the items of the list under `key`. There are none if the key is absent or its value is null. Any other
    /// value that is not a list is an error.
    pub fn optional_list(&self, key: &str) -> Result<&[Self], Status> {
        match self.get(key) {
            Some(node) => node.list(),
            None => Ok(&[]),
        }
    }

    /// Returns the entries of the mapping under `key`. There are none if `key` holds anything else.
    pub fn entries_of<'a>(&'a self, key: &str) -> impl Iterator<Item = (&'a String, &'a Self)> + use<'a> {
        let map = match self.get(key) {
            Some(Self { value: Value::Map(map), .. }) => Some(map),
            _ => None,
        };
        map.into_iter().flatten()
    }

    /// Returns the items of the list under `key`. There are none if `key` holds anything else.
    pub fn items_of(&self, key: &str) -> &[Self] {
        match self.get(key) {
            Some(Self { value: Value::List(items), .. }) => items,
            _ => &[],
        }
    }

    /// Returns the items of a list, or the values of a mapping.
    pub fn children(&self) -> impl Iterator<Item = &Self> {
        // At most one of these two iterators has any items.
        let list_items = match &self.value {
            Value::List(items) => items.as_slice(),
            _ => &[],
        };
        let map_values = match &self.value {
            Value::Map(map) => Some(map.values()),
            _ => None,
        };
        list_items.iter().chain(map_values.into_iter().flatten())
    }

    /// Returns whether both nodes have the same content, wherever they were written.
    pub fn is_same(&self, other: &Self) -> bool {
        let has_same_shape = match (&self.value, &other.value) {
            (Value::Null, Value::Null) => true,
            (Value::Scalar { text, .. }, Value::Scalar { text: other_text, .. }) => text == other_text,
            (Value::List(items), Value::List(other_items)) => items.len() == other_items.len(),
            (Value::Map(map), Value::Map(other_map)) => map.keys().eq(other_map.keys()),
            _ => false,
        };
        has_same_shape && self.children().zip(other.children()).all(|(child, other_child)| child.is_same(other_child))
    }

    /// Returns the text of any scalar as it was written, so a number is accepted where a string is expected.
    pub fn text(&self) -> Result<&str, Status> {
        match &self.value {
            Value::Scalar { text, .. } => Ok(text),
            _ => Err(self.mismatch("a string")),
        }
    }

    /// Parses the text of a scalar with `parser`, and adds the location to its error.
    pub fn parse<T>(&self, parser: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Status> {
        parser(self.text()?).map_err(|why| self.error(why))
    }

    /// Returns the value as a number. Returns `None` unless the value is a YAML number without quotes.
    pub fn number(&self) -> Option<Number> {
        match &self.value {
            Value::Scalar { text, is_plain: true } => Number::parse(text),
            _ => None,
        }
    }

    /// Returns the value as an integer. A number in quotes or from a variable is always decimal.
    pub fn integer<T: Integer>(&self) -> Result<T, Status> {
        let integer: i128 = if let Some(Number::Integer(integer)) = self.number() {
            integer
        } else if let Ok(text) = self.text()
            && let Ok(decimal) = text.parse()
        {
            decimal
        } else {
            return Err(self.error("expected a whole number"));
        };
        let (min, max) = T::RANGE;
        T::try_from(integer)
            .map_err(|_| self.error(format!("{integer} is out of range; it must be from {min} to {max}")))
    }

    pub fn boolean(&self) -> Result<bool, Status> {
        let text = self.text().unwrap_or_default();
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            _ => Err(self.error("expected true or false")),
        }
    }

    pub fn list(&self) -> Result<&[Self], Status> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ => Err(self.mismatch("a list")),
        }
    }

    pub fn map(&self) -> Result<&Map, Status> {
        match &self.value {
            Value::Map(map) => Ok(map),
            _ => Err(self.mismatch("a mapping")),
        }
    }

    /// Returns the error for a value that is not of the `expected` kind, such as "a list".
    pub fn mismatch(&self, expected: &str) -> Status {
        let (found, hint) = match self.value {
            Value::Null => ("nothing", "give it a value, or remove it"),
            Value::Scalar { .. } => ("a single value", "check the indentation, and that a space follows each : and -"),
            Value::List(_) => ("a list", "check the indentation and the dashes"),
            Value::Map(_) => ("a mapping", "put a value in quotes if it begins with { or contains `: `"),
        };
        self.error(format!("expected {expected}, found {found}")).with_hint(hint)
    }
}

impl Tag {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Reset => "!reset",
            Self::Override => "!override",
        }
    }
}

impl Location {
    pub fn in_file(file: &str, line: usize) -> Self {
        Self { file: file.into(), line, key: "".into(), other_files: Vec::new() }
    }

    /// Notes that the value at `other` was merged with the value at this location.
    pub fn merge(&mut self, other: &Self) {
        let mut places = vec![(other.file.clone(), other.line)];
        places.extend_from_slice(&other.other_files);
        for (file, line) in places {
            let is_named = file == self.file || self.other_files.iter().any(|(named, _)| *named == file);
            if !is_named {
                self.other_files.push((file, line));
            }
        }
    }

    pub fn error(&self, why: impl Display) -> Status {
        Status::new(Code::InvalidArgument, format!("{self}: {why}"))
    }
}

impl Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file)?;
        if self.line != 0 {
            write!(f, ", line {}", self.line)?;
        }
        for (file, line) in &self.other_files {
            write!(f, " and {file}, line {line}")?;
        }
        if !self.key.is_empty() {
            write!(f, ": {:.80}", self.key)?;
        }
        Ok(())
    }
}

impl Warnings {
    /// Adds a warning about a line in a file.
    pub fn add(&mut self, location: &Location, what: impl Display) {
        self.entry(what.to_string()).places.insert(location.clone());
    }

    /// Adds a remark, which is a warning about a harmless line. A deploy that changes nothing need not show remarks.
    pub fn remark(&mut self, location: &Location, what: impl Display) {
        let warning = self.entry(what.to_string());
        warning.places.insert(location.clone());
        warning.is_remark = true;
    }

    /// Removes the remarks, and returns their messages.
    pub fn take_remarks(&mut self) -> Vec<String> {
        let all_warnings = std::mem::take(&mut self.by_text);
        let (remarks, other_warnings) = all_warnings.into_iter().partition(|(_, warning)| warning.is_remark);
        self.by_text = other_warnings;
        Self { by_text: remarks }.messages()
    }

    /// Adds a warning that does not refer to a line in a file.
    pub fn push(&mut self, message: String) {
        self.entry(message);
    }

    /// Returns the messages in the order in which the warnings were first added.
    pub fn messages(&self) -> Vec<String> {
        let mut all: Vec<_> = self.by_text.iter().collect();
        all.order_by_key(|(_, warning)| warning.position);
        all.into_iter().map(|(text, warning)| warning.message(text)).collect()
    }

    fn entry(&mut self, text: String) -> &mut Warning {
        let position = self.by_text.len();
        self.by_text.entry(text).or_insert(Warning { position, places: BTreeSet::new(), is_remark: false })
    }
}

impl Warning {
    /// Formats the warning with its first location. The message also lists the keys of the other locations, because
    /// many warnings make sense only together with their key.
    fn message(&self, text: &str) -> String {
        const MAX_KEYS: usize = 20;
        let Some(first) = self.places.first() else { return text.to_owned() };

        // List each further key once. After `MAX_KEYS` keys, an ellipsis stands for the rest.
        let mut seen_keys = BTreeSet::from([&*first.key]);
        let mut other_keys = Vec::new();
        for place in &self.places {
            let key = &*place.key;
            if key.is_empty() || !seen_keys.insert(key) {
                continue;
            }
            if other_keys.len() == MAX_KEYS {
                other_keys.push("...".to_owned());
                break;
            }
            other_keys.push(format!("{key:.80}"));
        }

        match self.places.len() {
            1 => format!("{first}: {text}"),
            count if other_keys.is_empty() => format!("{first}: {text} ({count} times)"),
            count => format!("{first}: {text} ({count} times; also at {})", other_keys.join(", ")),
        }
    }
}

impl Number {
    /// Parses a number of YAML 1.2. Like go-yaml's `resolve.go`, it also accepts three forms of YAML 1.1: underscores,
    /// `0b`, and octal numbers with a leading 0.
    fn parse(text: &str) -> Option<Self> {
        if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
            return None;
        }
        let text = text.replace('_', "").to_ascii_lowercase();
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
        let (radix, digits) = split_radix(unsigned);
        // `from_str_radix` would accept a `+` before the digits, but a text such as `0x+1` is no number.
        if !digits.starts_with('+')
            && let Ok(magnitude) = u64::from_str_radix(digits, radix)
        {
            let magnitude = i128::from(magnitude);
            return Some(Self::Integer(if text.starts_with('-') { -magnitude } else { magnitude }));
        }
        let float: f64 = text.parse().ok()?;
        if float.is_finite() { Some(Self::Float(float)) } else { None }
    }
}

/// Returns the radix that the prefix of a number gives, and the digits after the prefix.
fn split_radix(number: &str) -> (u32, &str) {
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)] {
        if let Some(digits) = number.strip_prefix(prefix)
            && !digits.is_empty()
        {
            return (radix, digits);
        }
    }
    (10, number)
}

/// Prints the number as Go's `%v` does.
impl Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Integer(integer) => write!(f, "{integer}"),
            Self::Float(float) => {
                let needs_no_exponent = float == 0.0 || (1e-4..1e6).contains(&float.abs());
                if needs_no_exponent {
                    return write!(f, "{float}");
                }
                // Unlike Rust, Go gives the exponent a sign and at least two digits.
                let scientific = format!("{float:e}");
                let (mantissa, exponent) = scientific.split_once('e').ok_or(fmt::Error)?;
                let exponent: i32 = exponent.parse().map_err(|_| fmt::Error)?;
                write!(f, "{mantissa}e{exponent:+03}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_at_many_places_is_one_warning_with_its_first_place_and_a_count() {
        let mut warnings = Warnings::default();
        let places = [
            (9, "pid", "x"),
            (7, "ip", "y"),
            (3, "pid", "x"),
            (3, "pid", "x"),
            (5, "uts", "x"),
            (8, "ip", "y"),
            (1, "a", "z"),
        ];
        for (line, key, text) in places {
            warnings.add(&Location { key: key.into(), ..Location::in_file("f", line) }, text);
            warnings.push("w".to_owned());
        }
        let expected =
            ["f, line 3: pid: x (3 times; also at uts)", "w", "f, line 7: ip: y (2 times)", "f, line 1: a: z"];
        assert_eq!(warnings.messages(), expected);
    }

    /// The expected values are what docker 28.2 sends for them in `environment`.
    #[test]
    fn numbers_are_read_and_printed_as_docker_does() {
        for (text, printed) in [
            ("0", "0"),
            ("0440", "288"),
            ("089", "89"),
            ("0x1F", "31"),
            ("0o17", "15"),
            ("0b11", "3"),
            ("1_000", "1000"),
            ("+5", "5"),
            ("-0", "0"),
            ("1.10", "1.1"),
            (".5", "0.5"),
            ("5.", "5"),
            ("1e3", "1000"),
            ("1000000.0", "1e+06"),
            ("0.00001", "1e-05"),
            ("123456789012345678901234", "1.2345678901234569e+23"),
        ] {
            assert_eq!(Number::parse(text).map(|number| number.to_string()).as_deref(), Some(printed), "{text}");
        }
        for text in ["", "22:22", "1.2.3", "-inf", "1e999", "0+7", "_1", "512M", "-"] {
            assert_eq!(Number::parse(text), None, "{text}");
        }
    }
}
