//! Plans against nodes that are only values. The project is in `/srv/app`, and the deploy goes through `n1`.

mod checkouts;

use super::*;
use crate::stack::tests::load;
use skep_base::types::Role;
use skep_base::types::object::{Node, NodeState, Task, TaskState};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::survey::{AnonymousVolume, Found, SourceKind, Survey, WritingContainer};
use skep_base::types::workload::volumes::Claim;
use skep_manager::volumes::sample;

struct Swarm {
    facts: Facts,
    services: Vec<Service>,
    skips_silent_nodes: bool,
    warnings: String,
    stack: Option<Stack>,
}

impl Swarm {
    fn new() -> Self {
        let mut facts = Facts { here: NodeId(1), ..Facts::default() };
        for number in 1..=3 {
            let mut node = Node::new(NodeId(number), Role::Worker);
            node.status.state = NodeState::Ready;
            node.description.hostname = format!("n{number}");
            node.description.state_feature_level();
            node.description.update_facts(|it| it.executors = [(DOCKER_EXECUTOR.to_owned(), Ok(()))].into());
            facts.surveys.insert(node.id, Survey::default());
            facts.nodes.push(node);
        }
        Self { facts, services: Vec::new(), skips_silent_nodes: false, warnings: String::new(), stack: None }
    }

    fn survey(&mut self, node: u128) -> &mut Survey {
        self.facts.surveys.get_mut(&NodeId(node)).unwrap()
    }

    fn has(mut self, node: u128, name: &str) -> Self {
        self.survey(node).found.insert(name.to_owned(), Found::default());
        self
    }

    fn with(mut self, node: u128, name: &str, found: Found) -> Self {
        self.survey(node).found.insert(name.to_owned(), found);
        self
    }

    fn claimed(mut self, node: u128, name: &str) -> Self {
        let claim = Claim { name: name.to_owned(), node: NodeId(node), exists: true, ..Claim::default() };
        self.facts.claims.insert(name.to_owned(), claim);
        self.has(node, name)
    }

    /// The services exist as an earlier release has deployed them, each with a task on each of these nodes.
    fn running(mut self, services: &str, nodes: &[u128]) -> Self {
        for definition in stack(services).services {
            let service = Service { spec: definition.spec, ..Service::default() };
            for (slot, node) in (1..).zip(nodes) {
                let mut task = Task { node_id: Some(NodeId(*node)), ..sample(&service, slot) };
                task.status.state = TaskState::Running;
                self.facts.tasks.push(task);
            }
            self.services.push(service);
        }
        self
    }

    fn plan(&mut self, services: &str) -> StoragePlan {
        let mut stack = stack(services);
        let mut warnings = Warnings::default();
        name_image_volumes(&mut stack, &self.services, &self.facts);
        self.facts.asked = stack.sources(&self.facts.claims);
        let plan = StoragePlan::new(&mut stack, &self.services, &self.facts, self.skips_silent_nodes, &mut warnings);
        self.warnings = warnings.messages().join("\n");
        self.stack = Some(stack);
        plan
    }

    /// The new claims, as `NAME@NODE`.
    #[track_caller]
    fn check(&mut self, services: &str, claims: &[&str]) -> StoragePlan {
        let plan = self.plan(services);
        assert_eq!(plan.refusals, []);
        let mut made: Vec<_> = plan.claims.iter().map(|it| format!("{}@{}", it.name, it.node.0)).collect();
        made.sort();
        assert_eq!(made, claims);
        plan
    }

    #[track_caller]
    fn check_refused(&mut self, services: &str, why: &str) {
        let texts: Vec<_> =
            self.plan(services).refusals.iter().map(|it| format!("{} ({})", it.message, it.hint)).collect();
        assert!(texts.concat().contains(why), "{texts:?}");
    }

    fn constraints(&self) -> Vec<String> {
        self.stack.iter().flat_map(|it| &it.services).flat_map(|it| constraints(&it.spec)).cloned().collect()
    }
}

fn stack(services: &str) -> Stack {
    let volumes = "{v: , w: , ext: {external: true}, db_data: }";
    load(&[&format!("x-skep: {{compose: true}}\nservices: {{{services}}}\nvolumes: {volumes}")]).unwrap().0
}

fn outlooks(plan: &StoragePlan) -> Vec<String> {
    plan.rows
        .iter()
        .map(|it| format!("{} {} {}", it.source, it.node.as_deref().unwrap_or("any"), it.outlook()))
        .collect()
}

fn empty() -> Found {
    Found { is_empty: true, ..Found::default() }
}

const DB: &str = "db: {image: i, volumes: ['v:/v']}";
const FILES: &str = "app: {image: i, volumes: ['./data:/d']}";
const DATA: &str = "s:/srv/app/data";
const ON_N2: &str = "deploy: {placement: {constraints: [node.hostname==n2]}}";

#[test]
fn a_volume_is_claimed_where_its_data_is_and_a_new_one_is_left_to_the_scheduler() {
    let mut swarm = Swarm::new().has(3, "s_v").with(2, "s_v", empty());
    let plan = swarm.check(&format!("{DB}, other: {{image: i, volumes: ['w:/w']}}"), &["s_v@3"]);
    assert_eq!(outlooks(&plan), ["s_v n3 found", "s_w any will be empty"]);
    assert!(plan.is_notable && plan.claims[0].found == Some(0));
}

#[test]
fn doubt_is_refused_with_the_command_that_settles_it() {
    Swarm::new()
        .has(2, "s_v")
        .has(3, "s_v")
        .check_refused(DB, "data in volume s_v: n2, n3 (`skep volume claim s_v NODE`");
    Swarm::new().check_refused("db: {image: i, volumes: ['ext:/v']}", "no node has the external volume ext");
    Swarm::new().with(2, "ext", empty()).check("db: {image: i, volumes: ['ext:/v']}", &["ext@2"]);
    let mut swarm = Swarm::new();
    swarm.facts.silent.insert(NodeId(1), "it is down".to_owned());
    swarm.check_refused(DB, "node n1 cannot be asked which data it has: it is down");
    swarm.skips_silent_nodes = true;
    swarm.check(DB, &["s_v@2"]);
}

#[test]
fn a_copy_that_a_move_has_replaced_is_not_found() {
    let mut swarm = Swarm::new().has(1, "s_v").with(2, "s_v", Found { generation: 1, ..Found::default() });
    let place = Claim { name: "~s_v".to_owned(), node: NodeId(2), generation: 1, exists: true, ..Claim::default() };
    let place = Claim { outdated_on: [NodeId(1)].into(), ..place };
    swarm.facts.claims.insert(place.name.clone(), place);
    swarm.check(DB, &["s_v@2"]);
}

#[test]
fn a_container_that_writes_to_the_data_is_named() {
    let by = |project: &str| Found {
        writers: vec![WritingContainer { container: "db-1".to_owned(), project: Some(project.to_owned()) }],
        ..Found::default()
    };
    Swarm::new()
        .with(2, "s_v", by("s"))
        .check_refused(DB, "db-1 on n2 writes to volume s_v (stop it there first: `docker");
    Swarm::new().with(1, DATA, by("other")).check_refused(FILES, "db-1 on n1 writes to /srv/app/data");
    Swarm::new().claimed(1, DATA).with(1, DATA, by("other")).check(FILES, &[]);
    Swarm::new().claimed(1, DATA).with(1, DATA, by("s")).check_refused(FILES, "db-1 on n1");
    let docker = Found { is_in_other_store: true, ..Found::default() };
    Swarm::new().with(2, "s_v", docker).check_refused(DB, "`skep volume move s_v n2`");
}

#[test]
fn a_mounted_path_is_claimed_whatever_the_constraints_are() {
    let on_linux = "app: {image: i, volumes: ['./data:/d'], deploy: {placement: {constraints: [node.role==worker]}}}";
    for services in [FILES, on_linux] {
        Swarm::new().has(1, DATA).has(2, DATA).check(services, &["s:/srv/app/data@1"]);
        Swarm::new().has(3, DATA).check(services, &["s:/srv/app/data@3"]);
        Swarm::new().check(services, &["s:/srv/app/data@1"]);
    }
    let nested = format!("{FILES}, sub: {{image: i, volumes: ['./data/new:/d', 'v:/v']}}");
    Swarm::new().has(3, DATA).check(&nested, &["s:/srv/app/data/new@3", "s:/srv/app/data@3", "s_v@3"]);
    Swarm::new().check("a: {image: i, volumes: ['/run/media/disk:/d']}", &["s:/run/media/disk@1"]);
}

#[test]
fn paths_of_the_system_and_shared_ones_get_no_claim() {
    let remote = Found { kind: SourceKind::Remote, ..Found::default() };
    for (mut swarm, rest, is_tied) in [
        (Swarm::new(), "volumes: ['/var/run/docker.sock:/s', '/etc/localtime:/t:ro']", false),
        (Swarm::new(), "volumes: ['./data:/d'], deploy: {labels: {skep.volumes.shared: /d}}", false),
        (Swarm::new(), "volumes: ['./data:/d'], deploy: {mode: global}", false),
        (Swarm::new().with(1, DATA, remote), "volumes: ['./data:/d']", false),
        (Swarm::new(), "volumes: ['/:/host', '/etc/ssl/certs:/c:ro']", true),
        (Swarm::new(), "ports: ['127.0.0.1:80:80']", true),
        (Swarm::new(), "network_mode: host", true),
    ] {
        swarm.check(&format!("a: {{image: i, {rest}}}"), &[]);
        assert_eq!(
            swarm.constraints(),
            is_tied.then(|| format!("node.id=={}", NodeId(1))).into_iter().collect::<Vec<_>>(),
            "{rest}"
        );
    }
}

#[test]
fn a_path_that_only_the_client_has_is_refused() {
    for mut swarm in [Swarm::new(), Swarm::new().with(1, DATA, empty())] {
        swarm.facts.own_paths.insert("/srv/app/data".to_owned());
        swarm.check_refused(FILES, "this machine has /srv/app/data, and the node n1 does not (copy it");
    }
}

#[test]
fn claims_constraints_and_devices_are_checked_together() {
    let moved = format!("db: {{image: i, volumes: ['v:/v'], {ON_N2}}}");
    let why =
        "it must run on n1 for volume s_v, but n1 does not meet the constraint node.hostname==n2 (move the data first";
    Swarm::new().claimed(1, "s_v").running(DB, &[1]).check_refused(&moved, why);
    let mut swarm = Swarm::new().claimed(1, "s_v").running(&moved, &[]);
    swarm.check(&moved, &[]);
    assert!(swarm.warnings.contains("does not meet the constraint"), "{}", swarm.warnings);

    let both = "db: {image: i, volumes: ['v:/v', './data:/d']}";
    Swarm::new().has(1, DATA).has(2, "s_v").check_refused(both, "/srv/app/data is on n1 and volume s_v on n2");
    let stick = format!("{DB}, z: {{image: i, volumes: ['v:/v'], devices: [/dev/stick]}}");
    Swarm::new().has(3, "/dev/stick").check(&stick, &["s_v@3"]);
    Swarm::new().has(3, "/dev/stick").has(1, "s_v").check_refused(&stick, "n1 lacks the device /dev/stick");
}

#[test]
fn a_claim_takes_the_place_of_the_constraint_that_an_earlier_deploy_has_added() {
    let tied = |rest: &str| {
        let placement = format!("placement: {{constraints: ['node.id=={}']}}", NodeId(2));
        format!("app: {{image: i, volumes: ['./data:/d'], deploy: {{{placement}, {rest}}}}}")
    };
    let mut swarm = Swarm::new().has(1, DATA).has(2, DATA).running(&tied(""), &[]);
    swarm.check(FILES, &["s:/srv/app/data@2"]);
    assert_eq!(swarm.constraints(), [""; 0]);

    // With a claim it would stop first.
    let order = "update_config: {order: start-first}";
    let mut swarm = Swarm::new().has(2, DATA).running(&tied(order), &[2]);
    swarm.check(&format!("app: {{image: i, volumes: ['./data:/d'], deploy: {{{order}}}}}"), &[]);
    assert_eq!(swarm.constraints(), [format!("node.id=={}", NodeId(2))]);

    let spread =
        "app: {image: i, volumes: ['./data:/d'], deploy: {replicas: 2, placement: {constraints: [node.role==worker]}}}";
    Swarm::new().running(spread, &[1, 2]).check(spread, &[]);
}

#[test]
fn an_images_volume_is_named_for_a_new_service_and_brings_composes_data_along() {
    let mut swarm = Swarm::new();
    swarm.survey(2).image_volumes.insert("i".to_owned(), ["/v", "/v/data/", "/tmp"].map(str::to_owned).into());
    let service = "db".to_owned();
    let target = "/v/data".to_owned();
    swarm.survey(2).anonymous.push(AnonymousVolume { service, slot: 1, target, ..AnonymousVolume::default() });
    let plan = swarm.plan(DB);
    let name = &plan.adoptions[0].1.name;
    assert!(name.starts_with("s_db.1-") && plan.adoptions[0].0 == NodeId(2), "{name}");
    assert_eq!(outlooks(&plan), ["s_v n2 will be empty".to_owned(), format!("{name} n2 found in an anonymous volume")]);

    // The name stays, also when no node tells of the image.
    let spec = swarm.stack.take().unwrap().services.remove(0).spec;
    let mut later = Swarm::new();
    later.services.push(Service { spec: spec.clone(), ..Service::default() });
    assert!(!later.plan(DB).is_notable);
    assert_eq!(later.stack.unwrap().services[0].spec, spec);

    // The image could not be read when this service was deployed.
    let plan = swarm.running(DB, &[2]).plan(DB);
    assert_eq!((&plan.adoptions[0].1.name, plan.rows.len()), (name, 2));
}

#[test]
fn two_stacks_do_not_arrive_at_one_volume_unasked() {
    let shop = "a: {image: i, volumes: ['db_data:/v']}";
    let of_other = Found { project: Some("s_db".to_owned()), ..Found::default() };
    Swarm::new()
        .with(1, "s_db_data", of_other)
        .check_refused(shop, "also the name of a volume of the stack or project s_db");
    let own = Found { project: Some("s".to_owned()), ..Found::default() };
    Swarm::new().with(1, "s_db_data", own).check(shop, &["s_db_data@1"]);
}

#[test]
fn a_deploy_from_another_directory_is_shown() {
    let mut swarm = Swarm::new().claimed(1, "s_v").running(DB, &[1]);
    for (directory, is_other) in [("/srv/app", false), ("/home/me/app", true)] {
        swarm.services[0].spec.annotations.labels.insert(DIRECTORY_LABEL.to_owned(), directory.to_owned());
        assert_eq!(swarm.check(DB, &[]).is_notable, is_other);
    }
}

#[test]
fn a_project_moves_in_with_the_images_that_compose_has_run() {
    let check = |mut swarm: Swarm, pushed: &[String]| {
        swarm.survey(2).image_digests.insert("i".to_owned(), vec!["sha256:old".to_owned()]);
        let mut stack = stack(DB);
        let skep_base::types::object::Runtime::Container(container) = &mut stack.services[0].spec.task.runtime else {
            panic!()
        };
        container.image = "i:latest@sha256:new".to_owned();
        swarm.facts.asked = stack.sources(&swarm.facts.claims);
        if let Some(project) = swarm.facts.of_project(&stack, &swarm.services) {
            keep_images(&mut stack, project, &pushed.iter().cloned().collect(), &mut Warnings::default());
        }
        stack.services[0].spec.task.container().unwrap().image.clone()
    };
    assert_eq!(check(Swarm::new().has(2, "s_v"), &[]), "i:latest@sha256:old");
    // A newer image may have opened the data of a claim.
    for swarm in [Swarm::new(), Swarm::new().claimed(2, "s_v"), Swarm::new().has(2, "s_v").running(DB, &[])] {
        assert_eq!(check(swarm, &[]), "i:latest@sha256:new");
    }
    assert_eq!(check(Swarm::new().has(2, "s_v"), &["i".to_owned()]), "i:latest@sha256:new");
}

#[test]
fn a_copy_that_the_stack_does_not_use_is_named() {
    let mut swarm = Swarm::new().claimed(2, "s_v").has(1, "s_v").claimed(2, DATA);
    let service = "db".to_owned();
    let target = "/v".to_owned();
    swarm.survey(1).anonymous.push(AnonymousVolume { service, slot: 1, target, ..AnonymousVolume::default() });
    swarm.facts.own_paths.insert("/srv/app/data".to_owned());
    swarm.facts.claims.get_mut(DATA).unwrap().outdated_on.insert(NodeId(1));
    swarm.check(&format!("{DB}, {FILES}"), &[]);
    for text in
        ["n1 has other data in a volume s_v", "on n1 has an anonymous volume at /v", "/srv/app/data has moved to n2"]
    {
        assert!(swarm.warnings.contains(text), "{}", swarm.warnings);
    }
}

#[test]
fn a_renamed_volume_is_shown() {
    let mut swarm = Swarm::new().claimed(1, "s_v").running(DB, &[1]);
    assert!(!swarm.check(DB, &[]).is_notable);
    let plan = swarm.check("db: {image: i, volumes: ['w:/v']}", &[]);
    assert!(plan.is_notable && outlooks(&plan) == ["s_w any will be empty"]);
    swarm.facts.claims.clear();
    swarm.check("db: {image: i, volumes: ['w:/v']}", &[]);
    assert_eq!(swarm.warnings, "s_db: /v was s_v, and is now s_w; the data stays in s_v");
}
