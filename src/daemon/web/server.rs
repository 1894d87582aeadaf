//! Answers the requests that the `net` thread hands over.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::access::Audience;
use super::connections::Connections;
use super::documents::{Documents, Reply};
use super::visitors::{REFUSAL, Visitors};
use skep_base::sys::limits::is_kept_back;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::bounded;
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::addresses::TaskPortClients;
use skep_transport::net::{PageRequest, Pages};

/// Starts the `web` thread for the node with this control socket. It ends when the result and its clones are dropped.
/// `allowed` is the value of `--task-ports-allow`.
pub(crate) fn start(socket: &Path, allowed: Option<TaskPortClients>) -> io::Result<Pages> {
    let (pages, requests) = bounded::<PageRequest>(MAX_ANSWERS, Gauge::default());
    let documents = Documents::new(&Arc::new(Connections::Local(socket.to_owned())), Audience::Anonymous);
    let site = Arc::new(Site { visitors: Visitors::new(socket.to_owned(), allowed), documents });
    thread::spawn("web", move || {
        while let Some(request) = requests.recv() {
            // Each thread that answers holds a clone.
            if Arc::strong_count(&site) > MAX_ANSWERS || is_kept_back(&request.socket) {
                refuse(request);
                continue;
            }
            let site = site.clone();
            if let Err(error) = thread::spawn("web-answer", move || site.answer(request)) {
                debug!("cannot start a thread for the status page: {error}");
            }
        }
    })?;
    Ok(pages)
}

struct Site {
    visitors: Visitors,
    documents: Documents,
}

impl Site {
    fn answer(&self, mut request: PageRequest) {
        let is_admitted = request.socket.peer_addr().is_ok_and(|client| self.visitors.admits(client.ip()));
        let reply = if is_admitted { self.documents.get(&request.path) } else { Reply::text(403, REFUSAL) };
        let deadline = monotonic() + SEND_TIMEOUT;
        if let Err(error) = reply.encode(request.wants_body).and_then(|bytes| request.write_by(deadline, &bytes)) {
            debug!("a browser did not take {:.80}: {error}", request.path);
        }
    }
}

/// Does not block: the socket is still non-blocking, and its buffer is empty.
fn refuse(mut request: PageRequest) {
    // The page retries either way.
    let _ = Reply::text(503, "").encode(false).and_then(|head| request.socket.write_all(&head));
}

/// Answers under way at a time; more requests get a 503.
const MAX_ANSWERS: usize = 32;
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
