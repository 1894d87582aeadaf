//! Pinned volumes, pushed images and encrypted traffic in a swarm of old and new nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{FLAGS, NEW_LEVEL, level, old_binary, running_tasks, upgrade};
use crate::command::Ended;
use crate::frame::{Host, Image, Lan, Runtime, binary, eventually, quote};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn volumes_images_and_encryption_work_at_each_stage() {
    let lan = Lan::start_with(&["tcpdump", "wg", "wireguard-go"]);
    let lan = lan.expect("the machine can run system tests with WireGuard and tcpdump");
    let hosts = ["m1", "m2", "m3", "w1", "w2"].map(|name| lan.host_with(name, Runtime::Runc));
    let mut swarm = Swarm::start(&lan.outside, &hosts);
    let [m1, m2, m3, w1, w2] = &hosts;
    let old = old_binary();
    let new = binary();
    let old_level = level(m1);
    swarm.deploy();
    swarm.add(&old, m1, w1);
    swarm.add(&old, m1, w2);
    for host in [w1, m1, m2, m3, w2] {
        upgrade(host);
        match &*host.name {
            "m3" | "w2" => m1.until_eq(NEW_LEVEL, || level(m1)),
            _ => assert_eq!(level(m1), old_level),
        }
        // While managers differ, m1 is new and m3 old. Each write passes through the one that does not lead.
        let clients = if host.name == "m2" { [&new, &old] } else { [&old, &new] };
        for (leader, follower, client, worker) in [(m3, m1, clients[0], w1), (m1, m3, clients[1], w2)] {
            eprintln!("{} is upgraded, and {} leads", host.name, leader.name);
            lead(leader);
            swarm.add(client, follower, worker);
            swarm.check();
        }
    }
}

/// Three managers and two workers, and what they must keep.
struct Swarm<'a> {
    outside: &'a Host,
    hosts: &'a [Host; 5],
    image: Image,
    /// The tasks of `web`, with their pids.
    web: Vec<(String, u64)>,
    /// The node of each volume. Its file `name` has its name, and it has a service of that name.
    volumes: BTreeMap<String, String>,
    /// As `NAME@DIGEST`.
    images: BTreeSet<String>,
}

impl<'a> Swarm<'a> {
    fn start(outside: &'a Host, hosts: &'a [Host; 5]) -> Self {
        let [m1, m2, m3, w1, w2] = hosts;
        for host in hosts {
            host.install(&old_binary());
        }
        m1.start_node(FLAGS);
        for (host, role) in [(m2, "manager"), (m3, "manager"), (w1, "worker"), (w2, "worker")] {
            host.join(m1, role, FLAGS);
        }
        let (web, volumes, images) = Default::default();
        let image = Image::busybox().unwrap();
        Self { outside, hosts, image, web, volumes, images }
    }

    /// Runs a pushed image on each node, and encrypts all traffic. A task logs and serves the name of its node.
    fn deploy(&mut self) {
        let m1 = &self.hosts[0];
        self.push(Path::new("skep"), m1, "web");
        m1.skep("network create --opt encrypted net").ok();
        let flags = "--name web --mode global --network net -p 8080:80 -e 'NODE={{.Node.Hostname}}'";
        m1.skep(&format!("service create -d {flags} app:web sh -c 'echo $NODE | tee /node; exec httpd -f -h /'")).ok();
        let all_tasks = || Some(running_tasks(m1, "web")).filter(|tasks| tasks.len() == self.hosts.len());
        self.web = eventually("web runs", all_tasks);
        let between_nodes = format!("not port 4242 and not host {}", self.outside.address);
        self.outside.spawn("capture", &format!("tcpdump -Z root -U -i lan -w capture {between_nodes}"));
        self.outside.until("grep listening capture.log");
        m1.skep("cluster update --encrypt-traffic").ok();
    }

    /// Pushes a new image, and runs it on `worker` with a new pinned volume.
    fn add(&mut self, client: &Path, manager: &Host, worker: &Host) {
        let name = format!("v{}", self.volumes.len());
        let node = &worker.name;
        self.push(client, manager, &name);
        let flags = format!("-l skep.volumes=pin --mount src={name},dst=/data --constraint node.hostname=={node}");
        let write = format!("app:{name} sh -c 'cat /tag >>/data/name; exec sleep 9999'");
        run(client, manager, &format!("service create -q --name {name} {flags} {write}")).ok();
        manager.until(&format!("skep exec {name}.1 test -s /data/name"));
        self.volumes.insert(name, node.clone());
    }

    fn push(&mut self, client: &Path, manager: &Host, tag: &str) {
        let pushed = run(client, manager, &format!("image push --json {}", self.archive(tag))).json();
        self.images.insert(format!("app:{tag}@{}", pushed[0]["digest"].as_str().unwrap()));
    }

    /// The path of an archive of the image `app:TAG`, which has busybox and its tag in `/tag`.
    fn archive(&self, tag: &str) -> String {
        self.image.write("/tag", format!("{tag}\n"));
        quote(&self.image.archive(&format!("app:{tag}")))
    }

    fn check(&self) {
        let [m1, _, m3, ..] = self.hosts;
        for client in [binary(), old_binary()] {
            for manager in [m1, m3] {
                self.check_view(&client, manager);
            }
        }
        self.check_data();
        self.check_traffic();
        assert_eq!(running_tasks(m1, "web"), self.web);
        for (_, digest) in self.images.iter().map(|image| image.rsplit_once(':').unwrap()) {
            for manager in &self.hosts[..3] {
                let _ = manager.until(&format!("test -s data/blobs/{digest}"));
            }
        }
    }

    /// The listings, `exec` and logs.
    fn check_view(&self, client: &Path, manager: &Host) {
        let skep = |line: &str| run(client, manager, line);
        let who = (client, &manager.name);
        let rows = skep("volume ls --json").json();
        let present = rows.as_array().unwrap().iter().filter(|row| row["state"] == "present");
        let listed = present.map(|row| ["name", "node"].map(|key| row[key].as_str().unwrap().to_owned()).into());
        assert_eq!(listed.collect::<BTreeMap<_, _>>(), self.volumes, "{who:?}: {rows}");
        assert_eq!(lines(&skep("image ls -q").ok()), self.images, "{who:?}");
        let inside = self.web.iter().map(|(task, _)| skep(&format!("exec {task} cat /node")).ok());
        assert_eq!(inside.collect::<BTreeSet<_>>(), self.web_nodes(), "{who:?}");
        assert_eq!(lines(&skep("service logs --raw web").ok()), self.web_nodes(), "{who:?}");
    }

    /// The claims alone lead a new task to the volumes of a node. A writer that was restarted would have added a line.
    fn check_data(&self) {
        let m2 = &self.hosts[1];
        for node in self.volumes.values().collect::<BTreeSet<_>>() {
            let names: Vec<_> = self.volumes.iter().filter(|it| it.1 == node).map(|it| it.0.as_str()).collect();
            let mounts: String = names.iter().map(|name| format!("--mount src={name},dst=/data/{name} ")).collect();
            let read = "app:web sh -c 'cat /data/*/name'";
            m2.skep(&format!("service create -q --name read --mode replicated-job {mounts} {read}")).ok();
            assert_eq!(m2.skep("service logs --raw read").ok(), names.join("\n"));
            m2.skep("service rm read").ok();
        }
    }

    /// Each task reaches all others, and no request can be read between the nodes.
    fn check_traffic(&self) {
        let ([m1, m2, ..], count) = (self.hosts, self.web.len());
        let reach_all = |from: &Host, program: &str, host: &str| {
            let urls = format!("{host}/node?sealed-request ").repeat(2 * count);
            from.until(&format!("[ $({program} {urls} | sort -u | wc -l) = {count} ]"));
        };
        for (task, _) in &self.web {
            reach_all(m1, &format!("skep exec {task} timeout 5 wget -qO-"), "web");
        }
        for host in self.hosts {
            reach_all(self.outside, "curl -fsS -m 2", &format!("{}:8080", host.address));
        }
        // The control: the way from a client to a published port is plain.
        let plain = format!("plain-request-{}", self.volumes.len());
        m1.until(&format!("curl -fsS -m 2 {}:8080/node?{plain}", m2.address));
        self.outside.until(&format!("grep -q {plain} capture"));
        assert_eq!(self.outside.sh("grep -c sealed-request capture").stdout, "0\n");
    }

    fn web_nodes(&self) -> BTreeSet<String> {
        self.hosts.iter().map(|host| host.name.clone()).collect()
    }
}

#[track_caller]
fn run(client: &Path, host: &Host, line: &str) -> Ended {
    host.sh(&format!("{} {line}", quote(client.to_str().unwrap())))
}

fn lead(manager: &Host) {
    manager.until(&format!("skep raft transfer {}", manager.name));
}

fn lines(text: &str) -> BTreeSet<String> {
    text.lines().map(str::to_owned).collect()
}
