//! What is stored and sent as JSON from feature level 5 on: records, details, facts, contexts, and the bodies inside calls.
//!
//! These types may gain fields and variants, so the bytes may change. Whatever a release has written must still be read, and be
//! written again with all its fields under their names. Before you record a release, add its new types to [`formats`].

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::invent::{Inventor, Shape};
use super::{RELEASES_FROM_LEVEL_5, Sample, recorded};
use skep_base::codec::envelope;
use skep_base::image::lookup::FoundImage;
use skep_base::types::object::{NodeDescription, Task, TaskState, TaskStatus};
use skep_base::types::record::{self, Record};
use skep_base::types::workload::facts::NodeFacts;
use skep_base::types::workload::https::{certificate, dns, entry, renewal};
use skep_base::types::workload::spare;
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::wire::StatusBatch;
use skep_base::types::workload::{
    backup, checkup, defaults, disk, failover, harm, https, left_stopped, network, node_list, outdated, path_test,
    protected, pushed, readiness, restart, revision, rollout, stream, survey, trend, variables, volumes,
};
use skep_base::types::{ObjectId, Timestamp, alert, event, finding, flaps, founding, lag, preview, receiver, user};
use skep_deploy::command::remote::Context;
use skep_worker::https::protocol;
use skep_worker::network::node_list::SavedList;

#[test]
fn the_json_of_a_release_is_read_and_written_back_with_all_its_fields() {
    let formats = formats();
    for release in RELEASES_FROM_LEVEL_5 {
        for sample in recorded(release, "extensible") {
            let format = formats.iter().find(|format| format.name == sample.name);
            let format = format.unwrap_or_else(|| panic!("{} of {release} is no longer known", sample.name));
            let meaning = (format.read)(&sample.bytes);
            sample.check_meaning(&meaning.unwrap_or_else(|| panic!("cannot read {} {}", sample.name, sample.meaning)));
        }
    }
}

pub fn samples() -> Vec<Sample> {
    let mut samples = Vec::new();
    for format in formats() {
        let encodings: BTreeSet<_> = (format.invent)().into_iter().collect();
        for bytes in encodings {
            let meaning = (format.read)(&bytes).unwrap_or_else(|| panic!("cannot read back {}", format.name));
            samples.push(Sample::new(format.name, bytes, meaning));
        }
    }
    samples
}

struct Format {
    name: &'static str,
    invent: fn() -> Vec<Vec<u8>>,
    read: fn(&[u8]) -> Option<Value>,
}

fn formats() -> Vec<Format> {
    vec![
        record::<alert::Alert>(),
        record::<alert::AlertSettings>(),
        record::<backup::deploy::AwaitedBackup>(),
        record::<backup::BackupRequest>(),
        record::<backup::BackupSettings>(),
        record::<backup::BackupState>(),
        record::<backup::Standby>(),
        record::<certificate::AcmeAccount>(),
        record::<certificate::Certificate>(),
        record::<certificate::ExternalAccount>(),
        record::<certificate::Order>(),
        record::<certificate::PrivateRoot>(),
        record::<checkup::Checkup>(),
        record::<defaults::GivenUid>(),
        record::<defaults::ServiceDefaults>(),
        record::<disk::DiskReport>(),
        record::<dns::DnsSettings>(),
        record::<entry::EntryReport>(),
        record::<failover::FailoverSettings>(),
        record::<flaps::Flaps>(),
        record::<founding::Founding>(),
        record::<founding::Mending>(),
        record::<founding::Vacancy>(),
        record::<harm::SharedData>(),
        record::<https::HttpsSettings>(),
        record::<https::maintenance::Pause>(),
        record::<https::route::protection::ProtectedRoute>(),
        record::<lag::IdleLead>(),
        record::<lag::LagReport>(),
        record::<left_stopped::LeftStopped>(),
        record::<network::PoolStart>(),
        record::<outdated::ImageReport>(),
        record::<preview::Preview>(),
        record::<protected::ProtectedStack>(),
        record::<pushed::PushedImage>(),
        record::<receiver::Delivery>(),
        record::<receiver::Receiver>(),
        record::<receiver::Silence>(),
        record::<renewal::FormerCertificates>(),
        record::<renewal::RenewalAdvice>(),
        record::<revision::RevisionSpec>(),
        record::<revision::StackHistory>(),
        record::<revision::StackLease>(),
        record::<rollout::PlanPart>(),
        record::<spare::MissingSpares>(),
        record::<spare::SpareImage>(),
        record::<user::Successions>(),
        record::<user::User>(),
        record::<variables::StackVariables>(),
        record::<volumes::Claim>(),
        record::<volumes::paths::StackData>(),
        body::<backup::order::Event>("backup-event"),
        body::<backup::order::Order>("backup-order"),
        body::<backup::order::Reply>("backup-reply"),
        body::<backup::status::BackupStatus>("backup-status"),
        body::<entry::EntryConfig>("entry-config"),
        body::<event::Reading>("events-reading"),
        body::<event::Reply>("events-reply"),
        body::<finding::Judgement>("judgement"),
        body::<FoundImage>("found-image"),
        body::<https::route::ServiceRoutes>("service-routes"),
        body::<https::status::HttpsStatus>("https-status"),
        body::<https::status::RouteStatus>("route-status"),
        body::<node_list::NodeList>("node-list"),
        body::<SavedList>("saved-node-list"),
        body::<path_test::PathReport>("path-report"),
        body::<path_test::PathTest>("path-test"),
        body::<protocol::Request>("shim-https-request"),
        body::<protocol::Response>("shim-https-response"),
        body::<readiness::Readiness>("readiness"),
        body::<restart::Directions>("directions"),
        body::<revision::DeniedDeploy>("denied-deploy"),
        body::<revision::DeployStep>("deploy-step"),
        body::<stream::MachineUsage>("machine-usage"),
        body::<survey::Adoption>("adoption"),
        body::<survey::Query>("survey-query"),
        body::<survey::Survey>("survey"),
        body::<trend::Trend>("trend"),
        body::<volumes::transfer::Inspection>("transfer-inspection"),
        body::<volumes::transfer::Plan>("transfer-plan"),
        body::<volumes::transfer::Replaced>("transfer-replaced"),
        body::<volumes::transfer::Retired>("transfer-retired"),
        body::<volumes::transfer::Summary>("transfer-summary"),
        Format { name: "context", invent: invent_contexts, read: read_context },
        Format { name: "facts", invent: invent_descriptions, read: read_description },
        Format { name: "reported-details", invent: invent_reports, read: read_report },
        Format { name: "stored-details", invent: invent_tasks, read: read_task },
    ]
}

/// The meaning of a record includes its id, because the store finds it by that.
fn record<R: Record>() -> Format {
    Format {
        name: R::KIND.trim_start(),
        invent: invent_json::<R>,
        read: |bytes| {
            let value = R::from_json(bytes)?;
            Some(json!({"key": value.key(), "id": record::id(R::KIND, &value.key()), "value": value}))
        },
    }
}

fn body<T: Serialize + DeserializeOwned>(name: &'static str) -> Format {
    Format { name, invent: invent_json::<T>, read: |bytes| Some(json!(serde_json::from_slice::<T>(bytes).ok()?)) }
}

fn invent<T: DeserializeOwned>() -> Vec<T> {
    let mut values = Inventor::new(Shape::Full).values();
    values.extend(Inventor::new(Shape::Sparse).values::<T>());
    values
}

fn invent_json<T: Serialize + DeserializeOwned>() -> Vec<Vec<u8>> {
    invent::<T>().iter().map(|value| serde_json::to_vec(value).unwrap()).collect()
}

fn invent_contexts() -> Vec<Vec<u8>> {
    let mut lines = Vec::new();
    for mut context in invent::<Context>() {
        let manager = if context.user.is_some() { "m1:4242" } else { "ssh://op@m1" };
        context.managers = vec![manager.to_owned()];
        lines.push(context.to_line().as_bytes().to_vec());
    }
    lines
}

fn read_context(bytes: &[u8]) -> Option<Value> {
    let context = Context::from_line(str::from_utf8(bytes).ok()?).ok()?;
    Some(json!(context))
}

fn invent_descriptions() -> Vec<Vec<u8>> {
    let mut descriptions = Vec::new();
    for stated in invent::<NodeFacts>() {
        let mut description = NodeDescription::default();
        description.update_facts(|facts| *facts = stated);
        description.state_feature_level();
        descriptions.push(envelope::encode(&description));
    }
    descriptions
}

fn read_description(bytes: &[u8]) -> Option<Value> {
    let description: NodeDescription = envelope::decode(bytes, bytes.len()).ok()?;
    Some(json!({"level": description.feature_level(), "facts": description.facts()}))
}

fn invent_statuses() -> impl Iterator<Item = DetailedStatus> {
    let status = TaskStatus { state: TaskState::Running, ..TaskStatus::default() };
    invent().into_iter().map(move |details| DetailedStatus { status: status.clone(), details })
}

fn invent_reports() -> Vec<Vec<u8>> {
    invent_statuses().map(|status| envelope::encode_v2(&StatusBatch::of(ObjectId(1), status))).collect()
}

fn read_report(bytes: &[u8]) -> Option<Value> {
    let batch: StatusBatch = envelope::decode_v2(bytes).ok()?;
    Some(batch.into_statuses().map(|(task, status)| json!([task, status.details])).collect())
}

fn invent_tasks() -> Vec<Vec<u8>> {
    let task = Task::default();
    let edits = invent_statuses().map(|status| status.into_edit(&task));
    edits.map(|edit| envelope::encode(&edit.applied_to(&task, Timestamp(1)).unwrap())).collect()
}

fn read_task(bytes: &[u8]) -> Option<Value> {
    let task: Task = envelope::decode(bytes, bytes.len()).ok()?;
    Some(json!(task.details()))
}
