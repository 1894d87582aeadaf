//! The only access to time, randomness, threads, queues, metrics, and the files that a simulated disk must see.
//!
//! Higher layers reach the outside world through `sys`, so that a test can substitute it. Machines are given the time
//! ([`time::Instant`]) and do not read it, [`files::Disk`] has a simulated implementation in `tests/sim`, and
//! [`entropy::Entropy`] has a seeded one.
//!
//! Not here: policy. `sys` knows nothing of Raft, objects or peers. The exceptions are [`faults`] and [`flaws`], the bugs
//! that tests can plant in higher layers. A build without debug assertions contains none of them.
//!
//! Invariants: a panic in a thread started by [`thread::spawn`] ends the process or its node; no [`queue`] blocks its sender; every
//! queue is bounded and has a gauge.

pub mod backoff;
pub mod child;
#[cfg(node)]
pub mod confined;
pub mod credentials;
pub mod descriptor;
pub mod entropy;
pub mod environment;
pub mod error;
pub mod faults;
pub mod file_names;
pub mod files;
pub mod flaws;
pub mod heavy;
#[cfg(node)]
pub mod icmp;
pub mod limits;
pub mod lookup;
pub mod memory;
pub mod metrics;
pub mod metrics_text;
pub mod mutex;
#[cfg(node)]
pub mod netlink;
pub mod order;
pub mod queue;
pub mod ready;
pub mod signal;
pub mod socket;
pub mod stage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod thread;
pub mod time;
#[cfg(node)]
pub mod tree;
#[cfg(node)]
pub mod wake;
#[cfg(node)]
pub mod walk;
