//! `exec`, `port-forward` and `top` for processes on other nodes. `builtin` has the same for containers.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use serde_json::{Value, json};
use skep::types::{NodeId, ObjectId};

use super::links::credentials;
use super::needs;
use super::swarm::{Manager, PATIENCE, binary, eventually};
use super::tools::{free_addr, get};
use super::workloads::{Cluster, is_alive, run_on};

/// A command that runs in the background until it is dropped.
pub struct Background(Child);

impl Background {
    /// Returns it with the first line of its output.
    #[track_caller]
    pub fn start(node: &Manager, line: &str) -> (Self, String) {
        let mut command = binary();
        command.env("SKEP_SOCKET", node.socket()).args(shlex::split(line).unwrap());
        let mut this =
            Self(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        let mut first = String::new();
        BufReader::new(this.0.stdout.as_mut().unwrap()).read_line(&mut first).unwrap();
        assert!(!first.is_empty(), "{:?}", this.ended());
        (this, first.trim_end().to_owned())
    }

    /// The exit code and standard error.
    #[track_caller]
    fn ended(&mut self) -> (Option<i32>, String) {
        let status = eventually("the command ends", || self.0.try_wait().unwrap());
        let mut said = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        (status.code(), said)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// What every executor must do. `target` runs a shell's commands, with `A=task` in its environment.
#[track_caller]
pub fn check_exec(node: &Manager, target: &str) {
    let run = |flags: &str, command: &str| run_on(node, &format!("exec {flags} {target} {command}"));
    let ended = run("-e B=own -w /tmp", "sh -c 'echo $A $B $PWD; echo warning >&2; exit 3'");
    assert_eq!((ended.code, &*ended.stdout, &*ended.stderr), (Some(3), "task own /tmp\n", "warning\n"));
    assert_eq!(run("", "sh -c 'kill -9 $$'").code, Some(137));
    assert_eq!(run("-t", "sh -c 'test -t 0 && echo terminal'").stdout, "terminal\r\n");
    run("", "no-such-program").refused(127, &["no-such-program"]);
    let text: String = (0..3_000_000).map(|number| char::from((number % 127) as u8)).collect();
    let echoed = node.skep_with_input(text.as_bytes(), &["exec", target, "cat"]);
    assert!(echoed.stdout == text, "{} bytes: {}", echoed.stdout.len(), echoed.stderr);

    let sleeper = unique_sleep();
    let (client, _) = Background::start(node, &format!("exec {target} sh -c '{sleeper} & echo; {sleeper}'"));
    eventually("both programs run", || (count(&sleeper) == 2).then_some(()));
    drop(client);
    eventually("a killed client leaves no process", || (count(&sleeper) == 0).then_some(()));
}

/// A command line that no other test runs, for [`count`].
pub fn unique_sleep() -> String {
    format!("sleep 99{}", rustix::thread::gettid().as_raw_nonzero())
}

/// How many processes of this machine have that command line.
pub fn count(line: &str) -> usize {
    let wanted = line.replace(' ', "\0") + "\0";
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    all.filter(|it| std::fs::read(it.path().join("cmdline")).is_ok_and(|it| it == wanted.as_bytes())).count()
}

/// Forwards a local port to `port` of a web server, and returns its page.
#[track_caller]
pub fn fetch_forwarded(node: &Manager, target: &str, port: u16) -> String {
    let (_forward, line) = Background::start(node, &format!("--json port-forward {target} :{port}"));
    let local = serde_json::from_str::<Value>(&line).unwrap()["local"].as_str().unwrap().to_owned();
    eventually("the port answers", || {
        let mut socket = TcpStream::connect(&local).ok()?;
        let mut answer = String::new();
        socket.write_all(b"GET / HTTP/1.0\r\n\r\n").and_then(|()| socket.read_to_string(&mut answer)).ok()?;
        Some(answer.split_once("\r\n\r\n")?.1.trim().to_owned())
    })
}

#[test]
fn a_command_runs_in_a_task_of_any_node_through_any_manager() {
    let mut cluster = Cluster::start(2, 1);
    cluster.add_worker(&["--no-exec"]);
    cluster.await_nodes();
    cluster.run("service create --name idle --mode global -e A=task host sleep 1000").ok();
    // One of the two relays to the manager that has the worker's session.
    for manager in &cluster.swarm.managers {
        check_exec(manager, "idle.w1");
    }
    let chosen = cluster.run("exec idle true");
    assert_eq!((chosen.code, &*chosen.stderr), (Some(0), "skep: using task idle on node m1\n"));
    assert!(cluster.manager().log_since(0).contains("runs \"true\" in task idle."));
    cluster.run("exec idle.w2 true").refused(125, &["--no-exec"]);
    cluster.run("exec other true").refused_with_hint(125, &["no service has this name"]);
    cluster.run("exec idle").refused(125, &[]);

    let (mut client, pid) = Background::start(cluster.manager(), "exec idle.w1 sh -c 'echo $$; exec sleep 1000'");
    cluster.run("node rm --force w1").ok();
    let (code, said) = client.ended();
    assert!(code == Some(125) && said.contains("lost node w1") || code == Some(137), "{code:?}: {said}");
    eventually("the command of a removed node has ended", || (!is_alive(pid.parse().unwrap())).then_some(()));
}

#[test]
fn a_port_is_forwarded_only_if_the_task_listens_on_it() {
    if !needs::tool("busybox") {
        return;
    }
    let cluster = Cluster::start(1, 1);
    let address = free_addr();
    std::fs::write(cluster.shared_dir().join("index.html"), "inside").unwrap();
    let server = format!("busybox httpd -f -p {address} -h {}", cluster.shared_dir().display());
    cluster.run(&format!("service create --name web --constraint node.hostname==w1 host {server}")).ok();
    let port_of = |address: &str| address.rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
    assert_eq!(fetch_forwarded(cluster.manager(), "web", port_of(&address)), "inside");

    // The manager listens in the same network namespace.
    let line = format!("port-forward web :{}", port_of(&cluster.manager().addr));
    let (mut forward, announced) = Background::start(cluster.manager(), &line);
    let mut socket = TcpStream::connect(announced.split(' ').nth(1).unwrap()).unwrap();
    assert_eq!(socket.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    cluster.run("service rm web").ok();
    let (code, said) = forward.ended();
    assert!(code == Some(3) && said.contains(&format!("only on {}", port_of(&address))), "{code:?}: {said}");
}

#[test]
fn top_and_the_metrics_show_what_tasks_use_and_name_a_silent_node() {
    let mut cluster = Cluster::start(1, 1);
    let http = free_addr();
    let manager = cluster.node_mut("m1");
    manager.stop();
    manager.arguments.extend(["--http", &http, "--ui"].map(str::to_owned));
    manager.start();
    cluster.run("service create --name busy --constraint node.hostname==w1 host sh -c 'while :; do :; done'").ok();
    cluster.run("service create --name idle --constraint node.hostname==m1 host sleep 1000").ok();
    let has_figures = |row: &Value| row["memory_bytes"].as_u64() > Some(0) && row["cpu_percent"].is_number();
    let rows = eventually("both have figures", || Some(cluster.rows("top")).filter(|it| it.iter().all(has_figures)));
    let outline = |rows: &[Value], key| rows.iter().map(|row| json!([row[key], row["node"]])).collect::<Value>();
    assert_eq!(outline(&rows, "name"), json!([["busy.1", "w1"], ["idle.1", "m1"]]));
    assert!(rows[0]["cpu_percent"].as_f64() > Some(1.0) && rows[1]["cpu_percent"] == 0.0, "{rows:?}");
    let series = "\nskep_task_cpu_seconds_total{service=\"busy\",name=\"busy.1\",";
    eventually("the metrics have the task", || get(&http, "/metrics").1.contains(series).then_some(()));
    eventually("the page has the service", || get(&http, "/ui/usage.json").1.contains("\"busy\"").then_some(()));

    cluster.node_mut("w1").kill();
    let ended = cluster.run("top --by node --sort name");
    assert!(ended.stderr.contains("no figures from node w1") && ended.stdout.contains("1 (1 unknown)"), "{ended:?}");
    let silent = "\nskep_task_usage_up{node=\"w1\"} 0\n";
    eventually("the metrics name the node", || get(&http, "/metrics").1.contains(silent).then_some(()));
}

/// Opens a stream with a node's certificate, and returns the first answer. `request` is the encoded request.
pub fn ask_as(node: &Manager, manager: &Manager, request: &[&[u8]]) -> String {
    let mut config = (*credentials(&node.dir).1).clone();
    config.alpn_protocols = vec![b"skep-stream/1".to_vec()];
    let session = rustls::ClientConnection::new(config.into(), skep_base::pki::manager_name()).unwrap();
    let mut stream = rustls::StreamOwned::new(session, TcpStream::connect(&manager.addr).unwrap());
    stream.sock.set_read_timeout(Some(PATIENCE)).unwrap();
    let open = [&[0; 4], &request.concat()[..]].concat();
    stream.write_all(&[&(open.len() as u32).to_le_bytes(), &open[..]].concat()).unwrap();
    let mut length = [0; 4];
    while length == [0; 4] {
        stream.read_exact(&mut length).unwrap();
    }
    let mut answer = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn the_certificate_of_a_worker_opens_no_stream_to_a_task() {
    let cluster = Cluster::start(2, 1);
    cluster.run("service create --name idle --constraint node.hostname==m1 host sleep 1000").ok();
    let node: NodeId = credentials(&cluster.manager().dir).0.identity().node_id;
    let task: ObjectId = cluster.running("idle")[0]["id"].as_str().unwrap().parse().unwrap();
    // `Request::Task` with `TaskAction::Processes`.
    let request: [&[u8]; 4] = [&[0; 4], &node.0.to_le_bytes(), &task.0.to_le_bytes(), &[3, 0, 0, 0]];
    let ask = |name, request: &[&[u8]]| ask_as(cluster.node(name), cluster.manager(), request);
    let answer = eventually("a manager is answered", || {
        // Each manager serves only the nodes that have their assignments from it.
        let answers = cluster.swarm.managers.iter().map(|manager| ask_as(cluster.node("m2"), manager, &request));
        answers.into_iter().find(|answer| answer.contains("Titles"))
    });
    assert!(answer.contains("sleep 1000"), "{answer}");
    assert!(ask("w1", &request).contains("is for managers only, and the caller is a worker"));
    // `Request::DialBack`.
    assert!(ask("w1", &[&[2, 0, 0, 0], &[7; 16]]).contains("the ticket is not this node's"));
}
