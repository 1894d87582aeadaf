//! The job `Save`, which backs up a group of volumes as they were at one moment. A *pass* is one run of `restic
//! backup`.
//!
//! ```text
//! live pass -> ReadyToPause -> pause: second pass, if anything has changed -> Resumed ---------> Copied -> markers
//!              ReadyToPause -> pause: reflink copy -------------------------> Resumed -> pass -> Copied -> markers
//! ```
//!
//! A *live pass* runs while the tasks keep writing. A *marker* is a tiny snapshot that marks a copy as good.
//!
//! Invariants:
//!
//! - With `freeze` and `stop`, a copy is marked as good only if the writing tasks stayed paused during its final read.
//! - The parent snapshot of a pass is always a good copy or this job's live pass. Any other snapshot may hold a
//!   half-written file that restic would take for unchanged (see `changes`).

mod changes;
mod reflink;
mod serial;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::OnceLock;

use self::changes::ChangeTracker;
use self::serial::NextSerial;
use super::context::Context;
use super::pause::Pause;
use super::{command, database};
use crate::data::{BackupSource, Copies, INNER_COPY_PREFIX, Staged, Stores, anonymous_data};
use crate::restic::{Repository, SnapshotOptions, Summary};
use skep_base::sys::error::describe;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::workload::backup::order::{Event, Outcome, Phase, Reply, Save, Volume};
use skep_base::types::workload::backup::repository::{GoodCopy, Ownership, Part};
use skep_base::types::workload::backup::{Cause, Fault, Method};
use skep_base::types::workload::volumes::paths::quoted;

/// Backs up the volumes, and marks the copies as good once the leader has confirmed them.
pub fn run(job: &Context<'_>, save: &Save) -> Result<Outcome, Fault> {
    // Lock and clean the directory for reflink copies. If either step fails, the backup makes no reflink copy.
    let reflink_copies = match Copies::lock(job.data_dir, COPIES_NAME) {
        Ok(copies) if copies.delete_unfinished().is_ok() => Some(copies),
        _ => None,
    };
    let mut items = Vec::new();
    for (volume, source) in save.volumes.iter().zip(locate(job, save)?) {
        items.push(Item::open(job, save, volume, source)?);
    }

    let mut databases = Vec::new();
    for volume in &save.volumes {
        databases.push(volume.recipe.as_ref().map(|recipe| database::Prepared::new(job, recipe)));
    }
    let copied = copy_all(job, save, &items, reflink_copies.as_ref())?;
    let mut copies = Vec::new();
    for ((item, summary), database) in items.iter().zip(&copied.summaries).zip(databases) {
        let mut copy = item.describe(save, summary, &copied);
        if let Some(database) = database {
            database.finish(job, &mut copy);
        }
        copies.push(copy);
    }

    // Locate the volumes again, and refuse a volume that was replaced meanwhile.
    for (item, current) in items.iter().zip(locate(job, save)?) {
        if item.source.path != current.path || item.source.generation != current.generation {
            return Err(Fault::new(Cause::Writer, format!("{} was replaced during its backup", item.name)));
        }
    }

    let anonymous_volumes = match Stores::open(job.data_dir, job.setup) {
        Ok(stores) => anonymous_data(&stores),
        Err(_) => Vec::new(),
    };
    let Reply::Confirm = job.ask(&Event::Copied)? else { return Err(unexpected()) };

    // The leader has confirmed the copies, so mark each one as good.
    for (item, copy) in items.iter().zip(&mut copies) {
        // Record the anonymous volumes of the services that write to this volume. The backup does not include them.
        let of_writers = anonymous_volumes.iter().filter(|anonymous| item.volume.writers.contains(&anonymous.service));
        for anonymous in of_writers.take(MAX_ANONYMOUS) {
            copy.anonymous.insert((anonymous.service.clone(), format!("{:.200}", anonymous.target)));
        }
        item.mark(copy)?;
    }
    Ok(Outcome::Saved(copies))
}

/// One volume of the job, with its open repository.
struct Item<'a> {
    job: &'a Context<'a>,
    lineage: &'a str,
    name: &'a str,
    volume: &'a Volume,
    source: BackupSource,
    repository: Repository<'a>,
    /// The id of the snapshot to pass to restic as `--parent`: the newest good copy that is not a dump. restic skips
    /// the files that are unchanged since that snapshot.
    parent_snapshot: Option<String>,
    /// The copy with which the new copy is compared to detect a loss of data. It is the newest good copy of this swarm.
    /// If this swarm has made no copy yet, it is the newest copy of a swarm that this swarm was restored from.
    loss_baseline: Option<GoodCopy>,
    /// The value of [`GoodCopy::follows`].
    follows: Option<Timestamp>,
    /// The first symbolic link whose target this node's restic cannot store.
    garbled_link: OnceLock<String>,
}

/// The snapshots that a job has written, before they are marked as good.
struct Copied {
    /// The snapshot of each volume, in the order of the volumes.
    summaries: Vec<Summary>,
    /// The point in time whose data the snapshots hold.
    time: Timestamp,
    pause_ms: u64,
}

/// How a volume was prepared before the pause.
enum Prepared<'a> {
    /// restic has already read the volume while its tasks were running. Only later changes must be read during the
    /// pause.
    Live(ChangeTracker<'a>, Summary),
    /// An empty staging directory is ready. The volume is copied there with reflinks during the pause, and restic reads
    /// that copy after the pause.
    Reflink(Staged<'a>),
}

/// Writes a snapshot of each volume, by the job's method. `copies` is the directory for reflink copies, if it is
/// available.
fn copy_all(job: &Context<'_>, save: &Save, items: &[Item<'_>], copies: Option<&Copies>) -> Result<Copied, Fault> {
    let time = Timestamp(wall_ms());
    match save.method {
        Method::Dump => {
            let (Some(dump), [item]) = (&save.dump, items) else {
                return Err(Fault::new(Cause::Other, "a dump needs one volume and a command"));
            };
            let options = SnapshotOptions { lineage: save.run.lineage.clone(), ..SnapshotOptions::default() };
            let summary = command::dump(job, &item.repository, dump, &options)?;
            Ok(Copied { summaries: vec![summary], time, pause_ms: 0 })
        }
        Method::Live => {
            let mut summaries = Vec::new();
            for item in items {
                summaries.push(item.copy_live().map_err(|fault| item.blame(fault))?);
            }
            Ok(Copied { summaries, time, pause_ms: 0 })
        }
        Method::Freeze | Method::Stop => copy_paused(job, save, items, copies),
    }
}

/// Writes the snapshots for the methods `freeze` and `stop`. To keep the pause short, most of the work is done before
/// or after it.
fn copy_paused(job: &Context<'_>, save: &Save, items: &[Item<'_>], copies: Option<&Copies>) -> Result<Copied, Fault> {
    // Before the pause: prepare each volume.
    let mut prepared_items = Vec::new();
    for item in items {
        let prepared = item.prepare(copies, items).map_err(|fault| item.blame(fault))?;
        prepared_items.push((item, prepared));
    }

    // During the pause: copy the volumes, a few at a time.
    let Reply::Pause { tasks } = job.ask(&Event::ReadyToPause)? else { return Err(unexpected()) };
    job.progress(Phase::Paused, 0, 0);
    let pause = Pause::begin(&tasks, save.longest_pause_ms)?;
    let time = Timestamp(wall_ms());
    let processor_count = std::thread::available_parallelism().map_or(1, usize::from);
    let mut pause_summaries = Vec::new();
    for batch in prepared_items.chunks(processor_count.min(MAX_PASSES_AT_ONCE)) {
        let results = in_parallel(batch, |(item, prepared)| item.copy_in_pause(prepared, &pause));
        // Check the pause before the results. If restic was killed at the deadline, the pause's fault explains why.
        pause.check()?;
        pause_summaries.extend(results?);
    }
    let pause_ms = pause.end();
    job.send(&Event::Resumed)?;

    // After the pause: finish each volume's snapshot.
    let mut summaries = Vec::new();
    for ((item, prepared), pause_summary) in prepared_items.into_iter().zip(pause_summaries) {
        summaries.push(item.finish(&prepared, pause_summary)?);
    }
    Ok(Copied { summaries, time, pause_ms })
}

impl<'a> Item<'a> {
    /// Opens or creates the repository of a volume, and looks up the volume's earlier copies.
    fn open(job: &'a Context<'a>, save: &'a Save, volume: &'a Volume, source: BackupSource) -> Result<Self, Fault> {
        let name = &volume.subject.name;
        let repository = job.restic.repository(&Part::of_claim(name))?;
        let contents = repository.open_or_create().map_err(|fault| match fault.cause {
            // These two causes concern only this volume's repository, so the fault names the volume.
            Cause::Damaged | Cause::WrongKey => fault.of_volume(name),
            _ => fault,
        })?;

        // Ignore copies that a wrong clock has dated in the future.
        let mut past_copies = contents.copies();
        past_copies.retain(|copy| !copy.is_ahead(Timestamp(wall_ms())));

        // restic does not read the files that are unchanged since the parent snapshot (restic's `doc/040_backup.rst`,
        // "File change detection"). A dump has none of the volume's files.
        let newest_file_copy = past_copies.iter().rfind(|copy| copy.method != Method::Dump);
        let parent_snapshot = newest_file_copy.map(|copy| copy.snapshot.clone());
        let loss_baseline = find_loss_baseline(&past_copies, &save.run.lineage, &save.run.ancestors).cloned();
        Ok(Self {
            job,
            lineage: &save.run.lineage,
            name,
            volume,
            source,
            repository,
            parent_snapshot,
            loss_baseline,
            follows: contents.newest_time(Timestamp(wall_ms())),
            garbled_link: OnceLock::new(),
        })
    }
}

/// Returns the copy with which a new copy is compared to detect a loss of data. `copies` are oldest first.
///
/// It is the newest copy of `own_lineage`. If there is none, it is the newest copy of the first ancestor that has one.
fn find_loss_baseline<'a>(copies: &'a [GoodCopy], own_lineage: &str, ancestors: &[String]) -> Option<&'a GoodCopy> {
    let newest_copy_of = |lineage: &str| copies.iter().rfind(|copy| copy.lineage == lineage);
    if let Some(own_copy) = newest_copy_of(own_lineage) {
        return Some(own_copy);
    }
    ancestors.iter().find_map(|ancestor| newest_copy_of(ancestor))
}

impl Item<'_> {
    /// Backs up the volume with one run of restic, while its tasks keep running.
    fn copy_live(&self) -> Result<Summary, Fault> {
        let tracker = self.track_changes()?;
        let summary = self.pass(&self.source.path)?;
        // A failure to update the ctimes is ignored. A node without root cannot touch the files of other users, and the
        // method `live` promises nothing about files that are being written.
        let _ = tracker.touch_recent(&|| self.go_on());
        Ok(summary)
    }

    /// Does the work before the pause. If a reflink copy is possible and worthwhile, creates a staging directory for
    /// it. Otherwise lets restic read the volume while its tasks still run. `job_items` are all volumes of the job.
    fn prepare<'a>(&'a self, copies: Option<&'a Copies>, job_items: &[Item<'_>]) -> Result<Prepared<'a>, Fault> {
        let tracker = self.track_changes()?;
        let path = &self.source.path;
        // Do not use a staging area that lies inside one of the paths which this job saves.
        let is_inside_saved_path = |dir: &Path| job_items.iter().any(|item| dir.starts_with(&item.source.path));
        if let Some(copies) = copies
            && let Some(area) = &self.source.area
            && !is_inside_saved_path(&area.dir)
            && reflink::is_worthwhile(tracker.size)
            && reflink::may_work(path)
            && let Ok(staged) = copies.stage(area)
            && reflink::works_in(&staged.path())
        {
            return Ok(Prepared::Reflink(staged));
        }

        let summary = self.pass(path)?;
        self.touch_recent(&tracker)?;
        Ok(Prepared::Live(tracker, summary))
    }

    /// Does the work during the pause. Returns the finished snapshot, or `None` for a reflink copy, which restic has
    /// yet to read.
    fn copy_in_pause(&self, prepared: &Prepared<'_>, pause: &Pause) -> Result<Option<Summary>, Fault> {
        // Directory walks call this for each file. It stops them at the pause's time limit, or if the job is cancelled.
        let go_on = || {
            if pause.check_time().is_err() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.go_on()
        };
        match prepared {
            Prepared::Reflink(staged) => {
                reflink::copy(&self.source.path, &staged.path(), &go_on)
                    .map_err(self.failed("make a reflink copy of"))?;
                Ok(None)
            }
            Prepared::Live(tracker, live_summary) => {
                if tracker.is_unchanged(&go_on) {
                    return Ok(Some(live_summary.clone()));
                }
                // Run restic again. With the live snapshot as its parent, it reads only the files that have changed.
                let options = SnapshotOptions {
                    lineage: self.lineage.to_owned(),
                    parent: Some(live_summary.snapshot.clone()),
                    is_urgent: true,
                    deadline: pause.time_left(),
                };
                let summary = self.repository.backup(&self.source.path, &inner_copies(), &options, &mut |_, _| {})?;
                Ok(Some(Summary { added_bytes: live_summary.added_bytes + summary.added_bytes, ..summary }))
            }
        }
    }

    /// Does the work after the pause, and returns the volume's snapshot. `summary` is the result of `copy_in_pause`.
    fn finish(&self, prepared: &Prepared<'_>, summary: Option<Summary>) -> Result<Summary, Fault> {
        match prepared {
            Prepared::Reflink(staged) => {
                // The reflink copy lies in the staging directory, under the same name as its source.
                let source_name = self.source.path.file_name().unwrap_or_default();
                self.pass(&staged.path().join(source_name))
            }
            // Update the ctimes again, so that the next backup reads these files. Mapped pages that were dirty during
            // the pause are still dirty, so a later write to them would not change the ctime.
            Prepared::Live(tracker, _) => {
                self.touch_recent(tracker)?;
                Ok(summary.expect("it was read in the pause"))
            }
        }
    }

    /// Makes a snapshot of `path`, at low priority.
    fn pass(&self, path: &Path) -> Result<Summary, Fault> {
        let options = SnapshotOptions {
            lineage: self.lineage.to_owned(),
            parent: self.parent_snapshot.clone(),
            ..SnapshotOptions::default()
        };
        let mut progress = |done, total| self.job.progress(Phase::Copying, done, total);
        self.repository.backup(path, &inner_copies(), &options, &mut progress)
    }

    /// Starts tracking changes to the volume's files. Also sets `garbled_link` if the volume has a symbolic link that
    /// this version of restic would store wrongly.
    fn track_changes(&self) -> Result<ChangeTracker<'_>, Fault> {
        let tracker = ChangeTracker::start(&self.source.path, &|| self.go_on()).map_err(self.failed("read"))?;
        if !self.job.restic.keeps_any_link_target()
            && let Some(link) = &tracker.odd_link
        {
            self.garbled_link.get_or_init(|| link.clone());
        }
        Ok(tracker)
    }

    fn touch_recent(&self, tracker: &ChangeTracker<'_>) -> Result<(), Fault> {
        tracker.touch_recent(&|| self.go_on()).map_err(self.failed("mark the changed files of"))
    }

    /// Marks the fault as caused by this volume, if it concerns the volume's files. The leader then saves the job's
    /// other volumes without this volume. Other faults, such as an unreachable server, are returned unchanged.
    fn blame(&self, fault: Fault) -> Fault {
        if matches!(fault.cause, Cause::Incomplete | Cause::Vanished) { fault.of_volume(self.name) } else { fault }
    }

    /// Fails if the job was cancelled. Directory walks call this for each file, so that they stop early.
    fn go_on(&self) -> io::Result<()> {
        if self.job.is_cancelled() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }

    /// Returns a function that turns an I/O error into a fault. If the job was cancelled, the fault says that instead.
    fn failed(&self, attempt: &'static str) -> impl Fn(io::Error) -> Fault {
        move |error| {
            if let Err(cancelled) = self.job.check() {
                return cancelled;
            }
            let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
            let cause = if is_full { Cause::DiskFull } else { Cause::Incomplete };
            Fault::new(cause, format!("cannot {attempt} {}: {}", self.name, describe(&error)))
        }
    }

    /// Compares the new copy with the one before it, and marks it as good.
    fn mark(&self, copy: &mut GoodCopy) -> Result<(), Fault> {
        let previous = self.loss_baseline.as_ref();
        let next = NextSerial::read(self.job.data_dir, self.volume, previous.and_then(|copy| copy.serial));
        let has_gone_back = next.as_ref().is_some_and(|next| next.has_gone_back);
        if let Some(previous) = previous {
            copy.note_loss(previous, self.volume, has_gone_back);
        }

        // A number is stored before a marker has it, or a crash between the two would look like a loss. After a real
        // loss it is stored afterwards, because the old number is the only evidence until the marker exists.
        let Some(next) = next else { return self.repository.mark(copy) };
        if has_gone_back || next.store() {
            copy.serial = Some(next.serial);
        }
        self.repository.mark(copy)?;
        if has_gone_back {
            next.store();
        }
        Ok(())
    }

    /// Returns the description of the new copy, for its marker.
    fn describe(&self, Save { run, method, .. }: &Save, summary: &Summary, copied: &Copied) -> GoodCopy {
        let contents = &self.source.contents;
        let top_directory = self.source.path.metadata().ok().filter(|metadata| metadata.is_dir());
        GoodCopy {
            snapshot: summary.snapshot.clone(),
            time: copied.time,
            run: run.id.clone(),
            lineage: run.lineage.clone(),
            ancestors: run.ancestors.clone(),
            name: self.name.to_owned(),
            hostname: run.hostname.clone(),
            method: *method,
            size_bytes: summary.size_bytes,
            added_bytes: summary.added_bytes,
            pause_ms: copied.pause_ms,
            is_empty: summary.size_bytes == 0,
            root: summary.root.clone(),
            is_file: self.source.path.is_file(),
            settings: contents.settings.clone(),
            owners: contents.owners,
            follows: self.follows,
            revision: self.volume.revision,
            garbled_link: self.garbled_link.get().cloned(),
            top: top_directory.map(|top| Ownership { uid: top.uid(), gid: top.gid(), mode: top.mode() & 0o7777 }),
            ..GoodCopy::default()
        }
    }
}

/// Finds the data of each volume on this node. Fails if a volume is missing, or is unfit for a backup (see `check`).
fn locate(job: &Context<'_>, save: &Save) -> Result<Vec<BackupSource>, Fault> {
    let stores = Stores::open(job.data_dir, job.setup).map_err(|error| Fault::new(Cause::Other, error.to_string()))?;
    let mut sources = Vec::new();
    for volume in &save.volumes {
        let source = locate_one(&stores, volume, save.method).map_err(|fault| fault.of_volume(&volume.subject.name))?;
        sources.push(source);
    }
    Ok(sources)
}

fn locate_one(stores: &Stores, volume: &Volume, method: Method) -> Result<BackupSource, Fault> {
    let name = &volume.subject.name;
    let found = BackupSource::find(stores, &volume.subject)
        .map_err(|why| Fault::new(Cause::Other, format!("cannot save {name}: {why}")).with_hint(EXCLUDE))?;
    let Some(source) = found else {
        return Err(Fault::new(Cause::Vanished, format!("{name} is gone from its node"))
            .with_hint(format!("`skep volume restore --only {}` brings back the last good backup", quoted(name))));
    };
    check(volume, method, &source)?;
    Ok(source)
}

/// Fails if the volume has a file system mounted inside it, or has a writer that cannot be paused.
fn check(volume: &Volume, method: Method, BackupSource { contents, .. }: &BackupSource) -> Result<(), Fault> {
    let name = &volume.subject.name;
    if method != Method::Dump
        && let Some(point) = &contents.inner_mount
    {
        let why = format!("a file system is mounted at {point}, inside {name}");
        let hint = format!("mount it elsewhere, and give it to the task as a mount of its own; or {EXCLUDE}");
        return Err(Fault::new(Cause::Incomplete, why).with_hint(hint));
    }
    if matches!(method, Method::Freeze | Method::Stop)
        && let Some(writer) = contents.writers.first()
    {
        let why = format!("the container {} can write to {name}, and is no task that skep pauses", writer.container);
        return Err(Fault::new(Cause::Writer, why).with_hint(
            "stop that container, let it mount the volume read-only, or set the service's label skep.backup to live",
        ));
    }
    Ok(())
}

/// Runs `work` for each element on a thread of its own. Returns the results in order, or the first fault.
fn in_parallel<T: Sync, R: Send>(
    elements: &[T],
    work: impl Fn(&T) -> Result<R, Fault> + Sync,
) -> Result<Vec<R>, Fault> {
    let work = &work;
    std::thread::scope(|scope| {
        // Start all threads before waiting for any of them.
        let mut spawn_results = Vec::new();
        for element in elements {
            let builder = std::thread::Builder::new().name("save".to_owned());
            spawn_results.push(builder.spawn_scoped(scope, move || work(element)));
        }

        let mut outputs = Vec::new();
        for spawn_result in spawn_results {
            let thread = spawn_result
                .map_err(|error| Fault::new(Cause::Other, format!("cannot start a thread: {}", describe(&error))))?;
            let work_result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            outputs.push(work_result?);
        }
        Ok(outputs)
    })
}

/// Returns restic's exclude pattern for skep's own staging directories. A restore creates such a directory inside a
/// volume or path that is a mount point.
fn inner_copies() -> [String; 1] {
    [format!("{INNER_COPY_PREFIX}{}", "[0-9a-f]".repeat(16))]
}

fn unexpected() -> Fault {
    Fault::new(Cause::Other, "the leader has sent an unexpected reply")
}

/// The name under which backups lock and stage their reflink copies. Restores lock the volume's own name instead. No
/// volume can be called `(backup)`, so a backup never blocks a restore.
const COPIES_NAME: &str = "(backup)";
/// The most volumes that are read at the same time during a pause. Each restic process needs its own memory.
const MAX_PASSES_AT_ONCE: usize = 4;
/// The largest number of entries in `GoodCopy::anonymous`. The whole `GoodCopy` must fit into one restic tag.
const MAX_ANONYMOUS: usize = 16;
const EXCLUDE: &str = "name it in the service's label skep.backup.exclude to do without a backup";
