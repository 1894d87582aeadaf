//! Ends a request with an answer, a refusal, a cancellation or a timeout. Decides whether the caller gets a definite
//! refusal or `Unknown`.

use super::*;
use skep_base::types::api::FORGOTTEN;
use skep_base::types::map::{self, MapWrite};
use skep_base::types::workload::wire::{NodeReport, WorkloadWrite, WorkloadWriteRequest};

impl<S: Responder> Requests<S> {
    pub(super) fn on_timer(&mut self, now: Instant, key: Key, effects: &mut Vec<Effect>) {
        let Some(pending) = self.requests.get(&key) else { return };
        if pending.incoming.deadline > now {
            if let Phase::Dialling(token, order, until) = &pending.phase
                && *until <= now
            {
                let token = *token;
                let status = unreachable_joiner(order, "nothing answered in time");
                self.tokens.remove(&token);
                effects.push(Effect::Abandon { token });
                self.refuse(key, status, effects);
            }
            return;
        }
        let changes = routes::route(pending.incoming.call).changes;
        let waits_for_leader = matches!(pending.phase, Phase::Held(_) | Phase::Gathered | Phase::Reading(_));
        let known_cause = if waits_for_leader { self.leadership.no_majority.as_ref() } else { None };
        // Count a request that may have reached the leader as still under way: its forwarded call may have timed out
        // just before the request itself.
        let was_passed_on = pending.in_doubt && self.leadership.leader.is_some();
        let under_way =
            was_passed_on || matches!(pending.phase, Phase::Proposed { .. } | Phase::Ordered(_) | Phase::Forwarded(..));
        let status = if changes && under_way {
            Status::new(Code::Unknown, "the request timed out before an answer came")
        } else if let Some(cause) = known_cause {
            Status::new(Code::DeadlineExceeded, &*cause.message).with_hint(&*cause.hint)
        } else {
            let leader = "`skep status` shows whether a leader is known";
            let (message, hint) = match pending.phase {
                Phase::Held(_) => ("the request timed out waiting for a leader", leader),
                Phase::Gathered | Phase::Reading(_) => {
                    ("the request timed out waiting for the leader to confirm the read", leader)
                }
                Phase::Long => {
                    ("the request timed out behind other long requests", "give it more time: `--timeout 30s`")
                }
                Phase::Queued(_) => {
                    ("the request timed out behind other changes to the object", "give it more time: `--timeout 30s`")
                }
                _ => ("the request timed out", leader),
            };
            Status::new(Code::DeadlineExceeded, message).with_hint(hint)
        };
        self.abandon(key, effects);
        let lock = self.release_lock(key);
        self.refuse(key, status, effects);
        self.resume_waiters(now, lock, effects);
    }

    pub(super) fn on_cancelled(&mut self, now: Instant, stream: StreamId, effects: &mut Vec<Effect>) {
        if let Some(key) = self.by_stream.get(&stream).copied() {
            self.abandon(key, effects);
            let lock = self.release_lock(key);
            self.remove(key);
            self.resume_waiters(now, lock, effects);
        } else {
            self.streams.cancel(stream);
        }
    }

    /// Tells the network that the reply a request waits for is no longer wanted.
    fn abandon(&mut self, key: Key, effects: &mut Vec<Effect>) {
        if let Some(Phase::Forwarded(token, _) | Phase::Dialling(token, ..)) =
            self.requests.get(&key).map(|pending| &pending.phase)
        {
            effects.push(Effect::Abandon { token: *token });
        }
    }

    pub(super) fn finish_answered(&mut self, key: Key, body: Bytes, effects: &mut Vec<Effect>) {
        if let Some(pending) = self.remove(key) {
            effects.push(Effect::Answer { stream: pending.incoming.stream, body });
        }
    }

    /// Refuses with a definite status, which holds whatever earlier attempts at the request did.
    pub(super) fn finish_refused(&mut self, key: Key, mut status: Status, effects: &mut Vec<Effect>) {
        if let Some(pending) = self.remove(key) {
            // An earlier attempt may have taken effect. On a plain `FORGOTTEN`, the client would consider its change id
            // unused and repeat the write under a new id.
            if pending.in_doubt && status.is_forgotten_write() {
                status.message = format!("an answer was lost, and {FORGOTTEN}");
            }
            if pending.in_doubt && may_overtake_refusal(pending.incoming.call, &pending.incoming.body, &status) {
                status = unknown(&pending.incoming, &status);
            }
            effects.push(Effect::Refuse { stream: pending.incoming.stream, status });
        }
    }

    /// Refuses with a status that describes only the last attempt. If an earlier attempt may have taken effect, the
    /// caller gets `Unknown` instead.
    pub(super) fn refuse(&mut self, key: Key, status: Status, effects: &mut Vec<Effect>) {
        let Some(pending) = self.requests.get(&key) else { return };
        let says_nothing_was_done = match status.code {
            Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted => true,
            // Every attempt at a join first dials the joining node. If that dial fails, an earlier attempt may still
            // have added the node.
            Code::FailedPrecondition => pending.incoming.call == Call::Join,
            _ => false,
        };
        let ours = status.code == Code::Unknown && status.hint.is_empty() && !status.hopeless;
        let status = if ours || (pending.in_doubt && says_nothing_was_done) {
            unknown(&pending.incoming, &status)
        } else {
            status
        };
        self.finish_refused(key, status, effects);
    }

    /// Removes a request with its timers, token and index entries.
    pub(super) fn remove(&mut self, key: Key) -> Option<Pending> {
        self.unhold(key);
        if let Some(Phase::Dialling(_, _, until)) = self.requests.get(&key).map(|pending| &pending.phase) {
            self.drop_timer(*until, key);
        }
        let pending = self.requests.remove(&key)?;
        self.strangers -= usize::from(pending.by.is_stranger());
        self.by_stream.remove(&pending.incoming.stream);
        self.timers.remove(&(pending.incoming.deadline, key));
        match pending.phase {
            Phase::Proposed { token, .. }
            | Phase::Ordered(token)
            | Phase::Forwarded(token, _)
            | Phase::Dialling(token, ..) => {
                self.tokens.remove(&token);
            }
            Phase::Queued(object) => self.leave_queue(object, key, pending.incoming.body.len()),
            Phase::Deciding | Phase::Long | Phase::Held(_) | Phase::Gathered | Phase::Reading(_) => {}
        }
        Some(pending)
    }

    /// Removes a timer, unless it coincides with the request's deadline.
    pub(super) fn drop_timer(&mut self, at: Instant, key: Key) {
        if self.requests.get(&key).is_some_and(|pending| pending.incoming.deadline != at) {
            self.timers.remove(&(at, key));
        }
    }
}

pub(super) fn overloaded(what: &str) -> Status {
    Status::new(Code::ResourceExhausted, format!("this manager is busy: too many {what}"))
        .with_hint("try again in a moment")
}

/// Whether `body` is a write to a map, of which an earlier attempt may still take effect after this refusal.
pub fn may_overtake_refusal(call: Call, body: &[u8], status: &Status) -> bool {
    // The write of a task that has just ended may still be in the log.
    let is_about_task = call == Call::Report && matches!(status.code, map::REVOKED | Code::PermissionDenied);
    map_write(call, body).is_some_and(|write| is_about_task || write.may_overtake_refusal(status.code))
}

/// Returns the write to a map that a client or a task's node makes with this call, if it is one.
pub(super) fn map_write(call: Call, body: &[u8]) -> Option<MapWrite> {
    if call == Call::Write
        && let Ok(WorkloadWriteRequest { write: WorkloadWrite::Map(write), .. }) = envelope::decode_v2(body)
    {
        return Some(write);
    }
    if call == Call::Report
        && let Ok(NodeReport::WriteMap { write, .. }) = envelope::decode_v2(body)
    {
        return Some(write);
    }
    None
}

const UNREACHABLE: &str = "the managers cannot reach the new manager at";

/// Whether `message` refuses a join because the leader could not connect back to the joiner. Such a join had no effect.
/// Leaders of all versions say so only in the message, so the words never change.
pub fn is_unreachable_joiner(message: &str) -> bool {
    message.starts_with(UNREACHABLE)
}

pub(super) fn unreachable_joiner(order: &Order, why: &str) -> Status {
    let addr = match order {
        Order::Join { addr, .. } => addr.as_str(),
        _ => "",
    };
    Status::new(Code::FailedPrecondition, format!("{UNREACHABLE} {addr}: {why}"))
        .with_hint("start it with `--advertise HOST:PORT`, an address that every manager reaches, and open that port")
}

/// Builds the `Unknown` status for a request, with a hint on how to learn the outcome.
fn unknown(request: &Incoming, why: &Status) -> Status {
    let (message, hint) = unknown_texts(request, why);
    Status { code: Code::Unknown, message, hint, hopeless: why.hopeless }
}

fn unknown_texts(request: &Incoming, why: &Status) -> (String, String) {
    if request.call == Call::Write
        && let Ok(write) = envelope::decode::<WriteRequest>(&request.body, request.body.len())
    {
        let id = write.change;
        let after = write.after;
        let message = format!("the outcome of change {id}, made after revision {after}, is not known: {}", why.message);
        let hint =
            format!("run the same command again with `--change-id {id}@{after}`: the change is applied at most once");
        return (message, hint);
    }
    let hint = if routes::route(request.call).repeatable {
        "try again: the same request is applied at most once"
    } else {
        "`skep members` and `skep raft status` show whether it was applied"
    };
    (format!("the outcome is not known: {}", why.message), hint.to_owned())
}
