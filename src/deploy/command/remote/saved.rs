//! The contexts that a person has saved.
//!
//! In `$XDG_CONFIG_HOME/skep`, `contexts/NAME` holds a context's line, and `current-context` the name of the one in
//! use. Files have mode 0600, and are replaced atomically. Writers lock the file's directory, and readers need no lock.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use zeroize::Zeroizing;

use super::line::{Context, PREFIX, is_all_of};
use crate::command::exit::Failure;
use skep_base::sys::error::describe;
use skep_base::sys::file_names::other_spelling;
use skep_base::sys::files::{self, Disk as _, RealDisk};
use skep_base::types::Code;

pub struct SavedContexts {
    dir: PathBuf,
}

/// The name that stands for no context, and so for this machine's node.
pub const LOCAL: &str = "local";

impl SavedContexts {
    pub fn of_user() -> Result<Self, Failure> {
        let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let config = absolute("XDG_CONFIG_HOME").or_else(|| absolute("HOME").map(|home| home.join(".config")));
        config.map(|config| Self { dir: config.join("skep") }).ok_or_else(|| {
            Failure::usage("HOME is not set, so there are no saved contexts")
                .with_hint("set HOME, or put the line that `skep user add` prints into SKEP_CONTEXT")
        })
    }

    /// In alphabetical order.
    pub fn names(&self) -> Result<Vec<String>, Failure> {
        let dir = self.dir.join(CONTEXTS);
        let entries = match std::fs::read_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(cannot("read", &dir))?,
        };
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut names: Vec<_> = names.filter(|name| is_name(name)).collect();
        names.sort();
        Ok(names)
    }

    pub fn read(&self, name: &str) -> Result<Context, Failure> {
        let path = self.existing(name)?;
        let line = read_text(&path)?;
        Context::from_line(&line).map_err(|it| it.while_attempting(|| format!("cannot read {}", path.display())))
    }

    pub fn contains(&self, name: &str) -> Result<bool, Failure> {
        Ok(self.path(name)?.exists())
    }

    pub fn write(&self, name: &str, context: &Context) -> Result<(), Failure> {
        replace(&self.path(name)?, &context.to_line())
    }

    /// Replaces `old` with `new`. It does nothing if another command has changed or removed the context since `old` was read.
    /// Fails for a file that somebody else maintains.
    pub fn update(&self, name: &str, old: &Context, new: &Context) -> Result<(), Failure> {
        let path = self.path(name)?;
        let _lock = lock_directory_of(&path);
        if !path.exists() {
            return Ok(());
        }
        let line = read_text(&path)?;
        if Context::from_line(&line).ok().as_ref() != Some(old) {
            return Ok(());
        }
        let metadata = path.symlink_metadata().map_err(cannot("read", &path))?;
        let why = if metadata.is_symlink() {
            "is a link"
        } else if metadata.uid() != rustix::process::geteuid().as_raw() {
            "is another user's"
        } else if metadata.permissions().readonly() {
            "is read-only"
        } else if !is_all_of(old, &line) {
            "is from a newer version of skep"
        } else {
            return write_line(&path, &new.to_line());
        };
        Err(Failure::refused(Code::FailedPrecondition, format!("{} {why}", path.display())))
    }

    /// A context that is in use stays the current one, so that no later command goes to this machine unasked.
    pub fn remove(&self, name: &str) -> Result<(), Failure> {
        let path = self.existing(name)?;
        let _lock = lock_directory_of(&path);
        std::fs::remove_file(&path).map_err(cannot("remove", &path))
    }

    /// The name that `skep context use` has set, or [`LOCAL`].
    pub fn current(&self) -> Result<String, Failure> {
        let path = self.dir.join(CURRENT);
        // Also if HOME is another user's, which this one cannot enter.
        if !path.exists() {
            return Ok(LOCAL.to_owned());
        }
        let name = read_text(&path)?.to_string();
        if !is_name(&name) {
            return Err(Failure::usage(format!("{} does not hold the name of a context", path.display()))
                .with_hint("choose one with `skep context use`"));
        }
        Ok(name)
    }

    pub fn set_current(&self, name: &str) -> Result<(), Failure> {
        if name != LOCAL {
            self.read(name)?;
        }
        replace(&self.dir.join(CURRENT), name)
    }

    fn existing(&self, name: &str) -> Result<PathBuf, Failure> {
        Some(self.path(name)?).filter(|path| path.exists()).ok_or_else(|| {
            Failure::refused(Code::NotFound, format!("no context is named {name}"))
                .with_hint("`skep context ls` lists the contexts, and `skep context use` chooses one")
        })
    }

    fn path(&self, name: &str) -> Result<PathBuf, Failure> {
        if name == LOCAL {
            return Err(Failure::usage("the context `local` is built in, and means this machine's node"));
        }
        if !is_name(name) {
            // The text is not repeated, because it may be a line with a key.
            return Err(Failure::usage(format!(
                "a context's name has at most {MAX_NAME_LENGTH} letters, digits, `.`, `_` and `-`, and begins with a \
                 letter or a digit"
            )));
        }
        let dir = self.dir.join(CONTEXTS);
        let path = dir.join(name);
        // Where the file system ignores case, `Prod` would replace or remove the key of `prod`.
        if path.exists()
            && let Some(other) = other_spelling(&dir, name)
        {
            let why = format!("a context is named {other}, and this file system cannot tell {name} from it");
            return Err(Failure::usage(why).with_hint(format!("write {other}, or choose another name")));
        }
        Ok(path)
    }
}

pub(super) fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_LENGTH
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
        && !text.starts_with(PREFIX)
}

fn replace(path: &Path, line: &str) -> Result<(), Failure> {
    if let Some(dir) = path.parent() {
        RealDisk.create_dir(dir).map_err(cannot("write", path))?;
    }
    let _lock = lock_directory_of(path);
    write_line(path, line)
}

/// The caller holds the lock, because all writers of a file use the same temporary one.
fn write_line(path: &Path, line: &str) -> Result<(), Failure> {
    let text = Zeroizing::new(format!("{line}\n"));
    files::replace(&RealDisk, path, text.as_bytes()).map_err(cannot("write", path))
}

/// Waits for the lock, which lasts until the result is dropped. Some network file systems lock no directory, and contexts
/// must be saved there too.
fn lock_directory_of(path: &Path) -> Option<File> {
    let dir = File::open(path.parent()?).ok()?;
    rustix::io::retry_on_intr(|| flock(&dir, FlockOperation::LockExclusive)).ok()?;
    Some(dir)
}

/// Reads a file without the white space around its text. A person may have written it.
fn read_text(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let bytes = Zeroizing::new(std::fs::read(path).map_err(cannot("read", path))?);
    skep_base::text::token(&bytes).map_err(|why| Failure::usage(format!("{}, {why}", path.display())))
}

fn cannot<'a>(verb: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Failure + 'a {
    move |error| Failure::internal(format!("cannot {verb} {}: {}", path.display(), describe(&error)))
}

const CONTEXTS: &str = "contexts";
const CURRENT: &str = "current-context";
pub(super) const MAX_NAME_LENGTH: usize = 40;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::super::line::tests::context;
    use super::*;

    #[test]
    fn a_context_is_saved_for_its_owner_alone_and_a_name_stays_in_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let saved = SavedContexts { dir: dir.path().join("skep") };
        assert_eq!((saved.names().unwrap().len(), saved.current().unwrap().as_str()), (0, LOCAL));
        assert_eq!(saved.set_current("prod").unwrap_err().code, "NotFound");
        saved.write("prod", &context()).unwrap();
        saved.set_current("prod").unwrap();
        assert_eq!(saved.read(&saved.current().unwrap()).unwrap(), context());
        assert_eq!(saved.path("prod").unwrap().metadata().unwrap().mode() & 0o777, 0o600);
        for name in ["../prod", "", ".prod", "a/b", LOCAL, context().to_line().as_str()] {
            assert!(!saved.write(name, &context()).unwrap_err().text().contains(PREFIX));
        }
        assert_eq!(saved.names().unwrap(), ["prod"]);
    }

    #[test]
    fn a_name_in_another_case_never_reaches_a_context() {
        let dir = tempfile::tempdir().unwrap();
        let saved = SavedContexts { dir: dir.path().to_owned() };
        saved.write("prod", &context()).unwrap();
        assert!(saved.remove("Prod").is_err());
        let ignores_case = dir.path().join("contexts/PROD").exists();
        assert_eq!(saved.write("Prod", &with_manager("other:1")).is_err(), ignores_case);
        assert_eq!(saved.read("prod").unwrap(), context());
    }

    fn with_manager(address: &str) -> Context {
        Context { managers: vec![address.to_owned()], ..context() }
    }

    #[test]
    fn an_update_undoes_no_other_command_and_leaves_a_file_that_somebody_else_maintains() {
        let dir = tempfile::tempdir().unwrap();
        let saved = SavedContexts { dir: dir.path().to_owned() };
        let update = |name| saved.update(name, &context(), &with_manager("learned:1"));
        saved.write("prod", &with_manager("chosen:1")).unwrap();
        update("prod").unwrap();
        update("removed").unwrap();
        assert_eq!(saved.read("prod").unwrap(), with_manager("chosen:1"));
        assert_eq!(saved.names().unwrap(), ["prod"]);

        saved.write("prod", &context()).unwrap();
        let path = saved.path("prod").unwrap();
        std::os::unix::fs::symlink(&path, saved.path("link").unwrap()).unwrap();
        assert!(update("link").unwrap_err().message.ends_with("is a link"));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o400)).unwrap();
        assert!(update("prod").unwrap_err().message.ends_with("is read-only"));
        assert_eq!(saved.read("prod").unwrap(), context());
    }

    #[test]
    fn writers_at_the_same_time_leave_a_whole_file() {
        let dir = tempfile::tempdir().unwrap();
        let saved = &SavedContexts { dir: dir.path().to_owned() };
        saved.write("prod", &context()).unwrap();
        std::thread::scope(|scope| {
            for writer in 0..4 {
                scope.spawn(move || {
                    let own = with_manager(&format!("m{writer}:1"));
                    for _ in 0..10 {
                        saved.update("prod", &saved.read("prod").unwrap(), &own).unwrap();
                        saved.write("prod", &own).unwrap();
                    }
                });
            }
        });
        assert_eq!(saved.read("prod").unwrap().managers.len(), 1);
    }
}
