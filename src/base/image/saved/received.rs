//! Makes an image of what an engine has pushed, for `skep up`. The result is the image that `docker save` would give.
//!
//! Nothing that was received is trusted. The image's id is the digest of the manifest or of the configuration, and that
//! document has the digests of everything else.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Seek as _, Write};

use serde_json::json;

use super::{BUFFER_BYTES, Built, Content, KnownLayers, Saved, cannot_spool, spool};
use crate::image::compression::decompressed;
use crate::image::digest::{Digest, Hasher};
use crate::image::manifest::{ConfigBlob, MAX_CONFIG_BYTES, Manifest};
use crate::sys::error::{Context as _, bail};

/// What an engine has pushed of one image.
#[derive(Default)]
pub struct Received {
    pub manifest: Vec<u8>,
    /// The blobs, by the digests of their contents.
    blobs: BTreeMap<Digest, Content>,
}

/// A blob that is being written to a temporary file.
pub struct Upload {
    file: File,
    hasher: Hasher,
    pub size_bytes: u64,
}

/// A blob that a received manifest names.
struct Member {
    /// The digest under which the engine pushes the blob.
    pushed: Digest,
    /// The digest under which the engine saves the blob. It differs if the engine compresses the blob for a push.
    saved: Digest,
}

impl Received {
    /// Keeps a finished upload, and returns its digest.
    pub fn add(&mut self, upload: Upload) -> Digest {
        let (digest, content) = upload.finish();
        self.blobs.insert(digest.clone(), content);
        digest
    }

    /// Returns the size of a blob, if it was received.
    pub fn size_of(&self, digest: &Digest) -> Option<u64> {
        self.blobs.get(digest).map(Content::size)
    }

    /// Returns the blobs of the image `id` that are neither received nor `known`, as the engine names them in a push.
    pub fn lacking(&self, id: &Digest, known: &KnownLayers) -> io::Result<Vec<Digest>> {
        let mut lacking = Vec::new();
        for member in self.members(id)? {
            if !self.blobs.contains_key(&member.pushed) && known_size(known, &member.saved).is_none() {
                lacking.push(member.pushed);
            }
        }
        Ok(lacking)
    }

    /// Returns the configuration and then the layers. Fails if the manifest is not that of the image `id`.
    fn members(&self, id: &Digest) -> io::Result<Vec<Member>> {
        let manifest = Manifest::parse(&self.manifest)?;
        let Manifest::Image { config, layers } = manifest else { bail!("it has several platforms") };
        let saved_layers: Vec<Digest> = if self.is_manifest_of(id) {
            layers.iter().map(|layer| layer.digest.clone()).collect()
        } else if config.digest == *id {
            let content = self.blobs.get(id).filter(|content| content.size() <= MAX_CONFIG_BYTES);
            let bytes = content.context("it lacks its configuration")?.read_all()?;
            let parsed = ConfigBlob::parse(&bytes)?;
            parsed.diff_ids(layers.len())?.to_vec()
        } else {
            bail!("it is not the image {id}");
        };

        let mut members = vec![Member { pushed: config.digest.clone(), saved: config.digest }];
        for (layer, saved) in layers.into_iter().zip(saved_layers) {
            members.push(Member { pushed: layer.digest, saved });
        }
        Ok(members)
    }

    /// Returns whether `id` is the digest of the manifest. That is so with containerd's store, which pushes and saves
    /// the same blobs. The other stores save uncompressed layers, and their id is the digest of the configuration.
    fn is_manifest_of(&self, id: &Digest) -> bool {
        Digest::of(&self.manifest) == *id
    }

    /// Returns a received blob in the form in which the engine saves it.
    fn saved_content(&self, member: &Member) -> io::Result<Content> {
        let content = self.blobs.get(&member.pushed).context(format!("it lacks the blob {}", member.pushed))?;
        if member.pushed == member.saved {
            return Ok(content.clone());
        }
        let mut upload = Upload::new()?;
        io::copy(&mut content.decompressed()?, &mut upload)?;
        let (digest, content) = upload.finish();
        if digest == member.saved { Ok(content) } else { bail!("its layer {} is damaged", member.saved) }
    }
}

impl Saved {
    /// Adds the image `id` from what an engine has pushed of it. The `known` layers need not have been received.
    pub fn add_received(&mut self, received: &Received, id: &Digest, known: &KnownLayers) -> io::Result<Built> {
        self.files.clear();
        let path_of = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
        let mut blobs = Vec::new();
        for member in received.members(id)? {
            let content = match known_size(known, &member.saved) {
                Some(size) => Content::Skipped { size },
                None => received.saved_content(&member)?,
            };
            self.files.insert(path_of(&member.saved), (member.saved.clone(), content));
            blobs.push(self.blob(&member.saved)?);
        }

        let version = if received.is_manifest_of(id) {
            self.files.insert(path_of(id), (id.clone(), Content::Made(received.manifest.clone())));
            self.version(&json!({ "digest": id }), 0)?
        } else {
            let config = blobs.remove(0);
            self.plain_image(config, blobs)?
        };
        let mut built = self.describe_built(version, known)?;

        // A later `save` needs the paths that the layers have in the engine's archives.
        for (path, layer) in known {
            if built.version.blobs.contains(&layer.blob) {
                built.layers.insert(path.clone(), layer.clone());
            }
        }
        Ok(built)
    }
}

impl Upload {
    pub fn new() -> io::Result<Self> {
        Ok(Self { file: spool()?, hasher: Hasher::default(), size_bytes: 0 })
    }

    pub(super) fn finish(self) -> (Digest, Content) {
        (self.hasher.finish(), Content::Part { file: self.file.into(), offset: 0, size: self.size_bytes })
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes).map_err(|error| cannot_spool(&error))?;
        self.hasher.update(bytes);
        self.size_bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Content {
    /// Returns the uncompressed content of a finished [`Upload`].
    pub(super) fn decompressed(&self) -> io::Result<Box<dyn io::Read>> {
        let Self::Part { file, .. } = self else { return Err(io::ErrorKind::NotFound.into()) };
        let mut file = File::try_clone(file)?;
        file.rewind()?;
        decompressed(BufReader::with_capacity(BUFFER_BYTES, file))
    }
}

fn known_size(known: &KnownLayers, digest: &Digest) -> Option<u64> {
    let digest = digest.to_string();
    known.values().find(|layer| layer.blob.digest == digest).map(|layer| layer.blob.size)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::built::tests::tar;
    use super::*;

    /// An image of two layers, with the manifest of a push, which names compressed layers.
    struct Example {
        layers: [Vec<u8>; 2],
        compressed: [Vec<u8>; 2],
        config: Vec<u8>,
        manifest: Vec<u8>,
    }

    impl Example {
        fn new(top: &str) -> Self {
            let layers = ["base", top].map(|content| tar(&[("file", content.as_bytes())], 0o644, 1));
            let compressed = layers.clone().map(|layer| zstd::encode_all(&layer[..], 1).unwrap());
            let diff_ids = [Digest::of(&layers[0]), Digest::of(&layers[1])];
            let config = json!({ "architecture": "amd64", "os": "linux", "rootfs": { "diff_ids": diff_ids } });
            let config = config.to_string().into_bytes();
            let manifest = manifest(&config, &compressed);
            Self { layers, compressed, config, manifest }
        }

        /// Reads the OCI layout that Docker saves from version 25, with the layers in the given form.
        fn saved(&self, layers: &[Vec<u8>; 2]) -> Built {
            let manifest = manifest(&self.config, layers);
            let index = json!({ "manifests": [descriptor(&manifest)] }).to_string();
            let blobs = [&manifest, &self.config, &layers[0], &layers[1]];
            let paths = blobs.map(|blob| format!("blobs/sha256/{}", Digest::of(blob).hex()));
            let mut files = vec![("index.json", index.as_bytes())];
            for (path, blob) in paths.iter().zip(blobs) {
                files.push((path.as_str(), blob.as_slice()));
            }
            Saved::default().add_built(&tar(&files, 0o644, 0)[..], &KnownLayers::new()).unwrap()
        }

        /// Returns a push of the manifest, the configuration and one `layer`.
        fn pushed(&self, layer: &[u8]) -> Received {
            let mut received = Received { manifest: self.manifest.clone(), blobs: BTreeMap::new() };
            for blob in [&self.config[..], layer] {
                let mut upload = Upload::new().unwrap();
                upload.write_all(blob).unwrap();
                received.add(upload);
            }
            received
        }
    }

    fn descriptor(blob: &[u8]) -> Value {
        json!({ "digest": Digest::of(blob), "size": blob.len() })
    }

    fn manifest(config: &[u8], layers: &[Vec<u8>; 2]) -> Vec<u8> {
        let layers = [descriptor(&layers[0]), descriptor(&layers[1])];
        json!({ "schemaVersion": 2, "config": descriptor(config), "layers": layers }).to_string().into_bytes()
    }

    #[test]
    fn a_push_of_the_new_layer_gives_the_image_that_save_gives() {
        let old = Example::new("old");
        let new = Example::new("new");
        let classic = (Digest::of(&new.config), old.saved(&old.layers), new.saved(&new.layers));
        let containerd = (Digest::of(&new.manifest), old.saved(&old.compressed), new.saved(&new.compressed));
        for (id, before, expected) in [classic, containerd] {
            let received = new.pushed(&new.compressed[1]);
            assert!(received.lacking(&id, &before.layers).unwrap().is_empty());
            assert_eq!(received.lacking(&id, &KnownLayers::new()).unwrap(), [Digest::of(&new.compressed[0])]);
            let built = Saved::default().add_received(&received, &id, &before.layers).unwrap();
            assert_eq!(built.version, expected.version);
            assert_eq!(built.fingerprint, expected.fingerprint);
            assert_eq!(built.layers, expected.layers);
        }
    }

    #[test]
    fn a_push_of_another_image_or_of_another_layer_is_refused() {
        let old = Example::new("old");
        let new = Example::new("new");
        let known = old.saved(&old.layers).layers;
        let refusal = |received: &Received| {
            Saved::default().add_received(received, &Digest::of(&new.config), &known).err().unwrap().to_string()
        };
        assert!(refusal(&old.pushed(&old.compressed[1])).contains("it is not the image"));
        assert!(refusal(&new.pushed(&old.compressed[1])).contains("it lacks the blob"));

        let mut mixed = new.pushed(&old.compressed[1]);
        mixed.manifest = manifest(&new.config, &old.compressed);
        assert!(refusal(&mixed).contains("is damaged"));
    }
}
