//! Plans against a swarm that is only a value.

use super::*;
use crate::stack::plan::{Existing, StoredData};
use crate::stack::step::Operation;
use crate::stack::versions::{FOLLOWED_LABEL, VERSION_OF_LABEL};
use skep_base::types::ObjectId;
use skep_base::types::object::{Endpoint, Network, PortConfig, Runtime, Service, UpdateState, UpdateStatus};
use skep_manager::allocator::{choose_ports, rival_modes};

#[derive(Default)]
struct FakeSwarm {
    existing: Existing,
    data: BTreeMap<ObjectId, Vec<u8>>,
    ids: u128,
    /// Of the last plan.
    warnings: Warnings,
}

impl FakeSwarm {
    /// Deploys a file as the stack `s`, with pruning. Returns the steps that change something.
    fn deploy(&mut self, text: &str) -> Result<Vec<String>, String> {
        self.deploy_as("s", text)
    }

    fn deploy_as(&mut self, name: &str, text: &str) -> Result<Vec<String>, String> {
        let warnings = &mut Warnings::default();
        let stack = project(&[text], &[], warnings).unwrap().stack(name, &Directory, warnings).unwrap();
        for stored in &mut self.existing.data {
            let declared = stack.spec_of(stored.kind, &stored.annotations);
            stored.is_current = declared.is_some_and(|spec| spec.data.0 == self.data[&stored.id]);
        }
        self.warnings = Warnings::default();
        let plan = DeployPlan::new(&stack, &self.existing, true, &mut self.warnings).map_err(|it| it.message)?;
        let changing = plan.steps.iter().filter(|step| step.action() != Action::Keep);
        let show = |step: &Step| format!("{} {} {}", step.action().name(), step.name, step.changes.join(","));
        let shown = changing.map(|step| show(step).trim().to_owned()).collect();
        for step in plan.steps {
            self.apply(step);
        }
        Ok(shown)
    }

    fn apply(&mut self, step: Step) {
        self.ids += 1;
        let id = step.id.unwrap_or(ObjectId(self.ids));
        let existing = &mut self.existing;
        match step.operation {
            Operation::Keep | Operation::OfLeader(_) => {}
            Operation::Relabel { set, .. } => {
                existing.data.iter_mut().find(|stored| stored.id == id).unwrap().annotations.labels.extend(set);
            }
            Operation::CreateNetwork(spec) => existing.networks.push(Network { id, spec: *spec, ..Network::default() }),
            Operation::CreateData(spec) => {
                self.data.insert(id, spec.data.0.clone());
                existing.data.push(StoredData { kind: step.kind, id, annotations: spec.annotations, is_current: true });
            }
            Operation::CreateService(definition) | Operation::UpdateService(definition) => self.write(id, *definition),
            Operation::Remove => {
                existing.services.retain(|service| service.id != id);
                existing.data.retain(|stored| stored.id != id);
            }
        }
    }

    fn write(&mut self, id: ObjectId, mut definition: ServiceDefinition) {
        let Existing { services, networks, data, .. } = &mut self.existing;
        definition.resolve_networks(&networks.iter().map(|network| (network.name().to_owned(), network.id)).collect());
        let mut spec = definition.spec;
        let Runtime::Container(container) = &mut spec.task.runtime else { panic!("a stack has only containers") };
        for config in &mut container.configs {
            config.config_id = data.iter().find(|stored| stored.annotations.name == config.config_name).unwrap().id;
        }
        let old = services.extract_if(.., |service| service.id == id).next();
        let is_free = |port: &PortConfig| {
            let mut held = services.iter().flat_map(|it| &it.endpoint).flat_map(|it| &it.ports);
            let modes = rival_modes(port.publish_mode);
            !held.any(|it| it.published_port == port.published_port && modes.contains(&it.publish_mode))
        };
        let ports = choose_ports(&spec, old.as_ref().and_then(|old| old.endpoint.as_ref()), is_free).unwrap();
        assert!(ports.iter().all(is_free), "the manager would refuse {ports:?}");
        let endpoint = Some(Endpoint { spec: spec.endpoint.clone().unwrap(), ports, ..Endpoint::default() });
        let previous_spec = old.map(|old| old.spec.into());
        services.push(Service { id, spec, previous_spec, endpoint, ..Service::default() });
    }
}

#[test]
fn a_second_deploy_changes_only_what_differs() {
    let mut swarm = FakeSwarm::default();
    assert_eq!(swarm.deploy("services: {a: {image: i}}").unwrap(), ["create s_default", "create s_a"]);
    assert_eq!(swarm.deploy("services: {a: {image: i}}").unwrap(), [""; 0]);
    let changed = swarm.deploy("services: {a: {image: i, user: u, deploy: {replicas: 2, labels: [l]}}}");
    assert_eq!(changed.unwrap(), ["update s_a replicas from 1 to 2,service_labels,user"]);
    assert_eq!(swarm.deploy("services: {a: {profiles: [off]}, b: {image: i}}").unwrap(), ["create s_b"]);
    assert_eq!(swarm.deploy("services: {b: {image: i}}").unwrap(), ["remove s_a"]);
}

#[test]
fn a_forced_update_and_a_pinned_digest_stay_and_a_paused_update_resumes() {
    let mut swarm = FakeSwarm::default();
    swarm.deploy("services: {a: {image: i}}").unwrap();
    let task = &mut swarm.existing.services[0].spec.task;
    task.force_update = 2;
    let Runtime::Container(container) = &mut task.runtime else { panic!("a stack has only containers") };
    container.image += "@sha256:0a";
    assert_eq!(swarm.deploy("services: {a: {image: i}}").unwrap(), [""; 0]);
    swarm.existing.services[0].update_status = Some(UpdateStatus { state: UpdateState::Paused, ..Default::default() });
    assert_eq!(swarm.deploy("services: {a: {image: i}}").unwrap(), ["update s_a resumes the paused update"]);
    let state = UpdateState::RollbackCompleted;
    swarm.existing.services[0].update_status = Some(UpdateStatus { state, ..Default::default() });
    assert_eq!(
        swarm.deploy("services: {a: {image: i}}").unwrap(),
        ["update s_a clears the status of the last rollback"]
    );
    assert_eq!(serde_json::json!(crate::stack::step::Change::UpdateStatus(state)), "update_status");
    assert_eq!(swarm.deploy("services: {a: {image: 'i:2'}}").unwrap(), ["update s_a image"]);
}

#[test]
fn changed_data_gets_a_version_and_old_ones_go_when_no_rollback_needs_them() {
    let mut swarm = FakeSwarm::default();
    let mut deploy = |content: &str| {
        swarm
            .deploy(&format!("services: {{a: {{image: i, configs: [c]}}}}\nconfigs: {{c: {{content: {content}}}}}"))
            .unwrap()
    };
    assert_eq!(deploy("one"), ["create s_default", "create s_c", "create s_a"]);
    assert_eq!(deploy("two"), ["create s_c.v2", "update s_a configs"]);
    assert_eq!(deploy("two"), [""; 0]);
    assert_eq!(deploy("three"), ["create s_c.v3", "update s_a configs"]);
    assert_eq!(deploy("two"), ["update s_a configs"]);
    assert_eq!(deploy("two, labels: [l]"), ["update s_c.v2 labels"]);
    assert_eq!(deploy("four"), ["create s_c.v4", "update s_a configs"]);
    assert_eq!(deploy("four"), ["remove s_c.v3"]);
}

#[test]
fn a_port_is_released_before_it_is_taken() {
    let mut swarm = FakeSwarm::default();
    swarm.deploy("services: {a: {image: i}, b: {image: i, ports: ['80:80']}}").unwrap();
    let moved = swarm.deploy("services: {a: {image: i, ports: ['80:80']}, b: {image: i}}");
    assert_eq!(moved.unwrap(), ["update s_b endpoint", "update s_a endpoint"]);
}

#[test]
fn what_the_swarm_would_refuse_is_refused_before_the_first_step() {
    let mut swarm = FakeSwarm::default();
    swarm.deploy("services: {a: {image: i}, other: {image: i, ports: ['80:80']}}").unwrap();
    swarm.existing.services[1].spec.annotations.labels.clear();
    for (text, said) in [
        ("services: {a: {image: i, deploy: {mode: global}}}", "the mode of s_a is replicated"),
        ("services: {other: {image: i}}", "another service has the name s_other"),
        ("services: {a: {image: i, ports: ['80:1']}}", "port 80 is also published by the service s_other"),
        ("services: {a: {image: i, ports: [{target: 1, published: 80, mode: host}]}}", "port 80 is also published"),
        ("services: {a: {image: host, command: x, networks: [n]}}\nnetworks: {n: {internal: true}}", "are internal"),
        ("services: {a: &a {image: i, ports: ['1:1']}, b: *a}", "port 1 is also published by the service s_a"),
        ("services: {a: {image: i, secrets: [k]}}\nsecrets: {k: {external: true}}", "external secret k does not exist"),
        ("services: {a: {image: i}}\nnetworks: {default: {external: true, name: n}}", "network n does not exist"),
        ("services: {a: {image: i}}\nnetworks: {default: {internal: true}}", "s_default exists and is not internal"),
    ] {
        let error = swarm.deploy(text).expect_err(text);
        assert!(error.starts_with("1, line ") && error.contains(said), "{error}");
    }
}

#[test]
fn a_digest_that_leaves_the_file_leaves_the_service() {
    let mut swarm = FakeSwarm::default();
    swarm.deploy(&format!("services: {{a: {{image: 'i:1@sha256:{}'}}}}", "0a".repeat(32))).unwrap();
    assert_eq!(swarm.deploy("services: {a: {image: 'i:1'}}").unwrap(), ["update s_a image"]);
}

/// A file whose service uses the config `tls`, declared with these keys.
fn using_tls(keys: &str) -> String {
    format!("services: {{a: {{image: i, configs: [c]}}}}\nconfigs: {{c: {{name: tls, {keys}}}}}")
}

#[test]
fn data_of_others_gets_no_version_and_is_not_removed_after_it_was_taken_over() {
    let mut swarm = FakeSwarm::default();
    swarm.deploy_as("m", &using_tls("content: one")).unwrap();
    swarm.existing.services.clear();
    let error = swarm.deploy(&using_tls("content: two")).unwrap_err();
    assert!(error.ends_with("the config tls exists with other data and does not belong to this stack"), "{error}");
    assert_eq!(swarm.deploy(&using_tls("content: one")).unwrap()[1], "update tls labels");
    assert!(swarm.warnings.messages()[0].contains("becomes part of this stack"));
    for content in ["two", "three", "four", "four"] {
        swarm.deploy(&using_tls(&format!("content: {content}"))).unwrap();
    }
    let names: Vec<_> = swarm.existing.data.iter().map(|it| it.annotations.name.as_str()).collect();
    assert_eq!(names, ["tls", "tls.v3", "tls.v4"]);
}

#[test]
fn a_stack_is_told_of_a_newer_version_of_its_external_data() {
    let mut swarm = FakeSwarm::default();
    swarm.deploy_as("m", &using_tls("content: one")).unwrap();
    swarm.deploy(&using_tls("external: true")).unwrap();
    assert_eq!(swarm.warnings.messages(), [""; 0]);
    swarm.deploy_as("m", &using_tls("content: two")).unwrap();
    assert_eq!(swarm.deploy(&using_tls("external: true")).unwrap(), [""; 0]);
    assert!(swarm.warnings.messages()[0].ends_with("tls has a newer version; `name: tls.v2` uses it"));
    assert_eq!(swarm.deploy(&using_tls("external: true").replace("tls", "tls.v2")).unwrap(), ["update s_a configs"]);
    assert_eq!(swarm.warnings.messages(), [""; 0]);
}

#[test]
fn external_data_follows_a_version_that_its_owner_has_made_by_hand() {
    let mut swarm = FakeSwarm::default();
    swarm.deploy_as("m", &using_tls("content: one")).unwrap();
    swarm.deploy(&using_tls("external: true")).unwrap();
    let update = |swarm: &mut FakeSwarm, number: u128, stack: &str| {
        let labels = [(VERSION_OF_LABEL, "tls"), (FOLLOWED_LABEL, "true"), (crate::stack::NAMESPACE_LABEL, stack)];
        let mut annotations = swarm.existing.data[0].annotations.clone();
        annotations.name = format!("tls.v{number}");
        annotations.labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let kind = swarm.existing.data[0].kind;
        let id = ObjectId(100 + number);
        swarm.data.insert(id, b"by hand".to_vec());
        swarm.existing.data.push(StoredData { kind, id, annotations, is_current: false });
        swarm.deploy(&using_tls("external: true")).unwrap()
    };
    assert_eq!(update(&mut swarm, 2, "m"), ["update s_a configs"]);
    assert_eq!(swarm.warnings.messages(), [""; 0]);
    assert_eq!(swarm.deploy_as("m", &using_tls("content: one")).unwrap(), [""; 0]);
    assert!(swarm.warnings.messages()[0].contains("was updated by hand"));
    swarm.deploy_as("m", &using_tls("content: three")).unwrap();
    assert_eq!(swarm.deploy(&using_tls("external: true")).unwrap(), ["update s_a configs"]);
    assert_eq!(swarm.deploy_as("m", &using_tls("content: three")).unwrap(), [""; 0]);
    assert_eq!(update(&mut swarm, 9, "stranger"), [""; 0]);
}

/// A file whose services `a`, `b` and so on have these ports.
fn publishing(ports: &[&str]) -> String {
    let services = ('a'..).zip(ports).map(|(key, ports)| format!("  {key}: {{image: i, ports: [{ports}]}}"));
    format!("services:\n{}", services.collect::<Vec<_>>().join("\n"))
}

#[test]
fn services_are_written_in_an_order_in_which_their_ports_are_free() {
    let host = "{target: 1, published: 80, mode: host}";
    let cases: [(&[&str], &[&str], &str); 6] = [
        (&[""], &["80", "'30000:80'"], "ba"),
        (&[""], &["80, '81:81'", "'30000:80'"], "ba"),
        (&["'1:1'", "'2:1'", "'3:1'"], &["'2:1'", "'3:1'", "'4:1'"], "cba"),
        (&["", host], &["'80:1'", ""], "ba"),
        (&["", "80"], &["'30000:1'", ""], "ba"),
        (&[""], &[host, host], "ab"),
    ];
    for (before, after, order) in cases {
        let mut swarm = FakeSwarm::default();
        swarm.deploy(&publishing(before)).unwrap();
        let steps = swarm.deploy(&publishing(after)).unwrap();
        let keys: String = steps.iter().map(|step| &step.split_once("s_").unwrap().1[..1]).collect();
        assert_eq!(keys, order, "{after:?}");
    }
}

#[test]
fn ports_that_no_order_frees_are_refused() {
    let cases: [(&[&str], &[&str], &str); 4] = [
        (&["'1:1'", "'2:1'"], &["'2:1'", "'1:1'"], "the service s_b has port 2, and cannot release it first"),
        (&[""], &["'80:1'", "{target: 1, published: 80, mode: host}"], "port 80 is also published by the service s_a"),
        (&["80"], &["80", "'30000:1'"], "port 30000 is also published by the service s_a"),
        (&[""], &["80, '30001:1'", "80, '30000:1'"], "s_a would be given port 30000, which the service s_b publishes"),
    ];
    for (before, after, said) in cases {
        let mut swarm = FakeSwarm::default();
        swarm.deploy(&publishing(before)).unwrap();
        let error = swarm.deploy(&publishing(after)).unwrap_err();
        assert!(error.ends_with(said), "{error}");
    }
}

#[test]
fn a_route_follows_the_versions_of_its_secret_and_moves_between_services() {
    let mut swarm = FakeSwarm::default();
    let file = |holder: &str, other: &str, users: &str| {
        format!(
            "services:\n  {holder}: {{image: i, labels: {{skep.route: 'host=a.test,port=80,auth=users'}}}}\n  {other}: {{image: i}}\n\
             secrets: {{users: {{file: {users}.htpasswd}}}}"
        )
    };
    swarm.deploy(&file("b", "a", "ann")).unwrap();
    assert_eq!(swarm.deploy(&file("b", "a", "ann")).unwrap(), [""; 0]);
    assert_eq!(swarm.deploy(&file("b", "a", "bob")).unwrap(), ["create s_users.v2", "update s_b service_labels"]);
    let labels = &swarm.existing.services.last().unwrap().spec.annotations.labels;
    assert_eq!(labels["skep.route"], "host=a.test,port=80,auth=s_users.v2");
    let moved = swarm.deploy(&file("a", "b", "eve")).unwrap();
    assert_eq!(moved, ["create s_users.v3", "update s_b service_labels", "update s_a service_labels"]);
    assert_eq!(swarm.deploy(&file("a", "b", "eve")).unwrap(), [""; 0], "a rollback needs the second version");
    assert_eq!(swarm.warnings.messages(), [""; 0]);
    let other = "services: {a: {image: i, deploy: {labels: ['skep.route=host=a.test,path=/t,port=80']}}}";
    assert!(swarm.deploy_as("t", other).unwrap_err().contains("the host a.test belongs to service s_a of stack s"));
    swarm.deploy(&file("a", "b", "eve").replace("image: i", "image: j")).unwrap();
    assert!(swarm.warnings.messages().concat().contains("s_a stops before its new tasks start"));
    assert!(
        load(&[&file("a", "b", "ann").replace("auth=users", "auth=x")]).is_err_and(|it| it.contains("not declared"))
    );
    assert!(
        load(&[&file("a", "b", "ann").replace("ann.htpasswd", "key")]).is_err_and(|it| it.contains("no NAME:HASH"))
    );
}

#[test]
fn a_protected_route_does_not_move_while_an_open_one_would_take_its_requests() {
    let mut swarm = FakeSwarm::default();
    let file = |root: &str, holder: &str| {
        let admin = "skep.route: 'host=a.test,path=/admin,port=80,allow=10.0.0.0/8'";
        format!(
            "services:\n  site: {{image: i, labels: {{skep.route: '{root}'}}}}\n  {holder}: {{image: i, labels: {{{admin}}}}}"
        )
    };
    let open = "a.test:80";
    let closed = "host=a.test,port=80,allow=10.0.0.0/8";
    let moved = |root| file(root, "new") + "\n  old: {image: i}";
    swarm.deploy(&file(open, "old")).unwrap();
    for root in [open, closed] {
        assert!(swarm.deploy(&moved(root)).unwrap_err().contains("from s_old, a.test would serve it to all"));
    }
    for text in [file(closed, "old"), moved(closed), moved(open)] {
        swarm.deploy(&text).unwrap();
    }
}
