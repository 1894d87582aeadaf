//! The privileged jobs, with ordinary and hostile archives.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{MODIFIED, assert_fails, entry, file, is_privileged, pax};
use crate::executor::access::Reply;
use crate::image::{LayerJob, layer_dir, layout, run_job};
use crate::image::{decode_error, encode_error};
use skep_base::image::digest::{Digest, chain_id};
use skep_base::image::error::{PullError, cannot};
use skep_base::sys::files::entries;

struct Stack {
    dir: TempDir,
    layers: Vec<Digest>,
}

impl Stack {
    fn new() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        layout::create(dir.path()).unwrap();
        is_privileged().then_some(Self { dir, layers: Vec::new() })
    }

    fn add(&mut self, entries: &[Vec<u8>]) -> io::Result<PathBuf> {
        self.add_blob(&entries.concat(), Digest::of(&entries.concat()))
    }

    fn add_blob(&mut self, bytes: &[u8], diff_id: Digest) -> io::Result<PathBuf> {
        let dir = self.dir.path();
        let id = chain_id(self.layers.last(), &diff_id);
        let blob = Digest::of(bytes);
        fs::write(layout::download_path(dir, &id, &blob), bytes).unwrap();
        let result = run_job(dir, &LayerJob::Unpack { blob, diff_id, lowers: self.layers.clone() });
        assert!(entries(&dir.join(layout::TMP)).is_empty());
        assert_eq!(layer_dir(dir, &id).exists(), result.is_ok());
        self.layers.extend(result.is_ok().then(|| id.clone()));
        result.map(|_| layer_dir(dir, &id))
    }
}

fn dir(path: &str) -> Vec<u8> {
    entry(b'5', path, 0o755, 0, b"")
}

fn xattr(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 64];
    rustix::fs::lgetxattr(path, name, &mut value).ok().map(|length| value[..length].to_vec())
}

/// The mode, the owner, and whether the time is that of the archive.
fn metadata(path: &Path) -> (u32, u32, bool) {
    let it = fs::symlink_metadata(path).unwrap();
    (it.mode() & 0o7777, it.uid(), it.mtime() == MODIFIED as i64)
}

#[test]
fn files_keep_their_metadata_and_implied_parents_inherit_theirs() {
    let Some(mut stack) = Stack::new() else { return };
    let capability = [&[1, 0, 0, 2, b'\n', 4][..], &[0; 14]].concat();
    let records =
        [("SCHILY.xattr.security.capability", &capability[..]), ("SCHILY.xattr.trusted.overlay.redirect", b"/")];
    let entries = [
        entry(b'5', "./", 0o700, 5, b""),
        entry(b'5', "tmp", 0o1777, 7, b""),
        pax(&records),
        entry(b'0', "tmp/a", 0o4755, 8, b"a"),
        entry(b'1', "b", 0o4755, 8, b"tmp/a"),
        pax(&[("SCHILY.xattr.security.capability", b"")]),
        file("plain", ""),
        entry(b'1', "link", 0o700, 3, b"plain"),
        entry(b'6', "fifo", 0o640, 9, b""),
    ];
    let root = stack.add(&entries).unwrap();
    let found = ["", "tmp", "b", "fifo"].map(|path| metadata(&root.join(path)));
    assert_eq!(found, [(0o755, 0, false), (0o1777, 7, true), (0o4755, 8, true), (0o640, 9, true)]);
    assert_eq!(xattr(&root.join("b"), "security.capability"), Some(capability));
    assert_eq!(metadata(&root.join("plain")), (0o700, 3, true));
    assert_eq!(xattr(&root.join("plain"), "security.capability"), None);
    assert_eq!(xattr(&root.join("b"), "trusted.overlay.redirect"), None);
    let root = stack.add(&[file("tmp/new/c", "")]).unwrap();
    assert_eq!(["tmp", "tmp/new"].map(|path| metadata(&root.join(path))), [(0o1777, 7, true), (0o755, 0, false)]);
    stack.add(&[file(".wh.tmp", "")]).unwrap();
    assert_eq!(metadata(&stack.add(&[file("tmp/d", "")]).unwrap().join("tmp")), (0o755, 0, false));
}

#[test]
fn a_whiteout_hides_only_the_layers_below() {
    let Some(mut stack) = Stack::new() else { return };
    assert!(entries(&stack.add(&[file(".wh.nothing", "")]).unwrap()).is_empty());
    let names = [".wh.gone", "a/.wh..wh..opq", ".wh.b", "b/new", "c/new", ".wh.c", "kept", ".wh.kept", "d/e/f", "d"];
    let root = stack.add(&names.map(|name| file(name, ""))).unwrap();
    assert!(fs::metadata(root.join("gone")).unwrap().file_type().is_char_device());
    assert!(["a", "b", "c"].iter().all(|it| xattr(&root.join(it), "trusted.overlay.opaque") == Some(b"y".into())));
    assert!(["b/new", "c/new", "kept", "d"].iter().all(|it| root.join(it).is_file()));
}

#[test]
fn no_entry_changes_a_file_outside_its_layer() {
    let Some(mut stack) = Stack::new() else { return };
    let outside = stack.dir.path().join("out");
    let victim = outside.join("victim");
    fs::create_dir(&outside).unwrap();
    fs::write(&victim, "safe").unwrap();
    let state = || {
        let changed =
            [&outside, &victim].map(|it| fs::metadata(it).map(|it| (it.ctime(), it.ctime_nsec(), it.mode())).unwrap());
        (changed, entries(&outside), fs::read(&victim).unwrap(), fs::metadata(&victim).unwrap().nlink())
    };
    let before = state();
    let link = |kind, path: &str, to: &str| entry(kind, path, 0o777, 9, to.as_bytes());
    for out in ["../../../out", outside.to_str().unwrap()] {
        let to_dir = link(b'2', "l", out);
        let to_file = link(b'2', "l", &format!("{out}/victim"));
        for entries in [
            vec![file(&format!("{out}/victim"), "x")],
            vec![link(b'1', "h", &format!("{out}/victim"))],
            vec![to_dir.clone(), file("l/victim", "x")],
            vec![to_dir.clone(), file("l/a/b", "x")],
            vec![to_dir.clone(), file("l/.wh.new", "")],
            vec![to_dir.clone(), file("l/.wh..wh..opq", "")],
            vec![to_dir.clone(), file(".wh.l", "")],
            vec![to_dir.clone(), link(b'1', "h", "l/victim")],
            vec![to_dir.clone(), entry(b'5', "l", 0o777, 9, b""), file("l/victim", "x")],
            vec![dir("l"), file("l/a", ""), to_dir.clone(), file("l/victim", "x")],
            vec![to_file.clone(), file("l", "x")],
            vec![to_file.clone(), entry(b'6', "l", 0o777, 9, b"")],
            vec![to_file.clone(), link(b'1', "h", "l"), file("h", "x")],
            vec![to_dir.clone()],
            vec![file("l/victim", "x")],
        ] {
            drop(stack.add(&entries));
            assert_eq!(state(), before);
        }
    }
    assert_fails(stack.add(&[file("a/../../b", "")]), &["a/../../b", "leads out"]);
    assert_fails(stack.add(&[file(".wh...", "")]), &["names no file"]);
    let root = stack.add(&[dir("usr"), link(b'2', "lib", "/../usr"), file("lib/a", "")]).unwrap();
    assert!(root.join("usr/a").is_file());
    fs::rename(stack.dir.path().join(layout::LAYERS), layout::new_tmp_path(stack.dir.path())).unwrap();
    run_job(stack.dir.path(), &LayerJob::DeleteDiscarded).unwrap();
    assert_eq!((state(), entries(&stack.dir.path().join(layout::TMP))), (before, vec![]));
}

#[test]
fn every_frame_of_gzip_and_zstd_is_read_and_the_result_is_checked() {
    let Some(mut stack) = Stack::new() else { return };
    let archive = [file("a", &"a".repeat(600_000)), file("b", "b"), vec![0; 10_240]].concat();
    let gzip = |bytes: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    for compress in [gzip, |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap()] {
        let blob: Vec<_> = archive.chunks(400_000).flat_map(compress).collect();
        assert_eq!(fs::read(stack.add_blob(&blob, Digest::of(&archive)).unwrap().join("b")).unwrap(), b"b");
        assert_fails(stack.add_blob(&blob, Digest::of(b"")), &["the image expects"]);
        assert!(stack.add_blob(&blob[..blob.len() - 5], Digest::of(&archive)).is_err());
    }
}

#[test]
fn a_layer_may_be_in_xz_or_have_a_large_zstd_window() {
    let Some(mut stack) = Stack::new() else { return };
    let archive = file("a", "b");
    let path = stack.dir.path().join("archive");
    let mut zstd = zstd::Encoder::new(Vec::new(), 1).unwrap();
    zstd.window_log(28).and_then(|()| zstd.write_all(&archive)).unwrap();
    stack.add_blob(&zstd.finish().unwrap(), Digest::of(&archive)).unwrap();
    fs::write(&path, &archive).unwrap();
    let Ok(xz) = std::process::Command::new("xz").arg("-c").arg(path).output() else {
        return assert_fails(stack.add_blob(b"\xfd7zXZ\0", Digest::of(b"")), &["xz", "not installed"]);
    };
    assert_eq!(fs::read(stack.add_blob(&xz.stdout, Digest::of(&archive)).unwrap().join("a")).unwrap(), b"b");
    assert_fails(stack.add_blob(&xz.stdout[..40], Digest::of(&archive)), &["xz cannot decompress it"]);
}

#[test]
fn a_layer_that_is_being_unpacked_is_not_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let [busy, stale] = [(); 2].map(|()| layout::new_tmp_path(dir.path()));
    [&busy, &stale].into_iter().try_for_each(fs::create_dir_all).unwrap();
    let lock = fs::File::open(&busy).unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    run_job(dir.path(), &LayerJob::DeleteDiscarded).unwrap();
    assert_eq!((busy.exists(), stale.exists()), (true, false));
}

#[test]
fn a_full_disk_is_still_known_after_the_reply_of_a_helper() {
    let after_reply = |errno: rustix::io::Errno| {
        let reply = Reply::<u64>::from(Err(encode_error(errno.into())));
        cannot("unpack it")(decode_error(reply.into_result().unwrap_err()))
    };
    let full = PullError::OutOfSpace("cannot unpack it: No space left on device".to_owned());
    assert_eq!(after_reply(rustix::io::Errno::NOSPC), full);
    assert_eq!(
        after_reply(rustix::io::Errno::ACCESS),
        PullError::Local("cannot unpack it: Permission denied".to_owned())
    );
}

#[test]
fn a_path_in_a_layer_has_at_most_512_levels() {
    let Some(mut stack) = Stack::new() else { return };
    let path_of = |levels: usize| format!("{}file", "d/".repeat(levels - 1));
    let entries = |levels: usize| [pax(&[("path", path_of(levels).as_bytes())]), file("short", "x")];
    assert_fails(stack.add(&entries(513)), &["the path has 513 levels, and the limit is 512"]);
    let root = stack.add(&entries(512)).unwrap();
    assert_eq!(fs::read(root.join(path_of(512))).unwrap(), b"x");
    skep_base::sys::tree::remove(&root).unwrap();
}
