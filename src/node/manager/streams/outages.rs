//! Lets the managers that have no leader ask each other who has sent the alert about that.

use std::sync::Arc;

use super::{CONNECT_TIMEOUT, Server};
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::{ObjectId, Status};
use skep_transport::stream::Stream;

pub(super) fn serve(server: &Arc<Server>) {
    let weak = Arc::downgrade(server);
    server.outages.serve_with(move |receiver| weak.upgrade().is_some_and(|server| server.has_peer_told(receiver)));
}

impl Server {
    pub(super) fn answer_outage(&self, stream: &Stream, receiver: ObjectId) -> Result<(), Status> {
        stream.send(&if self.outages.has_told(receiver) { Message::Done } else { Message::NotHere })
    }

    /// A manager that does not answer counts as silent: a second message is better than none.
    fn has_peer_told(&self, receiver: ObjectId) -> bool {
        let opening = Message::Open(Request::OutageTold { receiver });
        self.ask(Vec::new()).into_iter().flat_map(|asked| asked.peers).any(|peer| {
            let answer = self.request(&peer, &opening).and_then(|stream| {
                stream.set_silence(Some(CONNECT_TIMEOUT));
                stream.receive()
            });
            matches!(answer, Ok(Message::Done))
        })
    }
}
