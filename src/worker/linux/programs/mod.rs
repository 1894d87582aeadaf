//! Runs the programs of the system with a deadline.

pub mod dependent;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::MemfdFlags;
use rustix::process::{Pid, PidfdFlags};

use skep_base::sys::child::find_program;

/// Returns the standard output.
pub fn run(program: &str, args: &[&str], input: &str) -> io::Result<String> {
    run_within(program, args, input, PATIENCE)
}

/// Kills the program after `patience`. Its input and output are files, so that neither side can block on a pipe.
pub fn run_within(program: &str, args: &[&str], input: &str, patience: Duration) -> io::Result<String> {
    let file = || io::Result::Ok(File::from(rustix::fs::memfd_create("script", MemfdFlags::CLOEXEC)?));
    let read = |mut file: File| {
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes)).map(|_| String::from_utf8_lossy(&bytes).into_owned())
    };
    let run = || {
        let mut stdin = file()?;
        let stdout = file()?;
        let stderr = file()?;
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        let mut command = Command::new(find_program(program)?);
        command.args(args).env_clear().stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        let is_success = wait(command.spawn()?, patience)?.success();
        io::Result::Ok((is_success, read(if is_success { stdout } else { stderr })?))
    };
    match run() {
        Ok((true, output)) => Ok(output),
        Ok((false, errors)) => Err(io::Error::other(explain(program, input, &errors))),
        Err(error) => bail!("cannot run `{program}`: {error}"),
    }
}

/// Before Linux 5.3 there is no descriptor to wait on, and so no deadline.
fn wait(mut child: Child, patience: Duration) -> io::Result<ExitStatus> {
    if let Ok(process) = rustix::process::pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
        let timeout = Timespec::try_from(patience).ok();
        let poll = || rustix::event::poll(&mut [PollFd::new(&process, PollFlags::IN)], timeout.as_ref());
        if rustix::io::retry_on_intr(poll) == Ok(0) {
            child.kill().and_then(|()| child.wait())?;
            bail!("it has not ended within {patience:?}");
        }
    }
    child.wait()
}

/// Names the line that failed: `ip` and `bridge` give its number, and `nft` quotes it.
fn explain(program: &str, script: &str, stderr: &str) -> String {
    let mut lines = stderr.lines();
    let cause = lines.next().unwrap_or("it was killed");
    let cause = cause.split_once("Error: ").map_or(cause, |(_, cause)| cause).trim_end_matches('.');
    let number = stderr.lines().find_map(|line| line.strip_prefix("Command failed -:")?.parse::<usize>().ok());
    match number.map_or_else(|| lines.next(), |number| script.lines().nth(number.saturating_sub(1))) {
        Some(line) => format!("`{program} {line}` failed: {cause}"),
        None => format!("`{program}` failed: {cause}"),
    }
}

const PATIENCE: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_command_that_failed() {
        let stderr = "Error: Unknown device type.\nCommand failed -:2\n";
        assert_eq!(explain("ip", "first\nlink add x\n", stderr), "`ip link add x` failed: Unknown device type");
        let stderr = "/dev/stdin:1:1-9: Error: Operation not supported\nadd table netdev skep\n^^^\n";
        assert_eq!(explain("nft", "", stderr), "`nft add table netdev skep` failed: Operation not supported");
    }

    #[test]
    fn a_program_that_hangs_is_killed() {
        let run = |seconds, patience_ms| run_within("sleep", &[seconds], "", Duration::from_millis(patience_ms));
        assert_eq!(run("600", 10).unwrap_err().to_string(), "cannot run `sleep`: it has not ended within 10ms");
        assert_eq!(run("0", 600_000).unwrap(), "");
    }
}
