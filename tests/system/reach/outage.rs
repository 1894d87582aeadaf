//! Pushed images and streams while a manager is dead or removed.

use super::{app_image, saved, stack_file, start, version_on};
use crate::frame::{Host, Image, Swarm};

#[test]
#[ignore = "slow"]
fn images_are_pushed_and_rolled_out_while_a_manager_is_dead() {
    let Some(swarm) = start(&[]) else { return };
    let [h1, h2, h3] = &swarm.hosts;
    let unused = saved(&swarm, &Image::busybox().unwrap(), "box");
    h1.skep(&format!("image push -q {unused}")).ok();
    h1.skep(&format!("image push -q {}", saved(&swarm, &app_image("two").unwrap(), "app"))).ok();

    h1.kill("node", "KILL");
    h2.until("skep node update --availability pause h1");
    h2.skep(&format!("stack deploy -d -c {} app", stack_file(h2))).ok();
    h2.until_eq(["two"; 2], || [h2, h3].map(|host| version_on(h2, host)));
    h2.until_says("top", "no figures from node h1");
    h2.skep(&format!("image push -q --name later {unused}")).ok();
    h2.skep("image rm app").refused(3, &["in use by app_web"]);
    h2.skep("image rm box").ok();

    a_manager_without_blobs_catches_up(h1, h2);
    the_streams_of_a_removed_node_end(&swarm);
}

fn a_manager_without_blobs_catches_up(stopped: &Host, other: &Host) {
    let blobs = |host: &Host| host.sh("ls data/blobs").stdout;
    stopped.sh("rm -r data/blobs").ok();
    stopped.start_node(stopped.container_flags());
    stopped.until_eq(true, || blobs(stopped) == blobs(other));
    assert!(blobs(stopped).lines().count() >= 3, "each image has a layer: {}", blobs(stopped));
}

fn the_streams_of_a_removed_node_end(swarm: &Swarm) {
    let [_, h2, h3] = &swarm.hosts;
    h2.spawn("client", "sh -c 'skep exec app_web.h3 sleep 1003; echo $? >code'");
    h3.until_eq(1, || h3.processes("sleep 1003"));
    h2.skep("node demote h3").ok();
    h2.until("skep node rm --force h3");
    assert_eq!(h2.until("grep . code"), "125");
    assert!(h2.log("client").contains("lost node h3"), "{}", h2.log("client"));
    h3.until_eq(0, || h3.processes("sleep 1003"));
}
