//! The resource limits of this process.

use std::os::fd::{AsFd, AsRawFd as _};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit on open files to `wanted`, or to the hard limit if that is lower. Returns the resulting limit.
///
/// Shells and service managers set the soft limit to 1024, for programs that use `select`.
pub fn allow_open_files(wanted: u64) -> u64 {
    let before = getrlimit(Resource::Nofile);
    let limit = raised(before, wanted);
    let is_set = limit == before || setrlimit(Resource::Nofile, limit).is_ok();
    let now = if is_set { limit } else { before };
    now.current.unwrap_or(u64::MAX)
}

/// Whether a new descriptor falls in the reserve that clients and workers must not use. The reserve is for the log,
/// snapshots, other managers and the operator. The kernel assigns the lowest free number, so a high number means that
/// few are left.
pub fn is_kept_back(descriptor: &impl AsFd) -> bool {
    let allowed = allow_open_files(0);
    u64::from(descriptor.as_fd().as_raw_fd().unsigned_abs()) >= allowed - RESERVED_DESCRIPTORS.min(allowed / 2)
}

const RESERVED_DESCRIPTORS: u64 = 128;

/// Disables core dumps, which would write this process's keys to disk.
#[cfg(node)]
pub fn forbid_core_dumps() {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};

    // Set the limit to 1, because the kernel ignores a limit of 0 when it pipes dumps to a program. A limit of 1
    // disables piped dumps, and is too small for a dump file.
    let limit = Rlimit { current: Some(1), ..getrlimit(Resource::Core) };
    // `setrlimit` fails if the hard limit is 0. Clearing the dumpable flag is only the fallback, because it also hides
    // /proc/PID/fd from the process's own user.
    let result = setrlimit(Resource::Core, limit).or_else(|_| set_dumpable_behavior(DumpableBehavior::NotDumpable));
    if let Err(error) = result {
        warn!("cannot disable core dumps: {error}");
    }
}

/// Raises the soft limit to `wanted`, capped by the hard limit.
fn raised(limit: Rlimit, wanted: u64) -> Rlimit {
    let allowed = limit.maximum.map_or(wanted, |maximum| wanted.min(maximum));
    Rlimit { current: limit.current.map(|current| current.max(allowed)), ..limit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_raised_as_far_as_its_maximum_and_never_lowered() {
        let check = |current, maximum, wanted| raised(Rlimit { current, maximum }, wanted).current;
        assert_eq!(check(Some(1024), Some(4096), 2000), Some(2000));
        assert_eq!(check(Some(1024), Some(4096), 65_536), Some(4096));
        assert_eq!(check(Some(1024), None, 65_536), Some(65_536));
        assert_eq!(check(Some(1024), Some(4096), 10), Some(1024));
        assert_eq!(check(None, None, 65_536), None);
        // Asking for 0 only reads the current limit.
        assert!(allow_open_files(0) > 0);
    }

    #[test]
    #[cfg(node)]
    fn core_dumps_are_forbidden_in_a_way_that_also_holds_for_pipes() {
        forbid_core_dumps();
        let is_undumpable = rustix::process::dumpable_behavior() == Ok(rustix::process::DumpableBehavior::NotDumpable);
        assert!(getrlimit(Resource::Core).current == Some(1) || is_undumpable);
    }
}
