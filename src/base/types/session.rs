//! What the managers and a node agree on about its session and its certificate.

use std::time::Duration;

use super::Status;
use super::workload::legacy::refusals::RefusalCause;

/// The default heartbeat period, as in SwarmKit.
pub const VOUCH: Duration = Duration::from_secs(5);

/// A worker that no manager has vouched for in this many rounds in a row is down. If its manager loses power, the worker
/// notices after 15 s and connects to another, whose next report may be a round away: 28 s in all.
pub const MISSED: u32 = 6;

/// A node that was granted a lease is not marked down for so long, also by the next leader. It does not depend on the heartbeat
/// period, which can be shortened while a lease lasts.
pub const LEASE: Duration = Duration::from_secs(3);

/// The message of the status that [`is_forgotten`] recognises.
pub const FORGOTTEN: &str = "the request is too old to tell whether it was carried out";

/// Whether a certificate request is too old for its outcome to be known. Repeating it with the same id cannot succeed.
pub fn is_forgotten(status: &Status) -> bool {
    RefusalCause::of(status) == Some(RefusalCause::ForgottenRequest)
}
