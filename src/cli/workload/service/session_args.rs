//! The grammar of `skep service run`, and the flags that it shares with `skep exec`. The module `reach` runs both
//! commands.

use clap::Args;

use crate::workload::project_args::ProjectArgs;
use skep_deploy::command::args::boolean;
use skep_deploy::syntax::values::{Words, words};

#[derive(Clone, Debug, Args)]
pub struct OneOffArgs {
    #[command(flatten)]
    pub session: SessionArgs,
    /// Print the task's id once the command has started, and leave it running
    #[arg(short, long, conflicts_with_all = ["interactive", "tty"])]
    pub detach: bool,
    /// Replace the entrypoint of the service and its image; an empty one removes it
    #[arg(long, value_name = "COMMAND", value_parser = words)]
    pub entrypoint: Option<Words>,
    /// Run on this node [default: that of the service's volumes, or of its first task]
    #[arg(long)]
    pub node: Option<String>,
    /// Accepted for users of Compose: the task is always removed
    #[arg(long = "rm", hide = true)]
    _rm: bool,
    /// Accepted for users of Compose: no other service is ever started
    #[arg(long = "no-deps", hide = true)]
    _no_deps: bool,
    /// The service; then the command with its arguments [default: the service's own]
    #[arg(value_names = ["SERVICE", "COMMAND"], required = true, num_args = 1.., trailing_var_arg = true)]
    pub words: Vec<String>,
    /// The service's key in its Compose project, if the user has named the service by that.
    #[arg(skip)]
    pub key: Option<String>,
}

// These are the flags that `skep exec` and `skep service run` share. This is no doc comment, because clap would use
// that as the help of both commands.
#[derive(Clone, Debug, Args)]
pub struct SessionArgs {
    /// Pass standard input on [default without -i and -t: yes, unless it is a terminal and the output is not]
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean(), hide_possible_values = true)]
    pub interactive: Option<bool>,
    /// Give the command a terminal [default without -i and -t: if skep runs on one]
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean(), hide_possible_values = true)]
    pub tty: Option<bool>,
    /// Give the command no terminal
    #[arg(short = 'T', long, conflicts_with = "tty")]
    pub no_tty: bool,
    /// Run as USER or USER:GROUP [default: the task's]
    #[arg(short, long)]
    pub user: Option<String>,
    /// The working directory [default: the task's]
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Set a variable; a name alone takes its value from here; may be repeated
    #[arg(short, long, value_name = "KEY[=VALUE]", value_parser = variable)]
    pub env: Vec<String>,
    #[command(flatten)]
    pub project: ProjectArgs,
}

fn variable(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('=') {
        Err("expected KEY=VALUE or KEY".to_owned())
    } else {
        Ok(text.to_owned())
    }
}
