//! The weekly notice about outdated images, with registries that the test scripts. Days pass by steps of the wall clock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{ENDED, HOUR, MINUTE, OPEN, check, put, swarm};
use crate::scenarios::{Spec, World};
use skep_base::image::outdated::{Answer, Answers, Questions};
use skep_base::types::alert::AlertKind::Images;
use skep_base::types::alert::AlertSettings;
use skep_base::types::finding::{Cause, Impact};
use skep_base::types::workload::outdated::{ImageReport, ImageState, WEEK_MS};
use skep_manager::outdated::{ImageChecker, Runner};
use skep_manager::records;

#[derive(Default)]
struct Script {
    /// The answer about the images of `db`. All others are current.
    of_db: Option<Answer>,
    /// The number of images in each check so far.
    checks: Vec<usize>,
}

/// One leader's runner, which answers at once.
struct Registries {
    script: Arc<Mutex<Script>>,
    ended: Option<Answers>,
}

impl Runner for Registries {
    fn start(&mut self, questions: Questions) {
        let mut script = self.script.lock().unwrap();
        script.checks.push(questions.images.len());
        let mut answers = Answers::new();
        for (image, _) in questions.images {
            let scripted = if image.starts_with("db:") { script.of_db.clone() } else { None };
            answers.insert(image, scripted.unwrap_or_else(|| Answer::new(ImageState::Current, "")));
        }
        self.ended = Some(answers);
    }

    fn take_ended(&mut self) -> Option<Answers> {
        self.ended.take()
    }

    fn has_ended(&self) -> bool {
        self.ended.is_some()
    }
}

fn pinned_image(name: &str, digit: &str) -> Spec {
    let image = format!("{name}:1@sha256:{}", digit.repeat(64));
    Spec::replicated(name, 1).in_container().container(|container| container.image = image)
}

/// Returns a swarm with the services `db` and `web`, in which the notice is still off.
fn scripted(of_db: Answer) -> (World, Arc<Mutex<Script>>) {
    let script = Arc::new(Mutex::new(Script { of_db: Some(of_db), checks: Vec::new() }));
    let mut world = swarm(1, &[pinned_image("db", "1"), pinned_image("web", "1")]);
    let shared = script.clone();
    world.further_controller = Some(Box::new(move || {
        Box::new(ImageChecker::new(Box::new(Registries { script: shared.clone(), ended: None })))
    }));
    world.change_leader(0);
    (world, script)
}

fn switch(world: &mut World, checks_images: bool) {
    put(world, &AlertSettings { checks_images, ..AlertSettings::default() });
}

fn skip(world: &mut World, span_ms: u64) {
    world.step_clock(span_ms as i64);
    world.change_leader(0);
}

#[test]
fn an_outdated_image_is_told_once_a_week_whoever_leads_until_it_is_updated() {
    let (mut world, script) = scripted(Answer::new(ImageState::Outdated, ""));
    switch(&mut world, true);
    let alert = check(&mut world, 7 * MINUTE, &[(Images, OPEN)]).remove(0);
    assert_eq!((alert.impact, alert.summary.as_str()), (Impact::Notice, "there is a newer image for db"));

    let mut escalations = 0;
    for weeks in 1..=3 {
        skip(&mut world, WEEK_MS - HOUR);
        assert_eq!(check(&mut world, 2 * MINUTE, &[(Images, OPEN)])[0].escalations, escalations);
        skip(&mut world, HOUR);
        let later = check(&mut world, 7 * MINUTE, &[(Images, OPEN)])[0].escalations;
        assert!(later > escalations);
        assert_eq!(script.lock().unwrap().checks, vec![2; weeks + 1]);
        escalations = later;
    }

    world.update(&pinned_image("db", "2"));
    check(&mut world, 2 * MINUTE, &[(Images, ENDED)]);
}

#[test]
fn a_notice_that_is_off_asks_and_stores_nothing() {
    let (mut world, script) = scripted(Answer::new(ImageState::Outdated, ""));
    world.run(MINUTE);
    let writes = world.writes;
    skip(&mut world, WEEK_MS);
    check(&mut world, 7 * MINUTE, &[]);
    assert!(script.lock().unwrap().checks.is_empty() && world.writes == writes);

    switch(&mut world, true);
    check(&mut world, 7 * MINUTE, &[(Images, OPEN)]);
    switch(&mut world, false);
    assert!(check(&mut world, MINUTE, &[(Images, ENDED)])[0].is_moot);
    assert_eq!(records::get::<ImageReport>(&world.state(), ImageReport::KEY), None);
}

#[test]
fn a_check_that_keeps_failing_is_told_and_does_not_end_the_notice() {
    let (mut world, script) = scripted(Answer::new(ImageState::Outdated, ""));
    switch(&mut world, true);
    check(&mut world, 7 * MINUTE, &[(Images, OPEN)]);

    script.lock().unwrap().of_db = Some(Answer::new(ImageState::Unreachable, "no route"));
    for span_ms in [WEEK_MS, HOUR] {
        skip(&mut world, span_ms);
        check(&mut world, 7 * MINUTE, &[(Images, OPEN)]);
    }
    skip(&mut world, 6 * HOUR);
    let alerts = check(&mut world, 7 * MINUTE, &[(Images, OPEN), (Images, OPEN)]);
    assert_eq!((alerts[1].cause, alerts[1].detail.as_str()), (Cause::UncheckedImages, "db:1: no route"));

    script.lock().unwrap().of_db = None;
    skip(&mut world, 24 * HOUR);
    check(&mut world, 2 * MINUTE, &[(Images, ENDED), (Images, ENDED)]);
    assert_eq!(script.lock().unwrap().checks, [2, 2, 1, 1, 1]);
}

#[test]
fn a_new_leader_obeys_the_pause_that_a_registry_has_asked_for() {
    let retry_after = Some(Duration::from_millis(3 * HOUR));
    let (mut world, script) = scripted(Answer { retry_after, ..Answer::new(ImageState::RateLimited, "429") });
    switch(&mut world, true);
    world.run(MINUTE);
    for (span_ms, expected) in [(2 * HOUR, &[2][..]), (HOUR, &[2, 1][..])] {
        skip(&mut world, span_ms);
        world.run(MINUTE);
        assert_eq!(script.lock().unwrap().checks, expected);
    }
}

#[test]
fn a_report_that_is_refused_at_first_is_stored_without_another_check() {
    let (mut world, script) = scripted(Answer::new(ImageState::Denied, "no login"));
    world.trouble = 100;
    switch(&mut world, true);
    world.run(MINUTE);
    world.trouble = 0;
    assert_eq!(check(&mut world, 8 * MINUTE, &[(Images, OPEN)])[0].cause, Cause::UncheckedImages);
    assert_eq!(script.lock().unwrap().checks, [2]);
}
