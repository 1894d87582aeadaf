//! Plays steps on new machines, until one breaks a rule.

use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

use super::Options;
use super::alerts::Tally;
use super::judges::{Finding, Verdict};
use super::model::{Model, now_s};
use super::project::Quirk;
use super::requests::Gaps;
use super::steps::{Action, Actor, Change, Step};
use super::visitor::Visitors;
use super::world::World;
use crate::frame::Https;

pub struct Life<'a> {
    pub options: &'a Options,
    pub model: Model,
    pub visitors: Visitors,
    /// A client for each of the world's nodes, from the first deploy on.
    pub entries: Vec<Https>,
    pub world: World,
}

pub struct Failure {
    pub finding: Finding,
    /// How many steps had begun after the first deploy.
    pub begun: usize,
    pub commands: Vec<String>,
}

/// Returns `None` if the life has passed or was skipped. `name` begins each line of progress.
pub fn play(
    options: &Options,
    seed: u64,
    name: &str,
    steps: &[Step],
    logs: &Path,
    tally: &Mutex<Tally>,
) -> Option<Failure> {
    let world = World::start(logs, seed)?;
    let mut life = Life { options, model: Model::begin(), visitors: Visitors::default(), entries: Vec::new(), world };
    let played = life.take_all(name, steps);
    life.record_alerts(&mut tally.lock().unwrap());
    tally.lock().unwrap().known_failures.extend(&life.model.diary.known_failures);
    if let Err((finding, begun)) = played {
        return Some(life.fail(finding, begun));
    }
    if options.has_judge("recovery") {
        life.world.note("all machines are lost");
        if let Err(finding) = life.lose_all_machines() {
            return Some(life.fail(finding, steps.len()));
        }
    }
    println!("{name} has passed, with {} rows", life.visitors.acknowledged("db").len());
    None
}

impl Life<'_> {
    /// A finding comes with the number of steps that had begun.
    fn take_all(&mut self, name: &str, steps: &[Step]) -> Result<(), (Finding, usize)> {
        self.begin().map_err(|finding| (finding, 0))?;
        for (index, step) in steps.iter().enumerate() {
            let Step { number, action, actor } = step;
            let title = format!("step {number}: {action:?}, {:?} in {}", actor.role, actor.checkout);
            self.world.note(&title);
            let began = Instant::now();
            let verdict = self.take(*step);
            println!("{name}, {title} ({} s)", began.elapsed().as_secs());
            verdict.map_err(|finding| (finding, index + 1))?;
        }
        self.end().map_err(|finding| (finding, steps.len()))
    }

    fn begin(&mut self) -> Verdict {
        self.create(Actor::FIRST)?;
        self.visit_all();
        self.judge_data()?;
        self.model.grows_since_s = now_s();
        self.judge_jobs()
    }

    /// A life ends without an open alert.
    fn end(&mut self) -> Verdict {
        self.await_end_of_failed_deploy(Actor::FIRST)?;
        self.judge_requests(&Gaps::new(), now_s())?;
        self.judge_alerts()
    }

    fn take(&mut self, step: Step) -> Verdict {
        let Step { number, action, actor } = step;
        let gaps = self.gaps(step)?;
        let live = self.model.live;
        let new_code = Change::Code(Quirk::None).apply(live, number);
        let began_s = now_s();
        match action {
            Action::Deploy(change) => self.deploy(actor, change.apply(live, number), "up"),
            Action::DeployWithoutRollback(change) => self.deploy(actor, change.apply(live, number), "up --no-rollback"),
            Action::DeployWithoutBuild => self.deploy(actor, Change::Variable.apply(live, number), "up --no-build"),
            Action::PruneAndDeploy => self.prune_and_deploy(actor, new_code),
            Action::DeployWithoutDaemon => self.deploy_without_daemon(actor, new_code),
            Action::DeployWithoutEnvFile => self.deploy_without_env_file(actor, new_code),
            Action::KillDeploy(quirk, signal) => {
                self.kill_deploy(actor, Change::Code(quirk).apply(live, number), signal)
            }
            Action::BreakFormerCode => self.break_former_code(actor, number),
            Action::RollBack => self.roll_back(actor),
            Action::RollBackDuringDeploy => self.roll_back_during_deploy(actor, number),
            Action::RemoveAndDeploy => self.remove_and_deploy(actor),
            Action::Restart => self.restart(actor),
            Action::RestartWithDocker => self.restart_with_docker(),
            Action::AbandonDataWithDocker => self.abandon_data_with_docker(),
            Action::ToggleGallery => self.toggle_gallery(),
            Action::Preview(quirk) => self.preview(number, quirk),
            Action::SendInvoices => self.send_invoices(actor),
            Action::FailInvoices => self.fail_invoices(actor),
            Action::KillContainer(service) => self.kill_container(service),
            Action::HideUploads => self.hide_uploads(),
            Action::RestoreDatabase => self.restore_database(),
            Action::MoveQueue => self.move_queue(),
            Action::DeleteDatabase => self.delete_database(),
            Action::EmptyUploads => self.empty_uploads(),
            Action::Break(service, fault) => self.break_server(service, fault),
            Action::BreakAfterRollback => self.break_after_rollback(actor, number),
            Action::TakePort(count) => self.take_port(count),
            Action::Crawl => self.crawl(),
            Action::DrainMachine(service, client) => self.drain_machine(service, client),
            Action::CutLink => self.cut_link(),
            Action::CutPower(service) => self.cut_power(service),
            Action::AwaitSuccessor => self.await_successor(),
            Action::LoseMajority(service) => self.lose_majority(service),
            Action::LoseDaemon(service) => self.lose_daemon(service),
            Action::RetireMachine(service) => self.retire_machine(service),
            Action::LoseMachine(service) => self.lose_machine(service),
        }?;
        self.explain(action, began_s..now_s());
        self.judge_requests(&gaps, began_s)?;
        self.judge_alerts()?;
        self.judge_data()?;
        self.judge_jobs()
    }

    fn fail(self, finding: Finding, begun: usize) -> Failure {
        self.world.note(&format!("broken: {}: {}", finding.rule, finding.evidence));
        self.world.save_logs();
        Failure { finding, begun, commands: self.world.commands() }
    }
}
