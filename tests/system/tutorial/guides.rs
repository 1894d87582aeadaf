//! The pages of `docs/guides`, run from their own text against the tutorial's site.
//!
//! Each guide begins where the tutorial's third step ends, and must leave the site working, so the guides run one after
//! another on the same machines. While you write a guide, set `SKEP_GUIDES` to its path to run only that one.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::{PAGE, PATIENCE, Reader, SITE, start_lan};
use crate::frame::{Lan, Receiver};
use crate::install::simulate_reboots;
use crate::page::{Step, parse};

#[test]
#[ignore = "slow"]
fn every_command_of_the_guides_prints_what_its_page_shows() {
    let Some(lan) = start_lan() else { return };
    let Some(reader) = Reader::prepare(&lan, Duration::from_secs(86_400)) else { return };
    let Some(_receiver) = Receiver::start(&lan) else { return };
    let (first_steps, _) = PAGE.split_once("\n## 4. ").unwrap();
    let mut differences = follow(&lan, &reader, first_steps);
    for host in &reader.machines {
        simulate_reboots(host);
    }
    for name in SUBDOMAINS {
        reader.pebble.point(&format!("{name}.{SITE}"), &reader.machines.each_ref().map(|host| host.address));
    }
    for path in pages() {
        println!("== {}", path.display());
        differences.extend(follow(&lan, &reader, &fs::read_to_string(&path).unwrap()));
        // The tutorial has added this note.
        reader.laptop.until_eq(true, || reader.run("curl -sSm 10 https://$SITE").stdout.contains("Buy milk"));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_block_of_the_guides_is_understood() {
    for path in pages() {
        let steps = parse(&fs::read_to_string(&path).unwrap());
        let shows_output =
            |step: &Step| matches!(step, Step::Run(block) if !block.is_skipped && block.output.is_some());
        assert!(steps.iter().any(shows_output), "{} shows the output of no command", path.display());
    }
}

/// Does what a page says, and returns the blocks whose output differs.
fn follow(lan: &Lan, reader: &Reader<'_>, page: &str) -> Vec<String> {
    let mut differences = Vec::new();
    let mut lost = None;
    for step in parse(page) {
        match step {
            Step::Save { name, text } => reader.laptop.write(&format!("notes/{name}"), text),
            Step::SetLink(state) => lan.set_link(lost.get_or_insert_with(|| reader.database_machine()), state),
            Step::Run(block) if block.is_skipped => {}
            Step::Run(block) => {
                let load = block.has_load.then(|| reader.load());
                differences.extend(block.compare(PATIENCE, |script| reader.run(script)));
                if let Some(load) = load {
                    load.check(&block.script);
                }
            }
        }
    }
    differences
}

/// Returns the paths of the pages to run.
fn pages() -> Vec<PathBuf> {
    match std::env::var("SKEP_GUIDES") {
        Ok(paths) => paths.split_whitespace().map(PathBuf::from).collect(),
        Err(_) => GUIDES.iter().map(|name| format!("{DIRECTORY}/{name}.md").into()).collect(),
    }
}

/// The names below the site's for which a guide has the reader add DNS records.
const SUBDOMAINS: [&str; 2] = ["www", "pr-12.preview"];
const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides");
/// The guides that this test runs, in order. `roll-back` comes early, because it needs the first revision.
/// `troubleshooting` is last, because it leaves a notice behind.
const GUIDES: &[&str] = &[
    "deploy",
    "roll-back",
    "https",
    "images",
    "users",
    "alerts",
    "ci",
    "data",
    "back-up",
    "machines",
    "restore",
    "troubleshooting",
];
