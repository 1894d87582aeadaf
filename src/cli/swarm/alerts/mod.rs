//! `skep alert`: lists the open alerts, and manages their receivers, silences and settings.

mod list;
mod receivers;
mod silence;

use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use serde_json::{Value, json};

use self::receivers::AddArgs;
use self::silence::ScopeArgs;
use skep_base::types::Expect;
use skep_base::types::alert::AlertSettings;
use skep_base::types::duration::exact_duration;
use skep_base::types::record::Record;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::parse;
use skep_deploy::command::ui::{Text, Ui};

#[derive(Clone, Debug, Subcommand)]
pub enum AlertCommand {
    /// Send alerts to a webhook or by e-mail, or a heartbeat to a monitor
    Add(AddArgs),
    /// List the open alerts, the silences and the receivers; works without a leader
    #[command(visible_alias = "list")]
    Ls(FormatArg),
    /// Have the leader send a test message; exits 1 if a receiver does not take it
    Test {
        /// The receiver [default: all]
        name: Option<String>,
    },
    /// Remove receivers
    #[command(visible_alias = "remove")]
    Rm {
        /// As `ls` shows them
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Hold back messages for a time; what is still open at its end is sent then
    Silence {
        /// Like 30m or 2h, and at most 30d
        #[arg(value_parser = parse::duration)]
        duration: Duration,
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// End the silence that was made with the same flag
    Unsilence {
        #[command(flatten)]
        scope: ScopeArgs,
        /// End every silence
        #[arg(long, conflicts_with_all = ["node", "stack", "service", "kind"])]
        all: bool,
    },
    /// Change when alerts open, whether they repeat, and whether outdated images are reported
    #[command(group(ArgGroup::new("settings").args(["after", "repeat", "outdated_images"]).required(true).multiple(true)))]
    Update {
        /// How long a failure must last, from 1s to 24h; a new swarm has 5m
        #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
        after: Option<Duration>,
        /// Send an open alert again after this time, from 1m to 30d. With "off", the setting of a new swarm, it is sent only once
        #[arg(long, value_name = "DURATION", value_parser = duration_or_off)]
        repeat: Option<Duration>,
        /// Have the leader ask the registries now and then weekly, and send a notice if a service's tag names a newer image; a new swarm has "off"
        #[arg(long, value_name = "WHEN", value_parser = ["weekly", "off"])]
        outdated_images: Option<String>,
    },
}

/// Runs a subcommand of `skep alert`.
pub fn alert(common: &Common, command: &AlertCommand, ui: &Ui) -> Ended {
    let open = || CommandContext::open(common, ui);
    match command {
        AlertCommand::Add(args) => {
            // The arguments are checked before connecting, so that a usage error needs no manager.
            let added = args.to_receiver(ui).and_then(|receiver| receivers::add(&mut open()?, args, &receiver));
            added.map_err(cannot("add the receiver"))
        }
        AlertCommand::Ls(format) => list::run(&mut open()?, format),
        AlertCommand::Test { name } => receivers::test(&mut open()?, name.as_deref()),
        AlertCommand::Rm { names } => receivers::remove(&mut open()?, names),
        AlertCommand::Silence { duration, scope } => {
            silence::begin(&mut open()?, *duration, scope).map_err(cannot("silence alerts"))
        }
        AlertCommand::Unsilence { scope, all } => {
            silence::end(&mut open()?, scope, *all).map_err(cannot("end the silence"))
        }
        AlertCommand::Update { after, repeat, outdated_images } => {
            let checks_images = outdated_images.as_deref().map(|when| when == "weekly");
            update(&mut open()?, *after, *repeat, checks_images).map_err(cannot("update the alerts"))
        }
    }
}

/// Parses the value of `--repeat`. The word `off` becomes a duration of zero.
fn duration_or_off(text: &str) -> Result<Duration, String> {
    if text == "off" { Ok(Duration::ZERO) } else { parse::duration(text) }
}

/// Runs `skep alert update`. A setting that is `None` stays as it is.
fn update(
    context: &mut CommandContext,
    after: Option<Duration>,
    repeat: Option<Duration>,
    checks_images: Option<bool>,
) -> Ended {
    let stored = context.client.record::<AlertSettings>(AlertSettings::KEY, false, context.timeout)?;
    let mut settings = stored.as_ref().map(|stored| stored.value).unwrap_or_default();
    let mut lines = Vec::new();
    if let Some(after) = after {
        settings.after_ms = after.as_millis() as u64;
        lines.push(format!("a failure is reported after {}", exact_duration(after)));
    }
    if repeat == Some(Duration::ZERO) {
        settings.repeat_ms = None;
        lines.push("an open alert is not repeated".to_owned());
    } else if let Some(repeat) = repeat {
        settings.repeat_ms = Some(repeat.as_millis() as u64);
        lines.push(format!("an open alert is repeated every {}", exact_duration(repeat)));
    }
    if checks_images == Some(true) {
        settings.checks_images = true;
        lines.push("the leader checks the images once a week, and outdated ones get a notice".to_owned());
    } else if checks_images == Some(false) {
        settings.checks_images = false;
        lines.push("the images are not checked".to_owned());
    }

    match stored {
        Some(stored) => context.client.update_record(stored, |old| *old = settings, context.timeout)?,
        None => context.client.put_record(&settings, Some(Expect::Absent), context.timeout)?,
    };
    let document = json!({ "after_ms": settings.after_ms, "repeat_ms": settings.repeat_ms, "checks_images": settings.checks_images });
    print_result(context, &document, &lines)
}

/// Prints `document` with `--json`, and `lines` otherwise.
fn print_result(context: &mut CommandContext, document: &Value, lines: &[String]) -> Ended {
    context.ui.report(document, Text::of(lines))?;
    DONE
}

/// Returns a function that puts `cannot ACTION` before the message of a failure.
fn cannot(action: &'static str) -> impl FnOnce(Failure) -> Failure {
    move |failure| failure.while_attempting(|| format!("cannot {action}"))
}

/// Reads all records of one kind.
fn read_all<R: Record>(context: &mut CommandContext) -> Result<Vec<R>, Failure> {
    let records = context.client.records::<R>("", context.stale, context.timeout)?;
    Ok(records.into_iter().map(|record| record.value).collect())
}
