//! The networks, images and volumes that a data directory's node has created in an engine, for `skep uninstall`.

use std::io;
use std::path::Path;

use serde_json::{Value, json};

use super::collect;
use super::discovery::Discovery;
use super::engine::{Engine, EngineError, if_found, text};
use super::networks::NETWORK_DATA_DIR_LABEL;
use super::record::has_records;
use crate::executor::container::DATA_DIR_LABEL;
use skep_base::http::{Query, encode_path};

#[derive(Debug, Default)]
pub struct Leftovers {
    engine: Option<Engine>,
    networks: Vec<String>,
    volumes: Vec<String>,
}

impl Leftovers {
    /// Without an engine there are none, unless the directory has records of containers.
    pub fn find(discovery: &Discovery, data_dir: &Path) -> io::Result<Self> {
        let engine = match discovery.find() {
            Err(_) if !has_records(data_dir) => return Ok(Self::default()),
            found => found?,
        };
        let dir = data_dir.to_string_lossy();
        let list = |kind: &str, pointer: &str, label: &str| {
            let query = Query::default().with("filters", json!({ "label": [label] }));
            let listed = engine.call("GET", &format!("/{kind}?{query}"), None)?;
            let all = listed.pointer(pointer).and_then(Value::as_array).into_iter().flatten();
            io::Result::Ok(all.filter(|it| it["Labels"][label] == *dir).map(|it| text(&it["Name"])).collect())
        };
        let networks = list("networks", "", NETWORK_DATA_DIR_LABEL)?;
        let volumes = list("volumes", "/Volumes", DATA_DIR_LABEL)?;
        Ok(Self { engine: Some(engine), networks, volumes })
    }

    pub fn volumes(&self) -> &[String] {
        &self.volumes
    }

    /// Returns a warning for each that stays. The engine keeps what another container uses.
    pub fn remove(&self, with_volumes: bool) -> Vec<String> {
        let networks = self.networks.iter().map(|name| ("network", name));
        let volumes = if with_volumes { self.volumes.as_slice() } else { &[] };
        let volumes = volumes.iter().map(|name| ("volume", name));
        let remove = |(kind, name): (&str, &String)| {
            let path = format!("/{kind}s/{}", encode_path(name));
            let error: EngineError = if_found(self.engine.as_ref()?.call("DELETE", &path, None)).err()?;
            Some(format!("the {kind} {name} stays: {error}"))
        };
        networks.chain(volumes).filter_map(remove).chain(self.remove_images()).collect()
    }

    fn remove_images(&self) -> Vec<String> {
        let Some(engine) = &self.engine else { return Vec::new() };
        let remove = |tag: String| Some(format!("the image {tag} stays: {}", collect::remove(engine, &tag).err()?));
        match collect::unused_tags(engine) {
            Ok(tags) => tags.into_iter().filter_map(remove).collect(),
            Err(error) => vec![format!("pushed images stay in the engine: {error}")],
        }
    }
}
