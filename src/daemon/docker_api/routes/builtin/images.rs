//! `docker images`, `docker image inspect`, and the look-up with which clients pin a tag.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::super::super::exchange::{Call, Reply};
use super::view;
use crate::docker_model::error::{ApiError, Result};
use skep_base::image::error::PullError;
use skep_base::image::reference::Reference;
use skep_base::image::source;
use skep_base::sys::order::Order as _;
use skep_base::types::date::parse_rfc3339_ns;
use skep_base::types::object::Sensitive;
use skep_worker::container::ContainerView;
use skep_worker::image::Image;

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&["reference", "label", "dangling"])?;
    let mut images = named_images(&view(call)?);
    images.retain(|image| {
        let is_named = |wanted: &str| image.names.iter().any(|name| matches_reference(wanted, name));
        filters.allows("reference", is_named)
            && filters.allows_labels("label", &image.config.labels)
            && filters.allows("dangling", |value| image.names.is_empty() != matches!(value, "0" | "false"))
    });
    let listed = images.iter().map(|image| {
        let created = parse_rfc3339_ns(&image.created).map(|time_ns| time_ns.div_euclid(1_000_000_000) as i64);
        let (digests, tags) = names(image);
        json!({
            "Id": image.id,
            "ParentId": "",
            "RepoTags": tags,
            "RepoDigests": digests,
            "Created": created.unwrap_or((image.pulled_ms / 1000) as i64),
            "Size": image.size_bytes,
            "VirtualSize": image.size_bytes,
            "SharedSize": -1,
            "Containers": -1,
            "Labels": image.config.labels,
        })
    });
    Ok(Reply::json(200, &listed.collect::<Value>()))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let name = Reference::parse(call.id).ok().map(stored_name);
    let prefix = call.id.trim_start_matches("sha256:");
    let is_meant = |image: &Image| {
        name.as_ref().is_some_and(|it| image.names.contains(it))
            || prefix.len() > 3 && image.id.hex().starts_with(prefix)
    };
    let found = named_images(&view(call)?).into_iter().find(is_meant);
    let image = found.ok_or_else(|| ApiError::new(404, format!("No such image: {:.200}", call.id)))?;
    let (digests, tags) = names(&image);
    let shown = json!({
        "Id": image.id,
        "RepoTags": tags,
        "RepoDigests": digests,
        "Created": image.created,
        "Size": image.size_bytes,
        "Os": image.platform.os,
        "Architecture": image.platform.architecture,
        "Variant": image.platform.variant,
        "Config": image.config,
        "RootFS": { "Type": "layers", "Layers": image.diff_ids },
    });
    Ok(Reply::json(200, &shown))
}

pub fn resolve(call: &mut Call<'_>) -> Result<Reply> {
    let credentials = Sensitive(call.headers.get("X-Registry-Auth").unwrap_or_default().as_bytes().to_vec());
    let found = source::resolve(call.id, &credentials, RESOLVE_TIMEOUT).map_err(|error| {
        let status = match error {
            PullError::NotFound(_) => 404,
            PullError::Unauthorized(_) => 401,
            PullError::Invalid(_) => 400,
            _ => 502,
        };
        ApiError::new(status, format!("cannot look up {:.200}: {error}", call.id))
    })?;
    let descriptor = json!({ "mediaType": found.media_type, "digest": found.digest, "size": found.size });
    Ok(Reply::json(200, &json!({ "Descriptor": descriptor, "Platforms": found.platforms })))
}

/// Newest first. An image that was pulled by its digest also gets the tag of its newest container, as in Swarm.
fn named_images(view: &ContainerView) -> Vec<Image> {
    let mut images = view.images();
    let mut taken: BTreeSet<_> = images.iter().flat_map(|image| image.names.clone()).collect();
    for container in view.containers() {
        let reference = Reference::parse(&container.plan.description.image).ok().filter(|it| it.tag.is_some());
        let tag =
            reference.map(|it| stored_name(Reference { digest: None, ..it })).filter(|it| taken.insert(it.clone()));
        for image in images.iter_mut().filter(|it| it.id == container.plan.image_id) {
            image.names.extend(tag.clone());
        }
    }
    images.order_by_key(|image| std::cmp::Reverse(image.pulled_ms));
    images
}

/// The names with a digest, and those with a tag.
fn names(image: &Image) -> (Vec<&String>, Vec<&String>) {
    image.names.iter().partition(|name| name.contains('@'))
}

fn stored_name(reference: Reference) -> String {
    let tag = if reference.digest.is_none() { reference.tag.clone() } else { None };
    Reference { tag, ..reference }.familiar()
}

/// Docker takes a shell pattern. Here a `*` may stand only at its end.
fn matches_reference(wanted: &str, name: &str) -> bool {
    match wanted.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@'])),
    }
}

/// It takes several requests, each of which may need a token.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
