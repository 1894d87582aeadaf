//! Secrets and configs.

use serde::Serialize;

use super::error::{Result, refuse_if};
use super::json::{Base64, model, non_default};
use super::{Driver, Labels, Meta, annotations};
use skep_base::types::Object;
use skep_base::types::object::{self as stored, Sensitive};

/// A secret or a config.
#[derive(Serialize)]
pub struct Data {
    #[serde(flatten)]
    meta: Meta,
    #[serde(rename = "Spec")]
    pub spec: DataSpec,
}

model! {
    struct DataSpec {
        "Name" name: String,
        "Labels" labels: Option<Labels>,
        "Data" data: Base64,
        "Driver" driver: Driver,
        "Templating" templating: Driver,
    }
}

impl Data {
    /// `None` for another kind of object.
    pub fn new(object: Object) -> Option<Self> {
        let meta = Meta::new(object.id(), *object.meta());
        let (annotations, data, templating) = match object {
            Object::Secret(secret) => (secret.spec.annotations, Vec::new(), secret.spec.templating),
            Object::Config(config) => (config.spec.annotations, config.spec.data, config.spec.templating.map(|it| *it)),
            _ => return None,
        };
        let spec = DataSpec {
            name: annotations.name,
            labels: Some(annotations.labels),
            data: Base64(data),
            driver: Driver::default(),
            templating: templating.unwrap_or_default().into(),
        };
        Some(Self { meta, spec })
    }
}

impl DataSpec {
    pub fn into_secret(self) -> Result<stored::SecretSpec> {
        refuse_if(non_default(self.driver).is_some(), "Driver", "skep has no secret plugins")?;
        Ok(stored::SecretSpec {
            annotations: annotations(self.name, self.labels),
            data: Sensitive(self.data.0),
            templating: non_default(self.templating.into_stored()),
            driver: None,
        })
    }

    pub fn into_config(self) -> stored::ConfigSpec {
        stored::ConfigSpec {
            annotations: annotations(self.name, self.labels),
            data: self.data.0,
            templating: non_default(self.templating.into_stored()).map(Box::new),
        }
    }
}
