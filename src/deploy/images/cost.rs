//! Estimates whether a push reads an image from the engine faster than `save`.
//!
//! `save` copies every layer. A push skips the layers that the managers have, but most engines compress the others, which
//! costs several times as much as a copy.

use super::builder::LocalImage;
use skep_base::image::saved::KnownLayers;

/// Returns whether `image` should be pushed. The managers have the `known` layers.
pub fn is_push_faster(image: &LocalImage, is_podman: bool, known: &KnownLayers) -> bool {
    let mut known_bytes = 0;
    let mut new_bytes = image.size_bytes;
    let mut is_stored_compressed = false;
    for diff_id in &image.diff_ids {
        let diff_id = diff_id.to_string();
        let Some(layer) = known.values().find(|layer| layer.diff_id == diff_id) else { continue };
        known_bytes += layer.blob.size;
        is_stored_compressed |= layer.blob.digest != diff_id;

        // In the size of an image, Podman counts the archives of the layers, and Docker only their files.
        let counted_bytes = if is_podman { layer.blob.size } else { layer.file_bytes.unwrap_or(layer.blob.size) };
        new_bytes = new_bytes.saturating_sub(counted_bytes);
    }

    // containerd's store pushes its blobs as they are.
    if is_stored_compressed {
        return known_bytes >= PUSH_OVERHEAD_BYTES;
    }
    let push_cost = PUSH_OVERHEAD_BYTES + COMPRESSION_COST * new_bytes;
    let save_cost = known_bytes + new_bytes;
    push_cost <= save_cost
}

/// A push takes more commands than `save`. They cost about as much time as saving this many bytes.
pub const PUSH_OVERHEAD_BYTES: u64 = 32 << 20;
/// Docker 20.10 takes five to six times as much processor time to push a layer as to save it.
const COMPRESSION_COST: u64 = 6;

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
            let is_pushed = is_push_faster(&image, store == Store::Podman, &known);
            ways.push(if is_pushed { "push" } else { "save" });
            known = layers;
        }
        ways.join(" ")
    }

    #[test]
    fn a_small_change_is_pushed_from_the_second_deploy_on() {
        let images: [&[u64]; 3] = [&[500]; 3];
        for store in [Store::Classic, Store::Containerd, Store::Podman] {
            assert_eq!(ways(store, &images), "save push push");
        }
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
        let images: [&[u64]; 4] = [&[400], &[400, 100], &[400, 100], &[400, 10]];
        assert_eq!(ways(Store::Classic, &images), "save save push push");
        assert_eq!(ways(Store::Podman, &images), "save save push push");
        assert_eq!(ways(Store::Containerd, &images), "save push push push");
    }
}
