//! Reads an image that was just built, for `skep up`: passes over the layers that the swarm has, and finds a fingerprint.
//!
//! The fingerprint covers the platform, the configuration, and all that each layer holds except its times. Two builds of one
//! source differ in their times, so their digests do too.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use xxhash_rust::xxh3::Xxh3;

use super::{BUFFER_BYTES, Content, Saved, Upload, resolve};
use crate::image::archive::{Archive, Kind};
use crate::image::digest::Digest;
use crate::image::manifest::{ConfigBlob, Manifest};
use crate::sys::error::bail;
use crate::types::workload::pushed::{Blob, Version};

/// The image of one platform.
pub struct Built {
    pub version: Version,
    pub fingerprint: String,
    pub layers: KnownLayers,
}

/// By their paths in an archive. Docker and Podman derive such a path from the layer's content.
pub type KnownLayers = BTreeMap<String, KnownLayer>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownLayer {
    pub blob: Blob,
    /// The digest of the uncompressed layer. It is empty in a cache that version 0.4.0 has written.
    #[serde(default)]
    pub diff_id: String,
    /// The sum of the sizes of the layer's files, if it is known.
    #[serde(default)]
    pub file_bytes: Option<u64>,
    fingerprint: String,
}

impl Saved {
    /// Adds the one image in the output of `docker save`. The `skipped` layers are neither hashed nor kept.
    pub fn add_built(&mut self, input: impl io::Read, skipped: &KnownLayers) -> io::Result<Built> {
        self.files.clear();
        self.read_files(input, skipped)?;
        let version = self.images()?.swap_remove(0).version;
        self.describe_built(version, skipped)
    }

    /// Finds the fingerprint and the layers of the image whose files were read last, and forgets those files.
    pub(super) fn describe_built(&mut self, mut version: Version, skipped: &KnownLayers) -> io::Result<Built> {
        let Manifest::Image { config, layers } = Manifest::parse(&self.read(&version.blobs[0])?)? else {
            bail!("it has several platforms");
        };
        let config_blob = Blob { digest: config.digest.to_string(), size: config.size };
        let config_bytes = self.read(&config_blob)?;
        let parsed_config = ConfigBlob::parse(&config_bytes)?;
        let diff_ids = parsed_config.diff_ids(layers.len())?;

        let files = std::mem::take(&mut self.files);
        let mut known = KnownLayers::new();
        let mut blobs = Vec::new();
        let mut parts = Vec::new();
        self.links.clear();
        for (layer, diff_id) in layers.iter().zip(diff_ids) {
            let Some((path, (_, content))) = files.iter().find(|(_, (digest, _))| *digest == layer.digest) else {
                bail!("it lacks the layer {}", layer.digest);
            };
            let blob = Blob { digest: layer.digest.to_string(), size: content.size() };
            let (fingerprint, file_bytes) = match skipped.values().find(|known| known.blob == blob) {
                Some(known) => (known.fingerprint.clone(), known.file_bytes),
                None => match of_layer(content) {
                    Ok((fingerprint, file_bytes)) => (fingerprint, Some(file_bytes)),
                    // The digest is the stricter fingerprint, so it can stand in.
                    Err(_) => (blob.digest.clone(), None),
                },
            };
            parts.push(fingerprint.clone());
            blobs.push(blob.clone());
            if path.split(['/', '.']).any(|part| Digest::from_hex(part).is_some()) {
                known.insert(path.clone(), KnownLayer { blob, diff_id: diff_id.to_string(), file_bytes, fingerprint });
            }
        }

        // A store of uncompressed layers has no manifest, and the engine makes one up for each archive or push. With
        // skep's own manifest, the image has the same digest either way.
        if layers.iter().map(|layer| &layer.digest).eq(diff_ids) {
            version = self.plain_image(config_blob, blobs)?;
        }
        let whole = json!([version.platforms, settings(&config_bytes), parts]);
        Ok(Built { version, fingerprint: Digest::of(whole.to_string().as_bytes()).to_string(), layers: known })
    }

    /// Adds a blob that no manifest names.
    pub fn add_note(&mut self, note: &Value) -> Blob {
        self.add(note)
    }

    fn read_files(&mut self, input: impl io::Read, skipped: &KnownLayers) -> io::Result<()> {
        let mut archive = Archive::new(BufReader::with_capacity(BUFFER_BYTES, input));
        while let Some(entry) = archive.next_entry()? {
            let path = resolve("", &entry.path);
            match (entry.kind, skipped.get(&path)) {
                (Kind::File, Some(KnownLayer { blob, .. })) => {
                    self.files.insert(
                        path,
                        (Digest::parse(&blob.digest).map_err(io::Error::other)?, Content::Skipped { size: blob.size }),
                    );
                }
                (Kind::File, None) => {
                    let mut upload = Upload::new()?;
                    archive.content(|piece| upload.write_all(piece))?;
                    self.files.insert(path, upload.finish());
                }
                (Kind::Symlink(to), _) => drop(self.links.insert(path.clone(), resolve(&format!("{path}/.."), &to))),
                (Kind::HardLink(to), _) => drop(self.links.insert(path, resolve("", &to))),
                _ => {}
            }
        }
        // The writer of a pipe must not find it closed.
        let _ = io::copy(&mut archive.into_inner().take(1 << 20), &mut io::sink());
        Ok(())
    }
}

/// What a container takes from an image's configuration. Builders put the ids of their own containers into the rest.
fn settings(config: &[u8]) -> Value {
    let mut parsed: Value = serde_json::from_slice(config).unwrap_or_default();
    let Some(Value::Object(mut settings)) = parsed.get_mut("config").map(Value::take) else {
        return Digest::of(config).to_string().into();
    };
    settings.retain(|key, _| !["Image", "Hostname"].contains(&key.as_str()));
    settings.into()
}

/// Returns the fingerprint of a layer, and the sum of the sizes of its files.
fn of_layer(content: &Content) -> io::Result<(String, u64)> {
    of_tar(BufReader::with_capacity(BUFFER_BYTES, content.decompressed()?))
}

/// XXH3, because whoever could forge a collision writes the source anyway.
fn of_tar(tar: impl BufRead) -> io::Result<(String, u64)> {
    let mut archive = Archive::new(tar);
    let mut all = Xxh3::new();
    let mut file_bytes = 0;
    while let Some(mut entry) = archive.next_entry()? {
        let mut content = Xxh3::new();
        archive.content(|piece| {
            content.update(piece);
            file_bytes += piece.len() as u64;
            Ok(())
        })?;
        entry.modified = (0, 0);
        all.update(format!("{entry:?} {}\n", content.digest128()).as_bytes());
    }
    Ok((format!("{:032x}", all.digest128()), file_bytes))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn tar(files: &[(&str, &[u8])], mode: u32, time: u64) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(mode);
            header.set_mtime(time);
            builder.append_data(&mut header, path, *content).unwrap();
        }
        builder.into_inner().unwrap()
    }

    /// As Podman saves an image of one layer.
    fn read(layer: &[u8], command: &str, created: &str, skipped: &KnownLayers) -> (Saved, Built) {
        let digest = Digest::of(layer);
        let config = json!({
            "architecture": "amd64", "os": "linux", "created": created,
            "config": { "Cmd": [command], "Image": created },
            "rootfs": { "type": "layers", "diff_ids": [digest.to_string()] },
        });
        let path = format!("{}.tar", digest.hex());
        let config = config.to_string();
        let manifest = json!([{ "Config": "c.json", "Layers": [path] }]).to_string();
        let files = [(path.as_str(), layer), ("c.json", config.as_bytes()), ("manifest.json", manifest.as_bytes())];
        let mut saved = Saved::default();
        let built = saved.add_built(&tar(&files, 0o644, 0)[..], skipped).unwrap();
        (saved, built)
    }

    #[test]
    fn only_times_leave_the_fingerprint_unchanged() {
        let build = |path, content: &str, mode, command, time: u64| {
            read(&tar(&[(path, content.as_bytes())], mode, time), command, &time.to_string(), &KnownLayers::new()).1
        };
        let first = build("a", "x", 0o644, "run", 1);
        let later = build("a", "x", 0o644, "run", 2);
        assert_ne!(first.version.digest, later.version.digest);
        assert_eq!(first.fingerprint, later.fingerprint);
        for (path, content, mode, command) in
            [("b", "x", 0o644, "run"), ("a", "y", 0o644, "run"), ("a", "x", 0o755, "run"), ("a", "x", 0o644, "walk")]
        {
            assert_ne!(
                build(path, content, mode, command, 1).fingerprint,
                first.fingerprint,
                "{path} {content} {mode}"
            );
        }
    }

    #[test]
    fn a_skipped_layer_gives_the_same_image_without_its_content() {
        let layer = tar(&[("a", &b"x"[..])], 0o644, 1);
        let (whole, first) = read(&layer, "run", "1", &KnownLayers::new());
        let (partial, second) = read(&layer, "run", "1", &first.layers);
        assert_eq!((&first.version, &first.fingerprint), (&second.version, &second.fingerprint));
        assert_eq!(second.layers.values().next().unwrap().file_bytes, Some(1));
        let digest = Digest::of(&layer).to_string();
        assert!(whole.open(&digest).is_some() && partial.open(&digest).is_none());
    }
}
