//! `skep raft` and `skep leave`: the group of managers as Raft sees it, and orders to it.

use std::io::ErrorKind;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use skep_base::sys::time::monotonic;
use skep_base::types::api::{
    Admin, Answer, Call, QueryKind, RaftEvent, RaftReport, RaftState, ReportedState, StatusReport,
};
use skep_base::types::duration::short_duration;
use skep_base::types::{Code, MemberRole};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::live_data;
use skep_deploy::command::nodes::{resolve_self, stop_tasks_for_good};
use skep_deploy::command::objects::word;
use skep_deploy::command::ui::Text;
use skep_transport::client::connect_unix;

#[derive(Clone, Debug, Subcommand)]
pub enum RaftCommand {
    /// Show Raft's state on this manager
    Status {
        /// Also list recent Raft events, oldest first
        #[arg(long)]
        events: bool,
    },
    /// Transfer leadership to another manager
    Transfer {
        /// A manager's name or id, or `self` [default: the manager with the most up-to-date log]
        #[arg(value_name = "NODE")]
        to: Option<String>,
    },
    /// Write a snapshot on this manager now and shorten its log
    Snapshot,
    /// Encrypt this manager's log and snapshots with a new key, and delete the files that the old key encrypted
    RotateKey,
}

#[derive(Clone, Debug, Args)]
pub struct LeaveArgs {
    /// Leave even if the other managers lose their majority, or no leader answers; implies --yes
    #[arg(short, long)]
    pub force: bool,
    /// Do not ask if services have pinned volumes on this node
    #[arg(short, long)]
    pub yes: bool,
}

/// `skep raft`.
pub fn raft(context: &mut CommandContext, command: &RaftCommand) -> Ended {
    match command {
        RaftCommand::Status { events } => {
            let Answer::Raft(report) = context.query(QueryKind::Raft)? else { return Err(unexpected()) };
            let mut document = json!(report);
            let mut text = raft_text(&report);
            if *events {
                let answer = context.client.call(Call::Diagnose, &(), context.timeout)?;
                let Answer::Diagnosis(diagnosis) = answer else { return Err(unexpected()) };
                document["events"] = json!(diagnosis.events);
                text.section(events_text(&diagnosis.events));
            }
            context.ui.report(&document, &text)?;
            DONE
        }
        RaftCommand::RotateKey => {
            context.admin(&Admin::RotateDataKey).map_err(|error| {
                Failure::of_order(error, "the rotation may have started; it is safe to run the command again")
                    .while_attempting(|| "cannot replace the data key".to_owned())
            })?;
            context.ui.report(&json!({ "begun": true }), "started: new data is encrypted with a new key")?;
            DONE
        }
        RaftCommand::Transfer { to } => {
            let request = Admin::Transfer { to: to.as_deref().map(|node| resolve_self(context, node)).transpose()? };
            let answer = context.admin(&request).map_err(|error| {
                Failure::of_order(error, "leadership may have moved: `skep status` shows who leads")
                    .while_attempting(|| "cannot transfer leadership".to_owned())
            })?;
            let Answer::Leader(leader) = answer else { return Err(unexpected()) };
            context.ui.report(&json!({ "leader": leader }), leader.to_string())?;
            DONE
        }
        RaftCommand::Snapshot => {
            let answer = context.admin(&Admin::Snapshot).map_err(|error| {
                Failure::of_order(error, "it may have been written: `skep raft status` shows the newest snapshot")
                    .while_attempting(|| "cannot write a snapshot".to_owned())
            })?;
            let Answer::SnapshotWritten { position, bytes } = answer else { return Err(unexpected()) };
            context.ui.report(
                &json!({ "index": position.index, "term": position.term, "bytes": bytes }),
                format!("snapshot at index {}, term {}: {bytes} bytes", position.index, position.term),
            )?;
            DONE
        }
    }
}

fn raft_text(report: &RaftReport) -> Text {
    let mut text = Text::new();
    let leader =
        report.leader.map_or_else(|| format!("none for {}", short_duration(report.leaderless_ms)), |id| id.to_string());
    for (key, value) in [
        ("raft id", report.raft_id.to_string()),
        ("state", word(&json!(report.state))),
        ("leader", leader),
        ("term", report.term.to_string()),
        ("commit", report.commit.to_string()),
        ("applied", report.applied.to_string()),
        ("log", format!("{} to {}", report.first, report.last)),
        ("snapshot", format!("at {}, {} bytes of log since", report.snapshot, report.log_bytes)),
        ("elections", report.elections.to_string()),
    ] {
        text.field(key, value);
    }
    let rows: Vec<Value> = report
        .members
        .iter()
        .map(|member| {
            let progress = report.progress.iter().find(|progress| progress.raft_id == member.raft_id);
            json!({
                "raft_id": member.raft_id,
                "node_id": member.node_id,
                "role": if member.role == MemberRole::Voter { "voter" } else { "learner" },
                "reachable": report.reachable.contains(&member.node_id),
                "match": progress.map(|progress| progress.matched),
                "state": progress.map(|progress| progress.state.clone()),
                "heard_ms": progress.and_then(|progress| progress.heard_ms),
            })
        })
        .collect();
    let columns = [
        ("RAFT", "raft_id"),
        ("NODE", "node_id"),
        ("ROLE", "role"),
        ("REACHABLE", "reachable"),
        ("MATCH", "match"),
        ("PROGRESS", "state"),
        ("HEARD MS", "heard_ms"),
    ];
    text.section(Text::table(&columns, &rows));
    text
}

/// Waits until the daemon has stopped its tasks and ended, so that the user can move its directory away or turn the
/// machine off. The daemon removes its socket last. Without `--timeout`, only the tasks' grace periods limit the wait.
fn wait_until_ended(context: &CommandContext) -> Result<(), Failure> {
    let deadline = monotonic() + context.timeout;
    let mut probe_at = monotonic() + PROBE_INTERVAL;
    let mut is_wait_explained = false;
    while context.socket.exists() {
        if context.is_limited && monotonic() >= deadline {
            let why = "the node has left the swarm, but some of its tasks are still in their grace period";
            let hint = "they go on stopping; keep the machine on until the daemon has exited";
            return Err(Failure::refused(Code::DeadlineExceeded, why).with_hint(hint));
        }
        if monotonic() >= probe_at {
            probe_at = monotonic() + PROBE_INTERVAL;
            // A daemon that is killed leaves its socket behind.
            let connected = connect_unix(&context.socket, PROBE_INTERVAL);
            if connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) && context.socket.exists() {
                let why = "the node has left the swarm, but its daemon has ended before its tasks";
                let hint = "stop them with `skep shim --stop --data-dir DIR`";
                return Err(Failure::refused(Code::Unavailable, why).with_hint(hint));
            }
            if !is_wait_explained {
                context.ui.note("waiting for the node's tasks to stop");
                is_wait_explained = true;
            }
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// `skep leave`.
pub fn leave(context: &mut CommandContext, args: &LeaveArgs) -> Ended {
    let node = context.client.hello().node_id;
    let attempted = || format!("cannot remove node {node} from the swarm");
    let Answer::Status(status) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
    let is_manager = status.role != RaftState::Worker;
    let is_duplicate = status.is_in(ReportedState::Duplicate);
    if !is_duplicate {
        confirm_leaving_data(context, args, &status).map_err(|failure| failure.while_attempting(attempted))?;
    }
    // A manager may be refused, and must then still have its tasks. Its daemon stops them once it has left.
    let has_stopped_tasks =
        !is_manager && (args.force || status.manager.is_some()) && stop_tasks_for_good(context).is_ok();
    match context.admin(&Admin::Leave { force: args.force }) {
        Ok(Answer::Done) => wait_until_ended(context)?,
        Ok(_) => return Err(unexpected()),
        Err(error) => {
            if has_stopped_tasks {
                context.ui.warn("its tasks have stopped; it takes new ones after a restart of its daemon");
            }
            let hint = "it may have left: see `skep node ls` on a manager";
            return Err(Failure::of_order(error, hint).while_attempting(attempted));
        }
    }
    let text = match is_duplicate {
        true => format!("this machine left the swarm; node {node} stays, on the other"),
        false => format!("node {node} left the swarm"),
    };
    context.ui.report(&json!({ "node_id": node }), text)?;
    if args.force && !is_duplicate {
        context.ui.hint(match is_manager {
            true => "if `skep members` on another manager still lists it, it still counts towards the majority",
            false => "if `skep node ls` on a manager still lists it, remove it with `skep node rm --force NODE`",
        });
    }
    DONE
}

/// Asks before services lose their pinned data. Leaving deletes nothing, so it goes on if no manager tells.
fn confirm_leaving_data(context: &mut CommandContext, args: &LeaveArgs, status: &StatusReport) -> Result<(), Failure> {
    let is_manager = status.role != RaftState::Worker;
    let is_connected = if is_manager { status.leader.is_some() } else { status.manager.is_some() };
    let found = if is_connected { live_data::find(context, is_manager) } else { None };
    let Some(volumes) = found else {
        context.ui.warn("services may have pinned volumes on this node; `skep volume ls` on a manager lists them");
        return Ok(());
    };
    if volumes.is_empty() {
        return Ok(());
    }
    let names = live_data::describe(&volumes);
    let advice = live_data::advice(&volumes);
    let text = Text::of([
        format!("This node has {names}. Those services cannot run without it."),
        format!("To keep them running, {advice}."),
    ]);
    context
        .ui
        .confirm(&text, args.yes || args.force)
        .map_err(|failure| failure.with_hint(format!("{advice}, or add --yes to leave the data behind")))?;
    context.ui.warn(&format!("the swarm loses {names} with node {}; {}", status.name, live_data::WAY_BACK));
    Ok(())
}

/// What happened to Raft lately, for people.
pub fn events_text(events: &[RaftEvent]) -> Text {
    let mut text = Text::from("seconds ago  kind  what");
    for event in events {
        text.line(format!("{:>12.3}  {:<18}  {}", event.age_ms as f64 / 1000.0, event.kind, event.text));
    }
    text
}
