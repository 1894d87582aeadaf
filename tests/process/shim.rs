//! Processes under the shim: what they start with, how they end, and what outlives the daemon and the shim.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{Signal, geteuid};
use serde_json::Value;

use super::swarm::{eventually, skep, skipped};
use super::workloads::{Cluster, is_alive, pids, shim_pid, signal};

/// Creates a service of one task that runs a shell script and is not restarted. `$D` is the shared directory.
pub fn create(cluster: &Cluster, name: &str, flags: &str, script: &str) {
    let (dir, script) = (cluster.shared_dir(), shlex::try_quote(script).unwrap());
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
    let (path, staged) = (cluster.swarm.path().join("upgraded"), cluster.swarm.path().join("staged"));
    fs::copy(env!("CARGO_BIN_EXE_skep"), &staged).unwrap();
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
    let flags = "-e A=b --ulimit nofile=77:88 --oom-score-adj 5 --secret source=key,target=/run/secrets/db,mode=0400";
    create(&cluster, "probe", flags, script);
    assert_eq!(await_state(&cluster, "probe", "failed")["exit_code"], 7);
    let logs = cluster.run("service logs probe");
    let uid = if geteuid().is_root() { 65_534 } else { geteuid().as_raw() };
    let output = format!("{}{}", logs.stdout, logs.stderr);
    for line in [
        &format!("[] b probe.1 {}", cluster.host("m1")),
        &format!("{uid} 0022 8192 77 5"),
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
        return skipped(&message);
    }
    touch(&cluster, "go");
    assert_eq!(await_state(&cluster, "hog", "failed")["error"], "killed: out of memory (exit code 137)");
}

#[test]
fn the_successor_of_a_killed_shim_adopts_its_tasks_and_their_output() {
    let mut cluster = Cluster::start(1, 0);
    let (kept, lost) = (start_tree(&cluster, "kept", ""), start_tree(&cluster, "lost", ""));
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
    let (program, moved) = (cluster.swarm.path().join("program"), cluster.swarm.path().join("moved"));
    fs::copy(env!("CARGO_BIN_EXE_skep"), &program).unwrap();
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
