//! Updates of one object are serialized.

use super::*;

#[test]
fn updates_of_one_object_take_turns_in_order_of_arrival() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "update"), "propose t1 attempt 0")
        .check(ask(2, Call::Write, "update"), "")
        .check(ask(3, Call::Write, "update"), "")
        .check(ask(4, Call::Write, "another update"), "propose t2 attempt 0")
        .check(ask(5, Call::Write, "x"), "propose t3 attempt 0")
        .check(committed(1, 9), "answer s1 written at 9 by attempt 0; propose t4 attempt 0")
        // After a conflict with another manager's write, the request keeps its lock for the rebuild.
        .check(conflict(4), "propose t5 attempt 1")
        .check(committed(5, 11), "answer s2 written at 11 by attempt 1; propose t6 attempt 0")
        .check(committed(3, 12), "answer s5 written at 12 by attempt 0")
        .check(committed(6, 13), "answer s3 written at 13 by attempt 0")
        .check(committed(2, 14), "answer s4 written at 14 by attempt 0")
        .idle();
    assert!(run.machine.locks.is_empty());
}

#[test]
fn the_object_queue_skips_cancelled_and_refused_writes() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "update"), "propose t1 attempt 0")
        .check(ask(2, Call::Write, "update"), "")
        .check(ask(3, Call::Write, "update what is gone"), "")
        .check(ask(4, Call::Write, "update what is gone"), "")
        .check(ask(5, Call::Write, "update"), "")
        .check(Event::Cancelled(stream(2)), "");
    run.machine.service_mut().gone = true;
    run.check(
        committed(1, 9),
        "answer s1 written at 9 by attempt 0; refuse s3 NotFound; refuse s4 NotFound; propose t2 attempt 0",
    )
    .check(ask(6, Call::Write, "update"), "")
    // The cancelled request's change may still commit. The next request would then see a conflict.
    .check(Event::Cancelled(stream(5)), "propose t3 attempt 0")
    .check(ask(7, Call::Write, "update"), "")
    .check(ended(3, ProposalResult::Uncertain), "propose t4 attempt 0")
    .check(ask(8, Call::Write, "update"), "")
    .at(20)
    .turn("")
    .check(leads(2), "")
    .check(ended(4, ProposalResult::Lost), "forward t5 to 2 Write 9980 ms; forward t6 to 2 Write 9980 ms")
    .at(40)
    .turn("forward t7 to 2 Write 9960 ms");
    assert!(run.machine.locks.is_empty());
}

#[test]
fn an_overload_meets_the_one_whose_turn_it_is_and_the_others_wait() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "update"), "propose t1 attempt 0")
        .check(ask(2, Call::Write, "update"), "")
        .check(ask(3, Call::Write, "update"), "")
        .check(ended(1, ProposalResult::NotProposed(NotProposed::Overloaded)), "refuse s1 ResourceExhausted")
        .turn("")
        .at(20)
        .turn("propose t2 attempt 0")
        .check(committed(2, 9), "answer s2 written at 9 by attempt 0; propose t3 attempt 0")
        .check(committed(3, 10), "answer s3 written at 10 by attempt 0")
        .idle();
}

#[test]
fn what_waits_for_a_turn_is_bounded() {
    let Event::Request(one) = ask(1, Call::Write, "update") else { unreachable!() };
    let mut run = Run::new(Limits { queued_bytes: 2 * one.body.len(), ..Limits::default() });
    run.check(leads(1), "")
        .check(ask(1, Call::Write, "update"), "propose t1 attempt 0")
        .check(ask(2, Call::Write, "update"), "")
        .check(ask(3, Call::Write, "update"), "")
        .check(ask(4, Call::Write, "update"), "refuse s4 ResourceExhausted")
        .check(committed(1, 9), "answer s1 written at 9 by attempt 0; propose t2 attempt 0")
        .check(ask(5, Call::Write, "update"), "");
}

#[test]
fn a_write_that_times_out_in_the_queue_is_never_proposed() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "update"), "propose t1 attempt 0")
        .check(ask(2, Call::Write, "update"), "")
        .check(ask(3, Call::Write, "update"), "")
        .at(10_000)
        .turn("refuse s1 Unknown; refuse s2 DeadlineExceeded; refuse s3 DeadlineExceeded")
        .check(committed(1, 9), "")
        .idle();
    assert!(run.refused.unwrap().message.contains("behind other changes to the object"));
}

#[test]
fn a_write_that_goes_round_walks_its_attempts_from_the_first() {
    let mut run = Run::under(1);
    run.check(ask(1, Call::Write, "x"), "propose t1 attempt 0")
        .check(conflict(1), "propose t2 attempt 1")
        .check(ended(2, ProposalResult::Uncertain), "")
        .at(20)
        .turn("propose t3 attempt 0");
}
