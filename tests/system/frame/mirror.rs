//! A mirror of Docker Hub on the loopback, with `nginx` and `postgres`. Both are made from this machine's programs.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::{Guest, Image, eventually};
use crate::needs;

/// Guests reach it as `mirror.local:5000`.
pub struct Mirror {
    pub(super) port: u16,
    registry: Child,
    dir: TempDir,
}

impl Mirror {
    /// `None` if the machine cannot run guests, or lacks a program.
    #[track_caller]
    pub fn start() -> Option<Self> {
        let stream = Path::new("/usr/lib/nginx/modules/ngx_stream_module.so");
        if !(Guest::reserve_machine()
            && needs::tool("docker-registry")
            && needs::condition(stream.exists(), "libnginx-mod-stream"))
        {
            return None;
        }
        let nginx = Image::nginx()?;
        let postgres = Image::postgres()?;
        nginx.add(stream);
        let dir = tempfile::Builder::new().prefix("skep-mirror").tempdir().unwrap();
        // A guest that is kept remembers the port.
        let wanted = if super::guest::is_kept() { 5000 } else { 0 };
        let port = TcpListener::bind(("127.0.0.1", wanted)).unwrap().local_addr().unwrap().port();
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: .}}}}\nhttp: {{addr: '127.0.0.1:{port}'}}\n"
        );
        std::fs::write(dir.path().join("registry.yml"), config).unwrap();
        let mut command = Command::new("docker-registry");
        command.args(["serve", "registry.yml"]).current_dir(dir.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let mirror = Self { port, registry: command.spawn().unwrap(), dir };
        eventually("the mirror listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        for (name, image) in [("nginx", nginx), ("postgres", postgres)] {
            image.push_to(&format!("http://127.0.0.1:{port}"), &format!("library/{name}:latest"));
        }
        Some(mirror)
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        let _ = (self.registry.kill(), self.registry.wait());
    }
}
