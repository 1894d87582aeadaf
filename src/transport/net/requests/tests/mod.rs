//! Scripted tests: each step gives the machine an event, and compares its effects as text.
//!
//! This manager is node 1. Requests end 10 s after the start of the script. In effects, `s` is a stream and `t` a
//! token; both count from 1.

mod object_queue;
mod read_throttle;
mod streams;
mod writes;

use std::collections::VecDeque;

use super::*;
use crate::net::handler::ConnectionId;
use skep_base::codec::frame::INITIAL_CREDIT;
use skep_base::sys::metrics::Metrics;
use skep_base::types::Outcome;
use skep_base::types::api::{FORGOTTEN, Write};
use skep_base::types::{Caller, ChangeId, ClusterId, Kind, ObjectId, Refusal, Revision, Role, Timestamp};

/// A [`Responder`] whose behaviour is selected by the text of each request.
#[derive(Debug, Default)]
struct Scripted {
    /// The sizes in bytes of the parts that its streams will yield.
    parts: VecDeque<usize>,
    pulls: usize,
    /// The number of pulls that will return `Pull::Searching`.
    searches: usize,
    ends: bool,
    complete: bool,
    wake: Option<Instant>,
    /// Store changes match none of the streams.
    no_news: bool,
    /// The number of calls to `has_news`.
    shown: std::cell::Cell<usize>,
    can_wait: bool,
    news_can_wait: bool,
    holds: bool,
    /// An object was removed meanwhile.
    gone: bool,
}

impl Responder for Scripted {
    type Stream = ();
    type News = ();

    fn decide(&mut self, request: &Incoming, attempt: u32, confirmed: bool) -> Step<()> {
        let text = text(request);
        match text.as_str() {
            "read" if confirmed => Step::Answer("read".into()),
            "read" => Step::Barrier,
            "list" if !confirmed => Step::Barrier,
            "local" | "list" => Step::Answer(text.into()),
            "missing" => Step::RefuseIfConfirmed(Status::new(Code::NotFound, "missing")),
            "bad" => Step::Refuse(Status::new(Code::InvalidArgument, "bad")),
            "transfer" => Step::Raft(Order::Transfer { to: None }),
            "snapshot" => Step::Raft(Order::Snapshot),
            "leave" => Step::Raft(Order::Leave { node_id: NodeId(1), force: false, for_good: true }),
            "leave!" => Step::Raft(Order::Leave { node_id: NodeId(1), force: true, for_good: true }),
            "join" => Step::Raft(Order::Join { node_id: NodeId(9), addr: "new:1".to_owned() }),
            "watch" => Step::Stream(()),
            "elsewhere" => Step::Elsewhere,
            "huge" => Step::Propose(change(attempt, MAX_CHANGE_BYTES)),
            "update" | "another update" => Step::Propose(update(attempt, text.len() as u128)),
            "update what is gone" if self.gone => Step::Refuse(Status::new(Code::NotFound, "gone")),
            "update what is gone" => Step::Propose(update(attempt, 6)),
            // A write that needs a ReadIndex round before it is proposed.
            "written after a round" if confirmed => Step::Propose(change(attempt, 0)),
            "written after a round" => Step::Barrier,
            _ => Step::Propose(change(attempt, 0)),
        }
    }

    fn takes_long(&self, request: &Incoming, confirmed: bool) -> bool {
        confirmed && text(request) == "list"
    }

    fn ended(&mut self, _: &Incoming, attempt: u32, _: Option<ObjectId>, outcome: &Outcome) -> Step<()> {
        match outcome {
            Outcome::Committed(revision) => Step::Answer(format!("written at {revision} by attempt {attempt}").into()),
            Outcome::Refused(_) => Step::Rebuild,
            Outcome::Forgotten => {
                let mut status = Status::new(Code::Unknown, "forgotten").with_hint("look");
                status.hopeless = true;
                Step::Refuse(status)
            }
        }
    }

    fn is_word_of_every_leader(&self, status: &Status) -> bool {
        status.message == "wait for people"
    }

    fn holds(&self, (): &()) -> bool {
        self.holds
    }

    fn news(&mut self, may_wait: bool) -> Option<()> {
        (!(may_wait && self.news_can_wait)).then_some(())
    }

    fn has_news(&self, (): &(), (): &mut ()) -> bool {
        self.shown.set(self.shown.get() + 1);
        !self.no_news
    }

    fn can_wait(&self, (): &()) -> bool {
        self.can_wait
    }

    fn pull(&mut self, _: Instant, (): &mut (), room: usize) -> Pull {
        self.pulls += 1;
        match self.parts.front() {
            Some(size) if *size > room => Pull::Full,
            Some(_) => Pull::Part(vec![0; self.parts.pop_front().unwrap()].into()),
            None if self.searches > 0 => {
                self.searches -= 1;
                Pull::Searching
            }
            None if self.complete => Pull::Done,
            None if self.ends => Pull::End(Status::new(Code::OutOfRange, "too old")),
            None => Pull::Idle(self.wake.take()),
        }
    }
}

fn text(request: &Incoming) -> String {
    if request.call == Call::Write {
        let write: WriteRequest = envelope::decode(&request.body, 1000).unwrap();
        let Write::Remove { object, .. } = write.write else { panic!("tests write removals") };
        return object;
    }
    String::from_utf8(request.body.to_vec()).unwrap()
}

fn change(attempt: u32, bytes: usize) -> Change {
    let mut config = skep_base::types::object::Config::default();
    config.spec.data = vec![0; bytes];
    let operations = vec![skep_base::types::Operation::Create(skep_base::types::Object::from(config))];
    Change { id: ChangeId(attempt.into()), after: Revision(0), time: Timestamp(0), term: None, operations }
}

fn update(attempt: u32, object: u128) -> Change {
    let config = skep_base::types::object::Config { id: ObjectId(object), ..Default::default() };
    let operations = vec![Operation::Update(skep_base::types::Object::from(config))];
    Change { operations, ..change(attempt, 0) }
}

fn stream(number: u32) -> StreamId {
    StreamId { connection: ConnectionId(1), stream: number }
}

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn ask(number: u32, call: Call, text: &str) -> Event {
    let body = match call {
        Call::Write => {
            let write = Write::Remove { kind: Kind::Config, object: text.to_owned(), if_version: None };
            envelope::encode(&WriteRequest { change: ChangeId(35), after: Revision(7), write }).into()
        }
        _ => Bytes::from(text.to_owned().into_bytes()),
    };
    // `GetRoot` stands for the calls of anonymous callers.
    let caller = if call == Call::GetRoot { Caller::Anonymous } else { Caller::Local };
    let addr = String::new();
    let deadline = at(10_000);
    Event::Request(Incoming { stream: stream(number), caller, addr, forwarded: false, call, deadline, body })
}

/// A node asks for its session.
fn session(number: u32, node: u128) -> Event {
    let Event::Request(incoming) = ask(number, Call::Session, "watch") else { unreachable!() };
    let node_id = NodeId(node);
    let role = Role::Worker;
    let cluster_id = ClusterId(1);
    Event::Request(Incoming { caller: Caller::Node { node_id, role, cluster_id, expired: false }, ..incoming })
}

/// Like [`ask`], but forwarded by another manager.
fn passed_on(number: u32, call: Call, text: &str) -> Event {
    let Event::Request(incoming) = ask(number, call, text) else { unreachable!() };
    Event::Request(Incoming { forwarded: true, ..incoming })
}

fn leads(leader: u128) -> Event {
    Event::Leadership(Leadership { leader: Some(NodeId(leader)), serving: leader == 1, no_majority: None })
}

fn no_leader() -> Event {
    Event::Leadership(Leadership::default())
}

fn no_majority() -> Event {
    let mut status = Status::new(Code::Unavailable, "1 of 3 managers").with_hint("start them");
    status.hopeless = true;
    Event::Leadership(Leadership { no_majority: Some(status), ..Leadership::default() })
}

fn committed(token: Token, revision: u64) -> Event {
    Event::Outcome { token, result: ProposalResult::Applied(Outcome::Committed(Revision(revision))) }
}

fn conflict(token: Token) -> Event {
    let refusal = Refusal::OutOfSequence { kind: Kind::Config, id: ObjectId(1), found: Some(Revision(3)) };
    Event::Outcome { token, result: ProposalResult::Applied(Outcome::Refused(refusal)) }
}

fn ended(token: Token, result: ProposalResult) -> Event {
    Event::Outcome { token, result }
}

fn replied(token: Token, body: &'static str) -> Event {
    Event::Replied { token, reply: Reply::Answer { body: body.into(), end: true } }
}

fn refused(token: Token, code: Code) -> Event {
    Event::Replied { token, reply: Reply::Refused(Status::new(code, "by the leader")) }
}

fn lost(token: Token, sent: bool) -> Event {
    Event::Replied { token, reply: Reply::Lost { sent } }
}

fn raft_result(token: Token, result: Result<&'static str, Code>) -> Event {
    let result = result.map(Bytes::from).map_err(|code| Status::new(code, "by raft"));
    Event::RaftResult { token, result }
}

/// The machine under test, with a simulated clock.
struct Run {
    machine: Requests<Scripted>,
    now: Instant,
    /// The last refusal in full.
    refused: Option<Status>,
}

impl Run {
    fn new(limits: Limits) -> Self {
        Self { machine: Requests::new(NodeId(1), Scripted::default(), limits), now: at(0), refused: None }
    }

    /// A machine that knows who leads.
    fn under(leader: u128) -> Self {
        let mut run = Self::new(Limits::default());
        run.check(leads(leader), "");
        run
    }

    fn at(&mut self, ms: u64) -> &mut Self {
        self.now = at(ms);
        self
    }

    #[track_caller]
    fn check(&mut self, event: Event, expected: &str) -> &mut Self {
        let mut effects = Vec::new();
        let name = format!("{event:?}");
        self.machine.step(self.now, event, &mut effects);
        for effect in &effects {
            if let Effect::Refuse { status, .. } = effect {
                self.refused = Some(status.clone());
            }
        }
        let words: Vec<String> = effects.iter().map(in_words).collect();
        assert_eq!(words.join("; "), expected, "after {name}");
        self
    }

    #[track_caller]
    fn turn(&mut self, expected: &str) -> &mut Self {
        self.check(Event::TurnEnded, expected)
    }

    #[track_caller]
    fn idle(&self) {
        assert!(self.machine.is_empty() && self.machine.tokens.is_empty() && self.machine.timers.is_empty());
        assert_eq!((self.machine.held.len(), self.machine.held_bytes, self.machine.strangers), (0, 0, 0));
    }
}

fn in_words(effect: &Effect) -> String {
    match effect {
        Effect::Answer { stream, body } => {
            format!("answer s{} {}", stream.stream, String::from_utf8_lossy(body))
        }
        Effect::Parts { stream, bodies } => bodies
            .iter()
            .map(|body| format!("part s{} of {}", stream.stream, body.len()))
            .collect::<Vec<_>>()
            .join("; "),
        Effect::Refuse { stream, status } => format!("refuse s{} {}", stream.stream, status.code.name()),
        Effect::Propose { token, command } => {
            let Command::Change(change) = envelope::decode(command, MAX_CHANGE_BYTES).unwrap() else { panic!() };
            format!("propose t{token} attempt {}", change.id.0)
        }
        Effect::Read { token } => format!("read t{token}"),
        Effect::Raft { token, order } => {
            let order = match order {
                Order::Transfer { .. } | Order::HandOver { .. } => "transfer",
                Order::Snapshot => "snapshot",
                Order::Join { .. } => "join",
                Order::Leave { .. } => "leave",
                Order::SetAddress { .. } => "set address",
            };
            format!("raft t{token} {order}")
        }
        Effect::Forward { token, to, call, deadline_ms, .. } => {
            format!("forward t{token} to {} {call:?} {deadline_ms} ms", to.0)
        }
        Effect::Abandon { token } => format!("abandon t{token}"),
        Effect::BackDial { token, node, addr } => format!("dial t{token} {} {addr}", node.0),
        Effect::Elsewhere(incoming) => format!("elsewhere s{}", incoming.stream.stream),
    }
}

#[test]
fn a_refusal_drawn_from_the_store_needs_a_round() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "missing"), "")
        .check(ask(2, Call::Write, "bad"), "refuse s2 InvalidArgument")
        .turn("read t1")
        .check(Event::ReadReady { token: 1 }, "refuse s1 NotFound")
        .idle();
    // A request is decided again after its ReadIndex round, and the result may differ.
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "written after a round"), "")
        .turn("read t1")
        .check(Event::ReadReady { token: 1 }, "propose t2 attempt 0");
}

#[test]
fn reads_of_one_turn_share_a_round_and_later_ones_take_a_later_round() {
    let mut run = Run::under(2);
    run.check(ask(1, Call::Query, "read"), "")
        .check(ask(2, Call::Query, "read"), "")
        .turn("read t1")
        .check(ask(3, Call::Query, "read"), "")
        // The ReadIndex round of the first two reads began before the third arrived, so it cannot answer the third.
        .check(Event::ReadReady { token: 1 }, "answer s1 read; answer s2 read")
        .turn("read t2")
        .check(Event::ReadReady { token: 2 }, "answer s3 read")
        .idle();
}

#[test]
fn a_failed_round_is_tried_again() {
    let mut run = Run::under(2);
    run.check(ask(1, Call::Query, "read"), "")
        .turn("read t1")
        .check(Event::ReadFailed { token: 1 }, "")
        .turn("")
        .at(20)
        .turn("read t2")
        .check(Event::ReadReady { token: 2 }, "answer s1 read")
        .idle();
}

#[test]
fn an_elected_leader_serves_once_its_term_has_begun() {
    let mut run = Run::new(Limits::default());
    let elected = Leadership { leader: Some(NodeId(1)), serving: false, no_majority: None };
    run.check(Event::Leadership(elected), "")
        .check(ask(1, Call::Write, "x"), "")
        .check(ask(2, Call::Query, "read"), "")
        .turn("")
        .check(leads(1), "propose t1 attempt 0")
        .turn("read t2");
}

#[test]
fn too_many_waiting_requests_are_refused() {
    let mut run = Run::new(Limits { held: 2, ..Limits::default() });
    run.check(ask(1, Call::Write, "x"), "").check(ask(2, Call::Write, "x"), "");
    run.check(ask(3, Call::Write, "x"), "refuse s3 ResourceExhausted").check(Event::Cancelled(stream(1)), "");
    run.check(ask(4, Call::Write, "x"), "");

    let mut run = Run::new(Limits { held_bytes: 10, ..Limits::default() });
    run.check(ask(1, Call::GetRoot, "12345678"), "").check(ask(2, Call::GetRoot, "123"), "refuse s2 ResourceExhausted");
    run.check(ask(3, Call::GetRoot, "12"), "");

    let mut run = Run::under(1);
    run.machine.limits.requests = 1;
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0");
    run.check(ask(2, Call::Write, "x"), "refuse s2 ResourceExhausted");

    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(ended(1, ProposalResult::NotProposed(NotProposed::Overloaded)), "refuse s1 ResourceExhausted")
        .idle();
}

#[test]
fn strangers_that_wait_take_no_place_of_a_member() {
    let mut run = Run::new(Limits { held: 3, strangers: 1, ..Limits::default() });
    let expired = |number| {
        let Event::Request(incoming) = ask(number, Call::Issue, "x") else { unreachable!() };
        let node_id = NodeId(5);
        let cluster_id = skep_base::types::ClusterId(1);
        let caller = Caller::Node { node_id, role: Role::Worker, cluster_id, expired: true };
        Event::Request(Incoming { caller, ..incoming })
    };
    run.check(ask(1, Call::GetRoot, ""), "")
        .check(ask(2, Call::GetRoot, ""), "refuse s2 ResourceExhausted")
        .check(expired(3), "refuse s3 ResourceExhausted")
        .check(ask(4, Call::Write, "x"), "")
        .check(Event::Cancelled(stream(1)), "")
        .check(expired(5), "")
        .check(ask(6, Call::GetRoot, ""), "refuse s6 ResourceExhausted")
        .check(ask(7, Call::Write, "x"), "");
    // The same limit applies to requests that are forwarded to the leader.
    run.check(
        leads(2),
        "forward t1 to 2 Write 10000 ms; forward t2 to 2 Issue 10000 ms; forward t3 to 2 Write 10000 ms",
    );
    run.check(expired(8), "refuse s8 ResourceExhausted")
        .check(ask(9, Call::Write, "x"), "forward t4 to 2 Write 10000 ms")
        .check(replied(2, "certificate"), "answer s5 certificate")
        .check(expired(10), "forward t5 to 2 Issue 10000 ms");
}

#[test]
fn the_load_counts_what_waits_and_what_is_open() {
    let metrics = Metrics::default();
    let check = |run: &Run, held, requests, streams| {
        assert_eq!(run.machine.load(), Load { held, requests, streams });
        run.machine.load().show(&metrics);
        let shown = ["skep_requests_held", "skep_requests", "skep_streams"].map(|name| metrics.gauge(name).get());
        assert_eq!(shown, [held as u64, requests as u64, streams as u64]);
    };
    let mut run = Run::new(Limits::default());
    check(&run, 0, 0, 0);
    run.check(ask(1, Call::Write, "x"), "").check(ask(2, Call::Watch, "watch"), "");
    check(&run, 1, 1, 1);
    run.check(leads(1), "propose t1 attempt 0");
    check(&run, 0, 1, 1);
    run.check(committed(1, 7), "answer s1 written at 7 by attempt 0").check(Event::Cancelled(stream(2)), "");
    check(&run, 0, 0, 0);
}

#[test]
fn what_requests_and_changes_carry_is_not_printed() {
    const MARKER: &str = "PLANTED-SECRET";
    let numbers = format!("{:?}", MARKER.as_bytes());
    for mut run in [Run::under(1), Run::under(2)] {
        let mut effects = Vec::new();
        let event = ask(1, Call::Write, MARKER);
        assert!(!format!("{event:?}").contains(MARKER));
        run.machine.step(run.now, event, &mut effects);
        let Event::Request(incoming) = ask(3, Call::Write, MARKER) else { unreachable!() };
        effects.push(Effect::Elsewhere(incoming));
        effects.push(Effect::Answer { stream: stream(1), body: MARKER.into() });
        effects.push(Effect::Parts { stream: stream(1), bodies: vec![MARKER.into()] });
        effects.push(Effect::Propose { token: 1, command: MARKER.into() });
        let shown = format!("{effects:?} {:?}", run.machine);
        assert!(!shown.contains(MARKER) && !shown.contains(&numbers[1..20]), "{shown}");
        assert!(shown.contains("body_bytes: 14") && shown.contains("command_bytes: 14"), "{shown}");
    }
}

#[test]
fn a_cancelled_request_leaves_nothing_behind() {
    let cancel = || Event::Cancelled(stream(1));
    Run::new(Limits::default()).check(ask(1, Call::Write, "x"), "").check(cancel(), "").check(leads(1), "").idle();
    Run::under(1)
        .check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(cancel(), "")
        .check(committed(1, 8), "")
        .idle();
    Run::under(2)
        .check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .check(cancel(), "abandon t1")
        .idle();
    Run::under(1).check(ask(1, Call::Query, "read"), "").check(cancel(), "").turn("").idle();
    Run::under(1)
        .check(ask(1, Call::Query, "read"), "")
        .turn("read t1")
        .check(cancel(), "")
        .check(Event::ReadReady { token: 1 }, "")
        .idle();
    Run::under(1).check(ask(1, Call::Watch, "watch"), "").check(cancel(), "").turn("").idle();
}

#[test]
fn a_stream_number_is_answered_once() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(ask(1, Call::Query, "local"), "")
        .check(committed(1, 8), "answer s1 written at 8 by attempt 0")
        .idle();
}

#[test]
fn a_change_over_the_limit_is_refused_before_it_is_proposed() {
    Run::under(1).check(ask(1, Call::Write, "huge"), "refuse s1 InvalidArgument").idle();
}

#[test]
fn an_order_is_given_where_it_can_be_carried_out() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Admin, "transfer"), "raft t1 transfer").check(raft_result(1, Ok("led")), "answer s1 led");
    let mut run = Run::under(2);
    run.check(ask(1, Call::Admin, "transfer"), "forward t1 to 2 Admin 10000 ms")
        .check(ask(2, Call::Admin, "snapshot"), "raft t2 snapshot")
        // The request is forwarded as a `Leave` that names this manager. Forwarded unchanged, it would make the leader
        // remove itself.
        .check(ask(3, Call::Admin, "leave"), "forward t3 to 2 Leave 10000 ms")
        .check(replied(3, "gone"), "answer s3 gone");
}

#[test]
fn an_order_that_may_not_be_repeated_is_not() {
    let mut run = Run::under(2);
    run.check(ask(1, Call::Admin, "leave"), "forward t1 to 2 Leave 10000 ms").check(lost(1, true), "refuse s1 Unknown");
    assert!(run.refused.as_ref().unwrap().hint.contains("skep members"));
    let mut run = Run::under(2);
    run.check(ask(1, Call::Admin, "transfer"), "forward t1 to 2 Admin 10000 ms")
        .check(refused(1, Code::Unknown), "refuse s1 Unknown");
    // `Unavailable` from the leader means that the request had no effect, so it is retried.
    let mut run = Run::under(2);
    run.check(ask(1, Call::Admin, "transfer"), "forward t1 to 2 Admin 10000 ms")
        .check(refused(1, Code::Unavailable), "")
        .at(20)
        .turn("forward t2 to 2 Admin 9980 ms");
    let mut run = Run::under(2);
    run.check(ask(1, Call::Admin, "leave"), "forward t1 to 2 Leave 10000 ms")
        .check(leads(3), "")
        .check(replied(1, "gone"), "answer s1 gone");
    // An administrative request that was never sent is retried.
    let mut run = Run::under(2);
    run.check(ask(1, Call::Admin, "leave"), "forward t1 to 2 Leave 10000 ms")
        .check(lost(1, false), "")
        .check(leads(3), "forward t2 to 3 Leave 10000 ms");
    // `Unavailable` from Raft means that the request had no effect, so it is retried.
    let mut run = Run::under(1);
    run.check(ask(1, Call::Admin, "leave"), "raft t1 leave")
        .check(leads(2), "")
        .check(raft_result(1, Err(Code::Unavailable)), "")
        .at(20)
        .turn("forward t2 to 2 Leave 9980 ms");
    let mut run = Run::under(1);
    run.check(ask(1, Call::Admin, "leave"), "raft t1 leave")
        .check(raft_result(1, Err(Code::FailedPrecondition)), "refuse s1 FailedPrecondition")
        .idle();
}

#[test]
fn a_manager_can_leave_by_force_when_there_is_nobody_to_ask() {
    // A forced leave waits for a leader, which may be elected soon, unless no majority is reachable.
    Run::new(Limits::default()).check(ask(1, Call::Admin, "leave!"), "").check(no_majority(), "raft t1 leave");
    Run::new(Limits::default()).check(ask(1, Call::Admin, "leave"), "");
    Run::under(2).check(ask(1, Call::Admin, "leave!"), "forward t1 to 2 Leave 10000 ms");
}

#[test]
fn a_joiner_is_dialled_before_it_is_taken_in() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Join, "join"), "dial t1 9 new:1")
        .check(replied(1, ""), "raft t2 join")
        .check(raft_result(2, Ok("welcome")), "answer s1 welcome")
        .idle();
    let mut run = Run::under(1);
    run.check(ask(1, Call::Join, "join"), "dial t1 9 new:1")
        .check(lost(1, false), "refuse s1 FailedPrecondition")
        .idle();
    let status = run.refused.clone().unwrap();
    assert!(status.message.contains("new:1") && status.hint.contains("--advertise"), "{status:?}");
    assert!(is_unreachable_joiner(&status.message));
    let mut run = Run::under(1);
    run.check(ask(1, Call::Join, "join"), "dial t1 9 new:1")
        .at(4999)
        .turn("")
        .at(5000)
        .turn("abandon t1; refuse s1 FailedPrecondition")
        .idle();
    // A join is idempotent, so it is retried after `Unknown`.
    let mut run = Run::under(1);
    run.check(ask(1, Call::Join, "join"), "dial t1 9 new:1")
        .check(replied(1, ""), "raft t2 join")
        .check(raft_result(2, Err(Code::Unknown)), "")
        .at(20)
        .turn("dial t3 9 new:1");
}

#[test]
fn a_joiner_out_of_reach_whose_earlier_join_is_in_doubt_hears_that_it_is_unknown() {
    let in_doubt = || {
        let mut run = Run::under(1);
        run.check(ask(1, Call::Join, "join"), "dial t1 9 new:1")
            .check(replied(1, ""), "raft t2 join")
            .check(raft_result(2, Err(Code::Unknown)), "")
            .at(20)
            .turn("dial t3 9 new:1");
        run
    };
    let check = |run: &mut Run| {
        run.idle();
        let status = run.refused.clone().unwrap();
        assert!(status.message.contains("new:1") && status.hint.contains("try again"), "{status:?}");
    };
    let mut run = in_doubt();
    check(run.check(lost(3, false), "refuse s1 Unknown"));
    let mut run = in_doubt();
    check(run.at(5020).turn("abandon t3; refuse s1 Unknown"));

    // The outcome is also unknown if the join was forwarded and the leader cannot reach the joiner.
    let mut run = Run::under(2);
    run.check(ask(1, Call::Join, "join"), "forward t1 to 2 Join 10000 ms")
        .check(lost(1, true), "")
        .at(20)
        .turn("forward t2 to 2 Join 9980 ms")
        .check(refused(2, Code::FailedPrecondition), "refuse s1 Unknown")
        .idle();
    // A refusal of the retry is returned as it is, not as `Unknown`, although the reply to the first attempt was lost.
    let mut run = Run::under(2);
    run.check(ask(1, Call::Join, "join"), "forward t1 to 2 Join 10000 ms")
        .check(lost(1, true), "")
        .at(20)
        .turn("forward t2 to 2 Join 9980 ms")
        .check(refused(2, Code::PermissionDenied), "refuse s1 PermissionDenied")
        .idle();
}

#[test]
fn what_the_node_answers_itself_is_handed_over() {
    Run::under(1).check(ask(1, Call::Snapshot, "elsewhere"), "elsewhere s1").idle();
}

/// Whatever happens in whatever order, every request is answered exactly once and nothing is left behind.
#[test]
fn random_histories_answer_every_request_once() {
    use skep_base::sys::entropy::SeededEntropy;
    for seed in 0..200 {
        let mut random = SeededEntropy::new(seed);
        let mut run = Run::new(Limits { held: 8, strangers: 2, ..Limits::default() });
        let mut asked = BTreeSet::new();
        let mut answered = BTreeSet::new();
        let mut cancelled = BTreeSet::new();
        let mut open: Vec<Effect> = Vec::new();
        for step in 0..400_u64 {
            let mut effects = Vec::new();
            let event = match random.below(10) {
                0..3 => {
                    let number = asked.len() as u32 + 1;
                    asked.insert(number);
                    let (call, text) = [
                        (Call::Write, "x"),
                        (Call::Write, "missing"),
                        (Call::Write, "update"),
                        (Call::Write, "another update"),
                        (Call::Query, "read"),
                        (Call::Query, "local"),
                        (Call::Query, "list"),
                        (Call::Admin, "transfer"),
                        (Call::Admin, "leave!"),
                        (Call::Join, "join"),
                        (Call::GetRoot, "read"),
                    ][random.below(11) as usize];
                    match random.below(4) {
                        0 => passed_on(number, call, text),
                        _ => ask(number, call, text),
                    }
                }
                3 => match random.below(4) {
                    0 => no_leader(),
                    1 => no_majority(),
                    _ => leads(u128::from(random.below(3)) + 1),
                },
                4 => Event::TurnEnded,
                5 if !asked.is_empty() && random.below(4) == 0 => {
                    let number = random.below(asked.len() as u64) as u32 + 1;
                    if !answered.contains(&number) {
                        cancelled.insert(number);
                    }
                    Event::Cancelled(stream(number))
                }
                _ if !open.is_empty() => {
                    let effect = open.swap_remove(random.below(open.len() as u64) as usize);
                    let choice = random.below(6);
                    match effect {
                        Effect::Propose { token, .. } => match choice {
                            0 => ended(token, ProposalResult::Uncertain),
                            1 => ended(token, ProposalResult::Lost),
                            2 => conflict(token),
                            3 => ended(token, ProposalResult::NotProposed(NotProposed::Overloaded)),
                            _ => committed(token, step),
                        },
                        Effect::Read { token } if choice == 0 => Event::ReadFailed { token },
                        Effect::Read { token } => Event::ReadReady { token },
                        Effect::Raft { token, .. } => match choice {
                            0 => raft_result(token, Err(Code::Unavailable)),
                            1 => raft_result(token, Err(Code::Unknown)),
                            _ => raft_result(token, Ok("done")),
                        },
                        Effect::Forward { token, .. } | Effect::BackDial { token, .. } => match choice {
                            0 => lost(token, false),
                            1 => lost(token, true),
                            2 => refused(token, Code::Unavailable),
                            3 => refused(token, Code::Unknown),
                            _ => replied(token, "done"),
                        },
                        _ => Event::TurnEnded,
                    }
                }
                _ => Event::TurnEnded,
            };
            run.now = at(step * 20);
            run.machine.step(run.now, event, &mut effects);
            if step == 399 {
                run.now = at(60_000);
                run.machine.step(run.now, Event::TurnEnded, &mut effects);
            }
            for effect in effects {
                match effect {
                    Effect::Answer { stream, .. } | Effect::Refuse { stream, .. } => {
                        assert!(answered.insert(stream.stream), "seed {seed}: s{} answered twice", stream.stream);
                        assert!(!cancelled.contains(&stream.stream), "seed {seed}: s{} was cancelled", stream.stream);
                    }
                    Effect::Abandon { token } => open.retain(|effect| {
                        !matches!(effect, Effect::Forward { token: own, .. } | Effect::BackDial { token: own, .. } if *own == token)
                    }),
                    effect => open.push(effect),
                }
            }
        }
        assert_eq!(answered.len() + cancelled.len(), asked.len(), "seed {seed}");
        run.idle();
    }
}
