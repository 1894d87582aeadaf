//! The capabilities of a container.

use std::collections::BTreeSet;
use std::io;

use rustix::thread::CapabilitySet;
use skep_base::sys::error::Context as _;

/// Docker's default with the spec's changes, as names like `CAP_CHOWN`. `ALL` stands for those that are `available`.
///
/// As in Docker, a capability that is both added and dropped by name is added.
pub fn resolve(add: &[String], drop: &[String], available: CapabilitySet) -> io::Result<BTreeSet<String>> {
    let (adds_all, added) = parse(add)?;
    let (drops_all, dropped) = parse(drop)?;
    let chosen = match (adds_all, drops_all) {
        (true, _) => available - dropped,
        (false, true) => added,
        (false, false) => (DEFAULT - dropped) | added,
    };
    Ok(chosen.iter_names().map(|(name, _)| format!("CAP_{name}")).collect())
}

/// Whether the list has `ALL`, and the others.
fn parse(names: &[String]) -> io::Result<(bool, CapabilitySet)> {
    names.iter().try_fold((false, CapabilitySet::empty()), |(has_all, set), name| {
        match name.to_ascii_uppercase().trim_start_matches("CAP_") {
            "ALL" => Ok((true, set)),
            bare => {
                Ok((has_all, set | CapabilitySet::from_name(bare).context(format!("unknown capability {name:.40?}"))?))
            }
        }
    })
}

/// CHOWN, DAC_OVERRIDE, FOWNER, FSETID, KILL, SETGID, SETUID, SETPCAP, NET_BIND_SERVICE, NET_RAW, SYS_CHROOT, MKNOD,
/// AUDIT_WRITE and SETFCAP.
const DEFAULT: CapabilitySet = CapabilitySet::from_bits_retain(0xa804_25fb);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_and_drops_combine_as_in_docker() {
        let check = |add: &str, drop: &str| {
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            let names = resolve(&words(add), &words(drop), CapabilitySet::KILL | CapabilitySet::BPF);
            names.map(|names| names.into_iter().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(check("net_admin", "ALL").unwrap(), "CAP_NET_ADMIN");
        assert_eq!(check("all", "CAP_KILL").unwrap(), "CAP_BPF");
        assert_eq!(check("KILL", "KILL").unwrap(), check("", "").unwrap());
        assert_eq!(check("", "MKNOD").map(|names| names.split(' ').count()).unwrap(), 13);
        assert!(check("FLY", "").is_err());
    }
}
