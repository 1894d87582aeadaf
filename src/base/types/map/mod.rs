//! Maps: keys and values that programs and scripts share through the store.
//!
//! Each entry is a hidden resource. Its id is a fixed tag, a hash of the map's name and a hash of the key, so a key is found
//! exactly, and the entries of a map are adjacent. `manager::maps` reads and writes them.

pub mod watch;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::api::{Filter, WatchRequest};
use super::object::{Meta, PackedResource, Sensitive};
use super::{Code, Kind, Lineage, Object, ObjectId, Revision, Status, Term};

/// The kind of the resources. It is that of a record, so no call for resources finds one.
pub const KIND: &str = " skep.map";

pub const MAX_NAME_BYTES: usize = 64;
pub const MAX_KEY_BYTES: usize = 512;
pub const MAX_VALUE_BYTES: usize = 256 << 10;
/// The most conditions of a transaction, and also the most edits.
pub const MAX_TRANSACTION_KEYS: usize = 128;
/// Of a transaction's keys and values together.
pub const MAX_TRANSACTION_BYTES: usize = 1 << 20;
/// Of all maps together, as stored. Every manager keeps them in memory.
pub const MAX_TOTAL_BYTES: u64 = 64 << 20;
pub const MAX_TOTAL_BYTES_SDCARD: u64 = 16 << 20;

/// The code of a write whose condition does not hold.
pub const CONDITION_FAILED: Code = Code::FailedPrecondition;
/// The code of a write that would take the maps past their total.
pub const FULL: Code = Code::OutOfRange;
/// The code of a fenced write whose term is over.
pub const DEPOSED: Code = Code::PermissionDenied;
/// The code of a write by an exclusive task that is revoked or has ended.
pub const REVOKED: Code = Code::AlreadyExists;

/// The variable that has the path of a task's socket.
pub const SOCKET_VARIABLE: &str = "SKEP_MAPS";

/// What the label `skep.maps` lets a task do with one map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    ReadOnly,
    ReadWrite,
}

impl Access {
    /// Reads `NAME[:ro],...`.
    pub fn parse_list(text: &str) -> Result<BTreeMap<String, Self>, String> {
        let mut maps = BTreeMap::new();
        for item in text.trim_end_matches([',', ' ']).split(',').map(str::trim) {
            // A mistyped `:ro` must not become a part of a name.
            let (name, access) = match item.split_once(':') {
                None => (item, Self::ReadWrite),
                Some((name, "rw")) => (name, Self::ReadWrite),
                Some((name, "ro")) => (name, Self::ReadOnly),
                Some(_) => return Err(format!("{item:.80?} must be the name of a map, with nothing or :ro after it")),
            };
            check_name(name).map_err(|status| status.message)?;
            if name.contains(|it: char| it.is_whitespace() || "*?".contains(it)) {
                return Err(format!("{name:?} is not one map; name each, with commas between them"));
            }
            if maps.insert(name.to_owned(), access).is_some() {
                return Err(format!("it names the map {name:?} twice"));
            }
        }
        Ok(maps)
    }
}

/// A transaction on one map.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MapWrite {
    pub map: String,
    /// The version that each of these keys must have; `None` if it must be absent.
    pub conditions: Vec<(String, Option<Revision>)>,
    /// The new value of each of these keys; `None` removes the key.
    pub edits: BTreeMap<String, Option<Sensitive>>,
    /// The write takes effect only in this term.
    pub fence: Option<Term>,
    /// The write comes from the program that embeds a manager, and is not audited. Only a manager may say so.
    pub is_by_program: bool,
}

impl MapWrite {
    /// Checks the limits that do not depend on the store.
    pub fn check(&self) -> Result<(), Status> {
        check_name(&self.map)?;
        let keys = self.conditions.len().max(self.edits.len());
        if keys > MAX_TRANSACTION_KEYS {
            return Err(invalid(format!("a transaction has {keys} keys, and the limit is {MAX_TRANSACTION_KEYS}")));
        }
        for (key, _) in &self.conditions {
            check_key(key)?;
        }
        let mut bytes = 0;
        for (key, value) in &self.edits {
            check_key(key)?;
            let length = value.as_ref().map_or(0, |value| value.0.len());
            if length > MAX_VALUE_BYTES {
                return Err(invalid(format!(
                    "the value of {key:?} has {length} bytes, and the limit is {MAX_VALUE_BYTES}"
                )));
            }
            bytes += key.len() + length;
        }
        if bytes > MAX_TRANSACTION_BYTES {
            return Err(invalid(format!("a transaction has {bytes} bytes, and the limit is {MAX_TRANSACTION_BYTES}")));
        }
        Ok(())
    }

    /// Whether an earlier attempt that is still on its way may take effect after this one was refused with `code`.
    /// A version never returns, but a key can become absent again, and room can become free.
    pub fn may_overtake_refusal(&self, code: Code) -> bool {
        code == FULL || code == CONDITION_FAILED && self.conditions.iter().any(|(_, version)| version.is_none())
    }
}

pub fn check_name(map: &str) -> Result<(), Status> {
    check_length("the name of a map", map, MAX_NAME_BYTES)
}

pub fn check_key(key: &str) -> Result<(), Status> {
    check_length("a key", key, MAX_KEY_BYTES)
}

fn check_length(noun: &str, text: &str, limit: usize) -> Result<(), Status> {
    if (1..=limit).contains(&text.len()) {
        return Ok(());
    }
    Err(invalid(format!("{noun} has 1 to {limit} bytes, and this one has {}", text.len())))
}

fn invalid(message: String) -> Status {
    Status::new(Code::InvalidArgument, message).with_hint("a map is for settings; keep larger data in a volume")
}

/// An entry as the store has it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct StoredEntry<'a> {
    pub map: &'a str,
    pub key: &'a str,
    pub value: &'a [u8],
    pub version: Revision,
}

impl<'a> StoredEntry<'a> {
    /// The payload is the length of the map's name (u8), the length of the key (u16, little-endian), both, and the value.
    pub fn of(object: &'a Object) -> Option<Self> {
        let Object::Resource(resource) = object else { return None };
        if resource.kind_bytes() != KIND.as_bytes() {
            return None;
        }
        let (&[map_length, low, high], rest) = resource.payload().split_first_chunk()?;
        let (map, rest) = rest.split_at_checked(map_length.into())?;
        let (key, value) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
        Some(Self {
            map: str::from_utf8(map).ok()?,
            key: str::from_utf8(key).ok()?,
            value,
            version: resource.meta.version,
        })
    }
}

impl StoredEntry<'_> {
    /// Returns the entry as `skep map` and a task's socket show it. `value` is null if the bytes are not UTF-8.
    pub fn document(&self) -> serde_json::Value {
        serde_json::json!({
            "key": self.key,
            "version": self.version,
            "value": str::from_utf8(self.value).ok(),
            "value_base64": super::base64::encode(self.value),
        })
    }
}

/// What `skep map ls` wants to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListRequest {
    Maps,
    /// The keys of `map` that begin with `prefix`. A value of more than `longest_value` bytes is left out.
    Keys {
        map: String,
        prefix: String,
        longest_value: u32,
    },
}

/// The answer to a [`ListRequest`], at one revision. Only the part that was asked for is filled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub maps: BTreeMap<String, MapSize>,
    pub keys: BTreeMap<String, ListedValue>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapSize {
    pub keys: u64,
    /// The bytes of the keys and the values.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedValue {
    pub version: Revision,
    pub bytes: u64,
    /// It is empty if it was left out.
    pub value: Sensitive,
}

impl ListRequest {
    pub fn map(&self) -> Option<&str> {
        match self {
            Self::Maps => None,
            Self::Keys { map, .. } => Some(map),
        }
    }
}

impl Listing {
    /// Returns the listed keys of `map` in their order.
    pub fn entries<'a>(&'a self, map: &'a str) -> impl Iterator<Item = StoredEntry<'a>> {
        self.keys.iter().map(move |(key, it)| StoredEntry { map, key, value: &it.value.0, version: it.version })
    }

    /// Adds what `request` wants to know of `entry`, and returns about how many bytes that takes.
    pub fn add(&mut self, request: &ListRequest, entry: StoredEntry<'_>) -> usize {
        const ROW_BYTES: usize = 32;
        match request {
            ListRequest::Maps => {
                let size = self.maps.entry(entry.map.to_owned()).or_default();
                size.keys += 1;
                size.bytes += (entry.key.len() + entry.value.len()) as u64;
                if size.keys == 1 { ROW_BYTES + entry.map.len() } else { 0 }
            }
            ListRequest::Keys { map, prefix, longest_value } if entry.map == map && entry.key.starts_with(prefix) => {
                let value = if entry.value.len() <= *longest_value as usize { entry.value } else { &[] };
                let bytes = entry.value.len() as u64;
                let listed = ListedValue { version: entry.version, bytes, value: Sensitive(value.to_vec()) };
                self.keys.insert(entry.key.to_owned(), listed);
                ROW_BYTES + entry.key.len() + value.len()
            }
            ListRequest::Keys { .. } => 0,
        }
    }
}

/// The resource of an entry whose name and key have been checked. `id` is its [`id`].
pub fn resource(id: ObjectId, meta: Meta, map: &str, key: &str, value: &[u8]) -> Object {
    let [low, high] = (key.len() as u16).to_le_bytes();
    let payload = [&[map.len() as u8, low, high], map.as_bytes(), key.as_bytes(), value].concat();
    // Resources share one namespace. No user's name starts with a space.
    let name = format!(" {:028x}", id.0 & !TAG_MASK);
    Object::Resource(PackedResource::new(id, meta, (&name, KIND, &payload), BTreeMap::new(), BTreeMap::new()))
}

pub fn id(map: &str, key: &str) -> ObjectId {
    let of_key = hash(&[&[map.len() as u8], map.as_bytes(), key.as_bytes()].concat());
    ObjectId(ids_of(map).start().0 | of_key & KEY_MASK)
}

/// The ids of a map's entries. Another map may share them.
pub fn ids_of(map: &str) -> RangeInclusive<ObjectId> {
    let first = TAG | hash(map.as_bytes()) & !TAG_MASK & !KEY_MASK;
    ObjectId(first)..=ObjectId(first | KEY_MASK)
}

/// The ids of all entries. Another resource may have one by chance.
pub const ALL_IDS: RangeInclusive<ObjectId> = ObjectId(TAG)..=ObjectId(TAG | !TAG_MASK);

/// Returns the watch of the entries of one map, or of all. It may bring those of another map too.
pub fn watch_request(map: Option<&str>, from: Option<(Lineage, Revision)>) -> WatchRequest {
    let name_prefix = |map| format!(" {:08x}", (ids_of(map).start().0 & !TAG_MASK) >> KEY_BITS);
    let name_prefixes = map.map(name_prefix).into_iter().collect();
    let filter = Filter { kinds: vec![KIND.to_owned()], name_prefixes, ..Filter::default() };
    WatchRequest { from, kinds: vec![Kind::Resource], filter, ..WatchRequest::default() }
}

/// Whether a watch with this filter asks for entries.
pub fn is_asked_for(filter: &Filter) -> bool {
    filter.kinds.iter().any(|kind| kind == KIND)
}

fn hash(bytes: &[u8]) -> u128 {
    u128::from_le_bytes(*digest(&SHA256, bytes).as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// The top 16 bits of every entry's id.
const TAG: u128 = 0x6d61 << 112;
const TAG_MASK: u128 = 0xffff << 112;
/// Two of a million keys share an id in fewer than one of 10^12 maps. The second is then refused.
const KEY_BITS: u32 = 80;
const KEY_MASK: u128 = (1 << KEY_BITS) - 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_whose_reason_can_pass_leaves_an_earlier_attempt_open() {
        for (versions, is_open) in [(vec![Some(Revision(3))], false), (vec![Some(Revision(3)), None], true)] {
            let conditions = versions.into_iter().map(|version| ("key".to_owned(), version)).collect();
            let write = MapWrite { conditions, ..MapWrite::default() };
            assert_eq!(write.may_overtake_refusal(CONDITION_FAILED), is_open);
            assert!(write.may_overtake_refusal(FULL));
            assert!(!write.may_overtake_refusal(Code::InvalidArgument));
        }
    }

    #[test]
    fn a_slip_in_the_label_grants_nothing() {
        let both = [("badges".to_owned(), Access::ReadOnly), ("doors".to_owned(), Access::ReadWrite)];
        assert_eq!(Access::parse_list("doors:rw, badges:ro,"), Ok(both.into()));
        for text in
            ["", ",", "doors,,badges", "doors:r", "doors:RO", "doors:ro:ro", ":ro", "a b", "*", "doors,doors:ro"]
        {
            assert!(Access::parse_list(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_entry_keeps_its_id_and_its_bytes() {
        let id = id("settings", "mode");
        assert_eq!(format!("{:032x}", { id.0 }), "6d61a7af7e7e735af888271fd85d8692");
        let object = resource(id, Meta::default(), "settings", "mode", b"eco");
        let Object::Resource(stored) = &object else { panic!("it is a resource") };
        assert_eq!(stored.payload(), b"\x08\x04\x00settingsmodeeco");
        assert!(stored.name().starts_with(&watch_request(Some("settings"), None).filter.name_prefixes[0]));
        let entry = StoredEntry::of(&object).unwrap();
        assert_eq!((entry.map, entry.key, entry.value), ("settings", "mode", &b"eco"[..]));
    }
}
