//! Who may read and write the variables of a stack. The deployer `ci` has the stack `shop`.

use super::previews::{STACK, assert_refused, ci as previewer, lease, push, world};
use super::roles::{World, principals};
use super::*;
use skep_base::types::record::{Edit, Keys, Record as _, RecordRead, RecordWrite};
use skep_base::types::workload::revision::{DeployOutcome, LeaseAction, Purpose};
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead, WorkloadWrite};
use skep_manager::previews::is_preview;

fn write(stack: &str, edit: Edit) -> WorkloadWrite {
    WorkloadWrite::Record(RecordWrite {
        kind: StackVariables::KIND.to_owned(),
        key: stack.to_owned(),
        expect: None,
        edit,
    })
}

fn put(stack: &str, name: &str) -> Edit {
    let values = [(name.to_owned(), "hunter2".to_owned())].into();
    Edit::Put(StackVariables { stack: stack.to_owned(), values, are_values_hidden: false }.to_json())
}

fn set(stack: &str) -> WorkloadWrite {
    write(stack, put(stack, "KEY"))
}

/// Returns `STACK=VALUE` for each stack whose variable `KEY` the caller sees.
fn seen(world: &mut World, by: Principal, keys: Keys) -> Vec<String> {
    let read = WorkloadRead::Records(RecordRead { kind: StackVariables::KIND.to_owned(), keys });
    let Ok(WorkloadAnswer::Records(page)) = world.read(by, read) else { panic!("{by} gets no records") };
    let records = page.items.iter().map(|item| StackVariables::from_json(&item.value.0).unwrap());
    let mut lines: Vec<_> = records.map(|record| format!("{}={}", record.stack, record.values["KEY"])).collect();
    lines.sort();
    lines
}

#[test]
fn a_viewer_reads_the_names_and_a_deployer_the_values_of_its_own_stacks() {
    let [viewer, deployer, admin] = principals();
    let mut world = World::new();
    world.write(admin, set("shop")).unwrap();
    world.write(admin, set("shop_x")).unwrap();
    let all = || Keys::WithPrefix { prefix: String::new(), after: None };
    assert_eq!(seen(&mut world, admin, all()), ["shop=hunter2", "shop_x=hunter2"]);
    assert_eq!(seen(&mut world, viewer, all()), ["shop=", "shop_x="]);
    assert_eq!(seen(&mut world, deployer, all()), ["shop=hunter2"]);
    assert!(seen(&mut world, deployer, Keys::One("shop_x".to_owned())).is_empty());
}

#[test]
fn only_admins_set_variables_outside_previews() {
    let [viewer, deployer, admin] = principals();
    let mut world = world();
    world.write(admin, set("shop")).unwrap();
    assert_refused(world.write(viewer, set("shop")), "whose role is");
    for by in [deployer, previewer()] {
        assert_refused(world.write(by, set("shop")), "is for admins");
        assert_refused(world.write(by, write("shop", Edit::Remove)), "is for admins");
    }
    assert_refused(world.write(previewer(), write(STACK, put("shop", "KEY"))), "cannot be renamed");
    assert_refused(world.write(admin, write("shop", put("shop", "COMPOSE_FILE"))), "would configure the client");
}

#[test]
fn the_first_variable_decides_whether_a_name_is_a_preview() {
    let mut world = world();
    world.write(Principal::DAEMON, set("shop-pr-2")).unwrap();
    assert_refused(world.write(previewer(), push("shop-pr-2")), "is in use");
    assert_refused(world.write(previewer(), set("shop-pr-2")), "is in use");
    assert!(seen(&mut world, previewer(), Keys::One("shop-pr-2".to_owned())).is_empty());

    world.write(previewer(), set("shop-pr-3")).unwrap();
    world.write(previewer(), push("shop-pr-3")).unwrap();
    assert_refused(world.write(Principal::DAEMON, set("shop-pr-3")), "is a preview");
}

#[test]
fn only_an_admin_sets_the_variables_of_a_pattern_and_only_its_deployers_read_them() {
    let [viewer, deployer, admin] = principals();
    let mut world = world();
    assert_refused(world.write(admin, set("shpo-pr-*")), "no deployer has the pattern");
    assert_refused(world.write(previewer(), set("shop-pr-*")), "is for admins");
    world.write(admin, set("shop-pr-*")).unwrap();
    let pattern = || Keys::One("shop-pr-*".to_owned());
    assert_eq!(seen(&mut world, previewer(), pattern()), ["shop-pr-*=hunter2"]);
    assert_eq!(seen(&mut world, viewer, pattern()), ["shop-pr-*="]);
    assert!(seen(&mut world, deployer, pattern()).is_empty());
    world.write(previewer(), push("shop-pr-2")).unwrap();
}

#[test]
fn a_removed_preview_stays_its_deployers_until_its_variables_go() {
    let mut world = world();
    let begin = || lease(LeaseAction::Begin(Purpose::Remove));
    let finish = || lease(LeaseAction::Finish(DeployOutcome::Succeeded));
    for step in [set(STACK), begin(), finish()] {
        world.write(previewer(), step).unwrap();
    }
    assert!(is_preview(&world.state(), STACK));
    for step in [begin(), write(STACK, Edit::Remove), finish()] {
        world.write(previewer(), step).unwrap();
    }
    assert!(!is_preview(&world.state(), STACK));
}
