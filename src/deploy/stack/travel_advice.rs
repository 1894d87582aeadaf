//! Names the read-only mounts that do not travel with their service, and shows how to build them into its image.
//!
//! A task reads such a mount from its node. Without a warning, an edit in the checkout would seem to be deployed.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::node::Warnings;
use super::travel_read::Obstacle;
use super::{IMAGE_LABEL, ServiceDefinition, Stack};
use skep_base::types::object::Mount;

/// A read-only mount that stays a bind mount.
pub(super) struct Unsent {
    /// The key of the service.
    pub service: String,
    pub mount: Mount,
    pub obstacle: Obstacle,
    /// Whether the user has reason to expect that the mount travels.
    pub is_unexpected: bool,
    /// Whether a service writes to all of the source, which therefore holds data and no part of the project.
    pub is_written: bool,
}

/// Warns of the `unsent` mounts. `goes_stale` says whether this machine has files at a source that the tasks do not see.
pub(super) fn warn(stack: &Stack, unsent: &[Unsent], goes_stale: impl Fn(&str) -> bool, warnings: &mut Warnings) {
    let Some(project) = stack.directory.as_deref().map(Path::new) else { return };
    for service in &stack.services {
        let mut stale = Vec::new();
        for Unsent { mount, obstacle, is_unexpected, is_written, .. } in
            unsent.iter().filter(|it| it.service == service.key)
        {
            let source = &mount.source;
            if !is_written && goes_stale(source) {
                let written = spelling(project, Path::new(source));
                let effect = format!("the tasks read {source} on their node, and see no edit that you make here");
                warnings.add(&service.location, format!("{written} is not deployed, because {obstacle}; {effect}"));
                stale.push(mount);
            } else if *is_unexpected {
                warnings.add(&service.location, format!("{source} stays a bind mount: {obstacle}"));
            }
        }
        let has_image = service.spec.task.container().is_some_and(|container| !container.is_host());
        if has_image && !stale.is_empty() {
            let sources: Vec<_> = stale.iter().map(|mount| spelling(project, Path::new(&mount.source))).collect();
            warnings.push(format!(
                "to let `skep up` deploy these files, remove {} from the volumes of {}, and {}",
                sources.join(" and "),
                service.key,
                remedy(stack, project, service, &stale)
            ));
        }
    }
}

/// Returns the edit that builds the sources of `mounts` into the image of `service`. There is at least one mount.
fn remedy(stack: &Stack, project: &Path, service: &ServiceDefinition, mounts: &[&Mount]) -> String {
    let annotations = &service.spec.annotations;
    let has_all = |directory: &Path| mounts.iter().all(|mount| Path::new(&mount.source).starts_with(directory));
    if let Some(built) = stack.images.iter().find(|image| image.services.contains(&annotations.name)) {
        let context = built.build.directory().filter(|context| context.is_absolute()).unwrap_or(project);
        if !has_all(context) {
            let context = spelling(project, context);
            return format!("move them into its build context {context}, from where its Dockerfile can `COPY` them");
        }
        let lines = copy_lines(context, mounts).join("` and `");
        return format!("add `{lines}` to its Dockerfile; .dockerignore must not exclude them");
    }

    // The smallest context is the quickest, and the project's .dockerignore often excludes a folder such as `dist`.
    let mut ancestors = Path::new(&mounts[0].source).ancestors();
    let context = ancestors.find(|path| path.is_dir() && has_all(path)).unwrap_or(project);
    let image = annotations.labels.get(IMAGE_LABEL).map_or("IMAGE", String::as_str);
    let dockerfile = format!("FROM {image}\n{}", copy_lines(context, mounts).join("\n"));
    // A string of JSON is a string of YAML too.
    let build = format!("{{context: {}, dockerfile_inline: {}}}", json!(spelling(project, context)), json!(dockerfile));
    format!("replace its `image` by `build: {}`", build.replace('$', "$$"))
}

/// Returns the lines of a Dockerfile that copy the sources of `mounts`, which lie in `context`, to their targets.
fn copy_lines(context: &Path, mounts: &[&Mount]) -> Vec<String> {
    let mut lines = Vec::new();
    for Mount { source, target, .. } in mounts {
        let source = spelling(context, Path::new(source));
        let source = source.trim_start_matches("./");
        if source.contains(' ') || target.contains(' ') {
            lines.push(format!("COPY {}", json!([source, target])));
        } else {
            lines.push(format!("COPY {source} {target}"));
        }
    }
    lines
}

/// Returns `path` as a file in `directory` would name it, such as `.`, `./dist` or `../dist`.
fn spelling(directory: &Path, path: &Path) -> String {
    let common = directory.iter().zip(path).take_while(|(one, other)| one == other).count();
    let mut relative: PathBuf = directory.iter().skip(common).map(|_| "..").collect();
    if relative.as_os_str().is_empty() {
        relative.push(".");
    }
    relative.extend(path.iter().skip(common));
    relative.display().to_string()
}
