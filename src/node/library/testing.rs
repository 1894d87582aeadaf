//! Several nodes in one test.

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
        if let Err(error) = skep_base::sys::tree::remove(&self.dir) {
            warn!("cannot remove {}: {error}", self.dir.display());
        }
    }
}

fn query(node: &Node, what: QueryKind) -> Result<Answer, Error> {
    node.client().and_then(|mut client| client.query(what, false, TIMEOUT)).map_err(|error| node.core().error_of(error))
}

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
