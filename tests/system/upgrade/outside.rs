//! A service from before the upgrade keeps its way out and its open ports, until its file changes them.

use super::{FLAGS, NEW_LEVEL, level, old_binary, upgrade};
use crate::frame::IMAGE;
use crate::outside::{EVERYTHING, SHOP, prepare_host, reached, start_lan, task_ids};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn an_older_service_keeps_its_way_out_and_no_new_one_runs_on_an_old_node() {
    let lan = start_lan(&[]).expect("the machine can run system tests");
    let m = prepare_host(&lan, "m", false);
    let w = lan.host("w");
    for host in [&m, &w] {
        host.install(&old_binary());
    }
    m.start_node(FLAGS);
    let deploy = |file: &str| {
        m.write("shop/compose.yaml", file.replace("IMAGE", IMAGE));
        m.sh("cd shop; skep up 2>&1")
    };
    deploy(SHOP).ok();
    let tasks = task_ids(&m, "shop_site shop_db shop_mailer");
    upgrade(&m);
    m.until_eq(NEW_LEVEL, || level(&m));

    deploy(SHOP).ok();
    assert_eq!(task_ids(&m, "shop_site shop_db shop_mailer"), tasks);
    for words in ["gives shop_db and shop_site a way out", "skep.internal: strict", "skep.firewall=8081 shop_db"] {
        m.until_says("status", words);
    }
    m.skep("service update -q --force shop_db").ok();
    assert_eq!(reached(&lan, &m, "shop_db"), EVERYTHING);
    m.sh("! nft list tables | grep -e -host").ok();

    // The undo of a deploy that has changed its networks and its port returns to what ran.
    let broken = SHOP
        .replace("    networks: [back]\n", "    networks: [other]\n    entrypoint: ['false']\n")
        .replace("8081", "8091")
        .replace("networks: {back:", "networks: {other: {internal: true}, back:");
    let failed = deploy(&broken);
    assert!(failed.stdout.contains("rolled back"), "{}", failed.stdout);
    assert_eq!(reached(&lan, &m, "shop_db"), EVERYTHING);
    m.until("! nft list tables | grep -e -host");

    let changed = SHOP
        .replace("labels: {skep.route", "deploy: {labels: {skep.internal: strict}}, labels: {skep.route")
        .replace("    networks: [back]\n", "    networks: [back, other]\n")
        .replace("networks: {back:", "networks: {other: {internal: true}, back:");
    deploy(&changed).ok();
    assert_eq!([reached(&lan, &m, "shop_site"), reached(&lan, &m, "shop_db")], ["", ""]);

    assert!(!m.skep("status").stdout.contains("skep.internal"));

    w.join(&m, "worker", FLAGS);
    let create = "service create --network shop_back --constraint node.hostname==w --stop-signal KILL";
    m.skep(&format!("{create} -q --name unpublished {IMAGE} sleep 1000")).ok();
    m.skep(&format!("{create} -d --name published -p 8090:80 {IMAGE} sleep 1000")).ok();
    m.until_says("service why published", "too old for a port or a route on internal networks");
}
