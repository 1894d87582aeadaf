//! What a deployer may put into a spec. Each row is a part of a Compose file, and is refused, limited to the stack, or free.
//!
//! `docs/reference/security.md` summarises them.

use std::collections::BTreeMap;
use std::path::Path;

use super::*;
use skep_base::types::access::Principal;
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::pushed::{self, Blob, Version};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::WorkloadWriteRequest;
use skep_base::types::{ChangeId, Code, Kind, ObjectId, Status};
use skep_deploy::stack::{Dialect, Files, Input, Project, Source, Warnings};
use skep_manager::control::workload::decide;
use skep_manager::records;
use skep_manager::users::fields::{check_data, check_network, reaches_node};
use skep_transport::net::requests::Step;

/// Keys of the service `web`, and how the refusal goes on after `may not add`.
const GAINS_THE_NODE: &[(&str, &str)] = &[
    ("image: host, command: [id], user: nobody, network_mode: bridge", "the image host"),
    ("volumes: ['/srv:/data']", "the bind mount /srv:/data"),
    ("volumes: ['/etc:/data:ro']", "the bind mount /etc:/data"),
    ("volumes: ['./data:/data']", "the bind mount /srv/shop/data:/data"),
    (
        "volumes: ['/var/run/docker.sock:/s'], deploy: {labels: {skep.docker-socket: read-only}}",
        "the label skep.docker",
    ),
    ("volumes: ['device:/data']", "the volume shop_device:/data to service shop_web: it has a driver"),
    ("volumes: ['plugin:/data']", "the volume shop_plugin:/data to service shop_web: it has a driver"),
    ("tmpfs: ['/t:bind']", "the options of /t"),
    ("tmpfs: ['/t:dev']", "the options of /t"),
    ("tmpfs: [/proc/sys]", "the mount :/proc/sys"),
    ("volumes: ['data:/x/../dev']", "the mount shop_data:/x/../dev"),
    ("volumes: ['data:/{{.Service.Labels.to}}'], deploy: {labels: {to: x}}", "the mount shop_data:/{{"),
    ("secrets: [{source: own, target: ../../sys/x}]", "a secret at ../../sys/x"),
    ("configs: [{source: own, target: /dev/null}]", "a config at /dev/null"),
    ("privileged: true", "the label skep.privileged"),
    ("devices: [/dev/sda]", "the label skep.devices"),
    ("cap_add: [SYS_ADMIN]", "the capability CAP_SYS_ADMIN"),
    ("cap_add: [ALL]", "the capability ALL"),
    ("security_opt: ['seccomp:unconfined']", "a seccomp option"),
    ("security_opt: ['seccomp:profile.json']", "a seccomp option"),
    ("security_opt: ['apparmor:unconfined']", "an AppArmor option"),
    ("security_opt: ['label:disable']", "SELinux options"),
    ("credential_spec: {file: a.json}", "a credential spec"),
    ("network_mode: host", "the network host"),
];

const GAINS_OF_OTHERS: &[(&str, &str)] = &[
    ("sysctls: {net.ipv4.ip_forward: 1}", "the sysctl net.ipv4.ip_forward"),
    ("logging: {driver: syslog}", "the log driver syslog"),
    ("logging: {options: {path: /etc/x}}", "the log option path"),
    ("secrets: [bank_key]", "the secret bank_key"),
    ("secrets: [shop_lookalike]", "the secret shop_lookalike"),
    ("configs: [bank_key]", "the config bank_key"),
    ("volumes: ['external:/data']", "the volume shop_external:/data"),
    ("volumes: ['named:/data']", "the volume bank_data:/data"),
    ("volumes: ['db_data:/data']", "the volume shop_db_data:/data"),
    ("volumes: ['lent:/data']", "the volume shop_lent:/data"),
    ("volumes: ['by_label:/data'], deploy: {labels: {v: x}}", "the volume shop_{{.Service.Labels.v}}:/data"),
    ("networks: [bank_default]", "the network bank_default"),
    ("networks: {default: {driver_opts: {a: b}}}", "the options for the network shop_default"),
    ("ports: ['8080:80']", "the port 8080:80/tcp"),
    ("ports: [{target: 80, published: 8080, mode: host}]", "the port 8080:80/tcp in host mode"),
    ("ports: ['127.0.0.1:8080:80']", "the label skep.port-addresses"),
    ("labels: {skep.route: 'shop.test:80'}", "the label skep.route"),
    ("dns: [192.0.2.1]", "the server 192.0.2.1"),
    ("labels: {Traefik.enable: true}", "the label Traefik.enable"),
    ("labels: {com.docker.compose.project: bank}", "the label com.docker.compose.project"),
    ("deploy: {labels: {prometheus.io/scrape: true}}", "the label prometheus.io/scrape"),
    ("deploy: {labels: {skep.backup: none}}", "the label skep.backup"),
    ("deploy: {placement: {constraints: [node.role==manager]}}", "the constraint node.role==manager"),
    (
        "deploy: {resources: {reservations: {generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]}}}",
        "the resource gpu",
    ),
    ("oom_score_adj: -500", "the score -500"),
];

const FREE: &[&str] = &[
    "command: [sh], entrypoint: [env], environment: {A: '{{.Node.Hostname}}'}, user: root, working_dir: /a, init: true",
    "volumes: ['data:/data', 'by_slot:/slot', /anonymous], tmpfs: ['/t:exec,uid=1000,size=9g', /dev/shm]",
    "secrets: [own], configs: [{source: own, target: /etc/app.conf}]",
    "hostname: db, networks: {default: {aliases: [bank_web]}}, extra_hosts: ['a:192.0.2.1'], dns_search: [a.test]",
    "network_mode: bridge",
    "cap_drop: [ALL], cap_add: [CHOWN, NET_RAW], security_opt: [no-new-privileges], read_only: true",
    "sysctls: {net.core.somaxconn: 4096}, labels: {org.example.commit: abc}",
    // There are no quotas.
    "deploy: {replicas: 1000, resources: {reservations: {cpus: '64', memory: 1000g}}}",
    "deploy: {mode: global, placement: {preferences: [{spread: node.labels.zone}]}}",
    "deploy: {mode: replicated-job, labels: {skep.schedule: '* * * * *'}}",
    "ulimits: {nofile: 1000000}, shm_size: 64g, oom_score_adj: 500, stop_grace_period: 100h",
    "logging: {driver: json-file, options: {max-size: 100g}}, healthcheck: {test: 'true', interval: 1ms}",
];

const DECLARED: &str = "
networks: {bank_default: {external: true}}
secrets: {own: {file: a}, bank_key: {external: true}, shop_lookalike: {external: true}}
configs: {own: {file: a}, bank_key: {external: true}}
volumes:
  data:
  db_data:
  lent:
  device: {driver_opts: {type: none, o: bind, device: /}}
  plugin: {driver: sshfs}
  external: {external: true, name: shop_external}
  named: {name: bank_data}
  by_slot: {name: 'shop_slot-{{.Task.Slot}}'}
  by_label: {name: 'shop_{{.Service.Labels.v}}'}
";

/// The stacks `shop`, `shop_db` and `bank`, and a deployer of `shop`.
struct Swarm(World);

impl Swarm {
    fn new() -> Self {
        let mut swarm = Self(World::new(1, 1));
        swarm.0.commit(records::put(&swarm.0.state(), &deployer()).unwrap());
        swarm.deployer(network("shop_default", "shop", |_| {})).unwrap();
        swarm.admin(network("bank_default", "bank", |_| {}));
        for kind in [Kind::Secret, Kind::Config] {
            swarm.deployer(data(kind, annotations("shop_own", "shop"))).unwrap();
            swarm.admin(data(kind, annotations("bank_key", "bank")));
        }
        swarm.admin(data(Kind::Secret, annotations("shop_lookalike", "bank")));
        swarm.admin(create(&of_stack("shop_db_main", "shop_db").0));
        let lender = of_stack("bank_web", "bank").volume("shop_lent").label("skep.volumes.concurrent", "shop_lent");
        swarm.admin(create(&lender.0));
        swarm
    }

    #[track_caller]
    fn admin(&mut self, write: WorkloadWrite) {
        let confirmed = match write {
            WorkloadWrite::UpdateService { service, spec, if_version } => {
                WorkloadWrite::UpdateConfirmed { service, spec, if_version }
            }
            other => other,
        };
        self.0.try_write(confirmed).unwrap();
    }

    fn deployer(&mut self, write: WorkloadWrite) -> Result<(), Status> {
        let state = self.0.state();
        let by = Principal::User(deployer().reference());
        let request = WorkloadWriteRequest { change: ChangeId(u128::MAX), after: state.revision(), write };
        match decide::<()>(&state, &request, by, 0, self.0.wall_ms()) {
            Step::Propose(_) => self.0.try_write(request.write),
            Step::Refuse(status) | Step::RefuseIfConfirmed(status) => Err(status),
            other => panic!("{other:?}"),
        }
    }

    /// The control is that an admin can make the same write, which stays.
    #[track_caller]
    fn only_admin(&mut self, write: WorkloadWrite, words: &str) {
        self.refused(write.clone(), words);
        self.admin(write);
    }

    #[track_caller]
    fn refused(&mut self, write: WorkloadWrite, words: &str) {
        let status = self.deployer(write).expect_err(words);
        assert!(status.code == Code::PermissionDenied && status.message.contains(words), "{words}: {status:?}");
    }

    /// The service `shop_web` with these keys, as `--compose` reads them.
    fn web(&self, keys: &str) -> ServiceSpec {
        let image = if keys.starts_with("image:") { "" } else { "image: nginx, " };
        let files =
            vec![Source { name: "file".to_owned(), text: format!("services: {{web: {{{image}{keys}}}}}{DECLARED}") }];
        let environment = BTreeMap::new();
        let directory = "/srv/shop".into();
        let env_files = Vec::new();
        let profiles = Vec::new();
        let dialect = Dialect::Compose;
        let input = Input {
            files,
            env_files,
            environment,
            swarm_variables: BTreeMap::new(),
            searched_from: None,
            profiles,
            directory,
            name: None,
            dialect,
        };
        let warnings = &mut Warnings::default();
        let mut stack =
            Project::load(input, &Any, warnings).and_then(|it| it.stack("shop", &Any, warnings)).expect(keys);
        let mut spec = stack.specs_mut().next().unwrap().clone();
        let name = if keys.contains("bank_default") { "bank_default" } else { "shop_default" };
        for attachment in spec.task.networks.iter_mut().filter(|it| it.target == ObjectId(u128::MAX)) {
            attachment.target = self.0.state().by_name(Kind::Network, name).unwrap().object.id();
        }
        spec
    }
}

struct Any;

impl Files for Any {
    fn exists(&self, _: &Path) -> bool {
        false
    }

    fn source(&self, path: &Path) -> Result<Source, Status> {
        panic!("{path:?}")
    }

    fn env_file(&self, path: &Path, _: &mut Vec<String>) -> Result<Vec<String>, Status> {
        panic!("{path:?}")
    }

    fn data(&self, _: &Path, _: usize) -> Result<Vec<u8>, Status> {
        Ok(htpasswd())
    }
}

fn deployer() -> User {
    User::for_test("ci", UserRole::Deployer, &["shop"])
}

fn annotations(name: &str, stack: &str) -> Annotations {
    let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
    Annotations { name: name.to_owned(), labels, ..Annotations::default() }
}

fn of_stack(name: &str, stack: &str) -> Spec {
    Spec::replicated(name, 1).in_container().label(STACK_LABEL, stack)
}

/// With a volume as a stack's file declares it.
fn with_volume(name: &str, stack: &str, volume: &str) -> Spec {
    let options = VolumeOptions { labels: annotations("", stack).labels, ..VolumeOptions::default() };
    of_stack(name, stack).volume(volume).container(|it| it.mounts[0].kind = MountKind::Volume(options))
}

fn network(name: &str, stack: &str, change: impl FnOnce(&mut NetworkSpec)) -> WorkloadWrite {
    let mut spec = NetworkSpec { annotations: annotations(name, stack), attachable: true, ..NetworkSpec::default() };
    change(&mut spec);
    WorkloadWrite::CreateNetwork(spec.into())
}

fn htpasswd() -> Vec<u8> {
    format!("me:$5$s${}", "a".repeat(43)).into_bytes()
}

fn data(kind: Kind, annotations: Annotations) -> WorkloadWrite {
    let data = htpasswd();
    match kind {
        Kind::Secret => WorkloadWrite::CreateSecret(
            SecretSpec { annotations, data: Sensitive(data), ..SecretSpec::default() }.into(),
        ),
        _ => WorkloadWrite::CreateConfig(ConfigSpec { annotations, data, templating: None }.into()),
    }
}

fn version(original: &str, stack: &str, name: &str) -> WorkloadWrite {
    let mut annotations = annotations(name, stack);
    annotations.labels.insert("skep.stack.version-of".to_owned(), original.to_owned());
    data(Kind::Secret, annotations)
}

fn create(spec: &ServiceSpec) -> WorkloadWrite {
    WorkloadWrite::CreateService(spec.clone().into())
}

fn update(spec: &ServiceSpec) -> WorkloadWrite {
    WorkloadWrite::UpdateService { service: spec.annotations.name.clone(), spec: spec.clone().into(), if_version: None }
}

fn remove(service: &str) -> WorkloadWrite {
    WorkloadWrite::RemoveService { service: service.to_owned(), if_version: None }
}

fn roll_back() -> WorkloadWrite {
    WorkloadWrite::RollbackService { service: "shop_web".to_owned() }
}

#[test]
fn a_deployer_keeps_what_an_admin_has_given_and_neither_adds_nor_drops_it() {
    for (keys, what) in GAINS_THE_NODE.iter().chain(GAINS_OF_OTHERS) {
        let mut swarm = Swarm::new();
        let plain = swarm.web("");
        let given = swarm.web(keys);
        assert_eq!(reaches_node(&given).is_empty(), GAINS_OF_OTHERS.contains(&(*keys, *what)), "{keys}");
        swarm.refused(create(&given), &format!("the deployer ci may not add {what}"));
        swarm.deployer(create(&plain)).expect(keys);
        swarm.only_admin(update(&given), &format!("may not add {what}"));
        swarm.refused(update(&plain), "may not remove");
        swarm.refused(remove("shop_web"), "may not remove service shop_web, which has");
        // A rollback would pass over the admin's update, which is unfinished.
        swarm.admin(remove("shop_web"));
        swarm.admin(create(&given));
        swarm.deployer(update(&Spec(given).env("V=2").0)).expect(keys);
        swarm.deployer(roll_back()).expect(keys);
        swarm.admin(update(&Spec(plain).env("V=3").0));
    }
}

#[test]
fn a_deployer_adds_drops_and_removes_what_is_free() {
    let mut swarm = Swarm::new();
    for keys in FREE {
        let spec = swarm.web(keys);
        let mut plain = swarm.web("");
        plain.mode = spec.mode;
        for write in [create(&spec), update(&plain), update(&spec), remove("shop_web")] {
            swarm.deployer(write).expect(keys);
        }
        assert_eq!(reaches_node(&spec), [""; 0], "{keys}");
    }
}

#[test]
fn a_deployer_cannot_alter_what_bounds_a_given_part() {
    let socket = "volumes: ['/var/run/docker.sock:/s']";
    let by_label = "volumes: ['/srv/{{.Service.Labels.v}}:/d']";
    for (before, after, words) in [
        ("volumes: ['/srv:/d:ro']", "volumes: ['/srv:/d']", "volumes: the deployer ci may not change the bind mount"),
        (
            &format!("{socket}, deploy: {{labels: [skep.docker-socket=read-only]}}"),
            socket,
            "remove the label skep.docker-socket",
        ),
        ("volumes: ['/srv:/d'], user: app", "volumes: ['/srv:/d'], user: root", "change the user"),
        ("volumes: ['/srv:/d'], cap_drop: [ALL]", "volumes: ['/srv:/d']", "change the capabilities"),
        (
            "image: host, command: [id], network_mode: bridge, user: a",
            "image: host, command: [id], network_mode: bridge",
            "change the user",
        ),
        (
            &format!("{by_label}, deploy: {{labels: [v=a]}}"),
            &format!("{by_label}, deploy: {{labels: [v=..]}}"),
            "change the labels",
        ),
        ("networks: [bank_default]", "networks: {bank_default: {aliases: [db]}}", "change the network bank_default"),
        ("networks: [bank_default]", "networks: [bank_default], hostname: db", "add the host name db"),
        (
            "ports: ['127.0.0.1:80:80']",
            "ports: [{target: 80, published: 80, mode: host}]",
            "remove the label skep.port-addr",
        ),
        (
            "labels: {skep.route: 'host=a.test,port=80,auth=own'}",
            "labels: {skep.route: 'host=a.test,port=80,public=true'}",
            "change the label skep.route",
        ),
    ] {
        let mut swarm = Swarm::new();
        swarm.admin(create(&swarm.web(before)));
        swarm.only_admin(update(&swarm.web(after)), words);
    }
}

#[test]
fn what_no_file_can_say_is_refused_too() {
    let web = || of_stack("shop_web", "shop");
    let device = Driver { name: String::new(), options: [("device".to_owned(), "/".to_owned())].into() };
    let anonymous = MountKind::Volume(VolumeOptions { driver: Some(device), ..VolumeOptions::default() });
    let generic = Runtime::Generic { kind: "plugin".to_owned(), payload: Vec::new() };
    let host =
        NetworkAttachmentConfig { target: skep_base::types::workload::network::HOST_NETWORK_ID, ..Default::default() };
    for (spec, words) in [
        (web().with(|it| it.task.runtime = generic), "a runtime other than containers"),
        (web().with(|it| it.networks.push(host)), "the network host"),
        (
            web().volume("a").container(|it| {
                it.mounts[0].kind = anonymous;
                it.mounts[0].source = String::new();
            }),
            "it has a driver",
        ),
        (
            web().secret("shop_own").container(|it| {
                if let Some(target) = &mut it.secrets[0].target {
                    target.mode = 0o4755;
                }
            }),
            "the mode 4755",
        ),
        (web().container(|it| it.labels = annotations("", "bank").labels), "the label com.docker.stack.namespace"),
        (web().container(|it| it.registry_auth = Sensitive(b"e30=".to_vec())), "a registry login"),
        (of_stack("web", "shop"), "the names of the stack begin with shop_"),
        (of_stack("shop_db_web", "shop"), "the names of another stack begin like that"),
    ] {
        Swarm::new().only_admin(create(&spec.0), words);
    }
}

#[test]
fn a_rollback_does_not_revive_what_an_admin_has_taken_away() {
    let mut swarm = Swarm::new();
    swarm.admin(create(&swarm.web("privileged: true")));
    swarm.admin(update(&swarm.web("")));
    swarm.only_admin(roll_back(), "privileged: the deployer ci may not add");
}

#[test]
fn the_directory_of_the_project_is_free_unless_backups_depend_on_it() {
    let mut swarm = Swarm::new();
    let spec = Spec(swarm.web("volumes: ['/srv/shop/data:/d']"));
    let from = |directory| spec.clone().label("com.docker.compose.project.working_dir", directory).0;
    swarm.admin(create(&from("/builds/1")));
    swarm.deployer(update(&from("/builds/2"))).unwrap();
    swarm.only_admin(update(&from("/srv/shop")), "backups save the bind mounts below that directory");
    swarm.only_admin(update(&from("/builds/3")), "backups save the bind mounts below that directory");
}

#[test]
fn a_given_secret_follows_its_versions_and_serves_the_new_services_of_the_stack() {
    let mut swarm = Swarm::new();
    let web = of_stack("shop_web", "shop").constraint("node.role==worker");
    swarm.admin(create(&web.clone().secret("bank_key").0));
    swarm.admin(version("bank_key", "bank", "bank_key.v2"));
    swarm.deployer(update(&web.secret("bank_key.v2").0)).unwrap();
    swarm.deployer(create(&of_stack("shop_job", "shop").constraint("node.role==worker").secret("bank_key").0)).unwrap();
    swarm.deployer(remove("shop_job")).unwrap();
    swarm.deployer(version("shop_own", "shop", "shop_own.v2")).unwrap();
    swarm.only_admin(version("bank_key", "shop", "shop_key.v3"), "the label skep.stack.version-of=bank_key");
    swarm.only_admin(data(Kind::Config, annotations("proxy", "shop")), "the names of the stack begin with shop_");
}

#[test]
fn the_volume_of_a_removed_stack_stays_that_stacks() {
    for is_pinned in [true, false] {
        let mut swarm = Swarm::new();
        swarm.admin(remove("bank_web"));
        let pin = |spec: Spec| if is_pinned { spec.label("skep.volumes", "pin") } else { spec };
        swarm.admin(create(&pin(with_volume("shop_old_db", "shop_old", "shop_old_data")).0));
        swarm.deployer(create(&pin(with_volume("shop_web", "shop", "shop_data")).0)).unwrap();
        swarm.0.settle();
        for name in ["shop_old_db", "shop_web"] {
            swarm.admin(remove(name));
        }
        swarm.deployer(create(&with_volume("shop_web", "shop", "shop_data").0)).unwrap();
        swarm.only_admin(update(&with_volume("shop_web", "shop", "shop_old_data").0), "add the volume shop_old_data");
    }
}

#[test]
fn a_deployer_chooses_neither_the_subnet_nor_the_role_of_a_network() {
    let mut swarm = Swarm::new();
    let option =
        |key: &str| Some(Driver { name: "overlay".to_owned(), options: [(key.to_owned(), "1400".to_owned())].into() });
    swarm.deployer(network("shop_a", "shop", |it| it.driver = option("com.docker.network.driver.mtu"))).unwrap();
    swarm.only_admin(network("shop_b", "shop", |it| it.driver = option("other")), "the option other");
    let configs = vec![IpamConfig { subnet: "10.99.0.0/24".to_owned(), ..IpamConfig::default() }];
    let subnet = network("shop_c", "shop", |it| it.ipam = Some(Ipam { configs, ..Ipam::default() }));
    swarm.only_admin(subnet, "ipam: the deployer ci may not add the subnet 10.99.0.0/24");
    swarm.admin(WorkloadWrite::RemoveNetwork { network: "ingress".to_owned() });
    swarm.only_admin(
        network("shop_d", "shop", |it| {
            it.ingress = true;
            it.attachable = false;
        }),
        "the ingress network",
    );
}

#[test]
fn an_image_is_the_stacks_own_or_public_or_one_that_an_admin_has_given_it() {
    let digest = format!("sha256:{}", "a".repeat(64));
    // `{"username":"a","password":"b"}`
    let login =
        |it: &mut ContainerSpec| it.registry_auth = Sensitive(b"eyJ1c2VybmFtZSI6ImEiLCJwYXNzd29yZCI6ImIifQ==".to_vec());
    let running =
        |name: &str, stack: &str, image: &str| of_stack(name, stack).container(|it| it.image = image.to_owned());
    let web = |image: &str| running("shop_web", "shop", image);
    let mut swarm = Swarm::new();
    for name in ["app", "skep.alt/bank/web"] {
        let blobs = vec![Blob { digest: digest.clone(), size: 1 }];
        let version =
            Version { digest: digest.clone(), media_type: String::new(), platforms: Vec::new(), blobs, pushed_ms: 0 };
        swarm.admin(WorkloadWrite::PutImage { name: name.to_owned(), version });
    }
    swarm.admin(create(&running("bank_api", "bank", "hub.test/bank/api:1").container(login).0));
    swarm.deployer(create(&web("skep.alt/shop/web").0)).unwrap();
    for (image, words) in [
        ("app", "it is a pushed image"),
        ("skep.alt/bank/web", "it is a pushed image"),
        ("docker.io/skep.alt/bank/web", "it is a pushed image"),
        (&digest, "it is an id"),
        ("aaaa", "it is an id"),
        ("localhost/skep/web:1", "a local name"),
        ("192.0.2.1/web", "an address"),
        ("hub.test:5000/web", "a port"),
        ("hub.test/bank/api:2", "another stack pulls it with a login"),
    ] {
        swarm.only_admin(update(&web(image).0), words);
        for write in [update(&web(image).env("V=2").0), update(&web("hub.test/public:1").0)] {
            swarm.deployer(write).expect(image);
        }
    }
    swarm.admin(update(&web("hub.test/shop/web:1").container(login).0));
    swarm.deployer(update(&web("hub.test/shop/web:2").0)).unwrap();
    swarm.only_admin(update(&web("hub.test/bank/db").0), "it would be pulled with the login");
    swarm.deployer(update(&web("postgres:16").0)).unwrap();
}

#[test]
fn a_deployer_takes_no_name_that_a_guest_of_its_network_may_use() {
    let mut swarm = Swarm::new();
    let attach = |swarm: &Swarm, mut spec: Spec, network: &str, alias: &str| {
        let target = swarm.0.state().by_name(Kind::Network, network).unwrap().object.id();
        let aliases = vec![alias.to_owned()];
        spec.0.task.networks.push(NetworkAttachmentConfig { target, aliases, ..NetworkAttachmentConfig::default() });
        spec
    };
    swarm.deployer(create(&swarm.web("networks: {default: {aliases: [old.example.com]}}"))).unwrap();
    swarm.admin(create(&attach(&swarm, of_stack("bank_db", "bank"), "bank_default", "db").0));
    let guest = attach(&swarm, of_stack("bank_api", "bank"), "bank_default", "api");
    swarm.admin(create(&attach(&swarm, guest, "shop_default", "api").0));

    let new = |swarm: &Swarm, alias: &str| attach(swarm, of_stack("shop_new", "shop"), "shop_default", alias);
    for alias in ["db", "DB", "api", "bank_db", "bank_later", "smtp.example.com"] {
        swarm.refused(create(&new(&swarm, alias).0), &format!("the name {alias} on the network shop_default"));
    }
    for hostname in ["db", "{{.Service.Labels.name}}"] {
        let spec = new(&swarm, "new").container(|it| it.hostname = hostname.to_owned());
        swarm.refused(create(&spec.0), "another stack has joined the network");
    }
    swarm.deployer(create(&new(&swarm, "cache").0)).unwrap();
    swarm.deployer(remove("shop_new")).unwrap();
    swarm.deployer(update(&swarm.web("networks: {default: {aliases: [old.example.com]}}, init: true"))).unwrap();
}

#[test]
fn a_version_follows_its_original_when_another_stack_has_come_to_share_its_prefix() {
    let mut swarm = Swarm::new();
    swarm.admin(data(Kind::Secret, annotations("shop_db_password", "shop")));
    swarm.deployer(version("shop_db_password", "shop", "shop_db_password.v2")).unwrap();
    for name in ["shop_db_key", "shop_db_key.v2"] {
        swarm.refused(version("shop_db_password", "shop", name), "the names of another stack begin like that");
    }
}

#[test]
fn only_a_mounted_file_may_have_the_start_of_a_long_stacks_name() {
    let state = Swarm::new().0.state();
    let stack = "customer-portal-frontend-staging";
    let user = User::for_test("ci", UserRole::Deployer, &[stack]);
    let is_free = |kind, name: &str| {
        let name = format!("customer-portal-frontend_{name}");
        check_data(&state, &user, kind, None, &annotations(&name, stack)).is_ok()
    };
    assert!(is_free(Kind::Secret, "app.conf-0123456789ab"));
    assert!(!is_free(Kind::Secret, "password") && !is_free(Kind::Config, "app.conf-0123456789ab"));
    let annotations = annotations("customer-portal-frontend_default", stack);
    assert!(check_network(&state, &user, &NetworkSpec { annotations, ..NetworkSpec::default() }).is_err());
}

#[test]
fn a_deployer_cannot_make_a_service_reveal_the_key_of_its_certificate() {
    let mut swarm = Swarm::new();
    let in_file = swarm.web("labels: {skep.certificate.mail: mail.test}");
    assert!(in_file.annotations.labels.contains_key("skep.certificate.mail"));
    swarm.refused(create(&in_file), "the label skep.certificate.mail");

    let plain = with_volume("shop_mail", "shop", "shop_mail-data");
    let plain = plain.container(|container| container.image = pushed::of_stack("shop", "mail"));
    let mail = plain.clone().label("skep.certificate", "*.shop.test");
    swarm.only_admin(create(&mail.0), "the label skep.certificate");
    swarm.refused(update(&plain.0), "remove the label skep.certificate");
    swarm.refused(update(&plain.label("skep.certificate", "bank.test").0), "change the label skep.certificate");
    swarm.refused(remove("shop_mail"), "the label skep.certificate");

    let changes = [
        mail.clone().container(|container| container.image = "nginx".to_owned()),
        mail.clone().container(|container| container.command = vec!["cat".to_owned()]),
        mail.clone().env("LD_PRELOAD=/data/x"),
        mail.clone().secret("shop_own"),
    ];
    for changed in &changes {
        swarm.refused(update(&changed.0), "they can read the key");
    }
    swarm.refused(create(&with_volume("shop_spy", "shop", "shop_mail-data").0), "a service with a certificate");
    let digest = format!("sha256:{}", "a".repeat(64));
    let version = Version { digest, media_type: String::new(), platforms: Vec::new(), blobs: Vec::new(), pushed_ms: 0 };
    let push = WorkloadWrite::PutImage { name: pushed::of_stack("shop", "mail"), version };
    swarm.refused(push, "a service with a certificate would run it");

    swarm.deployer(update(&mail.0)).unwrap();
    swarm.deployer(update(&mail.clone().with(|spec| spec.task.force_update = 1).0)).unwrap();
    swarm.deployer(WorkloadWrite::ScaleService { service: "shop_mail".to_owned(), replicas: 0 }).unwrap();
    swarm.admin(update(&changes[2].0));
    swarm.refused(WorkloadWrite::RollbackService { service: "shop_mail".to_owned() }, "they can read the key");
}

#[test]
fn a_deployer_cannot_create_the_service_that_a_route_asks_for_its_login() {
    let mut swarm = Swarm::new();
    let route = "host=wiki.test,port=80,forward-auth=http://shop_sso/verify";
    swarm.admin(create(&of_stack("bank_wiki", "bank").label("skep.route", route).0));
    swarm.only_admin(create(&of_stack("shop_SSO", "shop").0), "a route has it as its login service");
    swarm.deployer(create(&of_stack("shop_other", "shop").0)).unwrap();
}
