//! The lead goes to a manager that can work, and then stays there.

use skep::types::api::DiskLevel;
use skep::types::{NodeId, Term};
use skep_consensus::raft::journal::JournalEvent;
use skep_consensus::raft::{Event, Order};

use crate::explore::{Nemesis, relief, strike};
use crate::world::World;
use crate::{Duration, check, ms};

/// Returns two boxes that run a program, of which the first leads, and a manager that only breaks ties.
fn boxes_and_tie_breaker(seed: u64) -> (World, [NodeId; 3]) {
    let mut world = World::cluster(seed, 3);
    let first = world.wait_for_leader(ms(1000));
    let followers = world.followers();
    let [second, idle] =
        if seed.is_multiple_of(2) { [followers[0], followers[1]] } else { [followers[1], followers[0]] };
    for id in [first, second] {
        world.set_work(id, true);
    }
    world.run_for(ms(2000));
    (world, [first, second, idle])
}

fn hand_overs(world: &World) -> usize {
    world.happened.iter().filter(|(_, what)| matches!(what, JournalEvent::HandsOver { .. })).count()
}

fn await_leader(world: &mut World, id: NodeId, limit: Duration) {
    world.run_until("the lead has come to the manager", limit, |world| world.leader() == Some(id));
}

fn fail_work(world: &mut World) {
    if let Some(leader) = world.leader() {
        world.request(leader, Event::WorkFailed { term: Term(world.term(leader)) });
    }
}

#[test]
fn a_healthy_swarm_has_no_hand_over_whoever_has_work() {
    check(3, |seed| {
        let mut world = World::cluster(seed, 3);
        world.load(1);
        for has_work in [false, true] {
            for id in world.ids() {
                world.set_work(id, has_work);
            }
            world.run_for(ms(60_000));
        }
        assert_eq!(hand_overs(&world), 0);
    });
}

#[test]
fn after_a_power_cut_the_other_box_leads_within_five_seconds() {
    check(30, |seed| {
        let (mut world, [first, second, _]) = boxes_and_tie_breaker(seed);
        world.lose_power(first);
        await_leader(&mut world, second, ms(5000));
        assert!(hand_overs(&world) <= 1);
    });
}

#[test]
fn a_stop_and_a_failure_choose_the_other_box() {
    check(10, |seed| {
        let (mut world, [first, second, _]) = boxes_and_tie_breaker(seed);
        fail_work(&mut world);
        await_leader(&mut world, second, ms(1000));
        world.run_for(ms(100));
        world.request(second, Event::Stopping);
        await_leader(&mut world, first, ms(1000));
        assert_eq!(hand_overs(&world), 2);
    });
}

#[test]
fn work_that_fails_everywhere_reaches_each_box_in_turn_with_some_seconds_between() {
    check(4, |seed| {
        let mut world = World::cluster(seed, 5);
        for id in world.ids() {
            world.set_work(id, true);
        }
        world.run_for(ms(2000));
        let before = world.reigns.len();
        for _ in 0..140 {
            fail_work(&mut world);
            world.run_for(ms(100));
        }
        let reigns = &world.reigns[before..];
        let mut leaders: Vec<NodeId> = reigns.iter().map(|(_, id)| *id).collect();
        leaders.sort();
        assert_eq!(leaders, world.ids(), "{reigns:?}");
        assert!(reigns.windows(2).all(|pair| pair[1].0.since(pair[0].0) >= ms(2900)), "{reigns:?}");
    });
}

#[test]
fn with_a_broken_link_or_a_full_disk_the_lead_settles() {
    check(12, |seed| {
        let (mut world, [first, second, idle]) = boxes_and_tie_breaker(seed);
        let (expected, most_hand_overs) = match seed % 3 {
            0 => {
                world.part(&[first], &[second]);
                (first, 0)
            }
            1 => {
                world.find_room(first, DiskLevel::Full);
                (second, 1)
            }
            // A sound disk counts for more than work.
            _ => {
                world.find_room(second, DiskLevel::Low);
                world.run_for(ms(1000));
                world.find_room(first, DiskLevel::Low);
                (idle, 1)
            }
        };
        world.run_for(ms(400_000));
        assert_eq!((world.leader(), hand_overs(&world)), (Some(expected), most_hand_overs));
        assert_eq!(world.lags(expected).work.is_left_undone, expected == idle);
        assert_eq!(world.lags(expected).unlinked.contains(&second), seed % 3 == 0);
    });
}

#[test]
fn among_disks_that_are_equally_low_work_decides() {
    check(4, |seed| {
        let (mut world, [first, second, idle]) = boxes_and_tie_breaker(seed);
        for id in [idle, second, first] {
            world.find_room(id, DiskLevel::Low);
            world.run_for(ms(2000));
        }
        world.order(&Order::HandOver { to: idle });
        world.run_for(ms(6000));
        assert!(world.leader().is_some_and(|leader| leader != idle));
    });
}

#[test]
fn a_box_whose_disk_hangs_does_not_keep_the_lead_on_a_full_one() {
    check(4, |seed| {
        let (mut world, [first, second, idle]) = boxes_and_tie_breaker(seed);
        world.stall(second, true);
        world.load(1);
        world.find_room(first, DiskLevel::Low);
        await_leader(&mut world, idle, ms(10_000));
        world.run_for(ms(60_000));
        assert!(world.leader() == Some(idle) && hand_overs(&world) <= 2, "{} hand-overs", hand_overs(&world));
    });
}

#[test]
fn a_persons_choice_ends_with_the_lead_that_it_has_given() {
    check(10, |seed| {
        let (mut world, [first, second, idle]) = boxes_and_tie_breaker(seed);
        for to in [idle, first] {
            world.order(&Order::Transfer { to: Some(to) });
            world.run_for(ms(5000));
        }
        world.lose_power(first);
        await_leader(&mut world, second, ms(5000));
    });
}

#[test]
fn a_transfer_by_a_person_holds_for_five_minutes() {
    check(2, |seed| {
        let (mut world, [_, _, idle]) = boxes_and_tie_breaker(seed);
        world.order(&Order::Transfer { to: Some(idle) });
        world.run_for(ms(295_000));
        assert_eq!(world.leader(), Some(idle));
        world.run_for(ms(10_000));
        assert!(world.leader().is_some_and(|leader| leader != idle));

        world.order(&Order::HandOver { to: idle });
        world.run_for(ms(5000));
        assert!(world.leader().is_some_and(|leader| leader != idle));
    });
}

#[test]
fn under_faults_and_changing_work_nothing_is_lost_and_the_lead_ends_with_work() {
    use Nemesis::*;
    let trouble = [Kill, Power, Isolate, OneWay, CutLeader, Weather, Pause, Stall, LittleRoom];
    check(20, |seed| {
        let (mut world, ids) = boxes_and_tie_breaker(seed);
        world.load(2);
        for _ in 0..25 {
            let [wait, choice, id, nemesis] = [2000, 6, 3, 9].map(|bound| world.entropy.below(bound));
            world.run_for(ms(wait));
            match choice {
                0 => world.set_work(ids[id as usize], wait.is_multiple_of(2)),
                1 => fail_work(&mut world),
                2 | 3 => relief(&mut world),
                _ => drop(strike(&mut world, trouble[nemesis as usize])),
            }
        }
        for id in ids {
            world.set_work(id, id == ids[1]);
        }
        world.relieve();
        world.start_all();
        await_leader(&mut world, ids[1], ms(70_000));
        world.recover_and_check();
    });
}
