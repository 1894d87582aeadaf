//! Prints what a backup costs. Run it with `--nocapture` on an idle machine.

use super::{await_rest, enable, row};
use crate::frame::{Bucket, Containers, Host, IMAGE, Lan, Restic, Runtime, Swarm, run_alone};

/// Both sides run restic four times: a list, a live pass, a second pass, and the mark of a good copy.
#[test]
#[ignore = "a measurement"]
fn of_a_backup() {
    run_alone();
    let Some(swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]) else { return };
    swarm.form("manager");
    let Some(bucket) = Bucket::start(&swarm.lan) else { return };
    let [h1, h2, h3] = &swarm.hosts;
    let Some(()) = h3.install_restic(Restic::Newest) else { return };
    enable(h1, &bucket, "--test-up-to 0");
    println!(
        "\n| restic | backup | skep | by hand | ratio | two passes alone | ratio | frozen |\n|---|---|---|---|---|---|---|---|"
    );
    for host in [h2, h3] {
        let name = &host.name;
        let version = host.sh("restic version | cut -d' ' -f2").ok();
        let flags = format!("-l skep.volumes=pin --mount src={name},dst=/data --constraint node.hostname=={name}");
        h1.skep(&format!("service create -q --name {name} --stop-signal KILL {flags} {IMAGE} sh -c '{WRITER}'")).ok();
        host.until(&format!("[ -s data/volumes/{name}/_data/10 ]"));
        h1.skep(&format!("backup now {name}")).ok();
        let opening = format!("{}; cd data/volumes/{name}", bucket.opening(&format!("by-hand-{name}")));
        host.sh(&format!("{opening}; restic init")).ok();
        host.sh(&format!("cd data/volumes/{name}/_data; head -c 990M /dev/urandom | split -a 4 -b 1M; sync -f .")).ok();
        for what in ["1 GB, all new", "10 MB of it changed"] {
            await_rest(h1);
            let seconds = |host: &Host, script: &str| {
                let ended = host.sh(script);
                (ended.took.as_secs_f64(), ended.ok()).0
            };
            let passes = seconds(host, &format!("{opening}; restic backup _data; restic backup _data"));
            let by_hand = passes + seconds(host, &format!("{opening}; restic snapshots; echo | restic backup --stdin"));
            let skep = seconds(h1, &format!("skep backup now {name}"));
            // The next row must not share the machine with the removal of this one's live pass.
            host.until("sleep 1; ! pgrep -x restic");
            let frozen = row(h1, name)["last_good"]["pause_ms"].as_f64().unwrap() / 1000.0;
            let ratio = skep / by_hand;
            let bare = skep / passes;
            println!(
                "| {version} | {what} | {skep:.1} s | {by_hand:.1} s | {ratio:.2} | {passes:.1} s | {bare:.2} | {frozen:.2} s |"
            );
        }
        h1.skep(&format!("service rm {name}")).ok();
    }
}

/// Both sides run a list, one pass and a mark. They use one repository, because each has its own cost of opening the key.
#[test]
#[ignore = "a measurement"]
fn of_unchanged_data() {
    run_alone();
    let Some(lan) = Lan::start() else { return };
    let Some(bucket) = Bucket::start(&lan) else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    m.skep(&format!("service create -q --name db -l skep.volumes=pin --mount src=db,dst=/data {IMAGE} sleep 1000"))
        .ok();
    m.sh("cd data/volumes/db/_data; head -c 100000K /dev/urandom | split -a 4 -b 100K").ok();
    enable(&m, &bucket, "--test-up-to 0");
    m.skep("backup now").ok();
    let runs = "restic snapshots --no-lock; restic backup _data; echo | restic backup --stdin";
    let by_hand = format!("{}; cd data/volumes/db; {runs}", bucket.opening("volume-db"));
    let median_s = |script: &str| {
        let mut times = Vec::new();
        for _ in 0..5 {
            m.until("sleep 1; ! pgrep -x restic");
            let ended = m.sh(script);
            times.push(ended.took);
            ended.ok();
        }
        times.sort();
        times[2].as_secs_f64()
    };
    let skep_s = median_s("skep backup now db");
    let by_hand_s = median_s(&by_hand);
    println!("\nskep {skep_s:.2} s, by hand {by_hand_s:.2} s, ratio {:.2}", skep_s / by_hand_s);
}

/// Rewrites ten files of 1 MB each second.
const WRITER: &str =
    "cd /data; while :; do for n in $(seq 10); do head -c 1048576 /dev/urandom >$n; done; sleep 1; done";
