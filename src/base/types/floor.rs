//! The floor: the oldest running peer that this build works with. Stored data has no floor.

use super::api::OLDEST_LEVEL;
use super::object::NodeDescription;
use super::{Code, Status};

/// Refuses a running peer whose feature level is below [`OLDEST_LEVEL`]. `peer` names it, as in `node w1`.
///
/// An older node reads this refusal too. Its code and words must therefore match no `RefusalCause`, or that node could take
/// itself for removed.
pub fn check(peer: impl std::fmt::Display, level: u32) -> Result<(), Status> {
    if level >= OLDEST_LEVEL {
        return Ok(());
    }
    let message = format!("{peer} runs a skep older than {OLDEST_RELEASE}, which skep {VERSION} cannot work with");
    let hint = format!(
        "first upgrade every node to {OLDEST_RELEASE}, or stop all older daemons and upgrade them together; \
         docs/releases/{NOTES}.md has the steps"
    );
    Err(Status::new(Code::FailedPrecondition, message).with_hint(hint))
}

/// Refuses a node whose description states a level below [`OLDEST_LEVEL`].
pub fn check_node(description: &NodeDescription) -> Result<(), Status> {
    match description.feature_level() {
        Some(level) => check(format_args!("node {:.64}", description.hostname.escape_debug().to_string()), level),
        None => Ok(()),
    }
}

/// The first release that has [`OLDEST_LEVEL`].
const OLDEST_RELEASE: &str = "0.8.0";
/// The release whose notes say how to cross the floor.
const NOTES: &str = "0.9.0";
const VERSION: &str = env!("CARGO_PKG_VERSION");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::workload::wording::refusals::RefusalCause;

    #[test]
    fn a_peer_below_the_floor_is_told_the_step_and_does_not_take_itself_for_removed() {
        assert_eq!(check("node w1", OLDEST_LEVEL), Ok(()));
        let refusal = check("node w1", OLDEST_LEVEL - 1).unwrap_err();
        assert_eq!(
            refusal.message,
            format!("node w1 runs a skep older than 0.8.0, which skep {VERSION} cannot work with")
        );
        assert_eq!(
            refusal.hint,
            "first upgrade every node to 0.8.0, or stop all older daemons and upgrade them together; \
             docs/releases/0.9.0.md has the steps"
        );
        assert_eq!(RefusalCause::of(&refusal), None);
    }
}
