//! The recipes for the databases that skep knows, and which service gets which.
//!
//! A recipe is a row of [`RECIPES`], and a script for the `sh` of the database's own image. The script defines the
//! functions `login`, `is_standby`, `dump`, `load` and `count`, and `flush` if a crash loses acknowledged writes.
//! `login` fails until the server has finished its init scripts, and leaves the reason in `$why`.
//!
//! Invariants: a script passes passwords only in the environment. It quotes each name that it puts into SQL, and prints
//! names in hexadecimal. It changes no data, except in `load`.
//!
//! Not here: when the commands run (`backup`), and what their counts mean (`base::types::workload::backup::census`).

use std::path::{Path, PathBuf};

use super::backup::written;
use skep_base::types::labels::{BACKUP, BACKUP_DATABASE, BACKUP_DUMP};
use skep_base::types::object::{ContainerSpec, Mount, ServiceSpec};
use skep_base::types::workload::backup::Method;
use skep_base::types::workload::backup::census::ROW_LIMIT;
use skep_base::types::workload::backup::database::{Database, NO_LOGIN_EXIT_CODE, Uncounted};
use skep_base::types::workload::backup::labels::Choice;

/// What skep knows of one family of databases.
pub struct Recipe {
    database: Database,
    /// The last components of the names of its images.
    images: &'static [&'static str],
    /// The programs that are its server. A service that runs another program uses the image as a client.
    servers: &'static [&'static str],
    /// Where the official images keep their data, and the variable that moves it.
    directory: &'static str,
    directory_variable: Option<&'static str>,
    needs_flush: bool,
    script: &'static str,
}

impl Recipe {
    pub fn of(database: Database) -> &'static Self {
        RECIPES.iter().find(|recipe| recipe.database == database).expect("each database has a recipe")
    }

    /// Returns the recipe that a service's label names, or without the label the one of its image.
    pub fn of_service(spec: &ServiceSpec) -> Option<&'static Self> {
        if spec.annotations.labels.contains_key(BACKUP_DATABASE.key) {
            return BACKUP_DATABASE.of(&spec.annotations.labels).map(Self::of);
        }
        let container = spec.task.container().filter(|container| !container.is_host())?;
        RECIPES.iter().find(|recipe| recipe.recognises(container))
    }

    pub fn flush(&self) -> Option<String> {
        self.needs_flush.then(|| self.command("log_in 'exit 0'; flush"))
    }

    pub fn dump(&self) -> String {
        self.command("log_in; dump")
    }

    pub fn load(&self) -> String {
        self.command("log_in; load")
    }

    pub fn count(&self) -> String {
        self.command("log_in; count")
    }

    /// Returns the count for a backup. Where there is nothing for a trial to start, it prints the reason instead.
    pub fn count_for_backup(&self) -> String {
        let no_server = Uncounted::NoServer.word();
        let standby = Uncounted::Standby.word();
        self.command(&format!("log_in 'echo {no_server}; exit 0'; if is_standby; then echo {standby}; else count; fi"))
    }

    /// Returns the mount that has the database's files, if that is saved: the innermost around its directory, or else
    /// the only one.
    pub fn data<'s>(&self, spec: &'s ServiceSpec) -> Option<&'s Mount> {
        let saved = written(spec);
        match (self.innermost_mount(spec.task.container()?), saved.as_slice()) {
            (Some(innermost), _) => saved.contains(&innermost).then_some(innermost),
            (None, [only]) => Some(only),
            (None, _) => None,
        }
    }

    /// Returns the innermost mount around the directory in which the server keeps its data.
    pub fn innermost_mount<'s>(&self, container: &'s ContainerSpec) -> Option<&'s Mount> {
        let directory = self.directory(container);
        let around = container.mounts.iter().filter(|mount| directory.starts_with(&mount.target));
        around.max_by_key(|mount| mount.target.len())
    }

    /// Returns the script that defines the recipe's functions, and then runs `line`.
    fn command(&self, line: &str) -> String {
        let common = include_str!("common.sh");
        format!("ROW_LIMIT={ROW_LIMIT} NO_LOGIN_EXIT_CODE={NO_LOGIN_EXIT_CODE}\n{common}{}{line}\n", self.script)
    }

    /// Returns the directory in which the server of a container keeps its data.
    pub fn directory(&self, container: &ContainerSpec) -> PathBuf {
        let mut variables = container.env.iter().filter_map(|entry| entry.split_once('='));
        if let Some((_, moved)) = variables.rfind(|(name, _)| Some(*name) == self.directory_variable) {
            return moved.into();
        }
        if self.database == Database::Postgres
            && let Some(directory) = directory_of_major_version(&container.mounts)
        {
            return directory;
        }
        self.directory.into()
    }

    fn recognises(&self, container: &ContainerSpec) -> bool {
        let file_name = container.image.split('@').next().and_then(|name| name.rsplit('/').next());
        let name = file_name.and_then(|name| name.split(':').next()).unwrap_or_default();
        let mut words = container.command.iter().chain(&container.args).flat_map(|it| it.split_whitespace()).peekable();
        // The entry scripts give flags and a file of settings to the server.
        let runs_server = words.peek().is_none_or(|first| first.starts_with('-') || first.ends_with(".conf"))
            || words.any(|word| self.servers.contains(&word.rsplit('/').next().unwrap_or_default()));
        self.images.contains(&name) && runs_server
    }
}

/// Returns whether this entrypoint and command certainly start the server, in the image of a known database.
pub fn starts_server(words: &[&str]) -> bool {
    // The entry scripts give flags and a file of settings to the server.
    let is_for_default = words.first().is_none_or(|first| first.starts_with('-') || first.ends_with(".conf"));
    is_for_default && !only_prints(words) || names_server(words)
}

/// Returns whether the program of this entrypoint and command is the server of a known database, in whichever image.
pub fn names_server(words: &[&str]) -> bool {
    // In a script the server comes last. A shell, an entry script or a change of the user may stand before it.
    let line = words.join(" ");
    let last_command = line.split([';', '&', '\n']).rfind(|command| !command.trim().is_empty()).unwrap_or_default();
    let mut file_names = last_command.split_whitespace().filter_map(|word| word.rsplit('/').next());
    while let Some(word) = file_names.next() {
        if ["gosu", "su-exec"].contains(&word) {
            file_names.next();
        } else if !["sh", "bash", "-c", "exec"].contains(&word) && !word.ends_with("entrypoint.sh") {
            return RECIPES.iter().any(|recipe| recipe.servers.contains(&word)) && !only_prints(words);
        }
    }
    false
}

fn only_prints(words: &[&str]) -> bool {
    words.iter().any(|word| ["--version", "-V", "--help"].contains(word))
}

/// Returns the database that a service runs, if it has files of it that can be backed up.
pub fn recognise(spec: &ServiceSpec) -> Option<Database> {
    let recipe = Recipe::of_service(spec)?;
    let can_be_saved =
        !spec.mode.is_job() && !spec.mode.is_global() && Choice::of(&spec.annotations.labels) != Choice::None;
    (can_be_saved && recipe.data(spec).is_some()).then_some(recipe.database)
}

/// Gives a spec without the label `skep.backup.database` the one of its image. `old` is the deployed spec, if any.
///
/// A database from before recipes stays as it is, unless it asks for a dump that only a recipe can make.
pub fn add_default(old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    let has_label = |spec: &ServiceSpec| spec.annotations.labels.contains_key(BACKUP_DATABASE.key);
    let labels = &new.annotations.labels;
    let needs_recipe = BACKUP.of(labels) == Choice::By(Method::Dump) && !labels.contains_key(BACKUP_DUMP.key);
    let predates_recipes = old.is_some_and(|old| !has_label(old) && recognise(old).is_some());
    if !has_label(new)
        && (needs_recipe || !predates_recipes)
        && let Some(database) = recognise(new)
    {
        new.annotations.labels.insert(BACKUP_DATABASE.key.to_owned(), database.name().to_owned());
    }
}

/// From version 18 on, PostgreSQL's image has a volume at `/var/lib/postgresql`, and its data in `MAJOR/docker` below that
/// (its Dockerfile). Returns that directory, if the service has both that volume and a mount for a version inside it.
fn directory_of_major_version(mounts: &[Mount]) -> Option<PathBuf> {
    let home = Path::new("/var/lib/postgresql");
    if !mounts.iter().any(|mount| Path::new(&mount.target) == home) {
        return None;
    }
    let version_of = |mount: &Mount| -> Option<u32> {
        Path::new(&mount.target).strip_prefix(home).ok()?.iter().next()?.to_str()?.parse().ok()
    };
    // A mount for an earlier version is left over from an upgrade.
    let newest = mounts.iter().filter_map(version_of).filter(|version| *version >= 18).max()?;
    Some(home.join(format!("{newest}/docker")))
}

static RECIPES: [Recipe; 3] = [
    Recipe {
        database: Database::Postgres,
        images: &["postgres", "postgis", "pgvector"],
        servers: &["postgres"],
        directory: "/var/lib/postgresql/data",
        directory_variable: Some("PGDATA"),
        needs_flush: false,
        script: include_str!("postgres.sh"),
    },
    Recipe {
        database: Database::Mysql,
        images: &["mariadb", "mysql"],
        servers: &["mariadbd", "mysqld"],
        directory: "/var/lib/mysql",
        directory_variable: None,
        needs_flush: false,
        script: include_str!("mysql.sh"),
    },
    Recipe {
        database: Database::Redis,
        images: &["redis", "valkey"],
        servers: &["redis-server", "valkey-server"],
        directory: "/data",
        directory_variable: None,
        needs_flush: true,
        script: include_str!("redis.sh"),
    },
];
