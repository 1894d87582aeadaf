//! `--env` and `--env-file`.
//!
//! A file has Docker's format: `NAME=VALUE` on each line, the value taken as it is, quotes included. Blank lines and
//! lines that begin with `#` are skipped. A name alone takes its value from the caller's environment.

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
    let mut variables = Vec::new();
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
        } else if let Some(value) = inherit(name) {
            variables.push(format!("{name}={value}"));
        } else {
            warnings.push(file.error(number, NOT_SET).message);
        }
    }
    Ok(variables)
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
        assert_eq!(warnings, [format!("f, line 6: {NOT_SET}")]);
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
