//! Processes under the shim: what they start with, how they end, and what outlives the daemon and the shim.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::process::{Signal, geteuid};
use serde_json::Value;

use super::needs;
use super::swarm::{eventually, skep, skipped};
use super::workloads::{Cluster, copy_binary, is_alive, pids, shim_pid, signal};

/// Creates a service of one task that runs a shell script and is not restarted. `$D` is the shared directory.
pub fn create(cluster: &Cluster, name: &str, flags: &str, script: &str) {
    let dir = cluster.shared_dir();
    let script = shlex::try_quote(script).unwrap();
    let line = format!("service create -d --name {name} --restart-condition none -e D={} {flags}", dir.display());
    cluster.run(&format!("{line} host sh -c {script}")).ok();
}

/// Waits until a task of the service is in this state, and returns its row.
#[track_caller]
pub fn await_state(cluster: &Cluster, service: &str, state: &str) -> Value {
    eventually(&format!("a task of {service} is {state}"), || {
        cluster.rows(&format!("service ps {service}")).into_iter().find(|task| task["state"] == state)
    })
}

/// Waits until a file in the shared directory has so many whole lines, and returns them.
#[track_caller]
pub fn await_lines(cluster: &Cluster, name: &str, count: usize) -> Vec<String> {
    eventually(&format!("{name} has {count} lines"), || {
        let text = fs::read_to_string(cluster.shared_dir().join(name)).ok().filter(|text| text.ends_with('\n'))?;
        Some(text.lines().map(str::to_owned).collect::<Vec<_>>()).filter(|lines| lines.len() >= count)
    })
}

/// Restarts `m1` from a new copy of the binary, always at the same path, and asserts that the shim runs that copy.
/// The first call changes the path, and stops all tasks.
pub fn upgrade(cluster: &mut Cluster) {
    let path = cluster.swarm.path().join("upgraded");
    let staged = cluster.swarm.path().join("staged");
    copy_binary(&staged);
    fs::rename(&staged, &path).unwrap();
    let node = cluster.node_mut("m1");
    node.stop();
    if Path::new(&node.program) != path {
        stop_shim(&node.dir);
        node.program = path.display().to_string();
    }
    node.start();
    cluster.await_nodes();
    let exe = format!("/proc/{}/exe", shim_pid(cluster.node("m1")).unwrap());
    assert_eq!(fs::metadata(exe).unwrap().ino(), fs::metadata(path).unwrap().ino());
}

fn touch(cluster: &Cluster, name: &str) {
    fs::write(cluster.shared_dir().join(name), "").unwrap();
}

fn stop_shim(data_dir: &Path) {
    skep(|command| {
        command.args(["shim", "--stop", "--data-dir"]).arg(data_dir);
    })
    .ok();
}

/// Restarts `m1` and its shim inside this command.
fn restart_in(cluster: &mut Cluster, wrapper: &[&str]) {
    let node = cluster.node_mut("m1");
    node.stop();
    stop_shim(&node.dir);
    node.wrapper = wrapper.iter().map(|word| (*word).to_owned()).collect();
    node.start();
}

/// Starts a task with a secret and with a descendant that has left its session and its parent. Returns the two pids, and
/// the task's directories.
fn start_tree(cluster: &Cluster, name: &str, flags: &str) -> (Vec<u64>, Vec<PathBuf>) {
    cluster.manager().skep_with_input(b"hunter2", &["secret", "create", name, "-"]).ok();
    let script = format!(
        "touch file; (setsid sleep 1000 & echo $! >$D/{name}); printf '%s\\n' $$ $PWD $SKEP_SECRETS_DIR >>$D/{name}; exec sleep 1000"
    );
    create(cluster, name, &format!("--secret {name} {flags}"), &script);
    let lines = await_lines(cluster, name, 4);
    cluster.await_running(name, 1);
    (lines[..2].iter().map(|pid| pid.parse().unwrap()).collect(), lines[2..].iter().map(PathBuf::from).collect())
}

#[track_caller]
fn await_gone((pids, dirs): &(Vec<u64>, Vec<PathBuf>)) {
    eventually("the processes and directories of the task are gone", || {
        (!pids.iter().any(|pid| is_alive(*pid)) && !dirs.iter().any(|dir| dir.exists())).then_some(())
    });
}

#[test]
fn a_task_gets_its_spec_and_nothing_of_the_daemon() {
    let mut cluster = Cluster::start(1, 0);
    let node = cluster.node_mut("m1");
    node.stop();
    stop_shim(&node.dir);
    node.environment = vec![("LEAK".to_owned(), "yes".to_owned())];
    node.wrapper = ["sh", "-c", "trap '' USR1; umask 077; ulimit -Ss 4096; exec \"$@\" 9</dev/null", "sh"]
        .map(String::from)
        .to_vec();
    node.start();
    cluster.await_nodes();
    cluster.manager().skep_with_input(b"hunter2", &["secret", "create", "key", "-"]).ok();
    let script = r#"
        echo "[$LEAK] $A $SKEP_SERVICE_NAME.$SKEP_TASK_SLOT $SKEP_HOST"
        echo $(id -u) $(umask) $(ulimit -s) $(ulimit -n) $(cat /proc/self/oom_score_adj)
        ls -m /proc/self/fd
        grep SigIgn /proc/self/status
        stat -c '%a %u %s' $SKEP_SECRETS_DIR/db
        printf unfinished >/dev/stderr
        exit 7"#;
    // Only root may lower the score, and a session on a desktop begins with 100 or more.
    let flags = "-e A=b --ulimit nofile=77:88 --oom-score-adj 999 --secret source=key,target=/run/secrets/db,mode=0400";
    create(&cluster, "probe", flags, script);
    assert_eq!(await_state(&cluster, "probe", "failed")["exit_code"], 7);
    let logs = cluster.run("service logs probe");
    let service = cluster.run("service inspect probe").ok();
    let (_, after_label) = service.split_once("skep.process-user").unwrap();
    let given: u32 = after_label.split(|it: char| !it.is_ascii_digit()).find_map(|word| word.parse().ok()).unwrap();
    let uid = if geteuid().is_root() { given } else { geteuid().as_raw() };
    let output = format!("{}{}", logs.stdout, logs.stderr);
    for line in [
        &format!("[] b probe.1 {}", cluster.host("m1")),
        &format!("{uid} 0022 8192 77 999"),
        "0, 1, 2, 3",
        "0000000000000000",
        &format!("400 {uid} 7"),
        "unfinished",
    ] {
        assert!(output.contains(&format!("{line}\n")), "no {line:?} in {output}");
    }
}

#[test]
fn a_task_that_cannot_start_is_rejected_with_the_reason() {
    let cluster = Cluster::start_without_root(1, 0);
    for (name, arguments, error) in [
        ("command", "host no-such-command", "cannot run \"no-such-command\": command not found"),
        ("dir", "--workdir /no/such/dir host true", "working directory \"/no/such/dir\""),
        ("root", "--user root host true", "this node runs without root"),
        ("ghost", "--user no-such-user host true", "\"no-such-user\" is not in this node's /etc/passwd"),
    ] {
        cluster.run(&format!("service create -d --name {name} --restart-condition none {arguments}")).ok();
        let task = await_state(&cluster, name, "rejected");
        assert!(task["error"].as_str().unwrap().contains(error), "{task}");
    }
}

#[test]
fn the_end_of_a_task_ends_its_descendants_and_no_others_also_without_root() {
    let cluster = Cluster::start_without_root(1, 0);
    let killed = start_tree(&cluster, "killed", "");
    let stubborn = start_tree(&cluster, "stubborn", "--stop-signal WINCH --stop-grace-period 200ms");
    signal(killed.0[1], Signal::KILL);
    assert_eq!(await_state(&cluster, "killed", "failed")["exit_code"], 137);
    assert!(!is_alive(killed.0[0]));
    await_gone(&killed);
    assert!(stubborn.0.iter().all(|pid| is_alive(*pid)));
    cluster.run("service rm stubborn").ok();
    await_gone(&stubborn);
}

#[test]
fn a_task_over_its_memory_limit_says_so() {
    let cluster = Cluster::start(1, 0);
    let script = "until [ -e $D/go ]; do sleep 0.02; done; dd if=/dev/zero of=/dev/null bs=200M count=1";
    create(&cluster, "hog", "--limit-memory 16M", script);
    let message = await_state(&cluster, "hog", "running")["message"].to_string();
    if message.contains("limits are not enforced") {
        return skipped("a memory cgroup");
    }
    touch(&cluster, "go");
    assert_eq!(await_state(&cluster, "hog", "failed")["error"], "killed: out of memory (exit code 137)");
}

#[test]
fn the_successor_of_a_killed_shim_adopts_its_tasks_and_their_output() {
    let mut cluster = Cluster::start(1, 0);
    let kept = start_tree(&cluster, "kept", "");
    let lost = start_tree(&cluster, "lost", "");
    create(
        &cluster,
        "talker",
        "",
        "until [ -e $D/go ]; do sleep 0.02; done; echo unheard; echo >$D/said; exec sleep 1000",
    );
    let talker = pids(&cluster.await_running("talker", 1));
    cluster.node_mut("m1").kill();
    signal(shim_pid(cluster.node("m1")).unwrap(), Signal::KILL);
    signal(lost.0[1], Signal::KILL);
    touch(&cluster, "go");
    await_lines(&cluster, "said", 1);

    cluster.node_mut("m1").start();
    cluster.await_nodes();
    cluster.await_logs("talker", "unheard", 1);
    assert_eq!(pids(&cluster.running("talker")), talker);
    assert!(await_state(&cluster, "lost", "failed")["error"].as_str().unwrap().contains("unknown exit code"));
    await_gone(&lost);
    assert!(kept.0.iter().all(|pid| is_alive(*pid)));
    cluster.run("service rm kept talker").ok();
    await_gone(&kept);
}

#[test]
fn an_upgrade_keeps_the_shim_its_tasks_and_their_exit_codes() {
    let mut cluster = Cluster::start(1, 0);
    upgrade(&mut cluster);
    let script = "i=0; until [ -e $D/go ]; do i=$((i+1)); echo $i; sleep 0.005; done; echo $i >$D/count; exit 7";
    create(&cluster, "counter", "", script);
    cluster.await_running("counter", 1);
    let shim = shim_pid(cluster.node("m1"));
    upgrade(&mut cluster);
    assert_eq!(shim_pid(cluster.node("m1")), shim);
    touch(&cluster, "go");
    assert_eq!(await_state(&cluster, "counter", "failed")["exit_code"], 7);
    let count: u64 = await_lines(&cluster, "count", 1)[0].parse().unwrap();
    let logs = cluster.run("service logs --raw counter").ok();
    assert_eq!(logs, (1..=count).map(|number| number.to_string()).collect::<Vec<_>>().join("\n"));
}

#[test]
fn tasks_end_with_shim_stop_with_executor_none_and_with_their_data_directory() {
    let mut cluster = Cluster::start_without_root(1, 0);
    let dir = cluster.node("m1").dir.clone();
    for way in ["stop", "killed", "none", "deleted"] {
        cluster.await_nodes();
        let tree = start_tree(&cluster, way, "");
        let node = cluster.node_mut("m1");
        node.kill();
        let shim = shim_pid(node).unwrap();
        match way {
            "stop" => stop_shim(&dir),
            "killed" => {
                signal(shim, Signal::KILL);
                eventually("the shim has died", || (!is_alive(shim)).then_some(()));
                stop_shim(&dir);
            }
            "none" => {
                node.arguments = vec!["--executor=none".to_owned()];
                node.start();
            }
            _ => fs::remove_dir_all(&dir).unwrap(),
        }
        await_gone(&tree);
        eventually("the shim has exited", || (!is_alive(shim)).then_some(()));
        node.kill();
        node.arguments.clear();
        if dir.exists() {
            node.start();
        }
    }
    stop_shim(&dir);
    assert!(!dir.exists());
}

#[test]
fn a_shim_in_a_copy_of_the_data_directory_leaves_the_tasks_of_the_original_alone() {
    let cluster = Cluster::start(1, 0);
    let (pids, dirs) = start_tree(&cluster, "original", "");
    let copy = cluster.swarm.path().join("copy");
    fs::create_dir(&copy).unwrap();
    // Files of an earlier task may vanish during the copy, so its exit code says nothing.
    std::process::Command::new("cp").arg("-a").arg(cluster.node("m1").dir.join("shim")).arg(&copy).status().unwrap();
    assert!(fs::read_dir(copy.join("shim/tasks")).unwrap().count() > 0);
    stop_shim(&copy);
    assert!(pids.iter().all(|pid| is_alive(*pid)) && dirs.iter().all(|dir| dir.exists()));
}

#[test]
fn a_daemon_without_its_external_shim_says_so_and_starts_tasks_once_it_is_there() {
    let mut cluster = Cluster::start(1, 0);
    let node = cluster.node_mut("m1");
    node.stop();
    stop_shim(&node.dir);
    node.arguments = vec!["--external-shim".to_owned()];
    node.start();
    let is_warned = |cluster: &Cluster| cluster.run("doctor").stdout.contains("no shim answers");
    eventually("the doctor warns", || is_warned(&cluster).then_some(()));
    let dir = cluster.node("m1").dir.clone();
    let mut shim = super::swarm::binary().args(["shim", "--stay", "--data-dir"]).arg(&dir).spawn().unwrap();
    cluster.await_nodes();
    assert!(!is_warned(&cluster));
    cluster.run(&format!("shim --data-dir {}", dir.display())).refused(3, &["another shim runs"]);
    stop_shim(&dir);
    assert!(shim.wait().unwrap().success());
}

#[test]
fn a_node_whose_external_shim_stops_gives_up_its_slots() {
    let mut cluster = Cluster::start(1, 0);
    cluster.add_worker(&["--external-shim"]);
    let dir = cluster.node("w1").dir.clone();
    eventually("the worker looks for its shim", || dir.join("shim/unavailable").exists().then_some(()));
    let mut shim = super::swarm::binary().args(["shim", "--stay", "--data-dir"]).arg(&dir).spawn().unwrap();
    cluster.await_nodes();
    cluster.run("service create -d --name web --replicas 4 --restart-delay 0s host sleep 1000").ok();
    cluster.await_running("web", 4);
    signal(shim.id().into(), Signal::TERM);
    assert!(shim.wait().unwrap().success());
    cluster.await_running("web", 4);
    cluster.run("service rm web").ok();
    eventually("the tasks are gone", || cluster.rows("task ls -f name=web.").is_empty().then_some(()));
}

#[test]
fn a_task_is_rejected_if_no_shim_can_be_started_for_it() {
    let mut cluster = Cluster::start(1, 0);
    let program = cluster.swarm.path().join("program");
    let moved = cluster.swarm.path().join("moved");
    copy_binary(&program);
    let node = cluster.node_mut("m1");
    node.stop();
    stop_shim(&node.dir);
    fs::remove_dir_all(node.dir.join("shim")).unwrap();
    node.program = program.display().to_string();
    node.start();
    fs::rename(&program, &moved).unwrap();
    create(&cluster, "early", "", "exec sleep 1000");
    let task = await_state(&cluster, "early", "rejected");
    assert!(task["error"].as_str().unwrap().contains("cannot start `"), "{task}");
    fs::rename(&moved, &program).unwrap();
    cluster.await_nodes();
    assert!(cluster.running("early").is_empty());
}

#[test]
fn a_node_with_executor_none_starts_after_its_tasks_have_ended_and_spares_those_of_a_running_daemon() {
    let mut cluster = Cluster::start(1, 0);
    create(&cluster, "slow", "--stop-signal WINCH --stop-grace-period 1s", "exec sleep 1000");
    let pid = pids(&cluster.await_running("slow", 1))[0];
    let node = cluster.node_mut("m1");
    let second = skep(|command| {
        command.args(["run", "--executor=none", "--listen", "127.0.0.1:0", "--data-dir"]).arg(&node.dir);
    });
    assert!(second.stderr.contains("another skep process is using it"), "{second:?}");
    assert!(is_alive(pid));
    node.stop();
    node.arguments = vec!["--executor=none".to_owned()];
    node.start();
    assert!(!is_alive(pid));
}

#[test]
fn a_scratch_directory_with_read_only_parts_is_deleted_without_following_links() {
    let cluster = Cluster::start_without_root(1, 0);
    let script =
        "mkdir -p m/n $D/kept; ln -s $D/kept m/link; touch m/n/f; chmod 0 m/n; chmod 555 m . $D/kept; pwd >$D/dir";
    create(&cluster, "untidy", "", script);
    await_state(&cluster, "untidy", "complete");
    await_gone(&(Vec::new(), vec![await_lines(&cluster, "dir", 1).remove(0).into()]));
    assert_eq!(fs::metadata(cluster.shared_dir().join("kept")).unwrap().mode() & 0o777, 0o555);
}

#[test]
fn settings_that_no_node_can_apply_are_refused_and_change_nothing() {
    let cluster = Cluster::start(1, 0);
    create(&cluster, "web", "", "exec sleep 1000");
    cluster.await_running("web", 1);
    let before = cluster.run("service inspect web").ok();
    for (flags, error) in [
        ("--log-driver local --log-opt max-size=banana", "max-size=banana"),
        ("--log-driver local --log-opt max-file=0", "max-file=0"),
        ("--stop-signal BOGUS", "unknown stop signal \"BOGUS\""),
        ("--ulimit-add bogus=1", "unknown ulimit \"bogus\""),
    ] {
        cluster.run(&format!("service update -d {flags} web")).refused_with_hint(3, &[error]);
    }
    assert_eq!(cluster.run("service inspect web").ok(), before);
    let arguments = ["config", "create", "--template-driver", "golang", "bogus", "-"];
    cluster.manager().skep_with_input(b"{{.Bogus}}", &arguments).refused_with_hint(3, &["no field .Bogus"]);
}

#[test]
fn what_a_task_has_mounted_in_or_on_its_scratch_directory_keeps_its_files() {
    if !needs::condition(geteuid().is_root(), "root") {
        return;
    }
    let mut cluster = Cluster::start(1, 0);
    restart_in(&mut cluster, &["unshare", "--mount"]);
    touch(&cluster, "precious");
    create(&cluster, "in", "--user root", "mkdir -p a/b; touch a/own; mount --bind $D a/b && pwd >$D/in");
    create(&cluster, "on", "--user root", "mount --bind $D $PWD && pwd >$D/on");
    let [inner, outer] = ["in", "on"].map(|name| PathBuf::from(await_lines(&cluster, name, 1).remove(0)));
    let log = cluster.node("m1").dir.join("shim/log");
    eventually("the shim names both mounts", || {
        (fs::read_to_string(&log).unwrap().matches("is a mount point").count() == 2).then_some(())
    });
    assert!(cluster.shared_dir().join("precious").exists() && !inner.join("a/own").exists());
    // The mounts are not in this namespace.
    for dir in [inner.join("a/b"), inner.join("a"), inner, outer] {
        fs::remove_dir(dir).unwrap();
    }
}

#[test]
fn the_files_of_a_task_outlast_tmpfiles_and_logind_also_under_the_next_shim() {
    let cluster = Cluster::start_without_root(1, 0);
    let tree = start_tree(&cluster, "kept", "");
    let scratch = &tree.1[0];
    let secrets = &tree.1[1];
    // systemd-tmpfiles skips a directory that it cannot lock like this.
    let is_locked = |dir: &Path| {
        let exclusive = rustix::fs::FlockOperation::NonBlockingLockExclusive;
        rustix::fs::flock(fs::File::open(dir).unwrap(), exclusive).is_err()
    };
    assert!(is_locked(scratch));
    let shim = shim_pid(cluster.node("m1")).unwrap();
    signal(shim, Signal::KILL);
    eventually("another shim runs", || shim_pid(cluster.node("m1")).filter(|pid| *pid != shim));
    cluster.await_nodes();
    assert!(is_locked(scratch) && is_locked(secrets.parent().unwrap()));
    fs::rename(secrets.parent().unwrap(), secrets.parent().unwrap().with_extension("old")).unwrap();
    fs::remove_dir_all(secrets.parent().unwrap().with_extension("old")).unwrap();
    eventually("the secret is back", || fs::read(secrets.join("kept")).ok().filter(|data| data == b"hunter2"));
    cluster.run("service rm kept").ok();
    await_gone(&tree);
}

#[test]
fn the_next_shim_finds_a_process_and_a_probe_that_no_save_names_whatever_their_environment() {
    let mut cluster = Cluster::start(1, 0);
    let probe = "--health-cmd 'env -i setsid sleep 1000 & echo $! >>$D/probe; exec env -i sleep 1000'";
    create(&cluster, "bare", probe, "env -i setsid sleep 1000 & printf '%s\\n' $$ $! >$D/pids; exec env -i sleep 1000");
    let pids: Vec<u64> = await_lines(&cluster, "pids", 2).iter().map(|pid| pid.parse().unwrap()).collect();
    let probe = await_lines(&cluster, "probe", 1)[0].parse().unwrap();
    let id = await_state(&cluster, "bare", "starting")["id"].as_str().unwrap().to_owned();
    let node = cluster.node_mut("m1");
    node.kill();
    let shim = shim_pid(node).unwrap();
    signal(shim, Signal::KILL);
    eventually("the shim has died", || (!is_alive(shim)).then_some(()));
    // As if the shim had been killed right after the fork.
    let record = node.dir.join("shim/tasks").join(id).join("record");
    fs::write(&record, fs::read_to_string(&record).unwrap().lines().nth(1).unwrap()).unwrap();
    node.start();
    await_gone(&(vec![probe], Vec::new()));
    assert!(pids.iter().all(|pid| is_alive(*pid)));
    cluster.run("service rm bare").ok();
    await_gone(&(pids, Vec::new()));
}

#[test]
fn a_starting_task_shows_its_probe_and_a_job_that_ends_with_its_shim_is_not_complete() {
    let cluster = Cluster::start(1, 0);
    create(&cluster, "slow", "--health-cmd 'echo no database; false'", "exec sleep 1000");
    create(&cluster, "job", "--mode replicated-job", "trap 'exit 0' TERM; echo >$D/ready; sleep 1000 & wait");
    await_lines(&cluster, "ready", 1);
    eventually("the status has the probe's output", || {
        (await_state(&cluster, "slow", "starting")["message"] == "waiting for the health check: no database")
            .then_some(())
    });
    signal(shim_pid(cluster.node("m1")).unwrap(), Signal::TERM);
    let task = await_state(&cluster, "job", "failed");
    assert!(task["error"].as_str().unwrap().starts_with("ended when the node was restarted"), "{task}");
}

#[test]
fn a_frozen_shim_is_reported_and_starts_only_what_is_still_due_when_it_thaws() {
    let cluster = Cluster::start(1, 0);
    cluster.run("service create --name earlier host sleep 1000").ok();
    let shim = shim_pid(cluster.node("m1")).unwrap();
    signal(shim, Signal::STOP);
    for name in ["due", "removed"] {
        create(&cluster, name, "", &format!("echo {name} >>$D/starts; exec sleep 1000"));
        await_state(&cluster, name, "assigned");
    }
    let hint = format!("kill -CONT {shim}");
    eventually("the doctor warns", || cluster.run("doctor").stdout.contains(&hint).then_some(()));
    assert!(cluster.node("m1").log_since(0).contains(&hint));
    cluster.run("service rm removed").ok();
    eventually("the node says so", || cluster.run("node inspect m1").ok().contains(&hint).then_some(()));
    assert_eq!(cluster.running("earlier")[0]["confirmed"], false);
    assert!(cluster.run("service why earlier").ok().contains("earlier.1: may have ended unnoticed on m1"));
    signal(shim, Signal::CONT);
    cluster.await_running("due", 1);
    eventually("the removed task is gone", || cluster.rows("task ls -f name=removed.").is_empty().then_some(()));
    assert_eq!(await_lines(&cluster, "starts", 1), ["due"]);
    assert!(!cluster.run("doctor").stdout.contains(&hint));
}

#[test]
fn with_few_descriptors_tasks_and_clients_are_refused_before_the_node_runs_out() {
    let mut cluster = Cluster::start(1, 0);
    restart_in(&mut cluster, &["sh", "-c", "ulimit -n 256; exec \"$@\"", "sh"]);
    create(&cluster, "many", "--replicas 30", "echo hello; exec sleep 1000");
    let task = await_state(&cluster, "many", "rejected");
    assert!(task["error"].as_str().unwrap().contains("256 open files; raise its hard limit"), "{task}");
    cluster.await_running("many", 25);

    let node = cluster.node("m1");
    let connect = |socket: PathBuf| (0..120).map(|_| UnixStream::connect(&socket).unwrap()).collect::<Vec<_>>();
    let [docker, local] = [node.dir.join("docker.sock"), node.socket()].map(connect);
    // A connection that is refused is the only one that ends.
    for mut refused in [&docker[119], &local[119]] {
        refused.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
        let mut said = Vec::new();
        std::io::Read::read_to_end(&mut refused, &mut said).unwrap();
        assert!(String::from_utf8_lossy(&said).contains("limit of open files"));
    }
    let open = || fs::read_dir(format!("/proc/{}/fd", node.pid().as_raw_nonzero())).unwrap().count();
    eventually("the daemon has descriptors for its log and its peers", || (open() <= 256 - 96).then_some(()));
}
