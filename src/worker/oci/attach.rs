//! Gives the container of a one-off task its client's streams before it starts, so that no byte is lost or logged.
//!
//! The client's helper listens on a socket in the bundle, and the launcher waits for that socket. The socket's file stays, so
//! only one client ever attaches.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};

use super::config::{ConsoleSize, Process};
use super::terminal;
use skep_base::types::workload::stream::WindowSize;

/// The helper's side. Its working directory is the bundle.
pub struct Offer {
    listener: UnixListener,
    /// Where the runtime sends the master of a terminal.
    console: Option<(UnixListener, WindowSize)>,
}

/// What the helper has handed over.
pub enum Streams {
    /// The helper's ends of standard input, output and error.
    Pipes([File; 3]),
    Terminal(UnixListener),
}

impl Offer {
    pub fn new(terminal: Option<WindowSize>) -> io::Result<Self> {
        let listener = UnixListener::bind(SOCKET)?;
        listener.set_nonblocking(true)?;
        let console = terminal.map(|size| UnixListener::bind(terminal::SOCKET).map(|console| (console, size)));
        Ok(Self { listener, console: console.transpose()? })
    }

    /// Does not block. `None` until the launcher is ready.
    pub fn hand_over(&mut self) -> io::Result<Option<Streams>> {
        let launcher = match self.listener.accept() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            accepted => accepted?.0,
        };
        if let Some((console, size)) = self.console.take() {
            return send(&launcher, size, &[]).map(|()| Some(Streams::Terminal(console)));
        }
        let input = io::pipe()?;
        let output = io::pipe()?;
        let error = io::pipe()?;
        send(&launcher, WindowSize::default(), &[input.0.as_fd(), output.1.as_fd(), error.1.as_fd()])?;
        Ok(Some(Streams::Pipes([OwnedFd::from(input.1), output.0.into(), error.0.into()].map(File::from))))
    }
}

/// The launcher's side. Waits for the client, and gives its streams to the runtime. `give` is called for each pipe.
pub(super) fn take(runtime: &mut Command, process: &mut Process, give: impl Fn(&OwnedFd)) -> io::Result<()> {
    // The shim kills a launcher whose task is stopped.
    let helper = loop {
        match UnixStream::connect(SOCKET) {
            Ok(helper) => break helper,
            Err(_) => std::thread::sleep(POLL),
        }
    };
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut size = [0; 4];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received =
        rustix::net::recvmsg(&helper, &mut [IoSliceMut::new(&mut size)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut pipes = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            pipes.extend(descriptors);
        }
    }
    for pipe in &pipes {
        give(pipe);
    }
    match <[OwnedFd; 3]>::try_from(pipes) {
        Ok([input, output, error]) => _ = runtime.stdin(input).stdout(output).stderr(error),
        Err(_) if process.terminal && received.bytes == size.len() => {
            let [height, width] = [[size[0], size[1]], [size[2], size[3]]].map(u16::from_ne_bytes);
            process.console_size = Some(ConsoleSize { height, width });
        }
        Err(_) => return Err(io::Error::other("the client has left")),
    }
    Ok(())
}

fn send(launcher: &UnixStream, size: WindowSize, pipes: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !pipes.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(pipes));
    }
    let size = [size.rows.to_ne_bytes(), size.columns.to_ne_bytes()].concat();
    rustix::net::sendmsg(launcher, &[IoSlice::new(&size)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// The bundle's own path may be too long for a socket.
const SOCKET: &str = "/proc/self/cwd/attach.sock";
const POLL: Duration = Duration::from_millis(20);
