//! Pulls images from registries, and keeps them unpacked for overlayfs.
//!
//! The daemon holds the [`Store`]: it downloads, and it alone sees credentials. It has no capabilities, so it cannot create,
//! read or delete the files of a layer. It hands that work as a [`LayerJob`] to a privileged process, which calls [`run_job`].
//! A [`Lease`] keeps an image from being collected.
//!
//! Not here: sharing a pull between tasks (`container`), and mounting the layers (`oci`).
//!
//! Invariants: everything fetched by digest is checked against it. No entry of a layer changes a file outside that layer.
//! An image exists once its record does, and the record is written after the layers are synced. A layer that no record
//! names is trusted only by the daemon that had it unpacked, so a power cut leaves an image whole or absent.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `error` | why a pull or a look-up failed |
//! | `json` | reads JSON as Go does |
//! | `config` | an image's defaults for its containers |
//! | `manifest` | indexes, manifests and configuration blobs |
//! | `layout` | the store's directories |
//! | `archive` | reads tar |
//! | `layer` | writes the entries of an archive into a layer, or into a volume |
//! | `pack` | writes a volume as tar |
//! | `job` | the privileged work: unpacking and deleting |
//! | `settings` | mirrors, insecure registries, proxies and certificates |
//! | `credentials` | logins from a spec, a Docker config file or a credential helper |
//! | `challenge` | reads `WWW-Authenticate` |
//! | `tls` | which certificates are accepted and presented |
//! | `transport` | HTTP with redirects and timeouts, and its errors in words |
//! | `registry` | authenticated requests to one repository |
//! | `source` | a repository and its mirrors: manifests, and resolving tags |
//! | `download` | downloads a blob, and resumes |
//! | `pushed` | fetches a pushed image from the node's manager |
//! | `declared` | reads an image's configuration without its layers |
//! | `saved` | reads the archive of `docker save`, or an OCI layout |
//! | `store` | the images of a node, their names and leases |
//! | `collect` | deletes unused images and leftovers |
//! | `pull` | **pulls an image into the store** |
//! | `fuzz` | exports for the fuzz targets |

mod archive;
mod challenge;
mod collect;
mod config;
mod credentials;
mod declared;
mod download;
mod error;
pub mod fuzz;
mod job;
mod json;
mod layer;
mod layout;
mod manifest;
mod pack;
mod pull;
mod pushed;
mod registry;
mod saved;
mod settings;
mod source;
mod store;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod tls;
mod transport;

pub use crate::base::image::platform::Platform;
pub use config::ImageConfig;
pub use credentials::{entries_for, stored_registry_auth};
pub use declared::{config_of_pushed, declared_in_registry};
pub use error::PullError;
pub use job::{LayerJob, Layers, decompressed, run_job};
pub use layer::volume::unpack_volume;
pub use layout::layer_dir;
pub use pack::pack_volume;
pub use pushed::{Export, Pushed};
pub use saved::{Built, KnownLayers, Saved, SavedImage};
pub use settings::SettingsDirs;
pub use source::{resolve, resolve_digest};
pub use store::{Image, Lease, Store};
