//! The saved state of the networks: a file with a whole state, and a journal of the changes of endpoints since.
//!
//! A line of the journal names the file that it follows by a hash of the file's bytes. So a journal has no effect once anybody has
//! replaced the file, as an older shim does. A shim that is killed may leave half a line, which it has not acted on.

use std::fs::{self, File};
use std::io::{self, Write as _};

use xxhash_rust::xxh3::xxh3_64;

use crate::network::files::{self, StateFiles};
use crate::network::state::NetworkState;
use skep_base::types::workload::difference::EndpointChange;

/// The writer of both files.
#[derive(Debug, Default)]
pub struct Journal {
    /// The hash of the file. `None` unless this writer has saved everything since it wrote that file.
    file_hash: Option<u64>,
}

impl Journal {
    /// Writes a whole state, and deletes the journal.
    pub fn save(&mut self, files: &StateFiles, state: &NetworkState) -> io::Result<()> {
        self.file_hash = None;
        let bytes = serde_json::to_vec(state)?;
        files::replace(&files.networks(), &bytes)?;
        if let Err(error) = fs::remove_file(files.networks_journal())
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        self.file_hash = Some(xxh3_64(&bytes));
        Ok(())
    }

    /// Returns whether the changes are saved. If they are not, the next that can be saved is a whole state.
    pub fn append(&mut self, files: &StateFiles, changes: &[EndpointChange]) -> bool {
        let Some(file_hash) = self.file_hash.take() else { return false };
        let append = || {
            let mut line = serde_json::to_vec(&(file_hash, changes))?;
            line.push(b'\n');
            File::options().create(true).append(true).open(files.networks_journal())?.write_all(&line)
        };
        self.file_hash = append().is_ok().then_some(file_hash);
        self.file_hash.is_some()
    }

    /// Deletes both files.
    pub fn delete(&mut self, files: &StateFiles) {
        self.file_hash = None;
        // Either may be missing.
        let _ = fs::remove_file(files.networks());
        let _ = fs::remove_file(files.networks_journal());
    }
}

/// Returns the saved state, which is empty if there is none. The shim may be writing meanwhile.
pub fn load(files: &StateFiles) -> NetworkState {
    // The journal is read first. In the other order, a save between the reads would delete changes that the file lacks.
    let journal = fs::read(files.networks_journal()).unwrap_or_default();
    let bytes = fs::read(files.networks()).unwrap_or_default();
    let mut state: NetworkState = serde_json::from_slice(&bytes).unwrap_or_default();
    let file_hash = xxh3_64(&bytes);
    for line in journal.split(|byte| *byte == b'\n') {
        let Ok((hash, changes)) = serde_json::from_slice::<(u64, Vec<EndpointChange>)>(line) else { break };
        if hash != file_hash || changes.iter().any(|change| change.apply(&mut state.overlays).is_err()) {
            break;
        }
    }
    state
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use skep_base::types::workload::difference::testing::{endpoints, overlay};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn the_next_shim_finds_the_last_state_that_was_saved(
            lists in prop::collection::vec(any::<u64>().prop_map(endpoints), 1..6)
        ) {
            let dir = tempfile::tempdir().unwrap();
            let files = StateFiles { root: dir.path().to_owned() };
            let first = NetworkState { overlays: overlay(&[]).into(), ..NetworkState::default() };
            let mut state = first.clone();
            let mut journal = Journal::default();
            prop_assert!(!journal.append(&files, &[]), "a new shim begins with a whole state");
            journal.save(&files, &state).unwrap();
            for list in &lists {
                let before = state.clone();
                let changes = EndpointChange::follow(&mut state.overlays, &overlay(list)).unwrap();
                prop_assert!(journal.append(&files, &changes));
                let written = fs::read(files.networks_journal()).unwrap();
                fs::write(files.networks_journal(), &written[..written.len() - 2]).unwrap();
                prop_assert_eq!(load(&files), before);
                fs::write(files.networks_journal(), &written).unwrap();
                prop_assert_eq!(&load(&files), &state);
            }
            // An older shim replaces the file, and leaves the journal.
            let of_older = NetworkState { gateway_mtu: Some(1400), ..first.clone() };
            files::save(&files.networks(), &of_older).unwrap();
            prop_assert_eq!(load(&files), of_older);
            journal.save(&files, &first).unwrap();
            prop_assert_eq!(load(&files), first);
        }
    }
}
