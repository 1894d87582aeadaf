//! For `tests/fuzz`: what reads names, the answers of registries, and layers. Each function panics at a broken promise.

use std::fs::File;
use std::io::{BufReader, Read as _, Seek as _, Write as _};
use std::path::Component;

use super::layer;
use crate::executor::health::HealthCheck;
use skep_base::image::archive::Archive;
use skep_base::image::config::ImageConfig;
use skep_base::image::digest::Digest;
use skep_base::image::manifest::{self, ConfigBlob, Manifest};
use skep_base::image::platform::Platform;
use skep_base::image::reference::Reference;
use skep_base::image::saved::Saved;
use skep_base::image::{challenge, transport};

/// Reads `text` as a name, a challenge and a redirect. Both forms of a name mean what the name does.
pub fn text(text: &str) {
    if let Ok(reference) = Reference::parse(text) {
        assert_eq!(Reference::parse(&reference.to_string()).as_ref(), Ok(&reference));
        assert_eq!(Reference::parse(&reference.familiar()).as_ref(), Ok(&reference));
        assert!(reference.repository.split('/').all(|part| !part.is_empty() && !part.starts_with('.')));
    }
    challenge::parse(text);
    if let Ok(url) = transport::join(&ureq::http::Uri::from_static("https://registry.test/v2/a"), text) {
        assert!(matches!(url.scheme_str(), Some("http" | "https")));
    }
}

/// Reads a manifest or a configuration. A configuration is read back from a record as it was stored.
pub fn document(input: &[u8]) {
    if let Ok(Manifest::Index(entries)) = Manifest::parse(input) {
        drop(manifest::choose(&entries, &Platform::own()));
    }
    if let Ok(blob) = ConfigBlob::parse(input) {
        drop((blob.diff_ids(1), HealthCheck::new(&blob.config.health_config(&Default::default()))));
        let stored = serde_json::to_vec(&blob.config).expect("its keys are strings");
        assert_eq!(serde_json::from_slice::<ImageConfig>(&stored).ok(), Some(blob.config));
    }
}

/// Reads an archive, `piece_bytes` at a time. Returns a description and the content of each entry before the first error.
pub fn archive(input: &[u8], piece_bytes: usize) -> Vec<(String, Vec<u8>)> {
    let mut archive = Archive::new(BufReader::with_capacity(piece_bytes, input));
    let next = || {
        let entry = archive.next_entry().ok()??;
        let mut content = Vec::new();
        let path = layer::clean(&entry.path).unwrap_or_default();
        assert!(path.components().all(|part| matches!(part, Component::Normal(_))));
        archive.content(|piece| std::io::Write::write_all(&mut content, piece)).ok()?;
        Some((format!("{entry:?}"), content))
    };
    std::iter::from_fn(next).collect()
}

/// Reads what `skep image push` takes. Each blob of an image has the content of its digest.
pub fn saved(input: &[u8]) {
    let mut file = File::from(rustix::fs::memfd_create("archive", rustix::fs::MemfdFlags::CLOEXEC).expect("a memfd"));
    file.write_all(input).and_then(|()| file.rewind()).expect("memory takes every write");
    let Ok(mut saved) = Saved::archive(file, |_| {}) else { return };
    for blob in saved.images().into_iter().flatten().flat_map(|image| image.version.blobs) {
        let mut bytes = Vec::new();
        saved.open(&blob.digest).expect("an image names it").read_to_end(&mut bytes).expect("it was read before");
        assert_eq!(Digest::of(&bytes).to_string(), blob.digest);
    }
}
