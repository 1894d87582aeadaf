//! Guarantee 24: a project's data stays with it, whoever deploys it from where, and a task waits for a path that has vanished.

use crate::frame::{Host, Image, Lan, Runtime};

#[test]
#[ignore = "takes a minute"]
fn built_in_containers_stay_with_their_paths() {
    let Some(lan) = Lan::start() else { return };
    check(&lan, &lan.host("m"));
}

#[test]
#[ignore = "takes a minute"]
fn the_containers_of_an_engine_stay_with_their_paths() {
    let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
    let node = lan.host_with("m", Runtime::Runc);
    node.start_engine();
    check(&lan, &node);
}

#[test]
#[ignore = "takes half a minute"]
fn a_deploy_that_could_not_read_its_image_fails_when_the_volume_turns_out_to_have_moved() {
    let Some(lan) = Lan::start() else { return };
    let node = lan.host("m");
    node.start_node(node.container_flags());
    let up = |name: &str, volume: &str| {
        let image = Image::busybox().unwrap().with_volume(volume).push(&lan, name);
        let service = format!("{{image: '{image}', command: sleep 1000, init: true, volumes: ['data:/db/data']}}");
        node.write("shop/compose.yaml", format!("services: {{db: {service}}}\nvolumes: {{data: {{}}}}"));
        node.sh("cd shop && skep up --resolve-image never")
    };
    up("db:17", "/db/data").ok();
    node.skep("exec shop_db touch /db/data/row").ok();
    up("db:18", "/db").refused(3, &["without its data", "`- data:/db`"]);
}

#[test]
#[ignore = "takes half a minute"]
fn a_mistyped_target_asks_and_so_do_its_mend_and_a_target_that_follows_the_image() {
    let Some(lan) = Lan::start() else { return };
    let node = lan.host("m");
    node.start_node(node.container_flags());
    let old = Image::busybox().unwrap().with_volume("/db/data").push(&lan, "db:17");
    let new = Image::busybox().unwrap().with_volume("/db").push(&lan, "db:18");
    let up = |image: &str, target: &str, flags: &str| {
        let service = format!("{{image: '{image}', command: sleep 1000, init: true, volumes: ['data:{target}']}}");
        node.write("shop/compose.yaml", format!("services: {{db: {service}}}\nvolumes: {{data: {{}}}}"));
        node.sh(&format!("cd shop && skep up --pull missing {flags}"))
    };
    up(&old, "/db/data", "").ok();
    node.skep("exec shop_db touch /db/data/row").ok();
    // The image's `VOLUME` then gets a volume of its own.
    up(&old, "/db/dta", "").refused(3, &["at /db/data, and its data stays behind in volume shop_data"]);
    up(&old, "/db/dta", "--yes").ok();
    up(&old, "/db/data", "").refused(3, &["at /db/data, and its data stays behind in volume shop_db.1-"]);
    up(&old, "/db/data", "--yes").ok();
    up(&new, "/db", "").refused(3, &["at /db, and no longer at /db/data", "--yes"]);
    up(&new, "/db", "--yes").ok();
    node.skep("exec shop_db test -e /db/row").ok();
}

#[test]
fn each_deploy_from_a_laptop_names_a_folder_that_is_too_large_to_travel() {
    let Some(lan) = Lan::start() else { return };
    let Some(busybox) = Image::busybox() else { return };
    let project = PROJECT.replace("IMAGE", &busybox.push(&lan, "busybox:latest"));
    let node = lan.host("m");
    node.start_node(node.container_flags());
    let key = node.skep("user add team --role admin").ok();
    let laptop = lan.host("laptop");
    let check_out = |host: &Host| {
        host.write("/srv/shop/compose.yaml", project.replace("SOURCE:/data", "./dist:/www:ro"));
        host.write("/srv/shop/dist/bundle.js", "x".repeat(600_000));
    };
    let up = format!("cd /srv/shop; unset SKEP_DATA_DIR; SKEP_CONTEXT={} skep up", key.trim());
    let advice = ["./dist is not deployed", "dockerfile_inline", "COPY . /www"];

    check_out(&laptop);
    laptop.sh(&up).refused(3, &[advice[0], advice[1], "hint: build it into the image"]);
    check_out(&node);
    let on_node = node.sh("cd /srv/shop; skep up 2>&1").ok();
    assert!(!on_node.contains(advice[0]), "{on_node}");
    let again = laptop.sh(&format!("{up} 2>&1")).ok();
    assert!(again.contains("is up to date") && advice.iter().all(|text| again.contains(text)), "{again}");
}

fn check(lan: &Lan, node: &Host) {
    let Some(busybox) = Image::busybox() else { return };
    let project = PROJECT.replace("IMAGE", &busybox.push(lan, "busybox:latest"));
    node.start_node(node.container_flags());
    let laptop = lan.host("laptop");
    let admin = node.skep("user add team --role admin").ok();
    let deployer = node.skep("user add ci --role deployer --stack shop").ok();
    let up = |key: &str, checkout: &str, source: &str, flags: &str| {
        laptop.write(&format!("/srv/{checkout}/compose.yaml"), project.replace("SOURCE", source));
        laptop.write(&format!("/srv/{checkout}/data/.keep"), "");
        laptop.sh(&format!(
            "cd /srv/{checkout}; unset SKEP_DATA_DIR; CHECKOUT={checkout} SKEP_CONTEXT={} skep up {flags}",
            key.trim()
        ))
    };
    let check_data = || node.until("skep exec shop_web test -e /data/row");

    up(&admin, "first", "./data", "").ok();
    node.sh("skep exec shop_web touch /data/row && test -e /srv/skep/shop/data/row").ok();
    up(&deployer, "runner", "./data", "").ok();
    check_data();
    up(&deployer, "runner", "./other", "--yes").refused(3, &["may not add the bind mount"]);
    node.skep("stack rm --detach=false shop").ok();
    up(&admin, "second", "./other", "").refused(3, &["stays behind in /srv/skep/shop/data on m", "--yes"]);
    up(&admin, "second", "./data", "").ok();
    check_data();

    node.sh("mkdir /srv/disk /srv/skep/shop/other && touch /srv/disk/new").ok();
    node.sh("mount --bind /srv/disk /srv/skep/shop/other").ok();
    up(&admin, "second", "./other", "--yes").ok();
    node.sh("skep stack stop shop && umount /srv/skep/shop/other && skep stack start -d shop").ok();
    node.until_says("service why shop_web", "is not mounted at /srv/skep/shop/other on m");
    node.sh("mount --bind /srv/disk /srv/skep/shop/other").ok();
    node.until("skep exec shop_web test -e /data/new");
    node.skep("stack rollback shop").refused(3, &["would run without the data in /srv/skep/shop/other"]);
    node.skep("stack rollback --yes shop").ok();
    check_data();

    node.sh("mv /srv/skep/shop/data /srv/gone").ok();
    up(&admin, "third", "./data", "").refused(3, &["has vanished from m"]);
    node.sh("ln -s /srv/gone /srv/skep/shop/data && skep stack restart -d shop").ok();
    node.until_says("service ps --no-trunc shop_web", "has a symbolic link");
    node.sh("rm /srv/skep/shop/data").ok();
    let release = "skep volume release shop:/srv/skep/shop/data --node m";
    node.until_says("service why shop_web", release);
    node.sh(release).ok();
    node.until("skep exec shop_web test ! -e /data/row");
}

const PROJECT: &str = "
name: shop
services:
  web:
    image: IMAGE
    command: sleep 1000
    restart: always
    stop_signal: KILL
    environment: [CHECKOUT]
    volumes: ['SOURCE:/data']
";
