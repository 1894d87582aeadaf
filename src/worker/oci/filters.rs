//! Keeps the seccomp filters that crun has compiled, because compiling one takes a quarter of a container's start.
//!
//! A launcher calls [`find`]. If no filter is kept for its profile, crun compiles one, and the shim then calls [`keep`].
//! Later containers get those very bytes in an annotation. Their configuration still has the profile, so a runtime that ignores
//! the annotation compiles the same filter again.
//!
//! crun has a cache of its own (`src/libcrun/seccomp.c`), which is not enough. Before 1.14 it needs libgcrypt, and Debian 12's build
//! lacks it. Its key leaves out the `errnoRet` of rules. Its files are not synced, and its key stays the same after a loss of power.
//!
//! Invariants: a filter is used only in the boot that compiled it, so no file needs a sync. A kept filter is a copy, and no process
//! of a container ever has it open.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::bundle::{Bundle, RUNTIME_STATE};
use super::seccomp::Profile;
use crate::linux::procfs::boot_id;
use skep_base::image::digest::{Digest, Hasher};
use skep_base::types::{ObjectId, base64};

/// Takes a compiled filter in base64 (crun(1), since 0.18).
pub const ANNOTATION: &str = "run.oci.seccomp_bpf_data";

/// Returns the value of [`ANNOTATION`] for this profile. Without one, it leaves a note in the bundle for [`keep`].
///
/// It also tags the profile with its key, which so becomes a part of crun's key. Otherwise two containers that start at the same
/// time could share a filter through crun's cache, although their profiles differ.
pub fn find(Bundle(dir): Bundle<'_>, crun: &Path, profile: &mut Profile) -> Option<String> {
    let _ = fs::remove_file(dir.join(WANTED));
    let key = key(&boot_id(), &[crun, Path::new(LIBRARIES)], profile)?;
    profile.tag(key.hex().to_owned());
    let filters = dir.join(FILTERS);
    if let Ok(filter) = fs::read(filters.join(key.hex()))
        && is_filter(&filter)
    {
        return Some(base64::encode(&filter));
    }
    // Otherwise crun might take the filter from its own cache, and not compile it.
    remove_files(&dir.join(RUNTIME_STATE).join(CACHE_OF_CRUN));
    if fs::read_dir(&filters).is_ok_and(|entries| entries.count() >= MAX_FILTERS) {
        remove_files(&filters);
    }
    // Without the note, the next container compiles the filter too.
    let _ = fs::write(dir.join(WANTED), key.hex());
    None
}

/// Keeps the filter of a container that has just started, if its launcher has found none. Only the shim's loop calls this.
pub fn keep(Bundle(dir): Bundle<'_>, task: ObjectId) -> io::Result<()> {
    let note = fs::read_to_string(dir.join(WANTED)).unwrap_or_default();
    let Some(key) = Digest::from_hex(&note) else { return Ok(()) };
    let filter = fs::read(dir.join(RUNTIME_STATE).join(task.to_string()).join(COMPILED))?;
    let filters = dir.join(FILTERS);
    let staged = filters.join("new");
    fs::create_dir_all(&filters)?;
    fs::write(&staged, filter)?;
    fs::rename(staged, filters.join(key.hex()))
}

/// Names all that a filter depends on. An upgrade changes the `compilers`, and may teach them further system calls.
fn key(boot_id: &str, compilers: &[&Path], profile: &Profile) -> Option<Digest> {
    let mut hasher = Hasher::default();
    hasher.update(boot_id.as_bytes());
    for path in compilers {
        let version = match fs::metadata(path) {
            Ok(file) => format!(" {}:{}:{}.{} ", file.dev(), file.ino(), file.ctime(), file.ctime_nsec()),
            Err(_) => " none ".to_owned(),
        };
        hasher.update(version.as_bytes());
    }
    hasher.update(&serde_json::to_vec(profile).ok()?);
    Some(hasher.finish())
}

const fn is_filter(bytes: &[u8]) -> bool {
    !bytes.is_empty() && bytes.len().is_multiple_of(INSTRUCTION_BYTES)
}

/// The directory stays, because another process may be about to add a file.
fn remove_files(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // Another launcher may have removed it.
        let _ = fs::remove_file(entry.path());
    }
}

/// From a task's directory.
const FILTERS: &str = "../../filters";
/// In a bundle. It holds the key of the filter that crun compiles for this container.
const WANTED: &str = "filter-key";
/// In crun's state of a container.
const COMPILED: &str = "seccomp.bpf";
/// In crun's state of all containers.
const CACHE_OF_CRUN: &str = ".cache/seccomp";
/// `ldconfig` writes this file anew after each upgrade of a library, and so also of libseccomp.
const LIBRARIES: &str = "/etc/ld.so.cache";
/// A filter takes about 6 KB. Most nodes need one or two in each boot.
const MAX_FILTERS: usize = 64;
/// The size of a `struct sock_filter`.
const INSTRUCTION_BYTES: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a container whose crun would compile its profile to `compiled`. Returns the filter that it is given instead.
    fn start(shim: &Path, profile: &Profile, compiled: &[u8]) -> Option<Vec<u8>> {
        let task = ObjectId(1);
        let dir = shim.join("tasks/1");
        let state = shim.join("runtime").join(task.to_string());
        fs::create_dir_all(&dir).unwrap();
        fs::create_dir_all(&state).unwrap();
        let found = find(Bundle(&dir), &shim.join("crun"), &mut profile.clone());
        fs::write(state.join(COMPILED), compiled).unwrap();
        keep(Bundle(&dir), task).unwrap();
        found.map(|text| base64::decode(&text).unwrap())
    }

    fn denying_with(errno: usize) -> Profile {
        let rule = format!(r#"{{"names": ["mkdir"], "action": "SCMP_ACT_ERRNO", "errnoRet": {errno}}}"#);
        let json = format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rule}]}}"#);
        Profile::custom(json.as_bytes(), &[].into(), (6, 1)).unwrap()
    }

    #[test]
    fn a_filter_serves_only_its_own_profile() {
        let shim = tempfile::tempdir().unwrap();
        let admin = Profile::standard(&["CAP_SYS_ADMIN".to_owned()].into());
        let profiles = [Profile::standard(&[].into()), admin, denying_with(1), denying_with(2)];
        for (byte, profile) in (1..).zip(&profiles) {
            assert_eq!(start(shim.path(), profile, &[byte; 8]), None);
        }
        for _ in 0..2 {
            for (byte, profile) in (1..).zip(&profiles) {
                assert_eq!(start(shim.path(), profile, &[0; 8]), Some(vec![byte; 8]));
            }
        }
    }

    #[test]
    fn profiles_that_differ_only_in_an_error_number_differ_in_a_name_for_crun() {
        let dir = tempfile::tempdir().unwrap();
        let bundle = dir.path().join("tasks/1");
        let tags = [1, 2].map(|errno| {
            let mut profile = denying_with(errno);
            find(Bundle(&bundle), Path::new("crun"), &mut profile);
            serde_json::to_value(&profile).unwrap()["syscalls"][1].clone()
        });
        assert_ne!(tags[0]["names"], tags[1]["names"]);
        assert!(tags.iter().all(|tag| tag["action"] == "SCMP_ACT_ALLOW" && tag["errnoRet"].is_null()));
    }

    #[test]
    fn a_filter_is_compiled_again_after_a_boot_or_an_upgrade() {
        let shim = tempfile::tempdir().unwrap();
        let profile = denying_with(1);
        assert_ne!(key("one", &[], &profile), key("two", &[], &profile));
        let cache = shim.path().join("runtime").join(CACHE_OF_CRUN);
        fs::create_dir_all(&cache).unwrap();
        for version in [1, 2] {
            fs::write(shim.path().join("crun.new"), "").unwrap();
            fs::rename(shim.path().join("crun.new"), shim.path().join("crun")).unwrap();
            fs::write(cache.join("stale"), "").unwrap();
            assert_eq!(start(shim.path(), &profile, &[version; 8]), None);
            assert!(!cache.join("stale").exists());
            assert_eq!(start(shim.path(), &profile, &[0; 8]), Some(vec![version; 8]));
        }
    }

    #[test]
    fn a_damaged_filter_is_replaced() {
        let shim = tempfile::tempdir().unwrap();
        for compiled in ["", "short", "complete"] {
            assert_eq!(start(shim.path(), &denying_with(1), compiled.as_bytes()), None);
        }
        assert_eq!(start(shim.path(), &denying_with(1), b""), Some(b"complete".to_vec()));
    }

    #[test]
    fn the_number_of_filters_is_bounded() {
        let shim = tempfile::tempdir().unwrap();
        for errno in 0..=MAX_FILTERS {
            start(shim.path(), &denying_with(errno), &[1; 8]);
        }
        assert_eq!(fs::read_dir(shim.path().join("filters")).unwrap().count(), 1);
    }
}
