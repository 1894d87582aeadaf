//! Images as data: their names and formats, and the client that asks a registry for them.
//!
//! Managers, workers and the command line all use this folder, so nothing in it needs privileges.
//!
//! Not here: unpacking layers into a node's store (`worker::image`), and the images that were pushed (`manager::images`,
//! `transport::pushed`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `digest` | digests, and the chain ids of layers |
//! | `reference` | the names of images |
//! | `platform` | the system and the processor that an image is for |
//! | `emulation` | the processors that this machine emulates |
//! | `login` | a login to a registry |
//! | `space` | the free space that images must leave |
//! | `error` | why a pull or a look-up failed |
//! | `json` | reads JSON as Go does |
//! | `config` | an image's defaults for its containers |
//! | `manifest` | indexes, manifests and configuration blobs |
//! | `archive` | reads tar |
//! | `compression` | decompresses layers and other archives |
//! | `settings` | mirrors, insecure registries, proxies and certificates |
//! | `credentials` | logins from a spec, a Docker config file or a credential helper |
//! | `challenge` | reads `WWW-Authenticate` |
//! | `tls` | which certificates are accepted and presented |
//! | `transport` | HTTP with redirects and timeouts, and its errors in words |
//! | `registry` | authenticated requests to one repository |
//! | `source` | a repository and its mirrors: manifests, and resolving tags |
//! | `declared` | reads an image's configuration without its layers |
//! | `lookup` | looks up several images at once |
//! | `outdated` | asks registries whether tags have moved, within their rate limits |
//! | `saved` | reads the archive of `docker save`, an OCI layout, or what an engine has pushed |

pub mod archive;
pub mod challenge;
pub mod compression;
pub mod config;
pub mod credentials;
pub mod declared;
pub mod digest;
pub mod emulation;
pub mod error;
mod json;
pub mod login;
pub mod lookup;
pub mod manifest;
pub mod outdated;
pub mod platform;
pub mod reference;
pub mod registry;
pub mod saved;
pub mod settings;
pub mod source;
pub mod space;
mod tls;
pub mod transport;
