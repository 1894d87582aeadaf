//! The judges compare the model with what a visitor sees. None of them asks skep whether all is well.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::model::now_s;
use super::play::Life;
use super::project::{self, REPORT_INTERVAL_S};
use crate::command::Ended;

/// A broken rule. Two findings with the same rule count as the same fault.
#[derive(Debug)]
pub struct Finding {
    pub rule: &'static str,
    pub evidence: String,
}

pub type Verdict<T = ()> = Result<T, Finding>;

impl Life<'_> {
    /// Every service answers with the live version at every entry node.
    pub fn judge_site(&self, rule: &'static str, patience: Duration) -> Verdict {
        for (url, expected) in self.model.live.answers() {
            for (entry, node) in self.entries.iter().zip(&self.world.nodes) {
                within(patience, rule, || match entry.post(url) {
                    Ok(answer) if answer == expected => Ok(()),
                    other => Err(format!("{url} at {} gives {other:?}, and not {expected:?}", node.name)),
                })?;
            }
        }
        Ok(())
    }

    pub fn judge_data(&self) -> Verdict {
        if !self.options.has_judge("data") {
            return Ok(());
        }
        self.judge_rows("every acknowledged upload is there", "uploads", "web.internal/cgi-bin/uploads?rows")?;
        self.judge_rows("the database has every acknowledged row", "db", "web.internal/cgi-bin/ask/db?list?rows")?;
        self.judge_rows("the queue has every acknowledged row", "queue", "web.internal/cgi-bin/ask/queue?list?rows")?;
        if self.model.has_gallery {
            self.judge_rows("the second stack sees every upload", "uploads", "gallery.internal/cgi-bin/list?rows")?;
        }
        let code = self.read("web.internal/cgi-bin/uploads?interrupted")?;
        require(code.is_empty(), "no migration is killed halfway", format!("that of code {code} was"))
    }

    pub fn judge_jobs(&self) -> Verdict {
        if !self.options.has_judge("jobs") {
            return Ok(());
        }
        let invoices = project::runs(&self.world.lan, "invoices").len();
        let evidence = format!("runs: {invoices}, requests: {}", self.model.invoices);
        require(invoices == self.model.invoices, "the yearly job runs once for each request", evidence)?;

        let reports = project::runs(&self.world.lan, "report");
        let times: Vec<String> = reports.iter().map(|run_s| time(*run_s)).collect();
        let evidence = format!("it is due every {REPORT_INTERVAL_S} s, and has run at {times:?}");
        require(follows_schedule(self.model.began_s, &reports), "a job runs only at its times", evidence.clone())?;
        let idle_since_s = reports.into_iter().fold(self.model.scheduled_since_s, u64::max);
        require(now_s() < idle_since_s + 3 * REPORT_INTERVAL_S, "a job keeps running at its times", evidence)
    }

    fn judge_rows(&self, rule: &'static str, place: &str, url: &str) -> Verdict {
        let acknowledged = within(RECOVERY, "the site takes rows", || {
            let rows = self.visitors.acknowledged(place);
            if rows.is_empty() { Err(format!("{place} has acknowledged none")) } else { Ok(rows) }
        })?;
        let found: BTreeSet<usize> = self.read(url)?.lines().filter_map(|line| line.parse().ok()).collect();
        let lost = acknowledged.difference(&found).count();
        require(lost == 0, rule, format!("{url} lacks {lost} of {} rows", acknowledged.len()))
    }

    fn read(&self, url: &str) -> Verdict<String> {
        within(GRACE, "the data can be read", || self.entries[0].post(url).map_err(|error| format!("{url}: {error}")))
    }
}

pub fn require(holds: bool, rule: &'static str, evidence: String) -> Verdict {
    if holds { Ok(()) } else { Err(Finding { rule, evidence }) }
}

/// The command has ended with one of these codes.
pub fn judge_exit(ended: &Ended, codes: &[i32], rule: &'static str) -> Verdict {
    let code = ended.code.unwrap_or(-1);
    require(codes.contains(&code), rule, format!("the exit code is {code}\n{}", ended.stderr.trim_end()))
}

/// Returns the hint of a command that has failed, with or without `--json`.
pub fn judge_hint(ended: &Ended) -> Verdict<String> {
    let hint_of = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
        Ok(json) => json["hint"].as_str().map(str::to_owned),
        Err(_) => line.strip_prefix("hint: ").map(str::to_owned),
    };
    let hint = ended.stderr.lines().rev().find_map(hint_of).filter(|hint| !hint.is_empty());
    hint.ok_or_else(|| Finding { rule: "a refusal or failure has a hint", evidence: ended.stderr.clone() })
}

/// Repeats `look` until it succeeds. Its last error is the evidence.
pub fn within<T>(patience: Duration, rule: &'static str, mut look: impl FnMut() -> Result<T, String>) -> Verdict<T> {
    let deadline = Instant::now() + patience;
    loop {
        match look() {
            Ok(found) => return Ok(found),
            Err(evidence) if Instant::now() >= deadline => return Err(Finding { rule, evidence }),
            Err(_) => std::thread::sleep(Duration::from_millis(500)),
        }
    }
}

/// Whether each run has a time of the schedule to itself. A late run uses up all the times that it makes up for.
fn follows_schedule(began_s: u64, runs_s: &[u64]) -> bool {
    let mut used_until_s = began_s;
    for &run_s in runs_s {
        let due_s = (used_until_s + 1).next_multiple_of(REPORT_INTERVAL_S);
        if run_s < due_s {
            return false;
        }
        used_until_s = due_s.max(run_s - START_S);
    }
    true
}

pub fn time(since_1970_s: u64) -> String {
    (jiff::Timestamp::UNIX_EPOCH + Duration::from_secs(since_1970_s)).to_string()
}

/// How long the site may lag behind a command that has ended.
pub const GRACE: Duration = Duration::from_secs(10);
/// How long the swarm may take to repair something by itself.
pub const RECOVERY: Duration = Duration::from_secs(90);
/// How long a job may take from its start to its report.
const START_S: u64 = 30;

#[test]
fn a_job_may_run_at_its_times_and_once_for_those_that_it_has_missed() {
    assert!(follows_schedule(10, &[120, 243, 361]));
    assert!(follows_schedule(10, &[121, 550, 601]));
    assert!(follows_schedule(10, &[241, 245]), "a time passes while a late run starts");
    assert!(!follows_schedule(10, &[60]), "a run at the creation");
    assert!(!follows_schedule(10, &[121, 170]), "a run at a deploy");
    assert!(!follows_schedule(10, &[121, 550, 555]), "a run for each missed time");
}
