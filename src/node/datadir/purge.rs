//! Deletes a node's files from its data directory, which may be a disk that holds other files too.

use std::fs;
use std::path::Path;

use super::NODE_FILE;
use super::entries::{HARMLESS, OURS};
use super::replace::NEXT_LOG;
use super::retired::RETIRED;
use skep_base::sys::order::Order as _;
use skep_base::sys::tree;
use skep_manager::images::blobs::BLOBS_DIR;
use skep_worker::oci::bundle::{IMAGES_DIR, VOLUMES_DIR};

/// Returns a warning for each entry that is not deleted. Also removes the directory, if it is then empty and not a
/// mount point.
pub fn purge(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| name != "lost+found");
    // Delete `node.json` last, so that an interrupted purge can be repeated.
    names.order_by_key(|name| name == NODE_FILE);
    let has_node = dir.join(NODE_FILE).exists();
    let remove = |name: &String| match dir.join(name) {
        path if is_ours(name, has_node) => Some(format!("{} stays: {}", path.display(), tree::remove(&path).err()?)),
        path => Some(format!("{} stays: skep did not make it", path.display())),
    };
    let warnings = names.iter().filter_map(remove).collect();
    let _ = fs::remove_dir(dir);
    warnings
}

/// Whether skep created `name`. Without `node.json`, only the leftovers of a failed first start count, because other
/// programs also use names such as `pki` and `containers`.
fn is_ours(name: &str, has_node: bool) -> bool {
    let name = name.strip_prefix('.').and_then(|it| it.strip_suffix(".new")).unwrap_or(name);
    let is_log = name == NEXT_LOG || [RETIRED, "raft.before-recover-"].iter().any(|start| name.starts_with(start));
    if is_log || OURS.contains(&name) || ["containers", "networks", BLOBS_DIR, IMAGES_DIR, VOLUMES_DIR].contains(&name)
    {
        has_node
    } else {
        HARMLESS.contains(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_a_node_are_deleted() {
        let kept = |names: &'static str| {
            let dir = tempfile::tempdir().unwrap();
            for name in names.split(' ') {
                fs::write(dir.path().join(name), "").unwrap();
            }
            let warnings = purge(dir.path());
            let kept: Vec<&str> = names.split(' ').filter(|name| dir.path().join(name).exists()).collect();
            assert_eq!(warnings.len(), kept.len());
            kept.join(" ")
        };
        assert_eq!(kept("node.json pki raft.removed-1 .peers.json.new networks raft.tar photos"), "raft.tar photos");
        assert_eq!(kept("LOCK shim pki containers"), "pki containers");
    }
}
