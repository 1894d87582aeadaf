//! Read-only maps of segments, and what happens when the disk fails underneath one.
//!
//! This is the only unsafe code in this folder. Readers copy bytes out of a map and never take a reference into it,
//! because the log's writer may change the file through its descriptor.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use memmap2::{MmapOptions, MmapRaw};

/// A read-only map of a whole file, with the length that the file had when it was mapped.
#[derive(Debug)]
pub(super) struct Map {
    raw: MmapRaw,
    slot: Option<&'static Slot>,
}

impl Map {
    /// Maps `file`, which is segment `sequence`. Nobody may shorten the file while the map exists: reads would fault.
    pub(super) fn new(file: &File, sequence: u64) -> io::Result<Self> {
        let raw = MmapOptions::new().map_raw_read_only(file)?;
        let slot = Slot::claim(raw.as_ptr() as usize, raw.len(), sequence);
        Ok(Self { raw, slot })
    }

    /// Copies the file's bytes from `offset` on; an error past its end.
    pub(super) fn copy(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        // SAFETY: `bytes` is borrowed mutably, so it is valid for writes of `bytes.len()` bytes.
        unsafe { self.copy_to(offset, bytes.as_mut_ptr(), bytes.len()) }
    }

    /// As [`Self::copy`], but into a new vector, which is not zeroed first.
    pub(super) fn to_vec(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        // SAFETY: the vector has capacity for `len` bytes, and `copy_to` initialises all of them before `set_len`.
        unsafe {
            self.copy_to(offset, bytes.as_mut_ptr(), len)?;
            bytes.set_len(len);
        }
        Ok(bytes)
    }

    /// # Safety
    ///
    /// `target` must be valid for writes of `len` bytes.
    unsafe fn copy_to(&self, offset: u64, target: *mut u8, len: usize) -> io::Result<()> {
        let start = usize::try_from(offset)
            .ok()
            .filter(|start| start.checked_add(len).is_some_and(|end| end <= self.raw.len()));
        let start = start.ok_or(io::ErrorKind::UnexpectedEof)?;
        // SAFETY: `start + len` lies within the map, as checked above, and the map lives as long as `self`. The target
        // is writable, so it cannot overlap the read-only map. No reference into the map is ever made. The file is not
        // shortened while it is mapped: only this folder opens segments, under the data directory's lock, and removing
        // a segment leaves mapped pages intact. The writer changes only bytes past the last durable batch (a direct
        // write rewrites the start of its first page unchanged). Only recovery reads past that batch, and nothing
        // writes then. If a byte changed anyway, the copy would hold the old or the new value, and checksums cover
        // every byte.
        unsafe { std::ptr::copy_nonoverlapping(self.raw.as_ptr().add(start), target, len) };
        Ok(())
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            slot.base.store(0, Ordering::Release);
        }
    }
}

/// The address range of a mapped segment. Made of atomics, because the signal handler may neither lock nor allocate.
#[derive(Debug)]
struct Slot {
    /// The map's first address; zero while the slot is free.
    base: AtomicUsize,
    len: AtomicUsize,
    sequence: AtomicU64,
}

/// Far more slots than there are maps at one time. If a map gets no slot, its SIGBUS has the default action.
static SLOTS: [Slot; 1024] = [const { Slot::new() }; 1024];

impl Slot {
    const fn new() -> Self {
        Self { base: AtomicUsize::new(0), len: AtomicUsize::new(0), sequence: AtomicU64::new(0) }
    }

    fn claim(base: usize, len: usize, sequence: u64) -> Option<&'static Self> {
        let slot = SLOTS
            .iter()
            .find(|slot| slot.base.compare_exchange(0, usize::MAX, Ordering::AcqRel, Ordering::Relaxed).is_ok())?;
        slot.len.store(len, Ordering::Relaxed);
        slot.sequence.store(sequence, Ordering::Relaxed);
        slot.base.store(base, Ordering::Release);
        Some(slot)
    }

    /// Returns the segment sequence number and the offset that `address` maps to.
    fn find(address: usize) -> Option<(u64, u64)> {
        SLOTS.iter().find_map(|slot| {
            let base = slot.base.load(Ordering::Acquire);
            if base == 0 {
                return None;
            }
            let offset = address.checked_sub(base)?;
            (offset < slot.len.load(Ordering::Relaxed)).then(|| (slot.sequence.load(Ordering::Relaxed), offset as u64))
        })
    }
}

/// Installs a SIGBUS handler. A media error in a mapped segment then exits with code 5, after printing the segment and
/// offset. Any other SIGBUS has the default action. Meant for the daemon's `main`; an embedder keeps its own handlers.
pub fn report_media_errors() -> io::Result<()> {
    // SAFETY: the action calls only what is allowed in a signal handler: it reads atomics, formats into an array on the
    // stack, and makes the system calls write and _exit. `si_addr` is set by the kernel for every SIGBUS that a memory
    // access raised; for one sent by a process it is another union member, which at worst names a wrong address.
    unsafe {
        signal_hook_registry::register_sigaction(signal_hook::consts::SIGBUS, |info| {
            let Some((sequence, offset)) = Slot::find(info.si_addr() as usize) else {
                let _ = signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGBUS);
                return;
            };
            let mut line = Line { bytes: [0; 512], len: 0 };
            line.text("skep: cannot read raft/wal-");
            line.number(sequence, 8);
            line.text(" at byte ");
            line.number(offset, 1);
            line.text(
                ": the disk failed\n\
                 hint: `skep wal repair DIR --dry-run` shows whether a repair would lose data; with a majority of \
                 the others alive, stop the node's tasks (`skep shim --stop --data-dir DIR`), replace the disk, \
                 remove this member there (`skep node rm --force NODE`) and join again on an empty data directory \
                 with `skep run --join`\n",
            );
            let _ = rustix::io::write(std::io::stderr().as_fd(), &line.bytes[..line.len]);
            signal_hook::low_level::exit(5);
        })
    }
    .map(|_| ())
}

/// Text put together without allocating.
struct Line {
    bytes: [u8; 512],
    len: usize,
}

impl Line {
    fn text(&mut self, text: &str) {
        for byte in text.bytes() {
            if let Some(place) = self.bytes.get_mut(self.len) {
                *place = byte;
                self.len += 1;
            }
        }
    }

    /// Appends `number`, zero-padded to `width` digits.
    fn number(&mut self, mut number: u64, width: usize) {
        let mut digits = [b'0'; 20];
        let mut first = digits.len();
        while number > 0 || digits.len() - first < width {
            first -= 1;
            digits[first] += (number % 10) as u8;
            number /= 10;
        }
        self.text(std::str::from_utf8(&digits[first..]).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_read_past_the_end_of_a_map_is_an_error() {
        let file = tempfile::tempfile().unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[7; 1000], 0).unwrap();
        let map = Map::new(&file, 1).unwrap();
        let check = |offset, len| {
            let mut bytes = vec![0; len];
            let copied = map.copy(offset, &mut bytes).ok().map(|()| bytes);
            assert_eq!(map.to_vec(offset, len).ok(), copied);
            copied == Some(vec![7; len])
        };
        assert!(check(0, 1000) && check(999, 1) && check(1000, 0));
        assert!(!check(0, 1001) && !check(1000, 1) && !check(u64::MAX, 2) && !check(1001, 0));
    }

    /// Reruns itself in a child process, because the tested code ends the process.
    #[test]
    fn a_media_error_under_a_map_names_the_segment_and_exits_with_5() {
        const CHILD: &str = "SKEP_TEST_SIGBUS";
        if std::env::var_os(CHILD).is_some() {
            report_media_errors().unwrap();
            let file = tempfile::tempfile().unwrap();
            file.set_len(16384).unwrap();
            let map = Map::new(&file, 42).unwrap();
            // Truncating the file makes the read raise SIGBUS, as a media error would.
            file.set_len(0).unwrap();
            let _ = map.copy(8200, &mut [0; 16]);
            unreachable!("the read faults");
        }
        let name = "wal::map::tests::a_media_error_under_a_map_names_the_segment_and_exits_with_5";
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(5), "{stderr}");
        assert!(
            stderr.contains("skep: cannot read raft/wal-00000042 at byte 8200: the disk failed\nhint: "),
            "{stderr}"
        );
        // The hint must offer a repair, since a sole manager cannot rejoin. The whole hint must fit the buffer.
        assert!(stderr.contains("`skep wal repair DIR --dry-run`"), "{stderr}");
        assert!(stderr.contains("`skep run --join`\n"), "{stderr}");
    }
}
