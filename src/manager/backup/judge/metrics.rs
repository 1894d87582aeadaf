//! Renders the status of the backups as Prometheus metrics.

use crate::backup::{judge, settings};
use skep_base::sys::metrics_text::write_family;
use skep_base::sys::time::wall_ms;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus, ProblemKind};
use skep_base::types::workload::backup::trial::TrialResult;
use skep_consensus::store::State;

/// Returns the metrics in Prometheus's text format. The text is empty while backups are off.
pub fn of(state: &State) -> String {
    if settings(state).is_none() {
        return String::new();
    }
    text(&judge::status(state, wall_ms()))
}

/// Renders the metrics of each part that needs backups, and then the number of parts that lack a backup.
fn text(status: &BackupStatus) -> String {
    // Only a part that needs backups has an age. A part's name has no character that must be escaped in a label.
    let mut labelled_parts = Vec::new();
    for part in &status.parts {
        if part.age_ms.is_some() {
            let labels = format!("{{part=\"{}\"}}", part.part);
            labelled_parts.push((labels, part));
        }
    }

    let mut text = String::new();
    for (family, value_of) in FAMILIES {
        let mut samples = Vec::new();
        for (labels, part) in &labelled_parts {
            if let Some(value) = value_of(part) {
                samples.push((labels, value));
            }
        }
        write_family(&mut text, family, "gauge", samples.into_iter());
    }

    let no_labels = String::new();
    let unsaved_sample = (&no_labels, status.unsaved().count());
    write_family(&mut text, "skep_backup_unsaved", "gauge", [unsaved_sample].into_iter());
    text
}

/// Computes the value of one metric for a part. `None` leaves the part out of that metric.
type Figure = fn(&PartStatus) -> Option<f64>;

const FAMILIES: [(&str, Figure); 9] = [
    ("skep_backup_age_seconds", |part| Some((part.age_ms? / 1000) as f64)),
    ("skep_backup_check_failed", |part| {
        Some(u8::from(part.has(ProblemKind::CheckFailed) || part.has(ProblemKind::Damaged)).into())
    }),
    ("skep_backup_failures", |part| Some(part.state.as_ref()?.failures.into())),
    ("skep_backup_overdue", |part| Some(u8::from(part.has(ProblemKind::Overdue)).into())),
    ("skep_backup_pause_seconds", |part| Some(part.last_good()?.pause_ms as f64 / 1e3)),
    ("skep_backup_size_bytes", |part| Some(part.last_good()?.size_bytes as f64)),
    ("skep_backup_trial_failed", |part| Some(u8::from(part.has(ProblemKind::TrialFailed)).into())),
    ("skep_backup_trial_stage", |part| match part.trial().map(|trial| trial.result) {
        Some(TrialResult::Started) => Some(2.0),
        Some(TrialResult::Restored) => Some(1.0),
        Some(TrialResult::Failed | TrialResult::NotTried) | None => Some(0.0),
    }),
    ("skep_backup_trial_timestamp_seconds", |part| Some((part.trials()?.passed_at?.0 / 1000) as f64)),
];

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::backup::repository::Part;

    #[test]
    fn a_part_without_a_good_copy_has_an_age_and_no_size() {
        let part = |name, age_ms| PartStatus { part: Part::of_claim(name), age_ms, ..PartStatus::default() };
        let text =
            text(&BackupStatus { parts: vec![part("db", Some(90_500)), part("tmp", None)], ..Default::default() });
        assert!(text.contains("\nskep_backup_age_seconds{part=\"volume-db\"} 90\n"), "{text}");
        assert!(!text.contains("size_bytes") && !text.contains("tmp"), "{text}");
    }
}
