//! A deploy saves its stack's data, and one command brings back the code and the rows.

use std::time::Duration;

use crate::frame::{Host, IMAGE, Image, Lan};
use crate::needs;

#[test]
#[ignore = "slow"]
fn a_migration_drops_a_column_and_one_command_brings_back_the_code_and_the_rows() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(image) = Image::postgres() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    m.skep(&format!("image push -q {}", image.archive("postgres:latest"))).ok();
    m.write("shop/compose.yaml", SHOP);
    let shop = |line: &str| m.sh_within(PATIENCE, &format!("cd shop; {line}"));
    let page = || m.sh(&format!("curl -s http://{}:8080/cgi-bin/notes", m.address)).stdout.trim().to_owned();
    let first = "V=1 SQL=\"create table if not exists notes as select 1 id, 'milk' body\" skep up";
    let second = "V=2 SQL='alter table notes drop body' skep up";

    assert!(shop(&format!("{first} 2>&1")).ok().contains("shop_data has no backup"));
    assert!(!shop(&format!("{first} 2>&1")).ok().contains("has no backup"));
    m.until_says("status", "shop_data has no backup");
    shop(&format!("{second} --backup")).refused_with_hint(3, &["makes no backups", "--no-backup"]);
    m.skep("backup enable --schedule @weekly --keep last=1 $PWD/repository --key-file key").ok();
    shop("skep rollback --with-data --yes").refused_with_hint(3, &["no deploy has made a backup"]);

    let break_and_undo = |flags: &str| {
        m.until_eq("1 milk", page);
        shop(&format!("{second} {flags}")).ok();
        m.until_eq("2", page);
        // Without the deploy, the retention policy would now remove the only backup that has the column.
        shop("skep backup now shop_data").ok();
        shop("skep rollback --with-data").refused_with_hint(3, &["All writes since", "--yes"]);
        println!("{}", shop("skep rollback --with-data --yes 2>&1").ok());
        m.until_eq("1 milk", page);
    };
    break_and_undo("--backup");

    // The second round has a dump, and a protected stack that needs no flag.
    m.write("shop/compose.override.yaml", "services: {db: {deploy: {labels: {skep.backup: dump}}}}");
    shop(&format!("{first} -c compose.yaml -c compose.override.yaml; skep stack protect")).ok();
    break_and_undo("");

    // A migration fails halfway. Its retry saves the damaged data, and the rollback must not choose that backup.
    for _ in 0..2 {
        let halfway = "V=3 SQL='alter table notes drop body; commit; select 1/0' skep up";
        let said = shop(&format!("set +e; {halfway} 2>&1; [ $? = 7 ]")).ok();
        assert!(said.contains("--with-data"), "{said}");
        m.until_eq("1", page);
    }
    println!("{}", shop("skep rollback --with-data --yes 2>&1").ok());
    m.until_eq("1 milk", page);
    println!("{}", shop("skep stack history").ok());
}

#[test]
#[ignore = "slow"]
fn a_deployer_saves_but_does_not_restore_and_a_failure_changes_nothing() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    m.write("shop/compose.yaml", UNLOADABLE.replace("IMAGE", IMAGE));
    let shop = |line: &str| m.sh_within(PATIENCE, &format!("cd shop; {line}"));
    shop("V=1 skep up").ok();
    m.skep("backup enable --schedule @weekly $PWD/repository --key-file key").ok();
    m.sh("skep user add ci --role deployer --stack shop >ci").ok();
    let as_deployer = |line: &str| shop(&format!("env -u SKEP_DATA_DIR SKEP_CONTEXT=$(cat ../ci) V=2 skep {line}"));

    // The dump command fails while there are no rows.
    let words = ["the backup of shop_data has failed; nothing was changed", "--no-backup"];
    as_deployer("up --backup --yes").refused_with_hint(3, &words);
    assert_eq!(in_db(&m, "echo $V; echo saved >/data/rows"), "1");
    as_deployer("up --backup").ok();
    in_db(&m, "echo newer >/data/rows");
    assert!(as_deployer("rollback --with-data --yes").stderr.contains("only an admin"));

    shop("skep rollback --with-data --yes").refused_with_hint(3, &["revision 2 and its data are back"]);
    assert_eq!(in_db(&m, "echo $V; cat /data/rows"), "2\nnewer");
    let replaced = m.skep("backup enable $PWD/other --key-file key 2>&1").ok();
    assert!(replaced.contains("/repository END"), "{replaced}");
}

#[test]
#[ignore = "slow"]
fn no_deploy_succeeds_until_an_interrupted_restore_is_finished() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    // The load hangs in version 1, so only a deploy lets the restore succeed.
    let load = "'[ $$V = 2 ] || { touch /data/loading; sleep 1000; }; cat >/data/rows'";
    m.write("compose.yaml", "name: shop".to_owned() + &UNLOADABLE.replace("IMAGE", IMAGE).replace("\"false\"", load));
    let sh = |line: &str| m.sh_within(PATIENCE, line);
    sh("V=1 skep up; skep user add ci --role deployer --stack shop >ci").ok();
    in_db(&m, "echo saved >/data/rows");
    sh("skep backup enable --schedule @weekly $PWD/repository --key-file key --key-in-project; skep backup now shop_data").ok();
    m.spawn("restore", "skep volume restore --yes shop_data");
    m.until("skep exec shop_db.1 test -e /data/loading");
    m.kill("restore", "KILL");

    assert!(sh("V=2 skep up 2>&1").ok().contains("shop_data EMPTY"));
    let as_deployer = "env -u SKEP_DATA_DIR SKEP_CONTEXT=$(cat ci) V=2 skep up";
    for up in [as_deployer, "V=2 skep up"] {
        let said = sh(&format!("set +e; {up} 2>&1; [ $? = 7 ]")).ok();
        assert!(said.lines().last().unwrap().contains("`skep volume restore shop_data --at "), "{said}");
        println!("{said}");
    }
    sh("skep volume restore --yes shop_data").ok();
    sh(as_deployer).ok();
    assert_eq!(in_db(&m, "cat /data/rows"), "saved");
}

#[track_caller]
fn in_db(manager: &Host, script: &str) -> String {
    manager.skep(&format!("exec shop_db.1 sh -c '{script}'")).ok()
}

const PATIENCE: Duration = Duration::from_secs(300);
const SHOP: &str = r#"
services:
  db:
    image: postgres
    restart: always
    volumes: ["data:/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
  migrate:
    image: postgres
    command: [psql, -h, db, -c, "${SQL:-}"]
    depends_on: {db: {condition: service_healthy}}
  web:
    image: postgres
    restart: always
    stop_signal: SIGKILL
    ports: ["8080:8080"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    command:
      - sh
      - -ec
      - |
        mkdir -p /tmp/cgi-bin; cd /tmp
        printf '#!/bin/sh\necho Content-Type: text/plain; echo\n' >cgi-bin/notes
        echo 'echo ${V:-} $$(psql -h db -tAc "select body from notes")' >>cgi-bin/notes
        chmod +x cgi-bin/notes; exec httpd -f -p 8080
volumes: {data: {}}
"#;
const UNLOADABLE: &str = r#"
services:
  db:
    image: IMAGE
    command: sleep 1000
    restart: always
    stop_signal: SIGKILL
    environment: {V: "${V:-}"}
    volumes: ["data:/data"]
    deploy: {labels: {skep.backup.dump: cat /data/rows, skep.backup.load: "false", skep.update.deadline: 1m}}
volumes: {data: {}}
"#;
