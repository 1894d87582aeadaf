//! The images of a node, their names and leases. One daemon uses the directory at a time, and reads it once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Once};
use std::time::Duration;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::job::Layers;
use super::layout;
use skep_base::image::config::ImageConfig;
use skep_base::image::digest::Digest;
use skep_base::image::platform::Platform;
use skep_base::image::reference::Reference;
use skep_base::image::registry::Timing;
use skep_base::image::settings::SettingsDirs;
use skep_base::image::source::KeptManifests;
use skep_base::sys::error::describe;
use skep_base::sys::files::{RealDisk, replace};
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic, wall_ms};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The digest of its configuration.
    pub id: Digest,
    /// Chain ids, lowest first.
    pub layers: Vec<Digest>,
    /// The digests of the same layers' archives, which `docker inspect` shows.
    pub diff_ids: Vec<Digest>,
    /// The size of each layer's files.
    pub layer_bytes: Vec<u64>,
    /// Of all its files, including those that other images share.
    pub size_bytes: u64,
    pub config: ImageConfig,
    pub platform: Platform,
    /// When it was built, in RFC 3339. May be empty.
    pub created: String,
    /// When it was pulled, in milliseconds since 1970.
    pub pulled_ms: u64,
    /// Familiar forms: tags such as `nginx:latest`, and repository digests such as `nginx@sha256:…`.
    #[serde(skip)]
    pub names: Vec<String>,
}

/// An image that is not collected while this value lives.
#[derive(Debug)]
pub struct Lease {
    image: Image,
    usage: Arc<Usage>,
}

impl Deref for Lease {
    type Target = Image;

    fn deref(&self) -> &Image {
        &self.image
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        *lock(&self.usage) = Some(monotonic());
    }
}

pub struct Store {
    pub(super) dir: PathBuf,
    pub(super) layers: Box<dyn Layers>,
    pub(super) settings: SettingsDirs,
    pub(super) timing: Timing,
    pub(super) manifests: KeptManifests,
    state: Mutex<State>,
    loaded: Once,
    /// Notified when a claim on a layer ends.
    pub(super) changed: Condvar,
    /// Held while records or names are written, so that `state` is never locked during a sync. Taken before `state`.
    pub(super) writing: Mutex<()>,
}

#[derive(Default)]
pub struct State {
    pub images: BTreeMap<Digest, Stored>,
    /// Also has the keys of [`pinned_tag`].
    pub names: BTreeMap<String, Digest>,
    /// The size of each layer that is known to be whole.
    pub layers: BTreeMap<Digest, u64>,
    /// The layers that pulls need or have needed. Each pull holds a clone of the usage.
    pub wanted: BTreeMap<Digest, Arc<Usage>>,
    /// The layers that a pull is downloading or unpacking.
    pub claimed: BTreeSet<Digest>,
    /// A pull has failed for lack of space since the last collection.
    pub lacks_space: bool,
    pub loaded_at: Option<Instant>,
}

pub struct Stored {
    pub image: Image,
    /// Each lease holds a clone.
    pub usage: Arc<Usage>,
}

/// When something was last used, if it was since the daemon started.
pub type Usage = Mutex<Option<Instant>>;

impl Store {
    /// Touches no file.
    pub fn new(dir: PathBuf, layers: Box<dyn Layers>) -> Self {
        let state = Mutex::default();
        let loaded = Once::new();
        let changed = Condvar::new();
        let writing = Mutex::default();
        Self {
            dir,
            layers,
            settings: SettingsDirs::from_environment(),
            timing: Timing::default(),
            manifests: KeptManifests::default(),
            state,
            loaded,
            changed,
            writing,
        }
    }

    /// By the name's digest if it has one, else by its tag; or by an image's id. Asks no registry.
    pub fn find(&self, name: &str) -> Option<Lease> {
        let state = self.state();
        let by_name = || state.names.get(&key(&Reference::parse(name).ok()?)).cloned();
        state.lease(&Digest::parse(name).ok().or_else(by_name)?)
    }

    /// For a tag whose registry does not answer: the image that was last pulled under it, with a digest or without.
    pub fn find_substitute(&self, name: &str) -> Option<Lease> {
        let tag = Reference::parse(name).ok().filter(|it| it.digest.is_none()).and_then(|it| pinned_tag(&it));
        let state = self.state();
        let pinned = tag.and_then(|tag| state.lease(state.names.get(&tag)?));
        drop(state);
        pinned.or_else(|| self.find(name))
    }

    pub fn list(&self) -> Vec<Image> {
        let state = self.state();
        state.images.values().map(|stored| state.named(&stored.image)).collect()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.loaded.call_once(|| *lock(&self.state) = State::load(&self.dir));
        lock(&self.state)
    }

    /// Makes an image of whole layers durable. `disk` was opened before they were written, so it reports their errors.
    pub(super) fn commit(&self, mut image: Image, disk: &File) -> io::Result<Lease> {
        rustix::fs::syncfs(disk)?;
        image.pulled_ms = wall_ms();
        let _writing = lock(&self.writing);
        replace(&RealDisk, &layout::record_path(&self.dir, &image.id), &serde_json::to_vec(&image)?)?;
        let mut state = self.state();
        let id = image.id.clone();
        state.images.entry(id.clone()).or_insert(Stored { image, usage: Arc::default() });
        Ok(state.lease(&id).expect("it was just inserted"))
    }

    /// Gives an image the name that it was pulled by, and the digest which that name stood for.
    pub(super) fn name(
        &self,
        mut lease: Lease,
        reference: &Reference,
        digest: &Digest,
        is_from_registry: bool,
    ) -> io::Result<Lease> {
        let _writing = lock(&self.writing);
        let pinned = Reference { digest: Some(digest.clone()), ..reference.clone() };
        let mut names = self.state().names.clone();
        names.extend([reference, &pinned].map(|it| (key(it), lease.id.clone())));
        if is_from_registry && let Some(tag) = pinned_tag(reference) {
            if reference.digest.is_some() {
                names.insert(tag, lease.id.clone());
            } else {
                names.remove(&tag);
            }
        }
        // An unchanged image is usable even on a full disk.
        if names != self.state().names {
            replace(&RealDisk, &self.dir.join(layout::NAMES), &serde_json::to_vec(&names)?)?;
        }
        let mut state = self.state();
        state.names = names;
        lease.image = state.named(&lease.image);
        Ok(lease)
    }

    /// Moves a layer to where the next deleting job finds it. No image or pull may be using it.
    pub(super) fn discard(&self, state: &mut State, layer: &Digest) -> io::Result<()> {
        state.layers.remove(layer);
        match fs::rename(layout::layer_home(&self.dir, layer), layout::new_tmp_path(&self.dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            moved => moved,
        }
    }
}

impl State {
    pub fn lease(&self, id: &Digest) -> Option<Lease> {
        self.images.get(id).map(|stored| Lease { image: self.named(&stored.image), usage: stored.usage.clone() })
    }

    fn named(&self, image: &Image) -> Image {
        let names = self
            .names
            .iter()
            .filter(|(name, id)| **id == image.id && !name.ends_with('@'))
            .map(|(name, _)| name.clone());
        Image { names: names.collect(), ..image.clone() }
    }

    /// A damaged image is forgotten, so that the next pull repairs it.
    fn load(dir: &Path) -> Self {
        let mut state = Self { loaded_at: Some(monotonic()), ..Self::default() };
        let records = patiently(|| fs::read_dir(dir.join(layout::RECORDS)));
        let paths: Vec<_> = records.into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        for path in paths {
            match read_record(dir, &path) {
                Ok(image) => {
                    state.layers.extend(image.layers.iter().cloned().zip(image.layer_bytes.iter().copied()));
                    state.images.insert(image.id.clone(), Stored { image, usage: Arc::default() });
                }
                Err(error) => {
                    warn!("forgetting the image {}: {}", path.display(), describe(&error));
                    // If it stayed, it would vouch for the unsynced layers of a later pull.
                    let _ = fs::remove_file(&path).and_then(|()| File::open(dir.join(layout::RECORDS))?.sync_all());
                }
            }
        }
        state.names = serde_json::from_slice(&patiently(|| fs::read(dir.join(layout::NAMES))).unwrap_or_default())
            .unwrap_or_default();
        state.names.retain(|_, id| state.images.contains_key(id));
        state
    }
}

fn read_record(dir: &Path, path: &Path) -> io::Result<Image> {
    let image: Image = serde_json::from_slice(&patiently(|| fs::read(path))?)?;
    if path != layout::record_path(dir, &image.id) || image.layers.len() != image.layer_bytes.len() {
        return Err(io::Error::other("its record is incomplete"));
    }
    match image.layers.iter().find(|layer| !layout::layer_dir(dir, layer).is_dir()) {
        Some(layer) => Err(io::Error::other(format!("its layer {layer} is missing"))),
        None => Ok(image),
    }
}

/// Waits for a free descriptor. An image that was not read would lose its layers, even under a running container.
fn patiently<T>(read: impl Fn() -> io::Result<T>) -> io::Result<T> {
    loop {
        match read() {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                std::thread::sleep(Duration::from_millis(20));
            }
            result => return result,
        }
    }
}

/// The key, such as `nginx:1@`, of a tag that came with a digest. It is no name: the registry has not confirmed the pair.
fn pinned_tag(reference: &Reference) -> Option<String> {
    Some(format!("{}:{}@", reference.familiar_name(), reference.tag.as_ref()?))
}

/// The name under which an image is stored. A digest wins over a tag.
fn key(reference: &Reference) -> String {
    let tag = if reference.digest.is_some() { None } else { reference.tag.clone() };
    Reference { tag, ..reference.clone() }.familiar()
}
