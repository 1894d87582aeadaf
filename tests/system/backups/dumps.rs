//! No dump overlaps a deploy's job, so no query of PostgreSQL waits behind a migration that waits for a dump.

use std::time::Duration;

use serde_json::json;

use super::row;
use crate::frame::{Image, Lan, Receiver, quote};
use crate::needs;

#[test]
#[ignore = "slow"]
fn a_migration_ends_a_scheduled_dump_once_and_waits_for_its_repetition_and_for_a_requested_one() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let (Some(image), Some(receiver)) = (Image::postgres(), Receiver::start(&lan)) else { return };
    let mut m = lan.host("m");
    m.patience = Duration::from_secs(180);
    m.start_node("--containers builtin");
    m.skep(&format!("image push -q {}", image.archive("postgres:latest"))).ok();
    m.skep(&format!("alert add hook {}; skep alert update --after 1s", Receiver::url("hook"))).ok();
    m.write("compose.yaml", SHOP);
    let up = |column: &str, version: u32| format!("env COLUMN={column} V={version} skep up");
    // A query that had to wait for a lock fails.
    let query = |sql: &str| {
        let sql = quote(&format!("set lock_timeout = '5s'; {sql}"));
        m.skep(&format!("exec shop_db psql -h 127.0.0.1 -qtAc {sql}")).ok()
    };
    let dumps = || query("select count(*) from pg_locks where relation = 'notes'::regclass");
    let columns = || query("select count(*) from information_schema.columns where table_name = 'notes'");
    let expect_wait = |column: &str, version: u32, columns_before: &str| {
        m.spawn(column, &format!("sh -c '{} && echo deployed'", up(column, version)));
        m.until_eq(true, || m.log(column).contains("waiting for the dump of shop_data, because its locks"));
        assert_eq!((dumps(), columns()), ("1".to_owned(), columns_before.to_owned()));
        assert_eq!(query("select min(id) from notes"), "1");
        m.skep("exec shop_db touch /tmp/open").ok();
        m.until_eq(true, || m.log(column).ends_with("deployed\n"));
        m.skep("exec shop_db rm /tmp/open").ok();
    };
    m.sh(&up("a", 1)).ok();
    m.skep("backup enable --schedule @yearly --test-up-to 0 $PWD/repository --key-file key --key-in-project").ok();
    m.until_eq("1", dumps);

    // A deploy without a job leaves the dump alone.
    let began = row(&m, "shop_data")["running"]["began"].clone();
    assert!(!m.sh(&format!("{} --only web 2>&1", up("a", 2))).ok().contains("dump"));
    assert_eq!(row(&m, "shop_data")["running"]["began"], began);

    let said = m.sh(&format!("{} 2>&1", up("b", 3))).ok();
    assert!(said.contains("ended the dump of shop_data, which is repeated after the deploy"), "{said}");
    assert_eq!(columns(), "3");
    // PostgreSQL would take an orphan of the dump for one of its own processes that has crashed.
    let log = m.skep("service logs shop_db 2>&1").ok();
    assert!(log.contains("ready to accept") && !log.contains("terminated by signal"), "{log}");
    m.until_eq("1", dumps);
    expect_wait("c", 4, "3");
    assert!(!row(&m, "shop_data")["last_good"].is_null());

    m.spawn("backup", "skep backup now shop_data");
    m.until_eq("1", dumps);
    expect_wait("d", 5, "4");
    m.until_eq(true, || m.log("backup").contains("shop_data: saved"));

    // The job outlasts its command, and the next dump waits for the job alone.
    m.skep("exec shop_db touch /tmp/open").ok();
    query("create table gate ()");
    m.spawn("killed", &up("e", 6));
    m.until_eq("6", columns);
    m.kill("killed", "KILL");
    let last_good = || row(&m, "shop_data")["last_good"]["snapshot"].clone();
    let former = last_good();
    // The lease of the command expires meanwhile.
    let late = m.skep("backup now --timeout 15s shop_data");
    assert!(late.stderr.contains("its dump waits") && late.stderr.contains("still waiting"), "{}", late.stderr);
    assert_eq!(last_good(), former);
    assert_eq!(row(&m, "shop_data")["failures"], json!(0));
    assert!(!receiver.bodies("hook").concat().contains("backup of"), "{:?}", receiver.bodies("hook"));
    query("drop table gate");
    m.until_eq(true, || last_good() != former);
}

/// The dump stalls, with its locks, until the file `/tmp/open` exists. The job goes on while the table `gate` exists.
const SHOP: &str = r#"
name: shop
services:
  db:
    image: postgres
    restart: always
    volumes: ["data:/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
    deploy:
      labels:
        skep.backup.dump: pg_dump -h 127.0.0.1 postgres | { until [ -e /tmp/open ]; do sleep 0.2; done; cat; }
        skep.backup.load: psql -h 127.0.0.1
        skep.backup.test: "off"
  migrate:
    image: postgres
    command:
      - sh
      - -ec
      - |
        psql -h db -c 'create table if not exists notes as select generate_series(1, 300000) id'
        psql -h db -c 'alter table notes add if not exists ${COLUMN:-} int'
        while psql -h db -c 'table gate'; do sleep 0.5; done
    depends_on: {db: {condition: service_healthy}}
  web:
    image: postgres
    command: sleep 1000
    restart: always
    stop_signal: SIGKILL
    environment: {V: "${V:-}"}
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
"#;
