//! One of three nodes of hiqlite, for `scripts/bench/maps`. It is built outside the workspace, because it needs tokio.
//!
//! `hiqlite-bench DIR NUMBER` answers the commands of `tests/bench/maps.rs`, with a table of SQLite. `cache` is `put` for
//! hiqlite's key-value cache, which has a log of its own on the disk. Both logs are synced before a write is acknowledged.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use hiqlite::{CacheVariants, Client, LogSync, Node, NodeConfig, Param};

const VALUE: [u8; 256] = [b'v'; 256];
const SECRET: &str = "5f0c1e7a9b3d48c6a2e4f6081b3d5f79";

#[derive(Debug)]
struct Cache;

impl CacheVariants for Cache {
    fn hiqlite_cache_index(&self) -> usize {
        0
    }

    fn hiqlite_cache_variants() -> &'static [(usize, &'static str)] {
        &[(0, "bench")]
    }
}

#[derive(Clone, Copy)]
enum Call {
    Put,
    Cache,
    Get,
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, number] = &arguments[..] else { panic!("usage: hiqlite-bench DIR NUMBER") };
    let node = |id| Node { id, addr_raft: format!("127.0.0.1:1440{id}"), addr_api: format!("127.0.0.1:1441{id}") };
    let config = NodeConfig {
        node_id: number.parse().unwrap(),
        nodes: (1..=3).map(node).collect(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        data_dir: dir.clone().into(),
        wal_sync: LogSync::Immediate,
        cache_storage_disk: true,
        secret_raft: SECRET.into(),
        secret_api: SECRET.into(),
        ..NodeConfig::default()
    };
    let client = hiqlite::start_node_with_cache::<Cache>(config).await.unwrap();
    client.wait_until_healthy_db().await;
    client.wait_until_healthy_cache().await;
    client.execute("CREATE TABLE IF NOT EXISTS bench (key TEXT PRIMARY KEY, value BLOB)", Vec::new()).await.unwrap();

    // The main thread is none of the runtime's workers, so it may block.
    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["led"] => println!("{}", u8::from(client.is_leader_db().await && client.is_leader_cache().await)),
            ["put", ref load @ ..] => measure(&client, Call::Put, load).await,
            ["cache", ref load @ ..] => measure(&client, Call::Cache, load).await,
            ["get", ref load @ ..] => measure(&client, Call::Get, load).await,
            _ => panic!("unknown command: {line}"),
        }
    }
}

async fn measure(client: &Client, call: Call, load: &[&str]) {
    let numbers: Vec<u64> = load.iter().map(|word| word.parse().unwrap()).collect();
    let [callers, total, keys] = numbers[..] else { panic!("a load is CALLERS TOTAL KEYS") };
    let next_call = Arc::new(AtomicU64::new(0));
    let began = Instant::now();
    let mut tasks = Vec::new();
    for _ in 0..callers {
        tasks.push(tokio::spawn(run_caller(client.clone(), call, next_call.clone(), total, keys)));
    }
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.unwrap());
    }
    let rate = total as f64 / began.elapsed().as_secs_f64();
    latencies.sort_unstable();
    println!("{rate:.0} {} {}", latencies[latencies.len() / 2], latencies[latencies.len() * 99 / 100]);
}

async fn run_caller(client: Client, call: Call, next_call: Arc<AtomicU64>, total: u64, keys: u64) -> Vec<u128> {
    let mut latencies = Vec::new();
    loop {
        let number = next_call.fetch_add(1, Relaxed);
        if number >= total {
            return latencies;
        }
        let began = Instant::now();
        let key = format!("key-{}", number % keys);
        match call {
            Call::Put => {
                let statement = "INSERT INTO bench VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = $2";
                let changed = client.execute(statement, vec![Param::from(key), Param::from(VALUE.to_vec())]).await;
                assert_eq!(changed.unwrap(), 1);
            }
            Call::Cache => client.put_bytes(Cache, key, VALUE.to_vec(), None).await.unwrap(),
            Call::Get => {
                let rows = client.query_consistent("SELECT value FROM bench WHERE key = $1", vec![Param::from(key)]);
                assert_eq!(rows.await.unwrap().len(), 1);
            }
        }
        latencies.push(began.elapsed().as_micros());
    }
}
