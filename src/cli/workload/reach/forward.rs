//! `skep port-forward`: listens on the loopback, and opens a stream to the task for each connection.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;
use socket2::SockRef;

use super::target::Target;
use crate::workload::project_args::ProjectArgs;
use skep_base::sys::error::describe;
use skep_base::sys::limits::allow_open_files;
use skep_base::sys::thread;
use skep_base::types::object::Task;
use skep_base::types::workload::stream::{Message, TaskAction};
use skep_base::types::{Code, Status};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_transport::client::{ClientError, Dialer, of_manager};
use skep_transport::stream::{join_socket, unexpected};

#[derive(Clone, Debug, Args)]
pub struct ForwardArgs {
    /// SERVICE, SERVICE.SLOT or a task's id
    pub target: String,
    /// A TCP port of the task, and the local one if it differs; 0 or nothing before the colon takes a free one
    #[arg(value_name = "[LOCAL:]PORT", required = true, value_parser = ports)]
    ports: Vec<(u16, u16)>,
    #[command(flatten)]
    pub project: ProjectArgs,
}

/// Runs until it is interrupted, until its target cannot have a task any more, or until the user may no longer reach it.
pub fn run(context: &mut CommandContext, args: &ForwardArgs) -> Ended {
    let attempt = || cannot::<Failure>("forward to", &args.target);
    allow_open_files(OPEN_FILES);
    let mut target = Target::find(context, &args.target).map_err(attempt())?;
    let mut listeners = Vec::new();
    for (local, port) in &args.ports {
        listeners.extend(listen(*local, *port).map_err(attempt())?.into_iter().map(|listener| (listener, *port)));
    }
    announce(context, &listeners, &target)?;
    let timeout = context.timeout;
    let open = Arc::new(());
    let denial = Arc::new(OnceLock::<Status>::new());
    loop {
        let mut polled: Vec<_> = listeners.iter().map(|(listener, _)| PollFd::new(listener, PollFlags::IN)).collect();
        // An interrupted wait only looks earlier.
        let _ = poll(&mut polled, Some(&CHECK_INTERVAL));
        if let Some(status) = denial.get() {
            return Err(attempt()(status.clone().into()));
        }
        let next = follow(context, &args.target, &target);
        if let Some(next) = next.map_err(attempt())? {
            target = next;
            announce(context, &listeners, &target)?;
        }
        for (listener, port) in &listeners {
            while let Ok((socket, _)) = listener.accept() {
                if Arc::strong_count(&open) > MAX_CONNECTIONS {
                    context.ui.warn(&format!("closing a connection, because {MAX_CONNECTIONS} are open"));
                    continue;
                }
                let dialer = context.client.dialer();
                let task = target.task.task.clone();
                let port = *port;
                let open = open.clone();
                let denial = denial.clone();
                let ui = context.ui.clone();
                let forward = move || {
                    match forward(&dialer, &task, port, &socket, timeout) {
                        Ok(()) => {}
                        Err(status) if status.code == Code::PermissionDenied => {
                            denial.get_or_init(|| status);
                        }
                        Err(status) => ui.warn(&format!("a connection to port {port} has failed: {status}")),
                    }
                    drop(open);
                };
                thread::spawn("forward", forward).map_or_else(|error| context.ui.warn(&describe(&error)), drop);
            }
        }
    }
}

/// The task that has taken the place of `current`, if one has. While none runs, or no manager answers, connections fail.
fn follow(context: &mut CommandContext, word: &str, current: &Target) -> Result<Option<Target>, Failure> {
    let id = current.task.task.id;
    match context.client.task(&id.to_string(), true, READ_TIMEOUT).map(|it| it.task) {
        Ok(task) if task.is_wanted() && !task.status.state.is_terminal() => return Ok(None),
        Err(ClientError::Refused(status)) if matches!(status.code, Code::Unauthenticated | Code::PermissionDenied) => {
            return Err(status.into());
        }
        Err(error) if error.status().code != Code::NotFound => return Ok(None),
        _ => {}
    }
    let is_one_task = !word.starts_with(&current.task.task.service_annotations.name) || word.matches('.').count() == 2;
    match Target::find(context, word) {
        Ok(next) => Ok((next.task.task.id != id).then_some(next)),
        Err(failure) if failure.exit == Exit::Refused && (is_one_task || failure.code == Code::NotFound.name()) => {
            Err(failure)
        }
        Err(_) => Ok(None),
    }
}

fn forward(dialer: &Dialer, task: &Task, port: u16, socket: &TcpStream, timeout: Duration) -> Result<(), Status> {
    // On macOS an accepted socket inherits the listener's non-blocking mode (accept(2) of Linux, on portability).
    socket.set_nonblocking(false).map_err(|error| Status::new(Code::Aborted, describe(&error)))?;
    let opened = dialer.reach(task, TaskAction::Connect(port), timeout).and_then(|stream| match stream.receive()? {
        Message::Accepted => Ok(stream),
        _ => Err(unexpected()),
    });
    // A reset, so that the program does not take the failure for an empty answer.
    let stream =
        opened.map_err(of_manager).inspect_err(|_| drop(SockRef::from(socket).set_linger(Some(Duration::ZERO))))?;
    match join_socket(&stream, socket) {
        // Either program may reset its connection, as browsers do all the time.
        Err(status) if status.code != Code::Aborted => Err(of_manager(status)),
        _ => Ok(()),
    }
}

/// On IPv4, and on IPv6 if the machine has it, because `localhost` may mean either.
fn listen(local: u16, port: u16) -> Result<Vec<TcpListener>, Failure> {
    let failed = |error: io::Error| {
        Failure::internal(format!("cannot listen on port {local}: {}", describe(&error)))
            .with_hint(format!("name another local port, as in 8000:{port}, or write :{port} for a free one"))
    };
    let first = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).map_err(failed)?;
    let second = match TcpListener::bind((Ipv6Addr::LOCALHOST, first.local_addr().map_err(failed)?.port())) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && local != 0 => return Err(failed(error)),
        second => second.ok(),
    };
    let listeners: Vec<_> = [first].into_iter().chain(second).collect();
    listeners.iter().try_for_each(|listener| listener.set_nonblocking(true)).map_err(failed)?;
    Ok(listeners)
}

fn announce(context: &mut CommandContext, listeners: &[(TcpListener, u16)], target: &Target) -> Result<(), Failure> {
    let addresses = listeners.iter().filter_map(|(listener, port)| Some((listener.local_addr().ok()?, port)));
    for (local, port) in addresses.filter(|(local, _)| local.is_ipv4()) {
        let task = &target.task;
        context.ui.stream(
            || json!({ "local": local, "port": port, "task": task.task.id, "name": task.name, "node": task.node_name }),
            || format!("forwarding {local} to port {port} of {}", target.describe()),
        )?;
    }
    context.ui.flush().map(drop)
}

/// The local port, and the task's.
fn ports(text: &str) -> Result<(u16, u16), String> {
    let bare = text.strip_suffix("/tcp").unwrap_or(text);
    let (local, port) = bare.split_once(':').unwrap_or((bare, bare));
    let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
    local.zip(port.parse().ok().filter(|port| *port != 0)).ok_or_else(|| {
        "expected PORT or LOCAL:PORT, such as 5432 or 8080:80; only TCP is forwarded, and only from the loopback"
            .to_owned()
    })
}

const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Less than a node takes, so that a shell still finds a place there.
const MAX_CONNECTIONS: usize = 100;
/// A connection takes up to four descriptors, and a shell of macOS allows only 256 by default.
const OPEN_FILES: u64 = 1024;
