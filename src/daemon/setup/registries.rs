//! The settings for registries that `skep node add` takes from this machine to another.
//!
//! They travel as one file in the private directory of the transfer, and `skep install` there writes them to its `/etc/skep`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use skep_base::sys::file_names::is_finder_file;
use skep_base::sys::files::entries;
use skep_base::text::{decode, place_in_json};
use skep_deploy::command::exit::Failure;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RegistrySettings {
    /// By their paths below a directory of settings.
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// Whether a file replaces one that differs.
    pub replaces: bool,
}

impl RegistrySettings {
    /// Those of `dirs`, of which the earlier come first. A file that cannot be read gets a warning.
    pub fn collect(dirs: &[PathBuf], warnings: &mut Vec<String>) -> Self {
        let mut settings = Self::default();
        for dir in dirs {
            let hosts = entries(&dir.join("certs.d"));
            let certificates = hosts.iter().flat_map(|host| entries(host)).filter(|path| !is_finder_file(path));
            for path in FILES.iter().map(|name| dir.join(name)).chain(certificates).filter(|path| path.is_file()) {
                let Some(name) = path.strip_prefix(dir).ok().filter(|name| is_setting(name)) else { continue };
                match fs::read(&path).map_err(|error| error.to_string()).and_then(|bytes| portable(name, bytes)) {
                    Ok(Some(contents)) => settings.add(name, contents),
                    Ok(None) => {}
                    Err(why) => warnings.push(format!("{} is not taken along: {why}", path.display())),
                }
            }
        }
        settings
    }

    /// Of two directories with a JSON file of one name, the later gives the keys that the earlier lacks.
    fn add(&mut self, name: &Path, contents: Vec<u8>) {
        let earlier = self.files.entry(name.to_owned()).or_insert_with(|| contents.clone());
        if let (Ok(mut keys), Ok(later)) = (object(earlier), object(&contents))
            && merge(&mut keys, later)
        {
            *earlier = text(keys);
        }
    }

    /// Returns whether there were any.
    pub fn remove_logins(&mut self) -> bool {
        let count = self.files.len();
        self.files.retain(|name, _| !is_login(name));
        self.files.len() < count
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("`is_setting` admits only names in UTF-8")
    }

    /// The error quotes nothing of the file, which may hold passwords.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let settings = fs::read(path).ok().and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        settings.filter(|it| it.files.keys().all(|name| is_setting(name))).ok_or_else(|| {
            Failure::usage(format!("{} holds no settings for registries", path.display()))
                .with_hint("only `skep node add` gives --registry-settings")
        })
    }

    /// Writes the files below `dir` with `write_file`, which takes a path, the contents and the mode. Returns the names of
    /// the files that it has created.
    pub fn write(
        &self,
        dir: &Path,
        mut write_file: impl FnMut(&Path, &[u8], u32) -> Result<(), Failure>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<PathBuf>, Failure> {
        let mut created = Vec::new();
        for (name, contents) in &self.files {
            let path = dir.join(name);
            if path.symlink_metadata().is_err() {
                created.push(name.clone());
            } else if !self.replaces && fs::read(&path).ok().as_ref() != Some(contents) {
                let remedy = "`skep node add --registry-settings replace` replaces it";
                warnings.push(format!("{} differs from the manager's, and stays; {remedy}", path.display()));
                continue;
            }
            write_file(&path, contents, if is_login(name) { 0o600 } else { 0o644 })?;
        }
        Ok(created)
    }
}

/// The part of a file that holds on another machine. A credential helper, for one, is a program of this machine.
fn portable(name: &Path, contents: Vec<u8>) -> Result<Option<Vec<u8>>, String> {
    let kept: &[&str] = match name.to_str() {
        _ if contents.trim_ascii().is_empty() => return Ok(None),
        Some("daemon.json") => &["registry-mirrors", "insecure-registries", "mirrors"],
        Some("config.json") => &["auths"],
        _ => return Ok(Some(contents)),
    };
    let mut keys = object(&contents)?;
    keys.retain(|key, _| kept.contains(&key.as_str()));
    Ok((!keys.is_empty()).then(|| text(keys)))
}

/// Returns whether `keys` has gained anything.
fn merge(keys: &mut Map<String, Value>, later: Map<String, Value>) -> bool {
    let before = keys.clone();
    for (key, value) in later {
        match (keys.entry(key).or_insert_with(|| value.clone()), value) {
            (Value::Object(inner), Value::Object(more)) => {
                for (key, value) in more {
                    inner.entry(key).or_insert(value);
                }
            }
            (Value::Array(list), Value::Array(mut more)) => {
                more.retain(|item| !list.contains(item));
                list.extend(more);
            }
            _ => {}
        }
    }
    *keys != before
}

fn object(contents: &[u8]) -> Result<Map<String, Value>, String> {
    let json = decode(contents).map_err(|why| why.to_string())?;
    serde_json::from_slice(json.as_bytes())
        .map_err(|error| format!("it is no JSON object at {}", place_in_json(&json, &error)))
}

fn text(keys: Map<String, Value>) -> Vec<u8> {
    format!("{:#}\n", Value::Object(keys)).into_bytes()
}

fn is_setting(name: &Path) -> bool {
    let word = |part| if let Component::Normal(word) = part { word.to_str() } else { None };
    match name.components().map(word).collect::<Vec<_>>()[..] {
        [Some(file)] => FILES.contains(&file),
        [Some("certs.d"), Some(_), Some(_)] => name.extension().is_some_and(|it| it == "crt") || is_login(name),
        _ => false,
    }
}

/// Passwords, and a client's certificate with its key.
fn is_login(name: &Path) -> bool {
    name == Path::new("config.json") || name.extension().is_some_and(|it| it == "cert" || it == "key")
}

const FILES: [&str; 3] = ["registries.json", "daemon.json", "config.json"];

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(files: &[(&str, &str)]) -> RegistrySettings {
        let root = tempfile::tempdir().unwrap();
        for (path, contents) in files {
            fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            fs::write(root.path().join(path), contents).unwrap();
        }
        RegistrySettings::collect(&["skep", "docker"].map(|dir| root.path().join(dir)), &mut Vec::new())
    }

    fn shown(settings: &RegistrySettings) -> Vec<String> {
        let show = |(name, contents): (&PathBuf, &Vec<u8>)| {
            format!("{}={}", name.display(), String::from_utf8_lossy(contents).replace([' ', '\n', '"'], ""))
        };
        settings.files.iter().map(show).collect()
    }

    #[test]
    fn only_what_concerns_registries_travels_and_logins_can_stay_behind() {
        let mut settings = collect(&[
            ("skep/options", "SKEP_OPTIONS="),
            ("skep/daemon.json", r#"{"insecure-registries": ["a"]}"#),
            ("skep/config.json", r#"{"auths": {"a": {"auth": "x"}}, "credsStore": "pass"}"#),
            ("docker/daemon.json", r#"{"data-root": "/srv", "insecure-registries": ["b", "a"]}"#),
            ("docker/certs.d/a:5000/ca.crt", "ca"),
            ("docker/certs.d/a:5000/client.key", "key"),
            ("docker/certs.d/a:5000/notes.txt", "notes"),
        ]);
        let ca = "certs.d/a:5000/ca.crt=ca";
        let daemon = "daemon.json={insecure-registries:[a,b]}";
        assert_eq!(shown(&settings), [ca, "certs.d/a:5000/client.key=key", "config.json={auths:{a:{auth:x}}}", daemon]);
        assert!(settings.remove_logins());
        assert_eq!(shown(&settings), [ca, daemon]);
    }

    #[test]
    fn the_attributes_that_a_mac_keeps_beside_a_certificate_do_not_travel() {
        let apple_double = "\x00\x05\x16\x07";
        let settings = collect(&[
            ("docker/certs.d/a/ca.crt", "ca"),
            ("docker/certs.d/a/._ca.crt", apple_double),
            ("docker/certs.d/a/._client.key", apple_double),
        ]);
        assert_eq!(shown(&settings), ["certs.d/a/ca.crt=ca"]);
    }

    #[test]
    fn a_file_that_differs_is_replaced_only_on_request() {
        let mut settings = collect(&[("skep/registries.json", "ours")]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("registries.json");
        fs::write(&path, "theirs").unwrap();
        for (replaces, expected) in [(false, ("theirs", 1)), (true, ("ours", 0))] {
            let mut warnings = Vec::new();
            settings.replaces = replaces;
            let write_file = |path: &Path, contents: &[u8], _| {
                fs::write(path, contents).unwrap();
                Ok(())
            };
            assert!(settings.write(dir.path(), write_file, &mut warnings).unwrap().is_empty());
            assert_eq!((fs::read_to_string(&path).unwrap().as_str(), warnings.len()), expected);
        }
    }

    #[test]
    fn no_name_leads_out_of_the_settings() {
        assert!(is_setting(Path::new("certs.d/a/ca.crt")));
        for name in ["options", "/etc/skep/config.json", "certs.d/../x.crt", "../certs.d/a/x.crt"] {
            assert!(!is_setting(Path::new(name)), "{name}");
        }
    }
}
