//! What a deploy does with the next version of an image.

use crate::frame::{Image, Lan};

#[test]
#[ignore = "takes a minute"]
fn the_next_image_of_a_tag_keeps_its_data_or_is_refused() {
    let Some((lan, first)) = Lan::start().zip(Image::busybox()) else { return };
    let host = lan.host("m");
    host.start_node("--containers builtin");
    let push = |image: Image, start: &str| {
        image.write("/start", start);
        image.push(&lan, "db:latest")
    };
    let with_volumes = |paths: &[&str]| paths.iter().copied().fold(Image::busybox().unwrap(), Image::with_volume);
    let name = push(first.with_volume("/old"), IDLE);
    let write = |keys: &str, rest: &str| {
        let common = "command: sh /start, stop_signal: KILL, deploy: {update_config: {monitor: 3s}}";
        host.write("shop/compose.yaml", format!("services: {{db: {{image: '{name}', {common}, {keys}}}}}\n{rest}"));
    };
    let up = |flags: &str| host.sh(&format!("unset SKEP_RESOLVE_IMAGE; cd shop; skep up {flags}"));
    let tasks = || host.skep("stack ps -q shop").ok();
    write("pull_policy: always", "");
    up("").ok();
    host.skep("exec shop_db sh -c 'echo precious >/old/rows'").ok();

    push(with_volumes(&["/new"]), IDLE);
    let before = tasks();
    up("--pull missing").ok();
    host.sh(&format!("unset SKEP_RESOLVE_IMAGE; skep service update --image {name} shop_db"))
        .refused(3, &["without its data", "--mount-rm /old"]);
    let refusal = up("").stderr;
    assert!(refusal.contains("without its data"), "{refusal}");
    assert_eq!(tasks(), before);

    let quoted: Vec<&str> = refusal.split_once("hint:").unwrap().1.split('`').collect();
    write(&format!("volumes: ['{}']", quoted[1].trim_start_matches("- ")), &format!("volumes: {{{}}}", quoted[3]));
    assert!(refusal.contains("deploy with --yes"), "{refusal}");
    up("--pull always --yes").ok();
    assert_eq!(host.skep("exec shop_db cat /new/rows").ok(), "precious");

    push(with_volumes(&["/new", "/logs"]), IDLE);
    up("--pull always").ok();
    host.skep("exec shop_db touch /logs/line").ok();
    host.skep("service update -q --force shop_db").ok();
    assert_eq!(host.skep("exec shop_db ls /logs").ok(), "line");
}

const IDLE: &str = "exec sleep 1000";
