//! Tells nodes about HTTP routes. Entry nodes get their configuration and all routes. Other nodes get only the
//! backends that they run.

use std::collections::{BTreeMap, BTreeSet};

use super::address::changes_backends;
use crate::backup::is_on_standby;
use crate::constraint::{host, is_described};
use crate::controller::Changed;
use crate::https::{self, backends, maintenance, users};
use crate::orchestrator::{isolation, outlook};
use crate::records;
use skep_base::codec::digest128;
use skep_base::types::labels::PROBE;
use skep_base::types::object::{Availability, Node, Sensitive, Service, Task, TaskState};
use skep_base::types::record::StoredRecord;
use skep_base::types::workload::Backend;
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{AcmeAccount, Order, is_private};
use skep_base::types::workload::https::entry::{EntryConfig, LASTING_RELAYS_LEVEL};
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::https::route::{self, BasicUser, HttpRoute, Outlook, ServiceRoutes};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{NodeId, ObjectId, Revision};
use skep_consensus::store::State;

/// The routes and entry nodes of the swarm, which all streams share. It is empty while HTTPS is off.
#[derive(Debug, Default)]
pub(super) struct Sites {
    settings: Option<HttpsSettings>,
    /// The configuration of each entry node. Nodes that have not described themselves yet are left out.
    entries: BTreeMap<NodeId, EntryConfig>,
    /// The routes of each service that has any, after the version of the service that they were parsed from.
    services: BTreeMap<ObjectId, (Revision, ServiceRoutes)>,
    /// All changes up to this revision are included.
    revision: Revision,
    /// The latest revision that somebody waits for. Entry nodes must report it, even if their routes are unchanged.
    awaited: Revision,
    stale: Stale,
}

/// What the events since the last [`Sites::refresh`] may have changed.
#[derive(Debug, Default)]
struct Stale {
    /// The HTTPS settings or a pause may have changed.
    everything: bool,
    /// The entry nodes or their configuration may have changed.
    entries: bool,
    all_services: bool,
    services: BTreeSet<ObjectId>,
    /// A deploy or the stop of a task waits for the entry nodes to report the new revision.
    is_awaited: bool,
}

/// What one stream has sent to its node, and what it still has to compare.
#[derive(Debug, Default)]
pub(super) struct SiteFeed {
    config: Option<EntryConfig>,
    /// For each service, a digest of the routes that the node holds.
    sent: BTreeMap<ObjectId, u128>,
    /// The services whose routes may differ from those that the node holds.
    dirty: BTreeSet<ObjectId>,
    /// Whether all services whose routes differ are in `dirty`.
    is_scanned: bool,
    /// The revision that the node was last told it has. `None` if another record was sent after that.
    as_of: Option<Revision>,
    /// Whether the users of routes, which come from secrets, are left out.
    pub omits_users: bool,
}

impl Sites {
    pub fn routes(&self, service: ObjectId) -> Option<&ServiceRoutes> {
        self.services.get(&service).map(|(_, routes)| routes)
    }

    pub fn entry_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.entries.keys().copied()
    }

    /// Whether the task is to stop while entry nodes may have requests for it. That can be so even if its service has
    /// lost its routes, or is gone.
    pub fn is_leaving(&self, task: &Task) -> bool {
        let is_stopping = !task.is_wanted() && task.status.state == TaskState::Running;
        if !is_stopping || self.entries.is_empty() || task.status.ports.is_empty() {
            return false;
        }
        let routes = task.service_id.and_then(|id| self.routes(id));
        routes.is_some_and(|routes| !routes.backends.is_empty()) || route::is_routed(&task.service_annotations.labels)
    }

    pub const fn mark_everything(&mut self) {
        self.stale.everything = true;
    }

    pub const fn mark_all_services(&mut self) {
        self.stale.all_services = true;
    }

    /// Notes what a change in the store may have made stale. The next [`Self::refresh`] recomputes that.
    pub fn mark(&mut self, change: Changed<'_>) {
        let is_routed = |service: &&Service| route::is_routed(&service.spec.annotations.labels);
        match (change, &self.settings) {
            (Changed::Record { old, new }, _) => {
                let Some(record) = new.or(old) else { return };
                self.stale.everything |= record.is::<HttpsSettings>() || record.is::<Standby>() || record.is::<Pause>();
                self.stale.entries |= record.is::<AcmeAccount>();
                self.stale.entries |= record.is::<Order>() && old.is_some() != new.is_some();
                if record.is::<StackLease>() {
                    let round = |lease: Option<StackLease>| lease.map_or(0, |lease| lease.visit_round);
                    let old_round = round(old.and_then(StoredRecord::decode));
                    self.stale.all_services |= old_round != round(new.and_then(StoredRecord::decode));
                }
                // These records can end a planned gap. They cannot begin one: a change of a service or task does that.
                if record.is::<StackLease>() || record.is::<Claim>() {
                    let changing = self.services.iter().filter(|(_, (_, routes))| routes.outlook != Outlook::Unchanged);
                    self.stale.services.extend(changing.map(|(id, _)| *id));
                }
            }
            (_, None) | (Changed::Network { .. } | Changed::Cluster, _) => {}
            (Changed::Task { old, new }, _) => {
                let is_dialled = |task: &&Task| task.status.state >= TaskState::Running || backends::is_unready(task);
                let Some(task) = new.or(old).filter(is_dialled) else { return };
                self.stale.services.extend(task.service_id.filter(|id| self.services.contains_key(id)));
                // The manager of the task's node holds back the stop until the entry nodes report this revision.
                self.stale.is_awaited |= self.is_leaving(task);
            }
            (Changed::Service { old, new }, _) => {
                self.stale.services.extend(old.into_iter().chain(new).filter(is_routed).map(|it| it.id));
                // A deploy ends when the entry nodes report this version of the service.
                self.stale.is_awaited |= new.is_some_and(|it| is_routed(&it));
            }
            (Changed::Node { old, new }, Some(settings)) => {
                self.stale.entries |= old.into_iter().chain(new).any(|node| https::is_entry(settings, node));
                // The level of any node decides whether the entry nodes reuse their connections through the tunnel.
                let [old_level, new_level] = [old, new].map(|node| node.and_then(|it| it.description.feature_level()));
                self.stale.entries |= old_level != new_level;
                self.stale.all_services |= match (old, new) {
                    (Some(old), Some(new)) => changes_backends(old, new),
                    (Some(_), None) => true,
                    (None, _) => false,
                };
            }
        }
    }

    /// Recomputes what was marked as stale up to `revision`. `snapshot` may be of a later revision. Returns the
    /// services whose routes have changed, or `None` if no stream has anything to send.
    pub fn refresh(&mut self, revision: Revision, snapshot: impl FnOnce() -> State) -> Option<BTreeSet<ObjectId>> {
        self.revision = revision;
        let Stale { everything, entries, all_services, mut services, is_awaited } = std::mem::take(&mut self.stale);
        if !(everything || entries || all_services || is_awaited) && services.is_empty() {
            return None;
        }
        let state = snapshot();
        let mut must_send = everything || is_awaited;
        if must_send {
            self.awaited = revision;
        }
        if everything {
            self.settings = https::settings(&state);
            if let Some(settings) = &mut self.settings {
                if is_on_standby(&state) {
                    settings.floating_ip = None;
                }
                services.extend(state.services().map(|service| service.id));
            }
        }
        if everything || entries {
            let now = self.settings.as_ref().map(|settings| entry_configs(&state, settings)).unwrap_or_default();
            must_send |= now != self.entries;
            self.entries = now;
        }
        if everything || all_services {
            services.extend(self.services.keys());
        }
        services.retain(|id| self.refresh_service(&state, *id));
        (must_send || !services.is_empty()).then_some(services)
    }

    /// Recomputes the routes and backends of one service. Returns whether they have changed.
    fn refresh_service(&mut self, state: &State, id: ObjectId) -> bool {
        let before = self.services.remove(&id);
        if self.settings.is_none() {
            return before.is_some();
        }
        let Some(service) = state.service(id) else { return before.is_some() };
        let (routes, users) = match &before {
            Some((version, known)) if *version == service.meta.version => (known.routes.clone(), known.users.clone()),
            _ => {
                let mut routes = route::of(&service.spec.annotations.labels);
                let users = users_of(state, &routes);
                for route in &mut routes {
                    route.seal();
                }
                (routes, users)
            }
        };
        if routes.is_empty() {
            return before.is_some();
        }
        let service_name = service.spec.annotations.name.clone();
        let mut backends = backends::of(state, service, &routes);
        let mut unready = backends::unready(state, service, &routes);
        for of_port in backends.values_mut().chain(unready.values_mut()) {
            of_port.retain(|backend| !state.task(backend.task).is_some_and(isolation::is_isolated));
        }
        let outlook = outlook::of(state, service);
        let probe = PROBE.of(&service.spec.annotations.labels);
        let visit_round = https::visit_round(state, service);
        let pages = maintenance::pages(state, &routes);
        let pauses = maintenance::pauses(state, &routes);
        let now = ServiceRoutes {
            service: id,
            service_name,
            routes,
            users,
            outlook,
            backends,
            unready,
            probe,
            visit_round,
            pages,
            pauses,
        };
        let has_changed = before.is_none_or(|(_, before)| before != now);
        self.services.insert(id, (service.meta.version, now));
        has_changed
    }
}

impl SiteFeed {
    pub fn mark(&mut self, services: &BTreeSet<ObjectId>) {
        self.dirty.extend(services);
    }

    /// Makes the feed compare all services again, because events were missed.
    pub const fn mark_all(&mut self) {
        self.is_scanned = false;
    }

    /// Returns the next record that brings the node up to date, or `None` if it is. The configuration comes first, then
    /// the routes, and last the revision that they reflect.
    pub fn next(&mut self, sites: &Sites, node: NodeId) -> Option<Assignment> {
        let config = sites.entries.get(&node);
        if self.config.as_ref() != config {
            if self.config.is_some() != config.is_some() {
                // The node has become or ceased to be an entry node, so it needs other parts of all routes.
                self.is_scanned = false;
            }
            self.config = config.cloned();
            self.as_of = None;
            let json = config.map(|it| serde_json::to_string(it).expect("its maps have strings as keys"));
            return Some(Assignment::Entry(json));
        }

        if !self.is_scanned {
            self.is_scanned = true;
            self.dirty.extend(sites.services.keys().chain(self.sent.keys()));
        }
        while let Some(service) = self.dirty.pop_first() {
            let json = sites.routes(service).and_then(|all| match config {
                Some(_) if self.omits_users => Some(to_json(&ServiceRoutes { users: BTreeMap::new(), ..all.clone() })),
                Some(_) => Some(to_json(all)),
                None => own_backends(all, node).as_ref().map(to_json),
            });
            let digest = json.as_ref().map(|json| digest128(&[json.0.as_slice()]));
            let held = match digest {
                Some(digest) => self.sent.insert(service, digest),
                None => self.sent.remove(&service),
            };
            if held != digest {
                self.as_of = None;
                return Some(Assignment::HttpRoutes { service, json });
            }
        }

        if config.is_none() || self.as_of >= Some(sites.awaited) {
            return None;
        }
        self.as_of = Some(sites.revision);
        Some(Assignment::HttpRoutesAsOf(sites.revision))
    }
}

/// Reads the users of these routes, by the name of their secret. A missing or invalid secret is left out.
fn users_of(state: &State, routes: &[HttpRoute]) -> BTreeMap<String, Vec<BasicUser>> {
    let names: BTreeSet<&String> = routes.iter().filter_map(|route| route.auth_secret.as_ref()).collect();
    let mut by_secret = BTreeMap::new();
    for name in names {
        if let Some(secret) = users::secret(state, name)
            && let Ok(users) = users::parse(&secret.spec.data.0)
        {
            by_secret.insert(name.clone(), users);
        }
    }
    by_secret
}

/// Returns the configuration of each entry node.
fn entry_configs(state: &State, settings: &HttpsSettings) -> BTreeMap<NodeId, EntryConfig> {
    let nodes: Vec<_> = state.nodes().filter(|node| https::is_entry(settings, node) && is_described(node)).collect();
    let is_drained = |node: &Node| node.spec.availability == Availability::Drain;
    // A drained node turns clients away only if another can take them. Managers are often drained for good, and must
    // not all fail the health path then.
    let has_successor = nodes.iter().any(|node| node.takes_traffic() && !is_drained(node));
    let account = records::get::<AcmeAccount>(state, AcmeAccount::KEY);
    let has_floating_ip = settings.floating_ip.is_some();
    let mut entry_nodes = BTreeMap::new();
    if has_floating_ip {
        entry_nodes.extend(nodes.iter().map(|node| (node.id, host(node).to_owned())));
    }
    let mut levels = state.nodes().filter_map(|node| node.description.feature_level());
    let common = EntryConfig {
        acme_thumbprint: account.map(|account| account.thumbprint).filter(|it| !it.is_empty()),
        ordered_hosts: Some(ordered_hosts(state)),
        trusted_proxies: settings.trusted_proxies.clone(),
        trusted_headers: settings.trusted_headers.clone(),
        proxy_protocol: settings.proxy_protocol,
        floating_ip: settings.floating_ip.clone(),
        entry_nodes,
        node_name: String::new(),
        is_leaving: false,
        default_certificate: settings.default_certificate.clone(),
        idle_timeout_ms: settings.idle_timeout_ms,
        relays_survive_upgrades: levels.all(|level| level >= LASTING_RELAYS_LEVEL),
    };
    let config = |node: &&Node| {
        let is_leaving = node.description.is_shutting_down() || (is_drained(node) && has_successor);
        let node_name = if has_floating_ip { node.description.hostname.clone() } else { String::new() };
        (node.id, EntryConfig { node_name, is_leaving, ..common.clone() })
    };
    nodes.iter().map(config).collect()
}

/// Returns the hosts whose challenges are skep's. The leader stores an order before it checks the host, and removes the
/// order with the new certificate. Between orders, a task may get a certificate of its own for the same host.
fn ordered_hosts(state: &State) -> BTreeSet<String> {
    let hosts = records::list::<Order>(state).map(|order| order.host);
    hosts.filter(|host| !is_private(host) && !host.starts_with('*')).collect()
}

/// Returns only the backends that run on this node, without the routes. Returns `None` if there are none.
fn own_backends(all: &ServiceRoutes, node: NodeId) -> Option<ServiceRoutes> {
    let own = |by_port: &BTreeMap<u16, Vec<Backend>>| {
        let mut by_port = by_port.clone();
        by_port.retain(|_, backends| {
            backends.retain(|backend| backend.node == node);
            !backends.is_empty()
        });
        by_port
    };
    let routes = ServiceRoutes {
        service: all.service,
        service_name: all.service_name.clone(),
        backends: own(&all.backends),
        unready: own(&all.unready),
        ..ServiceRoutes::default()
    };
    let has_backends = routes.dialled().next().is_some();
    has_backends.then_some(routes)
}

fn to_json(routes: &ServiceRoutes) -> Sensitive {
    Sensitive(serde_json::to_vec(routes).expect("its maps have strings and numbers as keys"))
}
