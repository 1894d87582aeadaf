//! The keys of users outlast an upgrade from the binary `SKEP_OLD_BIN`. `scripts/compat` runs it.

use super::{FLAGS, run};
use crate::frame::{Lan, binary};
use crate::upgrade::old_binary;

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_key_keeps_its_role_and_a_removed_user_stays_refused() {
    let lan = Lan::start().expect("the machine can run system tests");
    let manager = lan.host("m");
    let client = &lan.outside;
    manager.install(&old_binary());
    manager.start_node(FLAGS);
    let guest = manager.skep("user add guest --role viewer").ok();
    let former = manager.skep("user add former --role admin").ok();
    manager.skep("user rm former").ok();

    manager.install(&binary());
    manager.kill("node", "TERM");
    manager.start_node(FLAGS);
    run(client, &guest, "node ls").ok();
    run(client, &guest, "network create net").refused(3, &["viewer"]);
    run(client, &former, "node ls").refused(3, &["does not know this key"]);
}
