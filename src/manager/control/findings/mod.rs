//! Gives a verdict on each subject that can fail. `manager::alerts` turns the verdicts into records.

mod backups;
mod certificates;
mod disks;
mod nodes;
pub mod round;
pub mod services;
mod stacks;

use self::round::Round;
use self::services::Services;

/// Gives the verdicts of one round.
pub fn judge(round: &mut Round<'_>, services: &mut Services) {
    let effects = services.judge(round);
    nodes::judge(round, &effects);
    disks::judge(round);
    stacks::judge(round, &effects);
    backups::judge(round, &effects);
    certificates::judge(round);
}
