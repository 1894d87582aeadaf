//! The steps of a life, and their generator.
//!
//! Each step begins and ends with a site that works, and states its change relative to what runs. Any selection of steps is
//! therefore a life too, which shrinking relies on.

use super::project::{CHECKOUTS, MOVED_VOLUME, Quirk, Version};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The position in the whole life, from 1. It is also the value of what the step changes.
    pub number: usize,
    pub action: Action,
    pub actor: Actor,
}

/// Who runs a command on the laptop, and in which directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Actor {
    pub role: Role,
    pub checkout: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Admin,
    Deployer,
    /// A deployer that has only the pattern and the hosts of previews.
    Previewer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Deploy(Change),
    DeployWithoutRollback(Change),
    /// Changes a variable with `--no-build`, which must keep the code that runs.
    DeployWithoutBuild,
    /// Prunes the swarm's images, and then deploys new code.
    PruneAndDeploy,
    /// Deploys new code while the daemon of one entry node is dead.
    DeployWithoutDaemon,
    /// Deploys new code from a checkout that has no `.env`.
    DeployWithoutEnvFile,
    /// Deploys code with this quirk, and sends the command this signal halfway.
    KillDeploy(Quirk, &'static str),
    /// Deploys a migration that the former `web` does not survive, with an `api` that crashes. Then mends both.
    BreakFormerCode,
    RollBack,
    /// Rolls back while a deploy that has broken `web` is still being judged.
    RollBackDuringDeploy,
    RemoveAndDeploy,
    Restart,
    RestartWithDocker,
    /// Tries to part the database from its data with Docker's client.
    AbandonDataWithDocker,
    /// Deploys the stack that shares the uploads, or removes it if it runs.
    ToggleGallery,
    /// Deploys a preview, updates it to code with this quirk, and removes it with its volumes.
    Preview(Quirk),
    /// Runs the yearly job by hand.
    SendInvoices,
    /// Lets a run of the yearly job fail until it is reported, and then runs it again.
    FailInvoices,
    KillContainer(&'static str),
    /// Takes the uploads away from their node while `web` restarts, and then puts them back.
    HideUploads,
    RestoreDatabase,
    MoveQueue,
    /// Deletes the database's volume, deploys again, and then brings the real data back.
    DeleteDatabase,
    /// Deletes the files of the uploads, and restores them.
    EmptyUploads,
    /// Breaks the server of a service until the site that needs it is reported, and then mends it.
    Break(&'static str, Fault),
    /// Takes `api` down while the alert about its rollback is open.
    BreakAfterRollback,
    /// Gives port 443 of so many entry nodes to another program for a while.
    TakePort(usize),
    /// Asks for many paths that give 500.
    Crawl,
    /// Drains the machine of a service, and then lets it take tasks again.
    DrainMachine(&'static str, Client),
    /// Takes the link of the database's machine away until that machine is declared down.
    CutLink,
    /// Cuts the power of a service's machine, and boots it.
    CutPower(&'static str),
    /// Cuts the power of the machine of `api`, and boots it only after an early successor serves.
    AwaitSuccessor,
    /// Kills the other managers, and then the container of a service.
    LoseMajority(&'static str),
    /// Kills the daemon on the machine of a service, and starts it once the node is reported as down.
    LoseDaemon(&'static str),
    /// Adds a machine, and retires that of a service.
    RetireMachine(&'static str),
    /// Wipes the machine of a service, restores its data, and adds a machine.
    LoseMachine(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    Skep,
    Docker,
}

/// What goes wrong with a server. No health check or restart policy mends it within a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    StopsListening,
    AnswersErrors,
    Hangs,
    /// The container exits with 0.
    Exits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Nothing,
    Code(Quirk),
    Variable,
    SharedVariable,
    DatabaseImage,
    /// A rollback of this has to ask, because the newer database has opened the data.
    DatabaseImageAndCode(Quirk),
    MovedVolume,
}

impl Actor {
    pub const FIRST: Self = Self { role: Role::Admin, checkout: CHECKOUTS[0] };

    pub fn as_admin(self) -> Self {
        Self { role: Role::Admin, ..self }
    }
}

impl Change {
    pub fn apply(self, old: Version, number: usize) -> Version {
        let database = if old.database == 1 { 2 } else { 1 };
        match self {
            Self::Nothing => old,
            Self::Code(quirk) => Version { code: number, quirk, ..old },
            Self::Variable => Version { variable: number, ..old },
            Self::SharedVariable => Version { shared: number, ..old },
            Self::DatabaseImage => Version { database, ..old },
            Self::DatabaseImageAndCode(quirk) => Version { code: number, quirk, database, ..old },
            Self::MovedVolume => Version { database: MOVED_VOLUME, ..old },
        }
    }
}

/// Returns the first `count` steps of a seed's life.
pub fn generate(seed: u64, count: usize) -> Vec<Step> {
    let mut random = Random(seed);
    let mut actor = Actor::FIRST;
    let mut steps = Vec::new();
    for number in 1..=count {
        // An actor stays for some steps, so that a fault of one role or checkout does not end every life at its start.
        if random.pick(&[(1, true), (2, false)]) {
            actor.role = random.pick(&[(1, Role::Admin), (1, Role::Deployer)]);
            actor.checkout = random.pick(&CHECKOUTS.map(|checkout| (1, checkout)));
        }
        steps.push(Step { number, action: random.pick(ACTIONS), actor });
    }
    steps
}

/// SplitMix64, by Steele, Lea and Flood. A generator from a crate could change the lives with its next version.
struct Random(u64);

impl Random {
    fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// Each choice comes after its weight.
    fn pick<T: Copy>(&mut self, choices: &[(u64, T)]) -> T {
        let mut rest = self.draw() % choices.iter().map(|(weight, _)| weight).sum::<u64>();
        for &(weight, choice) in choices {
            if rest < weight {
                return choice;
            }
            rest -= weight;
        }
        unreachable!("the draw is below the sum of the weights")
    }
}

/// The number of steps of a life, unless `--steps` gives another.
pub const DEFAULT_COUNT: usize = 40;

const ACTIONS: &[(u64, Action)] = &[
    (3, Action::Deploy(Change::Nothing)),
    (4, Action::Deploy(Change::Code(Quirk::None))),
    (1, Action::BreakFormerCode),
    (2, Action::Deploy(Change::Code(Quirk::MigratesSlowly))),
    (1, Action::Deploy(Change::Code(Quirk::MigrationFails))),
    (1, Action::Deploy(Change::Code(Quirk::Crashes("web")))),
    (1, Action::Deploy(Change::Code(Quirk::Crashes("api")))),
    (1, Action::Deploy(Change::Code(Quirk::ListensElsewhere("web")))),
    (1, Action::Deploy(Change::Code(Quirk::ListensElsewhere("api")))),
    (2, Action::Deploy(Change::Code(Quirk::AnswersErrors("web")))),
    (2, Action::Deploy(Change::Code(Quirk::AnswersErrors("api")))),
    (2, Action::Deploy(Change::Variable)),
    (2, Action::Deploy(Change::SharedVariable)),
    (2, Action::Deploy(Change::DatabaseImage)),
    (1, Action::Deploy(Change::DatabaseImageAndCode(Quirk::Crashes("web")))),
    (2, Action::Deploy(Change::MovedVolume)),
    (1, Action::DeployWithoutRollback(Change::Code(Quirk::Crashes("web")))),
    (2, Action::DeployWithoutBuild),
    (1, Action::PruneAndDeploy),
    (1, Action::DeployWithoutDaemon),
    (2, Action::DeployWithoutEnvFile),
    (1, Action::KillDeploy(Quirk::None, "KILL")),
    (2, Action::KillDeploy(Quirk::Crashes("web"), "KILL")),
    (1, Action::KillDeploy(Quirk::AnswersErrors("web"), "TERM")),
    (5, Action::RollBack),
    (1, Action::RollBackDuringDeploy),
    (2, Action::RemoveAndDeploy),
    (2, Action::Restart),
    (2, Action::RestartWithDocker),
    (2, Action::AbandonDataWithDocker),
    (3, Action::ToggleGallery),
    (2, Action::SendInvoices),
    (1, Action::FailInvoices),
    (1, Action::KillContainer("web")),
    (1, Action::KillContainer("db")),
    (1, Action::KillContainer("queue")),
    (1, Action::Break("db", Fault::AnswersErrors)),
    (1, Action::HideUploads),
    (1, Action::RestoreDatabase),
    (1, Action::MoveQueue),
    (1, Action::DeleteDatabase),
    (1, Action::EmptyUploads),
    (1, Action::Break("api", Fault::StopsListening)),
    (1, Action::Break("web", Fault::AnswersErrors)),
    (1, Action::Break("web", Fault::Hangs)),
    (1, Action::Break("api", Fault::Exits)),
    (1, Action::BreakAfterRollback),
    (1, Action::TakePort(1)),
    (1, Action::TakePort(3)),
    (1, Action::Crawl),
    (1, Action::DrainMachine("api", Client::Skep)),
    (1, Action::DrainMachine("db", Client::Docker)),
    (1, Action::CutLink),
    (1, Action::CutPower("db")),
    (1, Action::CutPower("api")),
    (1, Action::AwaitSuccessor),
    (1, Action::LoseMajority("db")),
    (1, Action::LoseMajority("web")),
    (1, Action::LoseDaemon("api")),
    (1, Action::RetireMachine("db")),
    (1, Action::LoseMachine("db")),
    (1, Action::LoseDaemon("db")),
    (1, Action::Preview(Quirk::None)),
    (1, Action::Preview(Quirk::Crashes("web"))),
];

#[test]
fn a_seed_fixes_its_steps_whatever_the_length_of_the_life() {
    assert_eq!(generate(7, 30)[..12], generate(7, 12));
    assert_ne!(generate(7, 12), generate(8, 12));
}

#[test]
fn the_ten_default_lives_have_every_action_and_deploys_by_every_actor() {
    let steps: Vec<Step> = (1..=10).flat_map(|seed| generate(seed, DEFAULT_COUNT)).collect();
    for (_, action) in ACTIONS {
        assert!(steps.iter().any(|step| step.action == *action), "{action:?}");
    }
    for role in [Role::Admin, Role::Deployer] {
        for checkout in CHECKOUTS {
            let actor = Actor { role, checkout };
            assert!(steps.iter().any(|step| step.actor == actor && matches!(step.action, Action::Deploy(_))));
        }
    }
}

#[test]
fn every_change_shows_in_the_answers_of_the_site() {
    for (_, action) in ACTIONS {
        if let Action::Deploy(change) = *action {
            let is_same = change.apply(Version::FIRST, 1).answers() == Version::FIRST.answers();
            assert_eq!(is_same, change == Change::Nothing, "{change:?}");
        }
    }
}
