//! `/networks/prune`: the swarm's unused overlays, and the engine's unused networks.

use serde_json::{Value, json};

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::super::filters::Filters;
use super::standalone;
use crate::docker_model::error::{ApiError, Result};
use skep_base::types::Code;
use skep_base::types::api::Filter;
use skep_base::types::object::Network;
use skep_deploy::syntax::values;
use skep_transport::client::ClientError;

pub fn networks(call: &mut Call<'_>) -> Result<Reply> {
    let selection = Selection::new(call.filters(&["label", "label!", "until"])?)?;
    // A worker has the engine's networks only.
    let mut deleted = if call.manager().is_ok() { prune_overlays(call, &selection)? } else { Vec::new() };
    deleted.extend(prune_engine(call).map_err(|error| after(&deleted, error))?);
    Ok(Reply::json(200, &json!({ "NetworksDeleted": Some(deleted).filter(|names| !names.is_empty()) })))
}

struct Selection {
    filters: Filters,
    until_ns: u64,
}

impl Selection {
    fn new(filters: Filters) -> Result<Self> {
        let until_ns = match filters.values("until") {
            [] => u64::MAX,
            [text] => values::time_ns(text).map_err(|why| ApiError::invalid(format!("invalid filter until: {why}")))?,
            _ => return Err(ApiError::invalid("more than one until filter specified")),
        };
        Ok(Self { filters, until_ns })
    }

    /// As in Docker, `label!` spares a network that has all of its labels.
    fn includes(&self, network: &Network) -> bool {
        let filters = &self.filters;
        let labels = &network.spec.annotations.labels;
        let is_spared = !filters.values("label!").is_empty() && filters.allows_labels("label!", labels);
        !network.is_host()
            && !network.spec.ingress
            && network.meta.created_at.0.saturating_mul(1_000_000) <= self.until_ns
            && filters.allows_labels("label", labels)
            && !is_spared
    }
}

/// The leader decides what is in use, so a network that a service has just joined stays.
fn prune_overlays(call: &mut Call<'_>, selection: &Selection) -> Result<Vec<Value>> {
    standalone::await_reports(call);
    let client = call.manager()?;
    let mut deleted = Vec::new();
    for network in client.networks(&Filter::default(), false, TIMEOUT)?.iter().filter(|it| selection.includes(it)) {
        match client.remove_network(&network.id.to_string(), TIMEOUT) {
            Ok(_) => deleted.push(network.name().into()),
            Err(ClientError::Refused(status))
                if matches!(status.code, Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound) => {}
            Err(error) => return Err(after(&deleted, error.into())),
        }
    }
    Ok(deleted)
}

fn prune_engine(call: &Call<'_>) -> Result<Vec<Value>> {
    let discovery = match &call.options.engine {
        Some(discovery) if call.engine().is_some() => discovery,
        _ => return Ok(Vec::new()),
    };
    let engine = discovery.find().map_err(|error| ApiError::new(502, error.to_string()))?;
    let answer = engine.call("POST", &format!("/networks/prune?{}", call.query), None);
    let answer =
        answer.map_err(|error| ApiError::new(502, format!("the engine's networks are not pruned: {error}")))?;
    let mut deleted = answer["NetworksDeleted"].as_array().cloned().unwrap_or_default();
    let Some(executor) = call.executor() else { return Ok(deleted) };
    let own = executor.networks();
    let count = deleted.len();
    deleted.retain(|name| !name.as_str().unwrap_or_default().starts_with(&own.prefix));
    // The engine has taken skep's networks from stopped containers, which it may start again by itself.
    for attachment in executor.attachments().iter().filter(|it| deleted.len() < count && !it.state.is_terminal()) {
        if engine.inspect(&attachment.container).is_ok_and(|found| found.is_some_and(|it| !it.is_alive())) {
            executor.prepare_start(&attachment.container);
        }
    }
    Ok(deleted)
}

/// An error must not hide what was removed before it.
fn after(deleted: &[Value], error: ApiError) -> ApiError {
    let names: Vec<&str> = deleted.iter().filter_map(Value::as_str).collect();
    if names.is_empty() { error } else { error.within(&format!("after removing {}", names.join(", "))) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::http::Query;
    use skep_base::types::Timestamp;

    #[test]
    fn filters_choose_by_label_and_by_age() -> Result<()> {
        let mut network = Network::default();
        network.meta.created_at = Timestamp(100_000);
        network.spec.annotations.labels.insert("a".to_owned(), "b".to_owned());
        let includes = |filters: Value| -> Result<bool> {
            let query = Query::default().with("filters", filters);
            Ok(Selection::new(Filters::parse(&query, &["label", "label!", "until"])?)?.includes(&network))
        };
        for (key, value, expected) in [
            ("label", "a=b", true),
            ("label", "a=c", false),
            ("label!", "a", false),
            ("label!", "a=c", true),
            ("until", "99", false),
            ("until", "1970-01-01T00:01:41Z", true),
            ("until", "24h", true),
        ] {
            assert_eq!(includes(json!({ key: [value] }))?, expected, "{key}={value}");
        }
        assert!(includes(json!({ "until": ["soon"] })).is_err() && includes(json!({ "until": ["1", "2"] })).is_err());
        Ok(())
    }
}
