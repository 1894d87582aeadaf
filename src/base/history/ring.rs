//! The segments of one ring. Only a summary of each is in memory, and the lines that the disk has not taken yet.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::create_dir;
use crate::types::Timestamp;
use crate::types::event::{Event, Gap, GapReason, Ring, RingPosition};

pub struct Segments {
    dir: PathBuf,
    ring: Ring,
    /// From the oldest.
    segments: VecDeque<Segment>,
    /// The last event of each run in `segments`.
    runs: BTreeMap<u64, Mark>,
    /// The newest event that this manager or another has deleted.
    evicted: Mark,
    next_number: u64,
}

/// Where an event stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    pub order: u64,
    pub time: Timestamp,
    sequence: u64,
}

#[derive(Default)]
struct Segment {
    number: u64,
    written_bytes: usize,
    /// The lines after those.
    unwritten: Vec<u8>,
    is_unsynced: bool,
    /// The last event of each run.
    runs: BTreeMap<u64, Mark>,
    newest: Mark,
    /// That of `newest`, unless clocks differ.
    latest_time: Timestamp,
    /// What its notes say, and what is missing between its lines.
    gaps: Vec<Gap>,
}

/// A segment as it was at one moment. It is read without the history's lock.
pub struct Part {
    pub ring: Ring,
    pub newest: Mark,
    pub latest_time: Timestamp,
    path: PathBuf,
    written_bytes: usize,
    unwritten: Vec<u8>,
}

impl Segments {
    pub fn load(dir: &Path, ring: Ring, evicted: Mark) -> Self {
        let (segments, runs) = Default::default();
        let mut this = Self { dir: dir.to_owned(), ring, segments, runs, evicted, next_number: 1 };
        let mut ends_damaged = false;
        for number in numbers(dir, ring) {
            ends_damaged = this.load_segment(number);
        }
        if ends_damaged {
            // New lines go to a file that can be written.
            this.begin_segment();
        }
        this
    }

    /// Returns whether its end is damaged.
    fn load_segment(&mut self, number: u64) -> bool {
        let path = path(&self.dir, self.ring, number);
        let mut bytes = Vec::new();
        let file = File::options().read(true).write(true).open(&path);
        let read = file.and_then(|file| (&file).take(2 * SEGMENT_BYTES as u64).read_to_end(&mut bytes).map(|_| file));
        // A crash may have torn the last line. The next line must not be joined to it.
        let written_bytes = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let cut =
            read.and_then(|file| if written_bytes < bytes.len() { file.set_len(written_bytes as u64) } else { Ok(()) });
        let mut previous = self.segments.back().map(|it| it.latest_time);
        let mut is_damaged = cut.is_err();
        self.segments.push_back(Segment { number, written_bytes, ..Segment::default() });
        self.next_number = number + 1;
        for (_, line) in lines(&bytes[..written_bytes]) {
            match serde_json::from_slice::<Event>(line) {
                Ok(event) if event.ring == self.ring => {
                    if std::mem::take(&mut is_damaged) {
                        self.add_gap(damaged(self.ring, previous, event.time));
                    }
                    self.summarize(&event);
                    previous = Some(event.time);
                }
                _ => is_damaged = true,
            }
        }
        if is_damaged {
            let modified = fs::metadata(&path).and_then(|it| it.modified()).ok();
            let modified = modified.and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok()).unwrap_or_default();
            self.add_gap(damaged(self.ring, previous, Timestamp(modified.as_millis() as u64)));
        }
        is_damaged
    }

    pub fn lacks(&self, event: &Event) -> bool {
        event.order > self.evicted.order && self.runs.get(&event.run).is_none_or(|last| event.sequence > last.sequence)
    }

    /// False while the disk fails, and the memory for unwritten lines is used up.
    pub fn make_room(&mut self) -> bool {
        self.segments.iter().map(|it| it.unwritten.len()).sum::<usize>() < MAX_UNWRITTEN_BYTES || self.flush().is_ok()
    }

    /// `line` is the event's JSON, which may have fields of a later release.
    pub fn append(&mut self, event: &Event, line: &[u8]) {
        if self.segments.back().is_none_or(|last| last.written_bytes + last.unwritten.len() >= SEGMENT_BYTES) {
            self.begin_segment();
        }
        self.last().unwritten.extend(line.iter().chain(b"\n"));
        self.summarize(event);
    }

    /// A write that fails halfway is repeated at the same offset.
    pub fn flush(&mut self) -> io::Result<()> {
        for segment in self.segments.iter_mut().filter(|it| !it.unwritten.is_empty()) {
            create_dir(&self.dir)?;
            let path = path(&self.dir, self.ring, segment.number);
            let file = File::options().write(true).create(true).truncate(false).open(path)?;
            file.write_all_at(&segment.unwritten, segment.written_bytes as u64)?;
            segment.written_bytes += std::mem::take(&mut segment.unwritten).len();
            segment.is_unsynced = true;
        }
        Ok(())
    }

    pub fn take_unsynced(&mut self) -> Vec<PathBuf> {
        let unsynced =
            self.segments.iter_mut().filter_map(|it| std::mem::take(&mut it.is_unsynced).then_some(it.number));
        unsynced.map(|number| path(&self.dir, self.ring, number)).collect()
    }

    /// Forgets the segments above the ring's limits, and returns their files.
    pub fn evict(&mut self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        while (self.segments.len() > max_segments(self.ring) || self.runs.len() > MAX_RUNS)
            && let Some(oldest) = self.segments.pop_front()
        {
            self.note_evicted(oldest.newest);
            self.runs.retain(|run, last| oldest.runs.get(run) != Some(last));
            paths.push(path(&self.dir, self.ring, oldest.number));
        }
        paths
    }

    pub fn note_evicted(&mut self, mark: Mark) {
        self.evicted = self.evicted.max(mark);
    }

    pub const fn evicted(&self) -> Mark {
        self.evicted
    }

    pub fn newest(&self) -> Mark {
        self.segments.iter().map(|it| it.newest).fold(self.evicted, Mark::max)
    }

    pub fn position(&self) -> RingPosition {
        let runs = self.runs.iter().map(|(run, last)| (*run, last.sequence)).collect();
        RingPosition { floor: self.evicted.order, runs }
    }

    pub fn gaps(&self) -> impl Iterator<Item = Gap> {
        let evicted = (self.evicted.order > 0).then(|| evicted(self.ring, self.evicted.time));
        evicted.into_iter().chain(self.segments.iter().flat_map(|it| it.gaps.iter().cloned()))
    }

    /// The segments that have events after `position`, from the oldest.
    pub fn parts_after(&self, position: &RingPosition) -> Vec<Part> {
        let has_more =
            |it: &&Segment| it.runs.iter().any(|(run, last)| position.lacks(*run, last.sequence, last.order));
        let part = |it: &Segment| Part {
            ring: self.ring,
            newest: it.newest,
            latest_time: it.latest_time,
            path: path(&self.dir, self.ring, it.number),
            written_bytes: it.written_bytes,
            unwritten: it.unwritten.clone(),
        };
        self.segments.iter().filter(has_more).map(part).collect()
    }

    /// Takes note of an event of the last segment.
    fn summarize(&mut self, event: &Event) {
        let mark = Mark { order: event.order, time: event.time, sequence: event.sequence };
        let before = self.runs.insert(event.run, mark);
        let is_next = event.sequence <= before.map_or(0, |it| it.sequence).saturating_add(1);
        let may_be_evicted = self.evicted.order > 0 && before.is_none_or(|it| it.order <= self.evicted.order);
        if !is_next && !may_be_evicted {
            self.add_gap(damaged(self.ring, before.map(|it| it.time), event.time));
        }
        if let Some(gap) = &event.gap {
            self.add_gap((**gap).clone());
        }
        let segment = self.last();
        segment.runs.insert(event.run, mark);
        segment.newest = segment.newest.max(mark);
        segment.latest_time = segment.latest_time.max(mark.time);
    }

    /// Beyond the limit, a gap widens an earlier one.
    fn add_gap(&mut self, gap: Gap) {
        let gaps = &mut self.last().gaps;
        let is_full = gaps.len() >= MAX_GAPS;
        match gaps.iter_mut().rev().find(|it| is_full && is_alike(it, &gap)) {
            Some(earlier) => widen(earlier, &gap),
            None => gaps.push(gap),
        }
    }

    fn begin_segment(&mut self) {
        self.segments.push_back(Segment { number: self.next_number, ..Segment::default() });
        self.next_number += 1;
    }

    fn last(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("a segment is begun before its lines")
    }
}

impl Part {
    pub fn read_all(&self) -> Result<Vec<u8>, Gap> {
        self.read(0..self.written_bytes + self.unwritten.len())
    }

    /// Fails if the segment was deleted since, or cannot be read.
    pub fn read(&self, range: Range<usize>) -> Result<Vec<u8>, Gap> {
        let mut bytes = vec![0; range.end.min(self.written_bytes).saturating_sub(range.start)];
        if !bytes.is_empty() {
            let read = File::open(&self.path).and_then(|file| file.read_exact_at(&mut bytes, range.start as u64));
            read.map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => evicted(self.ring, self.latest_time),
                _ => damaged(self.ring, None, self.latest_time),
            })?;
        }
        let [start, end] = [range.start, range.end].map(|at| at.saturating_sub(self.written_bytes));
        bytes.extend(&self.unwritten[start..end]);
        Ok(bytes)
    }
}

/// Each line with its offset, and without its end.
pub fn lines(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut next = 0;
    bytes.split_inclusive(|byte| *byte == b'\n').map(move |line| {
        next += line.len();
        (next - line.len(), line.strip_suffix(b"\n").unwrap_or(line))
    })
}

pub fn is_alike(one: &Gap, other: &Gap) -> bool {
    (one.reason, &one.manager, one.ring) == (other.reason, &other.manager, other.ring)
}

pub fn widen(gap: &mut Gap, other: &Gap) {
    gap.since = gap.since.min(other.since);
    gap.until = gap.until.zip(other.until).map(|(one, other)| one.max(other));
    gap.count = gap.count.saturating_add(other.count);
}

pub fn delete(dir: &Path, ring: Ring) {
    for number in numbers(dir, ring) {
        let _ = fs::remove_file(path(dir, ring, number));
    }
}

/// Of the ring's files, in order.
fn numbers(dir: &Path, ring: Ring) -> Vec<u64> {
    let number = |name: &str| name.strip_prefix(ring.name())?.strip_prefix('-')?.strip_suffix(".jsonl")?.parse().ok();
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let numbered = entries.filter_map(|entry| {
        number(entry.file_name().to_str()?).filter(|it: &u32| entry.path() == path(dir, ring, u64::from(*it)))
    });
    let mut numbers: Vec<_> = numbered.map(u64::from).collect();
    numbers.sort_unstable();
    numbers
}

fn path(dir: &Path, ring: Ring, number: u64) -> PathBuf {
    dir.join(format!("{}-{number:08}.jsonl", ring.name()))
}

fn evicted(ring: Ring, until: Timestamp) -> Gap {
    Gap { reason: GapReason::Evicted, ring: Some(ring), until: Some(until), ..Gap::default() }
}

pub fn damaged(ring: Ring, since: Option<Timestamp>, until: Timestamp) -> Gap {
    let earlier = since.min(Some(until));
    let later = since.max(Some(until));
    Gap { reason: GapReason::Damaged, ring: Some(ring), since: earlier, until: later, ..Gap::default() }
}

/// 16 MiB in all. An event takes about 300 bytes.
const fn max_segments(ring: Ring) -> usize {
    match ring {
        Ring::Actions => 32,
        Ring::Swarm => 16,
        Ring::Tasks | Ring::Excess => 8,
    }
}

/// Tests fill the rings sooner.
const SEGMENT_BYTES: usize = if cfg!(test) { 16 << 10 } else { 256 << 10 };
const MAX_UNWRITTEN_BYTES: usize = SEGMENT_BYTES / 2;
/// Bounds the memory, and the size of a position, when a daemon starts again and again.
const MAX_RUNS: usize = 2048;
/// Of one segment.
const MAX_GAPS: usize = 8;
