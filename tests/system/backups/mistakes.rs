//! Guarantees 24 and 25: the backups survive ordinary mistakes, and bring back whatever a deploy has accepted.

use std::time::Duration;

use super::{await_rest, copies, row};
use crate::frame::{Host, IMAGE, Image, Lan};
use crate::needs;

#[test]
#[ignore = "slow"]
fn the_real_copy_outlives_a_fresh_volume_an_emptied_inbox_and_new_ids() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = manager(&lan, "m");
    let project = "volumes: ['data:/data', './inbox:/inbox']";
    up(&m, "shop", project);
    m.skep("exec shop_app sh -c 'echo real >/data/rows; echo scan >/inbox/a'").ok();
    m.skep(&format!("backup enable {} --keep last=1", repository(&lan))).ok();
    save(&m);
    assert_eq!(m.skep("--json backup ls").json()["schedule"], "0 * * * *");
    m.skep("backup enable --schedule @weekly").ok();

    m.skep("exec shop_app rm /inbox/a").ok();
    m.sh("skep stack rm --detach=false shop; skep volume rm --yes shop_data").ok();
    let said = up(&m, "shop", project);
    assert!(said.contains("shop_data will be empty, and has a backup"), "{said}");
    m.skep("exec shop_app sh -c 'echo fresh >/data/rows'").ok();
    assert!(m.skep("backup now shop_data shop:/srv/shop/inbox").ok().contains("shop:/srv/shop/inbox has become empty"));
    assert_eq!(row(&m, "shop_data")["last_good"]["size_bytes"], 6);

    let before = copies(&m, "shop_data");
    let tag = "cd $1; export RESTIC_PASSWORD=$( (echo volume-shop_data; tr -cd '!-~' <key) | sha256sum | cut -c-64)
        restic -r repository/volume-shop_data tag --add keep $2";
    m.write("tag", tag);
    m.until(&format!("sh -e tag {} {}", lan.outside.path().display(), before[before.len() - 2]));
    m.skep("backup now shop_data").ok();
    let listed = m.skep("backup ls").ok();
    let command = listed.split('`').find(|part| part.starts_with("skep volume restore shop_data --at")).expect(&listed);
    m.sh(&format!("{command} --only --yes")).ok();
    assert_eq!(m.skep("exec shop_app cat /data/rows").ok(), "real");

    m.skep("service update -q --label-add skep.backup.exclude=/inbox shop_app").ok();
    m.sh(&format!("{command} --yes")).ok();
    assert_eq!(m.skep("exec shop_app ls /inbox").ok(), "", "a restore leaves an excluded path alone");
    let replaced = m.rows("volume ls --replaced");
    let export = format!("skep volume export --replaced --id {} shop_data | tar -xO ./rows", replaced[0]["id"]);
    assert_eq!(m.sh(&export).ok(), "fresh");
    m.skep(&format!("volume rm --yes --replaced --id {} shop_data", replaced[1]["id"])).ok();
    assert_eq!(m.rows("volume ls --replaced"), replaced[..1]);
}

#[test]
#[ignore = "slow"]
fn shared_paths_links_mount_points_and_tied_services_come_back_on_a_new_machine() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = manager(&lan, "m");
    m.sh("mkdir -p /srv/shop/files /srv/disk/db; ln -s /srv/disk/db /srv/shop/files/db").ok();
    up(&m, "shop", "volumes: ['./files:/files', './files/db:/db', './newer:/newer']");
    up(&m, "viewer", "volumes: ['/srv/shop/files:/files'], deploy: {labels: {skep.volumes.concurrent: /files}}");
    up(&m, "local", "ports: ['127.0.0.1:8099:80']");
    m.skep("exec shop_app sh -c 'echo photo >/files/a; echo rows >/db/a; echo old >/newer/a'").ok();
    m.skep(&format!("backup enable --schedule @weekly {}", repository(&lan))).ok();
    save(&m);
    drop(m);

    let mut new = lan.host("new");
    new.patience = PATIENCE;
    new.sh("mkdir -p /srv/shop/files; mount -t tmpfs tmpfs /srv/shop/files; mkdir /srv/shop/files/lost+found").ok();
    new.write("/srv/shop/newer/a", "newer\n");
    new.skep(&format!("backup restore --yes --from {}", repository(&lan))).ok();
    new.start_node("--containers builtin");
    let plan = new.until("skep backup resume --dry-run");
    assert!(plan.matches("REPLACES").count() == 1 && !plan.contains("EMPTY"), "{plan}");
    new.skep("backup resume --yes --without /srv/shop/newer").ok();
    assert_eq!(new.skep("exec shop_app cat /files/a /db/a /newer/a").ok(), "photo\nrows\nnewer");
    new.skep("exec local_app true").ok();

    new.skep("exec viewer_app mv /files/a /files/b").ok();
    new.skep("volume restore --yes --only shop:/srv/shop/files").ok();
    assert_eq!(new.skep("exec viewer_app ls -A /files").ok(), "a\ndb\nlost+found");
    assert_eq!(new.sh("skep volume export --replaced shop:/srv/shop/files | tar -xO ./b").ok(), "photo");
}

#[test]
#[ignore = "slow"]
fn data_without_a_backup_is_named_and_one_command_restores_a_lost_node() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(image) = Image::busybox() else { return };
    let image = image.with_volume("/data/inner").push(&lan, "db:1");
    let m = manager(&lan, "m");
    let w = lan.host("w");
    w.join(&m, "worker", "--containers builtin");
    // Without the default, the image's volume stays anonymous, as in a service of an earlier release.
    m.skep("cluster update --pin-volumes=false").ok();
    for name in ["one", "two"] {
        m.skep(&format!("volume claim {name} w")).ok();
        let flags = format!("--mount src={name},dst=/data --stop-signal KILL");
        m.skep(&format!("service create -q --name {name} {flags} {image} sleep 10000")).ok();
        m.skep(&format!("exec {name} sh -c 'echo {name} >/data/rows'")).ok();
    }
    m.skep("exec one touch /data/inner/rows").ok();
    m.skep(&format!("backup enable --schedule @weekly {}", repository(&lan))).ok();
    m.skep("backup now").refused_with_hint(3, &["the backup leaves out one at /data/inner", "disposable"]);
    await_rest(&m);
    let listed = m.skep("backup ls").ok();
    assert!(listed.contains("one at /data/inner is not saved") && !listed.contains("two at"), "{listed}");

    m.skep("volume restore --yes --from-node w").refused_with_hint(3, &["is not down"]);
    w.kill("node", "KILL");
    m.until_says("node ls", "down");
    m.skep("volume restore --yes --from-node w").refused_with_hint(3, &["only the daemon of w is down"]);
    m.skep("volume restore --yes two").refused_with_hint(3, &["two is not lost", "systemctl start skep"]);
    drop(w);
    m.until_says("service why two", "skep volume restore");
    m.skep("volume restore --yes --from-node w").ok();
    assert_eq!(m.sh("skep exec one cat /data/rows; skep exec two cat /data/rows").ok(), "one\ntwo");
}

#[test]
#[ignore = "slow"]
fn data_that_cannot_be_saved_fails_backups_and_deploys_until_a_label_excludes_it() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = manager(&lan, "m");
    m.skep(&format!("backup enable --schedule @weekly {}; skep alert update --after 1s", repository(&lan))).ok();
    m.sh("mkdir -p /srv/db /srv/nas").ok();
    let project = |label: &str| {
        let labels = format!("{{skep.volumes.shared: /srv/nas, {label}}}");
        format!("volumes: ['/srv/db:/db', '/srv/nas:/nas'], environment: [V], deploy: {{labels: {labels}}}")
    };
    let said = up(&m, "shop", &project(""));
    assert!(said.contains("shop:/srv/nas gets no backup") && !said.contains("/srv/db gets"), "{said}");
    m.skep("exec shop_app touch /db/rows").ok();

    let words = ["the backup leaves out shop:/srv/nas", "skep.backup.exclude=/nas"];
    m.skep("backup now").refused_with_hint(3, &words);
    assert!(row(&m, "shop:/srv/db")["last_good"].is_object());
    m.until_says("status", "shop:/srv/nas is not backed up");
    m.sh("cd /srv/shop; V=2 skep up --backup --yes").refused_with_hint(3, &words);
    assert_eq!(m.skep("exec shop_app sh -c 'echo $V'").ok(), "");

    write_project(&m, "shop", &project("skep.backup.exclude: /nas"));
    m.sh("cd /srv/shop; V=2 skep up --backup").ok();
    save(&m);
    m.until_eq(false, || m.skep("status").stdout.contains("is not backed up"));
}

#[test]
#[ignore = "slow"]
fn the_dumps_of_a_stopped_and_a_removed_stack_do_not_hold_up_a_recovery() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = manager(&lan, "m");
    let labels = "{skep.backup.dump: cat /data/rows, skep.backup.load: 'cat >/data/rows'}";
    let project = format!("volumes: ['data:/data'], deploy: {{labels: {labels}}}");
    for stack in ["idle", "gone"] {
        up(&m, stack, &project);
        m.skep(&format!("exec {stack}_app sh -c 'echo {stack} >/data/rows'")).ok();
    }
    m.skep(&format!("backup enable --schedule @weekly {}", repository(&lan))).ok();
    save(&m);
    m.sh("skep stack stop idle; skep stack rm gone; skep backup now swarm").ok();
    drop(m);

    let mut new = lan.host("new");
    new.patience = PATIENCE;
    new.skep(&format!("backup restore --yes --from {}", repository(&lan))).ok();
    new.start_node("--containers builtin");
    new.until("skep backup resume --dry-run");
    let said = new.skep("backup resume --yes 2>&1").ok();
    for stack in ["idle", "gone"] {
        up(&new, stack, &project);
        let start = format!("skep volume restore {stack}_data");
        let command = said.split('`').find(|part| part.starts_with(&start)).expect(&said);
        new.sh(&format!("{command} --yes")).ok();
        assert_eq!(new.skep(&format!("exec {stack}_app cat /data/rows")).ok(), stack);
    }
}

fn manager(lan: &Lan, name: &str) -> Host {
    let mut host = lan.host(name);
    host.patience = PATIENCE;
    host.start_node("--containers builtin");
    host
}

/// Deploys a project whose one service has these keys. Returns all that the command has printed.
#[track_caller]
fn up(host: &Host, stack: &str, keys: &str) -> String {
    write_project(host, stack, keys);
    host.sh(&format!("cd /srv/{stack}; skep up 2>&1")).ok()
}

fn write_project(host: &Host, stack: &str, keys: &str) {
    let service = format!("{{image: {IMAGE}, command: sleep 10000, stop_signal: KILL, restart: always, {keys}}}");
    host.write(&format!("/srv/{stack}/compose.yaml"), format!("services: {{app: {service}}}\nvolumes: {{data: {{}}}}"));
}

/// Returns the address and the flag for the key. Both outlive the nodes.
fn repository(lan: &Lan) -> String {
    format!("{0}/repository --key-file {0}/key", lan.outside.path().display())
}

#[track_caller]
fn save(manager: &Host) {
    manager.skep("backup now").ok();
    await_rest(manager);
}

const PATIENCE: Duration = Duration::from_secs(600);
