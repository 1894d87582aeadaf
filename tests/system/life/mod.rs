//! The life of a site: seeded steps on real hosts, each judged from outside. `scripts/check-life` runs it.
//!
//! A life ends at the first rule that is broken. Shorter lives are then tried on new hosts, and the commands of the shortest
//! that breaks the same rule are printed.
//!
//! | file | job |
//! |---|---|
//! | `world` | the machines, and the record of the commands |
//! | `project` | the application and its versions |
//! | `steps` | what can happen, and the generator |
//! | `play` | plays a list of steps |
//! | `deploys`, `docker`, `accidents`, `data`, `machines`, `absences`, `outages`, `previews` | carry out the steps |
//! | `model` | what must be true by now |
//! | `visitor` | writes rows all the while, at each entry node |
//! | `judges` | compare the site with the model |
//! | `requests` | compares the failed requests with what each step takes away |
//! | `known` | lists the faults of skep that a life goes on past |
//! | `alerts`, `timeline` | compare the outages with the messages |
//! | `shrinking` | chooses the shorter lives |
//!
//! To add a step, give it a variant of `Action` and a weight in `steps`, and a method of `Life` that updates the model and
//! leaves a site that works. `alerts` lists the alerts that it may cause, and `requests` the services that it takes away.
//! A new weight changes the life of every seed.

mod absences;
mod accidents;
mod alerts;
mod data;
mod deploys;
mod docker;
mod judges;
mod known;
mod machines;
mod model;
mod outages;
mod play;
mod previews;
mod project;
mod requests;
mod shrinking;
mod steps;
mod timeline;
mod visitor;
mod world;

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::path::Path;
use std::str::FromStr;
use std::sync::Mutex;

use self::alerts::Tally;
use self::play::play;

#[test]
#[ignore = "slow: run scripts/check-life"]
fn a_site_keeps_its_versions_data_and_schedules_through_seeded_lives() {
    let options = Options::from_environment();
    let seeds = Mutex::new(options.seeds.clone());
    let next_seed = || seeds.lock().unwrap().pop_first();
    let reports = Mutex::new(Vec::new());
    let tally = Mutex::new(Tally::default());
    let work = || {
        while let Some(seed) = next_seed() {
            let report = catch_unwind(|| check(&options, seed, &tally))
                .unwrap_or_else(|_| Some(format!("seed {seed} could not be played: see its panic above")));
            reports.lock().unwrap().extend(report);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..options.jobs {
            std::thread::Builder::new().name("life".to_owned()).spawn_scoped(scope, work).unwrap();
        }
    });
    let Tally { outages, long_outages, messages, known_failures } = tally.into_inner().unwrap();
    println!("known failures: {}", known::ALL.len());
    for known in known::ALL {
        let count = known_failures.iter().filter(|met| *met == known).count();
        println!("    {}, in {count} of the steps: {}", known.name, known.summary);
    }
    if options.has_judge("alerts") {
        println!("judged {outages} outages ({long_outages} longer than the wait) and {messages} messages");
    }
    let reports = reports.into_inner().unwrap();
    assert!(
        reports.is_empty(),
        "{} of {} lives failed\n\n{}",
        reports.len(),
        options.seeds.len(),
        reports.join("\n\n")
    );
}

/// Plays the life of a seed. Returns a report if it fails.
fn check(options: &Options, seed: u64, tally: &Mutex<Tally>) -> Option<String> {
    let mut steps = steps::generate(seed, options.only.iter().copied().max().unwrap_or(options.steps));
    steps.retain(|step| options.only.is_empty() || options.only.contains(&step.number));
    let logs = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("life/{seed}"));
    let mut failure = play(options, seed, &format!("seed {seed}"), &steps, &logs, tally)?;
    let rule = failure.finding.rule;
    println!("seed {seed} breaks the rule: {rule}");

    steps.truncate(failure.begun);
    let mut tries = 0;
    let shortest = shrinking::shrink(steps, options.shrink, |steps| {
        tries += 1;
        let name = format!("seed {seed}, try {tries}");
        let logs = logs.join(format!("try-{tries}"));
        // A try that cannot be played must not lose the finding.
        let shorter = catch_unwind(|| play(options, seed, &name, steps, &logs, &Mutex::default())).ok()?;
        failure = shorter.filter(|shorter| shorter.finding.rule == rule)?;
        Some(failure.begun)
    });

    let mut flags = "--only 0".to_owned();
    for step in shortest {
        flags += &format!(",{}", step.number);
    }
    for judge in &options.without {
        flags += &format!(" --without {judge}");
    }
    Some(format!(
        "seed {seed} breaks the rule: {rule}\n    {}\n{}\nlogs: {}\nrepeat: scripts/check-life {flags} {seed}",
        failure.commands.join("\n    "),
        failure.finding.evidence,
        logs.display()
    ))
}

/// The arguments of `scripts/check-life`, which passes `--steps` as `SKEP_LIFE_STEPS`, and so on.
pub struct Options {
    seeds: BTreeSet<u64>,
    steps: usize,
    jobs: usize,
    shrink: usize,
    only: Vec<usize>,
    without: Vec<String>,
}

impl Options {
    fn from_environment() -> Self {
        let seeds = list("SKEP_LIFE_SEEDS");
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            seeds: if seeds.is_empty() { (1..=10).collect() } else { seeds.into_iter().collect() },
            steps: list("SKEP_LIFE_STEPS").pop().unwrap_or(steps::DEFAULT_COUNT),
            jobs: list("SKEP_LIFE_JOBS").pop().unwrap_or(10.min(5 * processors)).max(1),
            shrink: list("SKEP_LIFE_SHRINK").pop().unwrap_or(8),
            only: list("SKEP_LIFE_ONLY"),
            without: list("SKEP_LIFE_WITHOUT"),
        }
    }

    fn has_judge(&self, name: &str) -> bool {
        self.without.iter().all(|judge| judge != name)
    }
}

/// Reads a variable whose values are separated by commas.
fn list<T: FromStr>(variable: &str) -> Vec<T> {
    let text = std::env::var(variable).unwrap_or_default();
    let parse = |word: &str| word.parse().unwrap_or_else(|_| panic!("{variable} cannot have the value {word:?}"));
    text.split_terminator(',').map(parse).collect()
}
