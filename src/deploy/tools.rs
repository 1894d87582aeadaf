//! Lets `skep service run` use a service of an inactive profile, which is where projects keep their tools.
//!
//! The service is built and written as `skep up --only` would, but without replicas, ports, routes or a schedule. So
//! neither a start of the stack nor a rollback can run it.

use super::images::build::BuildOptions;
use super::observer::Observer;
use super::options::RolloutOptions;
use super::prepare::{self, Prepared, UpOptions};
use super::project::LocatedProject;
use super::project::files::FileOptions;
use super::queries::services_of;
use super::rollout;
use super::wait::WaitOptions;
use crate::command::args::Common;
use crate::command::context::CommandContext;
use crate::command::error::CommandError;
use crate::command::exit::{Failure, refusal};
use crate::command::ui::Ui;
use crate::stack::Warnings;
use skep_base::types::labels::{PORT_ADDRESSES, RUN_ONLY, SCHEDULE};
use skep_base::types::object::{ServiceMode, ServiceSpec};
use skep_base::types::workload::https::route;
use skep_base::types::workload::one_off::is_run_only;

/// Creates or updates the service with this key and name, if it is in an inactive profile and no deploy has written it.
pub fn provide(
    common: &Common,
    ui: &Ui,
    files: FileOptions,
    stack: Option<&str>,
    key: &str,
    name: &str,
) -> Result<(), Failure> {
    let Some(profiles) = profiles_for(common, ui, files.clone(), stack, key, name)? else { return Ok(()) };
    let options = options(stack, key);
    let files = FileOptions { profiles, ..files };
    let Prepared { heartbeat: _heartbeat, mut context, mut stack, .. } = prepare::for_up(common, ui, files, &options)?;
    for spec in stack.specs_mut() {
        if matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob) {
            let why = "it is global, and so cannot be created without tasks";
            return Err(refusal(why, "deploy it first with `skep up --profile NAME`"));
        }
        make_idle(spec);
    }
    rollout::define(&mut context, &mut stack, &options.rollout, &mut Silent).map_err(|error| match error {
        CommandError::Failure(failure) => failure,
        other => refusal(other.text(), ""),
    })
}

/// Returns the profiles with which the service must be written, or `None` if it is run as it is deployed.
fn profiles_for(
    common: &Common,
    ui: &Ui,
    files: FileOptions,
    stack: Option<&str>,
    key: &str,
    name: &str,
) -> Result<Option<Vec<String>>, Failure> {
    let context = &mut CommandContext::open(common, ui)?;
    // A service that a deploy has written can be run without its files.
    let mut deployed = services_of(context, None)?.into_iter().map(|summary| summary.service.spec);
    if deployed.any(|spec| spec.annotations.name == name && !is_run_only(&spec)) {
        return Ok(None);
    }
    let project = LocatedProject::new(files, stack)?.load(context, &mut Warnings::default())?.project;
    Ok(if project.has_service(key) { None } else { project.enabling_profiles.get(key).cloned() })
}

fn make_idle(spec: &mut ServiceSpec) {
    // A job stays one, because a later deploy of its profile could not change the mode.
    spec.mode = if spec.mode.is_job() {
        ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 0 }
    } else {
        ServiceMode::Replicated { replicas: 0 }
    };
    if let Some(endpoint) = &mut spec.endpoint {
        endpoint.ports.clear();
    }
    let labels = &mut spec.annotations.labels;
    labels
        .retain(|key, _| route::name_in(key).is_none() && !key.starts_with(SCHEDULE.key) && key != PORT_ADDRESSES.key);
    labels.insert(RUN_ONLY.key.to_owned(), true.to_string());
}

fn options(stack: Option<&str>, key: &str) -> UpOptions {
    let program = std::env::var("SKEP_BUILD_WITH").ok().filter(|program| !program.is_empty());
    UpOptions {
        stack: stack.map(str::to_owned),
        only: vec![key.to_owned()],
        takes_over: false,
        pins_pushed_images: true,
        build: BuildOptions { no_build: false, program, is_dry_run: false, is_quiet: false, is_verbose: false },
        rollout: RolloutOptions {
            prunes: false,
            recreates: false,
            is_dry_run: false,
            skips_silent_nodes: false,
            assumes_yes: false,
            is_detached: true,
            wait: WaitOptions::default(),
            sends_registry_auth: false,
            pull_policy: None,
            backs_up: None,
            rolls_back: false,
            stays_up: false,
        },
    }
}

struct Silent;

impl Observer for Silent {}
