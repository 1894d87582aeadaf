//! Rewrites the short forms in one file as long forms, so that the merge and the conversion see only one shape of each
//! key.
//!
//! Paths become absolute. Keys are not checked here.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use super::budget::Budget;
use super::build::is_url;
use super::environment::EnvFiles;
use super::merge::text;
use super::node::{Map, Misreading, Node, Value, Warnings};
use super::short_forms::{port_list, refuse_split_short_form, short_volume, split_words};
use super::variables::Variables;
use super::yaml::{MAX_EXPANDED_BYTES, MAX_VALUES, warn_of_typographic_quote};
use super::{Dialect, check_service_count};
use skep_base::sys::order::Order as _;
use skep_base::types::Status;

/// Rewrites one file in long form.
pub struct Expander<'a, 'f> {
    /// The directory against which relative paths are resolved.
    pub directory: &'a Path,
    pub variables: &'a Variables,
    pub budget: &'a Budget,
    pub warnings: &'a mut Warnings,
    pub env_files: &'a mut EnvFiles<'f>,
    pub dialect: Dialect,
    /// The set that receives the absolute form of each mount source that the file gives as a relative path.
    pub relative_sources: &'a mut BTreeSet<String>,
}

impl Expander<'_, '_> {
    /// Rewrites the whole file whose top-level mapping is `root`.
    pub fn file(&mut self, root: &mut Node) -> Result<(), Status> {
        check_service_count(entries(root, "services").map(|service| &*service))?;
        // The size is checked after each service, because a service can grow a lot. A range of ports, a command or an
        // `env_file` expands to many values, and aliases can repeat those values.
        let mut size = Size::default();
        for service in entries(root, "services") {
            self.service(service)?;
            size.add_service(service)?;
            self.budget.spend_on_tree(&service.location, service)?;
        }
        if self.dialect == Dialect::Compose {
            rewrite_items(root, "include", self.budget, |item| self.include(item))?;
        }
        for section in ["networks", "volumes", "secrets", "configs"] {
            for object in entries(root, section) {
                rewrite(object, &["labels"], |node| self.pairs(node))?;
                rewrite(object, &["driver_opts"], |node| self.pairs(node))?;
                rewrite(object, &["file"], |node| self.path(node))?;
            }
        }
        Ok(())
    }

    /// Makes the `device` option of a local volume absolute, if the volume binds a directory. Call it after the merge,
    /// because the options of one volume may come from several files.
    pub fn bound_devices(&mut self, root: &mut Node) -> Result<(), Status> {
        for volume in entries(root, "volumes") {
            let is_local = matches!(text(volume, "driver"), "" | "local");
            let mount_options = volume.get("driver_opts").map_or("", |driver_options| text(driver_options, "o"));
            let is_bind = mount_options.split(',').any(|option| matches!(option.trim(), "bind" | "rbind"));
            if is_local && is_bind {
                rewrite(volume, &["driver_opts", "device"], |node| self.mounted_path(node))?;
            }
        }
        Ok(())
    }

    /// Rewrites one service in long form.
    fn service(&mut self, service: &mut Node) -> Result<(), Status> {
        // Lists of `KEY=VALUE` become mappings.
        if self.dialect == Dialect::Compose {
            rewrite(service, &["environment"], |node| self.with_inherited(node))?;
        }
        let paths_of_pairs: [&[&str]; 5] =
            [&["environment"], &["labels"], &["sysctls"], &["deploy", "labels"], &["logging", "options"]];
        for path in paths_of_pairs {
            rewrite(service, path, |node| self.pairs(node))?;
        }

        // Single strings become lists.
        for key in ["dns", "dns_search", "dns_opt", "env_file"] {
            rewrite(service, &[key], |node| Ok(as_list(node)))?;
        }
        rewrite(service, &["command"], |node| self.command(node))?;
        rewrite(service, &["entrypoint"], |node| self.command(node))?;
        rewrite(service, &["healthcheck", "test"], |node| Ok(health_test_as_list(node)))?;

        // Hosts, networks and ports each have short forms of their own.
        rewrite(service, &["extra_hosts"], |node| self.hosts(node))?;
        rewrite(service, &["networks"], names_as_map)?;
        for network in entries(service, "networks") {
            rewrite(network, &["driver_opts"], |node| self.pairs(node))?;
        }
        rewrite(service, &["ports"], |node| port_list(node, self.dialect))?;
        if self.dialect == Dialect::Compose {
            self.compose_keys(service)?;
        }

        // Each item of these lists becomes a mapping.
        let budget = self.budget;
        rewrite_items(service, "volumes", budget, |item| self.volume(item))?;
        rewrite_items(service, "secrets", budget, |item| Ok(as_map(item, "source")))?;
        rewrite_items(service, "configs", budget, |item| Ok(as_map(item, "source")))?;
        rewrite_items(service, "env_file", budget, |item| self.env_file(item))?;

        // The stack dialect reads the env files now. Compose's dialect reads them after all files are merged.
        match self.dialect {
            Dialect::Stack => self.env_files.resolve(service, self.variables, self.warnings),
            Dialect::Compose => Ok(()),
        }
    }

    /// Rewrites the keys of a service that only Compose's dialect reads.
    fn compose_keys(&mut self, service: &mut Node) -> Result<(), Status> {
        rewrite(service, &["depends_on"], names_as_map)?;
        // A dependency without settings gets the default settings.
        for dependency in entries(service, "depends_on").filter(|node| node.is_null()) {
            let condition = dependency.with_text("service_started");
            let required = dependency.with_plain(true);
            *dependency = dependency.with_map([("condition", condition), ("required", required)]);
            self.budget.spend_on_tree(&dependency.location, dependency)?;
        }
        rewrite(service, &["tmpfs"], |node| Ok(as_list(node)))?;
        // Errors in `build` are ignored here, because only `skep up` needs the key. That command reports whatever could
        // not be expanded.
        if let Some(build) = child(service, "build")
            && !matches!(build.value, Value::List(_))
        {
            *build = as_map(build, "context");
            let _ = self.build(build);
        }
        rewrite(service, &["extends"], |node| Ok(as_map(node, "service")))?;
        rewrite(service, &["extends", "file"], |node| self.path(node))?;
        rewrite_items(service, "security_opt", self.budget, |item| self.security_option(item))
    }

    /// Makes the path of a seccomp profile absolute. Any other item of `security_opt` stays as it is.
    fn security_option(&self, item: &Node) -> Result<Node, Status> {
        match item.text()?.split_once([':', '=']) {
            Some(("seccomp", file)) if !["unconfined", "builtin"].contains(&file.trim()) => {
                let path = self.path(&item.with_text(file))?;
                Ok(item.with_text(format!("seccomp={}", path.text()?)))
            }
            _ => Ok(item.clone()),
        }
    }

    /// Rewrites a service's `build`, which is already a mapping, in long form.
    fn build(&mut self, build: &mut Node) -> Result<(), Status> {
        // Each of these keys holds a mapping, a list of `KEY=VALUE`, or a single `KEY=VALUE`.
        for key in ["args", "labels", "additional_contexts", "ssh"] {
            rewrite(build, &[key], |node| match node.value {
                Value::Map(_) => self.pairs(node),
                _ => self.pairs(&as_list(node)),
            })?;
        }

        rewrite(build, &["context"], |node| self.build_path(node))?;
        for key in ["additional_contexts", "ssh"] {
            for entry in entries(build, key) {
                let has_path = entry.text().is_ok_and(|text| !text.is_empty());
                if has_path {
                    *entry = self.build_path(entry)?;
                }
            }
        }

        rewrite(build, &["extra_hosts"], |node| self.hosts(node))?;
        rewrite_items(build, "secrets", self.budget, |item| Ok(as_map(item, "source")))
    }

    /// Makes a path in a `build` absolute. An empty path means `.`. A URL or a `service:NAME` stays as it is.
    fn build_path(&self, node: &Node) -> Result<Node, Status> {
        match node.text()? {
            "" => self.path(&node.with_text(".")),
            text if is_url(text) || text.starts_with("service:") => Ok(node.clone()),
            _ => self.path(node),
        }
    }

    /// Returns the long form of one item of `include`, with absolute paths.
    fn include(&self, item: &Node) -> Result<Node, Status> {
        let mut item = as_map(item, "path");
        for key in ["path", "env_file"] {
            rewrite(&mut item, &[key], |node| Ok(as_list(node)))?;
            rewrite_items(&mut item, key, self.budget, |path| self.path(path))?;
        }
        rewrite(&mut item, &["project_directory"], |node| self.path(node))?;
        Ok(item)
    }

    /// Turns a mapping or a list of `KEY=VALUE` into a mapping of strings. A key without `=` gets the value null.
    fn pairs(&mut self, node: &Node) -> Result<Node, Status> {
        let mut map = Map::new();
        match &node.value {
            Value::List(items) => {
                for item in items {
                    self.insert_pair(&mut map, item)?;
                }
            }
            Value::Map(entries) => {
                for (key, value) in entries {
                    map.insert(key.clone(), self.as_string(value)?);
                }
            }
            _ => return Err(node.mismatch("a mapping or a list of KEY=VALUE")),
        }
        Ok(node.with_map(map))
    }

    /// Inserts the list item `KEY=VALUE` into `map`. Warns if the key has white space, or already has another value.
    fn insert_pair(&mut self, map: &mut Map, item: &Node) -> Result<(), Status> {
        let (key, value) = pair(item, item.text()?);
        if key.contains(char::is_whitespace) && !value.is_null() {
            self.warnings.add(&item.location, format!("the white space in {key:.80?} is part of the name"));
        }
        if let Some(earlier) = map.get(&key)
            && earlier.text().ok() != value.text().ok()
        {
            self.warnings.add(&item.location, format!("{key:.80} is given more than once; the last value counts"));
        }
        map.insert(key, value.derived_from(item));
        Ok(())
    }

    /// Turns a scalar into a string. Docker parses a number and prints it again, so `1.10` becomes `1.1` (docker/cli's
    /// `cli/compose/loader/loader.go`, `toString`). skep must do the same. With a different spelling, each tool would
    /// see the other tool's spec as changed, and replace its tasks. `misread` refuses to deploy such a value.
    fn as_string(&mut self, node: &Node) -> Result<Node, Status> {
        if node.is_null() {
            return Ok(node.clone());
        }
        let written = node.text()?;
        // A scalar with a tag is always a string, because YAML does not infer its type.
        if node.tag.is_some() {
            return Ok(node.with_text(written).derived_from(node));
        }
        let is_plain = matches!(node.value, Value::Scalar { is_plain: true, .. });
        if is_plain && self.dialect == Dialect::Compose && ["True", "TRUE", "False", "FALSE"].contains(&written) {
            self.warnings
                .remark(&node.location, "YAML reads a boolean here and changes its spelling; put it in quotes");
            return Ok(node.with_text(written.to_ascii_lowercase()));
        }
        let text = match node.number() {
            Some(number) => number.to_string(),
            None => written.to_owned(),
        };
        if text == written {
            return Ok(node.with_text(text).derived_from(node));
        }
        let what =
            "YAML reads a number here and changes its spelling; put it in quotes, unless the changed value is in use";
        self.warnings.remark(&node.location, what);
        Ok(node.with_text(text).misread_as(Misreading::Number { written: written.to_owned() }))
    }

    /// Turns each `NAME` in an `environment` list into `NAME=VALUE`, if the variable is set. For an included file, the
    /// value comes from the included project (compose-go's `loader/environment.go`).
    fn with_inherited(&self, environment: &Node) -> Result<Node, Status> {
        if environment.list().is_err() {
            return Ok(environment.clone());
        }
        each(environment, self.budget, |item| {
            let name = item.text()?;
            let value = if name.contains('=') { None } else { self.variables.use_at(name, &item.location) };
            match value {
                Some(value) => Ok(item.with_text(format!("{name}={value}"))),
                None => Ok(item.clone()),
            }
        })
    }

    fn env_file(&self, item: &Node) -> Result<Node, Status> {
        let mut item = as_map(item, "path");
        rewrite(&mut item, &["path"], |node| self.path(node))?;
        Ok(item)
    }

    /// Splits a command that is written as one string into a list of words.
    fn command(&mut self, node: &Node) -> Result<Node, Status> {
        if matches!(node.value, Value::List(_)) {
            return Ok(node.clone());
        }
        let (words, operator) = node.parse(|text| split_words(text, self.dialect))?;
        // The parser of the file has already looked at the first word.
        for word in words.iter().skip(1) {
            warn_of_typographic_quote(word, &node.location, self.warnings);
        }
        let list = node.with(Value::List(words.into_iter().map(|word| node.with_text(word)).collect()));
        let Some(operator) = operator else { return Ok(list) };

        let what = format!("no shell runs this, and as in Compose it ends at the {operator}; write sh -c '...'");
        self.warnings.add(&node.location, what);
        let has_variables = self.variables.usage.borrow().has_notes(&node.location);
        let written = if has_variables { None } else { Some(node.text()?.to_owned()) };
        Ok(list.misread_as(Misreading::Cut { operator, written }))
    }

    /// Turns a mapping of `extra_hosts` into a sorted list of `NAME:IP`. In Compose's dialect, a name may have several
    /// addresses (compose-go's `types/hostList.go`).
    fn hosts(&self, node: &Node) -> Result<Node, Status> {
        let Value::Map(map) = &node.value else { return Ok(node.clone()) };
        let mut hosts = Vec::new();
        for (name, value) in map {
            let addresses = match &value.value {
                Value::List(items) if self.dialect == Dialect::Compose => items.as_slice(),
                _ => std::slice::from_ref(value),
            };
            for address in addresses {
                self.budget.spend(&address.location, 1, name.len())?;
                let host = format!("{name}:{}", address.text()?);
                hosts.push((host, address));
            }
        }
        hosts.order_by(|(host, _), (other_host, _)| host.cmp(other_host));

        // Each item gets the location of its address.
        let mut items = Vec::new();
        for (host, address) in hosts {
            items.push(address.with_text(host));
        }
        Ok(node.with(Value::List(items)))
    }

    /// Returns the long form of one item of a service's `volumes`.
    fn volume(&mut self, item: &Node) -> Result<Node, Status> {
        refuse_split_short_form(item, "data:/data", |key| is_source_of_short_volume(item, key))?;

        let is_short_form = !matches!(item.value, Value::Map(_));
        let mut volume = if is_short_form { short_volume(item, self.warnings)? } else { item.clone() };
        if text(&volume, "type") != "bind" {
            return Ok(volume);
        }

        rewrite(&mut volume, &["source"], |source| self.mounted_path(source))?;
        // In Compose, the short form creates a missing source directory (compose-go's `format/volume.go`).
        if is_short_form && self.dialect == Dialect::Compose {
            enable_create_host_path(&mut volume, item)?;
        }
        Ok(volume)
    }

    /// Makes the source of a mount absolute, and adds it to `relative_sources` if it was relative.
    fn mounted_path(&mut self, node: &Node) -> Result<Node, Status> {
        let path = self.path(node)?;
        if !node.text()?.starts_with(['/', '~']) {
            self.relative_sources.insert(path.text()?.to_owned());
        }
        Ok(path)
    }

    /// Makes a path absolute, expands `~` and resolves `..`. A path that is already absolute stays as it is written.
    fn path(&self, node: &Node) -> Result<Node, Status> {
        let text = node.text()?;
        if text.is_empty() {
            return Err(node.error("the path is empty"));
        }
        if text.starts_with('/') {
            return Ok(node.clone());
        }

        let absolute = match text.strip_prefix('~') {
            Some(below_home) => {
                let home = self.variables.get("HOME").ok_or_else(|| node.error("~ needs the variable HOME"))?;
                Path::new(home).join(below_home.trim_start_matches('/'))
            }
            None => self.directory.join(text),
        };
        self.budget.spend(&node.location, 0, absolute.as_os_str().len())?;

        // Each `..` removes the component before it.
        let mut normalized = PathBuf::new();
        for component in absolute.components() {
            if component == Component::ParentDir {
                normalized.pop();
            } else {
                normalized.push(component);
            }
        }
        let normalized_text =
            normalized.to_str().ok_or_else(|| node.error("the name of the directory is not UTF-8"))?;
        Ok(node.with_text(normalized_text))
    }
}

/// Returns whether `key` in the mapping `item` was probably meant as the source of a mount in short form. For example,
/// YAML reads `- data: /data` as a mapping with the key `data`.
fn is_source_of_short_volume(item: &Node, key: &str) -> bool {
    let is_key_of_long_form = ["type", "source", "target"].contains(&key);
    if is_key_of_long_form {
        return false;
    }
    // The value must look like the target of a mount, or be missing.
    match item.get(key) {
        Some(value) => value.text().is_ok_and(|text| text.starts_with('/')),
        None => true,
    }
}

/// Sets `bind.create_host_path` to true in the long form of a mount. The new values get the location of `at`.
fn enable_create_host_path(mount: &mut Node, at: &Node) -> Result<(), Status> {
    let Value::Map(keys) = &mut mount.value else { return Ok(()) };
    let mut bind_options = match keys.get("bind") {
        Some(bind) => bind.map()?.clone(),
        None => Map::new(),
    };
    bind_options.insert("create_host_path".to_owned(), at.with_plain(true));
    keys.insert("bind".to_owned(), at.with_map(bind_options));
    Ok(())
}

/// The size of the services in long form, summed so far.
#[derive(Default)]
pub struct Size {
    values: usize,
    bytes: usize,
}

impl Size {
    /// Adds the size of a service, and fails if the sum exceeds the limits of one file.
    pub fn add_service(&mut self, service: &Node) -> Result<(), Status> {
        self.add(service);
        if self.values <= MAX_VALUES && self.bytes <= MAX_EXPANDED_BYTES {
            return Ok(());
        }
        let limits = format!("{MAX_VALUES} values or {} MiB of text", MAX_EXPANDED_BYTES >> 20);
        let error = service.error(format!("in long form, the services have more than {limits}"));
        Err(error.with_hint("use smaller port ranges and env files, or several stacks"))
    }

    fn add(&mut self, node: &Node) {
        self.values += 1;
        match &node.value {
            Value::Null => {}
            Value::Scalar { text, .. } => self.bytes += text.len(),
            Value::List(items) => {
                for item in items {
                    self.add(item);
                }
            }
            Value::Map(map) => {
                self.bytes += map.keys().map(String::len).sum::<usize>();
                for value in map.values() {
                    self.add(value);
                }
            }
        }
    }
}

/// Uses the project's directory as the context of each `build` that has none.
///
/// Call this function after the merge. Otherwise the default context of a later file would override the explicit
/// context of an earlier file.
pub fn default_contexts(root: &mut Node, directory: &Path) {
    for build in entries(root, "services").filter_map(|service| child(service, "build")) {
        if build.get("context").is_some() {
            continue;
        }
        let context = build.with_text(directory.display().to_string());
        if let Value::Map(keys) = &mut build.value {
            keys.insert("context".to_owned(), context);
        }
    }
}

/// Returns the values of the mapping under `key` in `node`.
pub fn entries<'a>(node: &'a mut Node, key: &str) -> impl Iterator<Item = &'a mut Node> + use<'a> {
    let map = match child(node, key) {
        Some(Node { value: Value::Map(map), .. }) => Some(map),
        _ => None,
    };
    map.into_iter().flat_map(Map::values_mut)
}

/// Returns the entry `key` of a mapping, unless it is absent or null.
pub fn child<'a>(node: &'a mut Node, key: &str) -> Option<&'a mut Node> {
    let Value::Map(map) = &mut node.value else { return None };
    map.get_mut(key).filter(|child| !child.is_null())
}

/// Replaces the value at `path` by the result of `change`. It does nothing if there is no such value.
fn rewrite(node: &mut Node, path: &[&str], change: impl FnOnce(&Node) -> Result<Node, Status>) -> Result<(), Status> {
    let mut target = node;
    for key in path {
        let Some(next) = child(target, key) else { return Ok(()) };
        target = next;
    }
    *target = change(target)?;
    Ok(())
}

/// Replaces each item of the list under `key` by the result of `change`. Does nothing if `node` has no such key.
fn rewrite_items(
    node: &mut Node,
    key: &str,
    budget: &Budget,
    change: impl FnMut(&Node) -> Result<Node, Status>,
) -> Result<(), Status> {
    rewrite(node, &[key], |list| each(list, budget, change))
}

/// Returns `list` with `change` applied to each item, and charges the new items to the budget.
fn each(list: &Node, budget: &Budget, mut change: impl FnMut(&Node) -> Result<Node, Status>) -> Result<Node, Status> {
    let mut changed_items = Vec::new();
    for item in list.list()? {
        let changed = change(item)?;
        budget.spend_on_tree(&item.location, &changed)?;
        changed_items.push(changed);
    }
    Ok(list.with(Value::List(changed_items)))
}

/// Turns a health check's `test` that is a single string into the list `[CMD-SHELL, STRING]`.
fn health_test_as_list(test: &Node) -> Node {
    if !matches!(test.value, Value::Scalar { .. }) {
        return test.clone();
    }
    let words = vec![test.with_text("CMD-SHELL"), test.clone()];
    test.with(Value::List(words))
}

/// Wraps a value in a list, unless it is a list already.
fn as_list(node: &Node) -> Node {
    if matches!(node.value, Value::List(_)) { node.clone() } else { node.with(Value::List(vec![node.clone()])) }
}

/// Wraps a value in a mapping under `key`, unless it is a mapping already.
fn as_map(node: &Node, key: &str) -> Node {
    if matches!(node.value, Value::Map(_)) { node.clone() } else { node.with_map([(key, node.clone())]) }
}

/// Splits `KEY=VALUE` into the key and a YAML node for the value, located at `at`. Without `=`, the value is null.
pub fn pair(at: &Node, text: &str) -> (String, Node) {
    match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), at.with_text(value)),
        None => (text.to_owned(), at.with(Value::Null)),
    }
}

/// Turns a list of names, as in `networks` and `depends_on`, into a mapping whose values are null.
fn names_as_map(node: &Node) -> Result<Node, Status> {
    let Value::List(items) = &node.value else { return Ok(node.clone()) };
    let mut map = Map::new();
    for item in items {
        map.insert(item.text()?.to_owned(), item.with(Value::Null));
    }
    Ok(node.with_map(map))
}
