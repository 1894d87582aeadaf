//! Guarantee 19 for the databases that skep knows: real servers get their recipes, and trials count their rows.

use std::time::Duration;

use serde_json::{Value, json};

use super::{parts, row};
use crate::command::Ended;
use crate::frame::{Host, Image, Lan, Official, Receiver, quote};
use crate::needs;

#[test]
#[ignore = "slow"]
fn postgresql_with_a_renamed_user_and_a_template_outlives_all_machines() {
    check_life(Official::Postgres, &postgres(), "2 tables, 50,001 rows");
}

#[test]
#[ignore = "slow"]
fn mariadb_with_a_random_root_password_outlives_all_machines() {
    let environment = mysql_environment("MYSQL_RANDOM_ROOT_PASSWORD", "yes");
    check_life(Official::MariaDb, &json!({"environment": environment}), "2 tables, 50,001 rows");
}

#[test]
#[ignore = "slow"]
fn a_dump_has_a_large_row_and_a_history_and_without_roots_password_fails_rather_than_lacks_a_database() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let environment = mysql_environment("MYSQL_ROOT_PASSWORD", "root");
    let Some(m) = deploy(&lan, Official::MariaDb, &json!({"environment": environment}), &["dump"]) else { return };
    // In a dump, this row is larger than the server's limit for a statement.
    let as_root = |sql: &str| m.until(&format!("skep exec shop_dump mariadb -uroot -proot -Ne {}", quote(sql)));
    as_root("create database crm; create table crm.files as select repeat(unhex('ff'), 9000000) body");
    as_root("use crm; create table prices with system versioning select 1 price; update prices set price = 2");
    m.skep("backup now shop_dump; skep volume restore --yes shop_dump").ok();
    assert_eq!(as_root("select price from crm.prices for system_time all order by price"), "1\n2");
    assert_eq!(as_root("select length(body), @@max_allowed_packet from crm.files"), "9000000\t16777216");

    for (variable, cause) in
        [("MYSQL_ROOT_PASSWORD=stale", "Access denied"), ("MYSQL_RANDOM_ROOT_PASSWORD=yes", "only 1 of 2 databases")]
    {
        m.skep(&format!("service update -q --env-add {variable} shop_dump")).ok();
        m.until(&client(Official::MariaDb, "dump", "select 1"));
        let saved = m.skep("backup now shop_dump 2>&1");
        assert!(saved.code != Some(0) && saved.stdout.contains(cause), "{}", saved.stdout);
    }
}

#[test]
#[ignore = "slow"]
fn mysql_with_its_password_in_a_file_outlives_all_machines() {
    let environment = mysql_environment("MYSQL_ROOT_PASSWORD_FILE", "/run/secrets/password");
    check_life(Official::Mysql, &json!({"environment": environment}), "2 tables, 50,001 rows");
}

#[test]
#[ignore = "slow"]
fn redis_with_its_password_as_an_argument_outlives_all_machines() {
    let command = ["--requirepass", PASSWORD, "--masterauth", r#"a "quoted" one"#];
    check_life(Official::Redis, &json!({"command": command}), "50,001 keys");
}

#[test]
#[ignore = "slow"]
fn valkey_with_a_log_and_its_password_in_a_script_outlives_all_machines() {
    let script = r#"exec valkey-server --appendonly yes --requirepass "$$(cat /run/secrets/password)""#;
    check_life(Official::Valkey, &json!({"command": ["sh", "-c", script]}), "50,001 keys");
}

#[test]
#[ignore = "slow"]
fn a_wrong_a_truncated_and_an_incomplete_dump_fail_their_trials_and_the_last_good_one_stays() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(receiver) = Receiver::start(&lan) else { return };
    let Some(m) = deploy(&lan, Official::Postgres, &postgres(), &["dump"]) else { return };
    m.skep(&format!("alert add hook {}; skep alert update --after 2s", Receiver::url("hook"))).ok();
    m.skep("backup enable --keep last=1").ok();
    let saved = checksum(&m, Official::Postgres, "dump");
    save_and_try(&m, "shop_dump").ok();
    let passed = row(&m, "shop_dump")["last_good"]["snapshot"].as_str().unwrap()[..8].to_owned();

    let truncated = "pg_dump -U shop --clean --no-unlogged-table-data shop | sed -n 1,1000p";
    for (dump, cause) in [
        ("pg_dump -U shop postgres", r#"lacks the table "public.odd \"name\"; $(x)" of the database "shop""#),
        (truncated, r#"lacks most rows of the database "shop""#),
        ("pg_dump -U shop --clean --if-exists -t users shop", "lacks the table"),
    ] {
        let dump = quote(&format!("skep.backup.dump={dump}"));
        m.skep(&format!("service update -q --label-add {dump} --label-add 'skep.backup.load=psql -U shop' shop_dump"))
            .ok();
        let tried = save_and_try(&m, "shop_dump");
        assert!(tried.code == Some(5) && tried.stdout.contains(cause), "{}{}", tried.stdout, tried.stderr);
    }
    m.until_eq(true, || receiver.bodies("hook").concat().contains("skep backup test shop_dump"));

    // The user's own command loads the newest dump without an error.
    let refused = m.skep("volume restore --yes shop_dump");
    refused.refused_with_hint(3, &["the database lacks the table", "the former data is back"]);

    let advice = format!("skep volume restore shop_dump --at {passed}");
    let plan = m.sh("cd shop; skep up 2>&1").ok();
    assert!(plan.contains("has failed its trial") && plan.contains(&advice), "{plan}");
    // The recipe's load refuses the newest dump, which is not one of all databases.
    let refused = m.skep("volume restore --yes shop_dump");
    assert!(refused.stderr.contains(&advice), "{}", refused.stderr);
    refused.refused_with_hint(3, &["cut short", "the former data is back"]);
    assert_eq!(checksum(&m, Official::Postgres, "dump"), saved);
    query(&m, Official::Postgres, "dump", "delete from users");
    m.sh(&format!("{advice} --yes")).ok();
    assert_eq!(checksum(&m, Official::Postgres, "dump"), saved);
}

#[test]
#[ignore = "slow"]
fn twenty_trials_of_a_busy_database_with_a_queue_raise_no_alarm() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(m) = deploy(&lan, Official::Postgres, &postgres(), &["files"]) else { return };
    // The queue is at times far larger than the rest, and at times empty.
    query(&m, Official::Postgres, "files", "delete from users where id > 200; create table queue (id int)");
    let work = "insert into queue select generate_series(1, (random() * 2000)::int); select pg_sleep(0.2);
        insert into users select max(id) + 1 from users; delete from users where id = (select min(id) from users);
        delete from queue; select pg_sleep(0.1);";
    m.write("work.sql", work);
    m.spawn("work", "sh -c 'while cat work.sql; do :; done | skep exec -i shop_files psql -qU shop -o /dev/null'");
    for round in 0..20 {
        if round == 10 {
            m.skep("service update -q --label-add skep.backup=dump shop_files").ok();
        }
        assert!(save_and_try(&m, "shop_files").ok().contains("it has 3 tables"));
    }
    assert_ne!(query(&m, Official::Postgres, "files", "select min(id) from users"), "1");
    assert_eq!(m.skep("--json status").json()["findings"], json!([]));
}

#[test]
#[ignore = "slow"]
fn a_slow_init_script_is_awaited_and_a_failed_login_leaves_the_files_saved() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let mut service = postgres();
    service["environment"]["INIT_SECONDS"] = json!("70");
    service["healthcheck"] = json!({"test": "pg_isready", "interval": "1s", "start_period": "2m"});
    let Some(m) = deploy(&lan, Official::Postgres, &service, &["dump"]) else { return };
    let saved = checksum(&m, Official::Postgres, "dump");
    save_and_try(&m, "shop_dump").ok();
    m.skep("volume restore --yes shop_dump").ok();
    assert_eq!(checksum(&m, Official::Postgres, "dump"), saved);

    m.skep("service update -q --label-rm skep.backup --env-add POSTGRES_USER=nobody shop_dump").ok();
    m.skep("backup now shop_dump").ok();
    let listed = m.skep("backup ls").ok();
    assert!(listed.contains("saved without its recipe") && listed.contains(r#""nobody" does not exist"#), "{listed}");
    assert_eq!(row(&m, "shop_dump")["state"], "ok");
}

#[test]
#[ignore = "slow"]
fn a_dump_of_redis_is_tried_and_restored_within_a_limit_that_holds_its_keys_only_once() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let service = json!({"command": ["--requirepass", PASSWORD], "mem_limit": "192m"});
    let Some(m) = deploy(&lan, Official::Redis, &service, &["dump"]) else { return };
    let ask = |command: &str| query(&m, Official::Redis, "dump", command);
    ask(r#"eval "for n = 1, 120000 do redis.call('set', 'large' .. n, string.rep(redis.sha1hex(n), 25)) end" 0"#);
    let saved = checksum(&m, Official::Redis, "dump");
    assert!(save_and_try(&m, "shop_dump").ok().contains("it has 170,001 keys"));
    ask("flushall");
    m.skep("volume restore --yes shop_dump").ok();
    m.until(&client(Official::Redis, "dump", "select 1"));
    assert_eq!((ask("dbsize"), checksum(&m, Official::Redis, "dump")), ("170002".to_owned(), saved));
}

#[test]
#[ignore = "slow"]
fn redis_is_flushed_unless_it_is_a_cache_and_a_failed_flush_says_that_keys_may_be_missing() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    let Some(()) = Official::Redis.push(&m) else { return };
    m.write("compose.yaml", REDIS_SERVICES);
    m.skep("up; skep backup enable --schedule @yearly --test-up-to 0 $PWD/repository --key-file key --key-in-project")
        .ok();
    for (name, login) in [("default", "-a secret"), ("locked", "--user app --pass secret"), ("cache", "")] {
        m.until(&format!("skep exec shop_{name} redis-cli {login} set job 1 | grep OK"));
    }

    let deploy = m.sh_within(PATIENCE, "skep up --backup --yes");
    deploy.refused_with_hint(3, &["keys may be missing from the backup of shop_locked, because", "--no-backup"]);
    let listed = m.skep("backup ls").ok();
    let notes: Vec<_> = listed.lines().filter(|line| line.starts_with("note:")).collect();
    assert!(matches!(notes[..], [note] if note.contains("keys may be missing") && note.contains("NOAUTH")), "{listed}");
    for (name, files) in [("default", "dump.rdb"), ("locked", ""), ("cache", ""), ("client", "")] {
        assert_eq!(m.skep(&format!("exec shop_{name} ls /data")).ok(), files, "{name}");
        assert_eq!(row(&m, &format!("shop_{name}"))["last_good"]["unflushed"], name == "locked");
    }
}

#[test]
#[ignore = "slow"]
fn postgresql_18_is_dumped_from_the_inner_volume_and_a_standby_and_a_client_are_only_restored() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(image) = Image::postgres_in("/var/lib/postgresql/18/docker") else { return };
    let image = image.with_volume("/var/lib/postgresql");
    let mut m = lan.host("m");
    m.patience = PATIENCE;
    m.start_node("--containers builtin");
    m.skep(&format!("image push -q {}", image.archive("postgres:18"))).ok();
    m.write("compose.yaml", POSTGRES_SERVICES);
    m.skep("up").ok();
    let psql = |sql: &str| m.until(&format!("skep exec shop_db psql -h 127.0.0.1 -qtAc {}", quote(sql)));
    psql("create table orders as select generate_series(1, 1000) id");
    psql("create table statements as select 'DROP DATABASE postgres;' line");
    m.until("skep exec shop_standby pg_isready -h 127.0.0.1");
    m.skep("backup enable --schedule @yearly --test-up-to 0 $PWD/repository --key-file key --key-in-project").ok();
    m.skep("backup now").ok();
    psql("insert into orders select generate_series(1001, 1500)");
    m.skep("backup now shop_data").ok();
    assert_eq!(row(&m, "shop_data")["method"], "dump");
    assert!(parts(&m).iter().any(|part| part["name"].as_str().unwrap().starts_with("shop_db.1-")));

    psql("delete from orders");
    m.skep("volume restore --yes shop_data").ok();
    assert_eq!(psql("select count(*), (table statements) from orders"), "1500|DROP DATABASE postgres;");

    for name in ["shop_standby", "shop_exports"] {
        assert_eq!(row(&m, name)["database"], "postgres");
        m.skep(&format!("backup test {name}")).ok();
        let trial = &row(&m, name)["trial"];
        assert_eq!((&trial["result"], &trial["reason"]), (&json!("restored"), &Value::Null), "{name}");
    }
    let listed = m.skep("backup ls").ok();
    assert!(!listed.contains("recipe") && !listed.contains("counted"), "{listed}");
    assert_eq!(m.skep("--json status").json()["findings"], json!([]));
}

/// Takes two services of a database through a backup, a trial, the loss of their machine and a recovery. `files` has no
/// label, and `dump` only `skep.backup: dump`.
fn check_life(database: Official, service: &Value, contents: &str) {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(m) = deploy(&lan, database, service, &["files", "dump"]) else { return };
    let saved = checksum(&m, database, "files");
    for name in ["shop_files", "shop_dump"] {
        assert!(save_and_try(&m, name).ok().contains(&format!("it has {contents}")));
    }
    let listed = m.skep("backup ls").ok();
    println!("{listed}");
    assert_eq!(listed.matches(contents).count(), 2);
    assert_eq!(m.skep("--json status").json()["findings"], json!([]));
    assert_eq!(m.sh(&format!("skep --json backup ls | cat - node.log | grep -c '{PASSWORD}' || true")).ok(), "0");
    m.skep("backup now swarm").ok();
    drop(m);

    let mut new = lan.host("new");
    new.patience = PATIENCE;
    new.skep(&format!("backup restore --yes --from {}", repository(&lan))).ok();
    new.start_node("--containers builtin");
    new.until("skep backup resume --dry-run");
    println!("{}", new.skep("backup resume --yes 2>&1").ok());
    for name in ["files", "dump"] {
        new.until(&client(database, name, "select 1"));
        assert_eq!(checksum(&new, database, name), saved, "{name}");
    }
}

/// Starts a node with backups, deploys the stack `shop` with services of these names, and gives each 50,001 rows.
fn deploy(lan: &Lan, database: Official, service: &Value, names: &[&str]) -> Option<Host> {
    let mut m = lan.host("m");
    m.patience = PATIENCE;
    m.start_node("--containers builtin");
    database.push(&m)?;
    let mut services = json!({});
    for name in names {
        let mut service = service.clone();
        service["image"] = json!(database.name());
        service["restart"] = json!("always");
        service["secrets"] = json!(["password"]);
        service["volumes"] =
            json!([format!("{name}:{}", directory(database)), "./init:/docker-entrypoint-initdb.d:ro"]);
        if *name == "dump" {
            service["deploy"] = json!({"labels": {"skep.backup": "dump"}});
        }
        services[name] = service;
    }
    let secrets = json!({"password": {"file": "password"}});
    let project = json!({"services": services, "secrets": secrets, "volumes": {"files": {}, "dump": {}}});
    m.write("shop/compose.yaml", project.to_string());
    m.write("shop/password", PASSWORD);
    m.write("shop/init/1.sql", "create table users (id int primary key); insert into users values (1);");
    m.write("shop/init/2.sh", "sleep ${INIT_SECONDS:-0}");
    if database == Official::Postgres {
        m.write("shop/init/3.sql", "create database template_postgis is_template true;");
        let read_only = "alter database template_postgis set default_transaction_read_only = on";
        m.write("shop/init/4.sql", format!("\\c template_postgis\ncreate table old (id int); {read_only};"));
    }
    let plan = m.sh("cd shop; skep up 2>&1").ok();
    assert!(plan.contains(&format!("shop_{} gets the backup recipe", names[0])), "{plan}");
    assert_eq!(m.sh("cd shop; skep up 2>&1 | grep -c -e recipe -e updated || true").ok(), "0");

    for name in names {
        m.until(&client(database, name, "select 1"));
        query(&m, database, name, rows(database));
    }
    m.skep(&format!("backup enable --schedule @yearly --test-up-to 0 {}", repository(lan))).ok();
    Some(m)
}

fn postgres() -> Value {
    json!({"environment": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD_FILE": "/run/secrets/password"}})
}

fn mysql_environment(root_variable: &str, value: &str) -> Value {
    json!({root_variable: value, "MYSQL_DATABASE": "shop", "MYSQL_USER": "shop", "MYSQL_PASSWORD": PASSWORD})
}

const fn directory(database: Official) -> &'static str {
    match database {
        Official::Postgres => "/var/lib/postgresql/data",
        Official::MariaDb | Official::Mysql => "/var/lib/mysql",
        Official::Redis | Official::Valkey => "/data",
    }
}

/// Returns the statements that fill a new database. Besides its rows it gets data that does not count.
const fn rows(database: Official) -> &'static str {
    match database {
        Official::Postgres => {
            r#"insert into users select generate_series(2, 50001); create table "odd ""name""; $(x)" (id int);
               create unlogged table sessions as select generate_series(1, 90000)"#
        }
        Official::MariaDb | Official::Mysql => {
            "create table `odd ``name``; $(x)` (id int); create table sessions (id int) engine=memory;
             insert into sessions values (0), (1), (2), (3), (4), (5), (6), (7), (8), (9);
             insert into users select 2 + a.id + 10 * b.id + 100 * c.id + 1000 * d.id + 10000 * e.id
             from sessions a, sessions b, sessions c, sessions d, sessions e where e.id < 5"
        }
        Official::Redis | Official::Valkey => {
            r#"eval "for n = 1, 50001 do redis.call('set', n, n) end; redis.call('setex', 'session', 9000, 1)" 0"#
        }
    }
}

#[track_caller]
fn checksum(m: &Host, database: Official, service: &str) -> String {
    let sum = if matches!(database, Official::Redis | Official::Valkey) {
        let sum = "local all = {}; for n = 1, 50001 do all[n] = redis.call('get', n) end";
        query(m, database, service, &format!(r#"eval "{sum}; return redis.sha1hex(table.concat(all, ','))" 0"#))
    } else {
        m.sh(&format!("{} | md5sum", client(database, service, "select id from users order by id"))).ok()
    };
    assert!(sum.len() >= 32 && !sum.contains("ERR"), "{sum}");
    sum
}

#[track_caller]
fn query(m: &Host, database: Official, service: &str, statements: &str) -> String {
    m.sh(&client(database, service, statements)).ok()
}

/// Returns the command that sends statements over TCP, as an application would.
fn client(database: Official, service: &str, statements: &str) -> String {
    let program = match database {
        Official::Postgres => "psql -h 127.0.0.1 -U shop -tA -v ON_ERROR_STOP=1".to_owned(),
        Official::MariaDb => format!("mariadb -h 127.0.0.1 -u shop -p{PASSWORD} -N shop"),
        Official::Mysql => format!("mysql -h 127.0.0.1 -u shop -p{PASSWORD} -N shop"),
        Official::Redis => format!("env REDISCLI_AUTH={PASSWORD} redis-cli"),
        Official::Valkey => format!("env REDISCLI_AUTH={PASSWORD} valkey-cli"),
    };
    let command = format!("printf '%s\\n' {} | skep exec -i shop_{service} {program}", quote(statements));
    // `select 1` asks whether the server is ready, and Redis refuses it with the exit code 0 while it loads.
    if statements == "select 1" { command + " | grep -x -e 1 -e OK" } else { command }
}

fn save_and_try(m: &Host, name: &str) -> Ended {
    println!("{}", m.skep(&format!("backup now {name}")).ok());
    let tried = m.skep(&format!("backup test {name}"));
    print!("{}", tried.stdout);
    tried
}

/// Returns the address and the flag for the key. Both outlive the nodes.
fn repository(lan: &Lan) -> String {
    format!("{0}/repository --key-file {0}/key", lan.outside.path().display())
}

const PASSWORD: &str = "password-of-the-shop";
const PATIENCE: Duration = Duration::from_secs(600);

/// The recipe finds the password of `default`, and none of `locked`. `client` names the server without running it.
const REDIS_SERVICES: &str = r#"
name: shop
x-redis: &redis {image: "redis:8", restart: always, stop_signal: SIGKILL}
services:
  default:
    <<: *redis
    command: [sh, -c, 'exec redis-server --requirepass "$${REDIS_PASSWORD:-secret}"']
    volumes: ["default:/data"]
  locked:
    <<: *redis
    command: [sh, -c, 'printf "user default off\nuser app on >secret ~* +@all\n" >/tmp/acl; exec redis-server --aclfile /tmp/acl']
    volumes: ["locked:/data"]
  cache:
    <<: *redis
    command: [redis-server, --save, "", --rename-command, CONFIG, hidden]
    volumes: ["cache:/data"]
  client:
    <<: *redis
    command: [sh, -c, 'redis-server --version; sleep 1000']
    volumes: ["client:/data"]
volumes: {default: {}, locked: {}, cache: {}, client: {}}
"#;
/// As pg_cron does, `db` always has a session in the database `postgres`.
const POSTGRES_SERVICES: &str = r#"
name: shop
x-postgres: &postgres {image: "postgres:18", restart: always}
services:
  db:
    <<: *postgres
    command: [sh, -c, 'while sleep 1; do psql -h 127.0.0.1 -c "select pg_sleep(1000)" postgres ; done & exec sh /start']
    volumes: ["data:/var/lib/postgresql/18/docker"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
    deploy: {labels: {skep.backup: dump}}
  standby:
    <<: *postgres
    environment: {PGDATA: /var/lib/postgresql/18/docker}
    command:
      - sh
      - -ec
      - |
        until pg_isready -h db; do sleep 1; done
        [ -e $$PGDATA/PG_VERSION ] || initdb -N
        touch $$PGDATA/standby.signal; exec postgres -k /tmp
    volumes: ["standby:/var/lib/postgresql/18/docker"]
  exporter:
    <<: *postgres
    stop_signal: SIGKILL
    command: [sh, -c, 'while sleep 1000; do pg_dump -h db -U postgres >/var/lib/postgresql/dump; done']
    volumes: ["exports:/var/lib/postgresql"]
volumes: {data: {}, standby: {}, exports: {}}
"#;
