//! What entry nodes report of their visits. A *visit* requests a route's probed path from one task, and follows the
//! redirects that stay within the route.

use serde::{Deserialize, Serialize};

/// The feature level from which the shim of an entry node makes the rounds of visits that a deploy asks for.
pub const LEVEL: u32 = 7;

/// How a visit has ended. Each number is the status of the last answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VisitOutcome {
    /// No page was requested, because of `skep.probe=off` or `scheme=h2c`, and the task has taken the connection.
    Connected,
    /// The answer is none of those below. It may refuse the visitor, as 401 does.
    Page(u16),
    NotFound,
    /// The answer is a redirect that the visit does not follow.
    Redirect(u16),
    /// The redirects keep leading to the same path.
    Loop(u16),
    ServerError(u16),
    /// The request has timed out, although the task has answered a second, trivial request.
    Stalled,
    /// The task accepts connections, and answers nothing.
    Silent,
    /// The connection has failed, or has ended without an HTTP response.
    #[serde(other)]
    Closed,
}

impl VisitOutcome {
    /// Returns the outcome of a visit that ends with this status.
    pub const fn of_status(status: u16) -> Self {
        match status {
            301..=303 | 307 | 308 => Self::Redirect(status),
            404 => Self::NotFound,
            _ if is_server_error(status) => Self::ServerError(status),
            _ => Self::Page(status),
        }
    }

    pub const fn is_good(self) -> bool {
        matches!(self, Self::Connected | Self::Page(_) | Self::NotFound | Self::Redirect(_))
    }

    pub const fn status(self) -> Option<u16> {
        match self {
            Self::Page(status) | Self::Redirect(status) | Self::Loop(status) | Self::ServerError(status) => {
                Some(status)
            }
            Self::NotFound => Some(404),
            Self::Connected | Self::Stalled | Self::Silent | Self::Closed => None,
        }
    }

    /// Says what the site or task does, as a predicate such as `answers 502`.
    pub fn text(self) -> String {
        match (self, self.status()) {
            (Self::Connected, _) => "takes connections".to_owned(),
            (Self::Loop(_), _) => "redirects in a loop".to_owned(),
            (_, Some(status)) => format!("answers {status}"),
            (_, None) => "does not answer".to_owned(),
        }
    }
}

/// What one entry node has found of one route, during a round of visits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoundVisit {
    pub round: u64,
    /// The best outcome of the route's tasks. `None` until the visits that have begun in this round show it.
    pub outcome: Option<VisitOutcome>,
}

/// Says what the visits have found of a task that gets no visitors. Either it is not healthy, or it has had no good visit
/// while another task works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Withheld {
    /// The outcome of the newest visit. `None` until the first has ended.
    pub outcome: Option<VisitOutcome>,
    /// Whether the visits have failed for [`LASTING_MS`].
    pub has_lasted: bool,
}

/// How long the visits to a new task may fail, from the moment at which the task first answers.
pub const LASTING_MS: u64 = 30_000;

/// Whether the status shows a failure of the server. 501 and 505 are no failures, because a working server also uses
/// them to refuse a method or a version (RFC 9110, section 15.6).
pub const fn is_server_error(status: u16) -> bool {
    matches!(status, 500 | 502..=504 | 506..=599)
}

/// Whether a visit that fails with this status, or without any, may have met a program that is still starting. These are
/// the answers of a proxy without a backend, and of a server that is not ready (RFC 9110, section 15.6).
pub const fn suggests_start(status: Option<u16>) -> bool {
    matches!(status, None | Some(502..=504))
}
