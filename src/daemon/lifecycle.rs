//! The seam between the command line and the node that it runs.

use std::net::SocketAddr;
use std::time::Duration;

use skep_deploy::command::exit::Exit;
use skep_node::Node;

/// A running node, as far as the command line deals with it.
pub trait Daemon: Send + Sync {
    /// Where it listens for peers; port 0 for a worker, which listens nowhere.
    fn listen_addr(&self) -> SocketAddr;
    /// Blocks until it has stopped, and says why.
    fn wait(&self) -> Stopped;
    /// Hands leadership over and stops; gives up after `deadline`.
    fn stop(&self, deadline: Duration);
    /// Whether its threads have made progress since the last call.
    fn progress(&self) -> bool;
}

/// Why a node has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stopped {
    /// For people.
    pub reason: String,
    /// The next command to type, or empty.
    pub hint: String,
    /// How the process ends.
    pub exit: Exit,
}

impl Daemon for Node {
    fn listen_addr(&self) -> SocketAddr {
        Self::listen_addr(self)
    }

    fn wait(&self) -> Stopped {
        match Self::wait(self) {
            skep_node::Stopped::Asked => {
                Stopped { reason: "stopped".to_owned(), hint: String::new(), exit: Exit::Done }
            }
            skep_node::Stopped::Removed => Stopped {
                reason: "this node is no longer a member of the swarm: it left the swarm or was removed from it"
                    .to_owned(),
                hint: format!(
                    "to join again, move {0} away (keep it: it holds the node's volumes) and start with --join \
                     HOST:PORT and a token, or with --founders; run `skep shim --stop --data-dir {0}` before the move",
                    self.data_dir().display()
                ),
                exit: Exit::Refused,
            },
            skep_node::Stopped::Demoted => Stopped {
                reason: "this manager was demoted to a worker; its log was moved aside".to_owned(),
                hint: "`skep node promote NODE` on another manager makes it a manager again".to_owned(),
                exit: Exit::Done,
            },
            skep_node::Stopped::Outlived(why) => Stopped {
                reason: why,
                hint: format!(
                    "its tasks were stopped; to use the recovered swarm, run `skep shim --stop --data-dir {0}`, move \
                     {0} away (keep it: it holds the node's volumes) and start with --join HOST:PORT and one of its \
                     tokens; otherwise stop that swarm's managers and start this one again",
                    self.data_dir().display()
                ),
                exit: Exit::Refused,
            },
            skep_node::Stopped::Outvoted(why) => Stopped {
                reason: why,
                hint: format!(
                    "the other managers are not affected; `skep run` rebuilds the state from the log; if this \
                     happens again, stop the node's tasks (`skep shim --stop --data-dir {0}`), move {0} away (keep \
                     it: it holds the node's volumes) and join again with a token to copy the state from the \
                     others",
                    self.data_dir().display()
                ),
                exit: Exit::Damaged,
            },
            skep_node::Stopped::Fenced(why) => Stopped {
                reason: why,
                hint: format!(
                    "the other managers are not affected; to use this copy in place of a running original, stop \
                     that machine and start skep here; to rejoin, run `skep node rm --force NODE` on another \
                     manager (unless this node also runs elsewhere), stop the node's tasks (`skep shim --stop \
                     --data-dir {0}`), move {0} away (keep it: it holds the node's volumes) and join again with \
                     `skep run --join`; if the others have no majority, keep the directory for `skep recover`: it \
                     may hold changes that they lack",
                    self.data_dir().display()
                ),
                exit: Exit::Damaged,
            },
            skep_node::Stopped::Twice(why) if self.has_given_way() => Stopped {
                reason: why,
                hint: format!(
                    "run `skep shim --stop --data-dir {0}`, move {0} away (or its contents, if it is a mount point), and \
                     start skep again; it then joins the others",
                    self.data_dir().display()
                ),
                exit: Exit::Refused,
            },
            skep_node::Stopped::Twice(why) => Stopped {
                reason: why,
                hint: format!(
                    "the other process keeps running; if this is a copy of its data directory, do not start it \
                     again, or it may replace the original: delete {}, and add a manager by joining with an empty \
                     directory and a token",
                    self.data_dir().display()
                ),
                exit: Exit::Refused,
            },
            skep_node::Stopped::Rotten(why) => Stopped {
                reason: format!("{why}: faulty memory is likely"),
                hint: format!(
                    "test this machine's memory; then `skep run` rebuilds the state from disk, or stop the node's \
                     tasks (`skep shim --stop --data-dir {0}`), move {0} away (keep it: it holds the node's volumes) \
                     and join again with a token to copy the state from the others",
                    self.data_dir().display()
                ),
                exit: Exit::Damaged,
            },
        }
    }

    fn stop(&self, deadline: Duration) {
        Self::stop(self, deadline);
    }

    fn progress(&self) -> bool {
        Self::progress(self)
    }
}
