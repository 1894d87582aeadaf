//! Writes a segment sequentially, with direct I/O on file systems that are known to support it.
//!
//! The log is written once and rarely read, so caching it would only evict more useful pages. The page cache also
//! accounts for a third of a write's CPU time. The disk receives the same whole pages either way: the first page
//! repeats the tail of the previous write, and the last page is padded with zeros.

use std::io;
use std::path::Path;
use std::sync::Arc;

use skep_base::sys::files::{DIRECT_ALIGN, Disk, File};

/// The size limit of one direct write and of its buffer. A full batch fits at any offset.
const PIECE: usize = super::BATCH_BYTES + 2 * DIRECT_ALIGN;

/// Appends to a file whose unwritten part must stay zero. Appended bytes are durable once the file is synced.
pub(super) struct Appender {
    file: Arc<dyn File>,
    direct: Option<Direct>,
    end: u64,
}

impl Appender {
    /// Creates an appender for `file`, which is at `path` and `len` bytes long.
    pub(super) fn new(disk: &dyn Disk, path: &Path, file: Arc<dyn File>, len: u64) -> Self {
        // With an unaligned length, a direct write of the last page would extend the file.
        let mut direct = disk.open_direct(path);
        if !len.is_multiple_of(DIRECT_ALIGN as u64) {
            direct = None;
        }
        Self { file, direct: direct.map(|file| Direct { file, partial_page: Vec::new(), memory: Vec::new() }), end: 0 }
    }

    /// Bytes appended so far.
    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    /// After an error the end offset is unchanged, so the call can be retried.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self.direct.as_mut().map(|direct| direct.write_at(self.end, bytes)) {
            // Some file systems reject direct I/O, or this alignment, only at the write.
            Some(Err(error)) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => {
                debug!("the log is written through the page cache: {error}");
                self.direct = None;
                self.write_cached(bytes)?;
            }
            Some(written) => written?,
            None => self.write_cached(bytes)?,
        }
        self.end += bytes.len() as u64;
        Ok(())
    }

    fn write_cached(&self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(self.end, bytes).inspect_err(|error| {
            // A disk loses whole sectors, but a limit on the size of files cuts at any byte, and recovery would take half a
            // sector for damage. The zeros fail at the same byte, after they have erased the part that was written.
            if error.kind() == io::ErrorKind::FileTooLarge {
                let _ = self.file.write_at(self.end, &vec![0; bytes.len()]);
            }
        })
    }
}

impl std::fmt::Debug for Appender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Appender").field("end", &self.end).field("direct", &self.direct.is_some()).finish()
    }
}

/// Returns `memory` from its first page boundary on. Whole pages of this slice are appended without a copy.
pub(super) fn aligned(memory: &mut [u8]) -> &mut [u8] {
    let skipped = memory.as_ptr().addr().wrapping_neg() % DIRECT_ALIGN;
    &mut memory[skipped..]
}

struct Direct {
    file: Arc<dyn File>,
    /// The bytes already written to the last, partial page.
    partial_page: Vec<u8>,
    /// The write buffer. Its aligned part is as long as the longest write so far.
    memory: Vec<u8>,
}

impl Direct {
    fn write_at(&mut self, end: u64, mut bytes: &[u8]) -> io::Result<()> {
        if self.partial_page.is_empty()
            && [bytes.as_ptr().addr(), bytes.len()].iter().all(|it| it.is_multiple_of(DIRECT_ALIGN))
        {
            return self.file.write_at(end, bytes);
        }
        let longest = (self.partial_page.len() + bytes.len()).next_multiple_of(DIRECT_ALIGN).min(PIECE);
        if self.memory.len() < longest + DIRECT_ALIGN {
            self.memory = vec![0; longest + DIRECT_ALIGN];
        }
        let piece = &mut aligned(&mut self.memory)[..longest];
        let mut offset = end - self.partial_page.len() as u64;
        let mut filled = self.partial_page.len();
        piece[..filled].copy_from_slice(&self.partial_page);
        while let Some((part, rest)) = bytes.split_at_checked(longest - filled).filter(|(_, rest)| !rest.is_empty()) {
            piece[filled..].copy_from_slice(part);
            self.file.write_at(offset, piece)?;
            offset += longest as u64;
            filled = 0;
            bytes = rest;
        }
        let used = filled + bytes.len();
        let pages = &mut piece[..used.next_multiple_of(DIRECT_ALIGN)];
        pages[filled..used].copy_from_slice(bytes);
        pages[used..].fill(0);
        self.file.write_at(offset, pages)?;
        pages[used - used % DIRECT_ALIGN..used].clone_into(&mut self.partial_page);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;
    use skep_base::sys::entropy::{Entropy as _, SeededEntropy};
    use skep_base::sys::files::{self, RealDisk};

    /// A file that enforces direct I/O alignment on any file system, and fails one write.
    #[derive(Debug)]
    struct Strict {
        file: Arc<dyn File>,
        writes_before_error: AtomicUsize,
        error: io::ErrorKind,
    }

    /// With the error `FileTooLarge`, a [`Strict`] file takes writes of any alignment, and cuts them at this byte.
    const SIZE_LIMIT: usize = 700;

    impl File for Strict {
        fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            if self.error == io::ErrorKind::FileTooLarge {
                let taken = &bytes[..bytes.len().min(SIZE_LIMIT - offset as usize)];
                self.file.write_at(offset, taken)?;
                return if taken == bytes { Ok(()) } else { Err(self.error.into()) };
            }
            assert_eq!([offset as usize, bytes.len(), bytes.as_ptr().addr()].map(|it| it % DIRECT_ALIGN), [0; 3]);
            match self.writes_before_error.fetch_sub(1, SeqCst) {
                0 => Err(self.error.into()),
                _ => self.file.write_at(offset, bytes),
            }
        }
        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            unreachable!()
        }
        fn sync_data(&self) -> io::Result<()> {
            unreachable!()
        }
        fn len(&self) -> io::Result<u64> {
            unreachable!()
        }
        fn allocate(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
    }

    /// Fills a file of `len` bytes and verifies it through the page cache after every append. Returns the errors.
    fn check(len: usize, fault: Option<(usize, io::ErrorKind)>) -> Vec<io::ErrorKind> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let file = RealDisk.create(&path).unwrap();
        file.allocate(len as u64).unwrap();
        let mut appender = Appender::new(&RealDisk, &path, file.clone(), len as u64);
        if let Some((writes, error)) = fault {
            let file = Arc::new(Strict { file, writes_before_error: writes.into(), error });
            appender.direct = Some(Direct { file, partial_page: Vec::new(), memory: Vec::new() });
        }
        let mut expected = vec![0; len];
        let mut errors = Vec::new();
        let mut entropy = SeededEntropy::new(1);
        for step in [512, 512, 3072, 4096, PIECE, 5120, 2 * PIECE + 512, 512, len] {
            let end = appender.end() as usize;
            let bytes = &mut expected[end..len.min(end + step)];
            entropy.fill(bytes);
            while let Err(error) = appender.append(bytes) {
                errors.push(error.kind());
            }
            assert!(files::read(&RealDisk, &path).unwrap() == expected, "{step} bytes at {end}, {fault:?}");
        }
        errors
    }

    #[test]
    fn a_reader_finds_what_was_appended_and_zeros_after_it() {
        assert_eq!(check(4 * PIECE, None), []);
        assert_eq!(check(4 * PIECE + 512, None), []);
    }

    #[test]
    fn a_write_that_a_size_limit_has_cut_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let file = RealDisk.create(&path).unwrap();
        file.allocate(1024).unwrap();
        let file = Arc::new(Strict { file, writes_before_error: 0.into(), error: io::ErrorKind::FileTooLarge });
        let mut appender = Appender::new(&RealDisk, &path, file, 1024);
        appender.append(&[1; 512]).unwrap();
        appender.append(&[2; 512]).unwrap_err();
        assert!(files::read(&RealDisk, &path).unwrap() == [[1; 512], [0; 512]].concat());
    }

    #[test]
    fn a_reader_that_keeps_reading_the_end_is_never_shown_what_stood_there_before() {
        const LEN: usize = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let file = RealDisk.create(&path).unwrap();
        file.allocate(LEN as u64).unwrap();
        let mut appender = Appender::new(&RealDisk, &path, file.clone(), LEN as u64);
        let end = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for _ in 0..LEN / 1024 {
                    appender.append(&[7; 1024]).unwrap();
                    end.store(appender.end() as usize, SeqCst);
                }
            });
            while !writer.is_finished() {
                let Some(offset) = end.load(SeqCst).checked_sub(1024) else { continue };
                let mut read = [0; 1024];
                file.read_at(offset as u64, &mut read).unwrap();
                assert!(read == [7; 1024], "at {offset}");
            }
        });
        file.sync_data().unwrap();
        assert!(files::read(&RealDisk, &path).unwrap() == vec![7; LEN]);
    }

    #[test]
    fn what_a_full_disk_refused_can_be_appended_again() {
        for writes in 0..11 {
            assert_eq!(check(4 * PIECE, Some((writes, io::ErrorKind::StorageFull))), [io::ErrorKind::StorageFull]);
        }
    }

    #[test]
    fn a_file_system_that_refuses_direct_writes_gets_others() {
        for writes in 0..11 {
            assert_eq!(check(4 * PIECE, Some((writes, io::ErrorKind::InvalidInput))), []);
        }
    }
}
