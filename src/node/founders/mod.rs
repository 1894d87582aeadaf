//! Founders: identical boxes form one swarm without a person.
//!
//! Every box has the same list of addresses and the same secret. An *empty* box has never been a member. It asks all the
//! addresses, its own too, which is how it learns its place in the list. If they have one swarm, the box gets a token there and
//! joins as a manager. Of several swarms it joins only one that most founders share.
//! If each answers as a different empty box, the first founds the swarm. Otherwise the box waits. It never founds
//! after a timeout, because the silent box may have the data.
//!
//! | file | job |
//! |---|---|
//! | `machine` | decides from a round of answers |
//! | `run` | asks, answers the other boxes, and says what the box waits for |
//! | `protocol` | the messages, and the proof of the secret |
//! | `second_swarm` | decides whether a box that has brought a swarm of its own gives way |
//! | `report` | says who answers at each address |
//! | `newcomer` | decides what a box tidies up after its join |
//! | `watch` | a manager's thread that asks the addresses, and acts on those three |
//!
//! Not here: a manager's answers (`manager::admission`), and the new swarm's wait for a majority (`skep_manager::roles`).
//!
//! Invariants: a box that answers as empty has no certificate and has asked for none; it gets a new id whenever it becomes empty
//! again; it writes nothing to its disk.

mod machine;
mod newcomer;
pub mod protocol;
pub mod report;
mod run;
pub mod second_swarm;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
pub mod watch;

pub use run::{Outcome, wait};
