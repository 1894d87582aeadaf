//! Connections: sockets, TLS, frames, streams and peers, on one thread.
//!
//! [`spawn`] starts the `net` thread, a readiness loop that owns the node's sockets. A [`handler::Handler`] makes the
//! decisions. It is called on that thread, and asks for actions with [`handler::Command`]s. Other threads hold a
//! [`NetHandle`], through which they send completions to the handler and Raft messages directly to a peer. [`channel`]
//! creates the handle before the loop runs, so threads that need each other can be wired in any order.
//!
//! # A turn: one iteration of the loop
//!
//! The loop waits for sockets. Then it accepts connections, reads what is readable and dispatches every frame, takes
//! what other threads sent, runs due timers, calls `turn_ended` once, and writes once to each connection with new
//! output. Many small requests therefore share one proposal, one write and one wake-up. Nothing in a turn blocks; names
//! are resolved on other threads. Without peers and deadlines, the loop sleeps until a socket wakes it.
//!
//! # Connections
//!
//! There are three listeners. A node that has no certificate yet serves only the last two.
//!
//! - TLS 1.3, for managers, workers, and nodes without a certificate.
//! - The local socket, with plain frames. It admits root and the daemon's user by their peer credentials, or whoever
//!   the file mode admits.
//! - HTTP, for probes.
//!
//! On TLS, the certificate identifies the caller, and `transport::access` decides what it may request. Between
//! managers, each side's first frame is its hello, and no other frame is processed until the handler has accepted it.
//! The dialled side sends its own hello only then, so receiving a hello means that one's own was accepted. All other
//! callers receive one hello and send none. A hello marked `END` opens a connection for its sender's calls only. Such a
//! connection is not a link, and carries no Raft messages or pings.
//!
//! The store decides what a caller may do. [`handler::Handler::standing`] is consulted for every connection and every
//! request, both for the caller and for a node on whose behalf a manager calls. A demoted node's manager certificate
//! counts as a worker's: it is valid for calls, but not for a link. On [`handler::Command::Judge`], a removed or
//! demoted node loses its open connections, whichever side dialled.
//!
//! The store also decides what the end of a certificate means. A node that [`handler::Handler::admits_expired`] keeps
//! its connections and may open new ones, unless it is known to use a newer certificate. Any other connection ends when
//! its certificate expires, and a new one can request nothing but a certificate. A manager with an expired certificate
//! gets our hello at once, because it may ask for a renewal without sending its own.
//!
//! A connection also ends when its root is no longer trusted. When this node gets new roots ([`Credentials::replace`]),
//! it closes the connections that would now fail a handshake.
//!
//! A connection that asks for a stream (`transport::stream`) leaves the loop once its caller is accepted: on TLS by the
//! protocol name in its handshake, and on the local socket by a hello with that name.
//!
//! A connection that violates the framing gets an `Error` with the reason on stream 0, and is closed after it has had
//! time to read it.
//!
//! # Peers
//!
//! Every manager dials every other; [`handler::Command::Peers`] lists them. Calls to a peer use the outgoing
//! connection, or else the incoming one. Raft's urgent messages prefer the one that the manager with the lower id has dialled.
//! A link is pinged every second, or up to a quarter of a second later together
//! with other output. It is closed when, for three pings, nothing has arrived and no pending output was accepted. When
//! the last link to a peer closes, its address is dialled at once. Only then is the handler told, along with whether
//! the address refused the connection. A dead process is therefore detected within milliseconds.
//!
//! # Limits
//!
//! | what is bounded | at the limit |
//! |---|---|
//! | completions and Raft frames waiting for the loop | they are returned to the sender |
//! | bytes of appends waiting on a connection | the append is dropped and the handler is told; Raft retransmits |
//! | bytes of answers waiting on a connection | the connection is closed, since the other side is not reading |
//! | a stream of answers | it waits for credit; the handler must not send more than that |
//! | open requests of a connection | `ResourceExhausted`; the connection stays open |
//! | a frame: 4 MiB, or 64 KiB before authentication | the connection is closed |
//! | unauthenticated connections, in total and per source | the oldest is closed, never the newest |
//! | connections of one worker | the oldest is closed |
//! | the last 128 descriptors | workers are closed, and so are local clients and probes beyond 16 of each |
//! | local clients: a third of the descriptors | `ResourceExhausted` |
//! | time to authenticate, and idle time of callers that do not | the connection is closed |
//! | handshakes in a turn | the rest wait for the next turn; authenticated connections do not wait |
//!
//! Each connection has two send queues (lanes). Votes, heartbeats and their responses, pings, pongs and credit overtake
//! appends and answers, but only between frames. The kernel may buffer at most 128 KiB of unsent data, because nothing
//! can overtake what it has buffered. While one connection to a manager is full, votes and heartbeats use the other.
//! Otherwise a frame of a megabyte, which takes seconds on a slow line, would depose the leader that sends it. A
//! manager that is still receiving such a frame does not count as silent, although it cannot answer yet.
//!
//! # Not here
//!
//! What a request means and who serves it (`requests` and the handlers behind it), what certificates say (`pki`), and
//! who is a member (the handler). There are no retries: a call is answered, refused or lost once, and its caller
//! decides what follows.
//!
//! # Invariants
//!
//! - The handler sees every request at most once, and the end of every stream that it did not end itself.
//! - Every call that is not abandoned gets exactly one final reply, and never while the call is being made.
//! - `connected` and `disconnected` alternate for each peer.
//! - No input can make the loop panic, and no connection can delay another by more than its share of a turn.
//!
//! # Files
//!
//! | file | job |
//! |---|---|
//! | `run` | the loop |
//! | `accept`, `dial` | the two ways in which a connection starts |
//! | `session` | the life of a connection |
//! | `calls` | streams and credit |
//! | `peers` | decisions about peers, without sockets or a clock |
//! | `link`, `wire` | the socket with its TLS, and frames |
//! | `connection` | the table of connections |
//! | `http`, `meters` | probes and counters |
//! | `isolation` | partitions between the nodes of one test |
//! | `requests` | the machine that gives every request exactly one answer |

mod accept;
mod calls;
mod connection;
mod dial;
pub mod fuzz;
pub mod handler;
mod http;
pub mod isolation;
mod link;
mod meters;
mod peers;
pub mod requests;
pub mod routes;
pub mod run;
mod session;
mod site;
mod wire;

#[cfg(test)]
mod tests;

pub use http::{PageRequest, Pages};
pub use run::{Config, Credentials, Limits, NetHandle, NetInbox, channel, spawn};
pub use session::Handover;
pub(crate) use session::Handovers;
pub use site::Site;
