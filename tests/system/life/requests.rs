//! The judge of requests. No request of a life may fail, unless its step takes away a service that the request needs.
//!
//! What a step takes away is settled before it begins, so nothing that skep does or says can excuse a request.

use std::collections::BTreeMap;

use super::judges::{Verdict, require, time};
use super::known::{self, KnownFailure};
use super::play::Life;
use super::project::{SERVERS, STORES, Version};
use super::steps::{Action, Change, Step};
use super::timeline::{PAUSE_S, Request};
use super::visitor::FailedRequest;

/// The services that a step takes away.
pub type Gaps = BTreeMap<&'static str, Gap>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The step breaks or stops the service, or its machine.
    Broken,
    /// The step replaces the task of a store, which must stop first. The entry nodes hold only requests to routes, so
    /// the application is without that store for a moment.
    Replaced,
    Known(KnownFailure),
}

impl Life<'_> {
    /// Returns what a step that has not begun will take away.
    pub fn gaps(&self, Step { action, number, .. }: Step) -> Verdict<Gaps> {
        let live = self.model.live;
        let broken = |services: &[&'static str]| services.iter().map(|service| (*service, Gap::Broken)).collect();
        Ok(match action {
            Action::Deploy(change) | Action::DeployWithoutRollback(change) => {
                of_deploy(live, change.apply(live, number))
            }
            Action::KillDeploy(quirk, _) => of_deploy(live, Change::Code(quirk).apply(live, number)),
            Action::RollBack => of_deploy(live, self.model.previous().unwrap_or(live)),
            Action::Restart => replaced(&STORES),
            Action::RestoreDatabase => replaced(&["db"]),
            Action::MoveQueue => replaced(&["queue"]),
            Action::RetireMachine(service) => replaced(&self.services_beside(service)?),
            Action::DeployWithoutDaemon => replaced(&self.services_of(self.spare_machine()?)?),
            Action::DrainMachine(service, _) => {
                // The other services have data, and wait for their machine.
                let mut services = self.services_beside(service)?;
                services.retain(|service| *service != "api");
                broken(&services)
            }
            Action::KillContainer(service) | Action::Break(service, _) | Action::LoseMajority(service) => {
                broken(&[service])
            }
            // The former `web` fails from the migration until it is replaced.
            Action::HideUploads | Action::BreakFormerCode | Action::RollBackDuringDeploy => broken(&["web"]),
            Action::BreakAfterRollback => broken(&["api"]),
            Action::TakePort(_) => broken(&["web", "api"]),
            Action::CutLink => broken(&self.services_beside("db")?),
            Action::AwaitSuccessor => broken(&self.services_beside("api")?),
            Action::CutPower(service) | Action::LoseMachine(service) => broken(&self.services_beside(service)?),
            Action::RemoveAndDeploy | Action::DeleteDatabase | Action::EmptyUploads => broken(&SERVERS),
            Action::AbandonDataWithDocker
            | Action::Crawl
            | Action::DeployWithoutBuild
            | Action::DeployWithoutEnvFile
            | Action::FailInvoices
            | Action::LoseDaemon(_)
            | Action::Preview(_)
            | Action::PruneAndDeploy
            | Action::RestartWithDocker
            | Action::SendInvoices
            | Action::ToggleGallery => Gaps::new(),
        })
    }

    /// Judges all requests since the end of the step before this one.
    pub fn judge_requests(&mut self, gaps: &Gaps, step_began_s: u64) -> Verdict {
        let failures = self.visitors.take_failures();
        for failure in &failures {
            self.world.note(&describe(failure));
        }
        for known in known::ALL {
            if failures.iter().any(|failure| gaps.get(failure.service) == Some(&Gap::Known(*known))) {
                self.world.note(&format!("known failure: {}", known.name));
                self.model.diary.known_failures.push(*known);
            }
        }
        if self.options.has_judge("requests") { judge(&failures, gaps, step_began_s) } else { Ok(()) }
    }
}

fn of_deploy(old: Version, new: Version) -> Gaps {
    let mut gaps = Gaps::new();
    if new.shared != old.shared {
        gaps = replaced(&STORES);
    } else if new.database != old.database {
        gaps = replaced(&["db"]);
    }
    // `web` stops first. A broken `api` must get no visitors, because its old task still serves.
    if new.quirk.broken_service() == Some("web") {
        gaps.insert("web", Gap::Broken);
    }
    gaps
}

/// Returns the gaps of the stores among these services. The requests to any other service must be held.
fn replaced(services: &[&'static str]) -> Gaps {
    STORES.into_iter().filter(|store| services.contains(store)).map(|store| (store, Gap::Replaced)).collect()
}

fn judge(failures: &[FailedRequest], gaps: &Gaps, step_began_s: u64) -> Verdict {
    // The times of the latest failures in a row, for each service at each entry node.
    let mut series = BTreeMap::new();
    for failure in failures {
        let Request { node, began_s, ended_s, .. } = &failure.request;
        let ended_s = ended_s.unwrap();
        let gap = gaps.get(failure.service);
        let after_s = if let Some(Gap::Known(known)) = gap { known.after_s } else { 0 };
        require(gap.is_some() && ended_s >= step_began_s + after_s, FAILED, describe(failure))?;

        let span = series.entry((failure.service, node)).or_insert(*began_s..ended_s);
        if *began_s > span.end + PAUSE_S + 1 {
            span.start = *began_s;
        }
        span.end = ended_s;
        if gap == Some(&Gap::Replaced) {
            let evidence = format!("it is away since {}, and {}", time(span.start), describe(failure));
            require(*began_s <= span.start + LONGEST_GAP_S, TOO_LONG, evidence)?;
        }
    }
    Ok(())
}

fn describe(FailedRequest { request, error, .. }: &FailedRequest) -> String {
    let Request { site, node, began_s, ended_s, .. } = request;
    format!(
        "the request of {} to {site} at {node} fails after {} s: {error}",
        time(*began_s),
        ended_s.unwrap() - began_s
    )
}

const FAILED: &str = "a request fails only if its step has taken a service away";
const TOO_LONG: &str = "a store whose task is replaced is soon back";
/// This is as long as the entry nodes would hold the requests to a route.
const LONGEST_GAP_S: u64 = 30;

mod tests {
    use super::super::project::Quirk;
    use super::*;

    fn failure(service: &'static str, began_s: u64) -> FailedRequest {
        let request = Request { began_s, ended_s: Some(began_s), ..Request::default() };
        FailedRequest { request, service, error: String::new() }
    }

    /// Returns the rule that is broken if a deploy begins at second 100, and `service` fails requests at these times.
    fn check(change: Change, service: &'static str, times_s: impl IntoIterator<Item = u64>) -> Option<&'static str> {
        let failures: Vec<FailedRequest> = times_s.into_iter().map(|time_s| failure(service, time_s)).collect();
        let gaps = of_deploy(Version::FIRST, change.apply(Version::FIRST, 1));
        judge(&failures, &gaps, 100).err().map(|finding| finding.rule)
    }

    #[test]
    fn a_broken_version_may_fail_only_its_own_requests_and_only_if_it_stops_first() {
        let breaks = |service| Change::Code(Quirk::AnswersErrors(service));
        assert_eq!(check(breaks("web"), "web", 100..200), None);
        assert_eq!(check(breaks("web"), "web", [99]), Some(FAILED));
        assert_eq!(check(breaks("web"), "api", [110]), Some(FAILED));
        assert_eq!(check(breaks("api"), "api", [110]), Some(FAILED));
        assert_eq!(check(breaks("api"), "web", [110]), Some(FAILED));
    }

    #[test]
    fn a_known_failure_covers_no_other_service_and_no_earlier_request() {
        let known = KnownFailure { name: "late", summary: "it fails after a while", after_s: 25 };
        let gaps = Gaps::from([("api", Gap::Known(known))]);
        assert!(judge(&[failure("api", 125)], &gaps, 100).is_ok());
        assert!(judge(&[failure("api", 124)], &gaps, 100).is_err());
        assert!(judge(&[failure("web", 125)], &gaps, 100).is_err());
    }

    #[test]
    fn only_a_store_that_changes_may_be_away_and_not_for_long() {
        assert_eq!(check(Change::DatabaseImage, "db", (100..=130).chain(160..170)), None);
        assert_eq!(check(Change::DatabaseImage, "db", 100..=131), Some(TOO_LONG));
        assert_eq!(check(Change::DatabaseImage, "queue", [110]), Some(FAILED));
        assert_eq!(check(Change::SharedVariable, "web", [110]), Some(FAILED));
        assert_eq!(check(Change::Variable, "db", [110]), Some(FAILED));
    }
}
