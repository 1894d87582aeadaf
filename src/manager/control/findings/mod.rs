//! Gives a verdict on each subject that can fail. `manager::alerts` turns the verdicts into records.

mod backups;
mod certificates;
mod disks;
mod network;
mod nodes;
mod receivers;
pub mod round;
pub mod services;
mod sites;
mod stacks;

use self::round::Round;
use self::services::Services;
use crate::base::types::finding::Site;

/// Gives the verdicts of one round, and returns the sites.
pub fn judge(round: &mut Round<'_>, services: &mut Services) -> Vec<Site> {
    let effects = services.judge(round);
    nodes::judge(round, &effects);
    disks::judge(round);
    stacks::judge(round, &effects);
    backups::judge(round, &effects);
    certificates::judge(round);
    network::judge(round);
    receivers::judge(round);
    sites::judge(round)
}
