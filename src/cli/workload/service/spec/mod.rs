//! Turns the flags of `service create` and `service update` into a [`ServiceSpec`].
//!
//! The flags have Docker's names and syntax. `create` edits the default spec, so both commands share one grammar
//! ([`flags`]) and the code that applies it. [`settings`] applies the single values, and [`lists`] the `-add` and `-rm`
//! forms.
//!
//! [`warnings`] names the flags that have no effect.
//!
//! Not here: validation, except of sizes. The leader decides whether a spec can run.

mod flags;
pub mod image;
mod lists;
pub mod networks;
mod routes;
mod settings;
mod warnings;

pub use flags::{CreateFlags, UpdateFlags};

use skep_base::types::Code;
use skep_base::types::object::{ContainerSpec, Runtime, ServiceSpec};
use skep_base::types::workload::devices::HostAccess;
use skep_deploy::command::exit::Failure;
use skep_manager::settings::gaps::Gaps;
use skep_manager::settings::limits;

/// Returns the spec of a new service, and warnings for the user. It reads the files that the flags name.
pub fn create(flags: &CreateFlags) -> Result<(ServiceSpec, Vec<String>), Failure> {
    let mut warnings = Vec::new();
    let variables = flags.additions.variables(&mut warnings)?;
    let mut spec = ServiceSpec::default();
    spec.annotations.name.clone_from(&flags.name);
    spec.mode = flags.mode.unwrap_or_default();
    let (image, args) = flags.words.split_first().expect("the grammar requires an image");
    let container = container_of(&mut spec)?;
    container.image.clone_from(image);
    // A leading `--` is dropped, because people put it before a command out of habit. With `--entrypoint` it stays,
    // because it is then an argument and not the name of the program.
    let has_entrypoint = flags.settings.process.entrypoint.is_some();
    container.args = match args {
        [first, rest @ ..] if first == "--" && !has_entrypoint => rest.to_vec(),
        _ => args.to_vec(),
    };
    flags.settings.apply(&mut spec)?;
    flags.additions.apply(&mut spec, &variables)?;
    limits::check(&spec)?;
    warnings.extend(warnings::of(&flags.settings, &flags.additions, &spec));
    warnings.extend(Gaps::default().warnings(None, &spec));
    Ok((spec, warnings))
}

/// The changes that `service update` asks for. They can be applied more than once, because the spec is read again after
/// a conflict.
pub struct Edit<'a> {
    flags: &'a UpdateFlags,
    variables: Vec<String>,
    warnings: Vec<String>,
}

impl<'a> Edit<'a> {
    /// Reads the files that the flags name.
    pub fn new(flags: &'a UpdateFlags) -> Result<Self, Failure> {
        let mut warnings = Vec::new();
        Ok(Self { flags, variables: flags.additions.variables(&mut warnings)?, warnings })
    }

    /// Changes `spec`, and returns warnings for the user.
    pub fn apply(&self, spec: &mut ServiceSpec) -> Result<Vec<String>, Failure> {
        let flags = self.flags;
        if let Some(image) = &flags.image {
            container_of(spec)?.image.clone_from(image);
        }
        if let Some(args) = &flags.args {
            container_of(spec)?.args.clone_from(&args.0);
        }
        spec.task.force_update = spec.task.force_update.wrapping_add(u64::from(flags.force));
        flags.settings.apply(spec)?;
        // Removals come first, so that `--secret-rm a --secret-add a` replaces an entry.
        let unmatched = flags.removals.apply(spec)?;
        flags.additions.apply(spec, &self.variables)?;
        limits::check(spec)?;
        let hosts = flags.additions.host_warnings(container_of(spec)?);
        Ok([self.warnings.clone(), unmatched, hosts, warnings::of(&flags.settings, &flags.additions, spec)].concat())
    }
}

fn container_of(spec: &mut ServiceSpec) -> Result<&mut ContainerSpec, Failure> {
    match &mut spec.task.runtime {
        Runtime::Container(container) => Ok(container),
        Runtime::Attachment { .. } | Runtime::Generic { .. } => {
            Err(invalid("the service runs neither a process nor a container")
                .with_hint("change it with the program that created it, or use `skep service scale`"))
        }
    }
}

/// Applies `change` to an optional part of a spec. An absent part starts from `defaults`, and stays absent unless
/// `change` alters them.
fn edit<T: Clone + PartialEq>(part: &mut Option<T>, defaults: T, change: impl FnOnce(&mut T)) {
    let mut value = part.clone().unwrap_or_else(|| defaults.clone());
    change(&mut value);
    if part.is_some() || value != defaults {
        *part = Some(value);
    }
}

/// Applies `change` to the labels that give a service devices and privileges. The labels keep their spelling unless
/// `change` alters their meaning.
fn edit_access(spec: &mut ServiceSpec, change: impl FnOnce(&mut HostAccess)) {
    let before = HostAccess::of(&spec.annotations.labels);
    let mut access = before.clone();
    change(&mut access);
    if access != before {
        access.write_to(&mut spec.annotations.labels);
    }
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::refused(Code::InvalidArgument, message)
}

#[cfg(test)]
mod tests;
