//! The AppArmor profile of containers.

use std::fs;

use crate::worker::linux::programs;
use crate::worker::network::overlay::system;

/// Whether the kernel has AppArmor, and the program that loads a profile is missing.
pub fn lacks_parser() -> bool {
    is_enabled() && programs::find(PARSER).is_err()
}

/// Loads the profile unless the kernel has it, and returns its name. `None` on a host that cannot use one.
pub fn load() -> Result<Option<&'static str>, String> {
    // Inside another container the list is closed, and so is loading.
    let Ok(loaded) = fs::read_to_string("/sys/kernel/security/apparmor/profiles") else { return Ok(None) };
    if !is_enabled() || lacks_parser() {
        return Ok(None);
    }
    if !loaded.lines().any(|line| line.split(' ').next() == Some(NAME)) {
        // Without the line, a parser of version 4 denies Unix sockets.
        let abi = if fs::exists("/etc/apparmor.d/abi/3.0").unwrap_or(false) { "abi <abi/3.0>,\n" } else { "" };
        system::run(PARSER, &["--replace", "--skip-cache"], &format!("{abi}{}", PROFILE.replace("NAME", NAME)))?;
    }
    Ok(Some(NAME))
}

fn is_enabled() -> bool {
    fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|value| value.starts_with(b"Y"))
}

const PARSER: &str = "apparmor_parser";
/// A changed profile needs a new name, because a loaded one is not replaced.
const NAME: &str = "skep-container-1";
/// Capabilities and seccomp decide most things. The profile also forbids mounts, and writes to the kernel's settings.
const PROFILE: &str = "\
profile NAME flags=(attach_disconnected,mediate_deleted) {
  capability,
  file,
  network,
  unix,
  umount,
  deny mount,
  signal (receive),
  signal (send) peer=NAME{,//&*},
  ptrace (readby,tracedby),
  ptrace (read,trace) peer=NAME{,//&*},
  deny /proc/* w,
  deny /proc/{acpi,bus,driver,fs,irq,scsi}/** w,
  deny /proc/sys/{abi,debug,dev,fs,user,vm}/** w,
  deny /proc/sys/kernel/{[^s],s[^h]}** w,
  deny /proc/{kcore,sysrq-trigger} rwlkx,
  deny /sys/{block,bus,class,dev,devices,hypervisor,kernel,module,power}/** wlkx,
  deny /sys/fs/{[^c],c[^g]}** wlkx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwlkx,
}
";
