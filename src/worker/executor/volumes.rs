//! Checks the options of a volume, and compares those of one that exists with those that a task asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use skep_base::types::workload::volumes::given::ORIGIN_LABEL;
use skep_base::types::workload::volumes::system::is_bind;

/// A node has no directory that a relative device could mean.
pub fn check_device(options: &BTreeMap<String, String>) -> io::Result<()> {
    match options.get("device").filter(|device| is_bind(options) && !device.starts_with('/')) {
        Some(device) => bail!("the volume's device {device:.80?} is not an absolute path"),
        None => Ok(()),
    }
}

/// The options in which the two differ, as each has them.
pub fn difference(found: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> (String, String) {
    let keys = found.keys().chain(wanted.keys()).filter(|key| found.get(*key) != wanted.get(*key)).collect();
    (describe(&keys, found), describe(&keys, wanted))
}

/// The first few options. Everybody who may list tasks reads the message, so it has no passwords.
fn describe(keys: &BTreeSet<&String>, options: &BTreeMap<String, String>) -> String {
    let describe = |key: &&String| match options.get(*key) {
        Some(value) => format!("{:.100}", redact(&format!("{key}={value}"))),
        None => format!("no option {key:.40}"),
    };
    keys.iter().take(3).map(describe).collect::<Vec<_>>().join(" and ")
}

/// Cuts an option after the first name that suggests a secret, as in `o=user=me,password=...`.
fn redact(option: &str) -> String {
    let lowercase = option.to_ascii_lowercase();
    let value_of = |word: &&str| lowercase.find(*word).and_then(|at| Some(at + lowercase[at..].find('=')? + 1));
    match ["pass", "secret", "key", "token"].iter().filter_map(value_of).min() {
        Some(end) => format!("{}***", &option[..end]),
        None => option.to_owned(),
    }
}

/// Whether skep has added this label to a volume, so that nobody misses it on a volume that exists.
pub fn is_own_label(key: &str) -> bool {
    [STACK_LABEL, ORIGIN_LABEL].contains(&key)
}

/// `stack deploy` adds it by itself.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
