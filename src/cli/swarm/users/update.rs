//! `skep user update`: changes a user's role, stacks or hosts, and keeps its key.

use clap::{ArgGroup, Args};

use super::grant::{self, HostGrant, stack};
use super::{LIST_HINT, document, find, name, role, warn_of_access_to_nodes, write_failure};
use skep_base::sys::time::wall_ms;
use skep_base::types::preview::host_pattern;
use skep_base::types::user::{User, UserRole};
use skep_base::types::{Code, Timestamp};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct UpdateArgs {
    /// The user's name
    #[arg(value_name = "NAME", value_parser = name)]
    name: String,
    /// The new role
    #[arg(long, value_name = "ROLE", group = "change", ignore_case = true, value_parser = role())]
    role: Option<UserRole>,
    /// Replace a deployer's stacks and patterns with this one; may be repeated
    #[arg(long, value_name = "STACK", group = "change", conflicts_with_all = ["stack_add", "stack_rm"], value_parser = stack)]
    stack: Vec<String>,
    /// Give a deployer another stack or pattern; may be repeated
    #[arg(long, value_name = "STACK", group = "change", value_parser = stack)]
    stack_add: Vec<String>,
    /// Take a stack or a pattern from a deployer; may be repeated
    #[arg(long, value_name = "STACK", group = "change", value_parser = stack)]
    stack_rm: Vec<String>,
    /// Replace a deployer's hosts with this one; may be repeated
    #[arg(long, value_name = "HOST", group = "change", conflicts_with_all = ["host_add", "host_rm"], value_parser = HostGrant::parse)]
    host: Vec<HostGrant>,
    /// Give a deployer another host, or a pattern such as '*.preview.example.com'; append ',tls=front' or ',forward-auth=URL' for its previews; may be repeated
    #[arg(long, value_name = "HOST", group = "change", value_parser = HostGrant::parse)]
    host_add: Vec<HostGrant>,
    /// Take a host from a deployer; may be repeated
    #[arg(long, value_name = "HOST", group = "change", value_parser = host_pattern)]
    host_rm: Vec<String>,
}

pub fn run(context: &mut CommandContext, args: &UpdateArgs) -> Ended {
    update(context, args).map_err(|failure| failure.while_attempting(|| format!("cannot update user {}", args.name)))
}

fn update(context: &mut CommandContext, args: &UpdateArgs) -> Ended {
    let old = find(context, &args.name)?;
    let user = changed(&old.value, args)?;
    let has_other_options = user.host_options != old.value.host_options;

    // Warn only about the stacks that the user gains.
    let gained_stacks = user.stacks.difference(&old.value.stacks).cloned().collect();
    warn_of_access_to_nodes(context, &User { stacks: gained_stacks, ..user.clone() })?;

    let former_patterns = old.value.stack_patterns.clone();
    let written = context.client.update_record(old, |stored| stored.clone_from(&user), context.timeout);
    written.map_err(|error| write_failure(error, LIST_HINT))?;
    grant::warn_of_orphans(context, former_patterns);
    if has_other_options {
        let text = "a running preview gets new options with its next deploy; to drop one, remove the preview first";
        context.ui.warn(text);
    }

    context.ui.report(&document(&user, Timestamp(wall_ms())), &user.name)?;
    context.ui.note(format!("user {} is now {}, with the same key", user.name, user.rights()));
    DONE
}

/// Returns the user with the role, the stacks and the hosts that the flags ask for.
fn changed(old: &User, args: &UpdateArgs) -> Result<User, Failure> {
    let mut user = old.clone();
    user.role = args.role.unwrap_or(old.role);
    for stack in &args.stack_rm {
        // Refuse to remove a stack that the user does not have. If a typo were ignored, the user would keep the stack
        // that the admin meant to remove.
        if !old.rights().stacks.contains(stack) {
            return Err(Failure::refused(Code::NotFound, format!("it has no stack {stack}")).with_hint(LIST_HINT));
        }
        grant::set_for(&mut user, stack).remove(stack);
    }
    for host in &args.host_rm {
        if !old.hosts.contains(host) {
            return Err(Failure::refused(Code::NotFound, format!("it has no host {host}")).with_hint(LIST_HINT));
        }
        user.hosts.remove(host);
        user.host_options.remove(host);
    }

    // Only a deployer has stacks, and `--stack` replaces all of them.
    let is_deployer = user.role == UserRole::Deployer;
    if !is_deployer || !args.stack.is_empty() {
        user.stacks.clear();
        user.stack_patterns.clear();
    }
    for stack in args.stack.iter().chain(&args.stack_add) {
        grant::set_for(&mut user, stack).insert(stack.clone());
    }
    if !is_deployer || !args.host.is_empty() {
        user.hosts.clear();
        user.host_options.clear();
    }
    for host in args.host.iter().chain(&args.host_add) {
        host.give_to(&mut user);
    }

    let has_stacks = !user.rights().stacks.is_empty();
    let removes_last_stack = !has_stacks && !args.stack_rm.is_empty();
    if is_deployer && removes_last_stack {
        let hint = format!("give it another with --stack-add, or remove it with `skep user rm {}`", user.name);
        return Err(Failure::usage("a deployer needs a stack").with_hint(hint));
    }
    grant::check(user.role, has_stacks, !user.hosts.is_empty())?;
    Ok(user)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: UpdateArgs,
    }

    /// Returns the new rights of a deployer of `crm` and `shop`, or the error.
    fn check(flags: &str) -> String {
        let Ok(line) = Line::try_parse_from(["update", "ci"].into_iter().chain(flags.split_whitespace())) else {
            return "usage".to_owned();
        };
        match changed(&User::for_test("ci", UserRole::Deployer, &["crm", "shop"]), &line.args) {
            Ok(user) => user.rights().to_string(),
            Err(failure) => failure.message,
        }
    }

    #[test]
    fn the_flags_change_the_role_and_the_stacks_and_nothing_is_ignored() {
        for (flags, expected) in [
            ("--role VIEWER", "viewer"),
            ("--role deployer", "deployer of crm, shop"),
            ("--stack blog --stack shop", "deployer of blog, shop"),
            ("--stack-add blog --stack-rm crm", "deployer of blog, shop"),
            ("--stack-rm crn", "it has no stack crn"),
            ("--stack-rm crm --stack-rm shop", "a deployer needs a stack"),
            ("--role admin --stack-add blog", "--stack is for deployers; the role admin covers all stacks"),
            ("--stack blog --stack-rm crm", "usage"),
            ("--stack pr-* --host *.Example.com", "deployer of pr-* on *.example.com"),
            ("--stack-add pr-* --stack-rm crm --stack-rm shop", "deployer of pr-*"),
            ("--host-rm a.example.com", "it has no host a.example.com"),
            ("--role viewer --host-add a.example.com", "--host is for deployers"),
            ("--stack pr-* --host-add a.test,tls=front --host-add a.test", "deployer of pr-* on a.test,tls=front"),
            ("--host a.test,shared=true", "usage"),
            ("--stack *", "usage"),
            ("", "usage"),
        ] {
            assert_eq!(check(flags), expected, "{flags}");
        }
    }
}
