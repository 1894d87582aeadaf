//! A report of the apply thread that shares its batch with another event, in the two orders that raft-rs does not expect.

use skep::types::NodeId;
use skep_base::sys::flaws::{self, Flaw};
use skep_consensus::raft::{Order, Stop};

use crate::failure::{self, PANIC};
use crate::node::{ApplyHold, Cause};
use crate::scenarios::small_snapshots;
use crate::world::World;
use crate::{check, ms};

fn removal(node_id: NodeId) -> Order {
    Order::Leave { node_id, force: true, for_good: false }
}

/// A follower is still applying a join when it gets a snapshot in which the joiner is gone again.
fn apply_a_join_behind_a_later_snapshot(seed: u64) {
    let mut world = small_snapshots(seed, 3);
    world.settle();
    let leader = world.wait_for_leader(ms(1000));
    let slow = world.followers()[0];
    world.hold_apply(slow, ApplyHold::UntilSnapshot);
    let joiner = world.join();
    world.run_until("the joiner votes", ms(10_000), |world| world.voters(leader) == 4);

    world.isolate(&[slow]);
    world.order(&removal(joiner));
    let behind = world.last_index(slow);
    world.load(8);
    world.run_until("the leader compacts its log", ms(60_000), |world| world.first_index(leader) > behind.next());
    world.heal();
    world.run_until("it has the snapshot", ms(20_000), |world| world.snapshot_index(slow) > behind);
    world.recover_and_check();
}

/// A follower wins an election with its own removal in its log, and applies that just before a sync is reported.
fn inherit_the_own_removal(seed: u64) {
    let mut world = World::cluster(seed, 3);
    world.settle();
    let former = world.wait_for_leader(ms(1000));
    let [heir, other] = world.followers()[..] else { panic!("three managers have two followers") };
    let before = world.last_index(heir);
    world.cut(&[heir], &[former]);
    world.part(&[former], &[other]);
    world.give_order(former, removal(heir));
    world.run_until("the heir has its removal", ms(1000), |world| world.last_index(heir) > before);

    world.kill(former);
    world.heal();
    // The other manager would turn the heir away as soon as it has applied the removal.
    for id in [heir, other] {
        world.hold_apply(id, ApplyHold::Always);
    }
    world.run_until("the heir leads", ms(20_000), |world| world.leads(heir));
    world.run_for(ms(500));
    world.hold_apply(heir, ApplyHold::UntilSync);
    world.propose_at(heir);
    world.run_until("the heir stops", ms(1000), |world| world.stopped(heir) == Some(&Cause::Stop(Stop::Removed)));
    world.release_apply(other, ApplyHold::Always);
    world.recover_and_check();
}

/// Returns the checker that reports `flaw` in `story`.
fn finder_of(flaw: Flaw, story: fn(u64)) -> Option<&'static str> {
    flaws::with(flaw, || failure::catch(|| story(1))).err().map(|failure| failure.checker)
}

#[test]
fn a_membership_change_that_a_snapshot_has_overtaken_is_not_applied_to_it() {
    check(4, apply_a_join_behind_a_later_snapshot);
    let finder = finder_of(Flaw::OldChangeAppliedAfterSnapshot, apply_a_join_behind_a_later_snapshot);
    assert_eq!(finder, cfg!(debug_assertions).then_some("membership"));
}

#[test]
fn a_leader_that_inherits_its_own_removal_steps_down_when_it_applies_that() {
    check(4, inherit_the_own_removal);
    assert_eq!(finder_of(Flaw::RemovedLeaderStays, inherit_the_own_removal), cfg!(debug_assertions).then_some(PANIC));
}
