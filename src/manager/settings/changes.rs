//! Which fields of a spec have changed.

use serde_json::{Value, json};

use crate::base::types::object::ServiceSpec;

/// By the names that `skep service inspect` shows.
pub fn changed_fields(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let (old, new) = (json!(old), json!(new));
    let mut changed = Vec::new();
    for (pointer, prefix) in CHANGE_GROUPS {
        let Some(Value::Object(fields)) = new.pointer(pointer) else { continue };
        for (key, value) in fields {
            let path = format!("{pointer}/{key}");
            if !CHANGE_GROUPS.iter().any(|(group, _)| group.starts_with(&path)) && old.pointer(&path) != Some(value) {
                changed.push(format!("{prefix}{key}"));
            }
        }
    }
    changed
}

/// The objects in a spec whose fields are compared one by one, each with the prefix of its field names.
const CHANGE_GROUPS: [(&str, &str); 4] =
    [("", ""), ("/annotations", "service_"), ("/task", ""), ("/task/runtime/container", "")];
