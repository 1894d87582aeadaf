//! `docs/guides/replication.md`, run from its own text while a client writes numbered rows.
//!
//! The example project is the real one. Its base image is made of this machine's programs, so the Dockerfile installs nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::command::Ended;
use crate::frame::{Host, Image, Lan, Runtime, quote, run_alone};
use crate::needs;
use crate::page::{Block, Step, parse};

#[test]
#[ignore = "slow"]
fn postgres_outlives_its_machine_and_a_dropped_table_comes_back() {
    run_alone();
    let Some(lan) = Lan::start() else { return };
    let Some(machines) = start_swarm(&lan) else { return };
    follow(&machines[0], "Deploy the example");
    machines[0].kill("engine", "TERM");
    let passwords = machines[0].sh("cat postgres-ha/.env").ok();
    for host in &machines[1..] {
        host.write("postgres-ha/.env", &passwords);
    }

    follow(&machines[0], "Lose a machine");
    let lost_slot = primary_slot(&machines[0]);
    let pg_volume = format!("ha-pg-{lost_slot}");
    let lost_name = node_of(&machines[0], &pg_volume);
    let etcd_volume = format!("ha-etcd-{}", etcd_slot(&machines[0], &lost_name));
    let (lost, survivors): (Vec<_>, Vec<_>) = machines.into_iter().partition(|host| host.name == lost_name);
    let manager = &survivors[0];
    let _logs = LogsOnFailure(manager);
    let writer = Writer::start(manager);
    // With the link down first, the dying programs close no connection.
    lan.set_link(&lost[0], "down");
    drop(lost);
    writer.wait_for_commits();
    println!("Writes paused for {:.1} s.", writer.longest_pause_s());

    let m4 = machine(&lan, "m4");
    let variables = format!("LOST={lost_name} ETCD_VOLUME={etcd_volume} PG_VOLUME={pg_volume}");
    for block in blocks("Replace the machine") {
        if block.is_skipped {
            m4.join(manager, "manager", NODE_FLAGS);
        } else {
            block.run(PATIENCE, |script| shell(manager, &variables, script));
        }
    }
    writer.wait_for_commits();
    let saved = writer.acknowledged();
    assert_has_rows(manager, &saved);

    the_dropped_table_comes_back(manager, lost_slot);
    writer.wait_for_commits();
    assert_has_rows(manager, &saved);

    // After the loss of all machines, PostgreSQL has its data and etcd has none.
    manager.skep("stack stop ha").ok();
    for host in survivors.iter().chain([&m4]) {
        host.sh("rm -r $(find data -path '*/ha-etcd-*' -name member)").ok();
    }
    manager.skep("stack start --detach ha").ok();
    // These machines are not new, so they notice that their volumes have lost all files.
    for slot in 1..=3 {
        let remedy = format!("volume accept ha-etcd-{slot}");
        manager.until_says("service ps --no-trunc ha_etcd", &remedy);
        manager.skep(&remedy).ok();
    }
    manager.skep("stack start ha").ok();
    manager.until_eq("quorum\nquorum", || sql(manager, "select sync_state from pg_stat_replication"));
    assert_has_rows(manager, &saved);
}

/// Returns `None` if the machine lacks a program. The first host has Docker, for the build.
fn start_swarm(lan: &Lan) -> Option<[Host; 3]> {
    if !["docker", "dockerd", "restic"].into_iter().all(needs::tool) {
        return None;
    }
    let requirement = DOCKERFILE.split('"').find(|word| word.starts_with("patroni[")).unwrap();
    let image = Image::patroni(requirement)?;
    let machines = ["m1", "m2", "m3"].map(|name| machine(lan, name));
    let [m1, others @ ..] = &machines;
    m1.start_engine_with("--iptables=false");
    m1.docker(&format!("load -i {}", image.archive("debian:12-slim"))).ok();
    m1.start_node(NODE_FLAGS);
    for host in others {
        host.join(m1, "manager", NODE_FLAGS);
    }
    m1.until_eq(3, || m1.rows("members").iter().filter(|member| member["role"] == "voter").count());
    m1.skep(&format!("backup enable {}/backups --key-file recovery.key", lan.outside.path().display())).ok();
    Some(machines)
}

fn machine(lan: &Lan, name: &str) -> Host {
    let mut host = lan.host_with(name, Runtime::Runc);
    host.patience = PATIENCE;
    host.sh(&format!("cp -r {} .", quote(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/examples/postgres-ha")))).ok();
    host
}

fn the_dropped_table_comes_back(manager: &Host, replaced_slot: u32) {
    let blocks = blocks("Bring back a dropped table");
    let (mistake, remedy) = blocks.split_first().unwrap();
    mistake.run(PATIENCE, |script| shell(manager, "", script));
    let time = manager.sh("date -u +TIME=%FT%TZ").ok();

    // A real backup is older, so etcd remembers a later position, a later timeline and another primary.
    sql(manager, "select pg_switch_wal()");
    // The candidate has a new address, which the primary must know at once.
    manager.skep(&format!("exec ha_pg patronictl switchover --force --candidate pg{replaced_slot}")).ok();
    manager.until_eq(replaced_slot, || primary_slot(manager));

    for block in remedy {
        block.run(PATIENCE, |script| shell(manager, &time, script));
    }
}

fn follow(host: &Host, heading: &str) {
    for block in blocks(heading) {
        block.run(PATIENCE, |script| shell(host, "", script));
    }
}

/// Returns the commands under a heading of the page.
fn blocks(heading: &str) -> Vec<Block> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let mut blocks = Vec::new();
    for step in parse(section) {
        if let Step::Run(block) = step {
            blocks.push(block);
        }
    }
    blocks
}

/// Runs a script in the project's directory, with both streams in one as on a terminal.
fn shell(host: &Host, variables: &str, script: &str) -> Ended {
    host.sh(&format!("cd postgres-ha; exec 2>&1; {variables}\n{script}"))
}

/// Repeats a query until the primary answers it.
fn sql(manager: &Host, query: &str) -> String {
    manager.until(&format!("skep exec ha_pg sql -tAc {}", quote(query)))
}

fn primary_slot(manager: &Host) -> u32 {
    let query = "skep exec ha_pg patronictl dsn --role primary | grep -o 'pg[.][1-3]'";
    manager.until(query).strip_prefix("pg.").unwrap().parse().unwrap()
}

fn etcd_slot(manager: &Host, node: &str) -> u32 {
    (1..=3).find(|slot| node_of(manager, &format!("ha-etcd-{slot}")) == node).unwrap()
}

fn node_of(manager: &Host, volume: &str) -> String {
    let row = manager.rows("volume ls").into_iter().find(|row| row["name"] == volume).unwrap();
    row["node"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_has_rows(manager: &Host, expected: &BTreeSet<u64>) {
    let stored = sql(manager, "select number from numbers").lines().map(|line| line.parse().unwrap()).collect();
    let missing: Vec<_> = expected.difference(&stored).collect();
    assert!(missing.is_empty(), "these acknowledged rows are missing: {missing:?}");
    println!("All {} acknowledged rows are there.", expected.len());
}

/// Prints what Patroni has logged if the test fails, because the logs of the nodes do not say why a member is not ready.
struct LogsOnFailure<'a>(&'a Host);

impl Drop for LogsOnFailure<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0.sh("timeout 30 skep service logs --tail 200 ha_pg 2>&1").stdout);
        }
    }
}

/// A client with the page's connection string. It runs in its host's etcd task, which no step of the page stops.
struct Writer<'a> {
    host: &'a Host,
}

impl<'a> Writer<'a> {
    fn start(host: &'a Host) -> Self {
        sql(host, "create table if not exists numbers (number bigint)");
        let url = PAGE.split('`').find(|text| text.starts_with("postgresql://")).unwrap();
        let password = host.skep("exec ha_pg cat /run/secrets/db_password").ok();
        let slot = etcd_slot(host, &host.name);
        let program = format!("python3 -uc {} {}", quote(WRITER), quote(url));
        host.spawn("writer", &format!("skep exec -e PGPASSWORD={password} ha_etcd.{slot} {program}"));
        let writer = Self { host };
        writer.wait_for_commits();
        writer
    }

    /// Waits for more commits than can have been on their way to the log.
    fn wait_for_commits(&self) {
        let enough = self.commits().len() + 50;
        self.host.until_eq(true, || self.commits().len() >= enough);
    }

    fn acknowledged(&self) -> BTreeSet<u64> {
        self.commits().into_iter().map(|(number, _)| number).collect()
    }

    fn longest_pause_s(&self) -> f64 {
        self.commits().windows(2).map(|pair| pair[1].1 - pair[0].1).fold(0.0, f64::max)
    }

    /// Returns the number of each acknowledged row, and its time in seconds.
    fn commits(&self) -> Vec<(u64, f64)> {
        let read = |line: &str| {
            let (number, time_s) = line.strip_suffix(" committed")?.split_once(' ')?;
            Some((number.parse().unwrap(), time_s.parse().unwrap()))
        };
        self.host.log("writer").lines().filter_map(read).collect()
    }
}

const PAGE: &str = include_str!("../../docs/guides/replication.md");
const DOCKERFILE: &str = include_str!("../../docs/examples/postgres-ha/Dockerfile");
const NODE_FLAGS: &str = "--containers builtin";
const PATIENCE: Duration = Duration::from_secs(600);
const WRITER: &str = "
import itertools, sys, time, psycopg
connection = None
for number in itertools.count():
    try:
        connection = connection or psycopg.connect(sys.argv[1], autocommit=True)
        connection.execute('insert into numbers values (%s)', [number])
        print(number, time.monotonic(), 'committed')
    except psycopg.Error as error:
        print(number, time.monotonic(), repr(error))
        connection = None
    time.sleep(0.1)
";
