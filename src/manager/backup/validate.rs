//! Validates the backup records that clients write. No error message quotes a value, because a value may be a
//! credential.

use super::{coverage, is_on_standby, not_enabled, settings};
use crate::records;
use skep_base::types::labels::schedule::{Schedule, time_zone};
use skep_base::types::workload::backup::repository::{Location, Part};
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, BackupState, Limits, Work};
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

pub(super) fn check_settings(settings: &BackupSettings) -> Result<(), Status> {
    let BackupSettings {
        location,
        key,
        schedule,
        is_hourly: _,
        is_append_only: _,
        time_zone: zone,
        check_schedule,
        keep,
        limits,
        trial_limit_bytes: _,
    } = settings;
    check_location(location)?;
    let key_bytes = &key.0.0;
    if key_bytes.len() < MIN_KEY_BYTES || !key_bytes.iter().all(u8::is_ascii_graphic) {
        return Err(invalid(format!("the recovery key needs at least {MIN_KEY_BYTES} visible ASCII characters"))
            .with_hint("name a key file that does not exist, and `skep backup enable` creates it"));
    }
    for (what, text) in [("the schedule", schedule), ("the schedule of checks", check_schedule)] {
        if let Some(text) = text
            && let Err(why) = Schedule::parse(text)
        {
            return Err(invalid(format!("{what}: {why}")).with_hint("\"0 3 * * *\" is daily at 03:00"));
        }
    }
    if let Some(zone) = zone {
        time_zone(zone).map_err(|why| invalid(format!("the time zone: {why}")))?;
    }
    keep.check().map_err(|why| invalid(format!("the retention: {why}")))?;

    let Limits { memory_bytes, timeout_ms } = *limits;
    if memory_bytes.is_some_and(|bytes| !(MIN_MEMORY_BYTES..TOO_MUCH_MEMORY_BYTES).contains(&bytes)) {
        return Err(invalid("the limit of memory must be at least 32MiB, and below 1024TiB")
            .with_hint("restic needs about 300MiB for new data"));
    }
    if timeout_ms.is_some_and(|ms| !(1000..=MAX_TIMEOUT_MS).contains(&ms)) {
        return Err(invalid("the limit of time must be from 1s to 30 days"));
    }
    Ok(())
}

/// Checks a client's write of a `BackupState`. A client may change only the fields about an awaited dump and damage,
/// which a restore sets. Only the leader may change the other fields, or remove the record.
pub(super) fn check_state(old: Option<&BackupState>, new: Option<&BackupState>) -> Result<(), Status> {
    let refusal = || invalid("only the leader changes what it knows of a backup");
    let Some(new) = new else { return Err(refusal()) };

    // Take the old record, or an empty one, and change only those fields. The new record must equal the result.
    let old_or_empty = match old {
        Some(old) => old.clone(),
        None => BackupState { part: new.part.clone(), ..BackupState::default() },
    };
    let allowed = BackupState {
        awaits_load_from: new.awaits_load_from,
        awaited_dump: new.awaited_dump.clone(),
        // A restore may report damage, but only a check clears it.
        found_damage: old_or_empty.found_damage.clone().or_else(|| new.found_damage.clone()),
        awaited_source: new.awaited_source.clone(),
        loading_until: new.loading_until,
        undone_jobs: new.undone_jobs.clone(),
        ..old_or_empty
    };
    if *new == allowed { Ok(()) } else { Err(refusal()) }
}

/// Checks that backups are active, and that the part can be saved or checked as requested.
pub(super) fn check_request(state: &State, BackupRequest { part, work, .. }: &BackupRequest) -> Result<(), Status> {
    let refused = |why: String| Status::new(Code::FailedPrecondition, why);
    if settings(state).is_none() {
        return Err(not_enabled());
    }
    if is_on_standby(state) {
        return Err(refused("the swarm is on standby after a restore, and makes no backup".to_owned())
            .with_hint("`skep backup resume` ends that"));
    }

    let part_state = records::get::<BackupState>(state, part.as_str()).unwrap_or_default();
    let has_copy = part_state.last_good.is_some();
    if *work == Work::Check {
        if has_copy {
            return Ok(());
        }
        return Err(refused(format!("{part:.200} has no good backup")).with_hint("`skep backup now` makes one"));
    }

    // Accept a part that already has backups without calling `coverage`, which is too slow to run for each of many
    // requests. If such a part can no longer be saved, the leader fails the request later.
    let already_has_backups = has_copy && !part_state.is_left_out;
    if *part == Part::swarm() || already_has_backups {
        return Ok(());
    }

    let Some(covered) = coverage(state).into_iter().find(|covered| covered.part == *part) else {
        return Err(Status::new(
            Code::NotFound,
            format!("{part:.200} is not among the volumes and paths that are backed up"),
        )
        .with_hint("`skep backup ls` lists them"));
    };
    if let Err(gap) = covered.plan {
        let why = format!("{} has no backup: {}", covered.name, gap.message);
        return Err(refused(why).with_hint(gap.hint.unwrap_or_default()));
    }
    Ok(())
}

/// Checks that the address, the variables and the options can be passed to restic safely.
fn check_location(Location { address, shown, environment, files, options }: &Location) -> Result<(), Status> {
    if address.0.is_empty() || shown.is_empty() || !is_plain_text(&address.0) || !is_plain_text(shown.as_bytes()) {
        return Err(invalid("the repository's address is empty, or has a control character"));
    }
    for name in environment.keys().chain(files.keys()) {
        if !is_variable_name(name) {
            return Err(invalid("the name of a variable must have only letters, digits and `_`"));
        }
        if RESERVED.iter().any(|prefix| name.starts_with(prefix)) {
            return Err(invalid(format!("the variable {name:.80} cannot be set")).with_hint("remove it from the file"));
        }
    }
    if let Some((name, _)) = environment.iter().find(|(_, value)| value.0.contains(&0)) {
        return Err(invalid(format!("the variable {name:.80} has a zero byte")));
    }
    if !options.iter().all(|option| is_restic_option(option)) {
        return Err(invalid("an option of restic must be KEY=VALUE").with_hint("such as s3.region=eu-west-1"));
    }
    Ok(())
}

/// Whether the bytes are UTF-8 without control characters.
fn is_plain_text(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control))
}

/// Whether `name` is not empty, has only letters, digits and `_`, and does not begin with a digit.
fn is_variable_name(name: &str) -> bool {
    let Some(first) = name.chars().next() else { return false };
    !first.is_ascii_digit() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Whether `option` is plain text of the form `KEY=VALUE`, and its key begins with a letter.
fn is_restic_option(option: &str) -> bool {
    let Some((key, _value)) = option.split_once('=') else { return false };
    key.starts_with(char::is_alphabetic) && is_plain_text(option.as_bytes())
}

fn invalid(why: impl Into<String>) -> Status {
    Status::new(Code::InvalidArgument, why)
}

/// The prefixes of environment variables that users must not set for restic. The `RESTIC_` variables would override the
/// repository or the password that skep chooses. The `LD_` variables would change what the dynamic loader runs.
const RESERVED: [&str; 5] = ["RESTIC_PASSWORD", "RESTIC_REPOSITORY", "RESTIC_FROM_", "RESTIC_KEY_HINT", "LD_"];
const MIN_KEY_BYTES: usize = 20;
const MIN_MEMORY_BYTES: u64 = 32 << 20;
const TOO_MUCH_MEMORY_BYTES: u64 = 1 << 50;
const MAX_TIMEOUT_MS: u64 = 30 * 86_400_000;
