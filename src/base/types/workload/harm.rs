//! Defines what the manager's guard judges, and the harms that it finds. The guard itself is `manager::guard`.
//!
//! Each [`Harm`] knows its words and the way to mean it. The table in `docs/reference/guard.md` is generated from them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::https::route::exposure::Exposure;
use super::network::HOST_NETWORK_ID;
use super::one_off::Overrides;
use super::volumes::paths::quoted;
use crate::types::labels::CONCURRENT_VOLUMES;
use crate::types::object::{ContainerSpec, Runtime, ServiceSpec, TaskSpec};
use crate::types::record::Record;
use crate::types::{Code, Status};

/// The feature level from which the manager judges the writes of services.
pub const GUARD_LEVEL: u32 = 10;

/// One write, as the guard sees it. Variants are append-only: the encoding stores their position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ServiceWrite {
    /// Creates the service with this spec's name, or replaces its spec.
    Put(Box<ServiceSpec>),
    /// Works like [`Self::Put`] for a spec that the service has had before.
    Restore(Box<ServiceSpec>),
    /// Removes the service with this name.
    Remove(String),
    /// Starts a one-off task of the service with this name.
    Run(String, Box<Overrides>),
    /// Leaves the service with this name running, although the files of its stack no longer have it.
    Orphan(String),
    /// Writes nothing, and says that the path with the claim name `claim` leads to `real_path` on its node.
    Link { claim: String, real_path: String },
}

impl ServiceWrite {
    /// Returns the name of the service, which is empty for a link.
    pub fn service(&self) -> &str {
        match self {
            Self::Link { .. } => "",
            Self::Put(spec) | Self::Restore(spec) => &spec.annotations.name,
            Self::Remove(name) | Self::Run(name, _) | Self::Orphan(name) => name,
        }
    }

    pub fn spec(&self) -> Option<&ServiceSpec> {
        match self {
            Self::Put(spec) | Self::Restore(spec) => Some(spec),
            Self::Remove(_) | Self::Run(..) | Self::Orphan(_) | Self::Link { .. } => None,
        }
    }
}

/// Returns the parts of a spec that the guard reads. A whole deploy then fits into one request, which has no passwords from
/// the environment.
pub fn outline(spec: &ServiceSpec) -> Box<ServiceSpec> {
    let mut task = TaskSpec { placement: spec.task.placement.clone(), ..TaskSpec::default() };
    task.networks = spec.task.networks.iter().filter(|network| network.target == HOST_NETWORK_ID).cloned().collect();
    if let Some(container) = spec.task.container() {
        task.runtime = Runtime::Container(Box::new(ContainerSpec {
            image: container.image.clone(),
            labels: container.labels.clone(),
            command: container.command.clone(),
            args: container.args.clone(),
            env: container.env.iter().filter(|entry| is_judged_variable(entry)).cloned().collect(),
            mounts: container.mounts.clone(),
            ..ContainerSpec::default()
        }));
    }
    Box::new(ServiceSpec {
        annotations: spec.annotations.clone(),
        mode: spec.mode,
        task,
        endpoint: spec.endpoint.clone(),
        ..ServiceSpec::default()
    })
}

/// Whether an entry of the environment names a path, or tells nginx-proxy or Traefik whom to admit.
fn is_judged_variable(entry: &str) -> bool {
    let Some((name, value)) = entry.split_once('=') else { return false };
    let is_for_proxy = name.starts_with("VIRTUAL_HOST") || name == "NETWORK_ACCESS" || name.ends_with("_MIDDLEWARES");
    is_for_proxy || value.starts_with('/')
}

/// What a write would put at risk. `data` names a volume or a path. With `may_be_renamed`, the deploy's files no longer have `other`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Harm {
    /// A database that skep knows gets a second server on its files. `other` is `None` for one of the service's own.
    SecondServer { service: String, data: String, other: Option<String>, may_be_renamed: bool },
    /// A service gets several replicas on data that one task has had to itself.
    SecondReplica { newcomer: Newcomer, data: String },
    /// A one-off task runs the service's own program on such data.
    SecondRun { newcomer: Newcomer, data: String },
    /// A second service runs the same program on such data.
    SecondCopy { newcomer: Newcomer, data: String, other: String, may_be_renamed: bool },
    /// A service of another stack writes to such data.
    OtherStack { newcomer: Newcomer, data: String, other: String },
    /// A service no longer mounts its pinned data. `replacement` is what it gets at `target` instead.
    LeavesData { service: String, data: PinnedData, target: String, replacement: Option<String> },
    /// A service gets its pinned data at another path. `variable` still points to the former one.
    MovesData { service: String, data: PinnedData, from: String, to: String, variable: Option<String> },
    /// A rollback gives pinned data to an older image.
    OlderImage { service: String, data: String, image: String },
    /// Strangers could reach the pages of a protected route.
    Exposure(Exposure),
}

/// The service that would be the second writer, with all that a hint needs to allow it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    pub service: String,
    /// The value of `skep.volumes.concurrent` that allows all its harms.
    pub concurrent: String,
    pub is_stored: bool,
    pub is_in_stack: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedData {
    /// The volume or path, as a message names it.
    pub description: String,
    /// The path on the node, if the service mounts one.
    pub path: Option<std::path::PathBuf>,
    pub hostname: String,
}

/// How a user says that a harm is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// Nothing allows it.
    Never,
    /// It is a lasting state, which a label allows. A rollback has no file to edit, so there a confirmation counts too.
    Label,
    /// It is an event, which a person confirms. A script passes `--yes`.
    Confirmation,
}

impl Harm {
    pub const fn remedy(&self) -> Remedy {
        match self {
            Self::SecondServer { .. } => Remedy::Never,
            Self::LeavesData { .. }
            | Self::MovesData { .. }
            | Self::OlderImage { .. }
            | Self::Exposure(Exposure::Weakened { .. }) => Remedy::Confirmation,
            Self::SecondReplica { .. }
            | Self::SecondRun { .. }
            | Self::SecondCopy { .. }
            | Self::OtherStack { .. }
            | Self::Exposure(_) => Remedy::Label,
        }
    }

    pub const fn is_exposure(&self) -> bool {
        matches!(self, Self::Exposure(_))
    }

    /// Returns the name of the other service, if the harm names one.
    pub const fn other_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::SecondServer { other, .. } => other.as_mut(),
            Self::SecondCopy { other, .. } | Self::OtherStack { other, .. } => Some(other),
            Self::SecondReplica { .. }
            | Self::SecondRun { .. }
            | Self::LeavesData { .. }
            | Self::MovesData { .. }
            | Self::OlderImage { .. }
            | Self::Exposure(_) => None,
        }
    }

    /// Returns what to do instead, or how to mean it.
    pub fn hint(&self) -> String {
        let renamed = |other: &str| {
            format!("if you have renamed {other}, add --prune, which removes it first and keeps the data")
        };
        match self {
            Self::SecondServer { other: Some(other), may_be_renamed: true, .. } => {
                format!("{}; otherwise give it data of its own", renamed(other))
            }
            Self::SecondServer { other: Some(_), .. } => {
                "two servers destroy each other's files, so give it a volume or path of its own".to_owned()
            }
            Self::SecondServer { other: None, .. } => {
                "two servers destroy each other's files; a client such as psql may run beside the server, and each replica \
                 needs a volume of its own, such as data-{{.Task.Slot}}"
                    .to_owned()
            }
            Self::SecondReplica { newcomer, .. } | Self::SecondCopy { newcomer, may_be_renamed: false, .. } => {
                newcomer.way_to_share()
            }
            Self::SecondRun { newcomer, .. } => {
                format!("name another command, or stop the service first; {}", newcomer.way_to_share())
            }
            Self::SecondCopy { newcomer, other, may_be_renamed: true, .. } => {
                format!("{}; {}", renamed(other), newcomer.way_to_share())
            }
            Self::OtherStack { newcomer, .. } => {
                format!("give this stack a volume or path of its own; {}", newcomer.way_to_share())
            }
            Self::LeavesData { .. } | Self::MovesData { .. } | Self::OlderImage { .. } => {
                "if that is what you want, use `skep stack deploy`, `skep service update` or `skep service rollback`, and add --yes".to_owned()
            }
            Self::Exposure(exposure) => exposure.hint(),
        }
    }

    /// Returns one harm of each kind, in the order of the manual's table.
    pub fn examples() -> Vec<Self> {
        let text = str::to_owned;
        let newcomer = |service: &str| Newcomer {
            service: text(service),
            concurrent: text("/data"),
            is_stored: false,
            is_in_stack: true,
        };
        let data = || text("volume shop_data");
        let service = || text("shop_db");
        let pinned = || PinnedData { description: data(), path: None, hostname: text("node1") };
        let mut harms = vec![
            Self::SecondServer { service: service(), data: data(), other: None, may_be_renamed: false },
            Self::SecondReplica { newcomer: newcomer("shop_db"), data: data() },
            Self::SecondRun { newcomer: newcomer("shop_db"), data: data() },
            Self::SecondCopy {
                newcomer: newcomer("shop_store"),
                data: data(),
                other: service(),
                may_be_renamed: false,
            },
            Self::OtherStack { newcomer: newcomer("staging_db"), data: data(), other: service() },
            Self::LeavesData { service: service(), data: pinned(), target: text("/data"), replacement: None },
            Self::MovesData {
                service: service(),
                data: pinned(),
                from: text("/data"),
                to: text("/db"),
                variable: None,
            },
            Self::OlderImage { service: service(), data: data(), image: text("mongo:7") },
        ];
        harms.extend(Exposure::examples().into_iter().map(Self::Exposure));
        harms
    }
}

/// Writes a clause that says what would happen.
impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SecondServer { service, data, other: Some(other), .. } => {
                write!(f, "{service} would be a second database server on {data}, beside {other}")
            }
            Self::SecondServer { service, data, other: None, .. } => {
                write!(f, "{service} would run a second database server on {data}")
            }
            Self::SecondReplica { newcomer, data } => {
                write!(
                    f,
                    "several replicas of {} would write to {data}, which one task has had to itself",
                    newcomer.service
                )
            }
            Self::SecondRun { newcomer, data } => {
                write!(f, "this would start the program of {} a second time on {data}", newcomer.service)
            }
            Self::SecondCopy { newcomer, data, other, may_be_renamed: true } => {
                write!(f, "{} would write to {data} beside {other}, which the files no longer have", newcomer.service)
            }
            Self::SecondCopy { newcomer, data, other, may_be_renamed: false } => {
                write!(f, "{} would run the same program as {other} on {data}", newcomer.service)
            }
            Self::OtherStack { newcomer, data, other } => {
                write!(f, "{} would write to {data}, as {other} of another stack does", newcomer.service)
            }
            Self::LeavesData { service, data, target, replacement: Some(new) } => {
                write!(f, "{service} gets {new} at {target}, and its data stays behind in {data}")
            }
            Self::LeavesData { service, data, target, replacement: None } => {
                write!(f, "{service} no longer mounts {target}, and its data stays behind in {data}")
            }
            Self::MovesData { service, data, from, to, variable } => {
                write!(f, "{service} gets {data} at {to}, and no longer at {from}")?;
                match variable {
                    Some(variable) => write!(f, ", where {variable:.80} points"),
                    None => Ok(()),
                }
            }
            Self::OlderImage { service, data, image } => {
                write!(f, "{service} runs {image} on the data in {data}, which a later image has opened")
            }
            Self::Exposure(exposure) => exposure.fmt(f),
        }
    }
}

impl fmt::Display for PinnedData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.description, self.hostname)
    }
}

impl Newcomer {
    fn way_to_share(&self) -> String {
        let Self { service, concurrent, .. } = self;
        let key = CONCURRENT_VOLUMES.key;
        let flag_value = format!("{key}={}", quoted(concurrent));
        let line = format!("add `{key}: {}` to the deploy.labels of {service}", serde_json::json!(concurrent));
        let command = format!("run `skep service update --label-add {flag_value} {service}`");
        let step = match (self.is_in_stack, self.is_stored) {
            (true, true) => format!("{line}, or {command}"),
            (true, false) => line,
            (false, true) => command,
            (false, false) => format!("add `--label {flag_value}`"),
        };
        format!(
            "if it only reads there, mount that read-only; if several tasks may write there at once, as with uploads but never with a database, {step}"
        )
    }
}

/// Returns the refusal of a write with these harms, if it has any. It names only those that are hardest to allow.
pub fn refusal<'a>(harms: impl IntoIterator<Item = &'a Harm>) -> Option<Status> {
    let mut harms: Vec<&Harm> = harms.into_iter().collect();
    let remedy = harms.iter().map(|harm| harm.remedy()).min()?;
    harms.retain(|harm| harm.remedy() == remedy);

    let mut clauses: Vec<String> = harms.iter().take(MAX_NAMED_HARMS).map(ToString::to_string).collect();
    if harms.len() > MAX_NAMED_HARMS {
        clauses.push(format!("and {} more", harms.len() - MAX_NAMED_HARMS));
    }
    let mut hints: Vec<String> = harms.iter().take(MAX_NAMED_HARMS).map(|harm| harm.hint()).collect();
    hints.dedup();
    let preface = if remedy == Remedy::Confirmation { "it was not confirmed that " } else { "" };
    let message = format!("{preface}{}", clauses.join("; "));
    Some(Status::new(Code::FailedPrecondition, message).with_hint(hints.join("; ")))
}

/// Returns the refusal of a change that the guard must judge, in a swarm below [`GUARD_LEVEL`].
pub fn lacks_guard() -> Status {
    let why = "a change of a service with volumes, paths or routes needs this version of skep on every manager";
    let hint = "upgrade the other managers, or remove a lost one with `skep node rm --force NODE`; until then, use the \
                command of skep 0.8.0";
    Status::new(Code::FailedPrecondition, why).with_hint(hint)
}

/// The record of whether several tasks have written to a volume or path at once. It outlives their services.
///
/// This is no field of a claim, because a volume has no claim before its first task, and one on a file server never has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedData {
    /// The name of a volume, a path, or the export of a file server.
    pub name: String,
    pub sharing: Sharing,
}

/// Which writers some data is known to bear. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sharing {
    /// One task has had the data to itself. A service with another program may have joined it since.
    Alone,
    /// Different programs of several stacks, such as a database and a backup tool.
    Stacks,
    /// Several copies of a program, as with uploads.
    Copies,
}

impl Record for SharedData {
    const KIND: &'static str = " skep.shared-data";

    fn key(&self) -> String {
        self.name.clone()
    }
}

const MAX_NAMED_HARMS: usize = 4;

#[cfg(test)]
mod tests {
    use super::super::https::route::exposure::BYPASS;
    use super::*;

    /// Checks that the examples have each variant of their enum, in its order.
    fn check_examples<T: Serialize + serde::de::DeserializeOwned + fmt::Debug>(examples: &[T]) {
        // This error of serde lists all variants.
        let error = serde_json::from_str::<T>(r#"{"": {}}"#).unwrap_err().to_string();
        let variants: Vec<&str> = error.split_once("one of").unwrap().1.split('`').skip(1).step_by(2).collect();
        let name = |example: &T| serde_json::json!(example).as_object().unwrap().keys().next().unwrap().clone();
        let mut names: Vec<String> = examples.iter().map(name).collect();
        names.dedup();
        assert_eq!(names, variants);
    }

    fn way_to_allow(harm: &Harm) -> &str {
        match (harm.remedy(), harm) {
            (Remedy::Never, _) => "None. Give each server its own files.",
            (Remedy::Confirmation, _) => "Confirm it, or pass `--yes`",
            (Remedy::Label, Harm::Exposure(exposure)) if exposure.hint().contains(BYPASS) => {
                "`bypass=true` in the route"
            }
            (Remedy::Label, Harm::Exposure(_)) => "`public=true` in the open route",
            (Remedy::Label, _) => "The label `skep.volumes.concurrent`",
        }
    }

    #[test]
    fn each_kind_of_harm_has_an_example() {
        check_examples(&Harm::examples());
        check_examples(&Exposure::examples());
    }

    #[test]
    fn the_table_of_the_manual_has_each_harm() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/guard.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (before, rest) = page.split_once("|---|---|\n").unwrap();
        let after = rest.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect::<String>();
        let mut expected = format!("{before}|---|---|\n");
        for harm in Harm::examples() {
            expected += &format!("| {harm} | {} |\n", way_to_allow(&harm));
        }
        expected += &after;
        if std::env::var_os("SKEP_BLESS").is_some() {
            std::fs::write(path, &expected).unwrap();
        } else {
            assert!(page == expected, "docs/reference/guard.md is stale; run with SKEP_BLESS=1");
        }
    }

    #[test]
    fn a_refusal_names_what_a_confirmation_would_not_allow() {
        let examples = Harm::examples();
        let status = refusal([&examples[5], &examples[1]]).unwrap();
        assert_eq!(
            status.message,
            "several replicas of shop_db would write to volume shop_data, which one task has had to itself"
        );
        assert!(status.hint.ends_with(r#"add `skep.volumes.concurrent: "/data"` to the deploy.labels of shop_db"#));
        assert_eq!(refusal([]), None);
    }
}
