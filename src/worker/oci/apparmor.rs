//! The AppArmor profile of containers.

use std::fs;
use std::io;

use crate::linux::programs;
use skep_base::sys::child::find_program;

/// Whether the kernel has AppArmor, and the program that loads a profile is missing.
pub fn lacks_parser() -> bool {
    is_enabled() && find_program(PARSER).is_err()
}

/// Loads the profile unless the kernel has it, and returns its name. `None` on a host that cannot use one.
pub fn load() -> io::Result<Option<&'static str>> {
    let Some(is_loaded) = is_loaded(NAME) else { return Ok(None) };
    if !is_enabled() || lacks_parser() {
        return Ok(None);
    }
    if !is_loaded {
        // Without the line, a parser of version 4 denies Unix sockets.
        let abi = if fs::exists("/etc/apparmor.d/abi/3.0").unwrap_or(false) { "abi <abi/3.0>,\n" } else { "" };
        programs::run(PARSER, &["--replace", "--skip-cache"], &format!("{abi}{}", profile()))?;
    }
    Ok(Some(NAME))
}

/// The profile for a further program in a container that has started with `name`. `aa-remove-unknown` unloads skep's profiles.
pub fn reload(name: String) -> io::Result<Option<String>> {
    if is_loaded(&name) == Some(true) { Ok(Some(name)) } else { Ok(load()?.map(str::to_owned)) }
}

/// `None` inside another container, where the list is closed, and so is loading.
fn is_loaded(name: &str) -> Option<bool> {
    let loaded = fs::read_to_string("/sys/kernel/security/apparmor/profiles").ok()?;
    Some(loaded.lines().any(|line| line.split(' ').next() == Some(name)))
}

/// With `no-new-privileges`, crun stacks the profile with its own. The kernel then orders the two names in the label.
fn profile() -> String {
    PROFILE.replace("PEERS", "{NAME,NAME//&*,*//&NAME}").replace("NAME", NAME)
}

fn is_enabled() -> bool {
    fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|value| value.starts_with(b"Y"))
}

const PARSER: &str = "apparmor_parser";
/// A changed profile needs a new name, because a loaded one is not replaced.
const NAME: &str = "skep-container-2";
/// Capabilities and seccomp decide most things. The profile also forbids mounts, writes to the kernel's settings, and the
/// kernel's cryptography, which seccomp cannot close for the `socketcall` of 32-bit programs.
const PROFILE: &str = "\
profile NAME flags=(attach_disconnected,mediate_deleted) {
  capability,
  file,
  network,
  deny network alg,
  unix,
  umount,
  deny mount,
  signal (receive),
  signal (send) peer=PEERS,
  ptrace (readby,tracedby),
  ptrace (read,trace) peer=PEERS,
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
