//! Powers machines on and off.
//!
//! A machine is a process with its own network, mounts, processes and host name. All that it has ends with that process, as in a
//! power cut. The host gets no mount.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use ipnet::Ipv4Net;
use rustix::mount::{MountFlags, mount, mount_bind, mount_bind_recursive, mount_move};
use rustix::process::{WaitOptions, wait};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use signal_hook::consts::SIGCHLD;
use signal_hook::iterator::Signals;

use super::cluster::{Done, OrFail as _, link_end, read_line};
use super::host::{GATEWAY, mac};
use super::node::Node;
use super::processes::{in_parallel, kill_and_wait};
use skep_base::sys::error::Context as _;
use skep_base::types::workload::volumes::paths::MANAGED_ROOT;
use skep_deploy::command::context::SEPARATE_DATA_FILE;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::{Ui, Written};
use skep_transport::links;
use skep_worker::linux::net::in_namespace;
use skep_worker::linux::spawn;
use skep_worker::network::sandbox::requests::{End, Hop, Requests, index_of};

/// Starts a node's machine, and returns false if it runs already. Its link comes up last, so a machine without that is left from an
/// interrupted start.
pub fn power_on(node: &Node<'_>, prepare: impl FnOnce() -> Done) -> Done<bool> {
    let failed = format!("cannot create the machine {}", node.name);
    let is_linked = links::list().or_fail(&failed)?.iter().any(|link| link.ifname == node.link() && link.is_up);
    if is_linked && let Some(pid) = node.machine_pid() {
        mount_name_servers(node, pid)?;
        return Ok(false);
    }
    power_off(node)?;
    let pid = start_first_process(node).or_fail(&failed)?;
    mount_name_servers(node, pid)?;
    add_link(node, pid).or_fail(&failed)?;
    prepare()?;
    let set_up = || Requests::open()?.set_up(index_of(&node.link())?, Some(index_of(&node.cluster.bridge())?));
    set_up().or_fail(&failed)?;
    Ok(true)
}

/// The link goes first, or the kernel would close the machine's connections, which a power cut does not.
pub fn power_off(node: &Node<'_>) -> Done {
    if let Ok(link) = index_of(&node.link()) {
        let _ = Requests::open().and_then(|requests| requests.delete(link));
    }
    // The kernel ends all other processes of the machine before its first.
    if let Some(pid) = node.machine_pid() {
        kill_and_wait(node.cluster, pid)?;
    }
    let _ = fs::remove_file(node.file("frozen"));
    // Cgroups belong to the host, and would outlast the machine.
    let tasks = fs::read_dir(node.file("data/shim/tasks")).into_iter().flatten().flatten();
    let prefixes: Vec<String> = tasks.map(|task| format!("skep-task-{}", task.file_name().display())).collect();
    if !prefixes.is_empty() {
        remove_cgroups(Path::new("/sys/fs/cgroup"), &prefixes);
    }
    Ok(())
}

/// Returns a command that runs `program` in the machine whose first process is `pid`.
pub fn command(node: &Node<'_>, pid: i32, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = node.cluster.command("nsenter");
    command.args(["--target", &pid.to_string(), "--net", "--mount", "--uts", "--ipc", "--pid"]).arg(program);
    command
}

/// Does `work` in the network of the machine whose first process is `pid`.
pub fn in_network<T: Send>(pid: i32, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    in_namespace(&namespace(pid, "net"), work)
}

/// Opens one connection between two machines that are on.
pub fn try_connection(from: &Node<'_>, to: &Node<'_>) -> io::Result<()> {
    let pid_of = |node: &Node<'_>| node.machine_pid().context("its machine is off");
    let address = to.address();
    let listener = in_network(pid_of(to)?, || TcpListener::bind(SocketAddr::from((address, 0))))?;
    let address = listener.local_addr()?;
    in_network(pid_of(from)?, || TcpStream::connect_timeout(&address, CONNECT_TIME)).map(drop)
}

/// Furnishes the new machine of the node in `dir`, and then reaps its orphans. It returns only if that fails.
pub fn be_first_process(dir: &Path, ui: &Ui) -> Failure {
    let run = || {
        let lock = File::create(dir.join("machine")).or_fail("cannot create the machine's lock")?;
        lock.lock().or_fail("cannot take the machine's lock")?;
        furnish(dir).or_fail("cannot furnish the machine")?;
        let mut signals = Signals::new([SIGCHLD]).or_fail("cannot watch the machine's processes")?;
        // Without a reader, `up` was interrupted, and a `down` may have looked for this machine too early.
        ui.bytes(b"ready\n")?;
        if matches!(ui.flush()?, Written::Closed) {
            return Ok(());
        }
        for _ in signals.forever() {
            while matches!(wait(WaitOptions::NOHANG), Ok(Some(_))) {}
        }
        Ok(())
    };
    run().err().unwrap_or_else(|| Failure::internal("the command that has started this machine has gone"))
}

fn start_first_process(node: &Node<'_>) -> io::Result<i32> {
    let log = node.file("machine.log");
    let mut command = node.cluster.command("setsid");
    command.args(["--fork", "unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--mount-proc"]);
    command.args(["--propagation", "slave"]).arg(&node.cluster.own_binary).args(["local", "machine"]);
    command.arg(node.cluster.dir.join(&node.name)).current_dir("/").stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.stderr(File::create(&log)?).spawn().context("cannot run setsid")?;
    let output = child.stdout.take().expect("it is piped");
    child.wait()?;
    let is_ready = BufReader::new(output).read_line(&mut String::new())? > 0;
    let pid = if is_ready { node.machine_pid() } else { None };
    pid.context(read_line(&log).unwrap_or_else(|| "its first process has ended".to_owned()))
}

/// Runs in a new machine.
fn furnish(dir: &Path) -> io::Result<()> {
    let cluster_dir = dir.parent().context("the node has no cluster")?;
    rustix::system::sethostname(dir.file_name().unwrap_or_default().as_encoded_bytes())?;

    // Nodes keep network namespaces and sockets in /run, and must not find the host's engine or systemd there.
    let run = dir.join("run");
    fs::create_dir_all(&run)?;
    mount("tmpfs", &run, "tmpfs", MountFlags::empty(), c"mode=755").context("cannot mount /run")?;
    for kept in ["/run/current-system", "/run/media", "/run/user"].map(Path::new).into_iter().chain([cluster_dir]) {
        if let Ok(below) = kept.strip_prefix("/run")
            && kept.is_dir()
        {
            fs::create_dir_all(run.join(below))?;
            mount_bind_recursive(kept, run.join(below))?;
        }
    }
    mount_move(&run, "/run")?;

    // A node learns from this id that its machine has booted.
    fs::write("/run/boot_id", fs::read("/proc/sys/kernel/random/uuid")?)?;
    mount_bind("/run/boot_id", "/proc/sys/kernel/random/boot_id")?;

    if cluster_dir.join("cluster.d").join(SEPARATE_DATA_FILE).exists() {
        fs::create_dir_all(dir.join("srv"))?;
        mount_bind(dir.join("srv"), MANAGED_ROOT).context(format!("cannot mount {MANAGED_ROOT}"))?;
    }
    Ok(())
}

/// The link stays down on the host's side.
fn add_link(node: &Node<'_>, pid: i32) -> io::Result<()> {
    let address = node.address();
    let gateway = node.cluster.address(GATEWAY).context("the cluster has no subnet")?;
    let outer = End { name: &node.link(), mac: None, mtu: MTU };
    let inner = End { name: INNER_LINK, mac: Some(mac(address)), mtu: MTU };
    Requests::open()?.add_pair(&outer, &inner, File::open(namespace(pid, "net"))?.as_fd())?;
    in_network(pid, || {
        let requests = Requests::open()?;
        let link = index_of(INNER_LINK)?;
        requests.set_up(index_of("lo")?, None)?;
        requests.add_address(link, Ipv4Net::new_assert(address, 24))?;
        requests.set_up(link, None)?;
        requests.add_route(Ipv4Net::default(), Hop::Router(link, gateway))
    })
}

/// The mount is lost whenever the host replaces its own file, as VPN clients do.
fn mount_name_servers(node: &Node<'_>, pid: i32) -> Done {
    let own = node.cluster.setting("resolv.conf");
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let mount = || -> io::Result<()> {
        let mounts = File::open(namespace(pid, "mnt"))?;
        // Only a thread with a root directory of its own may enter another mount namespace.
        spawn::unshare_mounts()?;
        move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
        let target = Path::new("/etc/resolv.conf");
        if identity(target) == identity(&own) {
            return Ok(());
        }
        // The host's file may be a link into /run.
        if !target.exists() {
            let missing = link_end(target);
            fs::create_dir_all(missing.parent().unwrap_or(target))?;
            File::create(missing)?;
        }
        Ok(mount_bind(&own, target)?)
    };
    // The thread ends with the work, and takes its namespaces with it.
    in_parallel(&[()], |()| mount().or_fail(&format!("cannot give {} its name servers", node.name))).map(drop)
}

/// Removes the cgroups whose names begin with one of the `prefixes`, with all below them.
fn remove_cgroups(dir: &Path, prefixes: &[String]) {
    let children = fs::read_dir(dir).into_iter().flatten().flatten();
    for child in children.filter(|child| child.file_type().is_ok_and(|kind| kind.is_dir())) {
        let name = child.file_name().to_string_lossy().into_owned();
        if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            remove_cgroups(&child.path(), &[String::new()]);
            let _ = fs::remove_dir(child.path());
        } else {
            remove_cgroups(&child.path(), prefixes);
        }
    }
}

pub fn namespace(pid: i32, kind: &str) -> PathBuf {
    format!("/proc/{pid}/ns/{kind}").into()
}

pub const INNER_LINK: &str = "eth0";
const MTU: u32 = 1500;
/// A lost ARP request is repeated after a second.
const CONNECT_TIME: Duration = Duration::from_secs(3);
