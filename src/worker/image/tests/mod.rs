//! Tests against registries that run in this process, on the loopback.

mod connections;
mod formats;
mod mock;
mod outdated;
mod pulls;
mod registries;
mod saved;
mod unpacking;
mod volumes;

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tar::{EntryType, Header};
use tempfile::TempDir;

use super::{LayerJob, Layers, Lease, Store, layer_dir, layout, run_job};
use skep_base::image::digest::{Digest, chain_id};
use skep_base::image::error::PullError;
use skep_base::image::registry::Timing;
use skep_base::image::settings::SettingsDirs;
use skep_base::sys::files::entries;
use skep_base::types::base64;
use skep_base::types::object::Sensitive;

/// A store and its settings. Its layers are empty directories, so it needs no root.
struct Node {
    dir: TempDir,
    store: Store,
    jobs: Arc<Mutex<Vec<LayerJob>>>,
}

struct EmptyLayers(PathBuf, Arc<Mutex<Vec<LayerJob>>>);

impl Layers for EmptyLayers {
    fn run(&self, job: &LayerJob) -> io::Result<u64> {
        self.1.lock().unwrap().push(job.clone());
        let LayerJob::Unpack { blob, diff_id, lowers } = job else { return run_job(&self.0, job) };
        let id = chain_id(lowers.last(), diff_id);
        assert!(lowers.iter().all(|lower| layer_dir(&self.0, lower).is_dir()) && !layer_dir(&self.0, &id).exists());
        let bytes = fs::read(layout::download_path(&self.0, &id, blob)).unwrap();
        assert_eq!(Digest::of(&bytes), *blob);
        fs::create_dir_all(layer_dir(&self.0, &id)).unwrap();
        Ok(bytes.len() as u64)
    }
}

impl Node {
    fn new() -> Self {
        Self::in_dir(tempfile::tempdir().unwrap())
    }

    fn in_dir(dir: TempDir) -> Self {
        let images = dir.path().join("images");
        let jobs = Arc::<Mutex<_>>::default();
        let mut store = Store::new(images.clone(), Box::new(EmptyLayers(images, jobs.clone())));
        store.settings = SettingsDirs { dirs: vec![dir.path().join("etc")], ..SettingsDirs::default() };
        store.timing = Timing { first_pause: Duration::from_millis(5), stall_timeout: Duration::from_secs(3) };
        Self { dir, store, jobs }
    }

    fn restart(self) -> Self {
        Self::in_dir(self.dir)
    }

    fn configure(&self, file: &str, text: impl ToString) {
        let path = self.dir.path().join("etc").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.to_string()).unwrap();
    }

    fn pull(&self, name: &str) -> Result<Lease, PullError> {
        self.store.pull(name, &Sensitive::default(), &|_| true)
    }

    fn pull_as(&self, name: &str, login: Value) -> Result<Lease, PullError> {
        self.store.pull(name, &Sensitive(base64::encode(login.to_string().as_bytes()).into_bytes()), &|_| true)
    }

    fn count(&self, dir: &str) -> usize {
        entries(&self.store.dir.join(dir)).len()
    }

    fn unpacked(&self) -> usize {
        self.jobs.lock().unwrap().iter().filter(|job| matches!(job, LayerJob::Unpack { .. })).count()
    }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug, E: std::fmt::Debug>(result: Result<T, E>, words: &[&str]) {
    let error = format!("{:?}", result.unwrap_err());
    assert!(words.iter().all(|word| error.contains(word)), "{error}");
}

/// One entry of an archive, with no check of its path. `data` is the target of a link.
fn entry(kind: u8, path: &str, mode: u32, owner: u64, data: &[u8]) -> Vec<u8> {
    let mut header = Header::new_ustar();
    let (link, content) = if matches!(kind, b'1' | b'2') { (data, &[][..]) } else { (&[][..], data) };
    header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
    header.as_old_mut().linkname[..link.len()].copy_from_slice(link);
    header.set_entry_type(EntryType::new(kind));
    header.set_mode(mode);
    header.set_uid(owner);
    header.set_gid(owner);
    header.set_mtime(MODIFIED);
    header.set_size(content.len() as u64);
    header.set_cksum();
    let mut bytes = [header.as_bytes(), content].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

fn file(path: &str, content: &str) -> Vec<u8> {
    entry(b'0', path, 0o644, 0, content.as_bytes())
}

/// The PAX header for the next entry.
fn pax(records: &[(&str, &[u8])]) -> Vec<u8> {
    let record = |(key, value): &(&str, &[u8])| {
        [format!("{:05} {key}=", key.len() + value.len() + 8).as_bytes(), value, b"\n"].concat()
    };
    entry(b'x', "pax", 0, 0, &records.iter().flat_map(record).collect::<Vec<_>>())
}

/// Whether this process may unpack. With `SKEP_TEST_REQUIRE_TOOLS=1` the test fails if not.
fn is_privileged() -> bool {
    let file = tempfile::tempfile().unwrap();
    let is_met = rustix::fs::fsetxattr(&file, "trusted.skep", b"", rustix::fs::XattrFlags::empty()).is_ok();
    if !is_met {
        skep_base::sys::testing::skipped("root");
    }
    is_met
}

const MODIFIED: u64 = 1_700_000_000;
