//! The flags with which every command about a Compose project finds its stack and its swarm.

use std::path::PathBuf;

use clap::Args;

use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::project::LocatedProject;
use skep_deploy::project::files::FileOptions;

#[derive(Clone, Debug, Args)]
pub struct ProjectArgs {
    /// The name of the stack, if you gave one to `skep up` [default: that of the Compose project]
    #[arg(id = "project", long = "stack", short_alias = 'p', alias = "project-name", value_name = "NAME")]
    pub stack: Option<String>,
    /// A Compose file; a later one overrides an earlier one [default: compose.yaml]
    #[arg(short, long, value_name = "FILE", value_delimiter = ',')]
    pub compose_file: Vec<PathBuf>,
    /// A .env file with variables for the Compose files; may be repeated
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
}

impl ProjectArgs {
    /// Whether the command line has any of the flags.
    pub const fn is_given(&self) -> bool {
        self.stack.is_some() || !self.compose_file.is_empty() || !self.env_file.is_empty()
    }

    /// Finds the project. With `--stack` there need be none. One that cannot be read is an error, because it may name
    /// another swarm.
    pub fn locate(&self) -> Result<Option<LocatedProject>, Failure> {
        match LocatedProject::new(self.files(), self.stack.as_deref()) {
            Ok(located) => Ok(Some(located)),
            Err(failure) if failure.exit != Exit::Usage => Err(failure),
            Err(_) if self.stack.is_some() => Ok(None),
            Err(failure) => Err(failure.with_hint("name the stack with --stack")),
        }
    }

    pub fn files(&self) -> FileOptions {
        FileOptions {
            compose_files: self.compose_file.clone(),
            env_files: self.env_file.clone(),
            ..FileOptions::of_directory()
        }
    }
}
