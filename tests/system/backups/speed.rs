//! Prints what a backup costs. Run it with `--nocapture` on an idle machine.

use super::{await_rest, enable, row};
use crate::frame::{Bucket, Containers, Host, IMAGE, Restic, Runtime, Swarm};

/// By hand, a consistent copy is a live pass and a second one. skep's time also has the run that marks the copy as good.
#[test]
#[ignore = "a measurement"]
fn of_a_backup() {
    let Some(swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]) else { return };
    swarm.form("manager");
    let Some(bucket) = Bucket::start(&swarm.lan) else { return };
    let [h1, h2, h3] = &swarm.hosts;
    let Some(()) = h3.install_restic(Restic::Newest) else { return };
    enable(h1, &bucket, "");
    println!(
        "\n| restic | backup | skep | by hand | ratio | two passes alone | ratio | frozen |\n|---|---|---|---|---|---|---|---|"
    );
    for host in [h2, h3] {
        let (name, version) = (&host.name, host.sh("restic version | cut -d' ' -f2").ok());
        let flags = format!("-l skep.volumes=pin --mount src={name},dst=/data --constraint node.hostname=={name}");
        h1.skep(&format!("service create -q --name {name} {flags} {IMAGE} sleep 100000")).ok();
        h1.skep(&format!("backup now {name}")).ok();
        let opening = format!("{}; cd data/volumes/{name}", bucket.opening(&format!("by-hand-{name}")));
        host.sh(&format!("{opening}; restic init")).ok();
        for (what, megabytes) in [("1 GB, all new", 1000), ("10 MB of it changed", 10)] {
            await_rest(h1);
            let write = format!("head -c {megabytes}M /dev/urandom | split -a 4 -b 1M; sync -f .; sleep 5");
            host.sh(&format!("cd data/volumes/{name}/_data; {write}")).ok();
            let seconds = |host: &Host, script: &str| {
                let ended = host.sh(script);
                (ended.took.as_secs_f64(), ended.ok()).0
            };
            let passes = seconds(host, &format!("{opening}; restic backup _data; restic backup _data"));
            let by_hand = passes + seconds(host, &format!("{opening}; restic snapshots; echo | restic backup --stdin"));
            let skep = seconds(h1, &format!("skep backup now {name}"));
            let frozen = row(h1, name)["last_good"]["pause_ms"].as_f64().unwrap() / 1000.0;
            let (ratio, bare) = (skep / by_hand, skep / passes);
            println!(
                "| {version} | {what} | {skep:.1} s | {by_hand:.1} s | {ratio:.2} | {passes:.1} s | {bare:.2} | {frozen:.2} s |"
            );
        }
    }
}
