//! Checks the sources of a container's mounts before either executor creates it.
//!
//! A helper of the shim looks at them, because the daemon's unit hides some directories.

use std::io;
use std::path::Path;

use super::client::ShimHandle;
use crate::oci::job::Job;
use skep_base::types::object::{MountKind, Task};
use skep_base::types::workload::survey::{Query, Survey};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::paths::{self, Absence, ExpectedPaths};
use skep_base::types::workload::volumes::system::device_of;

impl ShimHandle {
    /// Whether the directory of a volume has lost all its files since a task last ended. A shim that is too old for the
    /// question has noted nothing either.
    pub(crate) fn is_emptied(&self, contents: &Path) -> bool {
        self.run_job(&Job::IsEmptied(contents.to_owned())).unwrap_or(false)
    }

    /// Refuses a claimed directory that has vanished or was emptied, and a managed path with a link.
    pub(crate) fn check_paths(&self, task: &Task, hostname: &str) -> io::Result<()> {
        let label = task.annotations.labels.get(paths::EXPECTED_LABEL);
        let expected: ExpectedPaths =
            label.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()).unwrap_or_default();
        let mounts = task.spec.container().map_or(&[][..], |container| &container.mounts);
        let binds = mounts.iter().filter(|mount| matches!(mount.kind, MountKind::Bind(_))).map(|mount| &mount.source);
        let managed = binds.filter(|source| Path::new(source).starts_with(paths::MANAGED_ROOT));
        let sources = managed.chain(expected.keys()).cloned().collect();
        let query = Query { sources, skips_stores: true, ..Query::default() };
        if query.sources.is_empty() {
            return Ok(());
        }
        let survey: Survey = self.run_job(&Job::Survey(self.stores().get(), query))?;
        if let Some((source, _)) = survey.found.iter().find(|(_, found)| found.has_forbidden_link) {
            return Err(io::Error::other(paths::link_refusal(source)));
        }
        for (key, mount_point) in &expected {
            let path = path_of(key).unwrap_or(key);
            if let Some(absence) = Absence::for_task(task, path, survey.found.get(key), mount_point.as_deref()) {
                // The claim of a volume that binds a directory has the volume's name.
                let volume = mounts.iter().find(|mount| device_of(mount) == Some(key));
                bail!("{}", absence.explain(volume.map_or(key, |mount| &mount.source), hostname));
            }
        }
        Ok(())
    }
}
