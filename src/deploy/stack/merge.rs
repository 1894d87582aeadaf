//! Merges a later file into an earlier one. Both are in long form ([`super::expand`]).
//!
//! Mappings are merged key by key, lists are joined, and a later single value wins. [`Rule`] has the exceptions. They
//! follow docker/cli's `cli/compose/loader/merge.go`, and in Compose's dialect the Compose specification, "Merge and
//! override".

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::Dialect;
use super::budget::Budget;
use super::node::{Map, Node, Value, Warnings};
use skep_base::sys::order::Order as _;
use skep_base::types::Status;

pub struct Merger<'a> {
    pub dialect: Dialect,
    pub budget: &'a Budget,
    pub warnings: &'a mut Warnings,
}

/// How a later value is combined with an earlier one.
enum Rule {
    /// Mappings are merged key by key, and lists are joined.
    Merge,
    /// The later value replaces the earlier one, unless it is null.
    Replace,
    /// The later value replaces the earlier one, even if it is null.
    ReplaceOrClear,
    /// The lists are joined, but a later item replaces each earlier item with the same identity. The result is sorted
    /// by identity. The variant holds the function that gives an item's identity, such as a volume's target.
    ReplaceItems(fn(&Node) -> String),
    /// The later list's items are appended to the earlier list, unless they are already in it.
    AddItems,
    /// The result has only the subnets of the later list. Each is merged with the earlier entry for the same subnet.
    Subnets,
    /// A secret or config is merged key by key. But if the later file sets `file`, `environment` or `content`, all
    /// three of these keys are dropped from the earlier value.
    Data,
}

impl Merger<'_> {
    /// Merges `later` into `base`. `path` has the keys that lead from the top of a file to both values.
    pub fn merge(&mut self, path: &[&str], base: &mut Node, later: Node) -> Result<(), Status> {
        let rule_of_compose = if self.dialect == Dialect::Compose { compose_rule(path) } else { None };
        let rule = rule_of_compose.unwrap_or_else(|| stack_rule(path, base, &later));
        self.warn_of_empty_value(path, &rule, base, &later);

        if matches!(rule, Rule::Data) {
            drop_replaced_data_source(base, &later);
        }
        // These rules visit the earlier items for each later file, so the budget is charged for the items again.
        if matches!(rule, Rule::ReplaceItems(_) | Rule::AddItems | Rule::Subnets)
            && let Value::List(earlier_items) = &base.value
        {
            for item in earlier_items {
                self.budget.spend_on_tree(&later.location, item)?;
            }
        }
        // A value that is replaced gets the later location instead.
        if !is_empty(&later.value) {
            base.location.merge(&later.location);
        }
        self.apply_rule(rule, path, base, later)
    }

    /// Combines `later` with `base` according to `rule`. If the rule does not fit the values, as with a list and a
    /// string, `later` replaces `base`. `path` has the keys that lead from the top of a file to both values.
    fn apply_rule(&mut self, rule: Rule, path: &[&str], base: &mut Node, later: Node) -> Result<(), Status> {
        match (rule, &mut base.value, later.value) {
            (Rule::ReplaceOrClear, _, value) => *base = Node { value, ..later },
            // Under every other rule, a later null changes nothing.
            (_, _, Value::Null) => {}
            (Rule::Merge | Rule::Data, Value::Map(base_entries), Value::Map(later_entries)) => {
                self.merge_entries(path, base_entries, later_entries)?;
            }
            (Rule::Merge, Value::List(items), Value::List(later_items)) => items.extend(later_items),
            (Rule::ReplaceItems(identity), Value::List(items), Value::List(later_items)) => {
                let later_identities: BTreeSet<String> = later_items.iter().map(identity).collect();
                items.retain(|item| !later_identities.contains(&identity(item)));
                items.extend(later_items);
                items.order_by_key(identity);
            }
            (Rule::AddItems, Value::List(items), Value::List(later_items)) => {
                items.extend(later_items);
                remove_repeated_strings(items);
            }
            (Rule::Subnets, Value::List(items), Value::List(later_items)) => {
                *items = self.subnets(std::mem::take(items), later_items)?;
            }
            (_, base_value, value) => {
                if is_empty(&value) && !is_empty(base_value) && self.dialect == Dialect::Stack {
                    let what = "this replaces the value of an earlier file, which docker may keep";
                    self.warnings.add(&later.location, what);
                }
                *base = Node { value, ..later };
            }
        }
        Ok(())
    }

    /// Merges two mappings key by key. `path` has the keys that lead from the top of a file to both mappings.
    fn merge_entries(&mut self, path: &[&str], base_entries: &mut Map, later_entries: Map) -> Result<(), Status> {
        for (key, later_child) in later_entries {
            if let Some(base_child) = base_entries.get_mut(&key) {
                let mut child_path = path.to_vec();
                child_path.push(&key);
                self.merge(&child_path, base_child, later_child)?;
            } else {
                base_entries.insert(key, later_child);
            }
        }
        Ok(())
    }

    /// Merges two lists of a network's `ipam.config`. The result has only the subnets of the `later` list. Each one is
    /// merged over the `earlier` item for the same subnet, if there is one.
    fn subnets(&mut self, earlier: Vec<Node>, later: Vec<Node>) -> Result<Vec<Node>, Status> {
        let mut earlier_by_subnet = BTreeMap::new();
        for item in earlier {
            earlier_by_subnet.insert(text(&item, "subnet").to_owned(), item);
        }

        let mut merged = Vec::new();
        for item in later {
            if let Some(mut base) = earlier_by_subnet.remove(text(&item, "subnet")) {
                // The path only selects the rules, so the network's key and the item's position are left empty.
                self.merge(&["networks", "", "ipam", "config", ""], &mut base, item)?;
                merged.push(base);
            } else {
                merged.push(item);
            }
        }
        Ok(merged)
    }

    /// Warns if a later file gives a key an empty value that has no effect. The user probably meant to remove the
    /// earlier value.
    fn warn_of_empty_value(&mut self, path: &[&str], rule: &Rule, base: &Node, later: &Node) {
        if !is_ignored_as_empty(rule, later) || is_empty(&base.value) {
            return;
        }
        let is_inside_service = matches!(path, ["services", _, _, ..]);
        if !is_inside_service {
            return;
        }
        // It is normal for an entry of `environment` or `networks` to have no value.
        if matches!(path, [_, _, "environment" | "networks", _]) {
            return;
        }
        let how = if self.dialect == Dialect::Compose { "; !reset does" } else { "" };
        self.warnings.add(&later.location, format!("is empty, and does not remove the value of an earlier file{how}"));
    }
}

/// Returns whether `later` is an empty value that `rule` ignores, so that the earlier value stays.
fn is_ignored_as_empty(rule: &Rule, later: &Node) -> bool {
    match rule {
        Rule::ReplaceOrClear => false,
        Rule::Replace => later.is_null(),
        _ => {
            let is_empty_list = later.list().is_ok_and(|items| items.is_empty());
            later.is_null() || is_empty_list
        }
    }
}

/// Removes `file`, `environment` and `content` from the earlier secret or config `base`, if `later` sets one of them.
fn drop_replaced_data_source(base: &mut Node, later: &Node) {
    let has_new_source = DATA_SOURCES.iter().any(|key| later.get(key).is_some());
    if has_new_source && let Value::Map(base_entries) = &mut base.value {
        for key in DATA_SOURCES {
            base_entries.remove(key);
        }
    }
}

/// Keeps only the first occurrence of each string in `items`. An item that is not a string is always kept.
fn remove_repeated_strings(items: &mut Vec<Node>) {
    let mut seen = BTreeSet::new();
    items.retain(|item| match item.text() {
        Ok(text) => seen.insert(text.to_owned()),
        Err(_) => true,
    });
}

/// Returns Compose's rule for the value at `path`. Returns `None` where Compose follows [`stack_rule`].
fn compose_rule(path: &[&str]) -> Option<Rule> {
    Some(match path {
        ["secrets" | "configs", _] => Rule::Data,
        // Any other entry of a top-level section, such as a network.
        [_, _] => Rule::Merge,
        [_, _, "labels", _] => Rule::ReplaceOrClear,
        ["networks", _, "ipam", "config"] => Rule::Subnets,
        ["services", _, rest @ ..] => match rest {
            ["command" | "entrypoint"] | ["environment" | "sysctls", _] | ["deploy", "labels", _] => {
                Rule::ReplaceOrClear
            }
            ["cap_add" | "cap_drop" | "dns" | "dns_search" | "dns_opt" | "security_opt" | "profiles"]
            | ["networks", _, "aliases"] => Rule::AddItems,
            ["ports"] => Rule::ReplaceItems(compose_port_identity),
            ["volumes"] => Rule::ReplaceItems(|volume| target(volume, "")),
            ["secrets"] => Rule::ReplaceItems(|secret| target(secret, "/run/secrets")),
            ["configs"] => Rule::ReplaceItems(|config| target(config, "/")),
            _ => return None,
        },
        _ => return None,
    })
}

/// Returns the rule of `docker stack deploy` for a path.
fn stack_rule(path: &[&str], base: &Node, later: &Node) -> Rule {
    match path {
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

/// Returns whether a value is null, false or empty. Docker treats most such values like an absent key.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Scalar { text, is_plain } => text.is_empty() || (*is_plain && text == "false"),
        Value::List(items) => items.is_empty(),
        Value::Map(_) => false,
    }
}

/// Returns whether both `logging` mappings name a driver, and the drivers differ.
fn names_other_driver(base: &Node, later: &Node) -> bool {
    let base_driver = text(base, "driver");
    let later_driver = text(later, "driver");
    !base_driver.is_empty() && !later_driver.is_empty() && base_driver != later_driver
}

/// Identifies a port by its protocol and its published number, or by its target if it has no published number.
fn port_identity(port: &Node) -> String {
    let protocol = match text(port, "protocol") {
        "" => "tcp",
        protocol => protocol,
    };
    match text(port, "published") {
        "" => format!(":{}/{protocol}", text(port, "target")),
        published => format!("{published}/{protocol}"),
    }
}

/// Identifies a port in Compose's dialect, where ports also differ by their target and their address. The address
/// 0.0.0.0 is the same as no address.
fn compose_port_identity(port: &Node) -> String {
    let address = match text(port, "host_ip") {
        "0.0.0.0" => "",
        address => address,
    };
    format!("{} {} {address}", port_identity(port), text(port, "target"))
}

/// Returns the normalized path at which a mount, secret or config appears in the container. A relative path is resolved
/// against `directory`.
fn target(item: &Node, directory: &str) -> String {
    let written_path = match text(item, "target") {
        // The target defaults to the name of the source.
        "" => text(item, "source"),
        target => target,
    };
    let normalized: PathBuf = Path::new(directory).join(written_path).components().collect();
    normalized.display().to_string()
}

/// Returns the text of the entry `key`, or an empty string if the entry is not a scalar.
pub fn text<'a>(node: &'a Node, key: &str) -> &'a str {
    node.get(key).and_then(|node| node.text().ok()).unwrap_or_default()
}

/// The keys that can give a secret or a config its data.
const DATA_SOURCES: [&str; 3] = ["file", "environment", "content"];
