//! Which of the two container executors a data directory uses. Its first container fixes that, because volumes do not move
//! from one executor to the other. Also the state of that executor, for `skep doctor`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

/// What runs a node's containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ContainerKind {
    /// The node's Docker or Podman.
    Engine,
    /// skep itself, with crun or runc. It needs root.
    Builtin,
}

impl ContainerKind {
    /// `None` before the first container.
    #[doc(hidden)]
    pub fn load(data_dir: &Path) -> Option<Self> {
        let name = fs::read_link(data_dir.join(CHOICE_FILE)).ok()?;
        [Self::Engine, Self::Builtin].into_iter().find(|kind| name == Path::new(kind.name()))
    }

    /// The name is the target of a symbolic link, which no loss of power leaves empty.
    #[doc(hidden)]
    pub fn save(self, data_dir: &Path) {
        let saved = Self::load(data_dir);
        if saved != Some(self) {
            // After a failure the next container tries again.
            let _ = saved.map(|_| fs::remove_file(data_dir.join(CHOICE_FILE)));
            let _ = std::os::unix::fs::symlink(self.name(), data_dir.join(CHOICE_FILE));
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Engine => "engine",
            Self::Builtin => "builtin",
        }
    }
}

/// What runs the containers of the daemon of this data directory, or why it cannot start any.
pub fn state(data_dir: &Path) -> Option<Result<String, String>> {
    serde_json::from_slice(&fs::read(data_dir.join(STATE_DIR).join(STATE_FILE)).ok()?).ok()
}

pub fn save_state(data_dir: &Path, state: &Result<String, String>) -> io::Result<()> {
    let dir = data_dir.join(STATE_DIR);
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    fs::write(dir.join(STATE_FILE), serde_json::to_vec(state)?)
}

/// Also deletes its directory, unless that has the records of an engine's containers.
pub fn forget_state(data_dir: &Path) {
    let dir = data_dir.join(STATE_DIR);
    // Usually there is neither.
    let _ = (fs::remove_file(dir.join(STATE_FILE)), fs::remove_dir(dir));
}

const STATE_DIR: &str = "containers";
pub const STATE_FILE: &str = "engine";
pub const CHOICE_FILE: &str = "container-executor";
