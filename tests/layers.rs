//! The layer rule: a folder of `src` names only folders above it in the table of `src/lib.rs`. The same holds
//! for the parts of `src/node` and the table of `src/node/mod.rs`.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};

/// Folders in the order of the table: rows of the form ``//! | `group/name` | charter |``.
fn table(lib: &str) -> Vec<String> {
    lib.lines()
        .filter_map(|line| line.strip_prefix("//! | `")?.split_once("` |"))
        .map(|(folder, _)| folder.to_owned())
        .collect()
}

/// The names that follow `prefix` in code: for `crate::`, `crate::x::y` and `crate::{x, y::z}` give `x` and `y`.
fn named(code: &str, prefix: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut rest = code;
    while let Some(at) = rest.find(prefix) {
        let before = rest[..at].chars().next_back();
        rest = &rest[at + prefix.len()..];
        // `mycrate::x` is another crate.
        if before.is_some_and(|c| c.is_alphanumeric() || c == '_') {
            continue;
        }
        match rest.strip_prefix('{') {
            None => names.push(first_name(rest)),
            Some(group) => {
                let mut depth = 0;
                let mut start = true;
                for (at, c) in group.char_indices() {
                    match c {
                        '}' if depth == 0 => break,
                        '{' => depth += 1,
                        '}' => depth -= 1,
                        ',' if depth == 0 => start = true,
                        c if start && !c.is_whitespace() => {
                            names.push(first_name(&group[at..]));
                            start = false;
                        }
                        _ => {}
                    }
                }
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

fn first_name(text: &str) -> String {
    text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

/// The source without comments, whose links may point anywhere.
fn without_comments(source: &str) -> String {
    source.lines().map(|line| line.split_once("//").map_or(line, |(code, _)| code)).collect::<Vec<_>>().join("\n")
}

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The module that a folder of the table is.
fn module(folder: &str) -> &str {
    folder.rsplit('/').next().unwrap()
}

/// The directories in `dir`.
fn folders(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let dirs = entries.filter(|entry| entry.file_type().unwrap().is_dir());
    dirs.map(|entry| entry.file_name().into_string().unwrap()).collect()
}

/// Uses of a folder that is not above the user, as `file: name`.
fn upward(folder: &str, table: &[String], code: &str) -> Vec<String> {
    let own = table.iter().position(|name| name == folder).unwrap();
    named(code, "crate::")
        .into_iter()
        .filter(|name| match table.iter().position(|folder| module(folder) == name) {
            Some(place) => place > own,
            // Nothing but the folders stands at the top, so that a name which is none hides a dependency.
            None => true,
        })
        .collect()
}

/// Uses of a part of `node` that is not above the user. `depth` counts the modules from `node` down to the code.
fn upward_in_node(part: &str, depth: usize, parts: &[String], code: &str) -> Vec<String> {
    let own = parts.iter().position(|name| name == part).unwrap();
    let mut names = named(code, "crate::node::");
    names.extend(named(code, &"super::".repeat(depth)));
    // What `node` itself defines or re-exports is no part, and would hide a dependency.
    names.retain(|name| !parts[..=own].contains(name));
    names
}

#[test]
fn no_part_of_node_names_one_below_it() {
    let node = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/node");
    let parts = table(&fs::read_to_string(node.join("mod.rs")).unwrap());
    let mut files = Vec::new();
    sources(&node, &mut files);
    let mut wrong = Vec::new();
    for file in files {
        let path = file.strip_prefix(&node).unwrap().with_extension("");
        let modules: Vec<&str> = path.iter().map(|name| name.to_str().unwrap()).filter(|name| *name != "mod").collect();
        // Tests may start a whole node.
        if modules.is_empty() || modules.contains(&"tests") {
            continue;
        }
        assert!(parts.iter().any(|part| part == modules[0]), "src/node/mod.rs does not list {}", modules[0]);
        let source = without_comments(&fs::read_to_string(&file).unwrap());
        let code = source.split("\nmod tests {").next().unwrap();
        let names = upward_in_node(modules[0], modules.len(), &parts, code);
        wrong.extend(names.iter().map(|name| format!("src/node/{}.rs names node::{name}", path.display())));
    }
    assert!(wrong.is_empty(), "a part may name only parts above it in src/node/mod.rs:\n{}", wrong.join("\n"));
}

#[test]
fn an_upward_import_within_node_is_found_however_it_is_written() {
    let parts = ["common", "datadir", "manager"].map(str::to_owned);
    let check =
        |depth, code: &str, expected: &[&str]| assert_eq!(upward_in_node("datadir", depth, &parts, code), expected);
    check(2, "use super::keys; use crate::node::common::Config;", &[]);
    check(2, "use crate::node::{common, manager::Manager};", &["manager"]);
    check(2, "use super::super::manager;", &["manager"]);
    check(1, "use super::manager;", &["manager"]);
    check(2, "use crate::node::Node;", &["Node"]);
}

#[test]
fn no_folder_names_one_below_it() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let table = table(&fs::read_to_string(src.join("lib.rs")).unwrap());
    let mut wrong = Vec::new();
    for folder in &table {
        let mut files = Vec::new();
        sources(&src.join(folder), &mut files);
        for file in files {
            let code = without_comments(&fs::read_to_string(&file).unwrap());
            let file = file.strip_prefix(&src).unwrap().display().to_string();
            wrong.extend(
                upward(folder, &table, &code).into_iter().map(|name| format!("src/{file} names crate::{name}")),
            );
        }
    }
    assert!(wrong.is_empty(), "a folder may name only folders above it in src/lib.rs:\n{}", wrong.join("\n"));
}

#[test]
fn the_table_lists_every_folder_and_nothing_else() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut listed = table(&fs::read_to_string(src.join("lib.rs")).unwrap());
    let mut there = Vec::new();
    for group in folders(&src) {
        if src.join(&group).join("mod.rs").exists() {
            there.push(group);
        } else {
            there.extend(folders(&src.join(&group)).iter().map(|folder| format!("{group}/{folder}")));
        }
    }
    listed.sort();
    there.sort();
    assert_eq!(listed, there);
}

#[test]
fn an_upward_import_is_found_however_it_is_written() {
    let table: Vec<String> = ["base/sys", "base/types", "transport/net"].map(str::to_owned).to_vec();
    let check =
        |code: &str, expected: &[&str]| assert_eq!(upward("base/types", &table, &without_comments(code)), expected);
    check("use crate::sys::time;", &[]);
    check("use crate::types::{Kind, Object};", &[]);
    check("use crate::net::run;", &["net"]);
    check("use crate::{sys::time, net::{a, b}, types};", &["net"]);
    check("fn f() { crate::net::g(); }", &["net"]);
    check("// crate::net is below\nuse crate::sys;", &[]);
    check("macro_rules! m { () => { $crate::net::x } }", &["net"]);
    check("use mycrate::net;", &[]);
    check("use crate::Hidden;", &["Hidden"]);
}
