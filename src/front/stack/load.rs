//! From the text of each file to its tree in long form. For Compose, that includes the files that `extends` and `include` name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::expand::{self, EnvFiles, Expander, Size};
use super::node::{Node, Value, Warnings};
use super::variables::Variables;
use super::{Dialect, Files, fields, merge, yaml};
use crate::base::types::Status;

pub struct Loader<'a> {
    pub files: &'a dyn Files,
    pub warnings: &'a mut Warnings,
    pub dialect: Dialect,
    env_files: EnvFiles,
    /// The files that `extends` has named, whose own `extends` are still open.
    bases: BTreeMap<PathBuf, Node>,
    files_read: usize,
    size: Size,
}

impl<'a> Loader<'a> {
    pub fn new(files: &'a dyn Files, dialect: Dialect, warnings: &'a mut Warnings) -> Self {
        let (env_files, bases, size) = Default::default();
        Self { files, warnings, dialect, env_files, bases, files_read: 0, size }
    }

    /// Later files override earlier ones. `None` without files.
    pub fn merged(
        &mut self,
        parsed: &[Node],
        directory: &Path,
        variables: &mut Variables,
        depth: usize,
    ) -> Result<Option<Node>, Status> {
        let mut merged = None;
        for file in parsed {
            let mut root = self.expanded(file, directory, variables)?;
            if self.dialect == Dialect::Compose {
                self.extend_all(&mut root, variables)?;
                self.include_all(&mut root, variables, depth)?;
            }
            match &mut merged {
                Some(base) => merge::merge(base, root, self.dialect, self.warnings),
                None => merged = Some(root),
            }
        }
        Ok(merged)
    }

    /// Adds the variables of a project's `.env`, if it has one.
    pub fn read_dotenv(&mut self, directory: &Path, variables: &mut Variables) -> Result<(), Status> {
        let path = directory.join(".env");
        // It may be a directory, such as a Python environment.
        if !self.files.exists(&path) || self.files.exists(&path.join("..")) {
            return Ok(());
        }
        variables.read_dotenv(&self.files.source(&path)?, self.warnings)
    }

    fn expanded(&mut self, parsed: &Node, directory: &Path, variables: &mut Variables) -> Result<Node, Status> {
        // Extensions have served as anchors by now. A variable that only they use need not be set.
        let sections = parsed.map()?.iter().filter(|(key, _)| !key.starts_with("x-"));
        let mut root = parsed.with_map(sections.map(|(key, node)| (key, node.clone())));
        variables.interpolate(&mut root, self.warnings)?;
        let Self { files, warnings, dialect, env_files, .. } = self;
        Expander { directory, variables, files: *files, warnings, env_files, dialect: *dialect }.file(&mut root)?;
        Ok(root)
    }

    fn parse(&mut self, named: &Node) -> Result<Node, Status> {
        self.files_read += 1;
        if self.files_read > MAX_FILES {
            return Err(named.error(format!("include and extends name more than {MAX_FILES} files")));
        }
        let source = self.files.source(Path::new(named.text()?)).map_err(|it| named.error(it.message))?;
        yaml::parse(&source.name, &source.text, self.warnings)
    }

    fn extend_all(&mut self, root: &mut Node, variables: &mut Variables) -> Result<(), Status> {
        let original = root.clone();
        for service in expand::entries(root, "services").filter(|service| service.get("extends").is_some()) {
            *service = self.extended(service, &original, variables, 0)?;
            self.size.add_service(service)?;
        }
        Ok(())
    }

    /// `root` is the file that `service` stands in.
    fn extended(
        &mut self,
        service: &Node,
        root: &Node,
        variables: &mut Variables,
        depth: usize,
    ) -> Result<Node, Status> {
        let Some(extends) = service.get("extends") else { return Ok(service.clone()) };
        if depth > MAX_DEPTH {
            return Err(extends.error(format!("services extend each other in a circle, or more than {MAX_DEPTH} deep")));
        }
        let (name, file) = fields::read(extends, |fields| Ok((fields.require("service")?, fields.get("file"))))?;
        let other = file.map(|file| self.base(file, variables)).transpose()?;
        let root = other.as_ref().unwrap_or(root);
        let base = root.get("services").and_then(|services| services.get(name.text().ok()?));
        let base = base.ok_or_else(|| name.error(format!("{} has no such service", root.location.file)))?;
        let mut merged = self.extended(base, root, variables, depth + 1)?;
        let own = service.map()?.iter().filter(|(key, _)| *key != "extends").map(|(key, node)| (key, node.clone()));
        merge::extend(&mut merged, service.with_map(own), self.warnings);
        Ok(Node { location: service.location.clone(), ..merged })
    }

    fn base(&mut self, file: &Node, variables: &mut Variables) -> Result<Node, Status> {
        let path = PathBuf::from(file.text()?);
        if let Some(known) = self.bases.get(&path) {
            return Ok(known.clone());
        }
        let parsed = self.parse(file)?;
        let root = self.expanded(&parsed, path.parent().unwrap_or(&path), variables)?;
        Ok(self.bases.entry(path).or_insert(root).clone())
    }

    fn include_all(&mut self, root: &mut Node, variables: &Variables, depth: usize) -> Result<(), Status> {
        let Value::Map(sections) = &mut root.value else { return Ok(()) };
        let Some(list) = sections.remove("include").filter(|node| !node.is_null()) else { return Ok(()) };
        for item in list.list()? {
            if depth >= MAX_DEPTH {
                return Err(item.error(format!("files include each other in a circle, or more than {MAX_DEPTH} deep")));
            }
            let Some(included) = self.included(item, variables, depth)? else { continue };
            for section in ["services", "networks", "volumes", "secrets", "configs"] {
                for (key, node) in included.get(section).map(Node::map).transpose()?.into_iter().flatten() {
                    if section == "services" {
                        self.size.add_service(node)?;
                    }
                    add_included(root, section, key, node)?;
                }
            }
        }
        Ok(())
    }

    /// An included project has its own directory and its own `.env`, which the including one overrides.
    fn included(&mut self, item: &Node, variables: &Variables, depth: usize) -> Result<Option<Node>, Status> {
        let (paths, directory, env_files) = fields::read(item, |fields| {
            let paths = fields.require("path")?.list()?;
            Ok((paths, fields.get("project_directory"), fields.get("env_file").map(Node::list).transpose()?))
        })?;
        let Some(first) = paths.first() else { return Ok(None) };
        let beside_first = Path::new(first.text()?).parent().unwrap_or(Path::new("/"));
        let directory = directory.map(Node::text).transpose()?.map_or(beside_first, Path::new);
        let mut own = variables.for_included();
        if env_files.is_none() {
            self.read_dotenv(directory, &mut own)?;
        }
        for file in env_files.into_iter().flatten() {
            let source = self.files.source(Path::new(file.text()?)).map_err(|it| file.error(it.message))?;
            own.read_dotenv(&source, self.warnings)?;
        }
        let parsed = paths.iter().map(|path| self.parse(path)).collect::<Result<Vec<_>, _>>()?;
        let outer_bases = std::mem::take(&mut self.bases);
        let merged = self.merged(&parsed, directory, &mut own, depth + 1);
        self.bases = outer_bases;
        merged
    }
}

/// Several files may declare one object in the same way, such as an external network.
fn add_included(root: &mut Node, section: &str, key: &str, node: &Node) -> Result<(), Status> {
    let Value::Map(sections) = &mut root.value else { return Ok(()) };
    let entries = sections.entry(section.to_owned()).or_insert_with(|| node.with(Value::Null));
    if entries.is_null() {
        entries.value = Value::Map(BTreeMap::new());
    }
    let Value::Map(map) = &mut entries.value else { return Err(entries.mismatch("a mapping")) };
    match map.get(key) {
        Some(other) if yaml::to_json(other) != yaml::to_json(node) => {
            let Node { location, .. } = other;
            Err(node.error(format!("{}, line {} has another entry with this name", location.file, location.line)))
        }
        Some(_) => Ok(()),
        None => {
            map.insert(key.to_owned(), node.clone());
            Ok(())
        }
    }
}

const MAX_DEPTH: usize = 16;
const MAX_FILES: usize = 200;
