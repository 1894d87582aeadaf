//! The flags of `skep backup save` and `skep backup resume`.

use std::path::PathBuf;

use clap::Args;

use skep_deploy::command::passphrase::PassphraseArgs;

#[derive(Clone, Debug, Args)]
pub struct SaveArgs {
    /// The file to write, or `-` for standard output
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,
    #[command(flatten)]
    pub passphrase: PassphraseArgs,
    /// Write the swarm's root key and all secrets without a passphrase
    #[arg(long, conflicts_with_all = ["passphrase_file", "passphrase_fd"])]
    pub unencrypted: bool,
    /// Replace the file if it exists
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Default, Args)]
pub struct ResumeArgs {
    /// Give a former node's volumes and labels to this node, even if it is alive [default: its namesake]; may be repeated
    #[arg(long, value_name = "OLD=NEW", value_parser = pair)]
    pub map: Vec<(String, String)>,
    /// The node for all former nodes that have no other [default: one that the constraints allow]
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Take back a former worker that has survived, with its own volumes; may be repeated
    #[arg(long, value_name = "NODE", conflicts_with = "drill")]
    pub keep: Vec<String>,
    /// Do not restore this volume: it keeps what its new node has, or starts empty; may be repeated
    #[arg(long, value_name = "VOLUME")]
    pub without: Vec<String>,
    /// Start the tasks cut off from the outside, and order no certificate, take no floating address, send no alert and make no backup
    #[arg(long)]
    pub drill: bool,
    /// Let the tasks of a drill reach the outside, and start those that cannot be cut off
    #[arg(long, requires = "drill")]
    pub allow_outside: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

impl ResumeArgs {
    /// Whether the tasks must not call out.
    pub const fn cuts_off(&self) -> bool {
        self.drill && !self.allow_outside
    }
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (old, new) = text.split_once('=').ok_or("write the former node, `=`, and the new one")?;
    Ok((old.to_owned(), new.to_owned()))
}
