//! API versions, and their place in a path.

use std::fmt;

use crate::docker_model::error::{ApiError, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiVersion(u32, u32);

impl ApiVersion {
    /// A client of 1.52 misreads the answers of an older engine that are passed through: `docker system df` shows zeros.
    pub const CURRENT: Self = Self(1, 51);
    /// The first version with swarm mode.
    pub const OLDEST: Self = Self(1, 24);
    /// The first version that creates a container on more than one network.
    pub const SEVERAL_ENDPOINTS: Self = Self(1, 44);
    /// The first version of an engine that starts no container whose `NetworkMode` it cannot find.
    pub const CHECKS_NETWORK_MODE: Self = Self(1, 44);
    /// The last version whose start takes a `HostConfig`.
    pub const START_WITH_CONFIG: Self = Self(1, 23);

    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        Some(Self(numbers.next()??, numbers.next().unwrap_or(Some(0))?))
    }

    /// Splits `/v1.44/info` into the version and `/info`. A bare path has no version.
    pub fn split(path: &str) -> (Option<Self>, &str) {
        let versioned = || {
            let rest = path.strip_prefix("/v")?;
            let (version, rest) = rest.split_at(rest.find('/')?);
            Some((Some(Self::parse(version)?), rest))
        };
        versioned().unwrap_or((None, path))
    }

    /// Refuses in Docker's words, from which some clients read the supported version.
    pub fn check(self) -> Result<()> {
        let problem = match self {
            _ if self > Self::CURRENT => format!("new. Maximum supported API version is {}", Self::CURRENT),
            _ if self < Self::OLDEST => format!("old. Minimum supported API version is {}", Self::OLDEST),
            _ => return Ok(()),
        };
        Err(ApiError::invalid(format!("client version {self} is too {problem}")))
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.0, self.1)
    }
}
