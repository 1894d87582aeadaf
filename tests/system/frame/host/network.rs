//! The network namespace of a host or a container.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::AsFd as _;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::Host;

/// It keeps the namespace and its links alive.
pub struct Network(File);

impl Network {
    /// That of a process, by the pid that it has in `host`.
    #[track_caller]
    pub fn of(host: &Host, pid: u32) -> Self {
        Self(File::open(format!("/proc/{}/root/proc/{pid}/ns/net", host.pid())).unwrap())
    }

    /// Runs `body` on a thread in this network. A socket stays in the network where it was made.
    pub fn run<T: Send>(&self, body: impl FnOnce() -> T + Send) -> T {
        let run = || {
            move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            body()
        };
        std::thread::scope(|scope| scope.spawn(run).join().unwrap())
    }

    /// Requests `ADDRESS:PORT[/PATH]` on a new connection, and returns the body. Any status but 200 is an error.
    pub fn get(&self, url: &str, timeout: Duration) -> io::Result<String> {
        let (address, path) = url.split_once('/').unwrap_or((url, ""));
        let mut stream = self.run(|| TcpStream::connect_timeout(&address.parse().unwrap(), timeout))?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(format!("GET /{path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        match answer.split_once("\r\n\r\n") {
            Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.trim_end().to_owned()),
            _ => Err(io::Error::other(format!("the answer {answer:?}"))),
        }
    }
}
