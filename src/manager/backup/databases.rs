//! Decides which commands of a database's recipe run around its backup.

use super::pass::Pass;
use super::queue::is_running_replica;
use super::{twin, writers};
use crate::settings::recipes::Recipe;
use skep_base::types::workload::backup::coverage::Covered;
use skep_base::types::workload::backup::database::RecipeOrder;
use skep_base::types::workload::backup::{BackupSettings, Method, Work};

impl Pass<'_> {
    /// Returns `None` if the data has no recipe, or its database does not run.
    pub fn recipe_order(&self, settings: &BackupSettings, covered: &Covered) -> Option<RecipeOrder> {
        let plan = covered.plan.as_ref().ok()?;
        let database = plan.database.as_ref().filter(|database| database.has_recipe)?;
        let mut tasks = writers::of(self.state, covered.node?, std::slice::from_ref(&covered.name));
        let task = tasks.find(|task| is_running_replica(task, &database.service))?;

        // Counting loads the database, so it is left out if no trial will follow. A person who asks for a backup may
        // ask for its trial next.
        let last_bytes = self.states[&covered.part].last_good.as_ref().map_or(0, |copy| copy.size_bytes);
        let may_be_tried = self.is_requested(&covered.part, Work::Save)
            || settings.trial_limit_bytes.is_some_and(|limit_bytes| last_bytes <= limit_bytes);
        let is_counted = may_be_tried && twin::tester(self.state, covered, true).is_some();

        let recipe = Recipe::of(database.kind);
        let flush = if plan.method == Method::Dump { None } else { recipe.flush() };
        let has_own_dump = plan.dump.as_ref().is_some_and(|commands| !commands.is_of_recipe);
        Some(RecipeOrder { task: task.id, flush, count: is_counted.then(|| recipe.count_for_backup()), has_own_dump })
    }
}
