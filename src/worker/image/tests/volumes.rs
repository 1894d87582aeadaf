//! The archives of volumes, also against the machine's GNU tar and busybox.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::XattrFlags;
use tempfile::{TempDir, tempdir};

use super::{assert_fails, entry, file, is_privileged, pax};
use crate::image::{pack_volume, unpack_volume};

/// `user::rwx,user:54321:r--,group::r-x,mask::r-x,other::---`
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x04\0\x31\xd4\0\0\x04\0\x05\0\xff\xff\xff\xff\
                     \x10\0\x05\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
const NET_RAW: &[u8] = b"\x01\0\0\x02\0\x20\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
const END: [u8; 1024] = [0; 1024];

fn sample() -> TempDir {
    let dir = tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let long = "long".repeat(50);
    let set = |name, key: &str, value| rustix::fs::setxattr(path(name), key, value, XattrFlags::empty()).unwrap();
    fs::create_dir_all(path("shared").join(&long)).unwrap();
    for name in ["program", ".wh.kept", "shared/plain", &format!("shared/{long}/file")] {
        fs::write(path(name), name).unwrap();
    }
    symlink(format!("/{long}"), path("link")).unwrap();
    fs::hard_link(path("program"), path("shared/twin")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, path("fifo"), rustix::fs::Mode::RWXU).unwrap();
    let holes = File::create(path("holes")).unwrap();
    for number in 1..30 {
        holes.write_all_at(b"data", number << 16).unwrap();
    }
    holes.set_len(4 << 20).unwrap();
    File::create(path("hole")).unwrap().set_len(1 << 20).unwrap();
    for (name, uid) in [(".", 70), ("program", 3_000_000), ("link", 5)] {
        lchown(path(name), Some(uid), Some(uid + 1)).unwrap();
    }
    fs::set_permissions(path("program"), Permissions::from_mode(0o4751)).unwrap();
    set("program", "security.capability", NET_RAW);
    set("program", "user.a=b", b"one\ntwo\0");
    set("shared", "system.posix_acl_access", ACL);
    set("shared", "system.posix_acl_default", ACL);
    dir
}

/// All that an archive must keep of each file. Without `is_exact`, only what every format has.
fn describe(root: &Path, is_exact: bool) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let it = path.symlink_metadata().unwrap();
        pending.extend(
            it.is_dir().then(|| fs::read_dir(&path).unwrap()).into_iter().flatten().map(|it| it.unwrap().path()),
        );
        let content = it.is_file().then(|| crc32fast::hash(&fs::read(&path).unwrap()));
        let mut text = format!("{:?}", (it.mode(), it.gid(), it.nlink(), it.mtime(), content, path.read_link().ok()));
        for key in ["security.capability", "user.a=b", "system.posix_acl_access", "system.posix_acl_default"] {
            let mut value = [0; 100];
            let value = rustix::fs::lgetxattr(&path, key, &mut value[..]).map(|length| value[..length].to_vec());
            text.extend(is_exact.then(|| format!(" {value:?}")));
        }
        text.extend(is_exact.then(|| format!(" {:?}", (it.uid(), it.mtime_nsec(), it.blocks() < 1000))));
        all.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    all
}

fn packed(root: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    pack_volume(root, "single".as_ref(), &mut bytes).unwrap();
    bytes
}

fn unpacked(archive: &[u8]) -> std::io::Result<TempDir> {
    let dir = tempdir().unwrap();
    unpack_volume(archive, dir.path(), false).map(|_| dir)
}

/// `None` if the machine lacks the program.
fn run(line: &str, dir: &Path) -> Option<Vec<u8>> {
    let mut words = line.split(' ');
    let output = Command::new(words.next()?).args(words).current_dir(dir).output().ok()?;
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Some(output.stdout)
}

#[test]
fn a_volume_keeps_everything_through_its_archive_and_through_gnu_tar() {
    let Some(source) = is_privileged().then(sample) else { return };
    let archive = packed(source.path());
    let expected = describe(source.path(), true);
    assert!(archive.len() < 300_000, "holes take no room");
    assert_eq!(describe(unpacked(&archive).unwrap().path(), true), expected);

    let target = tempdir().unwrap();
    let saved = tempfile::NamedTempFile::new().unwrap();
    fs::write(&saved, archive).unwrap();
    run(&format!("tar --xattrs --xattrs-include=* -xpf {}", saved.path().display()), target.path()).unwrap();
    let mut found = describe(target.path(), true);
    // GNU tar lets what is in a directory inherit its default ACL.
    found.retain(|path, _| path.parent().is_none_or(|parent| !parent.starts_with("shared")));
    assert!(found.len() == 8 && found.iter().all(|(path, text)| expected[path] == *text), "{found:#?} {expected:#?}");

    let single = unpacked(&packed(&source.path().join("holes"))).unwrap();
    assert_eq!(describe(&single.path().join("single"), true), describe(&source.path().join("holes"), true));
}

#[test]
fn the_archives_of_gnu_tar_and_busybox_are_read() {
    let Some(source) = is_privileged().then(sample) else { return };
    for (line, is_exact) in [
        ("tar -c --xattrs --sparse .", true),
        ("tar -c --xattrs --sparse --sparse-version=0.1 .", true),
        ("tar -c --acls --xattrs --xattrs-exclude=system.* --sparse .", true),
        ("tar -c --sparse .", false),
        ("tar -c .", false),
        ("busybox tar -c .", false),
    ] {
        let Some(archive) = run(line, source.path()) else { continue };
        assert_eq!(describe(unpacked(&archive).unwrap().path(), is_exact), describe(source.path(), is_exact), "{line}");
    }
}

#[test]
fn an_archive_that_is_cut_or_malformed_is_refused() {
    let whole = [file("a", "abc"), file("b", "abc"), END.to_vec()].concat();
    unpacked(&whole).unwrap();
    for length in [0, 100, 512, 514, 1024, 2048, 2100] {
        assert!(unpacked(&whole[..length]).is_err(), "{length}");
    }
    assert_fails(unpacked(&whole.repeat(2)), &["follows the end"]);
    for map in ["0,2", "9,3", "4,2,0,1", "0", "18446744073709551615,3"] {
        let records = pax(&[("GNU.sparse.size", b"10"), ("GNU.sparse.map", map.as_bytes())]);
        assert_fails(unpacked(&[records, whole.clone()].concat()), &["sparse"]);
    }
}

#[test]
fn an_imported_archive_stays_in_its_volume_and_gets_no_devices() {
    let outside = tempdir().unwrap();
    let away = outside.path().to_str().unwrap().as_bytes();
    let target = tempdir().unwrap();
    fs::write(outside.path().join("secret"), "old").unwrap();
    let link = |kind, to: &[u8]| [pax(&[("linkpath", to)]), entry(kind, "link", 0o777, 0, b"")].concat();
    for entries in [
        file("../secret", "new"),
        [link(b'2', away), file("link/secret", "new")].concat(),
        link(b'1', &[away, b"/secret"].concat()),
    ] {
        assert!(unpacked(&[entries, END.to_vec()].concat()).is_err());
    }
    assert_eq!(fs::read(outside.path().join("secret")).unwrap(), b"old");

    let attribute = pax(&[("SCHILY.xattr.trusted.overlay.opaque", b"y")]);
    let archive = [entry(b'4', "disk", 0o666, 0, b""), attribute, file("/a", ""), END.to_vec()].concat();
    let summary = unpack_volume(&archive[..], target.path(), false).unwrap();
    assert_eq!((summary.skipped_devices, summary.skipped_attributes), (1, 1));
    assert!(target.path().join("a").exists() && !target.path().join("disk").exists());
}

#[test]
fn a_volume_may_be_deeper_than_a_layer() {
    let path = format!("{}file", "d/".repeat(600));
    let archive = [pax(&[("path", path.as_bytes())]), file("short", "x"), END.to_vec()].concat();
    let dir = tempdir().unwrap();
    let is_trusted = false;
    unpack_volume(&archive[..], dir.path(), is_trusted).unwrap();
    assert_eq!(fs::read(dir.path().join(&path)).unwrap(), b"x");
    skep_base::sys::tree::remove(&dir.path().join("d")).unwrap();
}
