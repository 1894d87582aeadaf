//! Records the data of a release with that release's own binary. `record.sh` gives the swarm its state.

use std::path::PathBuf;
use std::time::Duration;

use super::{Machines, PROGRAMS, archive, await_own_store, listings, start, start_with};
use crate::frame::{Host, Lan, Runtime, quote};

#[test]
#[ignore = "adds an archive to tests/golden: run scripts/compat --record RELEASE"]
fn record_a_release() {
    let release = std::env::var("SKEP_RELEASE").expect("SKEP_RELEASE names the commit of the release");
    let binary = PathBuf::from(std::env::var_os("SKEP_OLD_BIN").expect("SKEP_OLD_BIN names the binary of the release"));
    let archive = archive(&release);
    assert!(!archive.exists(), "the archive of a release is never made again");
    let lan = Lan::start_with(&PROGRAMS).expect("the machine can run system tests");
    let machines = Machines::start(&lan);
    let [m1, m2, m3, w] = &machines.nodes;
    let [lost, removed] = ["lost", "removed"].map(|name| lan.host_with(name, Runtime::Runc));
    lost.sh(&format!("mount --bind {}/repository /mnt", lan.outside.path().display())).ok();
    for host in [m1, m2, m3, w, &lost, &removed] {
        host.install(&binary);
        step(host, "choose_flags");
    }

    start_anew(m1, "");
    step(m1, "set_up_the_swarm");
    for (host, role) in [(m2, "manager"), (m3, "manager"), (&removed, "manager"), (w, "worker"), (&lost, "worker")] {
        let token = m1.skep(&format!("token show --role {role}")).ok();
        start_anew(host, &format!("--join {}:4242 --token {token}", m1.address));
    }
    step(m1, "change_the_members");
    step(m1, "store_objects");
    step(m1, "run_services");

    // The manager m1 will find most of the state in its snapshot, m2 half of it, and m3 nearly all of it in its log.
    m2.skep("raft snapshot").ok();
    step(m1, "deploy_stacks");
    step(m1, "operate");
    m1.skep("raft snapshot").ok();
    lost.sh("ip link set eth0 down").ok();
    step(m1, "finish");
    let recorded = lan.outside.path().join("recorded");
    std::fs::create_dir(&recorded).unwrap();
    step(m1, &format!("save_backup {}", recorded.display()));

    for host in [m3, m2, m1, w] {
        host.kill("node", "TERM");
    }
    for host in &machines.nodes {
        step(host, &format!("copy_files {}", recorded.join(&host.name).display()));
    }
    let commands = m1.sh("cat /srv/stacks/listings").ok();
    for manager in [m1, m2, m3] {
        start(manager);
        await_own_store(manager);
        listings::record(manager, &commands, &recorded.join(format!("{}.json", manager.name)));
        manager.kill("node", "TERM");
    }
    step(&lan.outside, &format!("pack {}", quote(archive.to_str().unwrap())));
}

fn start_anew(host: &Host, flags: &str) {
    start_with(host, &format!("$(cat /srv/flags) {flags}"));
    host.until("skep --data-dir /srv/data status --timeout 1s");
}

/// Calls a function of `record.sh`.
#[track_caller]
fn step(host: &Host, call: &str) {
    let repository = quote(env!("CARGO_MANIFEST_DIR"));
    let script = format!(
        "export SKEP_DATA_DIR=/srv/data; repository={repository}; . $repository/tests/system/releases/record.sh; set -x; {call}"
    );
    let ended = host.sh_within(Duration::from_secs(300), &script);
    println!("{}{}", ended.stderr, ended.stdout);
    ended.ok();
}
