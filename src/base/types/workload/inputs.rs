//! What a deploy of a Compose project was read from. A revision records it, so that the next deploy can compare.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The inputs of one deploy. Viewers may read them, so they hold names and never a value.
///
/// A variable is listed only if the project has used it, and its value was neither empty nor the default. Files are
/// named from the project's directory, so that all checkouts agree. A plain `stack deploy` records only `misread`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployInputs {
    /// The names of the Compose files, in the order in which they were read.
    pub compose_files: Vec<String>,
    /// The variables that each env file has given, by the name of the file.
    pub from_files: BTreeMap<String, BTreeSet<String>>,
    /// The variables that came from the environment of the command.
    pub from_environment: BTreeSet<String>,
    /// The variables that came from `skep env`.
    pub from_swarm: BTreeSet<String>,
    pub commit: Option<DatedCommit>,
    /// Whether the command has built and pushed images.
    pub has_built: bool,
    /// The settings that run with another value than the files give, such as a command that ends at `&&`, or without a
    /// restriction that the files ask for. Only these may stay so. It is `None` after a deploy by 0.8.0 or earlier,
    /// which accepted all such settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub misread: Option<BTreeSet<String>>,
}

/// A Git commit with its time. A checkout that has not fetched the commit can still tell that it is behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatedCommit {
    pub id: String,
    /// The committer's date, in seconds since 1970.
    pub time_s: u64,
}

impl DeployInputs {
    /// Returns whether the files and variables are recorded, as they are for a Compose project.
    pub const fn is_of_project(&self) -> bool {
        !self.compose_files.is_empty()
    }

    /// Returns the variables of all sources.
    pub fn variables(&self) -> BTreeSet<&String> {
        self.from_files.values().flatten().chain(&self.from_environment).chain(&self.from_swarm).collect()
    }

    /// Adds the variables that only `former` has. After a deploy of some services, the others still run with those.
    pub fn add_variables_of(&mut self, former: &Self) {
        let own: BTreeSet<String> = self.variables().into_iter().cloned().collect();
        for (file, names) in &former.from_files {
            for name in names.difference(&own) {
                self.from_files.entry(file.clone()).or_default().insert(name.clone());
            }
        }
        self.from_environment.extend(former.from_environment.difference(&own).cloned());
        self.from_swarm.extend(former.from_swarm.difference(&own).cloned());
    }

    /// Shortens the longest lists of variables until the inputs can be recorded. Returns `None` if the names of the
    /// files alone are too long.
    pub fn bounded(mut self) -> Option<Self> {
        while serde_json::to_vec(&self).ok()?.len() > MAX_BYTES {
            let lists = self.from_files.values_mut().chain([&mut self.from_environment, &mut self.from_swarm]);
            let longest = lists.max_by_key(|names| names.len())?;
            let first_dropped = longest.iter().nth(longest.len() * 3 / 4)?.clone();
            longest.retain(|name| *name < first_dropped);
        }
        Some(self)
    }
}

/// The limit of the inputs as JSON, which is about 700 variables. Ten inputs share the 512 KiB of a stack's history.
const MAX_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_inputs_lose_only_variables_of_their_longest_list() {
        let mut inputs = DeployInputs::default();
        inputs.from_files.insert("large.env".to_owned(), (0..5000).map(|n| format!("VARIABLE_{n}")).collect());
        inputs.from_files.insert(".env".to_owned(), ["KEY".to_owned()].into());
        let bounded = inputs.bounded().unwrap();
        assert!((700..1100).contains(&bounded.from_files["large.env"].len()));
        assert_eq!(bounded.from_files[".env"].len(), 1);
        assert_eq!(DeployInputs { compose_files: vec!["a".repeat(MAX_BYTES)], ..bounded }.bounded(), None);
    }
}
