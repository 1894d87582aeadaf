//! Standalone containers on overlays: `create`, `start`, `connect` and `disconnect`.
//!
//! The engine creates a container with the name of a network that it does not have, and refuses to start it. Such an endpoint
//! is *pending*. A start through this API attaches the container to the overlay of that name, and drops the pending endpoint.
//! So a container gets its address at its first start, as in Swarm, and skep stores nothing before that.
//!
//! From Docker 25 on, a start also fails if `NetworkMode` names a network that the engine lacks (`normalizeNetMode` in moby's
//! `daemon/container_operations.go`). There the container gets the mode `none`, and a label keeps the overlay's name.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::engine::Engine;
use super::super::exchange::{Call, Reply};
use super::super::version::ApiVersion;
use super::networks::is_engines;
use super::volumes_from;
use crate::docker_api::views::engine_view::{NETWORK_MODE_LABEL, network_mode};
use crate::docker_model::error::{ApiError, Result, refuse_if};
use crate::docker_model::json::{self, non_default};
use crate::docker_model::network::{Connection, EndpointConfig};
use skep_base::http::encode_path;
use skep_base::sys::time::monotonic;
use skep_base::types::object::TaskState;
use skep_base::types::workload::network::EndpointState;
use skep_worker::docker::{Attachment, ExecutorView};

pub fn create(call: &mut Call<'_>) -> Result<Reply> {
    let (Some(engine), Ok(mut body)) = (call.engine(), serde_json::from_slice::<Value>(call.body)) else {
        return Ok(Reply::PassThrough);
    };
    let mode =
        field(&mut body, &["HostConfig", "NetworkMode"]).and_then(|it| it.as_str()).unwrap_or_default().to_owned();
    let endpoints = field(&mut body, ENDPOINTS).and_then(|it| it.as_object()).cloned().unwrap_or_default();
    let mut pending = Vec::new();
    for name in endpoints.keys().chain((!endpoints.contains_key(&mode)).then_some(&mode)) {
        pending.extend(is_pending(&engine, name)?.then_some(name));
    }
    // The client was told of a version that takes several networks.
    let must_split = endpoints.len() > 1 && engine.version()? < ApiVersion::SEVERAL_ENDPOINTS;
    let own = call.executor().map(|executor| executor.networks());
    let has_inherited = own.map_or(Ok(false), |own| volumes_from::expand(&engine, &own.files, &mut body))?;
    if pending.is_empty() && !must_split && !has_inherited {
        return Ok(Reply::PassThrough);
    }
    let mut warnings = Vec::new();
    for name in &pending {
        let endpoint: EndpointConfig = json::field(name, endpoints.get(*name).cloned().unwrap_or_default())?;
        address(&endpoint)?;
        let ignored = unsupported(&endpoint).map(|field| format!("network {name}: {field} is ignored: {SUPPORTED}"));
        warnings.extend(ignored.map(Value::from));
    }
    let mut further = Map::new();
    if must_split && let Some(Value::Object(kept)) = field(&mut body, ENDPOINTS) {
        further = std::mem::take(kept);
        let first = endpoints.keys().find(|name| **name == mode).or(endpoints.keys().next());
        kept.extend(first.and_then(|name| further.remove_entry(name)));
    }
    if !pending.is_empty()
        && let Some(executor) = call.executor()
    {
        let config = object(&mut body, "HostConfig");
        mount(config, RESOLVER_PATH, |config| executor.create_resolver("", config).map(Some))?;
        if endpoints.keys().all(|name| pending.contains(&name)) {
            mount(config, "/etc/hosts", |config| executor.create_hosts(config))?;
        }
    }
    if pending.contains(&&mode) && engine.at(ApiVersion::CURRENT).version()? >= ApiVersion::CHECKS_NETWORK_MODE {
        move_mode_to_label(&mut body, &mode);
    }
    let reply = engine.send("POST", &format!("/containers/create?{}", call.query), Some(&body))?;
    let Some(Value::Object(mut created)) = reply.json() else { return Ok(reply.into()) };
    let id = created.get("Id").and_then(Value::as_str).unwrap_or_default().to_owned();
    if let Err(error) = further.iter().try_for_each(|(name, it)| add_endpoint(&engine, &id, name, it)) {
        engine.send("DELETE", &format!("/containers/{id}?force=1&v=1"), None)?;
        return Err(error);
    }
    warnings.splice(..0, created.get("Warnings").and_then(Value::as_array).cloned().unwrap_or_default());
    created.insert("Warnings".to_owned(), warnings.into());
    Ok(Reply::json(201, &created))
}

/// Replaces the overlay `mode` in the body of a `create` by a mode that every engine has. The engine joins the network of the
/// mode only if the container has no endpoint, and `none` then gives it no way out.
fn move_mode_to_label(body: &mut Value, mode: &str) {
    *object(object(body, "HostConfig"), "NetworkMode") = json!("none");
    if let Some(labels) = object(body, "Labels").as_object_mut() {
        labels.insert(NETWORK_MODE_LABEL.to_owned(), json!(mode));
    }
    // The engine refuses a container's own MAC address with that mode, and an overlay does not keep one.
    if let Some(address) = field(body, &["MacAddress"]) {
        *address = json!("");
    }
    let networking = object(body, "NetworkingConfig");
    if networking.is_object()
        && let Some(endpoints) = object(networking, "EndpointsConfig").as_object_mut()
        && endpoints.is_empty()
    {
        endpoints.insert(mode.to_owned(), json!({}));
    }
}

/// Also for `restart`, which starts a container that does not run.
pub fn start(call: &mut Call<'_>, is_restart: bool) -> Result<Reply> {
    let Some(engine) = call.engine() else { return Ok(Reply::PassThrough) };
    let found = engine.send("GET", &format!("/containers/{}/json", encode_path(call.id)), None)?.json();
    let Some(container) = found.map(Container).filter(|it| !it.is_running()) else { return Ok(Reply::PassThrough) };
    let target = format!("/containers/{}/start", container.id());
    let attachments = attachments(call, container.id());
    if !attachments.is_empty()
        && let Some(executor) = call.executor()
    {
        executor.prepare_start(container.id());
    }
    for attachment in attachments.iter().filter(|it| it.names.first().is_some_and(|name| name != container.name())) {
        // It was renamed.
        make_pending(call, &engine, attachment)?;
    }
    let container = if attachments.is_empty() { container } else { Container::find(&engine, container.id())? };
    let own = call.executor().map(|executor| executor.networks());
    for (network, endpoint) in container.endpoints() {
        if own.as_ref().is_some_and(|own| network.starts_with(&own.prefix)) || !is_pending(&engine, &network)? {
            continue;
        }
        if let Err(error) = attach_pending(call, &engine, &container, &network, endpoint) {
            // This start fails too. It ends the client's attached streams, and removes a container with `--rm`.
            engine.send("POST", &target, None)?;
            let message = format!("Could not attach to network {network}: {}", error.message);
            return Err(if error.is_not_found() { error } else { ApiError { message, ..error } });
        }
    }
    let is_new = container.0["State"]["Status"] == "created" && !is_restart && call.body.is_empty();
    match call.executor() {
        Some(executor) if is_new && !attachments.is_empty() => start_with_resolver(&engine, &executor, &container),
        _ => Ok(Reply::PassThrough),
    }
}

pub fn connect(call: &mut Call<'_>) -> Result<Reply> {
    if is_engines(call) {
        return Ok(Reply::PassThrough);
    }
    let Connection { container, endpoint } = call.json()?;
    unsupported(&endpoint).try_for_each(|field| refuse_if(true, field, SUPPORTED))?;
    let network = call.id;
    let engine = engine(call)?;
    let address = address(&endpoint)?;
    let container = Container::find(&engine, &container)?;
    // It may be the successor of the container that has the address, as in `docker compose up`.
    if !container.is_running() && holder(call, network, address).is_some_and(|it| it.container != container.id()) {
        return Ok(Reply::PassThrough);
    }
    attach(call, &engine, &container, network, endpoint)?;
    Ok(Reply::empty(200))
}

pub fn disconnect(call: &mut Call<'_>) -> Result<Reply> {
    if is_engines(call) {
        return Ok(Reply::PassThrough);
    }
    let network = call.id;
    let container = Container::find(&engine(call)?, &call.json::<Connection>()?.container)?;
    if container.0["NetworkSettings"]["Networks"].get(network).is_some() {
        return Ok(Reply::PassThrough);
    }
    call.client()?.detach_container(network, container.id(), ATTACH_TIMEOUT)?;
    Ok(Reply::empty(200))
}

/// Gives the managers a moment to learn of the containers that have just stopped or were just removed.
pub fn await_reports(call: &Call<'_>) {
    let (Some(engine), Some(executor)) = (call.engine(), call.executor()) else { return };
    let attachments = executor.attachments();
    let deadline = monotonic() + REPORT_PATIENCE;
    if attachments.is_empty() {
        return;
    }
    let Ok(Value::Array(containers)) = engine.get("/containers/json?all=1") else {
        return;
    };
    let is_reported = |task, state| {
        let Some(attachment) = attachments.iter().find(|it| it.task == task) else { return true };
        match containers.iter().find(|it| it["Id"] == attachment.container).and_then(|it| it["State"].as_str()) {
            None | Some("removing") => false,
            Some("exited" | "dead") => state == EndpointState::Stopping,
            Some(_) => true,
        }
    };
    while monotonic() < deadline
        && !executor.overlays().iter().flat_map(|it| &it.endpoints).all(|it| is_reported(it.task, it.state))
    {
        std::thread::sleep(REPORT_POLL);
    }
}

/// As the engine inspects it.
struct Container(Value);

impl Container {
    fn find(engine: &Engine, reference: &str) -> Result<Self> {
        let found =
            Self(engine.send("GET", &format!("/containers/{}/json", encode_path(reference)), None)?.into_json()?);
        if found.id().is_empty() {
            return Err(ApiError::new(404, format!("No such container: {reference:.200}")));
        }
        Ok(found)
    }

    fn id(&self) -> &str {
        self.0["Id"].as_str().unwrap_or_default()
    }

    fn name(&self) -> &str {
        self.0["Name"].as_str().unwrap_or_default().trim_start_matches('/')
    }

    fn is_running(&self) -> bool {
        self.0["State"]["Running"] == true
    }

    /// The engine starts a container that has none on the network that it was created with.
    fn endpoints(&self) -> Map<String, Value> {
        let endpoints = self.0["NetworkSettings"]["Networks"].as_object().filter(|endpoints| !endpoints.is_empty());
        let mode = network_mode(&self.0);
        endpoints.cloned().unwrap_or_else(|| Map::from_iter([(mode.to_owned(), Value::Null)]))
    }

    /// Its names on an overlay: its own first, and then as in Docker its aliases, its short id and its host name.
    fn names(&self, aliases: Vec<String>) -> Vec<String> {
        let mut names = vec![self.name().to_owned()];
        let is_name = |name: &&str| name.bytes().all(|byte| byte.is_ascii_graphic());
        let implied = [self.id().get(..12), self.0["Config"]["Hostname"].as_str().filter(is_name)];
        for name in aliases.into_iter().chain(implied.into_iter().flatten().map(str::to_owned)) {
            if !name.is_empty() && !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }
}

fn attach(
    call: &mut Call<'_>,
    engine: &Engine,
    container: &Container,
    network: &str,
    endpoint: EndpointConfig,
) -> Result<()> {
    let address = address(&endpoint)?;
    if address.is_some() {
        await_reports(call);
    }
    // In Swarm a stopped container holds no address.
    if let Some(holder) = holder(call, network, address).filter(|holder| holder.container != container.id())
        && Container::find(engine, &holder.container).is_ok_and(|it| !it.is_running())
    {
        make_pending(call, engine, &holder)?;
    }
    let names = container.names(endpoint.aliases);
    call.client()?.attach_container(network, container.id(), names, address, ATTACH_TIMEOUT)?;
    Ok(())
}

fn attach_pending(
    call: &mut Call<'_>,
    engine: &Engine,
    container: &Container,
    network: &str,
    endpoint: Value,
) -> Result<()> {
    if let Err(error) = attach(call, engine, container, network, json::field(network, endpoint)?) {
        // An earlier start may have got this far.
        let is_done = |it: &Attachment| it.state == TaskState::Running && is_on(call, it, network);
        if error.status != 409 || !attachments(call, container.id()).iter().any(is_done) {
            return Err(error);
        }
    }
    if container.0["NetworkSettings"]["Networks"].get(network).is_some() {
        let body = json!({ "Container": container.id(), "Force": true });
        let reply = engine.send("POST", &format!("/networks/{}/disconnect", encode_path(network)), Some(&body))?;
        debug!("the engine answers {} to the removal of a pending endpoint", reply.status);
    }
    Ok(())
}

/// Detaches a stopped container, which asks for the same address and aliases at its next start.
fn make_pending(call: &mut Call<'_>, engine: &Engine, attachment: &Attachment) -> Result<()> {
    let container = &attachment.container;
    let id = attachment.network.to_string();
    let mut known = call.executor().into_iter().flat_map(|executor| executor.networks().overlays.into_values());
    let name = known.find(|(other, _)| *other == attachment.network).map_or_else(|| id.clone(), |(_, name)| name);
    let endpoint = json!({ "Aliases": attachment.names.get(1..), "IPAMConfig": { "IPv4Address": attachment.address } });
    // First, so that the container cannot start without the network.
    add_endpoint(engine, container, &name, &endpoint)?;
    call.client()?.detach_container(&id, container, ATTACH_TIMEOUT)?;
    Ok(())
}

/// For a container that was created without an overlay and connected afterwards. Only a start with an API version that
/// Docker 25 has dropped can add a mount. Elsewhere the container has its names a moment after its start.
fn start_with_resolver(engine: &Engine, executor: &ExecutorView, container: &Container) -> Result<Reply> {
    let id = container.id();
    let mut config = container.0["HostConfig"].clone();
    // The engine would make these a second time.
    let is_anonymous = |it: &Value| it["Type"] == "volume" && it["Source"].as_str().is_none_or(str::is_empty);
    let is_repeatable = !config["Mounts"].as_array().into_iter().flatten().any(is_anonymous)
        && ["Links", "VolumesFrom"].iter().all(|key| config[key].as_array().is_none_or(Vec::is_empty));
    let old = engine.at(ApiVersion::START_WITH_CONFIG);
    if !is_repeatable
        || old.version()? != ApiVersion::START_WITH_CONFIG
        || !mount(&mut config, RESOLVER_PATH, |config| executor.create_resolver(id, config).map(Some))?
    {
        return Ok(Reply::PassThrough);
    }
    Ok(old.send("POST", &format!("/containers/{id}/start"), Some(&config))?.into())
}

/// Adds the file that `create` makes to a `HostConfig`, unless that mounts its own there. Returns whether it was added.
fn mount(config: &mut Value, target: &str, create: impl FnOnce(&Value) -> io::Result<Option<PathBuf>>) -> Result<bool> {
    if !config.is_object() || has_mount(config, target) {
        return Ok(false);
    }
    let mut mounts = items(config, "Mounts");
    let unwritable = |error| ApiError::new(500, format!("cannot write the container's {target}: {error}"));
    let Some(source) = create(config).map_err(unwritable)? else { return Ok(false) };
    let is_read_only = field(config, &["ReadonlyRootfs"]).is_some_and(|it| *it == true);
    let source = source.to_string_lossy();
    mounts.push(json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": is_read_only }));
    *object(config, "Mounts") = mounts.into();
    Ok(true)
}

/// Whether a `HostConfig` mounts something at `target`.
pub fn has_mount(config: &mut Value, target: &str) -> bool {
    let is_target = |path: Option<&str>| path.is_some_and(|it| Path::new(it) == Path::new(target));
    items(config, "Binds").iter().any(|bind| is_target(bind.as_str().and_then(|it| it.split(':').nth(1))))
        || items(config, "Mounts")
            .iter_mut()
            .any(|mount| is_target(field(mount, &["Target"]).and_then(|it| it.as_str())))
}

fn items(config: &mut Value, key: &str) -> Vec<Value> {
    field(config, &[key]).and_then(|it| it.as_array()).cloned().unwrap_or_default()
}

fn add_endpoint(engine: &Engine, container: &str, network: &str, endpoint: &Value) -> Result<()> {
    let body = json!({ "Container": container, "EndpointConfig": endpoint });
    engine.send("POST", &format!("/networks/{}/connect", encode_path(network)), Some(&body))?.into_json().map(drop)
}

/// Whether the engine lacks the network that a container names.
fn is_pending(engine: &Engine, network: &str) -> Result<bool> {
    // Modes such as `container:NAME` have a colon. The last three are Podman's.
    let modes = ["", "default", "bridge", "host", "none", "private", "slirp4netns", "pasta"];
    if modes.contains(&network) || network.contains(':') {
        return Ok(false);
    }
    Ok(engine.send("GET", &format!("/networks/{}", encode_path(network)), None)?.status == 404)
}

fn attachments(call: &Call<'_>, container: &str) -> Vec<Attachment> {
    let all = call.executor().into_iter().flat_map(|executor| executor.attachments());
    all.filter(|it| it.container == container && !it.state.is_terminal()).collect()
}

/// The standalone container of this node that has an address on a network.
fn holder(call: &Call<'_>, network: &str, address: Option<Ipv4Addr>) -> Option<Attachment> {
    let mut all = call.executor()?.attachments().into_iter();
    all.find(|it| Some(it.address) == address && !it.state.is_terminal() && is_on(call, it, network))
}

fn is_on(call: &Call<'_>, attachment: &Attachment, network: &str) -> bool {
    let own = call.executor().map(|executor| executor.networks()).unwrap_or_default();
    own.bridges_of(network).any(|bridge| own.overlays[bridge].0 == attachment.network)
}

fn engine(call: &Call<'_>) -> Result<Engine> {
    call.engine().ok_or_else(|| ApiError::new(501, "this node has no container engine"))
}

fn address(endpoint: &EndpointConfig) -> Result<Option<Ipv4Addr>> {
    let address = non_default(endpoint.ipam.ipv4.as_str()).map(str::parse).transpose();
    address.map_err(|_| ApiError::invalid("IPAMConfig.IPv4Address is not an IPv4 address"))
}

/// The fields that are set, and that mean nothing on an overlay.
fn unsupported(endpoint: &EndpointConfig) -> impl Iterator<Item = &'static str> + use<> {
    let fields = [
        ("IPAMConfig.IPv6Address", !endpoint.ipam.ipv6.is_empty()),
        ("IPAMConfig.LinkLocalIPs", !endpoint.ipam.link_local.is_empty()),
        ("Links", !endpoint.links.is_empty()),
        ("MacAddress", !endpoint.mac_address.is_empty()),
        ("DriverOpts", !endpoint.driver_options.is_empty()),
        ("GwPriority", endpoint.gateway_priority != 0),
    ];
    fields.into_iter().filter_map(|(field, is_set)| is_set.then_some(field))
}

/// Follows keys without case, as the engine does.
pub fn field<'a>(value: &'a mut Value, path: &[&str]) -> Option<&'a mut Value> {
    path.iter().try_fold(value, |value, key| {
        value.as_object_mut()?.iter_mut().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| value)
    })
}

/// A member of `parent`, which must be an object. A missing one is added as an empty object.
pub fn object<'a>(parent: &'a mut Value, key: &str) -> &'a mut Value {
    let mut names = parent.as_object().into_iter().flat_map(Map::keys);
    let name = names.find(|name| name.eq_ignore_ascii_case(key)).map_or(key, String::as_str).to_owned();
    let member = &mut parent[name];
    if member.is_null() {
        *member = json!({});
    }
    member
}

const ENDPOINTS: &[&str] = &["NetworkingConfig", "EndpointsConfig"];
const RESOLVER_PATH: &str = "/etc/resolv.conf";
const SUPPORTED: &str = "a container gets an IPv4 address and aliases on an overlay network";
/// The node may have to build the overlay first.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
const REPORT_PATIENCE: Duration = Duration::from_secs(3);
const REPORT_POLL: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlay_leaves_the_mode_and_stays_an_endpoint() {
        let endpoints = |endpoint: Value| json!({ "EndpointsConfig": { "front": endpoint } });
        let aliases = json!({ "Aliases": ["tool"] });
        for (given, expected) in [(json!(null), endpoints(json!({}))), (endpoints(aliases.clone()), endpoints(aliases))]
        {
            let mut body = json!({ "HostConfig": { "NetworkMode": "front" }, "NetworkingConfig": given });
            move_mode_to_label(&mut body, "front");
            let labels = json!({ NETWORK_MODE_LABEL: "front" });
            let config = json!({ "NetworkMode": "none" });
            assert_eq!(body, json!({ "HostConfig": config, "Labels": labels, "NetworkingConfig": expected }));
        }
    }
}
