//! Data belongs to a revision, and a stack that skep has stopped is never forgotten.

use std::time::Duration;

use super::{copies, row};
use crate::frame::{Host, IMAGE, Lan};

#[test]
#[ignore = "slow"]
fn a_restore_names_the_undone_migration_and_the_broken_site_and_the_next_deploy_mends_both() {
    let Some(lan) = Lan::start_with(&["restic", "haproxy"]) else { return };
    let m = deployed(&lan);
    m.skep("https enable").ok();
    m.write("compose.override.yaml", "services: {web: {deploy: {labels: {skep.route: 'shop.internal:80'}}}}");
    m.sh("V=1 skep up -c compose.yaml -c compose.override.yaml; skep backup now shop_data").ok();
    m.sh("V=2 skep up; skep backup now shop_data").ok();
    let saved = copies(&m, "shop_data");

    let restored = m.skep(&format!("volume restore --yes shop_data --at {}", saved[saved.len() - 2]));
    for text in ["is from revision 2, and shop has revision 3", "lacks the work of shop_migrate", "is saved again"] {
        assert!(restored.stderr.contains(text), "{}", restored.stderr);
    }
    restored.refused_with_hint(3, &["a site does not work", "shop.internal", "skep up"]);
    assert_eq!(in_web(&m, "cat /data/schema"), "1");
    m.until_eq(saved.len() + 1, || copies(&m, "shop_data").len());

    m.sh("V=2 skep up").ok();
    assert_eq!(in_web(&m, "cat /data/schema; rm /data/ran"), "2");
    m.sh("V=2 skep up").ok();
    assert_eq!(in_web(&m, "ls /data"), "schema");
}

#[test]
#[ignore = "slow"]
fn a_rollback_keeps_the_rows_after_a_harmless_failure_and_is_reported_if_it_dies() {
    let Some(lan) = Lan::start_with(&["restic"]) else { return };
    let m = deployed(&lan);
    m.sh("! V=1 PROGRAM=false skep up --backup").ok();
    in_web(&m, "echo kept >/data/rows");
    m.sh("! V=2 PROGRAM=false skep up --backup").ok();
    in_web(&m, "echo lost >>/data/rows");
    let plan = m.skep("rollback --with-data --dry-run 2>&1").ok();
    assert!(plan.contains("Other deploys have made these backups"), "{plan}");

    m.spawn("rollback", "skep rollback --with-data --yes");
    m.until("skep --json service inspect shop_other | grep skep.stopped");
    m.kill("rollback", "KILL");
    let findings = || m.skep("--json status").stdout;
    m.until_eq(true, || findings().contains("left-stopped"));
    let status = m.skep("status").stdout;
    let command = status.split('`').find(|part| part.starts_with("skep rollback --with-data")).expect(&status);
    m.sh(&format!("{command} --yes")).ok();
    assert_eq!(in_web(&m, "cat /data/schema /data/rows"), "1\nkept");
    assert!(!findings().contains("left-stopped"));
    m.skep("stack stop shop").ok();
    assert!(!findings().contains("left-stopped"));
}

#[test]
#[ignore = "slow"]
fn a_dump_that_does_not_load_keeps_only_its_own_stack_on_standby() {
    let Some(lan) = Lan::start_with(&["restic"]) else { return };
    let m = deployed(&lan);
    let labels = "-l skep.backup.dump=date -l skep.backup.load=false -l skep.update.deadline=1m";
    let flags = "-l skep.volumes=pin --mount src=rows,dst=/data --stop-signal KILL";
    m.skep(&format!("service create -q --name db {labels} {flags} {IMAGE} sleep 1000; skep backup now")).ok();
    drop(m);

    let mut new = lan.host("new");
    new.patience = std::time::Duration::from_secs(180);
    new.skep(&format!("backup restore --yes --from {0}/repository --key-file {0}/key", lan.outside.path().display()))
        .ok();
    new.start_node("--containers builtin");
    new.until("skep backup resume --dry-run");
    new.skep("backup resume --yes").refused_with_hint(3, &["rows is EMPTY", "--without"]);
    assert_eq!(new.until("skep exec shop_web cat /data/schema"), "1");
}

#[test]
#[ignore = "slow"]
fn a_drained_spool_is_saved_and_is_a_notice_until_that_is_accepted() {
    let Some(lan) = Lan::start_with(&["restic"]) else { return };
    let m = deployed(&lan);
    let drain = || {
        in_web(&m, "echo mail >/data/mail");
        m.skep("backup now shop_data").ok();
        in_web(&m, "rm /data/*");
        m.skep("backup now shop_data").ok();
        assert_eq!(row(&m, "shop_data")["last_good"]["size_bytes"], 0);
        m.skep("status").stdout.contains("shop_data has become empty")
    };
    assert!(drain());
    m.skep("volume accept shop_data").ok();
    assert!(!drain());
}

/// Starts a node with backups, and deploys version 1 of the stack.
fn deployed(lan: &Lan) -> Host {
    let mut m = lan.host("m");
    m.patience = Duration::from_secs(300);
    m.start_node("--containers builtin");
    m.write("compose.yaml", SHOP.replace("IMAGE", IMAGE));
    m.sh("V=1 skep up").ok();
    let outside = lan.outside.path().display();
    m.skep(&format!("backup enable --schedule @yearly --test-up-to 0 {outside}/repository --key-file {outside}/key"))
        .ok();
    m
}

#[track_caller]
fn in_web(m: &Host, script: &str) -> String {
    m.skep(&format!("exec shop_web sh -c '{script}'")).ok()
}

/// The site answers 500 unless the schema is that of its version. `other` takes a while to stop.
const SHOP: &str = r#"
name: shop
services:
  migrate:
    image: IMAGE
    command: [sh, -c, "echo ${V:-} >/data/schema; touch /data/ran"]
    volumes: ["data:/data"]
  web:
    image: IMAGE
    restart: always
    stop_signal: SIGKILL
    volumes: ["data:/data"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    command:
      - sh
      - -ec
      - |
        mkdir -p /tmp/cgi-bin; cd /tmp
        printf '#!/bin/sh\ngrep -q ${V:-} /data/schema || echo Status: 500\necho Content-Type: text/plain; echo\n' >cgi-bin/index.cgi
        chmod +x cgi-bin/index.cgi; exec httpd -f -p 80
  other:
    image: IMAGE
    restart: always
    stop_grace_period: 4s
    command: [sh, -c, "${PROGRAM:-sleep 1000}"]
volumes: {data: {}}
"#;
