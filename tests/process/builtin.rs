//! Containers without an engine, and pinned tags. The host's dockerd makes the images, and is what they are compared with.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::Value;

use super::engine::{self, Host, IMAGE};
use super::host::{HIDE_CGROUP2, Runtime};
use super::needs;
use super::reach::{check_exec, count, fetch_forwarded};
use super::swarm::{Ended, Manager, PATIENCE, Swarm, eventually, run_to_end};
use super::workloads::{is_alive, pids, run_on, shim_pid, signal};

/// Makes two tests of each function: `crun::NAME` and `runc::NAME`.
macro_rules! with_both_runtimes {
    ($($name:ident,)*) => {
        mod crun { $(#[test] fn $name() { super::$name(super::Runtime::Crun) })* }
        mod runc { $(#[test] fn $name() { super::$name(super::Runtime::Runc) })* }
    };
}

with_both_runtimes! {
    a_container_sees_the_same_as_on_docker,
    containers_serve_through_crashes_of_the_daemon_and_the_shim_and_leave_nothing,
    a_compose_file_gives_devices_addresses_and_lasting_volumes_on_both_executors,
    a_task_that_cannot_run_says_why,
    the_docker_command_reaches_into_containers,
}

/// A host with a registry that has [`IMAGE`]. The first node's containers are built in.
struct Site {
    /// Before `host`, which must outlive it.
    swarm: Swarm,
    host: Host,
}

impl Site {
    fn start(runtime: Runtime) -> Option<Self> {
        if !engine::is_possible() || !["crun", "runc", "nft", "docker-registry"].into_iter().all(needs::tool) {
            return None;
        }
        let mut site = Self { swarm: Swarm::empty(), host: Host::without_engine() };
        let choose_runtime = match runtime {
            Runtime::Crun => HIDE_CGROUP2,
            Runtime::Runc => "mount --bind /dev/null $(command -v crun)",
        };
        site.host.sh(choose_runtime).ok();
        site.host.start_engine();
        site.host.sh(&format!("ip address add {ADDRESS}/32 dev lo")).ok();
        let config = site.host.path().join("registry.yml");
        let storage = format!("{{filesystem: {{rootdirectory: {}/registry}}}}", site.host.path().display());
        std::fs::write(&config, format!("version: 0.1\nlog: {{level: error, accesslog: {{disabled: true}}}}\nstorage: {storage}\nhttp: {{addr: '127.0.0.1:5000'}}\n"))
            .unwrap();
        site.host.spawn("registry", "docker-registry serve registry.yml");
        eventually("the registry listens", || site.host.inside(|| TcpStream::connect("127.0.0.1:5000").ok()));
        site.push(&[]);
        site.swarm.join(|manager| {
            manager.wrapper = site.host.wrapper();
            manager.addr = format!("{ADDRESS}:4242");
            manager.arguments = vec!["--containers".to_owned(), "builtin".to_owned()];
        });
        Some(site)
    }

    /// Adds the node `m2`, which uses the host's engine.
    fn add_engine_node(&mut self) {
        self.swarm.join(|manager| {
            self.host.configure(manager);
            manager.addr = format!("{ADDRESS}:4243");
        });
    }

    /// Replaces [`IMAGE`] in the registry.
    fn push(&self, changes: &[&str]) {
        self.host.import(IMAGE, changes);
        self.host.docker(&format!("push -q {IMAGE}")).ok();
    }

    fn node(&mut self) -> &mut Manager {
        &mut self.swarm.managers[0]
    }

    /// Runs skep in the host, where it reaches the registry and resolves tags.
    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        let mut command = self.host.program(env!("CARGO_BIN_EXE_skep"));
        command.env_remove("SKEP_RESOLVE_IMAGE").env("SKEP_SOCKET", self.swarm.managers[0].socket());
        run_line(command, line, b"")
    }

    #[track_caller]
    fn create(&self, flags: &str, script: &str) -> Ended {
        self.run(&format!("service create -q {flags} {IMAGE} sh -c {}", shlex::try_quote(script).unwrap()))
    }

    /// Runs the docker command on the first node's socket.
    #[track_caller]
    fn docker(&self, line: &str, input: &[u8]) -> Ended {
        run_line(self.docker_command(), line, input)
    }

    fn docker_command(&self) -> Command {
        let mut command = self.host.program("docker");
        command.env_remove("DOCKER_CONTEXT").env("DOCKER_CONFIG", self.host.path());
        command.env("DOCKER_HOST", format!("unix://{}/docker.sock", self.swarm.managers[0].dir.display()));
        command
    }

    #[track_caller]
    fn tasks(&self, filter: &str) -> Vec<Value> {
        serde_json::from_value(run_on(&self.swarm.managers[0], &format!("--json service ps {filter}")).json()).unwrap()
    }

    #[track_caller]
    fn await_running(&self, service: &str, count: usize) -> Vec<Value> {
        eventually(&format!("{count} tasks of {service} run"), || {
            Some(self.tasks(&format!("{service} -f state=running"))).filter(|tasks| tasks.len() == count)
        })
    }

    fn get(&self, port: u16) -> Option<String> {
        self.host.inside(|| {
            let mut stream = TcpStream::connect((ADDRESS, port)).ok()?;
            let mut answer = String::new();
            stream.set_read_timeout(Some(PATIENCE)).ok()?;
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").and_then(|()| stream.read_to_string(&mut answer)).ok()?;
            Some(answer.split_once("\r\n\r\n")?.1.trim().to_owned())
        })
    }

    /// Waits until the host has nothing of these tasks.
    #[track_caller]
    fn await_clean(&self, tasks: &[Value]) {
        let script = "ip -o link | grep -o ' sk[gp][0-9a-f]*' || true; nft list tables | grep nat | grep skep || true
            grep -e /shim/ -e netns/skep- /proc/mounts || true; find /run -name 'skep-task-*'";
        eventually("no link, table, mount or secret is left", || self.host.sh(script).ok().is_empty().then_some(()));
        for task in tasks {
            let name = format!("skep-task-{}", task["id"].as_str().unwrap());
            let cgroups = ["", "pids", "memory"].map(|it| Path::new("/sys/fs/cgroup").join(it).join(&name));
            eventually("no cgroup is left", || cgroups.iter().all(|dir| !dir.exists()).then_some(()));
        }
    }
}

#[track_caller]
fn run_line(mut command: Command, line: &str, input: &[u8]) -> Ended {
    command.args(shlex::split(line).unwrap()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    run_to_end(command, input)
}

const ADDRESS: &str = "10.90.0.1";
const IDLE: &str = "trap exit TERM; sleep 1000 & wait";
const SERVER: &str = "hostname >/www/index.html; trap exit TERM; httpd -f -h /www & wait";

/// Prints what a container sees of itself. Docker 20.10 masks fewer paths in `/proc` and `/sys`, so those are left out.
/// So is the default limit of processes, which Docker has only under systemd. The runtimes differ in the mount that
/// masks a file, and in whether `/dev/core` may lead nowhere.
const INTROSPECTION: &str = r#"
    id; pwd; umask; [ "$(hostname)" = "$HOSTNAME" ] && grep -c "$HOSTNAME" /etc/hosts /etc/hostname
    env | grep -v -e ^HOSTNAME= -e ^SHLVL= | sort
    grep -e ^Cap -e ^NoNewPrivs -e ^Seccomp: /proc/self/status
    awk '{ split($4, options, ","); print $2, ($3 ~ /^(proc|sysfs|tmpfs|devpts|mqueue)$/ ? $3 : "other"), options[1] }' /proc/mounts |
        grep -v -e '^/sys/[^ ]' -e ^/proc/interrupts | sed -E 's,^(/proc/(k|lat|sched|timer)[^ ]*) .*,\1 masked,' | sort
    ls /dev | grep -vx core; df -k /dev/shm | awk 'NR == 2 { print $2 }'; ls -ld /. /tmp | cut -c1-10; [ $$ = 1 ] && echo first; [ -t 1 ] && echo terminal
    cat /proc/self/oom_score_adj /proc/sys/net/core/somaxconn /proc/sys/net/ipv4/ip_unprivileged_port_start
    cd /sys/fs/cgroup; cat memory.max cpu.max memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us 2>/dev/null
    for attempt in 'unshare -U true' 'mount -t tmpfs t /www' 'touch /x' 'chown 5 /tmp' 'sysctl -w kernel.domainname=x' \
        'mknod /dev/disk b 7 0' 'head -c0 /dev/disk' 'ping -c1 127.0.0.1' 'ip link set lo mtu 9000' 'hostname x'; do
        $attempt >/dev/null 2>&1 && echo "may $attempt" || echo "may not $attempt"
    done
"#;

fn a_container_sees_the_same_as_on_docker(runtime: Runtime) {
    let Some(mut site) = Site::start(runtime) else { return };
    site.add_engine_node();
    site.push(&["ENV A=image B=image", "WORKDIR /made/up", "VOLUME /anonymous", "USER 0"]);
    site.node().skep_with_input(b"hunter2", &["secret", "create", "key", "-"]).ok();
    let bound = site.host.path().join("image").display().to_string();
    let table = [
        (String::new(), "grep SigBlk /proc/self/status; trap 'echo caught' TERM; kill $$"),
        ("-u 7:8 --group 9 -w /tmp -e A=own -e B --read-only --init --tty".to_owned(), ""),
        ("--cap-drop ALL --cap-add NET_ADMIN --cap-add SYS_ADMIN --sysctl net.core.somaxconn=77".to_owned(), ""),
        (
            "--limit-memory 32M --limit-pids 50 --limit-cpu 0.5 --ulimit nofile=99:100".to_owned(),
            "ulimit -n; ulimit -Hn; cat pids.max pids/pids.max 2>/dev/null",
        ),
        (
            "--shm-size 3M --device /dev/loop0:/dev/own:r".to_owned(),
            "head -c0 /dev/own; echo $?; (true >/dev/own) 2>&1; echo $?",
        ),
        (
            "--hostname own --host db:10.1.2.3 --dns 10.9.9.9 --dns-search test --dns-option ndots:2".to_owned(),
            "hostname; grep db /etc/hosts; grep '^[a-z]' /etc/resolv.conf | sort",
        ),
        (
            format!(
                "--secret source=key,uid=7,mode=0400 --mount type=tmpfs,dst=/t,tmpfs-size=1M,tmpfs-mode=700 \
                 --mount src=data,dst=/bin --mount src=empty,dst=/www,volume-nocopy --mount type=bind,src={bound},dst=/b,ro"
            ),
            "stat -c '%u %a %n' /run/secrets/key /t /bin /www; cat /run/secrets/key; ls /bin/sh /b/bin/sh",
        ),
    ];
    let mut differences = Vec::new();
    for (number, (flags, further)) in table.iter().enumerate() {
        let script = format!("{INTROSPECTION}{further}\necho end");
        site.create(&format!("--name s{number} --mode global-job --restart-condition none {flags}"), &script).ok();
        let seen = ["m1", "m2"].map(|node| {
            let task = site.tasks(&format!("s{number} -f node={node}")).remove(0);
            let output = site.run(&format!("task logs --raw {}", task["id"].as_str().unwrap()));
            output.stdout + &output.stderr
        });
        let name = if matches!(runtime, Runtime::Crun) { "/crun" } else { "/runc" };
        assert!(site.node().log_since(0).lines().any(|line| line.contains("run with") && line.ends_with(name)));
        assert!(seen[1].trim_end().ends_with("end"), "{}", seen[1]);
        if seen[0] != seen[1] {
            let only = |own: usize| {
                seen[own].lines().filter(|line| !seen[1 - own].lines().any(|it| it == *line)).collect::<Vec<_>>()
            };
            differences.push(format!("with {flags:?}\nonly built in: {:?}\nonly on Docker: {:?}", only(0), only(1)));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn containers_serve_through_crashes_of_the_daemon_and_the_shim_and_leave_nothing(runtime: Runtime) {
    let Some(mut site) = Site::start(runtime) else { return };
    site.run("network create net").ok();
    let check = "--health-cmd 'echo >>/tmp/probes' --health-interval 100ms";
    let flags = format!("--name web --network net --hostname web -p 8080:80 --stop-grace-period 20s {check}");
    site.create(&flags, SERVER).ok();
    site.create("--name direct --hostname direct -p mode=host,published=8081,target=80", SERVER).ok();
    site.create("--name client --network net --mode replicated-job", "wget -qO- web && wget -qO- 10.90.0.1:8081").ok();
    assert_eq!(site.run("service logs --raw client").ok(), "web\ndirect");
    let before = site.tasks("web direct");
    let answers = |site: &Site| [8080, 8081].map(|port| eventually("the port answers", || site.get(port)));
    assert_eq!(answers(&site), ["web", "direct"]);

    let web = pids(&site.tasks("web"))[0];
    let probes = || std::fs::read(format!("/proc/{web}/root/tmp/probes")).unwrap().len();
    site.node().kill();
    let count = probes();
    eventually("health checks go on without the daemon", || (probes() > count + 2).then_some(()));
    assert_eq!(answers(&site), ["web", "direct"]);
    site.node().start();
    let shim = shim_pid(site.node()).unwrap();
    signal(shim, Signal::KILL);
    eventually("a new shim runs", || shim_pid(site.node()).filter(|pid| *pid != shim));
    assert_eq!(answers(&site), ["web", "direct"]);
    assert_eq!(pids(&site.tasks("web direct")), pids(&before));

    // The shim is killed while containers start.
    site.run("service scale -d web=6").ok();
    eventually("a start is under way", || {
        (site.tasks("web -f state=starting").len() > 1)
            .then_some(())
            .or_else(|| (site.tasks("web -f state=running").len() > 1).then_some(()))
    });
    signal(shim_pid(site.node()).unwrap(), Signal::KILL);
    let running = site.await_running("web", 6);
    let all = site.tasks("web direct client");
    site.run("service rm web direct client").ok();
    eventually("the processes have ended", || pids(&running).into_iter().all(|pid| !is_alive(pid)).then_some(()));
    site.await_clean(&all);
}

#[test]
fn a_pushed_image_runs_and_is_reached_on_both_executors() {
    let Some(mut site) = Site::start(Runtime::Crun) else { return };
    site.add_engine_node();
    let archive = site.host.path().join("app.tar").display().to_string();
    let node = &site.swarm.managers[0];
    let push = |version: &str| {
        site.host.import("app", &[&format!("ENV VERSION={version}")]);
        site.host.docker(&format!("save -o {archive} app")).ok();
        site.host.docker("rmi app").ok();
        site.run(&format!("image push {archive}")).ok();
    };
    push("one");
    let server = "echo $VERSION >/www/index.html; trap exit TERM; httpd -f -p 127.0.0.1:80 -h /www & wait";
    let flags = "--name web --mode global -e A=task --limit-memory 64M --update-monitor 0s";
    site.run(&format!("service create -q {flags} app sh -c '{server}'")).ok();
    for target in ["web.m1", "web.m2"] {
        check_exec(node, target);
        assert_eq!(fetch_forwarded(node, target, 80), "one");
    }
    let rows: Vec<Value> = serde_json::from_value(site.run("--json top").json()).unwrap();
    let has_figures = |row: &Value| row["memory_bytes"].as_u64() > Some(0) && row["memory_limit_bytes"] == 64 << 20;
    assert!(rows.len() == 2 && rows.iter().all(has_figures), "{rows:?}");

    // Neither node has to stop its task to learn that an image does not exist.
    let before = pids(&site.tasks("web"));
    site.run(&format!("service update -q --update-parallelism 0 --image {IMAGE}-typo web"))
        .refused(7, &["cannot pull"]);
    assert_eq!(pids(&site.tasks("web")), before);
    push("two");
    site.run("service update -q --image app web").ok();
    assert_eq!(["web.m1", "web.m2"].map(|target| fetch_forwarded(node, target, 80)), ["two", "two"]);
    let task = site.tasks("web -f node=m2 -f state=running").remove(0);
    let name = format!("{}.{}", task["name"].as_str().unwrap(), task["id"].as_str().unwrap());
    assert_eq!(site.docker(&format!("exec -i {name} sh -c 'cat; echo $VERSION'"), b"is ").ok(), "is two");
    let sleeper = super::reach::unique_sleep();
    let mut client = site.docker_command().args(["exec", &name]).args(sleeper.split(' ')).spawn().unwrap();
    eventually("the program runs", || (count(&sleeper) == 1).then_some(()));
    client.kill().and_then(|()| client.wait()).unwrap();
    eventually("it has ended with its client", || (count(&sleeper) == 0).then_some(()));
    assert!(site.docker(&format!("top {name}"), b"").ok().contains("httpd"));
    assert_eq!(site.docker(&format!("inspect -f '{{{{.State.Status}}}}' {name}"), b"").ok(), "running");
    let all = site.tasks("web");
    site.run("service rm web").ok();
    site.await_clean(&all);
}

#[test]
fn encrypted_traffic_takes_the_tunnel_and_nothing_else() {
    let Some(mut site) = Site::start(Runtime::Crun).filter(|_| ["wg", "wireguard-go"].into_iter().all(needs::tool))
    else {
        return;
    };
    site.swarm.join(|manager| {
        site.host.configure(manager);
        manager.addr = "10.90.0.2:4243".to_owned();
        site.host.sh("ip address add 10.90.0.2/32 dev lo").ok();
        // Both nodes share the machine's ports.
        manager.arguments.extend(["--tunnel-port", "4244", "--publish-addr", "10.90.0.2"].map(str::to_owned));
    });
    site.node().stop();
    site.node().arguments.extend(["--publish-addr", ADDRESS].map(str::to_owned));
    site.node().start();
    site.run("network create -o encrypted net").ok();
    site.create("--name web --network net --hostname web -p 8080:80 --constraint node.hostname==m2", SERVER).ok();
    site.create("--name client --network net --constraint node.hostname==m1 --stop-signal KILL", "exec sleep 1000")
        .ok();
    site.run("cluster update --encrypt-traffic --timeout 5m").ok();
    let inside = |script: &str| run_on(&site.swarm.managers[0], &format!("exec client.1 {script}"));
    let is_reached = || inside("timeout 2 wget -qO- web").stdout.trim() == "web";
    let await_traffic = || eventually("both paths answer", || site.get(8080).filter(|_| is_reached()));
    assert_eq!([await_traffic(), inside("cat /sys/class/net/eth0/mtu").ok()], ["web", "1370"]);

    site.host
        .sh("nft 'table inet block { chain input { type filter hook input priority 0; udp dport 4243-4244 drop; }; }'")
        .ok();
    assert!(!is_reached() && site.get(8080).is_none());
    site.host.sh("nft delete table inet block").ok();
    site.host.sh("for name in $(ip netns list | grep -o 'skep-.*-tunnel'); do ip netns delete $name; done").ok();
    await_traffic();

    for line in ["cluster update --encrypt-traffic=false --timeout 5m", "service rm web client", "network rm net"] {
        site.run(line).ok();
    }
    let left = || site.host.sh("ip netns list | grep tunnel || true; find /run -name 'skw*' || true").ok();
    let has_key = || site.swarm.managers.iter().any(|node| node.dir.join("shim/tunnel-key").exists());
    eventually("the tunnels and their keys are gone", || (left().is_empty() && !has_key()).then_some(()));
}

fn has_every_capability() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let bounds = status.lines().find_map(|line| line.strip_prefix("CapBnd:")).unwrap();
    (u64::from_str_radix(bounds.trim(), 16).unwrap() + 1).is_power_of_two()
}

fn a_compose_file_gives_devices_addresses_and_lasting_volumes_on_both_executors(runtime: Runtime) {
    let Some(mut site) = Site::start(runtime) else { return };
    site.add_engine_node();
    let dir = site.host.path();
    let node = &site.swarm.managers[0];
    for (name, port) in [("m1", 8081), ("m2", 8082)] {
        // Docker 20.10 starts no privileged container on a machine that withholds a capability from root.
        let is_privileged = name == "m1" || has_every_capability();
        let placed =
            format!("image: {IMAGE}, deploy: {{placement: {{constraints: [node.hostname=={name}]}}}}, init: true");
        let file = format!(
            "services:
               db: {{{placed}, command: httpd -f -h /www, volumes: ['data:/www'], ports: ['127.0.0.1:{port}:80'],
                    devices: [/dev/loop0], tmpfs: ['/t:mode=700'], security_opt: [no-new-privileges]}}
               root: {{{placed}, command: sleep 1000, privileged: {is_privileged}, depends_on: [db]}}
               twin: {{{placed}, command: httpd -f -p 81 -h /run/secrets, secrets: [empty], ports: ['127.0.0.2:{port}:81']}}\n\
             volumes: {{data: }}\nsecrets: {{empty: {{file: /dev/null}}}}"
        );
        std::fs::write(dir.join("compose.yaml"), file).unwrap();
        let deploy = || site.run(&format!("stack deploy --compose -c {}/compose.yaml {name}", dir.display()));
        let inside = |service: &str, script: &str| run_on(node, &format!("exec {name}_{service}.1 sh -c '{script}'"));
        let remove = || site.run(&format!("stack rm --detach=false {name}")).ok();
        deploy().ok();
        inside("db", "echo kept >/www/index.html && head -c0 /dev/loop0 && grep NoNewPrivs.*1 /proc/self/status").ok();
        assert_ne!(inside("db", "mknod /dev/other b 7 1 && head -c0 /dev/other").code, Some(0));
        let as_root = "head -c0 /dev/loop1 && mount -t tmpfs t /www && echo 1 >/proc/sys/net/ipv4/ip_forward";
        assert_eq!(inside("root", as_root).code == Some(0), is_privileged);
        remove();
        deploy().ok();
        assert_eq!(
            eventually("the slot has a name", || Some(inside("root", "wget -qO- db.1"))
                .filter(|it| it.code == Some(0)))
            .ok(),
            "kept"
        );
        let connects = |address| site.host.inside(|| TcpStream::connect((address, port)).is_ok());
        assert_eq!(["127.0.0.1", ADDRESS].map(connects), [true, false]);
        let get = |address: &str, path: &str| {
            let mut answer = String::new();
            let mut stream = site.host.inside(|| TcpStream::connect((address, port))).ok()?;
            std::io::Write::write_all(&mut stream, format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
            std::io::Read::read_to_string(&mut stream, &mut answer).ok().filter(|length| *length > 0).map(|_| answer)
        };
        assert!(eventually("db answers", || get("127.0.0.1", "/")).ends_with("kept\n"));
        let secret = eventually("twin answers", || get("127.0.0.2", "/empty"));
        assert!(secret.contains("200 OK") && secret.ends_with("\r\n\r\n"), "{secret}");
        let listed = site.run("--json volume ls").json();
        assert!(listed[0]["node"] == name && listed[0]["size_bytes"].as_u64() > Some(0), "{listed}");
        remove();
        eventually("the volume is deleted", || {
            (site.run(&format!("volume rm --yes {name}_data")).code == Some(0)).then_some(())
        });
    }
    assert!(!node.dir.join("volumes/m1_data").exists() && !site.host.docker("volume ls -q").ok().contains("m2_data"));
    site.run(&format!("service create -d --name stick --device /dev/absent {IMAGE}")).ok();
    let why = || site.run("service why stick").ok();
    eventually("why names the device", || why().contains("2 lack the device /dev/absent").then_some(()));
}

fn a_task_that_cannot_run_says_why(runtime: Runtime) {
    let Some(site) = Site::start(runtime) else { return };
    for (number, (flags, image, command, why)) in [
        ("", "127.0.0.1:5000/missing", "true", "cannot pull 127.0.0.1:5000/missing"),
        ("", IMAGE, "nothing", "not found"),
        ("-u stranger", IMAGE, "true", "is not in the image's /etc/passwd"),
        ("--log-driver fluentd", IMAGE, "true", "the log driver fluentd needs a node with Docker"),
        ("--mount src=v,dst=/v,volume-driver=rexray", IMAGE, "true", "the volume driver rexray is a plugin"),
        ("--mount type=bind,src=/missing,dst=/v", IMAGE, "true", "bind source path does not exist: /missing"),
        ("--limit-memory 16M", IMAGE, "dd if=/dev/zero of=/dev/null bs=256M", "out of memory"),
    ]
    .into_iter()
    .enumerate()
    {
        site.run(&format!("service create -d --name s{number} --restart-condition none {flags} {image} {command}"))
            .ok();
        let error = eventually("the task has an error", || {
            Some(site.tasks(&format!("s{number}")).pop()?["error"].as_str()?.to_owned()).filter(|it| !it.is_empty())
        });
        assert!(error.contains(why), "{flags} {image} {command}: {error}");
    }
    site.await_clean(&site.tasks("s0 s1 s2 s3 s4 s5 s6"));
}

fn the_docker_command_reaches_into_containers(runtime: Runtime) {
    let Some(site) = Site::start(runtime) else { return };
    let docker = |line: &str| site.docker(line, b"");
    let script = format!(
        "echo out; echo err >&2; trap 'echo usr1' USR1; trap exit TERM; {}",
        "while :; do sleep 1 & wait; done"
    );
    docker(&format!(
        "service create -q --name app --group 9 --health-cmd true --restart-condition none --mount src=data,dst=/data {IMAGE} sh -c {}",
        shlex::try_quote(&script).unwrap()
    ))
    .ok();
    assert!(
        docker("service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} app").ok().contains(":latest@sha256:")
    );
    let id = docker("ps -q -f label=com.docker.swarm.service.name=app -f health=healthy").ok();
    assert_eq!(docker(&format!("inspect -f {{{{.State.Pid}}}} {id}")).ok(), site.tasks("app")[0]["pid"].to_string());
    let logs = docker(&format!("logs {id}"));
    assert_eq!([logs.stdout, logs.stderr], ["out\n", "err\n"]);

    let ended = site.docker(
        &format!("exec -i -u 7 -w /tmp -e A=b {id} sh -c 'cat; echo $A $PWD $(id -u) $(id -G) $(umask) >&2; exit 3'"),
        b"in",
    );
    assert_eq!((ended.code, ended.stdout.as_str(), ended.stderr.as_str()), (Some(3), "in", "b /tmp 7 0 9 0022\n"));
    assert_eq!(docker(&format!("exec -t {id} tty")).ok().trim(), "/dev/pts/0");
    assert_eq!(docker(&format!("exec {id} nothing")).code, Some(127));
    let stats = docker(&format!("stats --no-stream --format '{{{{.MemUsage}}}} {{{{.PIDs}}}}' {id}")).ok();
    assert!(!stats.starts_with("0B") && !stats.ends_with(" 0"), "{stats}");
    assert_eq!(docker("images --format {{.Repository}}").ok(), IMAGE);
    assert!(docker(&format!("run {IMAGE} true")).stderr.contains("needs a container engine"));
    assert!(docker("volume rm data").stderr.contains("volume is in use"));

    docker(&format!("kill -s USR1 {id}")).ok();
    eventually("the signal arrives", || docker(&format!("logs --tail 1 {id}")).ok().contains("usr1").then_some(()));
    docker(&format!("kill {id}")).ok();
    assert!(docker("ps -a --format {{.Status}}").ok().starts_with("Exited (137)"));
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let events = docker(&format!("events --since 1 --until {now} -f type=container --format {{{{.Action}}}}")).ok();
    assert_eq!(events.replace('\n', ", "), "create, start, health_status: healthy, kill, kill, die");
    assert_eq!([docker("volume rm data").ok(), docker("volume ls -q").ok()], ["data", ""]);
    assert_eq!(std::fs::read_dir(site.swarm.managers[0].dir.join("volumes")).unwrap().count(), 0);
}

#[test]
fn a_deploy_replaces_tasks_only_if_the_tag_has_a_new_image() {
    let Some(mut site) = Site::start(Runtime::Crun) else { return };
    site.add_engine_node();
    let file = site.host.path().join("stack.yml");
    let service =
        |mode| format!("{{image: '{IMAGE}', command: [sh, -c, 'echo $$V; {IDLE}'], networks: [host], deploy: {mode}}}");
    let app = service("{mode: global, update_config: {monitor: 1ms, parallelism: 0}}");
    let job = format!("{{image: '{IMAGE}', command: 'true', networks: [host], deploy: {{mode: global-job}}}}");
    // Two nodes of one host cannot both have the same overlay.
    let networks = "networks: {host: {external: true}}";
    std::fs::write(&file, format!("version: '3.8'\nservices: {{app: {app}}}\n{networks}\n")).unwrap();
    let jobs = site.host.path().join("jobs.yml");
    std::fs::write(&jobs, format!("services: {{job: {job}}}\n")).unwrap();
    let deploy =
        |flags: &str| site.run(&format!("stack deploy -q -c {} -c {} {flags} s", file.display(), jobs.display()));
    let ids = || site.tasks("s_app s_job").into_iter().map(|task| task["id"].clone()).collect::<Vec<_>>();
    deploy("--resolve-image never").ok();
    let first = ids();
    deploy("").ok();
    assert!(site.run("service inspect s_app").ok().contains(":latest@sha256:"));
    assert_eq!(site.run("--json service ls").json()[0]["image"], format!("{IMAGE}:latest"));
    site.docker(&format!("stack deploy -c {} s", file.display()), b"").ok();
    deploy("").ok();
    assert_eq!(ids(), first);

    site.push(&["ENV V=new"]);
    let said = deploy("--resolve-image changed").ok();
    assert_eq!(said, "keep   service s_app\nkeep   service s_job");
    assert_eq!(ids(), first);
    deploy("").ok();
    assert_eq!(site.run("service logs --raw s_app").ok().matches("new").count(), 2);

    // Without the registry, a deploy keeps the digest, and both nodes restart their tasks.
    let second = ids();
    let running = site.await_running("s_app", 2);
    site.host
        .sh("nft add table ip cut; nft add chain ip cut in '{ type filter hook input priority 0; }'
        nft add rule ip cut in tcp dport 5000 reject with tcp reset")
        .ok();
    assert!(deploy("").stderr.contains("cannot look up the digest"));
    assert!(deploy("--resolve-image always").stderr.contains("cannot look up the newest image"));
    site.host.sh("nft insert rule ip cut in tcp dport 5000 drop").ok();
    assert_eq!(ids(), second);
    for pid in pids(&running) {
        signal(pid, Signal::KILL);
    }
    eventually("both are replaced", || {
        site.await_running("s_app", 2).iter().all(|it| !second.contains(&it["id"])).then_some(())
    });
}
