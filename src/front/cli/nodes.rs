//! `skep members` and `skep node`: who belongs to the swarm, as what, and how many may fail.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::{AvailabilityArg, LsArgs, NodeCommand, NodesArgs};
use super::commands::{ids, inspect, list, pairs, write_and_show};
use super::context::{CommandContext, unexpected};
use super::exit::{DONE, Ended, Failure};
use super::format::{FormatArg, pretty, rows};
use super::output::{clean, tell, word};
use super::parse::{self, FilterTerm};
use super::service::{drain, node_ps};
use super::{labels, objects, several};
use crate::base::sys::time::monotonic;
use crate::base::types::api::{Answer, MemberReport, QueryKind, RaftState, Write};
use crate::base::types::object::Kind;
use crate::base::types::{Code, MemberRole, Object, ObjectId, Role};
use crate::front::docker_api::node_documents;
use crate::front::syntax::values::choice;
use crate::manager::control::even_managers;
use crate::transport::client::ClientError;

/// `skep members`.
pub fn members(context: &mut CommandContext, format: &FormatArg) -> Ended {
    let members = member_reports(context)?;
    let rows: Vec<Value> = members.iter().map(member_row).collect();
    let columns = [
        ("NODE", "node_id"),
        ("RAFT", "raft_id"),
        ("NAME", "name"),
        ("ADDR", "addr"),
        ("ROLE", "role"),
        ("LEADER", "leader"),
        ("REACHABLE", "reachable"),
        ("MATCH", "match"),
        ("RTT MS", "rtt_ms"),
    ];
    if let Some(format) = format.get(false) {
        return format.print_own(&mut context.out, &columns, &rows);
    }
    context.out.rows(&columns, &rows)?;
    show_tolerance(context, &members)?;
    DONE
}

fn member_row(member: &MemberReport) -> Value {
    json!({
        "node_id": member.node_id,
        "raft_id": member.raft_id,
        "name": member.name,
        "addr": member.addr,
        "role": member.role,
        "leader": member.leader,
        "reachable": member.reachable,
        "match": member.matched,
        // Milliseconds to the microsecond; a product would print 0.30000000000000004.
        "rtt_ms": member.rtt_us.map(|us| us as f64 / 1000.0),
    })
}

/// `skep node`.
pub fn node(context: &mut CommandContext, command: &NodeCommand) -> Ended {
    match command {
        NodeCommand::Add(args) => super::install::add_nodes(context, args),
        NodeCommand::Ls { quiet, filter, format } => {
            let objects = list_nodes(context, filter)?;
            if let Some(format) = format.get(*quiet) {
                let (own_id, (mut nodes, tls)) =
                    (json!(context.client.hello().node_id), as_docker_shows(context, objects)?);
                nodes.sort_by_cached_key(|node| word(&node["Description"]["Hostname"]));
                let rows = nodes.iter().map(|node| rows::node(node, &tls, node["ID"] == own_id));
                return format.print(&mut context.out, &rows::NODE, rows);
            }
            if *quiet && !context.out.json {
                return ids(context, objects.iter().map(Object::id));
            }
            let members = member_reports(context)?;
            let rows: Vec<Value> = objects
                .iter()
                .map(|object| {
                    let mut row = objects::row(object);
                    objects::add_manager_state(&mut row, object, &members);
                    row
                })
                .collect();
            context.out.rows(objects::columns(Kind::Node), &rows)?;
            show_tolerance(context, &members)?;
            DONE
        }
        NodeCommand::Inspect { objects, pretty } => {
            let names = resolve_all(context, &objects.objects)?;
            if *pretty { show_pretty(context, &names) } else { inspect(context, Kind::Node, &names) }
        }
        NodeCommand::Ps { nodes, list } => node_ps(context, nodes, list).and(DONE),
        NodeCommand::Approve { objects, write } => {
            let nodes = resolve_all(context, &objects.objects)?;
            several::write(context, &nodes, write, "approve node", |node| Write::ApproveNode { node })
        }
        NodeCommand::Promote(args) => each_node(context, args, "promote", |node| role_of(node, Role::Manager)),
        NodeCommand::Demote(args) => each_node(context, args, "demote", |node| role_of(node, Role::Worker)),
        NodeCommand::Rm { force, nodes } => {
            each_node(context, nodes, "remove", |node| Write::RemoveNode { node, force: *force })
        }
        NodeCommand::Update { object, availability, role, wait, label, label_rm, version, write } => {
            let drains = *availability == Some(AvailabilityArg::Drain);
            if *wait && !drains && role.is_none() {
                return Err(Failure::usage("--wait needs --availability drain or --role"));
            }
            let node = resolve_self(context, &object.object)?;
            let request = Write::UpdateNode {
                node: node.clone(),
                role: role.map(Into::into),
                availability: availability.map(Into::into),
                set: pairs(label),
                remove: labels::keys_to_remove(context, Kind::Node, &node, label_rm, write),
                if_version: version.if_version,
            };
            write_and_show(context, write, request, || format!("cannot update node {}", clean(&object.object)))?;
            context.out.flush()?;
            if *wait && drains {
                drain::wait(context, &node)?;
            }
            if *wait && role.is_some() {
                wait_for_role(context, &node)?;
            }
            DONE
        }
    }
}

fn show_pretty(context: &mut CommandContext, names: &[String]) -> Ended {
    if context.out.json {
        return Err(Failure::usage("--pretty cannot be used with --json"));
    }
    let nodes = names.iter().map(|name| find(context, Kind::Node, name)).collect::<Result<_, _>>()?;
    let (nodes, _) = as_docker_shows(context, nodes)?;
    context.out.text(&nodes.iter().map(pretty::node).collect::<Vec<_>>().join("\n"))?;
    DONE
}

/// See [`node_documents`].
fn as_docker_shows(context: &mut CommandContext, nodes: Vec<Object>) -> Result<(Vec<Value>, Value), Failure> {
    let (cluster_id, members) = (context.client.hello().cluster_id.to_string(), member_reports(context)?);
    let Object::Cluster(cluster) = find(context, Kind::Cluster, &cluster_id)? else { return Err(unexpected()) };
    let shown = |object| {
        let Object::Node(mut node) = object else { return None };
        node.status.state = objects::shown_state(&node, &members);
        Some(*node)
    };
    Ok(node_documents(nodes.into_iter().filter_map(shown).collect(), &members, &cluster.root_ca))
}

fn find(context: &mut CommandContext, kind: Kind, name: &str) -> Result<Object, Failure> {
    match context.query(QueryKind::Inspect(kind, name.to_owned())) {
        Ok(Answer::Object(object)) => Ok(*object),
        Ok(_) => Err(unexpected()),
        Err(failure) => Err(failure.while_attempting(|| format!("cannot show {kind} {}", clean(name)))),
    }
}

/// One `--filter` of `skep node ls`.
#[derive(Clone, Debug)]
pub enum NodeFilterTerm {
    /// A field of the node's row, and its value.
    Field(&'static str, &'static str),
    /// By name, id or label, as for every object.
    Common(FilterTerm),
}

/// Parses a [`NodeFilterTerm`].
pub fn filter(text: &str) -> Result<NodeFilterTerm, String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let field = |name, words: [&'static str; 2]| {
        choice(value, &words.map(|word| (word, word))).map(|word| NodeFilterTerm::Field(name, word))
    };
    match name.to_ascii_lowercase().as_str() {
        "role" => field("role", ["manager", "worker"]),
        "membership" => field("membership", ["accepted", "pending"]),
        "node.label" => parse::filter(&format!("label={value}")).map(NodeFilterTerm::Common),
        _ => parse::filter(text)
            .map(NodeFilterTerm::Common)
            .map_err(|_| "expected name=, id=, label=, role= or membership=, and a value".to_owned()),
    }
}

/// Several values of one field mean any of them.
fn list_nodes(context: &mut CommandContext, terms: &[NodeFilterTerm]) -> Result<Vec<Object>, Failure> {
    let (mut filter, mut fields) = (Vec::new(), BTreeMap::<&str, Vec<&str>>::new());
    for term in terms {
        match term {
            NodeFilterTerm::Field(name, value) => fields.entry(*name).or_default().push(*value),
            NodeFilterTerm::Common(term) => filter.push(term.clone()),
        }
    }
    let mut nodes = list(context, Kind::Node, &LsArgs { quiet: false, filter, format: FormatArg::default() })?;
    for (name, values) in fields {
        nodes.retain(|node| objects::row(node)[name].as_str().is_some_and(|found| values.contains(&found)));
    }
    Ok(nodes)
}

/// Replaces `self` by the id of the node that answers, unless a node has that name.
pub fn resolve_self(context: &mut CommandContext, node: &str) -> Result<String, Failure> {
    if node == "self"
        && let Err(ClientError::Refused(status)) =
            context.client.query(QueryKind::Inspect(Kind::Node, node.to_owned()), true, context.timeout)
        && status.code == Code::NotFound
    {
        let Answer::Status(status) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
        return Ok(status.node_id.to_string());
    }
    Ok(node.to_owned())
}

/// [`resolve_self`] for each of `nodes`.
pub fn resolve_all(context: &mut CommandContext, nodes: &[String]) -> Result<Vec<String>, Failure> {
    nodes.iter().map(|node| resolve_self(context, node)).collect()
}

pub fn role_of(node: String, role: Role) -> Write {
    Write::UpdateNode {
        node,
        role: Some(role),
        availability: None,
        set: BTreeMap::new(),
        remove: Vec::new(),
        if_version: None,
    }
}

/// Asks the same of several nodes, one after the other, and waits for each if that is wanted.
fn each_node(context: &mut CommandContext, args: &NodesArgs, verb: &str, request: impl Fn(String) -> Write) -> Ended {
    if args.write.change_id.is_some() && args.nodes.len() > 1 {
        return Err(Failure::usage("--change-id repeats one change, so give only one node"));
    }
    let mut rows = Vec::new();
    let before = managers(context, args);
    let mut each = |node: &String| {
        let target = resolve_self(context, node)?;
        let written = context.write(&args.write, request(target))?;
        // By id from here on: the name may go with the node, or be another's. Of a change that was made long ago, and is asked
        // about again, nobody knows it.
        let id = if written.id == ObjectId(0) { node.clone() } else { written.id.to_string() };
        rows.push(json!({ "id": id, "version": written.revision }));
        if !context.out.json {
            context.out.line(&id)?;
        }
        if args.wait { wait_for_role(context, &id) } else { Ok(()) }
    };
    let done = args.nodes.iter().enumerate().try_for_each(|(place, node)| {
        each(node).map_err(|failure| {
            several::at_name(failure, &args.nodes, place)
                .while_attempting(|| format!("cannot {verb} node {}", clean(node)))
        })
    });
    if context.out.json && !rows.is_empty() {
        // What was done is said, also when the next of them failed.
        let said = if args.nodes.len() == 1 { rows.remove(0) } else { Value::Array(rows) };
        context.out.document(&said)?;
    }
    if done.is_err() {
        context.out.flush()?;
    }
    done?;
    let after = managers(context, args).filter(|after| before != Some(*after));
    if let Some(why) = after.and_then(even_managers) {
        tell(&format!("hint: {why}"));
    }
    DONE
}

/// How many managers there are, learners too: they are about to vote. `None` if nobody reads it, or if it cannot be told:
/// nothing fails because of that. Without --wait others may be on their way, and to find them would take all nodes.
fn managers(context: &mut CommandContext, args: &NodesArgs) -> Option<usize> {
    let is_told = args.wait && !context.out.json;
    is_told.then(|| member_reports(context).ok()).flatten().map(|members| members.len())
}

/// Waits until a node is what was asked of it, or gone.
fn wait_for_role(context: &mut CommandContext, id: &str) -> Result<(), Failure> {
    let deadline = monotonic() + context.timeout;
    loop {
        let left = deadline.since(monotonic());
        let answer = context.client.query(QueryKind::Inspect(Kind::Node, id.to_owned()), false, left.max(WAIT_PAUSE));
        let phase = match answer {
            Ok(Answer::Object(object)) => match &*object {
                Object::Node(node) => {
                    objects::phase(node, &member_reports(context).map_err(|failure| untold(id, failure))?)
                }
                _ => return Err(unexpected()),
            },
            Ok(_) => return Err(unexpected()),
            Err(ClientError::Refused(status)) if status.code == Code::NotFound => return Ok(()),
            // This manager was one of those that were to become workers, and it tells of no node any more.
            Err(ClientError::Refused(_)) if is_worker(context, id) => return Ok(()),
            Err(error) => return Err(untold(id, error.into())),
        };
        if phase.is_empty() {
            return Ok(());
        }
        if left <= WAIT_PAUSE {
            let message = format!("the change was requested but has not finished yet: {phase}");
            return Err(Failure::refused(Code::DeadlineExceeded, message).with_hint(format!(
                "the change continues in the background: `skep node inspect {id}` shows its progress, and `skep \
                     status` on that node and on the leader shows what delays it"
            )));
        }
        std::thread::sleep(WAIT_PAUSE);
    }
}

/// What was asked of the node is written, whatever became of the waiting.
fn untold(id: &str, failure: Failure) -> Failure {
    failure
        .while_attempting(|| format!("the change of node {id} was requested, but cannot tell whether it has finished"))
        .with_hint(format!("the change continues in the background: `skep node inspect {id}` shows its progress"))
}

/// Whether the node that answers is this one, and a worker.
fn is_worker(context: &mut CommandContext, id: &str) -> bool {
    match context.client.query(QueryKind::Status, true, context.timeout) {
        Ok(Answer::Status(status)) => {
            status.role == RaftState::Worker && (status.name == id || status.node_id.to_string().starts_with(id))
        }
        _ => false,
    }
}

/// Between two looks at something that converges.
const WAIT_PAUSE: Duration = Duration::from_millis(100);

pub fn member_reports(context: &mut CommandContext) -> Result<Vec<MemberReport>, Failure> {
    match context.query(QueryKind::Members)? {
        Answer::Members(members) => Ok(members),
        _ => Err(unexpected()),
    }
}

/// Below a table for people: how many managers may fail.
fn show_tolerance(context: &mut CommandContext, members: &[MemberReport]) -> Result<(), Failure> {
    let voters = members.iter().filter(|member| member.role == MemberRole::Voter).count();
    if !context.out.json && voters > 0 {
        let more = even_managers(voters).map(|why| format!("; {why}")).unwrap_or_default();
        context.out.line(&format!("\n{}{more}", tolerance(voters)))?;
    }
    Ok(())
}

pub fn tolerance(voters: usize) -> String {
    let s = if voters == 1 { "" } else { "s" };
    format!("{voters} voter{s}, tolerates {}", voters.saturating_sub(1) / 2)
}
