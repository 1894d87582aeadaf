//! A node as a service of systemd: `skep install` and `skep uninstall`.
//!
//! `install` compares the machine with what it should be, and changes the difference. That one path is a first installation,
//! an upgrade, a change of flags, and the takeover of a node that was installed by hand.
//!
//! | file | has |
//! |---|---|
//! | `plan` | the daemon's flags, from the stored and the given ones |
//! | `apply` | the steps of an installation, and their rollback |
//! | `floor` | the refusal to upgrade a node whose peers are too old |
//! | `units` | the contents of the units |
//! | `exceptions` | the files that make needrestart and the network managers leave skep alone |
//! | `firewall` | the ports of the swarm and of an entry node in ufw or firewalld |
//! | `joining` | the node's address, and the test of its paths after a join |
//! | `packages`, `sudo` | missing packages, and the link that `sudo skep` needs |
//! | `record` | what `uninstall` must know of all that |
//! | `changes` | writes that can be undone |
//! | `systemd`, `requirements` | questions to the machine |
//! | `uninstall` | `skep uninstall` |
//!
//! Invariants: a running shim is never restarted, so no task is. The binary keeps its path, because the shim executes that path
//! in an upgrade. The options of a member have `--existing` or `--founders`.
//! A join token is in no argument of a program that is started here.

mod apply;
mod changes;
mod exceptions;
pub mod firewall;
mod floor;
mod joining;
mod mounts;
mod packages;
mod plan;
mod record;
mod requirements;
mod sudo;
mod systemd;
mod uninstall;
mod units;

pub use apply::install;
pub use packages::offer_haproxy;
pub use uninstall::uninstall;

const CONFIG_DIR: &str = "/etc/skep";
/// Exists only until the node has joined.
const TOKEN_FILE: &str = "/etc/skep/token";
/// A copy of `--founder-secret-file`, which the service may not be able to see.
const FOUNDER_SECRET_FILE: &str = "/etc/skep/founder-secret";
