//! Reads from the leader's store what a verdict and the plan of an undo need.

use std::collections::BTreeSet;

use super::Look;
use crate::control::workload::task_summary;
use crate::diagnosis::{self, readiness};
use crate::https::judge;
use crate::records;
use crate::revisions::rollback::SwarmSnapshot;
use crate::revisions::services;
use crate::verdict::{Criterion, Goal, ServiceFacts, Site, SiteFacts};
use skep_base::types::object::{Secret, SecretSpec, Service};
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::https::route;
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Kind, Object, Selector};

impl<'a> Look<'a> {
    /// Returns the services of the stack.
    pub fn services(&self) -> Vec<&'a Service> {
        self.state.services().filter(|service| self.is_own(service)).collect()
    }

    /// Returns the stack's service with this name.
    pub fn service(&self, name: &str) -> Option<&'a Service> {
        let id = self.state.by_name(Kind::Service, name)?.object.id();
        self.state.service(id).filter(|service| self.is_own(service))
    }

    fn is_own(&self, service: &Service) -> bool {
        service.spec.annotations.labels.get(STACK_LABEL) == Some(&self.lease.stack)
    }

    pub fn history(&self) -> StackHistory {
        records::get(self.state, &self.lease.stack).unwrap_or_default()
    }

    pub fn summary(&self, service: &Service) -> ServiceSummary {
        diagnosis::summary(self.clock.wall_ms(), self.state, service)
    }

    pub fn facts_of(&mut self, service: &Service, goal: &Goal, criterion: Criterion) -> ServiceFacts {
        let state = self.state;
        let summary = self.summary(service);
        self.read_tasks += summary.desired.max(1);
        let states = goal.states_of_interest(&summary);
        let tasks = state.tasks(Selector::Service(service.id)).filter(|task| states.contains(&task.status.state));
        let readiness = if criterion.needs_readiness(service) {
            readiness::of(self.clock.wall_ms(), state, service)
        } else {
            Default::default()
        };
        ServiceFacts { summary, readiness, tasks: tasks.map(|task| task_summary(state, task)).collect() }
    }

    /// Returns the stack's sites and services. With `sees_all_stacks` it adds the sites of other stacks whose logins are
    /// services of this one.
    pub fn site_facts(&self, sees_all_stacks: bool) -> SiteFacts {
        let state = self.state;
        let mut facts = SiteFacts::default();
        facts.stack.extend(services(state, &self.lease.stack).map(|service| service.spec.clone()));
        let own_names: BTreeSet<String> =
            facts.stack.iter().map(|spec| spec.annotations.name.to_ascii_lowercase()).collect();
        let has_own_login = |service: &Service| {
            let routes = route::of(&service.spec.annotations.labels);
            routes.iter().filter_map(|route| route.login.as_ref()).any(|login| own_names.contains(&login.service))
        };

        let mut routed =
            state.services().filter(|service| route::is_routed(&service.spec.annotations.labels)).collect::<Vec<_>>();
        routed.retain(|service| self.is_own(service) || (sees_all_stacks && has_own_login(service)));
        if routed.is_empty() {
            return facts;
        }
        facts.outages = readiness::outages(state, &self.lease);
        let mut routes_of = judge::routes(state, self.clock.wall_ms());
        for service in routed {
            facts.sites.extend(routes_of(service).into_iter().map(|route| Site::new(route, &service.spec)));
        }
        facts
    }

    /// Returns what the plan of a rollback needs to know about `own` services of the stack.
    pub fn snapshot(&self, own: &[&Service]) -> SwarmSnapshot {
        let state = self.state;
        let mut present = SwarmSnapshot::default();
        for service in own {
            present.services.push(self.summary(service));
            present.tasks.extend(state.tasks(Selector::Service(service.id)).cloned());
        }
        present.networks.extend(crate::allocator::networks::get(state, HOST_NETWORK_ID).map(|host| host.into_owned()));
        for stored in state.iter(Kind::Network).chain(state.iter(Kind::Secret)).chain(state.iter(Kind::Config)) {
            match &stored.object {
                Object::Network(network) => present.networks.push((**network).clone()),
                Object::Secret(secret) => {
                    let spec = SecretSpec { annotations: secret.spec.annotations.clone(), ..SecretSpec::default() };
                    present.secrets.push(Secret { id: secret.id, meta: secret.meta, spec, internal: secret.internal });
                }
                Object::Config(config) => {
                    present.configs.insert(config.id, config.spec.annotations.clone());
                }
                _ => {}
            }
        }
        present
    }
}
