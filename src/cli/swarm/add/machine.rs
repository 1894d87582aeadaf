//! Whether a machine can become a node, and which binaries it runs.

use std::io::{self, IsTerminal as _};

use skep_deploy::command::exit::{Failure, refusal};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// As `uname -m` prints it.
    pub processor: String,
    /// Whether its programs have 32 bits. The kernel may have 64.
    pub is_32_bit: bool,
    pub access: Access,
    /// Whether skep is or was installed on it.
    pub is_node: bool,
    /// Whether ufw or firewalld is installed.
    pub has_firewall: bool,
}

/// How the user becomes root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Root,
    Sudo,
    Password,
}

/// The starts of the names that `uname -m` prints where a binary runs. A second name is that of a 64-bit kernel.
pub type Processor = &'static [&'static str];

impl Machine {
    /// Judges the answer to [`PROBE`].
    pub fn of(answer: &str) -> Result<Self, Failure> {
        let words: Vec<_> = answer.split(' ').collect();
        let ["Linux", processor, "systemd", access, ref facts @ ..] = *words else {
            let hint = "on Linux, start `skep run` there, with --join for an existing swarm";
            return Err(refusal("it does not run Linux with systemd", hint));
        };
        let access = match access {
            "root" => Access::Root,
            "sudo" => Access::Sudo,
            "password" if io::stdin().is_terminal() => Access::Password,
            _ => {
                return Err(refusal(
                    "the user is not root, and cannot use sudo without a password",
                    "connect as root; or, if sudo needs a password, run the command on a terminal",
                ));
            }
        };
        Ok(Self {
            processor: processor.to_owned(),
            is_32_bit: facts.contains(&"32-bit"),
            access,
            is_node: facts.contains(&"node"),
            has_firewall: facts.contains(&"firewall"),
        })
    }

    /// Whether a binary for `processor` may be installed on it.
    pub fn can_run(&self, processor: Processor) -> bool {
        // A 32-bit skep chooses 32-bit images, which the runtime of a 64-bit system kills. A node that runs it can be upgraded.
        let names = if self.is_32_bit || self.is_node { processor } else { &processor[..1] };
        names.iter().any(|start| self.processor.starts_with(start))
    }
}

/// By `e_machine` in the ELF header (elf(5)).
pub fn processor_of(binary: &[u8]) -> Option<Processor> {
    let &[0x7f, b'E', b'L', b'F', _, order, .., first, second] = binary.first_chunk::<20>()? else { return None };
    Some(match u16::from_le_bytes(if order == ELFDATA2LSB { [first, second] } else { [second, first] }) {
        EM_X86_64 => &["x86_64"],
        EM_386 => &["i686", "x86_64"],
        EM_AARCH64 => &["aarch64"],
        // Raspberry Pi OS runs 32-bit programs on a 64-bit kernel.
        EM_ARM => &["arm", "aarch64"],
        EM_RISCV => &["riscv"],
        EM_PPC64 => &["ppc64"],
        EM_S390 => &["s390"],
        _ => return None,
    })
}

// These are the values of elf.h, which macOS lacks.
const ELFDATA2LSB: u8 = 1;
const EM_386: u16 = 3;
const EM_PPC64: u16 = 21;
const EM_S390: u16 = 22;
const EM_ARM: u16 = 40;
const EM_X86_64: u16 = 62;
const EM_AARCH64: u16 = 183;
const EM_RISCV: u16 = 243;

pub const PROBE: &str = "init=other; [ -d /run/systemd/system ] && init=systemd; access=none; \
    if [ $(id -u) = 0 ]; then access=root; elif sudo -n true 2>/dev/null; then access=sudo; \
    elif command -v sudo >/dev/null; then access=password; fi; facts=$(getconf LONG_BIT 2>/dev/null)-bit; \
    [ -e /etc/systemd/system/skep.service ] || [ -e /etc/skep/options ] && facts=\"$facts node\"; \
    [ -e /etc/ufw ] || [ -e /etc/firewalld ] && facts=\"$facts firewall\"; \
    echo skep-answer $(uname -sm) $init $access $facts";

#[cfg(test)]
mod tests {
    use super::*;

    fn check(answer: &str) -> Option<Access> {
        Machine::of(answer).ok().map(|machine| machine.access)
    }

    #[test]
    fn a_machine_needs_linux_with_systemd_and_root() {
        assert_eq!(check("Linux aarch64 systemd sudo 64-bit"), Some(Access::Sudo));
        assert_eq!(check("Linux aarch64 other root"), None);
        assert_eq!(check("Linux aarch64 systemd none"), None);
    }

    #[test]
    fn a_64_bit_kernel_gets_a_32_bit_binary_only_with_a_32_bit_system() {
        let can_run = |answer: &str, processor: Processor| Machine::of(answer).is_ok_and(|it| it.can_run(processor));
        assert!(can_run("Linux aarch64 systemd root 32-bit", &["arm", "aarch64"]));
        assert!(!can_run("Linux aarch64 systemd root 64-bit", &["arm", "aarch64"]));
        assert!(!can_run("Linux armv7l systemd root 32-bit", &["aarch64"]));
    }
}
