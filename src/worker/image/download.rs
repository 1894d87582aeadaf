//! Downloads a blob into a file. It resumes after a cut, also from the file of an earlier pull.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ureq::http::Method;

use skep_base::image::digest::Hasher;
use skep_base::image::error::{PullError, cannot};
use skep_base::image::manifest::Descriptor;
use skep_base::image::registry::{Patience, Registry};
use skep_base::image::source::{Source, check_digest};
use skep_base::image::space::{SPACE_CHECK_BYTES, check_space};
use skep_base::image::transport::{header, unreachable};
use skep_base::sys::backoff::Backoff;

/// On success the file is the blob. `size_bytes` follows the file's size, for progress.
pub fn download(source: &Source, blob: &Descriptor, path: &Path, size_bytes: &AtomicU64) -> Result<(), PullError> {
    source.ask(|registry| {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path).map_err(cannot(SAVE))?;
        let patience = &source.patience;
        let hasher = Hasher::default();
        let mut download = Download { registry, patience, blob, path, file, hasher, size_bytes };
        download.read_file().map_err(cannot(SAVE))?;
        let is_resumed = download.size() > 0;
        match download.complete() {
            // A power cut or another server may have left wrong bytes.
            Err(PullError::Invalid(_)) if is_resumed => download.restart().and_then(|()| download.complete()),
            result => result,
        }
    })
}

struct Download<'a> {
    registry: &'a Registry,
    patience: &'a Patience,
    blob: &'a Descriptor,
    path: &'a Path,
    file: File,
    /// Has seen all of the file.
    hasher: Hasher,
    size_bytes: &'a AtomicU64,
}

impl Download<'_> {
    fn size(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn read_file(&mut self) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        self.size_bytes.store(0, Ordering::Relaxed);
        while let length @ 1.. = self.file.read(&mut buffer)? {
            self.count(&buffer[..length]);
        }
        Ok(())
    }

    fn count(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.size_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }

    fn restart(&mut self) -> Result<(), PullError> {
        self.hasher = Hasher::default();
        self.size_bytes.store(0, Ordering::Relaxed);
        self.file.set_len(0).and_then(|()| self.file.rewind()).map_err(cannot(SAVE))
    }

    fn complete(&mut self) -> Result<(), PullError> {
        let mut failures = 0_u32;
        let mut furthest = self.size();
        while self.size() < self.blob.size {
            match self.transfer() {
                // A transfer that gets further than any before is not a failure.
                Err(PullError::Unreachable(_)) if self.size() > furthest => {
                    failures = 0;
                    furthest = self.size();
                }
                Err(PullError::Unreachable(why)) if failures < MAX_RETRIES => {
                    debug!("retrying the download of {}: {why}", self.blob.digest);
                    let backoff = Backoff::new(self.patience.timing.first_pause, Duration::MAX);
                    self.patience.pause(backoff.doubled(failures))?;
                    failures += 1;
                }
                result => result?,
            }
        }
        let checked = check_digest(self.registry, &std::mem::take(&mut self.hasher).finish(), &self.blob.digest);
        checked.or_else(|error| self.restart().and(Err(error)))
    }

    /// One request for the rest. Reads no more than the manifest says.
    fn transfer(&mut self) -> Result<(), PullError> {
        let host = &self.registry.endpoint.host;
        let range = format!("bytes={}-", self.size());
        let headers = if self.size() > 0 { vec![("Range", range.as_str())] } else { Vec::new() };
        let response = self.registry.request(&Method::GET, &format!("blobs/{}", self.blob.digest), &headers)?;
        let start = header(&response, "Content-Range").and_then(|it| it.strip_prefix("bytes ")?.split('-').next());
        if response.status() == 200 {
            self.restart()?;
        } else if response.status() != 206 || start != Some(&self.size().to_string()) {
            self.restart()?;
            return Err(PullError::Unreachable(format!("{host} does not send the rest of {}", self.blob.digest)));
        }
        let mut body = response.into_body().into_reader();
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut check_at = 0;
        while let left_bytes @ 1.. = self.blob.size - self.size() {
            self.patience.check()?;
            if self.size() >= check_at {
                check_space(self.path, left_bytes).map_err(cannot(SAVE))?;
                check_at = self.size() + SPACE_CHECK_BYTES;
            }
            let length = match (&mut body).take(left_bytes).read(&mut buffer) {
                Ok(0) => {
                    let size = self.size();
                    let expected = self.blob.size;
                    let blob = self.blob.digest.short();
                    return Err(PullError::Unreachable(format!("{host} sent {size} of {expected} bytes of {blob}")));
                }
                read => read.map_err(|error| unreachable(host, &error.into()).settled())?,
            };
            self.file.write_all(&buffer[..length]).map_err(cannot(SAVE))?;
            self.count(&buffer[..length]);
        }
        // ureq reuses a connection only after it has seen the end of the body.
        let _ = body.read(&mut [0]);
        Ok(())
    }
}

const SAVE: &str = "save a layer";
const BUFFER_BYTES: usize = 128 << 10;
const MAX_RETRIES: u32 = 4;
