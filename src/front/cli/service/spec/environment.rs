//! `--env` and `--env-file`.
//!
//! A file has Docker's format: `NAME=VALUE` on each line, the value taken as it is, quotes included. Blank lines and
//! lines that begin with `#` are skipped. A name alone takes its value from the caller's environment.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::invalid;
use crate::cli::exit::Failure;
use crate::cli::text::TextFile;

/// The variables of `files` and then those of `flags`, as `NAME=VALUE`. Later ones override earlier ones.
pub fn variables(files: &[PathBuf], flags: &[String], warnings: &mut Vec<String>) -> Result<Vec<String>, Failure> {
    let mut variables = Vec::new();
    for path in files {
        variables.extend(parse_file(&TextFile::read(path, MAX_FILE_BYTES)?, inherit, warnings)?);
    }
    for flag in flags {
        match flag.split_once('=') {
            Some(("", _)) => return Err(invalid("--env: a variable has no name").with_hint("write NAME=VALUE")),
            Some(_) => variables.push(flag.clone()),
            None => match inherit(flag) {
                Some(value) => variables.push(format!("{flag}={value}")),
                None => warnings.push(format!("--env {flag}: {NOT_SET}")),
            },
        }
    }
    Ok(variables)
}

/// The name in `NAME=VALUE`.
pub fn name_of(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(name, _)| name)
}

fn inherit(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

fn parse_file(
    file: &TextFile,
    inherit: impl Fn(&str) -> Option<String>,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, Failure> {
    let (mut variables, mut reported) = (Vec::new(), BTreeSet::new());
    for (number, line) in file.lines() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let has_value = line.contains('=');
        let name = if has_value { name_of(line) } else { line.trim_end() };
        if name.is_empty() || name.contains(char::is_whitespace) {
            let why = if name.is_empty() { "the variable has no name" } else { "the name contains white space" };
            return Err(file.error(number, why).with_hint("write NAME=VALUE, without `export` or spaces before the ="));
        }
        if has_value {
            variables.push(line.to_owned());
            if let Some(kept) = dotenv_syntax(&line[name.len() + 1..]).filter(|kept| reported.insert(*kept)) {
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

/// What a shell or Compose would strip from the value, and Docker's format keeps.
fn dotenv_syntax(value: &str) -> Option<&'static str> {
    if ['"', '\''].iter().any(|quote| value.strip_prefix(*quote).is_some_and(|rest| rest.ends_with(*quote))) {
        Some("quotes are part of the value")
    } else if value.contains(" #") || value.contains("\t#") {
        Some("a # and the text after it are part of the value")
    } else {
        (value.trim() != value).then_some("white space around the value is part of it")
    }
}

const NOT_SET: &str = "left out, because it has no value and is not set in this environment";
const MAX_FILE_BYTES: usize = 1 << 20;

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
    fn a_bad_line_is_named_and_not_quoted() {
        for line in ["export A=hunter2", "A = hunter2", "=hunter2", "A hunter2"] {
            let text = check(&format!("OK=1\n{line}\n")).expect_err(line).text();
            assert!(text.contains("f, line 2: ") && !text.contains("hunter2"), "{text}");
        }
    }
}
