//! The leader's controller that checks all images once a week, and retries those that it could not check.

use std::time::Duration;

use super::select;
use crate::backup::is_on_standby;
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::images::names;
use crate::records;
use skep_base::image::outdated::{Answers, Questions};
use skep_base::types::Timestamp;
use skep_base::types::alert::AlertSettings;
use skep_base::types::workload::outdated::{CheckFailure, ImageReport, ImageState, ReportedImage, WEEK_MS};
use skep_consensus::store::State;

/// Runs checks in the background. None of its methods blocks.
pub trait Runner: Send {
    /// Starts a check. Each check ends with an answer for each of its images.
    fn start(&mut self, questions: Questions);

    /// Removes and returns the answers of the check, if it has ended.
    fn take_ended(&mut self) -> Option<Answers>;

    /// Returns whether `take_ended` would return answers.
    fn has_ended(&self) -> bool;
}

/// The controller that writes the `ImageReport`.
pub struct ImageChecker {
    runner: Box<dyn Runner>,
    phase: Phase,
    /// The steady time at which `reconcile` next has work.
    deadline_ms: Option<u64>,
}

enum Phase {
    Idle,
    /// The runner is asking. `weekly_at` is the time at which the last check of all images began, which may be this one.
    Asking {
        weekly_at: Timestamp,
    },
    /// The notice was switched off during a check. Its answers are dropped, even if the notice is on again by then.
    Abandoned,
    /// The report is in the batch that is under way.
    Storing(ImageReport),
    /// The batch was not committed. The report is written again, so that the registries are not asked again.
    Unstored(ImageReport),
}

impl ImageChecker {
    pub fn new(runner: Box<dyn Runner>) -> Self {
        Self { runner, phase: Phase::Idle, deadline_ms: None }
    }

    /// Starts a check if one is due, and otherwise schedules it.
    fn start_when_due(&mut self, clock: &Clock, state: &State, stored: Option<ImageReport>) {
        let now = Timestamp(clock.wall_ms());
        // A report from the future was written by a wrong clock, and would postpone the checks.
        let stored = stored.filter(|report| report.checked_at.0 <= now.0 + DAY_MS);
        if let Some(report) = &stored
            && now < report.next_at
        {
            self.deadline_ms = Some(clock.now_ms() + (report.next_at.0 - now.0));
            return;
        }

        let mut questions = questions(state);
        let mut weekly_at = now;
        if let Some(report) = &stored
            && now.0 < report.weekly_at.0 + WEEK_MS
        {
            questions.images.retain(|(image, _)| report.find(image).is_some_and(|found| found.failure.is_some()));
            weekly_at = report.weekly_at;
        }
        self.runner.start(questions);
        self.phase = Phase::Asking { weekly_at };
    }

    fn store(&mut self, state: &State, report: ImageReport, batch: &mut Batch) {
        for operation in records::put_admitted(state, &report) {
            batch.push(operation);
        }
        self.phase = Phase::Storing(report);
    }
}

impl Controller for ImageChecker {
    fn rebuild(&mut self, state: &State) {
        if records::may_exist(state) {
            self.deadline_ms = Some(0);
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        let Changed::Record { old, new } = change else { return };
        if new.or(old).is_some_and(|record| record.is::<AlertSettings>() || record.is::<ImageReport>()) {
            self.deadline_ms = Some(0);
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.deadline_ms = None;
        let is_on = records::get::<AlertSettings>(state, AlertSettings::KEY).unwrap_or_default().checks_images;
        if !is_on && let Some(operation) = records::remove::<ImageReport>(state, ImageReport::KEY) {
            batch.push(operation);
        }

        let stored: Option<ImageReport> = records::get(state, ImageReport::KEY);
        let phase = std::mem::replace(&mut self.phase, Phase::Idle);
        match (phase, self.runner.take_ended()) {
            (Phase::Asking { weekly_at }, None) if is_on => self.phase = Phase::Asking { weekly_at },
            (Phase::Asking { .. } | Phase::Abandoned, None) => self.phase = Phase::Abandoned,
            _ if !is_on => {}
            (Phase::Asking { weekly_at }, Some(answers)) => {
                let report = next_report(&stored.unwrap_or_default(), answers, weekly_at, Timestamp(clock.wall_ms()));
                self.store(state, report, batch);
            }
            (Phase::Unstored(report), _) => self.store(state, report, batch),
            _ if is_on_standby(state) => {}
            (Phase::Idle | Phase::Abandoned | Phase::Storing(_), _) => self.start_when_due(clock, state, stored),
        }
    }

    fn clock_stepped(&mut self, state: &State) {
        self.rebuild(state);
    }

    fn retry(&mut self) {
        if let Phase::Storing(report) = &mut self.phase {
            self.phase = Phase::Unstored(std::mem::take(report));
        }
        self.deadline_ms = Some(0);
    }

    fn next_deadline(&self) -> Option<u64> {
        if self.runner.has_ended() { Some(0) } else { self.deadline_ms }
    }
}

/// Returns the questions about all services whose image comes from a registry.
fn questions(state: &State) -> Questions {
    let mut images = Vec::new();
    for service in state.services() {
        let Some(container) = select::container_of(&service.spec) else { continue };
        let is_pushed = names::find(state, &container.image).is_some();
        if select::state_without_registry(&service.spec, &container.image, is_pushed).is_none() {
            images.push((container.image.clone(), container.registry_auth.clone()));
        }
    }
    Questions { images, platforms: select::platforms_of(state.nodes()) }
}

/// Returns the report after a check that has ended at `now`.
fn next_report(previous: &ImageReport, answers: Answers, weekly_at: Timestamp, now: Timestamp) -> ImageReport {
    let mut images = Vec::new();
    let is_retry = weekly_at == previous.weekly_at;
    if is_retry {
        let not_asked = previous.images.iter().filter(|known| known.failure.is_none());
        images.extend(not_asked.cloned());
    }

    let mut next_ms = weekly_at.0 + WEEK_MS;
    let mut retry_after = Duration::ZERO;
    for (image, answer) in answers {
        if answer.state == ImageState::Outdated {
            images.push(ReportedImage { image, is_outdated: true, failure: None });
        } else if answer.state.is_failure() {
            let known = previous.find(&image);
            let earlier_count = known.and_then(|known| known.failure.as_ref()).map_or(0, |failure| failure.count);
            let pause_ms = RETRY_PAUSES_MS.get(earlier_count as usize).copied().unwrap_or(DAY_MS);
            next_ms = next_ms.min(now.0 + pause_ms);
            retry_after = retry_after.max(answer.retry_after.unwrap_or_default());

            let detail = format!("{:.MAX_DETAIL_CHARS$}", answer.detail);
            let failure = CheckFailure { state: answer.state, detail, count: earlier_count.saturating_add(1) };
            let is_outdated = known.is_some_and(|known| known.is_outdated);
            let image = format!("{image:.MAX_IMAGE_CHARS$}");
            images.push(ReportedImage { image, is_outdated, failure: Some(failure) });
        }
    }

    // Each of the two findings keeps its share of the record, so that many of one kind do not hide the other.
    let (mut failed, mut images): (Vec<_>, Vec<_>) = images.into_iter().partition(|image| image.failure.is_some());
    failed.truncate(MAX_FAILED);
    images.truncate(MAX_OUTDATED);
    images.append(&mut failed);

    let retry_after_ms = retry_after.as_millis().min(u128::from(DAY_MS)) as u64;
    ImageReport { weekly_at, checked_at: now, next_at: Timestamp(next_ms.max(now.0 + retry_after_ms)), images }
}

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The pauses after the first failures of an image. Later checks follow daily.
const RETRY_PAUSES_MS: [u64; 2] = [HOUR_MS, 6 * HOUR_MS];
/// These four limits keep the report within the size of a record.
const MAX_OUTDATED: usize = 300;
const MAX_FAILED: usize = 100;
const MAX_DETAIL_CHARS: usize = 300;
const MAX_IMAGE_CHARS: usize = 720;
