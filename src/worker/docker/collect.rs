//! Removes the pushed images that `load` has put into the engine, once no container has them. The managers keep the originals.
//!
//! Only skep's own tags are removed, and never by force, so an image that has another name stays.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use serde_json::Value;

use super::engine::{Engine, EngineError, if_found, text};
use super::load;
use skep_base::http::encode_path;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::Instant;

#[derive(Default)]
pub struct Collector {
    /// By tag.
    unused_since: Mutex<BTreeMap<String, Instant>>,
}

impl Collector {
    /// Keeps an image for a task that has no container yet. Call it before asking whether the engine has the image.
    pub fn keep(&self, name: &str) {
        if load::is_tag(name) {
            lock(&self.unused_since).remove(name);
        }
    }

    /// Removes the tags that every call for [`GRACE`] has found unused.
    pub fn collect(&self, engine: &Engine, now: Instant) -> Result<(), EngineError> {
        let unused = unused_tags(engine)?;
        lock(&self.unused_since).retain(|tag, _| unused.contains(tag));
        for tag in unused {
            // Held during the removal, so that a task finds the image either kept or gone.
            let mut unused_since = lock(&self.unused_since);
            if now.since(*unused_since.entry(tag.clone()).or_insert(now)) >= GRACE {
                match remove(engine, &tag) {
                    Ok(()) => info!("deleted the unused image {tag}"),
                    Err(error @ EngineError::Unreachable(_)) => return Err(error),
                    Err(error) => debug!("the image {tag} stays: {error}"),
                }
            }
        }
        Ok(())
    }
}

/// skep's tags on the images of which the engine has no container, whoever has created it and whether or not it runs.
pub fn unused_tags(engine: &Engine) -> Result<BTreeSet<String>, EngineError> {
    // Some versions of Podman leave the algorithm out.
    let id = |value: &Value| text(value).trim_start_matches("sha256:").to_owned();
    let mut ids = BTreeMap::new();
    for image in engine.call("GET", "/images/json", None)?.as_array().into_iter().flatten() {
        let tags = image["RepoTags"].as_array().into_iter().flatten().map(text);
        ids.extend(tags.filter(|tag| load::is_tag(tag)).map(|tag| (tag, id(&image["Id"]))));
    }
    if !ids.is_empty() {
        let containers = engine.call("GET", "/containers/json?all=1", None)?;
        let used: BTreeSet<_> = containers.as_array().into_iter().flatten().map(|it| id(&it["ImageID"])).collect();
        ids.retain(|_, id| !used.contains(id));
    }
    Ok(ids.into_keys().collect())
}

/// The parents of an image that was built on this engine are its build cache, and stay. Some versions of Podman 4 delete them all the same.
pub fn remove(engine: &Engine, tag: &str) -> Result<(), EngineError> {
    if_found(engine.call("DELETE", &format!("/images/{}?noprune=1", encode_path(tag)), None)).map(drop)
}

pub const INTERVAL: Duration = Duration::from_secs(5 * 60);
/// An update loads an image before it stops the old task.
pub const GRACE: Duration = Duration::from_secs(10 * 60);
