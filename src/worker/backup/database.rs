//! Runs the commands of a database's recipe around its backup, and after a load. If such a command fails, the backup or
//! the load still succeeds.

use std::time::Duration;

use super::command::TaskCommand;
use super::context::Context;
use skep_base::sys::time::monotonic;
use skep_base::types::ObjectId;
use skep_base::types::workload::backup::census::{Census, Count};
use skep_base::types::workload::backup::database::{RecipeOrder, Uncounted};
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::backup::{Cause, Fault};

/// A database that has been counted and flushed for its backup.
pub struct Prepared<'a> {
    recipe: &'a RecipeOrder,
    /// The output of the count from before the backup, if one was ordered.
    before: Result<Option<Vec<u8>>, Fault>,
    flushed: Result<(), Fault>,
}

impl<'a> Prepared<'a> {
    /// Counts first, so that the files have all rows of that count.
    pub fn new(job: &Context<'_>, recipe: &'a RecipeOrder) -> Self {
        let before = count(job, recipe);
        let flushed = match &recipe.flush {
            Some(script) => run(job, recipe.task, "flush", script, FLUSH_LIMIT).map(drop),
            None => Ok(()),
        };
        Self { recipe, before, flushed }
    }

    /// Counts again, and notes the census or the failure in the new copy.
    pub fn finish(self, job: &Context<'_>, copy: &mut GoodCopy) {
        copy.is_unflushed = self.flushed.is_err();
        if let Err(fault) = self.note_census(job, copy) {
            copy.recipe_failure = Some(format!("{:.500}", fault.message));
        }
    }

    fn note_census(self, job: &Context<'_>, copy: &mut GoodCopy) -> Result<(), Fault> {
        self.flushed?;
        let Some(output) = self.before? else { return Ok(()) };
        copy.uncounted = Uncounted::of_output(&output);
        if copy.uncounted.is_some() {
            return Ok(());
        }
        let before = parse(&output)?;
        let census = match count_repeatedly(job, self.recipe).split_first() {
            Some((after, later)) => Census::of(&before, after, later),
            // The method `stop` has ended the task, so the first count is the only one.
            None => Census::of_one(&before),
        };
        copy.census = Some(Box::new(census));
        Ok(())
    }
}

/// Fails if a database lacks what was counted for the dump that it has just loaded. A load command succeeds with the dump
/// of an empty database too.
pub fn check_loaded(job: &Context<'_>, task: ObjectId, script: Option<&str>, copy: &GoodCopy) -> Result<(), Fault> {
    let (Some(script), Some(census)) = (script, &copy.census) else { return Ok(()) };
    let deadline = monotonic() + LOGIN_LIMIT;
    let found = loop {
        match run(job, task, "count", script, COUNT_LIMIT).and_then(|output| parse(&output)) {
            Ok(found) => break found,
            // A user's command may have reached the server that runs the init scripts, which the recipe waits out.
            Err(fault) if fault.cause == Cause::NoLogin && monotonic() < deadline => std::thread::sleep(LOGIN_PAUSE),
            // A count that fails proves nothing, and must not keep the data from its service.
            Err(_) => return Ok(()),
        }
    };
    let Some(lack) = census.lack(&found) else { return Ok(()) };
    Err(Fault::new(Cause::LacksRows, format!("after the load, the database lacks {lack}"))
        .with_hint("choose another backup; if the dump is meant to lack that, set skep.backup.database=none"))
}

/// Reads the output of a count command.
pub fn parse(output: &[u8]) -> Result<Count, Fault> {
    Count::parse(output).map_err(|why| Fault::new(Cause::DumpFailed, format!("the count command has failed: {why}")))
}

/// Counts a database several times after its backup, which tells its queues from its steady tables. Stops at the first
/// count that fails.
fn count_repeatedly(job: &Context<'_>, recipe: &RecipeOrder) -> Vec<Count> {
    let deadline = monotonic() + REPETITION_LIMIT;
    let mut counts = Vec::new();
    while let Ok(Some(output)) = count(job, recipe)
        && let Ok(found) = parse(&output)
    {
        counts.push(found);
        if counts.len() == COUNTS_AFTER_BACKUP || monotonic() >= deadline || job.is_cancelled() {
            break;
        }
        std::thread::sleep(COUNT_PAUSE);
    }
    counts
}

fn count(job: &Context<'_>, recipe: &RecipeOrder) -> Result<Option<Vec<u8>>, Fault> {
    let Some(script) = &recipe.count else { return Ok(None) };
    run(job, recipe.task, "count", script, COUNT_LIMIT).map(Some)
}

fn run(job: &Context<'_>, task: ObjectId, role: &'static str, script: &str, limit: Duration) -> Result<Vec<u8>, Fault> {
    let command = TaskCommand::query(job, task, role, script)?;
    command.limit_time(limit);
    command.output()
}

/// With the limit of rows for each table, this bounds the load on the live database.
const COUNT_LIMIT: Duration = Duration::from_secs(60);
const COUNTS_AFTER_BACKUP: usize = 4;
/// Counts without a pause between them would often see the same batch in a queue.
const COUNT_PAUSE: Duration = Duration::from_millis(500);
/// No count is repeated after this time, so a database that is slow to count is counted only once after its backup.
const REPETITION_LIMIT: Duration = Duration::from_secs(15);
const FLUSH_LIMIT: Duration = Duration::from_secs(10 * 60);
const LOGIN_LIMIT: Duration = Duration::from_secs(60);
const LOGIN_PAUSE: Duration = Duration::from_secs(1);
