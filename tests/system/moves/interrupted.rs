//! Guarantee 19: a move that is cut loses nothing, and can be run again.

use super::{create, homes, in_task};
use crate::frame::{Containers, Host, Runtime, Swarm, run_alone};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Client,
    Source,
    Target,
    Leader,
}

/// The volume goes back and forth between h2 and h3. A node is killed by cutting its host's power.
#[test]
#[ignore = "slow"]
fn a_move_of_a_gigabyte_survives_the_loss_of_the_client_the_source_the_target_and_the_leader() {
    run_alone();
    let Some(mut swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]) else { return };
    swarm.form("manager");
    let h1 = &swarm.hosts[0];
    h1.sh("tar -cT /dev/null | skep volume import --node h2 data").ok();
    create(h1, "", WRITER);
    in_task(h1, "cd /data; head -c 100000000 /dev/urandom >0; for n in 1 2 3 4 5 6 7 8 9; do cp 0 $n; done");
    let sum = checksum(&swarm.hosts[1]);

    let mut source = 1;
    let mut target = 2;
    for victim in [Victim::Client, Victim::Source, Victim::Target, Victim::Leader] {
        let h1 = &swarm.hosts[0];
        let from = &swarm.hosts[source];
        let to = &swarm.hosts[target];
        // The client of the last round outlives the leader.
        let client = if victim == Victim::Leader { source } else { 0 };
        let line = format!("volume move data {}", to.name);
        h1.until("skep raft transfer h1");
        let written = from.sh(&format!("cat {DATA}/log")).ok();
        swarm.hosts[client].spawn("move", &format!("skep {line}"));
        to.sh("until [ -n \"$(find data/volumes/.copies -path '*/new/*' -size +50M)\" ]; do sleep 0.02; done").ok();
        assert_eq!(writers(&swarm), [""; 0]);
        match victim {
            Victim::Client => h1.kill("move", "KILL"),
            Victim::Source => power_cycle(&mut swarm, source),
            Victim::Target => power_cycle(&mut swarm, target),
            Victim::Leader => power_cycle(&mut swarm, 0),
        }
        swarm.hosts[client].until("[ ! -e /proc/$(cat move.pid) ]");

        let home = check_whole(&swarm, &sum, &written);
        println!("{victim:?}: on {home} after {:?}", swarm.hosts[client].log("move").lines().last());
        // The copy needs no leader, so that move may have gone on.
        assert!(home == swarm.hosts[source].name || victim == Victim::Leader);
        swarm.hosts[0].skep(&line).ok();
        assert_eq!(check_whole(&swarm, &sum, &written), swarm.hosts[target].name);
        let copies = swarm.hosts[0].rows("volume ls --replaced");
        assert!(copies.len() == 1 && copies[0]["node"] == *swarm.hosts[source].name, "{copies:?}");
        swarm.hosts[0].skep("volume rm --replaced --yes data").ok();
        (source, target) = (target, source);
    }
}

fn power_cycle(swarm: &mut Swarm, index: usize) {
    swarm.lan.reboot(&mut swarm.hosts[index]);
    swarm.hosts[index].start_node("--containers builtin");
}

/// Waits for the one writer, and returns the claimed node.
fn check_whole(swarm: &Swarm, sum: &str, written: &str) -> String {
    swarm.hosts[0].until_eq(1, || {
        let count = writers(swarm).len();
        assert!(count <= 1, "{count} writers");
        count
    });
    let home = homes(&swarm.hosts[0]);
    let host = swarm.hosts.iter().find(|host| host.name == home).unwrap();
    assert_eq!((writers(swarm), checksum(host)), (vec![&*home], sum.to_owned()));
    assert!(host.sh(&format!("cat {DATA}/log")).ok().starts_with(written));
    home
}

/// The host of each one.
fn writers(swarm: &Swarm) -> Vec<&str> {
    swarm.hosts.iter().flat_map(|host| vec![&*host.name; host.processes("sleep 100000")]).collect()
}

fn checksum(host: &Host) -> String {
    host.sh(&format!("cd {DATA}; cksum [0-9]")).ok()
}

const DATA: &str = "data/volumes/data/_data";
const WRITER: &str = "sh -c 'while :; do echo $HOSTNAME $((n += 1)) >>/data/log; sleep 0.2; done & exec sleep 100000'";
