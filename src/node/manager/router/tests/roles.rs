//! What each role gets for each call and stream, from the gate to the store. `manager::users::fields` tests the specs.
//!
//! The deployer has the stack `shop`. The stack `shop_x` is another's, although its names begin alike. No user reaches the
//! Docker API, `/metrics` or `/ui/`: they have sockets of their own, which take no key.

use std::fmt::Debug;

use super::*;
use crate::common::operations;
use crate::manager::queries;
use skep_base::types::alert::{Alert, Subject};
use skep_base::types::api::{
    Admin, Filter, LeaveRequest, QueryKind, RaftState, WatchItem, WatchRequest, Write, WriteRequest,
};
use skep_base::types::event::{self, Event, Reading};
use skep_base::types::object::{
    Annotations, ConfigSpec, ContainerSpec, ContainerStatus, Mount, MountKind, NetworkSpec, Runtime, SecretSpec,
    ServiceSpec, Task, TaskSpec, TaskState, TaskStatus,
};
use skep_base::types::receiver::{self, Delivery, Silence};
use skep_base::types::record::{Edit, Keys, Record, RecordRead, RecordWrite};
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::backup::BackupSettings;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::pushed::{Blob, PushedImage, Version};
use skep_base::types::workload::revision::{DeployStep, LeaseAction, Purpose, RevisionSpec, StackHistory};
use skep_base::types::workload::stream::{
    AccessQuery, CopyAction, EntryAction, ExecSpec, Request, TaskAction, TaskUsage, VolumeAction,
};
use skep_base::types::workload::survey::{self, Adoption, AnonymousVolume};
use skep_base::types::workload::trend;
use skep_base::types::workload::volumes::{Claim, STACK_LABEL};
use skep_base::types::workload::wire::{
    NodeCall, NodeReport, WorkloadAnswer, WorkloadQuery, WorkloadRead, WorkloadWrite, WorkloadWriteRequest,
};
use skep_base::types::workload::{LogPosition, TaskFilter};
use skep_manager::control::scope::{self, Scope};
use skep_manager::records;
use skep_transport::access::authorize;

/// What a viewer, the deployer and an admin get.
type Verdicts = [&'static str; 3];

const OK: &str = "ok";
const ROLE: &str = "whose role is";
const STACK: &str = "is outside the stacks of the deployer ci";
const NO_ADMIN: &str = "is for admins, and ci is a deployer";
const EVERYONE: Verdicts = [OK, OK, OK];
const OWN: Verdicts = [ROLE, OK, OK];
const FOREIGN: Verdicts = [ROLE, STACK, OK];
const ADMINS: Verdicts = [ROLE, ROLE, OK];
const NODES: Verdicts = [ROLE, ROLE, ROLE];

/// Is in every field of `shop_x` that can hold a value.
const VALUE: &str = "hunter2";
const OWN_TASK: ObjectId = ObjectId(0x71);
const OTHER_TASK: ObjectId = ObjectId(0x72);
/// Of `shop_agent`, to which an admin has given a bind mount.
const AGENT_TASK: ObjectId = ObjectId(0x73);

fn users() -> [User; 3] {
    [
        User::for_test("eve", UserRole::Viewer, &[]),
        User::for_test("ci", UserRole::Deployer, &["shop"]),
        User::for_test("ann", UserRole::Admin, &[]),
    ]
}

pub(super) fn principals() -> [Principal; 3] {
    users().map(|user| Principal::User(user.reference()))
}

pub(super) fn named(stack: &str, name: &str) -> Annotations {
    let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
    Annotations { name: format!("{stack}_{name}"), labels, ..Annotations::default() }
}

pub(super) fn spec(stack: &str, name: &str, edit: impl FnOnce(&mut ContainerSpec)) -> Box<ServiceSpec> {
    let mut container = ContainerSpec { image: "nginx:1".to_owned(), ..ContainerSpec::default() };
    edit(&mut container);
    let task = TaskSpec { runtime: Runtime::Container(container.into()), ..TaskSpec::default() };
    Box::new(ServiceSpec { annotations: named(stack, name), task, ..ServiceSpec::default() })
}

fn bind(container: &mut ContainerSpec) {
    let kind = MountKind::Bind(Default::default());
    let source = "/srv".to_owned();
    let target = "/srv".to_owned();
    container.mounts.push(Mount { kind, source, target, read_only: false, consistency: Default::default() });
}

fn digest(digit: char) -> String {
    format!("sha256:{}", digit.to_string().repeat(64))
}

/// The first digit names the manifest, and the others its layers.
pub(super) fn version(digits: &str) -> Version {
    let blobs: Vec<_> = digits.chars().map(|digit| Blob { digest: digest(digit), size: 1 }).collect();
    Version { digest: blobs[0].digest.clone(), media_type: String::new(), platforms: Vec::new(), blobs, pushed_ms: 0 }
}

pub(super) struct World {
    leader: Leader,
    changes: u128,
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self { leader: Leader::new(), changes: 0 };
        world.leader.services.control.context.raft.state = RaftState::Leader;
        for user in users() {
            world.apply(records::put(&world.state(), &user).unwrap());
        }
        for (stack, value, blobs, task) in [("shop", "own", "12", OWN_TASK), ("shop_x", VALUE, "34", OTHER_TASK)] {
            let mut web = spec(stack, "web", |it| {
                it.env = vec![format!("A={value}")];
                it.args = vec![value.into()];
            });
            web.annotations.labels.insert("skep.route".to_owned(), format!("{}.example:80", stack.replace('_', "-")));
            let annotations = named(stack, "key");
            let data = Sensitive(value.into());
            for write in [
                WorkloadWrite::CreateService(web),
                WorkloadWrite::CreateService(spec(stack, "idle", |_| {})),
                WorkloadWrite::CreateSecret(SecretSpec { annotations, data, templating: None, driver: None }.into()),
                WorkloadWrite::CreateConfig(
                    ConfigSpec { annotations: named(stack, "conf"), data: value.into(), templating: None }.into(),
                ),
                WorkloadWrite::CreateNetwork(
                    NetworkSpec { annotations: named(stack, "net"), ..Default::default() }.into(),
                ),
                WorkloadWrite::PutImage { name: format!("skep.alt/{stack}/web"), version: version(blobs) },
            ] {
                world.write(Principal::DAEMON, write).unwrap();
            }
            world.add_task(&format!("{stack}_web"), task, value);
        }
        world.write(Principal::DAEMON, WorkloadWrite::CreateService(spec("shop", "agent", bind))).unwrap();
        world.add_task("shop_agent", AGENT_TASK, "");
        for name in ["shop_data", "bank_data"] {
            world.write(Principal::DAEMON, claim(name)).unwrap();
        }
        world
    }

    pub(super) fn state(&self) -> State {
        self.leader.services.store().snapshot()
    }

    fn id(&self, kind: Kind, name: &str) -> ObjectId {
        self.state().by_name(kind, name).unwrap().object.id()
    }

    pub(super) fn apply(&mut self, operations: Vec<Operation>) {
        self.changes += 1;
        self.leader.write(self.changes, operations);
    }

    pub(super) fn add_task(&mut self, service: &str, id: ObjectId, error: &str) {
        let service = self.state().service(self.id(Kind::Service, service)).unwrap().clone();
        let container = Some(ContainerStatus { container_id: id.to_string(), pid: 1, exit_code: 3 });
        let message = error.to_owned();
        let error = error.to_owned();
        let status = TaskStatus { state: TaskState::Failed, message, error, container, ..TaskStatus::default() };
        let task = skep_manager::volumes::sample(&service, 1);
        let task = Task { id, status, node_id: Some(FIRST), desired_state: TaskState::Running, ..task };
        self.apply(vec![Operation::Create(task.into())]);
    }

    /// Passes the gate and the router, and commits what that proposes.
    fn call(&mut self, by: Principal, call: Call, body: Vec<u8>) -> Result<Step<Feed>, Status> {
        authorize(by, &operations::of_call(call, &body)?)?;
        match self.leader.services.decide_for(&incoming(Caller::Local, call, body.into()), by, 0, true) {
            Step::Refuse(status) | Step::RefuseIfConfirmed(status) => Err(status),
            Step::Propose(change) => {
                let outcome = self.leader.commit(change);
                assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
                Ok(Step::Answer(Bytes::new()))
            }
            step => Ok(step),
        }
    }

    fn next_change(&mut self) -> (ChangeId, Revision) {
        self.changes += 1;
        (ChangeId(self.changes), self.state().revision())
    }

    pub(super) fn write(&mut self, by: Principal, write: WorkloadWrite) -> Result<(), Status> {
        let (change, after) = self.next_change();
        self.call(by, Call::Write, envelope::encode_v2(&WorkloadWriteRequest { change, after, write })).map(drop)
    }

    fn write_v1(&mut self, by: Principal, write: Write) -> Result<(), Status> {
        let (change, after) = self.next_change();
        self.call(by, Call::Write, envelope::encode(&WriteRequest { change, after, write })).map(drop)
    }

    fn query(&mut self, by: Principal, what: QueryKind) -> Result<Answer, Status> {
        match self.call(by, Call::Query, envelope::encode(&Query { stale: true, what }))? {
            Step::Answer(body) => Ok(envelope::decode(&body, body.len()).unwrap()),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn read(&mut self, by: Principal, what: WorkloadRead) -> Result<WorkloadAnswer, Status> {
        self.call(by, Call::Query, envelope::encode_v2(&WorkloadQuery::Read { stale: true, what: what.clone() }))?;
        queries::read(&self.state(), by, &what)
    }

    /// Returns the request as it goes on to the node.
    pub(super) fn stream(&self, by: Principal, mut request: Request) -> Result<Request, Status> {
        authorize(by, &operations::of_stream(&request))?;
        let state = self.state();
        scope::narrow(&state, by, |scope| scope.narrow_stream(&state, &mut request)).map(|()| request)
    }

    fn watch(&mut self, by: Principal, kinds: Vec<Kind>) -> Result<Feed, Status> {
        let request = WatchRequest { kinds, include_old: true, ..WatchRequest::default() };
        match self.call(by, Call::Watch, envelope::encode(&request))? {
            Step::Stream(feed) => Ok(feed),
            other => panic!("{other:?}"),
        }
    }

    /// The objects of the snapshot and of the events so far.
    fn drain(&mut self, feed: &mut Feed) -> Vec<Object> {
        let mut all = Vec::new();
        loop {
            match self.leader.services.pull(Instant::from_nanos(0), feed, 1 << 20) {
                Pull::Part(part) => match envelope::decode(&part, part.len()).unwrap() {
                    WatchItem::Snapshot { objects } => all.extend(objects),
                    WatchItem::Change { events, .. } => {
                        all.extend(events.into_iter().flat_map(|it| it.old.into_iter().chain([it.object])));
                    }
                    WatchItem::Begin { .. } | WatchItem::Mark { .. } => {}
                },
                Pull::Searching => {}
                _ => return all,
            }
        }
    }
}

fn claim(name: &str) -> WorkloadWrite {
    WorkloadWrite::ClaimVolume { name: name.to_owned(), node: FIRST.to_string(), found: None }
}

/// Makes each request as each role, in a new swarm.
#[track_caller]
fn check<R: Clone + Debug, T>(
    send: impl Fn(&mut World, Principal, R) -> Result<T, Status>,
    rows: impl IntoIterator<Item = (R, Verdicts)>,
) {
    for (request, verdicts) in rows {
        for (by, verdict) in principals().into_iter().zip(verdicts) {
            match send(&mut World::new(), by, request.clone()) {
                Ok(_) => assert_eq!(OK, verdict, "{by}: {request:?}"),
                Err(status) => {
                    let is_expected = verdict != OK && status.message.contains(verdict);
                    assert!(is_expected && status.code == Code::PermissionDenied, "{by}: {request:?}: {status:?}");
                    assert!(!format!("{status:?}").contains(VALUE), "{status:?}");
                }
            }
        }
    }
}

/// Whether the encoded answer has the text anywhere.
pub(super) fn tells(answer: &impl serde::Serialize, text: &str) -> bool {
    envelope::encode_v2(answer).windows(text.len()).any(|bytes| bytes == text.as_bytes())
}

#[test]
fn the_swarm_and_its_keys_are_an_admins_and_no_user_acts_as_a_node() {
    let change = ChangeId(1);
    let after = Revision(1);
    let query = |what| (Call::Query, envelope::encode(&Query { stale: true, what }));
    let write = |write| (Call::Write, envelope::encode(&WriteRequest { change, after, write }));
    let v2 = |write| (Call::Write, envelope::encode_v2(&WorkloadWriteRequest { change, after, write }));
    let name = String::new;
    let labels = Default::default;
    let key = Sensitive::default;
    let https = RecordWrite { kind: HttpsSettings::KIND.into(), key: name(), expect: None, edit: Edit::Remove };
    let user = RecordWrite { kind: User::KIND.into(), ..https.clone() };
    let leave = LeaveRequest { node_id: FIRST, force: false };
    let gate = |_: &mut World, by, (call, body): (Call, Vec<u8>)| authorize(by, &operations::of_call(call, &body)?);
    let of_admins = [
        (Call::Backup, Vec::new()),
        (Call::Admin, envelope::encode(&Admin::Snapshot)),
        (Call::Leave, envelope::encode(&leave)),
        (Call::Unlock, Vec::new()),
        (Call::Diagnose, Vec::new()),
        query(QueryKind::Token(Role::Worker)),
        query(QueryKind::UnlockKey),
        (Call::Query, envelope::encode_v2(&WorkloadQuery::Read { stale: false, what: WorkloadRead::RecoveryKey })),
        write(Write::RotateUnlockKey { key: key() }),
        write(Write::RotateToken { role: Role::Worker, token: key() }),
        write(Write::CreateToken { role: Role::Worker, labels: labels(), ttl_ms: None, uses: None, token: key() }),
        write(Write::RotateRoot { root: Default::default(), skip: Vec::new(), resume: false }),
        write(Write::RemoveNode { node: name(), force: true }),
        write(Write::CreateExtension { name: name(), description: name(), labels: labels() }),
        write(Write::Remove { kind: Kind::Resource, object: name(), if_version: None }),
        v2(WorkloadWrite::UpdateCluster { heartbeat_period_ms: None, task_history_limit: None, if_version: None }),
        v2(WorkloadWrite::ChangeEncryption { change: Default::default(), if_version: None }),
        v2(WorkloadWrite::SetAddressPool { pools: Vec::new(), mask_length: None, if_version: None }),
        v2(WorkloadWrite::Record(https)),
        v2(WorkloadWrite::Record(user)),
    ];
    check(gate, of_admins.map(|request| (request, ADMINS)));
    let release = WorkloadWrite::ReleaseVolume { name: "shop_data".into(), node: None };
    check(World::write, [(release, [ROLE, NO_ADMIN, OK])]);
    let of_nodes = [
        (Call::Issue, Vec::new()),
        (Call::Join, Vec::new()),
        (Call::Snapshot, Vec::new()),
        (Call::GetUnlockKey, Vec::new()),
        (Call::Session, envelope::encode_v2(&NodeCall::Assignments)),
        (Call::Report, envelope::encode_v2(&NodeReport::Duplicate)),
    ];
    let manager = Principal::Node { node: FIRST, role: Role::Manager, is_expired: false };
    for request in &of_nodes {
        gate(&mut World::new(), manager, request.clone()).unwrap();
    }
    check(gate, of_nodes.map(|request| (request, NODES)));
}

#[test]
fn a_deployer_changes_only_its_stacks_objects() {
    for (stack, verdicts) in [("shop", OWN), ("shop_x", FOREIGN)] {
        let service = format!("{stack}_web");
        let name = |name: &str| format!("{stack}_{name}");
        let world = World::new();
        let by_prefix = world.id(Kind::Service, &service).to_string()[..12].to_owned();
        let mut spec = Box::new(world.state().service(world.id(Kind::Service, &service)).unwrap().spec.clone());
        spec.task.force_update += 1;
        let update = WorkloadWrite::UpdateService { service: service.clone(), spec, if_version: None };
        let writes = [
            update.clone(),
            WorkloadWrite::ScaleService { service: by_prefix, replicas: 2 },
            WorkloadWrite::RebalanceService { service: service.clone(), tasks: Vec::new() },
            WorkloadWrite::RemoveService { service: name("idle"), if_version: None },
            WorkloadWrite::RemoveNetwork { network: name("net") },
            WorkloadWrite::PutImage { name: format!("skep.alt/{stack}/new"), version: version("56") },
            WorkloadWrite::RemoveImages { images: vec![format!("skep.alt/{stack}/web")] },
        ];
        check(World::write, writes.map(|write| (write, verdicts)));
        let step = serde_json::json!(DeployStep::new(1, LeaseAction::Begin(Purpose::Deploy))).to_string();
        check(World::write, [(WorkloadWrite::Deploy { stack: stack.to_owned(), step }, verdicts)]);
        let after_update = |world: &mut World, by, write| {
            world.write(Principal::DAEMON, update.clone()).unwrap();
            world.write(by, write)
        };
        check(after_update, [(WorkloadWrite::RollbackService { service }, verdicts)]);
        let set = [("team".to_owned(), "a".to_owned())].into();
        let writes = [
            Write::UpdateLabels { kind: Kind::Secret, object: name("key"), set, remove: Vec::new(), if_version: None },
            Write::Remove { kind: Kind::Secret, object: name("key"), if_version: None },
            Write::Remove { kind: Kind::Config, object: name("conf"), if_version: None },
        ];
        check(World::write_v1, writes.map(|write| (write, verdicts)));
    }
    let step = serde_json::json!(DeployStep::new(1, LeaseAction::Begin(Purpose::Remove))).to_string();
    let removal = WorkloadWrite::Deploy { stack: "shop".to_owned(), step };
    check(World::write, [(removal, [ROLE, "may not remove service shop_", OK])]);
    let object = "shop_key".to_owned();
    let remove = vec![STACK_LABEL.to_owned()];
    let disown = Write::UpdateLabels { kind: Kind::Secret, object, set: Default::default(), remove, if_version: None };
    check(World::write_v1, [(disown, [ROLE, "deployer", OK])]);
    let put = |name: &str, blobs| WorkloadWrite::PutImage { name: name.to_owned(), version: version(blobs) };
    check(
        World::write,
        [
            (put("postgres:16", "56"), FOREIGN),
            // The other stack's manifest alone, with all that it lists, and only a layer of it.
            (put("skep.alt/shop/web", "3"), FOREIGN),
            (put("skep.alt/shop/web", "53"), FOREIGN),
            (put("skep.alt/shop/web", "34"), OWN),
            (put("skep.alt/shop/web", "54"), OWN),
            (claim("shop_new"), OWN),
            (claim("shop:/srv"), OWN),
            (claim("bank_new"), FOREIGN),
            (claim("shop:/etc"), FOREIGN),
        ],
    );
}

#[test]
fn a_deployer_sees_every_version_of_a_secret_that_its_route_names() {
    let (mut world, [_, deployer, admin]) = (World::new(), principals());
    for (name, original) in [("staff", None), ("staff.v2", Some("staff")), ("board", None)] {
        let labels = original.iter().map(|it| ("skep.stack.version-of".to_owned(), (*it).to_owned())).collect();
        let data = Sensitive(format!("ann:$6$salt${}", "a".repeat(86)).into_bytes());
        world.write_v1(admin, Write::CreateSecret { name: name.to_owned(), labels, data }).unwrap();
    }
    let mut spec = spec("shop", "office", |_| {});
    spec.annotations.labels.insert("skep.route".to_owned(), "host=office.example,port=80,auth=staff.v2".to_owned());
    world.write(admin, WorkloadWrite::CreateService(spec)).unwrap();
    let sees = |name: &str| world.query(deployer, QueryKind::Inspect(Kind::Secret, name.to_owned())).is_ok();
    assert_eq!(["staff", "staff.v2", "board"].map(sees), [true, true, false]);
}

#[test]
fn a_deployers_spec_is_bounded_before_its_fields_are_checked() {
    let with_mounts = |count: usize| {
        let mount = |number: usize| Mount {
            kind: MountKind::Tmpfs(Default::default()),
            source: String::new(),
            target: format!("/tmp/{number}"),
            read_only: false,
            consistency: Default::default(),
        };
        WorkloadWrite::CreateService(spec("shop", "new", |it| it.mounts = (0..count).map(mount).collect()))
    };
    check(World::write, [(with_mounts(32), OWN), (with_mounts(33), [ROLE, NO_ADMIN, OK])]);
}

#[test]
fn a_rollback_does_not_bring_back_what_an_admin_has_taken_away() {
    let taken_away = |world: &mut World, by, write| {
        let service = "shop_agent".to_owned();
        let spec = spec("shop", "agent", |_| {});
        world.write(Principal::DAEMON, WorkloadWrite::UpdateService { service, spec, if_version: None }).unwrap();
        world.write(by, write)
    };
    check(taken_away, [(WorkloadWrite::RollbackService { service: "shop_agent".into() }, [ROLE, "/srv", OK])]);
}

#[test]
fn a_deployer_reads_only_its_stacks_objects() {
    for (stack, task, verdict) in [("shop", OWN_TASK, OK), ("shop_x", OTHER_TASK, STACK)] {
        let service = format!("{stack}_web");
        let name = |name: &str| format!("{stack}_{name}");
        let reads = [
            WorkloadRead::Service(service.clone()),
            WorkloadRead::ExplainService(service.clone()),
            WorkloadRead::Reasons(service.clone()),
            WorkloadRead::Readiness(service.clone()),
            WorkloadRead::PlanRebalance(service.clone()),
            WorkloadRead::Tasks { filter: TaskFilter::of_service(&service), after: None },
            WorkloadRead::RunningTasks { services: vec![service.clone()], after: None },
            WorkloadRead::Task(task.to_string()),
            WorkloadRead::Task(format!("shop_web.1.{task}")),
            WorkloadRead::ExplainTask(format!("{service}.1")),
            WorkloadRead::Network(name("net")),
        ];
        check(World::read, reads.map(|read| (read, [OK, verdict, OK])));
        let objects = [(Kind::Service, service), (Kind::Secret, name("key")), (Kind::Config, name("conf"))];
        check(World::query, objects.map(|(kind, name)| (QueryKind::Inspect(kind, name), [OK, verdict, OK])));
        let secret = World::new().id(Kind::Secret, &name("key"));
        check(
            World::read,
            [(WorkloadRead::SecretEquals { secret, digest: Sensitive::default() }, [ROLE, verdict, OK])],
        );
        let logs = |world: &mut World, by, task| {
            let mut tasks = vec![(task, LogPosition::Resume(0))];
            let state = world.state();
            let query = WorkloadQuery::Logs { node: FIRST, tasks: tasks.clone(), relayed: true };
            world.call(by, Call::Query, envelope::encode_v2(&query))?;
            scope::narrow(&state, by, |scope| scope.narrow_logs(&state, &mut tasks))
        };
        check(logs, [(task, [ROLE, verdict, OK])]);
    }
    check(
        World::read,
        [
            (WorkloadRead::Network("host".into()), EVERYONE),
            (WorkloadRead::HttpsStatus, EVERYONE),
            (all_records::<HttpsSettings>(), EVERYONE),
            (WorkloadRead::Overview, EVERYONE),
            (WorkloadRead::BackupStatus { skip: 0 }, [ROLE, NO_ADMIN, OK]),
            (all_records::<BackupSettings>(), [OK, NO_ADMIN, OK]),
            (all_records::<receiver::Receiver>(), EVERYONE),
            (all_records::<Delivery>(), EVERYONE),
            (all_records::<Silence>(), EVERYONE),
        ],
    );
    check(
        World::query,
        [
            (QueryKind::Status, EVERYONE),
            (list(Kind::Node), EVERYONE),
            (list(Kind::Cluster), EVERYONE),
            (list(Kind::Token), [ROLE, NO_ADMIN, OK]),
            (list(Kind::Resource), [ROLE, NO_ADMIN, OK]),
        ],
    );
    let record =
        |kind: &str, key: &str| WorkloadRead::Records(RecordRead { kind: kind.into(), keys: Keys::One(key.into()) });
    check(
        World::read,
        [
            (record(StackHistory::KIND, "shop"), EVERYONE),
            (record(StackHistory::KIND, "shop_x"), [OK, STACK, OK]),
            (record(RevisionSpec::KIND, "shop/shop_web.1"), OWN),
            (record(RevisionSpec::KIND, "shop_x/shop_x_web.1"), FOREIGN),
        ],
    );
    check(World::watch, [(vec![Kind::Resource], ["is for admins", NO_ADMIN, OK])]);
}

fn list(kind: Kind) -> QueryKind {
    QueryKind::List(kind, Filter::default(), None)
}

pub(super) fn all_records<R: Record>() -> WorkloadRead {
    let keys = Keys::WithPrefix { prefix: String::new(), after: None };
    WorkloadRead::Records(RecordRead { kind: R::KIND.to_owned(), keys })
}

#[test]
fn a_list_has_no_other_stack_for_a_deployer_and_no_value_for_a_viewer() {
    let mut world = World::new();
    let [viewer, deployer, admin] = principals();
    let filter = Filter::default;
    let after = None;
    for (read, own, other) in [
        (WorkloadRead::Services { filter: filter(), after }, "shop_web", "shop_x"),
        (WorkloadRead::Tasks { filter: TaskFilter::default(), after }, "shop_web", "shop_x"),
        (WorkloadRead::Networks { filter: filter(), after }, "shop_net", "shop_x"),
        (WorkloadRead::HttpRoutes { filter: filter(), after }, "shop_web", "shop_x"),
        (WorkloadRead::Findings, "shop_web", "shop_x"),
        (WorkloadRead::Overview, "shop_web", "shop_x"),
        (WorkloadRead::Images { after: String::new() }, "shop/web", "shop_x"),
        (
            WorkloadRead::FindImages(vec!["skep.alt/shop/web".into(), "skep.alt/shop_x/web".into()]),
            "shop/web",
            "shop_x",
        ),
        (WorkloadRead::Volumes { after: String::new() }, "shop_data", "bank_data"),
        (all_records::<Claim>(), "shop_data", "bank_data"),
    ] {
        let [seen, limited] = [viewer, deployer].map(|by| world.read(by, read.clone()).unwrap());
        assert!(tells(&limited, own) && !tells(&limited, other), "{limited:?}");
        assert!(tells(&seen, own) && tells(&seen, other) && !tells(&seen, VALUE), "{seen:?}");
    }
    for kind in [Kind::Service, Kind::Task, Kind::Network, Kind::Secret, Kind::Config] {
        let [seen, limited] = [viewer, deployer].map(|by| world.query(by, list(kind)).unwrap());
        assert!(tells(&limited, "shop_") && !tells(&limited, "shop_x"), "{limited:?}");
        assert!(tells(&seen, "shop_x") && !tells(&seen, VALUE), "{seen:?}");
    }
    let service = || "shop_x_web".to_owned();
    for read in [
        WorkloadRead::Service(service()),
        WorkloadRead::Task(OTHER_TASK.to_string()),
        WorkloadRead::ExplainTask(OTHER_TASK.to_string()),
    ] {
        assert_eq!([viewer, admin].map(|by| tells(&world.read(by, read.clone()).unwrap(), VALUE)), [false, true]);
    }
    for read in [WorkloadRead::ExplainService(service()), WorkloadRead::Reasons(service()), WorkloadRead::Overview] {
        assert!(!tells(&world.read(viewer, read).unwrap(), VALUE));
    }
    assert!(tells(&world.read(viewer, WorkloadRead::ExplainTask(OTHER_TASK.to_string())).unwrap(), "with code 3"));
    let images = world.read(deployer, all_records::<PushedImage>()).unwrap();
    assert!(tells(&images, &digest('2')) && !tells(&images, &digest('4')));
    let users = world.read(viewer, all_records::<User>()).unwrap();
    assert!(tells(&users, "eve") && !tells(&users, "ann"));
}

#[test]
fn a_viewer_gets_alerts_without_details_and_a_deployer_those_of_its_stacks() {
    let mut world = World::new();
    for (id, stack, detail) in [(1, "shop", "its own"), (2, "shop_x", VALUE)] {
        let subject = Subject { stack: Some(stack.to_owned()), ..Subject::default() };
        let alert = Alert { id: ObjectId(id), subject, detail: detail.to_owned(), ..Alert::default() };
        world.apply(records::put(&world.state(), &alert).unwrap());
        let silence = Silence { scope: receiver::SilenceScope::Stack(stack.to_owned()), until: Default::default() };
        world.apply(records::put(&world.state(), &silence).unwrap());
        let entries = vec![receiver::DeliveryEntry { alert, ..Default::default() }];
        let delivery = Delivery { receiver: format!("r{id}"), entries, ..Delivery::default() };
        world.apply(records::put(&world.state(), &delivery).unwrap());
    }
    for read in [all_records::<Silence>, all_records::<Delivery>] {
        let answers = principals().map(|by| world.read(by, read()).unwrap());
        let told = answers.map(|answer| ["shop", "shop_x"].map(|text| tells(&answer, text)));
        assert_eq!(told, [[true, true], [true, false], [true, true]]);
    }
    let answers = principals().map(|by| world.read(by, all_records::<Alert>()).unwrap());
    let told = answers.map(|answer| ["its own", "shop_x", VALUE].map(|text| tells(&answer, text)));
    assert_eq!(told, [[false, true, false], [true, false, false], [true, true, true]]);
}

#[test]
fn a_watch_is_limited_like_a_list_and_shares_no_encoding_with_an_admins() {
    let mut world = World::new();
    let [viewer, deployer, admin] = principals();
    let mut feeds = [admin, viewer, deployer].map(|by| world.watch(by, Vec::new()).unwrap());
    for _snapshot_then_events in 0..2 {
        let [all, seen, limited] = feeds.each_mut().map(|feed| world.drain(feed));
        assert!(tells(&all, VALUE));
        assert!(tells(&seen, "shop_x_web") && !tells(&seen, VALUE));
        assert!(tells(&limited, "shop_web") && !tells(&limited, "shop_x"));
        for service in ["shop_web", "shop_x_web"] {
            let replicas = world.changes as u64;
            world.write(admin, WorkloadWrite::ScaleService { service: service.to_owned(), replicas }).unwrap();
        }
    }
}

#[test]
fn a_stream_reaches_only_the_stacks_own_tasks_volumes_and_blobs() {
    let task = |task, action| Request::Task { node: FIRST, task, action };
    let exec = || TaskAction::Exec(ExecSpec::default());
    let volumes = |action| Request::Volumes { node: FIRST, action };
    let adopt = |task: ObjectId, name: &str| {
        let volume = AnonymousVolume { container: task.to_string(), is_task: true, ..AnonymousVolume::default() };
        let adoption = Adoption { volume, name: name.to_owned(), labels: named("shop", "").labels };
        volumes(VolumeAction::Adopt(serde_json::json!(adoption).to_string()))
    };
    let survey = |stack: &str| volumes(survey::Query { stack: Some(stack.into()), ..Default::default() }.action());
    let figures = |subject| Request::Trend { node: FIRST, subject };
    let blob = |digit| Request::Blob { digest: digest(digit), offset: 0 };
    let reaches_node = [ROLE, "service shop_agent reaches its node through", OK];
    check(
        |world, by, request| world.stream(by, request),
        [
            (task(OWN_TASK, exec()), OWN),
            (task(OWN_TASK, TaskAction::Connect(80)), OWN),
            (task(AGENT_TASK, TaskAction::Inspect), OWN),
            (task(AGENT_TASK, exec()), reaches_node),
            (task(AGENT_TASK, TaskAction::Connect(80)), reaches_node),
            (task(OTHER_TASK, exec()), FOREIGN),
            (task(OWN_TASK, TaskAction::Copy(CopyAction::Read { path: "/".into() })), OWN),
            (task(AGENT_TASK, TaskAction::Copy(CopyAction::Read { path: "/".into() })), reaches_node),
            (task(OTHER_TASK, TaskAction::Copy(CopyAction::Read { path: "/".into() })), FOREIGN),
            (task(OTHER_TASK, TaskAction::Attach(None)), FOREIGN),
            (task(OTHER_TASK, TaskAction::Connect(80)), FOREIGN),
            (task(OTHER_TASK, TaskAction::Inspect), FOREIGN),
            (volumes(VolumeAction::Measure(vec!["shop_data".into()])), EVERYONE),
            (volumes(VolumeAction::Measure(vec!["bank_data".into()])), [OK, STACK, OK]),
            (volumes(VolumeAction::Remove("shop_data".into())), [ROLE, NO_ADMIN, OK]),
            (survey("shop"), OWN),
            (survey("shop_x"), FOREIGN),
            (adopt(OWN_TASK, "shop_new"), OWN),
            (adopt(OWN_TASK, "bank_new"), FOREIGN),
            (adopt(OTHER_TASK, "shop_new"), [ROLE, NO_ADMIN, OK]),
            (access_log(&["shop.example"]), OWN),
            (access_log(&["shop-x.example"]), FOREIGN),
            (Request::Entry { node: FIRST, action: EntryAction::Traffic }, EVERYONE),
            (figures(trend::Subject::Site("shop.example".into())), EVERYONE),
            (figures(trend::Subject::Site("shop-x.example".into())), [OK, STACK, OK]),
            (figures(trend::Subject::Service("shop_web".into())), EVERYONE),
            (figures(trend::Subject::Service("shop_x_web".into())), [OK, STACK, OK]),
            (Request::Push { blobs: Vec::new() }, OWN),
            (blob('2'), OWN),
            (blob('4'), FOREIGN),
            (look_up(&[]), OWN),
            (Request::Collect, ADMINS),
            (Request::Doctor { node: FIRST }, ADMINS),
            (Request::MachineUsage { node: FIRST }, ADMINS),
            (Request::TestPaths { node: FIRST, test: String::new() }, ADMINS),
            (events("{}"), EVERYONE),
            (events(r#"{"stack": "shop"}"#), EVERYONE),
            (events(r#"{"stack": "shop_x"}"#), [OK, STACK, OK]),
            (events(r#"{"kinds": ["task", "access"]}"#), ["is for admins, and eve is a viewer", NO_ADMIN, OK]),
            (Request::CopyEvents(String::new()), NODES),
            (Request::OutageTold { receiver: OWN_TASK }, NODES),
            (Request::Backup { node: FIRST, order: Sensitive::default() }, ADMINS),
            (Request::DialBack { ticket: 1 }, NODES),
            (Request::Replicate { blobs: Vec::new() }, NODES),
        ],
    );
}

fn look_up(names: &[&str]) -> Request {
    let images = names.iter().map(|name| ((*name).to_owned(), Sensitive::default())).collect();
    Request::LookUpImages { images, reads_config: false }
}

#[test]
fn a_manager_looks_up_for_a_deployer_only_the_repositories_of_its_services() {
    let narrowed = World::new().stream(principals()[1], look_up(&["nginx:2", "registry.test/nginx:1", "bank/app"]));
    assert_eq!(narrowed.ok(), Some(look_up(&["nginx:2"])));
}

fn events(query: &str) -> Request {
    Request::Events(format!(r#"{{"query": {query}}}"#))
}

#[test]
fn a_viewer_reads_no_events_of_users_or_keys_and_a_deployer_only_those_of_its_stacks() {
    use event::Kind::{Access, Node, Task, User};
    let world = World::new();
    let all = [(Task, "shop"), (Task, "shop_x"), (Node, ""), (User, ""), (Access, "shop")];
    let all = all.map(|(kind, stack)| Event { stack: stack.to_owned(), ..Event::new(kind, "") });
    let seen = |by, query: &str| {
        let Ok(Request::Events(json)) = world.stream(by, events(query)) else { panic!("it is refused") };
        let query = serde_json::from_str::<Reading>(&json).unwrap().query;
        (0..all.len()).filter(|at| query.matches(&all[*at])).collect::<Vec<_>>()
    };
    assert_eq!(principals().map(|by| seen(by, "{}")), [vec![0, 1, 2], vec![0], vec![0, 1, 2, 3, 4]]);
    assert_eq!(seen(principals()[1], r#"{"within_stacks": ["shop_x", ""]}"#), [0]);
}

fn access_log(routes: &[&str]) -> Request {
    let routes = routes.iter().map(|it| (*it).to_owned()).collect();
    Request::Entry { node: FIRST, action: EntryAction::AccessLog(AccessQuery { from: None, limit: 1, routes }) }
}

#[test]
fn a_request_for_everything_is_narrowed_to_the_stack() {
    let (world, [_, deployer, _]) = (World::new(), principals());
    assert_eq!(world.stream(deployer, access_log(&[])), Ok(access_log(&["shop.example"])));
    let survey = |sources: &[&str]| {
        let query =
            survey::Query { sources: sources.iter().map(|it| (*it).to_owned()).collect(), ..Default::default() };
        Request::Volumes { node: FIRST, action: VolumeAction::Survey(serde_json::json!(query).to_string()) }
    };
    let asked = survey(&["shop_new", "shop:/srv", "bank_data", "shop:/etc", "/etc/shadow"]);
    assert_eq!(world.stream(deployer, asked), Ok(survey(&["shop_new", "shop:/srv"])));
    let mut usage = Vec::from([OWN_TASK, OTHER_TASK].map(|task| TaskUsage::of(task, &Default::default())));
    Scope::of(&world.state(), deployer).unwrap().unwrap().narrow_usage(&world.state(), &mut usage);
    assert_eq!(usage.iter().map(|it| it.task).collect::<Vec<_>>(), [OWN_TASK]);
}
