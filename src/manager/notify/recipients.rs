//! Follows up the recipients that a mail server has refused while it took an e-mail for the others.
//!
//! A refusal for good is stored in the [`Delivery`], and is a finding until the server accepts that address again. After a
//! temporary refusal, such as greylisting (RFC 6647), the same e-mail is repeated to that recipient alone. Later e-mails
//! wait behind it, so that nobody hears of an alert's end before its beginning. The leader stores these queues in the
//! [`Delivery`] too, so that the next one goes on. Times whose names end in `_ms` are on the steady clock.

use std::collections::{BTreeMap, VecDeque};

use super::jobs::Refusal;
use super::message::Message;
use skep_base::types::Timestamp;
use skep_base::types::receiver::{DeferredMail, DeferredRecipient, Delivery, RefusedRecipient};

/// The e-mails that some recipients of one receiver still have to get, by address.
pub struct Deferrals(BTreeMap<String, Queue>);

/// The e-mails for one recipient. There is at least one.
struct Queue {
    /// The oldest comes first.
    messages: VecDeque<Message>,
    refused_since: Timestamp,
    /// The part of that wait which this manager has seen began then. A former leader has seen `earlier_ms` of it.
    refused_since_ms: u64,
    earlier_ms: u64,
    retry_at_ms: u64,
}

impl Queue {
    const fn new(now_ms: u64, now: Timestamp) -> Self {
        let retry_at_ms = now_ms + FIRST_PAUSE_MS;
        Self { messages: VecDeque::new(), refused_since: now, refused_since_ms: now_ms, earlier_ms: 0, retry_at_ms }
    }

    const fn waited_ms(&self, now_ms: u64) -> u64 {
        now_ms - self.refused_since_ms + self.earlier_ms
    }
}

impl Deferrals {
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Takes over the queues that a former leader has stored. `blank` is a message of the present time without content.
    pub fn restore(stored: &[DeferredRecipient], blank: &Message, now_ms: u64) -> Self {
        let mut queues = BTreeMap::new();
        for DeferredRecipient { address, since, mails } in stored.iter().filter(|it| !it.mails.is_empty()) {
            // Each leader tries at once, because the lead may move more often than the pause lasts.
            let earlier_ms = blank.now.0.saturating_sub(since.0);
            let mut queue = Queue { earlier_ms, retry_at_ms: now_ms, ..Queue::new(now_ms, *since) };
            for DeferredMail { id, time, entries, dropped, deploy } in mails.iter().cloned() {
                let deploy = deploy.map(Box::new);
                queue.messages.push_back(Message { id, now: time, entries, dropped, deploy, ..blank.clone() });
            }
            queues.insert(address.clone(), queue);
        }
        Self(queues)
    }

    pub fn to_store(&self) -> Vec<DeferredRecipient> {
        let mail = |message: &Message| DeferredMail {
            id: message.id,
            time: message.now,
            entries: message.entries.clone(),
            dropped: message.dropped,
            deploy: message.deploy.as_deref().cloned(),
        };
        let recipient = |(address, queue): (&String, &Queue)| DeferredRecipient {
            address: address.clone(),
            since: queue.refused_since,
            mails: queue.messages.iter().map(mail).collect(),
        };
        self.0.iter().map(recipient).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Leaves the recipients that wait for an earlier e-mail out of a new one. A test goes to everybody.
    pub fn hold_back(&self, message: Message) -> Message {
        if message.is_test { message } else { Message { not_to: self.0.keys().cloned().collect(), ..message } }
    }

    /// Returns the e-mail to repeat next, and when that is due.
    pub fn next(&self) -> Option<(Message, u64)> {
        let (address, queue) = self.0.iter().min_by_key(|(_, queue)| queue.retry_at_ms)?;
        let oldest = queue.messages.front()?.clone();
        Some((Message { only_to: Some(address.clone()), not_to: Vec::new(), ..oldest }, queue.retry_at_ms))
    }

    /// Takes note that the server has taken `message` for each recipient that was tried, except those of `refusals`.
    pub fn record(&mut self, message: &Message, refusals: &[Refusal], now_ms: u64, now: Timestamp) {
        if let Some(address) = &message.only_to {
            return self.record_repeat(address, refusals.iter().any(|refusal| refusal.is_temporary), now_ms, now);
        }
        if message.is_test {
            return;
        }
        let refused = refusals.iter().filter(|refusal| refusal.is_temporary).map(|refusal| &refusal.address);
        for address in refused.chain(&message.not_to) {
            let queue = self.0.entry(address.clone()).or_insert_with(|| Queue::new(now_ms, now));
            if queue.messages.len() == MAX_QUEUED {
                queue.messages.pop_front();
            }
            queue.messages.push_back(message.clone());
        }
    }

    /// Brings the delivery's list of refused recipients up to date after `message`. Call it after [`Self::record`].
    pub fn report(
        &self,
        delivery: &mut Delivery,
        message: &Message,
        refusals: &[Refusal],
        now_ms: u64,
        now: Timestamp,
    ) {
        delivery.refused.retain(|known| {
            !message.is_for(&known.address) || refusals.iter().any(|refusal| refusal.address == known.address)
        });
        for Refusal { address, answer, is_temporary } in refusals {
            let has_lasted = self.0.get(address).is_some_and(|queue| queue.waited_ms(now_ms) >= PATIENCE_MS);
            let is_known = delivery.refused.iter().any(|known| known.address == *address);
            if (!is_temporary || has_lasted) && !is_known && delivery.refused.len() < MAX_REFUSED {
                delivery.refused.push(RefusedRecipient {
                    address: address.clone(),
                    answer: answer.clone(),
                    since: now,
                });
            }
        }
    }

    fn record_repeat(&mut self, address: &str, is_deferred_again: bool, now_ms: u64, now: Timestamp) {
        let Some(queue) = self.0.get_mut(address) else { return };
        let waited_ms = queue.waited_ms(now_ms);
        if is_deferred_again {
            queue.retry_at_ms = now_ms + (waited_ms / 2).clamp(FIRST_PAUSE_MS, LONGEST_PAUSE_MS);
        } else {
            queue.messages.pop_front();
            queue.refused_since = now;
            queue.refused_since_ms = now_ms;
            queue.earlier_ms = 0;
        }
        if queue.messages.is_empty() || is_deferred_again && waited_ms >= GIVE_UP_MS {
            self.0.remove(address);
        }
    }
}

/// A temporary refusal becomes a finding after this time. Greylisting usually ends within five minutes.
const PATIENCE_MS: u64 = 15 * 60_000;
const GIVE_UP_MS: u64 = 24 * 3_600_000;
const FIRST_PAUSE_MS: u64 = 60_000;
const LONGEST_PAUSE_MS: u64 = 30 * 60_000;
const MAX_QUEUED: usize = 50;
/// Keeps the stored record small.
const MAX_REFUSED: usize = 8;
