//! `skep shutdown`: stops the tasks of a node whose machine is about to go down.

use std::process::Command;

use clap::Args;
use serde_json::json;

use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended};
use skep_deploy::command::nodes::stop_tasks;
use skep_deploy::command::ui::Ui;

#[derive(Clone, Debug, Args)]
pub struct ShutdownArgs {
    /// Do nothing unless systemd is shutting the machine down
    #[arg(long, hide = true)]
    if_system_stops: bool,
}

/// `skep shutdown`.
pub fn run(common: &Common, args: &ShutdownArgs, ui: &Ui) -> Ended {
    if args.if_system_stops && !is_system_stopping() {
        return DONE;
    }
    let mut context = CommandContext::open(common, ui)?;
    stop_tasks(&mut context).map_err(|it| it.while_attempting(|| "cannot stop this node's tasks".to_owned()))?;
    context.ui.report(
        &json!({ "node_id": context.client.hello().node_id }),
        "the tasks have stopped; this node takes new ones after a restart of its daemon",
    )?;
    DONE
}

/// Whether systemd is shutting the machine down.
fn is_system_stopping() -> bool {
    let shown = Command::new("systemctl").args(["show", "--property=SystemState", "--value"]).output();
    shown.is_ok_and(|shown| shown.stdout.trim_ascii() == b"stopping")
}
