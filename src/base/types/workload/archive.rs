//! Encodes a small directory, or a file, as the data of secrets. A node mounts it in a container as one read-only tree.
//!
//! The encoded bytes are cut into parts that each fit into a secret. Part `N` of the tree at `PATH` has the target
//! `PATH/.skep-archive-N`. The service has the label `skep.secret-archives`.
//! Archives are stored, so the encoding must never change.

use std::collections::BTreeSet;

use bincode::Options as _;
use serde::{Deserialize, Serialize};

use crate::types::limits::MAX_SECRET_BYTES;

/// The entries of a tree, beginning with the root. Entries have no timestamps, so that equal files give equal secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive(pub Vec<Entry>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The index of the entry's directory, which must be an earlier entry. The root's `parent` and `name` are ignored.
    pub parent: usize,
    #[serde(with = "serde_bytes")]
    pub name: Vec<u8>,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub contents: Contents,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contents {
    Directory,
    File(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The target of a symbolic link.
    Link(#[serde(with = "serde_bytes")] Vec<u8>),
}

impl Archive {
    /// Encodes the archive, and returns the data for each of its secrets.
    pub fn parts(&self) -> Vec<Vec<u8>> {
        let body = bincode::options().serialize(self).expect("it has only numbers and bytes");
        [MAGIC, &body].concat().chunks(MAX_SECRET_BYTES - 1).map(<[u8]>::to_vec).collect()
    }

    /// Decodes the concatenated parts. Returns `None` unless the archive is safe to unpack: no entry leads outside the
    /// root, and the root is not a link. The bytes are untrusted, because anybody who may create a secret can choose
    /// them.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let body = bytes.strip_prefix(MAGIC).filter(|body| body.len() <= MAX_ENCODED_BYTES)?;
        let Self(entries) = bincode::options().deserialize(body).ok()?;
        let root = entries.first()?;
        if entries.len() > MAX_ENTRIES || matches!(root.contents, Contents::Link(_)) {
            return None;
        }

        let mut seen = BTreeSet::new();
        for (index, Entry { parent, name, .. }) in entries.iter().enumerate().skip(1) {
            let is_plain_name = !matches!(&name[..], b"" | b"." | b"..") && !name.contains(&b'/');
            let is_in_directory = *parent < index && entries[*parent].contents == Contents::Directory;
            let is_unique = seen.insert((*parent, name.clone()));
            if !(is_plain_name && is_in_directory && is_unique) {
                return None;
            }
        }
        Some(Self(entries))
    }
}

/// Returns the target of the secret that holds the part `number` of the tree at `path`.
pub fn part_target(path: &str, number: usize) -> String {
    format!("{path}{PART}{number}")
}

/// Splits a target that [`part_target`] has made into the path and the part's number. Returns `None` for any other
/// target.
pub fn split_target(target: &str) -> Option<(&str, usize)> {
    let (path, number) = target.rsplit_once(PART)?;
    if path.is_empty() {
        return None;
    }
    Some((path, number.parse().ok()?))
}

/// The limit for the contents of all files and the targets of all links together.
pub const MAX_BYTES: usize = 512_000;
/// The most entries in an archive. Each file takes a page of a node's memory, and the shim handles no other event while
/// it writes them.
pub const MAX_ENTRIES: usize = 2000;
/// The size of the largest valid archive, in which every entry has a name of the maximum length.
const MAX_ENCODED_BYTES: usize = MAX_BYTES + MAX_ENTRIES * 300;
const MAGIC: &[u8] = b"skep-archive-1\n";
const PART: &str = "/.skep-archive-";

#[cfg(test)]
mod tests {
    use super::*;

    fn check(entries: &[(usize, &str, Contents)]) -> bool {
        let entry = |(parent, name, contents): &(usize, &str, Contents)| Entry {
            parent: *parent,
            name: name.as_bytes().to_vec(),
            mode: 0o755,
            uid: 0,
            gid: 0,
            contents: contents.clone(),
        };
        Archive::decode(&Archive(entries.iter().map(entry).collect()).parts().concat()).is_some()
    }

    #[test]
    fn no_entry_leads_outside_the_root() {
        let dir = |parent, name| (parent, name, Contents::Directory);
        let link = || Contents::Link(b"/etc".to_vec());
        assert!(check(&[dir(0, ""), dir(0, "a"), (1, "a", link())]));
        assert!(!check(&[]) && !check(&[(0, "", link())]));
        for name in ["", ".", "..", "a/b", "/a"] {
            assert!(!check(&[dir(0, ""), dir(0, name)]), "{name}");
        }
        assert!(!check(&[dir(0, ""), (0, "a", link()), dir(1, "b")]));
        assert!(!check(&[dir(0, ""), (0, "a", link()), dir(0, "a")]));
        assert!(!check(&[dir(0, ""), dir(1, "a")]) && !check(&[dir(0, ""), dir(9, "a")]));
    }

    #[test]
    fn stored_bytes_keep_their_meaning() {
        let entry =
            Entry { parent: 0, name: Vec::new(), mode: 0o644, uid: 7, gid: 8, contents: Contents::File(b"x".to_vec()) };
        let bytes = b"skep-archive-1\n\x01\x00\x00\xfb\xa4\x01\x07\x08\x01\x01x";
        assert_eq!(Archive(vec![entry]).parts(), [bytes]);
        assert!(Archive::decode(bytes).is_some() && Archive::decode(&bytes[..bytes.len() - 1]).is_none());
    }
}
