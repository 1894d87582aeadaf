//! Judges all routes and certificates of the swarm together, so that each label and record is decoded once.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::{Judge, certificates};
use crate::records;
use skep_base::types::Timestamp;
use skep_base::types::object::Service;
use skep_base::types::record::Record as _;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::Source;
use skep_base::types::workload::https::route::{self, HttpRoute};
use skep_base::types::workload::https::status::{Problem, RouteStatus};
use skep_consensus::store::State;

/// The routes of all services at one moment.
pub struct AllRoutes<'a> {
    state: &'a State,
    now_ms: u64,
    /// Each service that has routes, with those routes.
    pub routed: Vec<(&'a Service, Vec<HttpRoute>)>,
    /// A swarm without routes never needs it.
    judge: OnceCell<Judge<'a>>,
}

/// The certificate of a host that has a route.
pub struct HostCertificate<'a> {
    pub host: String,
    pub service: &'a Service,
    /// The certificate's name if the user has added it. `None` if skep gets it.
    pub own: Option<String>,
    /// When the certificate expires. `None` if the host has no certificate.
    pub not_after: Option<Timestamp>,
    pub problem: Option<Problem>,
    /// The earliest time at which the problem can have begun. It is when the host's order was created or, without an
    /// order, when the service was last written. It is never earlier than the last write of the HTTPS settings.
    pub stored: Timestamp,
}

impl<'a> AllRoutes<'a> {
    pub fn of(state: &'a State, now_ms: u64) -> Self {
        let all = state.services().map(|service| (service, route::of(&service.spec.annotations.labels)));
        let routed = all.filter(|(_, routes)| !routes.is_empty()).collect();
        Self { state, now_ms, routed, judge: OnceCell::new() }
    }

    /// Judges the routes of each service that has any, as [`super::routes`] does.
    pub fn statuses(&self) -> impl Iterator<Item = (&'a Service, Vec<RouteStatus>)> {
        self.routed.iter().map(|(service, routes)| (*service, self.judge().routes(self.state, service, routes)))
    }

    /// Judges the certificate of each routed host, without looking at any task. The list is in order of host, and empty
    /// while HTTPS is off.
    pub fn certificates(&self) -> Vec<HostCertificate<'a>> {
        if records::of_kind(self.state, HttpsSettings::KIND).next().is_none() {
            return Vec::new();
        }

        // If several services have routes on one host, the last of them represents the host.
        let mut service_by_host = BTreeMap::new();
        let mut direct_hosts = BTreeSet::new();
        for (service, routes) in &self.routed {
            for route in routes.iter().filter(|route| !route.is_for_challenges()) {
                if !route.is_behind_front {
                    direct_hosts.insert(route.host.as_str());
                }
                service_by_host.insert(route.host.as_str(), *service);
            }
        }

        let mut host_certificates = Vec::new();
        for (host, service) in service_by_host {
            let judge = self.judge();
            let served = judge.facts.served(host);
            let user_certificate = served.filter(|served| served.source == Source::Own);
            let order_meta = judge.facts.orders.get(host).and_then(|order| records::meta(self.state, order));
            let needed_since = match order_meta {
                Some(order_meta) => order_meta.created_at,
                None => service.meta.updated_at,
            };
            let problem = if direct_hosts.contains(host) {
                certificates::problem(judge, host, served)
            } else {
                certificates::problem_behind_front(judge, host, served)
            };
            host_certificates.push(HostCertificate {
                host: host.to_owned(),
                service,
                own: user_certificate.map(|certificate| certificate.name.clone()),
                not_after: served.map(|served| served.not_after),
                problem,
                stored: needed_since.max(judge.facts.settings_written_at),
            });
        }
        host_certificates
    }

    fn judge(&self) -> &Judge<'a> {
        self.judge.get_or_init(|| Judge::of_routes(self.state, self.now_ms))
    }
}
