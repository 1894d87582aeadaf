//! `skep ca`: the root certificate, and its replacement by another.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use skep_base::pki::root_digest;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::Code;
use skep_base::types::api::{
    Answer, Call, NewRoot, QueryKind, RootCaReport, RootCertificate, RotationNode, RotationReport, Write,
};
use skep_base::types::object::Standing;
use skep_deploy::command::args::{Common, WriteArgs};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::nodes::resolve_all;
use skep_deploy::command::text::read_as;
use skep_deploy::command::ui::{Text, Ui, Written};
use skep_transport::client::{given_root, own_root};

#[derive(Clone, Debug, Subcommand)]
pub enum CaCommand {
    /// Show the root certificate and the progress of a rotation
    Show,
    /// Replace the root certificate; every node gets a new certificate while the swarm keeps running
    Rotate(RotateArgs),
}

#[derive(Clone, Debug, Args)]
pub struct RotateArgs {
    /// The new root certificate as PEM; giving the current root cancels a rotation [default: generate one]
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// The certificate's private key as unencrypted PEM (PKCS#8, SEC1 or PKCS#1; ed25519, P-256, P-384 or RSA), or `-`
    /// for standard input
    #[arg(long, value_name = "FILE|-")]
    pub key: Option<PathBuf>,
    /// Do not wait for this node, which must join again afterwards; may be repeated. Without --cert, it applies to the
    /// rotation in progress
    #[arg(long, value_name = "NODE")]
    pub skip: Vec<String>,
    /// Show progress until the rotation has finished
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub write: WriteArgs,
}

/// `skep ca`.
pub fn run(common: &Common, command: &CaCommand, ui: &Ui) -> Ended {
    let exit = match command {
        CaCommand::Show => {
            let mut context = CommandContext::open(common, ui)?;
            let report = report(&mut context)?;
            context.ui.report(&json!(report), shown(&report))?;
            Exit::Done
        }
        CaCommand::Rotate(args) => {
            // Read before a manager is asked: a person who types a key keeps no connection waiting.
            let root = root(args).map_err(|failure| failure.while_attempting(attempted))?;
            rotate(&mut CommandContext::open(common, ui)?, args, root)?
        }
    };
    Ok(exit)
}

fn attempted() -> String {
    "cannot replace the root certificate".to_owned()
}

/// The root that is asked for: from files, or a new one.
fn root(args: &RotateArgs) -> Result<NewRoot, Failure> {
    if args.cert.is_none() && args.key.is_none() {
        return own_root(wall_ms(), &mut OsEntropy).map_err(|error| Failure::internal(error.to_string()));
    }
    let read = |path: Option<&Path>| match path {
        Some(path) => read_as(skep_base::text::pem, path, MAX_PEM_BYTES).map(|pem| pem.to_string()),
        None => Ok(String::new()),
    };
    Ok(given_root(&read(args.cert.as_deref())?, read(args.key.as_deref())?.into_bytes(), &mut OsEntropy))
}

fn rotate(context: &mut CommandContext, args: &RotateArgs, root: NewRoot) -> Ended {
    let resume = !args.skip.is_empty() && args.cert.is_none() && args.key.is_none();
    let skip = resolve_all(context, &args.skip).map_err(|failure| failure.while_attempting(attempted))?;
    let write = Write::RotateRoot { root, skip, resume };
    let written = context.write(&args.write, write).map_err(|failure| failure.while_attempting(attempted))?;
    if !args.skip.is_empty() {
        context.ui.hint(
            "a skipped node without a new certificate is cut off when the rotation ends; it must join again, \
             with an empty data directory and a new token, after `skep shim --stop --data-dir DIR`",
        );
    }
    // What was asked for may have been asked for before under the same id, with another root: the store tells.
    let report = report(context).map_err(|failure| {
        failure.while_attempting(|| "the change was applied, but cannot show the result".to_owned()).with_hint(GOES_ON)
    })?;
    let target = report.rotation.as_ref().map_or(&report.digest, |rotation| &rotation.root.digest).clone();
    if args.wait {
        return wait(context, report, &target);
    }
    let under_way = report.rotation.is_some();
    context.ui.report(&json!({ "digest": target, "version": written.revision, "rotating": under_way }), &target)?;
    if let Some(rotation) = &report.rotation {
        context.ui.note(format!("{}; see `skep ca show`", progress(rotation)));
        context.ui.hint(
            "the rotation replaces all join tokens when it ends: print each with \
                 `skep token show --role ROLE`, and repeat any `skep token create`",
        );
    }
    Ok(Exit::Done)
}

/// Until the swarm's root is `target`: a line whenever something moves.
fn wait(context: &mut CommandContext, mut report: RootCaReport, target: &str) -> Ended {
    let deadline = context.is_limited.then(|| monotonic() + context.timeout);
    let mut told = None;
    loop {
        let rotation = match &report.rotation {
            None if report.digest == target => {
                wait_for_root_file(context, target);
                context.ui.stream(
                    || json!({ "digest": target, "done": true }),
                    || format!("the root certificate is {target}"),
                )?;
                context.ui.flush()?;
                return Ok(Exit::Done);
            }
            None => {
                return Err(superseded(&format!(
                    "the rotation was cancelled, and the root certificate is {}",
                    report.digest
                )));
            }
            Some(rotation) if rotation.root.digest != target => {
                return Err(superseded(&format!("the rotation now targets another root, {}", rotation.root.digest)));
            }
            Some(rotation) => rotation,
        };
        let now = context.ui.pick(progress_json(rotation, target).to_string(), progress(rotation));
        if told.as_ref() != Some(&now) {
            if let Written::Closed = context.ui.stream(|| progress_json(rotation, target), || &now)? {
                return Ok(Exit::Done);
            }
            if let Written::Closed = context.ui.flush()? {
                return Ok(Exit::Done);
            }
            told = Some(now);
        }
        if deadline.is_some_and(|deadline| monotonic() >= deadline) {
            return Err(Failure::refused(
                Code::DeadlineExceeded,
                "not all nodes got a new certificate before the timeout",
            )
            .with_hint(GOES_ON));
        }
        std::thread::sleep(LOOK);
        report = self::report(context).map_err(|failure| {
            failure.while_attempting(|| "cannot wait for the rotation to end".to_owned()).with_hint(GOES_ON)
        })?;
    }
}

/// A manager replaces its `pki/root.crt` shortly after the rotation ends, and a script may copy that file next. Gives up where the
/// file cannot be read or does not change: the rotation has ended all the same.
fn wait_for_root_file(context: &mut CommandContext, target: &str) {
    let Ok(Answer::Diagnosis(diagnosis)) = context.client.call(Call::Diagnose, &(), context.timeout) else { return };
    // The log's path is relative to the manager's working directory if its --data-dir is.
    let beside = [Path::new(&diagnosis.raft.disk.dir), &context.socket].map(|path| path.with_file_name("pki/root.crt"));
    if context.is_remote() {
        return;
    }
    let Some(file) = beside.iter().find(|file| file.is_absolute() && file.exists()).or(beside.last()) else { return };
    let deadline = monotonic() + ROOT_FILE_PATIENCE;
    while std::fs::read_to_string(file).is_ok_and(|roots| root_digest(&roots) != target) && monotonic() < deadline {
        std::thread::sleep(LOOK / 5);
    }
}

const ROOT_FILE_PATIENCE: Duration = Duration::from_secs(10);

const GOES_ON: &str = "the rotation continues in the background: `skep ca show` shows its progress";

fn superseded(why: &str) -> Failure {
    Failure::refused(Code::Aborted, why)
        .while_attempting(|| "cannot wait for the rotation to end".to_owned())
        .with_hint("`skep ca show` shows the current rotation")
}

fn report(context: &mut CommandContext) -> Result<RootCaReport, Failure> {
    match context.query(QueryKind::RootCa)? {
        Answer::RootCa(report) => Ok(*report),
        _ => Err(unexpected()),
    }
}

fn progress_json(rotation: &RotationReport, target: &str) -> Value {
    json!({
        "digest": target,
        "done": false,
        "converged": rotation.converged,
        "total": rotation.total,
        "waiting": rotation.waiting,
        "waiting_for": rotation.waiting_for,
        "skipped": rotation.skipped,
    })
}

/// One line.
fn progress(rotation: &RotationReport) -> String {
    let RotationReport { total, converged, waiting, waiting_for, .. } = rotation;
    let mut text = format!("{converged} of {total} nodes have certificates of the new root");
    let mut named: Vec<String> = waiting_for
        .iter()
        .take(NAMED)
        .map(|node| {
            let lost = if node.connected == Some(false) { "not reachable, " } else { "" };
            let since = match node.standing {
                Standing::NotAsked => String::new(),
                _ => format!(" since {}", node.since),
            };
            format!("{} ({}, {lost}{}{since})", node.name, node.role.name(), words(node))
        })
        .collect();
    let more = waiting.saturating_sub(named.len() as u64);
    if more > 0 {
        named.push(format!("{more} more"));
    }
    if !named.is_empty() {
        text.push_str(&format!("; waiting for {}", named.join(", ")));
    }
    text
}

fn words(node: &RotationNode) -> String {
    match node.standing {
        Standing::NotAsked => "not told to renew yet",
        Standing::Asked => "told to renew",
        Standing::Signing => "its certificate is being issued",
        Standing::Issued => "its certificate is issued but not in use yet",
        Standing::Failed => return format!("refused: {}", node.error),
        Standing::Converged => "done",
    }
    .to_owned()
}

fn shown(report: &RootCaReport) -> Text {
    let mut text = Text::new();
    text.field("root", &report.digest);
    for root in &report.roots {
        text.field("subject", &root.subject);
        text.field("valid", format!("from {} to {}", root.not_before, root.not_after));
    }
    if !report.has_key {
        text.field("warning", "the swarm does not hold the key, and cannot sign certificates");
    }
    let Some(rotation) = &report.rotation else { return text };
    let RootCertificate { digest, subject, not_before, not_after, .. } = &rotation.root;
    let RotationReport { started_at, total, converged, waiting, waiting_for, skipped, .. } = rotation;
    text.line("");
    text.field("rotation", format!("to {digest}"));
    text.field("subject", subject);
    text.field("valid", format!("from {not_before} to {not_after}"));
    text.field("since", started_at);
    text.field("nodes", format!("{converged} of {total} have certificates of the new root"));
    if !waiting_for.is_empty() {
        text.section(format!("waiting for {}:", count(*waiting)));
        text.append(&nodes(waiting_for));
    }
    if !skipped.is_empty() {
        text.section("skipped; these nodes are cut off when the rotation ends, and must join again:");
        text.append(&nodes(skipped));
    }
    text
}

fn count(nodes: u64) -> String {
    if nodes == 1 { "1 node".to_owned() } else { format!("{nodes} nodes") }
}

fn nodes(nodes: &[RotationNode]) -> Text {
    let rows: Vec<Value> = nodes
        .iter()
        .map(|node| {
            json!({
                "node_id": node.node_id,
                "name": node.name,
                "role": node.role.name(),
                "connected": node.connected,
                "state": words(node),
                "since": node.since,
            })
        })
        .collect();
    let columns = [
        ("NODE", "node_id"),
        ("NAME", "name"),
        ("ROLE", "role"),
        ("CONNECTED", "connected"),
        ("STATE", "state"),
        ("SINCE", "since"),
    ];
    Text::table(&columns, &rows)
}

/// Between two looks at how far it is.
const LOOK: Duration = Duration::from_millis(250);
/// Nodes that a line of progress names.
const NAMED: usize = 5;
/// What managers take for a certificate or key.
const MAX_PEM_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{NodeId, Role, Timestamp};

    fn certificate(digest: &str) -> RootCertificate {
        RootCertificate {
            digest: digest.to_owned(),
            issuer: "key".to_owned(),
            subject: "CN=swarm-ca\u{1b}[2J".to_owned(),
            not_before: Timestamp(0),
            not_after: Timestamp(86_400_000),
            certificate: "PEM".to_owned(),
        }
    }

    fn node(id: u128, standing: Standing, connected: Option<bool>) -> RotationNode {
        RotationNode {
            node_id: NodeId(id),
            name: format!("m{id}"),
            role: Role::Manager,
            standing,
            since: Timestamp(60_000),
            connected,
            error: if standing == Standing::Failed { "no\u{7}".to_owned() } else { String::new() },
            in_skip_list: false,
        }
    }

    fn rotation(waiting_for: Vec<RotationNode>, waiting: u64) -> RotationReport {
        let skipped = vec![node(9, Standing::Asked, Some(false))];
        let root = certificate("NEW");
        let started_at = Timestamp(1000);
        RotationReport { root, started_at, total: 5, converged: 2, waiting, waiting_for, skipped }
    }

    #[test]
    fn progress_names_who_holds_it_up_and_since_when() {
        let waiting = vec![node(2, Standing::Asked, Some(false)), node(3, Standing::NotAsked, Some(true))];
        assert_eq!(
            progress(&rotation(waiting, 2)),
            "2 of 5 nodes have certificates of the new root; waiting for m2 (manager, not reachable, told to renew since \
             1970-01-01T00:01:00.000Z), m3 (manager, not told to renew yet)"
        );
        let many = (1..=9).map(|id| node(id, Standing::Signing, None)).collect();
        assert!(progress(&rotation(many, 120)).ends_with(", 115 more"));
        assert!(!progress(&rotation(Vec::new(), 0)).contains("waiting"));
    }

    #[test]
    fn what_is_shown_is_clean_and_says_who_must_join_again() {
        let waiting = vec![node(2, Standing::Failed, None)];
        let report = RootCaReport {
            digest: "OLD".to_owned(),
            roots: vec![certificate("OLD")],
            has_key: false,
            rotation: Some(rotation(waiting, 1)),
        };
        let text = shown(&report);
        assert!(
            text.starts_with("root      OLD\nsubject   CN=swarm-ca\u{FFFD}[2J\nvalid     from 1970-01-01"),
            "{text}"
        );
        for part in ["does not hold the key", "rotation  to NEW\n", "2 of 5", "waiting for 1 node:", "join again", "m9"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains('\u{1b}') && !text.contains('\u{7}'), "{text:?}");
        let quiet = shown(&RootCaReport { has_key: true, rotation: None, ..report });
        assert!(!quiet.contains("rotation") && !quiet.contains("warning"), "{quiet}");
    }
}
