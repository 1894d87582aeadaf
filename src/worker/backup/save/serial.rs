//! Numbers the backups of each volume on the node's disk, to notice that this disk has returned to a snapshot.
//!
//! The leader cannot tell that: a sole manager goes back in time with its volumes, and a worker goes back alone.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use skep_base::sys::files::{RealDisk, replace};
use skep_base::types::workload::backup::loss::Serial;
use skep_base::types::workload::backup::order::Volume;
use skep_base::types::workload::backup::repository::Part;

/// The serial of a new copy, and what the last one shows.
pub struct NextSerial {
    file: PathBuf,
    pub serial: Serial,
    /// Whether the node has made the repository's last copy, and does not remember that.
    pub has_gone_back: bool,
}

impl NextSerial {
    /// `saved` is the serial of the repository's last copy. Returns `None` if the order names no node,
    /// or if the node's number cannot be read.
    pub fn read(data_dir: &Path, volume: &Volume, saved: Option<Serial>) -> Option<Self> {
        let file = data_dir.join(DIR).join(format!("{}.number", Part::of_claim(&volume.subject.name)));
        let number = match fs::read_to_string(&file) {
            Ok(text) => text.parse().ok()?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(_) => return None,
        };
        let last = Serial { node: volume.node?, generation: volume.generation, number };
        let highest = saved.map_or(last.number, |saved| saved.number.max(last.number));
        let has_gone_back = saved.is_some_and(|saved| last.is_behind(&saved));
        Some(Self { file, serial: Serial { number: highest.saturating_add(1), ..last }, has_gone_back })
    }

    /// Makes the number durable, and returns whether that has worked. A full disk must not fail a backup.
    pub fn store(&self) -> bool {
        let dir = self.file.with_file_name("");
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
            fs::File::open(dir.join(".."))?.sync_all()?;
            replace(&RealDisk, &self.file, self.serial.number.to_string().as_bytes())
        };
        write().inspect_err(|error| warn!("cannot write {}: {error}", self.file.display())).is_ok()
    }
}

/// The numbers lie among the volumes, and so go wherever those are taken. No volume's name begins with a dot.
const DIR: &str = "volumes/.backups";
