//! `/secrets` and `/configs`.

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::{created, dropped_labels};
use crate::docker_model::data::{Data, DataSpec};
use crate::docker_model::error::{ApiError, Result};
use skep_base::types::Kind;
use skep_base::types::api::Write;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_deploy::command::args::Freshness;

pub fn list(call: &mut Call<'_>, kind: Kind) -> Result<Reply> {
    let filters = call.filters(&["id", "name", "names", "label"])?;
    let mut objects = call.list(kind, &filters.to_stored(), Freshness::Current)?;
    objects.retain(|object| filters.allows_labels("label", object.labels()));
    Ok(Reply::json(200, &objects.into_iter().filter_map(Data::new).collect::<Vec<_>>()))
}

pub fn inspect(call: &mut Call<'_>, kind: Kind) -> Result<Reply> {
    Ok(Reply::json(200, &Data::new(call.inspect(kind, call.id, Freshness::Current)?)))
}

pub fn create_secret(call: &mut Call<'_>) -> Result<Reply> {
    let spec = call.json::<DataSpec>()?.into_secret()?;
    let write = match spec.templating {
        // The plain write works while some managers still run a release without services.
        None => Write::CreateSecret { name: spec.annotations.name, labels: spec.annotations.labels, data: spec.data },
        Some(_) => return create_template(call, WorkloadWrite::CreateSecret(spec.into())),
    };
    Ok(created(call.manager()?.write(write, TIMEOUT)?))
}

pub fn create_config(call: &mut Call<'_>) -> Result<Reply> {
    let spec = call.json::<DataSpec>()?.into_config();
    let write = match spec.templating {
        None => Write::CreateConfig { name: spec.annotations.name, labels: spec.annotations.labels, data: spec.data },
        Some(_) => return create_template(call, WorkloadWrite::CreateConfig(spec.into())),
    };
    Ok(created(call.manager()?.write(write, TIMEOUT)?))
}

/// Changes the labels. `docker stack deploy` sends the data again, which passes if it is the same.
pub fn update(call: &mut Call<'_>, kind: Kind) -> Result<Reply> {
    let wanted: DataSpec = call.json()?;
    let object = call.inspect(kind, call.id, Freshness::Current)?;
    let id = object.id();
    let version = call.expect_version(object.meta().version)?;
    let current = Data::new(object).ok_or_else(ApiError::unexpected)?.spec;
    let has_same_data = match kind {
        _ if wanted.data.0.is_empty() => true,
        Kind::Secret => call.manager()?.secret_equals(id, Sensitive(wanted.data.0), TIMEOUT)?,
        _ => wanted.data == current.data,
    };
    let has_same_drivers = wanted.driver == current.driver
        && (wanted.templating.name.is_empty() || wanted.templating == current.templating);
    if wanted.name != current.name || !has_same_data || !has_same_drivers {
        let hint = format!("give the changed {kind} another name; `skep stack deploy` does that by itself");
        return Err(ApiError::invalid(format!("only updates to Labels are allowed\nhint: {hint}")));
    }
    let set = wanted.labels.unwrap_or_default();
    let labels = current.labels.unwrap_or_default();
    if set != labels {
        let object = id.to_string();
        let remove = dropped_labels(&labels, &set);
        call.manager()?.write(Write::UpdateLabels { kind, object, set, remove, if_version: Some(version) }, TIMEOUT)?;
    }
    Ok(Reply::empty(200))
}

pub fn remove(call: &mut Call<'_>, kind: Kind) -> Result<Reply> {
    let write = Write::Remove { kind, object: call.id.to_owned(), if_version: None };
    call.manager()?.write(write, TIMEOUT)?;
    Ok(Reply::empty(204))
}

fn create_template(call: &mut Call<'_>, write: WorkloadWrite) -> Result<Reply> {
    Ok(created(call.manager()?.write_workload(write, None, TIMEOUT)?))
}
