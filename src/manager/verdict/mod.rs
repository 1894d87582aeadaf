//! The verdict on a change of services: whether it is good, has failed, or needs more time.
//!
//! The code is pure. Its caller reads the facts, passes them with the time, and repeats that until the [`Verdict`] is
//! final. The leader reads the facts of a deploy from its store (`rollout`). A command that changes one service reads them
//! through its connection. Both therefore judge alike, and both tell their user what `narration` says.
//!
//! A deploy is judged in two stages. [`Services`] waits until the new tasks run and keep running, and [`Sites`] then looks
//! at what visitors get. Both pass each failure to one [`Comparison`], which knows what has failed before. Only what has
//! got worse fails the verdict. [`procedure`] orders these stages, and chooses what becomes of a deploy that has failed.
//!
//! Not here: when the orchestrator gives an update up (`orchestrator::update`), how a site is visited (`worker::https`),
//! and the time limit of the whole command.

mod comparison;
mod goal;
pub mod narration;
pub mod procedure;
mod services;
mod sites;

pub use comparison::{Comparison, is_new_refusal};
pub use goal::{Criterion, Goal, ServiceFacts, left_unplaced};
pub use services::{Rules, Services, Standing, Target, last_look, task_fault};
pub use sites::{Site, SiteFacts, Sites, baseline, infer_visits};

pub use skep_base::types::workload::rollout::Fault;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing has got worse. [`Comparison::unmended`] says whether something fails as it did before.
    Good,
    /// Nothing is wrong, and the change is watched for a while longer. It counts as good if the time is up.
    Watching,
    /// A service has not reached its goal. The `obstacle` is empty during ordinary progress.
    Waiting {
        service: String,
        obstacle: String,
    },
    Failed(Fault),
}
