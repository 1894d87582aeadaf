//! Finds the writes that give a second writer to data which one task has had to itself.
//!
//! Data is guarded unless it is new, or known to be shared. It is known to be shared if the stored services share it, or if
//! a [`SharedData`] record says that they once did. A write stores that record before it changes the evidence, so a swarm
//! that was upgraded needs no migration.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::writer::{Use, Writer};
use super::{has_mounts, stored_service};
use crate::records::{self, Limit, Rules, Series};
use crate::settings::recipes::{self, Recipe};
use crate::volumes;
use skep_base::types::access::Permission;
use skep_base::types::labels::{CONCURRENT_VOLUMES, STOPPED};
use skep_base::types::object::{Service, Task};
use skep_base::types::workload::harm::{GUARD_LEVEL, Harm, Newcomer, ServiceWrite, SharedData, Sharing};
use skep_base::types::workload::one_off::Overrides;
use skep_base::types::workload::volumes::given::is_given;
use skep_base::types::workload::volumes::path_of;
use skep_base::types::{Operation, Selector};
use skep_consensus::store::State;

impl Rules for SharedData {
    const NOUN: &'static str = "shared volume";
    const LEVEL: u32 = GUARD_LEVEL;
    const LIMIT: Limit = Limit { count: 1, bytes: 16 << 10, hint: "use a shorter path" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { name: _, sharing: _ } = &self;
        self
    }

    /// Keeps only the newest records, because nothing tells when a path or an export has gone.
    fn series(&self) -> Option<Series> {
        Some(Series { name: "shared".to_owned(), length: 4000 })
    }
}

/// Returns the operations that record which data of these writes is shared. `is_own` selects the new data about which
/// their author may decide.
pub fn remember_sharing(state: &State, writes: &[ServiceWrite], is_own: &dyn Fn(&str) -> bool) -> Vec<Operation> {
    if !writes.iter().any(|write| has_mounts(state, write)) {
        return Vec::new();
    }
    let mut writers = Writers::stored(state);
    let mut names = BTreeSet::new();
    for write in writes {
        names.extend(writers.data_of(write.service()));
        writers.apply(write);
        names.extend(writers.data_of(write.service()));
    }

    let mut operations = Vec::new();
    let mut records = records::Writer::new(state);
    for name in names {
        let sharing = if writers.is_new(&name) && is_own(&name) {
            writers.evidence(&writers.present, &name, Partners::Count).filter(|sharing| *sharing > Sharing::Alone)
        } else {
            writers.sharing(&name)
        };
        let Some(sharing) = sharing else { continue };
        if recorded_sharing(state, &name) < Some(sharing) {
            // Without the record the guard only refuses more, so a name that is too long for one fails no write.
            operations.extend(records.put(&SharedData { name, sharing }).unwrap_or_default());
        }
    }
    operations
}

/// Returns the operation that forgets the sharing of a claim's data, which is being deleted or given up.
pub fn forget_sharing(state: &State, claim: &str) -> Option<Operation> {
    let name = path_of(claim).unwrap_or(claim);
    records::remove::<SharedData>(state, name)
}

/// Returns whether a one-off task would be a second writer if its service ran. The service's tasks must then wait for it.
pub fn stands_in(state: &State, service: &Service, overrides: &Overrides) -> bool {
    let Some(writer) = Writer::of(&service.spec) else { return false };
    !Writers::stored(state).harms_of_run(&writer, overrides).is_empty()
}

/// Returns the running services that are a second server of a known database, as an upgraded swarm may have. Each comes
/// with a description of its data.
pub fn doubled_databases(state: &State) -> Vec<(&str, String)> {
    let mut servers = ByName::new();
    for Service { spec, .. } in state.services() {
        if Recipe::of_service(spec).is_some()
            && !STOPPED.of(&spec.annotations.labels)
            && let Some(writer) = Writer::of(spec).filter(|writer| writer.replicas() > 0)
        {
            servers.insert(writer.name(), writer.into());
        }
    }
    let mut doubled = Vec::new();
    for server in servers.values() {
        for own in server.uses.iter().filter(|own| own.database_files.is_some()) {
            if clashes(state, &servers, server, own).iter().any(|(_, clash)| *clash == Clash::Server) {
                doubled.push((server.name(), own.describe()));
            }
        }
    }
    doubled
}

/// The services that write to data, while a list of writes is applied.
pub(super) struct Writers<'a> {
    state: &'a State,
    /// The writers before the first write.
    stored: ByName<'a>,
    /// The writers after the writes so far.
    present: ByName<'a>,
    /// The services that keep running, although the files of the deploy no longer have them.
    orphans: BTreeSet<&'a str>,
    /// The real paths that the deploy has found on the nodes, by the names of their claims.
    links: BTreeMap<&'a str, &'a String>,
}

type ByName<'a> = BTreeMap<&'a str, Rc<Writer<'a>>>;

/// Why two tasks should not write to the same data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Clash {
    /// Both are servers of a known database.
    Server,
    /// Both run the same program.
    Program,
    /// They belong to different stacks.
    Stack,
}

/// Whether a site and its worker, which have the data at the same path, show that it is shared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Partners {
    Count,
    DoNotCount,
}

impl<'a> Writers<'a> {
    pub fn stored(state: &'a State) -> Self {
        let writers = state.services().filter_map(|service| Writer::of(&service.spec));
        let writers = writers.map(|writer| writer.resolved(|claim| volumes::find(state, claim)?.real_path));
        let stored: ByName<'a> = writers.map(|writer| (writer.name(), writer.into())).collect();
        Self { state, present: stored.clone(), stored, orphans: BTreeSet::new(), links: BTreeMap::new() }
    }

    /// Applies one write, and returns the harms that it adds.
    pub fn apply(&mut self, write: &'a ServiceWrite) -> Vec<Harm> {
        if let ServiceWrite::Run(name, overrides) = write {
            return match self.present.get(name.as_str()) {
                Some(writer) if self.is_at_work(name) => self.harms_of_run(writer, overrides),
                _ => Vec::new(),
            };
        }
        if let ServiceWrite::Orphan(name) = write {
            self.orphans.insert(name);
            return Vec::new();
        }
        if let ServiceWrite::Link { claim, real_path } = write {
            self.links.insert(claim, real_path);
            return Vec::new();
        }
        self.present.remove(write.service());
        let Some(writer) = write.spec().and_then(Writer::of) else { return Vec::new() };
        let writer = writer.resolved(|claim| match self.links.get(claim) {
            Some(real_path) => Some((*real_path).clone()),
            None => volumes::find(self.state, claim)?.real_path,
        });
        let harms = self.harms_of_writer(&writer);
        self.present.insert(writer.name(), writer.into());
        harms
    }

    fn harms_of_writer(&self, writer: &Writer<'a>) -> Vec<Harm> {
        let mut found = Vec::new();
        for own in &writer.uses {
            if own.is_concurrent && own.database_files.is_none() {
                continue;
            }
            let mut added = clashes(self.state, &self.present, writer, own);
            added.extend(self.predecessor(writer, own).map(|orphan| (orphan, Clash::Program)));
            if added.is_empty() {
                continue;
            }
            let stored = self.stored_clashes(writer, own);
            let tolerance = if self.joins_worker(writer, own) { Sharing::Copies } else { self.tolerance(own) };
            added.retain(|(rival, clash)| {
                let others = rival.use_beside(own);
                let has_label = own.is_concurrent || others.is_some_and(|others| others.is_concurrent);
                // A new path may be a link to data that is not new.
                let tolerance = match others {
                    Some(others) if others.data != own.data => self.tolerance(others),
                    _ => tolerance,
                };
                let is_borne = match clash {
                    Clash::Server => false,
                    Clash::Program => has_label || tolerance >= Sharing::Copies,
                    Clash::Stack => has_label || tolerance >= Sharing::Stacks,
                };
                !is_borne && !stored.contains(&(rival.name(), *clash))
            });
            // One harm is enough for a mount. A second server comes first, because no label allows it.
            let worst = added.into_iter().min_by_key(|(_, clash)| *clash != Clash::Server);
            found.extend(worst.map(|(rival, clash)| (own, rival, clash)));
        }
        let mounts: Vec<&Use> = found.iter().map(|(own, ..)| *own).collect();
        found.into_iter().map(|(own, rival, clash)| self.harm(writer, own, rival, clash, &mounts)).collect()
    }

    /// Returns the harms of a one-off task beside a running task of its service.
    fn harms_of_run(&self, writer: &Writer<'a>, overrides: &Overrides) -> Vec<Harm> {
        let container = writer.container;
        let entrypoint = overrides.entrypoint.as_ref().unwrap_or(&container.command);
        let args = if overrides.keeps_command() { &container.args } else { &overrides.command.argv };
        let words: Vec<&str> = entrypoint.iter().chain(args).map(String::as_str).collect();
        // The manager does not know the image's own command, so it also recognises a server by its name.
        let is_same_program =
            (entrypoint, args) == (&container.command, &container.args) || recipes::names_server(&words);

        let mut mounts = Vec::new();
        // A one-off task gets empty volumes of its own for those of its image.
        for own in writer.uses.iter().filter(|own| !is_given(&own.mount)) {
            if own.database_files.is_some() && recipes::starts_server(&words) {
                return vec![self.harm(writer, own, writer, Clash::Server, &[])];
            }
            if is_same_program && !own.is_concurrent && self.tolerance(own) < Sharing::Copies {
                mounts.push(own);
            }
        }
        let harm = |own: &&Use| Harm::SecondRun { newcomer: self.newcomer(writer, &mounts), data: own.describe() };
        mounts.iter().map(harm).collect()
    }

    /// Returns whether a task of the stored service runs, or is about to.
    fn is_at_work(&self, name: &str) -> bool {
        let Some(service) = stored_service(self.state, name) else { return false };
        let is_live = |task: &Task| !task.status.state.is_terminal();
        let is_wanted = !STOPPED.of(&service.spec.annotations.labels) && !volumes::slots(service).is_empty();
        (is_wanted && !service.spec.mode.is_job()) || self.state.tasks(Selector::Service(service.id)).any(is_live)
    }

    /// Returns the orphan whose place a new service takes on this mount. That is a rename, even with another image.
    fn predecessor(&self, writer: &Writer<'_>, own: &Use) -> Option<&Writer<'a>> {
        if self.stored.contains_key(writer.name()) {
            return None;
        }
        let mut orphans = self.orphans.iter().filter_map(|name| self.present.get(name)).map(|orphan| &**orphan);
        orphans.find(|orphan| orphan.use_of(&own.data).is_some_and(|its| writer.serves_at_same_path(own, orphan, its)))
    }

    /// Returns the clashes on this mount that the stored version of the service has, and that `writer` makes no worse.
    fn stored_clashes(&self, writer: &Writer<'_>, own: &Use) -> BTreeSet<(&'a str, Clash)> {
        let Some(old) = self.stored.get(writer.name()) else { return BTreeSet::new() };
        let Some(old_use) = old.use_of(&own.data) else { return BTreeSet::new() };
        let of_old = clashes(self.state, &self.stored, old, old_use);
        let mut stored: BTreeSet<_> = of_old.into_iter().map(|(rival, clash)| (rival.name(), clash)).collect();
        stored.retain(|(rival, _)| *rival != old.name());
        if old.replicas_can_meet(old_use) && self.usual_replicas(old) >= writer.replicas() {
            stored.extend([(old.name(), Clash::Server), (old.name(), Clash::Program)]);
        }
        stored
    }

    /// Returns which writers the data of a mount can bear. New data bears whatever it is created with.
    fn tolerance(&self, own: &Use) -> Sharing {
        if self.is_new(&own.data) && !self.has_existed(&own.claim) {
            return Sharing::Copies;
        }
        self.sharing(&own.data).unwrap_or(Sharing::Alone)
    }

    /// Returns whether a new service brings its first replicas to data that only its stack's workers have, at the same
    /// path. Docker's client creates the services of a stack one by one, in any order.
    fn joins_worker(&self, writer: &Writer<'_>, own: &Use) -> bool {
        let is_worker = |other: &Writer<'_>, others: &Use| {
            writer.stack().is_some()
                && other.stack() == writer.stack()
                && other.serves_at_same_path(others, writer, own)
                && !other.runs_same_program(writer)
                && !self.orphans.contains(other.name())
        };
        let mut users = self.stored.values().filter_map(|other| Some((other, other.use_of(&own.data)?))).peekable();
        !self.stored.contains_key(writer.name())
            && users.peek().is_some()
            && users.all(|(other, others)| is_worker(other, others))
    }

    /// Returns how the data was shared before the first write. Partners count only where there is no record yet, as after
    /// an upgrade. Otherwise a tool that someone adds beside a database would let that database be doubled.
    fn sharing(&self, data: &str) -> Option<Sharing> {
        let recorded = recorded_sharing(self.state, data);
        let partners = if recorded.is_none() { Partners::Count } else { Partners::DoNotCount };
        recorded.max(self.evidence(&self.stored, data, partners))
    }

    /// Returns whether no task has had the data so far.
    fn is_new(&self, data: &str) -> bool {
        let mut stored = self.stored.values().filter(|writer| writer.use_of(data).is_some());
        let mut uses = self.present.values().filter_map(|writer| writer.use_of(data));
        !stored.any(|writer| self.usual_replicas(writer) > 0)
            && recorded_sharing(self.state, data).is_none()
            && !self.has_existed(data)
            && !uses.any(|own| self.has_existed(&own.claim))
    }

    fn has_existed(&self, claim: &str) -> bool {
        volumes::history(self.state, claim).is_some_and(|claim| claim.exists)
    }

    /// Returns the replicas of a service. For one that is scaled to zero, it returns those that it had before.
    fn usual_replicas(&self, writer: &Writer<'_>) -> u64 {
        if writer.replicas() > 0 {
            return writer.replicas();
        }
        let previous = stored_service(self.state, writer.name()).and_then(|service| service.previous_spec.as_deref());
        previous.and_then(Writer::of).map_or(0, |previous| previous.replicas())
    }

    /// Returns how `writers` share some data, or `None` if none of them has a replica. What a label allows is no evidence,
    /// so it ends with that label.
    fn evidence(&self, writers: &ByName<'a>, data: &str, partners: Partners) -> Option<Sharing> {
        let mut sharing = None;
        let mut users = Vec::new();
        for writer in writers.values() {
            let Some(own) = writer.use_of(data) else { continue };
            if self.usual_replicas(writer) > 0 {
                sharing = Some(Sharing::Alone);
            }
            if !own.is_concurrent {
                users.push((writer, own));
            }
        }
        for (index, (writer, own)) in users.iter().enumerate() {
            if self.usual_replicas(writer) > 1 && writer.replicas_can_meet(own) {
                return Some(Sharing::Copies);
            }
            for (other, others) in &users[..index] {
                if !writer.can_meet(self.state, own, other, others) {
                    continue;
                }
                let are_partners = partners == Partners::Count && writer.is_partner(own, other, others);
                if are_partners || writer.runs_same_program(other) {
                    return Some(Sharing::Copies);
                }
                if writer.is_of_other_stack(other) {
                    sharing = Some(Sharing::Stacks);
                }
            }
        }
        sharing
    }

    fn data_of(&self, service: &str) -> Vec<String> {
        self.present.get(service).iter().flat_map(|writer| &writer.uses).map(|own| own.data.clone()).collect()
    }

    /// `mounts` has all mounts of the writer that its label must name.
    fn harm(&self, writer: &Writer<'_>, own: &Use, rival: &Writer<'_>, clash: Clash, mounts: &[&Use]) -> Harm {
        let data = own.describe();
        let other = (rival.name() != writer.name()).then(|| rival.name().to_owned());
        let may_be_renamed = self.orphans.contains(rival.name());
        if clash == Clash::Server {
            return Harm::SecondServer { service: writer.name().to_owned(), data, other, may_be_renamed };
        }
        let newcomer = self.newcomer(writer, mounts);
        match other {
            None => Harm::SecondReplica { newcomer, data },
            Some(other) if writer.is_of_other_stack(rival) => Harm::OtherStack { newcomer, data, other },
            Some(other) => Harm::SecondCopy { newcomer, data, other, may_be_renamed },
        }
    }

    fn newcomer(&self, writer: &Writer<'_>, mounts: &[&Use]) -> Newcomer {
        let mut items: Vec<String> = CONCURRENT_VOLUMES.of(&writer.spec.annotations.labels).into_iter().collect();
        items.extend(mounts.iter().map(|own| own.label_item().to_owned()));
        Newcomer {
            service: writer.name().to_owned(),
            concurrent: items.join(","),
            is_stored: stored_service(self.state, writer.name()).is_some(),
            is_in_stack: writer.stack().is_some(),
        }
    }
}

/// Returns the writers with which `writer` clashes on one of its mounts. It clashes with itself if its replicas do.
fn clashes<'w, 'a>(
    state: &State,
    writers: &'w ByName<'a>,
    writer: &'w Writer<'a>,
    own: &Use,
) -> Vec<(&'w Writer<'a>, Clash)> {
    let mut clashes = Vec::new();
    if writer.replicas() > 1 && writer.replicas_can_meet(own) {
        clashes.push((writer, if own.database_files.is_some() { Clash::Server } else { Clash::Program }));
    }
    for other in writers.values().filter(|other| other.name() != writer.name()) {
        let server = other.server_on_files_of(own);
        let Some(others) = server.or_else(|| other.use_beside(own)) else { continue };
        let clash = if server.is_some() {
            Clash::Server
        } else if writer.spec.mode.is_global() || other.spec.mode.is_global() {
            continue;
        } else if writer.runs_same_program(other) {
            Clash::Program
        } else if writer.is_of_other_stack(other) {
            Clash::Stack
        } else {
            continue;
        };
        if writer.can_meet(state, own, other, others) {
            clashes.push((&**other, clash));
        }
    }
    clashes
}

fn recorded_sharing(state: &State, data: &str) -> Option<Sharing> {
    records::get::<SharedData>(state, data).map(|record| record.sharing)
}
