//! Which services behave as under Compose.

use super::*;
use crate::stack::existing::{SwarmProperties, adapt, runs_again};
use skep_base::types::ObjectId;
use skep_base::types::object::{Network, PublishMode, Service};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_manager::settings::{self, TaskTemplate};

const SECTIONS: &str = "volumes: {v: }\nnetworks: {n: {ipam: {config: [subnet: 172.20.0.0/24]}}}";

fn converted(services: &str) -> Stack {
    load(&[&format!("x-skep: {{compose: true}}\nservices: {{{services}}}\n{SECTIONS}")]).unwrap().0
}

/// The stack as it is deployed over `old`, and the warnings.
fn adapted(mut stack: Stack, old: Option<&Stack>, swarm: &SwarmProperties) -> Result<(Stack, String), String> {
    let service = |it: &ServiceDefinition| Service { spec: it.spec.clone(), ..Service::default() };
    let network = |it: &NetworkDefinition| {
        let spec = it.spec.clone().unwrap();
        Network { ipam: spec.ipam.clone(), spec, ..Network::default() }
    };
    let services: Vec<_> = old.iter().flat_map(|it| &it.services).map(service).collect();
    let networks: Vec<_> = old.iter().flat_map(|it| &it.networks).map(network).collect();
    let mut warnings = Warnings::default();
    adapt(&mut stack, &services, &networks, swarm, &mut warnings).map_err(|status| status.message)?;
    Ok((stack, warnings.messages().join("\n")))
}

#[track_caller]
fn deployed(services: &str, old: Option<&Stack>) -> Stack {
    adapted(converted(services), old, &SwarmProperties::default()).unwrap().0
}

fn definitions(stack: &Stack) -> String {
    let networks: Vec<_> = stack.networks.iter().map(|it| &it.spec).collect();
    format!("{:?} {networks:?}", stack.services.iter().map(|it| &it.spec).collect::<Vec<_>>())
}

const PROJECT: &str = "db: {image: a, volumes: ['v:/v'], ports: ['53:53'], networks: {n: {ipv4_address: 172.20.0.2}}}, \
                       web: {image: a, depends_on: {db: {condition: service_healthy}}}";

#[test]
fn a_new_service_behaves_as_under_compose_and_goes_on_doing_so() {
    let first = deployed(PROJECT, None);
    let [db, web] = [0, 1].map(|index| &first.services[index].spec.annotations.labels);
    assert_eq!(
        ["skep.unhealthy", "skep.dns.self", "skep.virtual-ips"].map(|key| &db[key]),
        ["keep", "true", "172.20.0.2"]
    );
    assert_eq!(web["skep.depends-on"], "s_db:ready");
    let network = first.networks.iter().find(|it| it.name == "s_n").unwrap().spec.as_ref().unwrap();
    assert_eq!(network.ipam.as_ref().unwrap().configs[0].reserved["skep.s_db"], "172.20.0.2");
    assert_eq!(definitions(&deployed(PROJECT, Some(&first))), definitions(&first));
}

#[test]
fn a_service_that_exists_gets_nothing_new() {
    let former = converted(PROJECT);
    let (stack, warnings) = adapted(converted(PROJECT), Some(&former), &SwarmProperties::default()).unwrap();
    assert_eq!(definitions(&stack), definitions(&former));
    assert!(warnings.contains("ipv4_address: has no effect"), "{warnings}");
}

#[test]
fn the_label_in_the_file_converts_a_service_in_one_deploy_and_leaves_its_ports() {
    let file = PROJECT.replacen("image: a", "image: a, deploy: {labels: {skep.unhealthy: replace}}", 1);
    let first = deployed(&file, Some(&converted(PROJECT)));
    let spec = &first.services[0].spec;
    assert_eq!(["skep.unhealthy", "skep.dns.self"].map(|key| &spec.annotations.labels[key]), ["replace", "true"]);
    assert_eq!(settings::ports(spec)[0].publish_mode, PublishMode::Ingress);
    assert_eq!(TaskTemplate::of(&deployed(&file, Some(&first)).services[0].spec), TaskTemplate::of(spec));
}

#[test]
fn only_one_task_that_is_tied_to_its_node_publishes_in_host_mode() {
    use PublishMode::{Host, Ingress};
    for (keys, mode) in [
        ("volumes: ['v:/v'], ports: ['80:80']", Host),
        ("volumes: ['./data:/v'], ports: [{target: 80, published: '80', protocol: udp}]", Host),
        ("ports: ['80:80', '127.0.0.1:81:81']", Host),
        ("ports: ['80:80']", Ingress),
        ("volumes: ['v:/v'], ports: ['80']", Ingress),
        ("volumes: ['v:/v'], ports: ['80:80'], scale: 2", Ingress),
        ("volumes: ['v:/v'], ports: [{target: 80, published: 80, mode: ingress}]", Ingress),
        ("volumes: ['v:/v'], ports: ['80:80'], deploy: {labels: {skep.proxy-protocol: v2}}", Ingress),
    ] {
        let stack = deployed(&format!("a: {{image: a, {keys}}}"), None);
        assert_eq!(settings::ports(&stack.services[0].spec)[0].publish_mode, mode, "{keys}");
    }
}

#[test]
fn an_address_that_cannot_be_given_is_refused_with_its_line() {
    let at = |name, address| format!("{name}: {{image: a, networks: {{n: {{ipv4_address: {address}}}}}}}");
    for (services, why) in [
        (at("a", "172.21.0.2"), "no address of a host in 172.20.0.0/24"),
        (at("a", "172.20.0.1"), "is the gateway"),
        ([at("a", "172.20.0.2"), at("b", "172.20.0.2")].join(", "), "the service s_a has the address"),
    ] {
        let error = adapted(converted(&services), None, &SwarmProperties::default()).map(drop).unwrap_err();
        assert!(error.contains(why) && error.contains("line 2"), "{error}");
    }
}

#[test]
fn a_long_name_is_shortened_and_its_key_stays_an_alias() {
    let key = "x".repeat(62);
    let stack = converted(&format!("{key}1: {{image: a, depends_on: [{key}2]}}, {key}2: {{image: a}}"));
    let [second, first] = [0, 1].map(|index| &stack.services[index]);
    assert_eq!(first.spec.annotations.name, format!("s_{}-2c5fa16e", &key[..52]));
    assert!(first.after.contains_key(&second.spec.annotations.name));
    assert_eq!(first.spec.task.networks[0].aliases, [format!("{key}1")]);
}

#[test]
fn the_pin_of_the_swarm_is_no_change_at_the_next_deploy() {
    let plain = || load(&["services: {a: {image: a, volumes: ['v:/v']}}\nvolumes: {v: }"]).unwrap().0;
    let pinning = SwarmProperties { defaults: ServiceDefaults { pin_volumes: true }, ..SwarmProperties::default() };
    let first = adapted(plain(), None, &pinning).unwrap().0;
    assert_eq!(first.services[0].spec.annotations.labels["skep.volumes"], "pin");
    assert_eq!(
        definitions(&adapted(plain(), Some(&first), &SwarmProperties::default()).unwrap().0),
        definitions(&first)
    );
    assert_eq!(definitions(&adapted(plain(), Some(&plain()), &pinning).unwrap().0), definitions(&plain()));
}

#[test]
fn no_service_may_wait_for_a_new_scheduled_job_unless_its_label_asks_for_a_first_run() {
    let stack = |label: &str| {
        converted(&format!(
            "a: {{image: a, depends_on: {{b: {{condition: service_completed_successfully}}}}}}, b: {{image: b, deploy: \
             {{mode: replicated-job, labels: {{skep.schedule: '0 3 * * *', {label}}}}}}}"
        ))
    };
    let swarm = SwarmProperties::default();
    let error = adapted(stack(""), None, &swarm).map(drop).unwrap_err();
    assert!(error.contains("waits for s_b, which does not run at the deploy"), "{error}");
    adapted(stack("skep.schedule.run-at-creation: 'true'"), None, &swarm).unwrap();

    let older = stack("");
    assert_eq!(definitions(&adapted(stack(""), Some(&older), &swarm).unwrap().0), definitions(&older));
}

#[test]
fn a_deploy_runs_again_what_has_ended_unless_it_is_older_or_scheduled() {
    let check = |mut stack: Stack, running, completed| {
        let service = Service { spec: stack.services.remove(0).spec, ..Service::default() };
        let tasks = Convergence::Converged;
        let update = Convergence::Converged;
        runs_again(
            &ServiceSummary::new(service, tasks, update)
                .with_running(running)
                .with_desired(1)
                .with_completed(completed)
                .with_up_to_date(running),
        )
    };
    let service = "a: {image: a}";
    let job = "a: {image: a, deploy: {mode: replicated-job}}";
    let scheduled = "a: {image: a, deploy: {mode: replicated-job, labels: {skep.schedule: '0 3 * * *'}}}";
    assert!(check(deployed(service, None), 0, 0) && check(deployed(job, None), 0, 1));
    assert!(!check(deployed(service, None), 1, 0) && !check(deployed(scheduled, None), 0, 1));
    assert!(!check(converted(service), 0, 0) && !check(converted(job), 0, 1));
}

#[test]
fn a_deploy_repeats_a_failed_job_unless_it_has_a_schedule() {
    for (labels, is_repeated) in [("", true), ("skep.schedule: '0 3 * * *'", false)] {
        let mut stack =
            deployed(&format!("a: {{image: a, deploy: {{mode: replicated-job, labels: {{{labels}}}}}}}"), None);
        let summary = ServiceSummary::new(
            Service { spec: stack.services.remove(0).spec, ..Service::default() },
            Convergence::Failed { reason: "exit code 1".to_owned(), task: None },
            Convergence::Converged,
        )
        .with_desired(1);
        assert_eq!(runs_again(&summary), is_repeated, "{labels}");
    }
}

/// Returns the label `skep.firewall` of a service with a volume and these keys.
fn firewalled(keys: &str, old: Option<&Stack>) -> (Stack, String) {
    let stack = deployed(&format!("a: {{image: a, volumes: ['v:/v'], {keys}}}"), old);
    let label = stack.services[0].spec.annotations.labels.get("skep.firewall").cloned().unwrap_or_default();
    (stack, label)
}

#[test]
fn the_firewall_applies_to_new_ports_in_host_mode() {
    for (keys, label) in [
        ("ports: ['5432:5432', '53:5353/udp']", "5432,53/udp"),
        ("ports: ['192.0.2.1:81:80', '127.0.0.1:82:80']", "81"),
        ("ports: ['80:80', {target: 81, published: 81, mode: host}]", "80,81"),
        ("ports: ['80:80'], scale: 2", ""),
        ("ports: ['80:80'], deploy: {labels: {skep.firewall: none}}", "none"),
    ] {
        let (first, found) = firewalled(keys, None);
        assert_eq!(found, label, "{keys}");
        assert_eq!(definitions(&firewalled(keys, Some(&first)).0), definitions(&first), "{keys}");
    }
}

#[test]
fn a_port_that_passes_the_firewall_goes_on_doing_so_and_a_new_one_does_not() {
    let keys = "ports: ['80:80', '127.0.0.1:81:81']";
    let (mut former, _) = firewalled(keys, None);
    former.services[0].spec.annotations.labels.remove("skep.firewall").unwrap();
    assert_eq!(definitions(&firewalled(keys, Some(&former)).0), definitions(&former));
    assert_eq!(firewalled("ports: ['80:80', '81:81', '82:82']", Some(&former)).1, "81,82");
}

#[test]
fn a_new_service_asks_its_own_networks_for_a_name_first_and_an_existing_one_keeps_its_order() {
    let file = "services: {a: {image: a, networks: [default, api]}}\nnetworks: {api: {external: true, name: app_api}}";
    let mut networks = Vec::new();
    for (id, name) in [(1, "app_api"), (2, "s_default")] {
        let mut network = Network { id: ObjectId(id), ..Network::default() };
        name.clone_into(&mut network.spec.annotations.name);
        networks.push(network);
    }
    let order = |services: &[Service]| {
        let mut stack = load(&[file]).unwrap().0;
        adapt(&mut stack, services, &networks, &SwarmProperties::default(), &mut Warnings::default()).unwrap();
        stack.services.remove(0).networks
    };
    assert_eq!(order(&[]), ["s_default", "app_api"]);
    let mut former = load(&[file]).unwrap().0.services.remove(0);
    former.resolve_networks(&networks.iter().map(|it| (it.name().to_owned(), it.id)).collect());
    assert_eq!(order(&[Service { spec: former.spec, ..Service::default() }]), ["app_api", "s_default"]);
}
