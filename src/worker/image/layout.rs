//! The store's directories.
//!
//! | path | content |
//! |---|---|
//! | `records/ID.json` | an image; it exists once this file does |
//! | `names.json` | the id for each tag and repository digest |
//! | `layers/CHAIN/fs` | a layer, in the format of overlayfs |
//! | `downloads/CHAIN-BLOB` | all or the beginning of a blob that is not unpacked yet |
//! | `tmp/` | layers that are being unpacked, under a lock, and layers to delete |
//!
//! Each name in capitals is a digest in hexadecimal. The directories have mode 0700, because layers hold setuid programs and
//! devices. Root owns `layers/CHAIN` whatever the image says, so the daemon can move it.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use skep_base::image::digest::Digest;
use skep_base::sys::time::wall_ms;

pub const RECORDS: &str = "records";
pub const NAMES: &str = "names.json";
pub const LAYERS: &str = "layers";
pub const DOWNLOADS: &str = "downloads";
pub const TMP: &str = "tmp";
pub const FILES: &str = "fs";

/// The files of a layer: a lower directory for overlayfs.
pub fn layer_dir(images_dir: &Path, chain_id: &Digest) -> PathBuf {
    layer_home(images_dir, chain_id).join(FILES)
}

pub fn layer_home(images_dir: &Path, chain_id: &Digest) -> PathBuf {
    images_dir.join(LAYERS).join(chain_id.hex())
}

pub fn record_path(images_dir: &Path, id: &Digest) -> PathBuf {
    images_dir.join(RECORDS).join(format!("{}.json", id.hex()))
}

/// With the chain id in the name, the claim on a layer also covers its download.
pub fn download_path(images_dir: &Path, chain_id: &Digest, blob: &Digest) -> PathBuf {
    images_dir.join(DOWNLOADS).join(format!("{}-{}", chain_id.hex(), blob.hex()))
}

pub fn new_tmp_path(images_dir: &Path) -> PathBuf {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    images_dir.join(TMP).join(format!("{}-{}-{count}", wall_ms(), std::process::id()))
}

pub fn create(images_dir: &Path) -> io::Result<()> {
    let create = |name| DirBuilder::new().recursive(true).mode(0o700).create(images_dir.join(name));
    [RECORDS, LAYERS, DOWNLOADS, TMP].into_iter().try_for_each(create)
}
