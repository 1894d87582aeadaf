//! Deletes unused images, and what failed pulls have left.
//!
//! Ages run on the monotonic clock, and so begin again when the daemon starts.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::job::LayerJob;
use super::layout;
use super::store::{State, Store, Usage};
use skep_base::image::digest::Digest;
use skep_base::image::space;
use skep_base::sys::error::describe;
use skep_base::sys::files::entries;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};

impl Store {
    /// Deletes images that have neither a lease nor an id in `in_use`: those unused for a week, more while the disk is low,
    /// and all after a pull has failed for lack of space. Blocks while files are deleted.
    pub fn collect(&self, in_use: &BTreeSet<Digest>) {
        if let Err(error) = self.collect_at(monotonic(), in_use, &|| space::is_low_on_space(&self.dir)) {
            warn!("cannot delete unused images: {}", describe(&error));
        }
    }

    pub(super) fn collect_at(
        &self,
        now: Instant,
        in_use: &BTreeSet<Digest>,
        is_low: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let mut state = self.state();
        for image in in_use.iter().filter_map(|id| state.images.get(id)) {
            *lock(&image.usage) = Some(now);
        }
        let lacks_space = std::mem::take(&mut state.lacks_space);
        drop(state);
        let leftover_age = match lacks_space {
            // What the failed pull has left would keep smaller images out.
            true => Duration::ZERO,
            false if is_low() => MIN_AGE,
            false => LEFTOVER_AGE,
        };
        // A failure to delete one layer must not keep the disk full of others.
        let mut result = self.sweep(now, leftover_age, &[]);
        loop {
            let age = if lacks_space || is_low() { MIN_AGE } else { MAX_AGE };
            let Some(layers) = self.forget_oldest(now, age)? else { return result };
            result = result.and(self.sweep(now, LEFTOVER_AGE, &layers));
        }
    }

    /// Removes the record of the image that has been unused for longest, if for at least `age`. Returns its layers.
    fn forget_oldest(&self, now: Instant, age: Duration) -> io::Result<Option<Vec<Digest>>> {
        let _writing = lock(&self.writing);
        let mut state = self.state();
        let unused = state.images.values().filter(|it| state.is_unused(Some(&it.usage), now, age));
        let oldest = unused.min_by_key(|it| (*lock(&it.usage), it.image.pulled_ms));
        let Some(image) = oldest.map(|it| it.image.clone()) else { return Ok(None) };
        match fs::remove_file(layout::record_path(&self.dir, &image.id)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => state.images.remove(&image.id),
        };
        // The file of names is not written, which a full disk would prevent. Loading drops the names without a record.
        let name = state
            .names
            .iter()
            .find(|(name, id)| **id == image.id && !name.ends_with('@'))
            .map(|(name, _)| name.clone());
        state.names.retain(|_, id| *id != image.id);
        drop(state);
        info!("deleting the unused image {}", name.unwrap_or_else(|| image.id.to_string()));
        // The record must be gone for good before its layers go.
        File::open(self.dir.join(layout::RECORDS))?.sync_all()?;
        Ok(Some(image.layers))
    }

    /// Deletes the layers and downloads that no image has, and that no pull has wanted for `age`. For the layers in
    /// `freed`, it is enough that no pull wants them now.
    fn sweep(&self, now: Instant, age: Duration, freed: &[Digest]) -> io::Result<()> {
        let listed = [layout::LAYERS, layout::DOWNLOADS].map(|name| entries(&self.dir.join(name)));
        let writing = lock(&self.writing);
        let mut state = self.state();
        let kept: BTreeSet<_> = state.images.values().flat_map(|it| it.image.layers.clone()).collect();
        let is_unwanted = |state: &State, layer: &Digest| {
            let is_done = kept.contains(layer) || freed.contains(layer);
            state.is_unused(state.wanted.get(layer), now, if is_done { Duration::ZERO } else { age })
        };
        for layer in listed[0].iter().filter_map(|path| layer_of(path)) {
            if !kept.contains(&layer) && is_unwanted(&state, &layer) {
                self.discard(&mut state, &layer)?;
            }
        }
        for path in listed[1].iter().filter(|path| layer_of(path).is_none_or(|layer| is_unwanted(&state, &layer))) {
            // Deleting a large file takes too long under the lock. A pull may have deleted it already.
            let _ = fs::rename(path, layout::new_tmp_path(&self.dir));
        }
        let is_recent = |usage: &Usage| lock(usage).is_some_and(|at| now.since(at) < LEFTOVER_AGE);
        state.wanted.retain(|_, usage| Arc::strong_count(usage) > 1 || is_recent(usage));
        drop((state, writing));
        if !entries(&self.dir.join(layout::TMP)).is_empty() {
            self.layers.run(&LayerJob::DeleteDiscarded)?;
        }
        Ok(())
    }
}

impl State {
    /// What has not been used since the daemon started counts from then, except when space is needed.
    fn is_unused(&self, usage: Option<&Arc<Usage>>, now: Instant, age: Duration) -> bool {
        if usage.is_some_and(|usage| Arc::strong_count(usage) != 1) {
            return false;
        }
        let mut since = usage.and_then(|usage| *lock(usage));
        if since.is_none() && age > MIN_AGE {
            since = self.loaded_at;
        }
        since.is_none_or(|at| now.since(at) >= age)
    }
}

/// The chain id with which the name of a layer or a download begins.
fn layer_of(path: &Path) -> Option<Digest> {
    Digest::from_hex(path.file_name()?.to_str()?.split('-').next()?)
}

const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// A task may have taken an image, and dropped its lease, after the caller listed the images in use.
const MIN_AGE: Duration = Duration::from_secs(60);
/// How long a later pull can resume from what a failed one has left.
const LEFTOVER_AGE: Duration = Duration::from_secs(3600);
