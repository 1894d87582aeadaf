//! Marks the packets that a flowtable of the host's firewall forwards, so that the `filters` of a container pass them.
//!
//! A flowtable takes the packets of an established connection as they arrive, and skips every later chain. A table therefore marks
//! the packets that arrive on a flowtable's links, and unmarks those that reach `prerouting`. Only offloaded packets keep the mark.
//! Both rules are in one table, so a flush never leaves just the first. A host without flowtables gets no table.

use std::collections::BTreeSet;
use std::io;

use serde_json::Value;

use super::rules::CHECKED_MARK;
use crate::linux::net::{has_chain, nft};
use crate::linux::programs;
use crate::network::overlay::names::node_tag;
use skep_base::types::NodeId;

/// Changes nothing if the table is right, because each change of the host's rules leads here again.
pub fn set(node: NodeId, is_wanted: bool) -> io::Result<()> {
    let table = format!("inet skep-{}-offload", node_tag(node));
    let links = if is_wanted { flowtable_links() } else { BTreeSet::new() };
    let is_marked = |link: &String| has_chain(&table, &format!("mark-{link}"));
    let is_right = has_chain(&table, UNMARK) != links.is_empty() && links.iter().all(is_marked);
    if is_right { Ok(()) } else { nft(&script(&table, &links)) }
}

/// `nft` parses the names, so odd ones are left out.
fn flowtable_links() -> BTreeSet<String> {
    let listing = programs::run("nft", &["--json", "--terse", "list", "flowtables"], "").unwrap_or_default();
    let listing: Value = serde_json::from_slice(listing.as_bytes()).unwrap_or_default();
    let fields = listing["nftables"].as_array().into_iter().flatten().map(|object| &object["flowtable"]["dev"]);
    // A single link is not in an array.
    let links = fields.flat_map(|field| field.as_array().map_or(std::slice::from_ref(field), Vec::as_slice));
    let is_word = |name: &&str| name.chars().all(|it| it.is_ascii_alphanumeric() || "_-.".contains(it));
    links.filter_map(Value::as_str).filter(is_word).map(str::to_owned).collect()
}

fn script(table: &str, links: &BTreeSet<String>) -> String {
    let chain = |name: &str, hook: &str, old: u32, new: u32| {
        let rule = format!("meta protocol ip meta mark {old} meta mark set {new}");
        format!("table {table} {{\nchain {name} {{\ntype filter hook {hook} priority {FIRST};\n{rule}\n}}\n}}\n")
    };
    let mut script = format!("add table {table}\ndelete table {table}\n");
    script.extend((!links.is_empty()).then(|| chain(UNMARK, "prerouting", CHECKED_MARK, 0)));
    for link in links {
        script += &chain(&format!("mark-{link}"), &format!("ingress device \"{link}\""), 0, CHECKED_MARK);
    }
    script
}

const UNMARK: &str = "unmark";
/// Before any flowtable, and before any chain of `prerouting` that reads marks.
const FIRST: i32 = -2_000_000_000;
