//! Cuts machines off, and freezes them.
//!
//! Each machine drops the frames that it should not get, in a table of its own network. So the host's rules stay as they are, and
//! the host still reaches both sides of a cut. A node's file `cut` has a line for each cut that has named it, and two nodes are on
//! the same side if their files are equal.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::Signal;

use super::cluster::{Cluster, Done, OrFail as _, write_line};
use super::host::{self, mac};
use super::machine::{self, INNER_LINK};
use super::node::Node;
use super::processes::{descendants, in_parallel, send, stop_all};
use skep_worker::linux::net::nft;
use skep_worker::linux::procfs;
use skep_worker::network::overlay::set;

/// Separates these machines from the others.
pub fn cut(cluster: &Cluster, side: &[Node<'_>]) -> Done {
    let names: Vec<&str> = side.iter().map(|node| node.name.as_str()).collect();
    for node in side {
        write_line(&node.file("cut"), &format!("{}{}", side_of(node), names.join(" ")))?;
    }
    load_all(cluster)
}

/// Stops all processes of a machine, and drops its packets. Its kernel would otherwise go on answering.
pub fn freeze(node: &Node<'_>, first_pid: i32) -> Done {
    write_line(&node.file("frozen"), "")?;
    stop_all(|| processes_of(first_pid));
    load_all(node.cluster)
}

/// Lets a frozen machine go on.
pub fn wake(node: &Node<'_>) -> Done {
    if !node.is_frozen() {
        return Ok(());
    }
    // The mark goes last, so that an interrupted command can be repeated.
    for pid in node.machine_pid().map(processes_of).unwrap_or_default() {
        send(pid, Signal::CONT);
    }
    fs::remove_file(node.file("frozen")).or_fail("cannot remove the mark of a frozen machine")?;
    load_all(node.cluster)
}

/// Ends all cuts and pauses.
pub fn heal(cluster: &Cluster) -> Done {
    for node in cluster.nodes() {
        wake(&node)?;
        let _ = fs::remove_file(node.file("cut"));
    }
    host::remove_former_partitions(cluster);
    load_all(cluster)
}

/// Gives a machine that is starting its rules, and tells the others of it.
pub fn admit(cluster: &Cluster) -> Done {
    if cluster.nodes().iter().any(|node| node.is_cut() || node.is_frozen()) { load_all(cluster) } else { Ok(()) }
}

pub fn load_all(cluster: &Cluster) -> Done {
    let nodes = cluster.nodes();
    in_parallel(&nodes, |node| load(node, &nodes)).map(drop)
}

fn load(node: &Node<'_>, all: &[Node<'_>]) -> Done {
    let Some(pid) = node.machine_pid() else { return Ok(()) };
    let is_apart = |other: &&Node<'_>| other.is_frozen() || side_of(other) != side_of(node);
    let apart: Vec<String> = all.iter().filter(is_apart).map(|other| mac(other.address())).collect();
    let mut script = format!("add table {TABLE}\ndelete table {TABLE}\n");
    if !apart.is_empty() {
        let rule = if node.is_frozen() { "drop".to_owned() } else { format!("ether saddr {} drop", set(&apart)) };
        script += &format!(
            "add table {TABLE}\n\
             add chain {TABLE} ingress {{ type filter hook ingress device \"{INNER_LINK}\" priority 0; }}\n\
             add rule {TABLE} ingress {rule}\n"
        );
    }
    machine::in_network(pid, || nft(&script)).or_fail(&format!("cannot change the network of {}", node.name))
}

fn side_of(node: &Node<'_>) -> String {
    fs::read_to_string(node.file("cut")).unwrap_or_default()
}

/// Returns the processes of a machine, except those whose parents are on the host. `nsenter` stops for good together with its child,
/// and the machine could then never end.
fn processes_of(first_pid: i32) -> BTreeSet<i32> {
    let namespace = |pid: i32| fs::read_link(machine::namespace(pid, "pid")).ok();
    let Some(own) = namespace(first_pid) else { return BTreeSet::new() };
    let is_inside = |pid: i32| namespace(pid).as_ref() == Some(&own);
    let entered = procfs::processes().filter(|process| is_inside(process.id.pid) && !is_inside(process.parent));
    entered.flat_map(|process| descendants(process.id.pid)).collect()
}

const TABLE: &str = "netdev skep-local";
