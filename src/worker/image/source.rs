//! A repository and its mirrors: fetches manifests, and resolves tags.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ureq::http::Method;

use super::credentials::Login;
use super::digest::Digest;
use super::error::{PullError, printable};
use super::manifest::{self, ACCEPT, ConfigBlob, Descriptor, MAX_MANIFEST_BYTES, Manifest};
use super::platform::Platform;
use super::reference::Reference;
use super::registry::{Patience, Registry};
use super::settings::{Endpoint, Settings, SettingsDirs};
use super::transport::{header, read_body};
use crate::base::sys::time::monotonic;
use crate::base::types::object::Sensitive;

/// What a name stands for in its registry: an index, or the manifest of one image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    pub media_type: String,
    pub digest: Digest,
    /// Of the index or manifest, in bytes.
    pub size: u64,
    pub platforms: Vec<Platform>,
}

/// Fetches the manifest of `name`, which Docker Hub counts as a pull.
pub fn resolve(name: &str, credentials: &Sensitive, timeout: Duration) -> Result<Resolved, PullError> {
    Source::within(&SettingsDirs::from_environment(), name, credentials, timeout)?.resolve()
}

/// The digest that `name` stands for, by a HEAD request. A name that has a digest needs no request.
pub fn resolve_digest(name: &str, credentials: &Sensitive, timeout: Duration) -> Result<Digest, PullError> {
    Source::within(&SettingsDirs::from_environment(), name, credentials, timeout)?.resolve_digest()
}

pub struct Source {
    pub reference: Reference,
    pub patience: Patience,
    settings: Arc<Settings>,
    login: Option<Login>,
    /// The registry itself is last.
    servers: Vec<(Endpoint, OnceLock<Result<Registry, PullError>>)>,
    /// The servers before this one have failed, and are not asked again.
    first: AtomicUsize,
}

/// The one image of a name that suits a platform.
pub struct Chosen {
    /// Of what the name stands for, which may be an index.
    pub digest: Digest,
    pub config: Descriptor,
    pub layers: Vec<Descriptor>,
}

impl Source {
    pub fn new(
        dirs: &SettingsDirs,
        name: &str,
        credentials: &Sensitive,
        patience: Patience,
    ) -> Result<Self, PullError> {
        let reference = Reference::parse(name).map_err(PullError::Invalid)?;
        let (settings, login) = (Arc::new(Settings::read(dirs)?), Login::from_spec(credentials)?);
        let servers = settings.endpoints(&reference.registry).into_iter().map(|it| (it, OnceLock::new())).collect();
        Ok(Self { reference, patience, settings, login, servers, first: AtomicUsize::new(0) })
    }

    pub fn within(
        dirs: &SettingsDirs,
        name: &str,
        credentials: &Sensitive,
        timeout: Duration,
    ) -> Result<Self, PullError> {
        Self::new(dirs, name, credentials, Patience { deadline: Some(monotonic() + timeout), ..Patience::default() })
    }

    pub fn resolve(&self) -> Result<Resolved, PullError> {
        let (mut resolved, manifest) = self.manifest(&self.reference.version())?;
        resolved.platforms = match manifest {
            Manifest::Index(entries) => manifest::platforms(&entries),
            Manifest::Image { config, .. } => vec![self.config(&config)?.platform()],
        };
        Ok(resolved)
    }

    pub fn resolve_digest(&self) -> Result<Digest, PullError> {
        if let Some(digest) = &self.reference.digest {
            return Ok(digest.clone());
        }
        let tag = self.reference.version();
        self.ask(|registry| {
            let told = match registry.request(&Method::HEAD, &format!("manifests/{tag}"), &[("Accept", ACCEPT)]) {
                Ok(response) => header(&response, "Docker-Content-Digest").and_then(|it| Digest::parse(it).ok()),
                Err(PullError::Invalid(_)) => None,
                Err(error) => return Err(error),
            };
            // A registry need not support HEAD, nor tell the digest.
            told.map_or_else(|| Ok(fetch_manifest(registry, &tag)?.0.digest), Ok)
        })
    }

    pub fn choose(&self, platform: &Platform) -> Result<Chosen, PullError> {
        let (Resolved { digest, .. }, mut manifest) = self.manifest(&self.reference.version())?;
        for _ in 0..=MAX_NESTED_INDEXES {
            manifest = match manifest {
                Manifest::Image { config, layers } => return Ok(Chosen { digest, config, layers }),
                Manifest::Index(entries) => self.manifest(&manifest::choose(&entries, platform)?.digest.to_string())?.1,
            };
        }
        Err(PullError::Invalid(format!("the image has more than {MAX_NESTED_INDEXES} nested indexes")))
    }

    pub fn config(&self, config: &Descriptor) -> Result<ConfigBlob, PullError> {
        self.ask(|registry| {
            let mut response = registry.request(&Method::GET, &format!("blobs/{}", config.digest), &[])?;
            let bytes = read_body(&mut response, &registry.endpoint.host, config.size)?;
            check_digest(registry, &Digest::of(&bytes), &config.digest)?;
            ConfigBlob::parse(&bytes)
        })
    }

    /// Asks each mirror until one succeeds, and then the registry, whose error counts.
    pub fn ask<T>(&self, question: impl Fn(&Registry) -> Result<T, PullError>) -> Result<T, PullError> {
        let first = self.first.load(Ordering::Relaxed);
        for (index, (endpoint, registry)) in self.servers.iter().enumerate().skip(first) {
            // A mirror never gets the login for the registry.
            let login = self.login.clone().filter(|_| !endpoint.is_mirror);
            let connect = || Registry::new(&self.settings, endpoint, &self.reference.repository, login, &self.patience);
            match registry.get_or_init(connect).as_ref().map_err(Clone::clone).and_then(&question) {
                Err(error @ (PullError::Cancelled | PullError::OutOfSpace(_))) => return Err(error),
                Err(error) if endpoint.is_mirror => {
                    info!("a mirror does not give {}: {error}", self.reference.familiar());
                    self.first.fetch_max(index + 1, Ordering::Relaxed);
                }
                answer => return answer,
            }
        }
        unreachable!("the last server is no mirror")
    }

    fn manifest(&self, version: &str) -> Result<(Resolved, Manifest), PullError> {
        self.ask(|registry| fetch_manifest(registry, version))
    }
}

/// `version` is a tag or a digest. The platforms are left empty.
fn fetch_manifest(registry: &Registry, version: &str) -> Result<(Resolved, Manifest), PullError> {
    let mut response = registry.request(&Method::GET, &format!("manifests/{version}"), &[("Accept", ACCEPT)])?;
    let bytes = read_body(&mut response, &registry.endpoint.host, MAX_MANIFEST_BYTES)?;
    let (manifest, digest) = (Manifest::parse(&bytes)?, Digest::of(&bytes));
    Digest::parse(version).iter().try_for_each(|expected| check_digest(registry, &digest, expected))?;
    let media_type = printable(response.body().mime_type().unwrap_or_default());
    Ok((Resolved { media_type, digest, size: bytes.len() as u64, platforms: Vec::new() }, manifest))
}

pub fn check_digest(registry: &Registry, found: &Digest, expected: &Digest) -> Result<(), PullError> {
    if found == expected {
        return Ok(());
    }
    let host = &registry.endpoint.host;
    Err(PullError::Invalid(format!("{host} sent content with the digest {found} for {expected}; push the image again")))
}

const MAX_NESTED_INDEXES: usize = 4;
