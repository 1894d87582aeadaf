//! Services whose tasks are containers, on a real engine.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::engine::{self, Host, IMAGE};
use super::needs;
use super::swarm::{Ended, Manager, PATIENCE, Swarm, eventually};
use super::workloads::{pids, run_on, shim_pid, signal};

/// A swarm of one node.
struct Node {
    /// Before `host`, which must outlive it.
    swarm: Swarm,
    host: Host,
}

impl Node {
    fn start(arguments: &[&str]) -> Self {
        Self::start_on(Host::with_docker, arguments)
    }

    fn start_on(host: fn() -> Host, arguments: &[&str]) -> Self {
        let swarm = Swarm::empty();
        let host = host();
        let mut node = Self { swarm, host };
        // Unlike the loopback, this address reaches a container without the engine's own proxy, as on a real node.
        node.host.sh(&format!("ip address add {ADDRESS}/32 dev lo")).ok();
        node.swarm.join(|manager| {
            node.host.configure(manager);
            manager.addr = format!("{ADDRESS}:4242");
            manager.arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
        });
        node
    }

    fn manager(&mut self) -> &mut Manager {
        &mut self.swarm.managers[0]
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        run_on(&self.swarm.managers[0], line)
    }

    /// Creates a service whose command is a shell script.
    #[track_caller]
    fn create(&self, flags: &str, script: &str) -> Ended {
        self.run(&format!("service create {flags} {IMAGE} sh -c {}", shlex::try_quote(script).unwrap()))
    }

    #[track_caller]
    fn tasks(&self, filter: &str) -> Vec<Value> {
        serde_json::from_value(self.run(&format!("--json service ps {filter}")).json()).unwrap()
    }

    /// Waits until a service has a task in this state.
    #[track_caller]
    fn await_task(&self, service: &str, state: &str) -> Value {
        eventually(&format!("a task of {service} is {state}"), || {
            self.tasks(&format!("{service} -f state={state}")).pop()
        })
    }

    /// The running container of a service.
    #[track_caller]
    fn container(&self, service: &str) -> String {
        self.host.docker(&format!("ps -q -f label=com.docker.swarm.service.name={service}")).ok()
    }

    #[track_caller]
    fn await_engine_check(&self, level: &str) {
        eventually(&format!("doctor says {level} of the engine"), || {
            let findings: Vec<Value> = serde_json::from_str(&self.run("--json doctor").stdout).unwrap();
            findings.iter().any(|it| it["check"] == "engine" && it["level"] == level).then_some(())
        });
    }
}

fn get(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((ADDRESS, port))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.rsplit("\r\n").next().unwrap().trim().to_owned())
}

const ADDRESS: &str = "10.90.0.1";
const FULL_IMAGE: &str = "127.0.0.1:5000/full";
const IDLE: &str = "trap exit TERM; sleep 1000 & wait";

#[test]
fn a_container_gets_its_spec_and_its_secrets_and_leaves_nothing() {
    if !engine::is_possible() {
        return;
    }
    let mut node = Node::start(&["--generic-resource", "gpu=a"]);
    node.manager().skep_with_input(b"hunter2", &["secret", "create", "key", "-"]).ok();
    node.manager().create_config("motd", b"hello");
    let flags = "--name app --hostname 'h{{.Task.Slot}}' -e A=b -w /tmp -u 7:8 --group 9 --read-only --init \
        --host db:10.1.2.3 --dns 10.9.9.9 --dns-search test --ulimit nofile=99:100 --sysctl net.core.somaxconn=77 \
        --cap-drop NET_RAW --limit-memory 32M --limit-pids 50 --generic-resource gpu=1 --container-label a=b \
        --secret source=key,uid=7,mode=0400 --config source=motd,target=/etc/motd --stop-signal USR1 \
        --mount type=tmpfs,target=/t,tmpfs-size=1M,tmpfs-mode=1777 --mount source=data,target=/v";
    let script =
        "echo $(hostname) $A $PWD $(id -G) $(ulimit -n) $(cat /proc/sys/net/core/somaxconn) $DOCKER_RESOURCE_GPU
        echo $(stat -c '%u %a' /run/secrets/key) $(stat -f -c %T /run/secrets/key /t) $(cat /run/secrets/key /etc/motd)
        echo $(grep -h -e db -e 10.9.9.9 -e test /etc/hosts /etc/resolv.conf) $(ls /t/$(touch /t/x))
        trap 'echo stopped >&2; exit' USR1; sleep 1000 & wait";
    node.create(flags, script).ok();
    let expected =
        "h1 b /tmp 8 9 99 77 a\n7 400 tmpfs tmpfs hunter2hello\n10.1.2.3 db search test nameserver 10.9.9.9 x";
    let logs = |flags: &str| node.run(&format!("service logs --raw {flags} app"));
    assert_eq!(eventually("three lines", || Some(logs("").ok()).filter(|it| it.lines().count() == 3)), expected);
    assert_eq!(logs("--tail 1").ok(), expected.lines().last().unwrap());

    let container: Value =
        serde_json::from_str(&node.host.docker(&format!("inspect {}", node.container("app"))).ok()).unwrap();
    let config = &container[0]["HostConfig"];
    let task = node.await_task("app", "running");
    let fields = ["Memory", "PidsLimit", "ReadonlyRootfs", "Init"].map(|name| &config[name]);
    assert_eq!(json!(fields), json!([32 << 20, 50, true, true]));
    assert_eq!(container[0]["Name"], format!("/app.1.{}", task["id"].as_str().unwrap()));
    assert_eq!((&container[0]["State"]["Pid"], &container[0]["Config"]["Labels"]["a"]), (&task["pid"], &json!("b")));

    node.run("service update --force app").ok();
    node.await_task("app", "shutdown");
    assert!(logs("").stderr.contains("stopped"));
    node.run("service rm app").ok();
    eventually("the containers are gone", || node.host.docker("ps -aq").ok().is_empty().then_some(()));
    eventually("the secrets are gone", || node.host.sh("find /run -name 'skep-task-*'").ok().is_empty().then_some(()));
    assert_eq!(node.host.docker("volume ls -q").ok(), "data");
}

/// Creates a service with the settings that engines treat differently, and compares them with what its container sees.
/// Returns the task's status message.
fn check_full_spec(node: &Node) -> String {
    let dir = node.host.path().join("mounts").display().to_string();
    node.host
        .sh(&format!(
            "mkdir {dir}; mount -t tmpfs tmpfs {dir}; mount --make-shared {dir}; cd {dir}; mkdir -p tree/below disk
         mount -t tmpfs tmpfs tree/below; touch tree/below/deep disk/stored"
        ))
        .ok();
    let bind = |source: &str, target: &str, options: Value| json!({ "Type": "bind", "Source": format!("{dir}/{source}"), "Target": target, "BindOptions": options });
    let volume = |source: &str, target: &str, options: Value| json!({ "Type": "volume", "Source": source, "Target": target, "VolumeOptions": options });
    let driver = json!({ "Options": { "type": "none", "o": "bind", "device": format!("{dir}/disk") } });
    let profile =
        r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}"#;
    let profile = node.host.sh(&format!("printf %s '{profile}' | base64 -w 0")).ok();
    let seen = [
        ("ls /plain/below", "deep"),
        ("ls /slave/below", "deep"),
        ("grep ' /slave ' /proc/self/mountinfo | grep -c master:", "1"),
        ("ls /flat/below", ""),
        ("stat -c %F /created", "directory"),
        ("ls /disk", "stored"),
        ("ls /opt/filled /opt/empty | grep -c file", "1"),
        ("stat -f -c %T /memory; stat -c %a /memory", "tmpfs 750"),
        ("mkdir /memory/a 2>/dev/null || echo refused", "refused"),
        ("touch /a 2>/dev/null || echo refused", "refused"),
        ("awk '/^(CapBnd|NoNewPrivs)/ { print $2 }' /proc/self/status", "0000000000001000 1"),
        ("echo $(hostname) $PWD $A ${HOME_OF_IMAGE-unset} $(id -u) $(id -G | grep -ow 9)", "h /tmp b unset 0 9"),
        ("ulimit -n; cat /proc/self/oom_score_adj /proc/sys/kernel/msgmax", "99 500 9999"),
        (
            "awk '/db$/ { print $1 }' /etc/hosts; grep -o -e 10.9.9.9 -e example -e ndots:3 /etc/resolv.conf | sort",
            "10.1.2.3 10.9.9.9 example ndots:3",
        ),
        (
            "cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes pids.max pids/pids.max 2>/dev/null",
            "33554432 50",
        ),
        ("cd /sys/fs/cgroup; cat cpu.max cpu/cpu.cfs_quota_us 2>/dev/null | cut -d ' ' -f 1", "50000"),
    ];
    let script: String = seen.iter().map(|(command, _)| format!("echo =$({command})\n")).collect();
    let container = json!({
        "Image": FULL_IMAGE, "Command": ["sh", "-c"], "Args": [script + IDLE], "Hostname": "h", "Dir": "/tmp",
        "Env": ["A=b", "HOME_OF_IMAGE"], "Groups": ["9"], "ReadOnly": true, "OomScoreAdj": 500,
        "Hosts": ["10.1.2.3 db"], "Sysctls": { "kernel.msgmax": "9999" },
        "DNSConfig": { "Nameservers": ["10.9.9.9"], "Search": ["example"], "Options": ["ndots:3"] },
        "CapabilityDrop": ["ALL"], "CapabilityAdd": ["CAP_NET_ADMIN"],
        "Ulimits": [{ "Name": "nofile", "Soft": 99, "Hard": 100 }, { "Name": "nproc", "Soft": 4096, "Hard": 4096 }],
        "Privileges": { "NoNewPrivileges": true, "Seccomp": { "Mode": "custom", "Profile": profile } },
        "Mounts": [
            bind("tree", "/plain", json!({})),
            bind("tree", "/slave", json!({ "Propagation": "rslave" })),
            bind("tree", "/flat", json!({ "NonRecursive": true })),
            bind("missing", "/created", json!({ "CreateMountpoint": true })),
            volume("disk", "/disk", json!({ "DriverConfig": driver, "Labels": { "a": "b" } })),
            volume("filled", "/opt/filled", json!({})),
            volume("empty", "/opt/empty", json!({ "NoCopy": true })),
            { "Type": "tmpfs", "Target": "/memory", "TmpfsOptions": { "Mode": 0o750 } },
        ],
    });
    let limits = json!({ "MemoryBytes": 32 << 20, "NanoCPUs": 500_000_000, "Pids": 50 });
    let task = json!({ "ContainerSpec": container, "Resources": { "Limits": limits, "SwapBytes": -1 } });
    let body = json!({ "Name": "full", "TaskTemplate": task }).to_string();
    let mut stream = UnixStream::connect(node.swarm.managers[0].dir.join("docker.sock")).unwrap();
    write!(stream, "POST /services/create HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let answer = std::io::read_to_string(stream).unwrap();
    assert!(answer.contains(" 201 "), "{answer}");

    let task = eventually("the task runs or ends", || {
        let states = ["running", "failed", "rejected"];
        node.tasks("full").into_iter().find(|task| states.iter().any(|state| task["state"] == *state))
    });
    assert_eq!(task["state"], "running", "{task}");
    let output = eventually("it has printed all", || {
        Some(node.run("service logs --raw full").ok()).filter(|output| output.lines().count() >= seen.len())
    });
    for ((command, expected), line) in seen.iter().zip(output.lines()) {
        assert_eq!(line, format!("={expected}"), "{command}");
    }

    let changed = "--mount source=disk,target=/v,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    node.create(&format!("-d --name changed --restart-condition none {changed}"), "true").ok();
    let error = node.await_task("changed", "rejected")["error"].to_string();
    assert!(error.contains(&format!("volume disk exists on the node with device={dir}/disk")), "{error}");
    task["message"].as_str().unwrap().to_owned()
}

/// Removes the services of [`check_full_spec`].
fn check_volumes_stay(node: &Node) {
    node.run("service rm full changed").ok();
    eventually("the containers are gone", || node.host.docker("ps -aq").ok().is_empty().then_some(()));
    let volumes = node.host.docker("volume ls -q").ok();
    assert_eq!(volumes.lines().collect::<BTreeSet<_>>(), ["disk", "empty", "filled"].into());
    assert_eq!(node.host.sh(&format!("ls {}/mounts/disk", node.host.path().display())).ok(), "stored");
}

/// A directory to build [`FULL_IMAGE`] from, with these further lines.
fn build_context(node: &Node, lines: &str) -> String {
    let dir = node.host.path().join("context");
    std::fs::create_dir(&dir).unwrap();
    let copies = "COPY Dockerfile /opt/filled/file\nCOPY Dockerfile /opt/empty/file";
    std::fs::write(dir.join("Dockerfile"), format!("FROM {IMAGE}\nENV HOME_OF_IMAGE=/\n{copies}\n{lines}\n")).unwrap();
    dir.display().to_string()
}

#[test]
fn docker_applies_a_full_spec_and_gets_a_limit_for_its_log() {
    if !engine::is_possible() {
        return;
    }
    let node = Node::start(&[]);
    node.host.sh(&format!("DOCKER_BUILDKIT=0 docker build -q -t {FULL_IMAGE} {}", build_context(&node, ""))).ok();
    let message = check_full_spec(&node);
    assert!(!message.contains("is ignored") && !message.contains("limit-"), "{message}");
    let log = node
        .host
        .docker(&format!("inspect -f '{{{{json .HostConfig.LogConfig.Config}}}}' {}", node.container("full")))
        .ok();
    assert_eq!(log, r#"{"max-file":"3","max-size":"10m"}"#);
    check_volumes_stay(&node);
}

#[test]
fn podman_applies_a_full_spec_and_the_images_health_check_and_a_reboot_completes_no_job() {
    if !engine::is_possible() || !needs::tool("podman") {
        return;
    }
    let mut node = Node::start_on(Host::with_podman, &[]);
    let context = build_context(&node, "HEALTHCHECK --interval=1h CMD test -e /disk || { echo no disk; false; }");
    node.host.podman(&format!("build -q --format docker --pull-never -t {FULL_IMAGE} {context}"));
    let message = check_full_spec(&node);
    assert!(!message.contains("is ignored") && !message.contains("limit-"), "{message}");
    let size = node.host.podman(&format!("inspect -f '{{{{.HostConfig.LogConfig.Size}}}}' {}", node.container("full")));
    assert_eq!(size, "30MB");
    check_volumes_stay(&node);

    let script = "trap 'exit 0' TERM; sleep 1000 & wait";
    node.run(&format!("service create -d --name job --mode replicated-job {FULL_IMAGE} sh -c \"{script}\"")).ok();
    let task = eventually("it shows why it is not healthy", || {
        let expected = "waiting for the health check: no disk; its image is the node's own copy";
        Some(node.await_task("job", "starting")).filter(|it| it["message"].as_str().unwrap().starts_with(expected))
    });
    // As systemd ends it at a shutdown.
    node.manager().kill();
    signal(task["pid"].as_u64().unwrap(), Signal::TERM);
    eventually("it has exited", || node.container("job").is_empty().then_some(()));
    let boot_id = node.host.path().join("boot_id").display().to_string();
    node.host.sh(&format!("echo other >{boot_id}; mount --bind {boot_id} /proc/sys/kernel/random/boot_id")).ok();
    node.manager().start();
    assert_eq!(node.await_task("job", "failed")["error"], "ended when the node was restarted");
}

#[test]
fn a_task_that_ends_says_why() {
    if !engine::is_possible() {
        return;
    }
    let node = Node::start(&[]);
    let once = "-d --restart-condition none --stop-grace-period 100ms";
    let check = "--health-interval 100ms --health-timeout 1s --health-retries 1 --health-cmd";
    node.create(&format!("{once} --name done"), "true").ok();
    node.create(&format!("{once} --name code"), "exit 3").ok();
    node.create(&format!("{once} --name sick {check} 'echo ill; false'"), "sleep 1000").ok();
    node.create(&format!("{once} --name slow {check} 'sleep 1000'"), "sleep 1000").ok();
    node.create(&format!("{once} --name bind --mount type=bind,source=/missing,target=/m"), "true").ok();
    node.run(&format!("service create {once} --name typo {IMAGE} missing")).ok();
    node.run(&format!("service create {once} --name image {IMAGE}-missing")).ok();
    for (service, state, error) in [
        ("done", "complete", ""),
        ("code", "failed", "non-zero exit (3)"),
        ("sick", "failed", "unhealthy: "),
        ("slow", "failed", "unhealthy: the health check timed out"),
        ("bind", "rejected", "bind source path does not exist"),
        ("typo", "rejected", "executable file not found"),
        ("image", "rejected", "cannot pull"),
    ] {
        let task = node.await_task(service, state);
        assert!(task["error"].as_str().unwrap().contains(error), "{task}");
    }
}

#[test]
fn a_rolling_update_fails_no_request_on_a_node_without_processes() {
    if !engine::is_possible() {
        return;
    }
    let node = Node::start(&["--executor", "docker"]);
    let flags = "--name web --replicas 2 -p 8080:80 -e V=1 --update-monitor 0s --health-cmd 'wget -qO- 127.0.0.1'";
    node.create(flags, &format!("echo $V >/www/index.html; httpd -h /www; {IDLE}")).ok();
    eventually("the port answers", || node.host.inside(|| get(8080)).ok());
    let network = node.host.network();
    let is_done = AtomicBool::new(false);
    let load = || std::iter::from_fn(|| (!is_done.load(Ordering::Relaxed)).then(|| get(8080).unwrap())).collect();
    let (update, answers): (_, BTreeSet<String>) = std::thread::scope(|scope| {
        let load = scope.spawn(|| network.run(load));
        let update = node.run("service update --env-add V=2 web");
        is_done.store(true, Ordering::Relaxed);
        (update, load.join().unwrap())
    });
    update.ok();
    assert_eq!(answers.into_iter().collect::<Vec<_>>(), ["1", "2"]);
}

#[test]
fn containers_outlive_the_daemon_and_the_engine_and_others_are_left_alone() {
    if !engine::is_possible() {
        return;
    }
    let mut node = Node::start_on(Host::without_engine, &[]);
    node.await_engine_check("warn");
    node.host.start_engine_with("--live-restore");
    node.host.import(IMAGE, &[]);
    node.await_engine_check("ok");
    node.create("--name app -p 8080:80", &format!("echo up >/www/index.html; httpd -h /www; {IDLE}")).ok();
    node.create("--name short --restart-condition none", "trap 'exit 4' TERM; sleep 1000 & wait").ok();
    let before = pids(&node.tasks("app"));
    // It has all the labels of a task.
    node.host.docker(&format!("commit {} copy", node.container("app"))).ok();
    let other = node.host.docker("run -d copy").ok();

    node.manager().kill();
    node.host.docker(&format!("stop {}", node.container("short"))).ok();
    eventually("the port answers without the daemon", || node.host.inside(|| get(8080)).ok().filter(|it| it == "up"));
    node.manager().start();
    assert_eq!(node.await_task("short", "failed")["exit_code"], 4);

    node.host.kill("engine", "TERM");
    node.await_engine_check("warn");
    node.run("service create --name process host sleep 1000").ok();
    node.host.start_engine_with("--live-restore");
    node.create("--name later", IDLE).ok();
    assert_eq!(pids(&node.tasks("app")), before);

    node.manager().stop();
    node.manager().arguments = vec!["--executor".to_owned(), "process".to_owned()];
    node.manager().start();
    assert_eq!(node.host.docker("ps -aq --no-trunc").ok(), other);
}

#[test]
fn an_image_is_pulled_with_the_stored_credentials_and_brings_its_health_check() {
    if !engine::is_possible() || !needs::tool("docker-registry") {
        return;
    }
    let mut node = Node::start(&[]);
    let dir = node.host.path().display().to_string();
    std::fs::write(format!("{dir}/users"), REGISTRY_USER).unwrap();
    let config = json!({
        "version": "0.1",
        "storage": { "filesystem": { "rootdirectory": format!("{dir}/registry") } },
        "http": { "addr": "127.0.0.1:5000" },
        "auth": { "htpasswd": { "realm": "test", "path": format!("{dir}/users") } },
    });
    std::fs::write(format!("{dir}/registry.yml"), config.to_string()).unwrap();
    node.host.spawn("registry", "docker-registry serve registry.yml");
    eventually("the registry listens", || node.host.inside(|| TcpStream::connect("127.0.0.1:5000")).ok());
    let image = "127.0.0.1:5000/private:1";
    node.host.import(image, &["HEALTHCHECK --interval=1h CMD test -e /tmp/ready", "CMD [\"sleep\", \"1000\"]"]);
    for line in ["login -u me -p hunter2 127.0.0.1:5000", &format!("push {image}"), &format!("rmi {image}")] {
        node.host.docker(line).ok();
    }

    node.run(&format!("service create -d --name anonymous --restart-condition none {image}")).ok();
    assert!(node.await_task("anonymous", "rejected")["error"].as_str().unwrap().contains("no basic auth credentials"));
    let socket = node.manager().socket();
    super::swarm::skep(|command| {
        command.env("DOCKER_CONFIG", format!("{dir}/.docker")).arg("--socket").arg(socket);
        command.args(["service", "create", "-d", "--name", "app", "--with-registry-auth", image]);
    })
    .ok();
    eventually("it waits", || {
        (node.await_task("app", "starting")["message"] == "waiting for the health check").then_some(())
    });
    node.host.docker(&format!("exec {} touch /tmp/ready", node.container("app"))).ok();
    node.await_task("app", "running");
    let seen = node.run("service inspect app").ok() + &node.manager().log_since(0);
    let kept = node.host.sh(&format!("cat {}/containers/*", node.swarm.managers[0].dir.display())).ok();
    // Every encoded JSON object begins with the second.
    assert!(["hunter2", "eyJ"].iter().all(|part| !seen.contains(part) && !kept.contains(part)), "{seen}{kept}");
}

#[test]
fn a_mounted_docker_socket_lists_the_services_across_restarts() {
    if !engine::is_possible() {
        return;
    }
    let mut node = Node::start(&[]);
    let mount = "type=bind,source=/var/run/docker.sock,target=/docker.sock,readonly";
    node.create(&format!("--name proxy --restart-delay 0s --mount {mount}"), IDLE).ok();
    let running_pid = |node: &Node| node.await_task("proxy", "running")["pid"].as_u64().unwrap();
    let check = |pid: u64| {
        let mut stream = UnixStream::connect(format!("/proc/{pid}/root/docker.sock")).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(b"GET /services HTTP/1.0\r\n\r\n").unwrap();
        let answer = std::io::read_to_string(stream).unwrap();
        assert!(answer.contains(r#""Name":"proxy""#), "{answer}");
    };
    let first = running_pid(&node);
    check(first);

    node.manager().kill();
    node.manager().start();
    assert_eq!(running_pid(&node), first);
    check(first);

    signal(shim_pid(node.manager()).unwrap(), Signal::KILL);
    assert!(node.await_task("proxy", "failed")["error"].as_str().unwrap().contains("Docker socket was lost"));
    check(running_pid(&node));
}

#[test]
fn a_read_only_docker_socket_serves_lists_without_secrets_and_nothing_else() {
    if !engine::is_possible() {
        return;
    }
    let node = Node::start(&[]);
    let dir = &node.swarm.managers[0].dir;
    let link = dir.with_file_name("link");
    std::os::unix::fs::symlink(dir.join("docker.sock"), &link).unwrap();
    let bind = |source: &std::path::Path, target| format!("--mount type=bind,src={},dst={target}", source.display());
    let label = "--label skep.docker-socket=read-only";
    let usual = bind("/var/run/docker.sock".as_ref(), "/a");
    node.create(&format!("--name full {usual}"), IDLE).ok();
    node.create(&format!("--name proxy -e KEY=hunter2 {label} {usual} {}", bind(&link, "/b")), IDLE).ok();
    let ask = |service: &str, socket: &str, line: &str| {
        let pid = &node.await_task(service, "running")["pid"];
        let mut stream = UnixStream::connect(format!("/proc/{pid}/root{socket}")).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(format!("{line} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    assert!(ask("full", "/a", "GET /services").contains("hunter2"));
    for path in ["/v1.41/services", "/services/proxy", "/tasks", "/nodes", "/networks", "/info", "/version"] {
        let answer = ask("proxy", "/a", &format!("GET {path}"));
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert!(["hunter2", "sleep", "CERTIFICATE", "DockerRootDir"].iter().all(|it| !answer.contains(it)), "{answer}");
    }
    for (socket, line) in [("/a", "GET /swarm"), ("/a", "GET /containers/json"), ("/b", "DELETE /services/full")] {
        assert!(ask("proxy", socket, line).starts_with("HTTP/1.1 403"), "{line}");
    }
    node.create(&format!("-d --name above --restart-condition none {label} {}", bind(dir, "/d")), IDLE).ok();
    assert!(node.await_task("above", "rejected")["error"].as_str().unwrap().contains("full control of the node"));
}

/// `me` with the password `hunter2`.
const REGISTRY_USER: &str = "me:$2y$04$abcdefghijklmnopqrstuuV3duMsC0HpUex6N9qapiuOHHWkwRXVm\n";
