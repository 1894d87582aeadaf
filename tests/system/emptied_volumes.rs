//! A volume that had files when the power failed, and has none after the boot.

use crate::frame::{Host, IMAGE, Lan, Runtime};
use crate::needs;

#[test]
#[ignore = "slow: waits for several looks into the volumes"]
fn a_boot_that_empties_the_volumes_of_built_in_containers_is_noticed() {
    let Some(lan) = Lan::start() else { return };
    check(&lan, lan.host("m"), "data");
}

#[test]
#[ignore = "slow: waits for several looks into the volumes"]
fn a_boot_that_empties_the_volumes_of_an_engine_is_noticed() {
    let Some(lan) = ["docker", "dockerd"].into_iter().all(needs::tool).then(Lan::start).flatten() else { return };
    let m = lan.host_with("m", Runtime::Runc);
    m.start_engine();
    check(&lan, m, "engine");
}

/// `store` is the directory that has the host's volumes.
fn check(lan: &Lan, mut m: Host, store: &str) {
    let flags = m.container_flags();
    m.start_node(flags);
    let create = |name: &str, more: &str| {
        let flags = format!("-l skep.volumes=pin --mount src={name},dst=/data --stop-signal KILL {more}");
        m.skep(&format!("service create -q --name {name} {flags} {IMAGE} sh -c 'touch /data/file; exec sleep 1000'"))
            .ok();
    };
    create("uploads", "");
    create("queue", "");
    create("intact", "-l skep.backup.database=redis");
    create("db", "-l skep.backup.database=redis --mount src=sockets,dst=/run/db");
    let note = |name: &str| format!("{store}/volumes/{name}/skep-in-use");
    for name in ["uploads", "queue", "intact", "db"] {
        m.until(&format!("test -e {}", note(name)));
    }
    m.skep("exec queue.1 rm /data/file").ok();
    // A new task of any service brings the next look at once.
    create("cache", "");
    m.until(&format!("grep '\"empties_itself\":true' {}", note("queue")));

    let has_engine = m.has_engine();
    lan.reboot(&mut m);
    m.sh(&format!("rm {store}/volumes/uploads/_data/file {store}/volumes/db/_data/file")).ok();
    if has_engine {
        m.start_engine();
    }
    m.start_node(flags);
    for name in ["uploads", "queue", "intact"] {
        m.until(&format!("skep exec {name}.1 true"));
    }
    m.until_says("status", "volume uploads has become empty");
    assert_eq!(m.skep("status").stdout.matches("has become empty").count(), 1);
    m.until_says("service why db", "skep volume accept db");
    m.sh(&format!("test ! -e {store}/volumes/db/_data/file")).ok();

    m.until("skep volume accept db");
    m.until("skep exec db.1 true");
    m.skep("volume accept uploads").ok();
    m.until("! skep status | grep 'has become empty'");
}
