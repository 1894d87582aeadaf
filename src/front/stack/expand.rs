//! Rewrites the short forms of one file as long forms, so that merging and converting meet one shape of each key.
//!
//! Paths become absolute, and `env_file` becomes part of `environment`. Keys are not checked here.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use serde_json::json;

use super::node::{Map, Node, Value, Warnings};
use super::variables::Variables;
use super::yaml::{MAX_EXPANDED_BYTES, MAX_VALUES};
use super::{Dialect, Files, check_service_count, fields};
use crate::base::types::Status;
use crate::base::types::object::PortConfig;
use crate::front::syntax::mounts::PROPAGATIONS;
use crate::front::syntax::ports;
use crate::front::syntax::values::choice;
use crate::manager::settings::limits::MAX_PORTS;

pub struct Expander<'a> {
    /// Relative paths begin here.
    pub directory: &'a Path,
    pub variables: &'a Variables,
    pub files: &'a dyn Files,
    pub warnings: &'a mut Warnings,
    pub env_files: &'a mut EnvFiles,
    pub dialect: Dialect,
}

/// The files that services have named in `env_file`.
#[derive(Default)]
pub struct EnvFiles {
    /// By their paths, and whether they have Compose's format.
    read: BTreeMap<(PathBuf, bool), Vec<String>>,
    /// The variables of all uses, those that others override included.
    used: Size,
}

impl Expander<'_> {
    pub fn file(&mut self, root: &mut Node) -> Result<(), Status> {
        check_service_count(entries(root, "services").map(|service| &*service))?;
        // A range of ports, a command or an `env_file` becomes many values, and aliases repeat them.
        let mut size = Size::default();
        for service in entries(root, "services") {
            self.service(service)?;
            size.add_service(service)?;
        }
        if self.dialect == Dialect::Compose {
            rewrite(root, &["include"], |node| each(node, |item| self.include(item)))?;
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

    fn service(&mut self, service: &mut Node) -> Result<(), Status> {
        let pairs: [&[&str]; 5] =
            [&["environment"], &["labels"], &["sysctls"], &["deploy", "labels"], &["logging", "options"]];
        for path in pairs {
            rewrite(service, path, |node| self.pairs(node))?;
        }
        for key in ["dns", "dns_search", "dns_opt", "env_file"] {
            rewrite(service, &[key], |node| Ok(as_list(node)))?;
        }
        rewrite(service, &["command"], command)?;
        rewrite(service, &["entrypoint"], command)?;
        rewrite(service, &["healthcheck", "test"], |node| match node.value {
            Value::Scalar { .. } => Ok(node.with(Value::List(vec![node.with_text("CMD-SHELL"), node.clone()]))),
            _ => Ok(node.clone()),
        })?;
        rewrite(service, &["extra_hosts"], hosts)?;
        rewrite(service, &["networks"], networks)?;
        for network in entries(service, "networks") {
            rewrite(network, &["driver_opts"], |node| self.pairs(node))?;
        }
        rewrite(service, &["ports"], |node| port_list(node, self.dialect))?;
        if self.dialect == Dialect::Compose {
            self.compose_keys(service)?;
        }
        rewrite(service, &["volumes"], |node| each(node, |item| self.volume(item)))?;
        rewrite(service, &["secrets"], |node| each(node, |item| Ok(as_map(item, "source"))))?;
        rewrite(service, &["configs"], |node| each(node, |item| Ok(as_map(item, "source"))))?;
        self.environment(service)
    }

    fn compose_keys(&mut self, service: &mut Node) -> Result<(), Status> {
        rewrite(service, &["depends_on"], networks)?;
        for dependency in entries(service, "depends_on").filter(|node| node.is_null()) {
            *dependency = dependency.with_map([("condition", dependency.with_text("service_started"))]);
        }
        rewrite(service, &["tmpfs"], |node| Ok(as_list(node)))?;
        rewrite(service, &["extends"], |node| Ok(as_map(node, "service")))?;
        rewrite(service, &["extends", "file"], |node| self.path(node))?;
        let option = |item: &Node| match item.text()?.split_once([':', '=']) {
            Some(("seccomp", file)) if !["unconfined", "builtin"].contains(&file.trim()) => {
                Ok(item.with_text(format!("seccomp={}", self.path(&item.with_text(file))?.text()?)))
            }
            _ => Ok(item.clone()),
        };
        rewrite(service, &["security_opt"], |node| each(node, option))
    }

    fn include(&self, item: &Node) -> Result<Node, Status> {
        let mut item = as_map(item, "path");
        for key in ["path", "env_file"] {
            rewrite(&mut item, &[key], |node| each(&as_list(node), |path| self.path(path)))?;
        }
        rewrite(&mut item, &["project_directory"], |node| self.path(node)).map(|()| item)
    }

    /// A mapping of strings, from a mapping or from a list of `KEY=VALUE`. A key alone has the value null.
    fn pairs(&mut self, node: &Node) -> Result<Node, Status> {
        let mut map = Map::new();
        match &node.value {
            Value::List(items) => {
                for item in items {
                    let (key, value) = pair(item, item.text()?);
                    if key.contains(char::is_whitespace) && !value.is_null() {
                        self.warnings.add(&item.location, format!("the white space in {key:.80?} is part of the name"));
                    }
                    if map.get(&key).is_some_and(|earlier| earlier.text().ok() != value.text().ok()) {
                        let what = format!("{key:.80} is given more than once; the last value counts");
                        self.warnings.add(&item.location, what);
                    }
                    map.insert(key, value);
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

    /// Docker reads a number and prints it again. skep does the same, or the two would replace each other's tasks.
    fn as_string(&mut self, node: &Node) -> Result<Node, Status> {
        if node.is_null() {
            return Ok(node.clone());
        }
        let written = node.text()?;
        let text = node.number().map_or_else(|| written.to_owned(), |number| number.to_string());
        if text != written {
            self.warnings.add(&node.location, "YAML reads a number here and changes its spelling; put it in quotes");
        }
        Ok(node.with_text(text))
    }

    /// The variables of `env_file` and then those of `environment`. One without a value takes the caller's.
    fn environment(&mut self, service: &mut Node) -> Result<(), Status> {
        let Value::Map(keys) = &mut service.value else { return Ok(()) };
        let env_files = keys.remove("env_file").filter(|node| !node.is_null());
        let mut variables = self.env_files(env_files.as_ref().map_or(Ok(&[][..]), Node::list)?)?;
        let own = keys.remove("environment").filter(|node| !node.is_null());
        variables.extend(own.as_ref().map(Node::map).transpose()?.cloned().unwrap_or_default());
        for (name, node) in &mut variables {
            let is_open = node.is_null() || self.dialect == Dialect::Stack && node.text().ok() == Some("");
            if let Some(value) = self.variables.get(name).filter(|_| is_open) {
                *node = node.with_text(value);
            } else if node.is_null() {
                // Any other text may be a value that has lost its `=`.
                let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
                let name = if is_name { name.as_str() } else { "a variable" };
                // Compose files list their optional variables in this way.
                if !is_name || self.dialect == Dialect::Stack {
                    self.warnings.add(&node.location, format!("{name:.80} has no value, here or in this environment"));
                }
            }
        }
        keys.extend(own.or(env_files).map(|node| ("environment".to_owned(), node.with_map(variables))));
        Ok(())
    }

    /// A later file wins, so one that is named again counts only at its last place.
    fn env_files(&mut self, items: &[Node]) -> Result<Map, Status> {
        let (mut variables, mut seen) = (Map::new(), BTreeSet::new());
        for item in items.iter().rev() {
            let mut format = self.dialect;
            let (path, is_required) = fields::read(&as_map(item, "path"), |fields| {
                if format == Dialect::Compose {
                    format = fields.parse("format", |text| choice(text, &[("raw", Dialect::Stack)]))?.unwrap_or(format);
                }
                Ok((self.path(fields.require("path")?)?, fields.get("required").map_or(Ok(true), Node::boolean)?))
            })?;
            let path = PathBuf::from(path.text()?);
            if (is_required || self.files.exists(&path)) && seen.insert(path.clone()) {
                for (name, node) in self.env_file(item, path, format)?.iter().rev().map(|variable| pair(item, variable))
                {
                    variables.entry(name).or_insert(node);
                }
            }
        }
        Ok(variables)
    }

    /// Reads each file once, and counts each use.
    fn env_file(&mut self, item: &Node, path: PathBuf, format: Dialect) -> Result<&[String], Status> {
        let variables = match self.env_files.read.entry((path, format == Dialect::Compose)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut warnings = Vec::new();
                let variables = match entry.key() {
                    (path, true) => {
                        self.files.source(path).and_then(|it| self.variables.of_env_file(&it, self.warnings))
                    }
                    (path, false) => self.files.env_file(path, &mut warnings),
                };
                warnings.into_iter().for_each(|warning| self.warnings.push(warning));
                entry.insert(variables.map_err(|status| item.error(status.message).with_hint(status.hint))?)
            }
        };
        let used = &mut self.env_files.used;
        used.values += variables.len();
        used.bytes += variables.iter().map(String::len).sum::<usize>();
        if used.values > MAX_ENV_FILE_VARIABLES || used.bytes > MAX_ENV_FILE_BYTES {
            let limits = format!("{MAX_ENV_FILE_VARIABLES} variables or {} MiB", MAX_ENV_FILE_BYTES >> 20);
            let error = item.error(format!("the env files of all services hold more than {limits}"));
            return Err(error.with_hint("give each service only the variables that it needs"));
        }
        Ok(variables)
    }

    fn volume(&mut self, item: &Node) -> Result<Node, Status> {
        refuse_split_short_form(item, "data:/data", |key| {
            !["type", "source", "target"].contains(&key)
                && item.get(key).is_none_or(|it| it.text().is_ok_and(|it| it.starts_with('/')))
        })?;
        let is_long = matches!(item.value, Value::Map(_));
        let mut volume = if is_long { item.clone() } else { short_volume(item, self.warnings)? };
        if volume.get("type").is_some_and(|kind| kind.text().ok() == Some("bind")) {
            rewrite(&mut volume, &["source"], |source| self.path(source))?;
            // As `docker run -v` does.
            if let (false, Dialect::Compose, Value::Map(keys)) = (is_long, self.dialect, &mut volume.value) {
                let mut options = keys.get("bind").map(Node::map).transpose()?.cloned().unwrap_or_default();
                options.insert("create_host_path".to_owned(), item.with_plain(true));
                keys.insert("bind".to_owned(), item.with_map(options));
            }
        }
        Ok(volume)
    }

    /// An absolute path stays as it is written.
    fn path(&self, node: &Node) -> Result<Node, Status> {
        let text = node.text()?;
        let joined = match text.strip_prefix('~') {
            _ if text.is_empty() => return Err(node.error("the path is empty")),
            _ if text.starts_with('/') => return Ok(node.clone()),
            Some(rest) => {
                let home = self.variables.get("HOME").ok_or_else(|| node.error("~ needs the variable HOME"))?;
                Path::new(home).join(rest.trim_start_matches('/'))
            }
            None => self.directory.join(text),
        };
        let mut path = PathBuf::new();
        for component in joined.components() {
            match component {
                Component::ParentDir => drop(path.pop()),
                other => path.push(other),
            }
        }
        Ok(node.with_text(path.to_str().ok_or_else(|| node.error("the name of the directory is not UTF-8"))?))
    }
}

#[derive(Default)]
pub struct Size {
    values: usize,
    bytes: usize,
}

impl Size {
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
            Value::List(items) => items.iter().for_each(|item| self.add(item)),
            Value::Map(map) => {
                self.bytes += map.keys().map(String::len).sum::<usize>();
                map.values().for_each(|value| self.add(value));
            }
        }
    }
}

/// The values of the mapping `key` of `node`.
pub fn entries<'a>(node: &'a mut Node, key: &str) -> impl Iterator<Item = &'a mut Node> + use<'a> {
    let map = match child(node, key) {
        Some(Node { value: Value::Map(map), .. }) => Some(map),
        _ => None,
    };
    map.into_iter().flat_map(Map::values_mut)
}

fn child<'a>(node: &'a mut Node, key: &str) -> Option<&'a mut Node> {
    let Value::Map(map) = &mut node.value else { return None };
    map.get_mut(key).filter(|child| !child.is_null())
}

/// Replaces the value at `path`, if there is one.
fn rewrite(node: &mut Node, path: &[&str], change: impl FnOnce(&Node) -> Result<Node, Status>) -> Result<(), Status> {
    if let Some(target) = path.iter().try_fold(node, |node, key| child(node, key)) {
        *target = change(target)?;
    }
    Ok(())
}

fn each(list: &Node, change: impl FnMut(&Node) -> Result<Node, Status>) -> Result<Node, Status> {
    Ok(list.with(Value::List(list.list()?.iter().map(change).collect::<Result<_, _>>()?)))
}

fn as_list(node: &Node) -> Node {
    if matches!(node.value, Value::List(_)) { node.clone() } else { node.with(Value::List(vec![node.clone()])) }
}

fn as_map(node: &Node, key: &str) -> Node {
    if matches!(node.value, Value::Map(_)) { node.clone() } else { node.with_map([(key, node.clone())]) }
}

fn pair(at: &Node, text: &str) -> (String, Node) {
    match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), at.with_text(value)),
        None => (text.to_owned(), at.with(Value::Null)),
    }
}

fn command(node: &Node) -> Result<Node, Status> {
    if matches!(node.value, Value::List(_)) {
        return Ok(node.clone());
    }
    Ok(node.with(Value::List(node.parse(split_words)?.into_iter().map(|word| node.with_text(word)).collect())))
}

/// Splits as Docker does. Unlike in a shell, a backslash in double quotes escapes any character, a line break included.
fn split_words(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            _ if words.len() > MAX_VALUES => return Err(format!("more than {MAX_VALUES} words")),
            _ if Some(character) == quote => quote = None,
            ('\\', None | Some('"')) => {
                word.get_or_insert_default().push(characters.next().ok_or("the text ends in a backslash")?);
            }
            ('"' | '\'', None) => {
                word.get_or_insert_default();
                quote = Some(character);
            }
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            ('#', None) if word.is_none() => drop(characters.find(|character| *character == '\n')),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    if quote.is_none() { Ok(words) } else { Err("a quote is not closed".to_owned()) }
}

/// A list of `NAME:IP`.
fn hosts(node: &Node) -> Result<Node, Status> {
    let Value::Map(map) = &node.value else { return Ok(node.clone()) };
    let mut hosts = Vec::new();
    for (name, address) in map {
        hosts.push((format!("{name}:{}", address.text()?), address));
    }
    hosts.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(node.with(Value::List(hosts.into_iter().map(|(text, at)| at.with_text(text)).collect())))
}

/// Also for `depends_on`.
fn networks(node: &Node) -> Result<Node, Status> {
    let Value::List(items) = &node.value else { return Ok(node.clone()) };
    let entries = items.iter().map(|item| Ok((item.text()?, item.with(Value::Null))));
    Ok(node.with_map(entries.collect::<Result<Vec<_>, Status>>()?))
}

/// One entry for each port of a range.
fn port_list(node: &Node, dialect: Dialect) -> Result<Node, Status> {
    let mut expanded = Vec::new();
    for item in node.list()? {
        refuse_split_short_form(item, "8080:80", |key| {
            key.starts_with(|first: char| first.is_ascii_digit() || first == '$')
        })?;
        if matches!(item.value, Value::Map(_)) {
            expanded.push(item.clone());
            continue;
        }
        let text = item.text()?;
        let address = text.rmatch_indices(':').nth(1).map(|(at, _)| (&text[..at], &text[at + 1..]));
        let (address, rest) = match address {
            Some((address, rest)) if dialect == Dialect::Compose || address == "0.0.0.0" => (address, rest),
            Some(_) => return Err(item.error(WITHOUT_ADDRESS).with_hint(WITH_COMPOSE)),
            None => ("", text),
        };
        let ports = ports::parse(rest).map_err(|why| item.error(why))?;
        let address = Some(address.trim_matches(['[', ']'])).filter(|it| !["", "0.0.0.0"].contains(it));
        if expanded.len() + ports.count() > MAX_PORTS {
            return Err(item.error(format!("a service publishes at most {MAX_PORTS} ports")));
        }
        // In Compose's dialect, the mode of a port that names none depends on its service.
        let has_mode = dialect == Dialect::Stack || rest.to_ascii_lowercase().contains("mode=");
        expanded.extend(ports.iter().map(|port| long_port(item, &port, address, has_mode)));
    }
    Ok(node.with(Value::List(expanded)))
}

/// Refuses `- 80: 80` and its like. `is_short` tells the first part of a short form from a key of the long form.
fn refuse_split_short_form(item: &Node, example: &str, is_short: impl Fn(&str) -> bool) -> Result<(), Status> {
    match &item.value {
        Value::Map(map) if map.len() == 1 && map.keys().all(|key| is_short(key)) => Err(item
            .error("a space or line break after a colon makes this a mapping")
            .with_hint(format!("write it without spaces, such as \"{example}\""))),
        _ => Ok(()),
    }
}

fn long_port(at: &Node, port: &PortConfig, address: Option<&str>, has_mode: bool) -> Node {
    let word = |value: serde_json::Value| at.with_text(value.as_str().unwrap_or_default());
    let published = (port.published_port != 0).then(|| ("published", at.with_plain(port.published_port)));
    let keys = [("target", at.with_plain(port.target_port)), ("protocol", word(json!(port.protocol)))];
    let mode = has_mode.then(|| ("mode", word(json!(port.publish_mode))));
    at.with_map(
        keys.into_iter().chain(mode).chain(published).chain(address.map(|address| ("host_ip", at.with_text(address)))),
    )
}

/// `[SOURCE:]TARGET[:OPTION,...]`. The source is a path if it begins with `/`, `.` or `~`, and else a volume.
fn short_volume(item: &Node, warnings: &mut Warnings) -> Result<Node, Status> {
    let parts: Vec<&str> = item.text()?.split(':').collect();
    if parts.len() > 3 || parts.contains(&"") {
        return Err(item.error("expected [SOURCE:]TARGET[:OPTIONS], such as data:/var/lib/data:ro"));
    }
    let source = parts.first().filter(|_| parts.len() > 1);
    let is_bind = source.is_some_and(|source| source.starts_with(['/', '.', '~']));
    let mut keys = vec![
        ("type", item.with_text(if is_bind { "bind" } else { "volume" })),
        ("target", item.with_text(parts[usize::from(source.is_some())])),
    ];
    keys.extend(source.map(|source| ("source", item.with_text(*source))));
    for option in parts.iter().skip(2).flat_map(|options| options.split(',')) {
        match option {
            "ro" | "rw" => keys.push(("read_only", item.with_plain(option == "ro"))),
            "nocopy" => keys.push(("volume", item.with_map([("nocopy", item.with_plain(true))]))),
            // Docker drops these too.
            "z" | "Z" | "cached" | "delegated" | "consistent" => {
                warnings.add(&item.location, format!("the option {option} has no effect in a stack"));
            }
            _ if PROPAGATIONS.iter().any(|(name, _)| *name == option) => {
                keys.push(("bind", item.with_map([("propagation", item.with_text(option))])));
            }
            _ => {
                let hint = "the options are ro, rw, nocopy, and a propagation such as rslave";
                return Err(item.error(format!("unknown option {option:.40}")).with_hint(hint));
            }
        }
    }
    Ok(item.with_map(keys))
}

pub const WITHOUT_ADDRESS: &str = "a port is published on each node's own address; leave out the IP address";
pub const WITH_COMPOSE: &str = "it works with --compose";
const MAX_ENV_FILE_VARIABLES: usize = 4 * MAX_VALUES;
const MAX_ENV_FILE_BYTES: usize = 4 * MAX_EXPANDED_BYTES;
