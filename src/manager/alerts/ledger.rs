//! Opens, rewrites and ends the records, by the verdicts of a round.

use crate::base::types::alert::{Alert, AlertKind, MAX_ENDED, MAX_OPEN, Subject};
use crate::base::types::record::Record as _;
use crate::base::types::{Kind, Timestamp};
use crate::manager::control::findings::round::{Failure, Round, Verdict, draft, tick_ms};
use crate::manager::controller::Batch;
use crate::manager::records;

pub(super) fn write(round: &mut Round<'_>, batch: &mut Batch) {
    let (mut open, verdicts) = (std::mem::take(&mut round.open), std::mem::take(&mut round.verdicts));
    let overflow = open.remove(OVERFLOW_KEY);
    let mut ledger = Ledger { round, batch, open: open.len(), ended: 0, tasks_read: 0 };
    let mut new = Vec::new();
    for (key, verdict) in verdicts {
        match (open.remove(&key), verdict) {
            (Some(alert), verdict) => ledger.follow(alert, Some(verdict)),
            (None, Verdict::Failing(failure)) => new.push((key, failure)),
            (None, Verdict::Well(_) | Verdict::Unclear) => {}
        }
    }
    open.into_values().for_each(|alert| ledger.follow(alert, None));
    ledger.open -= ledger.ended;
    new.sort_by_key(|(_, failure)| (is_of_service(&failure.draft), failure.draft.kind, failure.since_ms));
    let mut left_out_since_ms = None;
    for (key, failure) in new {
        if !ledger.is_confirmed(&key) {
            continue;
        }
        if ledger.open < if is_of_service(&failure.draft) { MAX_OF_SERVICES } else { MAX_OPEN } {
            ledger.begin(key, *failure);
        } else {
            left_out_since_ms.get_or_insert(failure.since_ms);
        }
    }
    match (overflow, left_out_since_ms) {
        (None, Some(since_ms)) => ledger.begin(OVERFLOW_KEY.to_owned(), too_many(since_ms)),
        (Some(alert), None) if ledger.open < MAX_OF_SERVICES => ledger.follow(alert, Some(Verdict::Well(0))),
        _ => {}
    }
    ledger.drop_oldest();
}

struct Ledger<'r, 'a> {
    round: &'r mut Round<'a>,
    batch: &'r mut Batch,
    open: usize,
    /// In this batch.
    ended: usize,
    /// For the texts of this batch, at most.
    tasks_read: usize,
}

impl Ledger<'_, '_> {
    /// Whether two rounds in a row have seen the failure. One may fall between two steps of the swarm, or see what a new leader
    /// has yet to correct.
    fn is_confirmed(&mut self, key: &str) -> bool {
        let seen_ms = self.round.since(format!("seen {key}"), u64::MAX);
        self.round.has_come(seen_ms + tick_ms(self.round.after_ms))
    }

    fn begin(&mut self, key: String, failure: Failure<'_>) {
        let clock = self.round.clock;
        let since = Timestamp(clock.wall_ms().saturating_sub(clock.now_ms().saturating_sub(failure.since_ms)));
        self.open += 1;
        self.describe(Alert { id: self.batch.new_id(), key, since, ..Alert::default() }, failure);
    }

    fn follow(&mut self, alert: Alert, verdict: Option<Verdict<'_>>) {
        let is_moot = match verdict {
            None => true,
            Some(Verdict::Well(stored_ms)) => {
                let since_ms = self.round.since(format!("well {}", alert.key), stored_ms);
                if may_flap(alert.kind) && !self.round.has_come(since_ms + self.round.after_ms) {
                    return;
                }
                false
            }
            Some(Verdict::Failing(failure)) if is_outdated(&alert, &failure) => return self.describe(alert, *failure),
            Some(Verdict::Failing(_) | Verdict::Unclear) => return,
        };
        let ended = Some(Timestamp(self.round.clock.wall_ms()).max(alert.since));
        self.ended += usize::from(self.put(&Alert { ended, is_moot, ..alert }));
    }

    /// Writes the occurrence with the texts of the failure.
    fn describe(&mut self, Alert { id, key, since, .. }: Alert, Failure { draft, complete, .. }: Failure<'_>) {
        let mut alert = Alert { id, key, since, ..draft };
        if let Some(complete) = complete {
            self.tasks_read += self.round.state.count(Kind::Task);
            complete(&mut alert, self.tasks_read <= MAX_TASKS_READ);
        }
        alert.detail = alert.detail.chars().map(|c| if c.is_control() { ' ' } else { c }).take(DETAIL_CHARS).collect();
        self.put(&alert);
    }

    /// False if it is left to the next round.
    fn put(&mut self, alert: &Alert) -> bool {
        if self.batch.is_full() {
            return self.round.has_come(self.round.clock.now_ms() + 1);
        }
        records::put_admitted(self.round.state, alert).into_iter().for_each(|operation| self.batch.push(operation));
        true
    }

    fn drop_oldest(&mut self) {
        let state = self.round.state;
        let stored = records::of_kind(state, Alert::KIND).filter(|_| self.ended > 0);
        let mut ended = Vec::from_iter(stored.filter_map(|it| Some((it.version(), it.decode::<Alert>()?))));
        ended.retain(|(_, alert)| !alert.is_open());
        ended.sort_by_key(|(version, _)| *version);
        let oldest = ended.iter().take((ended.len() + self.ended).saturating_sub(MAX_ENDED));
        oldest
            .filter_map(|(_, alert)| records::remove::<Alert>(state, &alert.key()))
            .for_each(|it| self.batch.push(it));
    }
}

/// Whether the subject must work for `after` before the alert ends. The other kinds end with an outcome.
const fn may_flap(kind: AlertKind) -> bool {
    use AlertKind::{CrashLoop, DiskFull, NodeDown, ReplicasMissing, TooMany};
    matches!(kind, NodeDown | ReplicasMissing | CrashLoop | DiskFull | TooMany)
}

fn is_outdated(open: &Alert, Failure { draft, complete, .. }: &Failure<'_>) -> bool {
    use AlertKind::{CrashLoop, JobFailed, ReplicasMissing};
    match (open.kind, draft.kind) {
        // A crash loop lacks tasks most of the time.
        (CrashLoop, ReplicasMissing) => false,
        (old, new) if old != new => true,
        // Their summaries get counts and causes, which come and go.
        (_, ReplicasMissing | CrashLoop | JobFailed) => false,
        _ => open.summary != draft.summary || complete.is_none() && open.hint != draft.hint,
    }
}

const fn is_of_service(alert: &Alert) -> bool {
    use AlertKind::{CrashLoop, JobFailed, ReplicasMissing, UpdateFailed};
    matches!(alert.kind, ReplicasMissing | CrashLoop | UpdateFailed | JobFailed)
}

fn too_many<'a>(since_ms: u64) -> Failure<'a> {
    let summary = "too many things fail for each to get an alert of its own".to_owned();
    let hint = "`skep node ls` and `skep service ls` show them all; look for a common cause".to_owned();
    Failure { since_ms, draft: draft(AlertKind::TooMany, Subject::default(), summary, hint), complete: None }
}

const OVERFLOW_KEY: &str = "too-many";
/// Failing services leave room for nodes, disks, backups and certificates.
const MAX_OF_SERVICES: usize = MAX_OPEN - 20;
const MAX_TASKS_READ: usize = 200_000;
const DETAIL_CHARS: usize = 1000;
