//! Formats system errors for users.

use std::io;

/// The text of a system error without its number, such as `No such file or directory`.
pub fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}
