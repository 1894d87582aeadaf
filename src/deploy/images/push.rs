//! Pushes a built image from the local engine to the managers, and skips as much of that work as it can:
//!
//! 1. If a pushed version has the image's id, that version is used. Nothing is read from the engine.
//! 2. If a pushed version has the image's fingerprint (a hash that ignores timestamps), that version is used too, so
//!    that no task is replaced.
//! 3. Otherwise the layers that the managers lack are sent.
//!
//! For steps 2 and 3, the engine pushes only the new layers if it can, and if that is faster (`receive`). Otherwise it
//! saves the whole image.
//!
//! The released type [`Version`] cannot get a new field, so a version lists its fingerprint as one more blob.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::builder::{Builder, LocalImage};
use super::receive::Receiver;
use super::tags::cache_directory;
use super::upload::{offer, send};
use crate::command::context::CommandContext;
use crate::command::error::repeatable;
use crate::command::exit::{Exit, Failure};
use skep_base::image::digest::Digest;
use skep_base::image::saved::{Built, KnownLayers, Saved};
use skep_base::sys::error::describe;
use skep_base::types::workload::pushed::Version;
use skep_base::types::workload::wire::WorkloadWrite;

/// The name of an image, with the versions that were pushed under it, newest first.
pub struct PushedName {
    pub name: String,
    pub versions: Vec<Version>,
}

/// The result of a push.
pub struct Pushed {
    pub version: Version,
    pub sent_bytes: u64,
    /// Whether the managers lacked this version before the push.
    pub is_new: bool,
}

/// Pushes the images of one build.
pub struct Pusher<'a> {
    pub context: &'a mut CommandContext,
    pub builder: &'a Builder,
    pub is_dry_run: bool,
    /// A callback that shows a line of progress to the user.
    pub show: &'a mut dyn FnMut(String),
}

/// What the last `skep up` on this host computed about one image. It is stored as a file in the user's cache directory,
/// one for each image name. If the file is lost, the next push only takes longer.
#[derive(Default, Serialize, Deserialize)]
struct PushCache {
    /// The ids of the local images, one for each platform.
    ids: Vec<String>,
    /// The digest of the blob that holds the fingerprints of the images in `ids`.
    fingerprint: String,
    /// The layers of the images in `ids`, each with the blob that it was pushed as.
    layers: KnownLayers,
    /// The port to which the engine has last pushed the image, or 0.
    #[serde(default)]
    port: u16,
}

/// The images of one build, as they were read from the engine.
struct SavedBuild {
    /// The contents of the blobs.
    saved: Saved,
    version: Version,
    cache: PushCache,
}

impl Pusher<'_> {
    /// Pushes the images of one build, one for each platform. Afterwards each of `names` refers to them.
    pub fn push(&mut self, images: &[LocalImage], names: &[PushedName]) -> Result<Pushed, Failure> {
        let pushed_versions: Vec<&Version> = names.iter().flat_map(|name| &name.versions).collect();
        let ids: Vec<_> = images.iter().map(|image| image.id.clone()).collect();
        let last_cache = PushCache::read(&names[0].name);

        // First try a pushed version that is known to be this image. That needs no read from the engine.
        let known_version = pushed_versions.iter().find(|version| is_version_of(version, &ids, &last_cache));
        let no_blobs = Saved::default();
        if let Some(version) = known_version
            && let Some(pushed) = self.put(&no_blobs, version, names)?
        {
            return Ok(pushed);
        }

        // Then read the images from the engine, but skip the layers that were pushed before.
        let mut pushed_layers = last_cache.layers.clone();
        pushed_layers.retain(|_, layer| pushed_versions.iter().any(|version| version.blobs.contains(&layer.blob)));
        if let Some(pushed) = self.save_and_put(images, names, &pushed_layers, &last_cache)? {
            return Ok(pushed);
        }

        // Last, read all layers. The managers may have lost some, for example in a restore from a backup.
        let pushed = self.save_and_put(images, names, &KnownLayers::new(), &last_cache)?;
        pushed.ok_or_else(|| Failure::internal("the manager asks for a blob that the image does not have"))
    }

    /// Reads the images from the engine without the `skipped_layers`, and pushes them. Returns `None` if the managers
    /// need a blob that was not read.
    fn save_and_put(
        &mut self,
        images: &[LocalImage],
        names: &[PushedName],
        skipped_layers: &KnownLayers,
        last_cache: &PushCache,
    ) -> Result<Option<Pushed>, Failure> {
        (self.show)("reading the image from the engine".to_owned());
        let SavedBuild { saved, version: new_version, cache } = self.save(images, skipped_layers, last_cache)?;
        cache.write(&names[0].name);

        // Prefer an old version that differs only in its timestamps, because using it replaces no tasks.
        let mut old_versions = names.iter().flat_map(|name| &name.versions);
        if let Some(equivalent_version) = old_versions.find(|version| has_blob(version, &cache.fingerprint))
            && let Some(pushed) = self.put(&saved, equivalent_version, names)?
        {
            return Ok(Some(pushed));
        }
        self.put(&saved, &new_version, names)
    }

    /// Reads the images from the engine, and joins them into one version for all platforms. The layers in `skipped` are
    /// left out.
    fn save(
        &self,
        images: &[LocalImage],
        skipped: &KnownLayers,
        last_cache: &PushCache,
    ) -> Result<SavedBuild, Failure> {
        let mut saved = Saved::default();
        let mut cache = PushCache::default();
        let mut versions = vec![];
        let mut fingerprints = vec![];
        let mut receiver =
            Receiver { builder: self.builder, known: skipped, is_dry_run: self.is_dry_run, port: last_cache.port };
        for image in images {
            let Built { version, fingerprint, layers } = match receiver.receive(image, &mut saved) {
                Some(built) => built,
                None => self
                    .builder
                    .save(&image.tag, |archive| saved.add_built(archive, skipped).map_err(|error| describe(&error)))?,
            };
            cache.ids.push(image.id.clone());
            cache.layers.extend(layers);
            versions.push(version);
            fingerprints.push(fingerprint);
        }
        cache.port = receiver.port;
        let mut version = saved.join(versions);

        // `Version` has no field for the fingerprints, so they are stored as one more blob.
        let note = saved.add_note(&json!({ "fingerprints": fingerprints }));
        cache.fingerprint.clone_from(&note.digest);
        version.blobs.push(note);
        Ok(SavedBuild { saved, version, cache })
    }

    /// Sends the blobs of `version` that the managers lack, and makes it the newest version of each name. Returns
    /// `None` if the managers need a blob that `saved` does not hold.
    fn put(&mut self, saved: &Saved, version: &Version, names: &[PushedName]) -> Result<Option<Pushed>, Failure> {
        let is_new = !names.iter().flat_map(|name| &name.versions).any(|known| known.digest == version.digest);
        if self.is_dry_run {
            return Ok(Some(Pushed { version: version.clone(), sent_bytes: 0, is_new }));
        }

        let Some(sent_bytes) = self.send_with_retries(saved, version)? else { return Ok(None) };

        for PushedName { name, versions } in names {
            let is_newest = versions.first().is_some_and(|newest| newest.blobs == version.blobs);
            if !is_newest {
                let write = WorkloadWrite::PutImage { name: name.clone(), version: version.clone() };
                self.context.client.write_workload(write, None, self.context.timeout).map_err(repeatable)?;
            }
        }
        Ok(Some(Pushed { version: version.clone(), sent_bytes, is_new }))
    }

    /// Calls `send_missing_blobs`. If the manager goes away meanwhile, this tries again with another manager.
    fn send_with_retries(&mut self, saved: &Saved, version: &Version) -> Result<Option<u64>, Failure> {
        let mut attempts = 0;
        loop {
            let result = self.send_missing_blobs(saved, version);
            attempts += 1;
            let has_lost_manager = result.as_ref().is_err_and(|failure| failure.exit == Exit::Unavailable);
            let should_retry =
                has_lost_manager && attempts < PUSH_ATTEMPTS && self.context.client.has_several_managers();
            if !should_retry {
                return result;
            }
        }
    }

    /// Sends the blobs that the manager lacks, and returns the number of bytes sent. Returns `None`, and sends nothing,
    /// if `saved` does not hold all of those blobs.
    fn send_missing_blobs(&mut self, saved: &Saved, version: &Version) -> Result<Option<u64>, Failure> {
        (self.show)("asking which layers the managers lack".to_owned());
        let (stream, missing) = offer(self.context, version)?;
        let holds_all_missing = missing.iter().all(|digest| saved.open(digest).is_some());
        if !holds_all_missing {
            return Ok(None);
        }
        send(&stream, saved, version, &missing, &mut *self.show).map(Some)
    }
}

impl PushCache {
    /// Reads the cache for `name`. It is empty if its file is missing or cannot be read.
    fn read(name: &str) -> Self {
        let Some(path) = Self::path(name) else { return Self::default() };
        let bytes = std::fs::read(path).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Writes the cache for `name`, and ignores errors. The file is replaced by a rename, because another `skep up` may
    /// write it at the same time.
    fn write(&self, name: &str) {
        let Some(path) = Self::path(name) else { return };
        if let Some(directory) = path.parent()
            && std::fs::create_dir_all(directory).is_err()
        {
            return;
        }
        let temporary_path = path.with_extension(std::process::id().to_string());
        if std::fs::write(&temporary_path, json!(self).to_string()).is_ok() {
            let _ = std::fs::rename(&temporary_path, &path);
        }
    }

    /// Returns the path of the cache for `name`, or `None` if the user has no cache directory.
    fn path(name: &str) -> Option<PathBuf> {
        let name_digest = Digest::of(name.as_bytes());
        Some(cache_directory()?.join("images").join(name_digest.hex()))
    }
}

/// Returns whether a pushed `version` is known to hold the local images with these `ids`.
fn is_version_of(version: &Version, ids: &[String], cache: &PushCache) -> bool {
    let has_same_ids = version.platforms.len() == ids.len() && ids.iter().all(|id| has_blob(version, id));
    // The cached fingerprint is valid only if it was computed from the same local images.
    let has_same_fingerprint = cache.ids == ids && has_blob(version, &cache.fingerprint);
    has_same_ids || has_same_fingerprint
}

fn has_blob(version: &Version, digest: &str) -> bool {
    version.blobs.iter().any(|blob| blob.digest == digest)
}

/// The maximum number of attempts at a push. If a manager goes away during a push, the next attempt uses another one.
const PUSH_ATTEMPTS: usize = 3;
