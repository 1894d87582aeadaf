//! A node of a local cluster: its files, and what its daemon says.

use std::ffi::OsStr;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::cluster::{Cluster, Done, OrFail as _, read_line};
use super::processes::{has_arguments, holder, lock_holders};
use skep_base::types::api::{Answer, Filter, QueryKind, RaftState, StatusReport};
use skep_base::types::object::Node as SwarmNode;
use skep_base::types::{Kind, Object};
use skep_deploy::command::exit::{Failure, refusal};
use skep_transport::client::{Client, ClientError};
use skep_worker::linux::procfs;

#[derive(Clone)]
pub struct Node<'a> {
    pub cluster: &'a Cluster,
    pub name: String,
}

impl Cluster {
    pub fn node(&self, name: &str) -> Node<'_> {
        Node { cluster: self, name: name.to_owned() }
    }

    pub fn nodes(&self) -> Vec<Node<'_>> {
        self.names().iter().map(|name| self.node(name)).collect()
    }

    /// Returns the nodes that were made as managers.
    pub fn managers(&self) -> Vec<Node<'_>> {
        self.nodes().into_iter().filter(Node::is_made_as_manager).collect()
    }

    pub fn existing_node(&self, name: &str) -> Done<Node<'_>> {
        self.require_nodes()?;
        let names = self.names();
        if !names.iter().any(|known| known == name) {
            return Err(refusal(format!("there is no node {name}"), format!("the nodes are {}", names.join(" "))));
        }
        Ok(self.node(name))
    }

    /// Returns a running manager that has a leader. It asks each node, because nodes can be promoted and demoted.
    pub fn working_manager(&self, except: Option<&str>) -> Option<Node<'_>> {
        let has_leader = |node: &Node<'_>| {
            let is_voter = |status: &StatusReport| matches!(status.role, RaftState::Leader | RaftState::Follower);
            node.status().is_some_and(|status| is_voter(&status) && status.leader.is_some())
        };
        self.nodes().into_iter().filter(|node| Some(node.name.as_str()) != except).find(has_leader)
    }

    pub fn require_manager(&self) -> Done<Node<'_>> {
        self.working_manager(None).ok_or_else(|| {
            Failure::internal("no manager has a leader")
                .with_hint(format!("`{} status` shows which nodes run", self.name()))
        })
    }
}

impl Node<'_> {
    pub fn file(&self, name: &str) -> PathBuf {
        self.cluster.dir.join(&self.name).join(name)
    }

    pub fn data(&self) -> PathBuf {
        self.file("data")
    }

    pub fn socket(&self) -> PathBuf {
        self.file("data/skep.sock")
    }

    /// A node without a file `host` listens on 127.0.0.1.
    pub fn address(&self) -> Ipv4Addr {
        read_line(&self.file("host")).and_then(|host| host.parse().ok()).unwrap_or(Ipv4Addr::LOCALHOST)
    }

    pub fn endpoint(&self) -> SocketAddrV4 {
        let port = read_line(&self.file("port")).and_then(|port| port.parse().ok());
        SocketAddrV4::new(self.address(), port.unwrap_or(0))
    }

    pub fn is_made_as_manager(&self) -> bool {
        self.name.starts_with('m')
    }

    pub fn is_member(&self) -> bool {
        self.file("data/node.json").is_file()
    }

    /// Returns the addresses of all founders, if this node is one.
    pub fn founders(&self) -> Option<String> {
        let endpoint = self.endpoint().to_string();
        read_line(&self.cluster.dir.join("founders")).filter(|founders| founders.split(',').any(|one| one == endpoint))
    }

    /// A founder needs no token, so it can always start.
    pub fn starts_alone(&self) -> bool {
        self.is_member() || self.founders().is_some()
    }

    pub fn id(&self) -> Option<String> {
        let identity: serde_json::Value = serde_json::from_slice(&fs::read(self.file("data/node.json")).ok()?).ok()?;
        Some(identity["node_id"].as_str()?.to_owned())
    }

    /// Returns the pid of its daemon, which is the holder of the data directory's lock.
    pub fn pid(&self) -> Option<i32> {
        // The open files of another user's process are hidden, but its arguments are not.
        let is_hidden_daemon = |pid: &i32| fs::read_dir(format!("/proc/{pid}/fd")).is_err() && self.is_daemon(*pid);
        holder(&self.file("data/LOCK")).or_else(|| lock_holders().into_iter().find(is_hidden_daemon))
    }

    pub fn is_running(&self) -> bool {
        self.pid().is_some()
    }

    /// Returns whether a daemon was started, and has neither taken its lock nor ended.
    pub fn is_starting(&self) -> bool {
        procfs::processes().any(|process| self.is_daemon(process.id.pid)) && !self.is_running()
    }

    fn is_daemon(&self, pid: i32) -> bool {
        has_arguments(pid, &[OsStr::new("run"), OsStr::new("--listen"), self.data().as_os_str()])
    }

    /// Returns the first process of its machine.
    pub fn machine_pid(&self) -> Option<i32> {
        holder(&self.file("machine"))
    }

    /// Returns the name of its machine's link on the host.
    pub fn link(&self) -> String {
        format!("{}-{}", self.cluster.bridge(), self.name)
    }

    /// The mark of a pause counts only while the machine is on.
    pub fn is_frozen(&self) -> bool {
        self.file("frozen").exists() && has_link(&self.link())
    }

    pub fn is_cut(&self) -> bool {
        self.file("cut").exists() && has_link(&self.cluster.bridge())
    }

    pub fn client(&self) -> Result<Client, ClientError> {
        Client::local(&self.socket(), ANSWER_TIME)
    }

    /// Returns `None` if its daemon does not answer.
    pub fn status(&self) -> Option<StatusReport> {
        if self.is_frozen() {
            return None;
        }
        match self.client().ok()?.query(QueryKind::Status, true, ANSWER_TIME) {
            Ok(Answer::Status(status)) => Some(*status),
            _ => None,
        }
    }

    /// Returns the swarm's nodes, as this manager has them.
    pub fn known_nodes(&self) -> Result<Vec<SwarmNode>, ClientError> {
        let objects = self.client()?.list(Kind::Node, &Filter::default(), true, ANSWER_TIME)?;
        let node = |object| if let Object::Node(node) = object { Some(SwarmNode::clone(&node)) } else { None };
        Ok(objects.into_iter().filter_map(node).collect())
    }

    /// Returns whether the swarm still has this node. It says yes if `manager` cannot answer.
    pub fn is_listed(&self, manager: &Self) -> bool {
        let Ok(ids) = manager.ask(&["node", "ls", "--quiet"]) else { return true };
        self.id().is_some_and(|id| ids.contains(&id))
    }

    /// Returns a command of the nodes' binary for this node. Whoever may not use the node's socket asks the swarm instead.
    pub fn skep(&self, words: &[&str]) -> Command {
        let mut command = self.cluster.command(&self.cluster.binary);
        if self.cluster.may_control() {
            command.arg("--socket").arg(self.socket());
        } else {
            command.env("SKEP_CONTEXT", read_line(&self.cluster.setting("context")).unwrap_or_default());
        }
        command.args(words).stdin(Stdio::null());
        command
    }

    /// Runs such a command, and returns its output. Its own error becomes the failure.
    pub fn ask(&self, words: &[&str]) -> Done<String> {
        let output = self.skep(words).output().or_fail("cannot run skep")?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        let line = |prefix: &str| said.lines().filter_map(|line| line.strip_prefix(prefix)).next_back();
        let message =
            line("skep: ").map_or_else(|| format!("the command `{}` has failed", words.join(" ")), str::to_owned);
        Err(Failure::internal(message).with_hint(line("hint: ").unwrap_or_default()))
    }

    /// Runs such a command for the user to read, and returns whether it has succeeded.
    pub fn show(&self, words: &[&str]) -> bool {
        self.skep(words).status().is_ok_and(|status| status.success())
    }
}

pub fn has_link(name: &str) -> bool {
    skep_worker::network::sandbox::requests::index_of(name).is_ok()
}

pub const ANSWER_TIME: Duration = Duration::from_secs(1);
