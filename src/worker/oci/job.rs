//! The jobs that the daemon gives to helper processes of the shim, because it has no capabilities itself.
//!
//! For each connection to the socket of jobs, the shim starts a helper whose standard input is that connection. The daemon
//! sends a [`Job`] as one line of JSON, and the helper answers with a `Result` in the same form.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::executor::access::Reply;
use crate::executor::stores::StoreSetup;
use crate::image::LayerJob;
use skep_base::types::workload::backup::order::Order;
use skep_base::types::workload::path_test::PathTest;
use skep_base::types::workload::stream::{CopyAction, ExecSpec, WindowSize};
use skep_base::types::workload::survey::{Adoption, Query};
use skep_base::types::workload::volumes::transfer::Action;
use skep_base::types::{NodeId, ObjectId};

/// The task of a job is a process or a container of either kind, unless it says otherwise.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Answered with the path of the runtime.
    ChooseRuntime,
    /// Answered with a number of bytes.
    Layer(LayerJob),
    /// Sends a signal to the first process of a built-in container.
    Signal(ObjectId, i32),
    /// Answered with the id and the `Usage` of each of these tasks that runs.
    Usage(Vec<ObjectId>),
    /// Answered as `docker top` is.
    Processes(ObjectId),
    /// Connects to a TCP port of a task. The answer follows one byte, which carries the socket if there is one.
    Connect(ObjectId, u16),
    /// Not answered in JSON: the connection goes on as a stream.
    Exec(ObjectId, ExecSpec),
    /// As [`Self::Exec`], for a command that only reads a live database. Its kill leaves no orphan to the database, but
    /// lets a script run on for a moment.
    Query(ObjectId, ExecSpec),
    /// As [`Self::Exec`], for the first process of a one-off task's container.
    Attach(ObjectId, Option<WindowSize>),
    /// Not answered in JSON: the connection goes on as a stream.
    Copy(ObjectId, CopyAction),
    DeleteDiscardedVolumes,
    /// Notes whether these directories of volumes and bind mounts have files, after their task has ended.
    NoteFiles(Vec<PathBuf>),
    /// Answered with whether this directory of a volume has lost all its files since that note.
    IsEmptied(PathBuf),
    /// Answered with a `power_cuts::Seen` for each of these volumes of running tasks.
    WatchFiles(Vec<super::power_cuts::Watched>),
    /// Answered with whether each path is a device, or a directory of them.
    Devices(BTreeSet<String>),
    /// Answered with the bytes that a directory takes on its file system.
    DiskUsage(PathBuf),
    /// Answered with each `Disk` of the node. If it `counts`, those with little room have their consumers.
    Disks {
        counts: bool,
    },
    /// Answered with a `Survey` without images.
    Survey(StoreSetup, Query),
    Adopt(StoreSetup, Adoption),
    /// Not answered in JSON: the connection goes on as a stream.
    Transfer(StoreSetup, Box<Action>),
    /// Not answered in JSON: the connection goes on as a stream.
    Backup(StoreSetup, Box<Order>),
    /// Answered with `null` at once, and then with the JSON of `skep doctor` as a string.
    Doctor {
        data_dir: PathBuf,
        socket: PathBuf,
    },
    /// Makes the host's firewall follow the swarm's list of nodes. Answered with a line for each change.
    AdmitNodes,
    /// Probes the other nodes as this node. Answered with a `PathReport`.
    TestPaths(NodeId, PathTest),
}

/// Sends the outcome of a job as a [`Reply`].
pub fn reply<T: Serialize>(connection: &UnixStream, result: io::Result<T>) -> io::Result<()> {
    send(connection, &Reply::from(result))
}

pub fn send(mut connection: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    connection.write_all(&[serde_json::to_vec(message)?, vec![b'\n']].concat())
}

pub fn receive<T: DeserializeOwned>(connection: &mut impl BufRead) -> io::Result<T> {
    let mut line = Vec::new();
    match connection.take(MAX_MESSAGE_BYTES).read_until(b'\n', &mut line)? {
        0 => Err(io::Error::other("the connection was closed")),
        _ => Ok(serde_json::from_slice(&line)?),
    }
}

/// The exit code of a launcher that cannot even write why it has failed.
pub const DISK_FULL: u8 = 28;
const MAX_MESSAGE_BYTES: u64 = 16 << 20;
