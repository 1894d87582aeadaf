//! Reads the credentials that `docker login` has stored for an image's registry, for `--with-registry-auth`.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::command::exit::Failure;
use crate::command::text::TextFile;
use skep_base::image::credentials::{entries_for, stored_registry_auth};
use skep_base::image::reference::Reference;
use skep_base::text::place_in_json;
use skep_base::types::object::Sensitive;
use skep_base::types::{Code, base64};

/// Returns the value of `ContainerSpec::registry_auth` for `image`. It comes from Docker's `config.json`, or else from
/// a credential helper.
pub fn for_image(image: &str) -> Result<Sensitive, Failure> {
    let directory = docker_directory();
    let path = directory.join("config.json");
    let registry = registry_of(image);
    let hint = format!("run `docker login {registry}`");
    let file = TextFile::read(&path, MAX_FILE_BYTES).map_err(|failure| failure.with_hint(&hint))?;

    let no_login = match read(&file.text(), image) {
        Ok(credentials) => return Ok(credentials),
        Err(no_login) => no_login,
    };

    // The file has no login, so ask a credential helper. Its error is shown only if the file has named a helper.
    let why = match stored_registry_auth(&directory, image) {
        Ok(Some(of_helper)) => return Ok(of_helper),
        Err(error) if matches!(no_login, NoLogin::LeftToHelper { .. }) => format!("{no_login}, and {error}"),
        _ => no_login.to_string(),
    };
    let message = format!("--with-registry-auth: {} {why}", path.display());
    Err(Failure::refused(Code::InvalidArgument, message).with_hint(hint))
}

/// Returns the directory of Docker's `config.json`: `$DOCKER_CONFIG`, or else `~/.docker`, or else the current
/// directory.
fn docker_directory() -> PathBuf {
    let path_in = |variable| std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(directory) = path_in("DOCKER_CONFIG") {
        return directory;
    }
    match path_in("HOME") {
        Some(home) => home.join(".docker"),
        None => PathBuf::new(),
    }
}

/// The reason why Docker's `config.json` has no usable login. Each message is printed after the file's name, as in
/// `config.json is empty`. No message quotes the file, which holds passwords.
#[derive(Debug, thiserror::Error)]
enum NoLogin {
    #[error("is empty")]
    Empty,
    #[error("is not valid JSON at {place}")]
    InvalidJson { place: String },
    #[error("has an `auth` for {registry} that is not USER:PASSWORD in base64")]
    MalformedAuth { registry: String },
    #[error("leaves the credentials for {registry} to a credential helper")]
    LeftToHelper { registry: String },
    #[error("holds no credentials for {registry}")]
    Missing { registry: String },
}

/// Finds the credentials for `image` in the text of Docker's `config.json`.
fn read(text: &str, image: &str) -> Result<Sensitive, NoLogin> {
    let config: Value = match serde_json::from_slice(text.as_bytes()) {
        Ok(config) => config,
        Err(_) if text.trim().is_empty() => return Err(NoLogin::Empty),
        Err(error) => return Err(NoLogin::InvalidJson { place: place_in_json(text, &error) }),
    };

    let registry = registry_of(image);
    let repository = Reference::parse(image).map(|reference| reference.repository).unwrap_or_default();
    for (address, entry) in entries_for(&config["auths"], registry, &repository) {
        let has_login = entry["auth"].as_str().is_some_and(|auth| !auth.is_empty());
        if has_login {
            return encode(address, entry).ok_or_else(|| NoLogin::MalformedAuth { registry: registry.to_owned() });
        }
    }

    let has_default_helper = config["credsStore"].is_string();
    let has_registry_helper = !entries_for(&config["credHelpers"], registry, &repository).is_empty();
    if has_default_helper || has_registry_helper {
        return Err(NoLogin::LeftToHelper { registry: registry.to_owned() });
    }
    Err(NoLogin::Missing { registry: registry.to_owned() })
}

/// Returns the host of the registry of `image`. An image that names none is on Docker Hub.
fn registry_of(image: &str) -> &str {
    const DOCKER_HUB: &str = "index.docker.io";
    let Some((first_part, _)) = image.split_once('/') else { return DOCKER_HUB };
    // In a name such as `library/nginx`, the first part is a user of Docker Hub, and not a host.
    let is_host = first_part.contains(['.', ':']) || first_part == "localhost";
    if is_host && first_part != "docker.io" { first_part } else { DOCKER_HUB }
}

/// Converts an entry of `auths` into the value of the header `X-Registry-Auth`. Returns `None` if its `auth` is not
/// USER:PASSWORD in base64.
fn encode(address: &str, entry: &Value) -> Option<Sensitive> {
    let encoded_login = entry["auth"].as_str()?.trim();
    let login_bytes = base64::decode(encoded_login)?;
    let login = String::from_utf8(login_bytes).ok()?;
    let (username, password) = login.split_once(':')?;
    let mut auth = json!({ "username": username, "password": password, "serveraddress": address });
    if let Some(token) = entry.get("identitytoken") {
        auth["identitytoken"] = token.clone();
    }
    // The header is in base64url: see "Authentication" in the reference of the Docker Engine API.
    let standard_base64 = base64::encode(auth.to_string().as_bytes());
    let base64url = standard_base64.replace('+', "-").replace('/', "_");
    Some(Sensitive(base64url.into_bytes()))
}

const MAX_FILE_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_gets_the_credentials_of_its_own_registry_only() {
        let config = json!({ "auths": {
            "https://index.docker.io/v1/": { "auth": base64::encode(b"hub:a:b") },
            "registry.test:5000": { "auth": base64::encode(b"own:c") },
            "registry.test:5000/team": { "auth": base64::encode(b"team:d") },
            "helper.test": {},
        }});
        let user = |image| {
            let auth = read(&config.to_string(), image).ok()?;
            let auth: Value = serde_json::from_slice(&base64::decode(std::str::from_utf8(&auth.0).ok()?)?).ok()?;
            Some(format!("{} {}", auth["username"].as_str()?, auth["password"].as_str()?))
        };
        assert_eq!(user("team/app:1").as_deref(), Some("hub a:b"));
        assert_eq!(user("registry.test:5000/app").as_deref(), Some("own c"));
        assert_eq!(user("registry.test:5000/team/app").as_deref(), Some("team d"));
        assert_eq!((user("registry.test/app"), user("helper.test/app")), (None, None));
    }

    #[test]
    fn a_file_that_gives_no_credentials_says_why() {
        for (text, why) in [
            ("\n", "is empty"),
            ("{\n\n\"auths\": {},}", "is not valid JSON at line 3"),
            (r#"{"auths": {"r.test": {"auth": "me:hunter2"}}}"#, "not USER:PASSWORD in base64"),
            (r#"{"auths": {"r.test": {}}, "credsStore": "pass"}"#, "credential helper"),
            (r#"{"credHelpers": {"r.test": "ecr"}}"#, "credential helper"),
            (r#"{"credHelpers": {"other.test": "ecr"}}"#, "holds no credentials"),
        ] {
            assert!(
                read(text, "r.test/app")
                    .map_err(|error| error.to_string())
                    .is_err_and(|error| error.contains(why) && !error.contains("hunter2")),
                "{text}"
            );
        }
    }
}
