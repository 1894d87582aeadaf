//! Finds the processors whose programs the kernel hands to an emulator.
//!
//! The format of the entries is that of `Documentation/admin-guide/binfmt-misc.rst` in the kernel's source.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use super::platform::Platform;

/// Returns the platforms that containers on this machine can run through an emulator.
///
/// They are read once. An upgrade of QEMU removes its entries for a moment, and that must not evict any task.
pub fn emulated() -> &'static [Platform] {
    static FOUND: LazyLock<Vec<Platform>> = LazyLock::new(|| {
        // The unit of the daemon makes this copy.
        let copy = std::env::var_os("RUNTIME_DIRECTORY").map(|directory| Path::new(&directory).join("binfmt_misc"));
        read(copy.as_deref().filter(|copy| copy.exists()).unwrap_or(Path::new("/proc/sys/fs/binfmt_misc")))
    });
    &FOUND
}

fn read(directory: &Path) -> Vec<Platform> {
    let text = |name: &str| fs::read_to_string(directory.join(name)).unwrap_or_default();
    if !text("status").starts_with("enabled") {
        return Vec::new();
    }
    let usable = EMULATORS.iter().filter(|(name, _)| works_in_containers(&text(name)));
    usable.map(|(_, platform)| Platform::parse(platform)).collect()
}

/// Without the flag `F`, the kernel looks for the emulator among the files of the container.
fn works_in_containers(entry: &str) -> bool {
    entry.starts_with("enabled") && entry.lines().any(|line| line.starts_with("flags:") && line.contains('F'))
}

const EMULATORS: [(&str, &str); 9] = [
    ("rosetta", "linux/amd64"),
    ("qemu-x86_64", "linux/amd64"),
    ("qemu-aarch64", "linux/arm64"),
    ("qemu-arm", "linux/arm/v7"),
    ("qemu-i386", "linux/386"),
    ("qemu-riscv64", "linux/riscv64"),
    ("qemu-ppc64le", "linux/ppc64le"),
    ("qemu-s390x", "linux/s390x"),
    ("qemu-loongarch64", "linux/loong64"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_emulator_counts_if_it_is_enabled_and_the_kernel_holds_it_open() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        write("status", "enabled\n");
        write("qemu-aarch64", "enabled\ninterpreter /q\nflags: POF\n");
        write("qemu-arm", "enabled\ninterpreter /F\nflags: PO\n");
        write("qemu-s390x", "disabled\ninterpreter /q\nflags: F\n");
        assert_eq!(read(directory.path()), [Platform::parse("linux/arm64")]);
        write("status", "disabled\n");
        assert_eq!(read(directory.path()), []);
    }
}
