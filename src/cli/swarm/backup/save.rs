//! `skep backup save`: writes the swarm's state to a file or to standard output.

use std::io::{self, BufReader, BufWriter, IsTerminal as _, Seek as _, Write};
use std::path::Path;

use serde_json::Value;

use super::args::SaveArgs;
use super::opened::{Opened, describe_info, failed};
use super::pending_file::{PendingFile, exists};
use skep_base::sys::entropy::OsEntropy;
use skep_base::types::Code;
use skep_base::types::api::BackupInfo;
use skep_consensus::backup::{Summary, Writer};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::passphrase::Passphrase;
use skep_deploy::command::ui::Ui;
use skep_transport::client;

pub const WITHOUT_IMAGES: &str = "a backup holds only the names of pushed images; push them again after a restore";

/// Whether `file` stands for standard input or output.
pub fn is_stream(file: &Path) -> bool {
    file == Path::new("-")
}

/// Runs `skep backup save`.
pub fn run(common: &Common, args: &SaveArgs, ui: &Ui) -> Ended {
    let attempted = || format!("cannot save a backup to {}", shown(&args.file));
    save(common, args, ui).map_err(|failure| failure.while_attempting(attempted))
}

fn save(common: &Common, args: &SaveArgs, ui: &Ui) -> Ended {
    let passphrase = Passphrase::read(&args.passphrase)?;
    if let Some(Passphrase { warning: Some(warning), .. }) = &passphrase {
        ui.warn(warning);
    }
    if is_stream(&args.file) && io::stdout().is_terminal() {
        return Err(Failure::refused(Code::InvalidArgument, "standard output is a terminal")
            .with_hint("give a file name, or pipe the output to another command"));
    }
    if !is_stream(&args.file)
        && let Ok(there) = args.file.symlink_metadata()
    {
        check_replaced(&there)?;
        if !args.force {
            return Err(exists());
        }
    }
    if passphrase.is_none() && !args.unencrypted {
        let why = "it would hold the swarm's root key and all secrets unencrypted";
        return Err(Failure::refused(Code::InvalidArgument, why)
            .with_hint("add `--passphrase-file FILE`, or `--unencrypted` if you protect the backup in another way"));
    }

    let mut context = CommandContext::open(common, ui)?;
    // The images are read only for a warning, so an error must not fail the backup.
    if context.client.images(true, common.timeout).is_ok_and(|images| !images.is_empty()) {
        ui.warn(WITHOUT_IMAGES);
    }
    let stream = context.client.backup(common.stale, common.timeout)?;
    let info = stream.info().clone();
    let secret = passphrase.as_ref().map(|passphrase| passphrase.text.as_slice());
    let summary = if is_stream(&args.file) {
        let (mut stdout, summary) = copy(stream, io::stdout().lock(), secret)?;
        stdout.flush().map_err(|error| Failure::internal(error.to_string()))?;
        summary
    } else {
        let (target, summary) = write_file(&args.file, stream, secret)?;
        target.finish(args.force)?;
        summary
    };

    let report = saved(&info, &summary, args, passphrase.is_some());
    if is_stream(&args.file) {
        ui.notify(&report, report.to_string());
    } else {
        ui.report(
            &report,
            format!(
                "saved revision {} of swarm {} to {} ({} bytes, {})",
                info.revision,
                info.cluster_id,
                args.file.display(),
                summary.bytes,
                if passphrase.is_some() { "encrypted" } else { "not encrypted" }
            ),
        )?;
    }
    Ok(Exit::Done)
}

/// Saves a backup to a new file. The file gets its name only after it was read back in the same way as a restore reads
/// it.
pub fn save_verified(stream: client::Backup, path: &Path, passphrase: Option<&[u8]>) -> Result<(), Failure> {
    let (target, _) = write_file(path, stream, passphrase)?;
    (&target.file).rewind().map_err(|error| Failure::internal(format!("cannot read it back: {error}")))?;
    Opened::read(BufReader::with_capacity(1 << 20, &target.file), passphrase).map_err(failed)?;
    target.finish(false)
}

/// Returns the name of a file for messages.
pub fn shown(file: &Path) -> String {
    if is_stream(file) { "standard input or output".to_owned() } else { file.display().to_string() }
}

/// Returns the JSON report of `skep backup save`.
fn saved(info: &BackupInfo, summary: &Summary, args: &SaveArgs, sealed: bool) -> Value {
    let mut report = describe_info(info);
    let sum: String = summary.sha256.iter().map(|byte| format!("{byte:02x}")).collect();
    report["file"] = args.file.display().to_string().into();
    report["bytes"] = summary.bytes.into();
    report["sha256"] = sum.into();
    report["sealed"] = sealed.into();
    report
}

/// Fails unless the existing file is a regular file. Even `--force` must not replace a link, or a device such as
/// `/dev/stdout`.
pub fn check_replaced(there: &std::fs::Metadata) -> Result<(), Failure> {
    if there.is_file() {
        return Ok(());
    }
    Err(Failure::refused(Code::AlreadyExists, "the path is not a regular file, so it is not replaced")
        .with_hint("choose another name, or `-` for standard output"))
}

/// Copies a backup from the manager to a writer, one piece at a time. With a passphrase, the output is encrypted.
fn copy<W: Write>(mut stream: client::Backup, to: W, passphrase: Option<&[u8]>) -> Result<(W, Summary), Failure> {
    let write = |error: io::Error| Failure::internal(format!("cannot write: {error}"));
    let mut writer = Writer::begin(to, stream.info(), passphrase, &mut OsEntropy).map_err(write)?;
    while let Some(part) = stream.next_part()? {
        writer.write(&part).map_err(write)?;
    }
    writer.finish().map_err(write)
}

/// Writes the whole backup into a new file, which gets the name `path` once it is finished.
fn write_file(
    path: &Path,
    stream: client::Backup,
    passphrase: Option<&[u8]>,
) -> Result<(PendingFile, Summary), Failure> {
    let target = PendingFile::create(path)?;
    let (mut file, summary) = copy(stream, BufWriter::with_capacity(1 << 20, &target.file), passphrase)?;
    file.flush().map_err(|error| Failure::internal(format!("cannot write: {error}")))?;
    drop(file);
    Ok((target, summary))
}
