use super::*;
use skep_base::types::ClusterId;

/// A name that begins with `l` is the leader, with `m` a follower, with `u` an unreachable manager, and else a worker.
fn swarm(names: &str) -> Swarm {
    let member = |(index, name): (usize, &str)| Member {
        id: NodeId(index as u128),
        name: name.to_owned(),
        version: "0.8.0".to_owned(),
        level: 9,
        seat: match name.as_bytes()[0] {
            b'l' => Seat::Leader,
            b'm' => Seat::Follower,
            b'u' => Seat::Unreachable,
            _ => Seat::Worker,
        },
        is_ready: true,
        executors: BTreeMap::from([("process".to_owned(), true)]),
    };
    let members = names.split(' ').enumerate().map(member).collect();
    Swarm { id: ClusterId(7), level: 9, commit: Index(9), members, activities: Vec::new(), has_chosen_encryption: true }
}

/// One for each node. The first is this machine.
fn machines(swarm: &Swarm) -> Vec<Candidate> {
    let machine = |member: &Member| {
        let state = "ready".to_owned();
        let version = member.version.clone();
        let role = member.seat.name().to_owned();
        let status = Some(Status { node_id: member.id, cluster_id: swarm.id, state, version, applied: Index(9), role });
        let found = Found { setup: Setup::Install, free_bytes: 1 << 30, status, ..Found::default() };
        Candidate { host: format!("op@{}", member.name), is_local: member.id == NodeId(0), found }
    };
    swarm.members.iter().map(machine).collect()
}

/// The nodes to upgrade in their order, and the warnings; or the refusals.
fn check(swarm: &Swarm, machines: &[Candidate]) -> String {
    match plan(swarm, machines, "0.9.0", 20 << 20, machines.len() > 1) {
        Ok(plan) => {
            let order = plan.pending().into_iter().map(|id| swarm.member(id).unwrap().name.clone());
            order.chain(plan.warnings).collect::<Vec<_>>().join(" ")
        }
        Err(problems) => problems.iter().map(Failure::text).collect(),
    }
}

/// With a change of the worker's machine.
fn check_worker(change: impl FnOnce(&mut Found)) -> String {
    let swarm = swarm("l m1 m2 w");
    let mut machines = machines(&swarm);
    change(&mut machines[3].found);
    check(&swarm, &machines)
}

fn status(found: &mut Found) -> &mut Status {
    found.status.as_mut().unwrap()
}

#[test]
fn workers_come_first_and_whoever_leads_by_then_comes_last() {
    let mut swarm = swarm("l m1 w2 m2 w1");
    assert_eq!(check(&swarm, &machines(&swarm)), "w1 w2 m1 m2 l");
    let mut plan = plan(&swarm, &machines(&swarm), "0.9.0", 1, true).unwrap();
    swarm.members[0].seat = Seat::Follower;
    swarm.members[1].seat = Seat::Leader;
    let mut order = Vec::new();
    while let Some(index) = plan.next(&swarm) {
        plan.steps[index].progress = Progress::Done;
        order.push(plan.steps[index].member.name.clone());
    }
    assert_eq!(order, ["w1", "w2", "m2", "l", "m1"]);
}

#[test]
fn a_node_is_skipped_only_if_its_daemon_and_its_shim_run_the_binary() {
    assert_eq!(check_worker(|it| it.is_daemon_new = true), "m1 m2 l");
    assert_eq!(
        check_worker(|it| {
            it.is_daemon_new = true;
            it.is_shim_behind = true;
        }),
        "w m1 m2 l"
    );
    assert_eq!(check_worker(|it| status(it).version = "0.9.0".to_owned()), "w m1 m2 l");
    assert_eq!(
        check_worker(|it| {
            it.is_daemon_new = true;
            it.setup = Setup::Package;
            it.free_bytes = 0;
        }),
        "m1 m2 l"
    );
}

#[test]
fn each_fault_of_a_machine_refuses_the_whole_upgrade() {
    for (said, expected) in [
        (check_worker(|it| it.setup = Setup::Other), "another service manager"),
        (check_worker(|it| it.is_installing = true), "still installing"),
        (check_worker(|it| it.status = None), "does not answer"),
        (check_worker(|it| it.free_bytes = 50 << 20), "make room"),
        (check_worker(|it| it.file_version = "0.10.0".to_owned()), "it has skep 0.10.0"),
        (check_worker(|it| status(it).version = "1.0.0".to_owned()), "cannot be downgraded"),
        (check_worker(|it| status(it).state = "locked".to_owned()), "skep unlock"),
        (check_worker(|it| status(it).state = "no manager".to_owned()), "no manager"),
        (check_worker(|it| status(it).cluster_id = ClusterId(8)), "not a node of this swarm"),
        (check_worker(|it| status(it).node_id = NodeId(99)), "not a node of this swarm"),
        (check_worker(|it| status(it).node_id = NodeId(1)), "the same node as op@m1"),
    ] {
        assert!(said.starts_with("skep: cannot upgrade op@w: ") && said.contains(expected), "{expected} in {said}");
    }
}

#[test]
fn a_node_with_the_package_is_upgraded_too() {
    let said = check_worker(|it| it.setup = Setup::Package);
    assert!(said.starts_with("w m1 m2 l this replaces the binary of the Debian package on w;"), "{said}");
}

/// Returns the nodes to reboot in their order, and the warnings; or the refusals.
fn check_reboot(swarm: &Swarm, machines: &[Candidate]) -> String {
    let mut plan = match plan_reboot(swarm, machines) {
        Ok(plan) => plan,
        Err(problems) => return problems.iter().map(Failure::text).collect(),
    };
    let mut words = Vec::new();
    while let Some(index) = plan.next(swarm) {
        plan.steps[index].progress = Progress::Done;
        words.push(plan.steps[index].member.name.clone());
    }
    [words, plan.warnings].concat().join(" ")
}

#[test]
fn only_named_machines_reboot_and_this_one_is_the_last() {
    let swarm = swarm("m1 l m2 w");
    assert_eq!(check_reboot(&swarm, &machines(&swarm)), "w m2 l m1");
    assert_eq!(check_reboot(&swarm, &machines(&swarm)[1..3]), "m2 l");
}

#[test]
fn a_reboot_needs_a_majority_to_spare_and_a_daemon_that_starts_by_itself() {
    let of = |names: &str, named: usize| check_reboot(&swarm(names), &machines(&swarm(names))[named..=named]);
    assert!(of("l m u", 1).contains("cannot spare a manager while it lacks u"));
    assert_eq!(of("l m u w", 3), "w");
    assert!(of("l m", 1).starts_with("m two managers have no majority while either reboots"));
    let swarm = swarm("l w");
    let mut machines = machines(&swarm);
    machines[1].found.is_disabled = true;
    assert!(check_reboot(&swarm, &machines).starts_with("skep: cannot reboot op@w: its daemon would not start"));
}

#[test]
fn this_machine_may_be_named_too_and_needs_no_ssh_then() {
    let swarm = swarm("l m1 m2");
    let mut machines = machines(&swarm);
    machines.push(Candidate { is_local: false, ..machines[0].clone() });
    let plan = plan(&swarm, &machines, "0.9.0", 1, true).unwrap();
    assert_eq!(plan.steps.iter().map(|step| step.host.as_ref().unwrap().0).collect::<Vec<_>>(), [1, 2, 0]);
}

#[test]
fn from_a_laptop_no_machine_is_this_one_and_the_order_is_the_same() {
    let swarm = swarm("l m1 m2 w");
    let mut machines = machines(&swarm);
    machines[0].is_local = false;
    assert_eq!(check(&swarm, &machines), "w m1 m2 l");
    assert!(check(&swarm, &[]).contains("no machine is named for w, m1, m2, l"));
}

#[test]
fn the_binaries_of_one_upgrade_have_one_version() {
    let check = |arm: &str| common_version(&[("x86_64", "0.10.0".to_owned()), ("aarch64", arm.to_owned())]);
    assert_eq!(check("0.10.0"), Ok(Some("0.10.0".to_owned())));
    let refused = check("0.9.0").unwrap_err().message;
    assert_eq!(refused, "the binary for x86_64 is skep 0.10.0, and that for aarch64 is skep 0.9.0");
}

#[test]
fn nodes_that_are_left_out_are_named_with_the_consequence() {
    let swarm = swarm("l m1 m2 w");
    let said = check(&swarm, &machines(&swarm)[..2]);
    assert!(said.starts_with("m1 l left out: w; a worker keeps"), "{said}");
    assert!(said.contains("left out: m2; the feature level stays at 9"), "{said}");
    assert!(check(&swarm, &machines(&swarm)[..1]).contains("no machine is named for w, m1, m2"));
}

#[test]
fn a_manager_restarts_only_if_the_others_are_a_majority_or_can_never_be() {
    let of = |names: &str, named: usize| check(&swarm(names), &machines(&swarm(names))[..named]);
    assert!(of("l", 1).starts_with("l while the only manager restarts"));
    assert!(of("l m", 2).starts_with("m l two managers have no majority"));
    assert!(of("l m u", 2).contains("cannot spare a manager while it lacks u"));
    assert!(of("l m1 m2 m3 u", 4).starts_with("m1 m2 m3 l left out: u"));
    assert!(of("l m1 m2 u1 u2", 3).contains("lacks u1, u2"));
    assert!(of("m1 m2 m3", 3).contains("no leader"));
    assert!(clearance(&swarm("l m u w"), NodeId(1), "0.9.0").is_err());
    assert!(clearance(&swarm("l m u w"), NodeId(3), "0.9.0").is_ok());
}

#[test]
fn what_is_under_way_holds_up_the_plan_and_each_step() {
    let mut swarm = swarm("l m1 m2");
    swarm.activities.push(activity("volume db is being moved".to_owned(), ""));
    assert_eq!(check(&swarm, &machines(&swarm)), "skep: volume db is being moved\n");
    assert!(clearance(&swarm, NodeId(1), "0.9.0").is_err());
}

#[test]
fn the_leader_hands_over_to_an_upgraded_follower() {
    let successor = |swarm: &Swarm, id| clearance(swarm, NodeId(id), "0.9.0").unwrap().map(|it| it.name.clone());
    let mut three = swarm("l m1 m2");
    three.members[2].version = "0.9.0".to_owned();
    assert_eq!([successor(&three, 0), successor(&three, 1)], [Some("m2".to_owned()), None]);
    assert_eq!(successor(&swarm("l w"), 0), None);
}

#[test]
fn a_node_is_back_when_it_has_caught_up_and_can_start_what_it_could() {
    let mut swarm = swarm("l m1 m2");
    let before = swarm.members[1].clone();
    let mut found = machines(&swarm)[1].found.clone();
    assert!(check_return(&swarm, &before, "0.9.0").is_err() && check_machine(&before, &found, Index(9)).is_err());
    swarm.members[1].version = "0.9.0".to_owned();
    found.is_daemon_new = true;
    assert_eq!((check_return(&swarm, &before, "0.9.0"), check_machine(&before, &found, Index(9))), (Ok(()), Ok(())));
    assert!(check_machine(&before, &found, Index(10)).unwrap_err().message.contains("caught up"));
    found.is_shim_behind = true;
    assert!(check_machine(&before, &found, Index(9)).unwrap_err().message.contains("shim"));
    swarm.members[1].executors.insert("process".to_owned(), false);
    assert!(check_return(&swarm, &before, "0.9.0").unwrap_err().message.contains("executor process"));
}

#[test]
fn a_node_below_the_floor_stops_the_upgrade_even_if_it_is_left_out_or_down() {
    let mut swarm = swarm("l m1 m2 w");
    let machines = machines(&swarm);
    swarm.members[3].level = 8;
    let named = check(&swarm, &machines);
    assert!(named.contains("node w runs a skep older than 0.8.0"), "{named}");
    assert!(named.contains("hint: first upgrade every node to 0.8.0"), "{named}");
    assert_eq!(check(&swarm, &machines[..3]), named);

    swarm.members[3].is_ready = false;
    let down = check(&swarm, &machines[..3]);
    assert!(down.contains("hint: if it is gone for good, run `skep node rm --force w`"), "{down}");

    swarm.level = FEATURE_LEVEL;
    assert!(check(&swarm, &machines[..3]).starts_with("m1 m2 l"), "the swarm already turns it away");
}
