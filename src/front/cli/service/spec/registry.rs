//! `--with-registry-auth`: the credentials that `docker login` has stored for an image's registry.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::invalid;
use crate::cli::exit::Failure;
use crate::cli::text::TextFile;
use crate::types::base64;
use crate::types::object::Sensitive;

/// The value of `ContainerSpec::registry_auth` for `image`.
pub fn credentials(image: &str) -> Result<Sensitive, Failure> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = variable("DOCKER_CONFIG").or_else(|| Some(variable("HOME")?.join(".docker")));
    let path = directory.unwrap_or_default().join("config.json");
    let registry = registry_of(image);
    let hint = format!("run `docker login {registry}` with a DOCKER_CONFIG that names no credential helper");
    let file = TextFile::read(&path, MAX_FILE_BYTES).map_err(|failure| failure.with_hint(&hint))?;
    serde_json::from_str(&file.value()).ok().and_then(|config| find(&config, registry)).ok_or_else(|| {
        invalid(format!("--with-registry-auth: {} holds no credentials for {registry}", path.display())).with_hint(hint)
    })
}

fn registry_of(image: &str) -> &str {
    match image.split_once('/') {
        Some((host, _)) if host != "docker.io" && (host.contains(['.', ':']) || host == "localhost") => host,
        _ => "index.docker.io",
    }
}

fn find(config: &Value, registry: &str) -> Option<Sensitive> {
    let is_registry =
        |address: &str| address.rsplit("://").next().and_then(|it| it.split('/').next()) == Some(registry);
    let (address, entry) = config["auths"].as_object()?.iter().find(|(address, _)| is_registry(address))?;
    let login = String::from_utf8(base64::decode(entry["auth"].as_str()?)?).ok()?;
    let (username, password) = login.split_once(':')?;
    let mut auth = json!({ "username": username, "password": password, "serveraddress": address });
    if let Some(token) = entry.get("identitytoken") {
        auth["identitytoken"] = token.clone();
    }
    // The Engine API takes the URL alphabet.
    Some(Sensitive(base64::encode(auth.to_string().as_bytes()).replace('+', "-").replace('/', "_").into_bytes()))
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
            "helper.test": {},
        }});
        let user = |image| {
            let auth = find(&config, registry_of(image))?;
            let auth: Value = serde_json::from_slice(&base64::decode(std::str::from_utf8(&auth.0).ok()?)?).ok()?;
            Some(format!("{} {}", auth["username"].as_str()?, auth["password"].as_str()?))
        };
        assert_eq!(user("team/app:1").as_deref(), Some("hub a:b"));
        assert_eq!(user("registry.test:5000/app").as_deref(), Some("own c"));
        assert_eq!((user("registry.test/app"), user("helper.test/app")), (None, None));
    }
}
