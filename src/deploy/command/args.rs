//! The flags and arguments that many commands share.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};

use super::firewall::LocalFirewall;
use super::format::FormatArg;
use super::parse;
use super::ui::Form;
use skep_base::types::object::Sensitive;
use skep_base::types::{Revision, Role};
use skep_transport::client::WriteId;

/// Flags that every command accepts.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Print JSON; errors are one JSON object on standard error
    #[arg(long, global = true, help_heading = "Common options")]
    pub json: bool,
    /// Read this manager's local state, which needs no leader and may be out of date
    #[arg(long, global = true, help_heading = "Common options")]
    pub stale: bool,
    /// Give up after this time
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = parse::duration, help_heading = "Common options")]
    pub timeout: Duration,
    /// Whether `--timeout` was given. Without it, a command that waits on purpose may take longer than the default.
    #[arg(skip)]
    pub is_limited: bool,
    /// The node's control socket, or ssh://[USER@]HOST for another machine's [default: <data-dir>/skep.sock, or that of the installed node]
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "SKEP_SOCKET",
        hide_env_values = true,
        help_heading = "Common options"
    )]
    pub socket: Vec<PathBuf>,
    /// The node's data directory; overrides SKEP_SOCKET [default: /var/lib/skep as root, else $XDG_STATE_HOME/skep]
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        env = "SKEP_DATA_DIR",
        hide_env_values = true,
        help_heading = "Common options"
    )]
    pub data_dir: Option<PathBuf>,
    /// Whether the directory was given on the command line, and not in the environment.
    #[arg(skip)]
    pub is_dir_given: bool,
    /// The context whose swarm the command goes to, unless there is a socket or a data directory [env: SKEP_CONTEXT]
    #[arg(long, global = true, value_name = "NAME", value_parser = hidden, help_heading = "Common options")]
    pub context: Option<Sensitive>,
    /// Such a command follows no context.
    #[arg(skip)]
    pub is_about_this_machine: bool,
    /// The command also works on a worker and on a manager without a majority, for that node's own tasks.
    #[arg(skip)]
    pub works_alone: bool,
    /// The command will open a stream at once, whose handshake may then overlap that of its connection.
    #[arg(skip)]
    pub needs_stream: bool,
    /// This machine's firewall. `None` where no code for it is at hand.
    #[arg(skip)]
    pub firewall: Option<&'static dyn LocalFirewall>,
}

impl Common {
    /// Returns how recent the user wants reads to be.
    pub const fn freshness(&self) -> Freshness {
        if self.stale { Freshness::Stale } else { Freshness::Current }
    }

    /// Returns the form in which the command prints its results.
    pub const fn form(&self) -> Form {
        if self.json { Form::Json } else { Form::Text }
    }
}

/// Says how recent the answer to a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The answer has every change that was committed before the read. That needs a leader.
    Current,
    /// The manager answers from its own state, which may be out of date.
    Stale,
}

impl Freshness {
    /// Returns the choice as the calls of the client take it.
    pub const fn is_stale(self) -> bool {
        matches!(self, Self::Stale)
    }
}

/// The value may be a context's line, with its key.
fn hidden(text: &str) -> Result<Sensitive, String> {
    if text.is_empty() { Err("it is empty; was a variable not set?".to_owned()) } else { Ok(Sensitive(text.into())) }
}

/// One of `words`, in lower case however it was typed.
pub fn keyword<const N: usize>(words: [&'static str; N]) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(words).map(|word| word.to_ascii_lowercase())
}

pub fn boolean() -> impl TypedValueParser<Value = bool> {
    keyword(["true", "false"]).map(|word| word == "true")
}

#[derive(Clone, Debug, Args)]
pub struct LsArgs {
    /// Print ids only
    #[arg(short, long)]
    pub quiet: bool,
    /// name=PREFIX, id=PREFIX or label=K[=V]; may be repeated
    #[arg(short, long, value_name = "FILTER", value_parser = parse::filter)]
    pub filter: Vec<parse::FilterTerm>,
    #[command(flatten)]
    pub format: FormatArg,
}

#[derive(Clone, Debug, Args)]
pub struct ObjectArg {
    /// A name, an id, or an unambiguous id prefix; for a change, a prefix needs at least six characters
    #[arg(value_name = "NAME")]
    pub object: String,
}

#[derive(Clone, Debug, Args)]
pub struct ObjectsArg {
    /// Names, ids, or unambiguous id prefixes; for a change, a prefix needs at least six characters
    #[arg(value_name = "NAME", required = true)]
    pub objects: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub struct WriteArgs {
    /// Retry an earlier attempt of this command, with the id from its error; the change is applied at most once
    #[arg(long, value_name = "ID@REV", value_parser = parse::write_id)]
    pub change_id: Option<WriteId>,
}

#[derive(Clone, Debug, Args)]
pub struct VersionArg {
    /// Make the change only if the object still has this version
    #[arg(long, value_name = "REV", value_parser = parse::revision)]
    pub if_version: Option<Revision>,
}

#[derive(Clone, Debug, Args)]
pub struct RmArgs {
    #[command(flatten)]
    pub objects: ObjectsArg,
    #[command(flatten)]
    pub version: VersionArg,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleArg {
    Manager,
    Worker,
}

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Manager => Self::Manager,
            RoleArg::Worker => Self::Worker,
        }
    }
}
