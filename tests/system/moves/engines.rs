//! Moves between Docker's volumes and skep's own.

use super::{DESCRIBE, FILL, create, homes, in_task};
use crate::frame::{Containers, IMAGE, REGISTRY, Runtime, Swarm, quote};

#[test]
#[ignore = "slow"]
fn a_volume_leaves_docker_returns_and_follows_a_change_of_the_executor() {
    let builtin = Containers::Builtin(Runtime::Crun);
    let Some(swarm) = Swarm::prepare([builtin, Containers::Engine, builtin]) else { return };
    let [h1, h2, h3] = &swarm.hosts;
    swarm.form("worker");

    // It has no claim yet, and a container that is no task writes to it.
    h2.docker(&format!("run --name stopped -v idle:/data {IMAGE} touch /data/file")).ok();
    let moved = h1.skep("volume move idle h3");
    assert!(moved.stderr.contains("a stopped container on h2 still mounts idle"), "{moved:?}");
    h2.sh("docker rm stopped; docker volume rm idle").ok();
    h1.sh("skep volume rm --yes --replaced idle; skep volume rm --yes idle").ok();

    h2.docker(&format!("run -d --name own -v data:/data {IMAGE} sleep 1000")).ok();
    let before = h2.docker(&format!("exec own sh -ec {}", quote(&format!("{FILL}; {DESCRIBE}")))).ok();
    assert_eq!(h1.sh("skep volume export --live data | tar -xO ./file ./twin").ok(), "rows");
    h1.skep("volume move data h3").refused_with_hint(3, &["the container own on h2 writes to data"]);
    h2.docker("rm -f own").ok();
    h1.skep("volume move data h3").ok();
    assert_eq!(h2.docker("volume ls -q").ok(), "");
    create(h1, "", "sleep 1000");
    assert_eq!((homes(h1), in_task(h1, DESCRIBE)), ("h3".to_owned(), before.clone()));

    h1.sh("mkdir -p data/volumes; mount -t tmpfs -o size=8m tmpfs data/volumes").ok();
    in_task(h1, "head -c 20000000 /dev/urandom >/data/dir/large");
    let before = in_task(h1, DESCRIBE);
    let tasks = h1.skep("service ps -q db").ok();
    h1.skep("volume move data h1").refused_with_hint(3, &["node h1: there is no room"]);
    assert_eq!(h1.skep("service ps -q db").ok(), tasks);

    h1.skep("volume move data h2").ok();
    assert_eq!((h2.docker("volume ls -q").ok(), in_task(h1, DESCRIBE)), ("data".to_owned(), before.clone()));
    assert_eq!(h3.processes("sleep 1000"), 0);

    h1.skep("service scale db=0").ok();
    h2.until("[ -z \"$(docker ps -aq)\" ]");
    h2.kill("node", "TERM");
    h2.kill("engine", "TERM");
    let settings = serde_json::json!({ "data-root": h2.path().join("engine"), "insecure-registries": [REGISTRY] });
    h2.write("/etc/docker/daemon.json", settings.to_string());
    h2.start_node("--containers builtin");
    h1.skep("service scale --detach db=1").ok();
    h1.until_says("service why db", "skep volume move data h2");
    h1.skep("volume move data h2").ok();
    assert_eq!(h1.until(&format!("skep exec db.1 sh -ec {}", quote(DESCRIBE))), before);
    assert!(h1.skep("volume move data h2").stderr.contains("is on h2 already"));
    assert_eq!(h1.rows("volume ls --replaced").len(), 3);
}
