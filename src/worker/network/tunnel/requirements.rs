//! What a node needs for a tunnel. Each error says what is missing, and which package has it.

use std::io;
use std::sync::LazyLock;

use crate::network::overlay;
use skep_base::sys::child::find_program;
use skep_transport::links;

/// Checks the shim that is about to build a tunnel.
pub(super) fn check() -> io::Result<()> {
    overlay::check_requirements(WHO_NEEDS)?;
    check_wireguard(links::has_wireguard)
}

/// Checks the machine from the daemon, which does so every few seconds and starts no program for it.
pub fn foresee() -> io::Result<()> {
    // The kernel runs modprobe each time that it is asked for a missing module.
    static HAS_MODULE: LazyLock<bool> = LazyLock::new(links::has_wireguard);
    // An installed daemon is root without capabilities. Its shim has them.
    if rustix::process::geteuid().is_root() {
        overlay::check_programs(WHO_NEEDS)?;
    } else {
        overlay::check_requirements(WHO_NEEDS)?;
    }
    check_wireguard(|| *HAS_MODULE)
}

fn check_wireguard(has_module: impl FnOnce() -> bool) -> io::Result<()> {
    let can_make_device = find_program(PROGRAM).is_ok() || has_module();
    match (find_program("wg").is_ok(), can_make_device) {
        (true, true) => Ok(()),
        (true, false) => bail!("{NO_WIREGUARD}"),
        (false, true) => bail!("it lacks `wg`: install wireguard-tools"),
        (false, false) => bail!("it lacks `wg`: install wireguard-tools and wireguard-go"),
    }
}

pub(super) const PROGRAM: &str = "wireguard-go";
pub(super) const NO_WIREGUARD: &str = "its kernel has no WireGuard: install wireguard-go";
const WHO_NEEDS: &str = "encryption needs";
