//! What a swarm on standby knows of its former workers.

use super::swarm::Swarm;
use crate::backup::standby::{check_not_living, check_report, with_living};
use skep_base::types::workload::backup::Standby;
use skep_base::types::{Code, NodeId};

/// All three nodes are former ones, and n3 is a worker.
fn restored() -> (Swarm, Standby) {
    let mut swarm = Swarm::new();
    let former_nodes = (1..=3).map(|number| (NodeId(number), format!("n{number}"))).collect();
    let standby = Standby { former_nodes, ..Standby::default() };
    swarm.put(&standby);
    (swarm, standby)
}

#[test]
fn a_former_worker_that_has_called_keeps_its_volumes_until_the_user_decides() {
    let (mut swarm, standby) = restored();
    check_not_living(&standby, NodeId(3)).unwrap();
    assert_eq!([2, 9].map(|number| with_living(&swarm.state(), NodeId(number))), [None, None]);

    let known = with_living(&swarm.state(), NodeId(3)).unwrap();
    assert!(check_not_living(&known, NodeId(3)).unwrap_err().hint.contains("--keep n3"));
    check_not_living(&Standby { abandoned_nodes: [NodeId(3)].into(), ..known.clone() }, NodeId(3)).unwrap();
    swarm.put(&known);
    assert_eq!(with_living(&swarm.state(), NodeId(3)), None);
}

#[test]
fn only_a_manager_reports_a_living_worker_and_a_late_report_undoes_nothing() {
    let (swarm, standby) = restored();
    let state = swarm.state();
    let reported = with_living(&state, NodeId(3)).unwrap();
    let refusal = |node, old| check_report(&state, NodeId(node), old, &reported).err().map(|status| status.code);
    let decided = Standby { kept_nodes: [NodeId(3)].into(), ..standby.clone() };
    assert_eq!(refusal(1, Some(&standby)), None);
    assert_eq!(refusal(3, Some(&standby)), Some(Code::PermissionDenied));
    assert_eq!([refusal(1, Some(&decided)), refusal(1, None)], [Some(Code::Aborted); 2]);
}
