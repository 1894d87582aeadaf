//! `docs/guides/boards.md`, run from its own text. The first line of each block says on which machines it runs.

use std::time::Duration;

use crate::frame::{Host, IMAGE, Lan};
use crate::install::{machine, sh};
use crate::page::{Step, parse};

const PAGE: &str = include_str!("../../docs/guides/boards.md");

#[test]
#[ignore = "slow"]
fn every_command_of_the_guide_prints_what_its_page_shows() {
    let Some(lan) = Lan::start() else { return };
    let hosts = ["pi1", "pi2", "pi3", "kiosk", "pi"].map(|name| machine(&lan, name));
    for host in &hosts {
        // The machine's own `/var/lib` is an overlay, on which no container starts.
        host.sh("mkdir -p /etc/skep card /var/lib/skep; mount --bind card /var/lib/skep").ok();
        host.write("/etc/skep/registries.json", r#"{"insecure-registries": ["registry.test:5000"]}"#);
    }
    let site = format!("--stop-signal KILL {IMAGE} sh -c 'echo Welcome >index.html; exec httpd -f'");
    let page = PAGE.replace("10.0.0.", "10.90.0.").replace("sudo ", "").replace("nginx:alpine", &site);
    for step in parse(&page) {
        let Step::Run(block) = step else { panic!("the page only runs commands") };
        if block.is_skipped {
            continue;
        }
        let places: &[Host] = match block.script.lines().next().unwrap() {
            "# On the first board" => &hosts[..1],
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
