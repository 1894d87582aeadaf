//! Prints what a move costs. Run it with `--nocapture` on an idle machine.

use std::time::{Duration, Instant};

use crate::frame::{Containers, Host, Runtime, Swarm, run_alone};
use crate::install::serve_ssh;
use crate::needs;

/// The command runs on a third host, so the data crosses the network twice.
#[test]
#[ignore = "a measurement"]
fn of_a_move() {
    run_alone();
    let Some(swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]).filter(|_| needs::tool("sshd")) else {
        return;
    };
    swarm.form("worker");
    let [h1, h2, h3] = &swarm.hosts;
    h2.sh("ssh-keygen -q -t ed25519 -N '' -f /run/key").ok();
    for host in [h2, h3] {
        host.sh("mkdir -p /run/root; sed -i '/^root:/s,:/root:,:/run/root:,' /etc/passwd").ok();
    }
    serve_ssh(h3, h2);
    println!(
        "\n| | `volume move` | `tar \\| ssh tar` | ratio | with `sync` | ratio | most memory |\n|---|---|---|---|---|---|---|"
    );
    for (name, what, fill) in [
        ("tenth", "100 MB in one file", "head -c 100M /dev/urandom >0"),
        ("large", "1 GB in 10 files", "head -c 100M /dev/urandom >0; for n in $(seq 9); do cp 0 $n; done"),
        ("small", "20,000 files of 8 kB", "head -c 160M /dev/urandom | split -a 4 -b 8k"),
    ] {
        let dir = format!("data/volumes/{name}/_data");
        h2.sh(&format!("mkdir -p {dir}; cd {dir}; {fill}; sync -f .")).ok();
        let copy = h3.path().join(name).display().to_string();
        let pipe = format!("tar -C {dir} -c . | ssh -i /run/key {} 'mkdir {copy}; tar -C {copy} -x'", h3.address);
        let piped = time(h2, &pipe);
        let synced = piped + time(h3, "sync -f .");
        for host in &swarm.hosts {
            host.spawn("memory", SAMPLE);
        }
        let moved = time(h1, &format!("skep volume move -q {name} h3"));
        let memory_kb = swarm.hosts.iter().map(most_memory_kb).max().unwrap();
        h3.sh(&format!("diff -r {name} {dir}")).ok();
        let [moved, piped, synced] = [moved, piped, synced].map(|it| it.as_secs_f64());
        let ratio = moved / piped;
        let synced_ratio = moved / synced;
        let memory_mb = memory_kb as f64 / 1024.0;
        println!(
            "| {what} | {moved:.2} s | {piped:.2} s | {ratio:.2} | {synced:.2} s | {synced_ratio:.2} | {memory_mb:.1} MB |"
        );
    }
}

fn time(host: &Host, script: &str) -> Duration {
    let began = Instant::now();
    host.sh(script).ok();
    began.elapsed()
}

/// The most anonymous memory that one process of skep has had in a sample.
fn most_memory_kb(host: &Host) -> u64 {
    host.kill("memory", "KILL");
    let samples = host.log("memory");
    host.sh(": >memory.log").ok();
    samples.lines().filter_map(|line| line.split_whitespace().nth(1)?.parse().ok()).max().unwrap_or(0)
}

const SAMPLE: &str =
    "sh -c 'while :; do grep -sh RssAnon /dev/null $(pgrep ^skep | sed \"s|.*|/proc/&/status|\"); sleep 0.2; done'";
