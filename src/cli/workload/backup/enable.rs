//! `skep backup enable`, which tests that the nodes can use the repository, and then stores the settings.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::key::{KeyFile, PlaceArgs};
use super::list;
use super::source::SourceArgs;
use super::trial::Trial;
use skep_base::types::Expect;
use skep_base::types::labels::schedule::{Schedule, time_zone};
use skep_base::types::workload::backup::repository::Location;
use skep_base::types::workload::backup::{BackupSettings, Retention, trial};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::parse;
use skep_deploy::command::steps::milliseconds;
use skep_deploy::command::ui::{Text, Ui};

#[derive(Clone, Debug, Args)]
pub struct EnableArgs {
    /// Any of restic's, such as s3:https://HOST/BUCKET or sftp:USER@HOST:/PATH; a --key-file that does not exist is created
    #[arg(value_name = "REPOSITORY")]
    repository: Option<String>,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    key_place: PlaceArgs,
    /// When backups are made, as five cron fields [default: hourly, and daily for a volume or path whose backup is costly]
    #[arg(long, value_name = "CRON", value_parser = schedule)]
    schedule: Option<String>,
    /// The time zone of the schedules, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", value_parser = zone)]
    time_zone: Option<String>,
    /// When data is read back [default: 0 5 * * 0]
    #[arg(long, value_name = "CRON", value_parser = schedule)]
    check_schedule: Option<String>,
    /// Try backups of up to this size with each check; 0 turns that off [default: 10GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse::size)]
    test_up_to: Option<u64>,
    /// The backups that stay; a period that is not named keeps none [default: last=5,hourly=24,daily=7,weekly=4,monthly=6]
    #[arg(long, value_name = "PERIOD=N,...")]
    keep: Option<Retention>,
    /// Remove no backups, because the storage refuses to delete
    #[arg(long)]
    append_only: bool,
    /// The memory that restic may take on a node
    #[arg(long, value_name = "SIZE", value_parser = parse::size)]
    memory: Option<u64>,
    /// The time that one backup or check may take
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    time_limit: Option<Duration>,
    /// Return a setting to its default; may be repeated
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<Setting>,
    /// Go on if at least one node can use the repository; the backups of the others fail
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Setting {
    Schedule,
    TimeZone,
    CheckSchedule,
    Keep,
    AppendOnly,
    Memory,
    TimeLimit,
}

/// Runs `skep backup enable`.
pub fn run(context: &mut CommandContext, args: &EnableArgs) -> Ended {
    let stored = context.client.record::<BackupSettings>(BackupSettings::KEY, false, context.timeout)?;
    let (location, key) = args.read_files(stored.is_some(), &context.ui)?;
    let old_settings = stored.as_ref().map(|stored| stored.value.clone()).unwrap_or_default();
    let mut settings = args.apply(old_settings.clone());
    // The default schedule is chosen when backups are first enabled, and again when the schedule is unset.
    if stored.is_none() || args.unset.contains(&Setting::Schedule) {
        settings.is_hourly = true;
    }
    match args.test_up_to {
        Some(0) => settings.trial_limit_bytes = None,
        Some(bytes) => settings.trial_limit_bytes = Some(bytes),
        None if stored.is_none() => settings.trial_limit_bytes = Some(trial::DEFAULT_LIMIT_BYTES),
        None => {}
    }

    // Test the repository from the nodes, unless the command only changes settings such as the schedule. Such a change
    // must be possible while the repository is unreachable.
    let has_address_or_credentials = location != Location::default();
    let changes_only_settings = !has_address_or_credentials && args.names_settings();
    let mut node_results = Vec::new();
    if !changes_only_settings {
        let status = context.client.backup_status(false, context.timeout)?;
        let trial = Trial {
            location: &location,
            key: key.as_ref(),
            limits: settings.limits,
            is_forced: args.force,
            ui: context.ui.clone(),
        };
        node_results = trial.run(context, &status)?;
    }

    // Store the settings. Without a new key, the record is updated, so that its stored key and address stay. With a new
    // key, the whole record is replaced.
    match (stored, &key) {
        (Some(stored), None) => {
            settings.location.take_credentials(location);
            context.client.update_record(stored, |record| record.clone_from(&settings), context.timeout)?
        }
        (stored, key) => {
            settings.location = location;
            settings.key = key.as_ref().map(|file| file.key.clone()).unwrap_or_default();
            let expect = stored.map_or(Expect::Absent, |stored| Expect::Version(stored.version));
            context.client.put_record(&settings, Some(expect), context.timeout)?
        }
    };

    let former = old_settings.location.shown.trim_end_matches('/');
    if !former.is_empty() && former != settings.location.shown.trim_end_matches('/') {
        let text = format!(
            "backups to {former} END, because a swarm has one destination; those that are there stay, so keep their \
             key; to restore one, or to go back, run `skep backup enable` with that address and key"
        );
        context.ui.warn(&text);
    }

    // Show the result.
    let status = context.client.backup_status(false, context.timeout);
    let status =
        status.map_err(|error| Failure::from(error).with_hint("the settings are stored; see `skep backup ls`"))?;
    let mut document = list::document(&status);
    document["key_created"] = key.as_ref().is_some_and(|key| key.is_new).into();
    document["nodes"] = node_results.into();
    context.ui.report(&document, Text::sections([list::summary(&status), list::gaps(&status)]))?;
    if let Some(key) = key {
        let path = key.path.display();
        context.ui.note(Text::of([
            "",
            &format!(
                "Keep the key ({path}), the repository's address and its credentials OUTSIDE the swarm, such as in a"
            ),
            "password manager. If all machines are lost, nothing can be restored without them.",
            "",
        ]));
    }
    let has_new_repository = old_settings.location.shown != settings.location.shown;
    if has_new_repository && !status.is_on_standby {
        context.ui.note("The first backup has begun; `skep backup ls` shows how far it is.");
    } else {
        context.ui.note("The settings are stored.");
    }
    DONE
}

impl EnableArgs {
    /// Reads the repository's location and the key from the flags and the files that they name. `is_on` says whether
    /// backups are already enabled.
    ///
    /// If the command names no repository, the key is `None`, and the location has only the new credentials, if any.
    fn read_files(&self, is_on: bool, ui: &Ui) -> Result<(Location, Option<KeyFile>), Failure> {
        if let Some(address) = &self.repository {
            let location = self.source.location(address, ui)?;
            let key_file = KeyFile::read_or_generate(&self.source)?;
            key_file.check_place(self.key_place)?;
            return Ok((location, Some(key_file)));
        }

        if !is_on {
            return Err(Failure::usage("the repository is missing").with_hint(
                "`skep backup enable s3:https://HOST/BUCKET --key-file FILE --env-file FILE`, for example",
            ));
        }
        if self.source.key_file.is_some() {
            return Err(Failure::usage("--key-file needs the repository")
                .with_hint("a repository keeps its key; for a new key, name an empty place for the backups"));
        }
        Ok((self.source.credentials(ui)?, None))
    }

    /// Whether a flag sets or unsets a schedule, the time zone, the retention or a limit.
    fn names_settings(&self) -> bool {
        let sets_times = self.schedule.is_some() || self.time_zone.is_some() || self.check_schedule.is_some();
        let sets_limit = self.memory.is_some() || self.time_limit.is_some() || self.test_up_to.is_some();
        sets_times || sets_limit || self.keep.is_some() || self.append_only || !self.unset.is_empty()
    }

    /// Returns the settings with the changes that the flags ask for.
    fn apply(&self, mut settings: BackupSettings) -> BackupSettings {
        for setting in &self.unset {
            match setting {
                Setting::Schedule => settings.schedule = None,
                Setting::TimeZone => settings.time_zone = None,
                Setting::CheckSchedule => settings.check_schedule = None,
                Setting::Keep => settings.keep = Retention::default(),
                Setting::AppendOnly => settings.is_append_only = false,
                Setting::Memory => settings.limits.memory_bytes = None,
                Setting::TimeLimit => settings.limits.timeout_ms = None,
            }
        }

        // A flag that is given replaces its setting. The other settings stay.
        settings.limits.memory_bytes = self.memory.or(settings.limits.memory_bytes);
        settings.limits.timeout_ms = self.time_limit.map(milliseconds).or(settings.limits.timeout_ms);
        BackupSettings {
            schedule: self.schedule.clone().or(settings.schedule),
            time_zone: self.time_zone.clone().or(settings.time_zone),
            check_schedule: self.check_schedule.clone().or(settings.check_schedule),
            keep: self.keep.unwrap_or(settings.keep),
            is_append_only: self.append_only || settings.is_append_only,
            ..settings
        }
    }
}

fn schedule(text: &str) -> Result<String, String> {
    Schedule::parse(text.trim()).map(|_| text.trim().to_owned())
}

fn zone(name: &str) -> Result<String, &'static str> {
    time_zone(name).map(|_| name.to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: EnableArgs,
    }

    /// Returns the settings after these command lines have run.
    fn check(lines: &[&str]) -> BackupSettings {
        let run =
            |settings, line: &&str| Line::parse_from(format!("enable {line}").split_whitespace()).args.apply(settings);
        lines.iter().fold(BackupSettings::default(), run)
    }

    #[test]
    fn enabling_again_changes_only_what_is_given_and_each_setting_can_be_unset() {
        let all = "--schedule @hourly --time-zone Asia/Tokyo --check-schedule @daily --keep daily=2 --append-only --memory 1GiB --time-limit 1h";
        let expected = BackupSettings { schedule: Some("@weekly".to_owned()), ..check(&[all]) };
        assert_eq!((expected.keep.daily, expected.limits.timeout_ms), (2, Some(3_600_000)));
        assert_eq!(check(&[all, "", "--schedule @weekly"]), expected);
        let unset = "--unset schedule,time-zone,check-schedule,keep,append-only,memory,time-limit";
        assert_eq!(check(&[all, unset]), BackupSettings::default());
    }
}
