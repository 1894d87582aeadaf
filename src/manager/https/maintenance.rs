//! Checks and reads the error pages of routes, and the pauses of their hosts.

use std::collections::{BTreeMap, BTreeSet};

use crate::records::{self, Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::object::Service;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::maintenance::{self, LEVEL, Pause};
use skep_base::types::workload::https::route::{self, HttpRoute};
use skep_base::types::workload::revision::{Purpose, StackLease};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Expect, Kind, Object, ObjectId, Operation, Status};
use skep_consensus::store::State;

/// Returns the pauses of the routes' hosts.
pub fn pauses(state: &State, routes: &[HttpRoute]) -> Vec<Pause> {
    let hosts: BTreeSet<&str> = routes.iter().map(|route| route.host.as_str()).collect();
    hosts.into_iter().filter_map(|host| records::get(state, host)).collect()
}

/// Returns the services that have a route on the host.
pub fn services_at<'a>(state: &'a State, host: &'a str) -> impl Iterator<Item = &'a Service> {
    state.services().filter(move |service| route::of(&service.spec.annotations.labels).iter().any(|it| it.host == host))
}

/// Returns the operations that end the pauses of a service's hosts, if the service goes with its whole stack and is the
/// last at the host. A deploy that replaces one service with another keeps the pause.
pub fn end_with_stack(state: &State, service: &Service) -> Vec<Operation> {
    let labels = &service.spec.annotations.labels;
    let lease = labels.get(STACK_LABEL).and_then(|stack| records::get::<StackLease>(state, stack));
    if lease.is_none_or(|lease| lease.purpose != Purpose::Remove) {
        return Vec::new();
    }
    let mut operations = Vec::new();
    for Pause { host, .. } in pauses(state, &route::of(labels)) {
        if services_at(state, &host).all(|other| other.id == service.id) {
            operations.extend(records::remove::<Pause>(state, &host));
        }
    }
    operations
}

/// Returns the error pages of the routes, by the name of their config. A missing one is left out.
pub fn pages(state: &State, routes: &[HttpRoute]) -> BTreeMap<String, String> {
    let mut pages = BTreeMap::new();
    for name in page_names(routes) {
        if let Ok((_, text)) = page(state, name) {
            pages.insert(name.to_owned(), text);
        }
    }
    pages
}

/// Checks the error pages of a service's routes. Returns preconditions that their configs still exist.
pub(super) fn require_pages(state: &State, routes: &[HttpRoute]) -> Result<Vec<Operation>, Status> {
    let mut preconditions = Vec::new();
    let mut bytes = 0;
    for name in page_names(routes) {
        let (id, text) = page(state, name)?;
        bytes += text.len() * routes.iter().filter(|route| route.error_page.as_deref() == Some(name)).count();
        preconditions.push(Operation::Require { kind: Kind::Config, id, expect: Expect::Present });
    }
    if bytes > MAX_BYTES {
        let why = format!("the routes have {bytes} bytes of error pages, and the limit is {MAX_BYTES} for a service");
        return Err(Status::new(Code::InvalidArgument, why).with_hint("each host counts, so use a smaller page"));
    }
    Ok(preconditions)
}

fn page_names(routes: &[HttpRoute]) -> BTreeSet<&str> {
    routes.iter().filter_map(|route| route.error_page.as_deref()).collect()
}

/// Returns the id and the text of the config with this name.
fn page(state: &State, name: &str) -> Result<(ObjectId, String), Status> {
    let refusal = |why: &str| Status::new(Code::InvalidArgument, format!("error-page=: the config {name} {why}"));
    let stored = state.by_name(Kind::Config, name);
    let Some(Object::Config(config)) = stored.map(|stored| &stored.object) else {
        return Err(refusal("does not exist").with_hint(format!("create it: `skep config create {name} FILE`")));
    };
    let text = maintenance::page(&config.spec.data).map_err(|error| refusal(&error.message).with_hint(error.hint))?;
    Ok((config.id, text.to_owned()))
}

impl Rules for Pause {
    const NOUN: &'static str = "paused host";
    const LIMIT: Limit = Limit { count: 2000, bytes: 2 << 10, hint: "give fewer --allow, or resume other hosts" };
    const READ: Permission = Permission::Observe;
    /// `control::scope` limits a deployer to its own hosts.
    const WRITE: Permission = Permission::Deploy;

    fn redacted(self) -> Self {
        let Self { host: _, allowed: _, is_of_deployer: _ } = &self;
        self
    }

    /// Refuses a pause that would keep nobody out, or only the visitors of some entry nodes.
    fn check_write(state: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(new) = new else { return Ok(()) };
        if services_at(state, &new.host).next().is_none() {
            return Err(Status::new(Code::NotFound, "no route has this host").with_hint("`skep route ls` lists them"));
        }
        for node in super::entry_nodes(state) {
            let report = records::get::<EntryReport>(state, &node.id.to_string());
            let has_old_shim = report.and_then(|report| report.level).is_some_and(|level| level < LEVEL);
            if has_old_shim {
                let why = format!("entry node {} is too old, and would go on serving", node.description.hostname);
                return Err(Status::new(Code::FailedPrecondition, why).with_hint("run `skep cluster upgrade`"));
            }
        }
        Ok(())
    }
}

/// HAProxy keeps up to eight copies of the page of each route.
const MAX_BYTES: usize = 256 << 10;
