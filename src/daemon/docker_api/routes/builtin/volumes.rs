//! `docker volume ls`, `inspect` and `rm`.

use serde_json::{Value, json};

use super::super::super::exchange::{Call, Reply};
use super::{internal, view};
use crate::docker_model::error::{ApiError, Result};
use skep_base::types::Timestamp;
use skep_worker::container::RemoveError;
use skep_worker::oci::volumes::{Volume, Volumes};

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&["name", "label", "driver", "dangling"])?;
    let view = view(call)?;
    let all = view.volumes();
    let mut listed = Vec::new();
    for name in all.names() {
        // A volume whose file is damaged is still listed, so that it can be removed.
        let Some(volume) = all.find(&name).unwrap_or_else(|_| Some(Volume::default())) else { continue };
        if filters.allows_name(&name)
            && filters.allows_labels("label", &volume.labels)
            && filters.allows_exactly("driver", "local")
            && filters.allows("dangling", |value| view.users_of(&name).is_empty() != matches!(value, "0" | "false"))
        {
            listed.push(render(&all, &name, &volume));
        }
    }
    Ok(Reply::json(200, &json!({ "Volumes": listed, "Warnings": null })))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let all = view(call)?.volumes();
    all.dir(call.id).map_err(|_| not_found(call))?;
    let volume = all.find(call.id).map_err(internal)?.ok_or_else(|| not_found(call))?;
    Ok(Reply::json(200, &render(&all, call.id, &volume)))
}

pub fn remove(call: &mut Call<'_>) -> Result<Reply> {
    let view = view(call)?;
    if !view.volumes().dir(call.id).is_ok_and(|dir| dir.exists()) {
        return if call.flag("force") { Ok(Reply::empty(204)) } else { Err(not_found(call)) };
    }
    match view.remove_volume(call.id) {
        Ok(()) => {
            info!("removed volume {} through the Docker API", call.id);
            Ok(Reply::empty(204))
        }
        Err(RemoveError::InUse(tasks)) => {
            Err(ApiError::new(409, format!("remove {}: volume is in use - [{}]", call.id, tasks.join(", "))))
        }
        Err(RemoveError::Failed(why)) => Err(internal(why)),
    }
}

fn render(all: &Volumes, name: &str, volume: &Volume) -> Value {
    json!({
        "Name": name,
        "Driver": "local",
        "Scope": "local",
        "Mountpoint": all.contents(name),
        "CreatedAt": Timestamp(volume.created_ms),
        "Labels": volume.labels,
        "Options": volume.options,
    })
}

fn not_found(call: &Call<'_>) -> ApiError {
    ApiError::new(404, format!("get {:.200}: no such volume", call.id))
}
