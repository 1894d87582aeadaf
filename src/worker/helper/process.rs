//! Starts a program beside a process task: as its user, in its cgroups, and with its variables, limits and directory.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, fchown};

use rustix::fs::{Mode, OFlags};
use rustix::process::Pid;
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};

use crate::linux::spawn::{Environment, spawn_attached};
use crate::linux::user::{Accounts, Credentials};
use crate::oci::exec::{Program, resize};
use crate::shim::Record;
use crate::shim::layout::Layout;
use skep_base::sys::error::Context as _;
use skep_base::types::ObjectId;
use skep_base::types::workload::stream::{ExecSpec, WindowSize};

pub fn start(task: ObjectId, record: &Record, spec: &ExecSpec) -> io::Result<Program> {
    let saved = record.environment(&Layout::current().task(task));
    let saved = saved.or_else(|| observe(record.process?.pid)).context("the task's environment cannot be read")?;
    let environment = with_changes(saved, spec)?;
    // By this directory a backup finds the session. It looks after it has noted its pause, and the session does the reverse.
    std::env::set_current_dir(Layout::current().task(task)).context("cannot find the task")?;
    Layout { root: "../..".into() }.freezer().wait_for(task);
    // What the program leaves behind comes to this process, which so can kill it.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).context("cannot start the program")?;
    let (ours, theirs) = spec.terminal.map_or_else(pipes, terminal).context("cannot create the program's output")?;
    // The program may open `/dev/stdout` anew. Without root it has this process's user, and owns them already.
    for end in &theirs {
        let _ = fchown(end, Some(environment.credentials.uid), None);
    }
    let pid = spawn_attached(&spec.argv, &environment, &record.cgroup, theirs)?;
    let (input, stdout, stderr) = ours;
    Ok(Program { pid: Pid::from_raw(pid).context("the program has no pid")?, input, stdout, stderr, mark: None })
}

fn with_changes(mut environment: Environment, spec: &ExecSpec) -> io::Result<Environment> {
    if !spec.user.is_empty() {
        let accounts = Accounts::load().with_user(&spec.user);
        environment.credentials = accounts.credentials(&spec.user, &[])?;
        let home = accounts.home(environment.credentials.uid).filter(|home| home.is_dir());
        environment.variables.extend(home.map(|home| ("HOME".to_owned(), home.to_string_lossy().into_owned())));
        // The task's own directory is closed to other users.
        let uid = environment.credentials.uid;
        let is_closed = |dir: fs::Metadata| uid != 0 && dir.uid() != uid && dir.mode() & 0o001 == 0;
        if spec.dir.is_empty() && fs::metadata(&environment.dir).is_ok_and(is_closed) {
            environment.dir = "/".into();
        }
    }
    if !spec.dir.is_empty() {
        environment.dir = environment.dir.join(&spec.dir);
    }
    if spec.terminal.is_some() {
        environment.variables.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
    }
    let pairs = spec.env.iter().filter_map(|entry| entry.split_once('='));
    environment.variables.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    Ok(environment)
}

/// For a task that version 0.1.0 has started, which kept no environment: what `/proc` shows of its main process.
fn observe(pid: i32) -> Option<Environment> {
    let read = |file| fs::read(format!("/proc/{pid}/{file}")).map(|it| String::from_utf8_lossy(&it).into_owned()).ok();
    let status = read("status")?;
    let variables = read("environ")?;
    let numbers = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        line.split_whitespace().map(|number| number.parse().ok()).collect::<Option<Vec<u32>>>()
    };
    let groups = numbers("Groups:")?;
    let groups = if rustix::process::geteuid().is_root() { Some(groups) } else { None };
    let pairs = variables.split('\0').filter_map(|entry| entry.split_once('='));
    Some(Environment {
        variables: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        dir: fs::read_link(format!("/proc/{pid}/cwd")).ok()?,
        credentials: Credentials { uid: *numbers("Uid:")?.first()?, gid: *numbers("Gid:")?.first()?, groups },
        no_new_privileges: numbers("NoNewPrivs:") == Some(vec![1]),
        ..Environment::default()
    })
}

/// This process's input, output and error of the program, and the program's own.
type Ends = ((File, File, Option<File>), [OwnedFd; 3]);

fn pipes() -> io::Result<Ends> {
    let input = io::pipe()?;
    let output = io::pipe()?;
    let error = io::pipe()?;
    let file = |end: OwnedFd| File::from(end);
    let ours = (file(input.1.into()), file(output.0.into()), Some(file(error.0.into())));
    Ok((ours, [input.0.into(), output.1.into(), error.1.into()]))
}

fn terminal(size: WindowSize) -> io::Result<Ends> {
    let master = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?);
    unlockpt(&master)?;
    resize(&master, size);
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let slave = rustix::fs::open(ptsname(&master, Vec::new())?.as_c_str(), flags, Mode::empty())?;
    Ok(((master.try_clone()?, master, None), [slave.try_clone()?, slave.try_clone()?, slave]))
}
