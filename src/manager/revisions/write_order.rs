//! Finds an order of writes in which the manager accepts the ports and routes of a stack's services. It tries the
//! writes against the manager's own rules.

use std::collections::{BTreeMap, BTreeSet};

use crate::allocator::{choose_ports, rival_modes};
use crate::https::claims::{Clash, Holders};
use crate::settings;
use skep_base::types::object::{Endpoint, PortConfig, Protocol, PublishMode, Service, ServiceSpec};
use skep_base::types::{Code, Status};

/// A service that a deploy or a rollback is about to write.
pub struct PlannedService<'a> {
    pub spec: &'a ServiceSpec,
    /// The names of the services that must be written before it.
    pub dependencies: Vec<&'a str>,
    /// Where the spec comes from, such as `compose.yaml:12`.
    pub origin: String,
}

impl PlannedService<'_> {
    pub(super) fn error(&self, why: String) -> Status {
        Status::new(Code::InvalidArgument, format!("{}: {why}", self.origin))
    }
}

/// Returns the indices of `services` in the order in which to write the services. `existing` lists the deployed
/// services that the deploy does not remove.
///
/// A service that takes over a port or a route is written after the service that releases that port or route.
///
/// The manager chooses the number of an automatic port. If the manager would choose a number that the files give to
/// another service, that other service is written first.
pub fn write_order(services: &[PlannedService<'_>], existing: &[&Service]) -> Result<Vec<usize>, Status> {
    let mut trial = Trial::new(services, existing)?;

    // Each round writes the services that need not wait. If a round writes nothing, the remaining services wait for
    // each other.
    let mut order = Vec::new();
    let mut waiting: Vec<usize> = (0..services.len()).collect();
    loop {
        let written_before = order.len();
        let mut first_obstacle = None;
        let mut still_waiting = Vec::new();
        for index in waiting {
            match trial.write(&services[index])? {
                Attempt::Written => order.push(index),
                Attempt::Waits(why) => {
                    still_waiting.push(index);
                    first_obstacle.get_or_insert(why);
                }
            }
        }
        // A round without an obstacle has written all the remaining services.
        let Some(obstacle) = first_obstacle else { return Ok(order) };
        let is_stuck = order.len() == written_before;
        if is_stuck {
            return Err(obstacle);
        }
        waiting = still_waiting;
    }
}

/// The ports and routes that the swarm would have after the writes that were simulated so far.
struct Trial<'a> {
    /// The endpoint of each service before any write, by the service's name.
    endpoints: BTreeMap<&'a str, &'a Endpoint>,
    /// The services that are not written yet.
    pending: BTreeSet<&'a str>,
    /// The ports that the services have after the writes so far.
    held: Publishers<'a>,
    /// The ports for which the files request a number, such as 8080 in `8080:80`.
    requested: Publishers<'a>,
    /// The routes that the services have after the writes so far.
    routes: Holders<'a>,
}

/// The result of trying to write one service.
enum Attempt {
    Written,
    /// Another write must come first. The error is reported if no other write can be made.
    Waits(Status),
}

impl<'a> Trial<'a> {
    /// Returns the state before any write. `services` are to be written, and `existing` are deployed.
    fn new(services: &'a [PlannedService<'a>], existing: &[&'a Service]) -> Result<Self, Status> {
        let mut trial = Self {
            endpoints: BTreeMap::new(),
            pending: services.iter().map(|service| service.spec.annotations.name.as_str()).collect(),
            held: Publishers::default(),
            requested: requested_ports(services)?,
            routes: Holders::default(),
        };
        for &service in existing {
            trial.routes.add(&service.spec);
            if let Some(endpoint) = &service.endpoint {
                trial.endpoints.insert(service.spec.annotations.name.as_str(), endpoint);
            }
        }
        for (name, endpoint) in &trial.endpoints {
            trial.held.add(name, &endpoint.ports);
        }
        Ok(trial)
    }

    /// Simulates the write of `service`. If another service must be written first, nothing changes and the result is
    /// [`Attempt::Waits`]. An error means that no order of writes would help.
    fn write(&mut self, service: &'a PlannedService<'a>) -> Result<Attempt, Status> {
        let name = service.spec.annotations.name.as_str();

        // The service waits for its dependencies.
        for dependency in &service.dependencies {
            if self.pending.contains(dependency) {
                let why = format!("{name} waits for {dependency}, which waits for one of its ports or routes");
                return Ok(Attempt::Waits(service.error(why)));
            }
        }

        if let Some(reason) = self.reason_to_wait_for_routes(service)? {
            return Ok(Attempt::Waits(reason));
        }

        // Choose the port numbers as the manager would. The service waits if one of them is not available yet.
        let old_endpoint = self.endpoints.get(name).copied();
        let ports = choose_ports(service.spec, old_endpoint, |port| self.held.is_free(port))
            .map_err(|status| service.error(status.message).with_hint("name a published port, as in 8080:80"))?;
        for port in &ports {
            if let Some(reason) = self.reason_to_wait_for_port(service, port)? {
                return Ok(Attempt::Waits(reason));
            }
        }

        // Nothing is in the way, so the service's new ports and routes replace its former ones.
        if let Some(endpoint) = old_endpoint {
            self.held.remove(name, &endpoint.ports);
        }
        self.held.add(name, &ports);
        self.routes.remove(name);
        self.routes.add(service.spec);
        self.pending.remove(name);
        Ok(Attempt::Written)
    }

    /// Returns the reason why `service` must wait for one of its routes, or `None` if all its routes are free. An error
    /// means that waiting would not help.
    fn reason_to_wait_for_routes(&self, service: &'a PlannedService<'a>) -> Result<Option<Status>, Status> {
        let Err(Clash { holder, status }) = self.routes.check(service.spec) else { return Ok(None) };
        let error = service.error(status.message);

        // A holder can release the route only if the holder is still to be written.
        let holder_is_pending = holder.is_some_and(|holder| self.pending.contains(holder));
        if !holder_is_pending {
            return Err(error.with_hint(status.hint));
        }
        let hint = "that service cannot be written first: deploy once without this route, and then with it";
        Ok(Some(error.with_hint(hint)))
    }

    /// Returns the reason why `service` must wait for `port`, or `None` if it can have the port now. An error means
    /// that waiting would not help.
    fn reason_to_wait_for_port(
        &self,
        service: &PlannedService<'_>,
        port: &PortConfig,
    ) -> Result<Option<Status>, Status> {
        let name = service.spec.annotations.name.as_str();
        let number = port.published_port;

        // Another service has the port. That holder can release the port only if the holder is still to be written.
        if let Some(holder) = self.held.rivals(port).into_iter().find(|holder| *holder != name) {
            if !self.pending.contains(holder) {
                return Err(clash(service, port, holder));
            }
            let why = format!("the service {holder} has port {number}, and cannot release it first");
            let hint = "services cannot swap ports in one deploy: deploy once without this port, and then with it";
            return Ok(Some(service.error(why).with_hint(hint)));
        }

        // No other service has the port. So if the port is not free, this service has the port and can keep it.
        if !self.held.is_free(port) {
            return Ok(None);
        }

        // The port is free, but the files may request its number for another service. Then that service goes first.
        if let Some(other) = self.requested.rivals(port).into_iter().find(|other| *other != name) {
            let why = format!("{name} would be given port {number}, which the service {other} publishes");
            return Ok(Some(service.error(why).with_hint("name a published port, as in 8080:80")));
        }
        Ok(None)
    }
}

/// The names of the services that publish each port.
#[derive(Default)]
struct Publishers<'a> {
    names_by_port: BTreeMap<PortKey, BTreeSet<&'a str>>,
}

/// The protocol, the published number and the mode of a port.
type PortKey = (Protocol, u32, PublishMode);

impl<'a> Publishers<'a> {
    fn add(&mut self, service: &'a str, ports: &[PortConfig]) {
        for port in ports {
            if port.published_port != 0 {
                let key = (port.protocol, port.published_port, port.publish_mode);
                self.names_by_port.entry(key).or_default().insert(service);
            }
        }
    }

    fn remove(&mut self, service: &str, ports: &[PortConfig]) {
        for port in ports {
            let key = (port.protocol, port.published_port, port.publish_mode);
            if let Some(names) = self.names_by_port.get_mut(&key) {
                names.remove(service);
            }
        }
    }

    /// Returns the services that publish a port which clashes with `port`.
    fn rivals(&self, port: &PortConfig) -> Vec<&'a str> {
        let mut rivals = Vec::new();
        for mode in rival_modes(port.publish_mode) {
            let key = (port.protocol, port.published_port, *mode);
            if let Some(names) = self.names_by_port.get(&key) {
                rivals.extend(names.iter().copied());
            }
        }
        rivals
    }

    /// Returns whether no service publishes a port which clashes with `port`.
    fn is_free(&self, port: &PortConfig) -> bool {
        for mode in rival_modes(port.publish_mode) {
            let key = (port.protocol, port.published_port, *mode);
            if self.names_by_port.get(&key).is_some_and(|names| !names.is_empty()) {
                return false;
            }
        }
        true
    }
}

/// Collects the ports for which the files request a number. Fails if two services request ports that clash.
fn requested_ports<'a>(services: &[PlannedService<'a>]) -> Result<Publishers<'a>, Status> {
    let mut requested = Publishers::default();
    for service in services {
        let ports = settings::ports(service.spec);
        for port in ports {
            if let Some(other) = requested.rivals(port).first() {
                return Err(clash(service, port, other));
            }
        }
        requested.add(&service.spec.annotations.name, ports);
    }
    Ok(requested)
}

fn clash(service: &PlannedService<'_>, port: &PortConfig, other: &str) -> Status {
    let why = format!("port {} is also published by the service {other}", port.published_port);
    service.error(why).with_hint("publish another port")
}
