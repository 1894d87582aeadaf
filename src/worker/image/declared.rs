//! Reads the configuration of an image without its layers. The client may run on another platform than the image.

use std::time::Duration;

use super::config::ImageConfig;
use super::error::PullError;
use super::pushed::Pushed;
use super::settings::SettingsDirs;
use super::source::{KeptManifests, Source};
use crate::base::image::platform::Platform;
use crate::base::types::object::Sensitive;

/// Docker Hub counts it as a pull.
pub fn config_in_registry(name: &str, credentials: &Sensitive, timeout: Duration) -> Result<ImageConfig, PullError> {
    let source = Source::within(&SettingsDirs::from_environment(), name, credentials, timeout)?;
    let kept = KeptManifests::default();
    let chosen = source.choose(&Platform::own(), &kept).or_else(|error| match error {
        PullError::Unreachable(_) => Err(error),
        _ => source.choose(source.resolve()?.platforms.first().ok_or(error)?, &kept),
    })?;
    Ok(source.config(&chosen.config)?.config)
}

/// `platform` is one that the image has, such as `linux/arm64`.
pub fn config_of_pushed(source: &Pushed, platform: Option<&str>) -> Result<ImageConfig, PullError> {
    let chosen = source.choose(&platform.map_or_else(Platform::own, Platform::parse))?;
    Ok(source.config(&chosen.config)?.config)
}
