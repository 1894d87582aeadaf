//! `skep members` and `skep node`: who belongs to the swarm, as what, and how many may fail.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::{managers, status};
use crate::workload::service::{TaskListArgs, drain, node_ps};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, MemberReport, QueryKind, RaftState, Write};
use skep_base::types::object::{Availability, Kind};
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::{Code, MemberRole, Object, ObjectId, Role};
use skep_daemon::docker_model;
use skep_deploy::command::args::{LsArgs, ObjectArg, ObjectsArg, RoleArg, VersionArg, WriteArgs};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::{FormatArg, pretty, rows};
use skep_deploy::command::nodes::{member_reports, resolve_all, resolve_self, role_of};
use skep_deploy::command::objects::word;
use skep_deploy::command::parse::{self, FilterTerm};
use skep_deploy::command::pinned;
use skep_deploy::command::steps::{ids, inspect, list, pairs, write_and_show};
use skep_deploy::command::ui::Text;
use skep_deploy::command::{labels, live_data, objects, several};
use skep_deploy::syntax::values::{self, choice};
use skep_manager::control::even_managers;
use skep_transport::client::ClientError;

#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// Install skep on other machines over ssh, and join them to this swarm
    Add(super::add::AddArgs),
    /// List nodes
    #[command(alias = "list")]
    Ls {
        /// Print ids only
        #[arg(short, long)]
        quiet: bool,
        /// name=PREFIX, id=PREFIX, label=K[=V], role=manager|worker or membership=accepted|pending; may be repeated
        #[arg(short, long, value_name = "FILTER", value_parser = filter)]
        filter: Vec<NodeFilterTerm>,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Show nodes; `self` is this node
    Inspect {
        #[command(flatten)]
        objects: ObjectsArg,
        /// Print a short page, as Docker does
        #[arg(long)]
        pretty: bool,
    },
    /// List the tasks of nodes
    Ps {
        /// Names, ids, or unambiguous prefixes of ids [default: this node]
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
        #[command(flatten)]
        list: TaskListArgs,
    },
    /// Approve a node that waits to join, or let a node with a long-expired certificate renew it once within 24 hours
    Approve {
        #[command(flatten)]
        objects: ObjectsArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Promote workers to managers
    Promote(NodesArgs),
    /// Demote managers to workers; the last manager cannot be demoted
    Demote(NodesArgs),
    /// Change a node's labels, availability or role
    #[command(group = clap::ArgGroup::new("awaited").args(["availability", "role"]).multiple(true))]
    #[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        object: ObjectArg,
        /// Whether the node takes tasks
        #[arg(long, value_name = "AVAILABILITY", ignore_case = true, group = "changes")]
        availability: Option<AvailabilityArg>,
        /// Promote or demote the node
        #[arg(long, value_name = "ROLE", ignore_case = true, group = "changes")]
        role: Option<RoleArg>,
        /// Wait until the node has its --role, and with `--availability drain` until its tasks have ended (for 15m,
        /// unless --timeout is given)
        #[arg(long, requires = "awaited")]
        wait: bool,
        /// Set a label; may be repeated
        #[arg(short, long, visible_alias = "label-add", value_name = "K[=V]", value_parser = values::label, group = "changes")]
        label: Vec<(String, String)>,
        /// Remove a label; may be repeated
        #[arg(long, value_name = "K[=V]", group = "changes")]
        label_rm: Vec<String>,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Move a node's pinned data and its tasks to other nodes, and then remove it
    ///
    /// It checks first, shows its plan and asks. It removes the node only when the services run again, and deletes nothing on
    /// its disk. After an interruption, run it again.
    Retire(super::retire::RetireArgs),
    /// Remove a node that is down
    #[command(alias = "remove")]
    Rm {
        /// Also remove a node that is up, or a manager, which is demoted first
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        nodes: NodesArgs,
    },
}

#[derive(Clone, Debug, Args)]
pub struct NodesArgs {
    /// Names, ids, unambiguous id prefixes, or `self`
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
    /// Wait until the change has finished, or until --timeout
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AvailabilityArg {
    /// Takes tasks
    Active,
    /// Keeps its tasks, takes no new ones
    Pause,
    /// Moves its tasks to other nodes
    Drain,
}

impl From<AvailabilityArg> for Availability {
    fn from(availability: AvailabilityArg) -> Self {
        match availability {
            AvailabilityArg::Active => Self::Active,
            AvailabilityArg::Pause => Self::Pause,
            AvailabilityArg::Drain => Self::Drain,
        }
    }
}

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
        return format.print_own(&context.ui, &columns, &rows);
    }
    context.ui.rows(&columns, &rows)?;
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
        NodeCommand::Add(args) => super::add::add_nodes(context, args),
        NodeCommand::Retire(args) => super::retire::retire(context, args),
        NodeCommand::Ls { quiet, filter, format } => {
            context.ahead(|context| drop(member_reports(context)));
            let objects = list_nodes(context, filter)?;
            if let Some(format) = format.get(*quiet) {
                let own_id = json!(context.client.hello().node_id);
                let (mut nodes, tls) = as_docker_shows(context, objects)?;
                nodes.order_by_key(|node| word(&node["Description"]["Hostname"]));
                let rows = nodes.iter().map(|node| rows::node(node, &tls, node["ID"] == own_id));
                return format.print(&context.ui, &rows::NODE, rows);
            }
            if context.ui.is_brief(*quiet) {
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
            context.ui.rows(objects::columns(Kind::Node), &rows)?;
            if objects.iter().any(|it| matches!(it, Object::Node(node) if node.status.addr.is_empty())) {
                context.warn_of_standby();
            }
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
            for name in resolve_all(context, &nodes.nodes)? {
                warn_of_removal(context, name);
            }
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
            let before = role.and_then(|_| managers::before_change(context));
            write_and_show(context, write, request, || format!("cannot update node {}", object.object))?;
            if role.is_some() {
                let after = managers::after_change(context);
                managers::tell_if_even(&context.ui, before, after);
            }
            if drains {
                let is_there = |it: &VolumeSummary| {
                    it.claim.hostname.eq_ignore_ascii_case(&node) || it.claim.node.to_string().starts_with(&node)
                };
                pinned::report(context, is_there, "its tasks stop and wait until the node is active again");
            }
            if *wait && drains {
                drain::wait(context, &node, &node)?;
            }
            if *wait && role.is_some() {
                wait_for_role(context, &node)?;
            }
            DONE
        }
    }
}

/// Names the data that services lose with a node. If the node is not found, its removal says so.
fn warn_of_removal(context: &mut CommandContext, name: String) {
    let answer = context.client.query(QueryKind::Inspect(Kind::Node, name), true, context.timeout);
    if let Ok(Answer::Object(object)) = answer
        && let Object::Node(node) = &*object
    {
        let text = format!("its tasks cannot run once that node is removed; {}", live_data::WAY_BACK);
        pinned::report(context, |volume| volume.is_live_on(node.id), &text);
        if node.description.facts().is_founder {
            let name = &node.description.hostname;
            let text = format!(
                "{name} has the founders' secret, with which an empty box joins again; to keep it out, give the others a \
                 new secret with `skep install --founder-secret-file FILE`"
            );
            context.ui.warn(&text);
        }
    }
}

fn show_pretty(context: &mut CommandContext, names: &[String]) -> Ended {
    context.ui.require_text("--pretty")?;
    let nodes = names.iter().map(|name| find(context, Kind::Node, name)).collect::<Result<_, _>>()?;
    let (nodes, _) = as_docker_shows(context, nodes)?;
    context.ui.print(Text::sections(nodes.iter().map(pretty::node)))?;
    DONE
}

/// See [`docker_model::node::documents`].
fn as_docker_shows(context: &mut CommandContext, nodes: Vec<Object>) -> Result<(Vec<Value>, Value), Failure> {
    let cluster_id = context.client.hello().cluster_id.to_string();
    let members = member_reports(context)?;
    let Object::Cluster(cluster) = find(context, Kind::Cluster, &cluster_id)? else { return Err(unexpected()) };
    let shown = |object| {
        let Object::Node(mut node) = object else { return None };
        node.status.state = objects::shown_state(&node, &members);
        Some(*node)
    };
    Ok(docker_model::node::documents(nodes.into_iter().filter_map(shown).collect(), &members, &cluster.root_ca))
}

fn find(context: &mut CommandContext, kind: Kind, name: &str) -> Result<Object, Failure> {
    match context.query(QueryKind::Inspect(kind, name.to_owned())) {
        Ok(Answer::Object(object)) => Ok(*object),
        Ok(_) => Err(unexpected()),
        Err(failure) => Err(failure.while_attempting(|| format!("cannot show {kind} {name}"))),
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
    let mut filter = Vec::new();
    let mut fields = BTreeMap::<&str, Vec<&str>>::new();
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

/// Asks the same of several nodes, one after the other, and waits for each if that is wanted.
fn each_node(context: &mut CommandContext, args: &NodesArgs, verb: &str, request: impl Fn(String) -> Write) -> Ended {
    if args.write.change_id.is_some() && args.nodes.len() > 1 {
        return Err(Failure::usage("--change-id repeats one change, so give only one node"));
    }
    let mut rows = Vec::new();
    let before = managers::before_change(context);
    let mut after = None;
    let mut each = |node: &String| {
        let target = resolve_self(context, node)?;
        let written = context.write(&args.write, request(target))?;
        // By id from here on: the name may go with the node, or be another's. Of a change that was made long ago, and is asked
        // about again, nobody knows it.
        let id = if written.id == ObjectId(0) { node.clone() } else { written.id.to_string() };
        rows.push(json!({ "id": id, "version": written.revision }));
        context.ui.print(&id)?;
        // The manager that answers may be a worker after the wait.
        if args.nodes.last() == Some(node) {
            after = managers::after_change(context);
        }
        if args.wait { wait_for_role(context, &id) } else { Ok(()) }
    };
    let done = args.nodes.iter().enumerate().try_for_each(|(place, node)| {
        each(node).map_err(|failure| {
            several::at_name(failure, &args.nodes, place).while_attempting(|| format!("cannot {verb} node {node}"))
        })
    });
    if !rows.is_empty() {
        // What was done is said, also when the next of them failed.
        let said = if args.nodes.len() == 1 { rows.remove(0) } else { Value::Array(rows) };
        context.ui.print_json(&said)?;
    }
    done?;
    managers::tell_if_even(&context.ui, before, after);
    DONE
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

/// Below a table for people: how many managers may fail.
fn show_tolerance(context: &mut CommandContext, members: &[MemberReport]) -> Result<(), Failure> {
    // Only people get this line, and it costs a query.
    if !context.ui.shows_progress(false) || !members.iter().any(|member| member.role == MemberRole::Voter) {
        return Ok(());
    }
    // The findings name the managers that are behind, which a lone manager never is. The table is worth showing even if
    // they cannot be read.
    let found = match members {
        [_] => Default::default(),
        _ => context.client.findings(context.timeout).unwrap_or_default(),
    };
    let voters = status::Voters::of(members, &found);
    let mut line = voters.tolerance();
    if !voters.is_complete() {
        line += &format!(" ({})", voters.counts());
    }
    if let Some(why) = even_managers(voters.all as usize) {
        line += &format!("; {why}");
    }
    context.ui.print(Text::of(["", &line]))
}
