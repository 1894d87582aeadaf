//! A registry on the loopback that takes one image from the engine on this machine, and serves no content.
//!
//! It speaks the push of the OCI distribution specification, in plain HTTP. Docker allows that for 127.0.0.0/8 without
//! any setting. It admits only the processes of this user and of root, who can both read the image anyway. A password
//! would have to reach the engine through a command line or through the user's `docker login`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use skep_base::http::{Body, Request, Response};
use skep_base::image::digest::Digest;
use skep_base::image::manifest::MAX_MANIFEST_BYTES;
use skep_base::image::saved::{Received, Upload};
use skep_base::sys::error::describe;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::monotonic;

/// The registry. It answers only during [`Self::serve`].
pub struct Endpoint {
    listener: TcpListener,
    pub port: u16,
    pub state: Mutex<State>,
    /// Whether the registry claims to have every blob, and keeps no upload.
    pub discards: bool,
    /// Another thread sets this to make [`Self::serve`] fail.
    pub is_cancelled: Arc<AtomicBool>,
}

/// What the registry tells the engine, and what it has got.
#[derive(Default)]
pub struct State {
    /// The blobs that the engine need not send, with their sizes.
    pub known: BTreeMap<Digest, u64>,
    /// The blobs that the engine must send.
    pub wanted: BTreeSet<Digest>,
    pub received: Received,
    /// Whether the engine has made any request.
    pub was_reached: bool,
    /// The unfinished uploads, by their paths.
    uploads: BTreeMap<String, Upload>,
    started_uploads: u64,
    /// The first request that has failed.
    failure: Option<io::Error>,
}

impl Endpoint {
    /// Listens on `preferred_port`. If that port is 0 or taken, the kernel chooses one.
    pub fn open(preferred_port: u16) -> io::Result<Self> {
        let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let listener = bind(preferred_port).or_else(|_| bind(0))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        Ok(Self { listener, port, state: Mutex::default(), discards: false, is_cancelled: Arc::default() })
    }

    /// Runs `command`, and answers requests until it ends. Fails if the command or a request fails, or if the engine
    /// is silent for `patience`. The command is then killed, because Docker would retry a failed upload for most of a
    /// minute.
    pub fn serve(&self, mut command: Command, patience: Duration) -> io::Result<()> {
        // A push that outlived this process would retry, and send the image to whoever takes the port next.
        #[cfg(node)]
        skep_base::sys::confined::end_with_parent(&mut command);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let result = self.serve_until(patience, &mut || match child.try_wait()? {
            Some(status) if status.success() => Ok(true),
            Some(status) => Err(io::Error::other(status.to_string())),
            None if self.is_cancelled.load(Ordering::Relaxed) => Err(io::ErrorKind::Interrupted.into()),
            None => Ok(false),
        });
        // These fail only if the command has ended already.
        let _ = child.kill();
        let _ = child.wait();
        result
    }

    /// Answers each connection on a thread of its own, until `is_done` returns true or something fails. It is a
    /// failure if no connection is open for `patience`, or if the body of a request stalls for that long.
    fn serve_until(&self, patience: Duration, is_done: &mut dyn FnMut() -> io::Result<bool>) -> io::Result<()> {
        std::thread::scope(|scope| {
            let mut connections = Vec::<Weak<TcpStream>>::new();
            let mut last_connected = monotonic();
            let mut accept_all = || -> io::Result<()> {
                while !is_done()? {
                    if let Some(failure) = lock(&self.state).failure.take() {
                        return Err(failure);
                    }
                    if !connections.is_empty() {
                        last_connected = monotonic();
                    } else if monotonic().since(last_connected) > patience {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    connections.retain(|connection| connection.strong_count() > 0);

                    let Some(stream) = self.accept() else { continue };
                    stream.set_read_timeout(Some(patience))?;
                    if connections.len() >= MAX_CONNECTIONS {
                        return Err(io::Error::other("the engine opens too many connections"));
                    }
                    let stream = Arc::new(stream);
                    connections.push(Arc::downgrade(&stream));
                    let thread = std::thread::Builder::new().name("image-endpoint".to_owned());
                    thread.spawn_scoped(scope, move || self.converse(&stream))?;
                }
                Ok(())
            };
            let result = accept_all();

            // An engine may keep a connection open that it has never used. This ends the thread of such a connection.
            for stream in connections.iter().filter_map(Weak::upgrade) {
                let _ = stream.shutdown(Shutdown::Both);
            }
            result
        })
    }

    /// Waits briefly for a connection. One from another user is closed before any of its bytes is read.
    fn accept(&self) -> Option<TcpStream> {
        let _ = poll(&mut [PollFd::new(&self.listener, PollFlags::IN)], Some(&TICK));
        let (stream, _) = self.listener.accept().ok()?;
        let user = peer_user(&stream)?;
        let is_admitted = user == 0 || user == rustix::process::geteuid().as_raw();
        is_admitted.then_some(stream)
    }

    /// Answers the one request of a connection.
    fn converse(&self, mut stream: &TcpStream) {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, stream);
        // Engines try TLS first. containerd goes on without TLS only if the answer is HTTP (its `NewHTTPFallback`).
        if matches!(reader.fill_buf(), Ok([TLS_HANDSHAKE, ..])) {
            let _ = Response::new(400).write(&mut stream);
            return;
        }
        let Ok(Some(request)) = Request::read(&mut reader) else { return };
        lock(&self.state).was_reached = true;

        match self.answer(&request, reader) {
            Ok((mut response, body)) => {
                if response.headers.get("Content-Length").is_none() {
                    response.headers.set("Content-Length", body.len());
                }
                // An engine that misses the answer fails by itself.
                if response.with("Connection", "close").write(&mut stream).is_ok() {
                    let _ = stream.write_all(body.as_bytes());
                }
            }
            Err(error) => {
                let why = format!("{} {}: {}", request.method, request.path(), describe(&error));
                lock(&self.state).failure.get_or_insert(io::Error::other(why));
            }
        }
    }

    /// Returns the head and the body of the answer.
    fn answer(&self, request: &Request, reader: BufReader<&TcpStream>) -> io::Result<(Response, &'static str)> {
        let mut body = Body::new(reader, request.framing()?);
        let parts: Vec<&str> = request.path().trim_matches('/').split('/').collect();
        let response = match (request.method.as_str(), &parts[..]) {
            ("GET", ["v1", "_ping" | "search"]) => return Ok((Response::new(200), r#"{"results":[]}"#)),
            ("GET", ["v2"]) => Response::new(200),
            (_, ["v2", REPOSITORY, "blobs", name, ..]) if self.discards => discard(request, name, &mut body)?,
            ("HEAD", ["v2", REPOSITORY, "blobs", digest]) => lock(&self.state).answer_for_blob(request, digest),
            ("POST", ["v2", REPOSITORY, "blobs", "uploads"]) => lock(&self.state).start_upload()?,
            ("PATCH" | "PUT", ["v2", REPOSITORY, "blobs", "uploads", _]) => self.continue_upload(request, &mut body)?,
            ("PUT", ["v2", REPOSITORY, "manifests", _]) => {
                let manifest = body.read_all(MAX_MANIFEST_BYTES as usize)?;
                let digest = Digest::of(&manifest);
                lock(&self.state).received.manifest = manifest;
                Response::new(201).with(DIGEST_HEADER, digest)
            }
            _ => Response::new(404),
        };
        Ok((response, ""))
    }

    /// Appends the body of a request to its upload. `PUT` also finishes the upload, and names its digest.
    fn continue_upload(&self, request: &Request, body: &mut dyn io::Read) -> io::Result<Response> {
        let path = request.path();
        let upload = lock(&self.state).uploads.remove(path);
        let mut upload = upload.ok_or_else(|| io::Error::other("there is no such upload"))?;
        io::copy(body, &mut upload)?;

        let mut state = lock(&self.state);
        if request.method == "PATCH" {
            return Ok(state.keep_upload(path.to_owned(), upload));
        }
        let digest = state.received.add(upload).to_string();
        if request.query().get("digest") != Some(digest.as_str()) {
            return Err(io::Error::other(format!("the content has the digest {digest}")));
        }
        Ok(Response::new(201).with(DIGEST_HEADER, digest))
    }
}

impl State {
    /// Answers whether the registry has a blob.
    ///
    /// Docker's classic store asks for a layer by the digest that the layer had in an earlier pull or push (moby's
    /// `layerAlreadyExists`). Only the manifest shows which layer that is. A new layer seldom has such a digest, so the
    /// answer is yes unless the digest is `wanted`. containerd asks for every blob, and gets the truth.
    fn answer_for_blob(&self, request: &Request, digest: &str) -> Response {
        let Ok(digest) = Digest::parse(digest) else { return Response::new(404) };
        let is_containerd = request.headers.get("User-Agent").is_some_and(|agent| agent.contains("containerd-client"));
        let size = match self.received.size_of(&digest).or(self.known.get(&digest).copied()) {
            Some(size) => size,
            None if is_containerd || self.wanted.contains(&digest) => return Response::new(404),
            // The engine only copies this size into its manifest, where it is ignored.
            None => 1,
        };
        Response::new(200).with("Content-Length", size).with(DIGEST_HEADER, digest)
    }

    fn start_upload(&mut self) -> io::Result<Response> {
        self.started_uploads += 1;
        let path = format!("/v2/{REPOSITORY}/blobs/uploads/{}", self.started_uploads);
        Ok(self.keep_upload(path, Upload::new()?))
    }

    /// Keeps an unfinished upload, and returns the answer that asks for the rest of it.
    fn keep_upload(&mut self, path: String, upload: Upload) -> Response {
        let range = format!("0-{}", upload.size_bytes.saturating_sub(1));
        let response = Response::new(202).with("Location", &path).with("Range", range);
        self.uploads.insert(path, upload);
        response
    }
}

/// Answers a request for a blob as a registry that has every blob, and keeps no upload. `name` follows `blobs/` in the path.
fn discard(request: &Request, name: &str, body: &mut dyn io::Read) -> io::Result<Response> {
    io::copy(body, &mut io::sink())?;
    // The engine only copies the sizes into its manifest, which nobody reads.
    Ok(match request.method.as_str() {
        "HEAD" => Response::new(200).with("Content-Length", 1).with(DIGEST_HEADER, name),
        "POST" | "PATCH" => {
            Response::new(202).with("Location", format!("/v2/{REPOSITORY}/blobs/uploads/0")).with("Range", "0-0")
        }
        "PUT" => Response::new(201),
        _ => Response::new(404),
    })
}

/// Returns the user who owns the other end of a connection on the loopback, from sock_diag(7).
#[cfg(node)]
fn peer_user(stream: &TcpStream) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const ESTABLISHED: u8 = 1;
    let std::net::SocketAddr::V4(peer) = stream.peer_addr().ok()? else { return None };

    // This is an `inet_diag_req_v2` for the socket whose source is the peer. A cookie of all ones matches any socket.
    let mut request = [0; 56];
    request[..2].copy_from_slice(&[libc::AF_INET as u8, libc::IPPROTO_TCP as u8]);
    request[8..10].copy_from_slice(&peer.port().to_be_bytes());
    request[10..12].copy_from_slice(&stream.local_addr().ok()?.port().to_be_bytes());
    request[12..16].copy_from_slice(&peer.ip().octets());
    request[28..32].copy_from_slice(&Ipv4Addr::LOCALHOST.octets());
    request[48..].fill(0xff);

    // The answer is an `inet_diag_msg`. The kernel may report root as the owner of a socket that has been closed.
    let user_in = |message: &[u8]| {
        let user = u32::from_ne_bytes(*message.get(64..)?.first_chunk()?);
        (message[1] == ESTABLISHED).then_some(user)
    };
    skep_base::sys::netlink::Netlink::sock_diag().ok()?.get(SOCK_DIAG_BY_FAMILY, &request, user_in).ok()?
}

/// Only Linux tells who owns a connection, so nobody is admitted on another system.
#[cfg(not(node))]
fn peer_user(_: &TcpStream) -> Option<u32> {
    None
}

/// The one repository of the registry.
pub const REPOSITORY: &str = "skep";
/// A push may wait for a credential helper that prompts, or behind other pushes. `save` waits for neither.
pub const PUSH_PATIENCE: Duration = Duration::from_secs(60);
const DIGEST_HEADER: &str = "Docker-Content-Digest";
/// The first byte of a TLS connection (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;
/// containerd asks for all layers at once, and an image has at most 128.
const MAX_CONNECTIONS: usize = 384;
const BUFFER_BYTES: usize = 64 << 10;
/// The time after which the end of the command is noticed.
const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };

#[cfg(test)]
#[cfg(node)]
mod tests {
    use super::*;

    fn connect(endpoint: &Endpoint) -> TcpStream {
        TcpStream::connect((Ipv4Addr::LOCALHOST, endpoint.port)).unwrap()
    }

    /// Sends one request. Returns the status of the answer, or `None` if the connection closes without one.
    fn ask(endpoint: &Endpoint, mut stream: TcpStream, request: Request, body: &str) -> io::Result<Option<u16>> {
        request.with("Content-Length", body.len()).write(&mut stream).unwrap();
        stream.write_all(body.as_bytes()).unwrap();
        let client = std::thread::spawn(move || Response::read(&mut BufReader::new(stream)).ok());
        endpoint.serve_until(Duration::from_secs(60), &mut || Ok(client.is_finished()))?;
        if let Some(failure) = lock(&endpoint.state).failure.take() {
            return Err(failure);
        }
        Ok(client.join().unwrap().map(|response| response.status))
    }

    #[test]
    fn an_upload_counts_only_under_the_digest_of_its_content() {
        let endpoint = Endpoint::open(0).unwrap();
        let digest = Digest::of(b"right");
        lock(&endpoint.state).wanted.insert(digest.clone());
        let call = |method: &str, path: &str, body: &str| {
            ask(&endpoint, connect(&endpoint), Request::new(method, format!("/v2/skep/blobs/{path}")), body)
        };
        assert_eq!(call("POST", "uploads/", "").unwrap(), Some(202));
        assert!(call("PUT", &format!("uploads/1?digest={digest}"), "wrong").is_err());
        assert_eq!(call("HEAD", &digest.to_string(), "").unwrap(), Some(404));

        assert_eq!(call("POST", "uploads/", "").unwrap(), Some(202));
        assert_eq!(call("PATCH", "uploads/2", "rig").unwrap(), Some(202));
        assert_eq!(call("PUT", &format!("uploads/2?digest={digest}"), "ht").unwrap(), Some(201));
        assert_eq!(call("HEAD", &digest.to_string(), "").unwrap(), Some(200));
        assert_eq!(call("GET", &digest.to_string(), "").unwrap(), Some(404));
    }

    #[test]
    fn an_engine_that_stalls_is_given_up() {
        let endpoint = Endpoint::open(0).unwrap();
        let failure = || endpoint.serve_until(Duration::from_millis(20), &mut || Ok(false)).unwrap_err();
        assert_eq!(failure().kind(), io::ErrorKind::TimedOut);

        let _silent = connect(&endpoint);
        assert_eq!(failure().kind(), io::ErrorKind::TimedOut);

        let mut unfinished = connect(&endpoint);
        Request::new("PUT", "/v2/skep/manifests/up").with("Content-Length", 1).write(&mut unfinished).unwrap();
        let why = failure().to_string();
        assert!(why.starts_with("PUT /v2/skep/manifests/up"), "{why}");
    }

    #[test]
    fn another_user_gets_no_answer() {
        // Only root can give a socket to another user.
        if !rustix::process::geteuid().is_root() {
            return skep_base::sys::testing::skipped("root");
        }
        let endpoint = Endpoint::open(0).unwrap();
        let stream = connect(&endpoint);
        std::os::unix::fs::fchown(&stream, Some(skep_base::sys::credentials::NOBODY), None).unwrap();
        assert_eq!(ask(&endpoint, stream, Request::new("GET", "/v2/"), "").unwrap(), None);
        assert!(!lock(&endpoint.state).was_reached);
        assert_eq!(ask(&endpoint, connect(&endpoint), Request::new("GET", "/v2/"), "").unwrap(), Some(200));
    }
}
