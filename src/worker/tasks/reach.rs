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

use crate::executor::access::{Helpers, Reply};
use crate::helper;
use crate::oci::job::{self, Job};
use crate::oci::power_cuts::{Seen, Watched};
use crate::restic;
use skep_base::sys::error::Context as _;
use skep_base::types::workload::backup::order::Order;
use skep_base::types::workload::disk::Disk;
use skep_base::types::workload::path_test::{PathReport, PathTest};
use skep_base::types::workload::stream::{CopyAction, ExecSpec, Usage, WindowSize};
use skep_base::types::workload::survey::{Adoption, Query, Survey};
use skep_base::types::workload::volumes::transfer::Action;
use skep_base::types::{NodeId, ObjectId};
use skep_transport::stream::Stream;

/// The stream goes on as [`TaskAction::Exec`](skep_base::types::workload::stream::TaskAction::Exec) says.
pub fn exec(helpers: &Helpers, task: ObjectId, spec: ExecSpec) -> io::Result<Stream> {
    Ok(Stream::new(open(helpers, &Job::Exec(task, spec), None)?, None, Vec::new()))
}

/// The stream goes on as that of an exec.
pub fn attach(helpers: &Helpers, task: ObjectId, terminal: Option<WindowSize>) -> io::Result<Stream> {
    Ok(Stream::new(open(helpers, &Job::Attach(task, terminal), None)?, None, Vec::new()))
}

/// The stream goes on as the action says.
pub fn copy(helpers: &Helpers, task: ObjectId, action: CopyAction) -> io::Result<Stream> {
    Ok(Stream::new(open(helpers, &Job::Copy(task, action), None)?, None, Vec::new()))
}

/// Leaves out the tasks that do not run.
pub fn usage(helpers: &Helpers, tasks: Vec<ObjectId>) -> io::Result<Vec<(ObjectId, Usage)>> {
    answer(open(helpers, &Job::Usage(tasks), Some(TIMEOUT))?)
}

pub fn processes(helpers: &Helpers, task: ObjectId) -> io::Result<Value> {
    answer(open(helpers, &Job::Processes(task), Some(TIMEOUT))?)
}

pub fn devices(helpers: &Helpers, paths: BTreeSet<String>) -> io::Result<BTreeMap<String, bool>> {
    answer(open(helpers, &Job::Devices(paths), Some(TIMEOUT))?)
}

pub fn watch_files(helpers: &Helpers, volumes: Vec<Watched>) -> io::Result<Vec<Seen>> {
    answer(open(helpers, &Job::WatchFiles(volumes), Some(TIMEOUT))?)
}

pub fn disk_usage(helpers: &Helpers, dir: PathBuf) -> io::Result<Option<u64>> {
    answer(open(helpers, &Job::DiskUsage(dir), Some(6 * TIMEOUT))?)
}

pub fn disks(helpers: &Helpers, counts: bool) -> io::Result<Vec<Disk>> {
    answer(open(helpers, &Job::Disks { counts }, Some(TIMEOUT))?)
}

pub fn delete_discarded_volumes(helpers: &Helpers) -> io::Result<()> {
    answer(open(helpers, &Job::DeleteDiscardedVolumes, None)?)
}

pub fn survey(helpers: &Helpers, query: Query) -> io::Result<Survey> {
    answer(open(helpers, &Job::Survey(helpers.stores(), query), Some(TIMEOUT))?)
}

pub fn adopt(helpers: &Helpers, adoption: Adoption) -> io::Result<()> {
    answer(open(helpers, &Job::Adopt(helpers.stores(), adoption), None)?)
}

/// The stream goes on as the action says.
pub fn transfer(helpers: &Helpers, action: Box<Action>) -> io::Result<Stream> {
    Ok(Stream::new(open(helpers, &Job::Transfer(helpers.stores(), action), None)?, None, Vec::new()))
}

/// The stream goes on as the order's job says.
pub fn backup(helpers: &Helpers, mut order: Order) -> io::Result<Stream> {
    if let Some(access) = &mut order.access {
        restic::with_proxies(&mut access.location);
    }
    Ok(Stream::new(open(helpers, &Job::Backup(helpers.stores(), Box::new(order)), None)?, None, Vec::new()))
}

/// `None` if no helper takes the job, as when the shim hangs.
pub fn doctor(helpers: &Helpers, data_dir: &Path, socket: &Path) -> Option<io::Result<String>> {
    let job = Job::Doctor { data_dir: data_dir.to_owned(), socket: socket.to_owned() };
    let mut reader = BufReader::new(open(helpers, &job, Some(TIMEOUT / 2)).ok()?);
    job::receive::<()>(&mut reader).ok()?;
    reader.get_ref().set_read_timeout(Some(helper::commands::DOCTOR_PATIENCE + TIMEOUT / 2)).ok()?;
    Some(job::receive(&mut reader).context(SILENT).and_then(Reply::into_result))
}

/// Returns a line for each change of the host's firewall.
pub fn admit_nodes(helpers: &Helpers) -> io::Result<Vec<String>> {
    answer(open(helpers, &Job::AdmitNodes, Some(helper::commands::ADMIT_PATIENCE + TIMEOUT))?)
}

/// Without a helper the daemon sends the probes itself, and may be unable to watch for those of the other nodes.
pub fn test_paths(helpers: Option<&Helpers>, own: NodeId, test: PathTest) -> PathReport {
    let job = Job::TestPaths(own, test.clone());
    let of_helper = helpers.and_then(|helpers| open(helpers, &job, Some(TIMEOUT)).and_then(answer).ok());
    of_helper.unwrap_or_else(|| crate::network::paths::exchange::run(&test, own))
}

pub fn connect(helpers: &Helpers, task: ObjectId, port: u16) -> io::Result<TcpStream> {
    let connection = open(helpers, &Job::Connect(task, port), Some(TIMEOUT))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    rustix::net::recvmsg(&connection, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)
        .context(SILENT)?;
    let socket = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    answer::<()>(connection)?;
    socket.map(TcpStream::from).context("the node's daemon has no free file descriptor")
}

fn open(helpers: &Helpers, job: &Job, timeout: Option<Duration>) -> io::Result<UnixStream> {
    let connection = helpers.connect()?;
    let sent = connection.set_read_timeout(timeout).and_then(|()| job::send(&connection, job));
    sent.map(|()| connection).context(SILENT)
}

fn answer<T: DeserializeOwned>(connection: UnixStream) -> io::Result<T> {
    job::receive::<Reply<T>>(&mut BufReader::new(connection)).context(SILENT)?.into_result()
}

const SILENT: &str = "the node's shim does not answer";
const TIMEOUT: Duration = Duration::from_secs(10);
