use super::*;
use skep_base::types::api::{Filter, QueryKind, Write};
use skep_base::types::object::Sensitive;
use skep_base::types::record::{Edit, Keys, Record as _, RecordRead, RecordWrite};
use skep_base::types::workload::backup::order::{self, Job};
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, Standby};
use skep_base::types::workload::stream::{AccessQuery, EntryAction, ExecSpec, TaskAction, VolumeAction};
use skep_base::types::workload::volumes::transfer;
use skep_base::types::workload::wire::{AttachmentAction, AttachmentRequest, StatusBatch, WorkloadRead, WorkloadWrite};
use skep_base::types::{ChangeId, Kind, NodeId, ObjectId, Revision, Role};
use skep_manager::records::testing::Note;
use skep_transport::access::testing::allowed;

const VIEWERS: &str = "daemon account task read-only manager";
const ADMINS: &str = "daemon account task manager";
const NODES: &str = "daemon account manager worker";
const VALUE: &str = "SWMTKN-1-hunter2";

fn v1(call: Call, body: &impl serde::Serialize) -> Operation {
    of_call(call, &envelope::encode(body)).unwrap()
}

fn v2(call: Call, body: &impl serde::Serialize) -> Operation {
    of_call(call, &envelope::encode_v2(body)).unwrap()
}

/// Each row has a request, who may make it, and its words in the log.
#[track_caller]
fn check<const N: usize>(rows: [(Operation, &str, &str); N]) {
    for (operation, principals, words) in rows {
        assert_eq!(allowed(&operation), principals, "{operation:?}");
        assert_eq!(operation.action.map(|action| action.to_string()).unwrap_or_default(), words);
    }
}

#[test]
fn a_read_is_decided_by_what_it_reads() {
    let query = |what| v1(Call::Query, &Query { stale: false, what });
    let read = |what| v2(Call::Query, &WorkloadQuery::Read { stale: false, what });
    let watch = |kinds| v1(Call::Watch, &WatchRequest { kinds, ..WatchRequest::default() });
    check([
        (query(QueryKind::Status), VIEWERS, ""),
        (query(QueryKind::List(Kind::Node, Filter::default(), None)), VIEWERS, ""),
        (query(QueryKind::Inspect(Kind::Config, "c".into())), ADMINS, ""),
        (query(QueryKind::Token(Role::Worker)), ADMINS, "reads the join token for workers"),
        (query(QueryKind::UnlockKey), ADMINS, "reads the unlock key"),
        (read(WorkloadRead::RecoveryKey), ADMINS, "reads the recovery key"),
        (read(WorkloadRead::Service("web".into())), VIEWERS, ""),
        (read(WorkloadRead::ExplainService("web".into())), ADMINS, ""),
        (v2(Call::Query, &WorkloadQuery::Logs { node: NodeId(1), tasks: Vec::new(), relayed: false }), ADMINS, ""),
        (v2(Call::Query, &WorkloadQuery::LogWindow { node: NodeId(1), tasks: Vec::new(), bytes: 1 }), ADMINS, ""),
        (read(WorkloadRead::ConfigSizes { filter: Filter::default(), after: None }), ADMINS, ""),
        (watch(vec![Kind::Service, Kind::Secret]), VIEWERS, ""),
        (watch(vec![Kind::Service, Kind::Resource]), ADMINS, ""),
        (watch(Vec::new()), ADMINS, ""),
        (v1(Call::Backup, &()), "daemon account task", "takes a backup"),
    ]);
}

#[test]
fn a_write_is_logged_with_its_name_and_without_its_values() {
    let change = ChangeId(1);
    let after = Revision(1);
    let value = || Sensitive(VALUE.into());
    let write = |write| v1(Call::Write, &WriteRequest { change, after, write });
    let labels = [(VALUE.to_owned(), VALUE.to_owned())].into();
    let scale = WorkloadWrite::ScaleService { service: "web".into(), replicas: 2 };
    check([
        (write(Write::CreateSecret { name: "db".into(), labels, data: value() }), ADMINS, r#"creates secret "db""#),
        (write(Write::RotateUnlockKey { key: value() }), ADMINS, "rotates the unlock key"),
        (write(Write::RemoveToken { token: "1x".into() }), ADMINS, r#"removes token "1x""#),
        (write(Write::RemoveToken { token: VALUE.into() }), ADMINS, "removes a token"),
        (v2(Call::Write, &WorkloadWriteRequest { change, after, write: scale }), ADMINS, r#"scales service "web""#),
    ]);
}

#[test]
fn a_record_needs_what_its_kind_states() {
    let read = |kind: &str| {
        let what = WorkloadRead::Records(RecordRead { kind: kind.into(), keys: Keys::One("k".into()) });
        v2(Call::Query, &WorkloadQuery::Read { stale: false, what })
    };
    let edit = Edit::Put(Sensitive(VALUE.into()));
    let write = WorkloadWrite::Record(RecordWrite { kind: Note::KIND.into(), key: "k".into(), expect: None, edit });
    let write = v2(Call::Write, &WorkloadWriteRequest { change: ChangeId(1), after: Revision(1), write });
    let words = format!(r#"stores record "k" of kind "{}""#, Note::KIND.trim_start());
    check([(read(Note::KIND), VIEWERS, ""), (read("unknown"), ADMINS, ""), (write, ADMINS, &words)]);
}

#[test]
fn only_an_admin_directs_backups_and_the_log_has_no_setting() {
    let write = |kind: &str, key: &str, edit| {
        let write = WorkloadWrite::Record(RecordWrite { kind: kind.into(), key: key.into(), expect: None, edit });
        v2(Call::Write, &WorkloadWriteRequest { change: ChangeId(1), after: Revision(1), write })
    };
    let put = || Edit::Put(Sensitive(VALUE.into()));
    let job =
        |job| of_stream(&Request::Backup { node: NodeId(1), order: order::Order { job, access: None }.to_json() });
    check([
        (write(BackupSettings::KIND, "swarm", put()), ADMINS, "enables backups"),
        (write(BackupSettings::KIND, "swarm", Edit::Remove), ADMINS, "disables backups"),
        (write(BackupRequest::KIND, "save volume-db", put()), ADMINS, r#"asks for a backup of "volume-db""#),
        (write(BackupRequest::KIND, "check swarm", put()), ADMINS, r#"asks for a check of "swarm""#),
        (write(Standby::KIND, "swarm", Edit::Remove), ADMINS, "resumes the restored swarm"),
        (job(Job::Find), ADMINS, ""),
    ]);
}

#[test]
fn a_task_may_attach_a_container_but_not_act_as_its_node() {
    let network = "n".into();
    let container = "c".into();
    let action = AttachmentAction::Detach { is_repeated: false };
    let detach = NodeReport::Attachment(AttachmentRequest { change: ChangeId(1), network, container, action });
    let words = r#"disconnects container "c" from network "n""#;
    check([
        (v2(Call::Report, &detach), "daemon account task manager worker", words),
        (v2(Call::Report, &NodeReport::Statuses(StatusBatch(Vec::new()))), NODES, "reports as the node"),
        (v1(Call::Report, &()), NODES, ""),
        (v2(Call::Session, &NodeCall::Assignments), NODES, "reads assignments as the node"),
        (v1(Call::Issue, &()), "daemon account manager worker expired anonymous", "asks for a certificate"),
    ]);
}

#[test]
fn every_stream_admits_exactly_its_callers() {
    let task = |action| of_stream(&Request::Task { node: NodeId(1), task: ObjectId(1), action });
    let volumes = |action| of_stream(&Request::Volumes { node: NodeId(1), action });
    let entry = |action| of_stream(&Request::Entry { node: NodeId(1), action });
    let transfer = |action| volumes(VolumeAction::Transfer(Box::new(action)));
    let subject = transfer::Subject { name: "v".into(), ..Default::default() };
    let argv = vec!["psql".into(), VALUE.into()];
    let env = vec![VALUE.into()];
    let exec = ExecSpec { argv, env, user: "db".into(), ..ExecSpec::default() };
    check([
        (task(TaskAction::Exec(exec)), ADMINS, r#"runs "psql" as "db" in"#),
        (task(TaskAction::Connect(80)), ADMINS, "connects to port 80 of"),
        (task(TaskAction::Inspect), ADMINS, ""),
        (volumes(VolumeAction::Measure(Vec::new())), ADMINS, ""),
        (volumes(VolumeAction::Survey("{}".into())), ADMINS, ""),
        (
            volumes(VolumeAction::Adopt(r#"{"name":"v"}"#.into())),
            ADMINS,
            r#"gives an anonymous volume's data to the volume "v""#,
        ),
        (transfer(transfer::Action::ListReplaced), ADMINS, ""),
        (
            transfer(transfer::Action::Read { subject, origin: transfer::Origin::Mounted }),
            ADMINS,
            r#"exports the volume "v""#,
        ),
        (volumes(VolumeAction::Remove("v".into())), ADMINS, r#"deletes the volume "v""#),
        (of_stream(&Request::Usage { nodes: Vec::new(), timeout_ms: 1 }), ADMINS, ""),
        (entry(EntryAction::AccessLog(AccessQuery { from: None, limit: 1, routes: Vec::new() })), ADMINS, ""),
        (entry(EntryAction::Traffic), VIEWERS, ""),
        (of_stream(&Request::Events(String::new())), ADMINS, ""),
        (of_stream(&Request::CopyEvents(String::new())), "manager", ""),
        (of_stream(&Request::OutageTold { receiver: Default::default() }), "manager", ""),
        (of_stream(&Request::Collect), ADMINS, "deletes unused blobs"),
        (of_stream(&Request::Push { blobs: Vec::new() }), "daemon account", "pushes an image"),
        (of_stream(&Request::Replicate { blobs: Vec::new() }), "manager", ""),
        (of_stream(&Request::Blob { digest: String::new(), offset: 0 }), NODES, ""),
        (of_stream(&Request::DialBack { ticket: 1 }), NODES, ""),
    ]);
}

#[test]
fn a_request_that_this_version_does_not_know_is_refused() {
    let query = |variant: u32| of_call(Call::Query, &envelope::encode(&(false, variant))).map(drop);
    assert_eq!([0, 999].map(|variant| query(variant).map_err(|it| it.code)), [Ok(()), Err(Code::InvalidArgument)]);
}
