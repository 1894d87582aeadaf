//! The interface between the state machines, which decide what to send, and the runner, which sends it.

use super::message::Message;
use skep_base::types::ObjectId;
use skep_base::types::receiver::{Receiver, describe_refusals};

/// Runs delivery attempts in the background. None of its methods blocks.
pub trait Runner: Send {
    /// Starts an attempt. Each attempt that is started has exactly one outcome.
    fn start(&mut self, job: Job);

    /// Removes and returns the outcomes of the attempts that have ended, each with the id of its receiver.
    fn take_ended(&mut self) -> Vec<(ObjectId, Outcome)>;

    /// Returns whether `take_ended` would return an outcome.
    fn has_ended(&self) -> bool;
}

/// One attempt to deliver a message to a receiver.
#[derive(Clone, Debug)]
pub struct Job {
    pub receiver: Receiver,
    pub message: Message,
    /// Whether the message reports a missing leader.
    /// Such a message is skipped if another manager has already told the receiver.
    pub asks_peers: bool,
}

/// The result of one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Sent,
    /// The mail server has refused these recipients, and has taken the message for any others.
    SentExcept(Vec<Refusal>),
    /// Nothing was sent, because another manager has already told the receiver.
    SentByPeer,
    /// The message was not delivered. `retry_after_ms` is the pause that the receiver has asked for.
    Failed {
        reason: String,
        retry_after_ms: Option<u64>,
    },
}

/// A mail server's refusal of one recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub address: String,
    /// The codes of the reply, such as `550 5.1.1`.
    pub answer: String,
    /// Whether the server has asked for another attempt later.
    pub is_temporary: bool,
}

impl Refusal {
    /// Names each refused address with its codes.
    pub fn describe_all(refusals: &[Self]) -> String {
        describe_refusals(refusals.iter().map(|refusal| (refusal.address.as_str(), refusal.answer.as_str())))
    }
}

impl Job {
    /// Returns whether to ask the other managers, before sending, if the receiver has already been told.
    ///
    /// A reminder, or a repeat for one recipient, is sent without asking. The other managers know that this manager sent the first message, so their
    /// answer would always be yes.
    pub fn must_ask_peers(&self) -> bool {
        self.asks_peers
            && self.message.only_to.is_none()
            && self.message.entries.iter().all(|entry| entry.again.is_none())
    }
}

impl Outcome {
    pub fn failed(reason: impl Into<String>) -> Self {
        Self::Failed { reason: reason.into(), retry_after_ms: None }
    }
}
