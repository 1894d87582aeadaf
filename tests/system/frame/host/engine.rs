//! Which Docker the hosts have.
//!
//! It is the machine's own, unless `SKEP_TEST_ENGINE` names a directory that `scripts/engine` has made. Such an engine keeps its
//! images in containerd's store, as new installations of Docker 29 do. `SKEP_TEST_IMAGE_STORE=classic` gives it the older store.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::REGISTRY;

/// Puts the chosen engine's programs before the machine's, for the host whose home is `home`.
pub(super) fn link_programs(home: &Path) {
    let Some(engine) = chosen() else { return };
    let programs = fs::canonicalize(engine.join("bin")).expect("SKEP_TEST_ENGINE is a directory of scripts/engine");
    for program in ["containerd", "containerd-shim-runc-v2", "docker", "docker-proxy", "dockerd"] {
        assert!(programs.join(program).exists(), "SKEP_TEST_ENGINE has no {program}");
        symlink(programs.join(program), home.join("bin").join(program)).unwrap();
    }
    let plugins = home.join(".docker/cli-plugins");
    fs::create_dir_all(&plugins).unwrap();
    symlink(programs.join("docker-buildx"), plugins.join("docker-buildx")).unwrap();
}

/// The text of `/etc/docker/daemon.json`.
pub(super) fn settings() -> String {
    let mut settings = json!({ "insecure-registries": [REGISTRY] });
    if chosen().is_some() {
        settings["features"] = json!({ "containerd-snapshotter": has_containerd_store() });
    }
    settings.to_string()
}

fn has_containerd_store() -> bool {
    match std::env::var("SKEP_TEST_IMAGE_STORE").unwrap_or_default().as_str() {
        "" | "containerd" => chosen().is_some(),
        "classic" => false,
        other => panic!("SKEP_TEST_IMAGE_STORE is {other}, and not containerd or classic"),
    }
}

fn chosen() -> Option<PathBuf> {
    std::env::var_os("SKEP_TEST_ENGINE").map(PathBuf::from)
}
