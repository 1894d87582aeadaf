//! Merges a later file into an earlier one. Both are in long form ([`super::expand`]).
//!
//! Mappings are merged key by key, lists are joined, and a later single value wins. [`Rule`] has the exceptions.

use super::Dialect;
use super::node::{Node, Value, Warnings};

pub fn merge(base: &mut Node, later: Node, dialect: Dialect, warnings: &mut Warnings) {
    merge_at(&[], base, later, dialect, warnings);
}

/// Merges a service into the one that it extends.
pub fn extend(base: &mut Node, own: Node, warnings: &mut Warnings) {
    merge_at(&["services", ""], base, own, Dialect::Compose, warnings);
}

enum Rule {
    Merge,
    Replace,
    /// An item of the list replaces the earlier items that have the same identity.
    ReplaceItems(fn(&Node) -> String),
}

fn rule(path: &[&str], base: &Node, later: &Node, dialect: Dialect) -> Rule {
    let is_compose = dialect == Dialect::Compose;
    match path {
        [_, _] if is_compose => Rule::Merge,
        ["services", _, "ports"] if is_compose => Rule::ReplaceItems(|port| {
            format!("{} {} {}", port_identity(port), text(port, "target"), text(port, "host_ip"))
        }),
        ["services", _, "cap_add" | "cap_drop" | "dns" | "dns_search" | "dns_opt" | "security_opt" | "profiles"]
            if is_compose =>
        {
            Rule::ReplaceItems(|item| item.text().unwrap_or_default().to_owned())
        }
        ["networks" | "volumes" | "secrets" | "configs", _] => Rule::Replace,
        ["services", _, rest @ ..] => match rest {
            ["command" | "entrypoint"] | ["healthcheck", "test"] | ["ulimits", _] | ["networks", _, "aliases"] => {
                Rule::Replace
            }
            ["logging"] if names_other_driver(base, later) => Rule::Replace,
            ["ports"] => Rule::ReplaceItems(port_identity),
            ["volumes"] => Rule::ReplaceItems(|volume| text(volume, "target").to_owned()),
            ["secrets" | "configs"] => Rule::ReplaceItems(|file| text(file, "source").to_owned()),
            _ => Rule::Merge,
        },
        _ => Rule::Merge,
    }
}

fn merge_at(path: &[&str], base: &mut Node, later: Node, dialect: Dialect, warnings: &mut Warnings) {
    let rule = rule(path, base, &later, dialect);
    let is_joined = !matches!(rule, Rule::Replace) && matches!(later.value, Value::List(_));
    // An entry of `environment` or `networks` needs no value.
    let needs_value = matches!(path, ["services", _, _, ..]) && !matches!(path, [_, _, "environment" | "networks", _]);
    if is_empty(&later.value) && (is_joined || later.is_null()) && needs_value && !is_empty(&base.value) {
        warnings.add(&later.location, "is empty, and does not remove the value of an earlier file");
    }
    match (rule, &mut base.value, later.value) {
        (_, _, Value::Null) => {}
        (Rule::Merge, Value::Map(map), Value::Map(entries)) => {
            for (key, node) in entries {
                match map.get_mut(&key) {
                    Some(earlier) => merge_at(&[path, &[key.as_str()]].concat(), earlier, node, dialect, warnings),
                    None => drop(map.insert(key, node)),
                }
            }
        }
        (Rule::Merge, Value::List(items), Value::List(more)) => items.extend(more),
        (Rule::ReplaceItems(identity), Value::List(items), Value::List(more)) => {
            let replaced: std::collections::BTreeSet<String> = more.iter().map(identity).collect();
            items.retain(|item| !replaced.contains(&identity(item)));
            items.extend(more);
            items.sort_by_cached_key(identity);
        }
        (_, earlier, value) => {
            if is_empty(&value) && !is_empty(earlier) && dialect == Dialect::Stack {
                warnings.add(&later.location, "this replaces the value of an earlier file, which docker may keep");
            }
            *base = Node { location: later.location, value };
        }
    }
}

/// Docker cannot tell most of these values from an absent key.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Scalar { text, is_plain } => text.is_empty() || *is_plain && text == "false",
        Value::List(items) => items.is_empty(),
        Value::Map(_) => false,
    }
}

fn names_other_driver(base: &Node, later: &Node) -> bool {
    let drivers = [text(base, "driver"), text(later, "driver")];
    !drivers.contains(&"") && drivers[0] != drivers[1]
}

fn port_identity(port: &Node) -> String {
    let protocol = Some(text(port, "protocol")).filter(|name| !name.is_empty()).unwrap_or("tcp");
    match text(port, "published") {
        "" => format!(":{}/{protocol}", text(port, "target")),
        published => format!("{published}/{protocol}"),
    }
}

fn text<'a>(node: &'a Node, key: &str) -> &'a str {
    node.get(key).and_then(|node| node.text().ok()).unwrap_or_default()
}
