//! Runs a check of the images on a thread that ends with the check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::machine::Runner;
use crate::controller::JobThreads;
use skep_base::image::outdated::{self, Answer, Answers, Questions};
use skep_base::image::settings::SettingsDirs;
use skep_base::types::workload::outdated::ImageState;

/// Asks the registries with this node's settings. Dropping it ends a check before its next request.
pub struct CheckRunner {
    threads: JobThreads<(), Answers>,
    is_cancelled: Arc<AtomicBool>,
}

impl CheckRunner {
    /// Creates a runner that calls `wake` when a check has ended.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self { threads: JobThreads::new("image-check", wake), is_cancelled: Arc::default() }
    }
}

impl Runner for CheckRunner {
    fn start(&mut self, questions: Questions) {
        let images: Vec<String> = questions.images.iter().map(|(image, _)| image.clone()).collect();
        let is_cancelled = self.is_cancelled.clone();
        let check = move || outdated::ask(&SettingsDirs::from_environment(), &questions, TIMEOUT, &is_cancelled);
        if let Err(error) = self.threads.spawn((), check) {
            let answer = Answer::new(ImageState::Unreachable, format!("the leader cannot start a thread: {error}"));
            self.threads.report((), images.into_iter().map(|image| (image, answer.clone())).collect());
        }
    }

    fn take_ended(&mut self) -> Option<Answers> {
        self.threads.take_events().pop().map(|((), answers)| answers)
    }

    fn has_ended(&self) -> bool {
        self.threads.has_events()
    }
}

impl Drop for CheckRunner {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

/// The time limit for one question, with its token and its mirrors.
const TIMEOUT: Duration = Duration::from_secs(30);
