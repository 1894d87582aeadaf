//! Evidence of loss or damage stays until something disproves it, or a person accepts it.

use super::{await_rest, row};
use crate::frame::{Host, IMAGE, Lan, Runtime};
use crate::needs;

#[test]
#[ignore = "slow"]
fn an_emptied_volume_starts_no_built_in_container() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    check_emptied(&m, "data");
}

#[test]
#[ignore = "slow"]
fn an_emptied_volume_starts_no_container_on_an_engine() {
    let Some(lan) = ["docker", "dockerd"].into_iter().all(needs::tool).then(Lan::start).flatten() else { return };
    let m = lan.host_with("m", Runtime::Runc);
    m.start_engine();
    m.start_node(m.container_flags());
    check_emptied(&m, "engine");
}

#[test]
#[ignore = "slow"]
fn an_older_disk_and_storage_that_loses_files_are_reported() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    create_database(&m);
    m.skep("backup enable --schedule @yearly --test-up-to 0 --keep last=1 $PWD/repository --key-file key").ok();
    m.skep("backup now").ok();
    await_rest(&m);

    m.sh("cp -a data/volumes snapshot; echo new >data/volumes/rows/_data/file; skep backup now rows").ok();
    m.sh("cp -a snapshot/. data/volumes; skep backup now rows; skep backup now rows").ok();
    m.until_says("status", "volume rows has gone back in time");
    let status = m.skep("--json status").stdout;
    let command = status.split('`').find(|part| part.starts_with("skep volume restore")).expect(&status);
    m.sh(&format!("{command} --yes")).ok();
    assert_eq!(m.skep("exec db.1 cat /data/file").ok(), "new");
    m.until("! skep status | grep 'gone back'");
    // The restore has asked for a backup, which must have ended before the repository loses its files.
    m.skep("backup now rows").ok();
    await_rest(&m);

    m.sh("mv repository/volume-rows/data packs; ! skep volume restore --yes rows").ok();
    m.until_eq(true, || row(&m, "rows")["state"] == "damaged");
    m.sh("mv -T packs repository/volume-rows/data && skep backup check rows").ok();
    await_rest(&m);

    m.sh("mv repository/volume-rows gone; ! skep backup now rows").ok();
    m.until_says("status", "backups of volume rows are damaged or gone");
}

#[track_caller]
fn create_database(m: &Host) {
    let flags = "-l skep.volumes=pin --mount src=rows,dst=/data --stop-signal KILL";
    m.skep(&format!("service create -q --name db {flags} {IMAGE} sleep 1000")).ok();
    m.skep("exec db.1 sh -c 'echo old >/data/file'").ok();
}

/// `store` is the directory that has the host's volumes.
fn check_emptied(m: &Host, store: &str) {
    create_database(m);
    m.skep("service scale db=0").ok();
    m.until(&format!("test -e {store}/volumes/rows/skep-had-files"));
    m.sh(&format!("rm {store}/volumes/rows/_data/file; skep service scale -d db=1")).ok();
    m.until_says("service why db", "skep volume accept rows");
    m.skep("volume accept rows").ok();
    m.until("skep exec db.1 touch /data/job");

    // A queue had files when one task ended, and is emptied by the next.
    m.skep("service update -q --force db").ok();
    m.skep("exec db.1 rm /data/job").ok();
    m.skep("service update -q --force db").ok();
}
