//! The data path of a node: published ports, overlay networks and names.
//!
//! The shim runs all of it, so traffic flows while the daemon is down.
//!
//! Not here: who gets which address or published port (`allocator`), and an engine's own networks (`docker`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `files` | where the other parts keep their state |
//! | `node_list` | the swarm's list of nodes, as an installed node keeps it |
//! | `state` | what the daemon wants of the node's networks |
//! | `tunnel_view` | what the managers say of the swarm's tunnels, and the state that follows for this node |
//! | `routing` | where ports, routes and overlays lead while the daemon is down |
//! | `resolv_conf` | the format of resolv.conf(5) |
//! | `name_files` | a container's `/etc/resolv.conf` and `/etc/hosts` |
//! | `routes` | the host's routes |
//! | `ports` | chooses the ports that tasks listen on |
//! | `connections` | whether a task's ports still have connections |
//! | `peers` | which other nodes this node reaches |
//! | `overlay` | builds overlays in the kernel: VXLAN, virtual addresses, the firewall of the VXLAN port |
//! | `departures` | whether all nodes of an overlay have dropped a task that is to stop |
//! | `tunnel` | the WireGuard device that carries encrypted traffic, in a namespace of its own |
//! | `dns` | the DNS server of containers |
//! | `resolver` | the addresses of the nodes that tasks run on |
//! | `proxy` | serves the published ports |
//! | `firewall` | guards the ports of containers: task ports, the ports of routes, and ports in host mode |
//! | `input` | finds the operator's rules of iptables or nftables that close a port |
//! | `sandbox` | the network namespaces of built-in containers, their way out and their ports |
//! | `driver` | the thread that makes `overlay`, `tunnel`, `sandbox` and `dns` match the `state`, and its client |
//! | `kernel` | names what the kernel lacks for the other parts |
//! | `paths` | tests with packets, for `skep doctor` and after a join, what the other parts have built |

pub mod connections;
pub mod departures;
pub mod dns;
pub mod driver;
pub mod files;
pub mod firewall;
pub mod input;
pub mod kernel;
pub mod name_files;
pub mod node_list;
pub mod overlay;
pub mod paths;
pub mod peers;
pub mod ports;
pub mod proxy;
pub mod resolv_conf;
pub mod resolver;
pub mod routes;
pub mod routing;
pub mod sandbox;
pub mod state;
pub mod tunnel;
pub mod tunnel_view;
