//! The daemon's side of the jobs that reach into a task, a volume or `/dev`. Each call blocks until its helper has answered.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::executor::access::Helpers;
use crate::helper;
use crate::oci::job::{self, Job};
use crate::oci::power_cuts::{Seen, Watched};
use crate::restic;
use skep_base::sys::error::describe;
use skep_base::types::workload::backup::order::Order;
use skep_base::types::workload::disk::Disk;
use skep_base::types::workload::path_test::{PathReport, PathTest};
use skep_base::types::workload::stream::{CopyAction, ExecSpec, Usage, WindowSize};
use skep_base::types::workload::survey::{Adoption, Query, Survey};
use skep_base::types::workload::volumes::transfer::Action;
use skep_base::types::{NodeId, ObjectId};
use skep_transport::stream::Stream;

/// The stream goes on as [`TaskAction::Exec`](skep_base::types::workload::stream::TaskAction::Exec) says.
pub fn exec(helpers: &Helpers, task: ObjectId, spec: ExecSpec) -> Result<Stream, String> {
    Ok(Stream::new(open(helpers, &Job::Exec(task, spec), None)?, None, Vec::new()))
}

/// The stream goes on as that of an exec.
pub fn attach(helpers: &Helpers, task: ObjectId, terminal: Option<WindowSize>) -> Result<Stream, String> {
    Ok(Stream::new(open(helpers, &Job::Attach(task, terminal), None)?, None, Vec::new()))
}

/// The stream goes on as the action says.
pub fn copy(helpers: &Helpers, task: ObjectId, action: CopyAction) -> Result<Stream, String> {
    Ok(Stream::new(open(helpers, &Job::Copy(task, action), None)?, None, Vec::new()))
}

/// Leaves out the tasks that do not run.
pub fn usage(helpers: &Helpers, tasks: Vec<ObjectId>) -> Result<Vec<(ObjectId, Usage)>, String> {
    answer(open(helpers, &Job::Usage(tasks), Some(TIMEOUT))?)
}

pub fn processes(helpers: &Helpers, task: ObjectId) -> Result<Value, String> {
    answer(open(helpers, &Job::Processes(task), Some(TIMEOUT))?)
}

pub fn devices(helpers: &Helpers, paths: BTreeSet<String>) -> Result<BTreeMap<String, bool>, String> {
    answer(open(helpers, &Job::Devices(paths), Some(TIMEOUT))?)
}

pub fn watch_files(helpers: &Helpers, volumes: Vec<Watched>) -> Result<Vec<Seen>, String> {
    answer(open(helpers, &Job::WatchFiles(volumes), Some(TIMEOUT))?)
}

pub fn disk_usage(helpers: &Helpers, dir: PathBuf) -> Result<Option<u64>, String> {
    answer(open(helpers, &Job::DiskUsage(dir), Some(6 * TIMEOUT))?)
}

pub fn disks(helpers: &Helpers, counts: bool) -> Result<Vec<Disk>, String> {
    answer(open(helpers, &Job::Disks { counts }, Some(TIMEOUT))?)
}

pub fn delete_discarded_volumes(helpers: &Helpers) -> Result<(), String> {
    answer(open(helpers, &Job::DeleteDiscardedVolumes, None)?)
}

pub fn survey(helpers: &Helpers, query: Query) -> Result<Survey, String> {
    answer(open(helpers, &Job::Survey(helpers.stores(), query), Some(TIMEOUT))?)
}

pub fn adopt(helpers: &Helpers, adoption: Adoption) -> Result<(), String> {
    answer(open(helpers, &Job::Adopt(helpers.stores(), adoption), None)?)
}

/// The stream goes on as the action says.
pub fn transfer(helpers: &Helpers, action: Box<Action>) -> Result<Stream, String> {
    Ok(Stream::new(open(helpers, &Job::Transfer(helpers.stores(), action), None)?, None, Vec::new()))
}

/// The stream goes on as the order's job says.
pub fn backup(helpers: &Helpers, mut order: Order) -> Result<Stream, String> {
    if let Some(access) = &mut order.access {
        restic::with_proxies(&mut access.location);
    }
    Ok(Stream::new(open(helpers, &Job::Backup(helpers.stores(), Box::new(order)), None)?, None, Vec::new()))
}

/// `None` if no helper takes the job, as when the shim hangs.
pub fn doctor(helpers: &Helpers, data_dir: &Path, socket: &Path) -> Option<Result<String, String>> {
    let job = Job::Doctor { data_dir: data_dir.to_owned(), socket: socket.to_owned() };
    let mut reader = BufReader::new(open(helpers, &job, Some(TIMEOUT / 2)).ok()?);
    job::receive::<()>(&mut reader).ok()?;
    reader.get_ref().set_read_timeout(Some(helper::commands::DOCTOR_PATIENCE + TIMEOUT / 2)).ok()?;
    Some(job::receive(&mut reader).unwrap_or_else(|error| Err(silent(&error))))
}

/// Returns a line for each change of the host's firewall.
pub fn admit_nodes(helpers: &Helpers) -> Result<Vec<String>, String> {
    answer(open(helpers, &Job::AdmitNodes, Some(helper::commands::ADMIT_PATIENCE + TIMEOUT))?)
}

/// Without a helper the daemon sends the probes itself, and may be unable to watch for those of the other nodes.
pub fn test_paths(helpers: Option<&Helpers>, own: NodeId, test: PathTest) -> PathReport {
    let job = Job::TestPaths(own, test.clone());
    let of_helper = helpers.and_then(|helpers| open(helpers, &job, Some(TIMEOUT)).and_then(answer).ok());
    of_helper.unwrap_or_else(|| crate::network::paths::exchange::run(&test, own))
}

pub fn connect(helpers: &Helpers, task: ObjectId, port: u16) -> Result<TcpStream, String> {
    let connection = open(helpers, &Job::Connect(task, port), Some(TIMEOUT))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    rustix::net::recvmsg(&connection, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)
        .map_err(|errno| silent(&errno.into()))?;
    let socket = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    answer::<()>(connection)?;
    socket.map(TcpStream::from).ok_or_else(|| "the node's daemon has no free file descriptor".to_owned())
}

fn open(helpers: &Helpers, job: &Job, timeout: Option<Duration>) -> Result<UnixStream, String> {
    let connection = helpers.connect()?;
    let sent = connection.set_read_timeout(timeout).and_then(|()| job::send(&connection, job));
    sent.map(|()| connection).map_err(|error| silent(&error))
}

fn answer<T: DeserializeOwned>(connection: UnixStream) -> Result<T, String> {
    job::receive(&mut BufReader::new(connection)).map_err(|error| silent(&error))?
}

fn silent(error: &io::Error) -> String {
    format!("the node's shim does not answer: {}", describe(error))
}

const TIMEOUT: Duration = Duration::from_secs(10);
