//! Reads the keys `platform` and `pull_policy` of a Compose project's services.

use std::collections::BTreeMap;

use crate::stack::node::Warnings;
use crate::stack::{Project, build, fields};
use crate::syntax::values;
use skep_base::image::platform::Platform;
use skep_base::types::Status;
use skep_base::types::object::ServiceSpec;

/// The keys of a service that concern its image. Each is `None` if the file does not set it.
#[derive(Clone, Debug, Default)]
pub struct ImageKeys {
    pub platform: Option<Platform>,
    pub pull_policy: Option<PullPolicy>,
}

/// The policy that decides when a deploy asks the registry for the digest of a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPolicy {
    Always,
    /// The deploy asks the registry only if the service is new, or if its `image` has changed.
    Missing,
    Never,
}

/// Reads `platform` and `pull_policy` of each service. The result is indexed by the service's name in the swarm.
///
/// Each pair in `services` has a service's name in the Compose file, and that service's spec.
pub fn read_keys(
    project: &Project,
    services: &[(&str, &ServiceSpec)],
    warnings: &mut Warnings,
) -> Result<BTreeMap<String, ImageKeys>, Status> {
    let mut all = BTreeMap::new();
    for (key, spec) in services {
        let Some(service) = project.root.get("services").and_then(|section| section.get(key)) else { continue };
        let keys = fields::read_some(service, read_service_keys)?;
        let is_built = project.is_up && service.get("build").is_some();
        let always_pulls = keys.pull_policy == Some(PullPolicy::Always);
        if is_built
            && always_pulls
            && let Some(node) = service.get("pull_policy")
        {
            warnings.add(&node.location, "has no effect on an image that is built; `build.pull: true` pulls its base");
        }
        all.insert(spec.annotations.name.clone(), keys);
    }
    Ok(all)
}

/// Reads `platform` and `pull_policy` of one service.
fn read_service_keys(service: &mut fields::Fields<'_>) -> Result<ImageKeys, Status> {
    let written_platform = service.parse("platform", platform)?;
    // A platform without an architecture, such as `linux`, limits nothing.
    let limiting_platform = written_platform.filter(|written| !written.architecture.is_empty());
    let policy = service.parse("pull_policy", pull_policy)?;
    Ok(ImageKeys { platform: limiting_platform, pull_policy: policy })
}

/// Parses the key `platform`. Like Docker, it also accepts an architecture alone, or `linux` alone.
fn platform(text: &str) -> Result<Platform, String> {
    let text = text.to_lowercase();
    if text == "linux" {
        return Ok(Platform::parse(&text));
    }
    let whole = if text.contains('/') { text } else { format!("linux/{text}") };
    Ok(Platform::parse(&build::platform(&whole)?))
}

/// Parses the key `pull_policy`. The Compose specification lists its values.
///
/// A periodic policy such as `daily` becomes `Always`. Asking on every deploy is harmless, because a registry does not
/// count the look-up of a digest as a pull.
fn pull_policy(text: &str) -> Result<PullPolicy, String> {
    // `duration_ms` has no unit for weeks, so `2w` is checked as `2d`. Only the syntax matters here, not the length.
    let is_period = |period: &str| values::duration_ms(&period.replace('w', "d")).is_ok();
    match text {
        "always" | "daily" | "weekly" | "refresh" => Ok(PullPolicy::Always),
        "missing" | "if_not_present" | "build" => Ok(PullPolicy::Missing),
        "never" => Ok(PullPolicy::Never),
        _ if text.strip_prefix("every_").is_some_and(is_period) => Ok(PullPolicy::Always),
        _ => Err("expected always, missing, never, build, daily, weekly or every_DURATION".to_owned()),
    }
}
