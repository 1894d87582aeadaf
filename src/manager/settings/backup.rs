//! What the labels `skep.backup` and `skep.backup.*` mean for the mounts of one service.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::recipes::{self, Recipe};
use skep_base::types::labels::{
    BACKUP, BACKUP_DATABASE, BACKUP_DUMP, BACKUP_DUMP_VOLUME, BACKUP_EXCLUDE, BACKUP_LOAD, BACKUP_MAX_PAUSE,
    BACKUP_PATHS, REPLICATED_VOLUMES,
};
use skep_base::types::object::{Mount, MountKind, ServiceSpec};
use skep_base::types::workload::backup::Method;
use skep_base::types::workload::backup::coverage::{Commands, KnownDatabase};
use skep_base::types::workload::backup::labels::Choice;
use skep_base::types::workload::volumes::{self, DIRECTORY_LABEL, STACK_LABEL, system};
use skep_base::types::{Code, Status};

/// The mount that the service's dump stands for, and the commands. Refuses labels that contradict each other.
pub fn dump(spec: &ServiceSpec) -> Result<Option<(&Mount, Commands)>, Status> {
    let labels = &spec.annotations.labels;
    let refuse = |key: &str, why: &str, hint: &str| {
        Err(Status::new(Code::InvalidArgument, format!("label {key}: {why}")).with_hint(hint))
    };
    let choice = Choice::of(labels);
    let volume = BACKUP_DUMP_VOLUME.of(labels);
    // A client checks a spec before it has its defaults, so the label of the recipe may still be missing.
    let recipe = Recipe::of_service(spec);
    let (dump, load) = match (BACKUP_DUMP.of(labels), BACKUP_LOAD.of(labels), recipe) {
        (Some(dump), Some(load), _) => (dump, load),
        (None, None, Some(recipe)) if choice == Choice::By(Method::Dump) => (recipe.dump(), recipe.load()),
        (Some(_), None, _) => {
            let hint = "set skep.backup.load to the command that reads the dump from its standard input";
            return refuse(BACKUP_DUMP.key, "a dump cannot be restored without skep.backup.load", hint);
        }
        (None, load, _) if load.is_some() || volume.is_some() || choice == Choice::By(Method::Dump) => {
            let hint = "set it to the command that writes the dump to its standard output, or name a recipe in \
                        skep.backup.database";
            return refuse(BACKUP_DUMP.key, "it is missing, and the service's other labels need it", hint);
        }
        (None, ..) => return Ok(None),
    };
    match choice {
        Choice::None => return Ok(None),
        Choice::By(Method::Dump) if spec.mode.is_job() => {
            return refuse(BACKUP_DUMP.key, "a job has no task in which a dump could run", "remove the label");
        }
        Choice::By(Method::Dump) if REPLICATED_VOLUMES.of(labels) => {
            let why = "with skep.volumes.replicated, a restore would load a dump into each replica";
            return refuse(BACKUP_DUMP.key, why, "remove the labels of the dump; the files are then saved");
        }
        Choice::By(Method::Dump) => {}
        Choice::By(_) | Choice::Unset => {
            return refuse(BACKUP.key, "it contradicts skep.backup.dump", "remove one of the two");
        }
    }
    let mut found = written(spec);
    if let Some(volume) = &volume {
        found.retain(|mount| is_named(labels, volume, mount));
    } else if let Some(data) = recipe.and_then(|recipe| recipe.data(spec)) {
        found = vec![data];
    } else {
        // The volumes that a project has named for the image, such as mongo's second, count only if the file lists none.
        let generated = format!("{}.{{{{.Task.Slot}}}}-", spec.annotations.name);
        if found.iter().any(|mount| !mount.source.starts_with(&generated)) {
            found.retain(|mount| !mount.source.starts_with(&generated));
        }
    }
    let is_of_recipe = !labels.contains_key(BACKUP_DUMP.key);
    let commands = Commands { service: spec.annotations.name.clone(), dump, load, is_of_recipe };
    let hint = "set skep.backup.dump.volume to the path in the task of the volume that the dump stands for";
    match found.first() {
        Some(first) if found.iter().any(|other| other.source != first.source) => {
            refuse(BACKUP_DUMP.key, "the service writes to several volumes", hint)
        }
        None if volume.is_some() => refuse(BACKUP_DUMP_VOLUME.key, "the service writes to no such volume", hint),
        first => Ok(first.map(|mount| (*mount, commands))),
    }
}

/// The mount that has the files of a known database, and that database. A service that has the label `none` has none.
pub fn database(spec: &ServiceSpec) -> Option<(&Mount, KnownDatabase)> {
    let labels = &spec.annotations.labels;
    let has_recipe = labels.contains_key(BACKUP_DATABASE.key);
    let kind = if has_recipe { BACKUP_DATABASE.of(labels)? } else { recipes::recognise(spec)? };
    let mount = match BACKUP_DUMP_VOLUME.of(labels) {
        Some(volume) => written(spec).into_iter().find(|mount| is_named(labels, &volume, mount))?,
        None => Recipe::of(kind).data(spec)?,
    };
    Some((mount, KnownDatabase { service: spec.annotations.name.clone(), kind, has_recipe }))
}

pub fn is_excluded(labels: &BTreeMap<String, String>, mount: &Mount) -> bool {
    BACKUP_EXCLUDE.of(labels).iter().any(|item| is_named(labels, item, mount))
}

/// Whether a bind mount lies below the directory of the service's project, or has opted in.
pub fn is_wanted_path(labels: &BTreeMap<String, String>, mount: &Mount) -> bool {
    let is_in_project = labels.get(DIRECTORY_LABEL).is_some_and(|it| Path::new(&mount.source).starts_with(it));
    let is_dumped = BACKUP_DUMP_VOLUME.of(labels).is_some_and(|item| is_named(labels, &item, mount));
    is_in_project || is_dumped || BACKUP_PATHS.of(labels).iter().any(|item| is_named(labels, item, mount))
}

pub fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let labels = &spec.annotations.labels;
    let mut warnings = Vec::new();
    if REPLICATED_VOLUMES.of(labels) && !written(spec).iter().any(|mount| mount.source.contains(".Task.Slot")) {
        let key = REPLICATED_VOLUMES.key;
        warnings.push(format!("label {key} has no effect: no volume has {{{{.Task.Slot}}}} in its name"));
    }
    let Some(first) = labels.keys().find(|key| key.starts_with(BACKUP.key)) else { return warnings };
    let mut ignored = |what: &str, why: &str| warnings.push(format!("label {what:.120} has no effect: {why}"));
    let choice = Choice::of(labels);
    let mounts = spec.task.container().map_or(&[][..], |it| &it.mounts);
    if choice == Choice::None {
        let others = labels.keys().filter(|key| key.starts_with("skep.backup."));
        for key in others {
            ignored(key, "skep.backup is none");
        }
        return warnings;
    }
    let lists: [(_, BTreeSet<String>); 2] = [BACKUP_EXCLUDE, BACKUP_PATHS].map(|label| (label.key, label.of(labels)));
    for (key, items) in lists {
        for item in items.iter().filter(|item| !mounts.iter().any(|mount| is_named(labels, item, mount))) {
            ignored(&format!("{key}={item}"), "the service has no such mount");
        }
    }
    if spec.mode.is_global() && first != BACKUP_EXCLUDE.key {
        ignored(first, "the volumes of a global service have no backup");
    } else if matches!(choice, Choice::By(_)) && written(spec).is_empty() {
        ignored(first, "the service writes to no local named volume and no path");
    }
    if BACKUP_DATABASE.of(labels).is_some() && database(spec).is_none() {
        ignored(BACKUP_DATABASE.key, "no saved volume is at the database's directory");
    }
    if choice == Choice::By(Method::Live) && labels.contains_key(BACKUP_MAX_PAUSE.key) {
        ignored(BACKUP_MAX_PAUSE.key, "a live backup pauses nothing");
    }
    warnings
}

/// The mounts with data that the service writes and that can have a backup.
pub(super) fn written(spec: &ServiceSpec) -> Vec<&Mount> {
    let labels = &spec.annotations.labels;
    let container = spec.task.container();
    let named = container.into_iter().flat_map(|it| it.local_volumes());
    let paths = container.into_iter().flat_map(|it| &it.mounts).filter(|it| matches!(it.kind, MountKind::Bind(_)));
    let named = named.filter(|it| !volumes::is_disposable(labels, it));
    let paths = paths.filter(|it| system::is_data(it) && !volumes::is_shared(labels, it));
    named.chain(paths).filter(|it| !it.read_only && !is_excluded(labels, it)).collect()
}

/// A label names a mount by its target, by its volume with or without the stack's prefix, or by a path at or above its source.
fn is_named(labels: &BTreeMap<String, String>, item: &str, mount: &Mount) -> bool {
    let is_of_stack = labels.get(STACK_LABEL).is_some_and(|stack| mount.source == format!("{stack}_{item}"));
    is_of_stack || Path::new(&mount.target) == Path::new(item) || Path::new(&mount.source).starts_with(item)
}
