//! Apply: committed log entries become state, exactly once, in log order, by one writer.
//!
//! [`Applier`] is the machine: one entry in, one [`Effect`] out, no clock, no I/O beyond the store in memory. [`spawn`]
//! gives it a thread. Raft hands over committed entries in batches, each entry perhaps with a token of the proposal that
//! waits for it at this manager, and hears once per batch how far the store is, what became of those proposals, and
//! which membership entries were accepted; only then does it take them up itself.
//!
//! Others may rely on this:
//!
//! - Two replicas that applied the same entries have the same state: what an entry does depends on the entry, its term
//!   and the state, on nothing else. [`crate::store::State::hash`] shows it.
//! - Entries follow each other without a gap and none comes twice. Anything else panics: raft and the store disagree
//!   about where they are, and every guess would let this replica diverge.
//! - An entry that cannot be read stops the process with exit code 5 instead of being skipped, for the same reason. It
//!   was written by a newer version, or by a fault.
//! - A reader never waits for a batch: the store is locked per entry.
//!
//! # What it costs
//!
//! At 128 clients that each create a resource of 256 bytes, on two cores, this thread takes 5 to 7 µs of processor for a
//! change on every manager, of 50 to 70 µs in all on three (per-thread times, at 25,000 changes a second). Shares of one
//! profile, so good to a quarter: looking an id up that is not there yet 1.7 µs (cache misses; the insert that follows finds
//! the path warm), fresh memory from the kernel 1.7, the persistent maps 1.1, SHA-256 1.0, decoding 0.4. What was tried:
//!
//! | what | what it gave |
//! |---|---|
//! | one descent instead of a range of the name index | kept; not measured by itself |
//! | XXH3 instead of SHA-256 for the state hash | kept: 115 µs of processor for a create before, 102 after, of the whole machine with three managers and 128 clients, means of five interleaved runs on a processor without instructions for SHA-256 |
//! | mimalloc | version 2: 57 and 52 µs where 55 and 58 stood, so nothing sure, and 9 % less memory. Version 3, three pairs: the rate is the same, 200 MB resident where 137 stood, and a p99 of 11 ms where 6 stood: thrown out |
//! | one malloc arena, larger steps of growth, 256 free pieces of each size kept by each thread instead of 7 | nothing beyond noise |
//! | ids in time order, so that new objects are neighbours | nothing, and ids that all begin alike |
//! | applying a request of few entries on the thread that hands it in | kept: with Raft's turns in the same way, see `raft` |
//! | a map of our own (`store`, radix) where `imbl`'s B-trees held objects by id and by name; and of several entries the ways to what they will touch are gone side by side before the first of them is applied | kept: this thread alone 2.4 to 3.8 µs a create before, 2.4 to 3.0 after, the more the larger the store; three managers and 128 clients 14.3 µs a create on all of them before, 12.8 after, means of four pairs; updates the same. An object is found by id in 52 ns where 122 stood, by name in 105 where 156 did, all are listed in 300 µs where 220 stood (`cargo bench --bench store`, in turn). An earlier one, which also held remembered changes, had given nothing on processors that share a core |
//! | a resource in one allocation for name, kind and payload; keys of 16 and 12 bytes where names and change ids stood; ids aligned as their halves; the index by kind filled in two rounds | kept: 898 to 636 bytes resident for a resource with 100,000 (303 of them its own) and 5.3 to 4.3 µs for this thread alone, by `cargo bench --bench apply`; three managers 112 to 80 MB together with what `raft` keeps |
//! | the object itself in the index of names, where its id stood; a resource of 64 bytes instead of 80, whose variant stands where a length needs no bits; remembered changes found by 32 bits of their ids instead of 64; with `raft`'s 256 KiB of entries that everyone has instead of 1 MiB | kept: three managers with 100,000 resources 77.0 to 77.9 MB before, 72.4 to 73.6 after (linked dynamically, as not released). On a slow day an object was found by name in 213 to 359 ns where 475 to 775 stood (`cargo bench --bench store`), and an update, which now goes down that tree too, cost the same within noise |
//! | a resource's place among those of its kind in 16 bytes instead of 24 (`store`, by age), a remembered event in 80 instead of 112 | kept: three managers with 100,000 resources 69.4 to 70.3 MB before, 68.0 to 69.3 after (linked statically, in turn) |
//! | memory asked for 112 KiB at a time (`sys::memory`), where glibc extends the arena of a thread by 4 KiB | kept: 512 clients on three managers 55.4 µs of processor a create, of the whole machine, before and 52.0 after; means of seven interleaved runs |
//! | and those pages fetched by one call (`MADV_POPULATE_WRITE`) instead of a fault each | 52.1 in the same runs: thrown out, as unsafe code for nothing |
//! | the key of a name as one number, made without a loop over its bytes | kept: 587 instructions for finding a name where 679 stood (callgrind); in time within the noise |
//! | the case of eight letters changed at once | kept: 530 instructions where 587 stood, and 198 to 212 ns where 210 to 313 did (`cargo bench --bench store`, medians of three runs in turn) |
//! | 256 trees, found by eight bits of the key, where one tree for ids and one for names stood | by `cargo bench --bench store` with 10,000 nodes: found by id in 75 to 110 ns where 120 to 165 stood, by name in 131 to 189 where 164 to 240 did, all listed in a quarter more. The apply thread alone no faster: 5.0 and 4.7 µs, means of eight runs. Thrown out |
//! | a B+ tree of our own instead of `imbl`'s, its leaves as long as what they hold | alone, with a million random ids: 35 bytes an entry instead of 42, and 1.5 µs for an insertion instead of 0.8. Thrown out |
//! | objects encoded without a size limit, for which bincode walks through each value twice | kept: creating a node 2.2 to 2.5 µs before, 2.04 to 2.16 after (`cargo bench --bench store`) |
//! | one way down each tree for a create: put in, and taken out again if id or name was taken; a remembered change likewise; and a new resource packed without a copy between | kept: three managers and 128 clients 41,000 to 42,000/s before, 44,600 to 48,500 after, in three pairs |
//! | one arena for all threads, in huge pages | applying takes a tenth less, and the other threads lose it again at the arena's lock: 32.4 µs a create on three managers, 33.6 with it, in seven pairs. Thrown out |
//! | a follower applies what is committed up to 40 ms later, in large batches, unless somebody reads there | nothing in three rounds: thrown out |
//! | threads that want the store try its lock for some microseconds before they sleep | 47.8 and 48.4, 35.7 and 35.9, 43.6 and 45.2 µs a write, without and with it, in eight pairs each: thrown out |
//! | a build guided by a profile of these very loads | 35.1 and 36.9 µs an update, 40.4 and 38.6 a create, without and with it, in four pairs: what is waited for is memory and the kernel, not instructions. Thrown out |
//! | up to 64 changes joined in one log entry | 4 % less processor, 10 MB more resident; and entries that the version before cannot read: thrown out |
//! | what is about to leave the watch ring fetched eight at a time, side by side, where each batch was waited for | kept, with the changes to proposals in `raft` |
//! | objects fetched ahead in a state of 200 and more instead of 2000, their first line too | kept, with the same |
//! | remembered changes found by 4096 queues, where a persistent B-tree holds them by bits of their ids | the apply threads of three managers 18.9 µs of processor an update before and 17.9 after, means of fourteen pairs in turn on two swarms; but ids that count up, which clients may choose, all come into one queue, and each change looks through it: thrown out |
//! | secrets and template engines boxed, so that every object is 80 bytes smaller | kept: 197 to 164 MB resident with 150,000 resources |
//! | remembered changes found by hash chains and a kind's resources kept in sorted runs, in the place of the B-trees above; 32 entries fetched ahead, each wait in a loop of its own; tree nodes without weak counts | kept: the apply threads of three managers 17.9 µs a create before, 15.0 after, in sixty runs in turn |
//! | numbered names as neighbours in the index | kept: a start with a million of them 7 % sooner in four pairs, less than they differ; nothing sure in a swarm |
//! | the operations of what is read ahead in one list; half of a leaf that splits joined to the leaf before, which also makes loading in two rounds needless | kept: 3.8 and 2.1 MB less with 100,000 resources, by a walk through the allocator's pieces; the same rate in fourteen pairs |
//! | a radix tree of ids for each state of nodes and tasks, where one B-tree held all relations | kept: creating a node 16 % less, the median of seven pairs (`cargo bench --bench store`) |
//! | what creates will store made and hashed before the store is locked, as in a replay; a name's key computed once; a table in each branch where bits were counted; a Bloom filter in the head of each chain of remembered changes; no list for one event | kept, measured together: 128 clients 7.7 % (± 2.5) and 3.1 % (± 1.9) more creates, in 24 and 40 pairs of runs in turn |
//!
//! Starting with a million changes behind the last snapshot, each a new resource of 256 bytes, is mostly this work (the README has
//! the times). What shortens it:
//!
//! - No digests of remembered changes that leave again, and no events that the watch ring would have no room for.
//! - The map for objects and names. Before it, what was created waited in hash maps and went into `imbl`'s trees in order when the
//!   log had ended; without that, and with the map, a start takes 3.26 s where it took 3.47 (means of three, in turn).
//! - A thread that decodes ahead: 2.2 s where 2.9 to 3.2 stand without it.
//! - That thread also makes and hashes what creates will store, under the revisions that it guesses ([`Decoder`]): a tenth less in
//!   three pairs.
//! - The log is replayed while it is opened, and so read and unsealed once (`raft`, recover); and a key whose leaf has room is put
//!   there by a loop that asks one branch whether it belongs. From the disk 3.37 s before, 3.03 with the first, 2.76 with both
//!   (medians of five in turn on a 2 GHz Xeon).
//! - A third thread that reads and unseals, so that two processors idle for 0.4 s where they did for 0.7; no entry comes to the one that
//!   applies; buffers go round; and the last row above. 13 % (± 1.4) together, with both builds running by turns of 150 ms, which
//!   takes the host's moods out. Queues of 4 or 24, parts of 32 KiB, and 64 or 128 entries fetched ahead make no difference.
//! - Not done: huge pages (`GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=67108864`) give a tenth more, but only the
//!   environment or unsafe code can ask for them.
//!
//! Not here: whether an entry is committed (`raft`); what a change may do (`store`); recovery, which feeds the same
//! entries to the same [`Applier`] before its thread runs.

mod machine;
mod read;
mod run;

pub use machine::{Applier, ApplyError, Effect};
pub use read::{Decoded, Decoder};
pub use run::{Handle, Progress, Request, Work, spawn};

use crate::codec::{DecodeError, envelope};
use crate::types::limits::MAX_FRAME_BYTES;
use crate::types::log::Command;

/// The payload of a normal log entry.
pub fn encode(command: &Command) -> Vec<u8> {
    envelope::encode(command)
}

/// Reads what [`encode`] wrote.
pub fn decode(payload: &[u8]) -> Result<Command, DecodeError> {
    envelope::decode(payload, MAX_FRAME_BYTES)
}
