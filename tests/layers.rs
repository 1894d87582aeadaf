//! The layer rule: code names only modules that stand above its own in a table.
//!
//! The compiler keeps the order of the crates. The `lib.rs` of each of [`CRATES`] has the table of its folders, and each module
//! in [`LAYERED`] has a table of its own parts. A row has the form ``//! | `path` | charter |``.
//! The rule leaves no room for an import circle between the rows of a table.
//!
//! The other rules that the compiler and clippy cannot check in the sources are here too.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The crates whose table binds their tests too.
const CRATES: &[&str] = &["base", "consensus", "transport", "manager", "worker", "deploy", "daemon"];

/// The other modules that have a table.
const LAYERED: &[&str] = &[
    "base/image",
    "node",
    "worker/linux",
    "worker/restic",
    "worker/network",
    "worker/https",
    "worker/image",
    "worker/oci",
    "worker/data",
    "worker/helper",
    "worker/shim",
    "worker/container",
    "deploy/command",
    "deploy/images",
    "daemon/setup",
    "cli",
    "cli/workload",
    "cli/local",
    "cli/recovery",
    "cli/swarm",
    "cli/swarm/backup",
];

/// The crates of which the client has a part.
const MIXED_CRATES: &[&str] = &["daemon", "cli"];

/// The modules of those crates that need a node's code or work on its files. The rest is the client.
const NODE_SIDE: &[&str] = &[
    "daemon/advertise",
    "daemon/dial_stdio",
    "daemon/docker_api",
    "daemon/docker_socket",
    "daemon/doctor",
    "daemon/executors",
    "daemon/helpers",
    "daemon/install",
    "daemon/lifecycle",
    "daemon/logger",
    "daemon/notify",
    "daemon/run",
    "daemon/server",
    "daemon/shim",
    "daemon/socket_links",
    "daemon/start",
    "daemon/web/server",
    "daemon/web/visitors",
    "cli/bench",
    "cli/fuzz",
    "cli/local",
    "cli/recovery",
    "cli/this_node",
];

/// The files that name both sides: one calls every command, and the others have exports.
const BOTH_SIDES: &[&str] = &["cli/lib.rs", "daemon/lib.rs", "daemon/web/mod.rs"];

/// A path that begins with the folder of its crate, such as `["consensus", "raft"]`.
type ModulePath = Vec<String>;

/// A file of `src`.
struct Source {
    file: String,
    module: ModulePath,
    /// Without comments, whose links may point anywhere.
    code: String,
}

impl Source {
    fn new(file: &str, text: &str) -> Self {
        let module = split(file.trim_end_matches(".rs").trim_end_matches("/mod").trim_end_matches("/lib"));
        let lines = text.lines().map(|line| line.split_once("//").map_or(line, |(code, _)| code));
        // In an inline module of helpers, `super` means what it means in one of tests.
        let code = lines.collect::<Vec<_>>().join("\n").replace("mod testing {", "mod tests {");
        Self { file: file.to_owned(), module, code }
    }

    /// The paths that the code names, outside its tests.
    fn product_paths(&self) -> Vec<ModulePath> {
        match self.module.iter().any(|name| name == "tests") {
            true => Vec::new(),
            false => paths(self.code.split("mod tests {").next().unwrap(), &self.module),
        }
    }

    /// The paths that the code names, its tests included.
    fn all_paths(&self) -> Vec<ModulePath> {
        let (product, tests) = self.code.split_once("mod tests {").unwrap_or((&self.code, ""));
        let within = [self.module.clone(), split("tests")].concat();
        [paths(product, &self.module), paths(tests, &within)].concat()
    }
}

fn split(path: &str) -> ModulePath {
    path.split('/').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn src() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(read_sources);

fn read_sources() -> Vec<Source> {
    let mut found = Vec::new();
    let mut directories = vec![src()];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") && !path.is_symlink() {
                let file = path.strip_prefix(src()).unwrap().to_str().unwrap();
                found.push(Source::new(file, &fs::read_to_string(&path).unwrap()));
            }
        }
    }
    found
}

/// Returns the `lib.rs` of a crate, or the `mod.rs` of a folder in one.
fn root_text(module: &str) -> String {
    let file = if module.contains('/') { "mod.rs" } else { "lib.rs" };
    fs::read_to_string(src().join(module).join(file)).unwrap()
}

/// The rows of a module's table, lowest layer first.
fn table(module: &str) -> Vec<ModulePath> {
    let text = root_text(module);
    let rows = text.lines().filter_map(|line| line.strip_prefix("//! | `")?.split_once("` |"));
    rows.map(|(row, _)| split(&format!("{module}/{row}"))).collect()
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The paths in the code of `module` that begin with `crate`, `super` or the name of one of skep's crates.
fn paths(code: &str, module: &[String]) -> Vec<ModulePath> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        let before = &code[..at];
        if !before.ends_with(is_in_name) && !before.ends_with("::") && !before.ends_with("pub(in ") {
            read_tree(&code[at..], module.to_vec(), &mut found);
        }
    }
    for (at, prefix) in code.match_indices("skep_") {
        let rest = &code[at + prefix.len()..];
        if rest.trim_start_matches(is_in_name).starts_with("::") {
            read_tree(rest, Vec::new(), &mut found);
        }
    }
    found
}

/// Reads a path, or a tree of paths such as `a::{b, c::d}`, below `path`. Returns the text that follows it.
fn read_tree<'a>(text: &'a str, mut path: ModulePath, found: &mut Vec<ModulePath>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        while !rest.trim_start().starts_with('}') {
            rest = read_tree(rest.trim_start(), path.clone(), found);
            rest = rest[rest.find([',', '}']).unwrap()..].trim_start_matches(',');
        }
        return &rest.trim_start()[1..];
    }
    let (name, rest) = text.split_at(text.find(|c| !is_in_name(c)).unwrap_or(text.len()));
    match name {
        "crate" => path.truncate(1),
        "super" => drop(path.pop()),
        "self" | "" => {}
        _ => path.push(name.to_owned()),
    }
    match rest.strip_prefix("::") {
        Some(rest) => read_tree(rest, path, found),
        None => {
            found.push(path);
            rest
        }
    }
}

/// Those of `paths` that the table of `root` forbids in `module`. A path into `root` that is in no row is forbidden too,
/// because a re-export would hide a dependency.
fn forbidden(
    root: &[String],
    rows: &[ModulePath],
    module: &[String],
    paths: impl Fn() -> Vec<ModulePath>,
) -> Vec<String> {
    let Some(own) = rows.iter().position(|row| module.starts_with(row)) else { return Vec::new() };
    let is_allowed =
        |path: &ModulePath| !path.starts_with(root) || rows[..=own].iter().any(|row| path.starts_with(row));
    paths().iter().filter(|path| !is_allowed(path)).map(|path| path.join("::")).collect()
}

/// Fails with `rule` if `offences` finds something in a file.
fn check(rule: &str, offences: impl Fn(&Source) -> Vec<String>) {
    let mut lines = Vec::new();
    for source in &*SOURCES {
        lines.extend(offences(source).iter().map(|offence| format!("src/{}: {offence}", source.file)));
    }
    assert!(lines.is_empty(), "{rule}:\n{}", lines.join("\n"));
}

#[test]
fn no_folder_names_one_below_it() {
    for root in CRATES {
        let rows = table(root);
        check(&format!("a folder may name only folders above it in src/{root}/lib.rs"), |source| {
            forbidden(&split(root), &rows, &source.module, || source.all_paths())
        });
    }
}

/// Cargo would allow one of the two directions.
#[test]
fn a_worker_names_nothing_of_a_manager() {
    for (folder, other) in [("worker", "skep-manager"), ("manager", "skep-worker")] {
        let manifest = fs::read_to_string(src().join(folder).join("Cargo.toml")).unwrap();
        assert!(!manifest.contains(other), "what workers and managers share belongs in src/base");
    }
}

/// The client has all of that crate, and Cargo can compile it beside the worker.
#[test]
fn a_deploy_names_nothing_of_a_node() {
    let manifest = fs::read_to_string(src().join("deploy/Cargo.toml")).unwrap();
    for other in ["skep-worker", "skep-node"] {
        assert!(!manifest.contains(other), "what deploys and nodes share belongs in src/base");
    }
}

/// Cargo leaves the features of dev-dependencies out of a build of the binary.
#[test]
fn only_tests_turn_on_the_helpers_for_tests() {
    for folder in CRATES.iter().chain(&["node", "cli", "simulation", ".."]) {
        let manifest = fs::read_to_string(src().join(folder).join("Cargo.toml")).unwrap();
        for table in manifest.split("\n[").filter(|table| !table.starts_with("dev-dependencies]")) {
            assert!(!table.contains("testing\""), "src/{folder}/Cargo.toml turns on `testing` in [{table}");
        }
    }
}

/// The lock file lists every crate that an embedder can get from skep, on any system.
#[test]
fn an_embedder_builds_no_async_runtime() {
    let lock = fs::read_to_string(src().join("../Cargo.lock")).unwrap();
    let names: Vec<&str> = lock.lines().filter_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"')).collect();
    assert!(names.contains(&"skep-embed"));
    for runtime in ["tokio", "async-std", "async-executor", "async-io", "smol", "futures-executor"] {
        assert!(!names.contains(&runtime), "`cargo tree --invert {runtime}` shows which crate needs this runtime");
    }
}

/// The client must compile without a node's code, on a system where no node runs.
#[test]
fn the_client_names_nothing_of_a_node() {
    let node_code: Vec<_> = ["worker", "node"].iter().chain(NODE_SIDE).map(|module| split(module)).collect();
    let is_node_code = |path: &ModulePath| node_code.iter().any(|module| path.starts_with(module));
    check("move what a client needs to src/base, src/transport, src/deploy or src/daemon/setup", |source| {
        let is_client = source.module.first().is_some_and(|name| MIXED_CRATES.contains(&name.as_str()))
            && !is_node_code(&source.module);
        if !is_client || BOTH_SIDES.contains(&source.file.as_str()) {
            return Vec::new();
        }
        // The tests of a client may start a node to talk to.
        source.product_paths().into_iter().filter(is_node_code).map(|path| path.join("::")).collect()
    });
}

#[test]
fn the_code_of_a_node_is_left_out_of_the_client() {
    for folder in ["worker", "node"] {
        assert!(root_text(folder).contains("\n#![cfg(node)]\n"), "src/{folder} must be empty in the client");
    }
    for module in NODE_SIDE {
        let (parent, name) = module.rsplit_once('/').unwrap();
        let text = root_text(parent);
        let declaration = format!("mod {name};");
        let line_before = text.lines().take_while(|line| !line.ends_with(&declaration)).last();
        assert_eq!(line_before, Some("#[cfg(node)]"), "src/{parent} must declare {name} only for a node");
    }
}

#[test]
fn no_part_of_a_folder_names_one_below_it() {
    for root in LAYERED {
        let rows = table(root);
        // Tests are free to start a whole node, or to parse a whole command line.
        check(&format!("a part may name only parts above it in the table of src/{root}"), |source| {
            forbidden(&split(root), &rows, &source.module, || source.product_paths())
        });
    }
}

#[test]
fn each_table_lists_every_module_and_nothing_else() {
    for root in LAYERED.iter().chain(CRATES) {
        let rows = table(root);
        for row in &rows {
            assert!(SOURCES.iter().any(|source| source.module == *row), "src/{} does not exist", row.join("/"));
        }
        for Source { file, module, .. } in SOURCES.iter().filter(|source| source.module.starts_with(&split(root))) {
            let is_listed = rows.iter().any(|row| module.starts_with(row) || row.starts_with(module));
            let is_exempt = module.iter().any(|name| name == "tests");
            assert!(is_listed || is_exempt, "the table of src/{root} has no row for src/{file}");
        }
    }
}

#[test]
fn modules_are_where_their_paths_say() {
    check("declare the module in the mod.rs of its directory", |source| {
        source.code.matches("#[path").map(str::to_owned).collect()
    });
}

#[test]
fn one_module_looks_up_names() {
    check("use src/base/sys/lookup.rs, without which the static binary misses names", |source| {
        let calls = ["to_socket_addrs(", "libc::getaddrinfo", "libc::getpw", "libc::getgr", "libc::dlopen"];
        let is_offence = |call: &&str| source.file != "base/sys/lookup.rs" && source.code.contains(call);
        calls.into_iter().filter(is_offence).map(str::to_owned).collect()
    });
}

#[test]
fn log_calls_have_a_stable_target() {
    check("use the macros of src/base/logging.rs", |source| {
        let calls = ["error", "warn", "info", "debug", "trace", "log"].map(|name| format!("log::{name}!("));
        let lacks_target = |call: &String| source.code.split(call).skip(1).any(|rest| !rest.starts_with("target:"));
        calls.into_iter().filter(lacks_target).collect()
    });
}

/// Clippy has no lint for these two forms.
#[test]
fn no_statement_is_packed() {
    check("write one `let` for each value, and `if` for a condition", |source| packed_statements(&source.code));
}

/// Returns the statements that bind several values from a tuple, or that use `filter` to test a condition.
fn packed_statements(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    for statement in code.split(';').filter(|it| it.contains("let (") || it.contains(".filter(|_|")) {
        let statement = statement.split_whitespace().collect::<Vec<_>>().join(" ");
        // `(0..count).filter(|_| attempt())` counts the attempts that succeed, and hides no condition.
        let filters_by_condition = statement.contains(".filter(|_| ") && !statement.contains("(0..");
        if filters_by_condition || binds_a_tuple(&statement) {
            found.push(statement);
        }
    }
    found
}

/// Returns whether a statement has the form `let (a, mut b) = (x, y)`.
fn binds_a_tuple(statement: &str) -> bool {
    let Some((_, rest)) = statement.rsplit_once("let (") else { return false };
    let Some((names, values)) = rest.split_once(") = (") else { return false };
    let has_only_names = names.chars().all(|c| is_in_name(c) || c == ',' || c == ' ');
    has_only_names && closes_at_the_end(values)
}

/// Returns whether the parenthesis that was opened before `text` is closed by its last character.
fn closes_at_the_end(text: &str) -> bool {
    let mut depth = 1;
    for (at, character) in text.char_indices() {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return at + 1 == text.len();
        }
    }
    false
}

#[test]
fn a_packed_statement_is_told_from_a_plain_one() {
    let is_packed = |code: &str| !packed_statements(code).is_empty();
    assert!(is_packed("fn f() { let (a, mut b) =\n    (x.g(1), y); }"));
    assert!(is_packed("let name = names.first().filter(|_| is_wanted);"));
    assert!(!is_packed("let (a, b) = text.split_at(1);"));
    assert!(!is_packed("let (a, b) = (self.split)(text);"));
    assert!(!is_packed("let (Some(a), Some(b)) = (x, y) else { return };"));
    assert!(!is_packed("let admitted = (0..9).filter(|_| admit()).count();"));
}

#[test]
fn an_upward_import_is_found_however_it_is_written() {
    let rows = ["base/sys", "base/types", "base/pki", "transport/net"].map(split);
    let check = |code: &str, expected: &[&str]| {
        let source = Source::new("base/types/ids.rs", code);
        assert_eq!(forbidden(&[], &rows, &source.module, || source.all_paths()), expected, "{code}");
    };
    check("use crate::sys::time; use super::{Kind, Object};", &[]);
    check("use skep_transport::net::run;", &["transport::net::run"]);
    check("use crate::{sys::time as t, pki::{self, a},\n types,\n};", &["base::pki", "base::pki::a"]);
    check("fn f() { super::super::pki::g::<u8>(); }", &["base::pki::g"]);
    check("\nmod tests { use super::super::Kind; use crate::pki::*; }", &["base::pki"]);
    check("// skep_transport::net is below\nuse mycrate::net;", &[]);
    check("macro_rules! m { () => { $crate::pki::x } }", &["base::pki::x"]);
    check("use crate::Exported;", &["base::Exported"]);
}
