//! The leader's end of a job on backups, on the job's own thread.

use std::io::{self, BufWriter};
use std::sync::Arc;

use super::{Admitted, Requester, Server};
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::time::wall_ms;
use skep_base::types::NodeId;
use skep_base::types::access::Principal;
use skep_base::types::workload::backup::order::{Job, Order, Outcome};
use skep_base::types::workload::backup::{Cause, Fault};
use skep_base::types::workload::stream::{CHUNK_BYTES, Message, Request};
use skep_consensus::backup::Writer;
use skep_consensus::store::{SnapshotEncoder, State};
use skep_manager::backup::{Conversation, Link};
use skep_manager::control::Backup;
use skep_manager::images::names;
use skep_transport::stream::backup::interrupted;
use skep_transport::stream::{Stream, naming, unexpected};

pub(super) fn serve(server: &Arc<Server>, link: &Link) {
    let server = Arc::downgrade(server);
    link.serve_with(move |node, order, job| {
        let server = server.upgrade().ok_or_else(|| Fault::new(Cause::Interrupted, "this manager stops"))?;
        server.run_job(node, order, job).map_err(|fault| match fault.cause {
            Cause::Interrupted => interrupted(naming(&format!("node {}", server.name(node)), fault.into())),
            _ => fault,
        })
    });
}

impl Server {
    fn run_job(&self, node: NodeId, mut order: Order, job: &Conversation) -> Result<Outcome, Fault> {
        let Job::SaveSwarm { digests, .. } = &mut order.job else {
            return job.follow(&self.open_job(node, &order, job)?);
        };
        let state = self.store.snapshot();
        let blobs: Vec<_> = names::blobs(&state).into_iter().collect();
        let _hold = self.blobs.hold(&blobs);
        digests.extend(blobs.iter().map(|blob| blob.digest.clone()));
        let stream = self.open_job(node, &order, job)?;
        match self.send_state(state, &stream) {
            // If the stream has broken, its last event may say why.
            Ok(()) => job.follow(&stream),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => job.follow(&stream),
            Err(error) => Err(Fault::new(Cause::Other, format!("the leader cannot encode its state: {error}"))),
        }
    }

    fn open_job(&self, node: NodeId, order: &Order, job: &Conversation) -> Result<Stream, Fault> {
        let by = Admitted { requester: Requester::Local, principal: Principal::DAEMON, action: None };
        let name = self.name(node);
        match self.open(None, node, &Request::Backup { node, order: order.to_json() }, &by) {
            Ok(Some((stream, Message::Accepted))) => {
                job.attach(&stream);
                Ok(stream)
            }
            Ok(Some(_)) => Err(interrupted(unexpected())),
            Ok(None) => Err(Fault::new(Cause::NodeDown, format!("node {name} is not connected to a manager"))),
            Err(status) => Err(interrupted(status)),
        }
    }

    /// Sends the file that `skep backup save` makes. The repository encrypts it.
    fn send_state(&self, state: State, stream: &Stream) -> io::Result<()> {
        let cluster = state.cluster().ok_or_else(|| io::Error::other("it has none"))?.id;
        let info = Backup::describe(&state, env!("CARGO_PKG_VERSION"), self.here, cluster, wall_ms());
        let mut file = Writer::begin(BufWriter::with_capacity(CHUNK_BYTES, Data(stream)), &info, None, &mut OsEntropy)?;
        for chunk in SnapshotEncoder::new(state) {
            file.write(&chunk.map_err(|error| io::Error::other(error.to_string()))?)?;
        }
        io::Write::flush(&mut file.finish()?.0)?;
        stream.send(&Message::End).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

struct Data<'a>(&'a Stream);

impl io::Write for Data<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.send(&Message::Data(part.to_vec())).map(|()| part.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
