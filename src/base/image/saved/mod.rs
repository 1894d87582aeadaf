//! Reads the images in an archive of `docker save` or in an OCI layout, for `skep image push`.
//!
//! An archive may name its layers only at its end, so one that cannot be read twice is copied to a temporary file. Nothing
//! is unpacked: a path in the archive is only a key.

mod built;
mod received;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

pub use self::built::{Built, KnownLayers};
pub use self::received::{Received, Upload};
use super::archive::{Archive, Kind};
use super::compression::decompressed;
use super::config::nullable;
use super::error::printable;
use super::manifest::{ConfigBlob, MAX_CONFIG_BYTES, Manifest};
use crate::image::digest::{Digest, Hasher};
use crate::image::platform::Platform;
use crate::sys::entropy::{Entropy as _, OsEntropy};
use crate::sys::error::{Context as _, bail, describe};
use crate::types::workload::pushed::{Blob, Version};

/// The files of an archive or a layout.
#[derive(Default)]
pub struct Saved {
    /// Set for a layout, whose files are opened when they are named.
    dir: Option<PathBuf>,
    /// The platforms that [`Self::images`] has left out, because they were saved only in part.
    pub warnings: Vec<String>,
    files: BTreeMap<String, (Digest, Content)>,
    links: BTreeMap<String, String>,
    blobs: BTreeMap<Digest, Content>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct SavedImage {
    /// As the archive spells them.
    pub names: Vec<String>,
    /// Without the time of its push.
    pub version: Version,
}

#[derive(Clone)]
enum Content {
    Part {
        file: Arc<File>,
        offset: u64,
        size: u64,
    },
    Made(Vec<u8>),
    /// The swarm is thought to have it.
    Skipped {
        size: u64,
    },
}

impl Saved {
    pub fn layout(dir: &Path) -> Self {
        Self { dir: Some(dir.to_owned()), ..Self::default() }
    }

    /// Reads a tar archive, plain or in gzip or zstd, and tells `progress` how many bytes it has read.
    pub fn archive(mut input: File, mut progress: impl FnMut(u64)) -> io::Result<Self> {
        let mut magic = [0; 1];
        let is_at_start =
            input.metadata().is_ok_and(|it| it.is_file()) && input.stream_position().is_ok_and(|at| at == 0);
        // No first file of an image's archive begins with a byte that a compressed archive does.
        let is_plain = is_at_start
            && input.read_at(&mut magic, 0).is_ok()
            && !matches!(magic, [0x1f | 0x28 | b'B' | 0x50..=0x5f | 0xfd]);
        let file = Arc::new(if is_plain { input.try_clone()? } else { spool()? });
        let position = Cell::new(0);
        let mut saved = Self::default();
        let source = decompressed(BufReader::with_capacity(BUFFER_BYTES, input))?;
        let reader = BufReader::with_capacity(BUFFER_BYTES, Tee { source, copy: (!is_plain).then_some(&*file) });
        let mut archive = Archive::new(Counted { reader, position: &position });
        while let Some(entry) = archive.next_entry()? {
            let path = resolve("", &entry.path);
            let offset = position.get();
            let mut hasher = Hasher::default();
            let hash = |piece: &[u8]| {
                hasher.update(piece);
                progress(position.get());
                Ok(())
            };
            archive.content(hash)?;
            match entry.kind {
                Kind::File => {
                    let content = Content::Part { file: file.clone(), offset, size: position.get() - offset };
                    saved.files.insert(path, (hasher.finish(), content));
                }
                Kind::Symlink(to) => drop(saved.links.insert(path.clone(), resolve(&format!("{path}/.."), &to))),
                Kind::HardLink(to) => drop(saved.links.insert(path, resolve("", &to))),
                _ => {}
            }
            if saved.files.len() + saved.links.len() > MAX_ENTRIES {
                bail!("it has more than {MAX_ENTRIES} files, and so is no image's archive; {NOT_SAVED}");
            }
        }
        // The writer of a pipe must not find it closed.
        let _ = io::copy(&mut archive.into_inner().take(1 << 20), &mut io::sink());
        Ok(saved)
    }

    pub fn images(&mut self) -> io::Result<Vec<SavedImage>> {
        let images = match (self.json("index.json")?, self.json("manifest.json")?) {
            (Some(index), _) => self.of_index(&index)?,
            (None, Some(manifests)) => self.of_docker_manifests(manifests)?,
            (None, None) if self.files.is_empty() && self.dir.is_none() => bail!("it is empty"),
            (None, None) => bail!("it has neither index.json nor manifest.json; {NOT_SAVED}"),
        };
        if images.is_empty() { bail!("it holds no image") } else { Ok(images) }
    }

    /// The content of a blob that one of [`Self::images`] names.
    pub fn open(&self, digest: &str) -> Option<impl Read + '_> {
        let content = self.blobs.get(&Digest::parse(digest).ok()?)?;
        (!matches!(content, Content::Skipped { .. })).then_some(Reader { content, position: 0 })
    }

    fn of_index(&mut self, index: &Value) -> io::Result<Vec<SavedImage>> {
        let entries = index["manifests"].as_array().cloned().unwrap_or_default();
        let name = |entry: &Value| {
            let annotation = |key: &str| entry["annotations"][key].as_str();
            // That annotation is often a tag alone.
            let reference = annotation("org.opencontainers.image.ref.name").filter(|it| it.contains([':', '/']));
            annotation("io.containerd.image.name").or(reference).map(str::to_owned)
        };
        if entries.len() > 1 && entries.iter().all(|entry| name(entry).is_none() && entry["platform"].is_object()) {
            return Ok(vec![SavedImage { names: Vec::new(), version: self.choose(&entries, 0)? }]);
        }
        let has_names = entries.iter().any(|entry| name(entry).is_some());
        let mut images = Vec::<SavedImage>::new();
        for entry in entries.iter().filter(|entry| name(entry).is_some() || !has_names) {
            let version = self.version(entry, 0)?;
            match images.iter_mut().find(|image| image.version == version) {
                Some(image) => image.names.extend(name(entry)),
                None => images.push(SavedImage { names: name(entry).into_iter().collect(), version }),
            }
        }
        Ok(images)
    }

    /// The image or images that an entry of an index leads to.
    fn version(&mut self, entry: &Value, depth: usize) -> io::Result<Version> {
        let digest = Digest::parse(entry["digest"].as_str().unwrap_or_default()).map_err(io::Error::other)?;
        let manifest = self.blob(&digest)?;
        let bytes = self.read(&manifest)?;
        let parsed: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match Manifest::parse(&bytes)? {
            Manifest::Index(_) if depth >= MAX_NESTED_INDEXES => bail!("it has too many nested indexes"),
            Manifest::Index(_) => self.choose(parsed["manifests"].as_array().map_or(&[], Vec::as_slice), depth + 1),
            Manifest::Image { config, layers } => {
                let config = self.blob(&config.digest)?;
                let layers = layers.iter().map(|layer| self.blob(&layer.digest)).collect::<Result<_, _>>()?;
                self.image(manifest, parsed["mediaType"].as_str().unwrap_or(MANIFEST), config, layers)
            }
        }
    }

    /// An index often names platforms whose blobs were not saved, so a new one is made of those that were.
    fn choose(&mut self, entries: &[Value], depth: usize) -> io::Result<Version> {
        let is_image = |entry: &&Value| !matches!(entry["platform"]["os"].as_str(), Some("unknown" | "windows"));
        if entries.len() > MAX_PLATFORMS {
            bail!("an index has more than {MAX_PLATFORMS} entries");
        }
        let mut whole = Vec::new();
        let mut others = Vec::new();
        let mut partial = Vec::new();
        for entry in entries.iter().filter(is_image) {
            let digest = Digest::parse(entry["digest"].as_str().unwrap_or_default());
            let has_manifest = digest.is_ok_and(|digest| self.blob(&digest).is_ok());
            let platform: Option<Platform> = super::json::from_value(entry["platform"].clone()).unwrap_or_default();
            match (self.version(entry, depth), platform) {
                (Ok(version), _) if version.platforms.len() == 1 => whole.push(version),
                (Err(why), Some(platform)) if has_manifest => {
                    partial.push(format!("for {platform}, {}; {INCOMPLETE}", describe(&why)))
                }
                (other, _) => others.push(other),
            }
        }
        if whole.is_empty() {
            let mut results = partial.into_iter().map(|why| Err(io::Error::other(why))).chain(others);
            return results.next().context("an index is empty")?;
        }
        self.warnings.extend(partial.iter().map(|why| format!("a platform is left out: {why}")));
        Ok(self.join(whole))
    }

    /// One image from those of one platform each.
    pub fn join(&mut self, mut whole: Vec<Version>) -> Version {
        if whole.len() == 1 {
            return whole.remove(0);
        }
        let entry = |it: &Version| {
            let platform = Platform::parse(&it.platforms[0]);
            json!({ "mediaType": it.media_type, "digest": it.digest, "size": it.blobs[0].size, "platform": platform })
        };
        let index = self.add(
            &json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": whole.iter().map(entry).collect::<Value>() }),
        );
        let platforms = whole.iter().flat_map(|it| it.platforms.clone()).collect();
        version(index, INDEX, platforms, whole.into_iter().flat_map(|it| it.blobs))
    }

    fn of_docker_manifests(&mut self, manifests: Value) -> io::Result<Vec<SavedImage>> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Entry {
            config: String,
            #[serde(default, deserialize_with = "nullable")]
            repo_tags: Vec<String>,
            #[serde(default, deserialize_with = "nullable")]
            layers: Vec<String>,
        }
        let entries: Vec<Entry> = super::json::from_value(manifests).map_err(|error| {
            io::Error::other(format!("its manifest.json is malformed: {}", printable(&error.to_string())))
        })?;
        let mut image = |Entry { config, repo_tags, layers }| -> io::Result<SavedImage> {
            let config = self.file(&config)?;
            let layers: Vec<Blob> = layers.iter().map(|path| self.file(path)).collect::<Result<_, _>>()?;
            Ok(SavedImage { names: repo_tags, version: self.plain_image(config, layers)? })
        };
        entries.into_iter().map(&mut image).collect()
    }

    /// Makes a manifest for an image that has none of its own.
    fn plain_image(&mut self, config: Blob, layers: Vec<Blob>) -> io::Result<Version> {
        let descriptor = |kind: &str, blob: &Blob| {
            let media_type = format!("application/vnd.oci.image.{kind}");
            json!({ "mediaType": media_type, "digest": blob.digest, "size": blob.size })
        };
        let manifest = self.add(&json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": descriptor("config.v1+json", &config),
            "layers": layers.iter().map(|layer| descriptor("layer.v1.tar", layer)).collect::<Value>(),
        }));
        Manifest::parse(&self.read(&manifest)?)?;
        self.image(manifest, MANIFEST, config, layers)
    }

    fn image(&self, manifest: Blob, media_type: &str, config: Blob, layers: Vec<Blob>) -> io::Result<Version> {
        let parsed = ConfigBlob::parse(&self.read(&config)?)?;
        let diff_ids = parsed.diff_ids(layers.len())?;
        // In Docker's older format nothing else names the digest of a layer.
        for (layer, diff_id) in layers.iter().zip(diff_ids).filter(|(layer, id)| layer.digest != id.to_string()) {
            let mut magic = [0; 2];
            // A skipped layer has passed this check before.
            let Some(mut content) = self.open(&layer.digest) else { continue };
            if content.read_exact(&mut magic).is_err()
                || !matches!(magic, [0x1f, 0x8b] | [0x28, 0xb5] | [0x50..=0x5f, 0x2a] | [0xfd, b'7'] | [b'B', b'Z'])
            {
                bail!("its layer {diff_id} is damaged, or compressed in an unknown format");
            }
        }
        let platform = printable(&parsed.platform().to_string());
        Ok(version(manifest, &printable(media_type), vec![platform], [config].into_iter().chain(layers)))
    }

    fn blob(&mut self, digest: &Digest) -> io::Result<Blob> {
        let blob = self.file(&format!("blobs/sha256/{}", digest.hex()))?;
        if blob.digest == digest.to_string() { Ok(blob) } else { bail!("its blob {digest} is damaged") }
    }

    fn file(&mut self, path: &str) -> io::Result<Blob> {
        self.find(path)?.context(format!("it lacks the file {}", printable(path)))
    }

    fn find(&mut self, path: &str) -> io::Result<Option<Blob>> {
        let path = resolve("", path.as_bytes());
        let path = self.links.get(&path).cloned().unwrap_or(path);
        if let Some(file) = self.dir.as_ref().map(|dir| dir.join(&path)).filter(|it| it.is_file())
            && !self.files.contains_key(&path)
        {
            let whole = whole_file(&file).context(file.display().to_string())?;
            self.files.insert(path.clone(), whole);
        }
        Ok(self.files.get(&path).cloned().map(|(digest, content)| self.insert(digest, content)))
    }

    fn json(&mut self, path: &str) -> io::Result<Option<Value>> {
        let Some(blob) = self.find(path)? else { return Ok(None) };
        serde_json::from_slice(&self.read(&blob)?).map(Some).context(format!("its {path} is malformed"))
    }

    fn read(&self, blob: &Blob) -> io::Result<Vec<u8>> {
        let reader = if blob.size <= MAX_CONFIG_BYTES { self.open(&blob.digest) } else { None };
        let mut reader = reader.context("a manifest or configuration has more than 8 MiB")?;
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn add(&mut self, document: &Value) -> Blob {
        let bytes = document.to_string().into_bytes();
        self.insert(Digest::of(&bytes), Content::Made(bytes))
    }

    fn insert(&mut self, digest: Digest, content: Content) -> Blob {
        let size = content.size();
        self.blobs.insert(digest.clone(), content);
        Blob { digest: digest.to_string(), size }
    }
}

impl Content {
    fn size(&self) -> u64 {
        match self {
            Self::Part { size, .. } | Self::Skipped { size } => *size,
            Self::Made(bytes) => bytes.len() as u64,
        }
    }

    fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        Reader { content: self, position: 0 }.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// The manifest is the first blob, and none is there twice.
fn version(manifest: Blob, media_type: &str, platforms: Vec<String>, others: impl Iterator<Item = Blob>) -> Version {
    let digest = manifest.digest.clone();
    let mut blobs = vec![manifest];
    for blob in others {
        blobs.extend(Some(blob).filter(|it| !blobs.contains(it)));
    }
    Version { digest, media_type: media_type.to_owned(), platforms, blobs, pushed_ms: 0 }
}

/// Joins two paths as text. The result has no `.` and no `..`, and so stays below the root.
fn resolve(base: &str, path: &[u8]) -> String {
    let path = String::from_utf8_lossy(path);
    let mut parts = Vec::new();
    for part in base.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn whole_file(path: &Path) -> io::Result<(Digest, Content)> {
    let file = File::open(path)?;
    let mut hasher = Hasher::default();
    let mut size = 0;
    let mut buffer = vec![0; BUFFER_BYTES];
    while let count @ 1.. = (&file).read(&mut buffer)? {
        hasher.update(&buffer[..count]);
        size += count as u64;
    }
    Ok((hasher.finish(), Content::Part { file: file.into(), offset: 0, size }))
}

/// A file without a name. `/tmp` is often in memory.
fn spool() -> io::Result<File> {
    let create = |dir: PathBuf| {
        let path = dir.join(format!("skep-image-{:016x}", OsEntropy.next_u64()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        std::fs::remove_file(path).map(|()| file)
    };
    let created = match chosen_spool_dir() {
        Some(dir) => create(dir),
        None => create("/var/tmp".into()).or_else(|_| create("/tmp".into())),
    };
    created.map_err(|error| cannot_spool(&error))
}

fn cannot_spool(error: &io::Error) -> io::Error {
    let place = chosen_spool_dir().map(|dir| format!(" in {}", dir.display())).unwrap_or_default();
    let why = describe(error);
    io::Error::other(format!("cannot keep a temporary copy{place}: {why}; name a directory with room in TMPDIR"))
}

fn chosen_spool_dir() -> Option<PathBuf> {
    std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).map(PathBuf::from)
}

struct Tee<'a> {
    source: Box<dyn Read>,
    copy: Option<&'a File>,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.copy.iter_mut().try_for_each(|copy| copy.write_all(&buffer[..count])).map_err(|it| cannot_spool(&it))?;
        Ok(count)
    }
}

struct Counted<'a, R> {
    reader: R,
    position: &'a Cell<u64>,
}

impl<R: BufRead> BufRead for Counted<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.reader.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.reader.consume(amount);
        self.position.set(self.position.get() + amount as u64);
    }
}

impl<R: BufRead> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

struct Reader<'a> {
    content: &'a Content,
    position: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.content {
            Content::Made(bytes) => (&bytes[self.position as usize..]).read(buffer)?,
            Content::Skipped { .. } => return Err(io::ErrorKind::NotFound.into()),
            Content::Part { file, offset, size } => {
                let wanted = (size - self.position).min(buffer.len() as u64) as usize;
                file.read_exact_at(&mut buffer[..wanted], offset + self.position).map(|()| wanted)?
            }
        };
        self.position += count as u64;
        Ok(count)
    }
}

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const NOT_SAVED: &str = "make it with `docker save`, not with `docker export`";
/// With containerd's store, `docker save` may leave out layers and still succeed. A pull does not fetch a layer that is already
/// unpacked for another image (moby#49473), whereas a build does.
const INCOMPLETE: &str = "Docker lacks a layer that it shares with another image, and a new pull does not fetch it: build an image \
                          `FROM` this one for that platform and push that, or let the nodes pull it from its registry";
const BUFFER_BYTES: usize = 256 << 10;
const MAX_ENTRIES: usize = 20_000;
const MAX_NESTED_INDEXES: usize = 2;
const MAX_PLATFORMS: usize = 64;
