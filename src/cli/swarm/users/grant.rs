//! The stacks, patterns and hosts of a deployer: reads them from flags, checks them, and finds its previews.

use std::collections::BTreeSet;

use skep_base::types::preview::{self, Preview};
use skep_base::types::user::{self, User, UserRole};
use skep_base::types::workload::https::route::syntax::Inherited;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;

/// The value of `--host`.
#[derive(Clone, Debug)]
pub struct HostGrant {
    pattern: String,
    /// The options that previews inherit.
    options: Option<String>,
}

impl HostGrant {
    /// Reads `PATTERN` or `PATTERN,OPTIONS`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (pattern, options) = match text.split_once(',') {
            Some((pattern, options)) => (pattern, Some(Inherited::parse(options)?.text())),
            None => (text, None),
        };
        Ok(Self { pattern: preview::host_pattern(pattern)?, options })
    }

    /// Adds the grant. Without options, it keeps those that the user has for the pattern, so that no login is lost unasked.
    pub fn give_to(&self, user: &mut User) {
        user.hosts.insert(self.pattern.clone());
        if let Some(options) = &self.options {
            user.host_options.insert(self.pattern.clone(), options.clone());
        }
    }
}

/// Parses the value of `--stack`, which is the name of a stack or a pattern.
pub fn stack(text: &str) -> Result<String, String> {
    if user::is_stack(text) || preview::is_stack_pattern(text) {
        return Ok(text.to_owned());
    }
    Err(format!("{}; {}", user::STACK_RULE, preview::PATTERN_RULE))
}

/// Returns the field of `user` that holds this value of `--stack`.
pub fn set_for<'u>(user: &'u mut User, stack: &str) -> &'u mut BTreeSet<String> {
    if preview::is_stack_pattern(stack) { &mut user.stack_patterns } else { &mut user.stacks }
}

/// Checks that a deployer has stacks or patterns, and that the other roles have neither those nor hosts.
pub fn check(role: UserRole, has_stacks: bool, has_hosts: bool) -> Result<(), Failure> {
    if role == UserRole::Deployer {
        if has_stacks {
            return Ok(());
        }
        return Err(Failure::usage("a deployer needs a stack").with_hint("add --stack STACK; it need not exist yet"));
    }
    if has_stacks {
        return Err(Failure::usage(format!("--stack is for deployers; the role {role} covers all stacks")));
    }
    if has_hosts {
        return Err(Failure::usage("--host is for deployers"));
    }
    Ok(())
}

/// Reads the previews that the caller may see.
pub fn previews(context: &mut CommandContext) -> Result<Vec<Preview>, Failure> {
    let records = context.client.records::<Preview>("", context.stale, context.timeout)?;
    Ok(records.into_iter().map(|record| record.value).collect())
}

/// Returns the names of the previews that were created through one of the patterns.
pub fn stacks_of<'p>(previews: &'p [Preview], patterns: &BTreeSet<String>) -> BTreeSet<&'p str> {
    let created = previews.iter().filter(|preview| patterns.contains(&preview.pattern));
    created.map(|preview| preview.stack.as_str()).collect()
}

/// Warns of the previews that no deployer can remove any more. `patterns` are those that a user has had until now.
///
/// The change of the user has been made, so a failed read only leaves the warning out.
pub fn warn_of_orphans(context: &mut CommandContext, mut patterns: BTreeSet<String>) {
    if patterns.is_empty() {
        return;
    }
    let Ok(users) = context.client.records::<User>("", false, context.timeout) else { return };
    let Ok(previews) = previews(context) else { return };
    patterns.retain(|pattern| !users.iter().any(|user| user.value.stack_patterns.contains(pattern)));
    let orphans: Vec<&str> = stacks_of(&previews, &patterns).into_iter().collect();
    if !orphans.is_empty() {
        let text = format!(
            "these previews stay, and no deployer has their pattern: {}; `skep stack rm --volumes STACK` removes one",
            orphans.join(", ")
        );
        context.ui.warn(&text);
    }
}
