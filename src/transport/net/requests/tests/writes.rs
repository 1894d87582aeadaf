//! Tests of proposing, forwarding, rerouting, retrying and timing out writes.

use super::*;

#[test]
fn a_write_at_the_leader_is_proposed_and_answered_once() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .turn("")
        .check(committed(1, 8), "answer s1 written at 8 by attempt 0")
        // A second outcome of the same proposal is ignored.
        .check(committed(1, 8), "")
        .turn("")
        .idle();
}

#[test]
fn a_write_at_a_follower_is_passed_on_with_what_is_left_of_its_time() {
    let mut run = Run::under(2);
    run.at(1500)
        .check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 8500 ms")
        .check(replied(1, "done"), "answer s1 done")
        .idle();
}

#[test]
fn a_definite_refusal_by_the_leader_is_passed_back() {
    for code in [Code::NotFound, Code::AlreadyExists, Code::Aborted, Code::ResourceExhausted, Code::DeadlineExceeded] {
        let mut run = Run::under(2);
        run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
            .check(refused(1, code), &format!("refuse s1 {}", code.name()))
            .idle();
    }
    // Any leader would give this refusal until an operator acts, so it is returned instead of retried.
    let waiting = Reply::Refused(Status::new(Code::Unavailable, "wait for people"));
    Run::under(2)
        .check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .check(Event::Replied { token: 1, reply: waiting }, "refuse s1 Unavailable")
        .idle();
}

#[test]
fn what_was_passed_on_is_never_passed_on_again() {
    let mut run = Run::under(2);
    run.check(passed_on(1, Call::Write, "x"), "refuse s1 Unavailable").idle();
    // With no known leader the request is held: its sender may already know the result of an election.
    let mut run = Run::new(Limits::default());
    run.check(passed_on(1, Call::Write, "x"), "").check(leads(2), "refuse s1 Unavailable").idle();
    let mut run = Run::new(Limits::default());
    run.check(passed_on(1, Call::Admin, "transfer"), "").check(leads(1), "raft t1 transfer");
    let mut run = Run::new(Limits::default());
    run.check(passed_on(1, Call::Admin, "transfer"), "").check(no_majority(), "refuse s1 Unavailable").idle();
    // A new leader proposes the request as soon as it is serving.
    let mut run = Run::new(Limits::default());
    run.check(Event::Leadership(Leadership { leader: Some(NodeId(1)), ..Leadership::default() }), "")
        .check(passed_on(1, Call::Write, "x"), "")
        .check(leads(1), "propose t1 attempt 0");
}

#[test]
fn a_request_waits_for_a_leader_and_keeps_its_place() {
    let mut run = Run::new(Limits::default());
    run.check(ask(1, Call::Write, "x"), "")
        .check(ask(2, Call::Query, "read"), "")
        .check(ask(3, Call::Write, "x"), "")
        .turn("")
        .check(leads(2), "forward t1 to 2 Write 10000 ms; forward t2 to 2 Write 10000 ms")
        .turn("read t3")
        .check(Event::ReadReady { token: 3 }, "answer s2 read");
}

#[test]
fn waiting_is_refused_at_once_when_no_majority_is_there() {
    let mut run = Run::new(Limits::default());
    run.check(ask(1, Call::Write, "x"), "")
        .check(ask(2, Call::Query, "read"), "")
        .check(no_majority(), "refuse s1 Unavailable; refuse s2 Unavailable")
        .check(ask(3, Call::Write, "x"), "refuse s3 Unavailable");
    let status = run.refused.clone().unwrap();
    assert!(status.hopeless && status.message.contains("1 of 3"));
    // Reads in a pending round are refused too. Otherwise Raft would retry until they time out.
    let mut run = Run::under(1);
    run.check(ask(1, Call::Query, "read"), "")
        .turn("read t1")
        .check(ask(2, Call::Query, "read"), "")
        .check(no_majority(), "refuse s1 Unavailable; refuse s2 Unavailable")
        .check(Event::ReadFailed { token: 1 }, "")
        .idle();
    // Requests that need no majority are still served.
    let mut run = Run::new(Limits::default());
    run.check(no_majority(), "");
    run.check(ask(4, Call::Query, "local"), "answer s4 local").check(ask(5, Call::Watch, "watch"), "");
    assert_eq!(run.machine.len(), 1);
}

#[test]
fn a_write_in_flight_when_the_leader_dies_goes_round_again_with_its_id() {
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .at(100)
        .check(lost(1, true), "")
        .check(no_leader(), "")
        .turn("")
        .at(300)
        .check(leads(3), "forward t2 to 3 Write 9700 ms")
        .check(lost(1, true), "")
        .check(replied(2, "done"), "answer s1 done")
        .idle();
}

#[test]
fn a_write_is_taken_back_from_a_leader_that_was_replaced() {
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        // The write is not rerouted until there is a new leader.
        .check(no_leader(), "")
        .check(leads(3), "abandon t1; forward t2 to 3 Write 10000 ms")
        .check(leads(1), "abandon t2; propose t3 attempt 0")
        .check(replied(2, "late"), "")
        .check(committed(3, 8), "answer s1 written at 8 by attempt 0")
        .idle();
}

#[test]
fn a_write_proposed_by_a_leader_that_steps_down_goes_round_again() {
    for result in [ProposalResult::Lost, ProposalResult::Uncertain, ProposalResult::NotProposed(NotProposed::NotLeader)]
    {
        let mut run = Run::under(1);
        run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
            .check(no_leader(), "")
            .check(ended(1, result), "")
            .turn("")
            .check(leads(2), "forward t2 to 2 Write 10000 ms")
            .check(replied(2, "done"), "answer s1 done")
            .idle();
    }
}

#[test]
fn a_leader_that_is_itself_still_the_leader_is_asked_again_after_a_pause() {
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms").check(refused(1, Code::Unavailable), "");
    assert_eq!(run.machine.next_deadline(), Some(at(20)));
    run.at(19).turn("").at(20).turn("forward t2 to 2 Write 9980 ms").check(replied(2, "done"), "answer s1 done").idle();
}

#[test]
fn an_unknown_outcome_at_the_leader_is_asked_about_again() {
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .check(refused(1, Code::Unknown), "")
        .at(20)
        .turn("forward t2 to 2 Write 9980 ms")
        // The earlier attempt may have been applied, so a refusal of this attempt alone becomes `Unknown`.
        .check(refused(2, Code::ResourceExhausted), "refuse s1 Unknown");
    // An `Unknown` that is marked hopeless is not retried.
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(ended(1, ProposalResult::Applied(Outcome::Forgotten)), "refuse s1 Unknown")
        .idle();
    let mut run = Run::under(2);
    let hopeless = Status { hopeless: true, ..Status::new(Code::Unknown, "forgotten") };
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .check(Event::Replied { token: 1, reply: Reply::Refused(hopeless) }, "refuse s1 Unknown")
        .idle();
}

#[test]
fn a_forgotten_outcome_after_a_lost_answer_invites_no_retry_with_a_new_id() {
    let forgotten = || Status { hopeless: true, ..Status::new(Code::Unknown, FORGOTTEN) };
    let refuse = |token| Event::Replied { token, reply: Reply::Refused(forgotten()) };
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms").check(refuse(1), "refuse s1 Unknown").idle();
    assert_eq!(run.refused, Some(forgotten()), "a client may try it with another id");
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .check(lost(1, true), "")
        .at(20)
        .turn("forward t2 to 2 Write 9980 ms")
        .check(refuse(2), "refuse s1 Unknown")
        .idle();
    assert_ne!(run.refused.unwrap().message, FORGOTTEN);
}

#[test]
fn a_deadline_before_anything_was_sent_says_so() {
    let mut run = Run::new(Limits::default());
    run.check(ask(1, Call::Write, "x"), "").at(9999).turn("").at(10_000).turn("refuse s1 DeadlineExceeded").idle();
    let mut run = Run::under(2);
    run.check(ask(1, Call::Query, "read"), "");
    // The read may have arrived after the turn ended, so another turn is due at once.
    assert_eq!(run.machine.next_deadline(), Some(Instant::default()));
    run.turn("read t1").at(10_000).turn("refuse s1 DeadlineExceeded").check(Event::ReadReady { token: 1 }, "").idle();
    // The request arrives after its deadline.
    let mut run = Run::under(1);
    run.at(10_000).check(ask(1, Call::Write, "x"), "refuse s1 DeadlineExceeded").idle();
    // A write has certainly failed if another entry replaced it, or if it was never sent.
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(no_leader(), "")
        .check(ended(1, ProposalResult::Lost), "")
        .at(10_000)
        .turn("refuse s1 DeadlineExceeded");
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .check(lost(1, false), "")
        .check(no_leader(), "")
        .at(10_000)
        .turn("refuse s1 DeadlineExceeded");
    // A forwarded read changes nothing, so it never ends with `Unknown`.
    let mut run = Run::under(2);
    run.check(ask(1, Call::GetRoot, ""), "forward t1 to 2 GetRoot 10000 ms")
        .at(10_000)
        .turn("abandon t1; refuse s1 DeadlineExceeded")
        .idle();
}

#[test]
fn a_deadline_after_something_was_sent_is_an_unknown_outcome_with_its_change_id() {
    let check_unknown = |run: &mut Run| {
        let status = run.refused.clone().unwrap();
        assert_eq!(status.code, Code::Unknown);
        let id = ChangeId(35).to_string();
        assert!(status.message.contains(&id) && status.message.contains("after revision 7"), "{status:?}");
        assert!(status.hint.contains(&format!("--change-id {id}@7")), "{status:?}");
        run.idle();
    };
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0").at(10_000).turn("refuse s1 Unknown");
    check_unknown(&mut run);
    run.check(committed(1, 8), "");

    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .at(10_000)
        .turn("abandon t1; refuse s1 Unknown");
    check_unknown(&mut run);

    // The write times out while held, after an attempt that may have taken effect.
    let mut run = Run::under(2);
    run.check(ask(1, Call::Write, "x"), "forward t1 to 2 Write 10000 ms")
        .check(no_leader(), "")
        .check(lost(1, true), "")
        .at(10_000)
        .turn("refuse s1 Unknown");
    check_unknown(&mut run);

    // With the majority lost, the write fails at once, but its outcome is still unknown.
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(no_majority(), "")
        .check(ended(1, ProposalResult::Uncertain), "refuse s1 Unknown");
    assert!(run.refused.as_ref().unwrap().hopeless);
    check_unknown(&mut run);

    // A leader that steps down with a forwarded change in its log must not report that nothing happened.
    let mut run = Run::under(1);
    run.check(passed_on(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(leads(2), "")
        .check(ended(1, ProposalResult::Uncertain), "refuse s1 Unknown");
    check_unknown(&mut run);
}

#[test]
fn a_conflict_is_built_again_eight_times() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0");
    for attempt in 1..=8 {
        run.check(conflict(attempt), &format!("propose t{} attempt {attempt}", attempt + 1));
    }
    run.check(conflict(9), "refuse s1 Aborted").idle();

    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(conflict(1), "propose t2 attempt 1")
        .check(committed(2, 9), "answer s1 written at 9 by attempt 1");
}
