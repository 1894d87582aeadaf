//! When a scheduled job runs next. Schedules follow the wall clock, which may have been stepped since the last run.

use super::view::View;

/// The wall-clock time of the next run; `None` without a schedule.
///
/// After a step back the stored time of the last run lies ahead. Waiting for it could take years, so the schedule goes on from
/// the time that the clock was stepped to, without the time that the last run was for.
pub(super) fn next_run_ms(view: &View<'_>) -> Option<u64> {
    let next_after = |at_ms| view.settings.next_run_ms(at_ms);
    let (clock, last_ms) = (&view.clock, view.service.scheduled_from()?.0);
    let planned_ms = next_after(last_ms)?;
    if last_ms <= clock.wall_ms() {
        return Some(planned_ms);
    }
    // The last run, on the present clock.
    let ran_ms = clock.wall_ms().saturating_sub(clock.now_ms().saturating_sub(clock.last_run_ms(view.service)));
    let mut after_ms = clock.stepped_to_ms().max(ran_ms);
    if view.service.awaits_first_run() {
        return next_after(after_ms);
    }
    if last_ms.saturating_sub(after_ms) <= CORRECTION_MS {
        // Earlier times come again too. The job keeps its pace, to the nearest time of its schedule.
        after_ms = after_ms.max(ran_ms + (planned_ms - last_ms) / 2);
    }
    let at_ms = next_after(after_ms)?;
    Some(if next_after(at_ms).is_some_and(|following_ms| following_ms <= last_ms) { at_ms } else { planned_ms })
}

/// As in Vixie cron, a clock that goes back further was wrong before, and its times have not been served.
const CORRECTION_MS: u64 = 3 * 3_600_000;
