//! Asks Git which commit a deploy comes from.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::command::ui::Ui;
use skep_base::sys::child;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::inputs::DatedCommit;
use skep_base::types::workload::revision::GitCommit;

/// Returns the commit that is checked out in `directory`. It returns `None` outside a repository, before the first
/// commit, and if Git is not installed. The deploy then goes on without a commit.
pub fn commit_of(ui: &Ui, directory: &Path) -> Option<GitCommit> {
    ui.set_activity("asking Git for the commit");
    parse(&run(directory, &["status", "--porcelain=v2", "--branch", "--no-ahead-behind", "--untracked-files=normal"])?)
}

/// Returns the commit that is checked out in `directory`, with its time.
pub fn dated_commit_of(directory: &Path) -> Option<DatedCommit> {
    let line = run(directory, &["rev-list", "--timestamp", "--max-count=1", "HEAD", "--"])?;
    let (time, id) = line.trim().split_once(' ')?;
    Some(DatedCommit { id: id.to_owned(), time_s: time.parse().ok()? })
}

/// Returns whether the checkout's commit `own` is older than the `deployed` one. The times decide if neither descends
/// from the other, or if the checkout lacks the deployed commit.
pub fn is_older(directory: &Path, own: &DatedCommit, deployed: &DatedCommit) -> bool {
    // Another client has recorded the id, and Git must not take it for an option.
    if own.id == deployed.id || !deployed.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return false;
    }
    let ancestor = run(directory, &["merge-base", &own.id, &deployed.id]).unwrap_or_default();
    ancestor.trim() == own.id || (ancestor.trim() != deployed.id && own.time_s < deployed.time_s)
}

/// Runs Git in `directory`, and returns its output.
fn run(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // These options keep Git from rewriting its index and from starting its file monitor. Under sudo, Git would
    // otherwise leave behind an index file and a daemon that belong to root.
    command.args(["--no-optional-locks", "-c", "core.fsmonitor=false"]);
    // A partial clone would otherwise fetch a commit that it lacks.
    command.args(arguments).env("GIT_NO_LAZY_FETCH", "1");
    command.current_dir(directory).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let git = command.spawn().ok()?;
    let output = child::output(git, monotonic() + TIMEOUT).ok()?;
    Some(String::from_utf8_lossy(&output).into_owned())
}

/// Parses the output of `git status` ("Porcelain Format Version 2" in git-status(1)). An untracked file makes the
/// checkout dirty, because a build may copy that file into an image.
fn parse(status: &str) -> Option<GitCommit> {
    let id = status.lines().find_map(|line| line.strip_prefix("# branch.oid "))?;
    // Each line that is not a `#` header names a changed or untracked file.
    let is_dirty = status.lines().any(|line| !line.starts_with('#'));
    let commit = GitCommit { id: id.to_owned(), is_dirty };
    // Before the first commit, Git prints `(initial)` in place of an id.
    if commit.is_valid() { Some(commit) } else { None }
}

const TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_gives_the_commit_and_whether_files_differ_from_it() {
        let clean = format!("# branch.oid {}\n# branch.head (detached)\n", "5a".repeat(20));
        let shown = |status: &str| parse(status).map(|commit| commit.to_string());
        assert_eq!(shown(&clean).as_deref(), Some("5a5a5a5a"));
        assert_eq!(shown(&format!("{clean}? new.py\n")).as_deref(), Some("5a5a5a5a-dirty"));
        assert_eq!(shown("# branch.oid (initial)\n? compose.yaml\n"), None);
    }
}
