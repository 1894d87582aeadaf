//! The guide's labels for dumps, against real PostgreSQL and MariaDB servers.

use std::time::Duration;

use serde_json::json;

use super::row;
use crate::command::Ended;
use crate::frame::{Host, Image, Lan, Receiver, quote};
use crate::needs;

#[derive(Clone, Copy)]
pub(super) enum Recipe {
    Postgres,
    MariaDb,
}

/// Returns the guide's override file for the service `db`.
pub(super) fn of_guide(recipe: Recipe) -> &'static str {
    let program = match recipe {
        Recipe::Postgres => "pg_dumpall",
        Recipe::MariaDb => "mariadb-dump",
    };
    let blocks = include_str!("../../../docs/guides/back-up.md").split("```");
    blocks.filter_map(|block| block.strip_prefix("yaml\n")).find(|block| block.contains(program)).unwrap()
}

#[test]
#[ignore = "slow"]
fn the_labels_for_postgresql_pass_their_trial_and_bring_all_databases_and_roles_to_staging() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(m) = postgres(&lan) else { return };
    psql(&m, "shop", "postgres", "create table second as select 'tea'");
    save_and_test(&m).ok();
    assert_eq!(row(&m, "shop_data")["trial"]["result"], "started");

    // The load must cope with a database and a role that exist, as they do after the scripts of the official image.
    let repeat = r#"label() { skep --json service inspect shop_db | jq -r "first(.. | .[\"skep.backup.$1\"]? | strings)"; }
        skep exec db sh -c "$(label dump)" >../dump; skep exec db sh -c "$(label load)" <../dump"#;
    assert!(in_shop(&m, repeat).ok().contains("COPY 1"));

    in_shop(&m, "skep up staging").ok();
    psql(&m, "shop", "shop", "update notes set body = 'newer'");
    println!("{}", in_shop(&m, "skep volume restore --yes staging_data --from shop_data 2>&1").ok());
    assert_eq!(psql(&m, "staging", "shop -U reports", "select body from notes"), "milk");
    assert_eq!(psql(&m, "staging", "postgres", "table second"), "tea");
    assert_eq!(psql(&m, "shop", "shop", "select body from notes"), "newer");
}

#[test]
#[ignore = "slow"]
fn a_dump_of_the_wrong_database_sends_a_message() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(receiver) = Receiver::start(&lan) else { return };
    let Some(m) = postgres(&lan) else { return };
    check_reported(&m, &receiver, "postgres", "database \"shop\" does not exist");
}

#[test]
#[ignore = "slow"]
fn a_dump_that_lacks_a_role_sends_a_message_and_its_restore_puts_the_former_data_back() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(receiver) = Receiver::start(&lan) else { return };
    let Some(m) = postgres(&lan) else { return };
    let cause = "role \"reports\" does not exist";
    check_reported(&m, &receiver, "shop", cause);

    psql(&m, "shop", "shop", "update notes set body = 'newer'");
    in_shop(&m, "skep volume restore --yes shop_data").refused_with_hint(3, &[cause, "the former data is back"]);
    assert_eq!(psql(&m, "shop", "shop", "select body from notes"), "newer");
    // The load was repeated for a minute, which is far longer than the delay of alerts.
    let messages = receiver.bodies("hook").concat();
    assert!(!messages.contains("emptied for a dump"), "{messages}");
}

#[test]
#[ignore = "slow"]
fn the_labels_for_mariadb_pass_their_trial_and_bring_back_all_databases_and_accounts() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(image) = Image::mariadb() else { return };
    let m = deploy(&lan, &image, Recipe::MariaDb, "mariadb --defaults-file=/data/.my-healthcheck.cnf -e 'select 1'");
    let query = |user: &str, sql: &str| {
        m.skep(&format!("exec shop_db.1 mariadb -h 127.0.0.1 -u {user} -psecret -Ne {}", quote(sql))).ok()
    };
    query(
        "root",
        "create table shop.notes as select 'milk' body; create database second;
         create function second.drink() returns text return 'tea';
         create role reader; grant select on shop.* to reader; grant execute on second.* to reader;
         create user reports identified by 'secret'; grant reader to reports; set default role reader for reports;
         grant select on shop.* to reports;
         create definer=reports view shop.a as select * from shop.notes; create definer=reports view shop.b as select * from shop.a",
    );
    save_and_test(&m).ok();
    assert_eq!(row(&m, "shop_data")["trial"]["result"], "started");

    query("root", "drop database shop; drop database second; drop user reports; drop role reader");
    in_shop(&m, "skep volume restore --yes shop_data").ok();
    assert_eq!(query("reports", "select body, second.drink() from shop.notes"), "milk\ttea");
}

/// Dumps only `database`, and expects a failed trial with this `cause`, and a message about it.
#[track_caller]
fn check_reported(m: &Host, receiver: &Receiver<'_>, database: &str, cause: &str) {
    let dump = format!("--label-add 'skep.backup.dump=pg_dump -h 127.0.0.1 -Fc {database}'");
    let load = "--label-add 'skep.backup.load=pg_restore -h 127.0.0.1 -d postgres --single-transaction'";
    m.skep(&format!("service update -q {dump} {load} shop_db")).ok();
    m.skep(&format!("alert add hook {}; skep alert update --after 5s", Receiver::url("hook"))).ok();
    let tested = save_and_test(m);
    assert_eq!(tested.code, Some(5), "{}{}", tested.stdout, tested.stderr);
    assert!(tested.stdout.contains(cause), "{}", tested.stdout);
    m.until_eq(true, || receiver.bodies("hook").iter().any(|body| body.contains("skep backup test shop_data")));
}

/// Deploys PostgreSQL with the database `shop`, whose table the role `reports` may read.
fn postgres(lan: &Lan) -> Option<Host> {
    let m = deploy(lan, &Image::postgres()?, Recipe::Postgres, "pg_isready -h 127.0.0.1");
    psql(&m, "shop", "postgres", "create database shop");
    let rows = "create table notes as select 'milk' body; create role reports login; grant select on notes to reports";
    psql(&m, "shop", "shop", rows);
    Some(m)
}

/// Starts a node, and deploys the stack `shop` with the guide's labels.
fn deploy(lan: &Lan, image: &Image, recipe: Recipe, health_check: &str) -> Host {
    let m = lan.host("m");
    m.start_node("--containers builtin");
    m.skep(&format!("image push -q {}", image.archive("database:latest"))).ok();
    let db = json!({
        "image": "database",
        "restart": "always",
        "environment": {"POSTGRES_DB": "shop", "MARIADB_DATABASE": "shop", "MARIADB_ROOT_PASSWORD": "secret"},
        "volumes": ["data:/data"],
        "healthcheck": {"test": health_check, "interval": "2s", "start_period": "2m"},
    });
    m.write("shop/compose.yaml", json!({"services": {"db": db}, "volumes": {"data": {}}}).to_string());
    m.write("shop/compose.override.yaml", of_guide(recipe).replace("0 * * * *", "@yearly"));
    in_shop(&m, "skep up").ok();
    m
}

fn save_and_test(m: &Host) -> Ended {
    m.skep("backup enable --schedule @weekly $PWD/repository --key-file key").ok();
    in_shop(m, "skep backup now shop_data").ok();
    in_shop(m, "skep backup test shop_data")
}

fn in_shop(m: &Host, script: &str) -> Ended {
    m.sh_within(Duration::from_secs(300), &format!("cd shop; {script}"))
}

#[track_caller]
fn psql(m: &Host, stack: &str, database: &str, sql: &str) -> String {
    m.skep(&format!("exec {stack}_db.1 psql -h 127.0.0.1 -d {database} -tAc {}", quote(sql))).ok()
}
