//! Reads and follows the history of events.

use std::ops::ControlFlow;
use std::time::Duration;

use super::streams::of_manager;
use super::{Client, ClientError, Retries};
use crate::stream::unexpected;
use skep_base::sys::time::monotonic;
use skep_base::types::Code;
use skep_base::types::event::{Event, Gap, Item, Query, Reading, Reply};
use skep_base::types::workload::stream::{Message, Request};

impl Client {
    /// Calls `each` until it breaks or the query is answered. Needs no leader.
    ///
    /// A broken connection is opened again, to any manager of the client, for `timeout` after the break. No event is then
    /// missed or repeated.
    #[doc(hidden)]
    pub fn events(
        &mut self,
        query: &Query,
        timeout: Duration,
        mut each: impl FnMut(Item) -> ControlFlow<()>,
    ) -> Result<(), ClientError> {
        let mut progress = Progress::new(query);
        let mut retry = None;
        loop {
            let mut has_answered = false;
            let request = Request::Events(serde_json::json!(progress.reading).to_string());
            let result = self.dialer().request(request, timeout).and_then(|stream| {
                loop {
                    let reply = match stream.receive().map_err(of_manager)? {
                        Message::Json(json) => {
                            serde_json::from_slice::<Reply>(json.as_bytes()).map_err(|_| unexpected())?
                        }
                        Message::Done => return Ok(()),
                        _ => return Err(unexpected()),
                    };
                    has_answered |= !matches!(reply, Reply::Gap(_));
                    if progress.take(reply).is_some_and(|item| each(item).is_break()) {
                        return Ok(());
                    }
                }
            });
            let Err(status) = result else { return Ok(()) };
            retry.take_if(|_| has_answered);
            let (retries, deadline) = retry.get_or_insert_with(|| (Retries::default(), monotonic() + timeout));
            let is_transient = status.code.is_transient() || status.code == Code::DeadlineExceeded;
            if !is_transient {
                return Err(ClientError::Refused(status));
            } else if !retries.wait(*deadline) {
                return Err(ClientError::Unreachable(status));
            }
        }
    }

    /// From the oldest.
    #[doc(hidden)]
    pub fn last_events(&mut self, service: &str, count: u32, timeout: Duration) -> Result<Vec<Event>, ClientError> {
        let query = Query { service: Some(service.to_owned()), limit: Some(count), ..Query::default() };
        let mut events = Vec::new();
        self.events(&query, timeout, |item| {
            if let Item::Event(event) = item {
                events.push(event);
            }
            ControlFlow::Continue(())
        })?;
        Ok(events)
    }
}

/// How far a read has come, as the request that continues it.
struct Progress {
    reading: Reading,
    is_caught_up: bool,
    /// The last gaps, which the next manager may name again.
    gaps: Vec<Gap>,
}

impl Progress {
    fn new(query: &Query) -> Self {
        Self { reading: Reading { query: query.clone(), ..Reading::default() }, is_caught_up: false, gaps: Vec::new() }
    }

    fn take(&mut self, reply: Reply) -> Option<Item> {
        match reply {
            Reply::Event(event) => {
                let position = self.reading.after.get_or_insert_default();
                position.pass(&event);
                if !self.is_caught_up {
                    // The stored events come in order, so the earlier ones were sent or left out by the limit.
                    for ring in &mut position.0 {
                        ring.floor = event.order.saturating_sub(1);
                    }
                    self.reading.gaps_since = Some(event.time);
                }
                Some(Item::Event(*event))
            }
            Reply::Gap(gap) if self.gaps.contains(&gap) => None,
            Reply::Gap(gap) => {
                self.gaps.truncate(MAX_GAPS);
                self.gaps.insert(0, gap.clone());
                Some(Item::Gap(gap))
            }
            Reply::CaughtUp(position, time) => {
                self.reading.after = Some(*position);
                self.reading.gaps_since = Some(time);
                (!std::mem::replace(&mut self.is_caught_up, true)).then_some(Item::CaughtUp)
            }
        }
    }
}

const MAX_GAPS: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::Timestamp;

    fn event(run: u64, sequence: u64, order: u64) -> Event {
        Event { run, sequence, order, ..Event::default() }
    }

    fn lacks<const N: usize>(progress: &Progress, events: [Event; N]) -> [bool; N] {
        events.map(|event| progress.reading.after.as_ref().is_none_or(|after| after.lacks(&event)))
    }

    #[test]
    fn a_read_that_breaks_among_the_stored_events_continues_after_the_last() {
        let mut progress = Progress::new(&Query { limit: Some(3), ..Query::default() });
        progress.take(Reply::Event(Box::new(event(1, 5, 50))));
        let events = [event(2, 1, 49), event(1, 5, 50), event(2, 2, 50), event(1, 6, 51)];
        assert_eq!(lacks(&progress, events), [false, false, true, true]);
    }

    #[test]
    fn a_follower_still_wants_an_older_event_that_is_copied_late_and_is_told_nothing_twice() {
        let mut progress = Progress::new(&Query { follow: true, ..Query::default() });
        let replies = || [Reply::Gap(Gap::default()), Reply::CaughtUp(Box::default(), Timestamp(1))];
        assert_eq!(
            replies().map(|reply| progress.take(reply)),
            [Some(Item::Gap(Gap::default())), Some(Item::CaughtUp)]
        );
        assert_eq!(replies().map(|reply| progress.take(reply)), [None, None]);
        progress.take(Reply::Event(Box::new(event(1, 5, 50))));
        assert_eq!(lacks(&progress, [event(2, 1, 49), event(1, 5, 50)]), [true, false]);
    }
}
