//! Reads the unlock key: from a file, a descriptor, a credential of the service manager, or a terminal.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use super::exit::Failure;
use super::text::open_descriptor;
use super::ui::{Text, Ui};
use skep_base::pki::{UNLOCK_KEY_PREFIX, UnlockKey};
use skep_base::types::Code;

/// Where to read the unlock key. It is never an argument, because arguments are visible in `ps`.
#[derive(Clone, Debug, Default, Args)]
pub struct UnlockArgs {
    /// The file that holds the unlock key, or `-` for standard input; read only when the manager is locked
    #[arg(long, value_name = "FILE|-", conflicts_with = "unlock_key_fd")]
    pub unlock_key_file: Option<PathBuf>,
    /// The open file descriptor to read the unlock key from
    #[arg(long, value_name = "N")]
    pub unlock_key_fd: Option<u32>,
}

/// The name of the credential that systemd hands to the service (systemd.exec(5), `LoadCredentialEncrypted=`).
const CREDENTIAL: &str = "skep-unlock-key";
/// An unlock key has 52 characters; a file that is much longer is another file.
const MAX_BYTES: usize = 1024;

/// The unlock key that a command was given: in a file, through a descriptor, or by the service manager. Nobody is asked.
pub fn given(args: &UnlockArgs) -> Result<Option<UnlockKey>, Failure> {
    let credentials = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
    let (file, shown) = match (&args.unlock_key_file, args.unlock_key_fd) {
        (Some(path), _) if path == Path::new("-") => return read(&mut io::stdin().lock(), "standard input").map(Some),
        (Some(path), _) => (File::open(path), path.display().to_string()),
        (None, Some(descriptor)) => (open_descriptor(descriptor), format!("descriptor {descriptor}")),
        (None, None) => match credentials.map(|dir| dir.join(CREDENTIAL)).filter(|path| path.exists()) {
            Some(path) => (File::open(&path), path.display().to_string()),
            None => return Ok(None),
        },
    };
    let mut file =
        file.map_err(|error| Failure::internal(format!("cannot read the unlock key from {shown}: {error}")))?;
    read(&mut file, &shown).map(Some)
}

/// The key on standard input, or what a person types there unseen.
pub fn ask(ui: &Ui) -> Result<UnlockKey, Failure> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return read(&mut stdin.lock(), "standard input");
    }
    parse(&read_unseen(ui, "unlock key", MAX_BYTES)?, "what was typed")
}

/// At most `limit` bytes of standard input. On a terminal it asks for `what`, and reads one line without showing it.
pub fn read_unseen(ui: &Ui, what: &str, limit: usize) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        let mut text = Zeroizing::new(Vec::with_capacity(limit + 1));
        let read = stdin.lock().take(limit as u64).read_to_end(&mut text);
        return read.map(|_| text).map_err(|error| Failure::internal(format!("cannot read standard input: {error}")));
    }
    ui.prompt(&format!("{}{}: ", what[..1].to_uppercase(), &what[1..]));
    let typed = {
        let _quiet = Quiet::begin(&stdin)
            .map_err(|error| Failure::internal(format!("cannot turn off the terminal's echo: {error}")))?;
        type_line(&mut stdin.lock(), limit)
    };
    ui.tell(Text::of([""]));
    typed.ok_or_else(|| Failure::refused(Code::FailedPrecondition, format!("no {what} was typed")))
}

/// A terminal that shows nothing and hands over each byte, signals' too, so that it is put right whatever is typed.
struct Quiet<T: AsFd> {
    terminal: T,
    before: Termios,
}

impl<T: AsFd> Quiet<T> {
    fn begin(terminal: T) -> io::Result<Self> {
        let before = tcgetattr(&terminal)?;
        let mut quiet = before.clone();
        quiet.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        tcsetattr(&terminal, OptionalActions::Flush, &quiet)?;
        Ok(Self { terminal, before })
    }
}

impl<T: AsFd> Drop for Quiet<T> {
    fn drop(&mut self) {
        let _ = tcsetattr(&self.terminal, OptionalActions::Flush, &self.before);
    }
}

/// What terminals send for Ctrl-C, Ctrl-D, the two keys that erase, and Ctrl-U.
const INTERRUPT: u8 = 0x03;
const END: u8 = 0x04;
const ERASE: u8 = 0x7f;
const BACKSPACE: u8 = 0x08;
const KILL: u8 = 0x15;

/// A line from a terminal that hands over each byte; `None` when it was given up.
fn type_line(input: &mut impl Read, limit: usize) -> Option<Zeroizing<Vec<u8>>> {
    let mut line = Zeroizing::new(Vec::with_capacity(limit));
    loop {
        let mut byte = [0; 1];
        if input.read(&mut byte).ok()? == 0 {
            return None;
        }
        match byte[0] {
            b'\n' | b'\r' => return Some(line),
            INTERRUPT | END => return None,
            ERASE | BACKSPACE => drop(line.pop()),
            KILL => line.clear(),
            byte if line.len() < limit => line.push(byte),
            _ => {}
        }
    }
}

fn read(input: &mut impl Read, shown: &str) -> Result<UnlockKey, Failure> {
    let mut text = Zeroizing::new(Vec::with_capacity(MAX_BYTES + 1));
    input
        .take(MAX_BYTES as u64)
        .read_to_end(&mut text)
        .map_err(|error| Failure::internal(format!("cannot read the unlock key from {shown}: {error}")))?;
    parse(&text, shown)
}

/// Nothing of the text is in the failure: it may be a key with a typing error.
fn parse(text: &[u8], shown: &str) -> Result<UnlockKey, Failure> {
    let why = match skep_base::text::token(text).map(|token| token.parse::<UnlockKey>()) {
        Ok(Ok(key)) => return Ok(key),
        Ok(Err(error)) => error.to_string(),
        Err(not_text) => not_text.to_string(),
    };
    let message = format!("{shown} holds no unlock key: {why}");
    Err(Failure::refused(Code::InvalidArgument, message)
        .with_hint(format!("give the key that `skep unlock-key show` prints: {UNLOCK_KEY_PREFIX}…")))
}

/// The key for `skep unlock`.
pub fn key_to_unlock_with(ui: &Ui, args: &UnlockArgs) -> Result<UnlockKey, Failure> {
    let attempted = || "cannot unlock this manager".to_owned();
    let key = match given(args) {
        Ok(Some(key)) => Ok(key),
        Ok(None) => ask(ui),
        Err(failure) => Err(failure),
    };
    key.map_err(|failure| failure.while_attempting(attempted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::exit::Exit;

    const TEXT: &str = "SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8";

    #[test]
    fn a_key_is_read_from_a_file_and_nothing_of_another_text_is_shown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let attempt = |text: &str| {
            std::fs::write(&path, text).unwrap();
            given(&UnlockArgs { unlock_key_file: Some(path.clone()), unlock_key_fd: None })
        };
        assert_eq!(attempt(&format!("{TEXT}\n")).unwrap().unwrap().to_text().as_str(), TEXT);
        assert_eq!(attempt(&format!("\u{feff}\r\n{TEXT}\u{200b} \r\n\r\n")).unwrap().unwrap().to_text().as_str(), TEXT);
        assert!(attempt("S\0W\0").unwrap_err().message.contains("UTF-16 without a byte order mark"));
        let failure = attempt(&TEXT[..50]).unwrap_err();
        assert_eq!(failure.exit, Exit::Refused);
        assert!(!failure.text().contains("AAECAw") && failure.hint.contains("unlock-key show"), "{failure:?}");
        assert_eq!(attempt(&"x".repeat(5000)).unwrap_err().exit, Exit::Refused);
        let missing = UnlockArgs { unlock_key_file: Some(dir.path().join("none")), unlock_key_fd: None };
        assert_eq!(given(&missing).unwrap_err().exit, Exit::Internal);
    }

    #[test]
    fn a_typed_line_is_mended_and_given_up_as_on_any_terminal() {
        let check = |typed: &[u8], expected: Option<&[u8]>| {
            assert_eq!(type_line(&mut &typed[..], MAX_BYTES).as_deref().map(Vec::as_slice), expected, "{typed:?}");
        };
        check(b"abc\n", Some(b"abc"));
        check(b"abd\x7fc\r", Some(b"abc"));
        check(b"xyz\x15abc\n", Some(b"abc"));
        check(b"\x08\n", Some(b""));
        check(b"abc\x03", None);
        check(b"abc\x04", None);
        check(b"abc", None);
    }
}
