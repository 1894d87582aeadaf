//! The job `Restore`. restic downloads a copy into a staging directory next to the volume. That directory then replaces
//! the volume, in the same way as for an import.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use rustix::fs::FileType;

use super::context::Context;
use crate::data::{Staged, replace};
use skep_base::sys::error::describe;
use skep_base::sys::{tree, walk};
use skep_base::types::Status;
use skep_base::types::workload::backup::order::{Event, Outcome, Phase, Reply};
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{Cause, Fault, Method};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::transfer::{Staging, Subject};
use skep_transport::stream::backup::interrupted;
use skep_transport::stream::unexpected;

/// Restores a copy into the volume or path `subject`.
///
/// A dump is a special case. If the restore may replace data, the volume is only emptied, and the load command fills it
/// later. Otherwise `subject` is a new volume, and the dump is stored there as a file.
pub(super) fn run(
    job: &Context<'_>,
    part: &Part,
    copy: &GoodCopy,
    subject: &Subject,
    staging: &Staging,
) -> Result<Outcome, Fault> {
    // `replace` calls this closure to fill the staging directory. The closure then asks the requester for permission
    // to install the data, and returns the generation that the requester has named.
    let fill = |staged: &Staged<'_>, existing: Option<&Path>| -> Result<u64, Fault> {
        if copy.method == Method::Dump && staging.may_replace {
            stage_empty(job, part, copy, staged, existing)?;
        } else {
            stage_files(job, part, copy, subject, staged, existing)?;
        }
        staged.sync().map_err(failed)?;
        match job.ask(&Event::Staged)? {
            Reply::Install { generation } => Ok(generation),
            _ => Err(interrupted(unexpected())),
        }
    };
    let fill_result = replace(job.data_dir, job.setup, subject, staging, fill).map_err(refusal_to_fault)?;
    fill_result.map(Outcome::Installed)
}

/// Converts the error with which `replace` has refused or failed into a fault.
fn refusal_to_fault(status: Status) -> Fault {
    let hint = if status.hint.is_empty() { None } else { Some(status.hint) };
    Fault { cause: Cause::Other, message: status.message, hint, part: None }
}

/// Downloads a copy into the staging directory. `existing` is the path of the data that the copy will replace, if any.
fn stage_files(
    job: &Context<'_>,
    part: &Part,
    copy: &GoodCopy,
    subject: &Subject,
    staged: &Staged<'_>,
    existing: Option<&Path>,
) -> Result<(), Fault> {
    let repository = job.restic.repository(part)?;
    let download = staged.path().join(DOWNLOAD);
    let top = repository.restore(copy, &download, &mut |done, total| job.progress(Phase::Restoring, done, total))?;
    // Skip the size check if the snapshot has a new id: a person has then changed it, and may have removed files.
    let expected_bytes = if copy.has_new_id { 0 } else { copy.size_bytes };
    check(&top, &download, expected_bytes)?;
    if !job.restic.restores_holes()
        && let Err(error) = super::holes::dig(&top)
    {
        warn!("the zeros in the restored files of {} keep their space: {}", subject.name, describe(&error));
    }
    let is_path = path_of(&subject.name).is_some();
    arrange(staged, &top, is_path).map_err(failed)?;
    // Give the files the SELinux label of the data that they replace. restic has restored the labels from the node that
    // made the copy, which can be wrong on this node.
    if let Some(existing) = existing {
        staged.label_as(existing).map_err(failed)?;
    }
    Ok(())
}

/// Prepares the staged directory as the empty volume into which a dump will be loaded.
fn stage_empty(
    job: &Context<'_>,
    part: &Part,
    copy: &GoodCopy,
    staged: &Staged<'_>,
    existing: Option<&Path>,
) -> Result<(), Fault> {
    // The dump is read once, so that a damaged one fails the restore before the volume is emptied.
    let repository = job.restic.repository(part)?;
    repository.dump(copy, io::sink(), &mut |done, total| job.progress(Phase::Checking, done, total))?;

    // If no volume exists yet, give the new one the owner and the mode that the saved volume had. Only root can do so.
    if let Some(top) = copy.top
        && existing.is_none()
        && rustix::process::geteuid().is_root()
    {
        chown(staged.path(), Some(top.uid), Some(top.gid)).map_err(failed)?;
        fs::set_permissions(staged.path(), Permissions::from_mode(top.mode)).map_err(failed)?;
    }
    Ok(())
}

/// Checks that the restored directory or file `top` lies inside `download`, and has at least `expected_bytes`. The path
/// `top` comes from the repository, so it could point to other files of the node through `..` or a symbolic link.
pub(super) fn check(top: &Path, download: &Path, expected_bytes: u64) -> Result<(), Fault> {
    let damaged = |why: String| Fault::new(Cause::Damaged, why).with_hint("--at chooses another backup");
    // Resolving `top` must change nothing in the part of its path that is below `download`.
    let is_inside = if let Ok(real_download) = download.canonicalize()
        && let Ok(relative_path) = top.strip_prefix(download)
        && let Ok(real_top) = top.canonicalize()
    {
        real_top == real_download.join(relative_path)
    } else {
        false
    };
    if !is_inside {
        return Err(damaged("the backup lacks its top directory".to_owned()));
    }
    let found_bytes = total_file_bytes(top).map_err(failed)?;
    if found_bytes < expected_bytes {
        return Err(damaged(format!("restic has written {found_bytes} of the backup's {expected_bytes} bytes")));
    }
    Ok(())
}

/// Returns the total size of the regular files below `top`. A file with several hard links is counted once for each
/// link, as in `GoodCopy::size_bytes`.
fn total_file_bytes(top: &Path) -> io::Result<u64> {
    let metadata = top.symlink_metadata()?;
    if !metadata.is_dir() {
        return Ok(if metadata.is_file() { metadata.len() } else { 0 });
    }
    let mut bytes = 0;
    walk::scan(top, |walker, name| {
        let file = walker.status(name)?;
        match file.kind {
            // The walker scans a postponed directory later, with this same closure.
            FileType::Directory => walker.postpone(name),
            FileType::RegularFile => bytes += file.size_bytes,
            _ => {}
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Moves the downloaded directory or file `top` to where `staged` expects the new data. Moving `top` as a whole keeps
/// its owner, mode and attributes.
///
/// `is_path` is false if the target is a volume. A volume is always a directory, so a single file is moved into the
/// staging directory instead.
fn arrange(staged: &Staged<'_>, top: &Path, is_path: bool) -> io::Result<()> {
    if !is_path
        && !top.is_dir()
        && let Some(name) = top.file_name()
    {
        fs::rename(top, staged.path().join(name))?;
        return tree::remove(&staged.path().join(DOWNLOAD));
    }
    staged.keep_only(top)
}

fn failed(error: io::Error) -> Fault {
    let cause = if error.kind() == io::ErrorKind::StorageFull { Cause::DiskFull } else { Cause::Other };
    Fault::new(cause, format!("cannot stage it: {}", describe(&error)))
}

/// The directory that restic restores into, inside the staged directory.
const DOWNLOAD: &str = ".skep-download";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_that_is_short_or_lies_elsewhere_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let download = dir.path().join("download");
        let other = dir.path().join("other");
        for top in [download.join("data/inner"), other.clone()] {
            fs::create_dir_all(&top).unwrap();
            fs::write(top.join("file"), "12345").unwrap();
        }
        fs::hard_link(download.join("data/inner/file"), download.join("data/link")).unwrap();
        std::os::unix::fs::symlink(other, download.join("away")).unwrap();
        let cause = |top: &str, bytes| check(&download.join(top), &download, bytes).err().map(|fault| fault.cause);
        assert_eq!([cause("data", 10), cause("data/link", 5)], [None; 2]);
        let refused = [cause("data", 11), cause("missing", 0), cause("away", 0), cause("../other", 0)];
        assert_eq!(refused, [Some(Cause::Damaged); 4]);
    }
}
