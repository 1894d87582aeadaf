//! Records each route that loses a protection, whichever client or rollback has caused that.

use std::collections::BTreeMap;

use super::report::{Report, of_service};
use skep_base::types::event::{Kind, Level};
use skep_base::types::object::Service;
use skep_base::types::workload::https::route::protection::{self, Loss};
use skep_base::types::workload::https::route::{self, HttpRoute, MAX_PER_SWARM};

#[derive(Default)]
pub(super) struct Protections {
    /// The protected routes that were removed in this term, by address. A route moves to another service in two
    /// writes, and the second one shows what is lost.
    removed: BTreeMap<String, HttpRoute>,
}

impl Protections {
    pub fn changed(&mut self, old: Option<&Service>, service: &Service, report: &mut Report) {
        let annotations = &service.spec.annotations;
        if old.is_some_and(|old| old.spec.annotations.labels == annotations.labels) {
            return;
        }
        let mut losses = Vec::new();
        let routes = route::of(&annotations.labels);
        for new in &routes {
            if let Some(former) = self.removed.remove(&new.address()) {
                losses.extend(Loss::between(&former, new));
            }
        }
        if let Some(old) = old {
            losses.extend(protection::losses(&[&old.spec], &[&service.spec]));
            self.remember(old, &routes);
        }
        for loss in losses {
            report.log(log::Level::Warn, format!("service {}: {loss}", annotations.name));
            // The public status page shows the events of the kind `Update`, and must not advertise an open site.
            report.record(Level::Warning, of_service(Kind::Service, annotations, loss.to_string()));
        }
    }

    pub fn removed(&mut self, service: &Service) {
        self.remember(service, &[]);
    }

    /// Remembers the protected routes of `old` whose addresses are not among those of `kept`.
    fn remember(&mut self, old: &Service, kept: &[HttpRoute]) {
        for former in route::of(&old.spec.annotations.labels) {
            let address = former.address();
            if !former.is_protected() || kept.iter().any(|route| route.address() == address) {
                continue;
            }
            if self.removed.len() >= MAX_PER_SWARM {
                self.removed.pop_first();
            }
            self.removed.insert(address, former);
        }
    }
}
