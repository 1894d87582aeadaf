//! Reads a service's `build`, with which `skep up` builds its image.

use std::collections::BTreeMap;

use super::fields::{self, Fields};
use super::node::{Node, Warnings};
use super::{IMAGE_LABEL, Project, Stack};
use skep_base::types::Status;
use skep_base::types::object::{Runtime, Sensitive, ServiceSpec};
use skep_base::types::workload::{image, pushed};

/// An image that the project builds.
#[derive(Clone, Debug)]
pub struct BuiltImage {
    /// The key of the service that has the `build`.
    pub key: String,
    /// The image's name in the swarm: `skep.alt/STACK/KEY:latest`.
    pub name: String,
    /// The name that Compose gives the image on this machine.
    pub local_name: String,
    /// Whether `local_name` comes from the service's `image` key.
    pub is_named: bool,
    /// The names of the services that run the image, beginning with the one that builds it.
    pub services: Vec<String>,
    /// How to build the image. It is empty unless the command is `skep up`.
    pub build: Build,
}

/// The settings of one build. Equal settings give the same image. Paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// The build context: a directory or a URL.
    pub context: String,
    pub dockerfile: Dockerfile,
    /// The platforms to build for. If the list is empty, the platforms of the nodes are used.
    pub platforms: Vec<String>,
    pub options: Vec<BuildOption>,
    /// The secrets that the Dockerfile can mount, by id.
    pub secrets: BTreeMap<String, BuildSecret>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Dockerfile {
    #[default]
    Default,
    /// The path of the Dockerfile. A relative path is resolved against the build context.
    Path(String),
    Inline(String),
}

/// One flag of `docker build`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildOption {
    /// The key under `build` from which the flag comes.
    pub key: &'static str,
    pub flag: &'static str,
    pub value: Option<String>,
}

/// Where the data of a build's secret comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildSecret {
    File(String),
    /// An environment variable. `value` is `None` if the variable is not set, which is an error only once the image is
    /// built.
    Variable {
        name: String,
        value: Option<Sensitive>,
    },
}

impl Stack {
    /// Sets the image of each service in `built.services`, and returns the new image reference.
    ///
    /// The reference is the image's name in the swarm. If `digest` is given, the reference is pinned to that digest.
    pub fn use_image(&mut self, built: &BuiltImage, digest: Option<&str>) -> String {
        let reference = match digest {
            Some(digest) => image::pinned(&built.name, digest),
            None => built.name.clone(),
        };
        for spec in self.specs_mut().filter(|spec| built.services.contains(&spec.annotations.name)) {
            spec.annotations.labels.insert(IMAGE_LABEL.to_owned(), built.name.clone());
            if let Runtime::Container(container) = &mut spec.task.runtime {
                container.image = reference.clone();
                container.registry_auth = Sensitive::default();
            }
        }
        reference
    }

    /// Lets `stack deploy` reuse the images that an earlier `skep up` has built. The file uses Compose's names for
    /// these images, but the swarm stores the images under other names.
    ///
    /// Returns the key of each service whose `build` made a reused image.
    pub fn keep_built_images(&mut self, deployed: &[ServiceSpec]) -> Vec<String> {
        let mut kept_keys = Vec::new();
        for built in self.images.clone() {
            let is_deployed = deployed.iter().any(|spec| spec.annotations.labels.get(IMAGE_LABEL) == Some(&built.name));
            if !is_deployed {
                continue;
            }
            let mut deployed_containers = deployed.iter().filter_map(|spec| spec.task.container());
            let deployed_digest =
                deployed_containers.find_map(|container| image::added_digest(&built.name, &container.image));
            self.use_image(&built, deployed_digest);
            kept_keys.push(built.key);
        }
        kept_keys
    }
}

/// Returns one image for each service that has a `build`. The images are in the same order as the services.
///
/// Each item of `services` is a service's key in the file, and that service's spec.
pub(super) fn images(
    project: &Project,
    stack: &str,
    services: &[(&str, &ServiceSpec)],
    warnings: &mut Warnings,
) -> Result<Vec<BuiltImage>, Status> {
    let mut images = Vec::new();
    let mut specs_without_build = Vec::new();
    for (key, spec) in services {
        let service = project.root.at_path(&["services", key]);
        let build_node = project.root.at_path(&["services", key, "build"]);
        let (Some(service), Some(build_node)) = (service, build_node) else {
            specs_without_build.push(*spec);
            continue;
        };
        // Only `skep up` builds images, so no other command reads the settings of a build.
        let build = if project.is_up {
            fields::read(build_node, |fields| read(project, service, fields, warnings))?
        } else {
            Build::default()
        };
        images.push(BuiltImage {
            key: (*key).to_owned(),
            name: format!("{}:latest", pushed::of_stack(stack, key)),
            local_name: image_of(spec),
            is_named: service.get("image").is_some(),
            services: vec![spec.annotations.name.clone()],
            build,
        });
    }
    // A service without a `build` may name the image that another service builds.
    for spec in specs_without_build {
        if let Some(built) = images.iter_mut().find(|built| built.local_name == image_of(spec)) {
            built.services.push(spec.annotations.name.clone());
        }
    }
    Ok(images)
}

/// Returns the image of the container in `spec`, or an empty string if `spec` has no container.
fn image_of(spec: &ServiceSpec) -> String {
    spec.task.container().map(|container| container.image.clone()).unwrap_or_default()
}

/// Returns whether the top-level secret `key` is used by a build and by no container. The swarm does not need such a
/// secret.
pub(super) fn is_only_for_builds(project: &Project, key: &str) -> bool {
    let Some(services) = project.root.get("services") else { return false };
    let mut is_used_by_build = false;
    for service in services.children() {
        if lists_secret(service, key) {
            return false;
        }
        if service.get("build").is_some_and(|build| lists_secret(build, key)) {
            is_used_by_build = true;
        }
    }
    is_used_by_build
}

/// Returns whether `owner`, which is a service or a `build`, has the secret `key` among its `secrets`.
fn lists_secret(owner: &Node, key: &str) -> bool {
    let Some(secrets) = owner.get("secrets") else { return false };
    let mut sources = secrets.children().filter_map(|item| item.get("source"));
    sources.any(|source| source.text().ok() == Some(key))
}

pub(super) fn is_url(context: &str) -> bool {
    context.contains("://") || ["git@", "github.com/"].iter().any(|prefix| context.starts_with(prefix))
}

impl Build {
    /// Returns the context as a directory, or `None` if it is a URL.
    pub fn directory(&self) -> Option<&std::path::Path> {
        if is_url(&self.context) {
            return None;
        }
        Some(std::path::Path::new(&self.context))
    }
}

/// Reads the `build` of `service`.
fn read(project: &Project, service: &Node, fields: &mut Fields, warnings: &mut Warnings) -> Result<Build, Status> {
    fields.ignore_because(IGNORED_KEYS, "has no effect on a build", warnings);
    let path = fields.parse("dockerfile", |text| Ok(text.to_owned()))?;
    let inline = fields.get("dockerfile_inline");
    let dockerfile = match (path, inline) {
        (Some(_), Some(inline)) => return Err(inline.error("dockerfile and dockerfile_inline are both given")),
        (Some(path), None) => Dockerfile::Path(path),
        (None, Some(inline)) => Dockerfile::Inline(inline.text()?.to_owned()),
        (None, None) => Dockerfile::Default,
    };

    // If the build lists no platforms, the service's own `platform` applies.
    let mut platforms = fields.list("platforms", |item| item.parse(platform))?;
    if platforms.is_empty()
        && let Some(service_platform) = service.get("platform")
        && !service_platform.is_empty_text()
    {
        platforms.push(service_platform.parse(platform)?);
    }
    platforms.sort();
    platforms.dedup();

    let read_secret = |item_fields: &mut Fields| secret(project, item_fields);
    let secret_entries = fields.list("secrets", |item| fields::read(item, read_secret))?;
    let secrets = secret_entries.into_iter().collect();
    let options = options(project, fields)?;

    // The context is checked last, because a mistake in another key leaves the context a relative path. The user
    // should then see the error about the other key, and not an error about the context.
    let context = fields.require("context")?.parse(parse_context)?;
    Ok(Build { context, dockerfile, platforms, options, secrets })
}

/// Checks that a build context is an absolute path or a URL.
fn parse_context(text: &str) -> Result<String, String> {
    let is_path_or_url = text.starts_with('/') || is_url(text);
    let looks_like_flag = text.starts_with('-');
    if !is_path_or_url || looks_like_flag {
        return Err("expected a directory or a URL".to_owned());
    }
    Ok(text.to_owned())
}

/// Reads the keys of a `build` that become flags of `docker build`.
fn options(project: &Project, fields: &mut Fields) -> Result<Vec<BuildOption>, Status> {
    let mut options = Vec::new();
    let mut add = |key, flag, value| options.push(BuildOption { key, flag, value });
    for (name, node) in fields.named("args")? {
        // An argument without a value gets the value of the project's variable with the same name. If no such variable
        // is set, the argument is left out, and the Dockerfile's default applies (the Compose Build Specification,
        // `args`).
        let value =
            if node.is_null() { project.variables.at(node).use_at(name, &node.location) } else { Some(node.text()?) };
        if let Some(value) = value {
            add("args", "--build-arg", Some(format!("{name}={value}")));
        }
    }
    for (name, value) in fields.pairs("labels")? {
        add("labels", "--label", Some(format!("{name}={value}")));
    }
    for (name, node) in fields.named("additional_contexts")? {
        let context = node.text()?;
        if context.starts_with("service:") {
            let hint = "make it a stage of this Dockerfile, and choose each service's stage with target";
            return Err(node.error("another service's image cannot be a context").with_hint(hint));
        }
        add("additional_contexts", "--build-context", Some(format!("{name}={context}")));
    }
    for (id, path) in fields.pairs("ssh")? {
        let value = if path.is_empty() { id } else { format!("{id}={path}") };
        add("ssh", "--ssh", Some(value));
    }
    for (key, flag) in [("cache_from", "--cache-from"), ("cache_to", "--cache-to")] {
        for text in fields.texts(key)? {
            add(key, flag, Some(text));
        }
    }
    // `NAME=IP` becomes `NAME:IP`, because older builders know only the colon.
    for host in fields.texts("extra_hosts")? {
        add("extra_hosts", "--add-host", Some(host.replacen('=', ":", 1)));
    }
    for (key, flag) in [("target", "--target"), ("network", "--network"), ("shm_size", "--shm-size")] {
        if let Some(text) = fields.parse(key, |text| Ok(text.to_owned()))? {
            add(key, flag, Some(text));
        }
    }
    for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
        if fields.flag(key)? {
            add(key, flag, None);
        }
    }
    Ok(options)
}

/// Reads one item of a build's `secrets`, and returns the secret's id and its source.
fn secret(project: &Project, fields: &mut Fields) -> Result<(String, BuildSecret), Status> {
    // These keys are accepted and ignored, because the Dockerfile's `--mount` sets the file's owner and mode.
    for key in ["uid", "gid", "mode"] {
        fields.get(key);
    }
    let source = fields.require("source")?;
    let key = source.text()?;
    // The id is the secret's key, unless `target` gives another one.
    let target = fields.text("target")?;
    let id = if target.is_empty() { key.to_owned() } else { target };

    let Some(declared) = project.root.at_path(&["secrets", key]) else {
        let error = source.error(format!("the secret {key:.80} is not declared"));
        return Err(error.with_hint("add it to the top-level secrets"));
    };
    match (declared.get("file"), declared.get("environment")) {
        (Some(file), None) => Ok((id, BuildSecret::File(file.text()?.to_owned()))),
        (None, Some(variable)) => {
            let name = variable.text()?.to_owned();
            let value = project.variables.at(variable).get(&name).map(|value| Sensitive(value.into()));
            Ok((id, BuildSecret::Variable { name, value }))
        }
        _ => Err(declared
            .error("a secret of a build needs either file or environment")
            .with_hint("the build runs on this machine, which cannot read the swarm's secrets")),
    }
}

/// Checks that `text` is `linux/ARCH` or `linux/ARCH/VARIANT`.
pub(super) fn platform(text: &str) -> Result<String, String> {
    if let Some(arch_and_variant) = text.strip_prefix("linux/")
        && arch_and_variant.splitn(2, '/').all(is_platform_word)
    {
        return Ok(text.to_owned());
    }
    Err("expected a platform such as linux/amd64 or linux/arm/v7".to_owned())
}

/// Returns whether `word` can be an architecture such as `amd64`, or a variant such as `v7`.
fn is_platform_word(word: &str) -> bool {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "_.".contains(character);
    !word.is_empty() && word.chars().all(is_allowed)
}

const IGNORED_KEYS: &[&str] =
    &["entitlements", "isolation", "no_cache_filter", "privileged", "provenance", "sbom", "tags", "ulimits"];
