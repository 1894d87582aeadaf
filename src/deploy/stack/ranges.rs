//! Chooses one published port where a file maps a range of ports to a single target port, as in `8000-8010:80`.
//!
//! Such a range asks for any one free port in the range. See `published` under `ports` in the Compose specification.

use std::collections::BTreeSet;

use super::budget::Budget;
use super::expand::{child, entries};
use super::merge::text;
use super::node::{Node, Value, Warnings};
use skep_base::types::Status;

/// Replaces each range by one port: the lowest in the range that the stack does not publish elsewhere. Every deploy
/// therefore chooses the same port.
pub fn choose_ports(root: &mut Node, budget: &Budget, warnings: &mut Warnings) -> Result<(), Status> {
    let mut taken_ports = single_published_ports(root);
    for item in port_items(root) {
        let is_udp = uses_udp(item);
        let Some(published) = child(item, "published") else { continue };
        let Some((first, last)) = published.text().ok().and_then(parse_range) else { continue };

        let is_free = |number: &u16| !taken_ports.contains(&(*number, is_udp));
        let Some(chosen) = (first..=last).find(is_free) else {
            let error = published.error(format!("the stack publishes every port from {first} to {last} already"));
            return Err(error.with_hint("use a larger range"));
        };
        taken_ports.insert((chosen, is_udp));

        // The budget is charged for each port that the search has skipped.
        budget.spend(&published.location, usize::from(chosen - first), 0)?;
        warnings.remark(&published.location, format!("of {first}-{last}, the service publishes only port {chosen}"));
        *published = published.with_plain(chosen);
    }
    Ok(())
}

/// Returns the ports that the stack publishes as single numbers, not as ranges. Each pair is a port's number and
/// whether the port uses UDP.
fn single_published_ports(root: &mut Node) -> BTreeSet<(u16, bool)> {
    let mut ports = BTreeSet::new();
    for item in port_items(root) {
        if let Some(published) = item.get("published")
            && let Ok(number) = published.integer::<u16>()
        {
            ports.insert((number, uses_udp(item)));
        }
    }
    ports
}

/// Returns whether an item of a service's `ports` has the protocol UDP.
fn uses_udp(item: &Node) -> bool {
    text(item, "protocol").eq_ignore_ascii_case("udp")
}

/// Returns the items in the `ports` list of every service.
fn port_items(root: &mut Node) -> Vec<&mut Node> {
    let mut all_items = Vec::new();
    for service in entries(root, "services") {
        let Some(ports) = child(service, "ports") else { continue };
        if let Value::List(items) = &mut ports.value {
            all_items.extend(items);
        }
    }
    all_items
}

/// Parses `FIRST-LAST`. Returns `None` for any other text, and for a range that is empty or begins at 0.
fn parse_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-')?;
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    if first == 0 || first > last { None } else { Some((first, last)) }
}
