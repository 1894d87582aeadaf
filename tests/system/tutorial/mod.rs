//! `docs/start/tutorial.md`, run from its own text on a laptop with Docker and three machines without it.
//!
//! The commands, ssh and the example project are the real ones. Scripts stand in for systemd and `apt-get`, and Pebble for
//! Let's Encrypt. The base images are made of this machine's programs, so the Dockerfile's `pip` installs nothing.
//!
//! The install script gives the laptop `SKEP_CLIENT_BIN`, which has the same `cfg` as a Mac's skep. That downloads the machines'
//! binary from the same local server of releases. Without the variable, the laptop gets the node's binary, which copies itself.

mod guides;
mod laptop;
mod one_machine;
mod speed;
mod usage;

use std::time::Duration;

use serde_json::Value;

use self::laptop::{new_machine, run_in, start_laptop};
use crate::command::Ended;
use crate::frame::{Bucket, Host, Https, IMAGE, Image, Lan, Load, Pebble, Receiver, quote};
use crate::needs;
use crate::page::{Block, Step, parse};

#[test]
#[ignore = "slow"]
fn every_command_prints_what_the_page_shows() {
    let Some(lan) = start_lan() else { return };
    let Some(reader) = Reader::prepare(&lan, Duration::from_secs(86_400)) else { return };
    let Some(receiver) = Receiver::start(&lan) else { return };
    let mut lost = None;
    let mut messages = 0;
    let mut differences = Vec::new();
    for step in parse(PAGE) {
        match step {
            Step::Save { .. } => {}
            Step::SetLink(state) => lan.set_link(lost.get_or_insert_with(|| reader.database_machine()), state),
            Step::Run(block) if block.is_skipped => {}
            Step::Run(block) => {
                let load = block.has_load.then(|| reader.load());
                differences.extend(block.compare(PATIENCE, |script| reader.run(script)));
                load.inspect(|load| load.check(&block.script));
                messages += usize::from(block.has_message);
                lan.outside.until_eq(messages, || alerts_of_nodes(&receiver).len());
            }
        }
    }
    assert_eq!(alerts_of_nodes(&receiver), ["open", "ended"]);
    println!("{}", receiver.bodies("phone").join("\n"));
    for host in &reader.machines {
        assert_eq!(host.sh("ls -A /var/lib/skep; ! pgrep -a 'postgres|python3|haproxy'").ok(), "");
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_block_of_the_page_is_understood_and_its_file_is_that_of_the_example() {
    let mut blocks = Vec::new();
    let mut files = Vec::new();
    for step in parse(PAGE) {
        match step {
            Step::Run(block) => blocks.push(block),
            Step::Save { text, .. } => files.push(text),
            Step::SetLink(_) => {}
        }
    }
    assert_eq!(blocks.len(), PAGE.matches("```sh").count());
    assert_eq!(blocks.iter().filter(|block| block.output.is_some()).count(), PAGE.matches("```text").count());
    assert!(blocks.iter().any(|block| block.has_load && block.code != 0));
    assert_eq!(files, [concat!("# compose.yaml\n", include_str!("../../../docs/examples/notes/compose.yaml"))]);
}

/// An interactive zsh takes `#` for an argument, and the `sed -i` of macOS takes the next word for a suffix.
#[test]
fn no_block_has_a_comment_or_a_sed_that_fails_on_a_mac() {
    for page in [PAGE, one_machine::PAGE] {
        for step in parse(page) {
            let Step::Run(Block { script, .. }) = step else { continue };
            assert!(!script.contains('#') && !script.contains("sed -i "), "{script}");
        }
    }
}

#[test]
fn a_reader_who_has_left_out_the_packages_is_told_to_install_crun() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    m.skep(&format!("service create -d --name web {IMAGE} sleep 1000")).ok();
    m.until_says("service why web", "`skep install --install-packages` adds crun");
}

/// `None` if the machine lacks a program.
fn start_lan() -> Option<Lan> {
    let mut lan = ["docker", "dockerd", "haproxy", "sshd"].into_iter().all(needs::tool).then(Lan::start)??;
    lan.outside.patience = PATIENCE;
    Some(lan)
}

/// The status of each, in the order of their arrival.
fn alerts_of_nodes(receiver: &Receiver<'_>) -> Vec<Value> {
    let messages = receiver.bodies("phone").into_iter().map(|body| serde_json::from_str::<Value>(&body).unwrap());
    let alerts = messages.flat_map(|message| message["alerts"].as_array().unwrap().clone());
    alerts
        .filter(|alert| alert["kind"] == "node-down" && alert["again"].is_null())
        .map(|alert| alert["status"].clone())
        .collect()
}

/// What the page's first step asks for.
struct Reader<'a> {
    machines: [Host; 3],
    laptop: Host,
    pebble: Pebble<'a>,
    bucket: Bucket<'a>,
}

impl<'a> Reader<'a> {
    fn prepare(lan: &'a Lan, certificate_lifetime: Duration) -> Option<Self> {
        let pebble = Pebble::start(lan, certificate_lifetime)?;
        let bucket = Bucket::start(lan)?;
        Image::python()?.push(lan, "library/python:3.13-alpine");
        let postgres = Image::postgres_in("/var/lib/postgresql/data")?;
        postgres.write("/start", START_POSTGRES);
        postgres.push(lan, "library/postgres:17");

        let laptop = start_laptop(lan);
        run_in(&laptop, ".", "curl -fsSL $REPO/releases/latest/download/install.sh | sh").ok();
        laptop.start_engine();
        let project = quote(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/examples/notes"));
        laptop.sh(&format!("cp -r {project} {}/s3.env .", lan.outside.path().display())).ok();
        let machines = ["m1", "m2", "m3"].map(|name| new_machine(lan, name, &laptop));
        pebble.point(SITE, &machines.each_ref().map(|host| host.address));
        Some(Self { machines, laptop, pebble, bucket })
    }

    /// Runs a script in the reader's shell, which has the variables of the page's first step.
    fn run(&self, script: &str) -> Ended {
        let [m1, m2, m3] = self.machines.each_ref().map(|host| host.address);
        let bucket = Bucket::ADDRESS;
        let hook = Receiver::url("phone");
        let root = self.pebble.root_file();
        let variables = format!("M1=root@{m1} M2=root@{m2} M3=root@{m3} SITE={SITE} EMAIL=op@{SITE} BUCKET={bucket}");
        let script = script.replace("https enable", &format!("https enable {}", self.pebble.flags()));
        run_in(&self.laptop, "notes", &format!("export CURL_CA_BUNDLE={root}; {variables} HOOK={hook}\n{script}"))
    }

    fn load(&self) -> Load {
        let client = Https::new(&self.laptop, self.machines[1].address, &self.pebble.root_file());
        // A POST to any other path would add a note.
        Load::posts(&client, &format!("{SITE}/health"))
    }

    fn database_machine(&self) -> &Host {
        let volumes = self.run("skep --json volume ls").json();
        self.machines.iter().find(|host| volumes[0]["node"] == host.name).unwrap()
    }
}

const PAGE: &str = include_str!("../../../docs/start/tutorial.md");
const SITE: &str = "notes.test";
const PATIENCE: Duration = Duration::from_secs(300);
/// It asks for the password, as the official image does.
const START_POSTGRES: &str = "export PGDATA=/var/lib/postgresql/data
    [ -e $PGDATA/PG_VERSION ] || {
        initdb -N -E UTF8 --pwfile $POSTGRES_PASSWORD_FILE && echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
    }
    exec postgres -i -k /tmp";
