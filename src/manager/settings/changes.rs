//! Names the fields in which two specs differ, for plans and histories.

use serde_json::{Value, json};

use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::volumes::DIRECTORY_LABEL;

/// Returns the fields in which two specs differ, by the names that `skep service inspect` shows.
pub fn changed_fields(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let image = |spec: &ServiceSpec| spec.task.container().map(|container| container.image.clone());
    let has_new_image = image(old) != image(new);
    let [old, new] = [old, new].map(|spec| if has_new_image { json!(without_origin(spec)) } else { json!(spec) });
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

/// Removes what a deploy notes beside an image: its name in the file, its platforms, and the checkout. Nobody has edited those.
fn without_origin(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.annotations.labels.remove("com.docker.stack.image");
    spec.annotations.labels.remove(DIRECTORY_LABEL);
    spec.task.placement.get_or_insert_default().platforms.clear();
    spec
}

/// The objects in a spec whose fields are compared one by one, each with the prefix of its field names.
const CHANGE_GROUPS: [(&str, &str); 4] =
    [("", ""), ("/annotations", "service_"), ("/task", ""), ("/task/runtime/container", "")];
