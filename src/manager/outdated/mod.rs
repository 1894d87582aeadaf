//! Finds the services whose tag names a newer image, for `skep image outdated` and for the weekly notice.
//!
//! The command asks the registries from its own machine. With the notice on, the leader asks once a week with the
//! services' stored logins, and stores an [`ImageReport`]. `control::findings` turns that record into findings.
//!
//! Invariants:
//!
//! - No service is ever changed here.
//! - While the notice is off there is no thread, request or write.
//! - The time of the next check is stored, so a new leader neither repeats a finished check nor skips one.
//!
//! Not here: the requests and their limits (`base::image::outdated`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `select` | decides which images a registry is asked about |
//! | `machine` | the leader's controller: when to check, and what to store |
//! | `run` | runs a check on a thread |

mod machine;
mod run;
pub mod select;

pub use machine::ImageChecker;
pub use machine::Runner;
pub use run::CheckRunner;

use crate::records::{Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::workload::outdated::ImageReport;

impl Rules for ImageReport {
    const NOUN: &'static str = "image report";
    const LIMIT: Limit = Limit { count: 1, bytes: 512 << 10, hint: "a swarm has one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    /// Removes the words of registries, which a viewer may not see.
    fn redacted(self) -> Self {
        let Self { weekly_at, checked_at, next_at, mut images } = self;
        for failure in images.iter_mut().filter_map(|image| image.failure.as_mut()) {
            failure.detail.clear();
        }
        Self { weekly_at, checked_at, next_at, images }
    }
}
