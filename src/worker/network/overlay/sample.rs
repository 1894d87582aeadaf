//! The links and rules of an overlay that nobody uses, for a trial of the kernel in a scratch namespace.

use std::io;

use super::balancer::{self, Slots};
use super::plan::{BRIDGE, OverlayPlan, VXLAN_PORT};
use crate::linux::net::nft;
use skep_base::sys::netlink::Netlink;

/// For `ip`.
pub fn links() -> String {
    format!("link add name {BRIDGE} type bridge\nlink add name patch type veth peer name other\n")
}

/// For `ip`.
pub fn vxlan_link() -> String {
    format!("link add name {} type vxlan id 1 dstport {VXLAN_PORT}\n", OverlayPlan::sample().names.vxlan())
}

/// For `nft`, once the links exist.
pub fn link_filter() -> String {
    OverlayPlan::sample().link_filter()
}

/// Loads the rules of a virtual address into the namespace of the calling thread.
pub fn load_balancer() -> io::Result<()> {
    let plan = OverlayPlan::sample();
    balancer::load(&Netlink::netfilter()?, &mut Slots::default(), &plan.backends)?;
    nft(&plan.balancer_hooks())
}
