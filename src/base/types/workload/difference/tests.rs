//! The tests of differences.

use proptest::prelude::*;

use super::testing::{endpoints, overlay};
use super::*;
use crate::types::NodeId;
use crate::types::workload::tunnel::Encryption;

/// A port with a backend for each of these tasks.
fn port(tasks: impl IntoIterator<Item = u16>) -> [IngressPort; 1] {
    let backend = |task: u16| Backend { task: ObjectId(task.into()), node: NodeId(1), host: "n1".into(), port: task };
    [IngressPort {
        service: ObjectId(1),
        protocol: Protocol::Tcp,
        published_port: 80,
        proxy_protocol: None,
        backends: tasks.into_iter().map(backend).collect(),
        encryption: Encryption::Off,
    }]
}

proptest! {
    #[test]
    fn a_difference_gives_the_whole_list_on_its_base_and_changes_no_other(
        old in any::<u64>().prop_map(endpoints),
        new in any::<u64>().prop_map(endpoints),
        other in any::<u64>().prop_map(endpoints),
    ) {
        let mut overlays = overlay(&old);
        for change in EndpointChange::between(&overlay(&old), &overlay(&new)).unwrap() {
            let change: EndpointChange = serde_json::from_slice(&serde_json::to_vec(&change).unwrap()).unwrap();
            let removed = change.apply(&mut overlays).unwrap();
            prop_assert_eq!(old.len() + change.added().count(), new.len() + removed.len());
            if other != old {
                let mut others = overlay(&other);
                prop_assert_eq!(change.apply(&mut others), Err(OtherBase));
                prop_assert_eq!(others, overlay(&other));
            }
        }
        prop_assert_eq!(overlays, overlay(&new));
    }

    #[test]
    fn a_difference_of_backends_gives_the_whole_list_once(
        old in prop::collection::vec(0..9_u16, 0..9), new in prop::collection::vec(0..9_u16, 0..9)
    ) {
        let mut ports = port(old);
        let wanted = port(new);
        for change in BackendChange::between(&ports, &wanted).unwrap() {
            prop_assert_eq!(change.apply(&mut ports), Ok(()));
            prop_assert_eq!(change.apply(&mut ports), Err(OtherBase));
        }
        prop_assert_eq!(ports, wanted);
    }
}

#[test]
fn a_replaced_task_costs_one_backend_among_a_thousand() {
    let changes = BackendChange::between(&port(0..1000), &port((0..500).chain(501..1001))).unwrap();
    let [BackendChange { backends, .. }] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!((backends.removed.len(), backends.added.len()), (1, 1));
}

#[test]
fn any_other_change_needs_the_whole() {
    let mut encrypted = overlay(&[]);
    encrypted[0].encryption = Encryption::On;
    assert_eq!(EndpointChange::between(&overlay(&[]), &encrypted), None);
    assert_eq!(EndpointChange::between(&overlay(&[]), &[]), None);
    let mut moved = port([1]);
    moved[0].published_port = 81;
    assert_eq!(BackendChange::between(&port([1]), &moved), None);
    let changes = BackendChange::between(&port([1]), &port([2])).unwrap();
    assert_eq!(changes[0].apply(&mut moved), Err(OtherBase));
}

#[test]
fn a_difference_with_impossible_places_changes_nothing() {
    let [IngressPort { backends, .. }] = port([1, 2]);
    let check = |removed: &[u32], added: &[u32]| {
        let added = added.iter().map(|place| (*place, backends[0].clone())).collect();
        let difference = Difference { base: digest(&backends), removed: removed.to_vec(), added };
        difference.apply(&mut backends.clone()).is_ok()
    };
    assert!(check(&[0, 1], &[0]) && check(&[], &[2, 3]));
    assert!(!check(&[2], &[]) && !check(&[1, 1], &[]) && !check(&[0], &[2]) && !check(&[], &[1, 1]));
}
