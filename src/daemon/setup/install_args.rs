//! The flags of `skep install`, which `skep node add` passes on, and those of `skep uninstall`.

use std::path::PathBuf;

use clap::Args;

use super::run_args::RunArgs;
use skep_deploy::command::firewall::Source;

#[derive(Clone, Debug, Args)]
// `--http` may be among the stored flags.
#[command(mut_arg("ui", |ui| ui.requires(clap::builder::Resettable::Reset)))]
pub struct InstallArgs {
    /// Open the control socket and the Docker socket to this group, which is created if needed; its members can run
    /// anything as root
    #[arg(long, value_name = "GROUP", conflicts_with = "socket_group")]
    pub group: Option<String>,
    /// Install the packages that containers and encrypted traffic need, and on a new node HAProxy, without asking
    #[arg(long)]
    pub install_packages: bool,
    /// Prepare an entry node for `skep https enable`: install HAProxy, and open ports 80 and 443 in ufw or firewalld
    #[arg(long)]
    pub https: bool,
    /// With --https, prepare for a floating address too: install keepalived, and admit VRRP from the other nodes
    #[arg(long, requires = "https")]
    pub floating: bool,
    /// Prepare the node for `skep backup enable`: install restic
    #[arg(long)]
    pub backup: bool,
    /// Open the swarm's ports in ufw or firewalld, as the first installation does; also for nodes at these addresses or in
    /// these subnets
    #[arg(long, value_name = "CIDR,...", num_args = 0..=1, value_delimiter = ',')]
    pub open_firewall: Option<Vec<Source>>,
    /// Leave the firewall as it is
    #[arg(long, conflicts_with = "open_firewall")]
    pub no_firewall: bool,
    /// Remove a flag that an earlier installation has stored, such as `--unset http`; may be repeated
    #[arg(long, value_name = "FLAG", value_delimiter = ',', allow_hyphen_values = true)]
    pub unset: Vec<String>,
    /// The file that `skep node add` has brought
    #[arg(long, value_name = "FILE", hide = true)]
    pub registry_settings: Option<PathBuf>,
    /// `skep node add` runs the command, and tests the paths itself
    #[arg(long, hide = true)]
    pub for_node_add: bool,
    /// Only make the firewall follow the swarm's list of nodes, for the shim
    #[arg(long, hide = true)]
    pub admit_nodes: bool,
    #[command(flatten)]
    pub run: RunArgs,
}

#[derive(Clone, Debug, Args)]
pub struct UninstallArgs {
    /// Also leave the swarm, and delete the data directory, the options and the volumes that skep has created here
    #[arg(long)]
    pub purge: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Go on if the swarm may lose its majority or a service's data, or if the container engine does not answer
    #[arg(long)]
    pub force: bool,
}
