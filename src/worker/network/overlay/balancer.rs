//! Writes the tasks behind the virtual addresses into nftables, over netlink.
//!
//! They change on every node with every task, and starting `nft` costs many times what the kernel's change does.
//! The rules that stay the same are a script of `plan`. The format is that of `nf_tables.h`. As `nft` lists it:
//!
//! ```text
//! set unserved { type ipv4_addr; elements = { 10.0.1.3 } }
//! map tasks { type ipv4_addr . mark : ipv4_addr; elements = { 10.0.1.2 . 0 : 10.0.1.20, 10.0.1.2 . 1 : 10.0.1.23 } }
//! chain balance {
//!     ip daddr 10.0.1.2 dnat to ip daddr . numgen inc mod 2 map @tasks
//!     ip daddr 10.0.1.2 dnat to 10.0.1.20
//! }
//! ```
//!
//! Only the elements of the map that have changed are written. For each element that it adds, the kernel allocates a notification
//! of a page if any namespace of the machine has a listener (`nf_tables_setelem_notify`), and the shim is one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use rustc_hash::FxHashSet;

use skep_base::sys::netlink::{Netlink, attribute, nested, text_attribute};

/// The chain that translates the virtual addresses.
pub const CHAIN: &str = "balance";
/// The set of the virtual addresses without a ready task.
pub const UNSERVED: &str = "unserved";

/// What the map of one namespace holds: the tasks of each virtual address, in the order of their keys.
#[derive(Debug, Default)]
pub struct Slots(BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>);

/// Makes the chain, the set and the map match `backends` in one transaction, and creates them if they are missing. `slots` is
/// empty at first, and the map is then replaced.
pub fn load(socket: &Netlink, slots: &mut Slots, backends: &BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>>) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.push(NEW_TABLE, &[]);
    batch.push(NEW_CHAIN, &[text_attribute(3, CHAIN)]);
    batch.push(NEW_SET, &[text_attribute(2, UNSERVED), number(4, IPV4_TYPE), number(5, 4), number(10, 0)]);
    let key_type = [number(4, KEY_TYPE), number(5, 8)].concat();
    let value_type = [number(6, IPV4_TYPE), number(7, 4)].concat();
    batch.push(NEW_SET, &[text_attribute(2, MAP), number(3, IS_MAP), key_type, value_type, number(10, 1)]);
    // Without a handle or an element, these delete all.
    batch.push(DELETE_RULE, &[text_attribute(2, CHAIN)]);
    batch.push(DELETE_ELEMENTS, &[text_attribute(2, UNSERVED)]);
    if slots.0.is_empty() {
        batch.push(DELETE_ELEMENTS, &[text_attribute(2, MAP)]);
    }
    let mut unserved = Vec::new();
    for (address, tasks) in backends {
        match tasks.first() {
            Some(first) => batch.add_rules(*address, tasks.len() as u32, *first),
            None => unserved.push(nested(1, &[data(1, &address.octets())])),
        }
    }
    batch.push_elements(NEW_ELEMENTS, UNSERVED, &unserved);
    let next = slots.followed_by(backends);
    let removed: Vec<_> = slots.without(&next).iter().map(|(key, _)| nested(1, &[key_data(*key)])).collect();
    batch.push_elements(DELETE_ELEMENTS, MAP, &removed);
    let element = |(key, task): (Key, Ipv4Addr)| nested(1, &[key_data(key), data(2, &task.octets())]);
    let added: Vec<_> = next.without(slots).into_iter().map(element).collect();
    batch.push_elements(NEW_ELEMENTS, MAP, &added);
    socket.transaction(SUBSYSTEM, &batch.0)?;
    *slots = next;
    Ok(())
}

impl Slots {
    /// Returns the slots of `backends`. A task keeps its key, unless its virtual address no longer has so many tasks.
    fn followed_by(&self, backends: &BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>>) -> Self {
        let mut next = BTreeMap::new();
        for (address, tasks) in backends {
            let before = self.tasks_of(address);
            let mut unplaced: FxHashSet<Ipv4Addr> = tasks.iter().copied().collect();
            let kept: Vec<_> = (0..tasks.len()).map(|slot| unplaced.take(before.get(slot)?)).collect();
            let mut unplaced: BTreeSet<Ipv4Addr> = unplaced.into_iter().collect();
            next.insert(*address, kept.into_iter().filter_map(|task| task.or_else(|| unplaced.pop_first())).collect());
        }
        Self(next)
    }

    /// Returns the elements that `other` lacks.
    fn without(&self, other: &Self) -> Vec<(Key, Ipv4Addr)> {
        let mut elements = Vec::new();
        for (address, tasks) in &self.0 {
            let others = other.tasks_of(address);
            for (slot, task) in tasks.iter().enumerate() {
                if others.get(slot) != Some(task) {
                    elements.push(((*address, slot as u32), *task));
                }
            }
        }
        elements
    }

    fn tasks_of(&self, address: &Ipv4Addr) -> &[Ipv4Addr] {
        self.0.get(address).map(Vec::as_slice).unwrap_or_default()
    }
}

/// A virtual address, and a place among its tasks.
type Key = (Ipv4Addr, u32);

/// Messages with their types and flags.
#[derive(Default)]
struct Batch(Vec<(u16, i32, Vec<u8>)>);

impl Batch {
    /// The first attribute of every message is its table.
    fn push(&mut self, kind: u16, attributes: &[Vec<u8>]) {
        let header = [libc::NFPROTO_IPV4 as u8, 0, 0, 0];
        let is_deletion = matches!(kind, DELETE_RULE | DELETE_ELEMENTS);
        let flags = if is_deletion { 0 } else { libc::NLM_F_CREATE | libc::NLM_F_APPEND };
        self.0.push((kind, flags, [&header[..], &text_attribute(1, TABLE), &attributes.concat()].concat()));
    }

    /// Pushes nothing without elements, because such a deletion would take all.
    fn push_elements(&mut self, kind: u16, set: &str, elements: &[Vec<u8>]) {
        for chunk in elements.chunks(MAX_ELEMENTS) {
            self.push(kind, &[text_attribute(2, set), nested(3, chunk)]);
        }
    }

    /// A packet that is in the old chain during a transaction may find no element for its key. The second rule sends it to `any_task`.
    fn add_rules(&mut self, address: Ipv4Addr, count: u32, any_task: Ipv4Addr) {
        let slot = [number(1, SECOND_WORD), number(2, count), number(3, INCREMENTAL)];
        let lookup = [text_attribute(1, MAP), number(2, REGISTER), number(3, REGISTER)];
        let in_turn = [expression("numgen", &slot), expression("lookup", &lookup)].concat();
        let fixed = expression("immediate", &[number(1, REGISTER), data(2, &any_task.octets())]);
        for choice in [in_turn, fixed] {
            let expressions = [
                // The four bytes at offset 16 of the network header.
                expression("payload", &[number(1, REGISTER), number(2, 1), number(3, 16), number(4, 4)]),
                expression("cmp", &[number(1, REGISTER), number(2, EQUAL), data(3, &address.octets())]),
                choice,
                expression("nat", &[number(1, DNAT), number(2, libc::NFPROTO_IPV4 as u32), number(3, REGISTER)]),
            ];
            self.push(NEW_RULE, &[text_attribute(2, CHAIN), nested(4, &expressions)]);
        }
    }
}

fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text_attribute(1, name), nested(2, attributes)])
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn data(kind: u16, value: &[u8]) -> Vec<u8> {
    nested(kind, &[attribute(1, value)])
}

fn key_data((address, slot): Key) -> Vec<u8> {
    data(1, &[address.octets(), slot.to_ne_bytes()].concat())
}

const TABLE: &str = "skep";
const MAP: &str = "tasks";
/// An attribute holds less than 64 KiB.
const MAX_ELEMENTS: usize = 2000;
const SUBSYSTEM: u16 = libc::NFNL_SUBSYS_NFTABLES as u16;
const NEW_TABLE: u16 = 0;
const NEW_CHAIN: u16 = 3;
const NEW_RULE: u16 = 6;
const DELETE_RULE: u16 = 8;
const NEW_SET: u16 = 9;
const NEW_ELEMENTS: u16 = 12;
const DELETE_ELEMENTS: u16 = 14;
const IS_MAP: u32 = 0x8;
/// The kernel only stores the types of keys and values. These numbers are those of `nft`.
const IPV4_TYPE: u32 = 7;
/// `ipv4_addr . mark`. A mark is a number of 32 bits in the host's byte order.
const KEY_TYPE: u32 = (IPV4_TYPE << 6) | 19;
const REGISTER: u32 = 1;
/// `NFT_REG32_01`, which follows an address in [`REGISTER`].
const SECOND_WORD: u32 = 9;
const EQUAL: u32 = 0;
const INCREMENTAL: u32 = 0;
const DNAT: u32 = 1;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The virtual addresses count from 0.
    fn backends(services: Vec<Vec<u32>>) -> BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>> {
        let addresses = |tasks: Vec<u32>| tasks.into_iter().map(Ipv4Addr::from).collect();
        (0_u32..).map(Ipv4Addr::from).zip(services.into_iter().map(addresses)).collect()
    }

    proptest! {
        #[test]
        fn the_changed_elements_give_each_address_exactly_its_tasks(
            steps in prop::collection::vec(prop::collection::vec(prop::collection::vec(0..12_u32, 0..9), 0..4), 1..6)
        ) {
            let mut map = BTreeMap::<Key, Ipv4Addr>::new();
            let mut slots = Slots::default();
            for wanted in steps.into_iter().map(backends) {
                let next = slots.followed_by(&wanted);
                for (key, task) in slots.without(&next) {
                    prop_assert_eq!(map.remove(&key), Some(task));
                }
                for (key, task) in next.without(&slots) {
                    prop_assert_eq!(map.insert(key, task), None);
                }
                for (address, tasks) in &wanted {
                    let found: BTreeSet<Ipv4Addr> = (0..tasks.len() as u32).map(|slot| map[&(*address, slot)]).collect();
                    prop_assert_eq!(&found, tasks);
                }
                prop_assert_eq!(map.len(), wanted.values().map(BTreeSet::len).sum::<usize>());
                slots = next;
            }
        }
    }

    #[test]
    fn a_task_that_leaves_or_joins_a_thousand_changes_two_keys_at_most() {
        let all = Slots::default().followed_by(&backends(vec![(1..=1000).collect()]));
        let left = all.followed_by(&backends(vec![(2..=1000).collect()]));
        let joined = left.followed_by(&backends(vec![(2..=1000).chain([0]).collect()]));
        assert_eq!((all.without(&left).len(), left.without(&all).len()), (2, 1));
        assert_eq!((left.without(&joined).len(), joined.without(&left).len()), (0, 1));
    }
}
