//! `/metrics` follows the conventions that `promtool check metrics` enforces.

use super::swarm::Swarm;
use super::tools::{free_addr, get};

#[test]
fn every_metric_has_help_and_only_deprecated_names_break_the_conventions() {
    let mut swarm = Swarm::empty();
    let http = free_addr();
    swarm.join(|manager| manager.arguments.extend(["--http".to_owned(), http.clone()]));
    swarm.join(|_| {});
    let (_, page) = get(&http, "/metrics");
    let mut deprecated = 0;
    for (name, kind) in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
        let help = page.lines().find_map(|line| line.strip_prefix(&format!("# HELP {name} ")));
        let help = help.unwrap_or_else(|| panic!("{name} has no help: add it to src/base/sys/metrics_text.rs"));
        if let Some(successor) = help.strip_prefix("Deprecated: use ") {
            assert!(page.contains(&format!("# TYPE {} ", successor.trim_end_matches('.'))), "{name}");
            deprecated += 1;
        } else {
            assert!(!name.ends_with("_ms") && !name.ends_with("_us"), "{name} must be in seconds");
            assert_eq!(name.ends_with("_total"), kind == "counter", "{name}");
        }
    }
    assert_eq!(deprecated, 6, "{page}");
}
