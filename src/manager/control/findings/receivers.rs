//! Judges the receivers of alerts, so that the others hear of one that is dead.

use super::round::Round;
use crate::base::types::alert::Subject;
use crate::base::types::finding::{Cause, Finding};
use crate::base::types::receiver::Delivery;
use crate::manager::records;

pub(super) fn judge(round: &mut Round<'_>) {
    for Delivery { receiver, receiver_id, failure, .. } in records::list(round.state) {
        let stored_ms = failure.as_ref().map_or(0, |failure| failure.since.0);
        let finding = failure.map(|failure| {
            let summary = format!("receiver {receiver} gets no messages; {}", failure.reason);
            let hint = format!("the leader must reach its URL; `skep alert test {receiver}` tries now");
            Finding::new(
                Cause::ReceiverFails,
                Subject { receiver: Some(receiver), ..Subject::default() },
                summary,
                hint,
            )
        });
        round.conclude(format!("receiver/{receiver_id}"), stored_ms, finding);
    }
}
