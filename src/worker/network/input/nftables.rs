//! Reads the tables of nftables in the format of libnftables-json(5), and writes the command that opens ports.

use std::ops::RangeInclusive;

use serde_json::Value;

use super::table::{Condition, Opening, Rule, Table, Verdict};
use crate::linux::programs;

/// A base chain that sees the IPv4 packets for this machine.
pub struct InputChain {
    /// The family and the name of its table.
    pub table: String,
    pub name: String,
}

impl InputChain {
    pub fn read_table(&self) -> Table {
        parse(&list(&format!("table {}", self.table)))
    }

    pub fn command(&self, opening: &Opening) -> String {
        let Self { table, name } = self;
        let source = opening.source.as_ref().map(|source| format!(" ip saddr {source}")).unwrap_or_default();
        format!("nft insert rule {table} {name}{source} {} dport {} accept", opening.protocol, opening.range('-'))
    }
}

/// Leaves out the chains of skep and firewalld, and those whose names `nft` or a shell would not take for one word.
pub fn input_chains() -> Vec<InputChain> {
    let is_word = |name: &str| name.chars().all(|it| it.is_ascii_alphanumeric() || "_-./".contains(it));
    let mut chains = Vec::new();
    for chain in objects(&list("chains"), "chain") {
        let [family, table, name] = ["family", "table", "name"].map(|key| text(&chain[key]));
        let sees_input = chain["hook"] == "input" && (family == "ip" || family == "inet");
        let is_foreign = table != "firewalld" && !table.starts_with("skep-");
        if sees_input && is_foreign && is_word(&table) && is_word(&name) {
            chains.push(InputChain { table: format!("{family} {table}"), name });
        }
    }
    chains
}

fn list(what: &str) -> Value {
    let listing = programs::run("nft", &["--json", "--terse", "list", what], "").unwrap_or_default();
    serde_json::from_slice(listing.as_bytes()).unwrap_or_default()
}

fn parse(listing: &Value) -> Table {
    let mut table = Table::default();
    for chain in objects(listing, "chain") {
        table.0.entry(text(&chain["name"])).or_default().drops_by_policy = chain["policy"] == "drop";
    }
    for rule in objects(listing, "rule") {
        table.0.entry(text(&rule["chain"])).or_default().rules.extend(parse_rule(elements(&rule["expr"])));
    }
    table
}

/// A map of verdicts becomes a rule for each of its entries.
fn parse_rule(statements: &[Value]) -> Vec<Rule> {
    let Some((last, earlier)) = statements.split_last() else { return Vec::new() };
    let conditions = || earlier.iter().flat_map(parse_conditions);
    let map = &last["vmap"];
    let Some(entries) = map["data"]["set"].as_array() else {
        return vec![Rule { conditions: conditions().collect(), verdict: parse_verdict(last) }];
    };
    let of_entry = |entry: &Value| Rule {
        conditions: conditions().chain(parse_match(&map["key"], &entry[0], false)).collect(),
        verdict: parse_verdict(&entry[1]),
    };
    entries.iter().map(of_entry).collect()
}

fn parse_verdict(statement: &Value) -> Verdict {
    match kind(statement) {
        "drop" | "reject" => Verdict::Drop,
        "return" => Verdict::Return,
        "jump" => Verdict::Jump(text(&statement["jump"]["target"])),
        "counter" | "log" | "limit" | "match" | "continue" => Verdict::Continue,
        _ => Verdict::MayAccept,
    }
}

fn parse_conditions(statement: &Value) -> Vec<Condition> {
    let test = &statement["match"];
    match test["op"].as_str() {
        Some(operator @ ("==" | "in" | "!=")) => parse_match(&test["left"], &test["right"], operator == "!="),
        _ if matches!(kind(statement), "counter" | "log") => Vec::new(),
        _ => vec![Condition::Unknown],
    }
}

/// Returns what the header of the field implies, and the comparison itself.
fn parse_match(left: &Value, right: &Value, is_negated: bool) -> Vec<Condition> {
    let implied = match left["payload"]["protocol"].as_str() {
        Some(name @ ("tcp" | "udp" | "icmp" | "icmpv6" | "igmp" | "ip6")) => {
            Condition::Protocols(vec![name.to_owned()])
        }
        _ => Condition::Fixed(true),
    };
    let values = elements(right);
    let source = kind(left);
    let field = left[source]["field"].as_str().or(left[source]["key"].as_str()).unwrap_or_default();
    let is_named_set = right.as_str().is_some_and(|name| name.starts_with('@'));
    let compared = match (source, field) {
        _ if is_named_set => Condition::Unknown,
        ("payload", "dport") => {
            let ranges: Option<Vec<_>> = values.iter().map(parse_range).collect();
            ranges.map_or(Condition::Unknown, Condition::Ports)
        }
        ("payload", "protocol") | ("meta", "l4proto") => Condition::Protocols(values.iter().map(text).collect()),
        ("ct", "state") if values.iter().all(Value::is_string) => {
            Condition::Fixed(values.iter().any(|state| state == "new"))
        }
        ("meta", "iif" | "iifname") if right == "lo" => Condition::Fixed(false),
        _ => Condition::Unknown,
    };
    vec![implied, compared.negated_if(is_negated)]
}

fn parse_range(value: &Value) -> Option<RangeInclusive<u16>> {
    let port = |value: &Value| u16::try_from(value.as_u64()?).ok();
    let ends = elements(value.get("range").unwrap_or(value));
    Some(port(ends.first()?)?..=port(ends.last()?)?)
}

/// Returns the elements of a set or a list. Any other value is its own only element.
fn elements(value: &Value) -> &[Value] {
    let inner = value.get("set").unwrap_or(value);
    inner.as_array().map_or(std::slice::from_ref(inner), Vec::as_slice)
}

/// A statement or an expression is an object with one key.
fn kind(value: &Value) -> &str {
    value.as_object().and_then(|object| object.keys().next()).map_or("", String::as_str)
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn objects<'a>(listing: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    elements(&listing["nftables"]).iter().filter_map(move |object| object.get(kind))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns which of the ports 22, 80 and 443 a chain with one rule closes.
    fn check(policy: &str, rule: Value) -> String {
        let chain = json!({"chain": {"name": "in", "policy": policy}});
        let table = parse(&json!({"nftables": [chain, {"rule": {"chain": "in", "expr": rule}}]}));
        let closed = table.closed("in", &[22, 80, 443].map(Opening::tcp));
        closed.iter().map(|opening| opening.range('-')).collect::<Vec<_>>().join(" ")
    }

    fn port(protocol: &str, operator: &str, right: Value) -> Value {
        let left = json!({"payload": {"protocol": protocol, "field": "dport"}});
        json!({"match": {"op": operator, "left": left, "right": right}})
    }

    #[test]
    fn a_port_is_closed_unless_a_rule_may_admit_it() {
        let some = json!({"set": [22, {"range": [400, 500]}]});
        assert_eq!(check("drop", json!([port("tcp", "==", some), {"accept": null}])), "80");
        assert_eq!(check("drop", json!([port("tcp", "==", json!("@web")), {"accept": null}])), "");
        assert_eq!(check("drop", json!([port("udp", "!=", json!(53)), {"accept": null}])), "22 80 443");
        assert_eq!(check("accept", json!([port("tcp", "!=", json!(22)), {"counter": {}}, {"reject": {}}])), "80 443");
    }

    #[test]
    fn a_map_of_verdicts_is_followed() {
        let by_state = |state: &str| {
            let entries = json!([["invalid", {"drop": null}], [state, {"accept": null}]]);
            check("drop", json!([{"vmap": {"key": {"ct": {"key": "state"}}, "data": {"set": entries}}}]))
        };
        assert_eq!(by_state("established"), "22 80 443");
        assert_eq!(by_state("new"), "");
    }
}
