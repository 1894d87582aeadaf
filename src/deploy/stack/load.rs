//! Turns the YAML documents of all files into one tree in long form. In Compose's dialect, it also reads the files that
//! `extends` and `include` name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use super::budget::Budget;
use super::environment::EnvFiles;
use super::expand::{self, Expander};
use super::merge::Merger;
use super::node::{Map, Node, Value, Warnings};
use super::tags::Discards;
use super::variables::Variables;
use super::{Dialect, Files, Source, fields, yaml};
use skep_base::types::Status;

/// The state that is shared while all files of a project are read.
pub struct Loader<'a> {
    files: &'a dyn Files,
    pub warnings: &'a mut Warnings,
    dialect: Dialect,
    budget: Budget,
    pub env_files: EnvFiles<'a>,
    /// The path of each file that was read for an `include` or an `extends`, and the variables of that file's project.
    pub named: Vec<(Rc<str>, Variables)>,
    /// The absolute form of each mount source that the files give as a relative path.
    pub relative_sources: BTreeSet<String>,
    /// The files that `extends` has named in this project, by path. The `extends` within them are not resolved yet.
    bases: BTreeMap<String, Rc<File>>,
}

/// One YAML document in long form.
struct File {
    root: Node,
    discards: Discards,
}

impl<'a> Loader<'a> {
    pub fn new(files: &'a dyn Files, dialect: Dialect, budget: Budget, warnings: &'a mut Warnings) -> Self {
        let env_files = EnvFiles::new(files, dialect, budget.clone());
        Self {
            files,
            warnings,
            dialect,
            budget,
            env_files,
            named: Vec::new(),
            relative_sources: BTreeSet::new(),
            bases: BTreeMap::new(),
        }
    }

    /// Expands and merges `documents`. Later documents override earlier ones. Returns `None` if there is no document.
    /// `depth` is the number of nested `include`s that led to these documents.
    pub fn merged(
        &mut self,
        documents: Vec<Node>,
        directory: &Path,
        variables: &Variables,
        depth: usize,
    ) -> Result<Option<Node>, Status> {
        let mut merged = None;
        for document in documents {
            let mut file = self.expanded(document, directory, variables)?;
            if self.dialect == Dialect::Compose {
                self.include_all(&mut file, variables, depth)?;
                self.extend_all(&mut file, variables)?;
            }
            match &mut merged {
                Some(base) => self.merge(&[], base, file.root, Some(&file.discards))?,
                None => merged = Some(file.root),
            }
        }
        if let (Some(root), Dialect::Compose) = (&mut merged, self.dialect) {
            self.expander(directory, variables).bound_devices(root)?;
            expand::default_contexts(root, directory);
        }
        Ok(merged)
    }

    /// Substitutes the variables in one document, and rewrites it in long form.
    fn expanded(&mut self, mut root: Node, directory: &Path, variables: &Variables) -> Result<File, Status> {
        let Value::Map(sections) = &mut root.value else { return Err(root.mismatch("a mapping")) };
        // The `x-` sections are dropped first, so that variables which appear only there need not be set. YAML aliases
        // have already copied whatever the file uses from those sections.
        sections.retain(|key, _| !key.starts_with("x-"));
        let discards = Discards::take(&mut root, self.warnings);
        variables.interpolate(&mut root, self.warnings)?;
        self.expander(directory, variables).file(&mut root)?;
        Ok(File { root, discards })
    }

    fn expander<'e>(&'e mut self, directory: &'e Path, variables: &'e Variables) -> Expander<'e, 'a> {
        let Self { warnings, dialect, env_files, budget, relative_sources, .. } = self;
        Expander { directory, variables, warnings, env_files, relative_sources, budget, dialect: *dialect }
    }

    /// Merges `later` into `base`. If `later` tags a key with `!reset` or `!override`, that key is removed from `base`
    /// before the merge.
    fn merge(
        &mut self,
        path: &[&str],
        base: &mut Node,
        later: Node,
        discards: Option<&Discards>,
    ) -> Result<(), Status> {
        if let Some(discards) = discards {
            discards.apply(base);
        }
        Merger { dialect: self.dialect, budget: &self.budget, warnings: self.warnings }.merge(path, base, later)
    }

    fn source(&self, path: &Node) -> Result<Source, Status> {
        self.files.source(Path::new(path.text()?)).map_err(|status| path.error(status.message))
    }

    /// Reads and parses the file whose path is in the YAML node `path`. It records the file in `self.named`.
    fn parse(&mut self, path: &Node, variables: &Variables) -> Result<yaml::Parsed, Status> {
        if self.named.len() >= MAX_FILES {
            return Err(path.error(format!("include and extends name more than {MAX_FILES} files")));
        }
        let parsed = yaml::parse(&self.source(path)?, &self.budget, self.warnings)?;
        self.named.push((parsed.end.file.clone(), variables.clone()));
        Ok(parsed)
    }

    /// Resolves the `extends` of each service in `file`.
    fn extend_all(&mut self, file: &mut File, variables: &Variables) -> Result<(), Status> {
        let mut resolved_services = Map::new();
        for (key, service) in file.root.entries_of("services") {
            if service.get("extends").is_some() {
                let resolved_service = self.resolve_extends(key, service, file, variables, 0)?;
                resolved_services.insert(key.clone(), resolved_service);
            }
        }

        // The services in `file` are replaced only after the loop, because the loop must see them unresolved.
        if let Some(Node { value: Value::Map(services), .. }) = expand::child(&mut file.root, "services") {
            services.extend(resolved_services);
        }
        Ok(())
    }

    /// Returns the service `key` with its `extends` resolved: the settings in `service` are merged over those of the
    /// service that it extends. `file` contains `service`. `depth` is the number of `extends` that led to this service.
    fn resolve_extends(
        &mut self,
        key: &str,
        service: &Node,
        file: &File,
        variables: &Variables,
        depth: usize,
    ) -> Result<Node, Status> {
        self.budget.spend_on_tree(&service.location, service)?;
        let Some(extends) = service.get("extends") else { return Ok(service.clone()) };
        if depth > MAX_DEPTH {
            return Err(extends.error(format!("services extend each other in a circle, or more than {MAX_DEPTH} deep")));
        }
        let (base_name, base_path) = fields::read(extends, |fields| {
            let name = fields.require("service")?;
            let path = fields.get("file");
            Ok((name, path))
        })?;

        // Find the base service. It is in the same file, unless `extends` names another one.
        let other_file = match base_path {
            Some(path) => Some(self.base(path, variables)?),
            None => None,
        };
        let base_file = other_file.as_deref().unwrap_or(file);
        let no_such_service = || base_name.error(format!("{} has no such service", base_file.root.location.file));
        let base_key = base_name.text().map_err(|_| no_such_service())?;
        let base_service = base_file.root.at_path(&["services", base_key]).ok_or_else(no_such_service)?;

        // The base service may itself extend another service.
        let mut merged = self.resolve_extends(base_key, base_service, base_file, variables, depth + 1)?;

        // Merge the service's own settings over the base.
        let mut own_settings = service.map()?.clone();
        own_settings.remove("extends");
        let discards = file.discards.of("services", key);
        self.budget.spend(&service.location, discards.map_or(0, Discards::count), 0)?;
        self.merge(&["services", key], &mut merged, service.with_map(own_settings), discards)?;
        let mut location = service.location.clone();
        location.merge(&merged.location);
        Ok(Node { location, ..merged })
    }

    /// Reads the file at `path`, which is the value of an `extends.file`, and returns that file in long form. The
    /// result is cached, so a project reads the file only once.
    fn base(&mut self, path: &Node, variables: &Variables) -> Result<Rc<File>, Status> {
        let text = path.text()?;
        if let Some(known) = self.bases.get(text) {
            return Ok(known.clone());
        }
        let root = self.parse(path, variables)?.single()?;
        let file = Rc::new(self.expanded(root, parent(text), variables)?);
        self.bases.insert(text.to_owned(), file.clone());
        Ok(file)
    }

    /// Adds the services and other objects of the included projects to `file`. If `file` has an object of the same
    /// name, its settings are merged over those of the included object.
    fn include_all(&mut self, file: &mut File, variables: &Variables, depth: usize) -> Result<(), Status> {
        let Value::Map(sections) = &mut file.root.value else { return Ok(()) };
        let Some(project_list) = sections.remove("include") else { return Ok(()) };
        if project_list.is_null() {
            return Ok(());
        }

        for ((section, key), included_object) in self.objects_of_projects(&project_list, variables, depth)? {
            let file_objects = section_or_create(sections, section, &project_list)?;
            let final_object = match file_objects.remove(&key) {
                Some(own_object) => {
                    let discards = file.discards.of(section, &key);
                    self.override_included(&[section, &key], included_object, own_object, discards)?
                }
                None => included_object,
            };
            file_objects.insert(key, final_object);
        }
        Ok(())
    }

    /// Merges `own_object`, from the including file, over the `included_object` of the same name.
    ///
    /// `path` locates both objects, for example `["services", "web"]`. `discards` lists the keys that `own_object` tags
    /// with `!reset` or `!override`.
    fn override_included(
        &mut self,
        path: &[&str],
        mut included_object: Node,
        own_object: Node,
        discards: Option<&Discards>,
    ) -> Result<Node, Status> {
        let has_override_tag = discards.is_some_and(|discards| discards.is_discarded);
        if has_override_tag || own_object.is_same(&included_object) {
            return Ok(own_object);
        }
        self.merge(path, &mut included_object, own_object, discards)?;
        Ok(included_object)
    }

    /// Returns the services and other objects of all projects in `project_list`, which is the value of `include`.
    fn objects_of_projects(
        &mut self,
        project_list: &Node,
        variables: &Variables,
        depth: usize,
    ) -> Result<IncludedObjects, Status> {
        let mut objects = IncludedObjects::new();
        for item in project_list.list()? {
            if depth >= MAX_DEPTH {
                return Err(item.error(format!("files include each other in a circle, or more than {MAX_DEPTH} deep")));
            }
            if let Some(project) = self.load_project(item, variables, depth)? {
                self.collect_objects(item, project, &mut objects)?;
            }
        }
        Ok(objects)
    }

    /// Moves the services and other objects of `project` into `objects`. `item` is the project's entry in `include`.
    fn collect_objects(&mut self, item: &Node, mut project: Node, objects: &mut IncludedObjects) -> Result<(), Status> {
        for section in ["services", "networks", "volumes", "secrets", "configs"] {
            let Some(section_node) = expand::child(&mut project, section) else { continue };
            let Value::Map(entries) = &mut section_node.value else { return Err(section_node.mismatch("a mapping")) };
            self.budget.spend(&item.location, entries.len(), 0)?;

            for (key, new_object) in std::mem::take(entries) {
                let final_object = match objects.remove(&(section, key.clone())) {
                    Some(earlier_object) => self.merge_namesakes(item, &[section, &key], earlier_object, new_object)?,
                    None => new_object,
                };
                objects.insert((section, key), final_object);
            }
        }
        Ok(())
    }

    /// Combines two objects of the same name from two included projects. The earlier object wins a conflict. `item` is
    /// the later project's entry in `include`, and `path` is the section and the key of both objects.
    fn merge_namesakes(&mut self, item: &Node, path: &[&str], earlier: Node, later: Node) -> Result<Node, Status> {
        // Identical declarations, such as those of a shared external network, are no conflict.
        if earlier.is_same(&later) {
            return Ok(earlier);
        }
        let warning = "an earlier included file has this name too; the two are merged, and that one wins";
        self.warnings.add(&later.location, warning);
        self.budget.spend_on_tree(&item.location, &earlier)?;

        // The earlier object is merged over the later object, so that its settings win.
        let mut combined = later;
        self.merge(path, &mut combined, earlier, None)?;
        Ok(combined)
    }

    /// Loads the project that one item of `include` names. That project has its own directory and its own `.env`.
    fn load_project(&mut self, item: &Node, variables: &Variables, depth: usize) -> Result<Option<Node>, Status> {
        let (paths, project_directory, env_files) = fields::read(item, |fields| {
            let paths = fields.require("path")?.list()?;
            let project_directory = fields.get("project_directory");
            let env_files = match fields.get("env_file") {
                Some(node) => Some(node.list()?),
                None => None,
            };
            Ok((paths, project_directory, env_files))
        })?;

        // The project's directory defaults to the directory of its first file.
        let Some(first_path) = paths.first() else { return Ok(None) };
        let explicit_directory = match project_directory {
            Some(node) => Some(Path::new(node.text()?)),
            None => None,
        };
        let directory = explicit_directory.unwrap_or(parent(first_path.text()?));

        let project_variables = self.variables_of_project(directory, env_files, variables)?;
        self.merge_project_files(paths, directory, &project_variables, depth + 1)
    }

    /// Returns the variables of the included project in `directory`.
    ///
    /// The variables are read from `env_files`, or from the project's `.env` if `env_files` is `None`. The including
    /// project's `outer_variables` take precedence (the Compose specification, "Include").
    fn variables_of_project(
        &mut self,
        directory: &Path,
        env_files: Option<&[Node]>,
        outer_variables: &Variables,
    ) -> Result<Variables, Status> {
        let mut project_variables = outer_variables.nested();
        match env_files {
            Some(paths) => {
                for path in paths {
                    project_variables.read_dotenv(&self.source(path)?, self.warnings)?;
                }
            }
            None => project_variables.read_dotenv_of(directory, self.files, self.warnings)?,
        }
        Ok(project_variables)
    }

    /// Parses and merges the files of an included project. Returns `None` if they contain no YAML document.
    fn merge_project_files(
        &mut self,
        paths: &[Node],
        directory: &Path,
        variables: &Variables,
        depth: usize,
    ) -> Result<Option<Node>, Status> {
        let mut documents = Vec::new();
        for path in paths {
            let parsed = self.parse(path, variables)?;
            documents.extend(parsed.all(self.warnings));
        }

        // The included project gets its own cache of `extends` files, because its variables differ.
        let outer_cache = std::mem::take(&mut self.bases);
        let project = self.merged(documents, directory, variables, depth);
        self.bases = outer_cache;
        project
    }
}

/// The services and other objects of included projects, by section and key.
type IncludedObjects = BTreeMap<(&'static str, String), Node>;

/// Returns the entries of the top-level section `name`, such as `services`. If the section is absent or null, it
/// becomes an empty mapping. A new section gets the location of `at`.
fn section_or_create<'m>(sections: &'m mut Map, name: &str, at: &Node) -> Result<&'m mut Map, Status> {
    let section = sections.entry(name.to_owned()).or_insert_with(|| at.with(Value::Null));
    if section.is_null() {
        section.value = Value::Map(Map::new());
    }
    // The error is made in advance, because the match borrows the section.
    let not_a_mapping = section.mismatch("a mapping");
    match &mut section.value {
        Value::Map(entries) => Ok(entries),
        _ => Err(not_a_mapping),
    }
}

fn parent(path: &str) -> &Path {
    Path::new(path).parent().unwrap_or(Path::new("/"))
}

const MAX_DEPTH: usize = 16;
const MAX_FILES: usize = 200;
