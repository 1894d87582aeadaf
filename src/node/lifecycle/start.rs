//! Starts a node from its data directory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::locked;
use super::role_loop::{self, ActiveRole, Shared};
use super::rolled_back::Unfit;
use super::worker::{Worker, reachable_host};
use crate::common::changes::Changes;
use crate::common::description::describe;
use crate::common::error::internal;
use crate::common::exposure;
use crate::common::founders::Founders;
use crate::common::sockets::{self, Sockets, Standing};
use crate::common::startup_server::{Joiner, Progress, StartupServer};
use crate::common::task_host::TaskHost;
use crate::common::{Config, Options, StartError, StartFailure};
use crate::context::NodeContext;
use crate::datadir::bootstrap;
use crate::datadir::keys::{KeyStore, unseal};
use crate::datadir::managers;
use crate::datadir::open::{Opened, has_log, make_room, node_keys, read_keys, reopen};
use crate::datadir::{DataDir, NodeFile, Phase};
use crate::founders::{self, Outcome};
use crate::join;
use crate::manager::assemble::Starter;
use crate::own_address::OwnAddress;
use skep_base::pki::{self, Keyring, UnlockKey};
use skep_base::sys::metrics::Metrics;
use skep_base::sys::thread::Thread;
use skep_base::sys::time::{distrust_before, set_floor, wall_ms};
use skep_base::types::founding::LogDefect;
use skep_base::types::object::Profile;
use skep_base::types::workload::addresses::DEFAULT_TASK_PORTS;
use skep_base::types::{ClusterId, NodeId, Role, Timestamp};
use skep_consensus::raft::Timing;
use skep_transport::net::requests::is_unreachable_joiner;
use skep_worker::agent::SharedIdentity;
use skep_worker::linux::invocation::{self, Invocation};
use skep_worker::tasks::{BootAlone, StartTasks};

/// Fails in a process that was started as a shim or a helper. Its program has ignored that and run its usual `main`. A node
/// here would execute the program again, and so on without end.
pub fn refuse_in_helper() -> Result<(), StartError> {
    match Invocation::parse(&invocation::own_arguments()) {
        Some(_) => Err(StartError::refused(
            "cannot start a node",
            "this process was started as the shim or a helper of another node",
            "call `skep::run_helper_if_asked()` first in `main`",
        )),
        None => Ok(()),
    }
}

/// What a node shares with its handle, which exists before the node has started.
#[derive(Clone, Debug, Default)]
pub struct Monitors {
    pub progress: Progress,
    pub changes: Arc<Changes>,
    pub metrics: Metrics,
}

/// Starts a node. While the node waits for its unlock key or for approval, `while_waiting` is called with a status
/// message, at once and then every few seconds. Without `while_waiting`, a locked directory is refused.
///
/// An empty founder waits for the others, until its progress is cancelled.
pub fn start(
    config: Config,
    options: Options,
    start_tasks: Option<StartTasks>,
    monitors: &Monitors,
    mut while_waiting: Option<&mut dyn FnMut(&str)>,
) -> Result<(Arc<Shared>, Thread), StartError> {
    if options.founders.is_none() {
        return attempt(config, options, start_tasks, monitors, while_waiting, &mut false);
    }
    let mut was_admitted = false;
    loop {
        let while_waiting = while_waiting.as_mut().map(|tell| &mut **tell as _);
        match attempt(config.clone(), options.clone(), start_tasks, monitors, while_waiting, &mut was_admitted) {
            // The manager may have lost its power during the join. Nobody is there to start this box again.
            Err(error) if was_admitted && may_pass(&error) && monitors.progress.sleep(FOUNDER_PAUSE) => {
                warn!("{error}; asking the founders again");
            }
            started => return started,
        }
    }
}

/// Whether a join has failed for a reason that time or a mended link can end.
fn may_pass(error: &StartError) -> bool {
    error.failure == StartFailure::Unavailable || is_unreachable_joiner(&error.why)
}

/// The pause after a founder's failed join, in which the threads of that attempt release the directory and the port.
const FOUNDER_PAUSE: Duration = Duration::from_secs(3);

/// Sets `was_admitted` once an empty founder has got a token.
fn attempt(
    mut config: Config,
    options: Options,
    start_tasks: Option<StartTasks>,
    Monitors { progress, changes, metrics }: &Monitors,
    mut while_waiting: Option<&mut dyn FnMut(&str)>,
    was_admitted: &mut bool,
) -> Result<(Arc<Shared>, Thread), StartError> {
    refuse_in_helper()?;
    // Make the paths absolute, because a program that embeds the node may change its working directory.
    for path in [Some(&mut config.data_dir), config.socket.as_mut()].into_iter().flatten() {
        *path = std::path::absolute(&*path).map_err(internal)?;
    }
    let mut dir = DataDir::open(&config.data_dir)?;
    dir.has_small_log = options.has_small_log;
    let mut known = dir.read()?;
    if let Some(file) =
        known.as_mut().filter(|file| file.phase == Phase::Joining && !managers::remembered(&dir).is_empty())
    {
        // A promotion was interrupted. Restart as a worker, which learns whether the promotion still stands, and knows
        // more managers than the `--join` address.
        file.phase = Phase::Worker;
        if config.join.is_some() {
            file.join.clone_from(&config.join);
        }
    }
    if let Some(error) = known.as_ref().and_then(|file| must_not_vote(file, &dir)) {
        return Err(error);
    }
    if known.as_ref().is_some_and(|file| file.left && file.phase == Phase::Worker) {
        let hint = format!(
            "to join again, run `skep shim --stop --data-dir {0}`, move all files out of {0}, and give --join and a token",
            dir.path().display()
        );
        return Err(StartError::refused(
            format!("cannot start from {}", dir.path().display()),
            "this node left the swarm",
            hint,
        ));
    }
    if options.founders.is_some()
        && known.take_if(|file| matches!(file.phase, Phase::Founding | Phase::Joining)).is_some()
    {
        // The box has never been a member, so it has acknowledged nothing. The swarm that it was joining may be gone.
        dir.forget_first_start()?;
    }
    if known.is_none() {
        check_new(&config, &dir)?;
    }
    let waits = while_waiting.is_some();
    let mut waiting = |what: &str| {
        if let Some(tell) = &mut while_waiting {
            tell(what);
        }
    };
    let standing = match known.as_ref().map(|file| file.phase) {
        Some(Phase::Worker) => Standing::Worker,
        Some(Phase::Member) => Standing::Manager,
        _ => Standing::Newcomer,
    };
    skep_worker::shim::reclaim_ports(&config.data_dir, &exposure::daemon_listeners(&config));
    let sockets = sockets::bind(&config, standing, dir.former_port())?;
    let (mut sockets, unlock) = match &known {
        Some(file) => locked::unlock(&config, &dir, file, sockets, waits.then_some(&mut waiting))?,
        None => (sockets, None),
    };
    if let (None, Some(founders)) = (&known, &options.founders) {
        meet_founders(founders, &mut config, &mut sockets, progress, &mut waiting)?;
        *was_admitted = config.join.is_some();
    }
    let mut file = match known {
        Some(file) => file,
        None => begin(&config, &dir)?,
    };
    let is_listed_by_name = file.advertise.as_ref().is_some_and(|address| address.parse::<SocketAddr>().is_err());
    if options.founders.is_some()
        && config.advertise.is_none()
        && (is_listed_by_name || sockets.is_advertise_unspecified())
    {
        // A founder keeps its entry in the list, by which a box with an empty disk finds the member that it replaces.
        config.advertise.clone_from(&file.advertise);
        sockets.advertise = file.advertise.clone().unwrap_or(sockets.advertise);
    }
    if matches!(file.phase, Phase::Member | Phase::Worker) && config.join.is_some() {
        info!("{} already belongs to a member of a swarm: --join and --token are ignored", dir.path().display());
    }
    if file.phase == Phase::Founding && config.join.is_some() {
        // Creating a swarm was interrupted, and the operator now wants to join one. The leftovers can be discarded.
        dir.wipe_unfinished()?;
        file.phase = Phase::Joining;
    }
    file.boot += 1;
    if let Some(listen) = &sockets.listen {
        dir.remember_port(sockets::chosen_port(&config, listen));
    }
    if file.advertise.is_none() {
        file.advertise.clone_from(&config.advertise);
    }
    let mut unfit = Unfit::of(&file);
    let opened = match file.phase {
        Phase::Founding => {
            let description = describe(config.name.as_deref());
            let bytes = dir.segment_bytes(file.profile);
            let founders = options.founders.as_ref().map_or(0, |founders| founders.addresses().len());
            let (keys, wal, recovery) =
                bootstrap::create_swarm(&dir, &mut file, description, &sockets.advertise, bytes, founders)?;
            dir.write(&file)?;
            info!("made a new swarm");
            Opened { keys, log: Some((wal, recovery)) }
        }
        Phase::Restoring => {
            let what = format!("cannot start from {}", dir.path().display());
            let hint = format!(
                "run the restore again: `skep backup restore FILE --data-dir {}`, or with --from in place of FILE",
                dir.path().display()
            );
            return Err(StartError::refused(what, "a restore of a backup into it did not finish", hint));
        }
        Phase::Joining => {
            let waiting = waits.then_some(&mut waiting as _);
            join_begin(&config, &options, &dir, &mut file, &sockets, progress, unlock.as_ref(), waiting)?
        }
        Phase::Member if unfit.is_some() => Opened { keys: node_keys(&dir, &file, unlock.as_ref())?, log: None },
        Phase::Member => {
            make_room(&dir);
            // Sync the new boot counter before any peer sees it.
            dir.write(&file)?;
            let can_mend = options.founders.is_some() && !managers::remembered(&dir).is_empty();
            match reopen(&dir, &file, unlock.as_ref()) {
                Err(error) if can_mend && error.failure == StartFailure::Damaged && file.lineage.is_some() => {
                    unfit = Some(Unfit { defect: LogDefect::Damaged, why: format!("{}: {}", error.what, error.why) });
                    // This fails again if the damage is in the keys, and not in the log.
                    Opened { keys: node_keys(&dir, &file, unlock.as_ref())?, log: None }
                }
                opened => opened?,
            }
        }
        Phase::Worker => {
            // Only a manager must persist its boot counter. A worker must start even on a full disk, so that it can
            // stop the task that fills the disk.
            if let Err(error) = dir.write(&file) {
                warn!("{}: {}; starting all the same", error.what, error.why);
            }
            let keys = node_keys(&dir, &file, unlock.as_ref())?;
            unseal(&keys.store, &dir, true)?;
            Opened { keys, log: None }
        }
    };
    let role = opened.keys.identity.identity().role;
    if role == Role::Worker && file.phase == Phase::Joining {
        // The node joined with a worker token.
        file.phase = Phase::Worker;
        dir.write(&file)?;
        info!("joined the swarm as a worker");
    }
    let own = SharedIdentity::new(opened.keys.identity.clone(), opened.keys.root_pem.clone());
    let clock_unset = correct_unset_clock(&own, managers::remembered_ms(&dir));
    let listen = sockets.listen.take();
    let site = options.site.clone();
    let founders = options.founders.clone();
    let witness = options.witness.clone().unwrap_or_default();
    let advertised = if options.is_advertise_guessed { None } else { config.advertise.as_deref() };
    let worker_host = reachable_host(advertised.unwrap_or(&config.listen));
    let address = OwnAddress::new(&config, options.is_advertise_guessed);
    let bound = exposure::with_bound_ports(&config, listen.as_ref(), sockets.http.as_ref());
    let boot_alone = options.boots_alone.then(|| boot_alone(&options, &opened.keys.store, file.profile));
    let tasks = TaskHost::start(&bound, options, start_tasks, boot_alone, file.phase == Phase::Worker, &own, metrics)
        .map_err(internal)?;
    let context = NodeContext {
        config,
        tasks,
        dir: Arc::new(dir),
        sockets,
        site,
        founders,
        witness,
        metrics: metrics.clone(),
        changes: changes.clone(),
        own,
        keys: opened.keys.clone(),
        progress: progress.clone(),
        clock_unset,
        worker_host,
        address,
        blocked_reason: Arc::default(),
    };
    // A member without a log was removed from the Raft group. It starts as a worker and asks the managers for its role.
    let takes_part = opened.log.is_some() || file.phase == Phase::Joining;
    let active_role = match listen {
        // The role loop asks the leader whether the node may go on as a worker.
        _ if unfit.is_some() => ActiveRole::Changing,
        Some(listen) if takes_part => {
            let advertise = context.sockets.advertise.clone();
            let manager = Starter::new(&context, file.clone(), listen, advertise, opened)?.run(file.join.as_slice())?;
            file = context.dir.read()?.unwrap_or(file);
            ActiveRole::Manager(Arc::new(manager))
        }
        _ => {
            retire_leftover_log(&context.dir, &file);
            ActiveRole::Worker(Arc::new(Worker::start(&context, &file, file.phase == Phase::Member)?))
        }
    };
    role_loop::begin(context, file, active_role, unfit).map_err(internal)
}

/// Waits until this empty box may create or join the founders' swarm, and completes `config` for that.
fn meet_founders(
    founders: &Founders,
    config: &mut Config,
    sockets: &mut Sockets,
    progress: &Progress,
    while_waiting: &mut dyn FnMut(&str),
) -> Result<(), StartError> {
    let listen = sockets.listen.as_ref().ok_or_else(|| internal("an empty founder has no listener"))?;
    let startup_server = open_startup_server(config, sockets, progress)?;
    progress.set_status_text("asking the founders".to_owned());
    let Outcome { own_address, join } = founders::wait(founders, listen, progress, while_waiting)?;
    drop(startup_server);
    (config.join, config.token) = join.unzip();
    if config.advertise.is_none() {
        sockets.advertise.clone_from(&own_address);
        config.advertise = Some(own_address);
    }
    Ok(())
}

/// Serves the control socket of a node that has no certificate yet.
fn open_startup_server(config: &Config, sockets: &Sockets, progress: &Progress) -> Result<StartupServer, StartError> {
    let joiner = Joiner {
        node_id: NodeId(0),
        cluster_id: ClusterId(0),
        hostname: describe(config.name.as_deref()).hostname,
        progress: progress.clone(),
    };
    StartupServer::open(&sockets.unix, sockets.of_group, sockets.http.as_ref(), joiner).map_err(internal)
}

/// Returns the key and the wait of a node that boots alone.
fn boot_alone(options: &Options, store: &KeyStore, profile: Profile) -> BootAlone {
    if store.file().lock.key.is_some() {
        warn!("this manager is locked, so after a boot --boot-alone resumes its tasks only once it is unlocked");
    }
    let keys = options.boot_key.clone().map_or_else(|| store.keyring(), |key| Keyring::new([key]));
    let timing = Timing::of(profile);
    let election_timeout = Duration::from_millis(timing.tick_ms * timing.election_ticks as u64);
    BootAlone { keys, wait: (2 * election_timeout).max(SHORTEST_BOOT_WAIT) }
}

/// Machines that get their power back together need some seconds to find each other.
const SHORTEST_BOOT_WAIT: Duration = Duration::from_secs(10);

/// Returns an error if a repair may have cut acknowledged writes off this member's log, so that it must not vote again.
fn must_not_vote(file: &NodeFile, dir: &DataDir) -> Option<StartError> {
    let cut = file.repaired.as_ref()?;
    let why = format!("its log was repaired ({cut}): a member that may have lost acknowledged writes must not vote");
    let hint = format!(
        "with a majority of the other managers alive: remove this member there unless it runs elsewhere (`skep node \
         rm --force NODE`), stop the node's tasks (`skep shim --stop --data-dir DIR`), move the directory aside \
         (keep it: it holds the node's volumes) and join again with `skep run --join`; without one: make it a swarm \
         of its own with `skep recover --data-dir {}`",
        dir.path().display()
    );
    Some(StartError::refused(format!("cannot start from {}", dir.path().display()), why, hint))
}

/// Detects an unset clock, as on a machine without a clock battery. If the clock is unset, makes the wall time continue
/// from the newest time that the node knows, and returns true.
///
/// Shortly after boot, the clock counts as unset if it is earlier than the start of the node's certificate. After a
/// longer uptime, the local clock may be right and the issuer's may have been ahead. The clock then counts as unset
/// only if it is earlier than the start of the swarm's root certificate.
fn correct_unset_clock(own: &SharedIdentity, known_ms: u64) -> bool {
    let identity = own.identity();
    let is_young = rustix::system::sysinfo().uptime < CLOCK_SET_UPTIME_S;
    let possible_ms = match is_young {
        true => identity.not_before_ms,
        false => {
            let roots = pki::root_facts(&own.roots()).unwrap_or_default();
            roots.iter().map(|root| root.not_before_ms).min().unwrap_or(0)
        }
    };
    let now_ms = wall_ms();
    if now_ms >= possible_ms {
        return false;
    }
    let signed_ms = (identity.not_before_ms + pki::BACKDATED_MS).min(identity.not_after_ms);
    let floor_ms = known_ms.max(signed_ms);
    warn!(
        "this machine's clock says {}, which cannot be right: counting from {} until the clock is set{}",
        Timestamp(now_ms),
        Timestamp(floor_ms),
        if is_young {
            "; if the clock is right, restart skep once the machine has been up for ten minutes"
        } else {
            ""
        }
    );
    distrust_before(possible_ms);
    set_floor(floor_ms);
    true
}

/// The uptime by which a machine with a time source has set its clock.
const CLOCK_SET_UPTIME_S: std::ffi::c_long = 600;

/// Moves aside a Raft log that a crash during demotion left on a worker.
fn retire_leftover_log(dir: &DataDir, file: &NodeFile) {
    if file.phase == Phase::Worker && has_log(dir) {
        match dir.retire(wall_ms()) {
            Ok(aside) => info!("the log was moved to {}", aside.display()),
            Err(error) => error!("the log could not be moved aside: {error}"),
        }
    }
}

fn check_new(config: &Config, dir: &DataDir) -> Result<(), StartError> {
    if config.existing {
        let what = format!("cannot start from {}", dir.path().display());
        let hint = "check that its disk is mounted; to join a swarm again, replace --existing with `--join HOST:PORT \
             --token-file FILE`; without either option, skep creates a new swarm";
        return Err(StartError::refused(what, "it is empty, and --existing was given", hint));
    }
    Ok(())
}

/// Writes the `node.json` of a new node. This must precede its keys and log.
fn begin(config: &Config, dir: &DataDir) -> Result<NodeFile, StartError> {
    let phase = if config.join.is_some() { Phase::Joining } else { Phase::Founding };
    let mut file = NodeFile::new(phase, config.profile);
    file.join.clone_from(&config.join);
    dir.mark_new()?;
    dir.write(&file)?;
    Ok(file)
}

#[expect(clippy::too_many_arguments, reason = "it is one step of `start`, whose values it shares")]
fn join_begin(
    config: &Config,
    options: &Options,
    dir: &DataDir,
    file: &mut NodeFile,
    sockets: &Sockets,
    progress: &Progress,
    unlock: Option<&UnlockKey>,
    while_waiting: Option<&mut dyn FnMut(&str)>,
) -> Result<Opened, StartError> {
    // The command line overrides the saved address: the operator may have corrected it.
    if config.join.is_some() {
        file.join.clone_from(&config.join);
    }
    dir.write(file)?;
    let keys = match read_keys(dir, file, unlock)? {
        Some(keys) => keys,
        None => {
            let addr = file.join.clone().unwrap_or_default();
            let mut description = describe(config.name.as_deref());
            if !options.executors.is_empty() {
                // The task ports tell the managers already now that the node will have traffic, which may need a tunnel.
                let ports = options.task_ports.clone().unwrap_or(DEFAULT_TASK_PORTS);
                description.update_facts(|facts| facts.task_ports = Some(ports));
            }
            progress.set_status_text(format!("starting to join {addr}"));
            let _startup_server = open_startup_server(config, sockets, progress)?;
            join::certificate(dir, file, &addr, config.token.as_ref(), description, progress, while_waiting)?
        }
    };
    Ok(Opened { keys, log: None })
}
