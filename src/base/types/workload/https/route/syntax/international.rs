//! Converts a host name such as `bücher.example` to the ASCII form that DNS and TLS use.
//!
//! Browsers map and normalise a name first (Unicode Technical Standard 46), which takes large tables. This module takes
//! only the letters that those steps leave alone in lower case, so its result is the name that a browser sends.

/// Returns the name in lower-case ASCII. Returns `None` if it has a character that this module cannot convert.
pub fn to_ascii(name: &str) -> Option<String> {
    if name.is_ascii() {
        return Some(name.to_ascii_lowercase());
    }
    let mut labels = Vec::new();
    for label in name.split('.') {
        if label.is_ascii() {
            labels.push(label.to_ascii_lowercase());
            continue;
        }
        let letters: Vec<char> = label.chars().flat_map(char::to_lowercase).collect();
        let has_outer_hyphen = label.starts_with('-') || label.ends_with('-');
        if letters.len() > MAX_LABEL_LETTERS || has_outer_hyphen || !letters.iter().copied().all(is_known) {
            return None;
        }
        // A few signs, such as that for Kelvin, are ASCII in lower case.
        if letters.iter().all(char::is_ascii) {
            labels.push(letters.into_iter().collect());
        } else {
            labels.push(format!("xn--{}", punycode(&letters)));
        }
    }
    Some(labels.join("."))
}

/// Whether the character is ASCII, or a Latin, Greek, Cyrillic, Japanese, Chinese or Korean letter with one spelling.
const fn is_known(letter: char) -> bool {
    match letter {
        '÷' | 'ĳ' | 'ŀ' | 'ŉ' => false,
        'ß'..='ž' | 'ș' | 'ț' | 'ά'..='ώ' | 'а'..='џ' | 'ґ' => true,
        '\u{3041}'..='\u{3096}' | '\u{30a1}'..='\u{30fa}' | '\u{30fc}' => true,
        '\u{4e00}'..='\u{9fff}' | '\u{ac00}'..='\u{d7a3}' => true,
        _ => letter.is_ascii(),
    }
}

/// Encodes one label (RFC 3492 section 6.3). With at most [`MAX_LABEL_LETTERS`], no number can overflow.
fn punycode(letters: &[char]) -> String {
    let mut output: String = letters.iter().filter(|letter| letter.is_ascii()).collect();
    let ascii_count = output.len() as u32;
    if ascii_count > 0 {
        output.push('-');
    }

    // The other letters are encoded in the order of their code points, each as its distance from the previous one.
    let mut encoded_count = ascii_count;
    let mut next_code = 128;
    let mut delta = 0;
    let mut bias = 72;
    let codes: Vec<u32> = letters.iter().copied().map(u32::from).collect();
    while let Some(code) = codes.iter().copied().filter(|code| *code >= next_code).min() {
        delta += (code - next_code) * (encoded_count + 1);
        for &other in &codes {
            if other < code {
                delta += 1;
            } else if other == code {
                push_number(&mut output, delta, bias);
                bias = adapt(delta, encoded_count + 1, encoded_count == ascii_count);
                delta = 0;
                encoded_count += 1;
            }
        }
        delta += 1;
        next_code = code + 1;
    }
    output
}

/// Appends a number as an integer of variable length (RFC 3492 section 3.3).
fn push_number(output: &mut String, mut number: u32, bias: u32) {
    let digit = |value: u32| char::from(DIGITS[value as usize]);
    let mut position = BASE;
    loop {
        let threshold = position.saturating_sub(bias).clamp(1, MAX_THRESHOLD);
        if number < threshold {
            break;
        }
        output.push(digit(threshold + (number - threshold) % (BASE - threshold)));
        number = (number - threshold) / (BASE - threshold);
        position += BASE;
    }
    output.push(digit(number));
}

/// Returns the bias for the next number (RFC 3492 section 6.1, with the parameters of section 5).
const fn adapt(mut delta: u32, count: u32, is_first: bool) -> u32 {
    delta /= if is_first { 700 } else { 2 };
    delta += delta / count;
    let mut bias = 0;
    while delta > (BASE - 1) * MAX_THRESHOLD / 2 {
        delta /= BASE - 1;
        bias += BASE;
    }
    bias + BASE * delta / (delta + 38)
}

const DIGITS: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const BASE: u32 = 36;
const MAX_THRESHOLD: u32 = 26;
const MAX_LABEL_LETTERS: usize = 63;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_the_form_that_browsers_send() {
        for (name, expected) in [
            ("BÜCHER.example", "xn--bcher-kva.example"),
            ("*.straße.example", "*.xn--strae-oqa.example"),
            ("größenmaßstäbe.example", "xn--grenmastbe-63ae1ewn.example"),
            ("пример.испытание", "xn--e1afmkfd.xn--80akhbyknj4f"),
            ("例え.テスト", "xn--r8jz45g.xn--zckzah"),
        ] {
            assert_eq!(to_ascii(name).as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_name_that_browsers_would_change_first_is_not_converted() {
        let too_long = "ü".repeat(64);
        for name in ["bu\u{308}cher.example", "\u{ff41}.example", "a\u{ad}b.example", "-ü.example", too_long.as_str()]
        {
            assert_eq!(to_ascii(name), None, "{name}");
        }
    }
}
