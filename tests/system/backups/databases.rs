//! PostgreSQL under pgbench. Frequent checkpoints make a copy of its running files corrupt, which a gentler test hides.

use super::{copies, enable, row, three_managers};
use crate::frame::{Bucket, Host, Image, Restic, run_alone};
use crate::needs;

#[test]
#[ignore = "slow"]
fn five_frozen_copies_and_five_dumps_of_a_busy_database_restore_and_live_copies_do_not() {
    run_alone();
    let Some(swarm) = needs::tool("pgbench").then(three_managers).flatten() else { return };
    let (Some(bucket), Some(image)) = (Bucket::start(&swarm.lan), Image::postgres()) else { return };
    let [h1, h2, h3] = &swarm.hosts;
    let outside = &swarm.lan.outside;
    let Some(()) = h3.install_restic(Restic::Newest) else { return };
    h1.skep(&format!("image push -q {}", image.archive("postgres:latest"))).ok();
    enable(h1, &bucket, "--keep last=50");

    // Each round has a database of its own, because the last one may be left corrupt.
    for (method, labels, home) in [("freeze", "", h2), ("dump", DUMP, h3), ("live", "-l skep.backup=live", h2)] {
        let flags =
            format!("-l skep.volumes=pin --mount src={method},dst=/data --constraint node.hostname=={}", home.name);
        h1.skep(&format!("service create -q --name {method} {flags} {labels} -p 5432:5432 {CHECK} postgres")).ok();
        let client = format!("env PGHOST={} PGUSER=postgres", home.address);
        outside.until(&format!("{client} pgbench -q -i -s {SCALE}"));
        outside.spawn("pgbench", &format!("{client} pgbench -n -c 4 -R 300 -T 3000"));
        outside.write("checkpoints", "checkpoint \\watch 2\n");
        outside.spawn("checkpoints", &format!("{client} psql -f checkpoints"));
        let mut saved = Vec::new();
        for _ in 0..5 {
            h1.skep(&format!("backup now {method}")).ok();
            saved.extend(copies(h1, method).pop());
            println!("{method}: {}", row(h1, method)["last_good"]);
        }
        // Either would have ended if a backup had cut its connections.
        for program in &["pgbench", "checkpoints"] {
            outside.kill(program, "TERM");
        }

        let results: Vec<_> = saved.iter().map(|id| restore(h1, method, id)).collect();
        println!("{method}: {results:?}");
        if method == "live" {
            assert!(results.iter().any(Option::is_none), "the control has found no corrupt copy");
        } else {
            let transactions: Vec<_> = results.into_iter().map(|it| it.expect("the balances match")).collect();
            assert!(transactions.is_sorted_by(|earlier, later| earlier < later), "{transactions:?}");
        }
        h1.skep(&format!("service rm {method}")).ok();
    }
}

/// The number of transactions in a copy, if its server starts and its books balance.
fn restore(manager: &Host, name: &str, id: &str) -> Option<u64> {
    let restored = manager.skep(&format!("volume restore --yes --at {id} {name}"));
    if name != "live" {
        restored.ok();
    }
    let books = manager.skep(&format!("exec {name}.1 psql -h 127.0.0.1 -tAF ' ' -c '{BOOKS}'")).stdout;
    let numbers: Vec<_> = books.split_whitespace().map(|number| number.parse::<i64>().unwrap()).collect();
    let [accounts, transactions, sum, others @ ..] = &numbers[..] else { return None };
    (*accounts == SCALE * 100_000 && others == [*sum; 3]).then_some(*transactions as u64)
}

const SCALE: i64 = 10;
const BOOKS: &str = "select count(*), (select count(*) from pgbench_history), sum(abalance),
    (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches),
    (select coalesce(sum(delta), 0) from pgbench_history) from pgbench_accounts";
const CHECK: &str = "--health-cmd 'pg_isready -h 127.0.0.1' --health-interval 1s --health-timeout 1s --health-retries 3 \
                     --health-start-period 2m";
const DUMP: &str = "-l 'skep.backup.dump=pg_dump -h 127.0.0.1 -Fc -Z0 postgres' \
                    -l 'skep.backup.load=pg_restore -h 127.0.0.1 -d postgres --clean --if-exists --single-transaction'";
