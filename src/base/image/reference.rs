//! The names of images: `[REGISTRY/]REPOSITORY[:TAG][@DIGEST]`, by Docker's rules.

use std::fmt;
use std::net::Ipv6Addr;

use super::digest::Digest;
use crate::outbound::dial::split_port;

pub const DOCKER_HUB: &str = "docker.io";

/// Displayed in the full form, such as `docker.io/library/nginx:latest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The host, with its port if the name has one.
    pub registry: String,
    pub repository: String,
    /// `latest` if the name has neither a tag nor a digest.
    pub tag: Option<String>,
    pub digest: Option<Digest>,
}

impl Reference {
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = |why: &str| format!("{:?} is no name of an image: {why}", format!("{text:.100}"));
        let (named, digest) = text.split_once('@').map_or((text, None), |(named, digest)| (named, Some(digest)));
        let digest = digest.map(Digest::parse).transpose().map_err(|why| invalid(&why))?;
        // A colon before the last slash begins a port.
        let (name, tag) = match named.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
            _ => (named, digest.is_none().then_some("latest")),
        };
        let is_registry =
            |it: &str| it.contains(['.', ':']) || it == "localhost" || it.contains(|it: char| it.is_ascii_uppercase());
        let (registry, path) = name.split_once('/').filter(|(it, _)| is_registry(it)).unwrap_or((DOCKER_HUB, name));
        let registry = if registry == "index.docker.io" { DOCKER_HUB } else { registry };
        let library = if registry == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
        let repository = format!("{library}{path}");
        if !is_host(registry) {
            Err(invalid("its registry is not HOST or HOST:PORT"))
        } else if !path.split('/').all(is_component) {
            Err(invalid("a repository has lowercase letters and digits, with `.`, `_`, `-` or `/` between them"))
        } else if repository.len() > MAX_NAME_BYTES {
            Err(invalid("a repository has at most 255 characters"))
        } else if !tag.is_none_or(is_tag) {
            Err(invalid("a tag has 1 to 128 letters, digits and `_.-`, and does not begin with `.` or `-`"))
        } else {
            Ok(Self { registry: registry.to_owned(), repository, tag: tag.map(str::to_owned), digest })
        }
    }

    /// The repository as Docker shows it, such as `nginx`.
    pub fn familiar_name(&self) -> String {
        let first = self.repository.split('/').next().unwrap_or_default();
        // Without the registry, such a first part would be read as one.
        if self.registry != DOCKER_HUB || first.contains('.') || first == "localhost" {
            return format!("{}/{}", self.registry, self.repository);
        }
        self.repository.strip_prefix("library/").filter(|it| !it.contains('/')).unwrap_or(&self.repository).to_owned()
    }

    /// The whole reference as Docker shows it, such as `nginx:latest`.
    pub fn familiar(&self) -> String {
        self.familiar_name() + &self.suffix()
    }

    /// What the registry is asked for: the digest, else the tag.
    pub fn version(&self) -> String {
        self.digest.as_ref().map(Digest::to_string).or_else(|| self.tag.clone()).unwrap_or_default()
    }

    fn suffix(&self) -> String {
        let tag = self.tag.iter().map(|tag| format!(":{tag}"));
        tag.chain(self.digest.iter().map(|digest| format!("@{digest}"))).collect()
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}{}", self.registry, self.repository, self.suffix())
    }
}

pub fn is_host(authority: &str) -> bool {
    let (host, port) = split_port(authority);
    let is_label = |it: &str| {
        !it.is_empty() && it.trim_matches('-') == it && it.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
    };
    let is_valid = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.len() <= MAX_NAME_BYTES && host.split('.').all(is_label),
    };
    is_valid && port.is_none_or(|port| !port.starts_with('+') && port.parse::<u16>().is_ok())
}

fn is_component(text: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    let is_separator = |it: &str| matches!(it, "." | "_" | "__") || it.bytes().all(|byte| byte == b'-');
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.split(is_plain).all(is_separator)
}

fn is_tag(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    (1..=128).contains(&text.len()) && !text.starts_with(['.', '-']) && text.bytes().all(is_allowed)
}

const MAX_NAME_BYTES: usize = 255;
