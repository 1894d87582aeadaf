mod routes;

use super::*;
use crate::records;
use crate::testing::Swarm;
use skep_base::types::api::FEATURE_LEVEL;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{
    Cluster, ContainerSpec, Driver, Mount, MountKind, NetworkAttachmentConfig, Node, Placement, PortConfig, Profile,
    RootCa, Runtime, ServiceMode, VolumeOptions,
};
use skep_base::types::workload::https::route::protection::ProtectedRoute;
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::one_off::Overrides;
use skep_base::types::workload::volumes::{Claim, DIRECTORY_LABEL, STACK_LABEL};
use skep_base::types::{ClusterId, Lineage, NodeId, ObjectId, Operation, Role};

/// A swarm with the nodes `n1` and `n2`.
struct World(Swarm);

impl World {
    fn new() -> Self {
        let mut swarm = Swarm::with(State::bootstrap(Lineage(7), NodeId(1), "10.0.0.1:4242"), 0);
        let mut cluster = Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan);
        cluster.spec.annotations.name = "default".to_owned();
        cluster.feature_level = FEATURE_LEVEL;
        swarm.write(vec![Operation::Create(cluster.into())]);
        for number in [1, 2] {
            let mut node = Node::new(NodeId(number), Role::Worker);
            node.description.hostname = format!("n{number}");
            swarm.write(vec![Operation::Create(node.into())]);
        }
        Self(swarm)
    }

    /// Returns a swarm in which these services were stored without the guard, as 0.8.0 did, and have run on `n1`.
    fn upgraded(services: &[&str]) -> Self {
        let mut world = Self::new();
        for service in services {
            world.store(&put(service));
        }
        world.run_tasks();
        world
    }

    /// Returns a swarm in which these services were deployed together, and have run on `n1`.
    #[track_caller]
    fn deployed(services: &[&str]) -> Self {
        let mut world = Self::new();
        world.accept(services);
        world.run_tasks();
        world
    }

    /// Returns the words of the harms of these writes.
    fn judge(&self, writes: &[&str]) -> String {
        let writes: Vec<_> = writes.iter().map(|text| put(text)).collect();
        self.describe(&writes)
    }

    fn describe(&self, writes: &[ServiceWrite]) -> String {
        harms(&self.0.state, writes).iter().map(Harm::to_string).collect::<Vec<_>>().join("; ")
    }

    /// Judges the writes together and then one by one, as a deploy has them judged, and stores them.
    #[track_caller]
    fn accept(&mut self, writes: &[&str]) {
        let writes: Vec<_> = writes.iter().map(|text| put(text)).collect();
        assert_eq!(self.describe(&writes), "");
        self.remember(&writes);
        for write in writes.chunks(1) {
            assert_eq!(self.describe(write), "");
            self.remember(write);
            self.store(&write[0]);
        }
    }

    fn remember(&mut self, writes: &[ServiceWrite]) {
        let operations = remember_sharing(&self.0.state, writes, &|_| true);
        if !operations.is_empty() {
            self.0.write(operations);
        }
    }

    fn store(&mut self, write: &ServiceWrite) {
        let mut operations = remember_routes(&self.0.state, write);
        let operation = match (stored_service(&self.0.state, write.service()), write.spec().cloned()) {
            (Some(old), Some(spec)) => {
                Operation::Update(Service { spec, previous_spec: Some(old.spec.clone().into()), ..old.clone() }.into())
            }
            (Some(old), None) => Operation::Remove { kind: Kind::Service, id: old.id, version: None },
            (None, spec) => {
                let id = ObjectId(1000 + self.0.changes);
                Operation::Create(Service { id, spec: spec.unwrap(), ..Service::default() }.into())
            }
        };
        operations.push(operation);
        self.0.write(operations);
    }

    /// Gives each volume and path its claim on `n1`.
    fn run_tasks(&mut self) {
        let names: Vec<String> = self.0.state.services().flat_map(crate::volumes::all_names).collect();
        for name in names {
            let claim = Claim { name, node: NodeId(1), exists: true, ..Claim::default() };
            self.0.write(records::put(&self.0.state, &claim).unwrap());
        }
    }

    fn judge_run(&self, service: &str, command: &str) -> String {
        let mut overrides = Overrides::default();
        overrides.command.argv = command.split_whitespace().map(str::to_owned).collect();
        self.describe(&[ServiceWrite::Run(service.to_owned(), overrides.into())])
    }
}

/// Reads `STACK_NAME IMAGE WORD...`, `-NAME` for a removal, or `?NAME` for an orphan. A word is a mount `SOURCE:TARGET[:ro|:nfs]`, a label
/// `KEY=VALUE`, `xN` for the replicas, `pPUBLISHED->TARGET`, `@NODE`, `on-host`, `job`, `global`, `spread`, or else an argument of the command.
fn put(text: &str) -> ServiceWrite {
    if let Some(name) = text.strip_prefix('-') {
        return ServiceWrite::Remove(name.to_owned());
    }
    if let Some(name) = text.strip_prefix('?') {
        return ServiceWrite::Orphan(name.to_owned());
    }
    let mut words = text.split(' ');
    let mut spec = ServiceSpec { mode: ServiceMode::Replicated { replicas: 1 }, ..ServiceSpec::default() };
    spec.annotations.name = words.next().unwrap().to_owned();
    if let Some((stack, _)) = spec.annotations.name.split_once('_') {
        spec.annotations.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    }
    let mut container = ContainerSpec { image: words.next().unwrap().to_owned(), ..ContainerSpec::default() };
    for word in words {
        if let Some((key, value)) = word.split_once('=') {
            if key.contains('.') {
                spec.annotations.labels.insert(key.to_owned(), value.to_owned());
            } else {
                container.env.push(word.to_owned());
            }
        } else if word.contains(':') {
            container.mounts.push(mount(word));
        } else if let Some(replicas) = word.strip_prefix('x') {
            spec.mode = ServiceMode::Replicated { replicas: replicas.parse().unwrap() };
        } else if let Some((published, target)) = word.split_once("->") {
            let published_port = published[1..].parse().unwrap();
            let port = PortConfig { published_port, target_port: target.parse().unwrap(), ..PortConfig::default() };
            spec.endpoint.get_or_insert_default().ports.push(port);
        } else if let Some(node) = word.strip_prefix('@') {
            let constraints = vec![format!("node.hostname=={node}")];
            spec.task.placement = Some(Placement { constraints, ..Placement::default() });
        } else {
            match word {
                "job" => spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
                "on-host" => {
                    spec.task.networks.push(NetworkAttachmentConfig { target: HOST_NETWORK_ID, ..Default::default() })
                }
                "global" => spec.mode = ServiceMode::Global,
                "spread" => spec.task.placement = Some(Placement { max_replicas: 1, ..Placement::default() }),
                _ => container.args.push(word.to_owned()),
            }
        }
    }
    spec.task.runtime = Runtime::Container(container.into());
    ServiceWrite::Put(spec.into())
}

fn mount(word: &str) -> Mount {
    let parts: Vec<&str> = word.split(':').collect();
    let mut volume = VolumeOptions::default();
    if parts.contains(&"nfs") {
        let options = [("type", "nfs"), ("device", ":/export"), ("o", "addr=nas")];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        volume.driver = Some(Driver { name: "local".to_owned(), options });
    }
    let kind = if word.starts_with('/') { MountKind::Bind(Default::default()) } else { MountKind::Volume(volume) };
    let read_only = parts.contains(&"ro");
    Mount { kind, source: parts[0].to_owned(), target: parts[1].to_owned(), read_only, consistency: Default::default() }
}

const POSTGRES: &str = "shop_db postgres:17 data:/var/lib/postgresql/data";
const DB: &str = "shop_db timescale:2 data:/db";
const WEB: &str = "shop_web app up:/uploads";
const WORKER: &str = "shop_worker app up:/uploads work";

#[test]
fn data_that_one_task_has_had_gets_no_second_replica() {
    for (mount, data) in [("data:/db", "volume data"), ("/srv/db:/db", "/srv/db"), ("far:/db:nfs", "volume far")] {
        for name in ["shop_db", "lone"] {
            let service = format!("{name} timescale {mount}");
            let harm = format!("several replicas of {name} would write to {data}, which one task has had to itself");
            let mut world = World::deployed(&[&service]);
            assert_eq!(world.judge(&[&format!("{service} x2")]), harm);
            world.accept(&[&format!("{service} x0")]);
            assert_eq!(world.judge(&[&format!("{service} x2")]), harm);
            world.accept(&[&service]);
            world.accept(&[&format!("{service} x2 skep.volumes.concurrent=/db")]);
        }
    }
}

#[test]
fn the_data_of_a_removed_service_is_still_guarded() {
    for service in [DB, "shop_db timescale /srv/db:/db"] {
        let mut world = World::deployed(&[service]);
        world.accept(&["-shop_db"]);
        assert!(world.judge(&[&format!("{service} x2")]).starts_with("several replicas"), "{service}");
        world.accept(&[service]);
    }
}

#[test]
fn what_a_label_has_allowed_ends_with_that_label() {
    let mut world = World::deployed(&[&format!("{DB} x2 skep.volumes.concurrent=/db")]);
    world.accept(&[DB]);
    assert!(world.judge(&[&format!("{DB} x2")]).starts_with("several replicas"));
}

#[test]
fn mounts_without_common_data_meet_no_guard() {
    for mount in [
        "data:/db:ro",
        "data-{{.Task.Slot}}:/db",
        "/srv/{{.Task.ID}}:/db",
        "/var/run/docker.sock:/docker",
        "/srv/app.sock:/app.sock",
        "sockets:/var/run/postgresql",
        "data:/db skep.volumes.disposable=/db",
        "data:/db spread",
    ] {
        let service = format!("shop_db timescale {mount}");
        World::deployed(&[&service]).accept(&[&format!("{service} x3")]);
    }
    World::deployed(&[DB]).accept(&["agents_db timescale:2 data:/db global", "other_reader timescale:2 data:/db:ro"]);
    assert_ne!(World::deployed(&["db i far:/db:nfs"]).judge(&["db i far:/db:nfs x2 spread"]), "");
}

#[test]
fn a_rename_is_a_second_copy_unless_the_former_service_is_removed_first() {
    let renamed = "shop_store timescale:3 data:/db";
    let harm = "shop_store would run the same program as shop_db on volume data";
    for former in [DB.to_owned(), format!("{DB} x0"), format!("{DB} {}=true", STOPPED.key)] {
        let mut world = World::deployed(&[DB]);
        world.accept(&[&former]);
        assert_eq!(world.judge(&[renamed]), harm);
        assert_eq!(world.judge(&[renamed, "-shop_db"]), harm);
        world.accept(&["-shop_db", renamed]);
    }
    let built = World::deployed(&["shop_db shop-db@sha256:1 data:/db"]);
    assert_eq!(built.judge(&["shop_store shop-store@sha256:1 data:/db"]), harm);
}

#[test]
fn another_stack_is_refused_however_it_reaches_the_data() {
    for (own, others, data) in [
        ("data:/db", "data:/mnt", "volume data"),
        ("/srv/db:/db", "/srv//db/:/mnt", "/srv/db"),
        ("shop-far:/db:nfs", "staging-far:/mnt:nfs", "volume staging-far"),
        ("data-{{.Task.Slot}}:/db", "data-{{.Task.Slot}}:/db", "volume data-1"),
    ] {
        let mut world = World::deployed(&[&format!("shop_db timescale {own}")]);
        let newcomer = format!("staging_db other {others}");
        assert_eq!(
            world.judge(&[&newcomer]),
            format!("staging_db would write to {data}, as shop_db of another stack does")
        );
        world.accept(&[&format!("{newcomer} skep.volumes.concurrent=/mnt,/db")]);
    }
}

#[test]
fn the_same_path_on_another_node_and_a_name_for_each_service_are_other_data() {
    World::deployed(&["shop_db postgres /srv/db:/var/lib/postgresql/data"])
        .accept(&["staging_db postgres /srv/db:/var/lib/postgresql/data @n2"]);
    let mut world = World::deployed(&["a i apart:/db @n1"]);
    world.accept(&["b i apart:/db @n2"]);
    assert_eq!(world.judge(&["b i apart:/db @n1"]), "b would run the same program as a on volume apart");
    World::deployed(&["shop_db i {{.Service.Name}}:/db"]).accept(&["staging_db i {{.Service.Name}}:/db"]);
}

#[test]
fn a_worker_a_migration_and_a_tool_need_no_label() {
    let mut world = World::deployed(&[WEB, POSTGRES]);
    world.accept(&[WORKER, "shop_migrate app up:/uploads migrate job", "tool busybox up:/mnt"]);
    world.accept(&["shop_dump postgres:17 data:/var/lib/postgresql/data pg_dump -U postgres"]);
}

#[test]
fn what_is_shared_from_the_start_or_at_the_upgrade_stays_shared() {
    let replicas = format!("{WEB} x3");
    let twin = "shop_twin app up:/uploads";
    for services in [&[replicas.as_str()][..], &[WEB, WORKER], &[WEB, twin]] {
        for mut world in [World::deployed(services), World::upgraded(services)] {
            world.accept(services);
            world.accept(&[&format!("{WEB} x0")]);
            world.accept(&[WEB]);
            world.accept(&[&format!("{WEB} x5")]);
            assert_eq!(world.judge_run("shop_web", ""), "");
        }
        let mut world = World::upgraded(services);
        for service in services {
            world.accept(&[&format!("-{}", put(service).service())]);
        }
        world.accept(services);
    }
}

#[test]
fn a_service_that_0_8_0_has_scaled_to_zero_gets_its_replicas_back() {
    let replicas = format!("{WEB} x3");
    World::upgraded(&[&replicas, &format!("{WEB} x0")]).accept(&[&replicas]);
    let mut world = World::new();
    world.accept(&[&format!("{WEB} x0")]);
    world.accept(&[&replicas]);
}

#[test]
fn a_job_or_a_tool_beside_a_database_does_not_make_its_data_shared() {
    for helper in [
        "shop_init busybox data:/db chown job",
        "shop_wal busybox data:/db",
        "shop_backup restic data:/backup",
        "ops_backup restic data:/mnt",
    ] {
        for mut world in [World::deployed(&[DB, helper]), World::upgraded(&[DB, helper])] {
            assert!(world.judge(&[&format!("{DB} x2")]).starts_with("several replicas"), "{helper}");
            world.accept(&["-shop_db"]);
            world.accept(&[DB]);
        }
    }
}

#[test]
fn a_tool_that_is_added_at_the_same_path_does_not_make_the_data_shared() {
    for tool in ["look busybox data:/db", "shop_wal walg data:/db"] {
        for mut world in [World::deployed(&[DB]), World::upgraded(&[DB])] {
            world.accept(&[tool]);
            assert!(world.judge(&[&format!("{DB} x2")]).starts_with("several replicas"), "{tool}");
            world.accept(&[&format!("-{}", put(tool).service())]);
            assert!(world.judge(&[&format!("{DB} x2")]).starts_with("several replicas"), "{tool}");
        }
    }
}

#[test]
fn replicas_and_a_worker_are_accepted_one_by_one_in_either_order() {
    let replicas = format!("{WEB} x2");
    World::deployed(&[WORKER]).accept(&[&replicas]);
    World::deployed(&[&replicas]).accept(&[WORKER]);
}

#[test]
fn data_without_a_claim_stays_guarded_through_updates_at_zero_replicas() {
    let service = "lone timescale /srv/db:/db";
    let mut world = World::deployed(&[service]);
    world.accept(&[&format!("{service} x0")]);
    world.accept(&[&format!("{service} x0 A=1")]);
    assert!(world.judge(&[&format!("{service} x2")]).starts_with("several replicas"));
}

#[test]
fn servers_are_compared_by_their_files_wherever_they_may_come_to_run() {
    let world = World::deployed(&["one postgres /srv/n/data:/var/lib/postgresql/data"]);
    for second in [
        "two postgres /srv/n:/var/lib/postgresql",
        "two postgres /srv/n/data:/pg PGDATA=/pg @future",
        "two postgres /srv/n/data:/pg PGDATA=/pg gosu postgres postgres",
        "two postgres /srv/n/data:/pg PGDATA=/pg sh -c chown; exec docker-entrypoint.sh postgres",
    ] {
        assert!(world.judge(&[second]).starts_with("two would be a second database server"), "{second}");
    }
    World::deployed(&["a postgres pg:/pg PGDATA=/pg/a"])
        .accept(&["b postgres pg:/pg PGDATA=/pg/b skep.volumes.concurrent=pg"]);
}

#[test]
fn a_volume_that_a_node_has_named_is_guarded_like_any_other() {
    let target = "/var/lib/postgresql/data";
    let ServiceWrite::Put(mut spec) = put("db postgres") else { unreachable!() };
    spec.annotations.indices.insert("skep.given-volumes".to_owned(), format!("[{target:?}]"));
    let mut world = World::new();
    world.store(&ServiceWrite::Put(spec));
    world.run_tasks();

    let volume = skep_base::types::workload::volumes::given::name_in_slot("db", 1, target);
    let second = world.judge(&[&format!("pg postgres {volume}:{target}")]);
    assert_eq!(second, format!("pg would be a second database server on volume {volume}, beside db"));
    assert!(world.judge(&[&format!("db postgres other:{target}")]).contains("its data stays behind"));
    assert_eq!(world.judge_run("db", ""), "");
}

#[test]
fn a_new_service_in_the_place_of_an_orphan_is_a_rename_whatever_its_image() {
    let world = World::deployed(&[DB]);
    let harm = "shop_store would write to volume data beside shop_db, which the files no longer have";
    for renamed in ["shop_store timescale-ha data:/db", "shop_store timescale-ha data:/db x2"] {
        assert!(world.judge(&["?shop_db", renamed]).contains("volume data"), "{renamed}");
    }
    assert_eq!(world.judge(&["?shop_db", "shop_store timescale-ha data:/db"]), harm);
    assert_eq!(world.judge(&["?shop_db", "shop_backup restic data:/backup"]), "");
}

#[test]
fn a_global_service_is_a_second_server_too() {
    let global = format!("{POSTGRES} global");
    let staging = global.replace("shop_", "staging_");
    for production in [POSTGRES, &global] {
        let world = World::deployed(&[production]);
        assert!(world.judge(&[&staging]).starts_with("staging_db would be a second database server"));
        assert_ne!(world.judge_run("shop_db", ""), "");
    }
}

#[test]
fn a_path_that_leads_through_a_link_to_guarded_data_is_that_data() {
    for (image, harm) in [("postgres", "staging_db would be a second"), ("timescale", "staging_db would write to")] {
        let world = World::deployed(&[&format!("shop_db {image} /srv/pg:/var/lib/postgresql/data")]);
        let link = ServiceWrite::Link { claim: "staging:/srv/link".to_owned(), real_path: "/srv/pg".to_owned() };
        let staging = put(&format!("staging_db {image} /srv/link:/var/lib/postgresql/data"));
        assert!(world.describe(&[link, staging]).starts_with(harm), "{image}");
    }
}

#[test]
fn released_data_is_guarded_anew() {
    let mut world = World::deployed(&[&format!("{DB} x2")]);
    world.accept(&["-shop_db"]);
    world.0.write(forget_sharing(&world.0.state, "data").into_iter().collect());
    world.accept(&[DB]);
    assert_ne!(world.judge(&[&format!("{DB} x2")]), "");
}

#[test]
fn a_known_database_never_gets_a_second_server() {
    let second = "shop_db would run a second database server on volume data";
    assert_eq!(World::new().judge(&[&format!("{POSTGRES} x2")]), second);
    let world = World::deployed(&[POSTGRES]);
    assert_eq!(world.judge(&[&format!("{POSTGRES} x2 skep.volumes.concurrent=data")]), second);
    assert_eq!(
        world.judge(&["lone postgis:17 data:/var/lib/postgresql/data postgres -c"]),
        "lone would be a second database server on volume data, beside shop_db"
    );
    assert_eq!(doubled_databases(&world.0.state), []);
}

#[test]
fn a_database_that_is_doubled_already_is_reported_and_may_stay_or_shrink() {
    let doubled = format!("{POSTGRES} x2");
    let mut world = World::upgraded(&[&doubled]);
    assert_eq!(doubled_databases(&world.0.state).len(), 1);
    world.accept(&[&doubled.replace(":17", ":17.1")]);
    assert_ne!(world.judge(&[&format!("{POSTGRES} x3")]), "");
    world.accept(&[POSTGRES]);
    assert_ne!(world.judge(&[&doubled]), "");
}

#[test]
fn a_one_off_task_may_run_a_client_but_not_the_server() {
    let known = "shop_db would run a second database server on volume data";
    let unknown = "this would start the program of shop_db a second time on volume data";
    for (service, harm) in [(POSTGRES, known), (DB, unknown)] {
        let mut world = World::deployed(&[service]);
        for server in ["", "postgres", "/usr/bin/postgres -c fsync=off", "docker-entrypoint.sh postgres"] {
            assert_eq!(world.judge_run("shop_db", server), harm, "{server}");
        }
        for client in ["psql -U postgres", "postgres --version", "sh", "bash -c ls"] {
            assert_eq!(world.judge_run("shop_db", client), "", "{client}");
        }

        world.accept(&[&format!("{service} {}=true", STOPPED.key)]);
        assert_eq!(world.judge_run("shop_db", ""), "");
        let stopped = stored_service(&world.0.state, "shop_db").unwrap();
        assert!(stands_in(&world.0.state, stopped, &Overrides::default()));
    }
    assert_eq!(World::deployed(&["shop_migrate app data:/db migrate job"]).judge_run("shop_migrate", ""), "");
}

#[test]
fn the_hint_has_one_label_for_all_mounts() {
    let service = "web app a:/a b:/b c:/c skep.volumes.concurrent=c";
    let found = harms(&World::deployed(&[service]).0.state, &[put(&format!("{service} x2"))]);
    let hint = skep_base::types::workload::harm::refusal(&found).unwrap().hint;
    assert!(hint.ends_with("run `skep service update --label-add skep.volumes.concurrent='c,/a,/b' web`"), "{hint}");
}

#[test]
fn each_edit_that_leaves_pinned_data_behind_is_named() {
    let stays = "and its data stays behind in volume v on n1";
    let world = World::deployed(&["s_app i v:/d"]);
    for (mounts, harm) in [
        ("w:/d", format!("s_app gets volume w at /d, {stays}")),
        ("w:/d v:/e", format!("s_app gets volume w at /d, {stays}")),
        ("/srv/d:/d", format!("s_app gets /srv/d at /d, {stays}")),
        ("sleep", format!("s_app no longer mounts /d, {stays}")),
        ("v:/e", "s_app gets volume v on n1 at /e, and no longer at /d".to_owned()),
        ("v:/e PGDATA=/d/18", "s_app gets volume v on n1 at /e, and no longer at /d, where PGDATA points".to_owned()),
        ("v:/d v:/e", String::new()),
        ("v:/d:ro", String::new()),
        ("w:/d skep.volumes.disposable=/d", String::new()),
    ] {
        assert_eq!(world.judge(&[&format!("s_app i {mounts}")]), harm, "{mounts}");
    }
    assert_eq!(world.judge(&["s_app i", "s_other j v:/d"]), "");
}

#[test]
fn a_wider_mount_and_the_code_of_another_checkout_lose_nothing() {
    World::deployed(&["s_app i /srv/data/db:/data/db"]).accept(&["s_app i /srv/data:/data"]);
    World::deployed(&[&format!("s_app i /old:/app {DIRECTORY_LABEL}=/old")]).accept(&["s_app i /new:/app"]);
    let mut never_ran = World::new();
    never_ran.accept(&["s_app i v:/d"]);
    never_ran.accept(&["s_app i w:/d"]);
}

#[test]
fn a_confirmation_allows_a_lasting_harm_only_in_a_rollback() {
    let examples = Harm::examples();
    let covered = |consent: Consent| examples.iter().filter(|harm| consent.covers(harm)).count();
    assert_eq!([Consent::None, Consent::Change, Consent::Rollback, Consent::Undo].map(covered), [0, 4, 12, 8]);
}
