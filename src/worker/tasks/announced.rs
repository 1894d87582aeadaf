//! Remembers until the next boot which tasks the node has reported as ready.
//!
//! Within one boot an executor loses no record, so such a task without a record has not started. Without this file the next
//! daemon cannot tell, and fails the task. Losing the file is therefore safe, and it is not synced.

use std::fs;
use std::path::Path;

use crate::linux::procfs::boot_id;
use crate::shim::layout::Layout;
use skep_base::types::ObjectId;

/// The file is in the shim's directory, so that it is deleted with the records.
pub struct Announced(Layout);

impl Announced {
    pub fn of(data_dir: &Path) -> Self {
        Self(Layout::of(data_dir))
    }

    pub fn load(&self) -> Vec<ObjectId> {
        let bytes = fs::read(self.0.announced()).unwrap_or_default();
        let (boot, tasks): (String, Vec<ObjectId>) = serde_json::from_slice(&bytes).unwrap_or_default();
        if !boot.is_empty() && boot == boot_id() { tasks } else { Vec::new() }
    }

    pub fn save(&self, tasks: &[ObjectId]) {
        let path = self.0.announced();
        let write = || {
            self.0.create()?;
            let new = path.with_extension("new");
            fs::write(&new, serde_json::to_vec(&(boot_id(), tasks))?)?;
            fs::rename(new, &path)
        };
        if tasks.is_empty() || write().inspect_err(|error| warn!("cannot write {}: {error}", path.display())).is_err() {
            // There may be no file.
            let _ = fs::remove_file(&path);
        }
    }
}
