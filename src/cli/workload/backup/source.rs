//! The flags that say how a repository is reached and opened. No error message quotes a value, because a value may be a
//! credential.

use std::path::{Path, PathBuf};

use clap::Args;
use zeroize::Zeroizing;

use super::super::credentials::{Credentials, Meaning, Reader};
use skep_base::types::Code;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::repository::{Location, RecoveryKey};
pub use skep_deploy::command::backup_jobs::local_path;
use skep_deploy::command::context::read_data;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Ui;

#[derive(Clone, Debug, Default, Args)]
pub struct SourceArgs {
    /// The file with the recovery key, which opens all backups
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// A file with restic's variables for the repository, such as AWS_ACCESS_KEY_ID=...
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
    /// An option of restic, such as s3.region=eu-west-1; may be repeated
    #[arg(long, value_name = "K=V", value_parser = option)]
    pub option: Vec<String>,
}

impl SourceArgs {
    /// Checks the address, and returns it with the credentials from the flags. Warns if the address contains a login.
    pub fn location(&self, address: &str, ui: &Ui) -> Result<Location, Failure> {
        let address = address.trim();
        check_address(address)?;
        let shown = without_login(address);
        if shown != address {
            ui.warn(&login_warning(address));
        }
        Ok(Location { address: Sensitive(address.into()), shown, ..self.credentials(ui)? })
    }

    /// Returns a location with only the variables, files and options from the flags, and no address.
    pub fn credentials(&self, ui: &Ui) -> Result<Location, Failure> {
        let mut credentials = Credentials::default();
        if let Some(path) = &self.env_file {
            if path == Path::new("-") && self.key_file == self.env_file {
                return Err(Failure::usage("--key-file and --env-file cannot both be standard input"));
            }
            credentials = Reader { limit_bytes: MAX_FILE_BYTES, meaning_of }.read(path, ui)?;
        }
        let Credentials { environment, files } = credentials;
        Ok(Location { environment, files, options: self.option.clone(), ..Location::default() })
    }

    pub fn key_path(&self) -> Result<&Path, Failure> {
        self.key_file.as_deref().ok_or_else(|| {
            Failure::usage("--key-file is missing").with_hint("name the file with the recovery key: --key-file FILE")
        })
    }

    /// Reads the recovery key from the key file.
    pub fn key(&self) -> Result<RecoveryKey, Failure> {
        let file_contents = Zeroizing::new(read_data(self.key_path()?, MAX_FILE_BYTES)?);
        let key = RecoveryKey::of_file(&file_contents);
        if key.0.0.is_empty() { Err(invalid("the key file is empty")) } else { Ok(key) }
    }
}

/// Refuses an address that restic cannot open from every node, or that would expose credentials.
fn check_address(address: &str) -> Result<(), Failure> {
    if address.is_empty() || address.contains(char::is_control) {
        return Err(invalid("the repository's address is empty, or has a control character").with_hint(EXAMPLES));
    }

    // An address without a scheme is a local path.
    let (scheme, after_scheme) = address.split_once(':').unwrap_or(("local", address));
    let is_rclone_connection_string = scheme == "rclone" && after_scheme.contains('=');
    if is_rclone_connection_string {
        return Err(invalid("a connection string of rclone would show in the list of processes on each node")
            .with_hint("write rclone:REMOTE:PATH, and define the remote by RCLONE_CONFIG_* in --env-file"));
    }
    if has_slash_in_login(address) {
        return Err(
            invalid("the login in the repository's address has a slash").with_hint("move the login into --env-file")
        );
    }

    let is_absolute_path = local_path(address).is_some();
    let is_remote_repository = SCHEMES.contains(&scheme) && !after_scheme.is_empty();
    if is_absolute_path || is_remote_repository {
        return Ok(());
    }
    if scheme == "local" {
        return Err(
            invalid("the repository is a relative path").with_hint(format!("each node opens it itself; {EXAMPLES}"))
        );
    }
    Err(invalid("restic knows no such kind of repository").with_hint(EXAMPLES))
}

fn has_slash_in_login(address: &str) -> bool {
    split_login(address).is_some_and(|url| url.login.contains('/'))
}

/// Returns the address without the login in its URL. A plain user name in an SFTP address is kept, because it is no
/// secret.
fn without_login(address: &str) -> String {
    match split_login(address) {
        Some(url) => format!("{}://{}", url.scheme, url.host_and_path),
        None => address.to_owned(),
    }
}

/// An address of the form `SCHEME://LOGIN@HOST_AND_PATH`.
struct UrlWithLogin<'a> {
    scheme: &'a str,
    login: &'a str,
    host_and_path: &'a str,
}

/// Splits an address around its login. Returns `None` if the address has no login that must be kept secret.
fn split_login(address: &str) -> Option<UrlWithLogin<'_>> {
    let (scheme, after_scheme) = address.split_once("://")?;
    let (login, host_and_path) = after_scheme.rsplit_once('@')?;

    // A plain user name for SFTP is no secret.
    let is_plain_user_name = !login.contains([':', '/']);
    if scheme == "sftp" && is_plain_user_name {
        return None;
    }
    if is_host_and_path(login) {
        return None;
    }
    Some(UrlWithLogin { scheme, login, host_and_path })
}

/// Whether the text before a URL's `@` is a host with a path, as in `host:80/me@example.com`, and not a login.
fn is_host_and_path(text: &str) -> bool {
    let Some((before_slash, _)) = text.split_once('/') else { return false };
    // A password can have a slash too, as in `user:pass/word@host`. Then the colon is not followed by a port number.
    match before_slash.rsplit_once(':') {
        Some((_, after_colon)) => after_colon.parse::<u16>().is_ok(),
        None => true,
    }
}

fn login_warning(address: &str) -> String {
    let instead = match address.split(':').next() {
        Some("rest") => "set RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD in --env-file",
        Some("s3") => "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in --env-file",
        _ => "give each node a key for ssh",
    };
    format!("the login in the address shows in the shell's history and the list of processes; {instead} instead")
}

/// Returns what a variable of `--env-file` means to restic.
fn meaning_of(variable: &str) -> Meaning {
    if variable.starts_with("RESTIC_PASSWORD") || variable.starts_with("RESTIC_REPOSITORY") {
        return Meaning::Reserved("skep sets it from the address and the key file");
    }
    match variable {
        // restic splits this variable at commas (restic's `internal/global/global.go`).
        "RESTIC_CACERT" => Meaning::PemFiles,
        "GOOGLE_APPLICATION_CREDENTIALS" | "AWS_SHARED_CREDENTIALS_FILE" | "RESTIC_TLS_CLIENT_CERT" => Meaning::File,
        _ => Meaning::Value,
    }
}

/// Parses the value of `--option`. Its key must have a dot, as in `s3.region`, and must not look like a flag.
fn option(text: &str) -> Result<String, String> {
    let is_valid = text.split_once('=').is_some_and(|(key, _)| key.contains('.') && !key.starts_with('-'));
    if is_valid { Ok(text.to_owned()) } else { Err("expected KEY=VALUE, such as s3.region=eu-west-1".to_owned()) }
}

fn invalid(why: impl Into<String>) -> Failure {
    Failure::refused(Code::InvalidArgument, why)
}

const SCHEMES: [&str; 8] = ["s3", "sftp", "rest", "b2", "azure", "gs", "swift", "rclone"];
const EXAMPLES: &str =
    "write it like s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, rest:https://HOST/PATH or /ABSOLUTE/PATH";
const MAX_FILE_BYTES: usize = 48 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_deploy::command::ui::Form;

    #[test]
    fn the_roots_of_restic_travel_as_a_file_and_its_password_is_left_out() -> Result<(), Box<dyn std::error::Error>> {
        let dir = tempfile::tempdir()?;
        let env_file = dir.path().join("s3.env");
        std::fs::write(&env_file, "A=b\nRESTIC_PASSWORD=hunter2\nRESTIC_CACERT=root.pem,root.pem\n")?;
        std::fs::write(dir.path().join("root.pem"), "root")?;
        let args = SourceArgs { env_file: Some(env_file), ..SourceArgs::default() };
        let location = args.credentials(&Ui::new(Form::Json)).map_err(|failure| failure.message)?;
        assert!(location.environment.keys().eq(["A"]));
        assert_eq!(location.files["RESTIC_CACERT"].0, b"root\nroot\n");
        Ok(())
    }

    #[test]
    fn an_address_is_shown_without_its_login() {
        for address in ["rest:https://u:p@h:80/a", "rest:https://u:p/@q@h:80/a", "rest:https://token@h:80/a"] {
            assert_eq!(without_login(address), "rest:https://h:80/a");
        }
        for address in
            ["sftp:u@h:/a", "sftp://u@h:22//a", "rest:http://h:80/u@example.com", "s3:h/b", "/a@b", "local:/a"]
        {
            assert_eq!((check_address(address), without_login(address)), (Ok(()), address.to_owned()));
        }
        for address in [
            "",
            "backups",
            "./a",
            "local:a",
            "~/a",
            "https://h/b",
            "s3:",
            "u@h:/a",
            "rest:https://u:p/q@h/a",
            "rclone::s3,secret_access_key=k:b",
        ] {
            assert!(check_address(address).is_err(), "{address}");
        }
    }
}
