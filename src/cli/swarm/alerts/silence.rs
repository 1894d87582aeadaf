//! `skep alert silence` holds back the messages about some alerts, and `skep alert unsilence` ends such a silence.

use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use serde_json::{Value, json};

use super::{print_result, read_all};
use skep_base::sys::time::wall_ms;
use skep_base::types::alert::AlertKind;
use skep_base::types::api::{Answer, Filter, QueryKind};
use skep_base::types::receiver::{Silence, SilenceScope};
use skep_base::types::record::Record as _;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Kind, Object, Timestamp};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{Ended, Failure};
use skep_deploy::command::nodes::resolve_self;

#[derive(Clone, Debug, Args)]
#[group(multiple = false)]
pub struct ScopeArgs {
    /// Only the alerts about this node
    #[arg(long)]
    node: Option<String>,
    /// Only the alerts about this stack
    #[arg(long)]
    stack: Option<String>,
    /// Only the alerts about this service
    #[arg(long)]
    pub service: Option<String>,
    /// Only the alerts of this kind
    #[arg(long, value_parser = kinds())]
    kind: Option<AlertKind>,
}

fn kinds() -> impl clap::builder::TypedValueParser<Value = AlertKind> {
    PossibleValuesParser::new(AlertKind::ALL.map(AlertKind::name))
        .map(|name| AlertKind::ALL.into_iter().find(|kind| kind.name() == name).unwrap_or_default())
}

impl ScopeArgs {
    /// Returns the scope with the name as it was typed. Without a flag, the scope is all alerts.
    fn as_typed(&self) -> SilenceScope {
        if let Some(node) = &self.node {
            SilenceScope::Node(node.clone())
        } else if let Some(stack) = &self.stack {
            SilenceScope::Stack(stack.clone())
        } else if let Some(service) = &self.service {
            SilenceScope::Service(service.clone())
        } else if let Some(kind) = self.kind {
            SilenceScope::Kind(kind)
        } else {
            SilenceScope::All
        }
    }

    /// Returns the scope with the name under which alerts know its subject.
    /// For example, a node's id becomes its hostname.
    ///
    /// It fails if the node, stack or service does not exist, because the silence would have no effect.
    fn resolve(&self, context: &mut CommandContext) -> Result<SilenceScope, Failure> {
        match self.as_typed() {
            SilenceScope::Node(node) => Ok(SilenceScope::Node(hostname_of(context, node)?)),
            SilenceScope::Service(name) => {
                let summary = context.client.service(&name, false, context.timeout)?;
                Ok(SilenceScope::Service(summary.service.spec.annotations.name))
            }
            SilenceScope::Stack(name) => {
                check_stack_exists(context, &name)?;
                Ok(SilenceScope::Stack(name))
            }
            scope @ (SilenceScope::All | SilenceScope::Kind(_)) => Ok(scope),
        }
    }
}

/// Runs `skep alert silence`. It replaces an earlier silence with the same scope.
pub fn begin(context: &mut CommandContext, duration: Duration, scope: &ScopeArgs) -> Ended {
    let duration_ms = duration.as_millis() as u64;
    if !(1000..=Silence::LONGEST_MS).contains(&duration_ms) {
        return Err(Failure::usage("a silence lasts from 1s to 30d").with_hint("`skep alert unsilence` ends one"));
    }
    let silence = Silence { scope: scope.resolve(context)?, until: Timestamp(wall_ms() + duration_ms) };
    context.client.put_record(&silence, None, context.timeout)?;

    let line = format!("silenced until {}: {}", silence.until, silence.scope);
    print_result(context, &to_json(&silence), &[line])
}

/// Runs `skep alert unsilence`. It removes the silence with this scope, or every silence if `is_all` is true.
pub fn end(context: &mut CommandContext, scope: &ScopeArgs, is_all: bool) -> Ended {
    let mut silences = read_all::<Silence>(context)?;
    if !is_all {
        // Fall back to the typed name, because the silenced node, stack or service may have been removed since.
        let wanted = scope.resolve(context).unwrap_or_else(|_| scope.as_typed());
        silences.retain(|silence| silence.scope == wanted);
        if silences.is_empty() {
            return Err(Failure::refused(Code::NotFound, format!("there is no silence of {wanted}"))
                .with_hint("`skep alert ls` lists the silences, and `skep alert unsilence --all` ends them all"));
        }
    }

    let mut lines = Vec::new();
    for silence in &silences {
        // Ignore `NotFound`. The silence may have expired since it was read.
        if let Err(error) = context.client.remove_record::<Silence>(&silence.key(), None, context.timeout)
            && error.status().code != Code::NotFound
        {
            return Err(error.into());
        }
        lines.push(format!("no longer silenced: {}", silence.scope));
    }
    print_result(context, &silences.iter().map(to_json).collect(), &lines)
}

pub fn to_json(silence: &Silence) -> Value {
    json!({ "scope": silence.scope.to_string(), "until": silence.until })
}

/// Looks up a node by its name, its id or `self`, and returns its hostname.
fn hostname_of(context: &mut CommandContext, node: String) -> Result<String, Failure> {
    let reference = resolve_self(context, &node)?;
    if let Answer::Object(object) = context.query(QueryKind::Inspect(Kind::Node, reference))?
        && let Object::Node(found) = *object
    {
        return Ok(found.description.hostname);
    }
    Ok(node)
}

fn check_stack_exists(context: &mut CommandContext, stack: &str) -> Result<(), Failure> {
    for summary in context.client.services(&Filter::default(), false, context.timeout)? {
        if summary.service.spec.annotations.labels.get(STACK_LABEL).is_some_and(|label| label == stack) {
            return Ok(());
        }
    }
    Err(Failure::refused(Code::NotFound, format!("no stack has the name {stack}"))
        .with_hint("`skep stack ls` lists them"))
}
