//! Mirrors, insecure registries, proxies and certificates, from the files that Docker reads and the same under `/etc/skep`.
//!
//! The files are read for each pull, so a change needs no restart.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::config::nullable;
use super::error::{PullError, cannot};
use crate::image::login::without_scheme;
use crate::image::reference::{DOCKER_HUB, is_host};
use crate::outbound::dial::{bare_host, is_loopback};
use crate::outbound::proxy::Proxies;
use crate::sys::file_names::is_finder_file;
use crate::sys::files::entries;
use crate::sys::lookup;
use crate::text;

/// Where a node's settings and logins are.
#[derive(Clone, Debug, Default)]
pub struct SettingsDirs {
    /// Each may hold `certs.d`, `registries.json`, `daemon.json` and `config.json`. Earlier ones come first.
    pub dirs: Vec<PathBuf>,
    /// The directory of the docker CLI, with a further `config.json`.
    pub docker_cli: Option<PathBuf>,
    /// Those of the environment, which come before those of the files.
    pub proxies: Proxies,
}

impl SettingsDirs {
    pub fn from_environment() -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let dirs = variable("SKEP_REGISTRY_CONFIG").unwrap_or_else(|| "/etc/skep:/etc/docker".into());
        let home = || Some(PathBuf::from(variable("HOME")?).join(".docker"));
        let docker_cli = variable("DOCKER_CONFIG").map(PathBuf::from).or_else(home);
        Self { dirs: std::env::split_paths(&dirs).collect(), docker_cli, proxies: Proxies::from_environment() }
    }

    /// Those that a pull would use. If a file cannot be read, those of the environment.
    pub fn proxies(&self) -> Proxies {
        PullSettings::read(self).map_or_else(|_| self.proxies.clone(), |settings| settings.proxies)
    }
}

#[derive(Debug, Default)]
pub struct PullSettings {
    pub dirs: SettingsDirs,
    pub proxies: Proxies,
    mirrors: BTreeMap<String, Vec<String>>,
    insecure: Vec<String>,
}

/// A server that speaks for a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// `HOST[:PORT]`.
    pub host: String,
    /// What precedes `/v2/` in a URL, without the scheme.
    pub base: String,
    /// Whether only plain HTTP is tried.
    pub is_plain: bool,
    pub is_mirror: bool,
}

#[derive(Deserialize)]
struct SettingsFile {
    /// Mirrors of Docker Hub.
    #[serde(default, rename = "registry-mirrors", deserialize_with = "nullable")]
    hub_mirrors: Vec<String>,
    /// Mirrors of any registry. Docker lacks this key.
    #[serde(default, deserialize_with = "nullable")]
    mirrors: BTreeMap<String, Vec<String>>,
    #[serde(default, rename = "insecure-registries", deserialize_with = "nullable")]
    insecure: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    proxies: Proxies,
}

impl SettingsFile {
    /// Docker's file has many other keys. In skep's own, an unknown one is a mistake.
    fn of(path: &Path, keys: serde_json::Map<String, Value>) -> Result<Self, PullError> {
        let invalid = |why| PullError::Local(format!("{}: {why}", path.display()));
        let is_unknown =
            |key: &&String| !["registry-mirrors", "insecure-registries", "mirrors"].contains(&key.as_str());
        if path.ends_with("registries.json")
            && let Some(key) = keys.keys().find(is_unknown)
        {
            return Err(invalid(format!(
                "unknown key {key:.40?}; use registry-mirrors, insecure-registries or mirrors"
            )));
        }
        let shape = "registry-mirrors and insecure-registries are lists of strings, mirrors has such a list for each registry, and proxies is an object of strings";
        serde_json::from_value(keys.into()).map_err(|_| invalid(shape.to_owned()))
    }
}

impl PullSettings {
    pub fn read(dirs: &SettingsDirs) -> Result<Self, PullError> {
        let mut settings = Self { dirs: dirs.clone(), proxies: dirs.proxies.clone(), ..Self::default() };
        for path in dirs.dirs.iter().flat_map(|dir| [dir.join("registries.json"), dir.join("daemon.json")]) {
            let Some(file) = read_json(&path)?.map(|keys| SettingsFile::of(&path, keys)).transpose()? else { continue };
            for (registry, urls) in file.mirrors.into_iter().chain([(DOCKER_HUB.to_owned(), file.hub_mirrors)]) {
                settings.mirrors.entry(registry).or_default().extend(urls);
            }
            settings.insecure.extend(file.insecure);
            settings.proxies = settings.proxies.or(file.proxies);
        }
        Ok(settings)
    }

    /// The mirrors of a registry, and then the registry itself.
    pub fn endpoints(&self, registry: &str) -> Vec<Endpoint> {
        let mirror = |url: &String| {
            let base = without_scheme(url).trim_end_matches('/').trim_end_matches("/v2").to_owned();
            let host = base.split('/').next().filter(|host| is_host(host)).map(str::to_owned);
            if host.is_none() {
                warn!("ignoring a mirror of {registry} that is not http[s]://HOST[:PORT][/PATH]");
            }
            Some(Endpoint { host: host?, base, is_plain: url.starts_with("http://"), is_mirror: true })
        };
        let host = if registry == DOCKER_HUB { "registry-1.docker.io" } else { registry }.to_owned();
        let own = Endpoint { base: host.clone(), host, is_plain: false, is_mirror: false };
        self.mirrors.get(registry).into_iter().flatten().filter_map(mirror).chain([own]).collect()
    }

    /// Whether `host` may have any certificate, or speak plain HTTP. The loopback may, unless it has been given a CA.
    pub fn is_insecure(&self, host: &str) -> bool {
        let networks: Vec<_> = self.insecure.iter().filter_map(|it| it.parse::<IpNet>().ok()).collect();
        let is_in_networks = || {
            let mut addresses = lookup::host(bare_host(host)).into_iter().flatten();
            addresses.any(|address| networks.iter().any(|network| network.contains(&address)))
        };
        self.insecure.iter().any(|it| without_scheme(it).trim_end_matches('/').eq_ignore_ascii_case(host))
            || (is_loopback(host) && self.certificate_files(host, "crt").is_empty())
            || (!networks.is_empty() && is_in_networks())
    }

    /// The files of `certs.d/HOST` with this extension: `crt` for a CA, `cert` for a client's certificate.
    pub fn certificate_files(&self, host: &str, extension: &str) -> Vec<PathBuf> {
        let of_dir = |dir: &PathBuf| {
            let mut files = entries(&dir.join("certs.d").join(host));
            files.retain(|path| !is_finder_file(path));
            files.sort();
            files
        };
        // Docker Desktop keeps its `certs.d` in the directory of the docker CLI.
        let of_desktop = if cfg!(node) { None } else { self.dirs.docker_cli.as_ref() };
        let files = self.dirs.dirs.iter().chain(of_desktop).flat_map(of_dir);
        files.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
    }
}

/// `None` for a file that is missing, empty, or closed to this user. An error quotes nothing of the file.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, PullError> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    let bytes = match std::fs::read(path) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => return Ok(None),
        read => read.map_err(cannot(&format!("read {}", path.display())))?,
    };
    let json = text::decode(&bytes).map_err(|why| PullError::Local(format!("{}, {why}", path.display())))?;
    if json.trim().is_empty() {
        return Ok(None);
    }
    serde_json::from_slice(json.as_bytes()).map_err(|error| {
        PullError::Local(format!("{} is malformed at {}", path.display(), text::place_in_json(&json, &error)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_editors_save_them_or_refused_with_the_cause() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let dirs = SettingsDirs { dirs: vec![dir.path().to_owned()], ..SettingsDirs::default() };
        let insecure = |bytes: &[u8]| {
            std::fs::write(dir.path().join("daemon.json"), bytes).unwrap();
            PullSettings::read(&dirs).map(|settings| settings.insecure).map_err(|error| error.to_string())
        };
        for saved in text::as_editors_save("{\n  \"insecure-registries\": [\"r.test\"]\n}\n") {
            assert_eq!(insecure(&saved), Ok(vec!["r.test".to_owned()]), "{saved:?}");
        }
        assert_eq!(insecure(b"\xef\xbb\xbf\r\n"), Ok(Vec::new()));
        assert!(insecure(b"{\0}\0").unwrap_err().contains("daemon.json, line 1: a zero byte"));
        assert!(insecure("{“a”: 1}".as_bytes()).unwrap_err().contains("typographic quote"));
        Ok(())
    }

    #[test]
    fn the_attributes_of_a_certificate_from_a_mac_are_no_certificate() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let host = dir.path().join("certs.d/registry.test");
        std::fs::create_dir_all(&host)?;
        std::fs::write(host.join("ca.crt"), "")?;
        std::fs::write(host.join("._ca.crt"), [0x00, 0x05, 0x16, 0x07])?;
        let dirs = SettingsDirs { dirs: vec![dir.path().to_owned()], ..SettingsDirs::default() };
        let settings = PullSettings { dirs, ..PullSettings::default() };
        assert_eq!(settings.certificate_files("registry.test", "crt"), [host.join("ca.crt")]);
        Ok(())
    }
}
