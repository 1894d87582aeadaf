//! A project: the files of a stack read as one tree, with its name and its active profiles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::budget::Budget;
use super::expand::{self, Size};
use super::load::Loader;
use super::node::{Node, Value, Warnings};
use super::variables::Variables;
use super::{Dialect, Files, Input, Stack, convert, ranges, tags, travel, yaml};
use skep_base::types::{Code, Status};

/// The files of a stack as one tree in long form, without the services of inactive profiles.
pub struct Project {
    pub(super) root: Node,
    pub(super) variables: Variables,
    /// The keys of the services that were left out because none of their profiles is active.
    pub(super) inactive: BTreeSet<String>,
    /// For each service that has profiles, those and the active ones.
    pub enabling_profiles: BTreeMap<String, Vec<String>>,
    pub(super) dialect: Dialect,
    /// The absolute directory against which the project's relative paths are resolved.
    pub directory: PathBuf,
    /// The sources of the writable bind mounts, including those of services in inactive profiles.
    pub(super) written_sources: Vec<PathBuf>,
    /// The absolute form of each mount source that the files give as a relative path.
    pub(super) relative_sources: BTreeSet<String>,
    /// The name that the stack gets unless the command gives one. It is set only in Compose's dialect.
    own_name: Option<String>,
    /// The context that `x-skep: {context: NAME}` selects. The last file that has the key decides.
    pub context: Option<String>,
    /// Whether the command is `skep up`, which builds the images and has defaults of its own.
    pub is_up: bool,
}

/// What a project's files say about where it is deployed. The swarm's variables have no effect on this.
pub struct Destination {
    /// The name that the stack gets unless the command gives one.
    pub name: Option<String>,
    /// The project's directory, if only that gives the stack its name.
    pub named_after: Option<PathBuf>,
    /// The context that `x-skep: {context: NAME}` selects. The last file that has the key decides.
    pub context: Option<String>,
    /// The keys under `services`, in any profile. Those of included files are missing.
    pub service_keys: BTreeSet<String>,
    variables: Variables,
}

impl Destination {
    /// Reads the name and the context. No service is read, so the variables of services need not be set.
    pub fn read(input: &Input, files: &dyn Files, warnings: &mut Warnings) -> Result<Self, Status> {
        let budget = Budget::default();
        let (documents, dialect) = parse(input, &budget, warnings)?;
        let mut variables = Variables::new(input.environment.clone(), dialect, budget);
        let naming = (dialect == Dialect::Compose).then_some(Naming::Compose);
        read_env_files(input, naming, &mut variables, files, warnings)?;
        let is_unnamed = naming.is_some() && input.name.is_none() && !states_name(&documents, &variables)?;
        let named_after = is_unnamed.then(|| input.directory.clone());
        let name = match (naming, last_name_node(&documents)) {
            (Some(naming), _) => resolve_name(input, naming, &documents, &mut variables, warnings)?,
            (None, Some(mut node)) => {
                variables.interpolate(&mut node, warnings)?;
                Some(node.text()?.to_owned())
            }
            (None, None) => None,
        };
        let services = documents.iter().flat_map(|document| document.entries_of("services"));
        let service_keys = services.map(|(key, _)| key.clone()).collect();
        Ok(Self { name, named_after, context: selected_context(&documents), service_keys, variables })
    }

    /// Whether the environment or a `.env` file sets this variable.
    pub fn has_variable(&self, name: &str) -> bool {
        self.variables.get(name).is_some()
    }
}

/// The rules by which a project gets its name and its `.env` files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Naming {
    /// The rules of `docker compose`.
    Compose,
    /// The rules of skep 0.3.0: the top-level `name` comes first and is not normalized, and only `--env-file` replaces
    /// `.env`.
    Former,
}

impl Project {
    pub fn load(input: Input, files: &dyn Files, warnings: &mut Warnings) -> Result<Self, Status> {
        Self::read(input, Naming::Compose, files, warnings)
    }

    /// Loads the files so that the stack and its volumes get the names that skep 0.3.0 would give them. Do not deploy
    /// the result: the `environment` of its services is not resolved.
    pub fn load_former(input: Input, files: &dyn Files) -> Result<Self, Status> {
        Self::read(input, Naming::Former, files, &mut Warnings::default())
    }

    /// Returns the environment of `input` together with the variables of its `.env` files. Compose reads these
    /// variables before it looks for its Compose files.
    pub fn early_environment(input: &Input, files: &dyn Files) -> Result<BTreeMap<String, String>, Status> {
        let mut variables = Variables::new(input.environment.clone(), Dialect::Compose, Budget::default());
        read_env_files(input, Some(Naming::Compose), &mut variables, files, &mut Warnings::default())?;
        let mut all = variables.into_file_values();
        all.extend(input.environment.clone());
        Ok(all)
    }

    /// Parses, expands and merges the files of `input`. `naming` applies only in Compose's dialect.
    fn read(input: Input, naming: Naming, files: &dyn Files, warnings: &mut Warnings) -> Result<Self, Status> {
        let budget = Budget::default();
        let (documents, dialect) = parse(&input, &budget, warnings)?;
        let compose_naming = if dialect == Dialect::Compose { Some(naming) } else { None };

        // The variables and the name come first, because the files can refer to both.
        let mut variables = Variables::new(input.environment.clone(), dialect, budget.clone());
        let has_swarm = !input.swarm_variables.is_empty();
        let mut repeated_warnings = Warnings::default();
        let local_warnings = if has_swarm { &mut repeated_warnings } else { &mut *warnings };
        read_env_files(&input, compose_naming, &mut variables, files, local_warnings)?;
        let own_name = match dialect {
            Dialect::Compose => resolve_name(&input, naming, &documents, &mut variables, warnings)?,
            Dialect::Stack => None,
        };
        // The name is settled without the swarm's variables. The env files can refer to those, so they are read again.
        if has_swarm {
            let local = variables;
            variables = Variables::new(input.environment.clone(), dialect, budget.clone());
            variables.add_swarm(input.swarm_variables.clone(), &local);
            read_env_files(&input, compose_naming, &mut variables, files, warnings)?;
        }
        variables.usage.borrow_mut().compose_files = input.files.iter().map(|file| file.name.clone()).collect();

        let mut loader = Loader::new(files, dialect, budget.clone(), warnings);
        let mut project = Self::from_documents(&input, documents, dialect, variables, &mut loader)?;
        project.own_name = own_name;

        match compose_naming {
            Some(Naming::Compose) => project.complete(input.name, &mut loader, &budget)?,
            Some(Naming::Former) => project.prefer_top_level_name()?,
            // The stack dialect needs no step after the merge.
            None => {}
        }
        Ok(project)
    }

    /// Merges `documents` into one tree, and removes the services of inactive profiles. The project has no name yet.
    fn from_documents(
        input: &Input,
        documents: Vec<Node>,
        dialect: Dialect,
        mut variables: Variables,
        loader: &mut Loader,
    ) -> Result<Self, Status> {
        let context = selected_context(&documents);
        let Some(mut root) = loader.merged(documents, &input.directory, &variables, 0)? else {
            return Err(Status::new(Code::InvalidArgument, "no stack file is given"));
        };
        variables.of_files = std::mem::take(&mut loader.named);

        let profiles = active_profiles(input, &root, &variables, loader.warnings);
        // The writable mounts of inactive services count too, so the mounts are collected before the removal.
        let written_sources = travel::written_sources(&root);
        let enabling_profiles = enabling_profiles(&root, &profiles);
        let inactive = remove_inactive(&mut root, &profiles)?;
        Ok(Self {
            root,
            variables,
            inactive,
            enabling_profiles,
            dialect,
            directory: input.directory.clone(),
            written_sources,
            relative_sources: std::mem::take(&mut loader.relative_sources),
            own_name: None,
            context,
            is_up: false,
        })
    }

    /// Lets the top-level `name` override every other source of the project's name, as skep 0.3.0 does.
    fn prefer_top_level_name(&mut self) -> Result<(), Status> {
        if let Some(name_node) = self.root.get("name") {
            self.own_name = Some(name_node.text()?.to_owned());
        }
        Ok(())
    }

    /// Takes the steps that Compose takes after merging the files. It resolves `environment`, chooses a port from each
    /// range, and sets the project's name. `given` is the name from the command line.
    fn complete(&mut self, given: Option<String>, loader: &mut Loader, budget: &Budget) -> Result<(), Status> {
        if self.variables.has_swarm() {
            loader.env_files.overlaid_dotenv = Some(self.directory.join(".env"));
        }
        let mut size = Size::default();
        for service in expand::entries(&mut self.root, "services") {
            loader.env_files.resolve(service, &self.variables, loader.warnings)?;
            size.add_service(service)?;
        }
        ranges::choose_ports(&mut self.root, budget, loader.warnings)?;

        let stack_name = given.or(self.own_name.clone());
        self.store_settings(stack_name);
        Ok(())
    }

    /// Stores the dialect, the context and the name in the tree, so that a printed copy of the project means the same.
    fn store_settings(&mut self, stack_name: Option<String>) {
        let mut extension = vec![("compose", self.root.with_plain(true))];
        if let Some(context) = &self.context {
            extension.push(("context", self.root.with_text(context)));
        }
        let extension = self.root.with_map(extension);
        let name = stack_name.map(|name| self.root.with_text(name));
        if let Value::Map(sections) = &mut self.root.value {
            sections.insert(EXTENSION.to_owned(), extension);
            if let Some(name) = name {
                sections.insert("name".to_owned(), name);
            }
        }
    }

    /// Returns the name that the stack gets unless the command gives one.
    pub fn name(&self) -> Result<Option<&str>, Status> {
        match self.dialect {
            Dialect::Stack => {
                let Some(name_node) = self.root.get("name") else { return Ok(None) };
                Ok(Some(name_node.text()?))
            }
            Dialect::Compose => Ok(self.own_name.as_deref()),
        }
    }

    pub fn is_compose(&self) -> bool {
        self.dialect == Dialect::Compose
    }

    /// Returns the value that replaces `${COMPOSE_PROJECT_NAME}` where the project's files use that variable.
    pub fn name_variable(&self) -> Option<&str> {
        self.variables.get(PROJECT_NAME)
    }

    /// Returns whether the project has this service in an active profile.
    pub fn has_service(&self, key: &str) -> bool {
        self.root.get("services").is_some_and(|services| services.get(key).is_some())
    }

    /// Returns whether the files have this service, in any profile.
    pub fn declares_service(&self, key: &str) -> bool {
        self.has_service(key) || self.inactive.contains(key)
    }

    /// Checks the tree as [`Self::stack`] does, except that the data of secrets and configs is not read.
    pub fn check(&self, name: &str, warnings: &mut Warnings) -> Result<(), Status> {
        convert::stack(self, name, None, warnings).map(drop)
    }

    /// Converts the tree to the specs of a stack with this name.
    pub fn stack(&self, name: &str, files: &dyn Files, warnings: &mut Warnings) -> Result<Stack, Status> {
        convert::stack(self, name, Some(files), warnings)
    }

    /// Prints the project as one stack file that has the same meaning and needs no variables.
    pub fn to_yaml(&self) -> String {
        yaml::print(&self.root)
    }

    pub fn to_json(&self) -> serde_json::Value {
        yaml::to_json(&self.root)
    }
}

/// Returns the context that `x-skep: {context: NAME}` selects. The last document that names one decides.
fn selected_context(documents: &[Node]) -> Option<String> {
    for document in documents.iter().rev() {
        if let Some(context) = document.at_path(&[EXTENSION, "context"])
            && let Ok(name) = context.text()
        {
            return Some(name.to_owned());
        }
    }
    None
}

/// Returns whether the file has `x-skep: {compose: true}`.
fn asks_for_compose(file: &Node) -> Result<bool, Status> {
    // Other content in `x-skep` is accepted, because users could have used that key before skep gave it a meaning.
    match file.at_path(&[EXTENSION, "compose"]) {
        Some(node) => node.boolean(),
        None => Ok(false),
    }
}

/// Parses all files, and returns their YAML documents and the dialect in which to read them.
fn parse(input: &Input, budget: &Budget, warnings: &mut Warnings) -> Result<(Vec<Node>, Dialect), Status> {
    let mut parsed_files = Vec::new();
    for source in &input.files {
        parsed_files.push(yaml::parse(source, budget, warnings)?);
    }

    // The command or any one document can ask for Compose's dialect.
    let mut is_compose = input.dialect == Dialect::Compose;
    for document in parsed_files.iter().flat_map(|file| &file.documents) {
        if asks_for_compose(document)? {
            is_compose = true;
        }
    }

    // In either dialect, it is an error if all files are empty. `Parsed::single` below reports that error.
    let has_documents = parsed_files.iter().any(|file| !file.documents.is_empty());
    let mut documents = Vec::new();
    if is_compose && has_documents {
        for file in parsed_files {
            documents.extend(file.all(warnings));
        }
        return Ok((documents, Dialect::Compose));
    }

    // The stack dialect allows one document in each file, and no tags.
    for file in parsed_files {
        documents.push(file.single()?);
    }
    for document in &documents {
        tags::refuse(document)?;
    }
    Ok((documents, Dialect::Stack))
}

/// Adds the variables of the project's `.env` files to `variables`. `naming` is `None` outside Compose's dialect.
fn read_env_files(
    input: &Input,
    naming: Option<Naming>,
    variables: &mut Variables,
    files: &dyn Files,
    warnings: &mut Warnings,
) -> Result<(), Status> {
    if let Some(working_directory) = &input.searched_from {
        let mut early = variables.clone();
        read_env_files_in(working_directory, input, naming, &mut early, files, warnings)?;
        variables.add_files_of(early);
    }
    read_env_files_in(&input.directory, input, naming, variables, files, warnings)
}

/// Adds the variables of the env files that apply in `directory`.
fn read_env_files_in(
    directory: &Path,
    input: &Input,
    naming: Option<Naming>,
    variables: &mut Variables,
    files: &dyn Files,
    warnings: &mut Warnings,
) -> Result<(), Status> {
    // Compose reads the files twice. So a line can use a `COMPOSE_` variable that only a later line sets.
    if naming == Some(Naming::Compose) {
        let mut first_reading = variables.clone();
        read_each_env_file(directory, input, naming, &mut first_reading, files, &mut Warnings::default())?;
        variables.set_settings_of(first_reading);
    }
    read_each_env_file(directory, input, naming, variables, files, warnings)
}

/// Reads the `.env` files from the first of these sources that applies:
///
/// 1. the files that `--env-file` names,
/// 2. the files that `COMPOSE_ENV_FILES` lists,
/// 3. the `.env` in `directory`.
///
/// If `naming` is `None`, only `--env-file` counts.
fn read_each_env_file(
    directory: &Path,
    input: &Input,
    naming: Option<Naming>,
    variables: &mut Variables,
    files: &dyn Files,
    warnings: &mut Warnings,
) -> Result<(), Status> {
    if naming.is_none() || !input.env_files.is_empty() {
        for source in &input.env_files {
            variables.read_named_dotenv(source, warnings)?;
        }
        return Ok(());
    }
    // skep 0.3.0 knew neither `COMPOSE_ENV_FILES` nor `COMPOSE_DISABLE_ENV_FILE`.
    if naming == Some(Naming::Former) {
        return variables.read_dotenv_of(directory, files, warnings);
    }

    if let Some(path_list) = setting(input, ENV_FILES) {
        return read_listed_env_files(path_list, variables, files, warnings);
    }
    if is_dotenv_disabled(input)? {
        return Ok(());
    }
    variables.read_dotenv_of(directory, files, warnings)
}

/// Adds the variables of each file in `path_list`, the comma-separated value of `COMPOSE_ENV_FILES`.
fn read_listed_env_files(
    path_list: &str,
    variables: &mut Variables,
    files: &dyn Files,
    warnings: &mut Warnings,
) -> Result<(), Status> {
    for path in path_list.split(',').filter(|path| !path.is_empty()) {
        let source = files.source(&Path::new(".").join(path)).map_err(|status| {
            let hint = "it lists files from the working directory, with commas";
            invalid_setting(ENV_FILES, &status.message).with_hint(hint)
        })?;
        variables.read_named_dotenv(&source, warnings)?;
    }
    Ok(())
}

/// Returns whether `COMPOSE_DISABLE_ENV_FILE` forbids reading the project's `.env`.
fn is_dotenv_disabled(input: &Input) -> Result<bool, Status> {
    let Some(value) = setting(input, DISABLE_ENV_FILE) else { return Ok(false) };
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err(invalid_setting(DISABLE_ENV_FILE, "expected true or false")),
    }
}

/// Returns the value of the environment variable `name`, unless it is unset or empty.
fn setting<'a>(input: &'a Input, name: &str) -> Option<&'a str> {
    let value = input.environment.get(name)?;
    if value.is_empty() { None } else { Some(value.as_str()) }
}

/// Returns the error for an environment variable whose value cannot be used.
fn invalid_setting(name: &str, why: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("{name}: {why}"))
}

/// Returns the project's default name, which applies unless the command gives a name. It also sets
/// `COMPOSE_PROJECT_NAME` to the name that the stack really gets.
///
/// The default name comes from the first of these that exists: `COMPOSE_PROJECT_NAME`, the last top-level `name`, and
/// the directory's name (compose-go's `cli/options.go`, `withNamePrecedenceLoad`).
fn resolve_name(
    input: &Input,
    naming: Naming,
    documents: &[Node],
    variables: &mut Variables,
    warnings: &mut Warnings,
) -> Result<Option<String>, Status> {
    let name_variable = variables.get(PROJECT_NAME).map(str::to_owned);
    let default_name = match naming {
        Naming::Compose => compose_default_name(input, documents, variables, warnings)?,
        Naming::Former => former_default_name(input, documents, variables),
    };

    // A name on the command line overrides the default name. In skep 0.3.0, `COMPOSE_PROJECT_NAME` overrides both.
    let mut stack_name = input.name.clone().or(default_name.clone());
    if naming == Naming::Former && name_variable.is_some() {
        stack_name = name_variable;
    }
    if let Some(stack_name) = &stack_name {
        variables.set(PROJECT_NAME, stack_name);
    }
    Ok(default_name)
}

/// Returns a copy of the last top-level `name` that is not empty.
fn last_name_node(documents: &[Node]) -> Option<Node> {
    for document in documents.iter().rev() {
        if let Some(name_node) = document.get("name")
            && !name_node.is_empty_text()
        {
            return Some(name_node.clone());
        }
    }
    None
}

/// Returns whether `COMPOSE_PROJECT_NAME` or a top-level `name` gives the project a name.
fn states_name(documents: &[Node], variables: &Variables) -> Result<bool, Status> {
    if variables.get(PROJECT_NAME).is_some_and(|name| !name.is_empty()) {
        return Ok(true);
    }
    let Some(mut name_node) = last_name_node(documents) else { return Ok(false) };
    variables.interpolate(&mut name_node, &mut Warnings::default())?;
    Ok(normalized(name_node.text()?).is_some())
}

/// Returns the default name by Compose's rules: `COMPOSE_PROJECT_NAME`, or else the last top-level `name`, or else the
/// directory's name. An empty value counts as absent.
fn compose_default_name(
    input: &Input,
    documents: &[Node],
    variables: &Variables,
    warnings: &mut Warnings,
) -> Result<Option<String>, Status> {
    // The top-level `name` must be a valid string, even if `COMPOSE_PROJECT_NAME` overrides that name.
    let mut name_node = last_name_node(documents);
    if let Some(node) = &mut name_node {
        variables.interpolate(node, warnings)?;
        node.text()?;
    }

    if let Some(name) = variables.get(PROJECT_NAME)
        && !name.is_empty()
    {
        return Ok(Some(name.to_owned()));
    }
    let Some(name_node) = name_node else { return Ok(directory_name(input)) };

    // Warn if the stack gets another name than the file says, unless the command names the stack anyway.
    let written_name = name_node.text()?;
    let default_name = normalized(written_name).or_else(|| directory_name(input));
    if input.name.is_none()
        && let Some(name) = &default_name
        && name != written_name
    {
        let remark = format!("Compose makes this {name:.80}: a name has only a-z, 0-9, - and _");
        warnings.remark(&name_node.location, remark);
    }
    Ok(default_name)
}

/// Returns the default name by the rules of skep 0.3.0: `COMPOSE_PROJECT_NAME`, or else the last top-level `name` that
/// refers to no variable, or else the directory's name.
fn former_default_name(input: &Input, documents: &[Node], variables: &Variables) -> Option<String> {
    if let Some(name) = variables.get(PROJECT_NAME) {
        return Some(name.to_owned());
    }
    for document in documents.iter().rev() {
        if let Some(name_node) = document.get("name")
            && let Ok(name) = name_node.text()
            && !name.contains('$')
        {
            return Some(name.to_owned());
        }
    }
    directory_name(input)
}

/// Derives a project's name from the name of its directory.
fn directory_name(input: &Input) -> Option<String> {
    let file_name = input.directory.file_name()?;
    normalized(&file_name.to_string_lossy())
}

/// Derives a project's name from any text, as compose-go's `NormalizeProjectName` does. Returns `None` if no character
/// is left.
fn normalized(text: &str) -> Option<String> {
    let mut name = text.to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let trimmed_name = name.trim_start_matches(['-', '_']);
    if trimmed_name.is_empty() { None } else { Some(trimmed_name.to_owned()) }
}

/// Returns the profiles of `--profile`, or else those of `COMPOSE_PROFILES`. Warns of a `--profile` that no service
/// has.
fn active_profiles(input: &Input, root: &Node, variables: &Variables, warnings: &mut Warnings) -> BTreeSet<String> {
    for profile in &input.profiles {
        let is_wildcard_or_empty = profile == "*" || profile.is_empty();
        if !is_wildcard_or_empty && !has_profile(root, profile) {
            warnings.push(format!("--profile {profile:.80} has no effect: no service has that profile"));
        }
    }
    if !input.profiles.is_empty() {
        return input.profiles.iter().cloned().collect();
    }
    let profile_list = variables.get("COMPOSE_PROFILES").unwrap_or_default();
    profile_list.split(',').map(|name| name.trim().to_owned()).collect()
}

/// Fails if there are more than `MAX_SERVICES` services. The error points to the first service beyond that limit.
pub(super) fn check_service_count<'a>(mut services: impl Iterator<Item = &'a Node>) -> Result<(), Status> {
    match services.nth(MAX_SERVICES) {
        Some(excess) => Err(excess.error(format!("a stack has at most {MAX_SERVICES} services"))),
        None => Ok(()),
    }
}

/// Returns whether any service lists `profile` in its `profiles`.
fn has_profile(root: &Node, profile: &str) -> bool {
    for (_, service) in root.entries_of("services") {
        for item in service.items_of("profiles") {
            if item.text().is_ok_and(|name| name == profile) {
                return true;
            }
        }
    }
    false
}

/// Returns the value of [`Project::enabling_profiles`].
fn enabling_profiles(root: &Node, active: &BTreeSet<String>) -> BTreeMap<String, Vec<String>> {
    let mut by_service = BTreeMap::new();
    let Some(Node { value: Value::Map(services), .. }) = root.get("services") else { return by_service };
    for (key, service) in services.iter().filter(|(_, service)| service.get("profiles").is_some()) {
        let own = service.items_of("profiles").iter().filter_map(|item| item.text().ok()).map(str::to_owned);
        by_service.insert(key.clone(), own.chain(active.iter().cloned()).collect());
    }
    by_service
}

/// Removes each service that has profiles but no active one, and returns the keys of the removed services.
fn remove_inactive(root: &mut Node, active: &BTreeSet<String>) -> Result<BTreeSet<String>, Status> {
    let mut inactive = BTreeSet::new();
    let Value::Map(sections) = &mut root.value else { return Ok(inactive) };
    let Some(Node { value: Value::Map(services), .. }) = sections.get_mut("services") else { return Ok(inactive) };
    for (key, service) in services.iter_mut() {
        let Value::Map(keys) = &mut service.value else { continue };
        let Some(profile_list) = keys.remove("profiles") else { continue };
        if !is_enabled_by(&profile_list, active)? {
            inactive.insert(key.clone());
        }
    }
    services.retain(|key, _| !inactive.contains(key));
    Ok(inactive)
}

/// Returns whether the `active` profiles enable a service. `profile_list` is the value of the service's `profiles`.
fn is_enabled_by(profile_list: &Node, active: &BTreeSet<String>) -> Result<bool, Status> {
    let mut names = Vec::new();
    if !profile_list.is_null() {
        for item in profile_list.list()? {
            names.push(item.text()?);
        }
    }
    // A service without profiles is always enabled, and `*` enables every profile.
    if names.is_empty() || active.contains("*") {
        return Ok(true);
    }
    Ok(names.iter().any(|name| active.contains(*name)))
}

const EXTENSION: &str = "x-skep";
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";
const ENV_FILES: &str = "COMPOSE_ENV_FILES";
const DISABLE_ENV_FILE: &str = "COMPOSE_DISABLE_ENV_FILE";
const MAX_SERVICES: usize = 1000;
