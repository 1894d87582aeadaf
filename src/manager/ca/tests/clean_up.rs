//! Tests of the rate limiter and the garbage collector.

use super::*;
use crate::ca::gc::{CROWDED_JOIN_MS, ENDED_TOKEN_MS, PENDING_JOIN_MS, SIGNED_JOIN_MS, TERM_GRACE_MS, WAITING_JOIN_MS};
use crate::ca::rate_limiter::{MAX_UNFINISHED_MANAGERS, MAX_UNFINISHED_WORKERS};
use crate::term::{Effect, Ended, Event, LeaderLoop};
use skep_base::types::MemberChange;
use skep_base::types::RaftId;

/// A garbage collector whose term began long ago.
fn collector(seed: u64) -> GarbageCollector {
    let mut collector = GarbageCollector::new(Box::new(SeededEntropy::new(seed)), Skew::default());
    collector.begun_ms = 0;
    collector
}

/// Runs a garbage collector until it is idle. Returns the number of changes and its next deadline.
fn clean(swarm: &mut Swarm, now_ms: u64) -> (usize, Option<u64>) {
    let mut collector = collector(now_ms);
    let mut changed = 0;
    // Advance the simulated clock by more than the minimum interval between passes.
    for at_ms in (now_ms..).step_by(1000) {
        let effects = collector.step(at_ms, Event::Look { state: &swarm.state, here: FIRST, reachable: &[FIRST] });
        if effects.is_empty() {
            break;
        }
        for effect in effects {
            let Effect::Propose { token, change } = effect else { panic!("{effect:?}") };
            let outcome = swarm.commit(&change);
            assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
            collector.step(at_ms, Event::Outcome { token, result: Ended::Committed(swarm.state.revision()) });
            changed += 1;
        }
    }
    (changed, collector.next_deadline())
}

#[test]
fn deferred_requests_are_signed_when_the_root_key_is_restored() {
    let (mut swarm, _) = Swarm::founded();
    let key = swarm.break_ca();
    let joined = swarm.join(&request(&swarm.tokens().worker), 10).unwrap();
    swarm.set_node(FIRST, |node| {
        node.certificate.reported_issuer = "seen".to_owned();
        node.certificate.approved_until = Some(Timestamp(NOW_MS + 1));
    });
    let next = pki::generate_key(&mut SeededEntropy::new(50));
    let asked = IssueRequest { csr: pki::signing_request(&next).unwrap(), ..request("") };
    swarm.ask_as(&caller(FIRST, Role::Manager, false), &asked, 11, NOW_MS).unwrap();
    // The approval is kept until a certificate is issued.
    assert_eq!(swarm.node(FIRST).certificate.approved_until, Some(Timestamp(NOW_MS + 1)));
    assert_eq!(clean(&mut swarm, NOW_MS).0, 0);

    swarm.set_cluster(|cluster| cluster.root_ca.key = key);
    assert_eq!(clean(&mut swarm, NOW_MS).0, 2);
    let (chain, role) = swarm.chain_of(joined);
    assert_eq!(role, Role::Worker);
    NodeIdentity::new(&chain, self::key()).unwrap().verify(&swarm.root_pem(), NOW_MS).unwrap();
    let identity = NodeIdentity::new(&swarm.chain_of(FIRST).0, next).unwrap();
    assert_eq!(identity.identity().node_id, FIRST);
    let certificate = swarm.node(FIRST).certificate;
    assert_eq!((certificate.reported_issuer.as_str(), certificate.approved_until), ("seen", None));
    assert_eq!(clean(&mut swarm, NOW_MS).0, 0);
}

#[test]
fn a_node_is_signed_once_a_person_accepts_it() {
    let (mut swarm, _) = Swarm::founded();
    swarm.set_cluster(|cluster| {
        cluster.spec.acceptance_policies = vec![AcceptancePolicy { role: Role::Worker, autoaccept: false }];
    });
    let id = swarm.join(&request(&swarm.tokens().worker), 10).unwrap();
    assert_eq!(clean(&mut swarm, NOW_MS).0, 0);
    swarm.set_node(id, |node| node.spec.membership = MembershipState::Accepted);
    assert_eq!(clean(&mut swarm, NOW_MS).0, 1);
    NodeIdentity::new(&swarm.chain_of(id).0, key()).unwrap();
}

#[test]
fn a_stored_request_that_cannot_be_read_fails_for_good() {
    let (mut swarm, _) = Swarm::founded();
    swarm.set_node(FIRST, |node| {
        node.certificate.state = IssuanceState::Renew;
        node.certificate.csr = "not a request".to_owned();
    });
    assert_eq!(clean(&mut swarm, NOW_MS).0, 1);
    check_refusal(status(&swarm.state, FIRST), Code::FailedPrecondition, "CSR Decode failed");
    // The node's next request is handled normally.
    swarm.ask_as(&caller(FIRST, Role::Manager, false), &request(""), 10, NOW_MS).unwrap();
    swarm.chain_of(FIRST);
}

#[test]
fn an_unfinished_join_is_removed_after_its_timeout() {
    let (mut swarm, _) = Swarm::founded();
    let tokens = swarm.tokens();
    let [silent, came, member] = [10, 11, 12].map(|change| swarm.join(&request(&tokens.manager), change).unwrap());
    swarm.set_node(came, |node| node.certificate.reported_issuer = node.certificate.issuer.clone());
    let addr = "10.0.0.2:4242".to_owned();
    assert!(swarm.state.apply_member_change(&MemberChange::AddLearner { raft_id: RaftId(2), node_id: member, addr }));
    swarm.break_ca();
    let waiting = swarm.join(&request(&tokens.worker), 13).unwrap();

    assert_eq!(clean(&mut swarm, NOW_MS + SIGNED_JOIN_MS - 1), (0, Some(NOW_MS + SIGNED_JOIN_MS)));
    let (changed, next) = clean(&mut swarm, NOW_MS + SIGNED_JOIN_MS);
    assert_eq!((changed, next), (1, Some(NOW_MS + WAITING_JOIN_MS)));
    let is_there = |swarm: &Swarm, id| node_of(&swarm.state, id).is_some();
    assert!(!is_there(&swarm, silent) && is_there(&swarm, came) && is_there(&swarm, member) && is_there(&swarm, FIRST));
    assert!(is_there(&swarm, waiting));
    // The removed manager's certificate is still valid. Without a revocation, it could pass for a newly joined manager.
    assert!(swarm.state.is_revoked(silent));
    assert_eq!(clean(&mut swarm, NOW_MS + WAITING_JOIN_MS), (1, None));
    assert!(!is_there(&swarm, waiting) && !swarm.state.is_revoked(waiting));
}

#[test]
fn a_new_leader_waits_the_whole_time_for_a_node_whatever_its_clock_shows() {
    for began_ms in [NOW_MS + 9 * SIGNED_JOIN_MS, NOW_MS - 9 * SIGNED_JOIN_MS] {
        let (mut swarm, _) = Swarm::founded();
        swarm.join(&request(&swarm.tokens().worker), 10).unwrap();
        let mut collector = GarbageCollector::new(Box::new(SeededEntropy::new(1)), Skew::default());
        for (after_ms, removed) in [(0, 0), (TERM_GRACE_MS, 0), (SIGNED_JOIN_MS - 1000, 0), (SIGNED_JOIN_MS, 1)] {
            let look = Event::Look { state: &swarm.state, here: FIRST, reachable: &[FIRST] };
            assert_eq!(collector.step(began_ms + after_ms, look).len(), removed, "after {after_ms} ms");
            assert!(removed > 0 || collector.next_deadline() == Some(began_ms + SIGNED_JOIN_MS));
        }
    }
}

#[test]
fn a_step_of_the_clock_does_not_change_how_long_a_node_is_waited_for() {
    for step_ms in [9 * SIGNED_JOIN_MS.cast_signed(), -9 * SIGNED_JOIN_MS.cast_signed()] {
        let (mut swarm, _) = Swarm::founded();
        swarm.join(&request(&swarm.tokens().worker), 10).unwrap();
        let look = || Event::Look { state: &swarm.state, here: FIRST, reachable: &[FIRST] };
        let mut collector = collector(1);
        assert_eq!(collector.step(NOW_MS, look()), []);
        collector.clock_stepped(step_ms);
        for (after_ms, removed) in [(1000, 0), (SIGNED_JOIN_MS - 1000, 0), (SIGNED_JOIN_MS, 1)] {
            let now_ms = (NOW_MS + after_ms).saturating_add_signed(step_ms);
            assert_eq!(collector.step(now_ms, look()).len(), removed, "{after_ms} ms after a step of {step_ms}");
        }
    }
}

#[test]
fn an_unfinished_worker_join_needs_no_revocation() {
    let (mut swarm, _) = Swarm::founded();
    let id = swarm.join(&request(&swarm.tokens().worker), 10).unwrap();
    assert_eq!(clean(&mut swarm, NOW_MS + SIGNED_JOIN_MS).0, 1);
    assert!(node_of(&swarm.state, id).is_none() && !swarm.state.is_revoked(id));
}

#[test]
fn a_node_that_connects_during_its_removal_is_kept() {
    let (mut swarm, _) = Swarm::founded();
    let id = swarm.join(&request(&swarm.tokens().worker), 10).unwrap();
    let mut collector = collector(1);
    let late_ms = NOW_MS + SIGNED_JOIN_MS;
    let look = |collector: &mut GarbageCollector, swarm: &Swarm, at_ms| {
        collector.step(at_ms, Event::Look { state: &swarm.state, here: FIRST, reachable: &[FIRST] })
    };
    let effects = look(&mut collector, &swarm, late_ms);
    let [Effect::Propose { token, change }] = effects.as_slice() else { panic!("{effects:?}") };
    // A change in flight is not proposed again.
    assert_eq!(look(&mut collector, &swarm, late_ms + 1000), []);
    swarm.set_node(id, |node| node.certificate.reported_issuer = "seen".to_owned());
    let outcome = swarm.commit(change);
    let Outcome::Refused(refused) = outcome else { panic!("{outcome:?}") };
    collector.step(late_ms + 1000, Event::Outcome { token: *token, result: Ended::Refused(refused) });
    assert!(collector.next_deadline().is_some());
    assert_eq!(look(&mut collector, &swarm, late_ms + 10_000), []);
    assert_eq!(collector.next_deadline(), None);
}

#[test]
fn passes_are_throttled_and_lose_no_work() {
    let (mut swarm, _) = Swarm::founded();
    for change in 10..110 {
        swarm.join(&request(&swarm.tokens().worker), change).unwrap();
    }
    let mut collector = collector(1);
    let late_ms = NOW_MS + SIGNED_JOIN_MS;
    let look = |collector: &mut GarbageCollector, at_ms| {
        collector.step(at_ms, Event::Look { state: &swarm.state, here: FIRST, reachable: &[] }).len()
    };
    let first = look(&mut collector, late_ms);
    assert!((1..100).contains(&first), "{first}");
    assert_eq!(look(&mut collector, late_ms + 1), 0);
    assert_eq!(collector.next_deadline(), Some(late_ms + 500));
    // Setting the clock back does not stall the collector.
    assert_eq!(look(&mut collector, late_ms - 1000), 0);
    assert_eq!(clean(&mut swarm, late_ms).0, 100);
}

#[test]
fn a_token_that_ended_is_removed_a_day_later() {
    let (mut swarm, _) = Swarm::founded();
    let (text, token) = swarm.make_token(Role::Worker, Some(NOW_MS + 1000), Some(1));
    let end_ms = NOW_MS + 1000 + ENDED_TOKEN_MS;
    assert_eq!(clean(&mut swarm, end_ms - 1), (0, Some(end_ms)));
    // For a used-up token, the day counts from its last use.
    let joined = swarm.join(&request(&text), 10).unwrap();
    swarm.set_node(joined, |node| node.certificate.reported_issuer = "seen".to_owned());
    assert_eq!(clean(&mut swarm, end_ms - 1001), (0, Some(end_ms - 1000)));
    assert!(swarm.token(token).is_some());
    assert_eq!(clean(&mut swarm, end_ms - 1000), (1, None));
    assert!(swarm.token(token).is_none());
}

#[test]
fn a_token_without_expiry_is_removed_only_when_its_root_is_replaced() {
    let (mut swarm, _) = Swarm::founded();
    let (_, token) = swarm.make_token(Role::Worker, None, None);
    assert_eq!(clean(&mut swarm, NOW_MS + 1000 * ENDED_TOKEN_MS).0, 0);
    swarm.set_cluster(|cluster| cluster.root_ca.digest = "another".to_owned());
    assert_eq!(clean(&mut swarm, NOW_MS).0, 1);
    assert!(swarm.token(token).is_none());
}

#[test]
fn newcomers_are_let_in_at_a_bounded_rate() {
    let (swarm, _) = Swarm::founded();
    let mut limiter = RateLimiter::default();
    let mut let_in = |from_ms: u64, count: u64| {
        (0..count).filter(|_| limiter.admit(&swarm.state, Role::Worker, from_ms).is_ok()).count()
    };
    assert_eq!(let_in(5_000_000, 600), 500);
    assert_eq!(let_in(5_000_010, 600), 10);
    assert_eq!(let_in(5_001_000, 600), 500);
    assert_eq!(let_in(5_001_000, 600), 0);
    let status = limiter.admit(&swarm.state, Role::Worker, 5_001_000).unwrap_err();
    assert_eq!(status.code, Code::ResourceExhausted);
    assert!(status.code.is_transient());
}

#[test]
fn a_token_that_leaked_does_not_fill_the_store() {
    let (mut swarm, _) = Swarm::founded();
    let mut limiter = RateLimiter::default();
    let asked = request(&swarm.tokens().worker);
    // Copy one node, because signing thousands of certificates would slow the test.
    let id = swarm.join(&asked, 1).unwrap();
    let node = swarm.node(id);
    let mut let_in = 0;
    let mut now_ms = 1_000_000;
    let refusal = loop {
        now_ms += 100;
        match limiter.admit(&swarm.state, Role::Worker, now_ms) {
            Ok(()) => {
                let copy = Node { id: NodeId(1 << 64 | let_in), ..node.clone() };
                swarm.write(vec![Operation::Create(copy.into())]);
                let_in += 1;
            }
            Err(status) => break status,
        }
        assert!(let_in < 10_000, "nothing stops it");
    };
    assert_eq!(usize::try_from(let_in).unwrap() + 1, MAX_UNFINISHED_WORKERS);
    check_refusal(Err::<(), _>(refusal.clone()), Code::ResourceExhausted, "have not connected");
    assert!(refusal.hint.contains("skep token rotate"));
    // Each completed join makes room for another.
    swarm.set_node(id, |node| node.certificate.reported_issuer = "seen".to_owned());
    limiter.admit(&swarm.state, Role::Worker, now_ms + 1000).unwrap();
    assert_eq!(limiter.admit(&swarm.state, Role::Worker, now_ms + 1000).unwrap_err().code, Code::ResourceExhausted);
}

#[test]
fn unfinished_worker_joins_time_out_early_only_when_there_are_many() {
    let check = |workers: u128, role: Role, left: usize| {
        let (mut swarm, _) = Swarm::founded();
        let tokens = swarm.tokens();
        let token = if role == Role::Worker { tokens.worker } else { tokens.manager };
        let node = swarm.join(&request(&token), 1).map(|id| swarm.node(id)).unwrap();
        for id in 1..workers {
            let copy = Node { id: NodeId(1 << 64 | id), ..node.clone() };
            swarm.write(vec![Operation::Create(copy.into())]);
        }
        assert_eq!(clean(&mut swarm, NOW_MS + CROWDED_JOIN_MS - 1).0, 0);
        clean(&mut swarm, NOW_MS + CROWDED_JOIN_MS);
        // Do not count the first manager, which is never removed.
        assert_eq!(swarm.state.count(Kind::Node) - 1, left, "of {workers}");
    };
    let half = MAX_UNFINISHED_WORKERS / 2;
    check(half as u128 - 1, Role::Worker, half - 1);
    // Early removal stops below half of the limit, and overshoots by at most one batch.
    let (mut swarm, _) = Swarm::founded();
    let node = swarm.join(&request(&swarm.tokens().worker), 1).map(|id| swarm.node(id)).unwrap();
    for id in 1..MAX_UNFINISHED_WORKERS as u128 {
        let copy = Node { id: NodeId(1 << 64 | id), ..node.clone() };
        swarm.write(vec![Operation::Create(copy.into())]);
    }
    clean(&mut swarm, NOW_MS + CROWDED_JOIN_MS);
    let left = swarm.state.count(Kind::Node) - 1;
    assert!((half - 40..half).contains(&left), "{left}");
    // Managers are not removed early, because each removal stores a revocation.
    check(half as u128 + 1, Role::Manager, half + 1);
}

#[test]
fn unfinished_manager_joins_do_not_block_workers() {
    let (mut swarm, _) = Swarm::founded();
    let node = swarm.join(&request(&swarm.tokens().manager), 1).map(|id| swarm.node(id)).unwrap();
    for id in 1..MAX_UNFINISHED_MANAGERS as u128 {
        let copy = Node { id: NodeId(1 << 64 | id), ..node.clone() };
        swarm.write(vec![Operation::Create(copy.into())]);
    }
    let mut limiter = RateLimiter::default();
    check_refusal(limiter.admit(&swarm.state, Role::Manager, 1), Code::ResourceExhausted, "100 managers have asked");
    limiter.admit(&swarm.state, Role::Worker, 1).unwrap();
}

#[test]
fn each_node_has_its_own_write_rate_limit() {
    let mut limiter = RateLimiter::default();
    let mut writes = |node: u128, now_ms: u64, count: u64| {
        (0..count).filter(|_| limiter.write(NodeId(node), now_ms).is_ok()).count()
    };
    assert_eq!((writes(1, 5000, 100), writes(1, 5000, 1), writes(2, 5000, 5)), (30, 0, 5));
    assert_eq!((writes(1, 6999, 1), writes(1, 7000, 5)), (0, 1));
    // Idle nodes are pruned, but node 1 keeps its depleted bucket.
    for node in 10..20_000 {
        assert_eq!(writes(node, 7000 + node as u64, 1), 1);
    }
    assert_eq!((writes(1, 27_000, 100), writes(1, 10_000_000, 100)), (10, 30));
    let remembered = limiter.writers.len();
    assert!(remembered <= 4096 + 2000, "{remembered}");
    let refused = (0..100).find_map(|_| limiter.write(NodeId(3), 10_000_000).err()).unwrap();
    assert!(refused.code.is_transient() && refused.hint.contains("skep node rm --force"), "{refused}");
}

#[test]
fn a_renewal_completes_a_join() {
    let (mut swarm, _) = Swarm::founded();
    let id = swarm.join(&request(&swarm.tokens().worker), 10).unwrap();
    let next = pki::generate_key(&mut SeededEntropy::new(50));
    let asked = IssueRequest { csr: pki::signing_request(&next).unwrap(), ..request("") };
    swarm.ask_as(&caller(id, Role::Worker, false), &asked, 11, NOW_MS).unwrap();
    assert_eq!(clean(&mut swarm, NOW_MS + 2 * SIGNED_JOIN_MS), (0, None));
    assert_eq!(swarm.node(id).id, id);
}

#[test]
fn approval_times_out_after_a_month_unless_many_managers_wait() {
    let (mut swarm, _) = Swarm::founded();
    let policy = AcceptancePolicy { role: Role::Manager, autoaccept: false };
    swarm.set_cluster(|cluster| cluster.spec.acceptance_policies = vec![policy]);
    let manager = swarm.tokens().manager;
    swarm.join(&request(&manager), 10).unwrap();
    assert_eq!(clean(&mut swarm, NOW_MS + 1), (0, Some(NOW_MS + PENDING_JOIN_MS)));
    for change in 0..MAX_UNFINISHED_MANAGERS as u128 / 2 {
        swarm.join(&request(&manager), 100 + change).unwrap();
    }
    assert_eq!(clean(&mut swarm, NOW_MS + 1).1, Some(NOW_MS + WAITING_JOIN_MS));
}
