//! Reads the files of a stack from disk.

use std::path::{Path, PathBuf};

use super::args::FileArgs;
use crate::base::types::{Code, Status};
use crate::front::cli::workload::service::spec::environment;
use crate::front::command::context::read_data;
use crate::front::command::exit::Failure;
use crate::front::command::text::TextFile;
use crate::front::stack::{Dialect, Files, Input, MAX_FILE_BYTES, Project, Source, Warnings};

/// `name` is the stack's, if the command has one.
pub fn load(args: &FileArgs, name: Option<&str>, warnings: &mut Warnings) -> Result<Project, Failure> {
    let is_stdin = |path: &Path| path == Path::new("-");
    let paths = if args.compose_file.is_empty() { default_files()? } else { args.compose_file.clone() };
    if paths.iter().chain(&args.env_file).filter(|path| is_stdin(path)).count() > 1 {
        return Err(Failure::usage("standard input is named twice, and can be read once"));
    }
    // As in Docker, the paths in every file are relative to the first one. The parent of `./-` is the current directory.
    let first = std::path::absolute(&paths[0])
        .map_err(|error| Failure::internal(format!("cannot find the current directory: {error}")))?;
    let unicode =
        |(name, value): (std::ffi::OsString, std::ffi::OsString)| name.into_string().ok().zip(value.into_string().ok());
    let input = Input {
        files: paths.iter().map(|path| source(path)).collect::<Result<_, _>>()?,
        env_files: args.env_file.iter().map(|path| source(path)).collect::<Result<_, _>>()?,
        environment: std::env::vars_os().filter_map(unicode).collect(),
        profiles: args.profile.clone(),
        directory: first.parent().unwrap_or(&first).to_owned(),
        name: name.map(str::to_owned),
        dialect: if args.compose { Dialect::Compose } else { Dialect::Stack },
    };
    Ok(Project::load(input, &Disk, warnings)?)
}

/// Those of `COMPOSE_FILE`, or else the working directory's, with its override if it has one.
fn default_files() -> Result<Vec<PathBuf>, Failure> {
    if let Some(list) = std::env::var_os("COMPOSE_FILE").filter(|list| !list.is_empty()) {
        return Ok(std::env::split_paths(&list).collect());
    }
    let find = |middle: &str| {
        let names =
            ["compose", "docker-compose"].map(|stem| ["yaml", "yml"].map(|end| format!("{stem}{middle}.{end}")));
        names.concat().into_iter().map(PathBuf::from).find(|path| path.exists())
    };
    let main = find("").ok_or_else(|| {
        Failure::usage("this directory has neither compose.yaml nor docker-compose.yml")
            .with_hint("name a file with -c")
    })?;
    Ok([main].into_iter().chain(find(".override")).collect())
}

fn source(path: &Path) -> Result<Source, Failure> {
    let is_too_large = |failure: &Failure| failure.message.ends_with(&format!("{MAX_FILE_BYTES} bytes"));
    let file = TextFile::read(path, MAX_FILE_BYTES).map_err(|failure| {
        if is_too_large(&failure) { failure.with_hint("split it into several files") } else { failure }
    })?;
    Ok(Source { name: file.name().to_owned(), text: file.text() })
}

pub struct Disk;

impl Files for Disk {
    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn source(&self, path: &Path) -> Result<Source, Status> {
        source(path).map_err(status)
    }

    fn env_file(&self, path: &Path, warnings: &mut Vec<String>) -> Result<Vec<String>, Status> {
        environment::variables(&[path.to_owned()], &[], warnings).map_err(status)
    }

    fn data(&self, path: &Path, limit: usize) -> Result<Vec<u8>, Status> {
        read_data(path, limit).map_err(status)
    }
}

fn status(failure: Failure) -> Status {
    // The hints for a file that cannot be read are about arguments of the command line.
    let is_unreadable = failure.code == Code::Internal.name();
    let hint = if is_unreadable { "paths are relative to the first Compose file".to_owned() } else { failure.hint };
    Status::new(Code::InvalidArgument, failure.message).with_hint(hint)
}
