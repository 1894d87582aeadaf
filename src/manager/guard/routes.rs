//! Finds the routes that lose a protection or get a way around it, and remembers the protected routes that are removed.

use std::collections::BTreeMap;

use super::other_proxies::Definitions;
use super::stored_service;
use super::ways_around::{self, WayAround, is_on_host};
use crate::records::{self, Limit, Rules, Series};
use skep_base::types::Operation;
use skep_base::types::access::Permission;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::harm::{GUARD_LEVEL, ServiceWrite};
use skep_base::types::workload::https::route::exposure::{Exposure, PUBLIC, RouteLine, Step};
use skep_base::types::workload::https::route::protection::{Loss, ProtectedRoute};
use skep_base::types::workload::https::route::{self, HttpRoute, MAX_PER_SWARM};
use skep_consensus::store::State;

impl Rules for ProtectedRoute {
    const NOUN: &'static str = "removed route";
    const LEVEL: u32 = GUARD_LEVEL;
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "use a shorter name for the stack" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { host: _, path: _, port: _, strips_path: _, protections: _, service: _, repository: _, stack: _ } =
            &self;
        self
    }

    /// Keeps only the newest records, because a service outside a stack never takes its own away.
    fn series(&self) -> Option<Series> {
        Some(Series { name: "removed".to_owned(), length: MAX_PER_SWARM })
    }
}

/// Returns the ways in which these writes, in their order, would expose protected pages.
pub fn exposures(state: &State, writes: &[ServiceWrite]) -> Vec<Exposure> {
    let changes = changes(state, writes);
    if changes.is_empty() {
        return Vec::new();
    }
    let definitions = definitions(state, writes, &changes);
    let mut removed = RemovedRoutes::stored(state);
    let mut exposures = Vec::new();
    for change in &changes {
        for exposure in removed.apply(change).into_iter().chain(change.added_ways_around(&definitions)) {
            exposures.push(if change.is_rollback { exposure.with_step(Step::Confirm) } else { exposure });
        }
    }
    exposures
}

/// Returns the operations that remember the protected routes which a write removes, and forget those that it brings back.
pub fn remember_routes(state: &State, write: &ServiceWrite) -> Vec<Operation> {
    let Some(change) = changes(state, std::slice::from_ref(write)).pop() else { return Vec::new() };
    let before = RemovedRoutes::stored(state);
    let mut after = before.clone();
    after.apply(&change);

    let mut operations = Vec::new();
    let mut writer = records::Writer::new(state);
    for (address, route) in &after.0 {
        if before.0.get(address) != Some(route) {
            // The limits of names keep a record below its own, and the removal of a service must not fail.
            operations.extend(writer.put(route).unwrap_or_default());
        }
    }
    for address in before.0.keys().filter(|address| !after.0.contains_key(*address)) {
        operations.extend(records::remove::<ProtectedRoute>(state, address));
    }
    operations
}

/// Returns the operations that forget the protected routes of a stack that was removed.
pub fn forget_routes(state: &State, stack: &str) -> Vec<Operation> {
    let of_stack = records::list::<ProtectedRoute>(state).filter(|route| route.stack.as_deref() == Some(stack));
    of_stack.filter_map(|route| records::remove::<ProtectedRoute>(state, &route.address())).collect()
}

/// The protected routes that no service has any more, by address.
#[derive(Clone, Default)]
pub struct RemovedRoutes(BTreeMap<String, ProtectedRoute>);

impl RemovedRoutes {
    fn stored(state: &State) -> Self {
        Self(records::list::<ProtectedRoute>(state).map(|route| (route.address(), route)).collect())
    }

    /// Follows one write, and returns the protections that routes lose by it, whether or not that is meant.
    pub fn follow(&mut self, old: Option<&ServiceSpec>, new: Option<&ServiceSpec>) -> Vec<Loss> {
        let Some(change) = Change::new(old, new, false) else { return Vec::new() };
        let lost = self.take_lost(&change);
        while self.0.len() > MAX_PER_SWARM {
            self.0.pop_first();
        }
        lost.into_iter().filter_map(|(_, losses)| losses.into_iter().next()).map(|(_, loss)| loss).collect()
    }

    /// Follows one write, and returns the losses that its spec does not say are meant.
    fn apply(&mut self, change: &Change<'_>) -> Vec<Exposure> {
        let mut exposures = Vec::new();
        for (former, losses) in self.take_lost(change) {
            if losses.iter().any(|(successor, _)| change.opens_on_purpose(&former, successor)) {
                continue;
            }
            let worst = losses.into_iter().min_by_key(|(successor, _)| successor.is_protected());
            exposures.extend(worst.map(|(successor, loss)| change.exposure(&former, successor, loss)));
        }
        let of_service = self.0.values().filter(|former| former.service == change.service);
        exposures.extend(of_service.filter_map(|former| change.added_port_to(former)));
        exposures
    }

    /// Returns each route that loses a protection by the change, with the routes that serve its pages instead. Of the other
    /// routes, it keeps those whose address the change leaves unused.
    fn take_lost<'c>(&mut self, change: &'c Change<'_>) -> Vec<(ProtectedRoute, Vec<(&'c HttpRoute, Loss)>)> {
        let mut formers = std::mem::take(&mut self.0);
        // An automatic rollback brings a route back without removing its record.
        formers.retain(|_, former| former.holder(&change.old_routes).is_none());
        if let Some(old) = change.old {
            let protected = ProtectedRoute::among(old, &change.old_routes);
            formers.extend(protected.into_iter().map(|route| (route.address(), route)));
        }

        let mut lost = Vec::new();
        for (address, former) in formers {
            let created = if change.old.is_none() { change.new } else { None };
            let moved = created.and_then(|spec| former.moved_to(spec));
            let losses =
                moved.as_ref().unwrap_or(&former).added_losses(change.service, &change.old_routes, &change.new_routes);
            if !losses.is_empty() {
                lost.push((former, losses));
            } else if former.holder(&change.new_routes).is_none() {
                self.0.insert(address, former);
            }
        }
        lost
    }
}

/// A write that may change who reaches the routes of one service.
struct Change<'a> {
    service: &'a str,
    old: Option<&'a ServiceSpec>,
    new: Option<&'a ServiceSpec>,
    old_routes: Vec<HttpRoute>,
    new_routes: Vec<HttpRoute>,
    is_rollback: bool,
}

impl<'a> Change<'a> {
    /// Returns `None` if the service has no route before or afterwards, and its ports and networks stay.
    fn new(old: Option<&'a ServiceSpec>, new: Option<&'a ServiceSpec>, is_rollback: bool) -> Option<Self> {
        let routes = |spec: Option<&ServiceSpec>| spec.map(|it| route::of(&it.annotations.labels)).unwrap_or_default();
        let routed = old.into_iter().chain(new).find(|spec| route::is_routed(&spec.annotations.labels));
        let keeps_ports = |new: &ServiceSpec| match old {
            Some(old) => old.endpoint == new.endpoint && is_on_host(old) == is_on_host(new),
            None => new.endpoint.is_none() && !is_on_host(new),
        };
        let service = &routed.or(new.filter(|new| !keeps_ports(new)))?.annotations.name;
        Some(Self { service, old, new, old_routes: routes(old), new_routes: routes(new), is_rollback })
    }

    /// Whether the author of the write states that `successor` may serve the pages of `former` to everybody.
    ///
    /// An earlier `public=true` says nothing about a protection that came after it. So the option does not count in a
    /// rollback, nor for a path that loses its own route below a site that was opened before.
    fn opens_on_purpose(&self, former: &ProtectedRoute, successor: &HttpRoute) -> bool {
        let is_stated_now = !self.was_public(&successor.name) || successor.address() == former.address();
        successor.is_public && !self.is_rollback && is_stated_now
    }

    /// Whether the old spec has `public=true` in the label of the routes with this name.
    fn was_public(&self, name: &str) -> bool {
        self.old_routes.iter().any(|old| old.is_public && old.name == name)
    }

    fn exposure(&self, former: &ProtectedRoute, successor: &HttpRoute, loss: Loss) -> Exposure {
        let spec = self.new.expect("only a spec has a route that succeeds another");
        if successor.is_protected() {
            return Exposure::Weakened { loss };
        }
        // If the successor has the option already, the former address needs a route of its own.
        let line =
            if successor.is_public { line_that_opens(spec, former) } else { RouteLine::of(spec, successor, PUBLIC) };
        Exposure::Opened { loss, line }
    }

    /// Returns a port that this write opens to the pages of a route which the service no longer has.
    fn added_port_to(&self, former: &ProtectedRoute) -> Option<Exposure> {
        let new = self.new?;
        // A route that leads there now says itself whether a port may too.
        if self.new_routes.iter().any(|route| route.is_protected() && route.port() == Some(former.port)) {
            return None;
        }
        let known = self.old.map(|old| ways_around::direct_ways(old, former.port)).unwrap_or_default();
        let way = ways_around::direct_ways(new, former.port).into_iter().find(|way| !known.contains(way))?;
        Some(Exposure::Bypass {
            address: former.address(),
            is_protected: true,
            way,
            line: line_that_opens(new, former),
        })
    }

    /// Returns the ways around the new routes that the old spec did not have, and that no option allows.
    fn added_ways_around(&self, definitions: &Definitions) -> Vec<Exposure> {
        let Some(new) = self.new else { return Vec::new() };
        let found = ways_around::of(new, &self.new_routes, &self.new_routes, definitions);
        // A rollback that brings a protection back opens nothing by leaving a port as it is. But whoever adds a
        // protection must learn that it would be in vain.
        let guarded = if self.is_rollback { &self.new_routes } else { &self.old_routes };
        let known =
            self.old.map(|old| ways_around::of(old, &self.old_routes, guarded, definitions)).unwrap_or_default();

        let mut exposures = Vec::new();
        for way in found {
            // What an option has allowed ends with that option.
            let goes_on =
                |old: &WayAround| old.is_same(&way) && (self.is_rollback || way.is_allowed || !old.is_allowed);
            if known.iter().any(goes_on) {
                continue;
            }
            if !way.is_allowed {
                exposures.push(way.exposure);
            } else if self.is_option_outdated(&way.exposure) {
                exposures.push(way.exposure.with_step(Step::Repeat));
            }
        }
        exposures
    }

    /// Whether the option that allows a new way around was written for something else. In a rollback, the service has closed
    /// that way since. In an update, the option is left over from the launch of the site.
    fn is_option_outdated(&self, exposure: &Exposure) -> bool {
        match exposure {
            Exposure::Alias { .. } | Exposure::Bypass { .. } if self.is_rollback => self.old.is_some(),
            Exposure::Alias { line, .. } => route::name_in(&line.key).is_some_and(|name| self.was_public(name)),
            _ => false,
        }
    }
}

/// Returns a new label that opens the address of `former` on purpose.
fn line_that_opens(spec: &ServiceSpec, former: &ProtectedRoute) -> RouteLine {
    let path = if former.path.is_empty() { "/" } else { &former.path };
    let route = HttpRoute { name: "opened".to_owned(), ..HttpRoute::default() };
    let text = format!("host={},path={path},port={}", former.host, former.port);
    RouteLine { text, ..RouteLine::of(spec, &route, PUBLIC) }
}

/// Returns the writes that concern a service with routes or ports. Each has the spec that the writes before it leave.
fn changes<'a>(state: &'a State, writes: &'a [ServiceWrite]) -> Vec<Change<'a>> {
    let mut written: BTreeMap<&str, Option<&ServiceSpec>> = BTreeMap::new();
    let mut changes = Vec::new();
    for write in writes {
        if write.spec().is_none() && !matches!(write, ServiceWrite::Remove(_)) {
            continue;
        }
        let stored = || stored_service(state, write.service()).map(|service| &service.spec);
        let old = written.insert(write.service(), write.spec()).unwrap_or_else(stored);
        changes.extend(Change::new(old, write.spec(), matches!(write, ServiceWrite::Restore(_))));
    }
    changes
}

/// Returns what the services define for other proxies after the writes. That takes a pass over all services, so the result
/// is empty unless a changed service has a setting for such a proxy.
fn definitions(state: &State, writes: &[ServiceWrite], changes: &[Change<'_>]) -> Definitions {
    let mut definitions = Definitions::default();
    if changes.iter().filter_map(|change| change.new).any(Definitions::concerns) {
        let is_kept = |spec: &&ServiceSpec| writes.iter().all(|write| write.service() != spec.annotations.name);
        let kept = state.services().map(|service| &service.spec).filter(is_kept);
        for spec in kept.chain(writes.iter().filter_map(ServiceWrite::spec)) {
            definitions.add(spec);
        }
    }
    definitions
}
