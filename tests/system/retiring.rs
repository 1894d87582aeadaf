//! `skep node retire`.

use std::time::Duration;

use crate::frame::{Host, Image, Lan};

#[test]
#[ignore = "slow: two retirements, each of which watches its services"]
fn managers_retire_with_their_data_also_the_one_that_answers() {
    let Some((lan, image)) = Lan::start().zip(Image::busybox()) else { return };
    let [m1, m2, m3, laptop] = ["m1", "m2", "m3", "laptop"].map(|name| patient_host(&lan, name));
    m1.start_node("--containers builtin");
    m1.skep(&format!("image push -q {}", image.archive("app:1"))).ok();
    create_writer(&m1, "app:1");
    m1.skep("node retire --yes m1").refused_with_hint(3, &["the last manager", "no other node can take rows"]);
    m2.join(&m1, "manager", "--containers builtin");
    m1.until("[ $(skep members | grep -c voter) = 3 ]");

    m1.skep("node retire m1 </dev/null").refused(3, &["move rows", "demote and remove m1", "nothing was changed"]);
    let rows = count_rows(&m1);
    assert_eq!(m1.skep("node retire --yes self").ok(), "node m1 is retired");
    assert_eq!(names(&m2), "m2");
    assert!(count_rows(&m2) > rows);
    assert!(m2.skep("node retire --yes m1").ok().contains("has left the swarm already"));
    m2.skep("node retire --yes m9").refused_with_hint(3, &["m9"]);

    // Only the managers have the image, and the context knows only the one that retires.
    m3.join(&m2, "manager", "--containers builtin");
    m2.until("[ $(skep members | grep -c voter) = 3 ]");
    laptop.write("line", m2.skep("user add alice --role admin").ok());
    let away = "unset SKEP_DATA_DIR;";
    laptop.sh(&format!("{away} skep context add prod {} <line; skep context use prod", m2.address)).ok();
    let rows = count_rows(&m2);
    let report = laptop.sh(&format!("{away} skep --json node retire --yes m2")).json();
    assert_eq!(report["moves"][0]["node"], "m3");
    m3.until_eq("m3", || names(&m3));
    assert!(count_rows(&m3) > rows);
}

#[test]
#[ignore = "slow: it waits for a service that fails"]
fn a_node_stays_until_its_services_run_elsewhere_however_often_the_command_is_repeated() {
    let Some(lan) = Lan::start() else { return };
    let [m, w] = ["m", "w"].map(|name| patient_host(&lan, name));
    m.start_node("--containers none");
    w.join(&m, "worker", "--containers none");
    m.skep("node update --availability pause m").ok();
    m.skep("service create -q --name app --restart-delay 2s host sh -c '[ ! -e /run/broken ] && exec sleep 1000'").ok();
    m.skep("node retire --yes w").refused_with_hint(3, &["m is paused", "nothing was changed"]);
    m.skep("cluster update --pin-volumes=false").ok();
    m.skep("service create -q --name notes --mount src=notes,dst=/data host sh -c 'exec sleep 999'").ok();
    m.skep("service scale -q notes=0").ok();
    m.skep("node update --availability active m").ok();
    m.skep("node retire --yes w").refused_with_hint(3, &["notes is not pinned", "`skep volume claim notes w`"]);
    m.skep("volume claim notes w").ok();

    m.sh("touch /run/broken").ok();
    m.spawn("retire", "skep node retire --yes w");
    m.until("grep draining retire.log && grep 'waiting: ' retire.log");
    m.kill("retire", "KILL");
    m.skep("node retire --yes --timeout 7s w").refused_with_hint(4, &["the node was not removed"]);
    assert_eq!(names(&m), "m w");

    m.sh("rm /run/broken").ok();
    m.skep("node retire --yes w").ok();
    assert_eq!((names(&m), m.processes("sleep 1000")), ("m".to_owned(), 1));
    assert_eq!(m.rows("volume ls")[0]["node"], "m");
}

fn patient_host(lan: &Lan, name: &str) -> Host {
    let mut host = lan.host(name);
    host.patience = Duration::from_secs(120);
    host
}

/// The service `db` appends the number of each line to a file in its pinned volume.
fn create_writer(manager: &Host, image: &str) {
    let script = "touch /data/rows; while sleep 0.1; do echo $(($(wc -l </data/rows) + 1)) >>/data/rows; done";
    let flags = "-l skep.volumes=pin --mount src=rows,dst=/data --stop-signal KILL";
    manager.skep(&format!("service create -q --name db {flags} {image} sh -c '{script}'")).ok();
    manager.until("skep exec db.1 sh -c 'test -s /data/rows && touch /data/first'");
}

/// Also checks that no row is missing, and that the volume is the first one.
#[track_caller]
fn count_rows(manager: &Host) -> usize {
    let rows = manager.skep("exec db.1 cat /data/first /data/rows").ok();
    assert!(rows.lines().enumerate().all(|(index, row)| row == (index + 1).to_string()), "{rows}");
    rows.lines().count()
}

fn names(manager: &Host) -> String {
    manager.sh("skep node ls --format '{{.Hostname}}' | xargs").ok()
}
