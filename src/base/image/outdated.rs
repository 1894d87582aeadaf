//! Asks registries whether tags still name the digests that services run, within the registries' rate limits.
//!
//! Each tag costs one HEAD request, which Docker Hub does not count as a pull ("Pull usage and limits" in its manual).
//! Registries do answer HEAD with 429, and a client that goes on asking makes that worse (nicholas-fedor/watchtower,
//! issue 2408). So a registry gets one request at a time, and none after a 429.
//!
//! The digest of an index changes whenever the image of any platform does (crazy-max/diun, issue 299). For a tag that
//! has moved, the old and the new index are therefore read and compared. If that fails, the image counts as outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::digest::Digest;
use super::error::PullError;
use super::manifest::{Descriptor, Manifest};
use super::platform::Platform;
use super::reference::{DOCKER_HUB, Reference};
use super::registry::Patience;
use super::settings::SettingsDirs;
use super::source::{KeptManifests, Source};
use crate::sys::mutex::lock;
use crate::sys::order::Order as _;
use crate::sys::time::monotonic;
use crate::types::duration::short_duration;
use crate::types::object::Sensitive;
use crate::types::workload::outdated::ImageState;

/// The images to check.
#[derive(Clone, Debug, Default)]
pub struct Questions {
    /// Each image as `NAME:TAG@DIGEST`, with a `registry_auth`. If that is empty, this machine's own login is used.
    pub images: Vec<(String, Sensitive)>,
    /// The platforms of the swarm's nodes. A change for any other platform does not count.
    pub platforms: Vec<Platform>,
}

/// The result for one image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub state: ImageState,
    /// The digest that the tag names now, if the registry has told it.
    pub latest: Option<Digest>,
    /// The reason for the state, which may quote the registry. It may be empty.
    pub detail: String,
    /// The pause that the registry has asked for with a 429.
    pub retry_after: Option<Duration>,
}

/// The answer for each image of the [`Questions`].
pub type Answers = BTreeMap<String, Answer>;

impl Answer {
    pub fn new(state: ImageState, detail: impl Into<String>) -> Self {
        Self { state, latest: None, detail: detail.into(), retry_after: None }
    }

    fn of_error(error: &PullError) -> Self {
        match error {
            PullError::NotFound(why) => Self::new(ImageState::Gone, why),
            PullError::Unauthorized(why) => Self::new(ImageState::Denied, why),
            PullError::RateLimited { why, pause } => {
                let detail = match pause {
                    Some(pause) => format!("{why}, and asks to wait {}", short_duration(pause.as_secs() * 1000)),
                    None => why.clone(),
                };
                Self { retry_after: *pause, ..Self::new(ImageState::RateLimited, detail) }
            }
            PullError::Unreachable(_) | PullError::Transient { .. } | PullError::Cancelled => {
                Self::new(ImageState::Unreachable, error.to_string())
            }
            PullError::Invalid(why) | PullError::OutOfSpace(why) | PullError::Local(why) => {
                Self::new(ImageState::Error, why)
            }
        }
    }
}

/// Asks the registries, and returns an answer for every image. Each tag may take `timeout`.
pub fn ask(dirs: &SettingsDirs, questions: &Questions, timeout: Duration, is_cancelled: &Arc<AtomicBool>) -> Answers {
    let mut answers = Answers::new();
    let mut registries: BTreeMap<String, BTreeMap<String, Tag>> = BTreeMap::new();
    for (image, login) in &questions.images {
        match Reference::parse(image) {
            Ok(mut reference) => {
                let digest = reference.digest.take();
                let tags = registries.entry(reference.registry.to_lowercase()).or_default();
                tags.entry(reference.to_string()).or_default().add(image, digest, login);
            }
            Err(why) => {
                answers.insert(image.clone(), Answer::new(ImageState::Error, why));
            }
        }
    }

    let helper_count = registries.len().min(REGISTRIES_AT_ONCE).saturating_sub(1);
    let registries = Mutex::new(registries);
    let answers = Mutex::new(answers);
    let work = || {
        loop {
            let Some((registry, tags)) = lock(&registries).pop_first() else { return };
            let reads_left = if registry == DOCKER_HUB { MAX_READS_OF_DOCKER_HUB } else { usize::MAX };
            let mut visit = Visit { dirs, timeout, is_cancelled, reads_left, unanswered: 0, stopped_by: None };
            let found = visit.check(&tags, &questions.platforms);
            lock(&answers).extend(found);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..helper_count {
            // If a thread cannot be started, the other threads do its share.
            let _ = std::thread::Builder::new().name("image-check".to_owned()).spawn_scoped(scope, work);
        }
        work();
    });
    std::mem::take(&mut lock(&answers))
}

/// The images that have one tag of one repository.
#[derive(Default)]
struct Tag {
    /// The digest of each image, by the image's full text.
    images: BTreeMap<String, Option<Digest>>,
    /// The distinct logins of the services.
    logins: Vec<Sensitive>,
}

/// The requests of one check to one registry.
struct Visit<'a> {
    dirs: &'a SettingsDirs,
    timeout: Duration,
    is_cancelled: &'a Arc<AtomicBool>,
    /// The number of indexes that may still be read.
    reads_left: usize,
    /// The number of questions in a row that got no answer.
    unanswered: usize,
    /// The error after which the registry is not asked again.
    stopped_by: Option<PullError>,
}

impl Tag {
    fn add(&mut self, image: &str, digest: Option<Digest>, login: &Sensitive) {
        self.images.insert(image.to_owned(), digest);
        if !self.logins.contains(login) {
            self.logins.push(login.clone());
        }
        // A stored login is more likely to work than none, so the empty one comes last.
        self.logins.order_by_key(|login| login.0.is_empty());
    }
}

impl Visit<'_> {
    fn check(&mut self, tags: &BTreeMap<String, Tag>, platforms: &[Platform]) -> Answers {
        // All tags are resolved before any index is read, so that a limit on pulls leaves no image unchecked.
        let resolved: Vec<_> = tags.iter().map(|(name, tag)| (name, tag, self.resolve(name, tag))).collect();

        let mut answers = Answers::new();
        for (name, tag, result) in resolved {
            let kept = KeptManifests::default();
            for (image, digest) in &tag.images {
                let answer = match (&result, digest) {
                    (Err(error), _) => Answer::of_error(error),
                    (Ok(_), None) => Answer::new(ImageState::Unpinned, ""),
                    (Ok((latest, login)), Some(digest)) => {
                        let mut read = |digest: &Digest| self.read(name, login, digest, &kept);
                        let answer = compare(digest, latest, platforms, &mut read);
                        Answer { latest: Some(latest.clone()), ..answer }
                    }
                };
                answers.insert(image.clone(), answer);
            }
        }
        answers
    }

    /// Returns the digest that the tag names, and the login that the registry has accepted.
    fn resolve(&mut self, name: &str, tag: &Tag) -> Result<(Digest, Sensitive), PullError> {
        let mut refusal = None;
        for login in &tag.logins {
            match self.request(name, login, Source::resolve_digest) {
                Ok(digest) => return Ok((digest, login.clone())),
                Err(error @ PullError::Unauthorized(_)) => refusal = refusal.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        Err(refusal.expect("each tag has a login, which may be empty"))
    }

    fn read(
        &mut self,
        name: &str,
        login: &Sensitive,
        digest: &Digest,
        kept: &KeptManifests,
    ) -> Result<Manifest, PullError> {
        if self.reads_left == 0 {
            return Err(PullError::Local("Docker Hub would count further reads as pulls".to_owned()));
        }
        self.reads_left -= 1;
        let (_, manifest) = self.request(name, login, |source| source.manifest(&digest.to_string(), kept))?;
        Ok(manifest)
    }

    /// Asks one question, unless an earlier error has ended the visit.
    fn request<T>(
        &mut self,
        name: &str,
        login: &Sensitive,
        question: impl FnOnce(&Source) -> Result<T, PullError>,
    ) -> Result<T, PullError> {
        if let Some(error) = &self.stopped_by {
            return Err(error.clone());
        }
        let deadline = Some(monotonic() + self.timeout);
        let patience = Patience {
            deadline,
            is_cancelled: self.is_cancelled.clone(),
            stops_at_rate_limit: true,
            ..Patience::default()
        };
        let result = Source::new(self.dirs, name, login, patience).and_then(|source| question(&source));

        let is_unanswered = matches!(result, Err(PullError::Unreachable(_)));
        self.unanswered = if is_unanswered { self.unanswered + 1 } else { 0 };
        if matches!(result, Err(PullError::RateLimited { .. })) || self.unanswered == MAX_UNANSWERED {
            self.stopped_by = result.as_ref().err().cloned();
        }
        result
    }
}

/// Decides whether `latest` is another image than `running` for one of the platforms. `read` fetches a manifest.
fn compare(
    running: &Digest,
    latest: &Digest,
    platforms: &[Platform],
    read: &mut dyn FnMut(&Digest) -> Result<Manifest, PullError>,
) -> Answer {
    if running == latest {
        return Answer::new(ImageState::Current, "");
    }
    let mut indexes = Vec::new();
    for digest in [latest, running] {
        match read(digest) {
            Ok(Manifest::Index(entries)) => indexes.push(entries),
            Ok(Manifest::Image { .. }) => return Answer::new(ImageState::Outdated, ""),
            Err(error) => {
                return Answer::new(ImageState::Outdated, format!("the platforms were not compared: {error}"));
            }
        }
    }
    let is_same_for = |platform: &Platform| {
        let new_images = images_for(&indexes[0], platform);
        // A node without an image of its own may emulate any other platform.
        !new_images.is_empty() && new_images == images_for(&indexes[1], platform)
    };
    if !platforms.is_empty() && platforms.iter().all(is_same_for) {
        return Answer::new(ImageState::Current, "the tag has changed only for platforms that no node has");
    }
    Answer::new(ImageState::Outdated, "")
}

/// Returns the entries among which a node of this platform chooses: all variants of the architecture that suits it best.
fn images_for<'a>(entries: &'a [Descriptor], node: &Platform) -> BTreeSet<&'a Digest> {
    let stated = entries.iter().filter_map(|entry| entry.platform.as_ref());
    let best = stated.filter(|platform| node.rank(platform).is_some()).min_by_key(|platform| node.rank(platform));
    let may_be_chosen = |entry: &&Descriptor| match (&entry.platform, best) {
        (Some(platform), Some(best)) => platform.os == best.os && platform.architecture == best.architecture,
        (Some(_), None) => false,
        (None, _) => true,
    };
    entries.iter().filter(may_be_chosen).map(|entry| &entry.digest).collect()
}

const REGISTRIES_AT_ONCE: usize = 4;
/// A registry is given up after this many questions in a row without an answer, because each takes a whole timeout.
const MAX_UNANSWERED: usize = 2;
/// Docker Hub allows 100 pulls in six hours without a login ("Usage and limits" in its manual), and may count each GET
/// of a manifest. A check leaves most of them to the deploys.
const MAX_READS_OF_DOCKER_HUB: usize = 20;
