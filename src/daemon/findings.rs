//! The findings of `skep doctor`, as data, text, JSON and an exit code. A node's checks make them, and
//! `skep doctor --all` collects them.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skep_deploy::command::exit::Exit;

/// The severity of a finding, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The check passed.
    Ok,
    /// The node works, but is at risk.
    Warn,
    /// Something does not work.
    Fail,
    /// Data is damaged.
    Damage,
}

impl Severity {
    /// The name used in JSON output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
            Self::Damage => "damage",
        }
    }
}

/// What a finding is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    Node,
    /// Every manager finds the same, unless they are cut off from each other.
    Swarm,
}

/// What one check found. It is read from the JSON of another node's `skep doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Finding {
    /// The check's name: stable, for scripts.
    pub check: Cow<'static, str>,
    pub scope: Scope,
    #[serde(rename = "level")]
    pub severity: Severity,
    /// What the check observed.
    #[serde(rename = "what")]
    pub text: String,
    /// The suggested fix, or empty.
    #[serde(rename = "todo")]
    pub hint: String,
}

/// Returns the findings as a JSON array of flat objects.
pub fn rows(findings: &[Finding]) -> Value {
    let row = |finding: &Finding| {
        json!({
            "check": finding.check,
            "level": finding.severity.name(),
            "what": finding.text,
            "todo": finding.hint,
            "scope": finding.scope,
        })
    };
    findings.iter().map(row).collect()
}

/// Formats a finding as `ok|warn|FAIL  check  text  — hint`.
pub fn line(finding: &Finding) -> String {
    let level = match finding.severity {
        Severity::Ok => "ok",
        Severity::Warn => "warn",
        Severity::Fail | Severity::Damage => "FAIL",
    };
    let mut line = format!("{level:<5} {:<12} {}", finding.check, finding.text);
    if !finding.hint.is_empty() {
        line.push_str(&format!("  — {}", finding.hint));
    }
    line
}

/// Returns the exit code: 5 if data is damaged, 4 for any other failure, and otherwise 0, even with warnings.
pub fn exit<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Exit {
    match findings.into_iter().map(|finding| finding.severity).max() {
        Some(Severity::Damage) => Exit::Damaged,
        Some(Severity::Fail) => Exit::Unavailable,
        _ => Exit::Done,
    }
}
