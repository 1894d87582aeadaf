//! A container is the same under crun and under runc.

use crate::frame::{IMAGE, Lan, Runtime};

#[test]
fn containers_of_both_runtimes_share_an_overlay() {
    let Some(lan) = Lan::start() else { return };
    let (m, w) = (lan.host_with("m", Runtime::Crun), lan.host_with("w", Runtime::Runc));
    m.start_node("--containers builtin");
    w.join(&m, "worker", "--containers builtin");
    m.skep("network create net").ok();
    let server = "'hostname >/www/index.html; exec httpd -f -h /www'";
    m.skep(&format!("service create -q --name web --mode global --network net --hostname '{{{{.Node.Hostname}}}}' {IMAGE} sh -c {server}")).ok();
    m.until("[ \"$(skep exec web.m wget -qO- web)\" = w ]");
    assert!(m.log("node").contains("/crun") && w.log("node").contains("/runc"));
}
