//! What the system allows this process.

use std::os::fd::{AsFd, AsRawFd as _};

use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit};

/// Lets this process open `wanted` files and sockets at a time, or as many as it may: shells and service managers begin with
/// 1024 for the sake of programs that use `select`. Gives what is allowed now; where it is too few, opening one fails.
pub fn allow_open_files(wanted: u64) -> u64 {
    let before = getrlimit(Resource::Nofile);
    let limit = raised(before, wanted);
    let is_set = limit == before || setrlimit(Resource::Nofile, limit).is_ok();
    let now = if is_set { limit } else { before };
    now.current.unwrap_or(u64::MAX)
}

/// Whether a new descriptor of the daemon is one of the last, which clients and workers must leave to the log, snapshots,
/// other managers and the operator. The system gives out the lowest free number, so the last ones are the highest.
pub(crate) fn is_kept_back(descriptor: &impl AsFd) -> bool {
    let allowed = allow_open_files(0);
    u64::from(descriptor.as_fd().as_raw_fd().unsigned_abs()) >= allowed - KEPT_BACK.min(allowed / 2)
}

const KEPT_BACK: u64 = 128;

/// Keeps the memory of this process, with the keys in it, from being written to a disk when it crashes.
pub fn forbid_core_dumps() {
    // The kernel ignores a limit of 0 when it pipes dumps to a program. A limit of 1 stops those too, and no file fits into it.
    let limit = Rlimit { current: Some(1), ..getrlimit(Resource::Core) };
    // The hard limit may be 0. The flag is second choice, because it also hides /proc/PID/fd from the process's own user.
    let result = setrlimit(Resource::Core, limit).or_else(|_| set_dumpable_behavior(DumpableBehavior::NotDumpable));
    if let Err(error) = result {
        warn!("cannot disable core dumps: {error}");
    }
}

/// `limit`, raised to `wanted` as far as its maximum lets it.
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
        // Whatever it is here, this asks for nothing.
        assert!(allow_open_files(0) > 0);
    }

    #[test]
    fn core_dumps_are_forbidden_in_a_way_that_also_holds_for_pipes() {
        forbid_core_dumps();
        let is_undumpable = rustix::process::dumpable_behavior() == Ok(DumpableBehavior::NotDumpable);
        assert!(getrlimit(Resource::Core).current == Some(1) || is_undumpable);
    }
}
