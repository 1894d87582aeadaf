//! Refuses a new image that would leave the data of a stack's service behind (guarantee 24).
//!
//! A deploy's command checks each image that it can read. The leader checks the others, once a node has pulled them.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::of_images::{self, Difference, Hidden};
use skep_base::types::object::{Mount, MountKind, ServiceSpec};
use skep_base::types::{Code, Status};

/// A service that gets another image, with all that the check needs besides that image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ImageChange {
    pub stack: String,
    /// The service's key in its Compose file.
    pub key: String,
    /// The file and the line of the service.
    pub origin: String,
    /// Whether skep names the service's anonymous volumes.
    pub gets_names: bool,
    /// The deployed spec, with the mounts that its tasks have.
    pub old: ServiceSpec,
    /// The `VOLUME` paths of the deployed image, if they are known.
    pub former_paths: Option<Vec<String>>,
    /// The targets of the bind mounts whose files travel as secrets.
    pub travelled: Vec<String>,
    /// The sources of the mounts of `old` that are known to hold no data.
    pub empty_sources: BTreeSet<String>,
}

impl ImageChange {
    /// Fails if the spec `new`, whose image has the `VOLUME`s `paths`, would hide data or no longer use it.
    pub fn check(&self, new: &ServiceSpec, paths: &[String]) -> Result<(), Status> {
        let mut unlisted = of_images::unlisted(new, paths);
        unlisted.retain(|path| !of_images::has_path(&self.travelled, path));
        let difference = Difference::new(&self.old, self.former_paths.as_deref(), paths, &unlisted);
        let has_data = |mount: &Mount| !self.empty_sources.contains(&mount.source);

        for hidden in difference.hidden(&self.old, new) {
            // A mount in `difference.left` is refused below, with a hint that fixes both problems.
            if has_data(hidden.mount) && !difference.left.contains(hidden.mount) {
                return Err(self.refusal(&hidden.reason(new), hint_for_hidden(&self.stack, &hidden)));
            }
        }
        match difference.left.iter().find(|left| has_data(left)) {
            Some(left) => Err(self.refusal(&difference.reason(new, left), self.hint(new, left, &difference.added))),
            None => Ok(()),
        }
    }

    fn refusal(&self, reason: &str, hint: String) -> Status {
        Status::new(Code::FailedPrecondition, format!("{}: {reason}", self.origin)).with_hint(hint)
    }

    /// Returns the hint for a new image that keeps its data in another directory. `left` is the mount at the old directory.
    /// `added` lists the image's new `VOLUME` paths.
    fn hint(&self, new: &ServiceSpec, left: &Mount, added: &[String]) -> String {
        let Mount { source, target, .. } = left;
        let Self { stack, key, .. } = self;
        let path = &added[0];
        // A top-level volume with the key `db` is called `STACK_db` in the swarm, unless the file sets its `name`.
        let volume_key = source.strip_prefix(&format!("{stack}_"));
        let to_keep = if of_images::has_given_name(new, left) {
            format!(
                "write `- {key}-data:{path}` under the service's volumes, and `{key}-data: {{name: '{source}'}}` under the \
             top-level volumes"
            )
        } else if let Some(volume_key) = volume_key
            && !volume_key.contains("{{")
        {
            format!("write `- {volume_key}:{path}` in place of the mount at {target}")
        } else {
            format!("change the target of that mount from `{target}` to `{path}`")
        };
        let to_leave = if self.gets_names {
            format!("add `- {}` under the service's volumes", added.join("` and `- "))
        } else {
            format!("mount another volume at {}", added.join(" and "))
        };
        if let Some(variable) = of_images::variable_within(new, Path::new(target)) {
            return format!(
                "if {variable:.80} keeps the data in {target}, leave that mount, and {to_leave}; otherwise {to_keep}"
            );
        }
        format!("if the new version can read that data, {to_keep}, and deploy with --yes; to start empty, {to_leave}")
    }
}

/// Returns the hint for a new `VOLUME` that would hide a part of a mount's data.
fn hint_for_hidden(stack: &str, hidden: &Hidden<'_>) -> String {
    let Hidden { path, mount, rest } = hidden;
    let source = &mount.source;
    // `line` is an entry for the service's `volumes`, which mounts the hidden files at the new `VOLUME`.
    let line = if let MountKind::Volume(volume) = &mount.kind {
        let key = source.strip_prefix(&format!("{stack}_")).unwrap_or(source);
        let subpath = Path::new(&volume.subpath).join(rest);
        format!("{{type: volume, source: {key}, target: {path}, volume: {{subpath: {}}}}}", subpath.display())
    } else {
        format!("{}:{path}", Path::new(source).join(rest).display())
    };
    format!("to keep those files, add `- {line}` under the service's volumes; to start empty there, add `- {path}`")
}
