//! Images that were pushed to the managers. The store has their names and digests, and each manager's disk their blobs.

use serde::{Deserialize, Serialize};

use super::image;
use crate::types::ObjectId;
use crate::types::object::Task;
use crate::types::record::{self, Record};

/// The label with which a manager tells a node the digest of a task's pushed image. It is not stored.
pub const TASK_LABEL: &str = "skep.pushed-image";
/// The registry in the names of stacks' images. `.alt` is reserved for names outside DNS.
const STACKS: &str = "skep.alt";
/// Why a node or a client has no image of a name that [`is_reserved`].
pub const NOT_PUSHED: &str = "it has not been pushed to this swarm, and no registry has the names under skep.alt";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedImage {
    /// With its tag, as Docker shows it.
    pub name: String,
    /// Newest first. The name stands for the first, and services may still run the others.
    pub versions: Vec<Version>,
}

/// Also sent as bincode in a released call, so it can gain no field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Of its manifest or index.
    pub digest: String,
    pub media_type: String,
    /// Such as `linux/arm/v7`.
    pub platforms: Vec<String>,
    /// All blobs, including the manifest.
    pub blobs: Vec<Blob>,
    pub pushed_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    pub digest: String,
    pub size: u64,
}

/// One version in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSummary {
    pub name: String,
    pub digest: String,
    pub media_type: String,
    pub manifest_bytes: u64,
    pub platforms: Vec<String>,
    pub size_bytes: u64,
    pub pushed_ms: u64,
    /// A later push has taken its name.
    pub is_replaced: bool,
    /// The services that run it, or would after a rollback.
    pub services: Vec<String>,
}

impl PushedImage {
    /// The version that a reference with this image's name means.
    pub fn version(&self, reference: &str) -> Option<&Version> {
        let wanted = image::split(reference).1;
        self.versions.iter().find(|version| wanted.is_none_or(|digest| digest == version.digest))
    }
}

impl Record for PushedImage {
    const KIND: &'static str = " skep.image";

    fn key(&self) -> String {
        key(&self.name)
    }
}

/// The key of the record for a reference. All spellings of a name and tag have the same.
pub fn key(reference: &str) -> String {
    image::normalized(image::split(reference).0).to_owned()
}

/// The id of that record.
pub fn id(reference: &str) -> ObjectId {
    record::id(PushedImage::KIND, &key(reference))
}

/// On a node: the digest of the task's image, if that was pushed.
pub fn digest_of(task: &Task) -> Option<&str> {
    task.annotations.labels.get(TASK_LABEL).map(String::as_str)
}

/// The name, without a tag, of the image `name` of a stack. Different arguments never give the same name.
pub fn of_stack(stack: &str, name: &str) -> String {
    format!("{STACKS}/{}/{}", component(stack), component(name))
}

/// The stack for which [`of_stack`] makes the name in this reference.
pub fn stack_of(reference: &str) -> Option<String> {
    let (first, _name) = reference.strip_prefix(STACKS)?.strip_prefix('/')?.split_once('/')?;
    let Some((_, hex)) = first.split_once('.') else { return is_plain(first).then(|| first.to_owned()) };
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    String::from_utf8(bytes.collect::<Option<_>>()?).ok().filter(|stack| component(stack) == first)
}

/// Whether only the managers can have this image. No registry or mirror may be asked for it: one that answers would choose
/// what a stack runs.
pub fn is_reserved(reference: &str) -> bool {
    let host = reference.split_once('/').and_then(|(registry, _)| registry.split(':').next());
    host.is_some_and(|host| host.eq_ignore_ascii_case(STACKS))
}

/// A name that a repository may not have, such as `My_App`, becomes its letters, a dot, and its bytes in hexadecimal. No
/// other result has a dot.
fn component(name: &str) -> String {
    if is_plain(name) {
        return name.to_owned();
    }
    let letters = name.chars().filter(char::is_ascii_alphanumeric).take(16).collect::<String>().to_ascii_lowercase();
    let hex = name.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    format!("{}.{hex}", if letters.is_empty() { "x" } else { &letters })
}

/// Docker's rule for a part of a repository, without the dot.
fn is_plain(name: &str) -> bool {
    let is_letter = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    let is_separator = |it: &str| matches!(it, "_" | "__") || it.bytes().all(|byte| byte == b'-');
    name.starts_with(is_letter) && name.ends_with(is_letter) && name.split(is_letter).all(is_separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_that_are_made_for_a_stack_belong_to_it() {
        assert_eq!(of_stack("my-shop", "web"), "skep.alt/my-shop/web");
        assert_eq!(of_stack("Shop", "web"), "skep.alt/shop.53686f70/web");
        for other in ["shop/web", "skep.alt/shop", "docker.io/skep.alt/shop/web", "skep.alt/x.73686f70/web"] {
            assert_eq!(stack_of(other), None, "{other}");
        }
        assert!(["skep.alt/a", "SKEP.ALT/a/b", "skep.alt:443/a/b:1"].into_iter().all(is_reserved));
        assert!(!["skep.alt", "skep.alt.example/a", "a/skep.alt/b"].into_iter().any(is_reserved));
    }
}
