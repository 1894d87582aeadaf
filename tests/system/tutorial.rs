//! `docs/tutorial.md`, run from its own text.
//!
//! A `yaml` block is saved under the name in its first line. An `sh` block is run, and must succeed. A `text` block is the output
//! of the `sh` block before it, where `...` stands for any text. A comment `<!-- test: WORD, ... -->` applies to the next `sh` block:
//!
//! | Word | Meaning |
//! |---|---|
//! | `skip` | The block cannot run here. |
//! | `repeat` | The block only reads, and is repeated until its output matches. |
//! | `load` | No request to the site may fail while the block runs. |
//! | `exit N` | The block must exit with N. |
//!
//! `<!-- test: disconnect m3 -->` and `<!-- test: reconnect m3 -->` do what the page asks the reader to do by hand.
//!
//! The hosts have no systemd or ssh. `skep install` and `skep node add` therefore become `skep run`; `guests` tests the real ones.

use std::time::{Duration, Instant};

use regex_lite::Regex;

use crate::command::Ended;
use crate::frame::{Containers, IMAGE, Image, Load, Swarm, quote};
use crate::needs;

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

#[test]
fn only_three_dots_stand_for_other_output() {
    assert!(matches("a.b\n...\nend", "a.b\none\ntwo\nend\n"));
    for other in ["axb\none\nend", "first\na.b\none\nend", "a.b\none\nend\nlast"] {
        assert!(!matches("a.b\n...\nend", other), "{other}");
    }
}

enum Step {
    Save {
        name: String,
        text: String,
    },
    Run(Block),
    /// That of m3, to `up` or `down`.
    SetLink(&'static str),
}

#[derive(Default)]
struct Block {
    script: String,
    output: Option<String>,
    code: i32,
    is_skipped: bool,
    is_repeated: bool,
    has_load: bool,
}

fn parse(page: &str) -> Vec<Step> {
    let (mut steps, mut next, mut lines) = (Vec::new(), Block::default(), page.lines());
    while let Some(line) = lines.next() {
        if let Some(comment) = line.strip_prefix("<!-- test: ") {
            for word in comment.trim_end_matches(" -->").split(", ") {
                match word {
                    "skip" => next.is_skipped = true,
                    "repeat" => next.is_repeated = true,
                    "load" => next.has_load = true,
                    "disconnect m3" => steps.push(Step::SetLink("down")),
                    "reconnect m3" => steps.push(Step::SetLink("up")),
                    _ => next.code = word.strip_prefix("exit ").expect(line).parse().unwrap(),
                }
            }
        } else if let Some(kind) = line.strip_prefix("```") {
            let text = Vec::from_iter(lines.by_ref().take_while(|line| *line != "```")).join("\n") + "\n";
            match (kind, steps.last_mut()) {
                ("sh", _) => steps.push(Step::Run(Block { script: text, ..std::mem::take(&mut next) })),
                ("text", Some(Step::Run(block))) => block.output = Some(text),
                ("yaml", _) => {
                    let name = text.lines().next().unwrap().strip_prefix("# ").expect("a file begins with its name");
                    steps.push(Step::Save { name: name.to_owned(), text });
                }
                _ => panic!("a block of the kind {kind:?} has no meaning here:\n{text}"),
            }
        }
    }
    steps
}

fn matches(shown: &str, printed: &str) -> bool {
    let pattern = Vec::from_iter(shown.trim_end().split("...").map(regex_lite::escape)).join(".*");
    Regex::new(&format!("(?s)^{pattern}$")).unwrap().is_match(printed.trim_end())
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
    let deadline = Instant::now() + swarm.hosts[0].patience;
    print!("{}", block.script);
    loop {
        let Ended { code, stdout, .. } = as_reader(swarm, &block.script);
        if code == Some(block.code) && block.output.as_ref().is_none_or(|shown| matches(shown, &stdout)) {
            println!("{stdout}");
            break;
        }
        assert!(
            block.is_repeated && Instant::now() < deadline,
            "unlike the page, it exited with {code:?} after:\n{stdout}"
        );
        std::thread::sleep(Duration::from_secs(1));
    }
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
