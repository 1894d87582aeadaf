//! The thread `disks`: tells the leader which of the node's file systems are nearly full.
//!
//! A healthy node says so once after its start, which removes an earlier report and otherwise writes nothing.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::base::sys::metrics::Gauge;
use crate::base::sys::queue::{Received, Sender, bounded};
use crate::base::sys::thread;
use crate::base::sys::time::monotonic;
use crate::base::types::workload::disk::{Disk, DiskReport};
use crate::base::types::{Code, NodeId, Status};
use crate::transport::client::{Client, ClientError};
use crate::worker::data::disks::{directories, measure};

/// The thread ends when the sender is dropped.
pub fn spawn(
    node: NodeId,
    data_dir: PathBuf,
    connect: impl Fn() -> Result<Client, Status> + Send + 'static,
) -> io::Result<Sender<()>> {
    let (sender, stop) = bounded::<()>(1, Gauge::default());
    let run = move || {
        let (mut reports, mut places, mut looks, mut pause) = (Reports::default(), Vec::new(), 0_u64, INTERVAL);
        while !matches!(stop.recv_until(monotonic() + pause), Received::Closed) {
            // The table of mounts is long on a node with many containers.
            if looks.is_multiple_of(LOOKS_PER_SEARCH) {
                places = directories(&data_dir, |why| {
                    if looks == 0 {
                        warn!("{why}; no alert opens when that disk fills");
                    }
                });
            }
            looks += 1;
            let Some(full) = reports.next(measure(&places)) else {
                pause = INTERVAL;
                continue;
            };
            let report = DiskReport { node, full };
            let send = |mut manager: Client| manager.report_record(&report, TIMEOUT).map_err(ClientError::into_status);
            let is_stored = match connect().and_then(send) {
                Ok(()) => true,
                // A swarm that is too old for reports has none to remove.
                Err(status) if status.code == Code::Unimplemented && report.full.is_empty() => true,
                Err(status) => {
                    debug!("cannot report the node's disks: {status}");
                    false
                }
            };
            pause = if is_stored { INTERVAL } else { (2 * pause).min(LONGEST_PAUSE) };
            reports.stored = is_stored.then_some(report.full);
        }
    };
    thread::spawn("disks", run).map(|_| sender)
}

/// Decides what is reported.
#[derive(Debug, Default)]
struct Reports {
    /// The paths of the disks that were nearly full, and have not recovered.
    full: Vec<String>,
    /// What the leader has; `None` while that is not known.
    stored: Option<Vec<Disk>>,
}

impl Reports {
    fn next(&mut self, mut disks: Vec<Disk>) -> Option<Vec<Disk>> {
        disks.retain(|disk| !disk.space.has_recovered());
        let has_little_room = !disks.is_empty();
        disks.retain(|disk| disk.space.is_nearly_full() || self.full.contains(&disk.path));
        self.full = disks.iter().map(|disk| disk.path.clone()).collect();
        let is_news = match &self.stored {
            // A restart must not end the alert of a disk that has not recovered.
            None => !disks.is_empty() || !has_little_room,
            Some(stored) => {
                stored.len() != disks.len() || stored.iter().zip(&disks).any(|(old, new)| differs(old, new))
            }
        };
        is_news.then_some(disks)
    }
}

/// The numbers of a report may be off by a factor of two, so that a disk that fills causes few writes.
fn differs(old: &Disk, new: &Disk) -> bool {
    let is_far = |old: u64, new: u64, least: u64| old.max(new) / 2 > old.min(new).max(least);
    old.path != new.path
        || is_far(old.space.free_bytes, new.space.free_bytes, 8 << 20)
        || new.space.lacks_inodes() && is_far(old.space.free_inodes, new.space.free_inodes, 100)
}

const INTERVAL: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(40);
const LOOKS_PER_SEARCH: u64 = 12;
const TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::types::workload::disk::Space;

    /// What a new node reports of a disk of 8 GB with these MiB free: `F` for full, `-` for well, and a space for nothing.
    fn check(free_mib: &[u64]) -> String {
        let mut reports = Reports::default();
        let look = |free_mib: &u64| {
            let space = Space { free_bytes: free_mib << 20, total_bytes: 8_000_000_000, ..Space::default() };
            let Some(full) = reports.next(vec![Disk { space, ..Disk::default() }]) else { return ' ' };
            if reports.stored.insert(full).is_empty() { '-' } else { 'F' }
        };
        free_mib.iter().map(look).collect()
    }

    #[test]
    fn a_disk_that_hovers_at_the_threshold_is_reported_once() {
        assert_eq!(check(&[4000, 600, 500, 520, 500, 630, 700, 600]), "- F   - ");
    }

    #[test]
    fn a_disk_that_goes_on_filling_is_reported_a_few_times() {
        assert_eq!(check(&[500, 400, 200, 150, 5, 0, 3]), "F F F  ");
    }

    #[test]
    fn a_restart_ends_no_report_before_the_disk_has_recovered() {
        assert_eq!(check(&[600, 600, 700]), "  -");
    }
}
