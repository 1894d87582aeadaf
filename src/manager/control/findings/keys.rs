//! Announces the keys of users that expire.
//!
//! All users share one finding, so that old keys cannot take the room of the alerts about failures. Only its detail
//! names them, because a viewer may not list the users.

use std::cmp::Reverse;

use super::round::Round;
use crate::records;
use skep_base::sys::order::Order as _;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::user::User;

/// Adds the verdict on the keys of all users.
pub(super) fn judge(round: &mut Round<'_>) {
    let wall_ms = round.clock.wall_ms();
    let mut due = Vec::new();
    for user in records::list::<User>(round.state) {
        // A key for a single day is meant to expire.
        if user.ttl_ms.is_some_and(|ttl_ms| ttl_ms <= DAY_MS) {
            continue;
        }
        round.wake_for_aging();
        // A key that was meant to live for a week is not announced on its first day.
        let notice_ms = user.ttl_ms.map_or(NOTICE_MS, |ttl_ms| NOTICE_MS.min(ttl_ms / 4));
        if user.expires.0.saturating_sub(wall_ms) <= notice_ms {
            due.push(user);
        }
    }
    due.order_by_key(|user| Reverse(user.expires));
    let finding = due.iter().take(MAX_NAMED).map(|user| describe(user, wall_ms)).reduce(Finding::and);
    round.conclude_undated(FindingKey::UserKeys, finding);
}

fn describe(user: &User, wall_ms: u64) -> Finding {
    let has_expired = user.expires.0 <= wall_ms;
    let summary = if has_expired { "a user's key has expired" } else { "a user's key expires soon" };
    let hint =
        "`skep user ls` shows whose; `skep user renew NAME` makes a new key, and `skep user rm NAME` removes the user";
    let verb = if has_expired { "expired" } else { "expires" };
    let mut finding = Finding::new(Cause::KeyExpires, Subject::default(), summary.to_owned(), hint.to_owned());
    finding.detail = format!("the key of user {} {verb} on {:.10}", user.name, user.expires.to_string());
    finding.named(&format!("{verb}/{}", user.id))
}

const DAY_MS: u64 = 86_400_000;
const NOTICE_MS: u64 = 30 * DAY_MS;
const MAX_NAMED: usize = 10;
