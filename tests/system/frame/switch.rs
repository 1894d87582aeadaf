//! A link between three guests. QEMU sends each frame as a datagram, and this passes it on to the other two.

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use tempfile::TempDir;

pub struct Switch {
    dir: TempDir,
    ports: Vec<UnixDatagram>,
}

impl Switch {
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("skep-switch").tempdir().unwrap();
        let mut ports = Vec::new();
        for guest in 1..=3 {
            let port = UnixDatagram::bind(dir.path().join(format!("router-{guest}"))).unwrap();
            ports.push(port.try_clone().unwrap());
            let others: Vec<_> =
                (1..=3).filter(|it| *it != guest).map(|it| dir.path().join(format!("guest-{it}"))).collect();
            std::thread::spawn(move || {
                let sender = UnixDatagram::unbound().unwrap();
                sender.set_nonblocking(true).unwrap();
                let mut frame = [0; 1 << 16];
                while let Ok(length @ 1..) = port.recv(&mut frame) {
                    for other in &others {
                        // A guest that is off or busy loses the frame.
                        let _ = sender.send_to(&frame[..length], other);
                    }
                }
            });
        }
        Self { dir, ports }
    }

    /// `VM_SWITCH` of `scripts/vm`.
    pub fn sockets(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        for port in &self.ports {
            port.shutdown(std::net::Shutdown::Both).unwrap();
        }
    }
}
