//! The two ends of a stream that carries a job with restic (`base::types::workload::backup::order`).

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Stream;
use skep_base::types::Status;
use skep_base::types::workload::backup::order::{Event, Reply};
use skep_base::types::workload::backup::{Cause, Fault};
use skep_base::types::workload::stream::Message;

impl Stream {
    pub fn send_event(&self, event: &Event) -> Result<(), Fault> {
        self.send_json(event)
    }

    pub fn receive_event(&self) -> Result<Event, Fault> {
        self.receive_json()
    }

    pub fn send_reply(&self, reply: &Reply) -> Result<(), Fault> {
        self.send_json(reply)
    }

    pub fn receive_reply(&self) -> Result<Reply, Fault> {
        self.receive_json()
    }

    fn send_json(&self, value: &impl Serialize) -> Result<(), Fault> {
        let json = serde_json::to_string(value).expect("its maps have strings as keys");
        self.send(&Message::Json(json)).map_err(interrupted)
    }

    fn receive_json<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        match self.receive().map_err(interrupted)? {
            Message::Json(json) => {
                serde_json::from_slice(json.as_bytes()).map_err(|_| interrupted(super::unexpected()))
            }
            _ => Err(interrupted(super::unexpected())),
        }
    }
}

pub fn interrupted(status: Status) -> Fault {
    Fault::new(Cause::Interrupted, status.message)
}
