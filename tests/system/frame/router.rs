//! The router between two guests in different subnets and the hosts of a [`Lan`].

use std::path::PathBuf;

use super::Lan;

/// It runs on [`Lan::outside`], so it has no way out either.
pub struct Router {
    /// The directory of the sockets on which it exchanges frames with QEMU.
    pub(super) sockets: PathBuf,
}

impl Router {
    /// The first three bytes of the subnet of each guest, as `scripts/vm` has them.
    pub const SUBNETS: [&str; 2] = ["198.51.100", "203.0.113"];

    #[track_caller]
    pub fn start(lan: &Lan) -> Self {
        let outside = &lan.outside;
        outside.write("cable.py", include_str!("cable.py"));
        for (number, subnet) in (1..).zip(Self::SUBNETS) {
            let link = format!("guest{number}");
            outside.spawn(&link, &format!("python3 cable.py {link} router-{number} $PWD/guest-{number}"));
            outside.until(&format!("ip link set {link} up"));
            outside.sh(&format!("ip address add {subnet}.254/24 dev {link}")).ok();
        }
        outside.sh("sysctl -qw net.ipv4.ip_forward=1").ok();
        Self { sockets: outside.path().to_owned() }
    }
}
