//! Several nodes in one test, with crashes and partitions. Nothing here needs root.

use std::ops::Index;
use std::path::PathBuf;
use std::time::Duration;

use super::error::of_start;
use super::{Builder, Error, Node};
use crate::common::error::internal;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::{MemberRole, Role};
use skep_transport::net::isolation::set_isolated;

/// Managers on the loopback, named `node-0` and so on. Their directories are temporary, and are removed with the swarm.
///
/// ```
/// # use skep_node as skep_embed;
/// let mut swarm = skep_embed::testing::Swarm::start(3, |builder| builder.boot_alone())?;
/// swarm[0].map("settings").put("mode", "eco")?;
/// swarm.stop(0);
/// assert!(swarm[1].map("settings").get("mode")?.is_some());
/// swarm.restart(0)?;
/// swarm.restart_all()?;
/// assert!(swarm[0].map("settings").get("mode")?.is_some());
/// # Ok::<(), skep_embed::Error>(())
/// ```
#[derive(Debug)]
pub struct Swarm {
    dir: PathBuf,
    members: Vec<(Builder, Node)>,
}

impl Swarm {
    /// Starts `managers` nodes, and waits until all vote. `configure` adds the program's settings, such as its functions, to each.
    pub fn start(managers: usize, mut configure: impl FnMut(Builder) -> Builder) -> Result<Self, Error> {
        let dir = std::env::temp_dir().join(format!("skep-{:012x}", OsEntropy.next_u64() >> 16));
        std::fs::create_dir(&dir).map_err(|error| of_start(internal(error)))?;
        let mut swarm = Self { dir, members: Vec::new() };
        for index in 0..managers {
            let builder = configure(Node::builder(swarm.dir.join(index.to_string())).name(format!("node-{index}")));
            let node = match swarm.members.first() {
                None => builder.clone().start()?,
                Some((_, first)) => match query(first, QueryKind::Token(Role::Manager))? {
                    Answer::Token(token) => builder.clone().join(first.listen_addr().to_string(), &token.0).start()?,
                    _ => return Err(Error::Unavailable("the first node has sent no token".to_owned())),
                },
            };
            node.wait_until_ready(TIMEOUT)?;
            swarm.members.push((builder, node));
        }
        swarm.wait_for_voters()?;
        Ok(swarm)
    }

    /// Stops a node. It hands over its leadership. Its handle stays, and its calls fail with [`Error::Ended`].
    pub fn stop(&mut self, index: usize) {
        self[index].stop(TIMEOUT);
    }

    /// Waits up to a minute for a leader that a majority confirms, and returns its index.
    pub fn leader(&self) -> Result<usize, Error> {
        let leads = |node: &Node| {
            let core = node.core();
            let is_serving = || core.monitors.changes.leadership().serving;
            is_serving() && core.barrier(monotonic() + CONFIRMATION_TIMEOUT).is_ok() && is_serving()
        };
        let deadline = monotonic() + TIMEOUT;
        while monotonic() < deadline {
            if let Some(index) = self.members.iter().position(|(_, node)| leads(node)) {
                return Ok(index);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(Error::Unavailable("no node leads".to_owned()))
    }

    /// Ends a node as if its process had died: it hands nothing over, and does not wait for the leader's work. Its calls fail with
    /// [`Error::Ended`]. Unlike a power cut, this loses nothing that the node has written to its disk.
    pub fn crash(&mut self, index: usize) {
        self[index].core().halt();
    }

    /// Cuts a node off from all others until [`Self::heal`], also across a restart. As with a pulled cable, it takes both sides a few
    /// seconds to notice.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// use skep_embed::Error;
    ///
    /// let mut swarm = skep_embed::testing::Swarm::start(3, |builder| builder)?;
    /// let old = swarm.leader()?;
    /// swarm.cut(old);
    /// let result = swarm[old].map("settings").put("mode", "eco");
    /// assert!(matches!(result, Err(Error::OutcomeUnknown(_) | Error::Unavailable(_))));
    /// assert_ne!(swarm.leader()?, old);
    /// swarm.heal();
    /// # Ok::<(), Error>(())
    /// ```
    pub fn cut(&mut self, index: usize) {
        set_isolated(self[index].node_id(), true);
    }

    /// Ends all cuts. It does not wait until the nodes have connected again; [`Node::wait_until_ready`] does.
    pub fn heal(&mut self) {
        for (_, node) in &self.members {
            set_isolated(node.node_id(), false);
        }
    }

    /// Stops a node if it runs, and starts it from its directory. It does not wait for a leader, so a node can start alone.
    pub fn restart(&mut self, index: usize) -> Result<(), Error> {
        self.stop(index);
        let (builder, node) = &mut self.members[index];
        *node = builder.clone().start()?;
        Ok(())
    }

    /// Stops all nodes at once, starts them again, and waits until each is ready.
    pub fn restart_all(&mut self) -> Result<(), Error> {
        for (_, node) in &self.members {
            node.core().halt();
        }
        for index in 0..self.members.len() {
            self.restart(index)?;
        }
        self.members.iter().try_for_each(|(_, node)| node.wait_until_ready(TIMEOUT))
    }

    /// A node that has joined votes a moment later, and every node must know that before a test stops one.
    fn wait_for_voters(&self) -> Result<(), Error> {
        let deadline = monotonic() + TIMEOUT;
        for (_, node) in &self.members {
            while !matches!(query(node, QueryKind::Members)?, Answer::Members(all)
                if all.iter().filter(|member| member.role == MemberRole::Voter).count() == self.members.len())
            {
                if monotonic() >= deadline {
                    return Err(Error::Unavailable("not all nodes vote".to_owned()));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

impl Index<usize> for Swarm {
    type Output = Node;

    fn index(&self, index: usize) -> &Node {
        &self.members[index].1
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        // The test may still have clones of the nodes.
        for (_, node) in &self.members {
            node.core().halt();
        }
        self.heal();
        if let Err(error) = skep_base::sys::tree::remove(&self.dir) {
            warn!("cannot remove {}: {error}", self.dir.display());
        }
    }
}

fn query(node: &Node, what: QueryKind) -> Result<Answer, Error> {
    node.client().and_then(|mut client| client.query(what, false, TIMEOUT)).map_err(|error| node.core().error_of(error))
}

const TIMEOUT: Duration = Duration::from_secs(60);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
