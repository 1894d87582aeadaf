//! `docs/guides/boards.md`, run from its own text. The first line of each block says on which machines it runs.

use std::time::Duration;

use crate::frame::{Host, IMAGE, Lan};
use crate::install::{machine, sh};
use crate::page::{Step, parse};

const PAGE: &str = include_str!("../../docs/guides/boards.md");
const LATER: &str = "## If the third board arrives later";
const LAST_BOARD: &str = "## Keep a shop working on its last board";

#[test]
#[ignore = "slow"]
fn every_command_of_the_guide_prints_what_its_page_shows() {
    let Some(lan) = Lan::start() else { return };
    let hosts = ["pi1", "pi2", "pi3", "kiosk", "pi"].map(|name| board(&lan, name));
    follow(&hosts, &PAGE.replace(section(LATER), "").replace(section(LAST_BOARD), ""));
}

#[test]
#[ignore = "slow"]
fn a_third_board_joins_later_as_the_guide_says() {
    let Some(lan) = Lan::start() else { return };
    let hosts = ["pi1", "pi2", "pi3"].map(|name| board(&lan, name));
    for host in &hosts {
        host.write("secret", SECRET);
    }
    follow(&hosts, section(LATER));
}

#[test]
#[ignore = "slow"]
fn the_shop_of_the_guide_works_on_its_last_board_also_after_a_boot() {
    let Some(lan) = Lan::start() else { return };
    let mut hosts = ["pi1", "pi2", "pi3"].map(|name| lan.host(name));
    let run = "skep run --containers builtin --boot-alone --founders 10.90.0.1,10.90.0.2,10.90.0.3 --founder-secret-file secret";
    for host in &hosts {
        host.write("secret", SECRET);
        host.spawn("node", run);
    }
    hosts[0].until("skep status | grep '3 voters'");
    let Some(Step::Save { name, text }) = parse(section(LAST_BOARD)).pop() else { panic!("the section has a file") };
    let program = |script: &str| format!("{IMAGE}\n    stop_signal: KILL\n    command: [sh, -c, '{script}']");
    let front = program("exec nc -ll -p 80 -e nc db 5432");
    let db = program("echo sold >index.html; exec httpd -f -p 5432");
    hosts[0].write(&format!("shop/{name}"), text.replace("example/till", &front).replace("postgres:17", &db));
    hosts[0].sh("cd shop; skep up").ok();

    hosts.sort_by_key(|host| host.processes("httpd -f -p 5432"));
    let [first, second, last] = &mut hosts;
    let sales = format!("for sale in $(seq 12); do curl -fs -m 2 {}:8080 | grep sold; done", last.address);
    lan.outside.until(&sales);
    for host in [&*first, &*second] {
        lan.set_link(host, "down");
    }
    lan.outside.until(&sales);
    lan.reboot(last);
    last.spawn("node", run);
    lan.outside.until(&sales);
}

const SECRET: &str = "q3JxT0mYb7Zk1VwLp9RfAg==\n";

/// Returns the text from a heading to the next one.
fn section(heading: &str) -> &'static str {
    let rest = &PAGE[PAGE.find(heading).unwrap()..];
    &rest[..rest.find("\n## ").unwrap_or(rest.len())]
}

fn board(lan: &Lan, name: &str) -> Host {
    let host = machine(lan, name);
    // The machine's own `/var/lib` is an overlay, on which no container starts.
    host.sh("mkdir -p /etc/skep card /var/lib/skep; mount --bind card /var/lib/skep").ok();
    host.write("/etc/skep/registries.json", r#"{"insecure-registries": ["registry.test:5000"]}"#);
    host
}

fn follow(hosts: &[Host], page: &str) {
    let site = format!("--stop-signal KILL {IMAGE} sh -c 'echo Welcome >index.html; exec httpd -f'");
    let page = page.replace("10.0.0.", "10.90.0.").replace("sudo ", "").replace("nginx:alpine", &site);
    for step in parse(&page) {
        let Step::Run(block) = step else { panic!("the page only runs commands") };
        if block.is_skipped {
            continue;
        }
        let places: &[Host] = match block.script.lines().next().unwrap() {
            "# On the first board" => &hosts[..1],
            "# On the first two" => &hosts[..2],
            "# On the third board" => &hosts[2..3],
            "# On the other two" => &hosts[1..3],
            "# On the worker" => &hosts[3..4],
            "# On the board" => &hosts[4..],
            other => panic!("{other:?} names no machine"),
        };
        for host in places {
            block.run(Duration::from_secs(120), |script| sh(host, &format!("exec 2>&1\n{script}")));
        }
        // The reader carries these files from the first board to the others.
        for file in ["secret", "token"] {
            if let Ok(contents) = std::fs::read(hosts[0].path().join(file)) {
                for host in &hosts[1..] {
                    host.write(file, &contents);
                }
            }
        }
    }
}
