//! What the machines ask of their runner, and what they hear back.

use super::message::Message;
use crate::base::types::ObjectId;
use crate::base::types::receiver::Receiver;

/// No call blocks. Each job that is started ends once, under the id of its receiver.
pub trait Runner: Send {
    fn start(&mut self, job: Job);

    fn take_ended(&mut self) -> Vec<(ObjectId, Outcome)>;

    fn has_ended(&self) -> bool;
}

/// One request.
#[derive(Clone, Debug)]
pub struct Job {
    pub receiver: Receiver,
    pub message: Message,
    /// It is not made if another manager has told this receiver of the lack of a leader.
    pub asks_peers: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Sent,
    SentByPeer,
    Failed { reason: String, retry_after_ms: Option<u64> },
}

impl Job {
    /// Returns whether to ask the other managers first. They would answer a reminder with this manager's own first message.
    pub fn must_ask_peers(&self) -> bool {
        self.asks_peers && self.message.entries.iter().all(|entry| entry.again.is_none())
    }
}

impl Outcome {
    pub fn failed(reason: impl Into<String>) -> Self {
        Self::Failed { reason: reason.into(), retry_after_ms: None }
    }
}
