//! `docs/tutorial.md`, run from its own text.
//!
//! The hosts have no systemd or ssh. `skep install` and `skep node add` therefore become `skep run`; `guests` tests the real ones.

use crate::command::Ended;
use crate::frame::{Containers, IMAGE, Image, Load, Swarm, quote};
use crate::needs;
use crate::page::{Block, Step, parse};

#[test]
#[ignore = "slow"]
fn every_command_prints_what_the_page_shows() {
    let Some(swarm) = prepare() else { return };
    let [m1, _, m3] = &swarm.hosts;
    for step in parse(PAGE) {
        match step {
            Step::Save { name, text } => m1.write(&name, text),
            Step::SetLink(state) => swarm.lan.set_link(m3, state),
            Step::Run(block) if block.is_skipped => {}
            Step::Run(block) if block.script.starts_with("./skep install") => install(&swarm, &block.script),
            Step::Run(block) => run(&swarm, &block),
        }
    }
    for host in &swarm.hosts {
        host.until_eq("own", || host.docker("ps -a --format '{{.Names}}'").ok());
    }
}

#[test]
fn every_block_of_the_page_is_understood() {
    let blocks = Vec::from_iter(parse(PAGE).into_iter().filter_map(|step| match step {
        Step::Run(block) => Some(block),
        _ => None,
    }));
    assert_eq!(blocks.len(), PAGE.matches("```sh").count());
    assert_eq!(blocks.iter().filter(|block| block.output.is_some()).count(), PAGE.matches("```text").count());
    assert!(blocks.iter().any(|block| block.has_load && block.code != 0));
}

/// Three machines with Docker, each with a container that is not skep's.
fn prepare() -> Option<Swarm> {
    let swarm = Swarm::prepare([Containers::Engine; 3]).filter(|_| needs::tool("openssl"))?;
    Image::traefik()?.push(&swarm.lan, "library/traefik:v3.7");
    Image::nginx()?.push(&swarm.lan, "library/nginx:alpine");
    swarm.mirror_docker_hub();
    swarm.start_engines();
    for host in &swarm.hosts {
        host.docker(&format!("run -d --name own {IMAGE} sleep 100000")).ok();
    }
    swarm.hosts[0].write(".curlrc", "max-time = 10\n");
    Some(swarm)
}

fn install(swarm: &Swarm, script: &str) {
    let m1 = &swarm.hosts[0];
    let flags = |index: usize| format!("--name m{} {}", index + 1, swarm.hosts[index].container_flags());
    for line in script.lines() {
        let expanded = as_reader(swarm, &format!("echo {line}")).ok();
        match Vec::from_iter(expanded.split(' ')).as_slice() {
            ["./skep", "install", own @ ..] => m1.start_node(&format!("{} {}", flags(0), own.join(" "))),
            ["skep", "node", "add", "--role", role, targets @ ..] => {
                for target in targets {
                    let index =
                        swarm.hosts.iter().position(|host| *target == format!("root@{}", host.address)).unwrap();
                    swarm.hosts[index].join(m1, role, &flags(index));
                }
            }
            _ => panic!("nothing stands in for `{line}`"),
        }
    }
}

fn run(swarm: &Swarm, block: &Block) {
    let site = format!("{}:80", swarm.hosts[1].address);
    let load = block.has_load.then(|| Load::start(swarm.lan.outside.network(), &site));
    block.run(swarm.hosts[0].patience, |script| as_reader(swarm, script));
    if let Some(load) = load {
        load.check(&block.script);
    }
}

/// Runs a script in the reader's shell on m1, with both streams in one as on a terminal.
fn as_reader(swarm: &Swarm, script: &str) -> Ended {
    let [m1, m2, m3] = swarm.hosts.each_ref().map(|host| host.address);
    let script = quote(&script.replace("/var/lib/skep", "$SKEP_DATA_DIR"));
    swarm.hosts[0].sh(&format!("M1={m1} M2={m2} M3={m3} bash -eo pipefail -c {script} 2>&1"))
}

const PAGE: &str = include_str!("../../docs/tutorial.md");
