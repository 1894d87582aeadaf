//! Drives the `Requests` state machine: carries out its effects, and feeds it raft's replies.

use super::*;
use skep_base::codec::envelope;

/// The largest effects buffer that is kept for reuse. A completed ReadIndex round yields one effect for each waiting
/// read.
const EFFECTS_KEPT: usize = 256;

impl NodeHandler {
    /// Handles a request from the control socket or from another node.
    pub(super) fn take_request(&mut self, now: Instant, mut request: Incoming, by: Principal, out: &mut Outbox) {
        if request.call == Call::Diagnose {
            let answer = Answer::Diagnosis(Box::new(self.diagnose(now)));
            out.answer(request.stream, control::encode(&answer));
            return;
        }
        if self.member.is_none() {
            match self.joiner().answer(&request) {
                Ok(body) => out.answer(request.stream, body),
                Err(status) => out.refuse(request.stream, status),
            }
            return;
        }
        if request.call == Call::Query && Query::is_for_report(&request.body) {
            // Bypass the cache: a script may ask for the log position right after a write.
            self.refreshed = None;
        }
        if self.leadership.leader.is_none() && self.refreshed.is_none_or(|at| now.since(at) >= REPORT_TTL) {
            // Refusals state how long there has been no leader, so refresh that time.
            self.announce(now, out);
        }
        self.refresh(now);
        self.redial_after_renewal(now, out);
        let is_for_tasks = matches!(request.call, Call::Session | Call::Report) && envelope::is_v2(&request.body);
        if (request.call == Call::Issue || is_for_tasks) && request.caller == Caller::Local && !request.forwarded {
            // A caller on the control socket acts as this node when it asks for a certificate or for tasks. The leader
            // needs the node's identity.
            let node_id = self.identity.node_id;
            let cluster_id = self.identity.cluster_id;
            request.caller = Caller::Node { node_id, role: Role::Manager, cluster_id, expired: false };
        }
        match request.call {
            // A store that is months behind takes the key of an old disk for the current one.
            Call::Issue if matches!(by, Principal::Node { .. }) && !request.forwarded && self.is_catching_up() => {
                let status = Status::new(Code::Unavailable, "this manager is catching up with the others");
                return out.refuse(request.stream, status.with_hint("ask another manager"));
            }
            Call::Issue => self.note_refused_renewal(now, &request.caller),
            Call::Watch => self.watched.store(true, Relaxed),
            Call::Session if is_for_tasks => self.watched.store(true, Relaxed),
            Call::Admin => {
                let admin: Result<Admin, _> = skep_base::codec::envelope::decode(&request.body, request.body.len());
                if matches!((&admin, by), (Ok(Admin::Leave { .. }), Principal::User(_))) {
                    // A context names several managers, and any of them may be the one that answers.
                    let status = Status::new(Code::PermissionDenied, "a manager leaves only by its own socket");
                    return out.refuse(request.stream, status.with_hint("demote it with `skep node demote NODE`"));
                }
                if matches!(admin, Ok(Admin::Leave { .. })) && request.caller == Caller::Local {
                    self.stop.ask_to_leave(true);
                    self.leaving.insert(request.stream);
                }
                if matches!(admin, Ok(Admin::RotateDataKey)) && request.caller == Caller::Local && !request.forwarded {
                    self.rotate_data_key(&request, out);
                    return;
                }
            }
            _ => {}
        }
        self.step(out, |requests, effects| requests.request_by(now, request, by, effects));
        self.drain_backlog(now, out);
    }

    fn is_catching_up(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.store.revision() < self.peers_revision)
    }

    /// Passes a request to rotate the data key to the key manager's thread, because the net thread must not wait for
    /// the key file's sync. Concurrent requests are merged.
    fn rotate_data_key(&self, request: &Incoming, out: &mut Outbox) {
        if let Some(member) = &self.member {
            let _ = member.key_manager.try_send(key_manager::Order::RotateDataKey);
            out.answer(request.stream, control::encode(&Answer::Done));
        }
    }

    /// Passes an in-process request to the `Requests` state machine, like any other request.
    pub(super) fn ask(&mut self, now: Instant, ask: LocalRequest, out: &mut Outbox) {
        let LocalRequest { call, body, deadline, expired, reply } = ask;
        if self.member.is_none() {
            let status = Status::new(Code::Unavailable, "this manager is joining a swarm");
            // The caller may have timed out.
            let _ = reply.try_send(Err(status));
            return;
        }
        let number = self.own_token();
        let stream = StreamId { connection: IN_PROCESS, stream: number as u32 };
        let Identity { node_id, cluster_id, .. } = self.identity;
        let caller = Caller::Node { node_id, role: Role::Manager, cluster_id, expired };
        self.asking.insert(stream, reply);
        let addr = self.identity.advertise.clone();
        self.drive(now, Event::Request(Incoming { stream, caller, addr, forwarded: false, call, deadline, body }), out);
    }

    /// Steps the `Requests` state machine and carries out its effects until no event is left.
    pub(super) fn drive(&mut self, now: Instant, event: Event, out: &mut Outbox) {
        self.backlog.push_back(event);
        self.drain_backlog(now, out);
    }

    fn drain_backlog(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(event) = self.backlog.pop_front() {
            self.step(out, |requests, effects| requests.step(now, event, effects));
        }
    }

    fn step(&mut self, out: &mut Outbox, step: impl FnOnce(&mut Requests<Router>, &mut Vec<Effect>)) {
        let Some(member) = &mut self.member else { return };
        let mut effects = std::mem::take(&mut self.effects);
        step(&mut member.requests, &mut effects);
        for effect in effects.drain(..) {
            self.carry_out(effect, out);
        }
        // Reuse the buffer: every request needs one, and even a few effects are too large for the allocator's
        // cache.
        if effects.capacity() <= EFFECTS_KEPT {
            self.effects = effects;
        }
    }

    fn carry_out(&mut self, effect: Effect, out: &mut Outbox) {
        match effect {
            Effect::Answer { stream, body } if stream.connection == IN_PROCESS => self.answer_own(stream, Ok(body)),
            Effect::Refuse { stream, status } if stream.connection == IN_PROCESS => {
                self.answer_own(stream, Err(self.blame_lag(status)))
            }
            Effect::Answer { stream, body } => {
                if self.leaving.remove(&stream) {
                    self.stop.stop(Stopped::Removed);
                }
                out.answer(stream, body);
            }
            Effect::Parts { stream, bodies } => out.commands.push(Command::Parts { stream, bodies }),
            // The leader may turn this node away before it has answered. The forwarded request is then lost with the
            // link, but the node knows that it has left.
            Effect::Refuse { stream, .. } if self.leaving.contains(&stream) && self.stop.has_departed() => {
                self.leaving.remove(&stream);
                out.answer(stream, control::encode(&Answer::Done));
            }
            Effect::Refuse { stream, status } => {
                if self.leaving.remove(&stream) && self.leaving.is_empty() {
                    self.stop.ask_to_leave(false);
                }
                out.refuse(stream, self.blame_lag(status));
            }
            Effect::Propose { token, command } => {
                if !self.ask_raft(raft::Event::Propose { token, command }) {
                    let result = ProposalResult::NotProposed(NotProposed::Overloaded);
                    self.backlog.push_back(Event::Outcome { token, result });
                }
            }
            Effect::Read { token } => {
                if !self.ask_raft(raft::Event::Read { token }) {
                    self.backlog.push_back(Event::ReadFailed { token });
                }
            }
            Effect::Raft { token, order } => self.order(token, order),
            Effect::Forward { token, to, call, deadline_ms, forwarded, body } => {
                let forwarded = Some(forwarded);
                out.commands.push(Command::Call { token, to: Target::Node(to), call, deadline_ms, forwarded, body });
            }
            Effect::Abandon { token } => out.commands.push(Command::Abandon { token }),
            Effect::BackDial { token, node, addr } => {
                let body = skep_base::codec::envelope::encode(&()).into();
                out.commands.push(Command::Call {
                    token,
                    to: Target::Address(node, addr),
                    call: Call::Health,
                    deadline_ms: OWN_DEADLINE_MS,
                    forwarded: None,
                    body,
                });
            }
            Effect::Elsewhere(request) if matches!(request.call, Call::Report | Call::Issue) => {
                self.hold_claim(request, out);
            }
            Effect::Elsewhere(request) if request.call != Call::Snapshot => self.serve_workload(&request, out),
            Effect::Elsewhere(request) => self.serve_snapshot(&request, out),
        }
    }

    /// Gives the cause of a timeout on a manager that is behind. Its reads wait for entries that do not come.
    fn blame_lag(&self, status: Status) -> Status {
        if status.code == Code::DeadlineExceeded
            && self.leadership.leader.is_some()
            && let Some(cause) = self.raft.lags().own
        {
            let manager = format!("manager {}", self.identity.hostname);
            let message = format!("the request timed out: {}", cause.summary(&manager));
            return Status { message, hint: cause.hint().to_owned(), ..status };
        }
        status
    }

    /// Queues a request for raft. Returns false if the queue is full.
    pub(super) fn ask_raft(&mut self, event: raft::Event) -> bool {
        self.raft_waits = true;
        self.raft.request(event)
    }

    pub(super) fn wake_raft(&mut self) {
        if std::mem::take(&mut self.raft_waits) {
            self.raft.turn_before_log();
        }
    }

    fn answer_own(&mut self, stream: StreamId, result: Result<Bytes, Status>) {
        if let Some(reply) = self.asking.remove(&stream) {
            // The caller may have timed out.
            let _ = reply.try_send(result);
        }
    }

    pub(super) fn order(&mut self, token: u64, order: Order) {
        let alone = self.leadership.leader.is_none();
        if alone && matches!(order, Order::Leave { node_id, force: true, .. } if node_id == self.identity.node_id) {
            // Without a leader, a forced leave is only local: the other managers still count this one as a member.
            let result = Ok(control::encode(&Answer::Done));
            self.backlog.push_back(Event::RaftResult { token, result });
            return;
        }
        if !self.ask_raft(raft::Event::Order { token, order }) {
            let status = Status::new(Code::Unavailable, "too many requests wait for raft").with_hint("try again");
            self.backlog.push_back(Event::RaftResult { token, result: Err(status) });
        }
    }

    pub(super) fn raft_replies(&mut self, now: Instant, replies: Vec<raft::Reply>, out: &mut Outbox) {
        for reply in replies {
            match reply {
                raft::Reply::NotLeader(token) => {
                    let result = ProposalResult::NotProposed(NotProposed::NotLeader);
                    self.drive(now, Event::Outcome { token, result }, out);
                }
                raft::Reply::Overloaded(token) => {
                    let result = ProposalResult::NotProposed(NotProposed::Overloaded);
                    self.drive(now, Event::Outcome { token, result }, out);
                }
                raft::Reply::Refused(token, status) => {
                    self.drive(now, Event::Outcome { token, result: ProposalResult::Refused(status) }, out);
                }
                raft::Reply::Lost(token) => {
                    self.drive(now, Event::Outcome { token, result: ProposalResult::Lost }, out);
                }
                raft::Reply::Uncertain(token) => {
                    self.drive(now, Event::Outcome { token, result: ProposalResult::Uncertain }, out);
                }
                raft::Reply::ReadReady(tokens) => {
                    for token in tokens {
                        self.drive(now, Event::ReadReady { token }, out);
                    }
                }
                raft::Reply::ReadFailed(tokens) => {
                    for token in tokens {
                        self.drive(now, Event::ReadFailed { token }, out);
                    }
                }
                raft::Reply::Order(token, _) if token >= FIRST_OWN_TOKEN => self.end_move_report(now),
                raft::Reply::Order(token, result) => {
                    let result = match result {
                        OrderResult::Done(answer) => Ok(control::encode(&answer)),
                        OrderResult::Refused(status) => Err(status),
                        OrderResult::Uncertain => {
                            let message = "leadership moved while the request was in the log: it may still be applied";
                            Err(Status::new(Code::Unknown, message)
                                .with_hint("check with `skep members`, then try again"))
                        }
                        OrderResult::Again => {
                            Err(Status::new(Code::Unavailable, "leadership moved; nothing was done")
                                .with_hint("try again"))
                        }
                    };
                    self.drive(now, Event::RaftResult { token, result }, out);
                }
            }
        }
    }
}
