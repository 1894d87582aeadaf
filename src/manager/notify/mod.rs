//! Sends alerts to their receivers, such as a Slack channel or a mailbox.
//!
//! The leader sends the alerts that `manager::alerts` has stored. Two alerts cannot be stored: "there is no leader" and
//! "the leader has no disk space". Each manager raises and sends these two alerts by itself (`outage`).
//!
//! What an operator may rely on:
//!
//! - A receiver is told once when an alert opens, and once when it ends. In between it is told again only if the
//!   failure gets worse or a reminder is due.
//! - A message is sent twice only if its outcome is unknown. That happens if the receiver's answer is lost, or if the
//!   leader changes before it has stored the outcome.
//! - Each receiver has at most one request under way, on a thread of its own. A slow receiver delays nothing else.
//! - No text that leaves this folder contains any part of a receiver's URL or answer, except for a refused e-mail address
//!   and the numeric codes of a reply.
//! - A swarm on standby sends nothing.
//!
//! Not here: deciding which failures get an alert (`manager::alerts`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `endpoint` | parses a receiver's URL, and guesses its format |
//! | `mail` | reads the settings in an SMTP URL, and composes an e-mail |
//! | `rules` | who may read and write receivers, deliveries and silences, and which of them are valid |
//! | `text` | shortens and escapes text |
//! | `deploys` | finds the deploys that a receiver is told of |
//! | `message` | writes the title and the paragraphs of a message |
//! | `body` | renders a message in the format of each receiver |
//! | `jobs` | the interface between the machines and their runner |
//! | `recipients` | follows up the recipients that a mail server has refused |
//! | `outbox` | tracks what one receiver still has to be told, and when to send it |
//! | `machine` | the leader's controller |
//! | `outage` | the machine of a manager without a leader, or of a leader without disk space |
//! | `own` | applies a node's own reports to a stale copy of the store |
//! | `shown` | reads the findings and open alerts for `status`, `doctor` and the status page |
//! | `smtp` | runs one session with a mail server |
//! | `send` | makes one attempt to deliver a message, by HTTP or SMTP |
//! | `run` | runs each attempt on a thread, and saves the state of an outage across a restart |

mod body;
mod deploys;
pub mod endpoint;
mod jobs;
mod machine;
mod mail;
mod message;
pub mod outage;
mod outbox;
pub mod own;
mod recipients;
pub mod rules;
mod run;
mod send;
mod shown;
mod smtp;
#[cfg(test)]
mod tests;
mod text;

pub use machine::Notifier;
pub use run::{DeliveryRunner, OUTAGE_FILE, OutageWatch, Peers, THREAD_NAME};
pub use shown::{judgement, open_alerts, site_counts};
