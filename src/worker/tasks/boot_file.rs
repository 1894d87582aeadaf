//! Keeps the [`BootMemo`] in the data directory, encrypted because it has secrets and private keys.
//!
//! The file is [`MAGIC`], the id of the key as 8 bytes in little-endian order, a salt, and the sealed memo. The node's id is the
//! associated data. An outdated file could resume a task that has a successor, so a file that cannot be replaced is deleted.
//! On a full disk it is replaced in the space of `boot_reserve`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use zeroize::Zeroizing;

use super::boot_reserve::{self, BOOT_RESERVE};
use super::machine::BootMemo;
use skep_base::codec::envelope;
use skep_base::pki::Keyring;
use skep_base::pki::seal::{SALT_BYTES, SegmentKey};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::describe;
use skep_base::sys::files::{self, Disk, RealDisk};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::NodeId;

/// The name of the file in the data directory.
pub const BOOT_FILE: &str = "boot-memo";

/// How a node boots alone.
#[derive(Clone, Debug)]
pub struct BootAlone {
    /// The newest key encrypts the file.
    pub keys: Keyring,
    /// How long the node waits for a leader after a boot.
    pub wait: Duration,
}

impl BootAlone {
    /// Counts the time that the node has waited for its network towards its wait for a leader.
    pub fn shorten_wait(&mut self, waited: Duration) {
        self.wait = self.wait.saturating_sub(waited).max(self.wait.min(SHORTEST_WAIT));
    }
}

pub struct BootFile {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    node: NodeId,
    keys: Keyring,
    /// What the file should have.
    memo: BootMemo,
    /// The id of the key that the file was last written with.
    key_id: u64,
    /// When to write again, after a failure.
    retry_at: Option<Instant>,
}

impl BootFile {
    /// Reads the file. One that cannot be read is deleted, because this daemon could not take tasks out of it.
    pub fn open(data_dir: &Path, node: NodeId, keys: Keyring) -> Self {
        Self::open_on(Arc::new(RealDisk), data_dir, node, keys)
    }

    fn open_on(disk: Arc<dyn Disk>, data_dir: &Path, node: NodeId, keys: Keyring) -> Self {
        let path = data_dir.join(BOOT_FILE);
        let bytes = files::read(disk.as_ref(), &path);
        if let Ok(bytes) = &bytes {
            boot_reserve::fill(disk.as_ref(), data_dir, bytes.len());
        }
        let read = bytes.and_then(|bytes| unseal(&bytes, node, &keys));
        let (key_id, memo) = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                warn!("cannot read {}, so no task resumes without a leader: {}", path.display(), describe(&error));
                delete_memo(disk.as_ref(), data_dir);
            }
            (keys.newest().id(), BootMemo::default())
        });
        Self { disk, data_dir: data_dir.to_owned(), node, keys, memo, key_id, retry_at: None }
    }

    pub const fn memo(&self) -> &BootMemo {
        &self.memo
    }

    /// Stores a `changed` memo durably. Without one, it writes only after a failure or a change of the key.
    pub fn update(&mut self, changed: Option<&BootMemo>) {
        if let Some(memo) = changed {
            self.memo.clone_from(memo);
        } else if self.retry_at.map_or(self.key_id == self.keys.newest().id(), |at| monotonic() < at) {
            return;
        }
        self.key_id = self.keys.newest().id();
        let has_failed_before = self.retry_at.take().is_some();
        let disk = self.disk.as_ref();
        if self.memo.is_empty() {
            return delete_memo(disk, &self.data_dir);
        }
        let path = self.data_dir.join(BOOT_FILE);
        let bytes = seal(&self.memo, self.node, &self.keys);
        if let Err(error) = files::replace(disk, &path, &bytes)
            && boot_reserve::replace(disk, &self.data_dir, &path, &bytes).is_err()
        {
            if !has_failed_before {
                warn!("cannot write {}, so no task would resume after a boot: {}", path.display(), describe(&error));
            }
            delete_memo(disk, &self.data_dir);
            self.retry_at = Some(monotonic() + RETRY_PAUSE);
        }
        boot_reserve::fill(disk, &self.data_dir, bytes.len());
    }
}

/// Deletes the file durably, if there is one, and gives up its reserve.
pub fn delete(data_dir: &Path) {
    delete_memo(&RealDisk, data_dir);
    // Usually there is none, and one that stays is never read.
    let _ = RealDisk.remove(&data_dir.join(BOOT_RESERVE));
}

fn delete_memo(disk: &dyn Disk, data_dir: &Path) {
    let path = data_dir.join(BOOT_FILE);
    // On a read-only disk, even the removal of a missing file fails.
    if disk.open(&path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return;
    }
    if let Err(error) = disk.remove(&path).and_then(|()| disk.sync_dir(data_dir)) {
        let path = path.display();
        error!("cannot delete {path}: {}; delete it before the next boot, or ended tasks may resume", describe(&error));
    }
}

fn seal(memo: &BootMemo, node: NodeId, keys: &Keyring) -> Vec<u8> {
    let key = keys.newest();
    let mut salt = [0; SALT_BYTES];
    OsEntropy.fill(&mut salt);
    let mut sealed = envelope::encode_v2(memo);
    let tag = SegmentKey::derive(&key, &salt).seal_slice(0, &node.0.to_le_bytes(), &mut sealed);
    [&MAGIC[..], &key.id().to_le_bytes(), &salt, &sealed, &tag].concat()
}

/// Returns the id of the key, and the memo.
fn unseal(bytes: &[u8], node: NodeId, keys: &Keyring) -> io::Result<(u64, BootMemo)> {
    let damaged = || io::Error::other("it is damaged, or of another version");
    let rest = bytes.strip_prefix(MAGIC).ok_or_else(damaged)?;
    let (key_id, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
    let (salt, sealed) = rest.split_first_chunk().ok_or_else(damaged)?;
    let key = keys.of(u64::from_le_bytes(*key_id)).ok_or_else(|| io::Error::other("it has another key"))?;
    let mut plain = Zeroizing::new(sealed.to_vec());
    SegmentKey::derive(&key, salt).open_in_place(0, &node.0.to_le_bytes(), &mut plain).map_err(|_| damaged())?;
    Ok((key.id(), envelope::decode_v2(&plain).map_err(|_| damaged())?))
}

/// The last byte is the version of the format.
const MAGIC: &[u8; 9] = b"skepboot\x01";
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// A node whose network has only just come up still gets this long to reach a leader.
const SHORTEST_WAIT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use skep_base::pki::seal::DataKey;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::sys::testing::TestDisk;

    const NODE: NodeId = NodeId(1);

    fn keys(byte: u8) -> Keyring {
        Keyring::new([DataKey::from_bytes([byte; 32])])
    }

    /// Returns a data directory whose file has the sample, under the key 1.
    fn written() -> (tempfile::TempDir, BootFile) {
        let dir = tempfile::tempdir().unwrap();
        let mut file = BootFile::open(dir.path(), NODE, keys(1));
        file.update(Some(&BootMemo::sample(b"hunter2")));
        (dir, file)
    }

    #[test]
    fn the_file_is_private_hides_its_secrets_and_is_written_only_after_a_change() {
        let (dir, mut file) = written();
        let path = dir.path().join(BOOT_FILE);
        let bytes = fs::read(&path).unwrap();
        assert!(!bytes.windows(7).any(|window| window == b"hunter2"));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0);
        file.update(None);
        assert_eq!(fs::read(&path).unwrap(), bytes);
        assert_eq!(*BootFile::open(dir.path(), NODE, keys(1)).memo(), BootMemo::sample(b"hunter2"));
        file.update(Some(&BootMemo::default()));
        assert!(!path.exists());
    }

    /// The golden file is from 0.7.0. Each write has a new salt, so the bytes cannot be compared.
    #[test]
    fn the_file_of_a_release_is_read() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/boot-memo");
        if std::env::var_os("SKEP_WRITE_GOLDEN").is_some() && !golden.exists() {
            fs::write(&golden, seal(&BootMemo::sample(b"hunter2"), NODE, &keys(1))).unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        fs::copy(golden, dir.path().join("boot-memo")).unwrap();
        assert_eq!(*BootFile::open(dir.path(), NODE, keys(1)).memo(), BootMemo::sample(b"hunter2"));
    }

    #[test]
    fn a_file_of_another_key_or_node_or_with_damage_is_deleted() {
        let check = |node, key, damage: fn(&mut Vec<u8>)| {
            let (dir, _) = written();
            let path = dir.path().join(BOOT_FILE);
            let mut bytes = fs::read(&path).unwrap();
            damage(&mut bytes);
            fs::write(&path, bytes).unwrap();
            assert!(BootFile::open(dir.path(), node, keys(key)).memo().is_empty());
            assert!(!path.exists());
        };
        check(NODE, 2, |_| {});
        check(NodeId(2), 1, |_| {});
        check(NODE, 1, |bytes| bytes[60] ^= 1);
        check(NODE, 1, |bytes| bytes.truncate(20));
        check(NODE, 1, Vec::clear);
    }

    #[test]
    fn the_file_follows_a_new_key() {
        let (dir, mut file) = written();
        file.keys.add(DataKey::from_bytes([2; 32]));
        file.update(None);
        assert!(!BootFile::open(dir.path(), NODE, keys(2)).memo().is_empty());
    }

    #[test]
    fn without_room_for_a_new_file_the_memo_and_its_reserve_take_turns() {
        let (dir, mut file) = written();
        let inodes = || [BOOT_FILE, BOOT_RESERVE].map(|name| fs::metadata(dir.path().join(name)).unwrap().ino());
        fs::create_dir(dir.path().join(format!(".{BOOT_FILE}.new"))).unwrap();
        for secret in [&b"a longer secret"[..], b"short", &[7; 50_000]] {
            let [memo, reserve] = inodes();
            file.update(Some(&BootMemo::sample(secret)));
            assert_eq!(inodes(), [reserve, memo]);
            assert_eq!(*BootFile::open(dir.path(), NODE, keys(1)).memo(), BootMemo::sample(secret));
            assert_eq!(fs::metadata(dir.path().join(BOOT_FILE)).unwrap().mode() & 0o077, 0);
        }
        delete(dir.path());
        assert!(!dir.path().join(BOOT_RESERVE).exists());
    }

    #[test]
    fn a_file_that_cannot_be_replaced_is_deleted_and_written_later() {
        let (dir, mut file) = written();
        fs::remove_file(dir.path().join(BOOT_RESERVE)).unwrap();
        let obstacle = dir.path().join(format!(".{BOOT_FILE}.new"));
        fs::create_dir(&obstacle).unwrap();
        file.update(Some(&BootMemo::sample(b"newer")));
        assert!(!dir.path().join(BOOT_FILE).exists());

        fs::remove_dir(obstacle).unwrap();
        file.retry_at = Some(monotonic());
        file.update(None);
        assert_eq!(*BootFile::open(dir.path(), NODE, keys(1)).memo(), BootMemo::sample(b"newer"));
    }

    /// An older memo than these two could resume a task that has a successor.
    #[test]
    fn a_power_cut_leaves_the_last_stored_memo_or_the_next_one_also_on_a_full_disk() {
        let data_dir = Path::new("/data");
        let open = |disk: &TestDisk| BootFile::open_on(Arc::new(disk.clone()), data_dir, NODE, keys(1));
        let memos =
            [BootMemo::sample(b"first"), BootMemo::sample(&[2; 2000]), BootMemo::sample(b"third"), BootMemo::default()];
        for is_full in [false, true] {
            let disk = TestDisk::new();
            open(&disk).update(Some(&memos[0]));
            let mut disk = disk.duplicate();
            for pair in memos.windows(2) {
                let update = |budget: u64| {
                    let disk = disk.duplicate();
                    let mut file = open(&disk);
                    if is_full {
                        disk.set_capacity(0);
                    }
                    disk.set_budget(budget);
                    file.update(Some(&pair[1]));
                    disk
                };
                let whole = update(u64::MAX);
                for budget in 0..=whole.operations() {
                    for seed in 0..16 {
                        let cut = update(budget).crash_at_random(&mut SeededEntropy::new(seed));
                        let allowed = if budget == whole.operations() { &pair[1..] } else { pair };
                        assert!(allowed.contains(open(&cut).memo()), "{is_full} {budget} {seed}");
                    }
                }
                disk = whole.duplicate();
            }
        }
    }

    #[test]
    fn the_waits_for_the_network_and_for_a_leader_overlap() {
        let wait_after = |waited_s| {
            let mut boot_alone = BootAlone { keys: keys(1), wait: Duration::from_secs(10) };
            boot_alone.shorten_wait(Duration::from_secs(waited_s));
            boot_alone.wait.as_secs()
        };
        assert_eq!([0, 4, 10].map(wait_after), [10, 6, 2]);
    }
}
