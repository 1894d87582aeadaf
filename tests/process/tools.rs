//! The rest of the command line, and the scripts beside it.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use super::swarm::{Swarm, eventually, skep};
use super::workloads::is_alive;

/// A GET; status code and body.
#[track_caller]
pub fn get(addr: &str, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n").as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// A port that was free a moment ago.
pub fn free_addr() -> String {
    unused_addr("127.0.0.1:0")
}

/// Has the kernel choose a port for `listen`. It may choose one again that nobody has bound yet, so those are passed over.
pub fn unused_addr(listen: &str) -> String {
    static GIVEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    loop {
        let addr = std::net::TcpListener::bind(listen).unwrap().local_addr().unwrap().to_string();
        if GIVEN.lock().unwrap().insert(addr.clone()) {
            return addr;
        }
    }
}

#[test]
fn probes_and_metrics() {
    let mut swarm = Swarm::empty();
    let http = free_addr();
    swarm.join(|manager| manager.arguments.extend(["--http".to_owned(), http.clone()]));
    swarm.join(|_| {});
    swarm.managers[0].create_config("motd", b"x");
    assert_eq!(get(&http, "/healthz"), (200, "ok\n".to_owned()));
    assert_eq!(get(&http, "/readyz"), (200, "ok\n".to_owned()));
    assert_eq!(get(&http, "/nothing").0, 404);
    let (code, metrics) = get(&http, "/metrics");
    assert_eq!(code, 200);
    for name in [
        "skep_queue_depth",
        "skep_wal_sync_seconds",
        "skep_raft_term",
        "skep_store_revision",
        "skep_store_objects{kind=\"config\"} 1",
        "skep_peer_up",
        "skep_peer_rtt",
        "elections",
        "proposals",
        "reads",
    ] {
        assert!(metrics.contains(name), "no {name}:\n{metrics}");
    }
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let value = line.rsplit_once(' ').map(|(_, value)| value.parse::<f64>());
        assert!(matches!(value, Some(Ok(_))), "{line}");
    }
    // Alone it lives, and is not ready.
    swarm.managers[1].kill();
    eventually("it is not ready", || (get(&http, "/readyz").0 == 503).then_some(()));
    assert!(get(&http, "/readyz").1.contains("1 of 2 managers"));
    assert_eq!(get(&http, "/healthz").0, 200);
}

#[test]
fn a_log_can_be_looked_at() {
    let mut swarm = Swarm::of(1);
    for number in 0..5 {
        swarm.managers[0].create_config(&format!("c{number}"), b"planted-text");
    }
    // While the manager runs, and after.
    let dir = swarm.managers[0].dir.display().to_string();
    let inspect = |arguments: &[&str]| {
        skep(|command| {
            command.args(["wal", "inspect", &dir]).args(arguments);
        })
    };
    let live = inspect(&[]).ok();
    swarm.managers[0].stop();
    let text = inspect(&[]).ok();
    assert!(text.len() >= live.len() && text.contains("wal-") && text.contains("batch"), "{text}");
    assert!(!text.contains("planted"));
    let rows = inspect(&["--json"]).json();
    let rows = rows.as_array().unwrap();
    let batches = rows.iter().filter(|row| row["type"] == "batch").count();
    assert!(batches >= 5, "{batches}");
    assert!(rows.iter().all(|row| row["type"] != "problem"), "{rows:?}");
    assert!(rows.iter().any(|row| row["type"] == "snapshot"));
}

#[test]
fn completions_and_help_need_no_manager() {
    for shell in ["bash", "zsh", "fish"] {
        let script = skep(|command| {
            command.args(["completions", shell]);
        })
        .ok();
        assert!(script.contains("skep") && script.contains("snapshot"), "{shell}");
    }
    let help = skep(|command| {
        command.arg("--help");
    })
    .ok();
    for command in ["run", "status", "members", "watch", "config", "secret", "raft", "leave", "bench"] {
        assert!(help.lines().any(|line| line.trim_start().starts_with(command)), "{command}: {help}");
    }
}

#[test]
fn a_small_measurement_has_all_its_numbers() {
    let swarm = Swarm::of(1);
    for what in ["write", "read", "mixed", "watch"] {
        let report = swarm.managers[0].json(&["bench", what, "--total", "200", "--clients", "4"]);
        for key in ["ops_per_s", "p50_us", "p99_us", "max_us"] {
            assert!(report[key].as_f64().is_some_and(|value| value > 0.0), "{what} {key}: {report}");
        }
        assert_eq!(report["errors"], 0, "{what}: {report}");
        let counts = report["histogram"].as_array().unwrap().iter().map(|bar| bar["count"].as_u64().unwrap());
        assert_eq!(report["ops"], counts.sum::<u64>(), "{what}: {report}");
    }
    let kept = ["bench", "write", "--overwrite", "1", "--total", "500", "--clients", "32", "--keep"];
    let over = swarm.managers[0].json(&kept);
    assert_eq!((over["ops"].as_u64(), over["errors"].as_u64()), (Some(500), Some(0)), "{over}");
    // The one that all write over: none is refused for what the others write, and what the runs before made is gone.
    assert_eq!(swarm.managers[0].json(&["resource", "ls"]).as_array().unwrap().len(), 1);
    assert_eq!(swarm.managers[0].json(&["extension", "ls"]).as_array().unwrap().len(), 1);
}

#[test]
fn the_readmes_first_ten_minutes() {
    // Nothing else may run meanwhile.
    let swarm = Swarm::empty();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster");
    let dir = swarm.path().join("cluster");
    let cluster = |arguments: &[&str]| {
        let mut command = Command::new(&script);
        command.args(arguments).env("SKEP_BIN", env!("CARGO_BIN_EXE_skep")).env("SKEP_CLUSTER_DIR", &dir);
        command.env_remove("SKEP_SOCKET").env_remove("SKEP_DATA_DIR");
        let output = command.output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {stdout}{stderr}");
        stdout.into_owned()
    };
    struct Down<'a>(&'a dyn Fn(&[&str]) -> String);
    impl Drop for Down<'_> {
        fn drop(&mut self) {
            if !std::thread::panicking() {
                (self.0)(&["down", "--wipe"]);
            } else {
                let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| (self.0)(&["down", "--wipe"])));
            }
        }
    }
    let _down = Down(&cluster);
    let said = cluster(&["up", "3"]);
    assert!(said.contains("m1") && said.contains("m3") && said.contains("scripts/cluster env"), "{said}");
    assert!(said.contains("export SKEP_SOCKET="), "{said}");
    assert_eq!(cluster(&["address", "m2"]), "127.0.10.2\n");
    let on = |name: &str, arguments: &[&str]| {
        let socket = dir.join(name).join("data/skep.sock");
        super::swarm::skep_with_input(b"hello\n", |command| {
            command.args(arguments).env("SKEP_SOCKET", socket);
        })
    };
    assert!(said.contains("hello.3") && said.contains("skep service logs hello"), "{said}");
    eventually("the example prints", || {
        on("m1", &["service", "logs", "hello"]).ok().contains("| hello from m3").then_some(())
    });
    // The line of `env` puts the binary into the PATH, and overrides a socket of another swarm.
    let commands = "skep service create --name clock --replicas 3 host sh -c 'while date; do sleep 1; done'
        skep service ps clock; skep exec clock.2 hostname; skep service rm clock";
    let mut shell = Command::new("sh");
    shell.args(["-e", "-c", &(cluster(&["env"]) + commands)]).env("SKEP_SOCKET", "/nonexistent");
    let output = shell.output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("clock.3"), "{output:?}");
    eventually("the service is gone", || (!on("m1", &["task", "ls"]).ok().contains("clock")).then_some(()));
    // A local cluster takes the laptop's override file, through its context and through a socket.
    let project = swarm.path().join("project");
    std::fs::create_dir(&project).unwrap();
    std::fs::write(project.join("compose.yaml"), "services: {web: {image: host, command: sleep 1}}").unwrap();
    std::fs::write(project.join("compose.override.yaml"), "services: {web: {scale: 0}}").unwrap();
    let socket = format!("export SKEP_SOCKET={}\n", dir.join("m1/data/skep.sock").display());
    for setting in [cluster(&["env"]), socket] {
        let script = format!("{setting} {} up --dry-run", env!("CARGO_BIN_EXE_skep"));
        let output = Command::new("sh").args(["-c", &script]).current_dir(&project).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let pids = |node: &str| -> Vec<u64> {
        let tasks = on("m1", &["node", "ps", node, "--json"]).json();
        tasks.as_array().unwrap().iter().filter_map(|task| task["pid"].as_u64()).collect()
    };
    let crashed = pids("m3");
    let kept = [pids("m1"), pids("m2")].concat();
    cluster(&["crash", "m3"]);
    assert!(!is_alive(crashed[0]) && kept.iter().all(|pid| is_alive(*pid)));
    cluster(&["start", "m3"]);
    on("m1", &["config", "create", "greeting", "-"]).ok();
    let leader = cluster(&["leader"]).trim().to_owned();
    cluster(&["kill", &leader]);
    let other = if leader == "m2" { "m3" } else { "m2" };
    on(other, &["config", "create", "second", "-"]).ok();
    cluster(&["start", &leader]);
    let rows = on(&leader, &["config", "ls", "--json"]).json();
    assert_eq!(rows.as_array().unwrap().len(), 2);
    // A directory that is named counts for more than a socket that is exported.
    let data = |name: &str| dir.join(name).join("data").display().to_string();
    let id = |arguments: &[&str]| on("m1", &[&["status", "--json"], arguments].concat()).json()["node_id"].clone();
    assert_ne!(id(&[]), id(&["--data-dir", &data("m2")]));
    assert_eq!(id(&[]), id(&["--data-dir", &data("m1")]));
    let status = cluster(&["status"]);
    assert_eq!(status.matches(" running ").count(), 3, "{status}");
    // Again changes nothing.
    cluster(&["up"]);
    assert!(cluster(&["logs", "m1"]).contains("listening on"));
    cluster(&["stop", "m3"]);
    assert_eq!(cluster(&["status"]).matches(" stopped ").count(), 1);
    cluster(&["down"]);
    assert!(!kept.into_iter().any(is_alive));
}
