//! Keeps the names that version 0.3.0 gave to a Compose project, if the swarm has data under them.
//!
//! Version 0.3.0 chose Compose files and names in a different order than Compose does. After an upgrade, the same
//! command could therefore name a new, empty stack or volume. To prevent that, the project is read by both sets of
//! rules. A name from the old rules (a former name) is kept as long as the swarm uses it.
//!
//! If a stack was created under Compose's name, each of its services has the label [`COMPOSE_NAME`]. The label shows
//! that the stack's name is no former name, so another checkout of the same files does not take the stack over.

use std::collections::{BTreeMap, BTreeSet};

use super::LoadedProject;
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::queries::services_of;
use crate::stack::{Project, Stack, Warnings};
use crate::variables;
use skep_base::types::labels::COMPOSE_NAME;
use skep_base::types::object::{Mount, ServiceSpec};
use skep_base::types::workload::volumes;

impl LoadedProject {
    /// Replaces the stack name and the mount sources with the ones that version 0.3.0 read from the files, if the swarm
    /// still uses those.
    pub(super) fn keep_former_names(
        &mut self,
        context: &mut CommandContext,
        warnings: &mut Warnings,
    ) -> Result<(), Failure> {
        if !self.project.is_compose() {
            return Ok(());
        }

        // Read the files as version 0.3.0 did. A stack name from the command line wins under both sets of rules.
        let given_name = self.given.clone();
        let Some(former) = self.reader.load_former(given_name.as_deref()) else { return Ok(()) };
        let name_in_former_files = former.name()?;
        let Some(former_name) = given_name.as_deref().or(name_in_former_files) else { return Ok(()) };

        if former_name != self.name {
            if !self.is_deployed_as(&former, former_name, context, warnings)? {
                return Ok(());
            }
            self.reader.options.swarm_variables = variables::read(context, former_name)?.values;
            self.rename_to_former(&former, former_name, warnings)?;
        }
        self.keep_sources(&former, context, warnings)
    }

    /// Gives the stack its `former_name`, and warns of that. `former` is the project as version 0.3.0 read it.
    fn rename_to_former(
        &mut self,
        former: &Project,
        former_name: &str,
        warnings: &mut Warnings,
    ) -> Result<(), Failure> {
        let compose_name = std::mem::replace(&mut self.name, former_name.to_owned());
        self.is_compose_name = false;
        warnings.push(format!(
            "the stack keeps the name {former_name}, which earlier versions read from these files, because that stack or \
             its data exists; Compose names the project {compose_name}, and the argument {compose_name} makes a \
             separate stack"
        ));
        // The files are loaded again, because names in them may contain `${COMPOSE_PROJECT_NAME}`.
        self.project = self.reader.load(former.name_variable(), &mut Warnings::default())?;
        Ok(())
    }

    /// Sets the label [`COMPOSE_NAME`] in the specs of `stack`. A deployed service gets the label only if it already
    /// has it. A new service gets it if the stack is named by Compose's rules.
    ///
    /// In `stack deploy`, this also makes the services keep the images that `skep up` has built.
    pub fn mark(&self, stack: &mut Stack, context: &mut CommandContext) -> Result<(), Failure> {
        if !self.project.is_compose() {
            return Ok(());
        }
        let deployed = specs(context, &self.name)?;
        if !self.project.is_up {
            let services_with_built_image = stack.keep_built_images(&deployed);
            if !services_with_built_image.is_empty() {
                let what =
                    format!("the images that `skep up` has built stay for {}", services_with_built_image.join(", "));
                context.ui.warn(&format!("{what}; only a service without `build` gets the file's `image`"));
            }
        }

        for spec in stack.specs_mut() {
            let deployed_spec = deployed.iter().find(|stored| stored.annotations.name == spec.annotations.name);
            let gets_mark = match deployed_spec {
                Some(stored) => is_marked(stored),
                None => self.is_compose_name,
            };
            if gets_mark {
                spec.annotations.labels.insert(COMPOSE_NAME.key.to_owned(), true.to_string());
            }
        }
        Ok(())
    }

    /// Returns whether the swarm has this project under its former name, and not under its present one.
    fn is_deployed_as(
        &self,
        former: &Project,
        former_name: &str,
        context: &mut CommandContext,
        warnings: &mut Warnings,
    ) -> Result<bool, Failure> {
        let former_specs = specs(context, former_name)?;
        let present_specs = specs(context, &self.name)?;
        if former_specs.is_empty() && present_specs.is_empty() {
            return self.has_only_former_data(former, former_name, context);
        }

        // A service without the label `COMPOSE_NAME` may have been deployed by version 0.3.0.
        let former_stack_may_be_old = former_specs.iter().any(|spec| !is_marked(spec));
        let present_stack_may_be_old = present_specs.iter().any(|spec| !is_marked(spec));
        if former_stack_may_be_old && present_stack_may_be_old {
            let name = &self.name;
            warnings.push(format!(
                "these files name the stack {name}; earlier versions read {former_name}, which exists too"
            ));
        }
        Ok(former_stack_may_be_old && present_specs.is_empty())
    }

    /// Returns whether the swarm has unused data of this project under its former name, and none under its present one.
    /// The claims of a stack's volumes outlast its removal, so they show which name a removed stack had.
    fn has_only_former_data(
        &self,
        former: &Project,
        former_name: &str,
        context: &mut CommandContext,
    ) -> Result<bool, Failure> {
        let claims = claims(context)?;
        let former_claims = claim_names(former, former_name);
        let present_claims = claim_names(&self.project, &self.name);
        // A claim that has the same name under both stack names proves nothing, so only the others count.
        let has_former_data = former_claims.difference(&present_claims).any(|name| is_unused(&claims, name));
        let has_present_data = present_claims.difference(&former_claims).any(|name| claims.contains_key(name));
        Ok(has_former_data && !has_present_data)
    }

    /// Gives each mount the source (a volume or a path) that version 0.3.0 read from the files, if the mount still
    /// needs that source.
    fn keep_sources(
        &mut self,
        former: &Project,
        context: &mut CommandContext,
        warnings: &mut Warnings,
    ) -> Result<(), Failure> {
        // Find the mounts whose source differs between the two readings of the files.
        let stack = &self.name;
        let present_sources = self.project.sources(&self.name);
        let mut former_sources = former.sources(stack);
        former_sources.retain(|point, old| present_sources.get(point).is_some_and(|new| new != old));
        if former_sources.is_empty() {
            return Ok(());
        }

        let usage = SourceUsage::read(context, stack)?;

        // Of these mounts, change those that still need their former source.
        for (point, old) in &former_sources {
            let new = &present_sources[point];
            if !usage.needs_old_source(&point.target, old, new) {
                continue;
            }
            self.project.set_source(point, old);
            warnings.push(format!(
                "the stack keeps {old}, which earlier versions read from these files and which has its data; Compose reads \
                 {new}: to use that, write it without variables, and name the files with -c"
            ));
        }
        Ok(())
    }
}

/// What the swarm knows about the use of one stack's volumes and paths.
struct SourceUsage<'a> {
    stack: &'a str,
    /// The mounts of the stack's deployed services.
    mounts: Vec<Mount>,
    /// The name of each claim, with the services that mount its volume.
    claims: BTreeMap<String, Vec<String>>,
}

impl<'a> SourceUsage<'a> {
    fn read(context: &mut CommandContext, stack: &'a str) -> Result<Self, Failure> {
        let deployed = specs(context, stack)?;
        let containers = deployed.iter().filter_map(|spec| spec.task.container());
        let mounts = containers.flat_map(|container| &container.mounts).cloned().collect();
        Ok(Self { stack, mounts, claims: claims(context)? })
    }

    /// Returns whether the mount at `target` must keep the source `old`, although the files now say `new`.
    fn needs_old_source(&self, target: &str, old: &str, new: &str) -> bool {
        // The deployed stack still mounts the old source there.
        if self.mounts.iter().any(|mount| mount.source == old && mount.target == target) {
            return true;
        }
        // The new source exists already, so the user has switched to it.
        let is_new_mounted = self.mounts.iter().any(|mount| mount.source == new);
        let is_new_claimed = self.claims.contains_key(&claim_name(self.stack, new));
        if is_new_mounted || is_new_claimed {
            return false;
        }
        // The old source is kept if it has data that no service uses.
        is_unused(&self.claims, &claim_name(self.stack, old))
    }
}

/// Returns the specs of the services that a stack has in the swarm.
fn specs(context: &mut CommandContext, stack: &str) -> Result<Vec<ServiceSpec>, Failure> {
    Ok(services_of(context, Some(stack))?.into_iter().map(|summary| summary.service.spec).collect())
}

/// Returns a map from the name of each claim to the services that mount its volume.
fn claims(context: &mut CommandContext) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let all = context.client.volumes(false, context.timeout)?;
    Ok(all.into_iter().map(|volume| (volume.claim.name, volume.services)).collect())
}

/// Returns whether the claim `name` exists and no service mounts its volume.
fn is_unused(claims: &BTreeMap<String, Vec<String>>, name: &str) -> bool {
    claims.get(name).is_some_and(Vec::is_empty)
}

/// Returns the names of the claims that the mounts of `project` have if it is deployed as `stack`.
fn claim_names(project: &Project, stack: &str) -> BTreeSet<String> {
    project.sources(stack).values().map(|source| claim_name(stack, source)).collect()
}

/// Returns the name of the claim for the source of a mount, which is an absolute path or the name of a volume.
fn claim_name(stack: &str, source: &str) -> String {
    if source.starts_with('/') { volumes::path_name(stack, source) } else { source.to_owned() }
}

fn is_marked(spec: &ServiceSpec) -> bool {
    COMPOSE_NAME.of(&spec.annotations.labels)
}
