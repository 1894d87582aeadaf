//! Only one node at a time creates a volume's repository. Two `restic init` would each leave a key, of which one is useless.

use super::{create_movable_writer, enable};
use crate::frame::{Bucket, Containers, Runtime, Swarm};

#[test]
#[ignore = "slow"]
fn a_move_during_the_first_backup_leaves_a_repository_with_one_key() {
    let Some(swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]) else { return };
    let [h1, h2, _] = &swarm.hosts;
    h2.write("slow-restic", SLOW_RESTIC.replace("DIRECTORY", h2.path().to_str().unwrap()));
    h2.sh(
        "chmod +x slow-restic; cp \"$(command -v restic)\" restic; mount --bind slow-restic \"$(command -v restic)\"",
    )
    .ok();
    swarm.form("manager");
    let Some(bucket) = Bucket::start(&swarm.lan) else { return };
    create_movable_writer(h1, "echo row >/data/file; exec sleep 1000");
    enable(h1, &bucket, "");

    h1.spawn("first", "skep backup now data");
    h2.until("[ -e init-is-held ]");
    h1.skep("volume move --yes data h3").ok();
    h1.skep("backup now data").ok();
    h2.until("[ -e init-has-ended ]");

    let keys = h1.sh(&format!("{}; restic list keys --no-lock", bucket.opening("volume-data"))).ok();
    assert_eq!(keys.lines().count(), 1, "{keys}");
    h1.skep("backup check data").ok();
}

/// A restic that stands still for 15 s while it creates the volume's repository. After 0.2 s of processor time, restic has
/// seen that there is no repository, and is still deriving the key.
const SLOW_RESTIC: &str = r#"#!/bin/sh
case "$RESTIC_REPOSITORY $*" in */volume-data*\ init*) ;; *) exec DIRECTORY/restic "$@" ;; esac
DIRECTORY/restic "$@" &
while [ "$(cut -d' ' -f14 /proc/$!/stat)" -lt 20 ]; do sleep 0.02; done
kill -STOP $!
touch DIRECTORY/init-is-held
sleep 15
kill -CONT $!
wait $!
code=$?
touch DIRECTORY/init-has-ended
exit $code
"#;
