//! Requests between nodes, with `--encrypt-traffic`.

use super::{A_DAY, Site, three_managers, upgrade};
use crate::needs;

#[test]
#[ignore = "slow"]
fn no_request_crosses_the_link_in_the_clear() {
    let Some(swarm) = ["tcpdump", "wg", "wireguard-go"].into_iter().all(needs::tool).then(three_managers).flatten()
    else {
        return;
    };
    let Some(site) = Site::enable(&swarm, A_DAY) else { return };
    let m = site.manager();
    m.skep("cluster update --encrypt-traffic=false").ok();
    let outside = site.outside();
    site.serve_containers("shop", "--replicas 3 --update-parallelism 0");
    site.serve_processes("chat", "--constraint node.hostname==h2");
    let loads = [site.loads("shop.test/marker"), site.loads("chat.test/marker")];
    let check = |during: &str| {
        for loads in &loads {
            loads.check(during);
        }
    };
    let is_readable_during = |action: &dyn Fn()| {
        outside.sh("rm -f capture").ok();
        outside.spawn("tcpdump", "tcpdump -Z root --immediate-mode -s 512 -U -i h2-eth0 -w capture");
        outside.until("tcpdump -nr capture -c 1 tcp port 443 | grep .");
        action();
        outside.kill("tcpdump", "TERM");
        outside.sh("grep -c 'POST /marker' capture || true").ok() != "0"
    };
    assert!(is_readable_during(&|| check("plain traffic")));

    m.skep("cluster update --encrypt-traffic").ok();
    assert!(!is_readable_during(&|| {
        check("the switch to encrypted traffic");
        for version in 2..=4 {
            m.skep(&format!("service update -q --env-add VERSION={version} shop")).ok();
            check("an update with encrypted traffic");
        }
        upgrade(&swarm);
        check("an upgrade with encrypted traffic");
        m.sh("ip netns delete $(ls /run/netns | grep tunnel)").ok();
        site.await_answer("chat.test/marker");
    }));

    m.skep("cluster update --encrypt-traffic=false").ok();
    site.await_answer("chat.test");
}
