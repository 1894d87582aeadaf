//! The trait through which a command shows a deploy, a rollback or a removal.

use std::cell::RefCell;
use std::rc::Rc;

use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::command::progress::Board;
use crate::command::ui::Ui;
use crate::stack::{DeployPlan, Step, Warnings};
use skep_base::types::ObjectId;

/// Callbacks for the stages of a deploy, through which a command shows the deploy to the user.
///
/// If the deploy fails and is rolled back, `rolling_back` is called, and the methods about steps are then called
/// again for the rollback.
pub trait Observer {
    /// Is called with the warnings of a plan before they are printed. The observer can remove the harmless warnings
    /// (remarks) from the list, and print them later or not at all.
    fn take_remarks(&mut self, _warnings: &mut Warnings) {}

    /// Is called before the first step. A dry run calls it too.
    fn planned(&mut self, _context: &mut CommandContext, _plan: &DeployPlan) {}

    /// Is called after each step of the plan, also if the step leaves its object unchanged or belongs to a dry run.
    fn step(&mut self, _context: &mut CommandContext, _step: &Step) -> Result<(), Failure> {
        Ok(())
    }

    /// Is called for each service that `stack stop` or `start` has handled. `action` is `stop`, `start` or `keep`.
    fn switched(
        &mut self,
        _context: &mut CommandContext,
        _action: &str,
        _name: &str,
        _id: ObjectId,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Is called after the last step, or after a step that has failed.
    fn applied(&mut self, _context: &mut CommandContext) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the board that shows all services at once. Without one, the first unfinished service is shown.
    fn board(&self) -> Option<Rc<RefCell<Board>>> {
        None
    }

    /// Is called when a service has got worse.
    fn failed(&mut self, _service: &str) {}

    /// Is called at the end of a deploy, for each unchanged service that the deploy has not waited for.
    fn left_alone(&mut self, _service: &str) {}

    /// Is called when a failed deploy begins to roll back to revision `to`.
    fn rolling_back(&mut self, _to: u64) {}
}

/// The observer that shows no steps.
pub struct Silent;

impl Observer for Silent {}

/// Runs `work`, and prints the warnings that it has collected. They are printed also if `work` fails, because a warning
/// about an unset variable often explains the error.
pub fn with_warnings<T>(ui: &Ui, work: impl FnOnce(&mut Warnings) -> T) -> T {
    let mut warnings = Warnings::default();
    let result = work(&mut warnings);
    for warning in &warnings.messages() {
        ui.warn(warning);
    }
    result
}
