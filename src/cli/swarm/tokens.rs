//! `skep token`: the join tokens.
//!
//! A token is made here and not by the manager: the request then says all that there is to do, and when it is repeated, at
//! another manager too, it does the same.

use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};

use super::managers;
use skep_base::pki::JoinToken;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Answer, QueryKind, Write};
use skep_base::types::object::{Kind, Sensitive};
use skep_base::types::{Code, Object, ObjectId, Role, Timestamp};
use skep_deploy::command::args::{LsArgs, ObjectsArg, RoleArg, WriteArgs};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::steps::{ids, inspect, list, milliseconds, pairs};
use skep_deploy::command::{objects, parse, several};
use skep_deploy::syntax::values;

#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Print the join tokens, or one of them
    Show {
        /// Only the token for this role
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: Option<RoleArg>,
    },
    /// Replace the join tokens, or one of them, and print the new ones; nodes that have joined are not affected
    Rotate {
        /// Only the token for this role
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: Option<RoleArg>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Create a join token with an expiry, a use limit or labels, and print it; it cannot be shown again
    Create {
        /// The role of the nodes that join with the token
        #[arg(long, value_name = "ROLE", ignore_case = true)]
        role: RoleArg,
        /// A label for the nodes that join with the token; may be repeated
        #[arg(short, long, value_name = "K[=V]", value_parser = values::label)]
        label: Vec<(String, String)>,
        /// The token expires after this time, such as 1h
        #[arg(long, value_name = "D", value_parser = parse::duration)]
        ttl: Option<Duration>,
        /// How many nodes may join with the token
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// List the tokens made with `skep token create`
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show tokens that were made with `skep token create`
    Inspect(ObjectsArg),
    /// Remove tokens, so that no more nodes can join with them
    #[command(alias = "remove")]
    Rm {
        #[command(flatten)]
        objects: ObjectsArg,
        #[command(flatten)]
        write: WriteArgs,
    },
}

/// Carries the command out.
pub fn token(context: &mut CommandContext, command: &TokenCommand) -> Ended {
    match command {
        TokenCommand::Show { role } => {
            show(context, role.map(Role::from))?;
            if role.map(Role::from) == Some(Role::Manager) {
                managers::tell_before_join(context);
            }
        }
        TokenCommand::Rotate { role, write: args } => {
            let role = role.map(Role::from);
            if role.is_none() && args.change_id.is_some() {
                let failure = Failure::usage("--change-id repeats the rotation of one token, so it needs --role");
                return Err(failure.with_hint("add `--role manager` or `--role worker`"));
            }
            let roles = role.map_or_else(|| BOTH.to_vec(), |role| vec![role]);
            for (done, role) in roles.iter().enumerate() {
                let attempted = || match roles[..done].first() {
                    Some(first) => {
                        format!("the {} token is replaced, but cannot rotate the {} token", first.name(), role.name())
                    }
                    None => format!("cannot rotate the {} token", role.name()),
                };
                let written =
                    make(context).and_then(|token| context.write(args, Write::RotateToken { role: *role, token }));
                written.map_err(|failure| {
                    let alone = format!("`skep token rotate --role {}`", role.name());
                    let mut failure = failure.while_attempting(attempted).of_part(&alone);
                    if let Some(next) = roles.get(done + 1) {
                        failure.message += &format!("; the {} token is not replaced yet", next.name());
                    }
                    failure
                })?;
            }
            // What the swarm has now: another may have rotated at the same time, or an earlier attempt made it.
            show(context, role).map_err(|failure| {
                let done = "the rotation succeeded, but cannot show the new tokens";
                let show = |role: &Role| format!("`skep token show --role {}`", role.name());
                let commands: Vec<String> = roles.iter().map(show).collect();
                failure.while_attempting(|| done.to_owned()).with_hint(format!("later, run {}", commands.join(" and ")))
            })?;
        }
        TokenCommand::Create { role, label, ttl, uses, write: args } => {
            let role = Role::from(*role);
            let token = make(context)?;
            let text = text(&token)?;
            let write =
                Write::CreateToken { role, labels: pairs(label), ttl_ms: ttl.map(milliseconds), uses: *uses, token };
            let written = context
                .write(args, write)
                .map_err(|failure| failure.while_attempting(|| format!("cannot create a {} token", role.name())))?;
            if text.parse().map(|token: JoinToken| token.object_id()) != Ok(written.id) {
                // An earlier attempt made a token, and nobody knows its text any more.
                let (message, hint) = match written.id {
                    ObjectId(0) => (
                        format!(
                            "the earlier attempt created a token at revision {}, which cannot be shown again",
                            written.revision
                        ),
                        "find it with `skep token ls`, remove it with `skep token rm ID`, and create another"
                            .to_owned(),
                    ),
                    id => (
                        format!("the earlier attempt created token {id}, which cannot be shown again"),
                        format!("`skep token rm {id}`, then create another"),
                    ),
                };
                return Err(Failure::refused(Code::FailedPrecondition, message).with_hint(hint));
            }
            context.ui.report(
                &json!({ "id": written.id, "role": role, "token": text, "version": written.revision }),
                &text,
            )?;
            if role == Role::Manager {
                managers::tell_before_join(context);
            }
        }
        TokenCommand::Ls(args) => {
            let objects = list(context, Kind::Token, args)?;
            let format = args.format.get(args.quiet);
            if context.ui.is_brief(args.quiet) && format.is_none() {
                return ids(context, objects.iter().map(Object::id));
            }
            let now = Timestamp(wall_ms());
            let rows: Vec<Value> = objects
                .iter()
                .map(|object| {
                    let mut row = objects::row(object);
                    objects::add_token_state(&mut row, object, now);
                    row
                })
                .collect();
            if let Some(format) = format {
                return format.print_own(&context.ui, objects::columns(Kind::Token), &rows);
            }
            context.ui.rows(objects::columns(Kind::Token), &rows)?;
        }
        TokenCommand::Inspect(names) => return inspect(context, Kind::Token, &names.objects),
        TokenCommand::Rm { objects, write } => {
            return several::write(context, &objects.objects, write, "remove token", |token| Write::RemoveToken {
                token,
            });
        }
    }
    Ok(Exit::Done)
}

const BOTH: [Role; 2] = [Role::Manager, Role::Worker];

/// A new token for the swarm's root.
pub fn make(context: &mut CommandContext) -> Result<Sensitive, Failure> {
    let id = context.client.hello().cluster_id.to_string();
    let Answer::Object(object) = context.query(QueryKind::Inspect(Kind::Cluster, id))? else {
        return Err(unexpected());
    };
    let Object::Cluster(cluster) = *object else { return Err(unexpected()) };
    let token = JoinToken::generate(&cluster.root_ca.certificate, &mut OsEntropy);
    Ok(Sensitive(token.to_string().into_bytes()))
}

fn text(token: &Sensitive) -> Result<String, Failure> {
    String::from_utf8(token.0.clone()).map_err(|_| unexpected())
}

/// Prints the token for a role, or both.
fn show(context: &mut CommandContext, role: Option<Role>) -> Result<(), Failure> {
    let mut ask = |role: Role| match context.query(QueryKind::Token(role))? {
        Answer::Token(token) => text(&token),
        _ => Err(unexpected()),
    };
    match role {
        Some(role) => {
            let token = ask(role)?;
            context.ui.report(&json!({ "role": role, "token": token }), &token)?;
        }
        None => {
            let rows = BOTH
                .into_iter()
                .map(|role| Ok(json!({ "role": role, "token": ask(role)? })))
                .collect::<Result<Vec<_>, Failure>>()?;
            context.ui.rows(&[("ROLE", "role"), ("TOKEN", "token")], &rows)?;
        }
    }
    Ok(())
}
