//! Puts the results of trials into words, for `skep backup ls` and `skep backup test`.

use super::with_hint;
use skep_base::types::duration::{ago, short_duration};
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus};
use skep_base::types::workload::backup::trial::{Trial, TrialResult};
use skep_base::types::workload::backup::{Attempt, BackupSettings, Cause};
use skep_deploy::command::backup_jobs::describe_progress;
use skep_deploy::command::ui::Text;

/// Says which backups are tried without a request.
pub fn setting(settings: &BackupSettings) -> String {
    match settings.trial_limit_bytes {
        Some(bytes) => format!("with each check, for backups of up to {}", binary_size(bytes)),
        None => "off; `skep backup enable --test-up-to 10GiB` turns them on".to_owned(),
    }
}

/// Returns a part's cell in the column `TRIED`.
pub fn cell(status: &BackupStatus, part: &PartStatus) -> String {
    if let Some(progress) = part.trials().and_then(|trials| trials.running.as_ref()) {
        return format!("now: {}", describe_progress(progress));
    }
    match part.trial() {
        Some(trial) if trial.result != TrialResult::NotTried => {
            format!("{} {}", trial.result.text(), ago(trial.ended, status.now))
        }
        _ => TrialResult::NotTried.text().to_owned(),
    }
}

/// Returns a note for each part whose last trial has stopped early. A failure is among the warnings instead.
pub fn notes(status: &BackupStatus) -> Text {
    let mut notes = Text::new();
    for part in status.saved() {
        if last(part).is_some_and(|trial| trial.evidence.passes_without_dump) {
            notes.append(&hollow_test_note(&part.name));
        }
        let Some(Trial { result, reason: Some(reason), .. }) = last(part) else { continue };
        let what = match result {
            TrialResult::Failed => continue,
            TrialResult::NotTried => "was not tried",
            TrialResult::Restored | TrialResult::Started => "was restored, but no service was started on it",
        };
        let text = format!("note: the backup of {} {what}: {}", part.name, reason.message);
        notes.append(&with_hint(&text, reason.hint.as_ref()));
    }
    notes
}

pub fn last(part: &PartStatus) -> Option<&Trial> {
    part.trials()?.last.as_ref()
}

/// Returns a trial as an attempt, which has a fault unless it has got as far as the service allows.
pub fn as_attempt(trial: &Trial) -> Attempt {
    let is_at_limit = trial.result == TrialResult::Restored && trial.cause() == Some(Cause::Untestable);
    let fault = if is_at_limit { None } else { trial.reason.clone() };
    Attempt { began: trial.began, ended: trial.ended, fault, ..Attempt::default() }
}

/// Returns the line with which `skep backup test` reports a trial.
pub fn line(name: &str, trial: &Trial) -> Text {
    let took = short_duration(trial.ended.0.saturating_sub(trial.began.0));
    let restored = format!("restored and verified {:.8}", trial.snapshot);
    let text = match (trial.result, &trial.reason) {
        (TrialResult::Started, _) => {
            let counted = trial.evidence.counted.map(|totals| format!("; it has {totals}")).unwrap_or_default();
            format!("{restored}, and started a copy of its service on it, in {took}{counted}")
        }
        (TrialResult::Restored, Some(reason)) => {
            format!("{restored} in {took}, but started no copy of its service: {}", reason.message)
        }
        (result, Some(reason)) => format!("{}: {}", result.text(), reason.message),
        (_, None) => format!("{restored} in {took}"),
    };
    let mut lines =
        with_hint(&format!("{name}: {text}"), trial.reason.as_ref().and_then(|reason| reason.hint.as_ref()));
    if trial.evidence.passes_without_dump {
        lines.append(&hollow_test_note(name));
    }
    lines
}

fn hollow_test_note(name: &str) -> Text {
    let hint = "let skep.backup.test look for rows that no init script creates".to_owned();
    with_hint(&format!("note: the test of {name} also passes without its dump, so it proves nothing"), Some(&hint))
}
