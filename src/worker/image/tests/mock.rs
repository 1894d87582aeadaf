//! A registry with the one repository `app`. A test's hook sees each request and may change the answer.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use skep_base::image::digest::Digest;
use skep_base::image::platform::Platform;

pub struct Mock {
    pub host: String,
    shared: Arc<Shared>,
}

struct Shared {
    files: Mutex<BTreeMap<String, Vec<u8>>>,
    requests: Mutex<Vec<Request>>,
    hook: Box<Hook>,
    is_stopped: AtomicBool,
}

type Hook = dyn Fn(&Request, Reply) -> Reply + Send + Sync;

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

#[derive(Default)]
pub struct Reply {
    pub status: u16,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
    /// Send only this many bytes of the body.
    pub cut: Option<usize>,
    /// Close the connection without an answer.
    pub is_dropped: bool,
    /// Keep the connection open until the client closes it.
    pub stalls: bool,
}

impl Reply {
    pub fn new(status: u16, body: impl ToString) -> Self {
        Self { status, body: body.to_string().into_bytes(), ..Self::default() }
    }

    pub fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }
}

impl Mock {
    pub fn plain() -> Self {
        Self::new(|_, reply| reply)
    }

    pub fn new(hook: impl Fn(&Request, Reply) -> Reply + Send + Sync + 'static) -> Self {
        Self::with_tls(None, hook)
    }

    pub fn with_tls(
        tls: Option<ServerConfig>,
        hook: impl Fn(&Request, Reply) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let tls = tls.map(Arc::new);
        let (files, requests, is_stopped) = Default::default();
        let shared = Arc::new(Shared { files, requests, hook: Box::new(hook), is_stopped });
        let mock = Self { host: listener.local_addr().unwrap().to_string(), shared: shared.clone() };
        thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !shared.is_stopped.load(Ordering::SeqCst)) {
                let shared = shared.clone();
                let tls = tls.clone();
                thread::spawn(move || match tls {
                    Some(tls) => shared.serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream)),
                    None => shared.serve(stream),
                });
            }
        });
        mock
    }

    /// Stores an image of plain layers. Returns its name.
    pub fn push(&self, tag: &str, layers: &[&[u8]]) -> String {
        self.put(&format!("manifests/{tag}"), self.image(layers).to_string().as_bytes());
        format!("{}/app:{tag}", self.host)
    }

    /// Stores the blobs of an image. Returns its manifest.
    pub fn image(&self, layers: &[&[u8]]) -> Value {
        let mut config = json!(Platform::own());
        let diff_ids: Vec<_> = layers.iter().map(|layer| Digest::of(layer)).collect();
        config["rootfs"] = json!({ "diff_ids": diff_ids });
        config["config"] = json!({ "Cmd": ["run"] });
        let layers: Vec<_> = layers.iter().map(|layer| self.put("", layer)).collect();
        json!({ "schemaVersion": 2, "config": self.put("", config.to_string().as_bytes()), "layers": layers })
    }

    /// Serves `bytes` at `path` and by their digest. Returns their descriptor.
    pub fn put(&self, path: &str, bytes: &[u8]) -> Value {
        let digest = Digest::of(bytes);
        let paths = [path.to_owned(), format!("blobs/{digest}"), format!("manifests/{digest}")];
        self.shared.files.lock().unwrap().extend(paths.map(|path| (format!("/v2/app/{path}"), bytes.to_vec())));
        json!({ "digest": digest, "size": bytes.len() })
    }

    /// The requests so far whose path contains `part`.
    pub fn requests(&self, part: &str) -> Vec<Request> {
        self.shared.requests.lock().unwrap().iter().filter(|it| it.path.contains(part)).cloned().collect()
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        drop(TcpStream::connect(&self.host));
    }
}

impl Shared {
    fn serve(&self, stream: impl Read + Write) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        // A client that tries TLS first.
        if !stream.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
            return stream.get_mut().write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
        let lines: Vec<_> = (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let words: Vec<_> = lines[0].split(' ').map(str::to_owned).collect();
        let headers = lines.iter().filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let mut request = Request { method: words[0].clone(), path: words[1].clone(), headers, body: String::new() };
        (&mut stream).take(request.header("content-length").parse().unwrap_or(0)).read_to_string(&mut request.body)?;
        self.requests.lock().unwrap().push(request.clone());
        let Reply { status, headers, body, cut, is_dropped, stalls } = (self.hook)(&request, self.answer(&request));
        if is_dropped {
            return Ok(());
        }
        let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head =
            format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n{headers}\r\n", body.len());
        let length = if request.method == "HEAD" { 0 } else { cut.unwrap_or(usize::MAX).min(body.len()) };
        stream.get_mut().write_all(&[head.as_bytes(), &body[..length]].concat())?;
        stream.get_mut().flush()?;
        if stalls { stream.fill_buf().map(drop) } else { Ok(()) }
    }

    fn answer(&self, request: &Request) -> Reply {
        let Some(body) = self.files.lock().unwrap().get(request.path.trim_end_matches("?moved")).cloned() else {
            return Reply::new(404, json!({ "errors": [{ "message": "unknown" }] }));
        };
        match request.header("range").strip_prefix("bytes=").and_then(|it| it.trim_end_matches('-').parse().ok()) {
            Some(start) => Reply { status: 206, body: body[start..].to_vec(), ..Reply::default() }
                .with("Content-Range", format!("bytes {start}-{}/{}", body.len() - 1, body.len())),
            None => Reply { status: 200, body: body.clone(), ..Reply::default() }
                .with("Docker-Content-Digest", Digest::of(&body))
                .with("Content-Type", "application/vnd.oci.image.manifest.v1+json"),
        }
    }
}
