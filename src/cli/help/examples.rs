//! Ends the help of each command with its examples from `examples.txt`.
//!
//! In that file, `[PATH]` begins the examples of a command. Each is one line: `COMMAND LINE  # What it does`.

use clap::Command;

/// One example of a command.
pub struct Example {
    /// The line as a person types it into a shell.
    pub line: &'static str,
    /// A few words on what it does.
    pub purpose: &'static str,
}

/// Returns the command with its examples below its options.
pub fn add(command: Command, path: &str) -> Command {
    let examples = of(path);
    if examples.is_empty() {
        return command;
    }
    let style = *command.get_styles().get_header();
    let mut text = format!("{style}Examples:{style:#}");
    for Example { line, purpose } in examples {
        text += &format!("\n  # {purpose}\n  {line}");
    }
    command.after_help(text)
}

/// Returns the examples of the command with this path.
pub fn of(path: &str) -> Vec<Example> {
    let heading = format!("[{path}]");
    let section = EXAMPLES.lines().skip_while(|line| *line != heading).skip(1);
    let lines = section.map_while(|line| line.split_once("  # "));
    lines.map(|(line, purpose)| Example { line, purpose }).collect()
}

const EXAMPLES: &str = include_str!("examples.txt");

#[cfg(test)]
impl Example {
    /// Returns the arguments that a shell passes to skep, without `sudo`, redirections and the rest of a pipe.
    pub fn arguments(&self) -> Vec<String> {
        let words = shlex::split(self.line).expect(self.line);
        let from_skep = words.into_iter().skip_while(|word| word != "skep" && word != "./skep");
        from_skep.take_while(|word| !["|", "<", ">"].contains(&word.as_str())).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::CommandFactory as _;

    use super::super::tests::commands;
    use super::*;
    use crate::grammar::Cli;
    use crate::review;

    #[test]
    fn every_command_has_one_to_three_examples() {
        let mut count = 0;
        for (path, command) in commands(&Cli::command()) {
            let examples = of(&path);
            assert!((1..=3).contains(&examples.len()), "add `[{path}]` with one to three lines to examples.txt");
            assert!(command.get_after_help().is_none(), "move the examples of `{path}` to examples.txt");
            count += examples.len();
        }
        let written = EXAMPLES.lines().filter(|line| !line.is_empty() && !line.starts_with('[')).count();
        assert_eq!(count, written, "a line of examples.txt is malformed, or belongs to no command");
    }

    #[test]
    fn every_example_is_a_line_of_its_command_that_gets_no_warning() {
        let mut grammar = Cli::command();
        for (path, _) in commands(&Cli::command()) {
            for example in of(&path) {
                let line = example.line;
                let arguments: Vec<OsString> = example.arguments().into_iter().map(OsString::from).collect();
                let parsed = grammar.try_get_matches_from_mut(&arguments);
                let matches = parsed.unwrap_or_else(|error| panic!("{line}: {error}"));
                let levels = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
                let names: Vec<&str> = levels.map(|(name, _)| name).collect();
                assert_eq!(names.join(" "), path, "{line}");
                assert_eq!(review::warnings(&Cli::grammar_for(&arguments), &arguments), [""; 0], "{line}");
                // The help indents by two columns and wraps at 100. A wrapped line could not be pasted.
                assert!(line.len() <= 98 && example.purpose.len() <= 96, "{line}");
            }
        }
    }
}
