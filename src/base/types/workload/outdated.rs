//! Whether the image of a service is still what its tag names, and the record of the leader's weekly check.

use serde::{Deserialize, Serialize};

use crate::types::Timestamp;
use crate::types::record::Record;

pub const WEEK_MS: u64 = 7 * 86_400_000;

/// What is known about the image of a service. Scripts read the serialized names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageState {
    /// The tag names another image now.
    Outdated,
    /// The registry has refused the login, or wants one. Many registries answer so for a repository that is gone.
    Denied,
    /// The registry no longer has the tag.
    Gone,
    /// The registry has answered 429, to this question or to an earlier one.
    RateLimited,
    Unreachable,
    /// The spec has a tag without a digest, so each node may run another image.
    Unpinned,
    /// The spec is current, but the service's last update has not finished.
    Updating,
    /// The user has written the digest.
    Pinned,
    /// The name belongs to an image that was pushed to the swarm.
    Pushed,
    /// `skep up` has built the image.
    Built,
    /// The registry has confirmed the image.
    Current,
    /// The name, the registry's answer or this machine's settings for registries cannot be read.
    #[default]
    #[serde(other)]
    Error,
}

/// What the leader's checks have found. The record exists only while the weekly notice is on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageReport {
    /// The time at which the last check of all images began.
    pub weekly_at: Timestamp,
    /// The time at which the last check ended. It may have asked only for the images that had failed.
    pub checked_at: Timestamp,
    /// The time at which the next check is due.
    pub next_at: Timestamp,
    /// The images that are outdated, or could not be checked.
    pub images: Vec<ReportedImage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedImage {
    /// The image as a spec has it, with its tag and digest.
    pub image: String,
    /// Whether the last answer of the registry was another image. A check that fails leaves this as it is.
    pub is_outdated: bool,
    pub failure: Option<CheckFailure>,
}

/// Why the last check of an image has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckFailure {
    pub state: ImageState,
    /// The reason, which may quote the registry.
    pub detail: String,
    /// The number of checks in a row that have failed.
    pub count: u32,
}

impl ImageState {
    /// Returns whether the registry should have been asked, and has given no digest.
    pub const fn is_failure(self) -> bool {
        self.is_transient() || matches!(self, Self::Denied | Self::Gone | Self::Error)
    }

    /// Returns whether a later check may succeed although nobody has changed anything.
    pub const fn is_transient(self) -> bool {
        matches!(self, Self::RateLimited | Self::Unreachable)
    }
}

impl ImageReport {
    pub const KEY: &'static str = "report";

    pub fn find(&self, image: &str) -> Option<&ReportedImage> {
        self.images.iter().find(|reported| reported.image == image)
    }

    /// Returns a number that is 0 until the first weekly check after `since`, and grows with each weekly check.
    pub fn weeks_after(&self, since: Timestamp) -> u32 {
        let weeks = self.weekly_at.0.saturating_sub(since.0).div_ceil(WEEK_MS);
        u32::try_from(weeks).unwrap_or(u32::MAX)
    }
}

impl Record for ImageReport {
    const KIND: &'static str = " skep.image-report";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}
