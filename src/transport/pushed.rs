//! Fetches the blobs of a pushed image from the node's manager, and checks each against its digest.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_json::json;

use crate::client::of_manager;
use crate::manager_slot::ManagerSlot;
use crate::stream::unexpected;
use skep_base::image::config::ImageConfig;
use skep_base::image::digest::{Digest, Hasher};
use skep_base::image::error::{PullError, cannot};
use skep_base::image::manifest::{self, ConfigBlob, Descriptor, MAX_MANIFEST_BYTES, Manifest};
use skep_base::image::platform::Platform;
use skep_base::image::registry::Patience;
use skep_base::image::source::Chosen;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::{Code, Status};

pub struct Pushed {
    manager: ManagerSlot,
    /// Of the image's manifest or index.
    digest: Digest,
    pub patience: Patience,
}

/// A pushed image as an engine loads it.
pub struct Export<'a> {
    source: &'a Pushed,
    chosen: Chosen,
    /// The digests of its uncompressed layers, lowest first.
    pub diff_ids: Vec<Digest>,
}

impl Pushed {
    pub fn new(manager: ManagerSlot, digest: &str) -> Result<Self, PullError> {
        Ok(Self { manager, digest: Digest::parse(digest).map_err(PullError::Invalid)?, patience: Patience::default() })
    }

    pub fn cancel(&self) {
        self.patience.is_cancelled.store(true, Relaxed);
    }

    pub fn export(&self) -> Result<Export<'_>, PullError> {
        let chosen = self.choose(&Platform::own())?;
        let diff_ids = self.config(&chosen.config)?.diff_ids(chosen.layers.len())?.to_vec();
        Ok(Export { source: self, chosen, diff_ids })
    }

    pub fn choose(&self, platform: &Platform) -> Result<Chosen, PullError> {
        let parse = |digest| Manifest::parse(&self.read(digest, MAX_MANIFEST_BYTES)?);
        let manifest = match parse(&self.digest)? {
            Manifest::Index(entries) => {
                Manifest::parse(&self.read(&manifest::choose(&entries, platform)?.digest, MAX_MANIFEST_BYTES)?)?
            }
            image => image,
        };
        match manifest {
            Manifest::Image { config, layers } => Ok(Chosen { digest: self.digest.clone(), config, layers }),
            Manifest::Index(_) => Err(PullError::Invalid("the image has nested indexes".to_owned())),
        }
    }

    pub fn config(&self, config: &Descriptor) -> Result<ConfigBlob, PullError> {
        ConfigBlob::parse(&self.read(&config.digest, config.size)?)
    }

    fn read(&self, digest: &Digest, limit_bytes: u64) -> Result<Vec<u8>, PullError> {
        let mut bytes = Vec::new();
        self.copy(digest, limit_bytes, |piece| bytes.write_all(piece)).map(|()| bytes)
    }

    /// Passes a blob to `sink`. If the manager is lost, the rest comes from the node's next one.
    pub fn copy(
        &self,
        digest: &Digest,
        limit_bytes: u64,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), PullError> {
        let mut hasher = Hasher::default();
        let mut offset = 0;
        let mut progress_at = monotonic();
        let mut stream = None;
        loop {
            self.patience.check()?;
            let request = || self.manager.request(Request::Blob { digest: digest.to_string(), offset });
            let open = stream.take().map_or_else(request, Ok);
            match open.and_then(|open| stream.insert(open).receive()).map_err(of_manager) {
                Ok(Message::Accepted) => {}
                Ok(Message::Data(bytes)) if offset + bytes.len() as u64 <= limit_bytes => {
                    hasher.update(&bytes);
                    sink(&bytes).map_err(cannot("save a layer"))?;
                    offset += bytes.len() as u64;
                    progress_at = monotonic();
                }
                Ok(Message::End) if std::mem::take(&mut hasher).finish() == *digest => return Ok(()),
                Ok(Message::End | Message::Data(_)) => {
                    return Err(PullError::Invalid(format!("the manager sent other content for {digest}")));
                }
                Ok(_) => return Err(failure(&unexpected())),
                // A busy manager is waited for without a limit, since it serves other nodes meanwhile.
                Err(status) if status.code == Code::ResourceExhausted => {
                    stream = None;
                    progress_at = monotonic();
                }
                Err(status) if status.code.is_transient() && monotonic().since(progress_at) < PATIENCE => stream = None,
                Err(status) => return Err(failure(&status)),
            }
            if stream.is_none() {
                self.patience.pause(RETRY_PAUSE)?;
            }
        }
    }
}

/// `platform` is one that the image has, such as `linux/arm64`.
pub fn config_of_pushed(source: &Pushed, platform: Option<&str>) -> Result<ImageConfig, PullError> {
    let chosen = source.choose(&platform.map_or_else(Platform::own, Platform::parse))?;
    Ok(source.config(&chosen.config)?.config)
}

impl Export<'_> {
    /// Without the lowest `skipped` layers.
    pub fn size_bytes(&self, skipped: usize) -> u64 {
        self.chosen.layers.iter().skip(skipped).map(|layer| layer.size).sum()
    }

    /// Writes the archive of `docker save` with the image's name as `tag`, and tells `progress` each amount. The lowest
    /// `skipped` layers are empty files, because Podman wants a file also for a layer that it does not read. The
    /// manifest comes last, so an archive with a wrong blob has none.
    pub fn write(
        &self,
        out: &mut dyn Write,
        tag: &str,
        skipped: usize,
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), PullError> {
        let Chosen { config, layers, .. } = &self.chosen;
        let mut written = self.write_blobs(out, "", skipped, progress)?;
        for layer in layers {
            if written.insert(&layer.digest) {
                write_file(out, layer.digest.hex(), "")?;
            }
        }
        let names: Vec<_> = layers.iter().map(|layer| layer.digest.hex()).collect();
        let manifest = json!([{ "Config": config.digest.hex(), "RepoTags": [tag], "Layers": names }]);
        write_file(out, "manifest.json", &manifest.to_string())?;
        out.write_all(&END_OF_ARCHIVE).map_err(cannot(SEND))
    }

    /// As [`Self::write`], but writes an OCI layout without the skipped layers. Only in this format does containerd
    /// take a layer from its own store.
    pub fn write_layout(
        &self,
        out: &mut dyn Write,
        tag: &str,
        skipped: usize,
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), PullError> {
        let Chosen { config, layers, .. } = &self.chosen;
        self.write_blobs(out, LAYOUT_BLOBS, skipped, progress)?;
        let descriptor =
            |kind: &str, blob: &Descriptor| json!({ "mediaType": kind, "digest": blob.digest, "size": blob.size });
        let layers: Vec<_> = layers.iter().map(|layer| descriptor(LAYER_TYPE, layer)).collect();
        let config = descriptor(CONFIG_TYPE, config);
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers });
        let manifest = manifest.to_string();
        let digest = Digest::of(manifest.as_bytes());
        let entry = json!({
            "mediaType": MANIFEST_TYPE,
            "digest": digest,
            "size": manifest.len(),
            "annotations": { "io.containerd.image.name": tag },
        });
        write_file(out, &format!("{LAYOUT_BLOBS}{}", digest.hex()), &manifest)?;
        write_file(out, "oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        write_file(out, "index.json", &json!({ "schemaVersion": 2, "manifests": [entry] }).to_string())?;
        out.write_all(&END_OF_ARCHIVE).map_err(cannot(SEND))
    }

    /// Writes the configuration and all but the lowest `skipped` layers into `directory`. Returns their digests.
    fn write_blobs(
        &self,
        out: &mut dyn Write,
        directory: &str,
        skipped: usize,
        progress: &mut dyn FnMut(usize),
    ) -> Result<BTreeSet<&Digest>, PullError> {
        let Chosen { config, layers, .. } = &self.chosen;
        let mut written = BTreeSet::new();
        for blob in [config].into_iter().chain(layers.iter().skip(skipped)).filter(|it| written.insert(&it.digest)) {
            let name = format!("{directory}{}", blob.digest.hex());
            out.write_all(header(&name, blob.size).as_bytes()).map_err(cannot(SEND))?;
            self.source.copy(&blob.digest, blob.size, |piece| out.write_all(piece).map(|()| progress(piece.len())))?;
            out.write_all(padding(blob.size)).map_err(cannot(SEND))?;
        }
        Ok(written)
    }
}

fn write_file(out: &mut dyn Write, name: &str, content: &str) -> Result<(), PullError> {
    let size = content.len() as u64;
    out.write_all(&[header(name, size).as_bytes(), content.as_bytes(), padding(size)].concat()).map_err(cannot(SEND))
}

fn header(name: &str, size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_size(size);
    header.set_mode(0o644);
    header.set_cksum();
    header
}

fn padding(size: u64) -> &'static [u8] {
    &[0; 512][..(size.wrapping_neg() % 512) as usize]
}

fn failure(status: &Status) -> PullError {
    let text = if status.hint.is_empty() { status.to_string() } else { format!("{status}; {}", status.hint) };
    if status.code == Code::NotFound { PullError::NotFound(text) } else { PullError::Unreachable(text) }
}

const END_OF_ARCHIVE: [u8; 1024] = [0; 1024];
const LAYOUT_BLOBS: &str = "blobs/sha256/";
const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const CONFIG_TYPE: &str = "application/vnd.docker.container.image.v1+json";
/// For this type, containerd finds the compression from a layer's first bytes (its `images.DiffCompression`).
const LAYER_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar";
const SEND: &str = "send the image to the engine";
/// Enough for an election, and for the node to find another manager.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
