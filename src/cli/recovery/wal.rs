//! `skep wal`: a look at a log on disk, without a manager, and its repair.
//!
//! Only headers and checksums are shown, so that no contents leak into a terminal or a bug report. The key, where it is at
//! hand, is used to check what the headers do not tell.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use serde_json::{Value, json};

use crate::recovery_args::WalCommand;
use skep_base::pki::UnlockKey;
use skep_base::sys::files::RealDisk;
use skep_base::types::Code;
use skep_consensus::wal::repair::{CutOff, Plan};
use skep_consensus::wal::{Found, WalError, inspect};
use skep_daemon::doctor::facts::first_damage;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::command::unlock_key::{self, UnlockArgs};
use skep_node::repair::{self, Repair};

/// `skep wal`.
pub fn run(ui: &Ui, command: &WalCommand) -> Ended {
    match command {
        WalCommand::Inspect { dir, unlock } => look(ui, dir, unlock),
        WalCommand::Repair { dir, yes, dry_run, unlock } => {
            let mode = if *dry_run { Mode::DryRun } else { Mode::Repair { is_confirmed: *yes } };
            mend(ui, dir, mode, unlock)
        }
    }
}

fn look(ui: &Ui, dir: &Path, args: &UnlockArgs) -> Ended {
    let raft = dir.join("raft");
    // A key that cannot be read is a finding of whoever starts from it; the headers can be looked at.
    let around = if raft.is_dir() { dir } else { dir.parent().unwrap_or(dir) };
    // Nobody is asked: whoever gives no unlock key sees the headers.
    let unlock = if skep_node::is_locked(around) { unlock_key::given(args)? } else { None };
    let keys = repair::data_keys(around, unlock.as_ref()).ok().flatten();
    let dir = if raft.is_dir() { &raft } else { dir };
    let walk = || -> Result<(Vec<Found>, Option<WalError>), Failure> {
        let mut inspecting = inspect(&RealDisk, dir, keys.as_ref()).map_err(|error| failed(dir, &error))?;
        // What batches hold may be more than the memory, and is not shown.
        let found = inspecting.by_ref().map(|found| match found {
            Found::Batch { file, offset, header, .. } => Found::Batch { file, offset, header, records: None },
            found => found,
        });
        Ok((found.collect(), inspecting.failure()))
    };
    let (mut found, mut failure) = walk()?;
    if verdict(&found).is_err() {
        // A manager that runs may have written a snapshot or a batch since the first look at the directory.
        (found, failure) = walk()?;
    }
    if found.is_empty() {
        return Err(Failure::refused(Code::NotFound, format!("{} holds no log", dir.display()))
            .with_hint("name a manager's data directory, such as /var/lib/skep"));
    }
    ui.report(&found.iter().map(row).collect(), Text::of(found.iter().map(line)))?;
    // A file that may not be read is no damaged one.
    failure.map_or_else(|| verdict(&found), |error| Err(failed(dir, &error)))
}

#[derive(Clone, Copy)]
enum Mode {
    DryRun,
    Repair { is_confirmed: bool },
}

/// `skep wal repair`.
fn mend(ui: &Ui, dir: &Path, mode: Mode, args: &UnlockArgs) -> Ended {
    let unlock = key_for(ui, args, dir)?;
    let Some(repair) = Repair::plan(dir, unlock.as_ref())? else {
        let said = format!("the log in {} is not damaged: there is nothing to repair", dir.display());
        report(ui, json!({ "damaged": false, "repaired": false }), &said)?;
        return Ok(Exit::Done);
    };
    let plan = repair.what().clone();
    let shown = shown(&plan);
    let Mode::Repair { is_confirmed } = mode else {
        let verdict = if plan.covered {
            "a repair would lose nothing, and this manager would stay a member"
        } else {
            "a repair may lose acknowledged changes, and this manager could not rejoin its swarm with this directory"
        };
        report(ui, plan_row(&plan, false), &format!("{shown}\n{verdict}\nnothing was changed"))?;
        return Ok(Exit::Damaged);
    };
    let question = if plan.covered {
        format!("{shown}\nThe repair loses nothing, and this manager stays a member of its swarm.")
    } else {
        format!(
            "{shown}\n\
             The entries that are cut off may have been acknowledged to clients; those changes are lost \
             permanently.\n\
             If a majority of the other managers is alive, do not do this: remove this member there (`skep node rm \
             --force NODE`), stop the node's tasks (`skep shim --stop --data-dir DIR`), move the data directory \
             aside (keep it: it holds the node's volumes) and join again with `skep run --join`. That loses \
             nothing.\n\
             After the repair this manager cannot rejoin its swarm; its data can only be used with `skep recover`."
        )
    };
    ui.confirm(Text::block(&question), is_confirmed)
        .map_err(|failure| failure.while_attempting(|| format!("cannot repair the log in {}", dir.display())))?;
    repair.carry_out()?;
    let next = next(dir, plan.covered);
    let said =
        format!("the log in {} was cut off; the removed part is in raft/lost+found\nNext: {next}", dir.display());
    report(ui, plan_row(&plan, true), &said)?;
    Ok(Exit::Done)
}

/// What to do after a repair. With `--yes` nobody has read the question, and a swarm may be there that needs no second one.
fn next(dir: &Path, covered: bool) -> String {
    let dir = dir.display();
    if covered {
        return format!("start the manager with `skep run --data-dir {dir}`");
    }
    format!(
        "with a majority of the other managers alive: remove this member there (`skep node rm --force NODE`), stop \
         the node's tasks (`skep shim --stop --data-dir DIR`), move the directory aside (keep it: it holds the \
         node's volumes) and join again with `skep run --join`; without one: make it a swarm of its own with `skep \
         recover --data-dir {dir}`"
    )
}

fn report(ui: &Ui, value: Value, text: &str) -> Result<(), Failure> {
    ui.report(&value, Text::block(text))
}

fn shown(plan: &Plan) -> String {
    let mut text = format!("{} is damaged at byte {}: {}\n", plan.file, plan.offset, plan.what);
    for cut in &plan.cuts {
        let part = if cut.from == 0 { "all".to_owned() } else { format!("from byte {} on", cut.from) };
        text.push_str(&format!("  cut off: {}, {part}, {} bytes\n", cut.file, cut.bytes));
    }
    if plan.cuts.is_empty() {
        text.push_str("  the missing part is not restored: the log continues without it\n");
    }
    text.push_str(&match plan.last.0 {
        last if plan.covered => {
            format!(
                "  what stays: snapshot {}, which holds all that is cut off, and entries up to {last}",
                plan.snapshot
            )
        }
        0 => "  what stays: no entries; `skep recover` can still use an intact snapshot".to_owned(),
        last => format!("  what stays: entries up to {last}, snapshot {}", plan.snapshot),
    });
    text
}

fn plan_row(plan: &Plan, repaired: bool) -> Value {
    let cut = |cut: &CutOff| json!({ "file": cut.file, "from": cut.from, "bytes": cut.bytes });
    json!({
        "damaged": true,
        "repaired": repaired,
        "file": plan.file,
        "offset": plan.offset,
        "what": plan.what,
        "cuts": plan.cuts.iter().map(cut).collect::<Vec<_>>(),
        "covered": plan.covered,
        "last": plan.last,
        "snapshot": plan.snapshot,
    })
}

/// A problem is damage unless a crash may have left it.
pub fn verdict(found: &[Found]) -> Ended {
    let Some(error) = first_damage(found) else { return Ok(Exit::Done) };
    Err(Failure::damaged(error.to_string()).with_hint(error.hint()))
}

pub fn failed(dir: &Path, error: &WalError) -> Failure {
    let failure = match error {
        WalError::Damaged { .. } => Failure::damaged(error.to_string()),
        WalError::Newer { .. } | WalError::WrongKey { .. } | WalError::ForeignLineage { .. } => {
            Failure::refused(Code::FailedPrecondition, error.to_string())
        }
        _ => Failure::internal(error.to_string()),
    };
    failure.with_hint(error.hint()).while_attempting(|| format!("cannot read the log in {}", dir.display()))
}

/// A flat row; `type` is `segment`, `batch`, `end`, `snapshot` or `problem`.
pub fn row(found: &Found) -> Value {
    match found {
        Found::Segment { file, header } => json!({
            "type": "segment",
            "file": file,
            "sequence": header.sequence,
            "lineage": header.lineage,
            "key_id": format!("{:016x}", header.key_id),
            "epoch": format!("{:016x}", header.epoch),
            "bytes": header.bytes,
            "first_batch": header.first_number,
            "term": header.hard_state.term,
            "commit": header.hard_state.commit,
            "snapshot": header.snapshot.index,
            "last": header.last.index,
        }),
        Found::Batch { file, offset, header, .. } => json!({
            "type": "batch",
            "file": file,
            "offset": offset,
            "number": header.number,
            "first": (header.entries > 0).then_some(header.first),
            "entries": header.entries,
            "bytes": header.length,
        }),
        Found::End { file, offset } => json!({ "type": "end", "file": file, "offset": offset }),
        Found::Snapshot { file, meta, lineage, key_id } => json!({
            "type": "snapshot",
            "file": file,
            "index": meta.position.index,
            "term": meta.position.term,
            "bytes": meta.bytes,
            "voters": meta.configuration.voters,
            "learners": meta.configuration.learners,
            "lineage": lineage,
            "key_id": format!("{key_id:016x}"),
        }),
        Found::Problem { file, offset, what, harmless } => {
            json!({ "type": "problem", "file": file, "offset": offset, "what": what, "harmless": harmless })
        }
    }
}

fn line(found: &Found) -> String {
    match found {
        Found::Segment { file, header } => format!(
            "{file}  {} bytes, lineage {}, term {}, commit {}, last entry {}, snapshot {}",
            header.bytes,
            header.lineage,
            header.hard_state.term,
            header.hard_state.commit,
            header.last.index,
            header.snapshot.index
        ),
        Found::Batch { offset, header, .. } => {
            let entries = match header.entries {
                0 => "no entries".to_owned(),
                1 => format!("entry {}", header.first),
                count => format!("entries {} to {}", header.first, header.first + u64::from(count) - 1),
            };
            format!("  at {offset:>9}  batch {}, {} bytes, {entries}", header.number, header.length)
        }
        Found::End { offset, .. } => format!("  at {offset:>9}  end"),
        Found::Snapshot { file, meta, .. } => format!(
            "{file}  index {}, term {}, {} bytes, voters {}, learners {}",
            meta.position.index,
            meta.position.term,
            meta.bytes,
            meta.configuration.voters.len(),
            meta.configuration.learners.len()
        ),
        Found::Problem { file, offset, what, harmless: true } => {
            format!("  at {offset:>9}  nothing acknowledged is lost in {file}, and the next start handles it: {what}")
        }
        Found::Problem { file, offset, what, harmless: false } => {
            format!("  at {offset:>9}  problem in {file}: {what}")
        }
    }
}

/// Returns the key that unlocks `dir`, or `None` if `dir` is not locked. A person at a terminal is asked if no key was given.
pub fn key_for(ui: &Ui, args: &UnlockArgs, dir: &Path) -> Result<Option<UnlockKey>, Failure> {
    if !skep_node::is_locked(dir) {
        return Ok(None);
    }
    match unlock_key::given(args)? {
        None if io::stdin().is_terminal() => unlock_key::ask(ui).map(Some),
        given => Ok(given),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_consensus::wal::BatchHeader;
    use skep_deploy::command::ui::Form;

    fn batch() -> Found {
        let header = BatchHeader { length: 1, epoch: 1, number: 1, first: 7, entries: 3, previous: 0, payload_crc: 0 };
        Found::Batch { file: "wal-1".to_owned(), offset: 512, header, records: None }
    }

    fn problem(harmless: bool) -> Found {
        Found::Problem { file: "wal-1".to_owned(), offset: 1024, what: "torn".to_owned(), harmless }
    }

    #[test]
    fn a_problem_is_damage_unless_a_crash_may_have_left_it() {
        assert_eq!(verdict(&[batch(), problem(true)]), Ok(Exit::Done));
        for found in [[problem(false), batch()], [batch(), problem(false)]] {
            assert_eq!(verdict(&found).map_err(|failure| failure.exit), Err(Exit::Damaged));
        }
    }

    #[test]
    fn the_hint_for_damage_suggests_a_dry_run_before_rejoining() {
        let failure = verdict(&[problem(false)]).expect_err("it is damage");
        assert_eq!(failure.message, "wal-1 is damaged at byte 1024: torn");
        let (first, rejoin) = failure.hint.split_once("; with a majority of the others alive, ").expect("both ways");
        assert!(first.starts_with("`skep wal repair DIR --dry-run`") && !first.contains("join"), "{}", failure.hint);
        assert!(rejoin.contains("`skep run --join`"), "{}", failure.hint);
    }

    #[test]
    fn after_a_repair_a_second_swarm_is_advised_only_where_no_majority_is_alive() {
        let said = next(Path::new("/d"), false);
        let (with, without) = said.split_once("; without one: ").expect("both ways");
        assert!(with.contains("majority of the other managers alive") && with.contains("`skep run --join`"), "{said}");
        assert!(!with.contains("skep recover") && without.contains("`skep recover --data-dir /d`"), "{said}");
        assert_eq!(next(Path::new("/d"), true), "start the manager with `skep run --data-dir /d`");
    }

    #[test]
    fn a_batch_is_one_line_and_one_row() {
        assert_eq!(line(&batch()), "  at       512  batch 1, 1 bytes, entries 7 to 9");
        assert_eq!(
            row(&batch()).to_string(),
            r#"{"bytes":1,"entries":3,"file":"wal-1","first":7,"number":1,"offset":512,"type":"batch"}"#
        );
    }

    #[test]
    fn a_directory_without_a_log_is_told_from_one_that_is_missing() {
        let check = |dir: &Path| {
            let ui = &Ui::new(Form::Text);
            run(ui, &WalCommand::Inspect { dir: dir.to_owned(), unlock: UnlockArgs::default() })
                .map_err(|failure| failure.exit)
        };
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(check(dir.path()), Err(Exit::Refused));
        assert_eq!(check(&dir.path().join("missing")), Err(Exit::Internal));
    }
}
