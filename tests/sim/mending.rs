//! A founder whose log is damaged or has gone back returns by itself, and no acknowledged write is lost.

use skep::types::{MemberRole, NodeId};

use crate::explore::{Nemesis, relief, strike};
use crate::failure::ensure;
use crate::world::World;
use crate::{check, ms};

const TROUBLE: &[Nemesis] = &[
    Nemesis::Flip,
    Nemesis::Truncate,
    Nemesis::Rollback,
    Nemesis::Rollback,
    Nemesis::Kill,
    Nemesis::Power,
    Nemesis::Blackout,
    Nemesis::Isolate,
    Nemesis::OneWay,
    Nemesis::CutLeader,
    Nemesis::Weather,
    Nemesis::Pause,
    Nemesis::Transfer,
];

fn founders(seed: u64) -> World {
    let mut world = World::cluster(seed, 3);
    world.begin_roles(0);
    world.court.mends = true;
    world
}

/// Sets the directory of a follower back to before its last start, and returns once the others have turned it away.
fn set_back(world: &mut World, id: NodeId) {
    world.kill(id);
    world.copy_directory(id);
    for _ in 0..2 {
        world.start(id);
        world.run_for(ms(1500));
        world.kill(id);
    }
    world.restore_directory(id);
    world.start(id);
    world.run_until("it is turned away", ms(10_000), |world| world.is_gone(id));
}

fn votes(world: &World, id: NodeId) -> bool {
    let is_voter = |leader| world.state(leader).member_of(id).is_some_and(|it| it.role == MemberRole::Voter);
    world.is_running(id) && world.leader().is_some_and(is_voter)
}

/// The leader and a follower have a write that the third lacks. The follower is turned away, and then the leader's card dies.
pub fn leader_is_lost_during_the_mend(seed: u64) {
    let mut world = founders(seed);
    let leader = world.wait_for_leader(ms(1000));
    let [lagging, unfit] = [world.followers()[0], world.followers()[1]];
    world.isolate(&[lagging]);
    world.write_many(3);
    world.settle_at(unfit);
    world.turn_away(unfit);
    world.mend();
    world.lose_power(leader);
    world.heal();
    for _ in 0..50 {
        world.mend();
        world.run_for(ms(200));
    }
    world.check_acked_on_a_disk_of(&[lagging, unfit]);
}

#[test]
fn a_founder_keeps_its_log_until_its_removal_is_committed() {
    check(5, leader_is_lost_during_the_mend);
}

#[test]
fn a_card_that_keeps_failing_is_promoted_once_a_day() {
    check(2, |seed| {
        let mut world = founders(seed);
        let id = world.followers()[0];
        let first_raft_id = world.nodes[&id].raft_id;
        for returns in [true, false] {
            set_back(&mut world, id);
            world.mend_for(ms(10_000));
            assert_eq!(votes(&world, id), returns);
        }
        for other in world.ids() {
            world.wall_clock(other, 24 * 3_600_000);
        }
        world.mend_for(ms(10_000));
        assert!(votes(&world, id) && world.nodes[&id].raft_id > first_raft_id);
        world.recover_and_check();
    });
}

#[test]
fn founders_mend_themselves_among_other_faults() {
    let mended = std::sync::atomic::AtomicUsize::new(0);
    check(40, |seed| {
        let mut world = founders(seed);
        world.load(2);
        for _ in 0..30 {
            let [wait, choice] = [900, 2 * TROUBLE.len() as u64].map(|bound| world.entropy.below(bound));
            world.mend_for(ms(wait));
            match TROUBLE.get(choice as usize) {
                Some(nemesis) => drop(strike(&mut world, *nemesis)),
                None => relief(&mut world),
            }
        }
        world.relieve();
        world.start_all();
        world.mend_for(ms(15_000));
        // A card that has failed twice rests for a day.
        for id in world.ids() {
            world.wall_clock(id, 24 * 3_600_000);
        }
        world.mend_for(ms(10_000));
        ensure!("liveness", world.ids().into_iter().all(|id| votes(&world, id)), "{}", world.describe());
        // Damage to a file that is no longer read has had no effect.
        world.lost = None;
        let has_mended = world.nodes.values().any(|node| node.raft_id.0 > 3);
        mended.fetch_add(has_mended.into(), std::sync::atomic::Ordering::Relaxed);
        world.recover_and_check();
    });
    assert!(mended.into_inner() > 0, "no founder has had to mend itself");
}
