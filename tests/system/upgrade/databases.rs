//! Databases keep their methods and their backups, and those from before the recipes get none. Each test upgrades a single machine.
//!
//! The first test runs with 0.6.0 and with 0.8.0. The others restore dumps that 0.7.0 has made.

use std::time::Duration;

use super::{FLAGS, NEW_LEVEL, level, old_binary, upgrade};
use crate::frame::{Image, Lan, Official, quote};
use crate::needs;

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_database_keeps_its_task_its_method_its_labels_and_its_backups() {
    assert!(needs::tool("restic"));
    let lan = Lan::start().expect("the machine can run system tests");
    let mut m = lan.host("m");
    m.patience = Duration::from_secs(300);
    m.install(&old_binary());
    m.start_node(FLAGS);
    Official::Postgres.push(&m).unwrap();
    m.write("shop/compose.yaml", PROJECT);
    m.sh("cd shop; skep up").ok();
    let psql = |service: &str, sql: &str| format!("skep exec {service} psql -h 127.0.0.1 -U shop -tAc {}", quote(sql));
    for service in SERVICES {
        m.until(&psql(service, "create table notes as select 'milk' body"));
    }
    m.skep("backup enable --schedule @yearly $PWD/repository --key-file key; skep backup now").ok();
    let tasks = || m.skep("stack ps -q shop").ok();
    let newest = |name: &str, field: &str| {
        let listed = m.skep(&format!("--json backup ls {name}")).json();
        listed["copies"].as_array().unwrap().last().unwrap()[field].as_str().unwrap().to_owned()
    };
    let had_recipes = level(&m) >= RECIPES_LEVEL;
    let former_tasks = tasks();
    let former_backups = SERVICES.map(|name| newest(name, "snapshot"));

    upgrade(&m);
    m.until_eq(NEW_LEVEL, || level(&m));
    m.sh("cd shop; skep up").ok();
    assert_eq!(tasks(), former_tasks);
    for ((name, backup), method) in SERVICES.into_iter().zip(former_backups).zip(["freeze", "dump"]) {
        assert_eq!(m.skep(&format!("service inspect {name}")).ok().contains("skep.backup.database"), had_recipes);
        m.sh(&psql(name, "update notes set body = 'tea'")).ok();
        m.skep(&format!("backup now {name}; skep backup test {name}")).ok();
        assert_eq!(newest(name, "method"), method);
        m.skep(&format!("volume restore --yes --only --at {backup} {name}")).ok();
        assert_eq!(m.until(&psql(name, "select body from notes")), "milk");
    }
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_dump_that_the_recipe_of_redis_has_made_is_tried_and_restored() {
    assert!(needs::tool("restic"));
    let lan = Lan::start().expect("the machine can run system tests");
    let mut m = lan.host("m");
    m.patience = Duration::from_secs(300);
    m.install(&old_binary());
    m.start_node(FLAGS);
    Official::Redis.push(&m).unwrap();
    m.write("compose.yaml", REDIS);
    m.skep("up").ok();
    m.until("skep exec shop_store redis-cli -n 3 set note milk | grep OK");
    m.skep("backup enable --schedule @yearly $PWD/repository --key-file key; skep backup now").ok();
    let tasks = || m.skep("stack ps -q shop").ok();
    let former_tasks = tasks();

    upgrade(&m);
    m.until_eq(NEW_LEVEL, || level(&m));
    m.skep("up").ok();
    assert_eq!(tasks(), former_tasks);
    assert!(m.skep("backup test shop_keys").ok().contains("it has 1 key"));
    m.skep("exec shop_store redis-cli -n 3 set note tea; skep volume restore --yes shop_keys").ok();
    m.until("skep exec shop_store redis-cli -n 3 get note | grep milk");
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_dump_of_postgresql_18_under_the_outer_volume_blocks_no_restore_and_overwrites_no_rows() {
    assert!(needs::tool("restic"));
    let lan = Lan::start().expect("the machine can run system tests");
    let image = Image::postgres_in("/var/lib/postgresql/18/docker").unwrap().with_volume("/var/lib/postgresql");
    let mut m = lan.host("m");
    m.patience = Duration::from_secs(300);
    m.install(&old_binary());
    m.start_node(FLAGS);
    m.skep(&format!("image push -q {}", image.archive("postgres:18"))).ok();
    m.write("compose.yaml", POSTGRES_18);
    m.skep("up").ok();
    let psql = |sql: &str| m.until(&format!("skep exec shop_db psql -h 127.0.0.1 -qtAc {}", quote(sql)));
    psql("create table orders as select generate_series(1, 1000) id");
    m.skep("backup enable --schedule @yearly --test-up-to 0 $PWD/repository --key-file key").ok();
    m.sh("VERSION=2 skep up --backup").ok();
    psql("insert into orders select generate_series(1001, 1500)");
    m.skep("backup now shop_data").ok();

    upgrade(&m);
    m.until_eq(NEW_LEVEL, || level(&m));
    for (command, rows) in [("volume restore --yes shop_data", "1500"), ("rollback --with-data --yes", "1000")] {
        psql("delete from orders");
        let ended = m.skep(command);
        assert!(ended.stderr.contains("is left out, because the database is in shop_data"), "{ended:?}");
        ended.ok();
        assert_eq!(psql("select count(*) from orders"), rows);
    }
    m.skep("backup now").ok();
    let status = m.skep("status").stdout;
    assert!(!status.contains("has become empty"), "{status}");
}

const POSTGRES_18: &str = r#"
name: shop
services:
  db:
    image: postgres:18
    restart: always
    environment: {VERSION: "${VERSION:-1}"}
    volumes: ["data:/var/lib/postgresql/18/docker"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
    deploy: {labels: {skep.backup: dump}}
volumes: {data: {}}
"#;
const REDIS: &str = r#"
name: shop
services:
  store:
    image: redis:8
    restart: always
    command: [--appendonly, "yes"]
    volumes: ["keys:/data"]
    deploy: {labels: {skep.backup: dump}}
volumes: {keys: {}}
"#;
/// From this feature level on, a new database gets a recipe.
const RECIPES_LEVEL: u64 = 8;
/// Each service has a volume of its own name.
const SERVICES: [&str; 2] = ["shop_files", "shop_dump"];

/// The labels are those that the guide of 0.6.0 gives.
const PROJECT: &str = r#"
x-database: &database
  image: postgres:17
  restart: always
  environment: {POSTGRES_USER: shop, POSTGRES_DB: shop, POSTGRES_PASSWORD: secret}
services:
  files:
    <<: *database
    volumes: ["files:/var/lib/postgresql/data"]
  dump:
    <<: *database
    volumes: ["dump:/var/lib/postgresql/data"]
    deploy:
      labels:
        skep.backup.dump: pg_dumpall -h 127.0.0.1 -U $${POSTGRES_USER:-postgres} --clean --if-exists
        skep.backup.load: >-
          sed "1,/^-- Databases/{/^DROP ROLE/d;s/^CREATE ROLE.*/DO 'BEGIN & EXCEPTION WHEN duplicate_object THEN END';/}" |
          psql -h 127.0.0.1 -U $${POSTGRES_USER:-postgres} -v ON_ERROR_STOP=1 postgres
        skep.backup.test: >-
          psql -h 127.0.0.1 -U $${POSTGRES_USER:-postgres} -tAc 'SELECT 1 FROM notes LIMIT 1' $$POSTGRES_DB | grep 1
volumes: {files: {}, dump: {}}
"#;
