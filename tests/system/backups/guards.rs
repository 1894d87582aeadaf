//! Commands name the data that they put at risk, and a lost key file can be written again.

use crate::frame::{IMAGE, Lan, Runtime};
use crate::needs;

#[test]
#[ignore = "slow"]
fn a_key_is_written_again_and_a_move_and_a_departure_name_the_data_at_risk() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let [m, w] = ["m", "w"].map(|name| lan.host(name));
    m.start_node("--containers builtin");
    let mount = "-l skep.volumes=pin --mount src=rows,dst=/data --stop-signal KILL";
    m.skep(&format!("service create -q --name db {mount} {IMAGE} sleep 1000")).ok();
    m.skep("exec db.1 sh -c 'echo row >/data/file'").ok();

    m.skep("backup key").refused_with_hint(3, &["not enabled"]);
    // Each host has its own /run.
    m.skep("backup enable /run/repository --key-file first.key").ok();
    m.skep("backup now").ok();
    m.sh("skep backup key second.key && cmp first.key second.key && skep backup key | cmp first.key").ok();
    assert_eq!(m.sh("stat -c %a second.key").ok(), "600");
    m.skep("backup key first.key").refused_with_hint(3, &["exists already"]);
    m.until("grep 'reads the recovery key' node.log");

    w.join(&m, "worker", "--containers builtin");
    let moved = m.skep("volume move rows w 2>&1").ok();
    assert!(moved.contains("node w lacks the backups in /run/repository"), "{moved}");
    w.skep("leave").refused_with_hint(3, &["rows (used by db)", "skep volume move rows NODE"]);
    assert_eq!(m.skep("exec db.1 cat /data/file").ok(), "row");
    m.skep("volume move rows m").ok();
    w.skep("leave").ok();
}

#[test]
#[ignore = "slow"]
fn a_volume_is_removed_right_after_its_service_although_the_task_still_stops() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    let mount = "-l skep.volumes=pin --mount src=rows,dst=/data --stop-grace-period 3s";
    m.skep(&format!("service create -q --name db {mount} {IMAGE} sleep 1000")).ok();
    m.sh("skep service rm db && skep volume rm --yes rows").ok();
    assert_eq!(m.skep("volume ls -q").ok(), "");
}

#[test]
#[ignore = "slow"]
fn containers_get_their_grace_period_on_a_node_that_leaves_or_is_removed() {
    let Some(lan) = ["docker", "dockerd"].into_iter().all(needs::tool).then(Lan::start).flatten() else { return };
    let [first, engine, builtin, worker] =
        ["first", "engine", "builtin", "worker"].map(|name| lan.host_with(name, Runtime::Runc));
    first.start_node("--containers none");
    engine.start_engine();
    worker.start_engine();
    engine.join(&first, "manager", engine.container_flags());
    builtin.join(&first, "manager", "--containers builtin");
    worker.join(&first, "worker", worker.container_flags());
    // The program needs longer to stop than an executor waits when it removes a container.
    let script = "trap \"sleep 9; touch /out/stopped; exit\" TERM; touch /out/ready; sleep 1000 & wait";
    for host in [&engine, &builtin, &worker] {
        let place = format!("--constraint node.hostname=={}", host.name);
        let mount = format!("--mount type=bind,src={},dst=/out", host.path().display());
        let flags = format!("--name on-{} {place} {mount} --stop-grace-period 1m", host.name);
        first.skep(&format!("service create -q {flags} {IMAGE} sh -c '{script}'")).ok();
        host.until("test -e ready");
    }

    first.skep("node rm --force worker").ok();
    for host in [&engine, &builtin] {
        host.sh("skep leave && test -e stopped").ok();
    }
    assert_eq!(engine.docker("ps -aq").ok(), "");
    worker.until("test -e stopped");
    worker.until_eq("", || worker.docker("ps -aq").ok());
}

#[test]
#[ignore = "slow"]
fn a_container_keeps_its_grace_period_if_the_daemon_is_stopped_while_its_node_leaves() {
    let Some(lan) = ["docker", "dockerd"].into_iter().all(needs::tool).then(Lan::start).flatten() else { return };
    let [first, leaving] = ["first", "leaving"].map(|name| lan.host_with(name, Runtime::Runc));
    first.start_node("--containers none");
    leaving.start_engine();
    leaving.join(&first, "manager", leaving.container_flags());
    let handler = "touch /out/stopping; sleep 12; touch /out/stopped; exit";
    let script = format!("trap \"{handler}\" TERM; touch /out/ready; sleep 1000 & wait");
    let mount = format!("--mount type=bind,src={},dst=/out", leaving.path().display());
    first.skep(&format!("service create -q --name db {mount} --stop-grace-period 1m {IMAGE} sh -c '{script}'")).ok();
    leaving.until("test -e ready");

    leaving.spawn("leave", "skep leave");
    leaving.until("test -e stopping");
    leaving.kill("node", "TERM");
    assert!(leaving.log("node").contains("some tasks are still stopping"));
    leaving.until("grep -q 'its daemon has ended before its tasks' leave.log");
    leaving.sh("skep shim --stop && test -e stopped").ok();
    assert_eq!(leaving.docker("ps -aq").ok(), "");
}
