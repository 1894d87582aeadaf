//! Records each route that loses a protection, whichever client or rollback has caused that.

use super::report::{Report, of_service};
use crate::guard::RemovedRoutes;
use skep_base::types::event::{Kind, Level};
use skep_base::types::object::Service;

#[derive(Default)]
pub(super) struct Protections {
    /// The protected routes that were removed in this term. The write that brings one back deletes the guard's own record.
    removed: RemovedRoutes,
}

impl Protections {
    pub fn changed(&mut self, old: Option<&Service>, service: &Service, report: &mut Report) {
        let annotations = &service.spec.annotations;
        if old.is_some_and(|old| old.spec.annotations.labels == annotations.labels) {
            return;
        }
        for loss in self.removed.follow(old.map(|old| &old.spec), Some(&service.spec)) {
            report.log(log::Level::Warn, format!("service {}: {loss}", annotations.name));
            // The public status page shows the events of the kind `Update`, and must not advertise an open site.
            report.record(Level::Warning, of_service(Kind::Service, annotations, loss.to_string()));
        }
    }

    pub fn removed(&mut self, service: &Service) {
        self.removed.follow(Some(&service.spec), None);
    }
}
