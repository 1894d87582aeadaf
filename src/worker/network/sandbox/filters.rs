//! Keeps a container isolated while the host's table is missing: two filters of tc(8) on the host's end of its link.
//!
//! A reload of the firewall deletes every table, and network managers delete routes and routing rules that they do not know.
//! A filter belongs to the link, and needs no running shim.
//!
//! | direction | what passes besides ARP |
//! |---|---|
//! | from the container | IPv4 with its own source address, except to the loopback and VXLAN frames for an overlay |
//! | to the container | IPv4 that the table or `offload` has marked, or that the host sends from its address on the link |
//!
//! The filters are classic BPF, and are loaded over netlink, because many hosts lack the program `tc`.
//! The messages are built here, because netlink-packet-route has no attributes for classic BPF.

use std::io;
use std::net::Ipv4Addr;

use libc::{BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};

use super::addresses::router;
use super::rules::CHECKED_MARK;
use crate::network::overlay::VXLAN_PORT;
use crate::network::overlay::names::GATEWAY_PREFIX;
use skep_base::sys::netlink::{Netlink, attribute, text_attribute, value};
use skep_base::types::workload::network::LEAST_VXLAN_ID;
use skep_transport::links;

/// Adds or replaces the filters of the link with this index. The error is `NotFound` if the kernel lacks a module.
pub fn attach(link: u32, container: Ipv4Addr) -> io::Result<()> {
    let socket = Netlink::route()?;
    let discipline = [header(link, CLSACT_HANDLE, CLSACT_PARENT, 0), text_attribute(libc::TCA_KIND, "clsact")];
    socket.create(libc::RTM_NEWQDISC, &discipline.concat())?;
    programs(container).into_iter().try_for_each(|(hook, program)| {
        let options = [
            attribute(BPF_OPS_LEN, &(program.len() as u16).to_ne_bytes()),
            attribute(BPF_OPS, program.as_flattened()),
            attribute(BPF_FLAGS, &BPF_FLAG_ACT_DIRECT.to_ne_bytes()),
        ];
        let kind = text_attribute(libc::TCA_KIND, "bpf");
        let options = attribute(libc::TCA_OPTIONS, &options.concat());
        socket.create(libc::RTM_NEWTFILTER, &[header(link, 1, hook, FIRST_FOR_ALL_PROTOCOLS), kind, options].concat())
    })
}

pub fn are_attached(link: u32, container: Ipv4Addr) -> bool {
    programs(container).into_iter().all(|(hook, program)| {
        let is_same = |body: &[u8]| {
            Some(value(body.get(HEADER_BYTES..)?, &[libc::TCA_OPTIONS, BPF_OPS])? == program.as_flattened())
        };
        let found = Netlink::route().and_then(|it| it.dump(libc::RTM_GETTFILTER, &header(link, 0, hook, 0), is_same));
        found.is_ok_and(|found| found.contains(&true))
    })
}

/// Whether a container of this host runs without filters. Needs no root.
pub fn are_missing() -> bool {
    // A link that is being built gets this setting after its filters.
    let is_built = |name: &str| {
        std::fs::read(format!("/proc/sys/net/ipv4/conf/{name}/route_localnet")).is_ok_and(|it| it == b"1\n")
    };
    let list = |link| Netlink::route()?.dump(libc::RTM_GETTFILTER, &header(link, 0, INGRESS, 0), |_| Some(()));
    let mut links = links::list().unwrap_or_default().into_iter().filter(|it| it.ifname.starts_with(GATEWAY_PREFIX));
    links.any(|link| is_built(&link.ifname) && list(link.ifindex).unwrap_or_default().is_empty())
}

/// `sock_filter`.
type Instruction = [u8; 8];
/// The size of a load, and its offset in the Ethernet frame.
type Field = (u32, u32);

fn programs(container: Ipv4Addr) -> [(u32, Vec<Instruction>); 2] {
    let arp = when(ETHER_TYPE, BPF_JEQ, libc::ETH_P_ARP as u32, PASS);
    let only_ipv4 = unless(ETHER_TYPE, BPF_JEQ, libc::ETH_P_IP as u32, DROP);
    // A load beyond the end passes a packet. The kernel refuses such a truncated header itself.
    let from_container = [
        arp,
        only_ipv4,
        // An option could name another destination, and would move the fields of UDP.
        unless(VERSION_AND_LENGTH, BPF_JEQ, WITHOUT_OPTIONS, DROP),
        unless(SOURCE, BPF_JEQ, container.to_bits(), DROP),
        when(DESTINATION_FIRST_BYTE, BPF_JEQ, 127, DROP),
        unless(PROTOCOL, BPF_JEQ, libc::IPPROTO_UDP as u32, PASS),
        when(FRAGMENT, BPF_JSET, FRAGMENT_OFFSET, PASS),
        unless(UDP_PORT, BPF_JEQ, VXLAN_PORT.into(), PASS),
        // The VXLAN header could be in the next fragment.
        when(FRAGMENT, BPF_JSET, MORE_FRAGMENTS, DROP),
        unless(VXLAN_FLAGS, BPF_JEQ, HAS_VXLAN_ID, PASS),
        when(VXLAN_ID, BPF_JGE, LEAST_VXLAN_ID << 8, DROP),
    ];
    let to_container = [
        when(MARK, BPF_JEQ, CHECKED_MARK, PASS),
        arp,
        only_ipv4,
        unless(SOURCE, BPF_JEQ, router(container).to_bits(), DROP),
    ];
    let or_pass = |rules: &[[Instruction; 3]]| [rules.as_flattened(), &[instruction(BPF_RET, (0, 0), PASS)]].concat();
    [(INGRESS, or_pass(&from_container)), (EGRESS, or_pass(&to_container))]
}

fn when(field: Field, comparison: u32, operand: u32, verdict: u32) -> [Instruction; 3] {
    rule(field, instruction(BPF_JMP | comparison, (0, 1), operand), verdict)
}

fn unless(field: Field, comparison: u32, operand: u32, verdict: u32) -> [Instruction; 3] {
    rule(field, instruction(BPF_JMP | comparison, (1, 0), operand), verdict)
}

fn rule((size, offset): Field, jump: Instruction, verdict: u32) -> [Instruction; 3] {
    [instruction(BPF_LD | BPF_ABS | size, (0, 0), offset), jump, instruction(BPF_RET, (0, 0), verdict)]
}

const fn instruction(code: u32, (skip_if_true, skip_if_false): (u8, u8), operand: u32) -> Instruction {
    let [a, b] = (code as u16).to_ne_bytes();
    let [c, d, e, f] = operand.to_ne_bytes();
    [a, b, skip_if_true, skip_if_false, c, d, e, f]
}

/// `tcmsg`.
fn header(link: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    [0, link, handle, parent, info].map(u32::to_ne_bytes).concat()
}

const MARK: Field = (BPF_W, (libc::SKF_AD_OFF + libc::SKF_AD_MARK) as u32);
const ETHER_TYPE: Field = (BPF_H, 12);
const VERSION_AND_LENGTH: Field = (BPF_B, 14);
const FRAGMENT: Field = (BPF_H, 20);
const PROTOCOL: Field = (BPF_B, 23);
const SOURCE: Field = (BPF_W, 26);
const DESTINATION_FIRST_BYTE: Field = (BPF_B, 30);
const UDP_PORT: Field = (BPF_H, 36);
const VXLAN_FLAGS: Field = (BPF_B, 42);
/// With a reserved byte after it.
const VXLAN_ID: Field = (BPF_W, 46);
const WITHOUT_OPTIONS: u32 = 0x45;
const FRAGMENT_OFFSET: u32 = 0x1fff;
const MORE_FRAGMENTS: u32 = 0x2000;
const HAS_VXLAN_ID: u32 = 0x08;

// From `pkt_sched.h` and `pkt_cls.h`.
/// `TC_ACT_UNSPEC`, so that the filters of other programs still see the packet.
const PASS: u32 = u32::MAX;
const DROP: u32 = 2;
const HEADER_BYTES: usize = 20;
const CLSACT_HANDLE: u32 = 0xffff_0000;
const CLSACT_PARENT: u32 = 0xffff_fff1;
const INGRESS: u32 = 0xffff_fff2;
const EGRESS: u32 = 0xffff_fff3;
const FIRST_FOR_ALL_PROTOCOLS: u32 = (1 << 16) | (libc::ETH_P_ALL as u16).to_be() as u32;
const BPF_OPS_LEN: u16 = 4;
const BPF_OPS: u16 = 5;
const BPF_FLAGS: u16 = 8;
const BPF_FLAG_ACT_DIRECT: u32 = 1;
