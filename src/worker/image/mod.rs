//! Pulls images from registries, and keeps them unpacked for overlayfs.
//!
//! The daemon holds the [`Store`]: it downloads, and it alone sees credentials. It has no capabilities, so it cannot create,
//! read or delete the files of a layer. It hands that work as a [`LayerJob`] to a privileged process, which calls [`run_job`].
//! A [`Lease`] keeps an image from being collected.
//!
//! Not here: requests to registries and the formats of images (`base::image`), sharing a pull
//! between tasks (`container`), and mounting the layers (`oci`).
//!
//! Invariants: everything fetched by digest is checked against it. No entry of a layer changes a file outside that layer.
//! An image exists once its record does, and the record is written after the layers are synced. A layer that no record
//! names is trusted only by the daemon that had it unpacked, so a power cut leaves an image whole or absent.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `layout` | the store's directories |
//! | `layer` | writes the entries of an archive into a layer, or into a volume |
//! | `pack` | writes a volume as tar |
//! | `job` | the privileged work: unpacking and deleting |
//! | `download` | downloads a blob, and resumes |
//! | `store` | the images of a node, their names and leases |
//! | `collect` | deletes unused images and leftovers |
//! | `pull` | **pulls an image into the store** |
//! | `fuzz` | exports for the fuzz targets |

mod collect;
mod download;
pub mod fuzz;
mod job;
mod layer;
mod layout;
mod pack;
mod pull;
mod store;
#[cfg(test)]
mod tests;

pub use job::{LayerJob, Layers, decode_error, encode_error, run_job};
pub use layer::volume::unpack_volume;
pub use layout::layer_dir;
pub use pack::pack_volume;
pub use store::{Image, Lease, Store};
