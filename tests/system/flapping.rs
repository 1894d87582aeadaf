//! Failures that come and go are events, and an alert when they repeat.

use crate::frame::{Containers, IMAGE, Runtime, Swarm};

#[test]
#[ignore = "slow"]
fn a_flapping_link_a_flapping_health_check_and_kills_for_memory_each_open_an_alert() {
    let Some(swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]) else { return };
    swarm.form("manager");
    let [h1, _, h3] = &swarm.hosts;
    h1.skep("alert update --after 30s").ok();

    let create = "service create -q --stop-signal KILL --constraint node.hostname==h1";
    let check = "-l skep.unhealthy=keep --health-cmd '[ ! -e /ill ]' --health-interval 1s --health-retries 1";
    let ails = "while sleep 8; do touch /ill; sleep 4; rm /ill; done";
    h1.skep(&format!("{create} -d --name ailing {check} {IMAGE} sh -c '{ails}'")).ok();
    let grows = "while sleep 4; do dd if=/dev/zero of=/dev/null bs=200M count=1; done";
    h1.skep(&format!("{create} --name greedy --limit-memory 32M {IMAGE} sh -c '{grows}'")).ok();

    // These pauses are the fault itself.
    for _ in 0..5 {
        swarm.lan.set_link(h3, "down");
        h1.sh("sleep 15").ok();
        swarm.lan.set_link(h3, "up");
        h1.sh("sleep 6").ok();
    }
    h1.until("skep events --node h3 | grep 'lost its connection'");
    h1.until("skep events --service ailing | grep 'has turned unhealthy'");
    h1.until("skep events --service greedy | grep 'which lives on'");
    for summary in ["h3 keeps losing its connection", "ailing keeps turning unhealthy", "greedy keep being killed"] {
        h1.until(&format!("skep events --kind alert | grep '{summary}'"));
    }

    h1.skep("service rm ailing greedy; skep alert update --after 5s").ok();
    h1.until("skep events --kind alert | grep 'over after .* h3 keeps losing'");
}
