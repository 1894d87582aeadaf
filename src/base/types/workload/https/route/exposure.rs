//! The harms that concern routes, with their words and the way to mean each. `manager::guard` finds them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::protection::{Loss, Protections};
use super::{HttpRoute, syntax};
use crate::types::object::ServiceSpec;
use crate::types::workload::volumes::STACK_LABEL;

/// A way in which a write would let strangers reach protected pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exposure {
    /// A route loses its last protection.
    Opened { loss: Loss, line: RouteLine },
    /// A route loses a protection, and keeps or gains another.
    Weakened { loss: Loss },
    /// An open route serves the pages of the route `protected` at `address`.
    Alias { address: String, protected: String, line: RouteLine },
    /// Other machines reach the tasks of the route `address` without it. Unless it `is_protected`, it has a proxy in front.
    Bypass { address: String, is_protected: bool, way: Bypass, line: RouteLine },
    /// The service has a `setting` with which another proxy would restrict access to the route `address`.
    IgnoredSetting { address: String, setting: String, line: RouteLine },
}

/// How other machines reach the port of a route directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bypass {
    /// A published port, whose number is 0 if skep chooses it.
    Port(u32),
    HostNetwork,
}

/// The label of a route, and the option with which it allows an exposure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteLine {
    pub service: String,
    pub key: String,
    /// The text of the label, without `option`.
    pub text: String,
    pub option: String,
    pub is_in_stack: bool,
    pub step: Step,
}

/// What the author of a write must do with the option.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    #[default]
    Add,
    /// The label has had the option since before this exposure, so its author has meant something else.
    Repeat,
    /// The write is a rollback, in which no option counts.
    Confirm,
}

impl Exposure {
    /// Returns what to do instead, and how to mean it.
    pub fn hint(&self) -> String {
        match self {
            Self::Opened { line, .. } => format!("keep that option in its route; to open it, {line}"),
            Self::Weakened { .. } => {
                "keep that option in its route; to drop it, use skep's own command, and add --yes".to_owned()
            }
            Self::Alias { address, line, .. } => {
                format!("give {address} a route with the same protection, or with redirect=; to leave it open, {line}")
            }
            Self::Bypass { way: Bypass::Port(_), line, .. } => {
                format!(
                    "a route needs no published port, so remove it, or bind it to 127.0.0.1; to keep it open, {line}"
                )
            }
            Self::Bypass { way: Bypass::HostNetwork, line, .. } => {
                format!("take it off that network; if a firewall closes its port, or it should be open, {line}")
            }
            Self::IgnoredSetting { line, .. } => {
                format!(
                    "restrict access with the route's auth=, allow= or forward-auth=, and remove that setting; to go without it, {line}"
                )
            }
        }
    }

    /// Returns the exposure with another step in its hint.
    pub fn with_step(mut self, step: Step) -> Self {
        match &mut self {
            Self::Weakened { .. } => {}
            Self::Opened { line, .. }
            | Self::Alias { line, .. }
            | Self::Bypass { line, .. }
            | Self::IgnoredSetting { line, .. } => line.step = step,
        }
        self
    }

    /// Returns one exposure of each kind, in the order of the manual's table.
    pub fn examples() -> Vec<Self> {
        let address = || "shop.example.com".to_owned();
        let line = |option: &str| RouteLine {
            service: "shop_web".to_owned(),
            option: option.to_owned(),
            ..RouteLine::default()
        };
        let lost = Protections { password: true, ..Protections::default() };
        let loss = |remaining| Loss { address: address(), successor: address(), lost, remaining };
        vec![
            Self::Opened { loss: loss(Protections::default()), line: line(PUBLIC) },
            Self::Weakened { loss: loss(Protections { addresses: true, ..Protections::default() }) },
            Self::Alias { address: "www.example.com".to_owned(), protected: address(), line: line(PUBLIC) },
            Self::Bypass { address: address(), is_protected: true, way: Bypass::Port(8080), line: line(BYPASS) },
            Self::IgnoredSetting {
                address: address(),
                setting: "its Traefik middleware staff".to_owned(),
                line: line(PUBLIC),
            },
        ]
    }
}

/// Writes a clause that says what would happen.
impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opened { loss, .. } | Self::Weakened { loss } => loss.fmt(f),
            Self::Alias { address, protected, .. } => {
                write!(f, "{address} is open to all, and leads to the same port and path as {protected}")
            }
            Self::Bypass { address, is_protected, way, line } => {
                match way {
                    Bypass::Port(0) => write!(f, "a published port reaches {}", line.service)?,
                    Bypass::Port(number) => write!(f, "port {number} reaches {}", line.service)?,
                    Bypass::HostNetwork => write!(f, "on the network host, other machines reach {}", line.service)?,
                }
                if *is_protected {
                    write!(f, " without the auth=, forward-auth= or allow= of {address}")
                } else {
                    write!(f, " without passing the proxy in front of {address}")
                }
            }
            Self::IgnoredSetting { address, setting, line } if line.option == BYPASS => {
                write!(f, "{address} may admit every user who signs in: skep does not give tinyauth {setting}")
            }
            Self::IgnoredSetting { setting, line, .. } => {
                write!(f, "{} is open to all: skep does not act on {setting}", line.service)
            }
        }
    }
}

impl RouteLine {
    /// Returns the label of a route of `spec`.
    pub fn of(spec: &ServiceSpec, route: &HttpRoute, option: &str) -> Self {
        let key = super::key(&route.name);
        let labels = &spec.annotations.labels;
        Self {
            service: spec.annotations.name.clone(),
            text: syntax::long_form(labels.get(&key).map_or("", |text| text.trim())),
            key,
            option: option.to_owned(),
            is_in_stack: labels.contains_key(STACK_LABEL),
            step: Step::Add,
        }
    }
}

/// Writes the step that a user takes, such as "write the route as …".
impl fmt::Display for RouteLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, key, text, option, is_in_stack, step } = self;
        if *step == Step::Confirm {
            write!(f, "roll back with skep's own command, and add --yes")
        } else if *step == Step::Repeat {
            write!(
                f,
                "rename the label {key} of {service} to skep.route.NAME, because its {option} is older than this change"
            )
        } else if !is_in_stack {
            write!(f, "write the route as `{text},{option}`")
        } else if syntax::data(text).is_empty() {
            write!(f, "give {service} the label `{key}: {}`", serde_json::json!(format!("{text},{option}")))
        } else {
            // A stack's file has other names for its secrets and configs than the stored label.
            write!(f, "append `,{option}` to the label {key} of {service}")
        }
    }
}

/// The option that leaves a route open on purpose.
pub const PUBLIC: &str = "public=true";
/// The option that allows a way around a route.
pub const BYPASS: &str = "bypass=true";
