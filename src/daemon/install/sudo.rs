//! The link through which `sudo skep` finds the binary.

use std::fs;
use std::path::Path;

/// Whether `sudo skep` finds the binary only through [`LINK`]. The `secure_path` of RHEL and SUSE lacks `/usr/local/bin`.
pub fn needs_link(binary: &Path) -> bool {
    let mut drop_ins: Vec<_> =
        fs::read_dir("/etc/sudoers.d").into_iter().flatten().flatten().map(|it| it.path()).collect();
    drop_ins.sort();
    let files = ["/usr/etc/sudoers".into(), "/etc/sudoers".into()].into_iter().chain(drop_ins);
    misses(&files.flat_map(fs::read_to_string).collect::<Vec<_>>().join("\n"), binary)
}

fn misses(sudoers: &str, binary: &Path) -> bool {
    let defaults = sudoers.lines().filter(|line| line.split_whitespace().next() == Some("Defaults"));
    let mut paths = defaults.filter_map(|line| line.split_once("secure_path")?.1.trim_start().strip_prefix('='));
    let Some(path) = paths.next_back() else { return false };
    !path.split([':', '"', ',', ' ', '\t']).any(|dir| Some(Path::new(dir)) == binary.parent())
}

/// Not in `/usr/bin`, where a package has its binary.
pub const LINK: &str = "/usr/sbin/skep";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_needed_where_the_last_secure_path_lacks_the_binary() {
        let check = |sudoers: &str| misses(sudoers, Path::new("/usr/local/bin/skep"));
        let rhel = "Defaults    secure_path = /sbin:/bin:/usr/sbin\n";
        let debian = "Defaults\tsecure_path=\"/usr/local/bin:/bin\"\n";
        assert!(check(rhel) && check(&format!("{debian}{rhel}")));
        assert!(!check(debian) && !check(&format!("{rhel}{debian}")) && !check(&format!("# {rhel}")));
    }
}
