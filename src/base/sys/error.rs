//! Errors that no caller tells apart, and their words for users.
//!
//! Such an error is an [`io::Error`]. Each layer says what it has attempted with [`Context::context`], which keeps the
//! cause and its kind. An error that callers act on is an enum of its own folder.

use std::io;

/// The text of a system error without its number, such as `No such file or directory`.
pub fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}

/// Says what has failed.
pub trait Context<T> {
    /// An error then reads `WHAT: CAUSE`, without the number of a system error. `None` becomes the error `WHAT`.
    fn context(self, what: impl Into<String>) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl Into<String>) -> io::Result<T> {
        self.map_err(|cause| failed(what.into(), cause.into()))
    }
}

impl<T> Context<T> for Option<T> {
    fn context(self, what: impl Into<String>) -> io::Result<T> {
        self.ok_or_else(|| io::Error::other(what.into()))
    }
}

/// Returns from a function with an [`io::Error`] that has no cause. The arguments are those of `format!`.
#[macro_export]
macro_rules! bail {
    ($($message:tt)+) => { return Err(::std::io::Error::other(format!($($message)+))) };
}
// The other folders of this crate import the macro by this path.
pub(crate) use bail;

#[derive(Debug, thiserror::Error)]
#[error("{what}: {}", if .cause.raw_os_error().is_some() { describe(.cause) } else { .cause.to_string() })]
struct Failed {
    what: String,
    #[source]
    cause: io::Error,
}

/// It is not generic, so that the binary has one copy of it.
fn failed(what: String, cause: io::Error) -> io::Error {
    io::Error::new(cause.kind(), Failed { what, cause })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_names_each_attempt_and_keeps_the_kind_of_the_cause() {
        let opened = std::fs::File::open("/nonexistent/file").context("cannot open it");
        let error = opened.context("mount /data").unwrap_err();
        assert_eq!(error.to_string(), "mount /data: cannot open it: No such file or directory");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(None::<()>.context("it is empty").unwrap_err().to_string(), "it is empty");
    }
}
