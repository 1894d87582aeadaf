//! `--label-rm` of nodes, configs and secrets.

use std::collections::BTreeMap;

use super::args::WriteArgs;
use super::context::CommandContext;
use skep_base::types::Kind;
use skep_base::types::api::{Answer, QueryKind};

/// The keys that `--label-rm` names as `K` or `K=V`. Warns of each that the object does not have.
pub fn keys_to_remove(
    context: &mut CommandContext,
    kind: Kind,
    object: &str,
    flags: &[String],
    args: &WriteArgs,
) -> Vec<String> {
    if flags.is_empty() {
        return Vec::new();
    }
    // A failed read is left for the write to report. The local read comes first, because it does not wait for a leader.
    let mut read =
        |stale| match context.client.query(QueryKind::Inspect(kind, object.to_owned()), stale, context.timeout) {
            Ok(Answer::Object(object)) => Some(object.labels().clone()),
            _ => None,
        };
    let mut labels = read(true);
    if labels.as_ref().is_some_and(|labels| flags.iter().any(|flag| !labels.contains_key(key(flag, labels)))) {
        labels = read(false);
    }
    // The earlier attempt of a repeated change may have removed the label.
    let warns = labels.is_some() && args.change_id.is_none();
    let labels = labels.unwrap_or_default();
    for flag in flags.iter().filter(|flag| warns && !labels.contains_key(key(flag, &labels))) {
        context.ui.warn(&format!("--label-rm {flag}: {kind} {object} has no such label"));
    }
    flags.iter().map(|flag| key(flag, &labels).to_owned()).collect()
}

/// A key that was set through the library may itself contain `=`.
fn key<'a>(flag: &'a str, labels: &BTreeMap<String, String>) -> &'a str {
    match flag.split_once('=') {
        Some((key, _)) if !labels.contains_key(flag) => key,
        _ => flag,
    }
}
