//! The commands for backups with restic. What they show about a backup's health comes from the managers
//! (`manager::backup::judge`).

mod enable;
mod key;
mod list;
mod request;
pub mod source;
mod trial;
mod tried;

use std::path::{Path, PathBuf};

use clap::Subcommand;

use serde_json::json;
use skep_base::types::Code;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus};
use skep_base::types::workload::backup::{BackupSettings, Work};
use skep_base::types::workload::volumes::{path_name, path_of};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::ui::{Text, Ui};

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Save the swarm and its volumes to a restic repository, now and on a schedule; run it again to change only the settings that you give
    Enable(Box<enable::EnableArgs>),
    /// Stop making backups, and forget the settings; the repository stays as it is
    Disable {
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Make a backup now, and wait for it; exits 4 if any backup fails
    Now {
        #[command(flatten)]
        args: request::RequestArgs,
        /// Save a volume even if its restored dump is not loaded yet, and report no loss of its data
        #[arg(long, requires = "names")]
        force: bool,
    },
    /// List the last good backup of everything, and what has none; with a name, all its good backups
    #[command(visible_alias = "list")]
    Ls {
        /// A volume, a pinned path, or `swarm`
        #[arg(value_name = "NAME")]
        name: Option<String>,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Read the backups back from the repository; exits 5 if one is damaged
    Check(request::RequestArgs),
    /// Restore the newest backups into scratch volumes, and try them; exits 5 if one fails, and 4 if one cannot be tried
    Test(request::RequestArgs),
    /// Write out the recovery key, which opens all backups
    Key {
        /// A new file, which only you can read, or - for standard output
        #[arg(value_name = "FILE", default_value = "-")]
        file: PathBuf,
        #[command(flatten)]
        place: key::PlaceArgs,
    },
}

pub fn run(common: &Common, command: &Command, ui: &Ui) -> Ended {
    let context = &mut CommandContext::open(common, ui)?;
    match command {
        Command::Enable(args) => enable::run(context, args).map_err(cannot("enable", "backups")),
        Command::Disable { yes } => disable(context, *yes).map_err(cannot("disable", "backups")),
        Command::Now { args, force } => request::run(context, args, Work::Save, *force),
        Command::Check(args) => request::run(context, args, Work::Check, false),
        Command::Test(args) => request::run(context, args, Work::Trial, false),
        Command::Key { file, place } => {
            key::write_out(context, file, *place).map_err(cannot("write out", "the recovery key"))
        }
        Command::Ls { name: None, format } => list::parts(context, format).map_err(cannot("list", "backups")),
        Command::Ls { name: Some(name), format } => {
            list::copies(context, name, format).map_err(cannot("list the backups of", name))
        }
    }
}

/// Runs `skep backup disable`. `is_confirmed` skips the question.
fn disable(context: &mut CommandContext, is_confirmed: bool) -> Ended {
    let stored = context.client.record::<BackupSettings>(BackupSettings::KEY, false, context.timeout)?;
    if let Some(stored) = &stored {
        let text = "This stops all backups, and the swarm forgets the key. Without your key file no backup can be read again.\n\
             If you have lost that file, run `skep backup key FILE` first.";
        context.confirm_as_admin(Text::block(text), is_confirmed)?;
        context.client.remove_record::<BackupSettings>(BackupSettings::KEY, Some(stored.version), context.timeout)?;
    }
    context.ui.print_json(&json!({ "enabled": false }))?;
    match stored {
        Some(stored) => {
            context.ui.note(format!("Backups are off. Nothing in {} was deleted.", stored.value.location.shown));
            context.ui.note("The swarm has forgotten the key and the credentials; keep yours to restore.");
        }
        None => context.ui.note("Backups are off already."),
    }
    DONE
}

/// Finds the part that a user means by `name`. The user can give the name of a volume (`db`), a path with or without
/// its stack (`shop:/srv/data`, `/srv/data`), or the name of the repository (`volume-db`).
///
/// `swarm` means the swarm's own state, so a volume that is called `swarm` must be given as `volume-swarm`.
fn find<'a>(status: &'a BackupStatus, name: &str) -> Result<Option<&'a PartStatus>, Failure> {
    let name = claim_name(name);
    let parts = &status.parts;
    if let Some(part) = parts.iter().find(|part| part.name == name) {
        return Ok(Some(part));
    }
    if let Some(part) = parts.iter().find(|part| part.part.as_str() == name) {
        return Ok(Some(part));
    }

    // The name may be a path without its stack, which must match exactly one part.
    let has_path = |part: &&PartStatus| path_of(&part.name).is_some_and(|path| Path::new(path) == Path::new(&name));
    let by_path: Vec<_> = parts.iter().filter(has_path).collect();
    match by_path.as_slice() {
        [] => Ok(None),
        [part] => Ok(Some(*part)),
        several => Err(Failure::usage("several stacks have this path")
            .with_hint(format!("name one of {}", names(several.iter().copied())))),
    }
}

/// Normalizes a name to the form that claims use. For example, `shop:/srv//data/` becomes `shop:/srv/data`.
fn claim_name(name: &str) -> String {
    match name.split_once(':') {
        Some((stack, path)) if path_of(name) == Some(path) => path_name(stack, path),
        _ => name.to_owned(),
    }
}

fn not_found(name: &str) -> Failure {
    Failure::refused(Code::NotFound, format!("no volume or path is called {name}"))
        .with_hint(format!("`skep backup ls` lists them; the swarm's own state is `{}`", Part::swarm()))
}

fn names<'a>(parts: impl Iterator<Item = &'a PartStatus>) -> String {
    parts.map(|part| part.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Returns the text as a line, followed by a line with the hint if there is one.
fn with_hint(text: &str, hint: Option<&String>) -> Text {
    let mut lines = Text::from(text);
    if let Some(hint) = hint {
        lines.line(format!("  hint: {hint}"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_found_by_what_a_person_calls_it() {
        let part = |name: &str| PartStatus { name: name.to_owned(), part: Part::of_claim(name), ..Default::default() };
        let mut parts = vec![PartStatus { part: Part::swarm(), ..part("swarm") }];
        parts.extend(["a:/srv/one", "a:/srv/two", "b:/srv/two", "db", "swarm"].map(part));
        let status = BackupStatus { parts, ..BackupStatus::default() };
        let check = |name| find(&status, name).map(|found| status.parts.iter().position(|it| Some(it) == found)).ok();
        for (name, place) in [("swarm", 0), ("/srv/one/", 1), ("b:/srv//two/", 3), ("db", 4), ("volume-swarm", 5)] {
            assert_eq!(check(name), Some(Some(place)), "{name}");
        }
        assert_eq!((check("d"), check("/srv/two")), (Some(None), None));
    }
}
