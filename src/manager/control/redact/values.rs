//! Removes what may hold a value of an application, for a viewer and for the read-only Docker socket.
//!
//! Passwords are found in commands, health checks and the options of volumes and log drivers, as well as in variables.
//! A status may quote any of those, or the output of a health check. The functions for specs list the fields that are
//! shown, so a new one stays hidden until it is added here. Labels are shown.

use skep_base::types::Object;
use skep_base::types::object::{
    ContainerSpec, NetworkAttachmentConfig, Runtime, Service, ServiceSpec, Task, TaskSpec, UpdateStatus,
};

/// `object` has passed [`redact`](super::redact).
pub fn object(mut object: Object) -> Object {
    match &mut object {
        Object::Service(it) => **it = service(std::mem::take(&mut **it)),
        Object::Task(it) => **it = task(it),
        Object::Config(config) => config.spec.data = Vec::new(),
        Object::Cluster(cluster) => {
            if let Some(driver) = &mut cluster.spec.default_log_driver {
                driver.options.clear();
            }
            for authority in &mut cluster.spec.ca.external_cas {
                authority.options.clear();
            }
        }
        // No viewer is shown the last four kinds.
        Object::Node(_)
        | Object::Network(_)
        | Object::Secret(_)
        | Object::Token(_)
        | Object::Extension(_)
        | Object::Resource(_)
        | Object::Volume(_) => {}
    }
    object
}

pub fn service(service: Service) -> Service {
    Service {
        spec: service_spec(service.spec),
        previous_spec: service.previous_spec.map(|spec| Box::new(service_spec(*spec))),
        update_status: service.update_status.map(|status| UpdateStatus { message: String::new(), ..status }),
        ..service
    }
}

pub fn task(task: &Task) -> Task {
    let mut task = task.without_status_texts();
    for network in &mut task.networks {
        network.driver_options.clear();
    }
    Task { spec: task_spec(task.spec), log_driver: None, volumes: Vec::new(), ..task }
}

fn service_spec(spec: ServiceSpec) -> ServiceSpec {
    ServiceSpec {
        annotations: spec.annotations,
        task: task_spec(spec.task),
        mode: spec.mode,
        update: spec.update,
        rollback: spec.rollback,
        networks: networks(spec.networks),
        endpoint: spec.endpoint,
    }
}

fn task_spec(spec: TaskSpec) -> TaskSpec {
    let runtime = match spec.runtime {
        Runtime::Container(it) => {
            let ContainerSpec { image, labels, .. } = *it;
            Runtime::Container(Box::new(ContainerSpec { image, labels, ..ContainerSpec::default() }))
        }
        Runtime::Attachment { .. } => Runtime::Attachment { container_id: String::new() },
        Runtime::Generic { kind, .. } => Runtime::Generic { kind, payload: Vec::new() },
    };
    TaskSpec {
        runtime,
        resources: spec.resources,
        restart: spec.restart,
        placement: spec.placement,
        networks: networks(spec.networks),
        force_update: spec.force_update,
        ..TaskSpec::default()
    }
}

fn networks(networks: Vec<NetworkAttachmentConfig>) -> Vec<NetworkAttachmentConfig> {
    let shown = |it: NetworkAttachmentConfig| NetworkAttachmentConfig {
        target: it.target,
        aliases: it.aliases,
        ..NetworkAttachmentConfig::default()
    };
    networks.into_iter().map(shown).collect()
}
