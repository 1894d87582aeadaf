//! `skep bench swarm`.

use serde_json::json;

use super::workloads::Cluster;

#[test]
fn simulated_nodes_run_the_tasks_and_leave_nothing_behind() {
    let cluster = Cluster::start(2, 0);
    let manager = &cluster.swarm.managers[1];
    let figures =
        manager.json(&["bench", "swarm", "--nodes", "12", "--tasks", "100", "--services", "3", "--hold", "1ms"]);
    assert_eq!((&figures["tasks"], &figures["hold"]["nodes_connected"]), (&json!(100), &json!(12)), "{figures}");
    assert_eq!((&figures["hold"]["tasks_started"], &figures["hold"]["tasks_stopped"]), (&json!(0), &json!(0)));
    assert!(figures["manager_bytes"]["running"].as_u64().is_some_and(|bytes| bytes > 0), "{figures}");
    let count = |noun| manager.json(&[noun, "ls"]).as_array().map(Vec::len);
    assert_eq!((count("node"), count("service")), (Some(2), Some(0)));
    super::swarm::eventually("the tasks are deleted", || (count("task") == Some(0)).then_some(()));
    manager.skep(&["bench", "swarm", "--tasks", "2", "--services", "3"]).refused_with_hint(2, &["--services"]);
}
