//! Pulls an image into the store.
//!
//! A few threads take the layers in order. Each claims its layer, downloads it, waits for the layer below, and has it
//! unpacked. Another pull that needs the same layer waits for the claim, and takes over if the layer is still missing then.
//! A thread with a claim waits only for a lower layer, so there is no deadlock.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};

use super::download::download;
use super::job::LayerJob;
use super::layout;
use super::store::{Image, Lease, State, Store, Usage};
use skep_base::image::digest::{Digest, chain_id};
use skep_base::image::error::{PullError, cannot};
use skep_base::image::manifest::{ConfigBlob, Descriptor};
use skep_base::image::platform::Platform;
use skep_base::image::reference::Reference;
use skep_base::image::registry::Patience;
use skep_base::image::source::{Chosen, KeptManifests, Source};
use skep_base::image::space;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::monotonic;
use skep_base::types::object::Sensitive;
use skep_transport::pushed::Pushed;

impl Store {
    /// Asks the registry what `name` stands for, and fetches what the store lacks of it.
    ///
    /// `progress` is called on this thread five times a second, with a text such as `1 of 3 layers, 20 of 75 MiB`. If it
    /// returns false, the pull ends once the reads and the unpacking under way have.
    pub fn pull(
        &self,
        name: &str,
        credentials: &Sensitive,
        progress: &dyn Fn(&str) -> bool,
    ) -> Result<Lease, PullError> {
        let patience = Patience { timing: self.timing, ..Patience::default() };
        let source = Source::new(&self.settings, name, credentials, patience)?;
        self.fetch(source.reference.clone(), Origin::Registry(Box::new(source)), progress)
    }

    /// As [`Self::pull`], from the managers.
    pub fn pull_pushed(&self, name: &str, source: Pushed, progress: &dyn Fn(&str) -> bool) -> Result<Lease, PullError> {
        self.fetch(Reference::parse(name).map_err(PullError::Invalid)?, Origin::Pushed(source), progress)
    }

    fn fetch(&self, reference: Reference, origin: Origin, progress: &dyn Fn(&str) -> bool) -> Result<Lease, PullError> {
        let pull =
            Pull { store: self, reference, origin, layers: OnceLock::new(), next: 0.into(), failure: OnceLock::new() };
        let result = thread::scope(|scope| {
            let (finish, finished) = bounded(1);
            let pull = &pull;
            let run = move || drop(finish.send(pull.run()));
            thread::Builder::new().name("pull".to_owned()).spawn_scoped(scope, run).map_err(cannot(START))?;
            loop {
                if !progress(&pull.summary()) {
                    pull.fail(PullError::Cancelled);
                }
                match finished.recv_timeout(TICK) {
                    Err(RecvTimeoutError::Timeout) => {}
                    // The scope passes on the panic of a thread that sent nothing.
                    result => return result.unwrap_or(Err(PullError::Cancelled)),
                }
            }
        });
        self.state().lacks_space |= result.as_ref().is_err_and(PullError::is_out_of_space);
        result
    }
}

struct Pull<'a> {
    store: &'a Store,
    reference: Reference,
    origin: Origin,
    /// Lowest first. Set once the manifest is known.
    layers: OnceLock<Vec<Layer>>,
    /// The index of the first layer that no thread has taken.
    next: AtomicUsize,
    /// The first error. It cancels the other threads.
    failure: OnceLock<PullError>,
}

enum Origin {
    Registry(Box<Source>),
    Pushed(Pushed),
}

impl Origin {
    const fn patience(&self) -> &Patience {
        match self {
            Self::Registry(source) => &source.patience,
            Self::Pushed(source) => &source.patience,
        }
    }

    fn choose(&self, kept: &KeptManifests) -> Result<Chosen, PullError> {
        match self {
            Self::Registry(source) => source.choose(&Platform::own(), kept),
            Self::Pushed(source) => source.choose(&Platform::own()),
        }
    }

    fn config(&self, config: &Descriptor) -> Result<ConfigBlob, PullError> {
        match self {
            Self::Registry(source) => source.config(config),
            Self::Pushed(source) => source.config(config),
        }
    }

    fn download(&self, blob: &Descriptor, path: &Path, size_bytes: &AtomicU64) -> Result<(), PullError> {
        let source = match self {
            Self::Registry(source) => return download(source, blob, path, size_bytes),
            Self::Pushed(source) => source,
        };
        let mut file = File::create(path).map_err(cannot(SAVE))?;
        let mut check_at = 0;
        source.copy(&blob.digest, blob.size, |piece| {
            let size = size_bytes.fetch_add(piece.len() as u64, Relaxed);
            if size >= check_at {
                space::check_space(path, blob.size - size)?;
                check_at = size + space::SPACE_CHECK_BYTES;
            }
            file.write_all(piece)
        })
    }
}

struct Layer {
    id: Digest,
    diff_id: Digest,
    blob: Descriptor,
    downloaded_bytes: AtomicU64,
    /// Keeps the layer and its download from being collected.
    usage: Arc<Usage>,
}

impl Drop for Layer {
    fn drop(&mut self) {
        *lock(&self.usage) = Some(monotonic());
    }
}

impl Pull<'_> {
    fn run(&self) -> Result<Lease, PullError> {
        if let Some((lease, digest)) = self.stored()? {
            return self.finish(lease, &digest);
        }
        let chosen = self.origin.choose(&self.store.manifests)?;
        let known = self.store.state().lease(&chosen.config.digest);
        let lease = known.map_or_else(|| self.fetch_image(&chosen), Ok)?;
        self.finish(lease, &chosen.digest)
    }

    fn finish(&self, lease: Lease, digest: &Digest) -> Result<Lease, PullError> {
        let is_from_registry = matches!(self.origin, Origin::Registry(_));
        let lease = self.store.name(lease, &self.reference, digest, is_from_registry).map_err(cannot(SAVE))?;
        self.store.manifests.forget(&self.reference);
        Ok(lease)
    }

    /// Checks a name that the store has by HEAD, which Docker Hub does not count as a pull.
    fn stored(&self) -> Result<Option<(Lease, Digest)>, PullError> {
        let Origin::Registry(source) = &self.origin else { return Ok(None) };
        let reference = &self.reference;
        let Some(_held) = self.store.find(&reference.to_string()) else { return Ok(None) };
        let digest = source.resolve_digest()?;
        let pinned = format!("{}@{digest}", reference.familiar_name());
        Ok(self.store.find(&pinned).map(|lease| (lease, digest)))
    }

    fn fetch_image(&self, chosen: &Chosen) -> Result<Lease, PullError> {
        let blob = self.origin.config(&chosen.config)?;
        let diff_ids = blob.diff_ids(chosen.layers.len())?.to_vec();
        let platform = blob.platform();
        // Like Docker, leave it to the machine: it may have an emulator.
        if Platform::own().rank(&platform).is_none() {
            warn!("{} is built for {platform}, and this node is {}", self.reference, Platform::own());
        }
        let disk = layout::create(&self.store.dir).and_then(|()| File::open(&self.store.dir)).map_err(cannot(SAVE))?;
        let layers = self.want(&chosen.layers, &diff_ids);
        let layers = self.layers.get_or_init(|| layers);
        thread::scope(|scope| {
            for _ in 0..THREADS.min(layers.len()) {
                let builder = thread::Builder::new().name("pull-layer".to_owned());
                if let Err(error) = builder.spawn_scoped(scope, || self.work(layers)) {
                    self.fail(cannot(START)(error));
                }
            }
        });
        self.failure.get().cloned().map_or(Ok(()), Err)?;
        let state = self.store.state();
        let layer_bytes: Vec<_> = layers.iter().map(|layer| state.layers[&layer.id]).collect();
        drop(state);
        let image = Image {
            id: chosen.config.digest.clone(),
            layers: layers.iter().map(|layer| layer.id.clone()).collect(),
            diff_ids,
            size_bytes: layer_bytes.iter().sum(),
            layer_bytes,
            config: blob.config,
            platform,
            created: blob.created,
            pulled_ms: 0,
            names: Vec::new(),
        };
        self.store.commit(image, &disk).map_err(cannot(SAVE))
    }

    fn want(&self, blobs: &[Descriptor], diff_ids: &[Digest]) -> Vec<Layer> {
        let mut state = self.store.state();
        let mut layers = Vec::<Layer>::new();
        for (blob, diff_id) in blobs.iter().cloned().zip(diff_ids.iter().cloned()) {
            let id = chain_id(layers.last().map(|lower| &lower.id), &diff_id);
            let usage = state.wanted.entry(id.clone()).or_default().clone();
            layers.push(Layer { id, diff_id, blob, downloaded_bytes: 0.into(), usage });
        }
        layers
    }

    fn work(&self, layers: &[Layer]) {
        while let Some((layer, lowers)) = layers.get(..=self.next.fetch_add(1, Relaxed)).and_then(<[_]>::split_last) {
            if let Err(error) = self.provide(layer, lowers) {
                return self.fail(error);
            }
        }
    }

    fn provide(&self, layer: &Layer, lowers: &[Layer]) -> Result<(), PullError> {
        let mut state = self.wait_until(|state| !state.claimed.contains(&layer.id))?;
        if state.layers.contains_key(&layer.id) {
            layer.downloaded_bytes.store(layer.blob.size, Relaxed);
            return Ok(());
        }
        // A directory that is not known to be whole may date from before a power cut.
        self.store.discard(&mut state, &layer.id).map_err(cannot(SAVE))?;
        state.claimed.insert(layer.id.clone());
        drop(state);
        let result = self.fetch_layer(layer, lowers);
        let mut state = self.store.state();
        state.claimed.remove(&layer.id);
        self.store.changed.notify_all();
        state.layers.insert(layer.id.clone(), result?);
        Ok(())
    }

    /// Returns the size of the layer's files.
    fn fetch_layer(&self, layer: &Layer, lowers: &[Layer]) -> Result<u64, PullError> {
        let blob = layer.blob.digest.clone();
        let diff_id = layer.diff_id.clone();
        let path = layout::download_path(&self.store.dir, &layer.id, &blob);
        self.origin.download(&layer.blob, &path, &layer.downloaded_bytes)?;
        drop(self.wait_until(|state| lowers.iter().all(|lower| state.layers.contains_key(&lower.id)))?);
        let job = LayerJob::Unpack { blob, diff_id, lowers: lowers.iter().map(|lower| lower.id.clone()).collect() };
        // After a failure the blob stays, so a task that restarts does not download it again.
        let attempt = format!("unpack layer {}", layer.blob.digest.short());
        let size_bytes = self.store.layers.run(&job).map_err(cannot(&attempt))?;
        let _ = fs::remove_file(path);
        Ok(size_bytes)
    }

    fn wait_until(&self, condition: impl Fn(&State) -> bool) -> Result<MutexGuard<'_, State>, PullError> {
        let mut state = self.store.state();
        loop {
            self.origin.patience().check()?;
            if condition(&state) {
                return Ok(state);
            }
            state = self.store.changed.wait_timeout(state, TICK).expect("no code panics while it holds this lock").0;
        }
    }

    fn fail(&self, error: PullError) {
        self.failure.get_or_init(|| error);
        self.origin.patience().is_cancelled.store(true, Relaxed);
        self.store.changed.notify_all();
    }

    fn summary(&self) -> String {
        let Some(layers) = self.layers.get() else {
            return match &self.origin {
                Origin::Registry(source) => format!("asking {}", source.current_host()),
                Origin::Pushed(_) => "asking the managers".to_owned(),
            };
        };
        let state = self.store.state();
        let whole = layers.iter().filter(|layer| state.layers.contains_key(&layer.id)).count();
        let mib = |bytes: fn(&Layer) -> u64| layers.iter().map(bytes).sum::<u64>().div_ceil(1 << 20);
        let downloaded = mib(|layer| layer.downloaded_bytes.load(Relaxed));
        let all = mib(|layer| layer.blob.size);
        format!("{whole} of {} layers, {downloaded} of {all} MiB", layers.len())
    }
}

const SAVE: &str = "save the image";
const START: &str = "start a thread";
/// It also bounds the blobs that wait on disk.
const THREADS: usize = 6;
const TICK: Duration = Duration::from_millis(200);
