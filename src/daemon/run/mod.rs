//! `skep run`: everything around the node. Flags, logger, signals, and the service manager.

pub mod founders;

use std::io::{self, IsTerminal as _, Read as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level};

use super::lifecycle::{Daemon, Stopped};
use super::notify::Notify;
use super::{advertise, logger};
use crate::setup::run_args::RunArgs;
use skep_base::pki::JoinToken;
use skep_base::sys::files::{self, RealDisk};
use skep_base::sys::limits::{allow_open_files, forbid_core_dumps};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, Receiver, Sender, bounded};
use skep_base::sys::signal::is_ignored;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::object::{Profile, Sensitive};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::data_dir;
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::ui::Ui;
use skep_deploy::command::{address, unlock_key};
use skep_node::Config;

/// Runs a node until it is told to stop or stops by itself.
pub fn run(
    common: &Common,
    args: &RunArgs,
    ui: &Ui,
    start: impl FnOnce(Config, &mut dyn FnMut(&str)) -> Result<Arc<dyn Daemon>, Failure>,
) -> Ended {
    logger::install(args.log.into());
    let config = config(common, args, ui)?;
    forbid_core_dumps();
    let allowed = allow_open_files(OPEN_FILES);
    debug!("{allowed} files and connections may be open at a time");
    let (events, inbox) = bounded(8, Gauge::default());
    let signals = Signals::install(&events)?;
    let notify = Notify::from_environment(|name| std::env::var_os(name));
    let told = AtomicBool::new(false);
    // What waits for a person has started as far as it can: `systemctl start` must not wait for one, nor may the boot that it
    // is a part of.
    let mut while_waiting = |what: &str| {
        if !told.swap(true, Ordering::Relaxed) {
            notify.ready(what);
        }
    };
    let dir = config.data_dir.clone();
    let daemon = alive_during(&notify, &told, || start(config, &mut while_waiting))?;
    // Whatever ended the process before, this one runs.
    let _ = std::fs::remove_file(dir.join(STOPPED_FILE));
    signals.running();
    serve(&daemon, &dir, &notify, events, &inbox)
}

/// Tells the service manager that all is well until a start has ended: from the moment that a locked manager is ready the
/// watchdog counts, and nothing is wrong with waiting for a person, nor with a log that takes long to replay then.
fn alive_during<T>(
    notify: &Notify,
    is_ready: &AtomicBool,
    start: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let Some(interval) = notify.interval() else { return start() };
    let (starting, ended) = bounded::<()>(1, Gauge::default());
    std::thread::scope(|scope| {
        let ping = move || {
            while matches!(ended.recv_until(monotonic() + interval), Received::TimedOut) {
                if is_ready.load(Ordering::Relaxed) {
                    notify.alive();
                }
            }
        };
        std::thread::Builder::new()
            .name("starting".to_owned())
            .spawn_scoped(scope, ping)
            .map_err(|error| Failure::internal(format!("cannot start a thread: {error}")))?;
        let started = start();
        drop(starting);
        if is_ready.load(Ordering::Relaxed) {
            notify.alive();
        }
        started
    })
}

/// Connections, mostly: what the sessions of all workers that a manager takes need, and watchers besides.
const OPEN_FILES: u64 = 65_536;

/// What the main thread waits for.
#[derive(Debug)]
enum Event {
    /// A first SIGTERM, SIGINT or SIGHUP.
    Signal,
    /// The node has stopped, asked or not.
    Stopped(Stopped),
}

/// Keeps the service manager informed until the node has stopped.
fn serve(
    daemon: &Arc<dyn Daemon>,
    dir: &Path,
    notify: &Notify,
    events: Sender<Event>,
    inbox: &Receiver<Event>,
) -> Ended {
    let waiter = daemon.clone();
    let ended = events.clone();
    spawn("wait", move || {
        let stopped = waiter.wait();
        let _ = ended.try_send(Event::Stopped(stopped));
    })?;
    let listening = match daemon.listen_addr() {
        addr if addr.port() == 0 => "running as a worker: `skep status` shows its manager".to_owned(),
        addr => format!("listening on {addr}"),
    };
    info!("{listening}");
    notify.ready(&listening);

    let mut stopping: Option<Instant> = None;
    let mut next_ping = notify.interval().map(|interval| monotonic() + interval);
    loop {
        let deadline = [stopping, next_ping].into_iter().flatten().min().unwrap_or(monotonic() + IDLE);
        match inbox.recv_until(deadline) {
            Received::Item(Event::Signal) if stopping.is_none() => {
                info!("asked to stop: handing over and stopping within {} s", STOP_LIMIT.as_secs());
                notify.stopping("stopping");
                stopping = Some(monotonic() + STOP_LIMIT);
                let daemon = daemon.clone();
                spawn("stop", move || daemon.stop(STOP_LIMIT - STOP_MARGIN))?;
            }
            Received::Item(Event::Signal) => {}
            Received::Item(Event::Stopped(_)) if stopping.is_some() => return Ok(Exit::Done),
            Received::Item(Event::Stopped(stopped)) => {
                note(dir, &stopped);
                return ended_by_itself(stopped, notify);
            }
            Received::TimedOut | Received::Closed => {}
        }
        let now = monotonic();
        if stopping.is_some_and(|limit| now >= limit) {
            warn!(
                "still not stopped after {} s: exiting anyway; all acknowledged writes are on disk",
                STOP_LIMIT.as_secs()
            );
            return Ok(Exit::Done);
        }
        if let (Some(due), Some(interval)) = (next_ping, notify.interval())
            && now >= due
        {
            // Silence is the message when raft, the log or apply are stuck: the service manager restarts us.
            if daemon.progress() {
                notify.alive();
            } else {
                warn!(
                    "no progress for {} s: not sending the watchdog signal to the service manager",
                    interval.as_secs()
                );
            }
            next_ping = Some(now + interval);
        }
    }
}

/// In the data directory while no process runs: why the last one stopped by itself. Its members are `exit`, `reason` and
/// `hint`, for `skep doctor`.
pub const STOPPED_FILE: &str = "stopped.json";

/// Keeps why a manager stopped by itself: journals are rotated, and the next start would go as far.
fn note(dir: &Path, stopped: &Stopped) {
    if stopped.exit == Exit::Done {
        return;
    }
    let Stopped { reason, hint, exit } = stopped;
    let text = serde_json::json!({ "exit": *exit as u8, "reason": reason, "hint": hint }).to_string();
    if let Err(error) = files::replace(&RealDisk, &dir.join(STOPPED_FILE), text.as_bytes()) {
        warn!("cannot write {}: {error}", dir.join(STOPPED_FILE).display());
    }
}

fn ended_by_itself(stopped: Stopped, notify: &Notify) -> Ended {
    notify.stopping(&stopped.reason);
    if stopped.exit == Exit::Done {
        info!("{}", stopped.reason);
        return Ok(Exit::Done);
    }
    let mut failure = match stopped.exit {
        Exit::Damaged => Failure::damaged(stopped.reason),
        _ => Failure::internal(stopped.reason),
    };
    if stopped.exit == Exit::Refused {
        failure.code = skep_base::types::Code::FailedPrecondition.name();
    }
    failure.exit = stopped.exit;
    Err(failure.with_hint(stopped.hint).while_attempting(|| "the daemon has stopped".to_owned()))
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<thread::Thread, Failure> {
    thread::spawn(name, body).map_err(|error| Failure::internal(format!("cannot start a thread: {error}")))
}

/// SIGTERM, SIGINT, and on a terminal SIGHUP unless `nohup` or a shell has it ignored: the first one asks, the second one
/// ends the process. Before the node runs there is nobody to ask, and the first one ends it.
struct Signals {
    starting: Arc<AtomicBool>,
}

impl Signals {
    fn install(events: &Sender<Event>) -> Result<Self, Failure> {
        let starting = Arc::new(AtomicBool::new(true));
        let asked = Arc::new(AtomicBool::new(false));
        let register = || -> io::Result<UnixStream> {
            let (reader, writer) = UnixStream::pair()?;
            let mut hangup = (!is_ignored(SIGHUP)).then_some(SIGHUP);
            if let Some(signal) = hangup.take_if(|_| !has_terminal()) {
                // It comes from log rotation or a reload. Child processes would inherit SIG_IGN, but not a handler.
                flag::register(signal, Arc::default())?;
            }
            for signal in [SIGTERM, SIGINT].into_iter().chain(hangup) {
                // Handlers run in this order.
                flag::register_conditional_shutdown(signal, i32::from(Exit::Done as u8), starting.clone())?;
                flag::register_conditional_shutdown(signal, i32::from(Exit::Internal as u8), asked.clone())?;
                flag::register(signal, asked.clone())?;
                low_level::pipe::register(signal, writer.try_clone()?)?;
            }
            Ok(reader)
        };
        let mut reader =
            register().map_err(|error| Failure::internal(format!("cannot install signal handlers: {error}")))?;
        let events = events.clone();
        spawn("signals", move || {
            let mut byte = [0; 1];
            while reader.read_exact(&mut byte).is_ok() {
                let _ = events.try_send(Event::Signal);
            }
        })?;
        Ok(Self { starting })
    }

    /// The node runs: from now on the first signal asks it to stop.
    fn running(&self) {
        self.starting.store(false, Ordering::SeqCst);
    }
}

fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// The flags, checked.
fn config(common: &Common, args: &RunArgs, ui: &Ui) -> Result<Config, Failure> {
    let socket = match common.socket.as_slice() {
        [] => None,
        [socket] => Some(socket.clone()),
        _ => return Err(Failure::usage("--socket is given several times")),
    };
    let complete = |flag, text: &String, port| address::complete(flag, text, port, ui);
    let optional = |flag, text: &Option<String>, port| text.as_ref().map(|text| complete(flag, text, port)).transpose();
    let default_port = Some(address::DEFAULT_PORT);
    let listen = complete("--listen", &args.listen, default_port)?;
    let advertised = optional("--advertise", &args.advertise, address::port(&listen))?;
    let join = optional("--join", &args.join, default_port)?;
    let http = optional("--http", &args.http, None)?;
    let peers = args.peer.iter().map(|peer| complete("--peer", peer, default_port)).collect::<Result<_, _>>()?;
    let data_dir = data_dir(common)?;
    if let Some(descriptor) = args.unlock.unlock_key_fd {
        // Child processes must not inherit the descriptor, even if the key is not needed. A bad one fails when it is read.
        let _ = skep_base::sys::descriptor::duplicate_descriptor(descriptor);
    }
    let unlock_key = if skep_node::is_locked(&data_dir) { unlock_key::given(&args.unlock)? } else { None };
    // The same command line starts and restarts a node: one that is part of a swarm needs no token, so that a token file
    // that was removed after the first start, or standard input, must not be read again.
    let environment = std::env::var("SKEP_TOKEN").ok();
    let token = if skep_node::is_member(&data_dir) {
        if let Some(warning) = foreign_token(args, environment, &data_dir) {
            ui.warn(&warning);
        }
        None
    } else {
        token(args, environment)?
    };
    if token.is_some() && join.is_none() && !args.existing && !data_dir.join("node.json").exists() {
        let warning = format!(
            "the join token is ignored without --join, and this node creates a new swarm; to join one instead, stop it, \
             run `skep shim --stop --data-dir {0}`, move {0} away (keep it: it holds the node's volumes) and add \
             --join HOST:PORT",
            data_dir.display()
        );
        ui.warn(&warning);
    }
    if let Some(warning) = ignored_profile(args.profile.into(), join.is_some(), &data_dir) {
        ui.warn(warning);
    }
    if let (Some(advertised), Some(join), false) = (&advertised, &join, skep_node::is_member(&data_dir)) {
        advertise::check_reachable(advertised, join, advertise::interfaces)?;
    }
    let first = skep_node::first_advertised(&data_dir);
    let chosen = advertise::choose(&listen, advertised.as_deref(), first.as_deref(), || match &first {
        Some(first) => {
            let join = skep_node::joined_through(&data_dir);
            advertise::later_candidates(ui, monotonic() + NETWORK_PATIENCE, first, &listen, join.as_deref())
        }
        None if !args.founders.is_empty() => Vec::new(),
        // A member has had another address, which may not be that of a route.
        None if skep_node::is_member(&data_dir) => advertise::without_local_links(advertise::interfaces(), None),
        None => advertise::first_candidates(&listen, join.as_deref()),
    });
    let is_founder = !args.founders.is_empty() && advertised.is_none();
    let advertise = match chosen {
        // An empty founder learns its address from the list. One that is listed by name keeps that name.
        _ if is_founder && first.as_ref().is_none_or(|first| first.parse::<SocketAddr>().is_err()) => first,
        // It listens nowhere.
        Err(_) if skep_node::is_worker(&data_dir) => first,
        chosen => chosen?,
    };
    Ok(Config {
        data_dir,
        listen,
        advertise,
        join,
        token,
        peers,
        existing: args.existing,
        socket,
        socket_group: args.socket_group.clone(),
        http,
        profile: args.profile.into(),
        name: args.name.as_deref().map(clean),
        unlock_key,
    })
}

/// The join token: a flag wins over the environment.
pub fn token(args: &RunArgs, environment: Option<String>) -> Result<Option<Sensitive>, Failure> {
    let token = match (&args.token, &args.token_file) {
        (Some(token), _) => token.clone(),
        (None, Some(path)) => Sensitive(read_token(path)?.into_bytes()),
        (None, None) => match environment {
            Some(token) if !token.is_empty() => Sensitive(token.into_bytes()),
            _ => return Ok(None),
        },
    };
    Ok(Some(Sensitive(token.0.trim_ascii().to_vec())))
}

fn read_token(path: &Path) -> Result<String, Failure> {
    let hint = "on a manager, `skep token show --role worker` prints a token alone, and so does `--role manager`";
    // A token has 85 characters; a file that is much longer is another file.
    let data = skep_deploy::command::context::read_data(path, 4096).map(Sensitive);
    let data = data.map_err(|failure| if failure.exit == Exit::Refused { failure.with_hint(hint) } else { failure })?;
    skep_base::text::token(&data.0)
        .map(|token| token.to_string())
        .map_err(|why| Failure::usage(format!("{} holds no join token: {why}", path.display())).with_hint(hint))
}

/// The warning for a `--profile` that comes too late, or at a node that does not create the swarm.
fn ignored_profile(profile: Profile, joins: bool, dir: &Path) -> Option<&'static str> {
    let file = std::fs::read(dir.join("node.json")).ok();
    match file.and_then(|bytes| serde_json::from_slice::<serde_json::Value>(&bytes).ok()) {
        // The default cannot be told from a flag.
        _ if profile == Profile::Lan => None,
        Some(file) => (file["profile"] != serde_json::json!(profile))
            .then_some("--profile has no effect: the node keeps the profile of its first start"),
        None => joins.then_some("--profile sets no timeouts with --join: the swarm's first manager has set them"),
    }
}

/// The warning for a member that is given a token of another swarm. It is no error: a root rotation outdates the token in
/// a command line that has to go on working.
fn foreign_token(args: &RunArgs, environment: Option<String>, dir: &Path) -> Option<String> {
    // Standard input or a pipe could block.
    if args.token_file.as_ref().is_some_and(|path| path == Path::new("-") || !path.is_file()) {
        return None;
    }
    let token = token(args, environment).ok()??;
    is_foreign(&token, dir).then(|| {
        format!(
            "the join token is not for this node's swarm, or is older than its root certificate; the node stays in its \
             swarm; to join another, stop it, run `skep shim --stop --data-dir {0}` and move {0} away first (keep \
             it: it holds the node's volumes)",
            dir.display()
        )
    })
}

/// Whether a token is not for the root certificate that the node in `dir` trusts.
pub fn is_foreign(token: &Sensitive, dir: &Path) -> bool {
    let token = std::str::from_utf8(&token.0).ok().and_then(|text| text.parse::<JoinToken>().ok());
    std::fs::read_to_string(dir.join("pki/root.crt"))
        .is_ok_and(|root| token.is_none_or(|token| token.verify_root(&root).is_err()))
}

/// A start at boot may come before the network: a member waits so long for it, and then goes on with the address that it had.
const NETWORK_PATIENCE: Duration = Duration::from_secs(10);
/// A stop takes no longer.
const STOP_LIMIT: Duration = Duration::from_secs(5);
/// The node is given less, so that the process has ended when the limit is up.
const STOP_MARGIN: Duration = Duration::from_millis(500);
/// Without anything to do the main thread still looks around.
const IDLE: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests;
