//! Reads the variables of `--env` and `--env-file`.
//!
//! A file has the format of `docker run --env-file`. Each line is `NAME=VALUE`, and the value is taken as it is, quotes
//! included. Blank lines and lines that begin with `#` are skipped. A name alone takes its value from the caller's
//! environment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::exit::Failure;
use super::text::TextFile;
use skep_base::text::{INVISIBLE_SPACES, TYPOGRAPHIC_QUOTES};
use skep_base::types::Code;

/// Returns the variables of `files` and then those of `flags`, each as `NAME=VALUE`. A later variable overrides an
/// earlier one with the same name.
pub fn variables(files: &[PathBuf], flags: &[String], warnings: &mut Vec<String>) -> Result<Vec<String>, Failure> {
    let mut variables = Vec::new();
    // A file that is named twice is read only at its last place, where it overrides all that it would have set before.
    let last_places: BTreeMap<&PathBuf, usize> = files.iter().zip(0..).collect();
    for (place, path) in files.iter().enumerate() {
        if last_places[path] != place {
            continue;
        }
        variables.extend(parse_file(&read_file(path)?, inherit, warnings)?);
        if variables.iter().map(String::len).sum::<usize>() > MAX_TOTAL_BYTES {
            let message = format!("--env-file: the files hold more than {} MiB of variables", MAX_TOTAL_BYTES >> 20);
            return Err(invalid(message).with_hint(LARGE_DATA));
        }
    }
    for flag in flags {
        match flag.split_once('=') {
            Some(("", _)) => return Err(invalid("--env: a variable has no name").with_hint("write NAME=VALUE")),
            Some(_) => variables.push(flag.clone()),
            None if flag.is_empty() => {}
            None => match inherit(flag) {
                Some(value) => variables.push(format!("{flag}={value}")),
                None => warnings.push(format!("--env {flag}: {NOT_SET}")),
            },
        }
    }
    Ok(variables)
}

/// Returns the name in `NAME=VALUE`, or the whole text if it has no `=`.
pub fn name_of(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(name, _)| name)
}

fn read_file(path: &Path) -> Result<TextFile, Failure> {
    TextFile::read_with_hint(path, MAX_FILE_BYTES, LARGE_DATA)
}

/// Returns the value that a variable has in this process.
fn inherit(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Returns the variables of a file as `NAME=VALUE`. `inherit` gives the value for a name that stands alone.
fn parse_file(
    file: &TextFile,
    inherit: impl Fn(&str) -> Option<String>,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, Failure> {
    let mut variables = Vec::new();
    let mut reported = BTreeSet::new();
    let mut earlier = BTreeMap::new();
    for (number, line) in file.lines() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let has_value = line.contains('=');
        let name = if has_value { name_of(line) } else { line.trim_end() };
        if name.is_empty() || name.contains(skep_base::text::is_space) {
            let why = if name.is_empty() { "the variable has no name" } else { "the name contains white space" };
            return Err(file.error(number, why).with_hint("write NAME=VALUE, without `export` or spaces before the ="));
        }
        if let Some((first, first_line)) = earlier.insert(name, (number, line))
            && first_line != line
        {
            warnings.push(file.error(number, &format!("this replaces the value of line {first}")).message);
        }
        if has_value {
            variables.push(line.to_owned());
            if let Some(kept) = dotenv_syntax(&line[name.len() + 1..])
                && reported.insert(kept)
            {
                warnings.push(file.error(number, &format!("{kept}, here and on any later line")).message);
            }
        } else if let Some(value) = inherit(name) {
            variables.push(format!("{name}={value}"));
        } else {
            warnings.push(file.error(number, NOT_SET).message);
        }
    }
    Ok(variables)
}

/// Returns a warning if the value has syntax that a shell or a `.env` file would strip, and that this format keeps.
fn dotenv_syntax(value: &str) -> Option<&'static str> {
    if ['"', '\''].iter().any(|quote| value.strip_prefix(*quote).is_some_and(|rest| rest.ends_with(*quote))) {
        Some("quotes are part of the value")
    } else if value.starts_with(TYPOGRAPHIC_QUOTES) {
        Some("typographic quotes are part of the value")
    } else if value.contains(INVISIBLE_SPACES) {
        Some("a no-break or zero-width space is part of the value")
    } else if value.contains(" #") || value.contains("\t#") {
        Some("a # and the text after it are part of the value")
    } else {
        (value.trim() != value).then_some("white space around the value is part of it")
    }
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::refused(Code::InvalidArgument, message)
}

const NOT_SET: &str = "left out, because it has no value and is not set in this environment";
const LARGE_DATA: &str = "put large data into a config: `skep config create NAME FILE`";
const MAX_FILE_BYTES: usize = 1 << 20;
const MAX_TOTAL_BYTES: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<(Vec<String>, Vec<String>), Failure> {
        let mut warnings = Vec::new();
        let file = TextFile::decode("f".to_owned(), text.as_bytes())?;
        let variables = parse_file(&file, |name| (name == "SET").then(|| "here".to_owned()), &mut warnings)?;
        Ok((variables, warnings))
    }

    #[test]
    fn values_are_taken_as_they_are_and_bare_names_are_inherited() -> Result<(), Failure> {
        let (variables, warnings) = check("# note\r\n\r\n  A=\"x y\" # z\r\nB=\nSET \nUNSET\nC=a=b")?;
        assert_eq!(variables, ["A=\"x y\" # z", "B=", "SET=here", "C=a=b"]);
        assert_eq!(warnings[1..], [format!("f, line 6: {NOT_SET}")]);
        Ok(())
    }

    #[test]
    fn syntax_that_a_shell_would_strip_is_kept_with_one_warning_for_each_kind() -> Result<(), Failure> {
        let (variables, warnings) = check("A=a#b\nB='hunter2'\nC=\"c\"\nD=d # note\nE=e \n")?;
        assert_eq!(variables, ["A=a#b", "B='hunter2'", "C=\"c\"", "D=d # note", "E=e "]);
        let lines: Vec<_> = warnings.iter().filter_map(|warning| warning.split(':').next()).collect();
        assert_eq!(lines, ["f, line 2", "f, line 4", "f, line 5"]);
        assert!(!warnings.concat().contains("hunter2"));
        Ok(())
    }

    #[test]
    fn pasted_characters_are_kept_and_named() -> Result<(), Failure> {
        let (variables, warnings) = check("A=“a”\nB=b\u{200b}\nC=it’s\n")?;
        assert_eq!(variables, ["A=“a”", "B=b\u{200b}", "C=it’s"]);
        let expected = [
            "f, line 1: typographic quotes are part of the value, here and on any later line",
            "f, line 2: a no-break or zero-width space is part of the value, here and on any later line",
        ];
        assert_eq!(warnings, expected);
        assert!(check("\u{200b}A=a").is_err_and(|failure| failure.message.contains("white space")));
        Ok(())
    }

    #[test]
    fn a_variable_that_is_set_again_to_another_value_is_reported() -> Result<(), Failure> {
        assert_eq!(check("A=1\nB=1\nB=1\nA=2")?.1, ["f, line 4: this replaces the value of line 1"]);
        Ok(())
    }

    #[test]
    fn a_file_that_is_named_many_times_is_read_once_at_its_last_place() -> Result<(), Box<dyn std::error::Error>> {
        let dir = tempfile::tempdir()?;
        let a = dir.path().join("a");
        let b = dir.path().join("b");
        std::fs::write(&a, "V=a")?;
        std::fs::write(&b, "V=b")?;
        let files = [vec![a.clone(); 20_000], vec![b, a]].concat();
        assert_eq!(variables(&files, &[], &mut Vec::new()).map_err(|it| it.message)?, ["V=b", "V=a"]);
        Ok(())
    }

    #[test]
    fn a_bad_line_is_named_and_not_quoted() {
        for line in ["export A=hunter2", "A = hunter2", "=hunter2", "A hunter2"] {
            let text = check(&format!("OK=1\n{line}\n")).expect_err(line).text();
            assert!(text.contains("f, line 2: ") && !text.contains("hunter2"), "{text}");
        }
    }
}
