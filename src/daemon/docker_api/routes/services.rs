//! `/services`.

use serde_json::json;

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::super::filters::Filters;
use super::{bridge, host_cidr, sequence};
use crate::docker_model::error::{ApiError, Result};
use crate::docker_model::service::{Service, ServiceSpec, ServiceStatus};
use crate::docker_model::task::{CONTAINER_RUNTIME, runtime_name};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::api::Filter;
use skep_base::types::object::{self as stored, PublishMode, Runtime, Sensitive, VirtualIp};
use skep_base::types::workload::harm::{self, ServiceWrite, outline};
use skep_base::types::workload::https::{HttpsSettings, route};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::workload::{DOCKER_EXECUTOR, ServiceSummary};
use skep_deploy::command::port_warnings::{self, PortChange};
use skep_deploy::stack::{Swarm, keep_digest};
use skep_manager::constraint;
use skep_manager::control::redact::values;
use skep_manager::control::workload::login;
use skep_manager::exposure;
use skep_manager::guard;
use skep_manager::orchestrator::update::was_left_unchanged;
use skep_manager::settings;
use skep_transport::client::ClientError;

const MODES: [&str; 4] = ["replicated", "global", "replicated-job", "global-job"];

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&["id", "name", "label", "mode", "runtime"])?;
    if let Some(mode) = filters.values("mode").iter().find(|mode| !MODES.contains(&mode.as_str())) {
        return Err(ApiError::invalid(format!("invalid filter: mode {mode:.80?} is not one of {}", MODES.join(", "))));
    }
    let mut summaries = call.manager()?.services(&filters.to_stored(), false, TIMEOUT)?;
    summaries.retain(|summary| {
        let spec = &summary.service.spec;
        filters.allows_exactly("mode", spec.mode.name())
            && allows_runtime(&filters, &spec.task)
            && filters.allows_labels("label", &spec.annotations.labels)
    });
    add_node_addresses(call, &mut summaries)?;
    let with_status = call.flag("status");
    let with_counts = |summary: ServiceSummary| {
        let status = with_status.then(|| ServiceStatus::from(&summary));
        let mut service = render(call, summary.service);
        service.service_status = status;
        service
    };
    Ok(Reply::json(200, &summaries.into_iter().map(with_counts).collect::<Vec<_>>()))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let mut summary = find(call)?;
    add_node_addresses(call, std::slice::from_mut(&mut summary))?;
    let mut service = render(call, summary.service);
    if call.flag("insertDefaults") {
        service.spec.insert_defaults();
    }
    Ok(Reply::json(200, &service))
}

pub fn create(call: &mut Call<'_>) -> Result<Reply> {
    let (mut spec, mut warnings) = read_spec(call)?;
    if spec.annotations.name.is_empty() {
        spec.annotations.name = format!("service_{:08x}", OsEntropy.next_u64() as u32);
    }
    warnings.extend(firewall_warnings(None, &spec));
    let mut body = json!({ "ID": call.manager()?.create_service(spec, TIMEOUT)?.id });
    // Docker sends no empty list of warnings.
    if !warnings.is_empty() {
        body["Warnings"] = warnings.into();
    }
    Ok(Reply::json(201, &body))
}

pub fn update(call: &mut Call<'_>) -> Result<Reply> {
    let current = find(call)?.service;
    let id = current.id.to_string();
    let version = sequence::check(call, &current)?;
    let mut warnings = Vec::new();
    let rollback = call.query.get("rollback").unwrap_or_default().to_owned();
    match rollback.as_str() {
        // `PreviousSpec` shows the present spec, and a client expects to get what it was shown.
        "previous" if was_left_unchanged(&current) => {
            let warning = "nothing was rolled back, because the last update changed nothing; `skep service rollback` \
                           returns to the spec before the last change";
            return Ok(Reply::json(200, &json!({ "Warnings": [warning] })));
        }
        // Of two rollbacks at once, the second would undo the first.
        "previous" => {
            if let Some(previous) = &current.previous_spec {
                ask_guard(call, &current.spec, ServiceWrite::Restore(outline(previous)))?;
            }
            sequence::write(call, &id, version, |version| WorkloadWrite::RollbackVersion {
                service: id.clone(),
                version,
            })?
        }
        "" | "none" => {
            let (mut spec, of_spec) = read_spec(call)?;
            warnings.extend(of_spec);
            if spec.annotations.name.is_empty() {
                spec.annotations.name.clone_from(&current.spec.annotations.name);
            }
            if spec.annotations.name != current.spec.annotations.name {
                return Err(ApiError::new(501, "renaming services is not supported"));
            }
            if spec.mode.name() != current.spec.mode.name() {
                return Err(ApiError::new(501, "service mode change is not allowed"));
            }
            // `docker stack deploy` sends the bare tag if its look-up of the digest has failed.
            keep_digest(&current.spec, &mut spec);
            warnings.extend(login::warning(&current.spec, &spec));
            warnings.extend(firewall_warnings(Some(&current.spec), &spec));
            ask_guard(call, &current.spec, ServiceWrite::Put(outline(&spec)))?;
            let mut swarm = Swarm { client: call.manager()?, timeout: TIMEOUT };
            // Docker's clients cannot confirm a loss.
            if let Some(loss) = swarm.losses_of_image(&current.spec, &spec, &mut warnings)?.first() {
                let hint = "if that is what you want, use `skep stack deploy` or `skep service update`";
                return Err(ApiError::invalid(format!("this would leave pinned data behind: {loss}\nhint: {hint}")));
            }
            sequence::write(call, &id, version, |version| WorkloadWrite::UpdateService {
                service: id.clone(),
                spec: spec.clone().into(),
                if_version: Some(version),
            })?
        }
        other => return Err(ApiError::invalid(format!("unrecognized rollback option {other:.80}: use previous"))),
    };
    Ok(Reply::json(200, &json!({ "Warnings": (!warnings.is_empty()).then_some(warnings) })))
}

/// Names the ports that a write puts behind the firewall. With Docker they would have bypassed it.
fn firewall_warnings(old: Option<&stored::ServiceSpec>, new: &stored::ServiceSpec) -> Vec<String> {
    let mut stored = new.clone();
    exposure::complete(old, &mut stored);
    port_warnings::of_firewalled(&stored, PortChange::of_update(old, &stored))
}

/// Asks the guard about a write that changes the mounts or routes of `old`. The write itself would pass unchecked in a
/// swarm whose feature level has not risen yet, whereas this question is refused there.
fn ask_guard(call: &mut Call<'_>, old: &stored::ServiceSpec, write: ServiceWrite) -> Result<()> {
    if write.spec().is_some_and(|new| !guard::may_harm(old, new)) {
        return Ok(());
    }
    let harms = call.manager()?.harms(vec![write], TIMEOUT)?;
    harm::refusal(&harms).map_or(Ok(()), |status| Err(ClientError::Refused(status).into()))
}

pub fn remove(call: &mut Call<'_>) -> Result<Reply> {
    let id = call.id;
    call.manager()?.remove_service(id, TIMEOUT)?;
    Ok(Reply::empty(200))
}

pub fn find(call: &mut Call<'_>) -> Result<ServiceSummary> {
    let id = call.id;
    Ok(call.manager()?.service(id, false, TIMEOUT)?)
}

/// Without the filter `runtime`, lists have only what clients can show: processes and containers.
pub fn allows_runtime(filters: &Filters, spec: &stored::TaskSpec) -> bool {
    match filters.values("runtime") {
        [] => runtime_name(spec) == CONTAINER_RUNTIME,
        _ => filters.allows_exactly("runtime", runtime_name(spec)),
    }
}

fn render(call: &Call<'_>, service: stored::Service) -> Service {
    Service::from(if call.options.is_read_only { values::service(service) } else { service })
}

/// The spec in the request's body, and its warnings.
fn read_spec(call: &mut Call<'_>) -> Result<(stored::ServiceSpec, Vec<String>)> {
    let spec: ServiceSpec = call.json()?;
    call.manager()?;
    let mut resolve = |name: &str| match call.manager()?.network(name, false, TIMEOUT).map_err(ApiError::from) {
        Ok(network) => Ok(network.id),
        Err(error) if error.is_not_found() && bridge::is_target(call, name) => Ok(bridge::ID),
        // To a client, 404 would mean that the service is missing.
        Err(error) if error.is_not_found() => Err(ApiError::invalid(error.message)),
        Err(error) => Err(error),
    };
    let mut spec = spec.into_stored(&mut resolve)?;
    let names_bridge = spec.task.networks.extract_if(.., |network| network.target == bridge::ID).count() > 0;
    let mut warnings = settings::warnings::of_service(&spec);
    warnings.extend(settings::gaps::Gaps::default().without_effect(&spec));
    if route::is_routed(&spec.annotations.labels)
        && matches!(call.manager()?.record::<HttpsSettings>(HttpsSettings::KEY, true, TIMEOUT), Ok(None))
    {
        warnings.push("the service has a route, but HTTPS is off; `skep https enable` turns it on".to_owned());
    }
    if names_bridge && !spec.task.networks.is_empty() {
        warnings.push(settings::warnings::BRIDGE_WITH_OTHERS.to_owned());
    }
    if let (Runtime::Container(container), Some(auth)) = (&mut spec.task.runtime, call.headers.get("X-Registry-Auth")) {
        container.registry_auth = Sensitive(auth.as_bytes().to_vec());
    }
    Ok((spec, warnings))
}

/// Shows this node's address as the virtual IP on the ingress network, and for a service of processes on every network. No
/// other address leads to their ports, and Prometheus makes its targets of virtual IPs and published ports.
fn add_node_addresses(call: &mut Call<'_>, summaries: &mut [ServiceSummary]) -> Result<()> {
    let client = call.manager()?;
    let Some(addr) = host_cidr(constraint::host_of(&client.hello().advertise)) else { return Ok(()) };
    let mut published = Vec::new();
    for stored::Service { spec, endpoint, .. } in summaries.iter_mut().map(|summary| &mut summary.service) {
        let Some(endpoint) = endpoint else { continue };
        if spec.task.executor() != DOCKER_EXECUTOR {
            for virtual_ip in &mut endpoint.virtual_ips {
                virtual_ip.addr.clone_from(&addr);
            }
        }
        if endpoint.ports.iter().any(|port| port.publish_mode == PublishMode::Ingress) {
            published.push(endpoint);
        }
    }
    if published.is_empty() {
        return Ok(());
    }
    if let Some(ingress) = client.networks(&Filter::default(), true, TIMEOUT)?.into_iter().find(|it| it.spec.ingress) {
        let address = VirtualIp { network_id: ingress.id, addr };
        for endpoint in published {
            endpoint.virtual_ips.insert(0, address.clone());
        }
    }
    Ok(())
}
