//! Answers a [`Query`]. The daemon adds the answers about images, which it knows itself.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::containers::PROJECT_LABEL;
use super::stores::{Backing, Stores};
use super::{anonymous, copies, emptied, unlisted};
use crate::executor::stores::StoreSetup;
use crate::oci::host_paths::MountTable;
use skep_base::sys::error::Context as _;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::survey::{Found, Query, Survey};
use skep_base::types::workload::volumes::path_of;

/// Answers a query within a fixed time. A thread that hangs is left behind, so the calling process must exit
/// afterwards.
pub fn survey(data_dir: &Path, setup: StoreSetup, query: Query) -> io::Result<Survey> {
    let (sender, receiver) = bounded(1, Gauge::default());
    let data_dir = data_dir.to_owned();
    let run = move || {
        let survey = if query.skips_stores {
            answer_for_paths(&data_dir, &query)
        } else {
            Stores::open(&data_dir, &setup).and_then(|stores| answer(&stores, &query))
        };
        // The send fails if the caller has given up.
        let _ = sender.try_send(survey);
    };
    thread::spawn("survey", run).context("cannot start a thread")?;
    match receiver.recv_until(monotonic() + TIMEOUT) {
        Received::Item(answer) => answer,
        _ => bail!("an engine or a file system of the node has not answered in {} s", TIMEOUT.as_secs()),
    }
}

/// Answers a query from the node's stores.
pub(super) fn answer(stores: &Stores, query: &Query) -> io::Result<Survey> {
    let mut survey = Survey::default();
    if !query.slots_to_name.is_empty() {
        survey.named = Some(anonymous::name_all(stores, &query.slots_to_name));
    }
    let unlisted = if query.sources.is_empty() { Vec::new() } else { unlisted::scan(stores) };
    for source in &query.sources {
        let is_process = query.process_volumes.contains(source);
        let found = match path_of(source) {
            Some(path) => stores.survey_path(Path::new(path))?,
            None => stores.survey_volume(source, is_process)?,
        };
        let Some(mut found) = found else { continue };
        if !unlisted.is_empty()
            && let Some(path) = local_path(stores, source, is_process)?
        {
            let writers = unlisted.iter().filter(|process| process.writes_to(&path));
            found.writers.extend(writers.map(|process| process.as_writer()));
        }
        found.generation = copies::generation(&stores.data_dir, source);
        survey.found.insert(source.clone(), found);
    }
    if let Some(project) = &query.project {
        let running = stores.foreign().filter(|(_, container)| container.label(PROJECT_LABEL) == Some(project));
        survey.project_containers.extend(running.map(|(_, container)| container.as_writer()));
    }
    if query.project.is_some() || query.stack.is_some() {
        for found in anonymous::list(stores) {
            let asked_owner = if found.volume.is_task { &query.stack } else { &query.project };
            if asked_owner.as_ref() == Some(&found.owner) && !anonymous::is_named(stores, &found.volume) {
                survey.anonymous.push(found.volume);
            }
        }
    }
    Ok(survey)
}

/// Answers a query that asks only where its paths lead. No engine is contacted.
fn answer_for_paths(data_dir: &Path, query: &Query) -> io::Result<Survey> {
    let mounts = MountTable::load();
    let mut survey = Survey::default();
    for source in &query.sources {
        if let Some(path) = path_of(source)
            && let Some(found) = mounts.survey(Path::new(path))?
        {
            let is_emptied = emptied::is_emptied(data_dir, Path::new(path));
            survey.found.insert(source.clone(), Found { is_emptied, ..found });
        }
    }
    Ok(survey)
}

/// Returns the resolved path of a source's data, or `None` if the data is not in a local directory or file.
fn local_path(stores: &Stores, source: &str, is_process: bool) -> io::Result<Option<PathBuf>> {
    let path = match path_of(source) {
        Some(path) => PathBuf::from(path),
        None => match stores.locate(source, is_process)?.map(|copy| copy.backing) {
            Some(Backing::Directory(path) | Backing::Bound(path)) => path,
            _ => return Ok(None),
        },
    };
    Ok(stores.mounts.follow(&path)?.path().map(Path::to_owned))
}

/// The time limit of a survey. It is shorter than the time for which the daemon waits for the helper.
const TIMEOUT: Duration = Duration::from_secs(8);
