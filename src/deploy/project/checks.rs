//! Refuses the mistakes that the manager cannot see: where a stack's name came from, which files were read, and how a
//! value was written.
//!
//! The checks come before a build, so that a refused deploy pushes no image. `--yes` waives none of them.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use super::files::FoundOverride;
use super::{LoadedProject, LocatedProject};
use crate::command::context::CommandContext;
use crate::command::exit::{Failure, refusal};
use crate::queries::{deployed_inputs, newest_inputs, services_of};
use crate::stack::Stack;
use skep_base::types::workload::volumes::paths::{StackData, quoted};
use skep_base::types::workload::volumes::{Claim, DIRECTORY_LABEL};

/// Refuses a project that has only its directory's name, if the stack of that name comes from another directory.
/// `shop/app` and `blog/app` would otherwise replace each other's services, and share their data.
///
/// `option` is the option of the user's command that names a stack, or `None` if the name is an argument.
pub fn directory(context: &mut CommandContext, project: &LocatedProject, option: Option<&str>) -> Result<(), Failure> {
    let Some(own) = &project.destination.named_after else { return Ok(()) };
    // A deployer's key was made for its stacks, and each run of a CI job can have another directory.
    if context.client.restricted_user(context.timeout)?.is_some() {
        return Ok(());
    }
    let name = &project.name;
    let former = former_directories(context, name)?;
    let Some(other) = former.first() else { return Ok(()) };
    if former.iter().any(|directory| is_same_directory(directory, own)) {
        return Ok(());
    }
    let why = format!(
        "the stack {name} was deployed from {:.200}, and this project has that name only from its directory {}",
        other.display().to_string(),
        own.display()
    );
    let words = option.map_or_else(|| format!("the argument `{name}`"), |option| format!("`{option} {name}`"));
    let hint = format!(
        "if it is the same project, add `name: {name}` to its Compose file, or {words} to this command; if it is another \
         project, give it another `name`"
    );
    Err(refusal(why, hint))
}

/// Refuses an override file that nobody has named. Such a file usually holds a laptop's settings, such as the port of a
/// database. It cannot be skipped instead, because it may hold a site's password.
pub fn override_file(context: &mut CommandContext, project: &LoadedProject) -> Result<(), Failure> {
    let Some(FoundOverride { main, path }) = &project.found_override else { return Ok(()) };
    if context.is_local_cluster() {
        return Ok(());
    }
    // Files are recorded by their paths from the directory of the main file.
    let recorded = deployed_inputs(context, &project.name)?.unwrap_or_default().compose_files;
    if recorded.iter().any(|name| Some(OsStr::new(name)) == path.file_name()) {
        return Ok(());
    }
    let why =
        format!("{} would apply, although nobody has named it and the last deploy did not use it", path.display());
    let main = quoted(&main.to_string_lossy());
    let hint = format!(
        "if it is meant for this swarm, deploy once with `-c {main} -c {}`; if not, add `-c {main}`, or put \
         `COMPOSE_FILE={main}` into your environment",
        quoted(&path.to_string_lossy())
    );
    Err(refusal(why, hint))
}

/// Refuses a value that would be deployed in another form than the files give. See [`Stack::check_misread_values`].
pub fn values(context: &mut CommandContext, stack: &mut Stack) -> Result<(), Failure> {
    let mut deployed = Vec::new();
    let mut former = None;
    if stack.has_misread_values() {
        deployed.extend(services_of(context, Some(&stack.name))?.into_iter().map(|summary| summary.service.spec));
        former = newest_inputs(context, &stack.name)?;
    }
    Ok(stack.check_misread_values(&deployed, former.as_ref())?)
}

/// Returns the directories from which the stack's services were deployed. For a removed stack, these are the services
/// whose data is still there.
fn former_directories(context: &mut CommandContext, stack: &str) -> Result<BTreeSet<PathBuf>, Failure> {
    let services = services_of(context, Some(stack))?;
    if !services.is_empty() {
        let labels = services.iter().filter_map(|summary| summary.service.spec.annotations.labels.get(DIRECTORY_LABEL));
        return Ok(labels.map(PathBuf::from).collect());
    }
    let Some(record) = context.client.record::<StackData>(stack, false, context.timeout)? else {
        return Ok(BTreeSet::new());
    };
    let mut directories = BTreeSet::new();
    for mount in record.value.mounts {
        if context.client.record::<Claim>(&mount.name, false, context.timeout)?.is_some() {
            directories.extend(mount.directory);
        }
    }
    Ok(directories)
}

/// Returns whether two paths are equal, or lead to one directory of this machine through symbolic links.
fn is_same_directory(one: &Path, other: &Path) -> bool {
    one == other || matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}
