//! The index of names.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::OrdMap;

use super::radix::{EACH, Paths, Radix};
use super::{Objects, Stored};
use skep_base::types::{Object, ObjectId};

/// Maps names to objects. A clone shares everything until one side writes.
#[derive(Clone, Default)]
pub(super) struct Names {
    /// For each key, the object with the lowest id. A pointer is half the size of an id and saves a second lookup. In
    /// return, every update of the object must also update this map.
    first: Radix<Arc<Stored>>,
    /// The sorted ids for each key that several objects share. This is rare: most kinds have unique names, and keys
    /// seldom collide. Storing ids means that updates do not touch this map.
    shared: OrdMap<NameKey, Arc<[ObjectId]>>,
}

/// A name's index key: its first bytes, then a hash of the whole name. Unless the key is [exact](Self::is_exact), a
/// lookup must also compare the object's name.
///
/// The upper 96 bits hold the first sixteen bytes at six bits each, ignoring case. Names with a common prefix are
/// therefore adjacent, and one radix digit is one letter. The lower 32 bits are zero if the upper bits hold the whole
/// name, and otherwise an odd hash of the lower-case name.
///
/// If a name is longer than sixteen bytes, its last two bytes are added to the hash instead of being hashed, so
/// consecutively numbered names get nearby keys. Such names are usually created in sequence, so each insertion finds
/// the previous one's leaf in the CPU cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NameKey(u128);

/// The number of a name's bytes that its key holds.
const LETTERS: usize = 16;
const LETTER_BITS: usize = 6;

impl NameKey {
    pub fn new(name: &[u8]) -> Self {
        let (first, second) = halves(name);
        // A space at the end would be taken for padding.
        if name.len() <= LETTERS && name.last() != Some(&b' ') && is_plain(first) && is_plain(second) {
            return Self::of(first, second, 0);
        }
        // The hash need not resist deliberate collisions. Colliding names share an index entry, which costs only one
        // comparison per name and a copy of their ids.
        let rest = name.get(LETTERS..).unwrap_or_default();
        let (stem, end) = rest.split_at(rest.len().saturating_sub(2));
        let hash = mix(mix(name.len() as u64, first), second);
        let hash = stem.chunks(8).fold(hash, |hash, chunk| mix(hash, word(chunk)));
        let end = (word(end) >> 48) as u32;
        Self::of(first, second, ((mix(hash, 0) >> 32) as u32).wrapping_add(end << 1) | 1)
    }

    /// The key of the object's name, if it has one.
    pub fn of_object(object: &Object) -> Option<Self> {
        object.name_bytes().map(Self::new)
    }

    /// Whether this key identifies exactly one name, ignoring case.
    pub const fn is_exact(self) -> bool {
        self.0 as u32 == 0
    }

    const fn of(first: u64, second: u64, hash: u32) -> Self {
        Self((letters(first) as u128) << 80 | (letters(second) as u128) << 32 | hash as u128)
    }

    /// The keys of every name that begins with `prefix`, and of some that do not.
    fn with_prefix(prefix: &[u8]) -> RangeInclusive<u128> {
        let (first, second) = halves(prefix);
        let first = Self::of(first, second, 0).0;
        first..=first | u128::MAX >> (LETTER_BITS * prefix.len().min(LETTERS))
    }
}

impl Names {
    /// Adds this key to `paths`, which prefetches the tree nodes that a lookup will read.
    pub fn add_path<'a>(&'a self, key: NameKey, paths: &mut Paths<'a, Arc<Stored>>) {
        paths.add(&self.first, key.0);
    }

    /// The object with the lowest id whose name has this key.
    pub fn first(&self, key: NameKey) -> Option<&Arc<Stored>> {
        self.first.get(key.0)
    }

    /// All objects whose name has this key, in id order.
    pub fn holders<'a>(&'a self, key: NameKey, objects: &'a Objects) -> impl Iterator<Item = &'a Arc<Stored>> {
        self.first.get(key.0).into_iter().flat_map(move |first| self.all(key, first, objects))
    }

    /// All objects whose name may begin with `prefix`.
    pub fn with_prefix<'a>(&'a self, prefix: &[u8], objects: &'a Objects) -> impl Iterator<Item = &'a Arc<Stored>> {
        let keys = self.first.range(NameKey::with_prefix(prefix));
        keys.flat_map(move |(key, first)| self.all(NameKey(key), first, objects))
    }

    /// All objects with this key, starting with `first`.
    fn all<'a>(
        &'a self,
        key: NameKey,
        first: &'a Arc<Stored>,
        objects: &'a Objects,
    ) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a> {
        let others = self.shared.get(&key).map_or(&[][..], |ids| &ids[1..]);
        std::iter::once(first).chain(others.iter().filter_map(|id| objects.get(id.0)))
    }

    /// Inserts `holder`, or returns it if the key is taken.
    pub fn claim(&mut self, key: NameKey, holder: Arc<Stored>) -> Result<(), Arc<Stored>> {
        match self.first.insert(key.0, holder) {
            None => Ok(()),
            Some(before) => Err(self.first.insert(key.0, before).expect("the holder was put there")),
        }
    }

    /// Inserts `holder`, even if other objects have the same key.
    pub fn add(&mut self, key: NameKey, holder: Arc<Stored>) {
        // The key is nearly always free.
        if let Err(holder) = self.claim(key, holder) {
            self.join(key, &[holder]);
        }
    }

    fn join(&mut self, key: NameKey, holders: &[Arc<Stored>]) {
        let first = self.first.get(key.0).into_iter().chain(holders).min_by_key(|stored| stored.object.id()).cloned();
        let mut ids = self.ids(key);
        ids.extend(holders.iter().map(|stored| stored.object.id()));
        ids.sort_unstable();
        self.set(key, first, ids);
    }

    /// Removes `holder` from this key. `objects` are the remaining objects.
    pub fn remove(&mut self, key: NameKey, holder: ObjectId, objects: &Objects) {
        let mut ids = self.ids(key);
        ids.retain(|id| *id != holder);
        let first = ids.first().and_then(|first| objects.get(first.0)).cloned();
        self.set(key, first, ids);
    }

    /// Points the index at `stored`, a new version of an object whose key is unchanged.
    pub fn renew(&mut self, key: NameKey, stored: &Arc<Stored>) {
        let id = stored.object.id();
        // Check before `get_mut` copies the path: an object that shares its name with many is rarely the one with the
        // lowest id, which `first` holds.
        let may_be_first = self.shared.get(&key).is_none_or(|ids| ids.first() == Some(&id));
        if may_be_first
            && let Some(first) = self.first.get_mut(key.0)
            && first.object.id() == id
        {
            *first = stored.clone();
        }
    }

    /// The sorted ids of all objects whose name has this key.
    fn ids(&self, key: NameKey) -> Vec<ObjectId> {
        match self.shared.get(&key) {
            Some(ids) => ids.to_vec(),
            None => self.first.get(key.0).map(|first| first.object.id()).into_iter().collect(),
        }
    }

    fn set(&mut self, key: NameKey, first: Option<Arc<Stored>>, ids: Vec<ObjectId>) {
        match first {
            Some(first) => drop(self.first.insert(key.0, first)),
            None => drop(self.first.remove(key.0)),
        }
        if ids.len() > 1 {
            self.shared.insert(key, ids.into());
        } else {
            self.shared.remove(&key);
        }
    }

    /// Inserts many objects in key order. Moves the `Arc`s, because cloning them would touch each object.
    pub fn load(&mut self, mut names: Vec<(NameKey, Arc<Stored>)>) {
        names.sort_unstable_by_key(|(key, _)| *key);
        let mut names = names.into_iter().peekable();
        while let Some((key, holder)) = names.next() {
            self.add(key, holder);
            let others: Vec<_> = std::iter::from_fn(|| Some(names.next_if(|next| next.0 == key)?.1)).collect();
            if !others.is_empty() {
                self.join(key, &others);
            }
        }
    }

    /// How many different names there are.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.first.len()
    }
}

/// Mixes a word into a hash.
const fn mix(hash: u64, word: u64) -> u64 {
    (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

/// The first sixteen bytes of a name, as two words.
fn halves(name: &[u8]) -> (u64, u64) {
    let (first, second) = name.split_at(name.len().min(8));
    (word(first), word(second))
}

/// The first eight bytes in lower case, padded with spaces, as a big-endian number. It avoids loops over the bytes,
/// which would dominate the cost of a name lookup.
#[inline(always)]
fn word(bytes: &[u8]) -> u64 {
    const SPACES: u64 = b' ' as u64 * EACH;
    let word = match (bytes.first_chunk(), bytes.first_chunk(), bytes.last_chunk(), bytes) {
        (Some(whole), ..) => return lower(u64::from_be_bytes(*whole)),
        // Four to seven bytes: read two overlapping halves.
        (_, Some(first), Some(last), _) => {
            let last = u64::from(u32::from_be_bytes(*last)) << (8 * (8 - bytes.len()));
            (u64::from(u32::from_be_bytes(*first)) << 32 | last).to_be_bytes()
        }
        (.., &[one, two, three]) => [one, two, three, 0, 0, 0, 0, 0],
        (.., &[one, two]) => [one, two, 0, 0, 0, 0, 0, 0],
        (.., &[one]) => [one, 0, 0, 0, 0, 0, 0, 0],
        _ => [0; 8],
    };
    lower(u64::from_be_bytes(word)) | SPACES >> (8 * bytes.len())
}

/// Packs eight bytes into six bits each. This drops a letter's case, and the bits that distinguish [plain](is_plain)
/// bytes from others. A space becomes zero.
const fn letters(word: u64) -> u64 {
    let each = word & (0x1f * EACH) | (word & (0x40 * EACH)) >> 1;
    let pairs = (each & 0x3f00_3f00_3f00_3f00) >> 2 | each & 0x003f_003f_003f_003f;
    let fours = (pairs & 0x0fff_0000_0fff_0000) >> 4 | pairs & 0x0000_0fff_0000_0fff;
    fours >> 32 << 24 | fours & 0xff_ffff
}

/// Whether [`letters`] encodes these eight lower-case bytes unambiguously: ASCII letters, digits and most punctuation.
const fn is_plain(word: u64) -> bool {
    // Set each byte's top bit if the byte is an underscore (`underscore`), or above `~` (`after_tilde`).
    let unlike = word ^ (b'_' as u64 * EACH);
    let underscore = !(((unlike & (0x7f * EACH)) + 0x7f * EACH) | unlike);
    let after_tilde = word | ((word & (0x7f * EACH)) + EACH);
    // All other plain bytes have bit 0x20 set, unlike the capitals and control characters that share their codes.
    let others = (word & (0x20 * EACH)) << 2;
    (others | underscore) & !after_tilde & (0x80 * EACH) == 0x80 * EACH
}

/// Eight bytes with their ASCII letters in lower case.
const fn lower(word: u64) -> u64 {
    // The additions set each byte's top bit if its low seven bits are at least `A` (`from_a`), or above `Z`
    // (`after_z`).
    let low = word & (0x7f * EACH);
    let from_a = low + (0x80 - b'A' as u64) * EACH;
    let after_z = low + (0x7f - b'Z' as u64) * EACH;
    let upper = from_a & !after_z & !word & (0x80 * EACH);
    word | upper >> 2
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use skep_base::sys::entropy::{Entropy as _, SeededEntropy};

    #[test]
    fn eight_letters_change_their_case_at_once() {
        let mut entropy = SeededEntropy::new(1);
        for byte in 0..=u8::MAX {
            for place in 0..8 {
                let mut bytes = entropy.next_u64().to_be_bytes();
                bytes[place] = byte;
                assert_eq!(lower(u64::from_be_bytes(bytes)).to_be_bytes(), bytes.map(|byte| byte.to_ascii_lowercase()));
            }
        }
    }

    /// Two names with one key, which differ from their seventeenth byte on.
    pub fn colliding() -> (String, String) {
        let name = |first: char, number: u64| format!("sixteen-letters-{first}{number:x}");
        let mut entropy = SeededEntropy::new(1);
        let mut seen = std::collections::BTreeMap::new();
        loop {
            let one = name('a', entropy.next_u64());
            let other = name('b', entropy.next_u64());
            seen.insert(NameKey::new(one.as_bytes()), one);
            if let Some(one) = seen.remove(&NameKey::new(other.as_bytes())) {
                return (one, other);
            }
        }
    }

    #[test]
    fn a_short_name_is_told_from_any_other_by_its_key() {
        let key = |name: &str| NameKey::new(name.as_bytes());
        let names = [
            "",
            "a",
            "b",
            "a\0",
            "\0",
            "a\0b",
            "a\0\0b",
            "ab",
            "abc",
            "abcd",
            "abcdefg",
            "twelve-bytes",
            "twelve-byte",
            "twelve-bytes\0",
            "twelve-bytes-",
            "häuser",
            "sixteen-letters-",
            "sixteen letters",
            "a ",
            "a_b.c/d:e@f",
            "a_b",
            "a\u{7f}b",
            "a[b",
            "a{b",
            "`",
            "@",
            " ",
            "\u{a1}",
        ];
        for (number, one) in names.into_iter().enumerate() {
            let is_plain = |byte| matches!(byte, b' '..=b'?' | b'A'..=b'Z' | b'_' | b'`'..=b'~');
            let exact = one.len() <= LETTERS && !one.ends_with(' ') && one.bytes().all(is_plain);
            assert_eq!(key(one).is_exact(), exact, "{one:?}");
            assert_eq!(key(one), key(&one.to_ascii_uppercase()));
            for other in &names[number + 1..] {
                assert_ne!(key(one), key(other), "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn the_keys_of_names_with_a_prefix_are_neighbours() {
        let alphabet = "abcde_ghijklmnopqrs";
        let names: Vec<&str> = (0..=alphabet.len()).map(|length| &alphabet[..length]).collect();
        for name in &names {
            let with_prefix = NameKey::with_prefix(name.to_ascii_uppercase().as_bytes());
            let is_there = |other: &str| with_prefix.contains(&NameKey::new(other.as_bytes()).0);
            for other in &names {
                let begins_alike = other.starts_with(&name[..name.len().min(LETTERS)]);
                assert_eq!(is_there(other), begins_alike, "{other:?} with {name:?}");
            }
            for other in ["zebra", "abd", "abcde_ghijklmnoq", "A", "1"] {
                assert_eq!(is_there(other), other.to_lowercase().starts_with(name), "{other:?} with {name:?}");
            }
        }
    }

    #[test]
    fn two_names_have_one_key() {
        let (one, other) = colliding();
        assert!(one != other && NameKey::new(one.as_bytes()) == NameKey::new(other.as_bytes()), "{one} {other}");
    }
}
