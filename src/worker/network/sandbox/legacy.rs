//! Reads the chain `FORWARD` of the old iptables, whose changes the kernel does not announce, without starting a program.

use std::fs;
use std::io;
use std::os::fd::AsFd as _;

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto};

use crate::linux::spawn::read_iptables;

/// Bytes that change with the rules and the policy. Empty on a host without the old table.
pub fn forward_chain() -> io::Result<Vec<u8>> {
    // Asking for a table would load it.
    let tables = fs::read_to_string("/proc/net/ip_tables_names").unwrap_or_default();
    if !tables.lines().any(|name| name == TABLE) {
        return Ok(Vec::new());
    }
    let socket =
        rustix::net::socket_with(AddressFamily::INET, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::RAW))?;
    let request = |bytes: usize| [TABLE.as_bytes(), &vec![0; bytes - TABLE.len()]].concat();
    let mut info = request(INFO_BYTES);
    read_iptables(socket.as_fd(), false, &mut info)?;
    let number = |offset: usize| u32::from_ne_bytes(std::array::from_fn(|index| info[offset + index]));
    let mut table = request(ENTRIES + number(SIZE) as usize);
    table[NAME_BYTES..][..4].copy_from_slice(&number(SIZE).to_ne_bytes());
    read_iptables(socket.as_fd(), true, &mut table)?;
    let chain = without_counters(&table[ENTRIES..], number(FIRST_RULE) as usize, number(POLICY) as usize);
    chain.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The entries from the offset `first` to the one at `last`.
fn without_counters(entries: &[u8], mut first: usize, last: usize) -> Option<Vec<u8>> {
    let mut chain = Vec::new();
    while first <= last {
        let rest = entries.get(first..)?;
        let length = usize::from(u16::from_ne_bytes(*rest.get(ENTRY_LENGTH..)?.first_chunk()?));
        chain.extend_from_slice(rest.get(..ENTRY_LENGTH)?);
        chain.extend_from_slice(rest.get(ENTRY_BYTES..length)?);
        first += length;
    }
    Some(chain)
}

const TABLE: &str = "filter";
// From `ip_tables.h`: `ipt_getinfo` with its offsets for `FORWARD`, `ipt_get_entries`, and `ipt_entry`, which ends in counters.
const NAME_BYTES: usize = 32;
const FIRST_RULE: usize = 44;
const POLICY: usize = 64;
const SIZE: usize = 80;
const INFO_BYTES: usize = 84;
const ENTRIES: usize = (NAME_BYTES + 4).next_multiple_of(align_of::<u64>());
const ENTRY_LENGTH: usize = 90;
const ENTRY_BYTES: usize = 112;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_of_the_chain_counts_and_neither_packets_nor_other_chains_do() {
        let entry = |packets: u8, verdict: u8| {
            [&[0; ENTRY_LENGTH][..], &120_u16.to_ne_bytes(), &[packets; 20], &[verdict; 8]].concat()
        };
        let read = |other, packets, policy| {
            without_counters(
                &[entry(0, other), entry(packets, 1), entry(packets, policy), entry(0, other)].concat(),
                120,
                240,
            )
        };
        assert!(read(1, 0, 1).is_some());
        assert_eq!(read(1, 0, 1), read(2, 9, 1));
        assert_ne!(read(1, 0, 1), read(1, 0, 2));
        assert_eq!(without_counters(&[0; 240], 0, 120), None);
    }
}
