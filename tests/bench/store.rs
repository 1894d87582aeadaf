//! Measures what the store's operations cost, with 10,000 nodes in it, as the reference implementation's own benchmarks
//! do (`BenchmarkCreateNode` and its neighbours in the Go sources).
//!
//! ```text
//! cargo bench --bench store
//! ```
//!
//! Create and update are one log entry each, as the apply thread gets them: decoded, judged, carried out, counted in the
//! state hash, and kept for watchers.
#![allow(clippy::unwrap_used, missing_docs)]

mod entries;

use std::fmt::Write as _;

use divan::{Bencher, black_box};
use raft::eraftpb::Entry;
use skep::types::object::Node;
use skep::types::{Kind, NodeId, Object, ObjectId, Operation, Role, Selector};
use skep_base::sys::entropy::{Entropy, SeededEntropy};

use self::entries::Log;

const NODES: u64 = 10_000;
/// Objects created by one change.
const TOGETHER: u64 = 1000;

fn main() {
    divan::main();
}

fn create_node(log: &mut Log, number: u64) -> Operation {
    let mut node = Node::new(NodeId(log.entropy.next_u128()), Role::Worker);
    node.description.hostname = format!("name{number}");
    Operation::Create(node.into())
}

fn filled() -> Log {
    let mut log = Log::new();
    for number in 0..NODES {
        let operation = create_node(&mut log, number);
        let entry = log.entry(operation);
        log.applier.apply(&entry).unwrap();
    }
    assert_eq!(log.state().count(Kind::Node) as u64, NODES);
    log
}

/// Times entries that were made outside the clock: all of `make`'s for a filled store.
fn apply(bencher: Bencher, make: impl Fn(&mut Log) -> Vec<Entry> + Sync) {
    bencher
        .counter(divan::counter::ItemsCount::new(NODES))
        .with_inputs(|| {
            let mut log = filled();
            let entries = make(&mut log);
            (log, entries)
        })
        .bench_local_values(|(mut log, entries)| {
            for entry in &entries {
                black_box(log.applier.apply(entry).unwrap());
            }
            // Given back, so that freeing it is not timed.
            (log, entries)
        });
}

/// Reference: 10.5 µs for an item. It creates all of them in one transaction; here are as many in a change as it may hold.
#[divan::bench(sample_count = 10)]
fn create(bencher: Bencher) {
    apply(bencher, |log| {
        let mut entry = |first: u64| {
            let operations = (first..first + TOGETHER).map(|number| create_node(log, number)).collect();
            log.entry_of(operations)
        };
        (NODES..2 * NODES).step_by(TOGETHER as usize).map(&mut entry).collect()
    });
}

#[divan::bench(sample_count = 10)]
fn create_one_by_one(bencher: Bencher) {
    apply(bencher, |log| {
        let mut entry = |number| {
            let operation = create_node(log, number);
            log.entry(operation)
        };
        (NODES..2 * NODES).map(&mut entry).collect()
    });
}

/// Reference: 24 µs for an item.
#[divan::bench(sample_count = 10)]
fn update(bencher: Bencher) {
    apply(bencher, |log| {
        let nodes: Vec<Object> = log.state().iter(Kind::Node).map(|stored| stored.object.clone()).collect();
        nodes.into_iter().map(|node| log.entry(Operation::Update(node))).collect()
    });
}

/// Reference: 637 ns.
#[divan::bench(sample_size = 1000)]
fn get(bencher: Bencher) {
    let state = filled().state();
    let mut ids: Vec<ObjectId> = state.iter(Kind::Node).map(|stored| stored.object.id()).collect();
    let mut entropy = SeededEntropy::new(2);
    ids.sort_by_cached_key(|_| entropy.next_u128());
    let mut next = ids.iter().cycle();
    bencher.bench_local(|| state.get(Kind::Node, *next.next().unwrap()).cloned().unwrap());
}

/// Reference: 269 ns. It counts up, so that nodes have the first 10,000 of the names and nobody has the others.
#[divan::bench(sample_size = 1000)]
fn find_by_name(bencher: Bencher) {
    let state = filled().state();
    let mut name = String::new();
    let mut number = 0_u64;
    bencher.bench_local(|| {
        name.clear();
        write!(name, "name{number}").unwrap();
        number += 1;
        state.by_name(Kind::Node, &name).cloned()
    });
}

/// Names that somebody has, in no order: what is waited for is memory.
#[divan::bench(sample_size = 1000)]
fn find_by_name_at_random(bencher: Bencher) {
    let state = filled().state();
    let mut names: Vec<String> = (0..NODES).map(|number| format!("name{number}")).collect();
    let mut entropy = SeededEntropy::new(2);
    names.sort_by_cached_key(|_| entropy.next_u128());
    let mut next = names.iter().cycle();
    bencher.bench_local(|| state.by_name(Kind::Node, next.next().unwrap()).cloned().unwrap());
}

/// Reference: 3.75 ms.
#[divan::bench]
fn find_all(bencher: Bencher) {
    let state = filled().state();
    bencher.bench_local(|| {
        let all: Vec<_> = state.find(Kind::Node, &[Selector::All]).into_iter().cloned().collect();
        assert_eq!(all.len() as u64, NODES);
        all
    });
}
