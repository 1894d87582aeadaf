//! Follows up the recipients that a mail server has refused while it took an e-mail for the others.
//!
//! A refusal for good is stored in the [`Delivery`], and is a finding until the server accepts that address again. After a
//! temporary refusal, such as greylisting (RFC 6647), the same e-mail is repeated to those recipients alone. Only this
//! manager's memory holds these repeats. Times whose names end in `_ms` are on the steady clock.

use std::collections::VecDeque;

use super::jobs::Refusal;
use super::message::Message;
use skep_base::types::Timestamp;
use skep_base::types::receiver::{Delivery, RefusedRecipient};

/// The e-mails that some recipients of one receiver still have to get, from the oldest.
pub struct Deferrals(VecDeque<Deferral>);

struct Deferral {
    /// Its `only_to` has the recipients that are left.
    message: Message,
    first_refused_ms: u64,
    retry_at_ms: u64,
}

impl Deferrals {
    pub const fn new() -> Self {
        Self(VecDeque::new())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the e-mail to repeat next, and when that is due.
    pub fn next(&self) -> Option<(&Message, u64)> {
        let next = self.0.iter().min_by_key(|deferral| deferral.retry_at_ms)?;
        Some((&next.message, next.retry_at_ms))
    }

    /// Takes note that the server has taken `message` for all its recipients except those of `refusals`.
    pub fn record(
        &mut self,
        delivery: &mut Delivery,
        message: &Message,
        refusals: &[Refusal],
        now_ms: u64,
        wall_time: Timestamp,
    ) {
        let position = self.0.iter().position(|deferral| deferral.message.id == message.id);
        let earlier = position.and_then(|position| self.0.remove(position));
        let first_refused_ms = earlier.map_or(now_ms, |earlier| earlier.first_refused_ms);
        let waited_ms = now_ms - first_refused_ms;

        delivery.refused.retain(|known| {
            let was_tried = message.only_to.as_ref().is_none_or(|tried| tried.contains(&known.address));
            !was_tried || refusals.iter().any(|refusal| refusal.address == known.address)
        });
        for refusal in refusals {
            let is_lasting = !refusal.is_temporary || waited_ms >= PATIENCE_MS;
            let is_known = delivery.refused.iter().any(|known| known.address == refusal.address);
            if is_lasting && !is_known && delivery.refused.len() < MAX_REFUSED {
                let Refusal { address, answer, .. } = refusal.clone();
                delivery.refused.push(RefusedRecipient { address, answer, since: wall_time });
            }
        }

        let temporary = refusals.iter().filter(|refusal| refusal.is_temporary);
        let left: Vec<String> = temporary.map(|refusal| refusal.address.clone()).collect();
        if left.is_empty() || message.is_test || waited_ms >= GIVE_UP_MS {
            return;
        }
        if self.0.len() == MAX_DEFERRED {
            self.0.pop_front();
        }
        self.0.push_back(Deferral {
            message: Message { only_to: Some(left), ..message.clone() },
            first_refused_ms,
            retry_at_ms: now_ms + (waited_ms / 2).clamp(FIRST_PAUSE_MS, LONGEST_PAUSE_MS),
        });
    }
}

/// A temporary refusal becomes a finding after this time. Greylisting usually ends within five minutes.
const PATIENCE_MS: u64 = 15 * 60_000;
const GIVE_UP_MS: u64 = 24 * 3_600_000;
const FIRST_PAUSE_MS: u64 = 60_000;
const LONGEST_PAUSE_MS: u64 = 30 * 60_000;
const MAX_DEFERRED: usize = 50;
/// Keeps the stored record small.
const MAX_REFUSED: usize = 8;
