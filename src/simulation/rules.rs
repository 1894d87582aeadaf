//! The rule of every request, in one table: its permission, its limits, its name, and what the audit log and the history
//! say of it. A change of the snapshot is a change of who may do what, so review it as one.
//!
//! The requests are invented from their types, so a new variant gets a row by itself.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::released::invent::{Inventor, Shape};
use skep_base::codec::envelope;
use skep_base::types::api::{Admin, Call, Filter, LeaveRequest, Query, QueryKind, WatchRequest, Write, WriteRequest};
use skep_base::types::object::Sensitive;
use skep_base::types::record::{Edit, Keys, Record as _, RecordRead, RecordWrite};
use skep_base::types::user::User;
use skep_base::types::workload::backup::BackupRequest;
use skep_base::types::workload::backup::order::{Job, Order};
use skep_base::types::workload::revision::LeaseAction;
use skep_base::types::workload::stream::{Request, VolumeAction};
use skep_base::types::workload::survey::Adoption;
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::wire::{
    NodeCall, NodeReport, WorkloadQuery, WorkloadRead, WorkloadWrite, WorkloadWriteRequest,
};
use skep_base::types::{ChangeId, Kind, NodeId, Revision, map};
use skep_manager::records::testing::kinds_with_levels;
use skep_node::operations;
use skep_transport::access::Operation;
use skep_transport::access::audit::Logged;
use skep_transport::net::routes;

#[test]
fn every_request_keeps_its_rule() {
    let mut table = Table::default();
    table.add_calls();
    table.add_reads();
    table.add_writes();
    table.add_records();
    table.add_streams();
    let rows: Vec<_> = table.0.into_iter().collect();
    insta::assert_snapshot!(rows.join("\n"));
}

#[derive(Default)]
struct Table(BTreeSet<String>);

impl Table {
    fn add_calls(&mut self) {
        for call in Call::ALL {
            let route = routes::route(call);
            let flags = [
                (route.forwardable, " forwardable"),
                (route.before_joining, " before-joining"),
                (route.repeatable, " repeatable"),
                (route.changes, " changes"),
            ];
            let flags: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, word)| *word).collect();
            let limits = format!("{} bytes, {:?}, {:?}{flags}", route.body_limit, route.deadline, route.served);
            self.0.insert(format!("call {call:?} | at least {:?} | {} | {limits}", route.permission, route.name));
            if ![Call::Query, Call::Write, Call::Watch, Call::Admin, Call::Leave].contains(&call) {
                self.add(format!("call {call:?}"), version_1(call, &()));
            }
        }
        self.add("call Leave".to_owned(), version_1(Call::Leave, &invented::<LeaveRequest>()[0]));
        for order in invented::<Admin>() {
            self.add(format!("admin {}", variants(&order)), version_1(Call::Admin, &order));
        }
        for report in invented::<NodeReport>() {
            self.add(format!("report {}", variants(&report)), version_2(Call::Report, &report));
        }
        for call in invented::<NodeCall>() {
            self.add(format!("session {}", variants(&call)), version_2(Call::Session, &call));
        }
        let goes_on = NodeCall::Shutdown { begins: false };
        self.add("session Shutdown that has begun".to_owned(), version_2(Call::Session, &goes_on));
    }

    fn add_reads(&mut self) {
        let query = |what| version_1(Call::Query, &Query { stale: false, what });
        let watch = |kinds, filter| version_1(Call::Watch, &WatchRequest { kinds, filter, ..WatchRequest::default() });
        for what in invented::<QueryKind>() {
            if !matches!(what, QueryKind::List(..) | QueryKind::Inspect(..)) {
                self.add(format!("query {}", variants(&what)), query(what));
            }
        }
        for kind in Kind::ALL {
            self.add(format!("query List {kind:?}"), query(QueryKind::List(kind, Filter::default(), None)));
            self.add(format!("query Inspect {kind:?}"), query(QueryKind::Inspect(kind, "name".into())));
            self.add(format!("watch {kind:?}"), watch(vec![Kind::Node, kind], Filter::default()));
        }
        self.add("watch of all kinds".to_owned(), watch(Vec::new(), Filter::default()));
        let mut of_maps = Filter::default();
        of_maps.kinds.push(map::KIND.into());
        self.add("watch of maps".to_owned(), watch(vec![Kind::Node], of_maps));
        for query in invented::<WorkloadQuery>() {
            self.add(format!("query {}", variants(&query)), version_2(Call::Query, &query));
        }
    }

    fn add_writes(&mut self) {
        for request in invented::<Write>() {
            if !matches!(request, Write::UpdateLabels { .. } | Write::Remove { .. }) {
                self.add(format!("write {}", variants(&request)), write(request));
            }
        }
        for kind in Kind::ALL {
            let set = [("key".to_owned(), "value".to_owned())].into();
            let label = Write::UpdateLabels { kind, object: "name".into(), set, remove: Vec::new(), if_version: None };
            self.add(format!("write UpdateLabels {kind:?}"), write(label));
            let remove = Write::Remove { kind, object: "name".into(), if_version: None };
            self.add(format!("write Remove {kind:?}"), write(remove));
        }
        self.add("write RemoveToken by its text".to_owned(), write(Write::RemoveToken { token: "SWMTKN-1-a".into() }));

        for mut request in invented::<WorkloadWrite>() {
            if let WorkloadWrite::Map(map_write) = &mut request {
                self.add("workload Map by a program".to_owned(), workload(WorkloadWrite::Map(map_write.clone())));
                map_write.is_by_program = false;
            }
            self.add(format!("workload {}", variants(&request)), workload(request));
        }
        let mut steps: Vec<_> = invented::<LeaseAction>().iter().map(|it| json!({"lease": 1, "action": it})).collect();
        steps.extend([json!({"denied_key": ""}), json!({"denied_key": "cap_add"})]);
        for step in steps {
            let request = WorkloadWrite::Deploy { stack: "shop".into(), step: step.to_string() };
            self.add(format!("workload Deploy {}", step.get("action").unwrap_or(&step)), workload(request));
        }
    }

    fn add_records(&mut self) {
        let edit = |kind: &str, key: &str, edit| {
            workload(WorkloadWrite::Record(RecordWrite { kind: kind.into(), key: key.into(), expect: None, edit }))
        };
        let edits = |before: Sensitive, after: Sensitive| {
            [("Put", Edit::Put(after.clone())), ("Update", Edit::Update { before, after }), ("Remove", Edit::Remove)]
        };
        for (kind, level) in kinds_with_levels() {
            let what = WorkloadRead::Records(RecordRead { kind: kind.into(), keys: Keys::One("key".into()) });
            let read = version_2(Call::Query, &WorkloadQuery::Read { stale: false, what });
            self.add(format!("record{kind} (level {level}) Read"), read);
            for (name, change) in edits(Sensitive::default(), Sensitive::default()) {
                self.add(format!("record{kind} {name}"), edit(kind, "key", change));
            }
        }
        for key in ["save volume-db", "check swarm"] {
            let kind = BackupRequest::KIND;
            self.add(format!("record{kind} Put {key}"), edit(kind, key, Edit::Put(Sensitive::default())));
        }
        for generation in [0, 1] {
            let user = User { generation, ..invented::<User>().remove(0) }.to_json();
            for (name, change) in edits(user.clone(), user) {
                self.add(format!("record{} {name} with key {generation}", User::KIND), edit(User::KIND, "ann", change));
            }
        }
        let variables = |values: Value| Sensitive(json!({"values": values}).to_string().into_bytes());
        for (name, change) in edits(variables(json!({"A": "1", "B": "2"})), variables(json!({"B": "2", "C": "3"}))) {
            let kind = StackVariables::KIND;
            self.add(format!("record{kind} {name} with values"), edit(kind, "shop", change));
        }
    }

    fn add_streams(&mut self) {
        let node = NodeId(1);
        for request in invented::<Request>() {
            self.add(format!("stream {}", variants(&request)), operations::of_stream(&request));
        }
        for job in invented::<Job>() {
            let label = format!("stream Backup {}", format!("{job:?}").split([' ', '(']).next().unwrap());
            self.add(
                label,
                operations::of_stream(&Request::Backup { node, order: Order { job, access: None }.to_json() }),
            );
        }
        let action = VolumeAction::Adopt(json!(Adoption { name: "db".into(), ..Adoption::default() }).to_string());
        self.add("stream Volumes Adopt db".to_owned(), operations::of_stream(&Request::Volumes { node, action }));
    }

    fn add(&mut self, request: String, Operation { name, permission, action }: Operation) {
        let mut cells = vec![request, format!("{permission:?}"), name.into_owned()];
        if let Some(action) = action {
            let subject = action.subject();
            let facts = [
                (true, format!("{:?}", subject.kind)),
                (action.words(None) != action.to_string(), format!("says `{}`", action.words(None))),
                (!subject.stack.is_empty(), format!("stack {}", subject.stack)),
                (!subject.service.is_empty(), format!("service {}", subject.service)),
                (subject.node.is_some(), "on its node".to_owned()),
                (subject.target.is_some(), subject.target.iter().map(|target| format!("{target:?}")).collect()),
                (!subject.note.is_empty(), format!("note `{}`", subject.note)),
                (subject.is_routine, "routine".to_owned()),
                (action.logged != Logged::Always, format!("{:?}", action.logged)),
            ];
            let facts: Vec<_> = facts.into_iter().filter(|(holds, _)| *holds).map(|(_, words)| words).collect();
            cells.extend([action.to_string(), facts.join(", ")]);
        }
        self.0.insert(cells.join(" | "));
    }
}

/// Returns values with every variant of every enum in `T`.
fn invented<T: DeserializeOwned>() -> Vec<T> {
    Inventor::new(Shape::Full).counting_anew().values()
}

/// Returns the variant of a request, and those of the actions and steps in it.
fn variants(request: &impl Serialize) -> String {
    let mut names = Vec::new();
    let mut value = &json!(request);
    loop {
        let is_variant = |name: &str| name.starts_with(char::is_uppercase);
        match value {
            Value::String(name) if is_variant(name) => {
                names.push(name.as_str());
                break;
            }
            Value::Object(fields) => {
                let is_next = |key: &str| is_variant(key) || ["what", "action", "step"].contains(&key);
                let Some((key, inner)) = fields.iter().find(|(key, _)| is_next(key)) else { break };
                if is_variant(key) {
                    names.push(key);
                }
                value = inner;
            }
            _ => break,
        }
    }
    names.join(" ")
}

fn write(write: Write) -> Operation {
    version_1(Call::Write, &WriteRequest { change: ChangeId(1), after: Revision(1), write })
}

fn workload(write: WorkloadWrite) -> Operation {
    version_2(Call::Write, &WorkloadWriteRequest { change: ChangeId(1), after: Revision(1), write })
}

fn version_1(call: Call, body: &impl Serialize) -> Operation {
    operations::of_call(call, &envelope::encode(body)).unwrap()
}

fn version_2(call: Call, body: &impl Serialize) -> Operation {
    operations::of_call(call, &envelope::encode_v2(body)).unwrap()
}
