//! Finds HAProxy, and finds out what that version can do on this machine.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::config::Capacity;
use super::options::Abilities;
use crate::linux::{programs, user};
use skep_base::sys::child::find_program;
use skep_base::sys::limits::allow_open_files;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault};

/// An installed HAProxy that is fit for use.
#[derive(Clone, Debug)]
pub struct Program {
    pub file: ProgramFile,
    pub version: String,
    pub capacity: Capacity,
    pub abilities: Abilities,
}

/// Identifies the HAProxy binary. The value changes when the package is upgraded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramFile {
    pub path: PathBuf,
    inode: u64,
    /// The time of the inode's last change, in seconds.
    changed: i64,
}

impl ProgramFile {
    pub fn find() -> Option<Self> {
        let path = find_program(NAME).ok()?;
        let metadata = std::fs::metadata(&path).ok()?;
        Some(Self { path, inode: metadata.ino(), changed: metadata.ctime() })
    }
}

impl Program {
    /// Runs the binary to learn its version and features. `file` is `None` if HAProxy is not installed.
    pub fn probe(file: Option<ProgramFile>) -> Result<Self, EntryFault> {
        let Some(file) = file else {
            return Err(EntryFault {
                cause: EntryCause::ProgramMissing,
                detail: "haproxy is not installed".to_owned(),
            });
        };
        user::check_privileges()
            .map_err(|error| EntryFault { cause: EntryCause::NotPermitted, detail: error.to_string() })?;

        let unfit = |error: io::Error| EntryFault { cause: EntryCause::ProgramUnfit, detail: error.to_string() };
        let build_info = programs::run_within(NAME, &["-vv"], "", TIMEOUT).map_err(unfit)?;
        let version = check_version(&build_info).map_err(unfit)?;
        let abilities = Abilities::of(&build_info, &version);

        let machine = rustix::system::sysinfo();
        let memory_bytes = (machine.totalram as u64).saturating_mul(machine.mem_unit.into());
        let capacity = Capacity {
            connections: connections(allow_open_files(0), memory_bytes),
            connections_with_login: connections(allow_open_files(0), memory_bytes / 2),
            threads: std::thread::available_parallelism().map_or(1, |count| count.get().min(MAX_THREADS)),
            has_idle_close: accepts("option idle-close-on-response"),
            resets_cut_streams: abilities.resets_cut_streams,
            lenient_option: if accepts(LENIENT) { LENIENT } else { "option accept-invalid-http-response" },
            has_websocket_choice: accepts("default-server ws h1"),
        };
        Ok(Self { file, version, capacity, abilities })
    }
}

/// Returns the path of a library that the process still runs, although its file was replaced or deleted.
pub fn replaced_library(pid: i32) -> Option<String> {
    let maps = std::fs::read(format!("/proc/{pid}/maps")).ok()?;
    String::from_utf8_lossy(&maps).lines().find_map(deleted_library).map(str::to_owned)
}

/// Reads one line in the format of proc_pid_maps(5). Shared memory and the code of a JIT compiler are marked as deleted
/// from the start, so only the code of shared objects counts.
fn deleted_library(line: &str) -> Option<&str> {
    let line = line.strip_suffix(" (deleted)")?;
    let (fields, path) = line.split_at(line.find('/')?);
    let is_library = fields.contains(" r-xp ") && path.contains(".so") && !path.starts_with("/memfd:");
    is_library.then_some(path)
}

/// Whether HAProxy accepts this line in a `listen` section. HAProxy only checks the configuration, and binds no port.
fn accepts(line: &str) -> bool {
    let configuration = format!("listen probe\n mode http\n bind 127.0.0.1:80\n timeout client 1s\n {line}\n");
    programs::run_within(NAME, &["-c", "-f", "/proc/self/fd/0"], &configuration, TIMEOUT).is_ok()
}

/// Returns the numbers of a version such as `2.6.12`.
fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|number| number.parse().ok()).collect()
}

/// Returns the version from the output of `haproxy -vv`, or why skep cannot use that build.
fn check_version(text: &str) -> io::Result<String> {
    // The output begins like `HAProxy version 2.6.12-1+deb12u1`. The part after the hyphen is dropped.
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let full_version = match words.iter().position(|word| *word == "version") {
        Some(index) => words.get(index + 1).copied().unwrap_or_default(),
        None => "",
    };
    let version = full_version.split('-').next().unwrap_or_default();

    let [major, minor, ..] = numbers(version)[..] else {
        bail!("`haproxy -vv` names no version");
    };
    if (major, minor) < (2, 4) {
        bail!("HAProxy {version:.20} is too old: skep needs 2.4 or later");
    }

    // The output lists each feature of the build with a plus sign, such as `+OPENSSL`.
    for feature in ["OPENSSL", "THREAD", "LIBCRYPT"] {
        let has_feature = words.iter().any(|word| word.strip_prefix('+') == Some(feature));
        if !has_feature {
            bail!("HAProxy {version:.20} was built without USE_{feature}");
        }
    }
    Ok(format!("{version:.20}"))
}

/// Returns the limit of client connections. A client takes two descriptors, and about 128 KiB while it is active. All
/// clients together may use half of the memory.
fn connections(open_files: u64, memory_bytes: u64) -> u64 {
    let by_descriptors = open_files.saturating_sub(256) / 2;
    let by_memory = memory_bytes / 2 / (128 << 10);
    by_descriptors.min(by_memory).clamp(16, 50_000)
}

const NAME: &str = "haproxy";
const LENIENT: &str = "option accept-unsafe-violations-in-http-response";
/// The most threads of HAProxy. Each has memory pools of its own, and all share one lock for the log.
const MAX_THREADS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_incomplete_haproxy_is_unfit() {
        let check = |version, features| {
            check_version(&format!("HAProxy version {version} 2026/10/17\nFeature list : {features}"))
        };
        let all = "+LIBCRYPT +OPENSSL +THREAD";
        assert_eq!(check("2.4.0-1ubuntu", all).unwrap(), "2.4.0");
        assert_eq!(check("3.10-dev2", all).unwrap(), "3.10");
        assert!(check("2.2.9-2", all).is_err_and(|why| why.to_string().contains("too old")));
        assert!(check("3.0.1", "+LIBCRYPT -OPENSSL +THREAD").is_err_and(|why| why.to_string().contains("USE_OPENSSL")));
        assert!(check_version("").is_err());
    }

    #[test]
    fn only_the_code_of_a_deleted_shared_object_is_a_replaced_library() {
        let check = |mode: &str, name: &str| {
            deleted_library(&format!("7f00-7f10 {mode} 0001f000 fe:01 1234     {name}")).map(str::to_owned)
        };
        assert_eq!(check("r-xp", "/my lib/libssl.so.3 (deleted)").as_deref(), Some("/my lib/libssl.so.3"));
        assert_eq!(check("r-xp", "/lib/libssl.so.3"), None);
        assert_eq!(check("r--p", "/etc/ld.so.cache (deleted)"), None);
        assert_eq!(check("rw-s", "/dev/zero (deleted)"), None);
        assert_eq!(check("r-xp", "/memfd:jit.so (deleted)"), None);
    }

    #[test]
    fn the_connections_fit_the_descriptors_and_the_memory() {
        assert_eq!(
            [connections(1024, 8 << 30), connections(1 << 18, 512 << 20), connections(1 << 18, 1 << 40)],
            [384, 2048, 50_000]
        );
    }
}
