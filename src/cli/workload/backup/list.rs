//! `skep backup ls`. Other commands reuse some sections of its output.

use serde_json::{Value, json};

use super::{claim_name, find, not_found, tried, with_hint};
use skep_base::sys::order::Order as _;
use skep_base::types::duration::{ago, short_duration};
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::coverage::{DEFAULT_CHECK_SCHEDULE, Gap};
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus, ProblemKind};
use skep_base::types::workload::backup::{Method, Work};
use skep_base::types::workload::volumes::{is_name, path_of};
use skep_deploy::command::backup_jobs::{describe_progress, list_copies};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::objects::word;
use skep_deploy::command::ui::Text;
use skep_manager::backup::not_enabled;

/// Runs `skep backup ls` without a name. Shows each part with its last good copy, and then the data that has no backup.
pub fn parts(context: &mut CommandContext, format: &FormatArg) -> Ended {
    let status = context.client.backup_status(context.stale, context.timeout)?;
    if let Some(format) = format.unless_plain_table() {
        let rows: Vec<_> = status.parts.iter().map(|part| format_row(&status, part)).collect();
        return format.print_documents(&context.ui, &rows);
    }
    let mut warnings = Text::new();
    for problem in status.parts.iter().flat_map(|part| &part.problems) {
        // The section on data without a backup has the hint.
        let hint = if problem.kind == ProblemKind::Unsaved { None } else { problem.hint.as_ref() };
        warnings.append(&with_hint(&format!("warning: {}", problem.text), hint));
    }
    let mut all_notes = notes(&status);
    all_notes.append(&tried::notes(&status));
    let sections = [summary(&status), table(&status), warnings, all_notes, gaps(&status)];
    context.ui.report(&document(&status), Text::sections(sections))?;
    DONE
}

/// Runs `skep backup ls NAME`: lists all good copies of one part. The volume need not exist any more.
pub fn copies(context: &mut CommandContext, name: &str, format: &FormatArg) -> Ended {
    let status = context.client.backup_status(context.stale, context.timeout)?;
    let settings = status.settings.as_ref().ok_or_else(not_enabled)?;

    // A name that the swarm does not know may belong to a deleted volume, whose repository still exists.
    let listed_part = find(&status, name)?;
    let part = match listed_part {
        Some(listed_part) => listed_part.part.clone(),
        None if is_name(name) || path_of(name).is_some() => Part::of_claim(&claim_name(name)),
        None => return Err(not_found(name)),
    };
    let copies = list_copies(context, &part)?;
    if copies.is_empty() && listed_part.is_none() {
        return Err(not_found(name));
    }

    if let Some(format) = format.unless_plain_table() {
        let rows: Vec<_> = copies.iter().map(|copy| copy_row(&status, copy)).collect();
        return format.print_documents(&context.ui, &rows);
    }

    let name = listed_part.map_or(name, |listed_part| listed_part.name.as_str());
    let repository = repository_address(&settings.location.shown, &part);
    context.ui.note(format!("Repository: {repository}"));
    let mut text = copies_table(&status, &part, &copies);
    if let Some(newest_copy) = copies.last()
        && let Some(loss) = newest_copy.loss
        && loss.is_recent(status.now)
    {
        text.line(format!("note: {}", loss.describe(name)));
    }
    let copies: Vec<_> = copies.iter().map(|copy| copy_row(&status, copy)).collect();
    context.ui.report(&json!({ "name": name, "part": part, "repository": repository, "copies": copies }), text)?;
    DONE
}

/// Returns the address of a part's repository, which lies one level below `base_address`.
fn repository_address(base_address: &str, part: &Part) -> String {
    // An address such as `rclone:REMOTE:` needs no slash before the part.
    let separator = if base_address.ends_with(':') { "" } else { "/" };
    format!("{}{separator}{part}", base_address.trim_end_matches('/'))
}

/// Returns the table of a part's good copies.
fn copies_table(status: &BackupStatus, part: &Part, copies: &[GoodCopy]) -> Text {
    let row = |copy: &GoodCopy| {
        let method = if *part == Part::swarm() { None } else { Some(copy.method) };
        let is_of_this_swarm = copy.lineage == status.lineage;
        let swarm = if is_of_this_swarm { "this".to_owned() } else { format!("other ({:.8})", copy.lineage) };
        json!({
            "id": format!("{:.8}", copy.snapshot),
            "time": format!("{:.19}Z", copy.time.to_string()),
            "age": ago(copy.time, status.now),
            "size": binary_size(copy.size_bytes),
            "pause": pause(copy),
            "method": method,
            "node": copy.hostname,
            "swarm": swarm,
            "contents": contents(copy),
        })
    };
    let mut columns = vec![
        ("ID", "id"),
        ("TIME", "time"),
        ("MADE", "age"),
        ("SIZE", "size"),
        ("PAUSE", "pause"),
        ("METHOD", "method"),
        ("NODE", "node"),
        ("SWARM", "swarm"),
    ];
    if copies.iter().any(|copy| copy.census.is_some()) {
        columns.push(("CONTENTS", "contents"));
    }
    let rows: Vec<_> = copies.iter().map(row).collect();
    Text::table(&columns, &rows)
}

/// Returns the output of `skep backup ls --json`.
pub fn document(status: &BackupStatus) -> Value {
    let saved: Vec<_> = status.saved().map(|part| saved_part_json(status, part)).collect();
    let mut unsaved = Vec::new();
    for part in &status.parts {
        if let Some(gap) = &part.gap {
            unsaved.push(unsaved_part_json(status, part, gap));
        }
    }
    let settings = status.settings.as_ref();
    json!({
        "enabled": settings.is_some(),
        "standby": status.is_on_standby,
        "repository": settings.map(|settings| &settings.location.shown),
        "schedule": settings.map(|settings| settings.usual_schedule()),
        "time_zone": settings.map(|settings| settings.time_zone.as_deref().unwrap_or("UTC")),
        "check_schedule": settings.map(|settings| settings.check_schedule.as_deref().unwrap_or(DEFAULT_CHECK_SCHEDULE)),
        "keep": settings.map(|settings| settings.keep),
        "append_only": settings.map(|settings| settings.is_append_only),
        "memory_bytes": settings.map(|settings| settings.limits.memory_bytes),
        "time_limit_ms": settings.map(|settings| settings.limits.timeout_ms),
        "test_up_to_bytes": settings.map(|settings| settings.trial_limit_bytes),
        "parts": saved,
        "without_backup": unsaved,
    })
}

/// Returns a part's row for `--format`. A part without a backup has a row too, so that a script cannot overlook it.
fn format_row(status: &BackupStatus, part: &PartStatus) -> Value {
    let state = if part.gap.is_some() { "no_backup".to_owned() } else { state_word(status, part) };
    let copy = part.last_good();
    json!({
        "name": part.name,
        "node": node(part),
        "services": part.services,
        "method": part.method,
        "state": state,
        "reason": part.gap.as_ref().map(|gap| &gap.reason),
        "trial": part.trial().map(|trial| trial.result),
        "tried_at": part.trial().map(|trial| trial.ended),
        "last_good_at": copy.map(|copy| copy.time),
        "age_seconds": part.age_ms.map(|ms| ms / 1000),
        "size_bytes": copy.map(|copy| copy.size_bytes),
    })
}

/// Returns the JSON for a part that is backed up.
fn saved_part_json(status: &BackupStatus, part: &PartStatus) -> Value {
    let state = part.state.as_ref();
    json!({
        "name": part.name,
        "part": part.part,
        "node": node(part),
        "services": part.services,
        "method": part.method,
        "database": part.database.as_ref().filter(|database| database.has_recipe).map(|database| database.kind),
        "daily_because": part.daily_because,
        "state": state_word(status, part),
        "age_seconds": part.age_ms.map(|ms| ms / 1000),
        "last_good": part.last_good().map(|copy| copy_row(status, copy)),
        "failures": state.map_or(0, |state| state.failures),
        "running": state.map(|state| &state.running),
        "last_save": state.map(|state| &state.last_save),
        "last_check": state.map(|state| &state.last_check),
        "trial": part.trial(),
        "trial_running": part.trials().is_some_and(|trials| trials.running.is_some()),
        "problems": part.problems,
    })
}

/// Returns the JSON for a part that is not backed up. `gap` is the reason.
fn unsaved_part_json(status: &BackupStatus, part: &PartStatus, gap: &Gap) -> Value {
    json!({
        "name": part.name,
        "node": node(part),
        "services": part.services,
        "reason": gap.reason,
        "harmless": gap.reason.is_harmless(),
        "message": gap.message,
        "hint": gap.hint,
        "last_good": part.last_good().map(|copy| copy_row(status, copy)),
    })
}

/// Returns the JSON for one good copy.
pub fn copy_row(status: &BackupStatus, copy: &GoodCopy) -> Value {
    json!({
        "snapshot": copy.snapshot,
        "time": copy.time,
        "size_bytes": copy.size_bytes,
        "added_bytes": copy.added_bytes,
        "pause_ms": copy.pause_ms,
        "method": copy.method,
        "node": copy.hostname,
        "run": copy.run,
        "lineage": copy.lineage,
        "own": copy.lineage == status.lineage,
        "revision": copy.revision,
        "counted": copy.census.as_ref().map(|census| census.totals),
        "recipe_failure": copy.recipe_failure,
        "unflushed": copy.is_unflushed,
        "before_loss": copy.loss.map(|loss| json!({ "time": loss.saved_at, "size_bytes": loss.size_bytes })),
    })
}

/// Returns the lines that show the settings, or that say that backups are off.
pub fn summary(status: &BackupStatus) -> Text {
    let Some(settings) = &status.settings else {
        return "Backups are off. `skep backup enable REPOSITORY --key-file FILE` would save:".into();
    };
    let schedule = format!(
        "{} ({}); check at {}",
        settings.usual_schedule(),
        settings.time_zone.as_deref().unwrap_or("UTC"),
        settings.check_schedule.as_deref().unwrap_or(DEFAULT_CHECK_SCHEDULE)
    );
    let mut limits = Vec::new();
    if let Some(bytes) = settings.limits.memory_bytes {
        limits.push(format!("{} of memory", binary_size(bytes)));
    }
    if let Some(timeout_ms) = settings.limits.timeout_ms {
        limits.push(short_duration(timeout_ms));
    }
    let standby = if status.is_on_standby { "no backup is made until `skep backup resume`" } else { "" };
    let lines = [
        ("Repository:", settings.location.shown.clone()),
        ("Schedule:", schedule),
        ("Keep:", if settings.is_append_only { "all (append-only)".to_owned() } else { settings.keep.to_string() }),
        ("Trials:", tried::setting(settings)),
        ("Limits:", limits.join(", ")),
        ("Standby:", standby.to_owned()),
    ];

    let mut section = Text::new();
    for (label, value) in lines {
        if !value.is_empty() {
            section.line(format!("{label:12}{value}"));
        }
    }
    section
}

/// Returns the section that lists the volumes and paths without a backup, each with the reason. Entries that the user
/// has excluded on purpose, or that have nothing to save, come last.
pub fn gaps(status: &BackupStatus) -> Text {
    let mut gaps = Vec::new();
    for part in &status.parts {
        if let Some(gap) = &part.gap {
            gaps.push((part, gap));
        }
    }
    if gaps.is_empty() {
        return Text::new();
    }
    // `false` sorts before `true`, so the harmless entries come last.
    gaps.order_by_key(|(_, gap)| gap.reason.is_harmless());

    let mut section = Text::from("Without a backup:");
    for (part, gap) in gaps {
        let last_saved = part.last_good().map(|copy| format!(" (last saved {})", ago(copy.time, status.now)));
        let text = format!("{}{}: {}", part.name, last_saved.unwrap_or_default(), gap.message);
        let hint = if gap.reason.is_harmless() { None } else { gap.hint.as_ref() };
        for line in with_hint(&text, hint).lines() {
            section.line(format!("  {line}"));
        }
    }
    section
}

/// Returns the length of a copy's pause as text, or `None` if its method pauses nothing.
pub fn pause(copy: &GoodCopy) -> Option<String> {
    // A copy without a name is a copy of the swarm, for which nothing is paused.
    let is_of_swarm = copy.name.is_empty();
    if is_of_swarm || !matches!(copy.method, Method::Freeze | Method::Stop) {
        return None;
    }
    Some(format!("{:.1}s", copy.pause_ms as f64 / 1e3))
}

/// Says why the recipe of a volume's database has not worked for this copy, if it has not.
pub fn recipe_note(name: &str, copy: &GoodCopy) -> Option<String> {
    if let Some(warning) = copy.flush_warning() {
        return Some(format!("{warning}; with `appendonly yes`, Redis has each write on disk by itself"));
    }
    let why = copy.recipe_failure.as_ref()?;
    Some(format!("{name} was saved without its recipe, so no trial counts its rows: {why}"))
}

/// Returns the tables and rows of a copy as text, if they were counted.
fn contents(copy: &GoodCopy) -> Option<String> {
    copy.census.as_ref().map(|census| census.totals.to_string())
}

/// Returns the `note:` lines of `skep backup ls`. A note says that a part is saved only daily, that a symbolic link was
/// saved with a wrong target, that a recipe has failed, or that data was recently lost.
fn notes(status: &BackupStatus) -> Text {
    let mut notes = Vec::new();
    for part in status.saved() {
        if let Some(cost) = part.daily_because {
            let why = cost.text();
            let until = if cost.is_measured() { "; one quick backup makes it hourly again" } else { "" };
            notes.push(format!(
                "{} is saved daily, because {why}{until}; the label skep.backup.schedule sets other times",
                part.name
            ));
        }

        let Some(state) = &part.state else { continue };
        let Some(copy) = &state.last_good else { continue };
        notes.extend(copy.link_warning());
        notes.extend(recipe_note(&part.name, copy));
        // If the generation has changed since the loss, the user has already replaced the data.
        if let Some(loss) = copy.loss
            && loss.is_recent(status.now)
            && !loss.is_harmless
            && loss.generation == state.generation
        {
            notes.push(loss.describe(&part.name));
        }
    }
    Text::of(notes.iter().map(|note| format!("note: {note}")))
}

/// Returns the table of the parts that are saved. While backups are off, it has only the first three columns.
fn table(status: &BackupStatus) -> Text {
    let mut columns = vec![
        ("NAME", "name"),
        ("NODE", "node"),
        ("METHOD", "method"),
        ("LAST GOOD", "age"),
        ("SIZE", "size"),
        ("PAUSE", "pause"),
        ("CHECKED", "check"),
        ("TRIED", "trial"),
        ("STATE", "state"),
    ];
    if status.saved().filter_map(PartStatus::last_good).any(|copy| copy.census.is_some()) {
        columns.insert(columns.len() - 1, ("CONTENTS", "contents"));
    }
    let shown_columns = if status.settings.is_some() { &columns[..] } else { &columns[..3] };
    let rows: Vec<_> = status.saved().map(|part| table_row(status, part)).collect();
    Text::table(shown_columns, &rows)
}

/// Returns the cells of one part's row in the table of `skep backup ls`.
fn table_row(status: &BackupStatus, part: &PartStatus) -> Value {
    let last_check = part.state.as_ref().and_then(|state| state.last_check.as_ref());
    let check_cell = last_check.map(|check| {
        let when = ago(check.ended, status.now);
        if check.fault.is_some() { format!("failed {when}") } else { when }
    });

    let running_job = part.state.as_ref().and_then(|state| state.running.as_ref());
    let state_cell = match running_job {
        Some(job) => {
            let activity = if job.work == Work::Check { "checking" } else { "running" };
            format!("{activity}: {}", describe_progress(&job.progress))
        }
        None if part.daily_because.is_some() && state_word(status, part) == "ok" => "ok, only daily".to_owned(),
        None => state_word(status, part).replace('_', " "),
    };

    let copy = part.last_good();
    json!({
        "name": part.name,
        "node": node(part),
        "method": part.method,
        "age": copy.map_or_else(|| "none".to_owned(), |copy| ago(copy.time, status.now)),
        "size": copy.map(|copy| binary_size(copy.size_bytes)),
        "pause": copy.and_then(pause),
        "contents": copy.and_then(contents),
        "check": check_cell,
        "trial": tried::cell(status, part),
        "state": state_cell,
    })
}

/// Returns the word that sums up the state of a part's backups.
fn state_word(status: &BackupStatus, part: &PartStatus) -> String {
    if status.settings.is_none() {
        "off".to_owned()
    } else if part.state.as_ref().is_some_and(|state| state.running.is_some()) {
        "running".to_owned()
    } else if let Some(problem) = part.problems.first() {
        word(&json!(problem.kind))
    } else if status.is_on_standby {
        "standby".to_owned()
    } else if part.last_good().is_none() {
        "waiting".to_owned()
    } else {
        "ok".to_owned()
    }
}

/// Returns the hostname to show for a part. The swarm's own part has no node, so the node that made its last copy is
/// shown.
fn node(part: &PartStatus) -> Option<&str> {
    if !part.hostname.is_empty() {
        Some(&part.hostname)
    } else if part.part == Part::swarm() {
        part.last_good().map(|copy| copy.hostname.as_str())
    } else {
        None
    }
}
