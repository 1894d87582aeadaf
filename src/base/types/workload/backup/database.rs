//! The databases that skep knows. `manager::settings::recipes` has the commands for each.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::ObjectId;
use crate::types::labels::UPDATE_DEADLINE;

/// A recipe's command exits with this code, `EX_TEMPFAIL` of sysexits(3), if it cannot log in.
pub const NO_LOGIN_EXIT_CODE: i32 = 75;
/// A command that names this variable finds the arguments of its task in it, one on each line. Redis may have its
/// password only there, and overwrites its own command line.
pub const ARGUMENTS_VARIABLE: &str = "SKEP_TASK_ARGUMENTS";

/// Returns how long a service with these labels may take to start on an empty volume, in a restore or a trial.
///
/// That is its `skep.update.deadline`, but never less than a minute. A load that keeps failing must end, so that the
/// former data comes back. So `never` means the default.
pub fn empty_start_limit_ms(labels: &BTreeMap<String, String>) -> u64 {
    match UPDATE_DEADLINE.of(labels) {
        u64::MAX => UPDATE_DEADLINE.of(&BTreeMap::new()),
        deadline_ms => deadline_ms.max(60_000),
    }
}

/// A family of databases that share one recipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Database {
    Postgres,
    /// MySQL and MariaDB.
    Mysql,
    /// Redis and Valkey.
    Redis,
}

/// The commands of a recipe that run around a backup, as scripts for `sh -c`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecipeOrder {
    /// The database's running task.
    pub task: ObjectId,
    /// Writes to the files what the database has only in memory.
    pub flush: Option<String>,
    /// Prints a [`Count`](super::census::Count), or the word of an [`Uncounted`]. It is `None` if the backup will not
    /// be tried.
    pub count: Option<String>,
    /// Whether the backup is a dump by the user's own command, which may leave out what the counts have found.
    pub has_own_dump: bool,
}

/// Why a backup rightly has no count, so that its trial only restores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Uncounted {
    /// The server follows a primary. A twin has no network, and may wait for that primary forever.
    Standby,
    /// No server has answered. The service may use the database's image only for its client.
    #[serde(other)]
    NoServer,
}

impl Uncounted {
    /// Returns the line that a count command prints in place of a count.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::NoServer => "no-server",
        }
    }

    pub fn of_output(output: &[u8]) -> Option<Self> {
        [Self::Standby, Self::NoServer].into_iter().find(|reason| reason.word().as_bytes() == output.trim_ascii())
    }
}

impl Database {
    /// Parses the value of the label `skep.backup.database`.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        match [Self::Postgres, Self::Mysql, Self::Redis].into_iter().find(|database| database.name() == text) {
            None if text != "none" => Err("it must be postgres, mysql, redis or none".into()),
            found => Ok(found),
        }
    }

    /// Returns the value of the label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::Redis => "redis",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_gets_at_least_a_minute_and_never_forever() {
        for (deadline, limit_ms) in [("20s", 60_000), ("3h", 10_800_000), ("never", 600_000)] {
            let labels = [(UPDATE_DEADLINE.key.to_owned(), deadline.to_owned())].into();
            assert_eq!(empty_start_limit_ms(&labels), limit_ms);
        }
    }
}
