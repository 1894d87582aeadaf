//! Data that no spec names stays with its slot, and a task waits for a directory that was emptied behind its back.

use crate::frame::{Host, IMAGE, Lan, Runtime, quote};
use crate::needs;

#[test]
#[ignore = "slow"]
fn built_in_containers_keep_the_volumes_of_images_and_notice_emptied_directories() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    check_image_volumes(&lan, &m);
    check_emptied_directories(&m);
}

#[test]
#[ignore = "slow"]
fn containers_on_an_engine_keep_the_volumes_of_images_and_notice_emptied_directories() {
    let Some(lan) = ["docker", "dockerd"].into_iter().all(needs::tool).then(Lan::start).flatten() else { return };
    let m = lan.host_with("m", Runtime::Runc);
    m.start_engine();
    m.start_node(m.container_flags());
    check_image_volumes(&lan, &m);
    check_emptied_directories(&m);
}

fn check_image_volumes(lan: &Lan, m: &Host) {
    let image = lan.push("store", r#"export IMAGE_CONFIG='"Volumes":{"/data":{},"/tmp":{}}'"#);
    let create = |name: &str| {
        let flags = "--stop-signal KILL --mount type=volume,dst=/logs";
        m.skep(&format!("service create -q --name {name} {flags} {image} sleep 1000")).ok();
        inside(m, name, &format!("echo {name} >/data/rows; echo {name} >/logs/lines"));
    };
    // Without the default, a task gets anonymous volumes, as one that an earlier release has started.
    m.skep("cluster update --pin-volumes=false").ok();
    create("old");
    m.skep("cluster update --pin-volumes=true").ok();
    create("new");
    m.until("test $(skep volume ls | grep -cE '^(old|new)[.]1-') = 4");

    for name in ["old", "new"] {
        assert_eq!(m.rows(&format!("service ps {name}")).len(), 1, "learning of a volume replaces no task");
        inside(m, name, "echo later >>/data/rows");
        m.skep(&format!("service update -q --env-add LOG=debug {name}")).ok();
        assert_eq!(inside(m, name, "cat /data/rows /logs/lines"), format!("{name}\nlater\n{name}"));
    }
}

fn check_emptied_directories(m: &Host) {
    let file = format!(
        "services:
          app: {{image: {IMAGE}, command: sleep 1000, stop_signal: KILL, volumes: ['/srv/path:/path', 'bound:/bound']}}
volumes: {{bound: {{driver_opts: {{type: none, o: bind, device: /srv/bound}}}}}}"
    );
    m.sh("mkdir shop /srv/path /srv/bound").ok();
    m.write("shop/compose.yaml", file);
    m.sh("cd shop; skep up -q").ok();
    let replace = || m.skep("service update -q --force shop_app").ok();

    // A spool had files when one task ended, and is emptied by the next.
    inside(m, "shop_app", "touch /path/job /bound/job");
    replace();
    inside(m, "shop_app", "rm /path/job /bound/job");
    replace();

    for (directory, claim) in [("path", "shop:/srv/path"), ("bound", "shop_bound")] {
        inside(m, "shop_app", &format!("touch /{directory}/rows"));
        m.sh(&format!("cd shop; skep stop app; rm /srv/{directory}/rows")).ok();
        m.sh("cd shop; skep start -d app").ok();
        m.until_says("service why shop_app", &format!("skep volume accept {claim}"));
        m.skep(&format!("volume accept {claim}")).ok();
        m.until("skep exec shop_app true");
    }
}

#[track_caller]
fn inside(m: &Host, service: &str, script: &str) -> String {
    m.skep(&format!("exec {service} sh -ec {}", quote(script))).ok()
}
