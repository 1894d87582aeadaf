//! An image does not choose its confinement, a volume is closed to strangers, and no task holds up another.

use std::fs::File;

use crate::frame::{Host, IMAGE, Lan, Runtime, eventually, quote};
use crate::needs;

/// Creates a service of one attempt, and does not wait.
#[track_caller]
fn submit(host: &Host, name: &str, rest: &str) {
    host.skep(&format!("service create -q -d --stop-signal KILL --restart-condition none --name {name} {rest}")).ok();
}

/// Waits until the service's task is in `state`, with `text` in its message or its error.
#[track_caller]
fn await_task(host: &Host, name: &str, state: &str, text: &str) {
    eventually(&format!("{name} is {state}: {text}"), || {
        let task = host.rows(&format!("service ps {name}")).pop()?;
        let is_match = task["state"] == state && format!("{} {}", task["message"], task["error"]).contains(text);
        assert!(is_match || task["state"] != "rejected" && task["state"] != "failed", "{task}");
        is_match.then_some(())
    });
}

#[track_caller]
fn inside(host: &Host, name: &str, script: &str) -> String {
    await_task(host, name, "running", "");
    host.skep(&format!("exec {name}.1 sh -ec {}", quote(script))).ok()
}

fn node(lan: &Lan, runtime: Runtime) -> Host {
    let host = lan.host_with(&format!("{runtime:?}").to_lowercase(), runtime);
    host.start_node("--containers builtin");
    host
}

#[test]
fn an_image_mounts_nothing_in_the_file_systems_of_the_kernel() {
    let Some(lan) = Lan::start() else { return };
    let push = |name, script, config| lan.push(name, &format!("{script}; export IMAGE_CONFIG='{config}'"));
    let plain = push(
        "plain",
        "mkdir dev data; echo own >dev/null; ln -s data again; ln -s /dev/null etc/hosts",
        r#""Volumes":{"/dev":{},"/":{},"/data":{},"/again":{}}"#,
    );
    let refused = [
        ("link", "mkdir dev; ln -s dev data", r#""Volumes":{"/data":{}}"#, "which is reserved"),
        ("cwd", "ln -s /proc/self/fdinfo work", r#""WorkingDir":"/work""#, "leads into /proc"),
        ("fifo", "mkfifo etc/passwd", "", "/etc/passwd: it is not a regular file"),
    ];
    let hosts = [Runtime::Crun, Runtime::Runc].map(|runtime| node(&lan, runtime));
    for host in &hosts {
        submit(host, "plain", &format!("{plain} sleep 1000"));
        await_task(host, "plain", "running", "a VOLUME of the image");
        let script = "test -c /dev/null; grep -q localhost /etc/hosts; grep -c ' /data ' /proc/mounts";
        assert_eq!(inside(host, "plain", script), "1");
    }
    for (name, script, config, error) in refused {
        submit(&hosts[0], name, &format!("{} sleep 1000", push(name, script, config)));
        await_task(&hosts[0], name, "rejected", error);
    }
}

#[test]
fn a_volume_gets_the_files_of_the_image_and_opens_nothing_else() {
    let Some(lan) = Lan::start() else { return };
    let files =
        "(mkdir -p data/d; cd data; head -c 4000000 /dev/zero >d/f; ln d/f hard; ln -s d link; mkfifo -m 666 fifo
                 chown -hR 7:8 .; chmod 4755 hard; touch -hd @1000 *)";
    let host = node(&lan, Runtime::Crun);
    let image = lan.push("seeded", files);
    let socket = "--label skep.docker-socket=read-only --mount type=bind,src=/var/run/docker.sock,dst=/sock";
    submit(&host, "app", &format!("{socket} --mount src=shared,dst=/data {image} sleep 1000"));
    assert_eq!(
        inside(&host, "app", "cd /data; [ hard -ef link/f ]; stat -c '%n %A %u:%g %Y' *; chmod 0 /sock 2>&1 || true"),
        "d drwxr-xr-x 7:8 1000\nfifo prw-rw-rw- 7:8 1000\nhard -rwsr-xr-x 7:8 1000\nlink lrwxrwxrwx 7:8 1000\n\
         chmod: /sock: Read-only file system"
    );
    let pid = host.sh("pgrep -xf 'sleep 1000'").ok();
    assert_eq!(host.sh(&format!("curl -fsS --unix-socket /proc/{pid}/root/sock http://localhost/_ping")).ok(), "OK");

    submit(&host, "backup", "--user 1234 --mount src=shared,dst=/data,ro host sleep 1000");
    let path = inside(&host, "backup", "ls $SKEP_VOLUMES_DIR/data/hard");
    let stranger = host.sh(&format!("setpriv --reuid 54321 --regid 65534 --clear-groups ls {path}"));
    assert!(stranger.stderr.contains("Permission denied"), "{stranger:?}");
    assert!(host.sh(&format!("findmnt -no OPTIONS -T {path}")).ok().starts_with("ro,nosuid,nodev"));
    host.skep("service rm backup").ok();
    host.until("! ls -d /run/skep-task-* && test -s data/volumes/shared/_data/hard");

    let bind = "--mount dst=/data,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=";
    host.sh("mkdir site data/volumes/small; mount -t tmpfs -o size=5m tmpfs data/volumes/small").ok();
    host.sh("mkdir full; mount -t tmpfs -o size=1m tmpfs full").ok();
    for (name, mount, state, text) in [
        ("full", format!("{bind}$PWD/full"), "rejected", "cannot copy the image's files"),
        ("absolute", format!("{bind}$PWD/site"), "complete", ""),
        ("relative", format!("{bind}."), "rejected", "is not an absolute path"),
        ("small", "--mount src=small,dst=/data".to_owned(), "rejected", "would leave less than"),
    ] {
        submit(&host, name, &format!("{mount} {image} test -s /data/hard"));
        await_task(&host, name, state, text);
    }
    assert_eq!(host.sh("ls -A full").ok(), "");
}

#[test]
fn a_file_is_mounted_on_a_link_to_the_output_and_the_full_socket_takes_a_group() {
    let Some(lan) = Lan::start() else { return };
    let image = lan.push("logs", "mkdir v; ln -s /dev/stdout a; ln -s /proc/self/fd/1 b; ln -s /dev/stderr v/c");
    let binds = ["a", "b", "v/c"].map(|path| format!("--mount type=bind,src=$PWD/{path},dst=/{path}")).join(" ");
    let mounts = format!("{binds} --mount dst=/v --mount type=bind,src=/var/run/docker.sock,dst=/sock");
    for host in [Runtime::Crun, Runtime::Runc].map(|runtime| node(&lan, runtime)) {
        host.sh("mkdir v; touch a b v/c").ok();
        let script = "for file in a b v/c; do echo $file >>$file; done; chgrp 999 sock";
        submit(&host, "web", &format!("--read-only {mounts} {image} sh -ec '{script}'"));
        await_task(&host, "web", "complete", "");
        assert_eq!(host.sh("cat a b v/c").ok(), "a\nb\nv/c");
    }
}

#[test]
fn a_process_of_root_can_give_its_volume_to_another_user() {
    let Some(lan) = Lan::start() else { return };
    let host = node(&lan, Runtime::Crun);
    let as_user = |uid| format!("setpriv --reuid {uid} --regid {uid} --clear-groups");
    let start = |name| {
        submit(&host, name, "--user root -l skep.volumes.concurrent=db --mount src=db,dst=/db host sleep 1000");
        let path = inside(&host, name, "echo $SKEP_VOLUMES_DIR/db");
        let stranger = host.sh(&format!("{} ls {path}", as_user(54321)));
        assert!(stranger.stderr.contains("Permission denied"), "{stranger:?}");
        path
    };
    let path = start("private");
    inside(&host, "private", &format!("chown 1234 {path}; {} touch {path}/file; chmod 755 {path}", as_user(1234)));
    start("readable");
}

#[test]
fn a_process_that_has_waited_starts_once_and_only_with_the_consent_of_the_managers() {
    let Some(lan) = Lan::start() else { return };
    let host = node(&lan, Runtime::Crun);
    host.sh("mkdir -p data/volumes/held").ok();
    host.spawn("lock", "flock -F data/volumes/held sh -c 'touch locked; exec sleep 1000'");
    host.until("test -e locked");
    let rest =
        "--user root -l skep.volumes.concurrent=held --mount src=held,dst=/data host sh -c 'echo ran >>/run/ran'";
    let job = format!("--mode replicated-job {rest}");
    submit(&host, "doubtful", &job);
    await_task(&host, "doubtful", "ready", "waiting for volume held");
    // After a boot, the record of a start could have been lost.
    host.kill("node", "KILL");
    host.sh("sed -i s/$(cat /proc/sys/kernel/random/boot_id)/earlier/ data/shim/announced").ok();
    host.start_node("--containers builtin");
    await_task(&host, "doubtful", "failed", "lost track of it");

    submit(&host, "job", &job);
    await_task(&host, "job", "ready", "waiting for volume held");
    host.kill("node", "KILL");
    // Below a shell, because `nsenter` stops with its child and would not go on with it.
    host.spawn("node", "sh -c 'skep run --containers builtin & echo $! >daemon.pid; wait'");
    host.until("skep status --timeout 1s");
    submit(&host, "service", rest);
    await_task(&host, "service", "preparing", "waiting for volume held");
    let shim = host.sh("head -1 data/shim/lock").ok();
    host.sh(&format!("kill -STOP {shim}; sleep 3; kill -CONT {shim}")).ok();
    host.until("grep 'requests are out of date' data/shim/log");
    submit(&host, "last", rest);
    await_task(&host, "last", "preparing", "waiting for volume held");

    host.sh("kill -STOP $(cat daemon.pid); sleep 1").ok();
    host.kill("lock", "KILL");
    host.until(&format!("! grep pending /proc/{shim}/task/*/comm"));
    host.sh("sleep 1; test ! -e /run/ran; kill -CONT $(cat daemon.pid)").ok();
    for name in &["job", "service", "last"] {
        await_task(&host, name, "complete", "");
    }
    assert_eq!(host.sh("test ! -e data/shim/announced; wc -l </run/ran").ok(), "3");
}

#[test]
fn a_task_that_waits_holds_up_no_other() {
    let Some(lan) = Lan::start().filter(|_| needs::condition(File::open("/dev/fuse").is_ok(), "/dev/fuse")) else {
        return;
    };
    let host = node(&lan, Runtime::Crun);
    host.sh("mkdir -p data/volumes/held").ok();
    host.spawn("lock", "flock -F data/volumes/held sh -c 'touch locked; exec sleep 1000'");
    host.until("test -e locked");
    // File systems whose servers never answer. Only the first process that waits in each can be killed.
    for name in ["silent", "mute"] {
        let mount = format!("mount -ic -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0,allow_other x /run/{name}");
        let script = format!("mkdir /run/{name}; exec 3<>/dev/fuse; {mount}; touch {name}; exec sleep 1000");
        host.spawn(name, &format!("sh -ec '{script}'"));
        host.until(&format!("test -e {name}"));
    }
    host.sh("echo roaming:x:4321:4321::/run/silent/home: >>/etc/passwd").ok();
    host.sh("ln -s /tmp /run/link").ok();
    submit(
        &host,
        "probed",
        "--health-cmd true --health-timeout 1h --health-interval 100ms -w /run/link host sleep 1000",
    );
    await_task(&host, "probed", "running", "");
    host.sh("ln -s silent/dir /run/new; mv -T /run/new /run/link").ok();
    let waiting = [
        ("volume", "--mount src=held,dst=/data host sleep 1000", "preparing", "waiting for volume held"),
        ("unwanted", "--mount src=held,dst=/data host sleep 999", "preparing", "waiting for volume held"),
        ("home", "--user roaming host sleep 1000", "preparing", "waiting for the home directory"),
        ("dir", "-w /run/silent/dir host sleep 1000", "starting", "waiting for its working directory"),
        ("program", "host /run/mute/program", "starting", "or its program"),
    ];
    for (name, rest, ..) in &waiting {
        submit(&host, name, rest);
    }
    for (name, _, state, text) in &waiting {
        await_task(&host, name, state, text);
    }
    submit(&host, "other", "host sleep 1000");
    assert_eq!(inside(&host, "other", "echo served"), "served");
    host.skep("service rm unwanted program").ok();
    let is_gone = |name: &&str| host.rows(&format!("task ls -f name={name}.")).is_empty();
    eventually("tasks that wait are removed", || ["unwanted", "program"].iter().all(is_gone).then_some(()));

    host.kill("node", "KILL");
    host.start_node("--containers builtin");
    for name in &["lock", "silent"] {
        host.kill(name, "KILL");
    }
    for name in &["volume", "home"] {
        await_task(&host, name, "running", "");
    }
    await_task(&host, "dir", "rejected", "cannot enter the working directory");
    await_task(&host, "probed", "failed", "unhealthy: cannot enter the working directory");
    host.sh("! pgrep -xf 'sleep 999'").ok();
}

#[test]
fn the_output_of_a_health_check_stays_off_the_disk() {
    let Some(lan) = Lan::start() else { return };
    let host = node(&lan, Runtime::Crun);
    host.sh("echo hunter2 | skep secret create key -").ok();
    let check = "--secret key --health-cmd 'cat ${SKEP_SECRETS_DIR:-/run/secrets}/key; false' --health-retries 1 --health-interval 2s";
    let services = [("process", "host"), ("container", IMAGE)];
    for (name, image) in &services {
        submit(&host, name, &format!("{check} {image} sleep 1000"));
    }
    for (name, _) in &services {
        await_task(&host, name, "failed", "unhealthy: hunter2");
    }
    assert_eq!(host.sh("grep -rq unhealthy data/shim/tasks; grep -rl hunter2 data node.log || true").ok(), "");
}

#[test]
fn a_killed_exec_takes_its_daemons_along_and_no_others() {
    let Some(lan) = Lan::start() else { return };
    let [crun, runc] = [Runtime::Crun, Runtime::Runc].map(|runtime| node(&lan, runtime));
    for (host, name, image) in [(&crun, "process", "host"), (&crun, "box", IMAGE), (&runc, "box", IMAGE)] {
        submit(host, name, &format!("{image} sleep 1000"));
        inside(host, name, "(setsid sleep 985 >/dev/null 2>&1 &)");
        for signal in ["KILL", "TERM"] {
            host.spawn("client", &format!("skep exec {name}.1 sh -c '(env -i setsid sleep 986 &); exec sleep 987'"));
            host.until("pgrep -xf 'sleep 986' && pgrep -xf 'sleep 987'");
            host.kill("client", signal);
            host.until("! pgrep -xf 'sleep 98[67]'");
        }
        assert_eq!(host.sh("pgrep -xf 'sleep 985'").code == Some(0), image == IMAGE);
    }
}
