//! The screen of `skep -h`, and of `skep` alone: the first step and the daily commands, within 80 columns and 24 lines.

use clap::Command;

/// Returns the grammar with the overview as the help of `skep` itself. The help of its commands is unchanged.
pub fn with_overview(grammar: Command) -> Command {
    let style = *grammar.get_styles().get_header();
    let about = grammar.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!("{about}\n\n{style}Usage:{style:#} skep [OPTIONS] <COMMAND>\n\n");
    text += &format!("{style}First, set up a server:{style:#}\n  {FIRST_STEP}\n\n");
    text += &format!("{style}Daily commands:{style:#}\n");
    for (path, purpose) in DAILY_COMMANDS {
        text += &format!("  {path:<16}{purpose}\n");
    }
    text += "\n`skep --help` lists all commands. The `--help` of each has examples.";
    grammar.override_help(text)
}

const FIRST_STEP: &str = "skep cluster init --install-packages USER@HOST -- --https";

/// Each command's path, and a purpose that fits on its line.
const DAILY_COMMANDS: &[(&str, &str)] = &[
    ("up", "Deploy the Compose project in this directory"),
    ("ps", "List its services and their tasks"),
    ("logs", "Print its output"),
    ("exec", "Run a command in one of its containers"),
    ("restart", "Restart it, or some of its services"),
    ("rollback", "Undo its last deploy"),
    ("down", "Stop it, and keep its data"),
    ("status", "Show whether the sites are up, and what is wrong"),
    ("service why", "Explain why a service does not run"),
    ("events", "Show who did what, and what happened"),
    ("backup ls", "Show what is backed up"),
    ("node ls", "List the machines"),
];

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::super::super::grammar::Cli;
    use super::*;

    fn read(line: &str) -> Result<Cli, clap::Error> {
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        Cli::read(&arguments)
    }

    #[test]
    fn the_short_help_has_the_first_step_and_fits_one_screen() {
        for line in ["skep -h", "skep --stale -h"] {
            let help = read(line).expect_err(line).to_string();
            assert!(help.contains(FIRST_STEP) && help.contains("`skep --help`"), "{help}");
            assert!(help.lines().count() < 24, "{help}");
            assert!(help.lines().all(|row| row.len() <= 80), "{help}");
        }
    }

    #[test]
    fn the_first_step_is_a_valid_command_line() {
        read(FIRST_STEP).expect(FIRST_STEP);
    }

    #[test]
    fn each_daily_command_exists_and_keeps_its_own_help() {
        for (path, _) in DAILY_COMMANDS {
            let help = read(&format!("skep {path} -h")).expect_err(path).to_string();
            assert!(help.contains(&format!("Usage: skep {path}")) && help.contains("Examples:"), "{help}");
        }
    }
}
