//! A repository and its mirrors: fetches manifests, and resolves tags.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ureq::http::Method;

use super::error::{PullError, printable};
use super::manifest::{self, ACCEPT, ConfigBlob, Descriptor, MAX_MANIFEST_BYTES, Manifest};
use super::registry::{LoginChoice, Patience, Registry};
use super::settings::{Endpoint, PullSettings, SettingsDirs};
use super::transport::header;
use crate::image::digest::Digest;
use crate::image::login::Login;
use crate::image::platform::Platform;
use crate::image::reference::Reference;
use crate::sys::mutex::lock;
use crate::sys::time::monotonic;
use crate::types::object::Sensitive;
use crate::types::workload::pushed;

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
    settings: Arc<PullSettings>,
    /// The mirrors, and then the registry itself: with the service's login, with this machine's, and with none.
    servers: Vec<Server>,
}

struct Server {
    endpoint: Endpoint,
    login: LoginChoice,
    registry: OnceLock<Result<Registry, PullError>>,
    /// Why this mirror or this login is not tried again.
    failure: OnceLock<PullError>,
}

/// The manifests of pulls that have not succeeded. Docker Hub counts each GET of one against its limit, and a task that
/// is rejected is tried again every few seconds.
#[derive(Default)]
pub struct KeptManifests(Mutex<VecDeque<(Reference, Digest, Vec<u8>)>>);

impl KeptManifests {
    pub fn forget(&self, name: &Reference) {
        lock(&self.0).retain(|(own, ..)| own != name);
    }

    fn has(&self, name: &Reference) -> bool {
        lock(&self.0).iter().any(|(own, ..)| own == name)
    }

    fn get(&self, name: &Reference, version: &str) -> Option<Vec<u8>> {
        let kept = lock(&self.0);
        kept.iter().find(|(own, digest, _)| own == name && digest.to_string() == version).map(|it| it.2.clone())
    }

    fn put(&self, name: &Reference, bytes: &[u8]) {
        let mut kept = lock(&self.0);
        kept.push_back((name.clone(), Digest::of(bytes), bytes.to_vec()));
        while kept.len() > MAX_KEPT || kept.iter().map(|it| it.2.len() as u64).sum::<u64>() > MAX_MANIFEST_BYTES {
            kept.pop_front();
        }
    }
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
        if pushed::is_reserved(name) {
            return Err(PullError::NotFound(pushed::NOT_PUSHED.to_owned()));
        }
        let reference = Reference::parse(name).map_err(PullError::Invalid)?;
        let settings = Arc::new(PullSettings::read(dirs)?);
        let login = Login::from_spec(credentials, &reference.registry)?;
        let mut servers = Vec::new();
        for endpoint in settings.endpoints(&reference.registry) {
            // A mirror never gets the login for the registry.
            let logins = match &login {
                _ if endpoint.is_mirror => vec![LoginChoice::Machine],
                Some(login) => vec![LoginChoice::Service(login.clone()), LoginChoice::Machine, LoginChoice::Anonymous],
                None => vec![LoginChoice::Machine, LoginChoice::Anonymous],
            };
            for login in logins {
                let endpoint = endpoint.clone();
                servers.push(Server { endpoint, login, registry: OnceLock::new(), failure: OnceLock::new() });
            }
        }
        Ok(Self { reference, patience, settings, servers })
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
        let version = self.reference.version();
        let (mut resolved, manifest) = self.ask(|registry| fetch_manifest(registry, &version, &|_| {}))?;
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
            told.map_or_else(|| Ok(fetch_manifest(registry, &tag, &|_| {})?.0.digest), Ok)
        })
    }

    pub fn choose(&self, platform: &Platform, kept: &KeptManifests) -> Result<Chosen, PullError> {
        let version = match kept.has(&self.reference) {
            true => self.resolve_digest()?.to_string(),
            false => self.reference.version(),
        };
        let (digest, mut manifest) = self.manifest(&version, kept)?;
        for _ in 0..=MAX_NESTED_INDEXES {
            manifest = match manifest {
                Manifest::Image { config, layers } => return Ok(Chosen { digest, config, layers }),
                Manifest::Index(entries) => {
                    self.manifest(&manifest::choose(&entries, platform)?.digest.to_string(), kept)?.1
                }
            };
        }
        Err(PullError::Invalid(format!("the image has more than {MAX_NESTED_INDEXES} nested indexes")))
    }

    pub fn config(&self, config: &Descriptor) -> Result<ConfigBlob, PullError> {
        self.ask(|registry| {
            let (_, bytes) = registry.read(&format!("blobs/{}", config.digest), &[], config.size)?;
            check_digest(registry, &Digest::of(&bytes), &config.digest)?;
            ConfigBlob::parse(&bytes)
        })
    }

    /// The mirror or the registry that is being asked.
    pub fn current_host(&self) -> &str {
        let mirror = self.servers.iter().find(|it| it.endpoint.is_mirror && it.failure.get().is_none());
        mirror.map_or(&self.reference.registry, |it| &it.endpoint.host)
    }

    /// Asks each mirror until one succeeds, and then the registry with each login that it has not refused.
    pub fn ask<T>(&self, question: impl Fn(&Registry) -> Result<T, PullError>) -> Result<T, PullError> {
        for Server { endpoint, login, registry, failure } in self.servers.iter().filter(|it| it.failure.get().is_none())
        {
            let repository = &self.reference.repository;
            let connect = || Registry::new(&self.settings, endpoint, repository, login.clone(), &self.patience);
            let registry = registry.get_or_init(connect).as_ref();
            match registry.map_err(Clone::clone).and_then(&question) {
                Err(error @ (PullError::Cancelled | PullError::OutOfSpace(_))) => return Err(error),
                Err(error) if endpoint.is_mirror => {
                    info!("a mirror does not give {}: {error}", self.reference.familiar());
                    failure.get_or_init(|| error);
                }
                Err(error @ PullError::Unauthorized(_)) if registry.is_ok_and(Registry::has_login) => {
                    failure.get_or_init(|| error);
                }
                answer => return answer.map_err(|error| self.root_cause(error).after(&self.mirror_failures())),
            }
        }
        unreachable!("the last server is no mirror, and has no login")
    }

    /// Returns the first refusal of a login, if that explains `error`. Some registries hide a private image with a 404.
    fn root_cause(&self, error: PullError) -> PullError {
        let refusal = self.servers.iter().filter(|it| !it.endpoint.is_mirror).find_map(|it| it.failure.get());
        match (refusal, error) {
            (Some(refusal), PullError::Unauthorized(_) | PullError::NotFound(_)) => refusal.clone(),
            (_, error) => error,
        }
    }

    fn mirror_failures(&self) -> String {
        let text =
            |it: &Server| Some(format!("the mirror {} has failed ({}), and ", it.endpoint.host, it.failure.get()?));
        self.servers.iter().filter(|it| it.endpoint.is_mirror).filter_map(text).collect()
    }

    pub fn manifest(&self, version: &str, kept: &KeptManifests) -> Result<(Digest, Manifest), PullError> {
        if let Some(bytes) = kept.get(&self.reference, version) {
            return Ok((Digest::of(&bytes), Manifest::parse(&bytes)?));
        }
        let keep = |bytes: &[u8]| kept.put(&self.reference, bytes);
        self.ask(|registry| fetch_manifest(registry, version, &keep)).map(|(it, manifest)| (it.digest, manifest))
    }
}

/// `version` is a tag or a digest. `keep` also gets a manifest that is then refused. The platforms are left empty.
fn fetch_manifest(registry: &Registry, version: &str, keep: &dyn Fn(&[u8])) -> Result<(Resolved, Manifest), PullError> {
    let (response, bytes) =
        registry.read(&format!("manifests/{version}"), &[("Accept", ACCEPT)], MAX_MANIFEST_BYTES)?;
    let digest = Digest::of(&bytes);
    Digest::parse(version).iter().try_for_each(|expected| check_digest(registry, &digest, expected))?;
    keep(&bytes);
    let media_type = printable(response.body().mime_type().unwrap_or_default());
    Ok((Resolved { media_type, digest, size: bytes.len() as u64, platforms: Vec::new() }, Manifest::parse(&bytes)?))
}

pub fn check_digest(registry: &Registry, found: &Digest, expected: &Digest) -> Result<(), PullError> {
    if found == expected {
        return Ok(());
    }
    let host = &registry.endpoint.host;
    Err(PullError::Invalid(format!("{host} sent content with the digest {found} for {expected}; push the image again")))
}

const MAX_KEPT: usize = 256;
const MAX_NESTED_INDEXES: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn every_stack_has_valid_names_of_its_own_for_which_no_registry_is_asked(
            stack in "[aA0][aA0_-]{0,60}",
            name in "[a-zA-Z0-9._-]{1,30}"
        ) {
            let image = format!("{}:1", pushed::of_stack(&stack, &name));
            assert_eq!(Reference::parse(&image).map(|it| it.familiar()), Ok(image.clone()));
            assert_eq!(pushed::stack_of(&image), Some(stack));
            let source = Source::new(&SettingsDirs::from_environment(), &image, &Sensitive::default(), Patience::default());
            assert_eq!(source.err(), Some(PullError::NotFound(pushed::NOT_PUSHED.to_owned())));
        }
    }
}
