//! No client reaches PostgreSQL while its dump is loaded.

use crate::frame::{Image, Lan, quote};
use crate::needs;

#[test]
#[ignore = "slow"]
fn clients_that_keep_writing_leave_nothing_in_a_database_that_awaits_its_dump() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let Some(image) = Image::postgres() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    m.skep(&format!("image push -q {}", image.archive("postgres:latest"))).ok();
    m.skep("backup enable --schedule @weekly $PWD/repository --key-file recovery.key").ok();
    m.skep("network create back").ok();
    m.skep(&format!("service create -q --name db --network back {DATABASE} postgres")).ok();
    let query =
        |sql: &str| m.skep(&format!("exec db.1 psql -h 127.0.0.1 -tAc {}", quote(sql))).stdout.trim().to_owned();
    query("create table saved as select 7 as number");
    m.skep("backup now data").ok();

    let address = &m.address;
    let script = format!(
        "for way in db db.1 {address}:5432 {address}:5433; do
             while sleep 0.2; do psql postgresql://$way/postgres?connect_timeout=2 -c \"{WRITE}\"; done &
         done; wait"
    );
    m.skep(&format!(
        "service create -q --name app --network back --stop-signal KILL postgres sh -c {}",
        quote(&script)
    ))
    .ok();
    let await_all_clients = || m.until_eq("4".to_owned(), || query("select count(distinct way) from writes"));
    await_all_clients();

    m.skep("volume restore --yes data").ok();
    assert_eq!(query("select number from saved"), "7");
    await_all_clients();
    assert_eq!(query("select distinct way from writes where was_empty"), "");
}

/// Each row says whether it was written before the dump's table was back.
const WRITE: &str = "create table if not exists writes (way text, was_empty bool); \
                     insert into writes values ('$way', to_regclass('saved') is null)";
/// The load is as slow as a larger one, and uses the service's own name.
const DATABASE: &str = "-l skep.volumes=pin --mount src=data,dst=/data \
    -p 5432:5432 -p mode=host,published=5433,target=5432 \
    --health-cmd 'pg_isready -h 127.0.0.1' --health-interval 1s --health-start-period 2m \
    -l 'skep.backup.dump=pg_dump -h 127.0.0.1 -Fc -Z0 -t saved postgres' \
    -l 'skep.backup.load=sleep 3; pg_restore -h db -d postgres --single-transaction'";
