//! What a deployer learns of an unfinished restore. The deployer `ci` has the stack `shop`.

use super::roles::{World, principals};
use skep_base::types::record::{Edit, Keys, Record as _, RecordRead, RecordWrite};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead, WorkloadWrite};

fn awaiting(name: &str, size_bytes: u64) -> BackupState {
    let dump = GoodCopy { name: name.to_owned(), snapshot: "c8".to_owned(), size_bytes, ..GoodCopy::default() };
    BackupState {
        part: Part::of_claim(name),
        awaits_load_from: Some(1),
        awaited_dump: Some(dump),
        ..BackupState::default()
    }
}

#[test]
fn a_deployer_reads_only_which_dumps_its_own_data_awaits() {
    let [_, deployer, admin] = principals();
    let mut world = World::new();
    let kind = || BackupState::KIND.to_owned();
    for name in ["shop:/srv/db", "bank:/srv/db"] {
        let known = awaiting(name, 1000);
        let write = RecordWrite { kind: kind(), key: known.key(), expect: None, edit: Edit::Put(known.to_json()) };
        world.write(admin, WorkloadWrite::Record(write)).unwrap();
    }
    let read = RecordRead { kind: kind(), keys: Keys::WithPrefix { prefix: String::new(), after: None } };
    let Ok(WorkloadAnswer::Records(page)) = world.read(deployer, WorkloadRead::Records(read)) else {
        panic!("no records")
    };
    let seen: Vec<_> = page.items.iter().map(|item| BackupState::from_json(&item.value.0).unwrap()).collect();
    assert_eq!(seen, [awaiting("shop:/srv/db", 0)]);
}
