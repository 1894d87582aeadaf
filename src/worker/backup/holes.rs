//! Turns the zeros of restored files into holes. restic before 0.15 writes them out, so a sparse image of a disk would
//! take its full size.

use std::fs::{File, FileTimes};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{FallocateFlags, FileType, fallocate};

use skep_base::sys::walk;

/// Frees the long runs of zeros in the file `top`, or in the files below it. Their contents and times stay.
pub fn dig(top: &Path) -> io::Result<()> {
    if top.is_file() {
        return dig_file(top);
    }
    walk::scan(top, |walker, name| {
        let status = walker.status(name)?;
        match status.kind {
            FileType::Directory => walker.postpone(name),
            FileType::RegularFile if status.size_bytes >= HOLE_BYTES => dig_file(&walker.pinned_path(name))?,
            _ => {}
        }
        Ok(())
    })
}

fn dig_file(path: &Path) -> io::Result<()> {
    let reader = File::open(path)?;
    let before = reader.metadata()?;
    // Writing to a program could clear its set-user-ID bit and its capabilities.
    if before.mode() & 0o111 != 0 {
        return Ok(());
    }
    let mut buffer = vec![0; HOLE_BYTES as usize];
    for offset in (0..before.len() / HOLE_BYTES).map(|index| index * HOLE_BYTES) {
        reader.read_exact_at(&mut buffer, offset)?;
        if buffer.iter().any(|byte| *byte != 0) {
            continue;
        }
        // A file system without holes refuses, and so does a read-only file on a node without root.
        let Ok(writer) = File::options().write(true).open(path) else { return Ok(()) };
        if fallocate(&writer, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, HOLE_BYTES).is_err() {
            return Ok(());
        }
        writer.set_times(FileTimes::new().set_modified(before.modified()?))?;
    }
    Ok(())
}

const HOLE_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn zeros_become_holes_and_the_file_reads_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("inner/disk");
        std::fs::create_dir(dir.path().join("inner")).unwrap();
        let contents = [&b"head"[..], &vec![0; 8 << 20], b"tail"].concat();
        std::fs::write(&path, &contents).unwrap();
        File::open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        dig(dir.path()).unwrap();
        let after = path.metadata().unwrap();
        assert!(after.blocks() * 512 < 3 << 20, "{after:?}");
        assert_eq!(after.mtime(), 0);
        assert!(std::fs::read(&path).unwrap() == contents);
    }
}
