//! A user's key at a manager of 0.3.0, whose binary is `SKEP_OLD_BIN`. `scripts/compat` runs it.

use std::path::PathBuf;

use super::{FLAGS, run};
use crate::frame::{Lan, binary};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_manager_before_an_upgrade_takes_no_user_for_a_node() {
    let lan = Lan::start().expect("the machine can run system tests");
    let old: PathBuf = std::env::var_os("SKEP_OLD_BIN").expect("SKEP_OLD_BIN names the release's binary").into();
    let manager = lan.host("m");
    let client = &lan.outside;
    manager.install(&old);
    manager.start_node(FLAGS);
    manager.install(&binary());
    manager.skep("user add ci --role admin").refused(3, &["newer version"]);
    manager.kill("node", "TERM");

    // The old version cannot open an upgraded store, so it gets a copy with the same swarm and root.
    manager.sh("cp -a data before").ok();
    manager.start_node(FLAGS);
    let id = manager.rows("node ls")[0]["id"].as_str().unwrap().to_owned();
    let context = manager.until(&format!("skep user add {id} --role admin")).trim().to_owned();
    run(client, &context, "node ls").ok();
    manager.kill("node", "TERM");
    manager.sh("mv data after; mv before data").ok();
    manager.install(&old);
    manager.start_node(FLAGS);
    run(client, &context, "node ls").refused(3, &["certificate"]);
}
