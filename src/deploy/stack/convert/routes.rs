//! Prepares the route labels of a service in a file.

use std::collections::BTreeMap;

use super::{Converter, refused_at, undeclared};
use crate::stack::node::Node;
use skep_base::types::labels::{CONCURRENT_VOLUMES, PROBE};
use skep_base::types::object::{Runtime, ServiceSpec};
use skep_base::types::workload::https::{maintenance, mounted, route};
use skep_base::types::{Kind, Status};
use skep_manager::https::users;

impl Converter<'_> {
    /// Moves the route labels from the container to the service. Call this function before the spec is checked.
    ///
    /// A route's `auth=` gives a secret's key in the file. That key is replaced by the secret's name in the swarm.
    ///
    /// The labels `skep.certificate`, `skep.volumes.concurrent` and `skep.probe` are moved too, so that users can write
    /// them beside a route.
    pub(super) fn routes(&mut self, service: &Node, spec: &mut ServiceSpec) -> Result<(), Status> {
        let labels = &mut spec.annotations.labels;
        if let Runtime::Container(container) = &mut spec.task.runtime {
            move_labels(service, &mut container.labels, labels)?;
        }
        for (key, text) in labels {
            if route::name_in(key).is_some() {
                self.resolve_route(label_node(service, key), key, text)?;
            }
        }
        Ok(())
    }

    /// Checks the route label `key`, whose value is `text`. Errors point to `at`.
    ///
    /// The keys of a secret and a config in `text` are changed to their names in the swarm.
    fn resolve_route(&mut self, at: &Node, key: &str, text: &mut String) -> Result<(), Status> {
        let single_label = BTreeMap::from([(key.to_owned(), text.clone())]);
        skep_base::types::labels::check(&single_label).map_err(refused_at(&at.location))?;
        self.resolve_login(text);

        for declaration in route::syntax::data(text) {
            let (kind, data_key) = &declaration;
            let noun = if *kind == Kind::Secret { "secret" } else { "config" };
            let Some(data) = self.data.get(&declaration) else { return Err(undeclared(at, noun, data_key)) };

            // The content can be checked only if it was read.
            if self.files.is_some()
                && let Some(spec) = &data.spec
            {
                let content = &spec.data.0;
                let fault =
                    if *kind == Kind::Secret { users::parse(content).err() } else { maintenance::page(content).err() };
                if let Some(status) = fault {
                    let why = format!("the {noun} {data_key}, which a route uses, {}", status.message);
                    return Err(data.location.error(why).with_hint(status.hint));
                }
            }
            *text = route::syntax::with_data(text, *kind, &data.name);
            self.used.insert(declaration);
        }
        Ok(())
    }

    /// If `forward-auth=` names a service of this file by its key, replaces the key with the service's name in the
    /// swarm. Any other name is left as it is, and means a service outside the stack.
    fn resolve_login(&self, text: &mut String) {
        let routes = route::syntax::parse(text.trim()).unwrap_or_default();
        if let Some(login) = routes.first().and_then(|route| route.login.as_ref())
            && let Some(key) = self.service_keys.iter().find(|key| key.eq_ignore_ascii_case(&login.service))
        {
            *text = route::syntax::with_login_service(text, &self.scoped(key));
        }
    }
}

/// Checks each label of a service that several files declare, so that an error points to the file with that label.
pub(super) fn check_labels_of_merged_service(service: &Node, spec: &ServiceSpec) -> Result<(), Status> {
    if service.location.other_files.is_empty() {
        return Ok(());
    }
    for (key, text) in &spec.annotations.labels {
        let at = service.at_path(&["deploy", "labels", key]).unwrap_or_else(|| label_node(service, key));
        let single_label = BTreeMap::from([(key.clone(), text.clone())]);
        skep_base::types::labels::check(&single_label).map_err(refused_at(&at.location))?;
    }
    Ok(())
}

/// Moves labels from the container to the service: all routes and certificates, `skep.volumes.concurrent` and
/// `skep.probe`.
///
/// Returns an error if the container and the service have the same route label with different values.
fn move_labels(
    service: &Node,
    container_labels: &mut BTreeMap<String, String>,
    service_labels: &mut BTreeMap<String, String>,
) -> Result<(), Status> {
    let mut routes = BTreeMap::new();
    for (key, text) in std::mem::take(container_labels) {
        if route::name_in(&key).is_some() || mounted::is_label(&key) {
            routes.insert(key, text);
        } else {
            container_labels.insert(key, text);
        }
    }

    // These two labels stay on the container if the service has its own value.
    for key in [CONCURRENT_VOLUMES.key, PROBE.key] {
        if !service_labels.contains_key(key)
            && let Some(value) = container_labels.remove(key)
        {
            service_labels.insert(key.to_owned(), value);
        }
    }

    for (key, text) in routes {
        if service_labels.get(&key).is_some_and(|service_text| *service_text != text) {
            let why = format!("deploy.labels has the label {key:.80} too, with another value");
            let family = if mounted::is_label(&key) { mounted::LABEL } else { route::LABEL };
            return Err(label_node(service, &key).error(why).with_hint(format!("keep one, or name one {family}.NAME")));
        }
        service_labels.insert(key, text);
    }
    Ok(())
}

/// Returns the YAML node to which an error about the label `key` points. That is the label under `labels`, or else the
/// label under `deploy.labels`, or else the service itself.
fn label_node<'a>(service: &'a Node, key: &str) -> &'a Node {
    let container_label = service.at_path(&["labels", key]);
    let service_label = service.at_path(&["deploy", "labels", key]);
    container_label.or(service_label).unwrap_or(service)
}
