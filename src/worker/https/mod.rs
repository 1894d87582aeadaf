//! An entry node's proxy: the shim holds ports 80 and 443, and drives HAProxy as the daemon's [`protocol::Plan`] says.
//!
//! A *generation* is one process of HAProxy. Servers, certificates and routes without options can change while it runs.
//! Any other change starts the next generation on the same listeners. The former one ends with its last client.
//!
//! As in HAProxy, a *backend* is the section of the configuration that serves one route, and a *server* is one task in
//! it. A *probe* tests whether a server speaks the route's scheme. A *visit* requests a page, as a visitor would.
//!
//! With encrypted traffic HAProxy runs in the tunnel's namespace, with listeners of the host, and so cannot send in the clear. A relay in
//! each shim leads from the tunnel to each task.
//!
//! Not here: which routes and tasks there are (the managers), and making a plan of them (`tasks`).
//!
//! Invariants: configuration, passwords and keys are only in memory. The shim parses nothing that a client has written.
//! A task is reported as busy while any generation may send it a request or waits for its answer. While the plan names
//! a network namespace, no new generation dials from the host.
//!
//! Comments cite HAProxy's configuration manual (`doc/configuration.txt`) and management guide (`doc/management.txt`),
//! with the section numbers of version 2.6.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `protocol` | the messages between the daemon and the shim |
//! | `client` | the daemon's end of the socket |
//! | `servers` | leads a plan's routes to new tasks while the daemon is down |
//! | `child` | a program that outlives the shim |
//! | `floating` | the floating address |
//! | `front` | the rules that concern a proxy or a cache in front |
//! | `text` | encodes users' text for the configuration |
//! | `options` | the rules for request headers, compression and sticky sessions |
//! | `pages` | the pages for errors and for a paused host |
//! | `login` | the rules and the script that ask a login service |
//! | `sites` | turns routes into HAProxy's rules and maps |
//! | `config` | renders `head.cfg`, and numbers the descriptors |
//! | `slots` | the servers of a backend |
//! | `waiting` | the backend in which requests wait for a task |
//! | `table` | the backends of a generation, and the commands that change them |
//! | `keys` | chooses the certificate of each host |
//! | `handshakes` | the certificate and the protocols that each host offers |
//! | `program` | finds HAProxy, and what it can do |
//! | `admin` | sends HAProxy's runtime commands |
//! | `idle` | decides when a former generation with only idle clients ends |
//! | `generation` | **starts HAProxy**, and changes it |
//! | `ports` | binds the listeners, and finds who else has their ports |
//! | `loops` | decides from real requests whether a proxy in front is stuck |
//! | `log` | counts requests, and keeps the access log |
//! | `probe` | probes a server |
//! | `redirects` | decides which redirects a visit follows |
//! | `visit` | requests a page of a server |
//! | `pool` | the threads of probes and visits |
//! | `health` | decides which servers are probed or left out, and finds their faults |
//! | `visitors` | decides from real requests whether a route fails |
//! | `outages` | decides which routes are visited, which fail, and which new servers get no visitors yet |
//! | `logins` | decides which logins are tested, and which fail |
//! | `gaps` | decides which routes hold their requests |
//! | `fleet` | decides when a generation starts and ends |
//! | `proxy` | joins all of these, answers the daemon's requests, and makes the report |
//! | `handover` | passes the proxy from one shim to the next |
//! | `run` | the thread |

mod admin;
pub mod child;
pub mod client;
mod config;
mod fleet;
pub mod floating;
mod front;
mod gaps;
mod generation;
mod handover;
mod handshakes;
mod health;
mod idle;
mod keys;
mod log;
mod login;
mod logins;
mod loops;
mod options;
mod outages;
mod pages;
mod pool;
mod ports;
mod probe;
mod program;
pub mod protocol;
mod proxy;
mod redirects;
mod run;
mod servers;
mod sites;
mod slots;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod visit;
mod visitors;
mod waiting;

pub use run::Https;
