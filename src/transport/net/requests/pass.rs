//! One attempt (pass) at a request: routes the request, asks the [`Responder`], and starts the resulting step.
//!
//! A retry begins a new pass. The request remembers whether an earlier pass may have taken effect.

use super::end::map_write;
use super::*;

/// The most open sessions of one node. The limit allows for stale ones: a session whose connection broke silently stays
/// open until the loss is detected.
const SESSIONS_PER_NODE: usize = 8;

impl<S: Responder> Requests<S> {
    pub(super) fn on_request(&mut self, now: Instant, by: Principal, incoming: Incoming, effects: &mut Vec<Effect>) {
        let stream = incoming.stream;
        if self.by_stream.contains_key(&stream) || self.streams.contains(stream) {
            // The stream is already in use, so an answer would be mistaken for that of the earlier request.
            return;
        }
        if incoming.deadline <= now {
            let status = Status::new(Code::DeadlineExceeded, "the request timed out before it arrived");
            effects.push(Effect::Refuse { stream, status });
            return;
        }
        let of_stranger = usize::from(by.is_stranger());
        if self.requests.len() >= self.limits.requests
            || self.strangers + of_stranger > self.limits.strangers
            || matches!(by, Principal::User(_)) && self.is_half_full()
        {
            effects.push(Effect::Refuse { stream, status: overloaded("requests are under way") });
            return;
        }
        self.strangers += of_stranger;
        if incoming.call == Call::Write {
            self.read_throttle.write(now, stream.connection, self.tokens.len());
        }
        let key = self.next_key;
        self.next_key += 1;
        self.by_stream.insert(stream, key);
        self.timers.insert((incoming.deadline, key));
        let pending = Pending { incoming, by, phase: Phase::Deciding, attempt: 0, confirmed: false, in_doubt: false };
        self.requests.insert(key, pending);
        self.place(now, key, effects);
    }

    /// Users leave the other half to the nodes and the local socket.
    fn is_half_full(&self) -> bool {
        self.requests.len() >= self.limits.requests / 2
            || self.held.len() >= self.limits.held / 2
            || self.held_bytes >= self.limits.held_bytes / 2
    }

    /// Begins an attempt: serves the request locally or forwards it to the leader.
    pub(super) fn place(&mut self, now: Instant, key: Key, effects: &mut Vec<Effect>) {
        let leads = self.serves_as_leader();
        let Some(pending) = self.requests.get_mut(&key) else { return };
        pending.attempt = 0;
        match routes::route(pending.incoming.call).served {
            Served::Here => self.decide(now, key, effects),
            Served::Leader if leads => self.decide(now, key, effects),
            Served::Leader => {
                let call = pending.incoming.call;
                let body = pending.incoming.body.clone();
                self.forward(now, key, call, body, effects);
            }
        }
    }

    /// Forwards a call to the leader, or holds it until there is one.
    fn forward(&mut self, now: Instant, key: Key, call: Call, body: Bytes, effects: &mut Vec<Effect>) {
        let Some(pending) = self.requests.get_mut(&key) else { return };
        let leader = if pending.incoming.forwarded { None } else { self.leadership.leader };
        let Some(to) = leader.filter(|leader| *leader != self.node_id) else {
            return self.hold(now, key, now, effects);
        };
        let token = self.next_token;
        self.next_token += 1;
        pending.phase = Phase::Forwarded(token, to);
        let left_ms = pending.incoming.deadline.since(now).as_millis();
        let forwarded = Forwarded { caller: pending.incoming.caller.clone(), addr: pending.incoming.addr.clone() };
        self.tokens.insert(token, key);
        let deadline_ms = u32::try_from(left_ms).unwrap_or(u32::MAX).max(1);
        effects.push(Effect::Forward { token, to, call, deadline_ms, forwarded, body });
    }

    /// Decides a request now, or queues it if it is slow.
    pub(super) fn decide(&mut self, now: Instant, key: Key, effects: &mut Vec<Effect>) {
        let Some(pending) = self.requests.get_mut(&key) else { return };
        if self.service.takes_long(&pending.incoming, pending.confirmed) {
            pending.phase = Phase::Long;
            self.long.push_back(key);
        } else {
            self.decide_now(now, key, effects);
        }
    }

    /// Calls [`Responder::decide`] and executes the resulting step.
    pub(super) fn decide_now(&mut self, now: Instant, key: Key, effects: &mut Vec<Effect>) {
        let Some(pending) = self.requests.get_mut(&key) else { return };
        pending.phase = Phase::Deciding;
        let step = self.service.decide_for(&pending.incoming, pending.by, pending.attempt, pending.confirmed);
        self.follow(now, key, step, effects);
    }

    pub(super) fn follow(&mut self, now: Instant, key: Key, mut step: Step<S::Stream>, effects: &mut Vec<Effect>) {
        // Rebuild in a loop, to avoid recursion.
        while let Step::Rebuild = step {
            let Some(pending) = self.requests.get_mut(&key) else { return };
            if pending.attempt >= MAX_REBUILDS {
                let message = "update out of sequence: other writers kept changing the object";
                let status = Status::new(Code::Aborted, message).with_hint("run the command again");
                return self.finish_refused(key, status, effects);
            }
            pending.attempt += 1;
            step = self.service.decide_for(&pending.incoming, pending.by, pending.attempt, pending.confirmed);
        }
        let Some(pending) = self.requests.get_mut(&key) else { return };
        match step {
            Step::Answer(body) => self.finish_answered(key, body, effects),
            Step::Refuse(status) => self.finish_refused(key, status, effects),
            Step::RefuseIfConfirmed(status) if pending.confirmed => self.finish_refused(key, status, effects),
            Step::RefuseIfConfirmed(_) | Step::Barrier => self.gather(now, key, effects),
            Step::Propose(change) => self.propose(key, change, effects),
            Step::Raft(order) => self.order(now, key, order, effects),
            Step::Stream(source) => {
                let stream = pending.incoming.stream;
                // Sessions are long-lived, so they have their own limit and cannot crowd out watches, lists and
                // backups.
                let is_of_node = pending.incoming.call == Call::Session;
                let is_session = is_of_node && !self.service.is_watch(&source);
                let session_of = if is_session { pending.incoming.caller.node_id() } else { None };
                let sessions = self.streams.sessions();
                let most =
                    self.limits.streams / if is_of_node || matches!(pending.by, Principal::User(_)) { 2 } else { 1 };
                let refusal = match session_of {
                    Some(node) if self.streams.sessions_of(node) >= SESSIONS_PER_NODE => {
                        Some(overloaded("sessions of this node are open"))
                    }
                    Some(_) if sessions >= self.limits.sessions => {
                        let status = overloaded("nodes have their session here");
                        Some(status.with_hint("another manager may have room, see `skep members`"))
                    }
                    None if self.streams.len() - sessions >= most => Some(overloaded("streams are open")),
                    _ => None,
                };
                if let Some(status) = refusal {
                    return self.refuse(key, status, effects);
                }
                self.remove(key);
                self.streams.begin(stream, source, session_of);
            }
            Step::Elsewhere => {
                if let Some(pending) = self.remove(key) {
                    effects.push(Effect::Elsewhere(pending.incoming));
                }
            }
            Step::Rebuild => unreachable!("the loop above ends with another step"),
        }
    }

    /// Adds the request to the ReadIndex round that starts at the end of this iteration of the socket loop, unless the
    /// request is throttled.
    fn gather(&mut self, now: Instant, key: Key, effects: &mut Vec<Effect>) {
        if !self.knows_leader() {
            return self.hold(now, key, now, effects);
        }
        if let Some(pending) = self.requests.get_mut(&key) {
            pending.phase = Phase::Gathered;
            if self.read_throttle.read(now, &pending.incoming) && !self.service.takes_long(&pending.incoming, true) {
                self.read_throttle.hold(now, key);
            } else {
                self.gathered.push(key);
            }
        }
    }

    fn propose(&mut self, key: Key, change: Change, effects: &mut Vec<Effect>) {
        let object = change.written();
        // Only writes take the object's update lock. A node's other requests change its own object, which is
        // uncontended, and deciding one twice would count twice against the node's rate limit.
        let is_write =
            |request: &Incoming| request.call == Call::Write || map_write(request.call, &request.body).is_some();
        let is_queued = self.requests.get(&key).is_some_and(|pending| is_write(&pending.incoming));
        let lock = if is_queued { object_queue::changed(&change) } else { None };
        let bytes = self.commands.encode(&Command::Change(change));
        if bytes > MAX_CHANGE_BYTES {
            let message = format!("the change takes {bytes} bytes; the limit is {MAX_CHANGE_BYTES}");
            let status = Status::new(Code::InvalidArgument, message).with_hint("split it, or store less per object");
            return self.finish_refused(key, status, effects);
        }
        if let Some(lock) = lock
            && self.queue(key, lock, effects)
        {
            return;
        }
        let token = self.token(key);
        if let Some(pending) = self.requests.get_mut(&key) {
            pending.phase = Phase::Proposed { token, lock, object };
            self.locks.extend(lock.map(|object| (object, BTreeSet::new())));
        }
        effects.push(Effect::Propose { token, command: self.commands.take() });
    }

    pub(super) fn order(&mut self, now: Instant, key: Key, order: Order, effects: &mut Vec<Effect>) {
        if order != Order::Snapshot && !self.serves_as_leader() {
            let alone = matches!(order, Order::Leave { force: true, node_id, .. } if node_id == self.node_id);
            // A forced leave waits for a leader unless the majority is lost. Otherwise the other managers would keep
            // counting the departed one as a member.
            let hopeless = self.leadership.leader.is_none() && self.leadership.no_majority.is_some();
            if !(alone && hopeless) {
                let Some(pending) = self.requests.get(&key) else { return };
                let (call, body) = call_for(&order, &pending.incoming);
                return self.forward(now, key, call, body, effects);
            }
        }
        let token = self.token(key);
        let Some(pending) = self.requests.get_mut(&key) else { return };
        if let Order::Join { node_id: node, ref addr, .. } = order {
            let addr = addr.clone();
            let until = now + BACK_DIAL_TIMEOUT;
            pending.phase = Phase::Dialling(token, order, until);
            self.timers.insert((until, key));
            effects.push(Effect::BackDial { token, node, addr });
        } else {
            pending.phase = Phase::Ordered(token);
            effects.push(Effect::Raft { token, order });
        }
    }
}

/// Builds the call that forwards an administrative request to the leader. A leave must name the leaving manager, or the
/// leader would remove itself.
fn call_for(order: &Order, request: &Incoming) -> (Call, Bytes) {
    match *order {
        Order::Leave { node_id, force, .. } => (Call::Leave, envelope::encode(&LeaveRequest { node_id, force }).into()),
        _ => (request.call, request.body.clone()),
    }
}
