//! Indexes, manifests and configuration blobs, in the formats of OCI and of Docker. No I/O.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::config::{ImageConfig, nullable};
use super::error::{PullError, printable};
use super::json;
use crate::image::digest::Digest;
use crate::image::emulation::emulated;
use crate::image::platform::Platform;

/// Without all four, a registry answers 404 or chooses a platform itself.
pub const ACCEPT: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
/// As containerd.
pub const MAX_MANIFEST_BYTES: u64 = 4 << 20;
pub const MAX_CONFIG_BYTES: u64 = 8 << 20;
/// Docker builds no deeper image, and the options of one overlay mount hold few more.
pub const MAX_LAYERS: usize = 128;
/// Of one layer, both compressed and unpacked.
pub const MAX_LAYER_BYTES: u64 = 128 << 30;

#[derive(Clone, Debug, Deserialize)]
pub struct Descriptor {
    pub digest: Digest,
    pub size: u64,
    pub platform: Option<Platform>,
}

#[derive(Debug)]
pub enum Manifest {
    Index(Vec<Descriptor>),
    Image { config: Descriptor, layers: Vec<Descriptor> },
}

impl Manifest {
    pub fn parse(bytes: &[u8]) -> Result<Self, PullError> {
        #[derive(Deserialize)]
        struct Fields {
            #[serde(rename = "schemaVersion")]
            version: u32,
            manifests: Option<Vec<Descriptor>>,
            config: Option<Descriptor>,
            #[serde(default, deserialize_with = "nullable")]
            layers: Vec<Descriptor>,
        }
        let Fields { version, manifests, config, layers } = from_json(bytes, "manifest")?;
        let why = match (manifests, config) {
            _ if version != 2 => format!("has schema {version}, not 2; push the image again with a current Docker"),
            _ if layers.len() > MAX_LAYERS => format!("has {} layers, and the limit is {MAX_LAYERS}", layers.len()),
            _ if layers.iter().any(|layer| layer.size > MAX_LAYER_BYTES) => {
                format!("has a layer of more than {} GiB", MAX_LAYER_BYTES >> 30)
            }
            (None, Some(config)) if config.size > MAX_CONFIG_BYTES => {
                format!("has a configuration of more than {} MiB", MAX_CONFIG_BYTES >> 20)
            }
            (None, Some(config)) => return Ok(Self::Image { config, layers }),
            (Some(entries), None) => return Ok(Self::Index(entries)),
            _ => "is not clearly an index or an image".to_owned(),
        };
        Err(PullError::Invalid(format!("the manifest {why}")))
    }
}

/// The entry of an index that suits `own` best. One without a platform comes next, and one that needs an emulator last.
pub fn choose<'a>(entries: &'a [Descriptor], own: &Platform) -> Result<&'a Descriptor, PullError> {
    let rank = |entry: &Descriptor| entry.platform.as_ref().map_or(Some(usize::MAX), |it| own.rank(it));
    let best = entries.iter().filter_map(|entry| Some((rank(entry)?, entry))).min_by_key(|(rank, _)| *rank);
    let by_emulator = |emulator: &Platform| {
        entries.iter().find(|entry| entry.platform.as_ref().is_some_and(|image| emulator.emulates(image)))
    };
    best.map(|(_, entry)| entry).or_else(|| emulated().iter().find_map(by_emulator)).ok_or_else(|| {
        let others = printable(&platforms(entries).iter().map(Platform::to_string).collect::<Vec<_>>().join(", "));
        PullError::NotFound(format!("the image is not built for {own}, only for [{others}]"))
    })
}

/// Without `unknown/unknown`, which marks an attestation.
pub fn platforms(entries: &[Descriptor]) -> Vec<Platform> {
    entries.iter().filter_map(|entry| entry.platform.clone()).filter(|it| it.os != "unknown").collect()
}

/// The blob whose digest is the id of an image.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ConfigBlob {
    architecture: String,
    os: String,
    variant: Option<String>,
    #[serde(deserialize_with = "nullable")]
    pub created: String,
    #[serde(deserialize_with = "nullable")]
    pub config: ImageConfig,
    rootfs: Option<RootFs>,
}

#[derive(Debug, Deserialize)]
struct RootFs {
    #[serde(default, deserialize_with = "nullable")]
    diff_ids: Vec<Digest>,
}

impl ConfigBlob {
    pub fn parse(bytes: &[u8]) -> Result<Self, PullError> {
        from_json(bytes, "configuration")
    }

    pub fn platform(&self) -> Platform {
        Platform { architecture: self.architecture.clone(), os: self.os.clone(), variant: self.variant.clone() }
    }

    /// The digests of the uncompressed layers, if this is a Linux image with `count` of them.
    pub fn diff_ids(&self, count: usize) -> Result<&[Digest], PullError> {
        Err(PullError::Invalid(match self.rootfs.as_ref().map(|it| &it.diff_ids) {
            None => "it is an artifact without a file system, not an image".to_owned(),
            _ if !matches!(&*self.os, "linux" | "") => format!("the image is built for {}", self.platform()),
            Some(ids) if ids.len() == count => return Ok(ids),
            Some(ids) => format!("the manifest has {count} layers, but the configuration has {}", ids.len()),
        }))
    }
}

fn from_json<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, PullError> {
    json::from_slice(bytes)
        .map_err(|error| PullError::Invalid(format!("the {what} is malformed: {}", printable(&error.to_string()))))
}
