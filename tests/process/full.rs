//! A full disk: changes are refused before it is, nothing is lost, and it ends when there is room again.
//!
//! The disk is a small file system in memory. Where nobody may make namespaces the tests say that they are skipped.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use super::mounted::Mounted;
use super::shim::{await_lines, await_state, create};
use super::swarm::{Swarm, eventually};
use super::workloads::{Cluster, is_alive, pids, run_on, signal};
use super::writers::Writers;

/// Three segments, the reserve, and some.
const DISK_MIB: u64 = 88;

struct SmallDisk(Mounted);

impl SmallDisk {
    /// Mounts one at `dir`; `None` where that is not allowed.
    fn at(dir: &Path) -> Option<Self> {
        let mount = format!("mount -t tmpfs -o mode=0700,size={DISK_MIB}m small \"$0\"");
        Mounted::at(dir, true, &mount, &[dir]).map(Self)
    }

    /// Takes what is left.
    fn fill(&self) {
        let mut filler = File::options().create(true).append(true).open(self.0.outside("filler")).unwrap();
        while filler.write_all(&[7; 4096]).is_ok() {}
    }

    fn free(&self) {
        std::fs::remove_file(self.0.outside("filler")).unwrap();
    }
}

/// A swarm whose first manager has a small disk.
fn swarm() -> Option<(Swarm, SmallDisk)> {
    let mut swarm = Swarm::empty();
    let Some(disk) = SmallDisk::at(&swarm.path().join("m1")) else {
        crate::swarm::skipped("user namespaces");
        return None;
    };
    swarm.join(|manager| disk.0.carry(manager));
    Some((swarm, disk))
}

#[test]
fn a_full_disk_refuses_changes_and_takes_them_again_when_there_is_room() {
    let Some((mut swarm, disk)) = swarm() else { return };
    let manager = &swarm.managers[0];
    manager.create_config("before", b"x");
    let mut taken = 3;
    for round in 0..2 {
        disk.fill();
        let mut count = 0;
        let (name, refused) = eventually("changes are refused", || {
            count += 1;
            let name = format!("filling-{round}-{count}");
            let arguments = ["config", "create", &name, "-", "--timeout", "200ms"];
            let ended = manager.skep_with_input(b"x", &arguments);
            taken += u64::from(ended.code == Some(0));
            (ended.code != Some(0)).then_some((name, ended))
        });
        refused.refused_with_hint(4, &["the leader's disk is almost full", "bytes are free", "free "]);
        manager.skep(&["config", "inspect", "before"]).ok();
        manager.skep(&["config", "inspect", &name]).refused_with_hint(3, &[&name]);
        disk.free();
        eventually("changes are taken again", || {
            let name = format!("after-{round}");
            (manager.skep_with_input(b"x", &["config", "create", &name, "-"]).code == Some(0)).then_some(())
        });
    }
    // It starts on a full disk too, as it must to make room.
    disk.fill();
    let manager = &mut swarm.managers[0];
    manager.kill();
    manager.start();
    swarm.votes(0);
    let manager = &swarm.managers[0];
    assert_eq!(manager.json(&["config", "ls"]).as_array().unwrap().len() as u64, taken);
    disk.free();
    eventually("changes are taken again", || {
        (manager.skep_with_input(b"x", &["config", "create", "last", "-"]).code == Some(0)).then_some(())
    });
}

#[test]
fn a_leader_whose_disk_is_full_hands_over_and_catches_up_when_there_is_room() {
    let Some((mut swarm, disk)) = swarm() else { return };
    swarm.join(|_| {});
    swarm.join(|_| {});
    let writers = Writers::start(&swarm, 4);
    writers.wait_for(40);
    swarm.managers[1].skep(&["raft", "transfer", "m1"]).ok();
    let before = swarm.managers[0].log_length();
    disk.fill();
    eventually("it hands over", || {
        swarm.managers[0].log_since(before).contains("handing leadership over").then_some(())
    });
    eventually("another one leads", || (swarm.leader() != 0).then_some(()));
    writers.wait_for(200);
    // Not even a crash on the full disk loses what it has.
    swarm.managers[0].kill();
    writers.wait_for(40);
    swarm.managers[0].start();
    writers.wait_for(40);
    disk.free();
    swarm.votes(0);
    writers.wait_for(40);
    writers.finish().check(&swarm);
}

#[test]
fn a_manager_that_restarts_on_a_full_disk_takes_removals() {
    let Some((mut swarm, disk)) = swarm() else { return };
    swarm.managers[0].create_config("unwanted", b"x");
    disk.fill();
    swarm.managers[0].stop();
    disk.fill();
    swarm.managers[0].start();
    swarm.votes(0);
    let manager = &swarm.managers[0];
    eventually("the old segment is gone, and the reserve has its space", || {
        let names = std::fs::read_dir(disk.0.outside("raft")).unwrap().map(|entry| entry.unwrap().file_name());
        let segments = names.filter(|name| name.to_string_lossy().starts_with("wal-")).count();
        (segments == 1 && std::fs::metadata(disk.0.outside("raft/reserve")).ok()?.len() > 17 << 20).then_some(())
    });
    eventually("a removal is taken", || {
        disk.fill();
        (manager.skep(&["config", "rm", "unwanted", "--timeout", "1s"]).code == Some(0)).then_some(())
    });
}

#[test]
fn a_worker_on_a_full_disk_restarts_keeps_its_tasks_and_their_exit_codes_and_rejects_new_ones() {
    if !super::needs::condition(rustix::process::geteuid().is_root(), "root") {
        return;
    }
    // Outlives the cluster, whose worker stops its shim inside the namespace if it finds `shim` outside.
    #[allow(clippy::needless_late_init)]
    let disk;
    let mut cluster = Cluster::start(1, 0);
    let dir = cluster.swarm.path().join("w1");
    let mount = "mount -t tmpfs -o mode=0700,size=1m small \"$0\"";
    disk = SmallDisk(Mounted::at(&dir, false, mount, &[&dir]).unwrap());
    std::fs::create_dir(dir.join("shim")).unwrap();
    let mut worker = super::swarm::Manager::new(cluster.swarm.path(), "w1");
    let token = cluster.swarm.token_file(&cluster.run("token show --role worker").ok());
    worker.arguments = ["--join", &cluster.manager().addr, "--token-file", &token].map(String::from).to_vec();
    disk.0.carry(&mut worker);
    worker.spawn();
    cluster.workers.push(worker);
    // The variable makes the record outgrow its first page.
    let there = format!("--constraint node.role==worker --health-cmd true -e PAD={}", "x".repeat(1500));
    create(&cluster, "job", &there, "echo $PPID >$D/shim; until [ -e $D/go ]; do sleep 0.02; done");
    create(&cluster, "kept", &there, "exec sleep 1000");
    let kept = pids(&cluster.await_running("kept", 1));
    cluster.await_running("job", 1);
    let shim = await_lines(&cluster, "shim", 1)[0].parse().unwrap();

    cluster.node_mut("w1").kill();
    disk.fill();
    std::fs::write(cluster.shared_dir().join("go"), "").unwrap();
    eventually("the end of the job is saved", || {
        let mut tasks = std::fs::read_dir(disk.0.outside("shim/tasks")).unwrap().flatten();
        tasks
            .any(|task| std::fs::read_to_string(task.path().join("record")).unwrap().contains("finished"))
            .then_some(())
    });
    signal(shim, rustix::process::Signal::KILL);
    std::fs::write(disk.0.outside("shim/lock"), "").unwrap();
    disk.fill();
    cluster.node_mut("w1").spawn();
    await_state(&cluster, "job", "complete");
    disk.fill();
    create(&cluster, "new", &there, "exec sleep 1000");
    let task = await_state(&cluster, "new", "rejected");
    assert!(task["error"].as_str().unwrap().contains("free space on the disk"), "{task}");
    assert!(is_alive(kept[0]));
    cluster.run("service rm kept").ok();
    eventually("the task has ended", || (!is_alive(kept[0])).then_some(()));
}

#[test]
fn a_low_disk_lets_a_task_be_replaced_that_has_ended_with_its_node_and_lost_its_record() {
    if !super::needs::condition(rustix::process::geteuid().is_root(), "root") {
        return;
    }
    let mut swarm = Swarm::empty();
    let dir = swarm.path().join("m1");
    let mount = format!("mount -t tmpfs -o mode=0700,size={DISK_MIB}m small \"$0\"");
    let disk = SmallDisk(Mounted::at(&dir, false, &mount, &[&dir]).unwrap());
    // The node stops its shim inside the namespace if it finds `shim` outside.
    std::fs::create_dir(dir.join("shim")).unwrap();
    swarm.join(|manager| disk.0.carry(manager));
    let node = &mut swarm.managers[0];
    run_on(node, "service create -q --name web host sleep 1000").ok();
    let first = node.json(&["service", "ps", "web"])[0].clone();

    disk.fill();
    // A task needs a little room of its own.
    let filler = File::options().write(true).open(disk.0.outside("filler")).unwrap();
    filler.set_len(filler.metadata().unwrap().len() - (1 << 20)).unwrap();
    eventually("the disk is low", || node.log_since(0).contains("is almost full").then_some(()));

    // The daemon lives on, because its start would free a segment of the log.
    std::fs::write(disk.0.outside(&format!("shim/tasks/{}/record", first["id"].as_str().unwrap())), "").unwrap();
    let shim = std::fs::read_to_string(disk.0.outside("shim/lock")).unwrap().trim().parse().unwrap();
    for pid in [shim, first["pid"].as_u64().unwrap()] {
        signal(pid, rustix::process::Signal::KILL);
    }
    let tasks = eventually("another task runs", || {
        let tasks = run_on(node, "--stale --json service ps web").json().as_array().unwrap().clone();
        tasks.iter().any(|task| task["state"] == "running" && task["id"] != first["id"]).then_some(tasks)
    });
    let lost = tasks.iter().find(|task| task["id"] == first["id"]).unwrap();
    assert_eq!(lost["error"], "ended when the node was restarted");
    run_on(node, "service scale web=2 -d --timeout 200ms").refused_with_hint(4, &["the leader's disk is almost full"]);
    node.kill();
    node.stop_tasks();
}
