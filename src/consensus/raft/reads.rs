//! Linearizable reads: many share one ReadIndex round.
//!
//! A round answers only reads that arrived before it began. raft-rs silently drops a round when leadership moves or a
//! message is lost, so an unanswered round is retried with a new context. A context consists of a per-process nonce and
//! a counter, and is never reused.

use std::collections::VecDeque;
use std::time::Duration;

use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::time::Instant;
use skep_base::types::Index;

/// Identifies a request. The caller chooses it.
pub type Token = u64;

/// Maximum concurrent ReadIndex rounds: each costs a heartbeat to every peer.
const MAX_ROUNDS: usize = 4;

#[derive(Debug)]
struct Round {
    /// Every context sent for this round; an answer to any of them will do.
    contexts: Vec<u64>,
    sent: Instant,
    began: Instant,
    tokens: Vec<Token>,
}

/// The pending reads.
#[derive(Debug, Default)]
pub struct Reads {
    nonce: u64,
    counter: u64,
    /// Reads that are not yet in a round, with their arrival times.
    waiting: Vec<(Instant, Token)>,
    rounds: VecDeque<Round>,
    /// Confirmed rounds, each released once its read index is applied.
    confirmed: Vec<(Index, Round)>,
}

impl Reads {
    /// `nonce` must differ between processes that ever use the same raft id.
    pub fn new(nonce: u64) -> Self {
        Self { nonce, ..Self::default() }
    }

    /// Queues a read.
    pub fn add(&mut self, now: Instant, token: Token) {
        self.waiting.push((now, token));
    }

    /// Whether no read is pending.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of pending reads.
    pub fn len(&self) -> usize {
        let in_rounds: usize = self.rounds.iter().map(|round| round.tokens.len()).sum();
        let confirmed: usize = self.confirmed.iter().map(|(_, round)| round.tokens.len()).sum();
        self.waiting.len() + in_rounds + confirmed
    }

    /// Whether reads are waiting and another round is allowed.
    pub fn can_begin(&self) -> bool {
        !self.waiting.is_empty() && self.rounds.len() < MAX_ROUNDS
    }

    /// Returns the contexts of the ReadIndex requests to send now: one for all waiting reads, and one to retry each
    /// round that has been unanswered for `retry_after`.
    pub fn begin(&mut self, now: Instant, retry_after: Duration) -> Vec<Vec<u8>> {
        let mut contexts = Vec::new();
        for round in &mut self.rounds {
            if now.since(round.sent) >= retry_after {
                self.counter += 1;
                round.contexts.push(self.counter);
                round.sent = now;
                contexts.push(context(self.nonce, self.counter));
            }
        }
        if planted(Fault::LateReadInRound)
            && let Some(round) = self.rounds.back_mut()
        {
            round.tokens.extend(self.waiting.drain(..).map(|(_, token)| token));
        }
        if self.can_begin() {
            self.counter += 1;
            let waiting = std::mem::take(&mut self.waiting);
            let began = waiting.first().map_or(now, |(arrived, _)| *arrived);
            let tokens = waiting.into_iter().map(|(_, token)| token).collect();
            self.rounds.push_back(Round { contexts: vec![self.counter], sent: now, began, tokens });
            contexts.push(context(self.nonce, self.counter));
        }
        contexts
    }

    /// Records the read index that Raft returned for a context.
    pub fn confirm(&mut self, answered: &[u8], index: Index) {
        let place = self
            .rounds
            .iter()
            .position(|round| round.contexts.iter().any(|&counter| context(self.nonce, counter) == answered));
        if let Some(round) = place.and_then(|place| self.rounds.remove(place)) {
            self.confirmed.push((index, round));
        }
    }

    /// Reads that may be answered from a state at `applied`.
    pub fn ready(&mut self, applied: Index) -> Vec<Token> {
        let mut ready = Vec::new();
        self.confirmed.retain_mut(|(index, round)| {
            let keep = *index > applied;
            if !keep {
                ready.append(&mut round.tokens);
            }
            keep
        });
        ready
    }

    /// Removes and returns the reads older than `limit`. They may be waiting for a leader, for confirmation, or for
    /// entries that a partitioned manager does not receive. Their callers retry or have already given up.
    pub fn expire(&mut self, now: Instant, limit: Duration) -> Vec<Token> {
        let mut failed = Vec::new();
        self.waiting.retain(|(arrived, token)| {
            let keep = now.since(*arrived) < limit;
            if !keep {
                failed.push(*token);
            }
            keep
        });
        let mut is_young = |round: &mut Round| {
            let keep = now.since(round.began) < limit;
            if !keep {
                failed.append(&mut round.tokens);
            }
            keep
        };
        self.rounds.retain_mut(&mut is_young);
        self.confirmed.retain_mut(|(_, round)| is_young(round));
        failed
    }

    /// When the next retry of a round is due.
    pub fn next_retry(&self, retry_after: Duration) -> Option<Instant> {
        self.rounds.iter().map(|round| round.sent + retry_after).min()
    }
}

fn context(nonce: u64, counter: u64) -> Vec<u8> {
    let mut bytes = nonce.to_le_bytes().to_vec();
    bytes.extend_from_slice(&counter.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETRY: Duration = Duration::from_millis(300);

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn a_read_that_arrives_after_a_round_began_takes_a_later_one() {
        let mut reads = Reads::new(7);
        reads.add(at(0), 1);
        reads.add(at(0), 2);
        let first = reads.begin(at(0), RETRY);
        reads.add(at(0), 3);
        let second = reads.begin(at(1), RETRY);
        reads.confirm(&first[0], Index(5));
        assert_eq!((reads.ready(Index(4)), reads.ready(Index(5))), (vec![], vec![1, 2]));
        reads.confirm(&second[0], Index(5));
        assert_eq!((reads.ready(Index(5)), reads.len()), (vec![3], 0));
    }

    #[test]
    fn reads_that_find_all_rounds_taken_may_begin_when_one_is_over() {
        let mut reads = Reads::new(7);
        let begin = |reads: &mut Reads, token| {
            reads.add(at(0), token);
            reads.begin(at(0), RETRY)
        };
        let first = begin(&mut reads, 0);
        for token in 1..MAX_ROUNDS as u64 {
            assert_eq!(begin(&mut reads, token).len(), 1);
        }
        assert!(begin(&mut reads, 99).is_empty() && !reads.can_begin());
        reads.confirm(&first[0], Index(1));
        assert!(reads.can_begin());
        assert_eq!(reads.begin(at(0), RETRY).len(), 1);
        assert!(!reads.can_begin());
    }

    #[test]
    fn a_lost_round_is_begun_again_and_answers_once() {
        let mut reads = Reads::new(7);
        reads.add(at(0), 1);
        let first = reads.begin(at(0), RETRY);
        assert!(reads.begin(at(299), RETRY).is_empty());
        let again = reads.begin(at(300), RETRY);
        assert_ne!(first, again);
        reads.confirm(&first[0], Index(1));
        reads.confirm(&again[0], Index(2));
        assert_eq!((reads.ready(Index(2)), reads.len()), (vec![1], 0));
    }

    #[test]
    fn reads_are_given_up_wherever_they_wait() {
        let mut reads = Reads::new(7);
        reads.add(at(0), 1);
        let confirmed = reads.begin(at(0), RETRY);
        reads.confirm(&confirmed[0], Index(9));
        reads.add(at(0), 2);
        reads.begin(at(1), RETRY);
        reads.add(at(5), 3);
        let limit = Duration::from_millis(10);
        assert!(reads.expire(at(9), limit).is_empty());
        let mut failed = reads.expire(at(10), limit);
        failed.sort_unstable();
        assert_eq!(failed, [1, 2]);
        assert_eq!((reads.expire(at(15), limit), reads.len()), (vec![3], 0));
    }
}
