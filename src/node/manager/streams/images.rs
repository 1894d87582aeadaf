//! Receives the blobs of a push, has the other managers fetch them, and serves them to nodes.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek as _};
use std::time::Duration;

use crossbeam_channel::unbounded;

use super::{Admitted, Requester, Server};
use skep_base::image::digest::Hasher;
use skep_base::image::lookup;
use skep_base::sys::error::describe;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::monotonic;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::pushed::Blob;
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::{Code, MemberRole, NodeId, Status};
use skep_manager::images::{logins, names};
use skep_transport::access::audit;
use skep_transport::stream::{Stream, naming, relay, unexpected};

impl Server {
    pub(super) fn receive_push(&self, stream: &Stream, blobs: &[Blob], mut by: Admitted) -> Result<(), Status> {
        let mut entry = self.begin_entry(module_path!(), &mut by);
        let result = self.receive_blobs(stream, blobs, &mut entry);
        entry.end(result.as_ref());
        result
    }

    fn receive_blobs(&self, stream: &Stream, blobs: &[Blob], entry: &mut audit::Entry) -> Result<(), Status> {
        let _session = self.claim_session()?;
        names::check_blobs(blobs)?;
        let _hold = self.blobs.hold(blobs);
        let missing = self.missing(blobs)?;
        stream.send(&Message::Missing(missing.iter().map(|blob| blob.digest.clone()).collect()))?;
        for blob in missing {
            self.save(stream, blob)?;
        }
        self.replicate(stream, blobs, entry)
    }

    /// Tells the client when a majority has the blobs. The others go on until the client closes its stream.
    fn replicate(&self, stream: &Stream, blobs: &[Blob], entry: &mut audit::Entry) -> Result<(), Status> {
        let voters = self.store.view(|state| {
            state.members().values().filter(|it| it.role == MemberRole::Voter).map(|it| it.node_id).collect::<Vec<_>>()
        });
        let needed = voters.len() / 2 + 1;
        let peers = self.ask(Vec::new())?.peers;
        let (sender, results) = unbounded();
        let copy_to = |peer: &(NodeId, String)| {
            let copy = self.request(peer, &Message::Open(Request::Replicate { blobs: blobs.to_vec() }))?;
            // The peer holds the blobs until the name is written.
            let closing = copy.clone();
            stream.on_close(move || closing.close());
            if copy.receive()? == Message::Done { Ok(()) } else { Err(unexpected()) }
        };
        std::thread::scope(|scope| {
            for peer in &peers {
                let sender = sender.clone();
                let copy_to = &copy_to;
                let thread = std::thread::Builder::new().name("stream-copy".to_owned());
                // Without the thread, that manager counts as silent.
                let _ = thread.spawn_scoped(scope, move || sender.send((peer.0, copy_to(peer))));
            }
            drop(sender);
            let mut count = usize::from(voters.contains(&self.here));
            let mut failures = Vec::new();
            while count < needed && stream.send(&Message::Replicated { count, needed }).is_ok() {
                match results.recv() {
                    Ok((peer, Ok(()))) => count += usize::from(voters.contains(&peer)),
                    Ok((peer, Err(status))) => failures.push(naming(&format!("manager {}", self.name(peer)), status)),
                    Err(_) => break,
                }
            }
            let result = if count >= needed { Ok(()) } else { Err(no_majority(count, needed, &failures)) };
            entry.end(result.as_ref());
            stream.finish(result.and_then(|()| stream.send(&Message::Done)));
        });
        self.wake_upkeep(false);
        Ok(())
    }

    pub(super) fn replicate_from(&self, stream: &Stream, peer: NodeId, blobs: &[Blob]) -> Result<(), Status> {
        let _session = self.claim_session()?;
        names::check_blobs(blobs)?;
        let _hold = self.blobs.hold(blobs);
        let mut peers = self.ask(Vec::new())?.peers;
        peers.order_by_key(|(other, _)| *other != peer);
        // A stream that closes meanwhile does not end this: the name has usually been written then.
        for blob in self.missing(blobs)? {
            self.fetch(&peers, blob)?;
        }
        stream.finish(stream.send(&Message::Done));
        self.wake_upkeep(false);
        Ok(())
    }

    /// From the first of these managers that has it.
    pub(super) fn fetch(&self, peers: &[(NodeId, String)], blob: &Blob) -> Result<(), Status> {
        let deadline = monotonic() + BUSY_PATIENCE;
        loop {
            let opened = self.open_elsewhere(peers, &blob.digest, 0);
            match opened.and_then(|(source, name)| self.save(&source, blob).map_err(|it| naming(&name, it))) {
                Err(status) if status.code == Code::ResourceExhausted && monotonic() < deadline => {
                    std::thread::sleep(BUSY_PAUSE)
                }
                result => return result,
            }
        }
    }

    pub(super) fn send_blob(&self, stream: &Stream, digest: &str, offset: u64, by: &Admitted) -> Result<(), Status> {
        if let Requester::Worker(node) = by.requester
            && !names::node_needs(&self.store.snapshot(), node, digest)
        {
            return Err(by.deny(format!("no task of this node names {:.80}", digest.escape_debug().to_string())));
        }
        let busy = || Status::new(Code::ResourceExhausted, "this manager sends as many blobs as it may");
        let _transfer = self.transfers.claim(1).ok_or_else(busy)?;
        let mut file = match self.blobs.read(digest) {
            Ok(file) => file,
            Err(_) if matches!(by.requester, Requester::Manager(_)) => return stream.send(&Message::NotHere),
            Err(_) => {
                let (source, name) = self.open_elsewhere(&self.ask(Vec::new())?.peers, digest, offset)?;
                relay(stream, &source, &name);
                return Ok(());
            }
        };
        file.seek(io::SeekFrom::Start(offset)).map_err(|error| self.disk_error(&error))?;
        stream.send(&Message::Accepted)?;
        let mut hashed = Hashed(file, Hasher::default());
        let read = stream.send_all(&mut hashed, |_| {})?;
        if read.is_err() || offset == 0 && hashed.1.finish().to_string() != digest {
            error!("the blob {digest} is damaged here, and is fetched again from another manager");
            // If it stays, the next read finds the damage again.
            let _ = self.blobs.delete(digest);
            self.wake_upkeep(false);
            return Err(Status::new(
                Code::Internal,
                format!("manager {}'s copy of {digest} is damaged", self.name(self.here)),
            ));
        }
        stream.send(&Message::End)
    }

    /// Asks the registries for a client whose own look-ups have failed.
    pub(super) fn look_up_images(
        &self,
        stream: &Stream,
        mut images: BTreeMap<String, Sensitive>,
        reads_config: bool,
    ) -> Result<(), Status> {
        if images.len() > lookup::MAX_IMAGES {
            return Err(Status::new(Code::InvalidArgument, format!("ask for at most {} images", lookup::MAX_IMAGES)));
        }
        let _session = self.claim_session()?;
        for (image, login) in images.iter_mut().filter(|(_, login)| login.0.is_empty()) {
            *login = logins::stored_for(&self.store.snapshot(), image);
        }
        let answers = lookup::look_up(images, reads_config, LOOKUP_TIMEOUT);
        stream.send(&Message::Json(serde_json::json!(answers).to_string()))
    }

    pub(super) fn collect(&self, stream: &Stream, mut by: Admitted) -> Result<(), Status> {
        let relays = by.relays();
        self.wake_upkeep(true);
        self.begin_entry(module_path!(), &mut by).end(Ok(()));
        let peers = self.ask(Vec::new())?.peers;
        if relays {
            for peer in &peers {
                let opening = self.opening(by.principal, Request::Collect);
                // A manager that misses this deletes the blobs within the hour.
                let _ = self.request(peer, &opening).and_then(|stream| stream.receive());
            }
        }
        stream.send(&Message::Done)
    }

    /// Returns a stream whose next message is the blob's first data, and the name of its manager.
    fn open_elsewhere(
        &self,
        peers: &[(NodeId, String)],
        digest: &str,
        offset: u64,
    ) -> Result<(Stream, String), Status> {
        let mut failure = Status::new(Code::NotFound, format!("no manager that answers has the blob {digest:.19}"))
            .with_hint("start the other managers, or push the image again; a backup holds no images");
        for peer in peers {
            let name = format!("manager {}", self.name(peer.0));
            let opened = self.request(peer, &Message::Open(Request::Blob { digest: digest.to_owned(), offset }));
            match opened.and_then(|stream| Ok((stream.receive()?, stream))) {
                Ok((Message::Accepted, stream)) => return Ok((stream, name)),
                Ok(_) => {}
                Err(status) => failure = naming(&name, status),
            }
        }
        Err(failure)
    }

    /// Fails early if they would not fit.
    fn missing<'a>(&self, blobs: &'a [Blob]) -> Result<Vec<&'a Blob>, Status> {
        let missing: Vec<_> = blobs.iter().filter(|blob| !self.blobs.has(blob)).collect();
        if let bytes @ 1.. = missing.iter().fold(0, |sum: u64, blob| sum.saturating_add(blob.size)) {
            self.blobs.check_space(bytes).map_err(|error| self.disk_error(&error))?;
        }
        Ok(missing)
    }

    fn save(&self, source: &Stream, blob: &Blob) -> Result<(), Status> {
        let failed = |error: io::Error| self.disk_error(&error);
        let mut incoming = self.blobs.write(blob).map_err(failed)?;
        while !incoming.is_whole() {
            let Message::Data(bytes) = source.receive()? else { return Err(unexpected()) };
            incoming.append(&bytes).map_err(failed)?;
        }
        incoming.finish().map_err(failed)
    }

    fn disk_error(&self, error: &io::Error) -> Status {
        let message = format!("manager {}: {}", self.name(self.here), describe(error));
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Status::new(Code::FailedPrecondition, message)
                .with_hint("free space there; `skep image prune --all` removes the unused images"),
            _ => Status::new(Code::Internal, message),
        }
    }
}

fn no_majority(count: usize, needed: usize, failures: &[Status]) -> Status {
    let why: String = failures.iter().map(|status| format!("; {status}")).collect();
    let hint = failures.iter().map(|status| status.hint.as_str()).find(|hint| !hint.is_empty());
    Status::new(Code::Unavailable, format!("{needed} managers must have the image, and it has reached {count}{why}"))
        .with_hint(hint.unwrap_or("`skep members` shows which managers do not answer"))
}

struct Hashed<R>(R, Hasher);

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|count| self.1.update(&buffer[..*count]))
    }
}

const BUSY_PATIENCE: Duration = Duration::from_secs(120);
const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// It includes the time of a credential helper, and of the logins that are refused.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
