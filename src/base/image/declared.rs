//! Reads the configuration of an image without its layers. The client may run on another platform than the image.

use std::time::Duration;

use super::config::ImageConfig;
use super::error::PullError;
use super::manifest::{self, Manifest};
use super::settings::SettingsDirs;
use super::source::{KeptManifests, Source};
use crate::image::platform::Platform;
use crate::types::object::Sensitive;

/// Returns the platforms of an image, and the configuration of one of them. Docker Hub counts that as a pull.
pub fn declared_in_registry(
    name: &str,
    credentials: &Sensitive,
    timeout: Duration,
) -> Result<(Vec<Platform>, ImageConfig), PullError> {
    let source = Source::within(&SettingsDirs::from_environment(), name, credentials, timeout)?;
    let kept = KeptManifests::default();
    let entries = match source.manifest(&source.reference.version(), &kept)?.1 {
        Manifest::Index(entries) => entries,
        Manifest::Image { config, .. } => {
            let blob = source.config(&config)?;
            return Ok((vec![blob.platform()], blob.config));
        }
    };
    let mut platforms = manifest::platforms(&entries);
    let own = Platform::own();
    let sample = if manifest::choose(&entries, &own).is_ok() { &own } else { platforms.first().unwrap_or(&own) };
    let config = source.config(&source.choose(sample, &kept)?.config)?.config;
    // Every node takes an entry without a platform.
    if entries.iter().any(|entry| entry.platform.is_none()) {
        platforms.clear();
    }
    Ok((platforms, config))
}
