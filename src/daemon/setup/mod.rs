//! What the two ends of an installation share: `skep install` on the machine, and the commands that run it over ssh.
//!
//! `skep node add` and `skep cluster upgrade` may run on a laptop, so nothing here needs the code of a node.
//!
//! Not here: changing the machine (`install`), and ssh (`cli::swarm::add`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `executor_args` | the flags of `skep run` that choose how tasks run |
//! | `run_args` | the other flags of `skep run` |
//! | `install_args` | the flags of `skep install` and `uninstall` |
//! | `shim_args` | the flags of `skep shim` |
//! | `options` | those flags by their names, and the file in which systemd finds them |
//! | `registries` | the settings for registries that `node add` brings |
//! | `paths` | the test of the paths between the nodes after a join |

pub mod executor_args;
pub mod install_args;
pub mod options;
pub mod paths;
pub mod registries;
#[allow(rustdoc::invalid_html_tags, reason = "its comments are help texts")]
pub mod run_args;
pub mod shim_args;

/// Compares two versions of skep by their numbers.
pub fn is_newer(version: &str, other: &str) -> bool {
    let numbers = |text: &str| text.split(['.', '-']).map_while(|it| it.parse().ok()).collect::<Vec<u32>>();
    numbers(version) > numbers(other)
}

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Where `skep cluster upgrade` saves the swarm: outside the data directory, which a restore needs empty.
pub const BACKUP_DIR: &str = "/var/lib/skep-backups";
/// This program, also after its file was replaced.
pub const OWN_BINARY: &str = "/proc/self/exe";
/// Where a distribution's package has the binary.
pub const PACKAGED_BINARY: &str = "/usr/bin/skep";
