//! The flags of `skep run`, and the file in which systemd finds them (`EnvironmentFile=` in systemd.exec(5)).

use std::collections::BTreeMap;
use std::ops::Range;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command};

use super::install_args::InstallArgs;
use super::run_args::RunArgs;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::{SHARED_DOCKER_SOCKET, SHARED_SOCKET};
use skep_deploy::command::exit::Failure;

/// Flags by their long names. A flag without a value has an empty list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags(BTreeMap<String, Vec<String>>);

impl Flags {
    /// The flags that a whole command line, such as `skep run --ui`, gives to its command.
    pub fn of_command_line(words: impl IntoIterator<Item = String>) -> Result<Self, String> {
        let commands = [RunArgs::augment_args(Command::new("run")), InstallArgs::augment_args(Command::new("install"))];
        let mut grammar = Common::augment_args(Command::new("skep")).subcommands(commands);
        grammar.build();
        let matches = grammar.clone().try_get_matches_from(words).map_err(|error| {
            let text = error.render().to_string();
            let first: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            first.join(" ").trim_start_matches("error: ").to_owned()
        })?;
        let (name, matches) = matches.subcommand().ok_or("there is no command")?;
        Ok(Self::given(grammar.find_subcommand(name).ok_or("there is no command")?, matches))
    }

    pub fn of_run(words: Vec<String>) -> Result<Self, String> {
        Self::of_command_line(["skep", "run"].map(str::to_owned).into_iter().chain(words))
    }

    fn given(command: &Command, matches: &ArgMatches) -> Self {
        let mut flags = BTreeMap::new();
        for arg in command.get_arguments().filter(|arg| matches.ids().any(|id| id == arg.get_id())) {
            let id = arg.get_id().as_str();
            if let (Some(long), Some(ValueSource::CommandLine)) = (arg.get_long(), matches.value_source(id)) {
                let mut values = Vec::new();
                if arg.get_action().takes_values()
                    && let Some(raw) = matches.get_raw(id)
                {
                    values.extend(raw.map(|value| value.to_string_lossy().into_owned()));
                }
                flags.insert(long.to_owned(), values);
            }
        }
        Self(flags)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.last().map(String::as_str)
    }

    /// All values of a flag that may have several.
    pub fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub fn set(&mut self, name: &str, value: Option<&str>) {
        self.0.insert(name.to_owned(), value.into_iter().map(str::to_owned).collect());
    }

    #[must_use]
    pub fn without(mut self, names: &[&str]) -> Self {
        self.0.retain(|name, _| !names.contains(&name.as_str()));
        self
    }

    /// Removes the flags that `given` names with `--unset`. One that is not stored is no error, so the command can be repeated.
    pub fn without_unset(mut self, given: &Self) -> Result<Self, Failure> {
        let grammar = RunArgs::augment_args(Common::augment_args(Command::new("run")));
        for typed in given.0.get("unset").into_iter().flatten() {
            let typed = typed.trim_start_matches('-');
            let name = if typed == "group" { "socket-group" } else { typed };
            if !grammar.get_arguments().any(|arg| arg.get_long() == Some(name)) {
                let stored: Vec<&str> = self.0.keys().map(String::as_str).filter(|name| *name != "existing").collect();
                let hint = match stored.is_empty() {
                    true => "no flag is stored".to_owned(),
                    false => format!("the stored flags are {}", stored.join(", ")),
                };
                return Err(Failure::usage(format!("--unset: {typed:?} is no flag that is stored")).with_hint(hint));
            }
            if name == "existing" {
                return Err(Failure::usage(
                    "--existing stays, because it keeps an empty disk from beginning a second swarm",
                )
                .with_hint("`skep uninstall --purge` makes way for a new swarm"));
            }
            if given.has(name) {
                return Err(Failure::usage(format!("--{typed} is both given and unset")));
            }
            if self.0.remove(name).is_some() && name == "socket-group" {
                // Only the group has needed the sockets outside the data directory.
                for (socket, shared) in [("socket", SHARED_SOCKET), ("docker-socket", SHARED_DOCKER_SOCKET)] {
                    if self.get(socket) == Some(shared) {
                        self.0.remove(socket);
                    }
                }
            }
        }
        Ok(self)
    }

    /// Each flag of `newer` replaces all values of its name.
    #[must_use]
    pub fn overridden_by(mut self, newer: Self) -> Self {
        self.0.extend(newer.0);
        self
    }

    /// The value of [`VARIABLE`]. systemd unquotes it twice, so values that would need escapes are refused.
    pub fn render(&self) -> Result<String, String> {
        let mut words = Vec::new();
        for (name, values) in &self.0 {
            words.extend(values.is_empty().then(|| format!("--{name}")));
            for value in values {
                if value.contains(|c: char| c.is_control() || "\"'\\\u{fffd}".contains(c)) {
                    return Err(format!("--{name} must be text without quotes, backslashes and control characters"));
                }
                let separator = if value.starts_with('-') || SWITCHES.contains(&name.as_str()) { '=' } else { ' ' };
                let quote = if value.is_empty() || value.contains([' ', '#']) { "\"" } else { "" };
                words.push(format!("--{name}{separator}{quote}{value}{quote}"));
            }
        }
        Ok(words.join(" "))
    }
}

/// The flags whose value is optional, and therefore must follow an equals sign.
const SWITCHES: &[&str] = &["boot-alone"];

/// The flags in the text of an options file.
pub fn read(text: &str) -> Result<Flags, String> {
    let value = find(text)?.map(|(_, value)| value).unwrap_or_default();
    // To systemd a `#` after a value is a word, and begins no comment.
    if value.contains(" #") && !value.contains(['"', '\'']) {
        return Err(format!("a comment follows {VARIABLE} on its line"));
    }
    Flags::of_run(shlex::split(&value).ok_or_else(|| format!("{VARIABLE} has a quote that is not closed"))?)
}

/// The text with other flags. Comments and other variables stay, and so does an assignment that has these flags.
pub fn with_flags(text: &str, flags: &Flags) -> Result<String, String> {
    let line = format!("{VARIABLE}={}\n", flags.render()?);
    Ok(match find(text)? {
        Some(_) if read(text).as_ref() == Ok(flags) => text.to_owned(),
        Some((place, _)) => [&text[..place.start], &line, &text[place.end..]].concat(),
        None if text.trim().is_empty() => format!("{HEADER}{line}"),
        None => format!("{}\n{line}", text.trim_end()),
    })
}

/// The place and the value of the last assignment to [`VARIABLE`].
fn find(text: &str) -> Result<Option<(Range<usize>, String)>, String> {
    let mut start = 0;
    let mut found = None;
    while let Some(line) = text[start..].split_inclusive(['\n', '\r']).next() {
        let is_comment = line.trim_start().starts_with(['#', ';']);
        let assignment = if is_comment { None } else { line.split_once('=') };
        let Some((key, _)) = assignment else {
            start += line.len();
            continue;
        };
        let (value, rest) = take_value(&text[start + key.len() + 1..])?;
        let end = text.len() - rest.len();
        match key.trim_ascii() {
            VARIABLE => found = Some((start..end, value)),
            // `export`, or a byte order mark. Without its `--join` the node would create a swarm.
            key if key.strip_suffix(VARIABLE).is_some_and(|it| !it.ends_with(|c: char| c.is_ascii_graphic())) => {
                return Err(format!("systemd ignores {key:?}: the line must begin with {VARIABLE}="));
            }
            _ => {}
        }
        start = end;
    }
    Ok(found)
}

/// A value and the text after its line. A quote counts only at the start of a value, or after another quoted part.
fn take_value(text: &str) -> Result<(String, &str), String> {
    let mut value = String::new();
    let mut chars = text.chars();
    let mut quote = None;
    let mut is_bare = false;
    while let Some(next) = chars.next() {
        match (next, quote) {
            (_, Some(open)) if next == open => quote = None,
            ('\\', None | Some('"')) => value.extend(chars.next().filter(|escaped| *escaped != '\n')),
            ('\n' | '\r', None) => break,
            ('"' | '\'', None) if !is_bare => quote = Some(next),
            (' ' | '\t', None) if !is_bare => {}
            _ => {
                is_bare = quote.is_none();
                value.push(next);
            }
        }
    }
    if quote.is_some() { Err("a quote is not closed".to_owned()) } else { Ok((value, chars.as_str())) }
}

const VARIABLE: &str = "SKEP_OPTIONS";
const HEADER: &str = "# The flags of `skep run`. After a change, run `skep install`.\n";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_systemd_reads_it() {
        for text in [
            "SKEP_OPTIONS=--name 'a b' --existing",
            "# SKEP_OPTIONS='x\r\n SKEP_OPTIONS = \"--existing --name=\\\"a b\\\"\" \r\n",
            "SKEP_OPTIONS=--ui\nSKEP_OPTIONS=--existing \\\n  --name \"a b\"\nOLD_SKEP_OPTIONS=x\n",
            "A='\nSKEP_OPTIONS=x'\nSKEP_OPTIONS='--existing\n--name \"a b\"'\n",
        ] {
            assert_eq!(read(text).unwrap().render().unwrap(), "--existing --name \"a b\"", "{text}");
        }
    }

    #[test]
    fn a_line_that_would_not_reach_the_daemon_is_refused() {
        for (text, said) in [
            ("export SKEP_OPTIONS=--join m1", "systemd ignores"),
            ("\u{feff}SKEP_OPTIONS=--join m1", "systemd ignores"),
            ("SKEP_OPTIONS=\"--join m1", "not closed"),
            ("SKEP_OPTIONS=--join m1 # the first", "comment"),
            ("SKEP_OPTIONS=--jion m1", "--jion"),
        ] {
            assert!(read(text).unwrap_err().contains(said), "{text}");
        }
    }

    #[test]
    fn unset_removes_stored_flags_and_refuses_what_is_none() {
        let check = |stored: &str, given: &str| {
            let given = Flags::of_command_line(shlex::split(&format!("skep install {given}")).unwrap()).unwrap();
            let left = read(&format!("SKEP_OPTIONS={stored}")).unwrap().without_unset(&given);
            left.map_or_else(|failure| failure.text(), |flags| flags.render().unwrap())
        };
        assert_eq!(check("--http a:1 --ui --peer a --peer b", "--unset ui,--peer --unset --name"), "--http a:1");
        assert_eq!(check("--socket-group ops --socket /run/skep/skep.sock --name n", "--unset group"), "--name n");
        assert!(check("--http a:1", "--unset htpp").contains("the stored flags are http"));
        assert!(check("--existing", "--unset existing").contains("second swarm"));
        assert!(check("", "--unset name --name n").contains("both given and unset"));
    }

    #[test]
    fn only_the_assignment_is_rewritten_and_only_if_it_differs() {
        let text = "# ours\nSKEP_OPTIONS=\"--peer b --peer a\"\nSKEP_LOG=debug\n";
        let mut flags = read(text).unwrap();
        assert_eq!(with_flags(text, &flags).unwrap(), text);
        flags.set("name", Some("-$x y"));
        let changed = with_flags(text, &flags).unwrap();
        assert_eq!(changed, "# ours\nSKEP_OPTIONS=--name=\"-$x y\" --peer b --peer a\nSKEP_LOG=debug\n");
        assert_eq!(read(&changed).unwrap(), flags);
        flags.set("name", Some("a\nLD_PRELOAD=x"));
        assert!(with_flags(text, &flags).is_err());
    }
}
