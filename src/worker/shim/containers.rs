//! What the shim holds for the node's containers: their ports, their secrets and configs, and the socket that they mount.
//!
//! The engine is the parent of containers, and the daemon talks to it. The shim only answers [`Call`]s.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::api_socket::ApiSocket;
use super::archive;
use super::calls::{Answer, ApiTarget, Call, ContainerProcess, Needs, Reservation};
use super::layout::Layout;
use super::protocol::ShimSettings;
use super::record::{Origin, Record};
use crate::executor::container::Binding;
use crate::executor::spec::FileSpec;
use crate::linux::budget::{Budget, Shares};
use crate::linux::{directories, spawn};
use crate::network::connections::ConnectionScanner;
use crate::network::ports::TaskPorts;
use skep_base::sys::error::Context as _;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::object::PortConfig;
use skep_base::types::workload::docker_socket::Access;

#[derive(Debug)]
pub struct Containers {
    layout: Layout,
    origin: Origin,
    reservations: BTreeMap<ObjectId, Reservation>,
    excluded: BTreeSet<ObjectId>,
    /// Each with the time of its first check.
    drains: BTreeMap<ObjectId, (Instant, ConnectionScanner)>,
    /// Each is open while a reservation needs it.
    api: BTreeMap<Access, ApiSocket>,
    /// The connections to all of them.
    api_shares: Shares<String>,
}

/// The file of a reservation.
#[derive(Serialize, Deserialize)]
struct Saved {
    version: u32,
    origin: Origin,
    reservation: Reservation,
}

impl Saved {
    fn load(layout: &Layout, id: ObjectId) -> Option<Self> {
        serde_json::from_slice(&fs::read(layout.container(id)).ok()?).ok()
    }
}

impl Containers {
    /// Takes over the reservations that have a file.
    pub fn recover(layout: Layout, ports: &mut TaskPorts) -> io::Result<Self> {
        let origin = Origin::of(&layout.root)?;
        let mut reservations = BTreeMap::new();
        for id in layout.container_ids() {
            match Saved::load(&layout, id).filter(|saved| saved.version == VERSION && saved.origin == origin) {
                Some(Saved { reservation, .. }) => {
                    ports.hold(&reservation.ports);
                    reservations.insert(id, reservation);
                }
                // From before a reboot, or from the directory that this one is a copy of.
                None => fs::remove_file(layout.container(id))?,
            }
        }
        let api = BTreeMap::new();
        let api_shares = Shares::new(Budget::current().api_connections);
        Ok(Self { layout, origin, reservations, excluded: BTreeSet::new(), drains: BTreeMap::new(), api, api_shares })
    }

    /// Serves the mounted sockets again. After an upgrade their listeners are among `inherited`.
    pub fn recover_api(&mut self, inherited: &mut Vec<OwnedFd>) {
        for target in self.reservations.values().filter_map(|reservation| reservation.api.clone()).collect::<Vec<_>>() {
            self.serve_api(&target, inherited).unwrap_or_else(|error| warn!("{error}"));
        }
    }

    pub fn answer(&mut self, call: Call, settings: &ShimSettings, ports: &mut TaskPorts) -> io::Result<Answer> {
        match call {
            Call::Reserve(id, needs) => {
                // A repeated call may follow one that was cut short.
                self.release(id, ports);
                let reserved = self.reserve(id, &needs, settings, ports);
                return reserved.inspect_err(|_| self.release(id, ports)).map(Answer::Reserved);
            }
            Call::Exclude(id) => drop(self.excluded.insert(id)),
            Call::CheckDrained(id, process) => return self.poll_drained(id, &process).map(Answer::Drained),
            Call::Kill(process) if is_in_container(&process) => spawn::kill(process.pid, libc::SIGKILL),
            Call::Kill(_) | Call::Ping => {}
            Call::Thaw(id) => self.layout.freezer().release(id),
            Call::Release(id) => self.release(id, ports),
            Call::Retain(kept) => self.retain(&kept, ports),
        }
        Ok(Answer::Done)
    }

    /// A container that runs keeps the files that it has mounted.
    pub fn retain(&mut self, kept: &BTreeSet<ObjectId>, ports: &mut TaskPorts) {
        let known = self.reservations.keys().chain(&self.excluded).chain(self.drains.keys());
        let released: Vec<ObjectId> = known.filter(|id| !kept.contains(id)).copied().collect();
        for id in released {
            self.release(id, ports);
        }
    }

    pub fn ports(&self) -> impl Iterator<Item = (ObjectId, &[PortConfig], &[Binding])> {
        self.reservations.iter().map(|(task, it)| (*task, it.ports.as_slice(), it.firewalled.as_slice()))
    }

    /// The containers that must get no traffic.
    pub const fn excluded(&self) -> &BTreeSet<ObjectId> {
        &self.excluded
    }

    /// The directories of secrets and configs.
    pub fn directories(&self) -> impl Iterator<Item = &Path> {
        self.reservations.values().filter_map(|reservation| reservation.files.as_deref())
    }

    pub fn is_idle(&self) -> bool {
        self.reservations.is_empty()
    }

    pub fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.api.values().map(ApiSocket::listener)
    }

    fn reserve(
        &mut self,
        id: ObjectId,
        needs: &Needs,
        settings: &ShimSettings,
        ports: &mut TaskPorts,
    ) -> io::Result<Reservation> {
        let files = (!needs.files.is_empty()).then(directories::choose_on_tmpfs).transpose()?;
        let ports = ports.assign(&needs.ports, &needs.former_ports, &settings.task_ports, monotonic())?;
        let reservation = Reservation { ports, files, api: needs.api.clone(), firewalled: needs.firewalled.clone() };
        self.reservations.insert(id, reservation.clone());
        // First, so that no secret is ever without a record.
        let saved = Saved { version: VERSION, origin: self.origin.clone(), reservation: reservation.clone() };
        fs::create_dir_all(self.layout.containers())
            .and_then(|()| fs::write(self.layout.container(id), serde_json::to_vec(&saved)?))
            .context("cannot write the task's record")?;
        if let Some(dir) = &reservation.files {
            write_files(dir, &needs.files)?;
        }
        if let Some(target) = &needs.api {
            self.serve_api(target, &mut Vec::new())?;
        }
        Ok(reservation)
    }

    fn serve_api(&mut self, target: &ApiTarget, inherited: &mut Vec<OwnedFd>) -> io::Result<()> {
        if let btree_map::Entry::Vacant(entry) = self.api.entry(target.access()) {
            let opened = ApiSocket::open(&self.layout, target, self.api_shares.clone(), inherited);
            entry.insert(opened.context("cannot serve docker.sock")?);
        }
        Ok(())
    }

    fn release(&mut self, id: ObjectId, ports: &mut TaskPorts) {
        self.excluded.remove(&id);
        self.drains.remove(&id);
        let Some(reservation) = self.reservations.remove(&id) else { return };
        ports.release(&reservation.ports, monotonic());
        if let Some(dir) = &reservation.files {
            directories::remove_files(dir);
        }
        // A file that stays is released again by the next shim.
        let _ = fs::remove_file(self.layout.container(id));
        let mut others = self.reservations.values().filter_map(|other| other.api.as_ref());
        if let Some(access) = reservation.api.as_ref().map(ApiTarget::access)
            && others.all(|other| other.access() != access)
            && let Some(socket) = self.api.remove(&access)
        {
            socket.close();
        }
    }

    fn poll_drained(&mut self, id: ObjectId, process: &ContainerProcess) -> io::Result<bool> {
        let now = monotonic();
        if let btree_map::Entry::Vacant(entry) = self.drains.entry(id) {
            let namespace = File::open(format!("/proc/{}/ns/net", process.pid)).ok();
            let namespace = match namespace {
                Some(namespace) if is_in_container(process) => namespace,
                _ => bail!("its process is out of reach"),
            };
            entry.insert((now, ConnectionScanner::of_namespace(namespace)));
        }
        Ok(self.drains.get_mut(&id).is_some_and(|(since, scanner)| scanner.poll_all_closed(*since, now)))
    }
}

/// The ports of the node that the shim of a data directory has given to tasks, by its files.
pub fn assigned_ports(data_dir: &Path) -> BTreeSet<u16> {
    let layout = Layout::of(data_dir);
    let reserved = layout
        .container_ids()
        .into_iter()
        .filter_map(|id| Saved::load(&layout, id))
        .flat_map(|it| it.reservation.ports);
    let records = layout.task_ids().into_iter().flatten().filter_map(|id| Record::load(&layout.task(id)));
    let of_tasks = records.filter(|it| !it.status.state.is_terminal()).flat_map(|it| it.status.ports);
    reserved.chain(of_tasks).filter_map(|port| port.published_port.try_into().ok()).collect()
}

/// Returns the directory with the secrets and configs of a container, if it has any.
pub fn files_of(layout: &Layout, task: ObjectId) -> Option<PathBuf> {
    Saved::load(layout, task)?.reservation.files
}

fn is_in_container(process: &ContainerProcess) -> bool {
    let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).unwrap_or_default();
    !process.container_id.is_empty() && cgroups.contains(&process.container_id)
}

fn write_files(dir: &Path, files: &[FileSpec]) -> io::Result<()> {
    let created = DirBuilder::new().mode(0o700).create(dir);
    created.context(format!("cannot create {}", dir.display()))?;
    if files.iter().any(|file| file.is_archive || file.target.mode & 0o111 != 0) {
        directories::allow_execution(dir);
    }
    files.iter().enumerate().try_for_each(|(index, file)| {
        let write = if file.is_archive { archive::unpack } else { write_file };
        write(&dir.join(index.to_string()), file).context(format!("cannot write {:?} with its owner", file.target.name))
    })
}

fn write_file(path: &Path, FileSpec { target, data, .. }: &FileSpec) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(&data.0)?;
    file.set_permissions(Permissions::from_mode(target.mode & 0o777))?;
    // Root in a container is the shim's own user, also with a rootless engine.
    let id = |text: &str| text.parse().ok().filter(|id| *id != 0);
    fchown(&file, id(&target.uid), id(&target.gid))
}

const VERSION: u32 = 1;
