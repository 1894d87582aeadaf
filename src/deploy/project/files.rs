//! Finds the Compose files of a project, and reads them from disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::command::context::read_data;
use crate::command::environment;
use crate::command::exit::Failure;
use crate::command::text::TextFile;
use crate::stack::{Budget, Destination, Dialect, Files, Input, MAX_FILE_BYTES, Project, Source, Warnings};
use skep_base::sys::file_names::other_spelling;
use skep_base::types::{Code, Status};

/// The files of a project, as the command line names them.
#[derive(Clone, Default)]
pub struct FileOptions {
    /// The Compose files. If the list is empty, they are chosen as Compose chooses them.
    pub compose_files: Vec<PathBuf>,
    /// The files are read as `docker compose` reads them, and not as `docker stack deploy` does.
    pub is_compose: bool,
    pub env_files: Vec<PathBuf>,
    pub profiles: Vec<String>,
    /// The variables that `skep env` keeps for the stack. They rank below the environment and `--env-file`, and above
    /// the project's `.env`. They choose neither the files nor the stack's name.
    pub swarm_variables: BTreeMap<String, String>,
}

impl FileOptions {
    /// Selects the Compose project of the working directory.
    pub fn of_directory() -> Self {
        Self { is_compose: true, ..Self::default() }
    }
}

/// An override file that is read only because it lies beside the main Compose file.
pub struct FoundOverride {
    pub main: PathBuf,
    pub path: PathBuf,
}

/// Loads a project once. `name` is the stack's name, if the command line gives one.
pub fn load(options: FileOptions, name: Option<&str>, warnings: &mut Warnings) -> Result<Project, Failure> {
    Reader::new(options).load(name, warnings)
}

/// Loads a project, several times if necessary. It reads each file only once, because a file may be a pipe.
pub struct Reader {
    pub options: FileOptions,
    /// The contents of the files that were read, by their paths.
    sources: RefCell<BTreeMap<PathBuf, Source>>,
}

impl Reader {
    pub fn new(options: FileOptions) -> Self {
        Self { options, sources: RefCell::default() }
    }

    /// Loads the project. `name` is the stack's name, if the command line gives one.
    pub fn load(&self, name: Option<&str>, warnings: &mut Warnings) -> Result<Project, Failure> {
        let (input, _) = self.found_input(name, warnings)?;
        Ok(Project::load(input, self, warnings)?)
    }

    /// Reads where the project is deployed, and tells whether it has an override file that nobody has named. The warnings
    /// are dropped, because [`Self::load`] gives them too.
    pub fn destination(&self, name: Option<&str>) -> Result<(Destination, Option<FoundOverride>), Failure> {
        let warnings = &mut Warnings::default();
        let (input, found_override) = self.found_input(name, warnings)?;
        Ok((Destination::read(&input, self, warnings)?, found_override))
    }

    /// Returns the input with the files that the command line names, or else with the default files.
    fn found_input(
        &self,
        name: Option<&str>,
        warnings: &mut Warnings,
    ) -> Result<(Input, Option<FoundOverride>), Failure> {
        let input = self.input(&self.options.compose_files, name)?;
        if !input.files.is_empty() {
            return Ok((input, None));
        }
        // Find the default files, and read the input again with them. `COMPOSE_FILE` may choose those files, from the
        // environment or from `.env`.
        let environment = Project::early_environment(&input, self)?;
        let (paths, found_override) = default_files(&environment, &input.directory, warnings)?;
        Ok((Input { searched_from: Some(input.directory), ..self.input(&paths, name)? }, found_override))
    }

    /// Loads the project as version 0.3.0 did, with its choice of files and names. Returns `None` if that fails.
    pub fn load_former(&self, name: Option<&str>) -> Option<Project> {
        let named_paths = &self.options.compose_files;
        let paths = if named_paths.is_empty() { former_default_files()? } else { named_paths.clone() };
        let input = self.input(&paths, name).ok()?;
        Project::load_former(input, self).ok()
    }

    /// Reads the Compose files at `paths` and the `.env` files, and collects everything else that a project is loaded
    /// from.
    fn input(&self, paths: &[PathBuf], name: Option<&str>) -> Result<Input, Failure> {
        let options = &self.options;
        let stdin = Path::new("-");
        let budget = Budget::default();
        let stdin_uses = paths.iter().chain(&options.env_files).filter(|path| *path == stdin).count();
        if stdin_uses > 1 {
            return Err(Failure::usage("standard input is named twice, and can be read once"));
        }
        // The paths in all files are relative to the directory of the first file (reference of `docker compose`, `-f`).
        // Standard input is treated as the file `./-`, so its paths are relative to the working directory.
        let first_file = std::path::absolute(paths.first().map_or(stdin, PathBuf::as_path))
            .map_err(|error| Failure::internal(format!("cannot find the current directory: {error}")))?;
        let read = |path: &PathBuf| {
            let source = self.read(path)?;
            budget.spend_on_file(&source)?;
            Ok::<_, Failure>(source)
        };
        Ok(Input {
            files: paths.iter().map(read).collect::<Result<_, _>>()?,
            env_files: options.env_files.iter().map(read).collect::<Result<_, _>>()?,
            environment: process_environment(),
            swarm_variables: options.swarm_variables.clone(),
            searched_from: None,
            profiles: options.profiles.clone(),
            directory: first_file.parent().unwrap_or(&first_file).to_owned(),
            name: name.map(str::to_owned),
            dialect: if options.is_compose { Dialect::Compose } else { Dialect::Stack },
        })
    }

    /// Returns the contents of a file. Only the first call for a path reads the disk.
    fn read(&self, path: &Path) -> Result<Source, Failure> {
        let mut sources = self.sources.borrow_mut();
        if !sources.contains_key(path) {
            sources.insert(path.to_owned(), source(path)?);
        }
        Ok(sources[path].clone())
    }
}

impl Files for Reader {
    fn exists(&self, path: &Path) -> bool {
        Disk.exists(path)
    }

    fn source(&self, path: &Path) -> Result<Source, Status> {
        self.read(path).map_err(status)
    }

    fn env_file(&self, path: &Path, warnings: &mut Vec<String>) -> Result<Vec<String>, Status> {
        Disk.env_file(path, warnings)
    }

    fn data(&self, path: &Path, limit: usize) -> Result<Vec<u8>, Status> {
        Disk.data(path, limit)
    }

    fn size_bytes(&self, path: &Path) -> Option<u64> {
        Disk.size_bytes(path)
    }
}

/// Returns the environment variables of this process. Variables that are not valid UTF-8 are left out.
pub fn process_environment() -> BTreeMap<String, String> {
    let mut environment = BTreeMap::new();
    for (name, value) in std::env::vars_os() {
        if let (Ok(name), Ok(value)) = (name.into_string(), value.into_string()) {
            environment.insert(name, value);
        }
    }
    environment
}

/// Returns the Compose files to read if the command line names none.
///
/// If `COMPOSE_FILE` is set, it lists the files. Otherwise the working directory and its parents are searched for a
/// Compose file, and an override file beside it is added. This follows `WithConfigFileEnv` and `WithDefaultConfigPath`
/// in compose-go's `cli/options.go`.
fn default_files(
    environment: &BTreeMap<String, String>,
    working_directory: &Path,
    warnings: &mut Warnings,
) -> Result<(Vec<PathBuf>, Option<FoundOverride>), Failure> {
    let setting = |name: &str| environment.get(name).map(String::as_str).filter(|text| !text.is_empty());
    if let Some(list) = setting("COMPOSE_FILE") {
        return Ok((listed_files(list, setting("COMPOSE_PATH_SEPARATOR").unwrap_or(":"))?, None));
    }

    // An empty path stands for the working directory, so that messages say `compose.yaml` and not its full path.
    let here = Path::new("");
    let parents = working_directory.ancestors().skip(1);
    for directory in std::iter::once(here).chain(parents) {
        let Some(main) = first_of(directory, MAIN_FILES, warnings) else { continue };
        if directory != here {
            warnings.push(format!("this directory has no Compose file, so {} is read", main.display()));
        }
        let Some(path) = first_of(directory, OVERRIDE_FILES, warnings) else { return Ok((vec![main], None)) };
        return Ok((vec![main.clone(), path.clone()], Some(FoundOverride { main, path })));
    }
    Err(Failure::usage("this directory has neither compose.yaml nor docker-compose.yml")
        .with_hint("name a file with -c"))
}

/// Splits the value of `COMPOSE_FILE` into paths, and checks that the files exist.
fn listed_files(list: &str, separator: &str) -> Result<Vec<PathBuf>, Failure> {
    // One path beyond the limit is enough to tell that the list is too long.
    let paths: Vec<PathBuf> = list.split(separator).map(PathBuf::from).take(MAX_LISTED_FILES + 1).collect();
    let stdin = Path::new("-");
    let why = if let Some(missing) = paths.iter().find(|path| *path != stdin && !path.exists()) {
        format!("COMPOSE_FILE names {missing:?}, which does not exist")
    } else if paths.len() > MAX_LISTED_FILES {
        format!("COMPOSE_FILE names more than {MAX_LISTED_FILES} files")
    } else {
        return Ok(paths);
    };
    let hint = "it comes from the environment or from .env, and COMPOSE_PATH_SEPARATOR or : separates its files";
    Err(Failure::refused(Code::InvalidArgument, why).with_hint(hint))
}

/// Returns the first of `names` that exists in `directory`, and warns of the others that exist.
fn first_of(directory: &Path, names: [&str; 4], warnings: &mut Warnings) -> Option<PathBuf> {
    for name in names {
        if let Some(other) = other_spelling(directory, name) {
            let path = directory.join(other);
            warnings.push(format!("{} is found only where case is ignored; rename it to {name}", path.display()));
        }
    }
    let mut found = names.into_iter().map(|name| directory.join(name)).filter(|path| path.exists());
    let first = found.next()?;
    for other in found {
        warnings.push(format!("{} is not read, because {} is", other.display(), first.display()));
    }
    Some(first)
}

/// Returns the files that version 0.3.0 read by default. It took `COMPOSE_FILE` only from the environment, and not from
/// `.env`. It also preferred `.yaml` to `.yml` for every name.
fn former_default_files() -> Option<Vec<PathBuf>> {
    if let Some(list) = std::env::var_os("COMPOSE_FILE").filter(|list| !list.is_empty()) {
        return Some(std::env::split_paths(&list).collect());
    }
    let first_existing = |names: [&str; 4]| names.into_iter().map(PathBuf::from).find(|path| path.exists());
    let mut paths = vec![first_existing(FORMER_MAIN_FILES)?];
    if let Some(override_file) = first_existing(FORMER_OVERRIDE_FILES) {
        paths.push(override_file);
    }
    Some(paths)
}

fn source(path: &Path) -> Result<Source, Failure> {
    let file = TextFile::read_with_hint(path, MAX_FILE_BYTES, "split it into several files")?;
    Ok(Source { name: file.name().to_owned(), text: file.text() })
}

/// Gives access to the files that a Compose file refers to. Every call reads the disk again.
pub struct Disk;

impl Files for Disk {
    fn size_bytes(&self, path: &Path) -> Option<u64> {
        Some(path.metadata().ok()?.len())
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn source(&self, path: &Path) -> Result<Source, Status> {
        source(path).map_err(status)
    }

    fn env_file(&self, path: &Path, warnings: &mut Vec<String>) -> Result<Vec<String>, Status> {
        environment::variables(&[path.to_owned()], &[], warnings).map_err(status)
    }

    fn data(&self, path: &Path, limit: usize) -> Result<Vec<u8>, Status> {
        read_data(path, limit).map_err(status)
    }
}

/// Converts the failure to read a file into the error type of `stack`.
fn status(failure: Failure) -> Status {
    // Replace the hint for an unreadable file. The original hint is meant for paths on the command line.
    let is_unreadable = failure.code == Code::Internal.name();
    let hint = if is_unreadable { "paths are relative to the first Compose file".to_owned() } else { failure.hint };
    Status::new(Code::InvalidArgument, failure.message).with_hint(hint)
}

/// The names of the Compose file, in the order of `DefaultFileNames` in compose-go's `cli/options.go`.
const MAIN_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The names of the override file, in the order of `DefaultOverrideFileNames` in compose-go's `cli/options.go`.
const OVERRIDE_FILES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];
const FORMER_MAIN_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];
const FORMER_OVERRIDE_FILES: [&str; 4] =
    ["compose.override.yaml", "compose.override.yml", "docker-compose.override.yaml", "docker-compose.override.yml"];
const MAX_LISTED_FILES: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compose_file_that_only_a_mac_would_read_is_named() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("Compose.override.yaml"), "")?;
        let mut warnings = Warnings::default();
        first_of(dir.path(), OVERRIDE_FILES, &mut warnings);
        assert!(warnings.messages().concat().contains("rename it to compose.override.yaml"));
        Ok(())
    }
}
