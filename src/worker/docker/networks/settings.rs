//! The engine's settings for names: `--dns`, `--dns-search`, `--dns-opt` and the address of `host-gateway`.
//!
//! The API does not show them, and `daemon.json` may differ from what the engine runs with. But the engine writes them into the
//! files of every container that it tries to start. They are therefore read from a container on the host's network whose start
//! must fail, once after each connection to the engine.

use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use serde_json::json;

use super::files;
use crate::docker::engine::{Engine, EngineError};
use crate::executor::NodeInfo;
use crate::network::name_files::NameSettings;
use crate::network::overlay::node_tag;
use crate::network::resolv_conf::ResolvConf;
use skep_base::http::Request;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};

#[derive(Debug)]
pub struct EngineNameSettings {
    /// For the containers that a new daemon adopts.
    path: PathBuf,
    /// The name of the container that they are read from.
    container: String,
    known: Mutex<NameSettings>,
    /// When they may be read next; `None` if they were read from this engine. Held while they are read.
    read_at: Mutex<Option<Instant>>,
}

impl EngineNameSettings {
    pub fn of(node: &NodeInfo) -> Self {
        let path = files::dir(&node.data_dir).join("engine.json");
        let saved = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            path,
            container: format!("skep-{}-settings", node_tag(node.id)),
            known: Mutex::new(saved.unwrap_or_default()),
            read_at: Mutex::new(Some(Instant::default())),
        }
    }

    /// As last read. Does not block.
    pub fn get(&self) -> NameSettings {
        lock(&self.known).clone()
    }

    /// The engine may have been restarted with other settings.
    pub fn expire(&self) {
        *lock(&self.read_at) = Some(Instant::default());
    }

    /// Reads them if that is due. `image` is any that the engine has. If the engine refuses, the last ones stay.
    pub fn learn(&self, engine: &Engine, image: &str) -> Result<NameSettings, EngineError> {
        let mut read_at = lock(&self.read_at);
        if read_at.is_some_and(|time| time <= monotonic()) {
            match self.read(engine, image) {
                Ok(found) => {
                    let saved = serde_json::to_string(&found).map_err(Into::into);
                    if let Err(error) = saved.and_then(|text| files::write(&self.path, &text)) {
                        warn!("cannot save the engine's DNS settings: {error}");
                    }
                    (*lock(&self.known), *read_at) = (found, None);
                }
                Err(EngineError::Refused { message, .. }) => {
                    warn!("cannot read the engine's DNS settings for containers on overlays: {message}");
                    *read_at = Some(monotonic() + RETRY_INTERVAL);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(self.get())
    }

    /// Removes the container, also that of a daemon which was killed while it read the settings.
    pub fn clean_up(&self, engine: &Engine) {
        if let Err(error) = engine.remove(&self.container) {
            debug!("container {} stays: {error}", self.container);
        }
    }

    fn read(&self, engine: &Engine, image: &str) -> Result<NameSettings, EngineError> {
        // An old engine, or one without a default bridge, has no `host-gateway`.
        let started =
            self.try_start(engine, image, &[format!("{MISSING}:host-gateway")]).or_else(|error| match error {
                EngineError::Refused { .. } => self.try_start(engine, image, &[]),
                EngineError::Unreachable(_) => Err(error),
            });
        let files = started.and_then(|()| Ok((self.file(engine, "resolv.conf")?, self.file(engine, "hosts")?)));
        self.clean_up(engine);
        let (resolver, hosts) = files?;
        Ok(NameSettings::new(ResolvConf::parse(&resolver), &ResolvConf::of_host(), &hosts))
    }

    /// On the host's network the engine drops no loopback server. It writes the files before it looks for the user.
    fn try_start(&self, engine: &Engine, image: &str, hosts: &[String]) -> Result<(), EngineError> {
        let body = json!({
            "Image": image,
            "User": MISSING,
            "Entrypoint": [format!("/{MISSING}")],
            "HostConfig": {
                "NetworkMode": "host",
                "UsernsMode": "host",
                "ExtraHosts": hosts,
                "LogConfig": { "Type": "none" },
            },
        });
        self.clean_up(engine);
        engine.call("POST", &format!("/containers/create?name={}", self.container), Some(&body))?;
        match engine.call("POST", &format!("/containers/{}/start", self.container), None) {
            Err(EngineError::Refused { message, .. }) if message.contains(&format!("user {MISSING}")) => Ok(()),
            result => result.map(drop),
        }
    }

    /// A file in the container's `/etc`.
    fn file(&self, engine: &Engine, name: &str) -> Result<String, EngineError> {
        let request = Request::new("GET", format!("/containers/{}/archive?path=/etc/{name}", self.container));
        let archive = engine.open(request, None, PATIENCE)?.0.read_all(MAX_ARCHIVE_BYTES)?;
        let missing = || EngineError::Refused { status: 404, message: format!("a container has no /etc/{name}") };
        Ok(String::from_utf8_lossy(first_file(&archive).ok_or_else(missing)?).into_owned())
    }
}

impl NameSettings {
    fn new(of_engine: ResolvConf, of_host: &ResolvConf, hosts: &str) -> Self {
        let own = |of_engine: Vec<String>, of_host: &[String]| (of_engine != of_host).then_some(of_engine);
        let address = |line: &str| line.trim_end().strip_suffix(MISSING)?.trim().parse().ok();
        Self {
            nameservers: own(of_engine.nameservers, &of_host.nameservers),
            search: own(of_engine.search, &of_host.search),
            options: own(of_engine.options, &of_host.options),
            host_gateway: hosts.lines().filter_map(address).collect(),
        }
    }
}

/// The content of the first regular file of a tar archive.
fn first_file(mut archive: &[u8]) -> Option<&[u8]> {
    loop {
        let (header, rest) = archive.split_first_chunk::<BLOCK_BYTES>()?;
        let size = usize::from_str_radix(str::from_utf8(&header[124..136]).ok()?.trim_matches(['\0', ' ']), 8).ok()?;
        if header[156] == b'0' {
            return rest.get(..size);
        }
        archive = rest.get(size.next_multiple_of(BLOCK_BYTES)..)?;
    }
}

/// A user, a program and a host that no image has.
const MISSING: &str = "skep-reads-dns-settings";
const BLOCK_BYTES: usize = 512;
/// On the host's network, `/etc/hosts` may be a copy of a long block list.
const MAX_ARCHIVE_BYTES: usize = 64 << 20;
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_from_the_host_is_a_setting_of_the_engine() {
        let of_host = ResolvConf::parse("nameserver 127.0.0.53\nsearch lan\noptions edns0\n");
        let of_engine = ResolvConf::parse("nameserver 192.0.2.9\noptions edns0\n");
        let expected = NameSettings {
            nameservers: Some(vec!["192.0.2.9".to_owned()]),
            search: Some(Vec::new()),
            options: None,
            host_gateway: vec![[172, 17, 0, 1].into()],
        };
        let hosts = format!("127.0.0.1\tlocalhost\n172.17.0.1\t{MISSING}\n");
        assert_eq!(NameSettings::new(of_engine, &of_host, &hosts), expected);
    }

    #[test]
    fn a_file_is_found_after_an_extended_header() {
        let entry = |kind: u8, content: &[u8]| {
            let mut bytes = vec![0; 2 * BLOCK_BYTES];
            bytes[124..135].copy_from_slice(format!("{:011o}", content.len()).as_bytes());
            bytes[156] = kind;
            bytes[BLOCK_BYTES..][..content.len()].copy_from_slice(content);
            bytes
        };
        let archive = [entry(b'x', b"mtime"), entry(b'0', b"search lan\n")].concat();
        assert_eq!(first_file(&archive), Some(&b"search lan\n"[..]));
        assert_eq!(first_file(&archive[..3 * BLOCK_BYTES + 5]), None);
    }
}
