//! Pulls images. Tasks that need the same image at the same time share one pull.

use std::collections::BTreeMap;
use std::io::{BufRead as _, Read as _};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde_json::Value;

use super::engine::{Engine, EngineError, if_found, text};
use super::load;
use super::table::Shared;
use crate::executor::pool::{Limits, Pool, await_pull};
use skep_base::http::{Query, Request, encode_path};
use skep_base::image::emulation::emulated;
use skep_base::image::login::{Login, holds_login, is_for_registry};
use skep_base::image::platform::Platform;
use skep_base::image::reference::Reference;
use skep_base::image::settings::SettingsDirs;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::object::{ContainerSpec, Sensitive, Task};
use skep_base::types::workload::{image, pushed};
use skep_base::types::{ObjectId, base64};
use skep_transport::manager_slot::ManagerSlot;
use skep_transport::pushed::Pushed;

pub struct Pulls {
    pub pool: Pool,
    pulls: Mutex<Vec<Weak<Pull>>>,
}

/// A pull. It is given up when no task holds it any more.
pub struct Pull {
    image: String,
    credentials: Sensitive,
    /// For a pushed image: its tag on the engine, and its digest.
    pushed: Option<(String, String)>,
    /// The engine pulls an image that needs an emulator only if it is asked for that platform.
    platform: Option<Platform>,
    progress: Mutex<Progress>,
    /// The tasks to wake when it ends.
    tasks: Mutex<Vec<ObjectId>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// With a message for the task's status.
    Pulling(String),
    Done,
    Failed(String),
}

impl Pulls {
    pub fn new(limits: Limits) -> Self {
        Self { pool: Pool::new("pull", limits), pulls: Mutex::default() }
    }

    /// Joins a pull of the spec's image that is under way, or begins one.
    pub fn join(&self, shared: &Arc<Shared>, engine: &Arc<Engine>, task: &Task, spec: &ContainerSpec) -> Arc<Pull> {
        let platform = emulated_platform(task);
        let pushed = load::tag(task).zip(pushed::digest_of(task).map(str::to_owned));
        let task = task.id;
        let mut pulls = lock(&self.pulls);
        pulls.retain(|pull| pull.upgrade().is_some_and(|pull| matches!(pull.progress(), Progress::Pulling(_))));
        let is_same = |pull: &Arc<Pull>| {
            pull.image == spec.image && pull.credentials == spec.registry_auth && pull.pushed == pushed
        };
        if let Some(pull) = pulls.iter().filter_map(Weak::upgrade).find(is_same) {
            lock(&pull.tasks).push(task);
            return pull;
        }
        let pull = Arc::new(Pull {
            image: spec.image.clone(),
            credentials: spec.registry_auth.clone(),
            pushed,
            platform,
            progress: Mutex::new(Progress::Pulling(format!("pulling {}", spec.image))),
            tasks: Mutex::new(vec![task]),
        });
        pulls.push(Arc::downgrade(&pull));
        let shared = shared.clone();
        let engine = engine.clone();
        let weak = Arc::downgrade(&pull);
        self.pool.submit(&spec.image, move || {
            let result = match weak.upgrade().and_then(|pull| pull.pushed.clone()) {
                Some((tag, digest)) => run_load(&engine, shared.node.manager.clone(), &tag, &digest, &weak),
                None => run_with_logins(&engine, &weak),
            };
            let Some(pull) = weak.upgrade() else { return };
            let failed = |error: EngineError| Progress::Failed(redact(error.to_string(), &pull.credentials));
            *lock(&pull.progress) = result.map_or_else(failed, |()| Progress::Done);
            let tasks = std::mem::take(&mut *lock(&pull.tasks));
            for task in tasks {
                shared.wake(task);
            }
        });
        pull
    }
}

impl Pull {
    pub fn progress(&self) -> Progress {
        lock(&self.progress).clone()
    }

    fn request(&self, credentials: &Sensitive) -> Result<Request, EngineError> {
        if pushed::is_reserved(&self.image) {
            return Err(refused(pushed::NOT_PUSHED.to_owned()));
        }
        let (name, tag) = split_reference(&self.image);
        let mut query = Query::default().with("fromImage", name).with("tag", tag);
        if let Some(platform) = &self.platform {
            query = query.with("platform", platform);
        }
        let request = Request::new("POST", format!("/images/create?{query}"));
        // The engine sends a login to any registry.
        if Reference::parse(&self.image).is_ok_and(|it| !is_for_registry(credentials, &it.registry)) {
            return Ok(request);
        }
        match str::from_utf8(credentials.0.trim_ascii()) {
            Ok("") => Ok(request),
            Ok(header) if header.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Ok(request.with("X-Registry-Auth", header))
            }
            _ => Err(refused("the stored registry credentials are not base64".to_owned())),
        }
    }
}

/// Gets the image of a task that has yet to be assigned, by the rules of a start.
pub fn ahead(
    shared: &Arc<Shared>,
    engine: &Arc<Engine>,
    task: &Task,
    spec: &ContainerSpec,
    progress: &dyn Fn(String) -> bool,
) -> Result<(), String> {
    let name = load::name(task, spec);
    shared.collector.keep(&name);
    let path = format!("/images/{}/json", encode_path(&name));
    let has_image = || if_found(engine.call("GET", &path, None)).is_ok_and(|found| found.is_some());
    if (image::is_pinned(&spec.image) || name != spec.image) && has_image() {
        return Ok(());
    }
    let pull = shared.pulls.join(shared, engine, task, spec);
    await_pull(progress, || {
        shared.pulls.pool.resume();
        match pull.progress() {
            Progress::Pulling(text) => ControlFlow::Continue(text),
            Progress::Failed(why) if !has_image() => {
                ControlFlow::Break(Err(format!("cannot pull {}: {why}", spec.image)))
            }
            Progress::Done | Progress::Failed(_) => ControlFlow::Break(Ok(())),
        }
    })
}

/// Returns the platform of a task's image that this node emulates, if it runs none of them natively.
fn emulated_platform(task: &Task) -> Option<Platform> {
    let entries = &task.spec.placement.as_ref()?.platforms;
    let offered = || entries.iter().filter_map(Platform::of_entry);
    if offered().any(|image| Platform::own().rank(&image).is_some()) {
        return None;
    }
    offered().find(|image| emulated().iter().any(|emulator| emulator.emulates(image)))
}

fn run_load(
    engine: &Engine,
    manager: ManagerSlot,
    tag: &str,
    digest: &str,
    weak: &Weak<Pull>,
) -> Result<(), EngineError> {
    let source = Pushed::new(manager, digest).map_err(|error| refused(error.to_string()))?;
    let mut shown = monotonic();
    let progress = |text| {
        let pull = weak.upgrade();
        if let Some(pull) = pull.as_ref()
            && claim_progress_update(&mut shown)
        {
            *lock(&pull.progress) =
                Progress::Pulling(format!("pulling {}: {text}", image::without_digest(&pull.image)));
        }
        pull.is_some()
    };
    load::load(engine, &source, tag, progress).map_err(refused)
}

/// Pulls with the service's login. If the registry refuses that, tries the node's login, and then none.
fn run_with_logins(engine: &Engine, weak: &Weak<Pull>) -> Result<(), EngineError> {
    let Some((image, credentials)) = weak.upgrade().map(|pull| (pull.image.clone(), pull.credentials.clone())) else {
        return Ok(());
    };
    let denial = match run(engine, weak, &credentials) {
        Err(error) if is_denial(&error) => error,
        result => return result,
    };
    let anonymous = holds_login(&credentials).then(Sensitive::default);
    for other in login_of_node(&image).into_iter().chain(anonymous) {
        match run(engine, weak, &other) {
            Err(error) if is_denial(&error) => {}
            result => return result.map_err(|error| refused(redact(error.to_string(), &other))),
        }
    }
    Err(denial)
}

fn login_of_node(image: &str) -> Option<Sensitive> {
    let Reference { registry, repository, .. } = Reference::parse(image).ok()?;
    let login = Login::from_node(&SettingsDirs::from_environment(), &registry, &repository, None).ok()??;
    Some(login.into_registry_auth(&registry))
}

/// Whether the registry seems to want another login. Engines report that with various statuses, so only the words tell.
fn is_denial(error: &EngineError) -> bool {
    let message = error.to_string().to_ascii_lowercase();
    ["auth", "denied", "forbidden", "password", "http 401", "http 403"].iter().any(|word| message.contains(word))
}

/// A failure may come as a line of an answer with status 200.
fn run(engine: &Engine, weak: &Weak<Pull>, credentials: &Sensitive) -> Result<(), EngineError> {
    let Some(request) = weak.upgrade().map(|pull| pull.request(credentials)) else { return Ok(()) };
    let (mut stream, _) = engine.open(request?, None, SILENCE_TIMEOUT)?;
    let mut layers = Layers::default();
    let mut line = Vec::new();
    let mut shown = monotonic();
    while stream.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? > 0 {
        let update: Value = serde_json::from_slice(&std::mem::take(&mut line)).unwrap_or_default();
        if let Some(error) = update["errorDetail"]["message"].as_str().or(update["error"].as_str()) {
            return Err(refused(error.to_owned()));
        }
        let Some(pull) = weak.upgrade() else { break };
        layers.update(&update);
        if claim_progress_update(&mut shown) {
            *lock(&pull.progress) = Progress::Pulling(format!("pulling {}{}", pull.image, layers.summary()));
        }
    }
    Ok(())
}

/// Returns true, and sets `shown` to now, if the progress may be updated. Updates are limited because each is a write
/// to the store for every task that waits.
fn claim_progress_update(shown: &mut Instant) -> bool {
    let now = monotonic();
    let is_due = now.since(*shown) >= PROGRESS_INTERVAL;
    if is_due {
        *shown = now;
    }
    is_due
}

/// For each layer: the bytes downloaded, and whether it is complete.
#[derive(Default)]
struct Layers(BTreeMap<String, (u64, bool)>);

impl Layers {
    fn update(&mut self, update: &Value) {
        let id = text(&update["id"]);
        match update["status"].as_str().unwrap_or_default() {
            "Pulling fs layer" | "Waiting" => drop(self.0.entry(id).or_default()),
            "Downloading" => {
                self.0.entry(id).or_default().0 = update["progressDetail"]["current"].as_u64().unwrap_or(0)
            }
            "Download complete" | "Pull complete" | "Already exists" => self.0.entry(id).or_default().1 = true,
            _ => {}
        }
    }

    fn summary(&self) -> String {
        let bytes = self.0.values().fold(0, |sum: u64, (bytes, _)| sum.saturating_add(*bytes));
        let complete = self.0.values().filter(|(_, is_complete)| *is_complete).count();
        match self.0.len() {
            0 => String::new(),
            count => format!(": {complete} of {count} layers, {} MiB downloaded", bytes >> 20),
        }
    }
}

/// The repository, and the digest or tag. Without either the engine would pull every tag.
fn split_reference(image: &str) -> (&str, &str) {
    let (named, digest) = image.split_once('@').map_or((image, None), |(named, digest)| (named, Some(digest)));
    // A colon before the last slash begins the port of a registry.
    let (name, tag) = named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((named, "latest"));
    (name, digest.unwrap_or(tag))
}

/// A registry may quote what it was sent.
fn redact(mut error: String, credentials: &Sensitive) -> String {
    let header = String::from_utf8_lossy(credentials.0.trim_ascii()).into_owned();
    let padding = "=".repeat(header.len().next_multiple_of(4) - header.len());
    let decoded = base64::decode(&(header.replace('-', "+").replace('_', "/") + &padding));
    let fields: Value = decoded.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let basic = base64::encode(format!("{}:{}", text(&fields["username"]), text(&fields["password"])).as_bytes());
    let named = ["auth", "password", "identitytoken", "registrytoken"].map(|name| text(&fields[name]));
    for secret in [header, basic].iter().chain(&named).filter(|secret| !secret.is_empty()) {
        error = error.replace(secret, "***");
    }
    error
}

const fn refused(message: String) -> EngineError {
    EngineError::Refused { status: 500, message }
}

/// Podman says nothing while it copies a layer.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const MAX_LINE_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reference_is_pulled_by_its_digest_else_by_its_tag() {
        for (image, expected) in [
            ("nginx", ("nginx", "latest")),
            ("nginx:1", ("nginx", "1")),
            ("host:5000/a/b", ("host:5000/a/b", "latest")),
            ("host:5000/b:1@sha256:ab", ("host:5000/b", "sha256:ab")),
        ] {
            assert_eq!(split_reference(image), expected);
        }
    }

    #[test]
    fn the_engine_gets_a_login_only_for_its_own_registry() {
        let login = base64::encode(br#"{"password":"hunter2","serveraddress":"https://index.docker.io/v1/"}"#);
        let has_login = |image: &str| {
            let image = image.to_owned();
            let credentials = Sensitive(login.clone().into_bytes());
            let pull = Pull {
                image,
                credentials,
                pushed: None,
                platform: None,
                progress: Progress::Done.into(),
                tasks: Mutex::default(),
            };
            pull.request(&pull.credentials).map(|request| request.headers.get("X-Registry-Auth").is_some())
        };
        assert_eq!(["team/app", "other.test/team/app"].map(has_login), [Ok(true), Ok(false)]);
    }

    #[test]
    fn progress_counts_layers_and_bytes() {
        let mut layers = Layers::default();
        for (id, status) in [("latest", "Pulling from a"), ("a", "Already exists"), ("b", "Downloading")] {
            layers.update(&json!({ "id": id, "status": status, "progressDetail": { "current": 3 << 20 } }));
        }
        assert_eq!(layers.summary(), ": 1 of 2 layers, 3 MiB downloaded");
    }

    #[test]
    fn an_error_does_not_quote_the_credentials() {
        let header = base64::encode(br#"{"username":"me","password":"hunter2"}"#);
        let error = format!("me: {header}, hunter2, Basic {}", base64::encode(b"me:hunter2"));
        assert_eq!(redact(error, &Sensitive(header.into_bytes())), "me: ***, ***, Basic ***");
    }
}
