//! Estimates whether a push reads an image from the engine faster than `save`.
//!
//! `save` copies every layer. A push skips the layers that the managers have, but most engines compress the others, which
//! costs several times as much as a copy.
//!
//! Docker's classic store also compresses each unchanged layer that it has never pulled or pushed. It knows no digest of
//! such a layer by which to ask the registry, so it uploads the layer (`Upload` in moby's `distribution/push_v2.go`). That
//! pays only if the layer stays for more deploys, so skep saves a layer a few times before it has the layer pushed.

use std::collections::BTreeMap;

use super::builder::LocalImage;
use skep_base::image::saved::KnownLayers;

/// For each layer, by its uncompressed digest, how many more deploys wait before they have Docker compress it. A layer
/// that was pushed has 0.
pub type Waits = BTreeMap<String, u8>;

/// Returns whether `image` should be pushed. The managers have the `known` layers.
pub fn is_push_faster(image: &LocalImage, is_podman: bool, known: &KnownLayers, waits: &Waits) -> bool {
    let mut known_bytes = 0;
    let mut new_bytes = image.size_bytes;
    let mut waiting_bytes = 0;
    let mut is_stored_compressed = false;
    for diff_id in &image.diff_ids {
        let diff_id = diff_id.to_string();
        let Some(layer) = known.values().find(|layer| layer.diff_id == diff_id) else { continue };
        known_bytes += layer.blob.size;
        is_stored_compressed |= layer.blob.digest != diff_id;

        // In the size of an image, Podman counts the archives of the layers, and Docker only their files.
        let counted_bytes = if is_podman { layer.blob.size } else { layer.file_bytes.unwrap_or(layer.blob.size) };
        new_bytes = new_bytes.saturating_sub(counted_bytes);
        // Podman asks for a layer by its uncompressed digest, and so never uploads a known one.
        if !is_podman && waits.get(&diff_id) != Some(&0) {
            waiting_bytes += layer.blob.size;
        }
    }

    // containerd's store pushes its blobs as they are.
    if is_stored_compressed {
        return known_bytes >= PUSH_OVERHEAD_BYTES;
    }
    let push_cost = PUSH_OVERHEAD_BYTES + COMPRESSION_COST * (new_bytes + waiting_bytes);
    let save_cost = known_bytes + new_bytes;
    push_cost <= save_cost
}

/// Returns the waits of the layers of `image` after it was read. `waits` are those from before.
pub fn waits_after(image: &LocalImage, was_pushed: bool, waits: &Waits) -> Waits {
    let mut next_waits = Waits::new();
    for diff_id in &image.diff_ids {
        let diff_id = diff_id.to_string();
        let wait = waits.get(&diff_id).copied().unwrap_or(SAVES_BEFORE_PUSH);
        next_waits.insert(diff_id, if was_pushed { 0 } else { wait.saturating_sub(1) });
    }
    next_waits
}

/// A push takes more commands than `save`. They cost about as much time as saving this many bytes.
const PUSH_OVERHEAD_BYTES: u64 = 32 << 20;
/// Docker 20.10 takes five to six times as much processor time to push a layer as to save it.
const COMPRESSION_COST: u64 = 6;
/// A layer that was part of this many deploys will probably be part of enough others to repay its compression.
const SAVES_BEFORE_PUSH: u8 = 3;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use skep_base::image::digest::Digest;

    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Store {
        Classic,
        Containerd,
        Podman,
    }

    /// Deploys images in turn, and returns how each is read. A layer is given by the MiB of its files, which are also its
    /// identity. Its archive is a quarter larger. Each image also has a tiny new layer.
    fn ways(store: Store, images: &[&[u64]]) -> String {
        let mut known = KnownLayers::new();
        let mut waits = Waits::new();
        let mut ways = Vec::new();
        for sizes_mib in images {
            let mut image = LocalImage { size_bytes: 1000, ..LocalImage::default() };
            let mut layers = KnownLayers::new();
            for size_mib in *sizes_mib {
                let diff_id = Digest::of(&size_mib.to_be_bytes());
                let file_bytes = size_mib << 20;
                let archive_bytes = file_bytes + file_bytes / 4;
                let digest = if store == Store::Containerd { Digest::of(b"compressed") } else { diff_id.clone() };
                let blob = json!({ "digest": digest, "size": archive_bytes });
                let layer = json!({ "blob": blob, "diff_id": diff_id, "file_bytes": file_bytes, "fingerprint": "" });
                layers.insert(diff_id.to_string(), serde_json::from_value(layer).unwrap());
                image.size_bytes += if store == Store::Classic { file_bytes } else { archive_bytes };
                image.diff_ids.push(diff_id);
            }
            let is_pushed = is_push_faster(&image, store == Store::Podman, &known, &waits);
            ways.push(if is_pushed { "push" } else { "save" });
            waits = waits_after(&image, is_pushed, &waits);
            known = layers;
        }
        ways.join(" ")
    }

    #[test]
    fn only_the_classic_store_waits_before_it_pushes_a_small_change() {
        let images: [&[u64]; 5] = [&[500]; 5];
        assert_eq!(ways(Store::Classic, &images), "save save save push push");
        assert_eq!(ways(Store::Podman, &images), "save push push push push");
        assert_eq!(ways(Store::Containerd, &images), "save push push push push");
    }

    #[test]
    fn a_small_image_is_always_saved() {
        let images: [&[u64]; 5] = [&[20]; 5];
        for store in [Store::Classic, Store::Containerd, Store::Podman] {
            assert_eq!(ways(store, &images), "save save save save save");
        }
    }

    #[test]
    fn a_new_layer_is_saved_if_its_compression_costs_more_than_a_copy_of_the_image() {
        let images: [&[u64]; 7] = [&[400], &[400], &[400], &[400], &[400, 100], &[400, 100], &[400, 10]];
        assert_eq!(ways(Store::Classic, &images), "save save save push save save push");
        assert_eq!(ways(Store::Podman, &images), "save push push push save push push");
        assert_eq!(ways(Store::Containerd, &images), "save push push push push push push");
    }

    #[test]
    fn docker_never_compresses_a_large_layer_that_changes_often() {
        let images: [&[u64]; 6] = [&[400, 200], &[400, 200], &[400, 201], &[400, 201], &[400, 202], &[400, 202]];
        assert_eq!(ways(Store::Classic, &images), "save save save save save save");
    }
}
