//! restic's commands, as methods of a [`Repository`].
//!
//! A backup, a removal and `id_with_write_test` need a lock in the repository. A restore takes a lock if it can get
//! one. All other commands run without a lock.

mod streams;
mod unlock;

use std::ffi::OsString;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use serde_json::Value;

use super::contents::{self, Contents, is_id};
use super::faults::{self, Remark};
use super::program::Restic;
use super::run::{self, Activity, Call, Ended, Kind, cannot_run};
use super::{render, scratch};
use skep_base::sys::error::describe;
use skep_base::sys::time::monotonic;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{Cause, Fault};

/// A handle for the repository of one part. The repository may not exist yet.
pub struct Repository<'a> {
    restic: &'a Restic,
    part: Part,
    password: &'a Sensitive,
}

/// The options for making one snapshot.
#[derive(Clone, Debug, Default)]
pub struct SnapshotOptions {
    /// The swarm's lineage, which becomes a tag of the snapshot.
    pub lineage: String,
    /// The id of the parent snapshot. restic skips each file whose size, times and inode are the same as in the parent
    /// (restic's `doc/040_backup.rst`). With `None`, restic reads every file.
    pub parent: Option<String>,
    /// Whether the tasks that write to the volume are paused during this backup. restic then runs at normal priority,
    /// and gets no grace period when it must stop. A file that vanishes is then an error, because nothing should be
    /// deleting files.
    pub is_urgent: bool,
    /// The time limit, counted from the call. When it is reached, the call fails with [`Cause::TimedOut`].
    pub deadline: Option<Duration>,
}

/// What restic reports about a snapshot that it has made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub snapshot: String,
    pub size_bytes: u64,
    pub added_bytes: u64,
    /// The path of the saved file or directory inside the snapshot, for [`GoodCopy::root`].
    pub root: String,
}

/// A progress callback. Its arguments are the bytes done so far, and the total bytes (0 if unknown).
type OnProgress<'a> = &'a mut dyn FnMut(u64, u64);

impl Restic {
    /// Returns the handle for a part's repository, without running restic. Fails if the job has no password for the
    /// part.
    pub fn repository(&self, part: &Part) -> Result<Repository<'_>, Fault> {
        let password =
            self.access.passwords.get(part).ok_or_else(|| other(format!("the job has no key for {part}")))?;
        Ok(Repository { restic: self, part: part.clone(), password })
    }
}

impl Repository<'_> {
    /// Lists the repository's snapshots.
    pub fn contents(&self) -> Result<Contents, Fault> {
        let call = Call { arguments: words(&["snapshots", "--json", "--no-lock"]), ..Call::default() };
        let ended = self.succeed(&call, &mut |_| {})?;
        if Remark::NoSnapshotListed.is_in(&ended.errors) {
            return Err(self.fault(&ended));
        }
        let mut contents = Contents::parse(&ended.output).ok_or_else(unreadable)?;
        if Remark::SnapshotSkipped.is_in(&ended.errors) {
            contents.read_fault = Some(self.fault(&ended));
        }
        Ok(contents)
    }

    /// Returns the repository's id, without writing to the repository.
    pub fn id(&self) -> Result<String, Fault> {
        self.read_id(&Call { arguments: words(&["cat", "config", "--no-lock"]), ..Call::default() })
    }

    /// Returns the repository's id. restic also creates and removes a lock, which tests that it has write access.
    pub fn id_with_write_test(&self) -> Result<String, Fault> {
        self.read_id(&Call { arguments: words(&["cat", "config"]), locks: true, ..Call::default() })
    }

    /// Runs `call`, which is a `restic cat config`, and returns the id in its output.
    fn read_id(&self, call: &Call<'_>) -> Result<String, Fault> {
        let ended = self.succeed(call, &mut |_| {})?;
        let config: Value = serde_json::from_slice(&ended.output).unwrap_or_default();
        config["id"].as_str().map(str::to_owned).ok_or_else(unreadable)
    }

    /// Lists the repository's snapshots, and creates the repository if it is missing.
    pub fn open_or_create(&self) -> Result<Contents, Fault> {
        match self.contents() {
            Err(fault) if fault.cause == Cause::NoRepository => {
                // Do not create a repository on the wrong storage, such as the mount point of a missing disk.
                self.check_storage()?;
                self.create()?;
                Ok(Contents::default())
            }
            result => result,
        }
    }

    /// Checks that the address still leads to the storage that `skep backup enable` has set up. It fails if the test
    /// repository [`Part::probe`] is missing there, as on the mount point of a disk that is not mounted.
    ///
    /// Call this before you conclude from a missing repository that a part has no backups.
    pub fn check_storage(&self) -> Result<(), Fault> {
        let test_repository = Repository { part: Part::probe(), ..*self };
        let Err(fault) = test_repository.id() else { return Ok(()) };
        match fault.cause {
            Cause::NoRepository => {
                let location = &self.restic.access.location;
                let why = format!("this node finds no repositories at {}", location.shown);
                let hint = if render::local_dir(location).is_some() {
                    "each node with data needs that very directory: mount it on this node, or choose a place that all \
                     nodes reach with `skep backup enable`"
                } else {
                    "if they were deleted, begin anew there with `skep backup enable`"
                };
                Err(Fault::new(Cause::Unreachable, why).with_hint(hint))
            }
            // `WrongKey` is no error: the test repository is opened with this part's password, and the refusal shows
            // that it exists.
            Cause::WrongKey => Ok(()),
            _ => Err(fault),
        }
    }

    /// Creates the repository. It is no error if another job has just created it.
    pub fn create(&self) -> Result<(), Fault> {
        // Keep other jobs from creating the repository at the same time: lock a directory on the node, and also the
        // repository's directory if it is local. Two concurrent `restic init` would each write a key, and only one of
        // the keys would open the repository.
        let node_dir = self.restic.scratch.root.as_ref().map(|root| root.join("creating"));
        let local_dir = render::local_dir(&self.restic.access.location).filter(|dir| dir.is_dir());
        // If a lock cannot be taken, the repository is created without that lock.
        let mut held_locks = Vec::new();
        if let Some(dir) = node_dir
            && std::fs::create_dir_all(&dir).is_ok()
        {
            held_locks.push(scratch::lock_within(&dir, CREATION_TIMEOUT));
        }
        if let Some(dir) = local_dir {
            let lock = scratch::lock_within(dir, CREATION_TIMEOUT);
            if lock.is_ok() {
                remove_lone_key(&dir.join(self.part.as_str()));
            }
            held_locks.push(lock);
        }

        let ended =
            self.run(&Call { arguments: words(&["init"]), kind: Kind::Creating, ..Call::default() }, &mut |_| {})?;
        let exists = Remark::AlreadyInitialized.is_in(&ended.errors);
        if ended.code == Some(0) || exists { Ok(()) } else { Err(self.fault(&ended)) }
    }

    /// Makes a snapshot of a directory or a file. Files that match one of restic's exclude `patterns` are skipped.
    ///
    /// restic runs in the parent directory of `path`, and is given only the last component. That way the snapshot keeps
    /// the owner and mode of `path` itself.
    pub fn backup(
        &self,
        path: &Path,
        patterns: &[String],
        options: &SnapshotOptions,
        progress: OnProgress<'_>,
    ) -> Result<Summary, Fault> {
        let (Some(dir), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str())) else {
            return Err(other(format!("{} has no name to save it under", path.display())));
        };
        check_exists(path)?;

        let mut call = Call { dir: Some(dir), ..backup_call(options) };
        call.arguments.extend(patterns.iter().map(|pattern| format!("--exclude={pattern}").into()));
        call.arguments.push(format!("./{name}").into());
        let ended = self.run(&call, &mut |activity| report(activity, progress))?;
        // Check again, because `path` may have vanished while restic was running.
        check_exists(path)?;
        if ended.code == Some(0) {
            return summary(&ended, name);
        }

        let is_gone =
            |item: &str| dir.join(item).symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        // The exit code 3 means that some files could not be read (restic's `doc/040_backup.rst`). That is acceptable
        // if the tasks were running, and have merely deleted those files.
        let lacks_only_deleted_files = ended.code == Some(3)
            && !options.is_urgent
            && !ended.is_cut
            && faults::has_only_vanished(&ended.errors, is_gone);
        if lacks_only_deleted_files { summary(&ended, name) } else { Err(self.fault(&ended)) }
    }

    /// Writes the marker that makes a copy good.
    pub fn mark(&self, copy: &GoodCopy) -> Result<(), Fault> {
        let mut call = backup_call(&SnapshotOptions { lineage: copy.lineage.clone(), ..SnapshotOptions::default() });
        call.arguments.extend(contents::marker_tags(copy).map(|tag| format!("--tag={tag}").into()));
        let json = format!("{:#}\n", serde_json::json!(copy));
        // The marker's only file is named after the id of the data snapshot.
        let file_name = checked_id(&copy.snapshot)?;
        self.feed(call, file_name, json.as_bytes(), &mut |_, _| {})?;
        Ok(())
    }

    /// Restores a copy into the directory `target`. Returns the path of the restored directory or file, which is inside
    /// `target`.
    pub fn restore(&self, copy: &GoodCopy, target: &Path, progress: OnProgress<'_>) -> Result<PathBuf, Fault> {
        let restored = target.join(checked_root(copy)?);
        self.restore_snapshot(&copy.snapshot, target, copy.size_bytes, progress)?;
        match restored.symlink_metadata() {
            Ok(found) if found.is_dir() || found.is_file() => Ok(restored),
            _ => Err(Fault::new(Cause::Damaged, format!("the snapshot {:.8} lacks {:?}", copy.snapshot, copy.root))),
        }
    }

    /// Restores the snapshot with this id into the directory `target`. `total_bytes` is the snapshot's expected size,
    /// and is used only to report progress.
    pub fn restore_snapshot(
        &self,
        id: &str,
        target: &Path,
        total_bytes: u64,
        progress: OnProgress<'_>,
    ) -> Result<(), Fault> {
        let mut arguments = words(&["restore", "--json", checked_id(id)?, "--target"]);
        arguments.push(std::path::absolute(target).map_err(cannot_run)?.into());
        if self.restic.trial_check.is_some() {
            arguments.push("--verify".into());
        }
        if self.restic.restores_holes() {
            arguments.push("--sparse".into());
        }
        // Tell restic to leave SELinux labels alone. restic removes each extended attribute that the snapshot lacks
        // (restic's `internal/fs/node_xattr.go`), and it would fail on the label that SELinux gives each new file.
        if self.restic.version >= [0, 18, 0] {
            arguments.push("--exclude-xattr=security.selinux".into());
        }

        // Before 0.16, `restic restore` reports no progress (restic's changelog of 0.16.0, issue 426). The progress is
        // then estimated from the bytes that the process has written.
        let mut report = |activity: &Activity| match activity.status {
            Some((done, total)) => progress(done, total),
            None => progress(activity.written_bytes.min(total_bytes), total_bytes),
        };
        let ended = self.read(Call { arguments, ..Call::default() }, &mut report)?;
        // This test is only a precaution. restic can report "ignoring error" for a file that it has not restored, but
        // it then exits with 1 (restic's `cmd/restic/cmd_restore.go`), and `read` has already failed.
        if Remark::FileNotRestored.is_in(&ended.errors) { Err(self.fault(&ended)) } else { Ok(()) }
    }

    /// Removes the snapshots with these ids. Their data stays in the repository until [`Self::prune`].
    pub fn forget(&self, ids: &[String]) -> Result<(), Fault> {
        for batch in ids.chunks(FORGOTTEN_AT_ONCE) {
            let mut arguments = words(&["forget"]);
            for id in batch {
                arguments.push(checked_id(id)?.into());
            }
            self.remove(arguments)?;
        }
        Ok(())
    }

    /// Removes the data that no snapshot needs.
    pub fn prune(&self) -> Result<(), Fault> {
        self.remove(words(&["prune"]))
    }

    /// Runs `restic forget` or `restic prune`. If the server refuses to delete, the fault gets a hint about append-only
    /// servers.
    fn remove(&self, arguments: Vec<OsString>) -> Result<(), Fault> {
        let ended =
            self.run(&Call { arguments, kind: Kind::Background, locks: true, ..Call::default() }, &mut |_| {})?;
        let has_failed_to_remove_snapshot = ended.code != Some(0) && Remark::SnapshotNotRemoved.is_in(&ended.errors);
        if Remark::FileNotRemoved.is_in(&ended.errors) || has_failed_to_remove_snapshot {
            let fault = self.restic.explain(Cause::Other, &ended.errors, &self.part);
            let message = format!("old backups cannot be removed: {}", fault.message);
            let hint =
                "if the server is append-only, run `skep backup enable --append-only`; else let the credentials delete";
            return Err(Fault { message, ..fault }.with_hint(hint));
        }
        if ended.code != Some(0) {
            return Err(self.fault(&ended));
        }
        Ok(())
    }

    /// Checks the repository's structure, and reads `percent` of its data.
    pub fn check(&self, percent: u8, progress: OnProgress<'_>) -> Result<(), Fault> {
        let mut arguments = words(&["check", "--no-lock"]);
        if percent > 0 {
            arguments.push(format!("--read-data-subset={}%", percent.min(100)).into());
        }
        let call = Call { arguments, kind: Kind::Checking, ..Call::default() };
        self.succeed(&call, &mut |activity| progress(activity.read_bytes, 0)).map(drop)
    }

    /// Runs a restic command that reads a snapshot. The command takes a lock, so that no prune removes the data
    /// meanwhile. If restic cannot get the lock and has written no output yet, the command is run again with
    /// `--no-lock`.
    fn read(&self, call: Call<'_>, progress: &mut dyn FnMut(&Activity)) -> Result<Ended, Fault> {
        // The leader runs no prune during a trial. A lock would stay if the trial was killed.
        if self.restic.trial_check.is_some() {
            let mut call = Call { kind: Kind::Background, ..call };
            call.arguments.push("--no-lock".into());
            return self.succeed(&call, progress);
        }
        let mut call = Call { kind: Kind::Restoring, locks: true, ..call };
        let ended = run::run(self.restic, &self.part, self.password, &call, progress)?;
        if ended.code == Some(0) {
            return Ok(ended);
        }
        let has_written_output = call.pipe_thread.is_some_and(|pipe_thread| pipe_thread.has_data.load(SeqCst));
        if !Remark::NoLock.is_in(&ended.errors) || has_written_output {
            return Err(self.fault(&ended));
        }
        call.arguments.push("--no-lock".into());
        self.succeed(&Call { locks: false, ..call }, progress)
    }

    /// Runs restic, and fails unless it exits with 0.
    fn succeed(&self, call: &Call<'_>, progress: &mut dyn FnMut(&Activity)) -> Result<Ended, Fault> {
        let ended = self.run(call, progress)?;
        if ended.code == Some(0) { Ok(ended) } else { Err(self.fault(&ended)) }
    }

    /// Runs restic. If it fails because of a stale lock, removes the lock and runs restic once more. The second run is
    /// safe, because a restic that cannot get its lock reads none of its input.
    fn run(&self, call: &Call<'_>, progress: &mut dyn FnMut(&Activity)) -> Result<Ended, Fault> {
        let ended = run::run(self.restic, &self.part, self.password, call, progress)?;
        let is_locked =
            call.locks && ended.code != Some(0) && faults::cause(ended.code, &ended.errors) == Cause::Locked;
        if is_locked && self.clear_stale_locks(call.deadline)? {
            return run::run(self.restic, &self.part, self.password, call, progress);
        }
        Ok(ended)
    }

    /// Returns the fault of a run that has failed.
    fn fault(&self, ended: &Ended) -> Fault {
        self.restic.explain(faults::cause(ended.code, &ended.errors), &ended.errors, &self.part)
    }
}

/// Removes the key of a local repository that has nothing else. `restic init` writes the key before the config, so a
/// loss of power can leave it alone. The next `init` would refuse, or add a second key that is chosen only at times.
fn remove_lone_key(repository: &Path) {
    let is_empty = |dir: PathBuf| std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
    let lacks_config = repository.join("config").try_exists().is_ok_and(|exists| !exists);
    let lacks_packs = std::fs::read_dir(repository.join("data"))
        .is_ok_and(|mut dirs| dirs.all(|dir| dir.is_ok_and(|dir| is_empty(dir.path()))));
    if lacks_config && lacks_packs && is_empty(repository.join("snapshots")) {
        // If the key stays, restic's error says what to do.
        let _ = skep_base::sys::tree::remove(&repository.join("keys"));
    }
}

/// Builds the `restic backup` call for these options. The snapshot's hostname is always `skep` instead of the node's,
/// because a volume can move between nodes.
fn backup_call<'a>(options: &SnapshotOptions) -> Call<'a> {
    let parent = match &options.parent {
        Some(id) => format!("--parent={id}"),
        // `--force` makes restic read every file, instead of choosing a parent by itself (restic's
        // `cmd/restic/cmd_backup.go`).
        None => "--force".to_owned(),
    };
    let tag = format!("--tag={}", contents::lineage_tag(&options.lineage));
    Call {
        arguments: words(&["backup", "--json", "--host=skep", &tag, &parent]),
        kind: if options.is_urgent { Kind::Urgent } else { Kind::Background },
        locks: true,
        deadline: options.deadline.map(|deadline| monotonic() + deadline),
        ..Call::default()
    }
}

/// Parses the summary in the output of `restic backup --json`. `name` is the name of the saved file or directory.
fn summary(ended: &Ended, name: &str) -> Result<Summary, Fault> {
    // restic prints one JSON message on each line (restic's `doc/075_scripting.rst`). The summary is near the end, so
    // search backwards.
    let lines_from_end = ended.output.rsplit(|byte| *byte == b'\n');
    let mut messages = lines_from_end.filter_map(|line| serde_json::from_slice::<Value>(line).ok());
    let json = messages.find(|message| message["message_type"] == "summary").ok_or_else(unreadable)?;

    let snapshot_id = json["snapshot_id"].as_str().filter(|id| is_id(id)).ok_or_else(unreadable)?;
    // Prefer the compressed size, which restic reports since 0.17 (restic's `internal/ui/backup/json.go`).
    let added_bytes = json["data_added_packed"].as_u64().or(json["data_added"].as_u64());
    Ok(Summary {
        snapshot: snapshot_id.to_owned(),
        size_bytes: json["total_bytes_processed"].as_u64().unwrap_or(0),
        added_bytes: added_bytes.unwrap_or(0),
        root: format!("/{name}"),
    })
}

fn report(activity: &Activity, progress: OnProgress<'_>) {
    let (done, total) = activity.status.unwrap_or_default();
    progress(done, total);
}

/// Fails with [`Cause::Vanished`] if the file or directory that a backup should save cannot be found.
fn check_exists(path: &Path) -> Result<(), Fault> {
    match path.symlink_metadata() {
        Ok(_) => Ok(()),
        Err(error) => Err(Fault::new(Cause::Vanished, format!("cannot read {}: {}", path.display(), describe(&error)))),
    }
}

/// Returns `id` if it is a valid snapshot id. Ids come from the repository or from a client, so they are checked before
/// restic could interpret one as a flag or a path.
fn checked_id(id: &str) -> Result<&str, Fault> {
    if is_id(id) { Ok(id) } else { Err(other(format!("{id:?} is no id of a snapshot"))) }
}

/// Returns the name of the copy's top directory or file. Fails unless the name is a single path component, so that a
/// restore cannot escape from its target directory.
fn checked_root(copy: &GoodCopy) -> Result<&str, Fault> {
    let name = copy.root.trim_start_matches('/');
    let components: Vec<_> = Path::new(name).components().collect();
    match components[..] {
        [Component::Normal(_)] => Ok(name),
        _ => Err(other(format!("the backup has the path {:?}, which is no single name", copy.root))),
    }
}

fn words(arguments: &[&str]) -> Vec<OsString> {
    arguments.iter().map(OsString::from).collect()
}

fn other(why: String) -> Fault {
    Fault::new(Cause::Other, why)
}

fn unreadable() -> Fault {
    other("restic's output cannot be read".to_owned())
}

/// How long a job waits for another job that is creating a repository.
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest number of snapshots that one `restic forget` removes. Their ids must fit on its command line.
const FORGOTTEN_AT_ONCE: usize = 1000;
