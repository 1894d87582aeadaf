//! Commands name the data that they put at risk, and a lost key file can be written again.

use crate::frame::{IMAGE, Lan};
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
