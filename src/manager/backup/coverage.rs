//! Derives from the claims and the services' labels how each volume or path is backed up, or why it is not.
//!
//! Services that share some data may have different labels. The safer choice then wins. The data is excluded only if
//! all services that write to it exclude it. It is saved with the safest of their methods and on all their schedules. A
//! copy is kept if any of their retention policies keeps it.
//!
//! Data that a task can write to always has an entry. A gap that is not harmless is a failure, so its hint names the
//! labels that end it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::previews;
use crate::records::{self, Rules as _};
use crate::settings::backup as labels;
use crate::volumes::tied::overlap;
use crate::volumes::{given, mounts, per_node, sample, slots, stacks};
use skep_base::types::labels::{BACKUP_EXCLUDE, BACKUP_KEEP, BACKUP_MAX_PAUSE, BACKUP_PATHS, BACKUP_SCHEDULE};
use skep_base::types::object::{Mount, MountKind, Service};
use skep_base::types::workload::backup::coverage::{
    Commands, Cost, Covered, DAILY_SCHEDULE, Gap, KnownDatabase, Plan, Reason,
};
use skep_base::types::workload::backup::labels::Choice;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{
    BackupSettings, BackupState, DEFAULT_PAUSE_MS, DEFAULT_STOP_MS, Method, Retention,
};
use skep_base::types::workload::volumes::given::is_given;
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::workload::volumes::{self, Claim, STACK_LABEL, path_of, system};
use skep_consensus::store::State;

/// Returns every volume and path that holds data, in order of name. Each entry has the plan for its backups, or the
/// reason why it has no backups. The swarm's own state is not listed. The result is the same while backups are off.
pub fn coverage(state: &State) -> Vec<Covered> {
    let uses = uses(state);
    let settings = super::settings(state).unwrap_or_default();
    let claims = records::list::<Claim>(state).filter(|claim| !claim.is_place());
    let claims: BTreeMap<_, _> = claims.map(|claim| (claim.name.clone(), claim)).collect();

    // Make an entry for everything that is claimed or mounted.
    let names: BTreeSet<_> = claims.keys().chain(uses.keys()).collect();
    let mut entries = Vec::new();
    for name in names {
        let claim = claims.get(name);
        let data = Data::new(&uses, name);
        let plan = match claim {
            _ if data.is_of_preview(state, claim) => Err(gap(Reason::Excluded, "it belongs to a preview")),
            Some(claim) => data.plan(state, &settings, claim),
            None => {
                // Unclaimed data has no backup. It is left off the list if it is not worth a mention.
                let Some(gap) = data.unclaimed(state) else { continue };
                Err(gap)
            }
        };
        let hostname = claim.map(|claim| hostname_of(state, claim)).unwrap_or_default();
        entries.push(Covered {
            name: name.clone(),
            part: Part::of_claim(name),
            node: claim.map(|claim| claim.node),
            hostname,
            services: data.own.iter().map(Use::service_name).collect(),
            plan,
        });
    }

    // Complete the plans. Each step needs the result of the step before it.
    fold_nested(&mut entries, &claims);
    form_groups(&mut entries, &uses);
    add_default_schedules(&mut entries, state, &settings);
    entries
}

/// Returns the hostname of the claim's node. If that node was removed, returns the hostname that the claim has stored.
fn hostname_of(state: &State, claim: &Claim) -> String {
    match state.node(claim.node) {
        Some(node) => node.description.hostname.clone(),
        None => claim.hostname.clone(),
    }
}

/// Returns the dump and load commands for the named volume or path, or `None` if it is not saved as a dump. Unlike
/// `coverage`, this function finds the commands even after the volume's node was removed.
pub fn dump_commands(state: &State, name: &str) -> Option<Commands> {
    Data::new(&uses(state), name).dump().ok().flatten()
}

/// Returns whether the service keeps data under this name, and has no label that leaves that data out of the backups.
pub fn wants_backup(service: &Service, name: &str) -> bool {
    let mut uses = Uses::new();
    add_uses(&mut uses, service);
    if let Some(own) = uses.get(name) {
        return own.iter().any(|usage| usage.keeps_data() && usage.left_out().is_none());
    }
    // An image's own volume appears in no spec.
    let target = name.strip_prefix(&format!("{} at ", service.spec.annotations.name));
    target.is_some_and(|target| !super::judge::anonymous::is_given_up(&service.spec, target))
}

/// One mount of a volume or path by one slot of a service.
struct Use<'a> {
    service: &'a Service,
    /// The slot, or 0 if all slots of the service mount the same data.
    slot: u64,
    mount: Mount,
}

/// The mounts of all services, grouped by the volume or path that they mount. The key is its name, in the form that
/// claims use.
type Uses<'a> = BTreeMap<String, Vec<Use<'a>>>;

/// A volume or a path, with the mounts through which services can access it.
struct Data<'a> {
    name: &'a str,
    /// The mounts of exactly this volume or path.
    own: &'a [Use<'a>],
    /// The mounts that can write to the data. For a path, they include the mounts of its parent directories and
    /// subdirectories in the same stack.
    writers: Vec<&'a Use<'a>>,
}

impl<'a> Data<'a> {
    /// Finds the mounts through which services can access the named volume or path.
    fn new(uses: &'a Uses<'a>, name: &'a str) -> Self {
        let own = uses.get(name).map(Vec::as_slice).unwrap_or_default();
        let mut mounts: Vec<_> = own.iter().collect();

        // A path can also be reached through the mounts of its parent directories and subdirectories in the same stack.
        if path_of(name).is_some()
            && let Some((stack, _)) = name.split_once(':')
        {
            // `;` follows `:` in ASCII, so this range has all names that begin with `STACK:`.
            let names_in_stack = format!("{stack}:")..format!("{stack};");
            for (other_name, other_mounts) in uses.range(names_in_stack) {
                if other_name != name && overlap(other_name, name) {
                    mounts.extend(other_mounts);
                }
            }
        }

        let writers = mounts.into_iter().filter(|usage| !usage.mount.read_only).collect();
        Self { name, own, writers }
    }

    /// Returns whether only previews use the data. If no service mounts it, its claim or its name decides.
    ///
    /// Previews have no backups. Their copies would outlive them, and their labels are a deployer's.
    fn is_of_preview(&self, state: &State, claim: Option<&Claim>) -> bool {
        if self.own.is_empty() {
            return claim.is_some_and(|claim| previews::has_claim(state, claim));
        }
        let is_preview = |stack: &String| previews::is_preview(state, stack);
        self.own.iter().all(|usage| usage.labels().get(STACK_LABEL).is_some_and(is_preview))
    }

    /// Returns the backup plan for data that has a claim, or the reason why the data is not backed up.
    ///
    /// The plan is not final: `form_groups` and `add_default_schedules` complete it. Until then, `longest_pause_ms` is
    /// 0 if no label sets a limit.
    fn plan(&self, state: &State, settings: &BackupSettings, claim: &Claim) -> Result<Plan, Gap> {
        let stored_state = records::get::<BackupState>(state, Part::of_claim(self.name).as_str());
        let was_saved = stored_state.as_ref().is_some_and(|stored| !stored.is_left_out);
        let was_left_out = stored_state.as_ref().is_some_and(|stored| stored.is_left_out);
        // If no service mounts the data, there are no labels. The stored state remembers what the last labels said.
        let is_unmounted = self.own.is_empty();

        // Fail if the user has excluded the data.
        if let Some(gap) = self.left_out() {
            return Err(gap);
        }
        if is_unmounted && was_left_out {
            return Err(gap(Reason::Excluded, "it had no backup when a service last mounted it"));
        }

        let dump = self.dump()?;
        // Data that is already being saved stays in the backups.
        if !was_saved && dump.is_none() {
            self.check_path_is_wanted(state, was_left_out)?;
        }
        check_reachable(state, claim)?;

        let remembered_keep = if is_unmounted { stored_state.and_then(|stored| stored.keep) } else { None };
        Ok(self.combine_labels(dump, remembered_keep.unwrap_or(settings.keep)))
    }

    /// Fails if the data is a path whose backups must not begin unasked.
    ///
    /// Up to 0.8.0, a path outside a project's directory was left out by default. It may hold terabytes, so its upload
    /// waits for a label.
    fn check_path_is_wanted(&self, state: &State, was_left_out: bool) -> Result<(), Gap> {
        let Some(path) = path_of(self.name) else { return Ok(()) };
        let is_named_by_label = self.own.iter().any(|usage| labels::is_wanted_path(usage.labels(), &usage.mount));
        if is_named_by_label || stacks::is_project_path(state, self.name) {
            return Ok(());
        }
        if !is_data_path(path, self.writers.is_empty()) {
            return Err(gap(Reason::NoData, "it is a socket, or has the system's files"));
        }
        if !was_left_out {
            return Ok(());
        }
        let Some(writer) = self.own.iter().find(|usage| usage.keeps_data()) else {
            let why = format!("no task keeps data in it; the label {}={path} adds it", BACKUP_PATHS.key);
            return Err(gap(Reason::NoData, why));
        };
        let label = format!("{}={}", BACKUP_PATHS.key, list_with(BACKUP_PATHS.of(writer.labels()), path));
        let remedy = format!("`skep service update --label-add {} {}` saves it", quoted(&label), writer.service_name());
        let why = "the path was left out of earlier backups, and no label names it";
        Err(hinted(Reason::OutsideProject, why, format!("{remedy}; {}", self.exclusion_hint())))
    }

    /// Builds a plan from the labels of all services that use the data. `default_keep` applies if no label sets a
    /// retention policy.
    fn combine_labels(&self, dump: Option<Commands>, default_keep: Retention) -> Plan {
        // The data is saved on every schedule, and a copy is kept if any retention policy keeps it.
        let mut schedules = BTreeSet::new();
        let mut policies = Vec::new();
        for usage in self.own.iter().chain(self.writers.iter().copied()) {
            schedules.extend(BACKUP_SCHEDULE.of(usage.labels()));
            policies.extend(BACKUP_KEEP.of(usage.labels()));
        }
        let keep = policies.into_iter().reduce(Retention::union).unwrap_or(default_keep);

        // The shortest limit for the pause wins. 0 means that no label sets a limit.
        let pause_limits_ms = self.writers.iter().filter_map(|writer| BACKUP_MAX_PAUSE.of(writer.labels()));
        let longest_pause_ms = pause_limits_ms.min().unwrap_or(0);

        // The safest method wins, which is the greatest. Data without a writer gets `Freeze`, because a service that
        // writes to the data may start during the backup.
        let file_method = self.writers.iter().map(|writer| writer.method()).max().unwrap_or(Method::Freeze);
        Plan {
            method: if dump.is_some() { Method::Dump } else { file_method },
            dump,
            database: self.database(),
            schedules,
            daily_because: None,
            keep,
            longest_pause_ms,
            group: self.name.to_owned(),
            writers: self.writers.iter().map(|writer| writer.service_name()).collect(),
        }
    }

    /// Returns the known database that has its files in the data. One that has its recipe comes first.
    fn database(&self) -> Option<KnownDatabase> {
        let database_of = |usage: &Use<'_>| {
            let (mount, database) = labels::database(&usage.service.spec)?;
            (mount.target == usage.mount.target).then_some(database)
        };
        self.own.iter().filter_map(database_of).min_by_key(|database| !database.has_recipe)
    }

    /// Returns the reason why data without a claim is not backed up, or `None` if no task keeps data there.
    fn unclaimed(&self, state: &State) -> Option<Gap> {
        let usage = self.own.iter().find(|usage| usage.keeps_data())?;
        if let Some(gap) = self.left_out() {
            return Some(gap);
        }
        let gap = match usage.mount.kind {
            MountKind::Bind(_) => self.unclaimed_path(usage),
            _ => self.unclaimed_volume(state, usage),
        };
        if gap.reason.is_harmless() {
            return Some(gap);
        }
        let hint = match &gap.hint {
            Some(remedy) => format!("{remedy}; {}", self.exclusion_hint()),
            None => self.exclusion_hint(),
        };
        Some(Gap { hint: Some(hint), ..gap })
    }

    /// Explains why the path that `usage` mounts has no claim, and therefore no backup.
    fn unclaimed_path(&self, usage: &Use<'_>) -> Gap {
        let has_no_stack = self.name.starts_with('/');
        if usage.service.spec.mode.is_global() {
            gap(Reason::Global, "its service is global")
        } else if volumes::is_shared(usage.labels(), &usage.mount) {
            gap(Reason::UnclaimedPath, "the path is declared shared, so it has no claim")
        } else if has_no_stack {
            hinted(Reason::UnclaimedPath, "only a path of a stack can have a claim", "use a pinned volume instead")
        } else {
            let hint = format!("`skep volume claim {} NODE` claims it", quoted(self.name));
            hinted(Reason::UnclaimedPath, "the path has no claim", hint)
        }
    }

    /// Explains why the volume that `usage` mounts has no claim, and therefore no backup.
    fn unclaimed_volume(&self, state: &State, usage: &Use<'_>) -> Gap {
        let spec = &usage.service.spec;
        if is_given(&usage.mount) {
            return not_created();
        }
        let is_anonymous = usage.mount.source.is_empty();
        let is_local = match spec.task.container() {
            Some(container) => container.local_volumes().any(|volume| volume.target == usage.mount.target),
            None => false,
        };

        if !is_local && !is_anonymous {
            gap(Reason::Remote, "it is on a file server, or a plugin has it")
        } else if spec.mode.is_global() {
            gap(Reason::Global, "its service is global")
        } else if is_anonymous {
            hinted(Reason::Unpinned, "the volume is anonymous", "give it a name, and pin it")
        } else if self.own.iter().any(|any_usage| per_node::is_pinned_by(state, any_usage.service, self.name)) {
            // A pinned volume gets its claim only with its first task.
            not_created()
        } else if per_node::is_recorded(state, self.name) {
            let hint = "only a volume that has a name of its own, such as data-{{.Task.Slot}}, can be saved";
            hinted(Reason::Unpinned, "each node has a volume of this name", hint)
        } else {
            let service = usage.service_name();
            let hint = format!("`skep service update --label-add skep.volumes=pin {service}` pins it");
            hinted(Reason::Unpinned, "the volume is not pinned", hint)
        }
    }

    /// Returns a hint that names the labels with which the user can declare that the data needs no backup.
    fn exclusion_hint(&self) -> String {
        let mut labels = BTreeSet::new();
        for usage in self.own.iter().filter(|usage| !usage.mount.read_only && usage.left_out().is_none()) {
            let items = list_with(BACKUP_EXCLUDE.of(usage.labels()), &usage.mount.target);
            labels.insert(format!("{} the label {}={items}", usage.service_name(), BACKUP_EXCLUDE.key));
        }
        let labels: Vec<_> = labels.into_iter().take(MAX_HINTED_SERVICES).collect();
        format!("if it needs no backup, give {}", labels.join(" and "))
    }

    /// Returns the reason why labels exclude the data from the backups, or `None` if they do not. All services that
    /// write to the data must exclude it. If no service writes to the data, all services that read it must exclude it.
    fn left_out(&self) -> Option<Gap> {
        let has_writer = self.own.iter().any(|usage| !usage.mount.read_only);
        let mut deciding_mounts: Vec<_> = self.own.iter().collect();
        if has_writer {
            deciding_mounts.retain(|usage| !usage.mount.read_only);
        }

        // One service that wants a backup is enough to keep the data in the backups.
        let is_backup_wanted = deciding_mounts.iter().any(|usage| usage.left_out().is_none());
        if is_backup_wanted {
            return None;
        }
        // All these services exclude the data. Report the reason of the first service.
        deciding_mounts.first()?.left_out()
    }

    /// Returns the dump and load commands, or `None` if no service asks for a dump of the data. Fails if the services
    /// disagree: two have different commands, or one asks for a dump and another for a copy of the files.
    fn dump(&self) -> Result<Option<Commands>, Gap> {
        // Collect the commands of each service that asks for a dump of this data.
        let mut dumps = Vec::new();
        for usage in self.own {
            if let Ok(Some((mount, commands))) = labels::dump(&usage.service.spec)
                && mount.source == usage.mount.source
            {
                dumps.push(commands);
            }
        }
        let Some(first) = dumps.first() else { return Ok(None) };

        if let Some(other) = dumps.iter().find(|other| other.dump != first.dump || other.load != first.load) {
            return Err(contradiction(&first.service, &other.service));
        }
        if let Some(usage) = self.own.iter().find(|usage| usage.asks_for_files()) {
            return Err(contradiction(&first.service, &usage.service_name()));
        }
        Ok(Some(first.clone()))
    }
}

impl Use<'_> {
    fn labels(&self) -> &BTreeMap<String, String> {
        &self.service.spec.annotations.labels
    }

    fn service_name(&self) -> String {
        self.service.spec.annotations.name.clone()
    }

    /// Whether a task can keep data in this mount. It cannot in a socket, the system's files, memory or scratch space.
    fn keeps_data(&self) -> bool {
        let Mount { kind, source, target, read_only, .. } = &self.mount;
        // Some programs have their data below `/tmp` by default, as Kafka does in `/tmp/kafka-logs`.
        let is_below_tmp = Path::new(target).ancestors().skip(1).any(|parent| parent.ends_with("tmp"));
        let is_scratch = system::is_scratch(target) && (source.is_empty() || !is_below_tmp);
        if *read_only || is_scratch {
            return false;
        }
        match kind {
            MountKind::Bind(_) => is_data_path(source, false),
            MountKind::Volume(volume) => {
                let file_system = volume.driver.as_ref().and_then(|driver| driver.options.get("type"));
                file_system.is_none_or(|name| name != "tmpfs")
            }
            MountKind::Cluster => true,
            MountKind::Tmpfs(_) | MountKind::Npipe => false,
        }
    }

    /// Whether the service asks for a backup of the files (`freeze`, `stop` or `live`), and can write through this
    /// mount.
    fn asks_for_files(&self) -> bool {
        !self.mount.read_only && matches!(Choice::of(self.labels()), Choice::By(method) if method != Method::Dump)
    }

    /// Returns the method with which the service wants the files of this mount to be copied. The default is `Freeze`.
    /// It also applies to a service that asks for a dump, because the dump covers only one of the service's volumes.
    fn method(&self) -> Method {
        match Choice::of(self.labels()) {
            Choice::By(method) if method != Method::Dump => method,
            Choice::By(_) | Choice::Unset | Choice::None => Method::Freeze,
        }
    }

    /// Returns the reason if a label of the service excludes this mount from the backups.
    fn left_out(&self) -> Option<Gap> {
        let labels = self.labels();
        let (reason, label) = if Choice::of(labels) == Choice::None {
            (Reason::LabelNone, "skep.backup=none")
        } else if labels::is_excluded(labels, &self.mount) {
            (Reason::Excluded, "skep.backup.exclude")
        } else if volumes::is_disposable(labels, &self.mount) {
            (Reason::Disposable, "skep.volumes.disposable")
        } else {
            return None;
        };
        Some(gap(reason, format!("the label {label} of {} leaves it out", self.service_name())))
    }
}

/// Fails unless the claim's node exists, and the data exists on it.
fn check_reachable(state: &State, claim: &Claim) -> Result<(), Gap> {
    let Claim { name, hostname, .. } = claim;
    if state.node(claim.node).is_none() {
        let hint = format!("`skep volume restore {name} --node NODE` brings its last good backup back");
        return Err(hinted(Reason::NodeRemoved, format!("its node {hostname} was removed"), hint));
    }
    if !claim.exists {
        return Err(not_created());
    }
    Ok(())
}

/// Whether a path of a node may have the user's data. The manager does not see the file, so it knows a socket by its name.
fn is_data_path(path: &str, read_only: bool) -> bool {
    let is_socket = [".sock", ".socket", "/.X11-unix"].iter().any(|ending| path.ends_with(ending));
    let mount = Mount {
        kind: MountKind::Bind(Default::default()),
        source: path.to_owned(),
        target: path.to_owned(),
        read_only,
        consistency: Default::default(),
    };
    !is_socket && system::is_data(&mount)
}

/// Returns the value of a label that lists `items` and `added`.
fn list_with(mut items: BTreeSet<String>, added: &str) -> String {
    items.insert(added.to_owned());
    items.into_iter().collect::<Vec<_>>().join(",")
}

/// Collects the mounts of all services.
fn uses(state: &State) -> Uses<'_> {
    let mut uses = Uses::new();
    for service in state.services() {
        add_uses(&mut uses, service);
    }
    uses
}

fn add_uses<'a>(uses: &mut Uses<'a>, service: &'a Service) {
    let Some(container) = service.spec.task.container() else { return };
    let has_given_volumes = given::has_any(&service.spec);
    if container.mounts.is_empty() && !has_given_volumes {
        return;
    }

    // Treat a service with 0 replicas as if it had its first slot. That slot returns when the service is scaled up.
    let (first_slot, last_slot) = slots(service).into_inner();
    let service_slots = first_slot..=last_slot.max(first_slot);
    // Only a source with a template can differ from slot to slot. Without a template, one slot stands for all.
    let differs_by_slot = has_given_volumes || container.mounts.iter().any(|mount| mount.source.contains("{{"));
    let max_slots = if differs_by_slot { Claim::LIMIT.count } else { 1 };

    for slot in service_slots.take(max_slots) {
        let sample_task = sample(service, slot);
        for (name, mount) in mounts::of(&sample_task) {
            // Slot 0 means that all slots mount the same data.
            let usage = Use { service, slot: if differs_by_slot { slot } else { 0 }, mount: mount.clone() };
            uses.entry(name).or_default().push(usage);
        }
    }
}

/// Marks each path that lies inside another saved path as `Reason::Nested`. It needs no backup of its own, because the
/// copy of the outer path contains its files.
fn fold_nested(all: &mut [Covered], claims: &BTreeMap<String, Claim>) {
    let saved_paths: Vec<Covered> = all.iter().filter(|covered| has_files(covered)).cloned().collect();
    for path in all {
        let awaits_label = path.plan.as_ref().is_err_and(|gap| gap.reason == Reason::OutsideProject);
        if !has_files(path) && !awaits_label {
            continue;
        }
        if let Some(outer_path) = saved_paths.iter().find(|other_path| lies_inside(path, other_path, claims)) {
            path.plan = Err(gap(Reason::Nested, format!("it is saved with {}", outer_path.name)));
        }
    }
}

/// Whether `path` lies below `outer_path`, on the same node and in the same stack. Both paths must have a claim.
fn lies_inside(path: &Covered, outer_path: &Covered, claims: &BTreeMap<String, Claim>) -> bool {
    // The name of a path has the form `STACK:PATH`.
    let stack = path.name.split(':').next();
    let outer_stack = outer_path.name.split(':').next();
    if path.node != outer_path.node || stack != outer_stack || path.name == outer_path.name {
        return false;
    }
    claims[&path.name].lies_in(&claims[&outer_path.name])
}

/// Groups the volumes and paths that must be copied at the same moment, and makes the plans within each group agree.
///
/// A group gets the safest of its members' methods. Its limit for the pause is the shortest limit that a label sets.
fn form_groups(all: &mut [Covered], uses: &Uses<'_>) {
    let groups = find_groups(all, uses);

    // Combine the plans of each group's members. The first member gives the group its name.
    let mut group_plans = BTreeMap::new();
    for (covered, group) in all.iter().zip(&groups) {
        let Ok(plan) = &covered.plan else { continue };
        let shared = group_plans.entry(*group).or_insert_with(|| GroupPlan {
            name: plan.group.clone(),
            method: plan.method,
            longest_pause_ms: None,
        });
        shared.method = shared.method.max(plan.method);
        // A limit of 0 means that no label of this member sets a limit.
        if plan.longest_pause_ms > 0 {
            let shortest_so_far_ms = shared.longest_pause_ms.unwrap_or(u64::MAX);
            shared.longest_pause_ms = Some(shortest_so_far_ms.min(plan.longest_pause_ms));
        }
    }

    // Write the combined values back into the plan of each member.
    for (covered, group) in all.iter_mut().zip(&groups) {
        let Ok(plan) = &mut covered.plan else { continue };
        let shared = &group_plans[group];
        let default_ms = if shared.method == Method::Stop { DEFAULT_STOP_MS } else { DEFAULT_PAUSE_MS };
        plan.method = shared.method;
        plan.longest_pause_ms = shared.longest_pause_ms.unwrap_or(default_ms);
        plan.group = shared.name.clone();
    }
}

/// The values that the plans of one group share.
struct GroupPlan {
    name: String,
    method: Method,
    /// The limit of the pause, or `None` if no label sets one.
    longest_pause_ms: Option<u64>,
}

/// Assigns each entry of `all` to a group. In the result, element `i` identifies the group of `all[i]`: it is the index
/// of that group's first member.
///
/// Two rules put entries into the same group. The volumes and paths that one slot writes to belong together. So do
/// paths that overlap on one node, even if they belong to different stacks.
fn find_groups(all: &[Covered], uses: &Uses<'_>) -> Vec<usize> {
    // At first, each entry is in a group of its own.
    let mut groups: Vec<_> = (0..all.len()).collect();
    let mut first_entry_of_slot = BTreeMap::new();
    for (index, covered) in all.iter().enumerate() {
        let is_saved_as_files = covered.plan.as_ref().is_ok_and(|plan| plan.dump.is_none());
        if !is_saved_as_files {
            continue;
        }

        // Join the group of each earlier path that overlaps this path.
        if has_files(covered) {
            for (other_index, other) in all[..index].iter().enumerate() {
                if has_files(other) && other.node == covered.node && overlap(&other.name, &covered.name) {
                    merge_groups(&mut groups, index, other_index);
                }
            }
        }

        // Join the group of the first entry that the same slot writes to.
        for writer in Data::new(uses, &covered.name).writers {
            let slot = (covered.node, writer.service.id, writer.slot);
            let first_index = *first_entry_of_slot.entry(slot).or_insert(index);
            merge_groups(&mut groups, index, first_index);
        }
    }
    groups
}

/// Merges the groups `groups[one]` and `groups[other]`. All members of both groups get the lower of the two numbers.
fn merge_groups(groups: &mut [usize], one: usize, other: usize) {
    let kept = groups[one].min(groups[other]);
    let merged = groups[one].max(groups[other]);
    if kept == merged {
        return;
    }
    for group in groups {
        if *group == merged {
            *group = kept;
        }
    }
}

/// Gives the default schedule to each part whose labels set no schedule. Call it after `form_groups`, because the
/// default depends on the group's method.
fn add_default_schedules(all: &mut [Covered], state: &State, settings: &BackupSettings) {
    for Covered { part, plan, .. } in all {
        let Ok(plan) = plan else { continue };
        if !plan.schedules.is_empty() {
            continue;
        }
        // Where the default is hourly, a part whose backup is costly is saved only daily.
        let is_default_hourly = settings.is_hourly && settings.schedule.is_none();
        if is_default_hourly {
            plan.daily_because = match plan.method {
                Method::Stop => Some(Cost::Stop),
                Method::Dump => Some(Cost::Dump),
                Method::Freeze | Method::Live => {
                    let stored_state = records::get::<BackupState>(state, part.as_str());
                    stored_state.and_then(|stored| stored.cost())
                }
            };
        }
        let schedule = if plan.daily_because.is_some() { DAILY_SCHEDULE } else { settings.usual_schedule() };
        plan.schedules.insert(schedule.to_owned());
    }
}

/// Whether the entry is a path, and is saved as files instead of as a dump.
fn has_files(covered: &Covered) -> bool {
    path_of(&covered.name).is_some() && covered.plan.as_ref().is_ok_and(|plan| plan.dump.is_none())
}

/// Returns the gap for data that `dumping_service` saves as a dump, while `other_service` asks for something else.
fn contradiction(dumping_service: &str, other_service: &str) -> Gap {
    let why = format!("{dumping_service} saves it as a dump, and {other_service} in another way");
    hinted(Reason::Contradiction, why, "remove the labels skep.backup* from one of them")
}

fn not_created() -> Gap {
    gap(Reason::NotCreated, "no task has run with it yet")
}

fn gap(reason: Reason, message: impl Into<String>) -> Gap {
    Gap { reason, message: message.into(), hint: None }
}

fn hinted(reason: Reason, message: impl Into<String>, hint: impl Into<String>) -> Gap {
    Gap { hint: Some(hint.into()), ..gap(reason, message) }
}

/// The most services that one hint names.
const MAX_HINTED_SERVICES: usize = 5;
