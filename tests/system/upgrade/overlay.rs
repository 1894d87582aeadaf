//! An overlay whose rules 0.8.0 has loaded.

use super::{FLAGS, old_binary, running_tasks, upgrade};
use crate::frame::{IMAGE, Lan, eventually};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_connection_outlasts_the_change_of_the_rules() {
    let lan = Lan::start().expect("the machine can run system tests");
    let [m, w] = ["m", "w"].map(|name| lan.host(name));
    for host in [&m, &w] {
        host.install(&old_binary());
    }
    m.start_node(FLAGS);
    w.join(&m, "worker", FLAGS);
    m.skep("network create net").ok();
    let create = "service create -q --network net --stop-signal KILL";
    m.skep(&format!("{create} --name echo --constraint node.hostname==w {IMAGE} nc -ll -p 7 -e cat")).ok();
    // This task ends with its connection.
    let talk = "sh -c 'while echo hello; do sleep 0.1; done | nc echo 7'";
    m.skep(&format!("{create} --name client --constraint node.hostname==m {IMAGE} {talk}")).ok();
    let echoes = || m.until("skep service logs --raw client").matches("hello").count();
    eventually("the connection is open", || (echoes() > 0).then_some(()));
    let tasks = running_tasks(&m, "echo client");

    let tables = "for name in $(ls /run/netns); do ip netns exec $name nft list tables; done";
    for host in [&w, &m] {
        assert!(host.sh(tables).ok().contains("table bridge skep"));
        upgrade(host);
        host.until(&format!("tables=$({tables}); echo $tables | grep 'arp skep' && ! echo $tables | grep bridge"));
        let before = echoes();
        eventually("the connection goes on", || (echoes() > before + 10).then_some(()));
    }
    assert_eq!(running_tasks(&m, "echo client"), tasks);
}
