//! Serves the [`Action`]s of an export, an import or a move on a stream. A restore uses [`replace`] too.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, Read};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::process::umask;
use serde_json::{Value, json};
use xxhash_rust::xxh3::Xxh3;

use super::copies::{self, Area, Copies, Staged};
use super::local_data::{LocalData, beside};
use super::stores::Stores;
use crate::executor::stores::StoreSetup;
use crate::image::{pack_volume, unpack_volume};
use crate::oci::copy_up::copy_volume;
use crate::oci::host_paths::is_empty;
use skep_base::image::space::check_space;
use skep_base::sys::error::{Context as _, describe};
use skep_base::types::size::binary_size;
use skep_base::types::workload::stream::{CHUNK_BYTES, Message};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::transfer::{Action, Inspection, Origin, Retired, Staging, Subject, Summary};
use skep_base::types::{Code, Status};
use skep_transport::stream::{Stream, unexpected};

/// Serves one action, and returns the last message to send on the stream. It changes the umask, so it needs a process
/// of its own.
pub fn transfer(data_dir: &Path, setup: &StoreSetup, action: &Action, stream: &Stream) -> Message {
    match serve(data_dir, setup, action, stream) {
        Ok(answer) => Message::Json(answer.to_string()),
        Err(status) => Message::Failed(status),
    }
}

fn serve(data_dir: &Path, setup: &StoreSetup, action: &Action, stream: &Stream) -> Result<Value, Status> {
    let data_dir = &data_dir.canonicalize().map_err(failed("find the data directory"))?;
    let server = Server { data_dir, setup, stream };
    match action {
        Action::Inspect { subject, measures } => server.inspect(subject, *measures).map_err(refused),
        Action::Read { subject, origin } => server.read(subject, *origin),
        Action::Write { subject, staging } => server.write(subject, staging),
        Action::Retire { subject, generation } => server.retire(subject, *generation).map_err(refused),
        Action::ListReplaced => Ok(json!(copies::list(data_dir))),
        Action::DeleteReplaced { name } => server.delete(name, None),
        Action::ReadCopy { subject, path } => {
            let known = copies::replaced(data_dir, &subject.name);
            server.send(subject, known.into_iter().find(|copy| copy == Path::new(path)))
        }
        Action::DeleteCopy { name, path } => server.delete(name, Some(Path::new(path))),
        Action::Reinstate { subject, path, generation } => server.reinstate(subject, Path::new(path), *generation),
    }
}

/// Replaces the node's data under one name, and returns where the former data is kept. It changes the umask for a
/// moment.
///
/// `fill` writes the new data. Its first argument is an empty directory with the owner and the mode of the current
/// data. Its second argument is the path of the current data. `fill` must sync what it has written, and then return the
/// generation to install. If `fill` fails, the staged data is deleted, and the result is `Ok(Err(error))`.
pub fn replace<E>(
    data_dir: &Path,
    setup: &StoreSetup,
    subject: &Subject,
    staging: &Staging,
    fill: impl FnOnce(&Staged<'_>, Option<&Path>) -> Result<u64, E>,
) -> Result<Result<Option<String>, E>, Status> {
    let copies = Copies::lock(data_dir, &subject.name).map_err(failed("stage it"))?;
    copies.delete_unfinished().map_err(failed("delete what an earlier attempt has staged"))?;
    let prepare = |found: &LocalData<'_>| {
        check_replaceable(found, staging)?;
        Ok((found.area()?, found.mounted.as_ref().map(|mounted| mounted.path.clone())))
    };
    let (area, existing) = with_local_data(data_dir, setup, subject, prepare).map_err(refused)?;
    let staged = stage(&copies, &area, existing.as_deref(), staging.expected_bytes)?;

    let generation = match fill(&staged, existing.as_deref()) {
        Ok(generation) => generation,
        Err(error) => return Ok(Err(error)),
    };

    // Filling may have taken long, so the stores are opened and checked again.
    let check_and_install = |found: &LocalData<'_>| {
        found.check_unused()?;
        check_replaceable(found, staging)?;
        install(found, &copies, staged, generation)
    };
    let kept = with_local_data(data_dir, setup, subject, check_and_install).map_err(refused)?;
    Ok(Ok(kept.as_deref().map(path_text)))
}

/// Checks the free space, and creates an empty directory for the new data. The directory gets the SELinux label, the
/// owner and the mode of `existing`.
fn stage<'a>(
    copies: &'a Copies,
    area: &Area,
    existing: Option<&Path>,
    expected_bytes: u64,
) -> Result<Staged<'a>, Status> {
    let disk = area.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&area.dir);
    check_space(disk, expected_bytes).map_err(|error| {
        let why = format!("there is no room for {}: {}", binary_size(expected_bytes), describe(&error));
        refused(why).with_hint("free some space there; `skep volume ls --replaced` lists copies that can go")
    })?;

    // An area with a prefix is next to or inside a host path. Create missing parents with the mode of `mkdir -p`.
    let own_mask = umask(Mode::from_raw_mode(0o022));
    let created = if area.prefix.is_empty() { Ok(()) } else { fs::create_dir_all(&area.dir) };
    umask(own_mask);
    created.map_err(failed("stage it"))?;

    let staged = copies.stage(area).map_err(failed("stage it"))?;
    // New files inherit this directory's SELinux label. That saves relabelling them later, while the tasks are stopped.
    if let Some(existing) = existing {
        staged.label_as(existing).map_err(failed("label it"))?;
    }
    take_owner(&staged.path(), existing).map_err(failed("stage it"))?;
    Ok(staged)
}

/// Puts the staged data in place, and sets the copies in other stores aside. Returns the path of a replaced copy, if
/// there was any data.
fn install(found: &LocalData<'_>, copies: &Copies, staged: Staged<'_>, generation: u64) -> io::Result<Option<PathBuf>> {
    let contents = found.create()?;
    let mut kept = staged.install(&contents, generation).context("cannot put the data in place")?;
    // If `contents` is a mount point, the former data is now inside it, where tasks would see it. Move that data next
    // to the mount point. If the move fails, for example for lack of space, the data stays inside.
    if let Some(inside) = &kept
        && inside.starts_with(&contents)
        && let Ok(outside) = copies.relocate(inside, &beside(&contents)?)
    {
        kept = Some(outside);
    }
    for other in &found.others {
        if let Some(path) = found.set_aside(other, copies)? {
            kept = Some(path);
        }
    }
    Ok(kept)
}

/// Gives `dir` the owner and the mode of the `existing` directory. This matters if the new data has no owner and mode
/// for its top directory. Examples are a dump, and an archive without an entry for its root.
fn take_owner(dir: &Path, existing: Option<&Path>) -> io::Result<()> {
    match existing.map(fs::metadata) {
        Some(Ok(model)) if model.is_dir() => {
            chown(dir, Some(model.uid()), Some(model.gid()))?;
            fs::set_permissions(dir, model.permissions())
        }
        _ => fs::set_permissions(dir, Permissions::from_mode(0o755)),
    }
}

/// Opens the stores, finds the subject's copies as they are now, and passes them to `action`.
fn with_local_data<T>(
    data_dir: &Path,
    setup: &StoreSetup,
    subject: &Subject,
    action: impl FnOnce(&LocalData<'_>) -> io::Result<T>,
) -> io::Result<T> {
    action(&LocalData::find(&Stores::open(data_dir, setup)?, subject)?)
}

/// Serves the action of one stream. Each method returns the JSON of the last message.
struct Server<'a> {
    data_dir: &'a Path,
    setup: &'a StoreSetup,
    stream: &'a Stream,
}

impl Server<'_> {
    fn with_local_data<T>(
        &self,
        subject: &Subject,
        action: impl FnOnce(&LocalData<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        with_local_data(self.data_dir, self.setup, subject, action)
    }

    fn inspect(&self, subject: &Subject, measures: bool) -> io::Result<Value> {
        self.with_local_data(subject, |found| {
            Ok(json!(Inspection {
                mounted: found.mounted.as_ref().map(|copy| found.describe(copy, measures)).transpose()?,
                other_store: found.others.first().map(|copy| found.describe(copy, measures)).transpose()?,
                generation: copies::generation(self.data_dir, &subject.name),
                owners: found.owners()?,
            }))
        })
    }

    fn read(&self, subject: &Subject, origin: Origin) -> Result<Value, Status> {
        let path = match origin {
            Origin::Mounted => {
                self.with_local_data(subject, |found| Ok(found.mounted.as_ref().map(|it| it.path.clone())))
            }
            Origin::OtherStore => {
                self.with_local_data(subject, |found| Ok(found.others.first().map(|it| it.path.clone())))
            }
            Origin::Replaced => Ok(copies::replaced(self.data_dir, &subject.name).pop()),
        };
        self.send(subject, path.map_err(refused)?)
    }

    fn delete(&self, name: &str, path: Option<&Path>) -> Result<Value, Status> {
        let deleted = Copies::lock(self.data_dir, name).and_then(|copies| copies.delete_replaced(path));
        deleted.map(Value::from).map_err(failed("delete the copies"))
    }

    /// Sends the copy at `path` as an archive. Fails if there is no such copy.
    fn send(&self, subject: &Subject, path: Option<PathBuf>) -> Result<Value, Status> {
        let path = path.ok_or_else(|| Status::new(Code::NotFound, "the node has no such copy"))?;
        self.stream.send(&Message::Accepted)?;
        let mut output = Outgoing { stream: self.stream, hasher: Xxh3::new() };
        let file_name = Path::new(&subject.name).file_name().unwrap_or_default();
        let summary = pack_volume(&path, file_name, &mut output).map_err(failed("read it"))?;
        self.stream.send(&Message::End)?;
        Ok(json!(summary.with_digest(output.hasher.digest128())))
    }

    /// Receives an archive, and installs it once the client has sent the generation.
    fn write(&self, subject: &Subject, staging: &Staging) -> Result<Value, Status> {
        let fill = |staged: &Staged<'_>, existing: Option<&Path>| -> Result<u64, Status> {
            let existing = existing.and_then(|path| fs::metadata(path).ok());
            self.stream.send(&Message::Accepted)?;
            let summary = self.receive(subject, staging, existing.as_ref(), staged).map_err(|error| {
                let is_malformed = error.kind() == io::ErrorKind::InvalidData;
                let code = if is_malformed { Code::InvalidArgument } else { Code::FailedPrecondition };
                Status::new(code, format!("{}; nothing was replaced", describe(&error)))
            })?;
            self.stream.send(&Message::Json(json!(summary).to_string()))?;
            let Message::Json(generation) = self.stream.receive()? else { return Err(unexpected()) };
            generation.parse().map_err(|_| unexpected())
        };
        replace(self.data_dir, self.setup, subject, staging, fill)?.map(|kept| json!(kept))
    }

    /// Unpacks the archive on the stream into the staged directory, and syncs it.
    fn receive(
        &self,
        subject: &Subject,
        staging: &Staging,
        existing: Option<&fs::Metadata>,
        staged: &Staged<'_>,
    ) -> io::Result<Summary> {
        let dir = staged.path();
        let mut input = Incoming { stream: Some(self.stream), chunk: io::Cursor::default(), hasher: Xxh3::new() };
        let summary = unpack_volume(&mut input, &dir, staging.is_move)?;

        // A path may be a single file. Its archive then has one entry, with the name of that file.
        let file_name = path_of(&subject.name).and_then(|path| Path::new(path).file_name());
        if let Some(file) = file_name.map(|name| dir.join(name))
            && summary.entries == 1
            && file.symlink_metadata().is_ok_and(|found| found.is_file())
        {
            // An import into an existing directory keeps it a directory.
            if staging.is_move || !existing.is_some_and(fs::Metadata::is_dir) {
                staged.keep_only(&file)?;
            }
        } else if !staging.is_move && existing.is_some_and(fs::Metadata::is_file) {
            let why = "the path is a file, so the archive must have only a file of that name";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        staged.sync()?;
        Ok(summary.with_digest(input.hasher.digest128()))
    }

    /// Puts the replaced copy at `path` back. The present data becomes a replaced copy.
    fn reinstate(&self, subject: &Subject, path: &Path, generation: u64) -> Result<Value, Status> {
        let copies = Copies::lock(self.data_dir, &subject.name).map_err(failed("put it back"))?;
        let exchange = |found: &LocalData<'_>| {
            found.check_unused()?;
            found.check_no_inner_mount()?;
            copies.exchange(path, &found.create()?, generation).context("cannot put it back")
        };
        if self.with_local_data(subject, exchange).map_err(refused)? {
            return Ok(json!(path.exists().then(|| path_text(path))));
        }
        drop(copies);

        let fill = |staged: &Staged<'_>, _: Option<&Path>| -> io::Result<u64> {
            fs::remove_dir(staged.path())?;
            copy_volume(path, &staged.path())?;
            Ok(generation)
        };
        let staging = Staging { expected_bytes: 0, may_replace: true, is_move: true };
        let kept = replace(self.data_dir, self.setup, subject, &staging, fill)?.map_err(failed("copy it back"))?;
        Ok(json!(kept))
    }

    /// Sets the node's outdated copies aside. Fails if the node's generation is no longer `generation`, because the
    /// node has then received a new copy.
    fn retire(&self, subject: &Subject, generation: u64) -> io::Result<Value> {
        let copies = Copies::lock(self.data_dir, &subject.name).context("cannot set it aside")?;
        if copies::generation(self.data_dir, &subject.name) != generation {
            bail!("the node was given a new copy meanwhile");
        }
        let retired = self.with_local_data(subject, |found| {
            let mut retired = Retired::default();
            let has_copy_in_store = found.all().any(|local| !local.is_user_path());
            if has_copy_in_store {
                found.check_unused().and_then(|()| found.check_no_inner_mount())?;
            }
            for local in found.all() {
                if local.is_user_path() && !is_empty(&local.path) {
                    retired.left_at = Some(path_text(&local.path));
                }
                if let Some(kept) = found.set_aside(local, &copies)? {
                    retired.kept_at = Some(path_text(&kept));
                }
            }
            Ok(retired)
        })?;
        let remains = self.with_local_data(subject, |found| Ok(found.all().any(|local| !local.is_user_path())));
        Ok(json!(Retired { is_left_empty: remains.unwrap_or(false), ..retired }))
    }
}

/// Fails if a copy contains a mount point, or has data that the client has not agreed to replace.
fn check_replaceable(found: &LocalData<'_>, staging: &Staging) -> io::Result<()> {
    found.check_no_inner_mount()?;
    if staging.may_replace {
        return Ok(());
    }
    match found.all().find(|local| !is_empty(&local.path)) {
        Some(local) => bail!("{} has data, which is replaced only with --yes", local.path.display()),
        None => Ok(()),
    }
}

/// A writer that sends its bytes as `Data` messages, and hashes them.
struct Outgoing<'a> {
    stream: &'a Stream,
    hasher: Xxh3,
}

impl io::Write for Outgoing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.hasher.update(chunk);
        self.stream.send(&Message::Data(chunk.to_vec())).map_err(|status| io::Error::other(status.message))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader of the `Data` messages of a stream, which hashes their bytes. It ends only at [`Message::End`], so a lost
/// stream is an error and never a shorter archive.
struct Incoming<'a> {
    /// The stream, or `None` after its `End`.
    stream: Option<&'a Stream>,
    chunk: io::Cursor<Vec<u8>>,
    hasher: Xxh3,
}

impl BufRead for Incoming<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while let Some(stream) = self.stream
            && self.chunk.fill_buf()?.is_empty()
        {
            match stream.receive().map_err(|status| io::Error::other(status.message))? {
                Message::Data(bytes) => {
                    self.hasher.update(&bytes);
                    self.chunk = io::Cursor::new(bytes);
                }
                Message::End => self.stream = None,
                _ => return Err(io::Error::other(unexpected().message)),
            }
        }
        self.chunk.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.chunk.consume(amount);
    }
}

impl Read for Incoming<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.chunk.read(buffer)
    }
}

fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Returns a function that turns an I/O error into a status with the message "cannot ATTEMPT: ...".
fn failed(attempt: &'static str) -> impl Fn(io::Error) -> Status {
    move |error| refused(format!("cannot {attempt}: {}", describe(&error)))
}

fn refused(why: impl ToString) -> Status {
    Status::new(Code::FailedPrecondition, why.to_string())
}
