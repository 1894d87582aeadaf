//! `skep backup inspect`, and the reading of a backup file.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use super::opened::{Opened, failed};
use super::save::{is_stream, shown};
use skep_base::types::Code;
use skep_consensus::backup::BackupError;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::passphrase::{Passphrase, PassphraseArgs};
use skep_deploy::command::ui::Ui;

/// Runs `skep backup inspect`.
pub fn run(file: &Path, passphrase: &PassphraseArgs, ui: &Ui) -> Ended {
    let attempted = || format!("cannot use the backup {}", shown(file));
    inspect(file, passphrase, ui).map_err(|failure| failure.while_attempting(attempted))
}

fn inspect(file: &Path, passphrase: &PassphraseArgs, ui: &Ui) -> Ended {
    let opened = open(file, passphrase)?;
    ui.report(&opened.report(), opened.text())?;
    Ok(Exit::Done)
}

/// Reads and verifies a whole backup, from a file or from standard input.
pub fn open(file: &Path, args: &PassphraseArgs) -> Result<Opened, Failure> {
    if is_stream(file) && args.is_stdin() {
        return Err(Failure::usage("the backup and its passphrase cannot both come from standard input")
            .with_hint("name a file for one of them"));
    }
    let passphrase = Passphrase::read(args)?;
    let mut input: Box<dyn Read> = if is_stream(file) {
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(file).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Failure::refused(Code::NotFound, "there is no such file"),
            _ => Failure::internal(error.to_string()),
        })?)
    };

    // A wrong passphrase shows in the first bytes. They are kept for a second attempt, because a pipe cannot be read
    // twice.
    let mut head = Vec::new();
    input.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| Failure::internal(error.to_string()))?;
    let mut input = BufReader::with_capacity(1 << 20, input);
    let mut read = |passphrase: Option<&[u8]>| Opened::read(head.as_slice().chain(&mut input), passphrase);
    let mut opened = read(passphrase.as_ref().map(|passphrase| passphrase.text.as_slice()));
    if let Some(Passphrase { text, raw, guessed, .. }) = &passphrase {
        for former in [Some(raw), guessed.as_ref()].into_iter().flatten() {
            if matches!(opened, Err(BackupError::WrongPassphrase)) && former != text {
                opened = read(Some(former));
            }
        }
    }
    opened.map_err(|error| match (&error, passphrase.and_then(|passphrase| passphrase.warning)) {
        (BackupError::WrongPassphrase, Some(warning)) => failed(error).with_hint(warning),
        _ => failed(error),
    })
}

/// The number of bytes that are kept for a second attempt. It is more than the preamble of a backup, which identifies
/// the key.
const HEAD_BYTES: u64 = 4096;
