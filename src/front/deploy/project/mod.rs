//! Loads a Compose project, names its stack, and connects to its swarm.
//!
//! `files` finds and reads the files. `former_names` keeps the names that version 0.3.0 gave to a deployed project.

pub mod files;
mod former_names;

use self::files::{FileOptions, Reader};
use crate::command::args::Common;
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::command::output::{Output, warn};
use crate::command::remote;
use crate::stack::{Project, Warnings};

/// A Compose project that was read from its files, with the name of its stack.
pub struct LoadedProject {
    pub project: Project,
    /// The name of the stack.
    pub name: String,
    reader: Reader,
    /// The name of the stack as the command line gives it, if it does.
    given: Option<String>,
    /// Whether `name` is the name that Compose's rules give to the project.
    is_compose_name: bool,
}

impl LoadedProject {
    /// Reads the files, and names the stack. `given` is the name from the command line. This needs no manager.
    pub fn new(options: FileOptions, given: Option<&str>, warnings: &mut Warnings) -> Result<Self, Failure> {
        let reader = Reader::new(options);
        let project = reader.load(given, warnings)?;
        let compose_name = project.name()?;
        let Some(name) = given.or(compose_name) else {
            let hint = "give it as an argument, or as the file's top-level `name`";
            return Err(Failure::usage("the stack has no name").with_hint(hint));
        };
        let is_compose_name = compose_name == Some(name);
        Ok(Self { name: name.to_owned(), given: given.map(str::to_owned), is_compose_name, project, reader })
    }

    /// Connects to the swarm that the files name, unless the command line or the environment names one.
    pub fn connect(&self, common: &Common, out: Output) -> Result<CommandContext, Failure> {
        if remote::is_undecided(common) && self.project.has_variable(remote::VARIABLE) {
            warn(out.json, "SKEP_CONTEXT in a .env file has no effect; export it, or write `x-skep: {context: NAME}`");
        }
        CommandContext::open(&remote::with_context_of_file(common, self.project.context.as_deref())?, out)
    }
}
