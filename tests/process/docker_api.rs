//! The Docker Engine API, with the machine's `docker` command and with plain HTTP.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use skep::client::connect_unix;

use super::engine::{self, Host, IMAGE};
use super::needs;
use super::swarm::{Ended, Manager, PATIENCE, Swarm, eventually, run_to_end};
use super::workloads::Cluster;

/// The clients of one node's socket.
struct Docker {
    socket: PathBuf,
    /// For the command's configuration and files.
    dir: PathBuf,
}

/// A command that runs until it is dropped.
struct Following {
    child: Child,
    output: PathBuf,
}

impl Docker {
    fn of(node: &Manager) -> Self {
        Self { socket: node.dir.join("docker.sock"), dir: node.dir.parent().unwrap().to_owned() }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("docker");
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("DOCKER_CONFIG", &self.dir);
        command.env("DOCKER_HOST", format!("unix://{}", self.socket.display()));
        command.current_dir(&self.dir).args(shlex::split(line).unwrap());
        command
    }

    #[track_caller]
    fn with_input(&self, input: &str, line: &str) -> Ended {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        run_to_end(command, input.as_bytes())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.with_input("", line).ok()
    }

    #[track_caller]
    fn sorted(&self, line: &str) -> Vec<String> {
        let mut lines: Vec<String> = self.ok(line).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    #[track_caller]
    fn fails(&self, line: &str, message: &str) {
        let ended = self.with_input("", line);
        assert!(ended.code != Some(0) && ended.stderr.contains(message), "{ended:?}");
    }

    fn follow(&self, line: &str) -> Following {
        let output = self.dir.join(format!("{}.out", line.split(' ').next().unwrap()));
        let child = self.command(line).stdin(Stdio::null()).stdout(File::create(&output).unwrap()).spawn().unwrap();
        Following { child, output }
    }

    /// Sends bytes, and returns the status and the body of the only response.
    #[track_caller]
    fn exchange(&self, request: &str) -> (u16, String) {
        let mut socket = connect_unix(&self.socket, PATIENCE).unwrap();
        let mut response = String::new();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        socket.read_to_string(&mut response).unwrap();
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    /// `line` is a method and a target.
    #[track_caller]
    fn call(&self, line: &str, body: &str) -> (u16, String) {
        self.exchange(&format!("{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
    }

    #[track_caller]
    fn get(&self, target: &str) -> Value {
        let (status, body) = self.call(&format!("GET {target}"), "");
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }
}

impl Following {
    #[track_caller]
    fn await_text(&self, text: &str) {
        eventually(text, || fs::read_to_string(&self.output).unwrap().contains(text).then_some(()));
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The command waits this long after each change, by default 5 s.
const QUICK: &str = "--update-monitor 100ms --rollback-monitor 100ms";

#[test]
fn the_docker_command_creates_updates_and_removes_a_service() {
    if !needs::tool("docker") {
        return;
    }
    let cluster = Cluster::start(1, 1);
    let docker = Docker::of(cluster.manager());
    let events = docker.follow("events --since 1 --filter service=web --format '{{.Action}} {{.Actor.Attributes}}'");
    docker.with_input("hunter2\n", "secret create password -").ok();
    let network = docker.ok("network create --driver overlay front");
    let command = r#"host sh -c 'echo "$V $(cat $SKEP_SECRETS_DIR/password)"; exec sleep 1000'"#;
    let flags = format!("{QUICK} --name web --replicas 2 --secret password --network front -e V=one -p 80");
    let created = docker.with_input("", &format!("service create {flags} {command}"));
    assert_eq!(created.stderr, "");
    assert!(created.ok().contains("overall progress: 2 out of 2 tasks"));
    assert_eq!(docker.ok("service ls --format '{{.Name}} {{.Replicas}} {{.Image}}'"), "web 2/2 host:latest");
    assert_eq!(docker.sorted("service ps web --format '{{.Node}}'"), ["m1", "w1"]);
    assert!(docker.ok("service inspect --pretty web").contains("Source:\tpassword"));
    assert_eq!(docker.ok("inspect --format '{{.Spec.Name}}' web"), "web");
    docker.fails("secret rm password", "in use");
    assert_eq!(docker.ok("service ps web --format '{{.Ports}}'"), "");
    docker.ok("service update -d web");
    assert_eq!(docker.get("/services/web")["PreviousSpec"], docker.get("/services/web")["Spec"]);
    docker.ok("network create --driver overlay --label keep kept");
    docker.ok("network create --driver overlay unused");
    assert_eq!(docker.ok("network prune -f --filter label!=keep"), "Deleted Networks:\nunused");

    // What Traefik and Prometheus make their targets of.
    let tasks = docker.get(r#"/tasks?filters={"node":["w1"],"service":["web"]}"#);
    assert_eq!(tasks[0]["Status"]["PortStatus"]["Ports"][0]["TargetPort"], 80);
    let attachment = &tasks[0]["NetworksAttachments"][0];
    assert_eq!(attachment["Network"]["ID"], network);
    assert_eq!(attachment["Addresses"], json!([format!("{}/32", cluster.host("w1"))]));
    let ingress =
        json!({ "NetworkID": docker.get("/networks/ingress")["Id"], "Addr": format!("{}/32", cluster.host("m1")) });
    let front = json!({ "NetworkID": network, "Addr": ingress["Addr"] });
    assert_eq!(docker.get("/services")[0]["Endpoint"]["VirtualIPs"], json!([ingress, front]));

    let logs = docker.follow("service logs -f web");
    logs.await_text("@w1    | one hunter2");
    // The command may return before the swarm notes the end of an update.
    let await_state = |state: &str| {
        eventually(state, || (docker.get("/services/web")["UpdateStatus"]["State"] == state).then_some(()));
    };
    docker.ok("service update --env-add V=two web");
    await_state("completed");
    logs.await_text("| two hunter2");
    docker.ok("service rollback web");
    await_state("rollback_completed");
    assert_eq!(docker.ok("service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Env}}' web"), "[V=one]");
    docker.ok("service scale web=3");
    cluster.await_running("web", 3);
    docker.fails("service update --update-monitor 1m --args no-such-program web", "paused");

    let flags = "--name job --mode replicated-job --replicas 3 --max-concurrent 2 --network bridge";
    let job = docker.ok(&format!("service create {flags} host true"));
    assert!(job.contains("job complete"), "{job}");
    assert!(docker.ok("service ls -f mode=replicated-job").contains("(3/3 completed)"));
    docker.ok("service rm web job");
    docker.ok("network rm front");
    for text in &["create map[name:web]", "replicas.new:3 replicas.old:2", "remove map[name:web]"] {
        events.await_text(text);
    }
}

#[test]
fn a_stack_deployed_again_keeps_its_tasks_and_can_be_removed_and_deployed_at_once() {
    if !needs::tool("docker") {
        return;
    }
    let cluster = Cluster::start(1, 0);
    let docker = Docker::of(cluster.manager());
    fs::write(docker.dir.join("data"), "x".repeat(400_000)).unwrap();
    let deploy = |replicas: usize, more: &str| {
        let file = format!(
            "version: '3.8'\nsecrets: {{s: {{file: data}}}}\nconfigs: {{c: {{file: data}}}}\nnetworks: {{p: {{}}, q: {{}}}}\n\
             services:\n  a: {{image: host, command: sleep 1000, environment: {{K: k, B: b}}, networks: [p, q], secrets: [s], \
             configs: [c], deploy: {{replicas: {replicas}}}}}\n{more}"
        );
        docker.with_input(&file, "stack deploy --prune -c - s")
    };
    deploy(2, "  b: {image: host, command: sleep 1000, networks: [p]}").ok();
    let first = cluster.await_running("s_a", 2);
    assert_eq!(docker.ok("stack ls --format '{{.Name}} {{.Services}}'"), "s 2");
    deploy(2, "").ok();
    deploy(3, "").ok();
    assert_eq!(cluster.await_running("s_a", 3)[..2], first);
    assert_eq!(docker.ok("stack services s --format '{{.Name}} {{.Replicas}}'"), "s_a 3/3");
    assert_eq!(docker.sorted("stack ps s -f name=s_a --format '{{.Name}}'"), ["s_a.1", "s_a.2", "s_a.3"]);
    let label = "-f label=com.docker.stack.namespace";
    for list in ["service ls", "secret ls", "config ls", "network ls", "node ps self"] {
        assert_ne!(docker.ok(&format!("{list} -q {label}=s {label}")), "", "{list}");
        assert_eq!(docker.ok(&format!("{list} -q {label}=a {label}=s")), "", "{list}");
    }

    fs::write(docker.dir.join("data"), "changed").unwrap();
    assert!(deploy(3, "").stderr.contains("only updates to Labels are allowed"));
    for _ in 0..2 {
        docker.ok("stack rm s");
        deploy(1, "").ok();
        cluster.await_running("s_a", 1);
    }
    docker.ok("stack rm s");
    assert_eq!(docker.sorted("network ls --format '{{.Name}}'"), ["host", "ingress"]);
}

#[test]
fn the_docker_command_manages_nodes_and_the_swarm() {
    if !needs::tool("docker") {
        return;
    }
    let mut cluster = Cluster::start(1, 1);
    let docker = Docker::of(cluster.manager());
    let worker = Docker::of(cluster.node("w1"));
    assert_eq!(
        docker.sorted("node ls --format '{{.Hostname}} {{.Self}} {{.ManagerStatus}}.'"),
        ["m1 true Leader.", "w1 false ."]
    );
    docker.ok("node update --availability drain --label-add zone=a w1");
    assert_eq!(docker.ok("node ls -f node.label=zone=a --format '{{.Hostname}} {{.Availability}}'"), "w1 Drain");
    docker.fails("node demote m1", "last manager");
    let labels = "'table {{.Name}}\\t{{.Labels}}\\t{{.Label \"a\"}}'";
    docker.with_input("text", "secret create --label a=b key -").ok();
    docker.ok("service create -d --name idle --replicas 0 -p 8001:80 -p 8002:81 host true");
    for line in ["node ls --format table", "service ls --format table", &format!("secret ls --format {labels}")] {
        assert_eq!(cluster.run(line).ok(), docker.ok(line), "{line}");
    }
    let ours = cluster.run("node inspect --pretty w1").ok();
    let theirs = docker.ok("node inspect --pretty w1");
    let comparable =
        |page: &str| page.lines().filter(|it| !it.starts_with("Joined")).map(String::from).collect::<Vec<_>>();
    assert!(comparable(&ours).iter().all(|line| comparable(&theirs).contains(line)), "{ours}\n{theirs}");
    assert!(ours.contains("Labels:\n - zone=a\n") && ours.contains("\tDrain\n"), "{ours}");
    assert!(cluster.run("node update --role worker m1").stderr.contains("last manager"));
    worker.fails("service ls", "This node is not a swarm manager");
    worker.fails("swarm init", "This node is already part of a swarm");

    docker.with_input("text", "config create --label a=b motd -").ok();
    assert!(docker.ok("config inspect --pretty motd").contains("Data:\ntext"));
    let before = docker.ok("swarm join-token -q worker");
    let after = docker.ok("swarm join-token -q --rotate worker");
    assert!(before != after && after == cluster.run("token show --role worker").ok());
    let root = docker.ok("swarm ca");
    docker.ok("swarm ca --rotate --quiet");
    assert_ne!(docker.ok("swarm ca"), root);
    assert_eq!(docker.get("/swarm")["Spec"]["CAConfig"]["ForceRotate"], 1);

    docker.ok("swarm update --task-history-limit 2 --autolock");
    assert_eq!(docker.ok("info -f '{{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}}'"), "2");
    let key = docker.ok("swarm unlock-key -q");
    eventually("the manager's keys are sealed", || skep::node::is_locked(&cluster.manager().dir).then_some(()));
    cluster.node_mut("m1").stop();
    cluster.node_mut("m1").spawn();
    eventually("the socket is back", || docker.socket.exists().then_some(()));
    docker.fails("node ls", "needs to be unlocked");
    docker.with_input(&format!("{key}\n"), "swarm unlock").ok();
    eventually("the manager is unlocked", || (docker.with_input("", "node ls").code == Some(0)).then_some(()));
}

#[test]
fn bad_requests_get_dockers_statuses_and_idle_clients_hold_up_nobody() {
    let cluster = Cluster::start(1, 0);
    let docker = Docker::of(cluster.manager());
    assert_eq!(fs::metadata(&docker.socket).unwrap().permissions().mode() & 0o777, 0o600);
    let mut slow = connect_unix(&docker.socket, PATIENCE).unwrap();
    slow.write_all(b"POST /services/create HTTP/1.1\r\nContent-Length: 9\r\n\r\n{").unwrap();

    let spec = |name: &str| json!({ "Name": name, "TaskTemplate": { "ContainerSpec": { "Image": "i" } } }).to_string();
    assert_eq!(docker.call("POST /v1.24/services/create", &spec("a")).0, 201);
    let update = format!("POST /services/a/update?version={}", docker.get("/services/a")["Version"]["Index"]);
    for (line, body, status, message) in [
        ("GET /v1.99/info", "", 400, "client version 1.99 is too new"),
        // A name without a hyphen could be the start of the random id of `a`.
        ("GET /services/no-such", "", 404, "service no-such not found"),
        ("GET /containers/a/json", "", 404, "No such container"),
        ("GET /containers/json", "", 501, "no container engine"),
        ("GET /nowhere", "", 404, "page not found"),
        (r#"GET /tasks?filters={"colour":["red"]}"#, "", 400, "invalid filter"),
        ("POST /services/create", &spec("A"), 409, "already exists"),
        ("POST /services/create", &"[".repeat(1000), 400, "invalid JSON"),
        ("POST /services/create", &" ".repeat(3 << 20), 413, "larger than"),
        ("POST /services/a/update?version=1", &spec("a"), 500, "update out of sequence"),
        (&update, &spec("b"), 501, "renaming"),
        ("POST /secrets/create", r#"{"Name":"s","Driver":{"Name":"vault"}}"#, 400, "Driver is not supported"),
        (&format!("GET /{}", "x".repeat(70_000)), "", 431, "larger than"),
    ] {
        let (found, text) = docker.call(line, body);
        assert!(found == status && text.contains(message), "{line:.60}: {found} {text}");
    }
    assert_eq!(docker.exchange("hello\r\n\r\n").0, 400);

    let idle: Vec<_> = (0..512).map(|_| connect_unix(&docker.socket, PATIENCE).unwrap()).collect();
    assert_eq!(docker.exchange("").0, 503);
    drop(idle);
    eventually("the connections are free again", || {
        let mut socket = connect_unix(&docker.socket, PATIENCE).ok()?;
        let mut head = [0; 12];
        socket.write_all(b"HEAD /_ping HTTP/1.1\r\n\r\n").and_then(|()| socket.read_exact(&mut head)).ok()?;
        (&head == b"HTTP/1.1 200").then_some(())
    });
}

#[test]
fn the_socket_can_be_moved_and_only_a_named_one_must_be_possible() {
    let swarm = Swarm::empty();
    let mut node = Manager::new(&swarm.path().join("d".repeat(120)), "m1");
    fs::create_dir(node.dir.parent().unwrap()).unwrap();
    node.start();
    assert_eq!(Docker::of(&node).get("/version")["MinAPIVersion"], "1.24");
    node.stop();

    fs::write(node.dir.join("docker.sock"), "somebody's file").unwrap();
    node.start();
    assert!(node.log_since(0).contains("runs without the Docker API"));
    node.stop();

    let named = |path: &Path| vec!["--docker-socket".to_owned(), path.display().to_string()];
    node.arguments = named(&swarm.path().join("missing/api.sock"));
    node.spawn();
    assert_eq!(node.ended(), Some(1));
    assert!(node.log_since(0).contains("choose another path with --docker-socket"));
    let docker = Docker { socket: swarm.path().join("api.sock"), ..Docker::of(&node) };
    node.arguments = named(&docker.socket);
    node.start();
    assert_eq!(docker.get("/info")["Swarm"]["ControlAvailable"], true);
}

#[test]
fn the_rest_is_passed_to_the_engine_and_networks_and_events_are_merged() {
    if !engine::is_possible() || !needs::tool("nft") {
        return;
    }
    let host = Host::without_engine();
    host.start_engine_with("--live-restore");
    host.import(IMAGE, &[]);
    let mut swarm = Swarm::empty();
    swarm.join(|node| host.configure(node));
    let docker = Docker::of(&swarm.managers[0]);
    let events = docker.follow("events --since 1 --format '{{.Type}} {{.Action}}'");
    docker.ok(&format!(
        "service create {QUICK} --name web --no-resolve-image --stop-signal KILL {IMAGE} sh -c 'echo up; sleep 1000'"
    ));
    for text in &["service create", "container start"] {
        events.await_text(text);
    }

    let container = docker.ok("ps -q --filter label=com.docker.swarm.service.name=web");
    eventually("the container has printed", || (docker.ok(&format!("logs {container}")) == "up").then_some(()));
    let input = "line\n".repeat(100_000);
    assert_eq!(docker.with_input(&input, &format!("exec -i {container} wc -l")).ok(), "100000");
    assert_eq!(docker.with_input("", &format!("exec {container} sh -c 'exit 3'")).code, Some(3));
    docker.fails("logs nothing", "No such container");
    // dockerd 20.10 would refuse this version.
    assert_eq!(docker.get("/v1.51/containers/json").as_array().unwrap().len(), 1);
    assert_eq!(docker.ok("info -f '{{.ContainersRunning}} {{.Swarm.Nodes}}'"), "1 1");

    docker.ok("network create near");
    docker.ok("network create --driver overlay --attachable far");
    let listed = docker.sorted("network ls -f name=ar -f type=custom --format '{{.Name}} {{.Scope}}'");
    assert_eq!(listed, ["far swarm", "near local"]);
    docker.ok(&format!("network connect near {container}"));
    docker.ok(&format!("network disconnect near {container}"));
    docker.ok(&format!("run -d --name alone {IMAGE} sleep 1000"));
    docker.ok("network connect --alias friend --ip 10.213.0.99 far alone");
    assert!(docker.ok("exec alone ip address").contains("10.213.0.99/24"));
    docker.ok("network disconnect far alone");
    assert!(!docker.ok("exec alone ip address").contains("10.213.0.99/24"));
    docker.ok("network rm near far");
    let until = docker.ok("info -f '{{.SystemTime}}'");
    let past = docker
        .sorted(&format!("events --since 1 --until {until} -f event=create --format '{{{{.Type}}}} {{{{.Scope}}}}'"));
    assert!(
        ["service swarm", "network swarm", "container local"].iter().all(|line| past.iter().any(|it| it == line)),
        "{past:?}"
    );

    host.kill("engine", "TERM");
    docker.fails("ps", "no container engine");
    assert_eq!(docker.ok("inspect -f '{{.Spec.Name}}' web"), "web");
}
