//! Runs scripts on another machine through `ssh`, or on this one.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Command, Stdio};

use skep_base::types::Code;
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::ui::Ui;
use skep_transport::client::{SSH_FAILED, SshStage, SshUser, last_lines};

pub struct Host<'a> {
    pub destination: &'a str,
    pub ui: Ui,
    /// `None` for this machine.
    user: Option<SshUser>,
    /// Whether `ssh` must ask nothing.
    is_quiet: bool,
    logins: Logins,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Logins {
    OneForEachScript,
    /// For many scripts: `ufw limit` refuses the sixth login in 30 s, and each login may ask for a password.
    Shared,
}

impl<'a> Host<'a> {
    /// Finds the local user for whom `judge` accepts the answer to `script`.
    pub fn log_in<T>(
        destination: &'a str,
        ui: &Ui,
        logins: Logins,
        script: &str,
        judge: impl Fn(&str) -> Result<T, Failure>,
    ) -> Result<(Self, T), Failure> {
        let host = |user: SshUser, is_quiet| Self { destination, ui: ui.clone(), user: Some(user), is_quiet, logins };
        host(SshUser::default(), false).say("checking the machine");
        let (user, judged) = SshUser::find(true, |user, is_quiet| {
            let answer = host(user.clone(), is_quiet).ask_staged(script, b"")?;
            judge(&answer).map_err(|failure| (SshStage::Command, failure))
        })?;
        Ok((host(user, false), judged))
    }

    /// This machine, which needs no ssh.
    pub fn local(ui: &Ui) -> Self {
        Self {
            destination: "this machine",
            ui: ui.clone(),
            user: None,
            is_quiet: false,
            logins: Logins::OneForEachScript,
        }
    }

    pub fn say(&self, line: &str) {
        self.ui.note(format!("{}: {line}", self.destination));
    }

    /// What a script prints after [`ANSWER`]. Banners and login scripts print other lines.
    pub fn ask(&self, script: &str, input: &[u8]) -> Result<String, Failure> {
        self.ask_staged(script, input).map_err(|(_, failure)| failure)
    }

    /// Passes on each line of output, except skep's error and its hint, which become the failure.
    pub fn run(&self, script: &str, input: &[u8], on_line: impl FnMut(&str)) -> Result<(), Failure> {
        self.run_staged(script, input, on_line).map_err(|(_, failure)| failure)
    }

    /// Returns the first `limit` bytes of the script's standard output, as they are.
    pub fn read(&self, script: &str, limit: usize) -> Result<Vec<u8>, Failure> {
        let failed = |error| no_ssh(error).1;
        let mut command = self.command("-T", script);
        let mut ssh =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().map_err(failed)?;
        let mut bytes = Vec::new();
        let read = ssh.stdout.take().expect("it is piped").take(limit as u64).read_to_end(&mut bytes);
        let status = ssh.wait().map_err(failed)?;
        read.map_err(failed)?;
        self.outcome(status.code(), "the transfer has failed".to_owned(), String::new())?;
        Ok(bytes)
    }

    /// Makes the next `ssh` to this machine log in anew. Sessions that run go on (`-O stop` in ssh(1)).
    pub fn end_shared_login(&self) {
        let Some(user) = &self.user else { return };
        let mut ssh = user.command();
        user.share_login(&mut ssh, SHARED_LOGIN_IDLE_S);
        ssh.args(["-O", "stop", "--", self.destination]);
        // It fails if no login is shared.
        let _ = ssh.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    }

    /// The script gets the terminal. `why` is the message if it fails.
    pub fn run_on_terminal(&self, script: &str, why: &str) -> Result<(), Failure> {
        let status = self.command("-t", script).stdout(io::stderr()).status().map_err(|it| no_ssh(it).1)?;
        self.outcome(status.code(), why.to_owned(), String::new())
    }

    /// The script runs in `sh`, whatever the user's shell is.
    fn command(&self, terminal_flag: &str, script: &str) -> Command {
        let Some(user) = &self.user else {
            let mut sh = Command::new("sh");
            sh.args(["-c", script]);
            return sh;
        };
        let mut ssh = user.command();
        if self.is_quiet {
            ssh.args(SshUser::QUIET);
        }
        if self.logins == Logins::Shared {
            user.share_login(&mut ssh, SHARED_LOGIN_IDLE_S);
        }
        ssh.args([terminal_flag, "-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=15", "--", self.destination]);
        ssh.arg(format!("sh -c {}", quote(script)));
        ssh
    }

    fn ask_staged(&self, script: &str, input: &[u8]) -> Result<String, (SshStage, Failure)> {
        let mut answer = None;
        self.run_staged(script, input, |line| {
            answer = line.split_once(ANSWER).map(|it| it.1.to_owned()).or(answer.take())
        })?;
        answer.ok_or_else(|| {
            (SshStage::Command, refusal("it did not run the command", "check that the user has a shell there"))
        })
    }

    fn run_staged(&self, script: &str, input: &[u8], mut on_line: impl FnMut(&str)) -> Result<(), (SshStage, Failure)> {
        let (output, writer) = io::pipe().map_err(no_ssh)?;
        let errors = writer.try_clone().map_err(no_ssh)?;
        let spawned = self.command("-T", script).stdin(Stdio::piped()).stdout(writer).stderr(errors).spawn();
        let mut ssh = spawned.map_err(no_ssh)?;
        let stdin = ssh.stdin.take();
        let mut said = String::new();
        let mut error = None;
        let mut hint = String::new();
        std::thread::scope(|scope| {
            // If the other end stops reading, its exit code and its output say why.
            scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input)));
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line);
                let line = line.trim();
                if !line.contains(ANSWER) {
                    said.extend([line, "\n"]);
                }
                match line.split_once(": ") {
                    Some(("skep", why)) if !why.starts_with("warning: ") => error = Some(why.to_owned()),
                    Some(("hint", text)) => text.clone_into(&mut hint),
                    _ => on_line(line),
                }
            }
        });
        let code = ssh.wait().map_err(no_ssh)?.code();
        let mut last = last_lines(&said);
        if last.is_empty() {
            last.push_str("the command has failed there without a message");
        }
        let stage = SshStage::of(code, &last);
        self.outcome(code, error.unwrap_or(last), hint).map_err(|failure| (stage, failure))
    }

    /// By the exit code of ssh, which is that of the script if it has run.
    fn outcome(&self, code: Option<i32>, why: String, hint: String) -> Result<(), Failure> {
        match code {
            Some(0) => Ok(()),
            Some(SSH_FAILED) => Err(Failure::refused(Code::Unavailable, why).with_hint(format!(
                "`ssh {}` must work for {}; if it needs `-i FILE`, run `ssh-add FILE`, or set IdentityFile in \
                 ~/.ssh/config",
                self.destination,
                SshUser::name_under_sudo().map_or("this user".to_owned(), |name| format!("{name}, or for root"))
            ))),
            Some(2 | 3) => Err(refusal(why, hint)),
            Some(4) => Err(Failure::refused(Code::Unavailable, why).with_hint(hint)),
            _ => Err(Failure::internal(why).with_hint(hint)),
        }
    }
}

pub fn quote(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only NUL is ever refused").into_owned()
}

fn no_ssh(error: io::Error) -> (SshStage, Failure) {
    (
        SshStage::Connection,
        Failure::internal(format!("cannot run ssh: {error}")).with_hint("install the package openssh-client"),
    )
}

const ANSWER: &str = "skep-answer ";
const SHARED_LOGIN_IDLE_S: u32 = 60;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_deploy::command::ui::Form;

    #[test]
    fn a_failure_shows_what_the_machine_has_said() {
        let check = |script| Host::local(&Ui::new(Form::Text)).ask(script, b"").unwrap_err().message;
        assert_eq!(check("echo Please login as ubuntu.; echo; exit 142"), "Please login as ubuntu.");
        assert_eq!(check("printf '%s\\n' one two '' three four; exit 1"), "two / three / four");
        assert_eq!(check("echo banner; echo skep: the disk is full; exit 1"), "the disk is full");
        assert_eq!(check("exit 1"), "the command has failed there without a message");
    }
}
