//! A local cluster that 0.8.0 has made.

use super::old_binary;
use crate::frame::{Lan, binary};
use crate::local::{PROGRAMS, settings};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_cluster_of_the_shell_scripts_is_taken_over_with_its_data_and_leaves_nothing() {
    let lan = Lan::start_with(PROGRAMS).expect("the machine has HAProxy and iptables");
    let mut host = lan.host("laptop");
    host.shutdown_script = Some("skep local down".to_owned());
    host.sh("iptables -P FORWARD DROP; sysctl -qw net.ipv4.ip_forward=0").ok();
    let before = settings(&host);
    let in_cluster = |line: &str| format!("eval \"$(skep local env)\"; skep {line}");
    host.install(&old_binary());
    host.skep("local up").ok();
    host.sh(&in_cluster("map put lesson colour green")).ok();
    host.skep("local cut m3").ok();
    let address = host.skep("local address m1").ok();

    host.install(&binary());
    assert!(host.skep("local status").ok().contains(" cut "));
    host.skep("local heal").ok();
    host.until("skep map get lesson colour --data-dir .local/state/skep-local/m3/data --timeout 2s");
    host.skep("local down").ok();
    assert_eq!(settings(&host), before);

    host.skep("local up").ok();
    assert_eq!(host.skep("local address m1").ok(), address);
    assert_eq!(host.sh(&in_cluster("map get lesson colour")).ok(), "green");
    host.until(&in_cluster("exec hello.1 true"));
    host.skep("local down --wipe").ok();
    assert_eq!(settings(&host), before);
}
