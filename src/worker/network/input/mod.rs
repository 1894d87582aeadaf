//! Finds the input chains of plain iptables or nftables that close a port of this machine, and says what opens it.
//!
//! Those rules are the operator's, so skep only reads them. It follows the first IPv4 packet of a connection through each
//! chain. A port counts as closed only if no sender can get through: a rule that admits some senders is the operator's
//! decision, and so is one that skep does not understand.
//!
//! Not here: ufw and firewalld, in which `skep install` opens ports itself, and forwarded packets (`sandbox::passage`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `table` | rules in a form that both programs share, and the way of a packet through them |
//! | `iptables` | reads the rules of iptables, and writes its commands |
//! | `nftables` | the same for nftables |

mod iptables;
mod nftables;
mod table;

pub use table::Opening;

use self::table::Table;
use skep_base::sys::child::find_program;

/// An input chain that refuses some of the ports that were asked about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedPorts {
    /// Names the chain and the ports.
    pub text: String,
    commands: Vec<String>,
    /// Where the rules must be added to outlast a reboot, unless the commands see to that.
    file: Option<&'static str>,
}

impl ClosedPorts {
    /// Says what opens the ports. `as_root` completes each command for the person who reads this.
    pub fn remedy(&self, as_root: fn(&str) -> String) -> String {
        let commands: Vec<String> = self.commands.iter().map(|command| as_root(command)).collect();
        let for_good = self.file.map(|file| format!(", and add those rules to {file}")).unwrap_or_default();
        format!("run `{}`{for_good}", commands.join(" && "))
    }
}

/// Returns the chains that close any of the `wanted` ports. Without root it finds none.
pub fn closed_ports(wanted: &[Opening]) -> Vec<ClosedPorts> {
    find_closed(wanted, |table| table)
}

/// As [`closed_ports`], for a sender whom no rule names. This is a guess, so it must raise no alarm.
pub fn closed_to_strangers(wanted: &[Opening]) -> Vec<ClosedPorts> {
    find_closed(wanted, Table::for_strangers)
}

fn find_closed(wanted: &[Opening], select_rules: fn(Table) -> Table) -> Vec<ClosedPorts> {
    let mut found = Vec::new();
    let of_iptables = iptables::read().map(select_rules);
    let closed = of_iptables.as_ref().map(|table| table.closed(iptables::INPUT, wanted)).unwrap_or_default();
    if !closed.is_empty() {
        let mut commands: Vec<String> = closed.iter().map(iptables::command).collect();
        let mut file = Some("the file that iptables loads at boot");
        if find_program("netfilter-persistent").is_ok() {
            commands.push("netfilter-persistent save".to_owned());
            file = None;
        }
        let text = format!("the chain INPUT of iptables closes {}", list(&closed));
        found.push(ClosedPorts { text, commands, file });
    }
    for chain in nftables::input_chains() {
        // iptables keeps its rules there, in a form that `nft` cannot show in full.
        if of_iptables.is_some() && chain.table == "ip filter" && chain.name == iptables::INPUT {
            continue;
        }
        let closed = select_rules(chain.read_table()).closed(&chain.name, wanted);
        if !closed.is_empty() {
            found.push(ClosedPorts {
                text: format!("the chain `{}` of the nft table `{}` closes {}", chain.name, chain.table, list(&closed)),
                commands: closed.iter().map(|opening| chain.command(opening)).collect(),
                file: Some("the file that nftables loads at boot, usually /etc/nftables.conf"),
            });
        }
    }
    found
}

/// Names each range of ports once, whatever its sources are.
fn list(openings: &[Opening]) -> String {
    let mut names = Vec::new();
    for opening in openings {
        let name = format!("{}/{}", opening.range('-'), opening.protocol);
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.join(" ")
}
