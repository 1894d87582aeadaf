//! `skep dial-stdio`: joins standard input and output to the control socket, for a client on another machine.

use std::fs::File;
use std::io::{self, stdin, stdout};
use std::net::Shutdown;
use std::os::fd::AsFd as _;

use rustix::net::{RecvFlags, recv};

use skep_base::sys::error::describe;
use skep_base::sys::thread;
use skep_base::types::{Code, Status};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::socket_of;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_transport::client::connect_control_socket;

/// Ends when either side does, because the protocol has no half-close.
pub fn run(common: &Common) -> Ended {
    let socket = connect_control_socket(&socket_of(common)?, common.timeout)?;
    // The client waits for the hello without a limit, because ssh may be asking for a password.
    let _ = socket.set_read_timeout(Some(common.timeout));
    if recv(&socket, &mut [0], RecvFlags::PEEK).is_err() {
        return Err(Status::new(Code::Unavailable, "the socket does not answer as skep's control socket does")
            .with_hint("name skep.sock, not docker.sock; `skep status` shows whether the daemon answers")
            .into());
    }
    let join = || {
        socket.set_read_timeout(None)?;
        socket.set_write_timeout(None)?;
        let mut input = File::from(stdin().as_fd().try_clone_to_owned()?);
        let mut output = File::from(stdout().as_fd().try_clone_to_owned()?);
        let mut upstream = socket.try_clone()?;
        // Either side may be gone at any time, which is the usual end.
        thread::spawn("input", move || drop((copy(&mut input, &mut upstream), upstream.shutdown(Shutdown::Both))))?;
        let _ = copy(&mut &socket, &mut output);
        Ok(())
    };
    join().map_err(|error: io::Error| Failure::internal(describe(&error))).and(DONE)
}

/// Not `io::copy`, whose `splice` keeps a pipe locked while it waits for a socket.
fn copy(from: &mut impl io::Read, to: &mut impl io::Write) -> io::Result<()> {
    let mut buffer = vec![0; 128 << 10];
    while let count @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..count])?;
    }
    Ok(())
}
