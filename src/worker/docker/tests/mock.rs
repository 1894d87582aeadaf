//! An engine in memory, behind a real socket.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use serde_json::{Value, json};

use skep_base::http::{Body, Frame, Request, Response, Stream};

/// Above the largest pid of Linux.
const FIRST_PID: i32 = 5_000_000;

pub struct MockEngine {
    pub socket: PathBuf,
    shared: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Default)]
pub struct State {
    /// By id, which is also the name.
    pub containers: BTreeMap<String, MockContainer>,
    /// `pull`, or the last word of the path, in order of arrival.
    pub calls: Vec<String>,
    pub has_image: bool,
    pub repo_digests: Vec<&'static str>,
    /// The listed images: the id for each tag. Every container has the image `sha256:used`.
    pub images: BTreeMap<String, &'static str>,
    /// The lines that a pull answers with.
    pub pull: Vec<Value>,
    /// Calls with this name wait.
    pub hanging: Option<&'static str>,
    /// Only calls for the containers whose names begin with this hang.
    pub hanging_prefix: &'static str,
    /// The next call with this name has its effect, and gets no answer.
    pub unanswered: Option<&'static str>,
    /// Containers end as soon as they have started.
    pub exits_at_once: bool,
    /// Every connection is closed.
    pub is_down: bool,
    pub is_podman: bool,
    /// The log of every container: seconds since 1970, such as `01.5`, and text.
    pub log: Vec<(String, String)>,
    pub server: &'static str,
    /// The events that the engine remembers.
    pub history: Vec<Value>,
    /// Each health check fails with this output. `None` if it succeeds.
    pub probe_output: Option<&'static str>,
    pub volumes: BTreeMap<String, Value>,
    /// The default `LogConfig`.
    pub log_config: Value,
    /// Containers lose their memory limit, with a warning.
    pub lacks_memory_controller: bool,
    followers: Vec<UnixStream>,
    is_dropped: bool,
}

#[derive(Clone, Debug, Default)]
pub struct MockContainer {
    pub labels: Value,
    pub status: &'static str,
    pub exit_code: i32,
    pub restarts: i32,
    pub host_config: Value,
    pub signals: Vec<String>,
}

impl MockEngine {
    pub fn start(socket: &Path) -> Self {
        let listener = UnixListener::bind(socket).unwrap();
        let shared = Arc::new((Mutex::new(State { has_image: true, ..State::default() }), Condvar::new()));
        let serving = shared.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !serving.0.lock().unwrap().is_dropped) {
                let shared = serving.clone();
                std::thread::spawn(move || serve(&shared, stream));
            }
        });
        Self { socket: socket.to_owned(), shared }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.shared.0.lock().unwrap()
    }

    pub fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        if state.is_down {
            state.followers.clear();
        }
        self.shared.1.notify_all();
    }

    pub fn count(&self, call: &str) -> usize {
        self.state().calls.iter().filter(|made| *made == call).count()
    }
}

impl Drop for MockEngine {
    fn drop(&mut self) {
        self.shared.0.clear_poison();
        self.change(|state| {
            state.is_dropped = true;
            state.is_down = true;
            state.hanging = None;
        });
        // Ends the thread that accepts.
        let _ = UnixStream::connect(&self.socket);
    }
}

impl State {
    pub fn exit(&mut self, id: &str, exit_code: i32) {
        let container = self.containers.get_mut(id).unwrap();
        container.status = "exited";
        container.exit_code = exit_code;
        let labels = container.labels.clone();
        self.emit("die", id, &labels);
    }

    pub fn emit(&mut self, action: &str, id: &str, attributes: &Value) {
        let event = json!({ "Action": action, "Actor": { "ID": id, "Attributes": attributes } });
        self.followers.retain_mut(|follower| writeln!(follower, "{event}").is_ok());
        self.history.push(event);
    }

    /// `None` is 404.
    fn answer(&mut self, request: &Request, path: &[&str], body: &Value) -> Option<Vec<u8>> {
        let parameter = |name| request.query().get(name).unwrap_or_default().to_owned();
        let answer = match path {
            ["version"] => {
                let name = if self.is_podman { "Podman Engine" } else { "Engine" };
                json!({ "ApiVersion": "1.41", "Version": "1", "Components": [{ "Name": name }] })
            }
            // All events are from before the clock was set back.
            ["events"] if !parameter("until").is_empty() => return Some(Vec::new()),
            ["events"] if !parameter("since").is_empty() => {
                let is_asked = |event: &&Value| parameter("filters").contains(&event["Actor"]["ID"].to_string());
                return Some(
                    self.history.iter().filter(is_asked).flat_map(|it| format!("{it}\n").into_bytes()).collect(),
                );
            }
            ["_ping" | "events"] => return Some(Vec::new()),
            ["info"] => json!({ "Labels": ["disk=ssd", "bare", "bad=\n"] }),
            ["volumes", "create"] => {
                let driver = body["Driver"].as_str().filter(|name| !name.is_empty()).unwrap_or("local");
                let volume = json!({ "Driver": driver, "Options": body["DriverOpts"], "Labels": body["Labels"] });
                self.volumes.entry(body["Name"].as_str()?.to_owned()).or_insert(volume).clone()
            }
            ["volumes", name] => self.volumes.get(*name)?.clone(),
            ["libpod", "images", ..] => json!({}),
            ["networks"] => json!([]),
            ["images", "create"] => {
                return Some(self.pull.iter().flat_map(|it| format!("{it}\n").into_bytes()).collect());
            }
            ["images", "json"] => self.images.iter().map(|(tag, id)| json!({ "Id": id, "RepoTags": [tag] })).collect(),
            ["images", name @ ..] if request.method == "DELETE" => {
                let name = name.join("/");
                json!(self.images.remove(&*percent_encoding::percent_decode_str(&name).decode_utf8_lossy())?)
            }
            ["images", ..] => self.has_image.then(|| json!({ "RepoDigests": self.repo_digests }))?,
            ["containers", "json"] => {
                let listed = |(id, it): (&String, &MockContainer)| json!({ "Id": id, "Names": [format!("/{id}")], "ImageID": "sha256:used", "State": it.status, "Labels": it.labels });
                self.containers.iter().map(listed).collect()
            }
            ["containers", "create"] => {
                let container =
                    MockContainer { labels: body["Labels"].clone(), status: "created", ..Default::default() };
                (!self.containers.contains_key(&parameter("name"))).then_some(())?;
                self.containers.insert(parameter("name"), container);
                let config = &mut self.containers.get_mut(&parameter("name"))?.host_config;
                *config = body["HostConfig"].clone();
                // As Docker merges them.
                let log = &mut config["LogConfig"];
                if log["Type"].as_str().is_none_or(|driver| driver.is_empty() || self.log_config["Type"] == driver) {
                    log["Type"] = self.log_config["Type"].clone();
                    for (name, value) in self.log_config["Config"].as_object().into_iter().flatten() {
                        log["Config"][name] = log["Config"].get(name).unwrap_or(value).clone();
                    }
                }
                if self.lacks_memory_controller {
                    config["Memory"] = 0.into();
                }
                let warnings = self.lacks_memory_controller.then_some(["Limitation discarded."]);
                json!({ "Id": parameter("name"), "Warnings": warnings })
            }
            ["containers", _, "logs"] => return Some(self.read_log(&parameter("since"), &parameter("tail"))),
            ["exec", _, "start"] => {
                let mut bytes = Vec::new();
                Frame { stream: Stream::Stdout, payload: self.probe_output.unwrap_or_default().into() }
                    .encode(&mut bytes);
                return Some(bytes);
            }
            ["exec", _, "json"] => json!({ "ExitCode": u8::from(self.probe_output.is_some()) }),
            ["containers", id] => self.containers.remove(*id).map(|_| Value::Null)?,
            ["containers", id, verb] => self.act(id, verb, parameter("signal"))?,
            _ => return None,
        };
        Some(answer.to_string().into_bytes())
    }

    /// Containers ignore every signal but `SIGKILL`.
    fn act(&mut self, id: &str, verb: &str, signal: String) -> Option<Value> {
        let container = self.containers.get_mut(id)?;
        match verb {
            "start" => container.status = if self.exits_at_once { "exited" } else { "running" },
            "kill" => container.signals.push(signal.clone()),
            _ => {}
        }
        let state = json!({ "Status": container.status, "ExitCode": container.exit_code, "Pid": FIRST_PID + container.restarts });
        let config = json!({ "StopSignal": "SIGQUIT", "Labels": container.labels });
        let answer = json!({ "Id": id, "State": state, "Config": config, "HostConfig": container.host_config });
        if verb == "start" && self.exits_at_once {
            self.exit(id, 0);
        }
        if signal == "SIGKILL" {
            self.exit(id, 137);
        }
        Some(answer)
    }

    /// As Docker, it applies `since` to the tail. All times are in the first minute of 1970.
    fn read_log(&self, since: &str, tail: &str) -> Vec<u8> {
        let first = self.log.len().saturating_sub(tail.parse().unwrap_or(usize::MAX));
        let seconds = |text: &str| text.parse::<f64>().unwrap_or(0.0);
        let mut bytes = Vec::new();
        for (time, text) in self.log[first..].iter().filter(|(time, _)| seconds(time) >= seconds(since)) {
            let time = if self.is_podman { &time[..2] } else { time };
            Frame { stream: Stream::Stdout, payload: format!("1970-01-01T00:00:{time}Z {text}\n").into() }
                .encode(&mut bytes);
        }
        bytes
    }
}

fn serve((state, changed): &(Mutex<State>, Condvar), mut stream: UnixStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let Some(request) = Request::read(&mut reader)? else { return Ok(()) };
    let body = serde_json::from_slice(&Body::new(reader, request.framing()?).read_all(1 << 20)?).unwrap_or_default();
    let path: Vec<&str> = request.path().trim_start_matches("/v1.41").split('/').skip(1).collect();
    let name = if path == ["images", "create"] { "pull" } else { path[path.len() - 1] };
    let mut state = state.lock().unwrap();
    state.calls.push(name.to_owned());
    let container = path.get(1).copied().unwrap_or_default();
    let hangs = |state: &mut State| state.hanging == Some(name) && container.starts_with(state.hanging_prefix);
    state = changed.wait_while(state, hangs).unwrap();
    if state.is_down {
        return Ok(());
    }
    let answer = state.answer(&request, &path, &body);
    if state.unanswered.take_if(|unanswered| *unanswered == name).is_some() {
        return Ok(());
    }
    Response::new(if answer.is_some() { 200 } else { 404 }).with("Server", state.server).write(&mut stream)?;
    if name == "events" && request.query().get("since").is_none() {
        state.followers.push(stream.try_clone()?);
    }
    drop(state);
    stream.write_all(&answer.unwrap_or_default())
}
