//! Warns of the parts of a valid file that have no effect on the specs.

use std::collections::BTreeSet;

use super::Converter;
use super::service::{COMPOSE_KEYS, IGNORED_KEYS};
use crate::stack::NAMESPACE_LABEL;
use crate::stack::node::{Node, Value};
use crate::syntax::values;
use skep_base::types::Kind;
use skep_base::types::object::ServiceSpec;
use skep_manager::settings;

impl Converter<'_> {
    /// Warns of the values of `service` that have no effect. `spec` is the result of its conversion.
    pub(super) fn warn_of_unused_values(&mut self, service: &Node, spec: &ServiceSpec) {
        self.warn_of_empty_values(service);
        for warning in settings::warnings::of_service(spec) {
            self.warnings.remark(&service.location, warning);
        }
        self.warn_of_replaced_stack_label(service);
        self.warn_of_zero_monitor(service);
        if spec.mode.is_job() {
            self.warn_of_job_restart(service);
        }
        self.warn_of_overridden_cap_drop(service);
    }

    /// Warns if `service` sets [`NAMESPACE_LABEL`] to anything but the stack's name. skep overwrites that label.
    fn warn_of_replaced_stack_label(&mut self, service: &Node) {
        let container_label = service.at_path(&["labels", NAMESPACE_LABEL]);
        let service_label = service.at_path(&["deploy", "labels", NAMESPACE_LABEL]);
        for label in [container_label, service_label].into_iter().flatten() {
            if label.text().is_ok_and(|name| name != self.stack) {
                let what = format!("{NAMESPACE_LABEL} is replaced by the name of the stack");
                self.warnings.remark(&label.location, what);
            }
        }
    }

    /// Warns of a `monitor` of 0 in the update or rollback settings of `service`, because 0 selects the default.
    fn warn_of_zero_monitor(&mut self, service: &Node) {
        for section in ["update_config", "rollback_config"] {
            if let Some(monitor) = service.at_path(&["deploy", section, "monitor"])
                && monitor.parse(values::duration_ms).is_ok_and(|ms| ms == 0)
            {
                self.warnings.remark(&monitor.location, "0 means the default of 5s, as in Docker; write 1ms");
            }
        }
    }

    /// Warns if the job `service` asks to be restarted always. A job is never restarted after it has succeeded.
    fn warn_of_job_restart(&mut self, service: &Node) {
        let restart_condition = service.at_path(&["deploy", "restart_policy", "condition"]).or(service.get("restart"));
        if let Some(condition) = restart_condition
            && matches!(condition.text(), Ok("any" | "always" | "unless-stopped"))
        {
            self.warnings.remark(&condition.location, "means on-failure for a job");
        }
    }

    /// Warns of each capability that is in both `cap_add` and `cap_drop`, because `cap_add` wins.
    fn warn_of_overridden_cap_drop(&mut self, service: &Node) {
        let mut added_capabilities = BTreeSet::new();
        for item in service.items_of("cap_add") {
            if let Ok(name) = item.parse(values::capability) {
                added_capabilities.insert(name);
            }
        }
        for item in service.items_of("cap_drop") {
            if item.parse(values::capability).is_ok_and(|name| added_capabilities.contains(&name)) {
                self.warnings.remark(&item.location, "has no effect, because cap_add names it too");
            }
        }
    }

    /// Warns of each key below `node` that is written without a value.
    fn warn_of_empty_values(&mut self, node: &Node) {
        match &node.value {
            Value::List(items) => {
                for item in items {
                    self.warn_of_empty_values(item);
                }
            }
            Value::Map(map) => {
                for (key, child) in map {
                    if key.starts_with("x-") {
                        continue;
                    }
                    if self.falls_back_to_default(key, child) {
                        self.warnings.remark(&child.location, "is empty, so the default applies");
                        continue;
                    }
                    let key = key.as_str();
                    let may_hold_empty_values =
                        NAMED_BY_USER.contains(&key) || IGNORED_KEYS.contains(&key) || COMPOSE_KEYS.contains(&key);
                    if !may_hold_empty_values {
                        self.warn_of_empty_values(child);
                    }
                }
            }
            Value::Null | Value::Scalar { .. } => {}
        }
    }

    /// Returns whether the value of `key` is empty in a way that makes the default apply.
    fn falls_back_to_default(&self, key: &str, node: &Node) -> bool {
        if node.is_null() {
            return true;
        }
        // In Compose's dialect, an empty entrypoint has a meaning: it clears the image's entrypoint.
        if self.is_compose && key == "entrypoint" {
            return false;
        }
        match &node.value {
            Value::List(items) => items.is_empty() && ["entrypoint", "command", "test"].contains(&key),
            _ => node.is_empty_text(),
        }
    }

    /// Warns of networks and volumes that no service uses, and of settings on external objects. Call it after the
    /// services are converted.
    pub(super) fn warn_of_unused_declarations(&mut self) {
        let project = self.project;
        for section in ["networks", "volumes", "secrets", "configs"] {
            for (key, node) in project.root.entries_of(section) {
                let is_used = match section {
                    "networks" => self.used.contains(&(Kind::Network, key.clone())),
                    "volumes" => self.volumes.get(key).is_some_and(|volume| volume.is_used),
                    // The stack creates its secrets and configs even if no service uses them.
                    _ => true,
                };
                // There is no warning if a profile is inactive, because one of its services may use the declaration.
                if !is_used && project.inactive.is_empty() && !key.starts_with("x-") {
                    self.warnings.remark(&node.location, "has no effect, because no service uses it");
                }
                self.warn_of_external_settings(node);
            }
        }
    }

    /// Warns of each setting in the `declaration` of an external object. The stack does not create external objects, so
    /// their settings have no effect.
    fn warn_of_external_settings(&mut self, declaration: &Node) {
        let Ok(settings) = declaration.map() else { return };
        let Some(external) = declaration.get("external") else { return };
        // The older syntax is a mapping: `external: {name: NAME}`.
        let is_external = external.map().is_ok() || external.boolean().unwrap_or(false);
        if !is_external {
            return;
        }
        for (key, value) in settings {
            if !["external", "name"].contains(&key.as_str()) && !key.starts_with("x-") {
                self.warnings.remark(&value.location, "has no effect on an external object");
            }
        }
    }
}

/// The mappings whose keys the user chooses. Their entries need no value.
const NAMED_BY_USER: [&str; 5] = ["environment", "labels", "networks", "options", "sysctls"];
