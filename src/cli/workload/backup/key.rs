//! The file with the recovery key, which `skep backup enable` reads or creates, and `skep backup key` writes out.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use super::source::SourceArgs;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::describe;
use skep_base::sys::files;
use skep_base::types::Code;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::repository::RecoveryKey;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::sudo;
use skep_deploy::command::ui::Text;

/// A recovery key, and the path of its file.
pub struct KeyFile {
    pub path: PathBuf,
    pub key: RecoveryKey,
    /// Whether the key was just generated, because the file did not exist.
    pub is_new: bool,
}

/// The flag that says where a key file may lie.
#[derive(Clone, Copy, Debug, Args)]
pub struct PlaceArgs {
    /// Allow the key file beside a Compose file, or in a git work tree
    #[arg(long)]
    key_in_project: bool,
}

impl KeyFile {
    /// Reads the key file, or generates a random key if the file does not exist. A generated key is not written to the
    /// file until [`Self::create`] is called.
    pub fn read_or_generate(args: &SourceArgs) -> Result<Self, Failure> {
        let path = args.key_path()?.to_owned();
        let is_standard_input = path == Path::new("-");
        let is_new =
            !is_standard_input && path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        let key = if is_new {
            let random = format!("{:032x}{:032x}", OsEntropy.next_u128(), OsEntropy.next_u128());
            RecoveryKey(Sensitive(random.into()))
        } else {
            args.key()?
        };
        if key.0.0.len() < LEAST_CHARACTERS {
            let why =
                format!("the key in {} has fewer than {LEAST_CHARACTERS} visible ASCII characters", path.display());
            return Err(Failure::refused(Code::InvalidArgument, why)
                .with_hint("name a file that does not exist, and skep creates it with a random key"));
        }
        Ok(Self { path, key, is_new })
    }

    /// Creates the key file, readable only by its owner. The file is synced to disk before this returns, so that a
    /// crash cannot lose a key with which backups are already encrypted.
    pub fn create(&self) -> Result<(), Failure> {
        let failure = |error| Failure::internal(format!("cannot create {}: {}", self.path.display(), describe(&error)));
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&self.path).map_err(failure)?;
        sudo::give_to_caller(&file, &self.path);
        if let Err(error) = self.write_durably(&mut file) {
            // Leave no incomplete file, which a later run would read as the key.
            let _ = fs::remove_file(&self.path);
            return Err(failure(error));
        }
        Ok(())
    }

    /// Refuses a key file that lies where it could be committed or built into an image, unless the user means that.
    pub fn check_place(&self, args: PlaceArgs) -> Result<(), Failure> {
        if args.key_in_project {
            return Ok(());
        }
        let Some(project) = self.project() else { return Ok(()) };
        let why = format!(
            "{} lies in the project {}, where the key could be committed or built into an image",
            self.path.display(),
            project.display()
        );
        Err(Failure::refused(Code::InvalidArgument, why)
            .with_hint("keep the file outside the project; or add `--key-in-project` if git and your builds ignore it"))
    }

    /// Writes the key as one line, and syncs both the file and its directory to disk.
    fn write_durably(&self, file: &mut File) -> io::Result<()> {
        file.write_all(&self.key.0.0)?;
        file.write_all(b"\n")?;
        files::sync(file)?;
        files::sync(&File::open(self.directory()?)?)
    }

    /// Returns the directory of the Compose project or git work tree that the key file lies in.
    fn project(&self) -> Option<PathBuf> {
        if self.path == Path::new("-") {
            return None;
        }
        let directory = self.directory().ok()?;
        if COMPOSE_FILES.iter().any(|name| directory.join(name).exists()) {
            return Some(directory);
        }
        directory.ancestors().find(|ancestor| ancestor.join(".git").exists()).map(Path::to_owned)
    }

    /// Returns the canonical path of the directory that has the key file.
    fn directory(&self) -> io::Result<PathBuf> {
        match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.canonicalize(),
            // A bare file name lies in the working directory.
            _ => Path::new(".").canonicalize(),
        }
    }
}

/// Runs `skep backup key`.
pub fn write_out(context: &mut CommandContext, path: &Path, place: PlaceArgs) -> Ended {
    let is_printed = path == Path::new("-");
    if !is_printed && path.symlink_metadata().is_ok() {
        return Err(Failure::refused(Code::AlreadyExists, format!("{} exists already", path.display()))
            .with_hint("name a new file; this one may hold the key of other backups"));
    }
    let key = context.client.recovery_key(context.stale, context.timeout)?;
    if is_printed {
        let text = String::from_utf8_lossy(&key.0.0);
        context.ui.report(&json!({ "key": text }), Text::block(&format!("{text}\n")))?;
        return DONE;
    }

    let file = KeyFile { path: path.to_owned(), key, is_new: false };
    file.check_place(place)?;
    file.create()?;
    let shown = path.to_string_lossy();
    context.ui.print_json(&json!({ "file": shown }))?;
    context.ui.note(format!("{shown} has the recovery key. Keep it OUTSIDE the swarm."));
    DONE
}

const LEAST_CHARACTERS: usize = 20;
const COMPOSE_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_new_key_is_private_and_never_replaces_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let path = dir.path().join("a/key");
        for name in [".git", "a"] {
            fs::create_dir(top.join(name)).unwrap();
        }
        let open = || KeyFile::read_or_generate(&SourceArgs { key_file: Some(path.clone()), ..SourceArgs::default() });
        let first = open().unwrap();
        let second = open().unwrap();
        assert!(first.is_new && first.key != second.key && !path.exists());
        assert!(first.create().is_ok() && second.create().is_err());
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(open().is_ok_and(|again| !again.is_new && again.key == first.key));
        assert_eq!(first.project(), Some(top));
        fs::write(&path, "hunter2\n").unwrap();
        assert!(open().is_err_and(|failure| failure.message.contains("fewer than 20")));
    }
}
