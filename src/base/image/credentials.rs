//! Logins: from a spec's `registry_auth`, a Docker `config.json`, or a credential helper that such a file names.

use std::cmp::Reverse;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use super::error::PullError;
use super::settings::{SettingsDirs, read_json};
use crate::image::login::{Login, is_for_registry, normal_host, without_scheme};
use crate::image::reference::{DOCKER_HUB, Reference};
use crate::sys::child;
use crate::sys::error::describe;
use crate::sys::order::Order as _;
use crate::sys::time::{Instant, monotonic};
use crate::types::base64;
use crate::types::object::Sensitive;

/// What `docker login` has stored in `config_dir` for an image's registry, in the form of a spec's `registry_auth`.
pub fn stored_registry_auth(config_dir: &Path, image: &str) -> Result<Option<Sensitive>, PullError> {
    let Reference { registry, repository, .. } = Reference::parse(image).map_err(PullError::Invalid)?;
    let login = Login::from_dir(config_dir, &registry, &repository, monotonic() + HELPER_TIMEOUT)?;
    Ok(login.map(|login| login.into_registry_auth(&registry)))
}

/// The entries of `auths` or `credHelpers` for a repository, with their keys, best first.
///
/// As in containers-auth.json(5), the longest path wins. A key with another path comes last, because Docker ignores paths.
pub fn entries_for<'a>(table: &'a Value, host: &str, repository: &str) -> Vec<(&'a String, &'a Value)> {
    let is_of_host = |(key, _): &(&String, _)| normal_host(key).eq_ignore_ascii_case(normal_host(host));
    let mut entries: Vec<_> = table.as_object().into_iter().flatten().filter(is_of_host).collect();
    entries.order_by_key(|(key, _)| {
        Reverse(match without_scheme(key).split_once('/').unwrap_or_default().1.trim_matches('/') {
            "" | "v1" | "v2" => Some(0),
            path => format!("{repository}/").starts_with(&format!("{path}/")).then_some(path.len()),
        })
    });
    entries
}

impl Login {
    /// Returns the login in the form of a spec's `registry_auth`.
    pub fn into_registry_auth(self, registry: &str) -> Sensitive {
        let mut auth = json!({ "username": self.username, "password": self.password });
        auth["serveraddress"] = server_address(registry).into();
        for (key, token) in [("identitytoken", self.identity_token), ("registrytoken", self.registry_token)] {
            if !token.is_empty() {
                auth[key] = token.into();
            }
        }
        Sensitive(base64::encode(auth.to_string().as_bytes()).replace('+', "-").replace('/', "_").into_bytes())
    }

    /// Reads a spec's `registry_auth`. `None` if it holds no login, or one for another host than `registry`, as it does
    /// after a service has got an image from elsewhere.
    pub fn from_spec(credentials: &Sensitive, registry: &str) -> Result<Option<Self>, PullError> {
        if credentials.0.trim_ascii().is_empty() || !is_for_registry(credentials, registry) {
            return Ok(None);
        }
        let login = Self::decode(credentials);
        let why = "the registry credentials are malformed; send them again with `--with-registry-auth`";
        login.map(Self::if_set).ok_or_else(|| PullError::Invalid(why.to_owned()))
    }

    /// The node's own login for a repository on `host`.
    pub fn from_node(
        dirs: &SettingsDirs,
        host: &str,
        repository: &str,
        deadline: Option<Instant>,
    ) -> Result<Option<Self>, PullError> {
        let deadline = deadline.unwrap_or_else(|| monotonic() + HELPER_TIMEOUT);
        let mut dirs = dirs.dirs.iter().chain(&dirs.docker_cli);
        dirs.find_map(|dir| Self::from_dir(dir, host, repository, deadline).transpose()).transpose()
    }

    fn from_dir(dir: &Path, host: &str, repository: &str, deadline: Instant) -> Result<Option<Self>, PullError> {
        let path = dir.join("config.json");
        let host = normal_host(host);
        let Some(config) = read_json::<Value>(&path)? else { return Ok(None) };
        let entries = |key: &str| entries_for(&config[key], host, repository).into_iter().map(|(_, entry)| entry);
        let helper =
            entries("credHelpers").next().unwrap_or(&config["credsStore"]).as_str().filter(|it| !it.is_empty());
        let asked = helper.map_or(Ok(None), |helper| Self::from_helper(helper, server_address(host), deadline));
        if let Ok(Some(login)) = asked {
            return Ok(Some(login));
        }
        for entry in entries("auths") {
            let why = || format!("{} has an `auth` for {host} that is not USER:PASSWORD in base64", path.display());
            if let Some(login) = Self::from_fields(entry).ok_or_else(|| PullError::Local(why()))?.if_set() {
                return Ok(Some(login));
            }
        }
        asked
    }

    fn from_helper(helper: &str, address: &str, deadline: Instant) -> Result<Option<Self>, PullError> {
        let program = format!("docker-credential-{helper}");
        let failed = |why: &str| PullError::Local(format!("the credential helper {program} {why}"));
        if helper.contains('/') {
            return Err(failed("is not the name of a program"));
        }
        let mut command = Command::new(&program);
        command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut running = command.spawn().map_err(|error| failed(&format!("cannot start: {}", describe(&error))))?;
        // A helper need not read its input.
        let _ = running.stdin.take().map(|mut stdin| stdin.write_all(address.as_bytes()));
        let output = child::output(running, deadline);
        let output = output.map_err(|error| failed(&format!("has failed: {}", describe(&error))))?;
        let answer: Value = serde_json::from_slice(&output).unwrap_or_default();
        match (answer["Username"].as_str().unwrap_or_default(), answer["Secret"].as_str().map(str::to_owned)) {
            ("<token>", Some(identity_token)) => Ok(Self { identity_token, ..Self::default() }.if_set()),
            (name, Some(password)) => Ok(Self { username: name.to_owned(), password, ..Self::default() }.if_set()),
            _ if String::from_utf8_lossy(&output).contains("credentials not found") => Ok(None),
            _ if is_home_hidden() => Err(failed(SANDBOX_HINT)),
            _ => Err(failed(&format!("gave no login; try `echo {address} | {program} get`"))),
        }
    }
}

/// Whether this is the daemon under its unit, where a helper fails that works in root's shell.
fn is_home_hidden() -> bool {
    let is_denied = |error: std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    rustix::process::geteuid().is_root() && std::fs::read_dir("/root").is_err_and(is_denied)
}

fn server_address(host: &str) -> &str {
    if host == DOCKER_HUB { "https://index.docker.io/v1/" } else { host }
}

const SANDBOX_HINT: &str = "gave no login, and the daemon's unit hides /root from it; deploy with `--with-registry-auth`, \
    or run `systemctl edit skep` and add Environment=HOME=/root, ProtectHome=tmpfs, and BindPaths= with the helper's directory";
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);
