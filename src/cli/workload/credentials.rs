//! Reads the file with the credentials of a program that skep runs: `--env-file` for restic, `--dns-env-file` for lego.
//!
//! The file has the syntax of `.env`. The files that its variables name are read too, because they exist only on this
//! machine. No message quotes a value.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use skep_base::sys::error::describe;
use skep_base::text;
use skep_base::types::Code;
use skep_base::types::object::Sensitive;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::text::TextFile;
use skep_deploy::command::ui::Ui;
use skep_deploy::stack::{Source, Warnings, read_credentials};

/// The contents of a file of credentials.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    pub environment: BTreeMap<String, Sensitive>,
    /// The contents of the files that variables name, by variable.
    pub files: BTreeMap<String, Sensitive>,
}

/// How one program's credentials are read.
pub struct Reader {
    /// Each file must be smaller than this.
    pub limit_bytes: usize,
    /// Returns what the variable of this name means to the program.
    pub meaning_of: fn(&str) -> Meaning,
}

/// What the value of a variable means.
pub enum Meaning {
    Value,
    /// The value is the path of a file.
    File,
    /// The value has the paths of PEM files, with commas between them. The files are joined into one.
    PemFiles,
    /// skep sets the variable itself, so it is left out. The text is the reason that the warning gives.
    Reserved(&'static str),
}

impl Reader {
    /// Reads the file at `path`, or standard input for `-`, and prints the warnings.
    pub fn read(&self, path: &Path, ui: &Ui) -> Result<Credentials, Failure> {
        let file = TextFile::read(path, self.limit_bytes)?;
        let mut warnings = Vec::new();
        let credentials = self.parse(&file, path.parent().unwrap_or(Path::new("")), &mut warnings)?;
        for warning in &warnings {
            ui.warn(warning);
        }
        Ok(credentials)
    }

    /// Parses a file that lies in `directory`.
    fn parse(&self, file: &TextFile, directory: &Path, warnings: &mut Vec<String>) -> Result<Credentials, Failure> {
        let name = file.name();
        // A name that stands alone takes its value from this process.
        let mut own_environment = Vec::new();
        for (variable, value) in std::env::vars_os() {
            if let (Ok(variable), Ok(value)) = (variable.into_string(), value.into_string()) {
                own_environment.push((variable, value));
            }
        }
        let mut parser_warnings = Warnings::default();
        let source = Source { name: name.to_owned(), text: file.text() };
        let values = read_credentials(&source, own_environment.into_iter().collect(), &mut parser_warnings)?;
        warnings.extend(parser_warnings.messages());

        let mut credentials = Credentials::default();
        for (variable, value) in values {
            let contents = match (self.meaning_of)(&variable) {
                Meaning::Reserved(why) => {
                    warnings.push(format!("{name}: {variable} is left out; {why}"));
                    continue;
                }
                _ if value.is_empty() => {
                    // A token that stands alone and ends in `=` looks like a name, so only a name in capitals is shown.
                    let shown = if variable.contains(char::is_lowercase) { "a variable" } else { variable.as_str() };
                    warnings.push(format!("{name}: {shown} is empty, and is left out"));
                    continue;
                }
                Meaning::Value => {
                    credentials.environment.insert(variable, Sensitive(value.into_bytes()));
                    continue;
                }
                Meaning::File => self.read_named(directory, &value),
                Meaning::PemFiles => self.read_joined(directory, &value),
            };
            let contents = contents.map_err(|why| {
                let message = format!("{name}: cannot read the file that {variable} names: {why}");
                Failure::refused(Code::InvalidArgument, message).with_hint("give the path of a file on this machine")
            })?;
            if let Err(why) = text::decode(&contents.0) {
                warnings.push(format!("{name}: the file that {variable} names is passed on byte for byte: {why}"));
            }
            credentials.files.insert(variable, contents);
        }
        if credentials == Credentials::default() {
            warnings.push(format!("{name} sets no variable"));
        }
        Ok(credentials)
    }

    /// Reads the files in a list with commas, and joins them.
    fn read_joined(&self, directory: &Path, paths: &str) -> Result<Sensitive, String> {
        // The name of a single file may have a comma.
        if open(directory, paths).is_ok() {
            return self.read_named(directory, paths);
        }
        let mut joined = Sensitive::default();
        for path in paths.split(',') {
            joined.0.extend_from_slice(&self.read_named(directory, path.trim())?.0);
            if joined.0.len() >= self.limit_bytes {
                return Err(format!("the files together must be smaller than {} KiB", self.limit_bytes >> 10));
            }
        }
        Ok(joined)
    }

    /// Reads a file that a variable names. Text is returned as UTF-8, with `\n` after each line.
    fn read_named(&self, directory: &Path, path: &str) -> Result<Sensitive, String> {
        let file = open(directory, path).map_err(|error| describe(&error))?;
        let mut contents = Sensitive::default();
        let size_bytes =
            file.take(self.limit_bytes as u64).read_to_end(&mut contents.0).map_err(|error| describe(&error))?;
        // Reading stops at the limit, so a file that reaches the limit may have been cut off.
        if size_bytes == self.limit_bytes {
            return Err(format!("it must be smaller than {} KiB", self.limit_bytes >> 10));
        }
        // A program would take a byte order mark or a carriage return as a part of a token. A keytab is no text, and is
        // kept as it is.
        let Ok(text) = text::value(&contents.0) else { return Ok(contents) };
        // People name /dev/null on purpose, to keep a program from reading its default file.
        if text.is_empty() && path != "/dev/null" {
            return Err("it is empty".to_owned());
        }
        Ok(Sensitive(format!("{}\n", text.as_str()).into_bytes()))
    }
}

/// Opens a path as a shell would, with `~/` for the home directory. If the working directory does not have a relative
/// path, it is looked for in `directory`.
fn open(directory: &Path, path: &str) -> io::Result<File> {
    if let Some(below_home) = path.strip_prefix("~/")
        && let Some(home) = std::env::var_os("HOME")
    {
        return File::open(Path::new(&home).join(below_home));
    }
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => File::open(directory.join(path)),
        opened => opened,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meaning_of(variable: &str) -> Meaning {
        match variable {
            "FILE" => Meaning::File,
            "ROOTS" => Meaning::PemFiles,
            "OWN" => Meaning::Reserved("skep sets it"),
            _ => Meaning::Value,
        }
    }

    /// Parses `text` as a file that has `neighbours` beside it. Returns each variable as `NAME=VALUE`, each file as
    /// `NAME<CONTENTS`, and then the warnings.
    fn check(text: &str, neighbours: &[(&str, &[u8])]) -> Result<Vec<String>, String> {
        let directory = tempfile::tempdir().unwrap();
        for (name, contents) in neighbours {
            std::fs::write(directory.path().join(name), contents).unwrap();
        }
        let file = TextFile::decode("f".to_owned(), text.as_bytes()).unwrap();
        let reader = Reader { limit_bytes: 1024, meaning_of };
        let mut warnings = Vec::new();
        let credentials = reader.parse(&file, directory.path(), &mut warnings).map_err(|failure| failure.text())?;
        let mut lines = Vec::new();
        for (sign, values) in [('=', credentials.environment), ('<', credentials.files)] {
            for (name, value) in values {
                lines.push(format!("{name}{sign}{}", String::from_utf8_lossy(&value.0)));
            }
        }
        lines.extend(warnings);
        Ok(lines)
    }

    #[test]
    fn a_file_is_read_as_people_write_it() {
        let text = "\u{feff}# S3\r\nexport A = \"a/b+c=\" # id\r\n\r\nB='p$w#d'\r\nC=x#y \r\nD=\r\nOWN=hunter2\r\n";
        let expected =
            ["A=a/b+c=", "B=p$w#d", "C=x#y", "f: D is empty, and is left out", "f: OWN is left out; skep sets it"];
        assert_eq!(check(text, &[]).unwrap(), expected);
        assert_eq!(check("hunter2=", &[]).unwrap(), ["f: a variable is empty, and is left out", "f sets no variable"]);
    }

    #[test]
    fn pasted_characters_are_kept_and_named() {
        let quoted = "f, line 1: a typographic quote is part of the value; to quote it, write \" or '";
        assert_eq!(check("A= “a”", &[]).unwrap(), ["A=“a”", quoted]);
        let invisible = "f, line 1: a no-break or zero-width space is part of the value";
        assert_eq!(check("A=a\u{200b}\u{a0}", &[]).unwrap(), ["A=a\u{200b}", invisible]);
        assert!(check("export\u{a0}A=a", &[]).unwrap_err().contains("no-break"));
    }

    #[test]
    fn a_bad_line_is_refused_without_its_value() {
        for text in ["A=p$hunter2", "A=\"${hunter2}\"", "A=hunter2$$", "A hunter2", "A='hunter2", "FILE=/hunter2"] {
            let error = check(text, &[]).unwrap_err();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_named_file_is_found_beside_the_variables_and_read_as_people_save_it() {
        for saved in [&b"ab"[..], b"\xef\xbb\xbfab\r\n\r\n", b"\xff\xfea\0b\0\r\0\n\0"] {
            assert_eq!(check("FILE=key", &[("key", saved)]).unwrap(), ["FILE<ab\n"]);
        }
        let binary = check("FILE=keytab", &[("keytab", b"\x05\x02\0\r\n")]).unwrap();
        assert_eq!(binary[0], "FILE<\u{5}\u{2}\0\r\n");
        assert!(binary[1].starts_with("f: the file that FILE names is passed on byte for byte: line 1: a zero byte"));
        assert_eq!(check("FILE=/dev/null", &[]).unwrap(), ["FILE<\n"]);
        assert!(check("FILE=key", &[("key", b" \r\n")]).unwrap_err().contains("it is empty"));
        assert!(check("FILE=key", &[("key", &[b'x'; 1024])]).unwrap_err().contains("smaller than 1 KiB"));
    }

    #[test]
    fn several_files_with_roots_travel_as_one() {
        let files: [(&str, &[u8]); 4] = [("a", b"one"), ("b", b"two"), ("c,d", b"three"), ("large", &[b'x'; 512])];
        assert_eq!(check("ROOTS=a,b", &files).unwrap(), ["ROOTS<one\ntwo\n"]);
        assert_eq!(check("ROOTS=c,d", &files).unwrap(), ["ROOTS<three\n"]);
        assert!(check("ROOTS=a,missing", &files).is_err());
        assert!(check("ROOTS=large,large", &files).unwrap_err().contains("together"));
    }
}
