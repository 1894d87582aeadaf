//! Checks and narrows the streams through which a viewer or a deployer asks the nodes.

use std::collections::BTreeSet;

use super::Scope;
use crate::images::{logins, names};
use crate::users::fields::entering::Rights;
use skep_base::types::event::{self, Reading};
use skep_base::types::object::{Service, ServiceSpec, Task};
use skep_base::types::workload::https::entry::Traffic;
use skep_base::types::workload::https::route;
use skep_base::types::workload::stream::{AccessQuery, EntryAction, Request, TaskAction, TaskUsage, VolumeAction};
use skep_base::types::workload::survey::{Adoption, Query};
use skep_base::types::workload::trend::Subject;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Kind, ObjectId, Status};
use skep_consensus::store::State;

impl Scope {
    /// Refuses the request that opens a stream, or narrows it to what the user may ask for.
    pub fn narrow_stream(&self, state: &State, request: &mut Request) -> Result<(), Status> {
        match request {
            Request::Task { task, action, .. } => self.check_task_action(state, *task, action),
            Request::Volumes { action, .. } => self.narrow_volume_action(state, action),
            Request::Entry { action: EntryAction::AccessLog(query), .. } => self.narrow_access_log(state, query),
            Request::Trend { subject, .. } => self.check_trend(state, subject),
            Request::Blob { digest, .. } => self.check_blob(state, digest),
            // The manager dials the registry from its own network, and with logins that the user does not have.
            Request::LookUpImages { images, .. } => {
                images
                    .retain(|image, _| self.own_services(state).any(|service| logins::uses_repository(service, image)));
                Ok(())
            }
            Request::Events(json) => {
                let reading = self.narrow_events(parse(json)?)?;
                *json = serde_json::json!(reading).to_string();
                Ok(())
            }
            // `narrow_usage` and `narrow_traffic` filter the answers.
            Request::Usage { .. } | Request::Entry { action: EntryAction::Traffic, .. } => Ok(()),
            // A pushed blob is deleted unless a checked write gives it a name.
            Request::Push { .. } => Ok(()),
            Request::Collect
            | Request::Doctor { .. }
            | Request::MachineUsage { .. }
            | Request::TestPaths { .. }
            | Request::CopyEvents(_)
            | Request::OutageTold { .. }
            | Request::Backup { .. }
            | Request::DialBack { .. }
            | Request::Replicate { .. } => Err(self.for_admins("this request")),
        }
    }

    /// Removes the tasks that the user may not read from an answer about usage.
    pub fn narrow_usage(&self, state: &State, usage: &mut Vec<TaskUsage>) {
        usage.retain(|entry| self.sees_task(state, entry.task));
    }

    /// Removes the routes of other stacks from an entry node's answer about its traffic, which is JSON.
    pub fn narrow_traffic(&self, state: &State, json: &mut String) -> Result<(), Status> {
        if self.is_viewer() {
            return Ok(());
        }
        let own_addresses = self.own_addresses(state);
        let mut traffic: Traffic = parse(json)?;
        traffic.retain(|address, _| own_addresses.contains(address));
        *json = serde_json::json!(traffic).to_string();
        Ok(())
    }

    /// Refuses the figures of another stack's service or site.
    ///
    /// Nodes keep the figures of what was removed, and nothing says whose those were. They count as not found, because
    /// a page that asks just after a removal has done nothing wrong.
    fn check_trend(&self, state: &State, subject: &Subject) -> Result<(), Status> {
        if self.is_viewer() {
            return Ok(());
        }
        let (noun, name) = match subject {
            Subject::Service(name) => ("service", name),
            Subject::Site(address) => ("route", address),
        };
        let has_subject = |service: &&Service| match subject {
            Subject::Service(_) => service.spec.annotations.name == *name,
            Subject::Site(_) => addresses_of(service).any(|address| address == *name),
        };
        match state.services().find(has_subject) {
            Some(service) if self.owns(&service.spec.annotations.labels) => Ok(()),
            Some(_) => Err(self.outside(noun, name)),
            None => Err(Status::new(Code::NotFound, format!("{noun} {name:.200} not found"))),
        }
    }

    fn own_addresses(&self, state: &State) -> BTreeSet<String> {
        self.own_services(state).flat_map(addresses_of).collect()
    }

    fn check_task_action(&self, state: &State, id: ObjectId, action: &TaskAction) -> Result<(), Status> {
        let task = state.task(id).filter(|task| self.owns(&task.service_annotations.labels));
        let task = task.ok_or_else(|| self.outside(Kind::Task, &id.to_string()))?;
        let rights = match action {
            TaskAction::Inspect | TaskAction::Processes | TaskAction::Usage => return Ok(()),
            TaskAction::Exec(command) => Rights::of_command(command),
            TaskAction::Attach(_) | TaskAction::Connect(_) => Rights::OfTask,
            // A copy overrides the modes of files, as root does.
            TaskAction::Copy(_) => Rights::OfAnyUser,
        };
        // Check the task's own spec, because the task may be older than its service's spec.
        let annotations = task.service_annotations.clone();
        let task = task.spec.clone();
        self.check_exec(&ServiceSpec { annotations, task, ..ServiceSpec::default() }, rights)
    }

    fn narrow_volume_action(&self, state: &State, action: &mut VolumeAction) -> Result<(), Status> {
        match action {
            VolumeAction::Measure(names) => {
                let is_allowed = self.claims(state);
                match names.iter().find(|name| !is_allowed(name)) {
                    Some(other) => Err(self.outside("volume", other)),
                    None => Ok(()),
                }
            }
            VolumeAction::Survey(json) => {
                let query = self.narrow_survey(state, parse(json)?)?;
                *json = serde_json::json!(query).to_string();
                Ok(())
            }
            VolumeAction::Adopt(json) => self.check_adoption(state, &parse(json)?),
            VolumeAction::Remove(name) => self.check_volume_removal(state, name),
            VolumeAction::Transfer(_) => Err(self.for_admins("changing a volume")),
        }
    }

    /// Removes the sources and images of other stacks from a survey.
    ///
    /// They are not refused here, so that the deploy goes on to its write, whose refusal names the offending mount.
    fn narrow_survey(&self, state: &State, query: Query) -> Result<Query, Status> {
        let Query { mut sources, process_volumes, project, stack, mut images, skips_stores, slots_to_name: _ } = query;
        for name in project.iter().chain(&stack) {
            self.check_present_or_future_stack(state, name)?;
        }
        let has_source = self.sources(state);
        let has_image = self.images(state);
        sources.retain(|name| has_source(name));
        images.retain(|image| has_image(image) || names::find(state, image).is_none());
        let process_volumes = process_volumes.intersection(&sources).cloned().collect();
        Ok(Query { process_volumes, sources, project, stack, images, skips_stores, ..Query::default() })
    }

    /// Checks that a deploy moves the data of an anonymous volume only from the user's own
    /// task to the user's own volume.
    ///
    /// A container that Compose has started belongs to no stack, so only an admin may adopt its data.
    fn check_adoption(&self, state: &State, adoption: &Adoption) -> Result<(), Status> {
        let Adoption { volume, name, labels } = adoption;
        let is_own_source = self.sources(state);
        let has_other_labels = labels.keys().any(|key| key != STACK_LABEL);
        if !is_own_source(name) || !self.owns(labels) || has_other_labels {
            return Err(self.outside("volume", name));
        }

        let is_own_container = |task: &Task| {
            let container = task.status.container.as_ref();
            let has_data = container.is_some_and(|container| container.container_id == volume.container);
            has_data && self.owns(&task.service_annotations.labels)
        };
        if !state.all_tasks().any(is_own_container) {
            return Err(self.for_admins(format_args!("giving {name} the data of a container outside its stack")));
        }
        Ok(())
    }

    /// Narrows a read of events.
    /// Only admins get those about users, keys and denials, and a deployer gets only its stacks'.
    fn narrow_events(&self, mut reading: Reading) -> Result<Reading, Status> {
        let query = &mut reading.query;
        let hidden = [event::Kind::User, event::Kind::Access];
        if let Some(kind) = query.kinds.iter().find(|kind| hidden.contains(kind)) {
            return Err(self.for_admins(format_args!("reading events of the kind {}", kind.name())));
        }
        if query.kinds.is_empty() {
            query.kinds.extend(event::Kind::ALL.into_iter().filter(|kind| !hidden.contains(kind)));
        }
        if !self.is_viewer() {
            if let Some(other) = query.stack.as_ref().filter(|stack| !self.has_stack(stack)) {
                return Err(self.outside("stack", other));
            }
            query.within_stacks = Some(self.user.stacks.iter().cloned().collect());
        }
        Ok(reading)
    }

    /// Narrows a read of the access log to the routes of the user's own services.
    fn narrow_access_log(&self, state: &State, query: &mut AccessQuery) -> Result<(), Status> {
        let own_addresses = self.own_addresses(state);
        if let Some(other) = query.routes.iter().find(|address| !own_addresses.contains(*address)) {
            return Err(self.outside("route", other));
        }
        if query.routes.is_empty() {
            // A query without routes selects all requests, so a user without any route must be refused.
            if own_addresses.is_empty() {
                return Err(self.for_admins("reading the requests of all routes"));
            }
            query.routes.extend(own_addresses);
        }
        Ok(())
    }
}

fn addresses_of(service: &Service) -> impl Iterator<Item = String> {
    route::of(&service.spec.annotations.labels).into_iter().map(|route| route.address())
}

fn parse<T: serde::de::DeserializeOwned>(json: &str) -> Result<T, Status> {
    serde_json::from_slice(json.as_bytes()).map_err(|_| {
        Status::new(Code::InvalidArgument, "the request cannot be read")
            .with_hint("use the same version of skep as the manager")
    })
}
