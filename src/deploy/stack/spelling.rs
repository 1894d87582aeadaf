//! Warns of relative mount sources that mean one thing on a Mac, which ignores case, and another on Linux.
//!
//! The spelling is never corrected, because a writable path is identified by its name: `./Data` and `./data` are two
//! places on a node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Stack;
use super::node::Warnings;
use skep_base::sys::file_names::other_spelling;

/// Warns of each source that the disk, or another source, spells in another case.
pub(super) fn check(stack: &Stack, warnings: &mut Warnings) {
    let Some(directory) = stack.directory.as_deref().map(Path::new) else { return };
    let mut by_lower_case = BTreeMap::new();
    for source in &stack.relative_sources {
        let Ok(relative) = Path::new(source).strip_prefix(directory) else { continue };
        let written = relative.display().to_string();
        let on_disk = spelling_on_disk(directory, relative);
        if on_disk != relative {
            let on_disk = on_disk.display();
            warnings.push(format!("./{written} is spelled ./{on_disk} on this disk, and on Linux those are two paths"));
        } else if let Some(other) = by_lower_case.insert(written.to_lowercase(), written.clone())
            && !directory.join(relative).exists()
        {
            warnings.push(format!("./{other} and ./{written} differ only in case, and on a node they are two paths"));
        }
    }
}

/// Returns `relative` with the case that each of its existing parts has below `directory`.
fn spelling_on_disk(directory: &Path, relative: &Path) -> PathBuf {
    let mut spelled = PathBuf::new();
    for part in relative {
        let name = part.to_string_lossy();
        let listed = other_spelling(&directory.join(&spelled), &name);
        spelled.push(listed.as_deref().unwrap_or(&name));
    }
    spelled
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::tests::compose_stack;

    /// Returns the warnings for a project that has the directory `config`, and mounts `sources`.
    fn warnings_for(sources: &[&str]) -> String {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("config")).unwrap();
        let mut stack = compose_stack("services: {a: {image: i}}");
        stack.directory = Some(dir.path().display().to_string());
        stack.relative_sources = sources.iter().map(|source| dir.path().join(source).display().to_string()).collect();
        let mut warnings = Warnings::default();
        check(&stack, &mut warnings);
        warnings.messages().concat()
    }

    #[test]
    fn a_source_that_only_a_mac_would_find_is_named() {
        assert_eq!(warnings_for(&["config/app.conf", "data"]), "");
        assert!(warnings_for(&["Config/app.conf"]).contains("./Config/app.conf is spelled ./config/app.conf"));
        assert!(warnings_for(&["data", "Data"]).contains("./Data and ./data differ only in case"));
    }
}
