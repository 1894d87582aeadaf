//! Loads a pushed image into the engine.
//!
//! It gets a tag of its own that holds its digest. The pushed name may mean another image on this engine, and an image's
//! id depends on the engine's store.

use std::io::{self, BufRead as _, Read as _};

use serde_json::{Value, json};

use super::collect;
use super::engine::{Engine, EngineError, text};
use skep_base::http::Query;
use skep_base::image::digest::Digest;
use skep_base::image::reference::Reference;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::object::{ContainerSpec, Task};
use skep_base::types::workload::pushed;
use skep_transport::pushed::{Export, Pushed};

/// The name of a task's image on the engine.
pub fn name(task: &Task, spec: &ContainerSpec) -> String {
    tag(task).unwrap_or_else(|| spec.image.clone())
}

/// The same, if the image is a pushed one.
pub fn tag(task: &Task) -> Option<String> {
    let digest = Digest::parse(pushed::digest_of(task)?).ok()?;
    let image = &task.spec.container()?.image;
    let repository = Reference::parse(image).ok()?.repository;
    Some(format!("{PREFIX}{}:{}", repository.rsplit('/').next()?, digest.hex()))
}

/// Whether [`tag`] has made this name.
pub fn is_tag(name: &str) -> bool {
    let parts = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once(':'));
    parts.is_some_and(|(repository, hex)| !repository.contains('/') && Digest::from_hex(hex).is_some())
}

/// `progress` gets a text such as `20 of 75 MiB`, and returns whether to go on.
pub fn load(
    engine: &Engine,
    source: &Pushed,
    tag: &str,
    mut progress: impl FnMut(String) -> bool,
) -> Result<(), String> {
    let export = source.export().map_err(|error| error.to_string())?;
    let mut send = |tag: &str, skipped: usize, as_layout: bool| {
        let all_mib = export.size_bytes(skipped).div_ceil(1 << 20);
        let mut sent = 0;
        let mut failure = None;
        let mut count = |bytes: usize| {
            sent += bytes as u64;
            if !progress(format!("{} of {all_mib} MiB", sent >> 20)) {
                source.cancel();
            }
        };
        let answer = engine.upload("/images/load?quiet=1", |body| {
            let written = if as_layout {
                export.write_layout(body, tag, skipped, &mut count)
            } else {
                export.write(body, tag, skipped, &mut count)
            };
            written.map_err(|error| io::Error::other(failure.insert(error).clone()))
        });
        match failure {
            Some(error) => Err(error.to_string()),
            None => answer.and_then(verdict).map_err(|error| error.to_string()),
        }
    };

    // First try without the layers that the engine has. No engine reads those again.
    if let Ok(known @ 1..) = known_layers(engine, &export)
        && let Ok(as_layout) = has_containerd_store(engine)
    {
        // containerd tags an image even if it lacks a layer, and Docker 26 inspects it as if it were complete. No task
        // may find such an image, so it gets `tag` only after the engine has unpacked it.
        let trial = trial_tag(tag);
        let is_loaded = send(&trial, known, as_layout).is_ok()
            && layers_in_common(engine, &trial, &export).is_ok_and(|it| it >= known)
            && add_tag(engine, &trial, tag).is_ok();
        let _ = collect::remove(engine, &trial);
        if is_loaded {
            return Ok(());
        }
    }

    let result = send(tag, 0, false);
    if result.is_err() {
        // containerd keeps the tag of an image that it cannot unpack. A task would take that image and hide the error.
        let _ = collect::remove(engine, tag);
    }
    result
}

/// Returns a random tag in the repository of `tag`. It passes [`is_tag`], so the collector removes one that a stopped
/// daemon has left.
fn trial_tag(tag: &str) -> String {
    let repository = tag.rsplit_once(':').map_or(tag, |(repository, _)| repository);
    format!("{repository}:{:064x}", OsEntropy.next_u64())
}

fn add_tag(engine: &Engine, image: &str, name: &str) -> Result<(), EngineError> {
    let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
    let query = Query::default().with("repo", repository).with("tag", tag);
    engine.call("POST", &format!("/images/{image}/tag?{query}"), None).map(drop)
}

fn has_containerd_store(engine: &Engine) -> Result<bool, EngineError> {
    if engine.is_podman {
        return Ok(false);
    }
    Ok(engine.call("GET", "/info", None)?["DriverStatus"].to_string().contains("containerd.snapshotter"))
}

/// How many of the lowest layers the engine has from other pushed images.
fn known_layers(engine: &Engine, export: &Export<'_>) -> Result<usize, EngineError> {
    let query = Query::default().with("filters", json!({ "reference": [format!("{PREFIX}*")] }));
    let mut known = 0;
    for image in
        engine.call("GET", &format!("/images/json?{query}"), None)?.as_array().into_iter().flatten().take(MAX_COMPARED)
    {
        known = known.max(layers_in_common(engine, &text(&image["Id"]), export)?);
    }
    Ok(known)
}

/// Returns how many of the lowest layers `export` shares with an `image` of the engine. With containerd's store, Docker
/// 28 reports no layers for an image that lacks one.
fn layers_in_common(engine: &Engine, image: &str, export: &Export<'_>) -> Result<usize, EngineError> {
    let inspected = engine.call("GET", &format!("/images/{image}/json"), None)?;
    let layers = inspected["RootFS"]["Layers"].as_array().into_iter().flatten();
    Ok(layers.zip(&export.diff_ids).take_while(|(own, wanted)| **own == wanted.to_string()).count())
}

/// A failure may come as a line of an answer with status 200.
fn verdict(answer: super::engine::Stream) -> Result<(), EngineError> {
    for line in answer.take(MAX_ANSWER_BYTES).split(b'\n') {
        let update: Value = serde_json::from_slice(&line?).unwrap_or_default();
        // With containerd's store, Docker reports a failure to unpack as ordinary output (moby's `LoadImage`).
        let unpack_error = update["stream"].as_str().filter(|output| output.starts_with("Error unpacking image"));
        if let Some(error) = update["errorDetail"]["message"].as_str().or(update["error"].as_str()).or(unpack_error) {
            return Err(EngineError::Refused { status: 500, message: error.trim_end().to_owned() });
        }
    }
    Ok(())
}

/// No registry is asked for such a name, except on the loopback.
const PREFIX: &str = "localhost/skep/";
/// The engine lists the newest first.
const MAX_COMPARED: usize = 32;
const MAX_ANSWER_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_has_a_tag_that_no_task_uses_and_that_the_collector_knows() {
        let tag = format!("{PREFIX}app:{}", "1".repeat(64));
        let trial = trial_tag(&tag);
        assert!(is_tag(&trial) && trial != tag && trial != trial_tag(&tag), "{trial}");
    }
}
