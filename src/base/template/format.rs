//! `print` and `printf`, as Go's `fmt` has them. Where Go would write `%!d(string=a)` into the output, this is an error.

use super::Value;
use super::eval::EvalError;

/// What is wrong with a format, or with the values for it.
#[derive(Debug, thiserror::Error)]
pub(super) enum PrintfError {
    #[error("printf has too few values")]
    TooFewValues,
    #[error("printf has too many values")]
    TooManyValues,
    #[error("the format of printf ends in a %")]
    NoVerb,
    #[error(
        "printf knows %v and %s, %q and %x for strings, %d, %x, %o and %b for numbers, and %t; .Task.Slot is a string"
    )]
    WrongVerb,
    #[error("a width or precision of printf is at most {MAX_WIDTH}")]
    TooWide,
}

/// Joins the values, with a space between two of which neither is a string.
pub(super) fn print(values: &[Value]) -> Result<Vec<u8>, EvalError> {
    let mut output = Vec::new();
    let mut follows_text = true;
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        output.extend((!is_text && !follows_text).then_some(b' '));
        output.extend(value.text()?);
        follows_text = is_text;
    }
    Ok(output)
}

pub(super) fn join(values: &[Value], separator: &[u8]) -> Result<Vec<u8>, EvalError> {
    Ok(values.iter().map(Value::text).collect::<Result<Vec<_>, _>>()?.join(separator))
}

pub(super) fn printf(mut format: &[u8], values: &[Value]) -> Result<Vec<u8>, EvalError> {
    let mut output = Vec::new();
    let mut values = values.iter();
    while let Some(byte) = format.split_off_first() {
        if *byte != b'%' {
            output.push(*byte);
            continue;
        }
        match Directive::parse(&mut format)? {
            Directive { verb: b'%', .. } => output.push(b'%'),
            directive => output.extend(directive.format(values.next().ok_or(PrintfError::TooFewValues)?)?),
        }
    }
    if values.next().is_some() { Err(PrintfError::TooManyValues.into()) } else { Ok(output) }
}

/// `%[FLAGS][WIDTH][.PRECISION]VERB`.
struct Directive<'a> {
    flags: &'a [u8],
    width: usize,
    precision: Option<usize>,
    verb: u8,
}

impl<'a> Directive<'a> {
    /// Takes the directive that follows a `%`.
    fn parse(format: &mut &'a [u8]) -> Result<Self, PrintfError> {
        let flags = take_while(format, |byte| b"-+0 ".contains(byte));
        let width = take_number(format)?;
        let has_precision = !take_while(format, |byte| *byte == b'.').is_empty();
        let precision = has_precision.then(|| take_number(format)).transpose()?;
        let verb = *format.split_off_first().ok_or(PrintfError::NoVerb)?;
        Ok(Self { flags, width, precision, verb })
    }

    fn format(&self, value: &Value) -> Result<Vec<u8>, EvalError> {
        let text = match (self.verb, value) {
            (b's' | b'v', Value::Text(text)) => self.truncate(text).to_vec(),
            (b'q', Value::Text(text)) => quote(self.truncate(text), self.flags.contains(&b'+')).into(),
            (b'x' | b'X', Value::Text(text)) => {
                let bytes = text.iter().take(self.precision.unwrap_or(usize::MAX));
                let pairs: Vec<String> = bytes.map(|byte| self.in_case(format!("{byte:02x}"))).collect();
                pairs.join(if self.flags.contains(&b' ') { " " } else { "" }).into()
            }
            (b'd' | b'v' | b's' | b'x' | b'X' | b'o' | b'b', Value::Integer(number)) => {
                return Ok(self.pad(self.integer(*number).into(), b' '));
            }
            (b't' | b'v' | b's', Value::Boolean(_)) | (_, Value::Map(_)) => value.text()?,
            _ => return Err(PrintfError::WrongVerb.into()),
        };
        Ok(self.pad(text, if self.fills_with_zeros() { b'0' } else { b' ' }))
    }

    fn integer(&self, number: i64) -> String {
        let sign = match number {
            ..0 => "-",
            _ if self.flags.contains(&b'+') && self.verb != b'v' => "+",
            _ if self.flags.contains(&b' ') => " ",
            _ => "",
        };
        let magnitude = number.unsigned_abs();
        let digits = match self.verb {
            _ if number == 0 && self.precision == Some(0) => return String::new(),
            b'x' | b'X' => self.in_case(format!("{magnitude:x}")),
            b'o' => format!("{magnitude:o}"),
            b'b' => format!("{magnitude:b}"),
            _ => magnitude.to_string(),
        };
        let filled = if self.fills_with_zeros() { self.width.saturating_sub(sign.len()) } else { 0 };
        format!("{sign}{digits:0>least$}", least = self.precision.unwrap_or(filled))
    }

    fn fills_with_zeros(&self) -> bool {
        self.flags.contains(&b'0') && !self.flags.contains(&b'-')
    }

    fn in_case(&self, digits: String) -> String {
        if self.verb == b'X' { digits.to_ascii_uppercase() } else { digits }
    }

    fn truncate<'t>(&self, text: &'t [u8]) -> &'t [u8] {
        self.precision.map_or(text, |count| &text[..character_lengths(text).take(count).sum::<usize>()])
    }

    fn pad(&self, text: Vec<u8>, fill: u8) -> Vec<u8> {
        let padding = vec![fill; self.width - character_lengths(&text).take(self.width).count()];
        if self.flags.contains(&b'-') { [text, padding].concat() } else { [padding, text].concat() }
    }
}

fn take_while<'a>(bytes: &mut &'a [u8], is_taken: impl Fn(&u8) -> bool) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(bytes.iter().take_while(|byte| is_taken(byte)).count());
    *bytes = rest;
    taken
}

/// No digits mean 0.
fn take_number(bytes: &mut &[u8]) -> Result<usize, PrintfError> {
    let append =
        |number: usize, digit: &u8| Some(10 * number + usize::from(digit - b'0')).filter(|it| *it <= MAX_WIDTH);
    let number = take_while(bytes, u8::is_ascii_digit).iter().try_fold(0, append);
    number.ok_or(PrintfError::TooWide)
}

/// Widths count characters. A byte that is not UTF-8 counts as one.
fn character_lengths(text: &[u8]) -> impl Iterator<Item = usize> {
    text.utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().map(char::len_utf8).chain(chunk.invalid().iter().map(|_| 1)))
}

/// Go's `strconv.Quote`, or `QuoteToASCII`.
fn quote(text: &[u8], only_ascii: bool) -> String {
    let mut quoted = String::from('"');
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            let code = u32::from(character);
            match character {
                '"' | '\\' => quoted.extend(['\\', character]),
                ' '..='~' => quoted.push(character),
                '\x07'..='\r' => quoted.extend(['\\', ['a', 'b', 't', 'n', 'v', 'f', 'r'][code as usize - 7]]),
                _ if character.is_ascii() => quoted += &format!("\\x{code:02x}"),
                _ if !only_ascii && is_printable(character) => quoted.push(character),
                _ if code <= 0xffff => quoted += &format!("\\u{code:04x}"),
                _ => quoted += &format!("\\U{code:08x}"),
            }
        }
        quoted.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    quoted + "\""
}

/// The standard library shows its table only through `escape_debug`, which also escapes a combining mark that stands first.
fn is_printable(character: char) -> bool {
    format!("a{character}").escape_debug().count() == 2
}

const MAX_WIDTH: usize = 1000;
