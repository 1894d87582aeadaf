//! Loads a Compose project, names its stack, and connects to its swarm.
//!
//! The files are read in two steps, because their services may need the variables that the swarm keeps. A
//! [`LocatedProject`] knows only its stack and its swarm. With a connection to that swarm it becomes a [`LoadedProject`].
//!
//! `files` finds and reads the files. `former_names` keeps the names that version 0.3.0 gave to a deployed project.
//! `checks` refuses what only the client can know to be a mistake.

pub mod checks;
pub mod files;
mod former_names;

use std::collections::BTreeSet;

use self::files::{FileOptions, FoundOverride, Reader};
use super::preview_variables::read_with_inherited;
use super::variables::{self, Values};
use crate::command::args::Common;
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::command::remote;
use crate::command::ui::Ui;
use crate::stack::{Destination, Project, Warnings};

/// A Compose project whose stack and swarm are known, and whose services have not been read.
pub struct LocatedProject {
    /// The name of the stack.
    pub name: String,
    pub destination: Destination,
    found_override: Option<FoundOverride>,
    reader: Reader,
    /// The name of the stack as the command line gives it, if it does.
    given: Option<String>,
}

/// A Compose project that was read from its files, with the name of its stack.
pub struct LoadedProject {
    pub project: Project,
    /// The name of the stack.
    pub name: String,
    reader: Reader,
    /// The name of the stack as the command line gives it, if it does.
    given: Option<String>,
    found_override: Option<FoundOverride>,
    /// Whether `name` is the name that Compose's rules give to the project.
    is_compose_name: bool,
}

/// The names that a project has in its swarm.
pub struct DeployedNames {
    pub stack: String,
    pub external_volumes: BTreeSet<String>,
}

impl LocatedProject {
    /// Finds the files, and names the stack. `given` is the name from the command line. This needs no manager.
    pub fn new(options: FileOptions, given: Option<&str>) -> Result<Self, Failure> {
        let reader = Reader::new(options);
        let (destination, found_override) = reader.destination(given)?;
        let Some(name) = given.or(destination.name.as_deref()) else {
            let hint = "give it as an argument, or as the file's top-level `name`";
            return Err(Failure::usage("the stack has no name").with_hint(hint));
        };
        Ok(Self { name: name.to_owned(), given: given.map(str::to_owned), destination, found_override, reader })
    }

    /// Connects to the swarm that the files name, unless the command line or the environment names one.
    pub fn connect(&self, common: &Common, ui: &Ui) -> Result<CommandContext, Failure> {
        if remote::is_undecided(common) && self.destination.has_variable(remote::VARIABLE) {
            ui.warn("SKEP_CONTEXT in a .env file has no effect; export it, or write `x-skep: {context: NAME}`");
        }
        CommandContext::open(&remote::with_context_of_file(common, self.destination.context.as_deref())?, ui)
    }

    /// Reads the whole project, with the variables that the swarm keeps for its stack.
    pub fn load(self, context: &mut CommandContext, warnings: &mut Warnings) -> Result<LoadedProject, Failure> {
        let values = variables::values_of(read_with_inherited(context, &self.name)?)?;
        let mut loaded = self.load_with(values, warnings)?;
        loaded.keep_former_names(context, warnings)?;
        Ok(loaded)
    }

    /// Reads the project without the swarm's variables. This fails if it requires one of them.
    pub fn load_without_swarm(&self) -> Result<Project, Failure> {
        self.reader.load(self.given.as_deref(), &mut Warnings::default())
    }

    /// Returns the names for a command that deploys nothing. It warns only of names that version 0.3.0 has given.
    pub fn deployed_names(
        self,
        context: &mut CommandContext,
        warnings: &mut Warnings,
    ) -> Result<DeployedNames, Failure> {
        let stored = read_with_inherited(context, &self.name)?;
        // A viewer cannot load the services without the values, and deletes no volume.
        if stored.are_values_hidden {
            return Ok(DeployedNames { stack: self.name, external_volumes: BTreeSet::new() });
        }
        let mut loaded = self.load_with(stored.values, &mut Warnings::default())?;
        loaded.keep_former_names(context, warnings)?;
        Ok(DeployedNames { external_volumes: loaded.project.external_volumes(&loaded.name), stack: loaded.name })
    }

    /// Returns the name of the stack in the swarm, also if the services cannot be read yet.
    pub fn stack_name(self, context: &mut CommandContext) -> String {
        let name = self.name.clone();
        self.deployed_names(context, &mut Warnings::default()).map_or(name, |names| names.stack)
    }

    fn load_with(self, values: Values, warnings: &mut Warnings) -> Result<LoadedProject, Failure> {
        let Self { name, destination, mut reader, given, found_override } = self;
        reader.options.swarm_variables = values;
        let project = reader.load(given.as_deref(), warnings)?;
        let is_compose_name = destination.name.as_ref() == Some(&name);
        Ok(LoadedProject { project, name, reader, given, found_override, is_compose_name })
    }
}
