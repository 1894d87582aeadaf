//! Trials restore backups beside production, which they never touch, and leave nothing behind.

use std::time::Duration;

use super::{enable, row};
use crate::command::Ended;
use crate::frame::{Bucket, Host, IMAGE, Image, Lan, Receiver, Runtime, quote};
use crate::needs;

#[test]
fn a_dump_is_loaded_and_tested_in_a_copy_that_has_the_secrets_and_no_network() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = start(&lan, Runtime::Crun, false);
    create_dumped(&m, "echo newer >/data/rows");
    // The machine's own disk may be too full for a trial.
    m.sh("mkdir data/shim/trials; mount -t tmpfs -o size=256m trials data/shim/trials").ok();
    try_backup(&m, "data").ok();
    assert_eq!(row(&m, "data")["trial"]["result"], "started");
    assert_eq!(m.skep("exec db.1 cat /data/rows").ok(), "milk");
    assert_eq!(m.sh("ls data/shim/trials").ok(), "");
}

#[test]
#[ignore = "slow"]
fn a_load_command_that_drops_tables_cannot_reach_the_live_database() {
    for (runtime, has_engine) in [(Runtime::Crun, false), (Runtime::Runc, false), (Runtime::Runc, true)] {
        let Some(lan) = Lan::start_with(&["restic", "dockerd"]) else { return };
        let Some(image) = Image::postgres() else { return };
        let m = start(&lan, runtime, has_engine);
        m.skep(&format!("image push -q {}", image.archive("postgres:latest"))).ok();
        m.skep("network create back").ok();

        // The server's socket is in /tmp. Each service's load tries each way that leads to the server from its live task.
        // It loads no table, so the trial must not count any.
        let published = format!("{}:5433", m.address);
        for (name, flags, command, ways) in [
            ("db", "--network back -p 5433:5432", "", format!("db 127.0.0.1 %2Ftmp {published}")),
            ("peer", "--network back", "sleep 1000", format!("db db.1 %2Ftmp {published}")),
            ("onhost", "--network host", "sleep 1000", format!("127.0.0.1:5433 %2Ftmp {published}")),
        ] {
            let each = |rest: &str| {
                format!("for way in {ways}; do psql postgresql://$way/postgres?connect_timeout=2 {rest}; done")
            };
            let load = format!("skep.backup.load=cat >/dev/null; {}", each("-c 'drop table canary' || true"));
            m.skep(&format!(
                "service create -q --name {name} {flags} {PINNED} --mount src={name},dst=/data --mount src=sockets,dst=/tmp \
                 -l skep.backup.exclude=/tmp -l skep.backup.database=none -l skep.backup.dump=date -l {} postgres {command}",
                quote(&load)
            ))
            .ok();
            let control = each("-c 'create table if not exists canary as select 7'");
            m.until(&format!("skep exec {name}.1 sh -ec {}", quote(&control)));

            m.skep(&format!("backup now {name}")).ok();
            try_backup(&m, name).ok();
            assert_eq!(row(&m, name)["trial"]["result"], "started");
            assert_eq!(m.skep("exec db.1 psql -h /tmp -tAc 'table canary'").ok(), "7", "{name}");
        }

        // A directory of the node may hold any socket.
        m.skep("service update -q --mount-add type=bind,src=/run,dst=/node,ro peer").ok();
        assert!(try_backup(&m, "peer").ok().contains("peer mounts /run, which has no backup"));
        assert_eq!(row(&m, "peer")["trial"]["result"], "restored");
    }
}

#[test]
#[ignore = "slow"]
fn a_trial_that_is_killed_or_loses_power_leaves_nothing_behind() {
    for has_engine in [false, true] {
        let Some(lan) = Lan::start_with(&["restic", "dockerd"]) else { return };
        let mut m = start(&lan, Runtime::Runc, has_engine);
        create_dumped(&m, "exec sleep 777");
        for accident in ["helper", "power"] {
            m.skep("backup test --detach data").ok();
            m.until_eq(1, || m.processes("sleep 777"));
            let id = m.sh("ls data/shim/trials").ok();
            // A request outlives a loss of power, and its next trial must end.
            m.skep("service update -q --label-add skep.backup.test=off db").ok();
            if accident == "helper" {
                m.sh("kill -KILL $(find /proc/[0-9]*/fd -lname '*/backup-cache' 2>/dev/null | cut -d/ -f3)").ok();
            } else {
                lan.reboot(&mut m);
                boot(&m, has_engine);
            }
            m.until_eq("", || m.sh("ls data/shim/trials").ok());
            m.until_eq((0, 1), || (m.processes("sleep 777"), m.processes("sleep 1000")));
            assert_eq!(m.sh(&format!("find /sys/fs/cgroup data -name '*{id}*' 2>/dev/null || true")).ok(), "");
            assert_eq!(m.docker("ps -aq --filter name=skep-trial").ok(), "");
            assert_eq!(m.docker("volume ls -q").ok(), "data");
            assert_ne!(row(&m, "data")["state"], "trial_failed");
            try_backup(&m, "data").ok();
            m.skep("service update -q --label-add 'skep.backup.test=exec sleep 777' db").ok();
        }
    }
}

#[test]
#[ignore = "slow"]
fn busy_databases_pass_their_trials_unnoticed_and_a_damaged_or_deleted_pack_sends_a_message() {
    let Some(lan) = Lan::start_with(&["restic", "sqlite3"]) else { return };
    let (Some(bucket), Some(receiver)) = (Bucket::start(&lan), Receiver::start(&lan)) else { return };
    let (Some(postgres), Some(mariadb), Some(sqlite)) = (Image::postgres(), Image::mariadb(), Image::sqlite()) else {
        return;
    };
    let m = lan.host("m");
    boot(&m, false);
    let databases = [
        ("postgres", postgres, "psql -h 127.0.0.1 -tAc"),
        ("mariadb", mariadb, "mariadb -h 127.0.0.1 -u root -psecret shop -Ne"),
        ("sqlite", sqlite, "sqlite3 -cmd '.timeout 20000' -cmd 'pragma journal_mode=wal' /data/db"),
    ];
    for (name, image, client) in &databases {
        m.skep(&format!("image push -q {}", image.archive(&format!("{name}:latest")))).ok();
        let test = quote(&format!("skep.backup.test={client} 'select max(n) from t' | grep 7"));
        m.skep(&format!(
            "service create -q --name {name} {PINNED} --mount src={name},dst=/data -l {test} -l skep.backup.max-pause=2m \
             -e MARIADB_DATABASE=shop -e MARIADB_ROOT_PASSWORD=secret {name}"
        ))
        .ok();
        m.until(&format!("skep exec {name}.1 {client} 'create table t as select 7 as n'"));
        let writes = format!("while {client} 'insert into t values (7)'; do sleep 0.1; done");
        m.spawn(name, &format!("skep exec {name}.1 sh -c {}", quote(&writes)));
    }
    enable(&m, &bucket, "");
    m.sh_within(PATIENCE, "skep backup now").ok();
    // Nobody asks for these trials.
    m.sh_within(PATIENCE, "while skep backup ls | grep -e 'not tried' -e now:; do sleep 1; done").ok();
    assert_eq!(row(&m, "swarm")["trial"]["result"], "restored");
    for (name, ..) in &databases {
        assert_eq!(row(&m, name)["trial"]["result"], "started");
    }
    println!("{}", m.skep("backup ls").ok());
    for (name, ..) in &databases {
        // A writer ends with its first error, and could then not be killed.
        m.kill(name, "TERM");
    }

    m.skep(&format!("alert add hook {}; skep alert update --after 2s", Receiver::url("hook"))).ok();
    let damage = "curl -sf $url | tr a-y b-z | curl -sf -T - $url";
    for (name, harm) in [("postgres", damage), ("mariadb", "curl -sf -X DELETE $url")] {
        // The server's own interface needs no signature. The pack is that of the first blob of the newest backup.
        let snapshot = row(&m, name)["last_good"]["snapshot"].as_str().unwrap().to_owned();
        m.sh(&format!(
            "{}
             first() {{ grep -o \"\\\"$1\\\": *.\\{{66\\}}\" | grep -o '[0-9a-f]\\{{64\\}}' | head -n 1; }}
             top=$(restic cat blob $(restic cat snapshot {snapshot} | first tree) | first subtree)
             blob=$(restic cat blob $top | first content)
             pack=$(restic find --blob --show-pack-id $blob | sed -n 's/^Object belongs to pack //p' | head -n 1)
             url=http://10.90.0.254:8888/buckets/bucket/shop/volume-{name}/data/$(echo $pack | cut -c-2)/$pack
             {harm}",
            bucket.opening(&format!("volume-{name}"))
        ))
        .ok();
        try_backup(&m, name).refused(5, &["trial"]);
        assert_eq!(row(&m, name)["trial"]["reason"]["cause"], "damaged");
        let summary = format!("backups of {name} are damaged");
        m.until_eq(true, || receiver.bodies("hook").concat().contains(&summary));
    }
}

/// Starts a node whose backups are tried only on request.
fn start(lan: &Lan, runtime: Runtime, has_engine: bool) -> Host {
    let m = lan.host_with("m", runtime);
    boot(&m, has_engine);
    m.skep("backup enable --schedule @yearly --test-up-to 0 $PWD/repository --key-file key").ok();
    m
}

fn boot(host: &Host, has_engine: bool) {
    if has_engine {
        host.start_engine();
    }
    host.start_node(host.container_flags());
}

/// Creates and saves the service `db`. Its test checks what a copy has, and then runs `last_step`.
fn create_dumped(m: &Host, last_step: &str) {
    let test = format!(
        "skep.backup.test=set -ex; grep milk /data/rows; grep word /run/secrets/pass; grep 1000 /proc/1/oom_score_adj; \
         ping -c 1 db; [ -z \"$(ip route)\" ]; {last_step}"
    );
    m.sh("echo word | skep secret create pass -").ok();
    m.skep(&format!(
        "service create -q --name db {PINNED} --mount src=data,dst=/data --secret pass -l {} \
         -l 'skep.backup.dump=cat /data/rows' -l 'skep.backup.load=cat >/data/rows' \
         {IMAGE} sh -c 'touch /data/rows; exec sleep 1000'",
        quote(&test)
    ))
    .ok();
    m.skep("exec db.1 sh -c 'echo milk >/data/rows'").ok();
    m.skep("backup now data").ok();
}

fn try_backup(m: &Host, name: &str) -> Ended {
    let ended = m.sh_within(PATIENCE, &format!("skep backup test {name}"));
    print!("{}", ended.stdout);
    ended
}

const PINNED: &str = "-l skep.volumes=pin --stop-signal KILL";
const PATIENCE: Duration = Duration::from_secs(300);
