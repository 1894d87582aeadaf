//! Decides when a query goes to which server, and whose answer counts. Reads no clock and does no I/O.
//!
//! The first server that answers within [`PRECEDENCE`] wins, as with Docker's resolver: it may know private names that the
//! others deny. The next server is asked earlier than that, so that its answer is at hand before the client gives up.

use std::collections::BTreeMap;
use std::time::Duration;

use super::upstream::Upstream;
use skep_base::sys::time::Instant;

/// One forwarded query.
#[derive(Debug)]
pub struct Lookup {
    servers: Vec<(Upstream, Progress)>,
    began: Instant,
    patience: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Sends the query to the server with this index, perhaps again.
    Ask(usize),
    Wait,
    /// `None` if no server has a useful answer.
    Finish(Option<Vec<u8>>),
}

/// How the servers have behaved of late.
#[derive(Debug, Default)]
pub struct History {
    /// When each let its precedence pass, if it has not answered since.
    silent: BTreeMap<Upstream, Instant>,
    /// When each last answered within [`INTERVAL`].
    quick: BTreeMap<Upstream, Instant>,
}

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Unasked,
    Asked { first: Instant, last: Instant, count: u8 },
    Failed,
    Answered(Vec<u8>),
}

impl Lookup {
    pub fn new(servers: Vec<Upstream>, now: Instant, patience: Duration) -> Self {
        Self { servers: servers.into_iter().map(|it| (it, Progress::Unasked)).collect(), began: now, patience }
    }

    pub fn server(&self, index: usize) -> &Upstream {
        &self.servers[index].0
    }

    /// `None` if the server cannot be reached, or has no useful answer.
    pub fn on_result(&mut self, now: Instant, index: usize, answer: Option<Vec<u8>>, history: &mut History) {
        let (server, progress) = &mut self.servers[index];
        if let (Progress::Asked { first, .. }, Some(_)) = (&*progress, &answer) {
            history.silent.remove(server);
            if now < *first + INTERVAL {
                history.quick.insert(server.clone(), now);
            }
        }
        *progress = answer.map_or(Progress::Failed, Progress::Answered);
    }

    /// To be called until it says to wait, and again after each result and from time to time.
    pub fn step(&mut self, now: Instant, history: &mut History) -> Step {
        let is_over = now >= self.began + self.patience;
        let answered = self.servers.iter().position(|(_, progress)| matches!(progress, Progress::Answered(_)));
        let earlier = &self.servers[..answered.unwrap_or(self.servers.len())];
        let mut awaited = earlier.iter().filter(|(_, progress)| matches!(progress, Progress::Asked { .. }));
        if let Some(index) = answered {
            if is_over || now >= self.began + PRECEDENCE {
                history.silent.extend(awaited.map(|(server, _)| (server.clone(), now)));
            } else if awaited.any(|(server, _)| !history.is_silent(server, now)) {
                return self.repeat(now, history);
            }
            let Progress::Answered(answer) = &mut self.servers[index].1 else { unreachable!("it was found as such") };
            return Step::Finish(Some(std::mem::take(answer)));
        }
        let open = awaited.count();
        let next = earlier.iter().position(|(_, progress)| *progress == Progress::Unasked);
        let is_recent =
            |progress: &Progress| matches!(progress, Progress::Asked { first, .. } if now < *first + INTERVAL);
        match next {
            _ if is_over => Step::Finish(None),
            None if open == 0 => Step::Finish(None),
            Some(index) if !earlier.iter().any(|(_, progress)| is_recent(progress)) => {
                self.servers[index].1 = Progress::Asked { first: now, last: now, count: 1 };
                Step::Ask(index)
            }
            _ => self.repeat(now, history),
        }
    }

    /// A server that answers other queries quickly has probably dropped this one, as in a burst. A slow server is not asked
    /// again, which would make it slower.
    fn repeat(&mut self, now: Instant, history: &History) -> Step {
        for (index, (server, progress)) in self.servers.iter_mut().enumerate() {
            if let Progress::Asked { first, last, count } = progress
                && *count < MAX_SENDS
                && now >= *last + INTERVAL
                && history.quick.get(server).is_some_and(|time| time >= first)
            {
                *last = now;
                *count += 1;
                return Step::Ask(index);
            }
        }
        Step::Wait
    }
}

impl History {
    pub fn forget_old(&mut self, now: Instant) {
        self.silent.retain(|_, time| now < *time + MEMORY);
        self.quick.retain(|_, time| now < *time + MEMORY);
    }

    fn is_silent(&self, server: &Upstream, now: Instant) -> bool {
        self.silent.get(server).is_some_and(|time| now < *time + MEMORY)
    }
}

/// Docker's resolver waits as long for each server. A client waits five seconds for each of its two attempts.
pub const PRECEDENCE: Duration = Duration::from_secs(4);
pub const PATIENCE: Duration = Duration::from_secs(10);
/// Until the next server is asked, or the same one again.
const INTERVAL: Duration = Duration::from_secs(1);
const MEMORY: Duration = Duration::from_secs(60);
const MAX_SENDS: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy)]
    enum Server {
        AnswersAfter(u64),
        Refuses,
        Silent,
    }
    use Server::{AnswersAfter, Refuses, Silent};

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn lookup(count: usize, began_ms: u64) -> Lookup {
        let servers = (0..count).map(|index| Upstream::parse(&format!("192.0.2.{index}")).unwrap());
        Lookup::new(servers.collect(), at(began_ms), PATIENCE)
    }

    /// Returns whose answer the client gets, and after how many milliseconds.
    fn run(history: &mut History, began_ms: u64, servers: &[Server]) -> (Option<u8>, u64) {
        let mut lookup = lookup(servers.len(), began_ms);
        let mut results = BTreeMap::new();
        let mut ms = began_ms;
        loop {
            if let Some((index, answer)) = results.remove(&ms) {
                lookup.on_result(at(ms), index, answer, history);
            }
            match lookup.step(at(ms), history) {
                Step::Finish(answer) => return (answer.map(|bytes| bytes[0]), ms - began_ms),
                Step::Wait => ms += 1,
                Step::Ask(index) => match servers[index] {
                    AnswersAfter(delay_ms) => drop(results.insert(ms + delay_ms, (index, Some(vec![index as u8])))),
                    Refuses => drop(results.insert(ms, (index, None))),
                    Silent => {}
                },
            }
        }
    }

    #[track_caller]
    fn check(servers: &[Server], expected: (Option<u8>, u64)) {
        assert_eq!(run(&mut History::default(), 0, servers), expected);
    }

    #[test]
    fn a_slow_server_is_waited_for() {
        check(&[AnswersAfter(3000)], (Some(0), 3000));
        check(&[AnswersAfter(7000), Silent, Refuses], (Some(0), 7000));
        check(&[Silent], (None, 10_000));
    }

    #[test]
    fn the_first_server_has_precedence_for_four_seconds() {
        check(&[AnswersAfter(3500), AnswersAfter(1)], (Some(0), 3500));
        check(&[AnswersAfter(4500), AnswersAfter(1)], (Some(1), 4000));
        check(&[Silent, AnswersAfter(3500)], (Some(1), 4500));
        check(&[Silent, Silent, AnswersAfter(1)], (Some(2), 4000));
    }

    #[test]
    fn a_server_that_refuses_costs_no_time() {
        check(&[Refuses, Refuses, Refuses, AnswersAfter(5)], (Some(3), 5));
        check(&[Refuses, Refuses], (None, 0));
        check(&[], (None, 0));
    }

    #[test]
    fn a_silent_server_loses_its_precedence_until_it_answers_or_a_minute_has_passed() {
        let mut history = History::default();
        let mut first = |began_ms, server| run(&mut history, began_ms, &[server, AnswersAfter(1)]);
        assert_eq!(first(0, Silent), (Some(1), 4000));
        assert_eq!(first(10_000, Silent), (Some(1), 1001));
        assert_eq!(first(70_000, Silent), (Some(1), 4000));
        assert_eq!(first(80_000, AnswersAfter(10)), (Some(0), 10));
        assert_eq!(first(81_000, AnswersAfter(3000)), (Some(0), 3000));
    }

    #[test]
    fn a_query_is_repeated_only_to_a_server_that_answers_others_quickly() {
        let mut history = History::default();
        let mut lost = lookup(1, 0);
        assert_eq!([0, 1500].map(|ms| lost.step(at(ms), &mut history)), [Step::Ask(0), Step::Wait]);
        run(&mut history, 1500, &[AnswersAfter(10)]);
        let steps = [1600, 1700, 2600, 3600].map(|ms| lost.step(at(ms), &mut history));
        assert_eq!(steps, [Step::Ask(0), Step::Wait, Step::Ask(0), Step::Wait]);
    }
}
