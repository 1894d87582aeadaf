//! Applies the retention policy: chooses the restic snapshots to remove.
//!
//! Each good copy consists of a data snapshot and a *marker*, which is a tiny snapshot that names the data snapshot.
//! restic's own `--keep-*` flags are not used, because they would count markers and failed backups as copies.

use std::collections::BTreeSet;

use crate::restic::{Contents, Marker, Snapshot};
use skep_base::types::Timestamp;
use skep_base::types::date::in_utc;
use skep_base::types::workload::backup::{Retention, loss};

/// The ids of the snapshots to remove. The markers are removed first, so that an interruption leaves no marker without
/// its data.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Removal {
    pub markers: Vec<String>,
    pub data: Vec<String>,
    /// Whether to run `restic prune` after the removal. A prune is expensive, because it reads the whole index and
    /// rewrites packs. So it runs only after the first backup of a day.
    pub prunes: bool,
}

/// Chooses the snapshots to remove: the copies that the policy `keep` does not retain, and the snapshots that failed
/// backups have left behind. Snapshots of other lineages than `lineage` are never chosen, nor are those in `spared`.
pub fn choose(
    contents: &Contents,
    lineage: &str,
    keep: &Retention,
    spared: &BTreeSet<String>,
    now: Timestamp,
) -> Removal {
    // Ignore copies that a wrong clock has dated in the future, and never remove them. They would count as newer than
    // all real copies.
    let is_candidate = |marker: &&Marker| marker.copy.lineage == lineage && !marker.copy.is_ahead(now);
    let copies: Vec<_> = contents.good().rev().filter(is_candidate).collect();
    let Some(newest) = copies.first() else { return Removal::default() };

    // Choose the markers to remove.
    let kept_indexes = retained(&copies, keep, now);
    let mut removed_markers = Vec::new();
    for (index, marker) in copies.iter().enumerate() {
        if !kept_indexes.contains(&index) && !spared.contains(&marker.copy.snapshot) && !is_protected(contents, marker)
        {
            removed_markers.push(*marker);
        }
    }
    let marker_ids: Vec<_> = removed_markers.iter().map(|marker| marker.snapshot.id.clone()).collect();
    let remaining_markers: Vec<_> =
        contents.markers.iter().filter(|marker| !marker_ids.contains(&marker.snapshot.id)).collect();

    // Choose the data snapshots to remove. A snapshot always stays if a remaining marker names it.
    let mut data_ids = Vec::new();
    for snapshot in &contents.data {
        if is_named_by(&remaining_markers, snapshot) {
            continue;
        }
        if is_named_by(&removed_markers, snapshot) || is_leftover(snapshot, lineage, newest) {
            data_ids.push(snapshot.id.clone());
        }
    }

    let removes_data = !data_ids.is_empty();
    Removal { markers: marker_ids, data: data_ids, prunes: should_prune(&copies, removes_data) }
}

/// Whether a data snapshot without a marker was left behind by a failed backup of `lineage`.
fn is_leftover(snapshot: &Snapshot, lineage: &str, newest_marker: &Marker) -> bool {
    let is_of_lineage = snapshot.lineage.as_deref() == Some(lineage);
    // A snapshot that a person has copied or changed may have lost its marker.
    let is_changed_by_person = snapshot.original.is_some() || snapshot.is_tagged;
    // A snapshot that is not older than the newest marker may still get its marker.
    let may_get_marker = snapshot.time_ms >= newest_marker.snapshot.time_ms;
    is_of_lineage && !is_changed_by_person && !may_get_marker
}

/// Returns the indexes of the `copies` that the retention policy keeps. `copies` must be sorted newest first.
fn retained(copies: &[&Marker], keep: &Retention, now: Timestamp) -> BTreeSet<usize> {
    // Keep the `keep.last` newest copies, and at least one.
    let last_count = copies.len().min(keep.last.max(1) as usize);
    let mut kept: BTreeSet<_> = (0..last_count).collect();
    // Always keep the newest copy that is not empty.
    if let Some(index) = copies.iter().position(|marker| !marker.copy.is_empty) {
        kept.insert(index);
    }

    // Keep one copy for each of the latest hours, days, weeks, months and years.
    let rules: [(u32, Period); 5] = [
        (keep.hourly, |ms| ms / HOUR_MS),
        (keep.daily, |ms| ms / DAY_MS),
        // 1970 began on a Thursday, so adding three days makes each week begin on a Monday.
        (keep.weekly, |ms| (ms / DAY_MS + 3) / 7),
        (keep.monthly, month),
        (keep.yearly, |ms| month(ms) / 12),
    ];
    for (count, period) in rules {
        kept.extend(newest_of_each_period(copies, period).into_iter().take(count as usize));
    }

    for (index, pair) in copies.windows(2).enumerate() {
        let newer = &pair[0].copy;
        let older = &pair[1].copy;
        let is_loss = newer.may_follow_loss || newer.has_shrunk_from(older);
        // Keep the last copy from before a recent loss of data. Keep the first copy after the loss too, because later
        // runs of this function detect the loss from that copy.
        if is_loss && now.0 < newer.time.0 + loss::KEPT_MS {
            kept.extend([index, index + 1]);
        }
    }
    kept
}

/// Returns the index of the newest copy in each period that has a copy. `copies` and the result are newest first.
fn newest_of_each_period(copies: &[&Marker], period_of: Period) -> Vec<usize> {
    let mut indexes = Vec::new();
    let mut last_seen_period = None;
    for (index, marker) in copies.iter().enumerate() {
        let period = period_of(marker.copy.time.0);
        if last_seen_period != Some(period) {
            indexes.push(index);
            last_seen_period = Some(period);
        }
    }
    indexes
}

/// Whether a person has protected a copy from removal, by adding a restic tag to its marker or to one of its data
/// snapshots.
fn is_protected(contents: &Contents, marker: &Marker) -> bool {
    marker.snapshot.is_tagged
        || contents.data.iter().any(|snapshot| snapshot.is_tagged && is_named_by(&[marker], snapshot))
}

fn is_named_by(markers: &[&Marker], snapshot: &Snapshot) -> bool {
    markers.iter().any(|marker| marker.named().any(|id| snapshot.is(id)))
}

/// Whether `restic prune` should run. It runs after the first backup of a day, if the repository probably has data to
/// free. `copies` are newest first. `removes_data` says whether this job removes a data snapshot.
fn should_prune(copies: &[&Marker], removes_data: bool) -> bool {
    let [newest, second_newest, older_copies @ ..] = copies else { return false };
    let day_of = |marker: &Marker| marker.copy.time.0 / DAY_MS;
    let is_first_backup_of_day = day_of(newest) != day_of(second_newest);
    if !is_first_backup_of_day {
        return false;
    }
    if removes_data {
        return true;
    }

    // Earlier jobs may have removed snapshots without a prune. That has happened if backups are frequent, but only one
    // copy from the previous day is left. Without such a sign, do not prune: the server may be append-only, and would
    // then refuse.
    let are_backups_frequent = newest.copy.time.0 <= second_newest.copy.time.0 + DAY_MS / 2;
    let previous_day_has_several_copies =
        older_copies.first().is_some_and(|third_newest| day_of(third_newest) == day_of(second_newest));
    are_backups_frequent && !previous_day_has_several_copies
}

/// Maps a time in milliseconds to the number of its hour, day, week, month or year, in UTC.
type Period = fn(u64) -> u64;

/// Returns the number of the month that a time lies in, counted from the year 0.
fn month(ms: u64) -> u64 {
    let Some(time) = in_utc(ms) else { return 0 };
    let year = u64::from(time.year().unsigned_abs());
    let months_since_january = u64::from(time.month().unsigned_abs()) - 1;
    year * 12 + months_since_january
}

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
