//! Decides whether a node can run the image of a task.
//!
//! The platforms of a placement have two forms. An entry without a system is an architecture of a Linux image, such as
//! `arm/v7`, and admits each node that can run it. An entry with a system is what Docker's client writes. As in Swarm it
//! admits only that very processor, so an upgrade gives such a service no further node and takes none away.

use super::architecture;
use skep_base::image::platform::Platform;
use skep_base::types::object::{self, Node, TaskSpec};

/// Whether the node can run one of the platforms of a spec, or the spec names none.
pub fn has_platform(spec: &TaskSpec, node: &Node) -> bool {
    let entries = of_spec(spec);
    let processor = architecture(&node.description.architecture);
    // This is asked for each task, so the usual answer decodes no facts.
    let is_usual = |it: &object::Platform| it.os.is_empty() && it.architecture == "amd64" && processor == "amd64";
    if entries.is_empty() || entries.iter().any(is_usual) {
        return true;
    }
    let abilities = std::cell::LazyCell::new(|| Abilities::of(node));
    let fits = |wanted: &str, actual: &str| wanted.is_empty() || wanted.eq_ignore_ascii_case(actual);
    entries.iter().any(|entry| match Platform::of_entry(entry) {
        Some(image) => abilities.runs(&image),
        None => fits(&entry.os, &node.description.os) && fits(architecture(&entry.architecture), processor),
    })
}

pub fn of_spec(spec: &TaskSpec) -> &[object::Platform] {
    spec.placement.as_ref().map_or(&[], |placement| &placement.platforms)
}

/// Returns the platform for which an image of this node is built. A node that has not reported has none.
pub fn of_node(node: &Node) -> Option<Platform> {
    let native = Abilities::of(node).native;
    (!native.architecture.is_empty()).then(|| native.baseline())
}

/// Lists the platforms of a spec for people.
pub fn describe(spec: &TaskSpec) -> String {
    let text = |entry: &object::Platform| match Platform::of_entry(entry) {
        Some(platform) => platform.to_string(),
        None => format!("{}/{}", entry.os, entry.architecture),
    };
    of_spec(spec).iter().map(text).collect::<Vec<_>>().join(" or ")
}

struct Abilities {
    native: Platform,
    emulated: Vec<String>,
}

impl Abilities {
    fn of(node: &Node) -> Self {
        let stated = node.description.platforms();
        let native = match stated.native {
            Some(text) => Platform::parse(&text),
            None => Platform::of_machine(&node.description.architecture),
        };
        Self { native, emulated: stated.emulated }
    }

    fn runs(&self, image: &Platform) -> bool {
        self.native.rank(image).is_some() || self.emulated.iter().any(|it| Platform::parse(it).emulates(image))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{NodeId, Role};

    /// `node` is the output of `uname -m`, and then what the node states: its own platform, and those that it emulates.
    fn check(node: &str, entry: object::Platform) -> bool {
        let mut words = node.split(' ').map(str::to_owned);
        let mut node = Node::new(NodeId(1), Role::Worker);
        node.description.os = "linux".to_owned();
        node.description.architecture = words.next().unwrap_or_default();
        node.description.update_facts(|facts| {
            facts.platforms.native = words.next();
            facts.platforms.emulated = words.collect();
        });
        let mut spec = TaskSpec::default();
        spec.placement.get_or_insert_default().platforms.push(entry);
        has_platform(&spec, &node)
    }

    #[test]
    fn a_node_runs_its_own_platform_older_ones_and_those_that_it_emulates() {
        for (node, image, runs) in [
            ("x86_64", "linux/386", true),
            ("x86_64", "linux/amd64/v3", true),
            ("x86_64 linux/amd64/v2", "linux/amd64/v3", false),
            ("x86_64", "windows/amd64", false),
            ("i686", "linux/amd64", false),
            ("aarch64", "linux/arm64/v8", true),
            ("aarch64", "linux/arm/v7", true),
            ("armv6l", "linux/arm/v7", false),
            ("aarch64 linux/arm/v8", "linux/arm64", false),
            ("aarch64 linux/arm64", "linux/amd64", false),
            ("aarch64 linux/arm64 linux/amd64", "linux/amd64", true),
            ("aarch64 linux/arm64 linux/amd64", "linux/386", false),
        ] {
            assert_eq!(check(node, Platform::parse(image).entry()), runs, "{image} on {node}");
        }
    }

    #[test]
    fn an_entry_of_dockers_client_admits_the_nodes_that_swarm_does() {
        let entry = |name: &str| object::Platform { architecture: name.to_owned(), os: "linux".to_owned() };
        assert!(!check("aarch64 linux/arm64 linux/amd64", entry("amd64")));
        assert!(check("aarch64 linux/arm/v8", entry("arm64")));
    }
}
