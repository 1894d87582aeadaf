//! The machines of a life, and the record of the commands that it runs on them.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::project;
use super::steps::{Actor, Role};
use super::timeline::WAIT_S;
use crate::command::Ended;
use crate::frame::{Bucket, Host, Https, Lan, Receiver, Runtime};
use crate::needs;

/// Three managers with ufw and a laptop with Docker, each in its own subnet.
pub struct World {
    pub nodes: Vec<Host>,
    pub laptop: Host,
    pub lan: Lan,
    /// The address of the backups, with the flags that open them.
    pub repository: String,
    /// How many nodes the life has had, apart from that of the final recovery.
    machine_count: usize,
    commands: RefCell<Vec<String>>,
    logs: PathBuf,
    transcript: File,
}

impl World {
    /// Replaces the directory `logs`. Returns `None` if the machine lacks root or a program.
    pub fn start(logs: &Path, seed: u64) -> Option<Self> {
        let mut lan =
            ["docker", "dockerd", "haproxy", "restic", "ufw"].into_iter().all(needs::tool).then(Lan::start)??;
        lan.outside.patience = PATIENCE;
        Receiver::start(&lan)?;
        let host = |name, runtime| {
            let mut host = lan.routed_host(name, runtime);
            host.patience = PATIENCE;
            host
        };
        let nodes = Vec::from(["m1", "m2", "m3"].map(|name| host(name, Runtime::Crun)));
        let laptop = host("laptop", Runtime::Runc);
        for node in &nodes {
            enable_firewall(node, &nodes);
        }
        let first = &nodes[0];
        first.start_node(first.container_flags());
        for node in &nodes[1..] {
            node.join(first, "manager", node.container_flags());
        }
        first.until_eq(3, || first.rows("members").iter().filter(|member| member["role"] == "voter").count());
        first.skep("https enable --timeout 2m").ok();
        let repository = if seed.is_multiple_of(SEEDS_PER_BUCKET) {
            format!("{} {}", Bucket::ADDRESS, Bucket::start(&lan)?.flags())
        } else {
            format!("{0}/repository --key-file {0}/key", lan.outside.path().display())
        };
        // Lives that run side by side make their backups in different minutes.
        let schedule = format!("{}-59/{BACKUP_MINUTES} * * * *", seed % BACKUP_MINUTES);
        // With the least retention, only the rule for losses keeps a copy.
        first.skep(&format!("backup enable {repository} --keep last=1 --schedule '{schedule}'")).ok();
        first.skep(&format!("alert add {WEBHOOK} {}", Receiver::url(WEBHOOK))).ok();
        first.skep(&format!("alert update --after {WAIT_S}s")).ok();
        // The laptop never gets these lines again, so its contexts must learn of each new manager.
        for (context, user) in [
            ("admin", "op --role admin"),
            ("deployer", "ci --role deployer --stack shop"),
            ("previewer", "previews --role deployer --stack 'shop-pr-*' --host '*.preview.internal'"),
        ] {
            let line = first.skep(&format!("user add {user}")).ok();
            laptop.sh_with_input(&format!("skep context add {context}"), line.as_bytes()).ok();
        }
        laptop.start_engine_with("--bridge none --iptables=false");
        project::install(&lan, &laptop);

        let _ = fs::remove_dir_all(logs);
        fs::create_dir_all(logs).unwrap();
        let transcript = File::create(logs.join("commands.log")).unwrap();
        Some(Self {
            machine_count: nodes.len(),
            nodes,
            laptop,
            lan,
            repository,
            commands: RefCell::default(),
            logs: logs.to_owned(),
            transcript,
        })
    }

    /// Wipes all nodes, and sets up one empty machine.
    pub fn replace_nodes(&mut self) {
        self.save_logs();
        self.nodes.clear();
        let mut node = self.lan.routed_host("new", Runtime::Crun);
        node.patience = PATIENCE;
        enable_firewall(&node, &[]);
        self.nodes.push(node);
    }

    /// Joins a new manager in a subnet of its own, and makes it the last of the nodes.
    fn add_node(&mut self) {
        self.machine_count += 1;
        let mut node = self.lan.routed_host(&format!("m{}", self.machine_count), Runtime::Crun);
        node.patience = PATIENCE;
        self.note(&format!("{} joins", node.name));
        enable_firewall(&node, &self.nodes);
        for other in &self.nodes {
            admit(other, &node);
        }
        node.join(&self.nodes[0], "manager", node.container_flags());
        self.nodes.push(node);
        let voters = || self.nodes[0].rows("members").iter().filter(|member| member["role"] == "voter").count();
        self.nodes[0].until_eq(self.nodes.len(), voters);
    }

    /// Adds a machine in place of one that leaves.
    ///
    /// A context learns of new managers only through one that it knows. So every second time each context is used,
    /// as the manual asks. In between, up to two of its three addresses are dead.
    pub fn add_replacement(&mut self) {
        self.add_node();
        if self.machine_count % 2 == 1 {
            for context in ["admin", "deployer", "previewer"] {
                self.run(&self.laptop, &format!("SKEP_CONTEXT={context} skep stack ls")).ok();
            }
        }
    }

    /// Cuts the power of a node, boots it, and starts its daemon.
    pub fn reboot(&mut self, index: usize) {
        self.note(&format!("{} loses its power, and boots", self.nodes[index].name));
        self.lan.reboot(&mut self.nodes[index]);
        let node = &self.nodes[index];
        // A host's `/etc` does not outlast a boot.
        enable_firewall(node, &self.nodes);
        node.start_node(node.container_flags());
    }

    /// Takes a node away for good, with its disk.
    pub fn wipe(&mut self, index: usize) {
        let node = self.nodes.remove(index);
        self.note(&format!("{} is wiped", node.name));
        self.lan.set_link(&node, "down");
        self.save_log(&node);
    }

    /// Returns a client of each entry node. The swarm has its private root only after the first deploy.
    pub fn entries(&self) -> Vec<Https> {
        let outside = &self.lan.outside;
        outside.write("root.pem", self.nodes[0].until("skep cert root"));
        let root = outside.path().join("root.pem");
        let entry = |node: &Host| {
            let mut entry = Https::new(outside, node.address, root.to_str().unwrap());
            // An entry node may hold a request for 30 s.
            entry.timeout = Duration::from_secs(40);
            entry
        };
        self.nodes.iter().map(entry).collect()
    }

    /// Runs a script of a step, and records it.
    pub fn run(&self, host: &Host, script: &str) -> Ended {
        let command = format!("{}$ {script}", host.name);
        self.note(&command);
        let ended = host.sh(&format!("unset SKEP_DATA_DIR; {script}"));
        let code = ended.code.unwrap_or(-1);
        self.note(&format!("exit {code} after {:.1?}\n{}{}", ended.took, ended.stdout, ended.stderr));
        self.commands.borrow_mut().push(if code == 0 { command } else { format!("{command}  # exits with {code}") });
        ended
    }

    /// Runs a command of `skep` on the laptop, and records it.
    pub fn skep(&self, actor: Actor, line: &str) -> Ended {
        self.run(&self.laptop, &skep_command(actor, line))
    }

    /// As [`Self::skep`], but the command gets `signal` as soon as `wait` has returned. The signal 0 lets it end by itself.
    pub fn skep_until<T>(&self, actor: Actor, line: &str, signal: &str, wait: impl FnOnce() -> T) -> T {
        let start = format!("{} >~/killed.log 2>&1 </dev/null & echo $!", skep_command(actor, line));
        let pid = self.run(&self.laptop, &start).ok();
        let result = wait();
        self.run(
            &self.laptop,
            &format!("kill -s {signal} {pid} || [ {signal} = 0 ]; tail --pid {pid} -n +1 -f killed.log"),
        )
        .ok();
        result
    }

    /// Runs a command of Docker's client on a manager, and records it.
    pub fn docker(&self, line: &str) -> Ended {
        self.run(&self.nodes[0], &format!("docker -H unix://$PWD/data/docker.sock {line}"))
    }

    /// Adds a text to the transcript, with the time in the format of the nodes' logs.
    pub fn note(&self, text: &str) {
        writeln!(&self.transcript, "{:.3} {text}", jiff::Timestamp::now()).unwrap();
    }

    pub fn commands(&self) -> Vec<String> {
        self.commands.borrow().clone()
    }

    /// Saves the logs of the nodes, and what the swarm says about itself.
    pub fn save_logs(&self) {
        for node in &self.nodes {
            self.save_log(node);
        }
        let mut state = String::new();
        for line in [
            "node ls",
            "stack ps shop",
            "stack history shop",
            "volume ls",
            "backup ls",
            "route ls",
            "status",
            "alert ls",
            "events --since 15m",
            "stack logs -t -n 5 shop",
        ] {
            state += &format!("$ skep {line}\n{}\n", self.nodes[0].skep(&format!("{line} 2>&1")).stdout);
        }
        fs::write(self.logs.join("state.log"), state).unwrap();
    }

    fn save_log(&self, node: &Host) {
        fs::write(self.logs.join(format!("{}.log", node.name)), node.log("node")).unwrap();
        let shim_log = fs::read(node.path().join("data/shim/log")).unwrap_or_default();
        fs::write(self.logs.join(format!("{}-shim.log", node.name)), shim_log).unwrap();
    }
}

fn skep_command(actor: Actor, line: &str) -> String {
    let context = match actor.role {
        Role::Admin => "admin",
        Role::Deployer => "deployer",
        Role::Previewer => "previewer",
    };
    format!("cd {}; SKEP_CONTEXT={context} skep {line}", actor.checkout)
}

/// Turns ufw on, with the ports that the manual says to open.
fn enable_firewall(node: &Host, nodes: &[Host]) {
    node.sh(FIREWALL_FOR_ALL).ok();
    for other in nodes {
        if other.name != node.name {
            admit(node, other);
        }
    }
    node.sh("ufw --force enable").ok();
}

fn admit(node: &Host, other: &Host) {
    let from = other.address;
    let rules = format!(
        "ufw allow proto udp from {from} to any port 4789,20000:29999
         ufw allow proto tcp from {from} to any port 20000:29999"
    );
    node.sh(&rules).ok();
}

/// The name of the receiver of alerts.
pub const WEBHOOK: &str = "pager";
/// The interval of the scheduled backups.
pub const BACKUP_MINUTES: u64 = 5;
/// An S3 server is costly, so the other lives save to a directory.
const SEEDS_PER_BUCKET: u64 = 5;
/// Many lives share the processors.
const PATIENCE: Duration = Duration::from_secs(400);
const FIREWALL_FOR_ALL: &str = "sed -i 's/^IPV6=.*/IPV6=no/; /^IPT_SYSCTL/d' /etc/default/ufw
    sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' /etc/ufw/ufw.conf
    ufw allow 80,443,4242/tcp
    ufw allow 4243/udp";
