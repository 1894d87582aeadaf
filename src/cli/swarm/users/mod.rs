//! `skep user`: manages the people and CI jobs that reach the managers over the network.
//!
//! This command makes a user's key and certificate on the client. The swarm stores only a digest of the public key.

mod grant;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use skep_base::pki::user::{Claim, certify};
use skep_base::pki::{self, PrivateKey};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::lookup;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Answer, Filter, QueryKind};
use skep_base::types::duration::short_duration;
use skep_base::types::preview::Preview;
use skep_base::types::record::Versioned;
use skep_base::types::user::{self, FormerKey, User, UserRole};
use skep_base::types::workload::addresses::is_public;
use skep_base::types::{Code, Expect, Kind, Object, ObjectId, Timestamp};
use skep_deploy::command::args::WriteArgs;
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::remote::{Context, MAX_MANAGERS, UserKey};
use skep_deploy::command::steps::milliseconds;
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::command::{address, parse, several};
use skep_deploy::stack::stack_labels;
use skep_manager::users::fields::reaches_node;
use skep_transport::client::{ClientError, Written};

#[derive(Clone, Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user and print its context, which holds the key and cannot be shown again
    Add {
        #[command(flatten)]
        key: KeyArgs,
        /// What the user may do
        #[arg(long, value_name = "ROLE", ignore_case = true, value_parser = role())]
        role: UserRole,
        /// A stack that a deployer may change, or a pattern for its previews such as 'shop-pr-*'; may be repeated
        #[arg(long, value_name = "STACK", value_parser = grant::stack)]
        stack: Vec<String>,
        /// A host that a deployer may route, or a pattern such as '*.preview.example.com'; append ',tls=front' or ',forward-auth=URL' for its previews; may be repeated
        #[arg(long, value_name = "HOST", value_parser = grant::HostGrant::parse)]
        host: Vec<grant::HostGrant>,
    },
    /// Give a user a new key and print its context; the old key works for a while
    Renew {
        #[command(flatten)]
        key: KeyArgs,
        /// How long the old key still works; 0s ends it now [default: 7d]
        #[arg(long, value_name = "D", value_parser = parse::duration)]
        overlap: Option<Duration>,
    },
    /// Change a user's role, stacks or hosts; its key stays
    Update(update::UpdateArgs),
    /// List the users, and when their keys expire
    #[command(alias = "list")]
    Ls {
        /// Print only the names
        #[arg(short, long)]
        quiet: bool,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Remove users, and end their sessions
    #[command(alias = "remove")]
    Rm {
        /// The users' names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

#[derive(Clone, Debug, Args)]
pub struct KeyArgs {
    /// The user's name
    #[arg(value_name = "NAME", value_parser = name)]
    name: String,
    /// The key expires after this time [default: 365d]
    #[arg(long, value_name = "D", value_parser = ttl)]
    ttl: Option<Duration>,
    /// Where the user reaches a manager; may be repeated [default: the addresses that the managers advertise]
    #[arg(long, value_name = "HOST[:PORT]")]
    manager: Vec<String>,
}

/// Runs a subcommand of `skep user`.
pub fn user(context: &mut CommandContext, command: &UserCommand) -> Ended {
    match command {
        UserCommand::Add { key, role, stack, host } => add(context, key, *role, stack, host)
            .map_err(|failure| failure.while_attempting(|| format!("cannot add user {}", key.name))),
        UserCommand::Renew { key, overlap } => renew(context, key, *overlap)
            .map_err(|failure| failure.while_attempting(|| format!("cannot renew the key of user {}", key.name))),
        UserCommand::Update(args) => update::run(context, args),
        UserCommand::Ls { quiet, format } => list(context, *quiet, format),
        UserCommand::Rm { names } => remove(context, names),
    }
}

/// Removes each of the named users.
fn remove(context: &mut CommandContext, names: &[String]) -> Ended {
    several::write_each(context, names, &WriteArgs { change_id: None }, "remove user", |context, name| {
        // Look the user up first, so that the result can name the user's id.
        let User { id, stack_patterns, .. } = find(context, name)?.value;
        let removal = context.client.remove_record::<User>(name, None, context.timeout);
        let written = removal.map_err(|error| write_failure(error, LIST_HINT))?;
        // Standard output keeps the id, which scripts may read.
        context.ui.note(format!("removed user {name}"));
        grant::warn_of_orphans(context, stack_patterns);
        Ok(Some(Written { id, ..written }))
    })
}

fn add(
    context: &mut CommandContext,
    args: &KeyArgs,
    role: UserRole,
    stacks: &[String],
    hosts: &[grant::HostGrant],
) -> Ended {
    grant::check(role, !stacks.is_empty(), !hosts.is_empty())?;
    let ttl = args.ttl.unwrap_or(TTL);
    let key = NewKey::make(context, args, ttl)?;
    let mut user = User {
        name: args.name.clone(),
        id: ObjectId(OsEntropy.next_u128()),
        role,
        stacks: BTreeSet::new(),
        stack_patterns: BTreeSet::new(),
        hosts: BTreeSet::new(),
        host_options: BTreeMap::new(),
        key: key.claim.key.clone(),
        expires: key.claim.expires,
        generation: 0,
        former: None,
        ttl_ms: Some(milliseconds(ttl)),
    };
    for stack in stacks {
        grant::set_for(&mut user, stack).insert(stack.clone());
    }
    for host in hosts {
        host.give_to(&mut user);
    }
    warn_of_access_to_nodes(context, &user)?;
    key.store_and_print(context, &user, Expect::Absent)
}

/// Replaces a user's key. The old key keeps working for the duration `overlap`, or until it expires if that is sooner.
fn renew(context: &mut CommandContext, args: &KeyArgs, overlap: Option<Duration>) -> Ended {
    let Versioned { value: old, version } = find(context, &args.name)?;
    let now = Timestamp(wall_ms());
    // A user has room for only one former key, so this renewal would end the key that the last renewal replaced. If
    // that key still works, require an explicit `--overlap` as confirmation.
    if overlap.is_none()
        && let Some(former_expires) = former_key_expiry(&old, now)
    {
        let why = format!("the key before the last renewal works until {former_expires}, and this would end it now");
        return Err(Failure::refused(Code::FailedPrecondition, why).with_hint("to go on, add --overlap 7d"));
    }

    // Without `--ttl`, the new key lives as long as the old key did.
    let old_ttl = old.ttl_ms.map_or(TTL, Duration::from_millis);
    let ttl = args.ttl.unwrap_or(old_ttl);
    let key = NewKey::make(context, args, ttl)?;

    let overlap_ms = milliseconds(overlap.unwrap_or(OVERLAP));
    let old_key_expires = old.expires.min(Timestamp(now.0.saturating_add(overlap_ms)));
    let former =
        if old_key_expires > now { Some(FormerKey { key: old.key.clone(), expires: old_key_expires }) } else { None };
    let user = User {
        former,
        key: key.claim.key.clone(),
        expires: key.claim.expires,
        generation: old.generation.saturating_add(1),
        ttl_ms: Some(milliseconds(ttl)),
        ..old
    };
    key.store_and_print(context, &user, Expect::Version(version))
}

fn find(context: &mut CommandContext, name: &str) -> Result<Versioned<User>, Failure> {
    let found = context.client.record::<User>(name, false, context.timeout)?;
    found.ok_or_else(|| Failure::refused(Code::NotFound, "there is no such user").with_hint(LIST_HINT))
}

fn list(context: &mut CommandContext, is_quiet: bool, format: &FormatArg) -> Ended {
    let records = context.client.records::<User>("", context.stale, context.timeout)?;
    let users = records.iter().map(|record| &record.value);
    let now = Timestamp(wall_ms());
    let has_patterns_or_hosts = users.clone().any(User::has_patterns_or_hosts);
    let previews = if has_patterns_or_hosts { grant::previews(context)? } else { Vec::new() };
    let format = format.unless_plain_table();
    let mut documents = Vec::new();
    for user in users.clone() {
        let mut document = document(user, now);
        document["previews"] = json!(grant::stacks_of(&previews, &user.stack_patterns));
        documents.push(document);
    }
    if let Some(format) = format {
        return format.print_documents(&context.ui, &documents);
    }
    let text = if is_quiet {
        Text::of(users.map(|user| &user.name))
    } else {
        let mut columns = vec![("NAME", "name"), ("ROLE", "role"), ("STACKS", "stacks")];
        if has_patterns_or_hosts {
            columns.extend([("HOSTS", "hosts"), ("PREVIEWS", "previews")]);
        }
        columns.push(("EXPIRES", "expires"));
        let rows: Vec<Value> = users.map(|user| row(user, &previews, now)).collect();
        Text::table(&columns, &rows)
    };
    context.ui.report(&documents.into(), text)?;
    DONE
}

/// Returns the user as `--json` prints it.
fn document(user: &User, now: Timestamp) -> Value {
    let User { name, id, role, stacks, stack_patterns, hosts, host_options, expires, .. } = user;
    json!({
        "name": name,
        "id": id,
        "role": role,
        "stacks": stacks,
        "stack_patterns": stack_patterns,
        "hosts": hosts,
        "host_options": host_options,
        "expires": expires,
        "expired": *expires <= now,
        "former_key_expires": former_key_expiry(user, now),
    })
}

/// Returns the user's row in the table of `skep user ls`.
fn row(user: &User, previews: &[Preview], now: Timestamp) -> Value {
    let mut expires = describe_expiry(user.expires, now);
    if let Some(former_expires) = former_key_expiry(user, now) {
        expires += &format!(" (the old key {})", describe_expiry(former_expires, now));
    }
    let stacks: Vec<&str> = user.stacks.union(&user.stack_patterns).map(String::as_str).collect();
    let hosts: Vec<String> = user.rights().hosts.into_iter().collect();
    let mut preview_count = String::new();
    if !user.stack_patterns.is_empty() {
        preview_count = grant::stacks_of(previews, &user.stack_patterns).len().to_string();
    }
    json!({
        "name": user.name,
        "role": user.role,
        "stacks": stacks.join(","),
        "hosts": hosts.join(","),
        "previews": preview_count,
        "expires": expires,
    })
}

fn describe_expiry(expires: Timestamp, now: Timestamp) -> String {
    if expires > now {
        format!("in {}", short_duration(expires.0 - now.0))
    } else {
        format!("expired {} ago", short_duration(now.0 - expires.0))
    }
}

/// Returns when the key that the last renewal replaced will expire. Returns `None` if it no longer works.
fn former_key_expiry(user: &User, now: Timestamp) -> Option<Timestamp> {
    let expires = user.former.as_ref()?.expires;
    if expires > now { Some(expires) } else { None }
}

/// Warns about each service in the user's stacks that has access to its node.
///
/// A deployer chooses the images of its services, so it gains whatever access an admin has given to those services.
fn warn_of_access_to_nodes(context: &mut CommandContext, user: &User) -> Result<(), Failure> {
    let name = &user.name;
    for stack in &user.stacks {
        let filter = Filter { labels: stack_labels(Some(stack)), ..Filter::default() };
        for summary in context.client.services(&filter, false, context.timeout)? {
            let spec = &summary.service.spec;
            let fields = reaches_node(spec).join(", ");
            if !fields.is_empty() {
                let service = &spec.annotations.name;
                let warning =
                    format!("service {service} reaches its node through {fields}, and {name} may deploy {stack}");
                context.ui.warn(&warning);
            }
        }
    }
    Ok(())
}

/// A new key for a user, which the swarm does not know yet, and the other values for the user's context.
struct NewKey {
    key: PrivateKey,
    certificate_pem: String,
    /// What the certificate says, including the digest of the key.
    claim: Claim,
    /// The addresses that the user's client will connect to. They come from `--manager`, or default to `advertised`.
    managers: Vec<String>,
    /// The addresses that the managers advertise.
    advertised: Vec<String>,
}

impl NewKey {
    /// Generates a key, and a self-signed certificate that is valid for `ttl`.
    fn make(context: &mut CommandContext, args: &KeyArgs, ttl: Duration) -> Result<Self, Failure> {
        let chosen = chosen_addresses(&args.manager, &context.ui)?;
        let Answer::Members(members) = context.query(QueryKind::Members)? else { return Err(unexpected()) };
        let advertised: Vec<String> = members.into_iter().map(|member| member.addr).take(MAX_MANAGERS).collect();
        if chosen.is_empty()
            && let Some(host) = context.client.manager_host()
            && let Some(warning) = warning_of_private_addresses(&advertised, &host, &args.name)
        {
            context.ui.warn(&warning);
        }
        let managers = if chosen.is_empty() { advertised.clone() } else { chosen };

        let key = pki::generate_key(&mut OsEntropy);
        let swarm = context.client.hello().cluster_id;
        let internal = |error: pki::PkiError| Failure::internal(error.to_string());
        let certificate_pem = certify(&key, &args.name, swarm, wall_ms(), ttl, &mut OsEntropy).map_err(internal)?;
        let claim = Claim::of_pem(&certificate_pem).map_err(internal)?;
        Ok(Self { key, certificate_pem, claim, managers, advertised })
    }

    /// Stores the user's record, and prints the context that holds the key.
    fn store_and_print(self, context: &mut CommandContext, user: &User, expect: Expect) -> Ended {
        let Self { key, certificate_pem, claim, managers, advertised } = self;
        let name = &user.name;
        let hint = format!("`skep user ls` lists the users, and `skep user renew {name}` makes a new key");
        let roots_before = roots(context)?;
        context.client.put_record(user, Some(expect), context.timeout).map_err(|error| write_failure(error, &hint))?;

        // Read the root certificates again, because a root rotation may have finished since the first read. If this is
        // the swarm's first user, the swarm has not recorded that rotation, and a client with the old root could not
        // connect. The second read also tells the followers that the write is committed.
        //
        // The second read fails if the admin who runs this command has just renewed their own key without an overlap.
        // The new key must still be printed, so the roots from the first read are then used.
        let roots_pem = roots(context).unwrap_or(roots_before);
        let user_key = UserKey { name: name.clone(), certificate_pem, key_pem: key.to_pem(), roots_pem };
        let line = Context { swarm: claim.cluster_id, managers, user: Some(user_key), advertised }.to_line();
        print_context(context, user, &line)
    }
}

/// Behind a cloud's NAT the managers know only their private addresses. `host` is the one by which this command has come.
fn warning_of_private_addresses(advertised: &[String], host: &str, user: &str) -> Option<String> {
    let is_private = |address: &String| address.parse::<SocketAddr>().is_ok_and(|address| !is_public(address.ip()));
    if !advertised.iter().all(is_private) || !lookup::host(host).ok()?.into_iter().any(is_public) {
        return None;
    }
    Some(format!(
        "the context has only private addresses ({}), and this machine reaches the swarm at {host}; for a key that works \
         from outside, run `skep user renew {user} --manager {host}`",
        advertised.join(", ")
    ))
}

/// Prints a user's context, which is one line, and says when the user's keys expire.
fn print_context(context: &mut CommandContext, user: &User, line: &str) -> Ended {
    let now = Timestamp(wall_ms());
    let mut document = document(user, now);
    document["context"] = line.into();
    context.ui.report(&document, line)?;
    let former = match former_key_expiry(user, now) {
        Some(expires) => format!("; the old key works until {expires}"),
        None => String::new(),
    };
    context.ui.note(format!("the key of {} {} expires at {}{former}", user.role, user.name, user.expires));
    context.ui.hint(
        "the line holds the key, and cannot be shown again; put it into SKEP_CONTEXT, or save it with \
         `skep context add`",
    );
    DONE
}

/// Checks the values of `--manager`, and adds the default port to those that have none.
fn chosen_addresses(given: &[String], ui: &Ui) -> Result<Vec<String>, Failure> {
    if given.len() > MAX_MANAGERS {
        return Err(Failure::usage(format!("a context has at most {MAX_MANAGERS} managers")));
    }
    given.iter().map(|text| address::complete("--manager", text, Some(address::DEFAULT_PORT), ui)).collect()
}

/// Returns the swarm's root certificate in PEM. During a root rotation, the result also holds the next root.
fn roots(context: &mut CommandContext) -> Result<String, Failure> {
    let id = context.client.hello().cluster_id.to_string();
    let answer = context.client.query(QueryKind::Inspect(Kind::Cluster, id), false, context.timeout)?;
    let Answer::Object(object) = answer else { return Err(unexpected()) };
    let Object::Cluster(cluster) = *object else { return Err(unexpected()) };
    let current_pem = &cluster.root_ca.certificate;
    let next_pem = cluster.root_ca.rotation.as_ref().map_or("", |rotation| rotation.certificate.as_str());
    let roots = pki::root_facts(&format!("{current_pem}\n{next_pem}")).map_err(|_| unexpected())?;
    Ok(roots.into_iter().map(|root| root.pem).collect())
}

/// Turns the error of a write into a failure. The failure gets `hint` in three cases: the outcome of the write is
/// unknown, the user already exists, or the user does not exist.
///
/// Other commands advise a retry with `--change-id` after an unknown outcome. `skep user` does not have that flag,
/// because a retry would generate a different key.
fn write_failure(error: ClientError, hint: &str) -> Failure {
    match error {
        ClientError::OutcomeUnknown { status, .. } => {
            let why = format!("the change may or may not have been applied: {}", status.message);
            Failure::refused(Code::Unknown, why).with_hint(hint)
        }
        error if matches!(error.status().code, Code::AlreadyExists | Code::NotFound) => {
            Failure::from(error).with_hint(hint)
        }
        error => error.into(),
    }
}

/// Returns the parser for `--role`, which accepts the name of a role in any case.
fn role() -> impl TypedValueParser<Value = UserRole> {
    PossibleValuesParser::new(UserRole::ALL.map(UserRole::name))
        .try_map(|text| UserRole::ALL.into_iter().find(|role| role.name().eq_ignore_ascii_case(&text)).ok_or("no role"))
}

fn name(text: &str) -> Result<String, &'static str> {
    if user::is_name(text) { Ok(text.to_owned()) } else { Err(user::NAME_RULE) }
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse::duration(text)?;
    if !(Duration::from_secs(1)..=MAX_TTL).contains(&ttl) {
        return Err("it must be 1s to 3650d".to_owned());
    }
    Ok(ttl)
}

const LIST_HINT: &str = "`skep user ls` lists the users";
const TTL: Duration = Duration::from_secs(365 * 86_400);
const MAX_TTL: Duration = Duration::from_secs(3650 * 86_400);
const OVERLAP: Duration = Duration::from_secs(7 * 86_400);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_addresses_get_a_warning_only_if_the_command_has_come_by_a_public_one() {
        let check = |advertised: &str, host: &str| warning_of_private_addresses(&[advertised.to_owned()], host, "ci");
        assert!(check("10.0.0.11:4242", "203.0.113.1").unwrap().ends_with("renew ci --manager 203.0.113.1`"));
        assert_eq!(check("10.0.0.11:4242", "10.0.0.11"), None);
        assert_eq!(check("m1.example:4242", "203.0.113.1"), None);
    }
}
