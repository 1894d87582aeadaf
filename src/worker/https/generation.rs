//! One process of HAProxy: how it starts, how it is changed while it runs, and how it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, BorrowedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::admin::{self, Admin, Loading};
use super::child::{self, Child, Launch};
use super::config::{self, KEEP_ALIVE_MS};
use super::idle::IdleWatch;
use super::keys::{Keys, Listing, PLACEHOLDER_HOST, placeholder};
use super::program::ProgramFile;
use super::protocol::Server;
use super::sites::{MAPS, RouteConfigs};
use super::table::Table;
use crate::linux::procfs::uptime_ms;
use skep_base::sys::error::Context as _;
use skep_base::types::workload::https::LONGEST_HOLD_MS;

/// One process of HAProxy.
pub struct Generation {
    /// The number in the names of the generation's files. A newer generation has a higher one.
    pub number: u64,
    pub child: Child,
    pub binding: Binding,
    pub state: GenerationState,
    /// The connection to the admin socket. A process that has been told to stop accepts no new admin connection.
    pub admin: Option<Admin>,
    /// The path of the admin socket.
    socket: PathBuf,
    /// The process's standard output and standard error. `None` if an earlier shim started the process.
    output: Option<File>,
}

/// The listeners and the network namespace of an HAProxy process. They are saved on disk, so that a new shim knows them
/// even after a crash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    #[serde(rename = "place")]
    pub dial_from: DialFrom,
    /// The addresses of the listeners, in the order of their descriptors.
    pub listeners: Vec<SocketAddr>,
}

/// The network namespace from which an HAProxy process connects to tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DialFrom {
    Host,
    /// The tunnel's namespace, identified by its inode.
    Namespace(u64),
    /// The tunnel's namespace cannot be entered, so the generation runs on the host and gets no servers.
    Nowhere,
}

/// The shim's knowledge of one HAProxy process. It survives an upgrade of the shim. Times are [`uptime_ms`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GenerationState {
    /// The binary and the configuration that the process was started with. `None` marks a process that must be
    /// replaced. That is so if its shim was killed, a command has failed, or it accepts no more connections.
    #[serde(rename = "frame")]
    pub fixed: Option<FixedConfig>,
    /// The backends and maps of the process. `None` if they are unknown, because the shim that started it was killed.
    pub table: Option<Table>,
    /// The certificates that are loaded, each with the name of its certificate store.
    listings: Vec<(Listing, String)>,
    /// The digest of the default certificate. `None` while the self-signed placeholder is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    default_digest: Option<String>,
    /// How many certificate stores were created at run time. The count makes their names unique.
    stores: u64,
    /// How many certificates were removed at run time. Each removal leaks memory in HAProxy.
    removals: usize,
    /// Whether a library of the process was replaced on disk. The next shim finds that out again.
    #[serde(skip)]
    pub has_old_library: bool,
    pub started_ms: u64,
    /// When the generation was told to stop.
    pub retired_ms: Option<u64>,
    /// When the generation is killed if it still runs.
    pub kill_ms: Option<u64>,
    /// The number of open client connections. The shim updates this number only while the process is stopping.
    pub connections: u64,
    /// Encryption was turned on or off after its start, so it cannot reach the addresses in the plan.
    pub has_other_addresses: bool,
    /// The switch of the encryption waits for its end.
    pub is_draining: bool,
    /// It is set if the process has a long idle timeout, or is draining.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_watch: Option<IdleWatch>,
}

/// The HAProxy binary, and the configuration that precedes the backends. A change of either needs a new process.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FixedConfig {
    pub program: ProgramFile,
    pub head: String,
}

/// What a new generation starts with.
pub struct Start<'a> {
    pub fixed: &'a FixedConfig,
    pub binding: &'a Binding,
    pub table: &'a Table,
    pub listings: &'a BTreeSet<Listing>,
    pub keys: &'a Keys,
    /// The writing and the reading end of the log's socket.
    pub log: [BorrowedFd<'a>; 2],
    pub listeners: &'a [BorrowedFd<'a>],
    pub namespace: Option<BorrowedFd<'a>>,
}

impl Start<'_> {
    /// Returns the default certificate if HAProxy has accepted it before. An untested one could make the start fail.
    fn default_digest(&self) -> Option<&str> {
        self.keys.default_digest().filter(|digest| self.keys.is_accepted(digest))
    }
}

impl Generation {
    /// Starts an HAProxy process, and waits until the process answers on its admin socket.
    pub fn start(dir: &Path, number: u64, start: &Start<'_>, now_ms: u64) -> io::Result<Self> {
        let (record_path, socket) = files(dir, number);

        // Each certificate is passed as a descriptor, and HAProxy uses that descriptor's path as the name of the
        // certificate's store. The default certificate comes first, directly after the listeners.
        let placeholder_descriptor = config::FIRST_LISTENER + start.listeners.len() as RawFd;
        let mut certificate_list = format!("{} {PLACEHOLDER_HOST}\n", config::path(placeholder_descriptor));

        // The certificates of the sites get the next descriptors.
        let first_site_descriptor = placeholder_descriptor + 1;
        let mut listings = Vec::new();
        for (descriptor, listing) in (first_site_descriptor..).zip(start.listings) {
            let store_name = config::path(descriptor);
            certificate_list += &format!("{store_name} {}\n", listing.hosts);
            listings.push((listing.clone(), store_name));
        }

        // A Lua script gets the descriptor after those of the certificates.
        let mut script_section = String::new();
        let mut script_file = None;
        if !start.table.script.is_empty() {
            script_section = config::script_section(first_site_descriptor + start.listings.len() as RawFd);
            script_file = Some(memory_file("script", &start.table.script)?);
        }

        // Create the files that HAProxy reads. They are all in memory.
        let configuration = Zeroizing::new(script_section + &start.fixed.head + &start.table.render());
        let configuration_file = memory_file("configuration", &configuration)?;
        let certificate_list_file = memory_file("certificates", &certificate_list)?;
        let mut map_files = Vec::new();
        for map in MAPS {
            map_files.push(memory_file("map", &start.table.render_map(map))?);
        }
        let pem_files = create_pem_files(start)?;

        // A socket may be left from before a reboot. If it cannot be deleted, `bind` reports the error.
        let _ = fs::remove_file(&socket);
        let admin_listener = UnixListener::bind(&socket).context(CANNOT_PREPARE)?;
        let output = child::output_file().context(CANNOT_PREPARE)?;

        // List the descriptors that HAProxy inherits. The order must match the descriptor numbers in `config`.
        let [log_writer, log_reader] = start.log;
        let mut passed = vec![configuration_file.as_fd(), admin_listener.as_fd(), log_writer, log_reader];
        passed.push(certificate_list_file.as_fd());
        passed.extend(map_files.iter().map(File::as_fd));
        passed.extend_from_slice(start.listeners);
        passed.extend(pem_files.iter().map(File::as_fd));
        passed.extend(script_file.as_ref().map(File::as_fd));

        // Start the process.
        let program = start.fixed.program.path.to_string_lossy().into_owned();
        let launch = Launch {
            argv: vec![program, "-db".to_owned(), "-f".to_owned(), config::path(config::CONFIGURATION)],
            variables: &[KEPT_FREE_MEMORY],
            passed: &passed,
            output: &output,
            is_privileged: false,
            namespace: start.namespace,
            note: serde_json::to_string(start.binding)?,
        };
        let child = match Child::spawn(&record_path, launch) {
            Ok(child) => child,
            Err(error) => {
                let _ = fs::remove_file(&socket);
                return Err(error);
            }
        };
        // Close the shim's copy of the admin socket, so that the connect below fails at once if HAProxy has exited.
        drop(admin_listener);

        let state = GenerationState {
            fixed: Some(start.fixed.clone()),
            table: Some(start.table.clone()),
            listings,
            default_digest: start.default_digest().map(str::to_owned),
            started_ms: now_ms,
            ..GenerationState::default()
        };
        let binding = start.binding.clone();
        let mut generation = Self { number, child, binding, state, admin: None, socket, output: Some(output) };

        // Wait until HAProxy has loaded its configuration and answers. `WouldBlock` means that the wait has timed out.
        match Admin::connect(&generation.socket, START_TIMEOUT) {
            Ok(admin) => {
                generation.admin = Some(admin);
                Ok(generation)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                bail!("haproxy has not started within {START_TIMEOUT:?}")
            }
            Err(_) => bail!("haproxy does not start{}", generation.first_alert()),
        }
    }

    /// Adopts the processes that earlier shims have started, and returns them oldest first.
    pub fn adopt_all(dir: &Path) -> Vec<Self> {
        let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
        let mut numbers = BTreeSet::new();
        for entry in entries.flatten() {
            if let Some(file_name) = entry.file_name().to_str()
                && let Some(number) = number_in(file_name)
            {
                numbers.insert(number);
            }
        }
        numbers.into_iter().filter_map(|number| Self::adopt(dir, number)).collect()
    }

    /// Adopts the process of the generation with this number. Returns `None` if that process has ended.
    fn adopt(dir: &Path, number: u64) -> Option<Self> {
        let (record_path, socket) = files(dir, number);
        // The note in the process's record is the `Binding`, as JSON.
        if let Some((child, note)) = Child::adopt(&record_path)
            && let Ok(binding) = serde_json::from_slice(note.as_bytes())
        {
            let state = GenerationState::default();
            return Some(Self { number, child, binding, state, admin: None, socket, output: None });
        }
        // The process has ended, and may have left its socket.
        let _ = fs::remove_file(&socket);
        None
    }

    /// Whether this process can serve `routes` with runtime commands alone, so that no new process is needed.
    ///
    /// `wanted_fixed` is the binary and configuration that a new process would get. It is `None` if no new process can
    /// start, because the installed HAProxy is missing or unfit.
    pub fn can_serve(&self, wanted_fixed: Option<&FixedConfig>, binding: &Binding, routes: &RouteConfigs) -> bool {
        // A process without these two values is already marked for replacement.
        let Some(running_fixed) = &self.state.fixed else { return false };
        let Some(table) = &self.state.table else { return false };

        // An outdated configuration, an old library and leaked memory matter only if a new process can start.
        if let Some(wanted_fixed) = wanted_fixed
            && (wanted_fixed != running_fixed || self.state.has_old_library || self.has_leaked())
        {
            return false;
        }
        self.binding == *binding && table.fits(routes)
    }

    /// Returns HAProxy's first alert as `: TEXT`, to be appended to a message, or an empty string if there is none.
    /// The alert's prefix with the pid is dropped.
    pub fn first_alert(&self) -> String {
        let output = self.output.as_ref().map(child::read_output).unwrap_or_default();

        // An alert has the form `[ALERT] (PID) : TEXT`.
        let mut alert_lines = output.lines().filter(|line| line.starts_with("[ALERT]"));
        let message = match alert_lines.find_map(|line| line.split_once(" : ")) {
            Some((_prefix, text)) => Some(text),
            // Without an alert, the first line that has no tag such as `[NOTICE]` is used.
            None => output.lines().find(|line| !line.starts_with('[')),
        };
        match message {
            Some(text) => format!(": {:.300}", text.replace(char::is_control, " ")),
            None => String::new(),
        }
    }

    /// Runs `work` with the admin connection, and connects first if necessary. Returns `None` if there can be no
    /// connection, or if `work` fails. A failure marks the generation for replacement.
    pub fn with_admin<T>(&mut self, work: impl FnOnce(&Admin, &mut GenerationState) -> io::Result<T>) -> Option<T> {
        // A process that has been told to stop accepts no new connection.
        if self.admin.is_none() && self.state.retired_ms.is_some() {
            return None;
        }
        match self.try_with_admin(work) {
            Ok(result) => Some(result),
            Err(error) => {
                self.on_failed_command(&error);
                None
            }
        }
    }

    /// Runs `work` with the admin connection. The connection is kept for the next call only if `work` succeeds.
    fn try_with_admin<T>(&mut self, work: impl FnOnce(&Admin, &mut GenerationState) -> io::Result<T>) -> io::Result<T> {
        let admin = match self.admin.take() {
            Some(admin) => admin,
            None => Admin::connect(&self.socket, admin::TIMEOUT)?,
        };
        let result = work(&admin, &mut self.state)?;
        self.admin = Some(admin);
        Ok(result)
    }

    /// Marks the process for replacement, because its state is unknown after a failed command.
    fn on_failed_command(&mut self, error: &io::Error) {
        let has_timed_out = error.kind() == io::ErrorKind::WouldBlock;

        // Clearing `fixed` is what marks the process.
        let was_marked = self.state.fixed.is_none();
        self.state.fixed = None;

        let is_stopping = self.state.retired_ms.is_some();
        if !was_marked && !is_stopping {
            let why = if has_timed_out { "it does not answer".to_owned() } else { error.to_string() };
            warn!("haproxy (pid {}) has failed a command: {why}", self.child.pid());
        }

        // A process that hangs must be killed. It cannot report the end of its requests, and a task is stopped only
        // after that report.
        if has_timed_out {
            self.kill_by(uptime_ms() + LONGEST_HOLD_MS);
        }
    }

    /// Applies `update_table` to the table, and sends HAProxy the commands that `update_table` returns.
    pub fn change(&mut self, update_table: impl FnOnce(&mut Table) -> Vec<String>) {
        self.with_admin(|admin, state| {
            let Some(table) = &mut state.table else { return Ok(()) };
            let commands = update_table(table);
            admin.run(&commands)
        });
    }

    /// Makes HAProxy's certificates match the list that `wanted` returns. If HAProxy refuses a certificate, `wanted` is
    /// called again to choose a substitute.
    ///
    /// Old certificates are removed last, so that no host is ever without a certificate.
    pub fn follow_keys(&mut self, keys: &mut Keys, wanted: impl Fn(&Keys) -> BTreeSet<Listing>) {
        self.with_admin(|admin, state| {
            // Load the missing certificates. `keys` records each refusal, so the next round chooses other certificates.
            let wanted_listings = loop {
                let chosen_listings = wanted(keys);
                let refused_count = state.load_missing(admin, &chosen_listings, keys)?;
                if refused_count == 0 {
                    break chosen_listings;
                }
            };
            for listing in &wanted_listings {
                keys.accept(&listing.digest);
            }

            // Remove the certificates that are no longer wanted.
            let unwanted = state.listings.extract_if(.., |(listing, _)| !wanted_listings.contains(listing));
            for (_, store_name) in unwanted {
                state.removals += 1;
                admin.remove_certificate(&store_name)?;
            }
            Ok(())
        });
    }

    /// Loads the default certificate of `keys` into the store of the first line in HAProxy's list.
    pub fn follow_default(&mut self, keys: &mut Keys) {
        let wanted_digest = keys.default_digest().map(str::to_owned);
        if wanted_digest == self.state.default_digest {
            return;
        }
        let store = config::path(config::FIRST_LISTENER + self.binding.listeners.len() as RawFd);
        self.with_admin(|admin, state| {
            let pem = default_pem(keys, wanted_digest.as_deref())?;
            match (admin.replace_certificate(&store, &pem)?, &wanted_digest) {
                (Loading::Accepted, Some(digest)) => keys.accept(digest),
                (Loading::Accepted, None) => {}
                (Loading::Refused(reason), Some(digest)) => {
                    keys.refuse(digest, reason);
                    return Ok(());
                }
                (Loading::Refused(reason), None) => bail!("{reason}"),
            }
            state.default_digest = wanted_digest;
            Ok(())
        });
    }

    /// Whether the process has leaked so much memory for removed certificates that it must be replaced. The limit grows
    /// with the number of certificates, because a new process has to load them all.
    pub fn has_leaked(&self) -> bool {
        self.state.removals > MAX_REMOVALS.max(self.state.listings.len())
    }

    /// Whether requests wait in this process for a task, and the shim can still add that task with admin commands.
    pub fn is_holding(&self) -> bool {
        self.admin.is_some() && self.state.table.as_ref().is_some_and(Table::is_holding)
    }

    /// Makes the process accept no new connections (management guide, `set maxconn frontend`). The process's servers
    /// can still be changed afterwards. That is not so after [`Self::retire`], when HAProxy answers "Proxy is
    /// disabled".
    pub fn stop_accepting(&mut self) {
        self.with_admin(|admin, _| admin.run(&["set maxconn frontend entry 0".to_owned()]));
        // Mark the process for replacement.
        self.state.fixed = None;
    }

    /// Makes the process close its listeners, and exit when its last client has gone. That is HAProxy's graceful stop
    /// on `SIGUSR1` (management guide, section 4).
    pub fn retire(&mut self, now_ms: u64) {
        if self.state.retired_ms.is_some() {
            return;
        }
        // A stopping process cannot be given a new task, so requests must not go on waiting for one.
        if self.is_holding() {
            self.change(Table::end_holds);
        }

        // Open the admin connection now, because the signal closes the admin socket too. A process that is marked for
        // replacement gets no new connection, unless the only reason for the mark is that its shim was killed.
        let is_marked_for_replacement = self.state.fixed.is_none();
        let is_from_killed_shim = self.state.table.is_none();
        if !is_marked_for_replacement || is_from_killed_shim {
            // The call is made only to connect.
            self.with_admin(|_, _| Ok(()));
        }

        self.state.retired_ms = Some(now_ms);
        self.child.signal(libc::SIGUSR1);
    }

    /// Schedules the kill of the process for `time_ms`. A kill that is already scheduled for an earlier time stays.
    pub fn kill_by(&mut self, time_ms: u64) {
        self.state.kill_ms = Some(self.state.kill_ms.map_or(time_ms, |earlier| earlier.min(time_ms)));
    }

    /// Whether the process may still get new requests. After it was told to stop, it accepts one more request on each
    /// idle connection, until the default keep-alive timeout has passed. [`IdleWatch`] handles a longer one.
    pub fn takes_requests(&self, now_ms: u64) -> bool {
        self.state.retired_ms.is_none_or(|retired| now_ms < retired + KEEP_ALIVE_MS + 500)
    }

    /// Does the periodic work for this process. A stopping process has its outdated backends closed, and may exit once
    /// it has no clients. Every process has the slots freed whose removed servers have finished their requests.
    pub fn observe(&mut self, routes: &RouteConfigs, now_ms: u64) {
        if let Some(retired_ms) = self.state.retired_ms {
            if self.state.has_other_addresses {
                self.change(|table| table.turn_away_lacking_login(routes));
            } else {
                self.change(|table| table.follow_logins(routes));
            }
            if !self.takes_requests(now_ms) {
                // The idle clients have gone, so all outdated backends are closed.
                self.change(|table| table.turn_away(routes));
            } else if now_ms >= retired_ms + LAST_REQUEST_MS {
                // The backends of routes whose requests must wait for a new task are closed sooner.
                self.change(|table| table.turn_away_held(routes));
            }

            self.end_if_only_idle(retired_ms, now_ms);
            match self.with_admin(|admin, _| admin.connections()) {
                Some(0) => {
                    // The admin connection is the last thing that keeps the process alive.
                    self.admin = None;
                    self.state.connections = 0;
                }
                Some(count) => self.state.connections = count,
                None => {}
            }
        }
        self.release_drained_slots();
    }

    /// Schedules the kill of a stopping process whose only clients are idle, if they could stay for long.
    fn end_if_only_idle(&mut self, retired_ms: u64, now_ms: u64) {
        if !self.state.idle_watch.is_some_and(|watch| watch.is_due(retired_ms, now_ms)) {
            return;
        }
        let has_requests = self.with_admin(|admin, _| admin.has_requests()).unwrap_or(true);
        if self.state.idle_watch.as_mut().is_some_and(|watch| watch.on_look(has_requests, now_ms)) {
            self.kill_by(now_ms);
        }
    }

    /// Frees the slot of each draining server that has no open request.
    fn release_drained_slots(&mut self) {
        let Some(table) = &self.state.table else { return };
        let draining: Vec<_> = table.draining().map(|(position, _)| position).collect();
        if draining.is_empty() {
            return;
        }
        let backends = draining.iter().map(|(backend, _)| *backend).collect();
        let requests = self.with_admin(|admin, _| admin.requests(&backends)).unwrap_or_default();

        let Some(table) = &mut self.state.table else { return };
        for position in draining {
            if requests.get(&position).is_some_and(|counters| counters.open == 0) {
                table.release(position);
            }
        }
    }

    /// Cuts the open requests to each of `servers` that is draining (management guide, `shutdown sessions server`).
    pub fn abandon(&mut self, servers: &BTreeSet<Server>) {
        let Some(table) = &self.state.table else { return };
        let mut commands = Vec::new();
        for ((backend, slot), server) in table.draining() {
            if servers.contains(&server) {
                commands.push(format!("shutdown sessions server b{backend}/s{slot}"));
            }
        }
        if !commands.is_empty() {
            self.with_admin(|admin, _| admin.run(&commands));
        }
    }

    /// Returns the request counters of each server of these routes. A server of several routes gets the sum.
    pub fn requests<'a>(&mut self, routes: impl Iterator<Item = &'a String>) -> BTreeMap<Server, admin::Requests> {
        // Ask HAProxy for the counters of the routes' backends.
        let backend_by_route = self.state.table.as_ref().map(Table::numbers).unwrap_or_default();
        let backends: BTreeSet<_> = routes.filter_map(|route| backend_by_route.get(route.as_str()).copied()).collect();
        let counters_by_position = self.with_admin(|admin, _| admin.requests(&backends)).unwrap_or_default();

        // Add up the counters of each server.
        let mut sums = BTreeMap::<Server, admin::Requests>::new();
        for (position, server) in self.servers() {
            let (backend, _slot) = position;
            if !backends.contains(&backend) {
                continue;
            }
            let counters = counters_by_position.get(&position).copied().unwrap_or_default();
            let sum = sums.entry(server).or_default();
            sum.open = sum.open.saturating_add(counters.open);
            sum.total = sum.total.saturating_add(counters.total);
        }
        sums
    }

    /// Returns the servers that get new requests, and the draining servers that may still have an open request.
    pub fn servers(&self) -> impl Iterator<Item = (super::table::Position, Server)> {
        self.state.table.iter().flat_map(Table::servers)
    }
}

impl GenerationState {
    /// Loads those of `wanted_listings` that HAProxy does not have yet. Records each refused certificate in `keys`, and
    /// returns the number of refusals.
    fn load_missing(
        &mut self,
        admin: &Admin,
        wanted_listings: &BTreeSet<Listing>,
        keys: &mut Keys,
    ) -> io::Result<usize> {
        let loaded_listings: BTreeSet<_> = self.listings.iter().map(|(listing, _)| listing.clone()).collect();
        let mut refused_count = 0;
        for listing in wanted_listings.difference(&loaded_listings) {
            let pem = keys.pem(&listing.digest).unwrap_or_default();
            // A refusal gets a second try. After HAProxy 2.4.0 has refused a mismatched key, it also refuses the next
            // certificate once, even a good one.
            if let Loading::Refused(reason) = self.load(admin, listing, &pem)?
                && self.load(admin, listing, &pem)? != Loading::Accepted
            {
                keys.refuse(&listing.digest, reason);
                refused_count += 1;
            }
        }
        Ok(refused_count)
    }

    /// Loads a certificate into HAProxy.
    fn load(&mut self, admin: &Admin, listing: &Listing, pem: &str) -> io::Result<Loading> {
        // A renewed certificate replaces the old certificate in its store, because a removal would leak memory.
        let with_same_hosts = self.listings.iter_mut().find(|(loaded, _)| loaded.hosts == listing.hosts);
        if let Some((old_listing, store)) = with_same_hosts {
            let result = admin.replace_certificate(store, pem)?;
            if result == Loading::Accepted {
                old_listing.clone_from(listing);
            }
            return Ok(result);
        }

        // Any other certificate gets a new store.
        self.stores += 1;
        let store = format!("store{}", self.stores);
        let result = admin.add_certificate(&store, pem, &listing.hosts)?;
        if result == Loading::Accepted {
            self.listings.push((listing.clone(), store));
        }
        Ok(result)
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        // If the socket cannot be deleted now, the next start with this number deletes it.
        let _ = fs::remove_file(&self.socket);
    }
}

/// Creates a file in memory for each certificate that HAProxy starts with. The default certificate comes first.
/// HAProxy can replace its default at run time, but not remove it (configuration manual, `crt-list`), so that is never
/// the store from which a site is served.
fn create_pem_files(start: &Start<'_>) -> io::Result<Vec<File>> {
    let first_pem = default_pem(start.keys, start.default_digest())?;
    let mut pem_files = vec![memory_file("pem", &first_pem)?];
    for listing in start.listings {
        let pem = start.keys.pem(&listing.digest).unwrap_or_default();
        pem_files.push(memory_file("pem", &pem)?);
    }
    Ok(pem_files)
}

/// Returns the chain and key of the certificate with this digest, or else those of a new self-signed certificate.
fn default_pem(keys: &Keys, digest: Option<&str>) -> io::Result<Zeroizing<String>> {
    match digest.and_then(|digest| keys.pem(digest)) {
        Some(pem) => Ok(pem),
        None => placeholder().map(Zeroizing::new).map_err(io::Error::other).context("cannot make a certificate"),
    }
}

/// Creates a file in memory that holds `text`, for HAProxy to read.
fn memory_file(name: &str, text: &str) -> io::Result<File> {
    child::memfd(name, text.as_bytes()).context(CANNOT_PREPARE)
}

/// Begins the message of an error that has occurred before HAProxy could be run.
pub(super) const CANNOT_PREPARE: &str = "cannot prepare the start of haproxy";

/// Returns the paths of a generation's process record and of its admin socket.
fn files(dir: &Path, number: u64) -> (PathBuf, PathBuf) {
    (dir.join(format!("haproxy-{number}")), dir.join(format!("haproxy-{number}.socket")))
}

/// Returns the generation's number in a file name such as `haproxy-7` or `haproxy-7.socket`.
fn number_in(file_name: &str) -> Option<u64> {
    let rest = file_name.strip_prefix("haproxy-")?;
    rest.split('.').next()?.parse().ok()
}

/// The number of removed certificates after which a generation is replaced. HAProxy 2.6 leaks about 20 KiB for each
/// entry that `del ssl crt-list` removes.
pub(super) const MAX_REMOVALS: usize = 500;
/// How long a stopping process keeps sending requests to a task that is being replaced. This gives busy clients time
/// for their last request. The task is stopped only afterwards.
const LAST_REQUEST_MS: u64 = 1000;
/// Lets glibc keep 8 MiB of free memory in each heap (mallopt(3), `M_TRIM_THRESHOLD`). The default of 128 KiB is only
/// three buffers, so a busy HAProxy would keep returning pages to the kernel and faulting them in again.
const KEPT_FREE_MEMORY: (&str, &str) = ("MALLOC_TRIM_THRESHOLD_", "8388608");
const START_TIMEOUT: Duration = Duration::from_secs(20);
