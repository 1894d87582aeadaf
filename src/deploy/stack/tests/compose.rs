//! Compose's dialect.

use super::*;
use skep_base::types::object::{MountKind, PublishMode, RestartCondition, Seccomp};
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_manager::settings;

/// `services` is the content of that key, in flow style. `rest` has other sections.
fn composed(services: &str, rest: &str) -> Result<(Stack, Vec<String>), String> {
    load(&[&format!("x-skep: {{compose: true}}\nservices: {{{services}}}\n{rest}")])
}

#[track_caller]
fn spec(keys: &str) -> ServiceSpec {
    composed(&format!("a: {{image: app, {keys}}}"), "").unwrap().0.services.remove(0).spec
}

fn own_labels(spec: &ServiceSpec) -> Vec<String> {
    let labels = spec.annotations.labels.iter().filter(|(key, _)| key.starts_with("skep.") && !key.ends_with(".wait"));
    labels.map(|(key, value)| format!("{key}={value}")).collect()
}

#[test]
fn privileges_are_granted_only_when_the_file_is_read_as_compose() {
    let keys = "privileged: true, shm_size: 1m, devices: ['/dev/a:/dev/b:r', {source: /dev/c}], tmpfs: '/t:size=1k,exec', \
                security_opt: ['no-new-privileges:true', seccomp=key]";
    let own = spec(keys);
    assert_eq!(
        own_labels(&own),
        ["skep.devices=/dev/a:/dev/b:r,/dev/c", "skep.privileged=true", "skep.shm-size=1048576"]
    );
    let container = own.task.container().unwrap();
    let privileges = container.privileges.clone().unwrap();
    assert!(privileges.no_new_privileges && privileges.seccomp == Some(Seccomp::Custom(b"hunter2".to_vec())));
    assert!(
        matches!(&container.mounts[0].kind, MountKind::Tmpfs(it) if it.size_bytes == 1024 && it.options == r#"[["exec"]]"#)
    );

    let (stack, warnings) = load(&[&format!("services: {{a: {{image: app, {keys}}}}}")]).unwrap();
    assert!(own_labels(&stack.services[0].spec).is_empty());
    assert!(warnings[0].contains("it works with --compose (5 times"), "{warnings:?}");
}

#[test]
fn a_restart_policy_takes_the_words_of_restart() {
    let condition =
        |word| spec(&format!("deploy: {{restart_policy: {{condition: '{word}'}}}}")).task.restart.unwrap().condition;
    assert_eq!(
        ["no", "always", "unless-stopped"].map(condition),
        [RestartCondition::None, RestartCondition::Any, RestartCondition::Any]
    );
}

#[test]
fn a_refusal_names_the_key_that_asks_for_something() {
    assert_eq!(spec("use_api_socket: false, gpus: []"), spec(""));
    let refusal = composed("a: {provider: {type: model}}", "").err().unwrap();
    assert!(refusal.contains("provider") && !refusal.contains("missing"), "{refusal}");
}

#[test]
fn restarts_limits_and_replicas_mean_what_they_mean_to_compose() {
    let condition = |keys| spec(keys).task.restart.unwrap().condition;
    let never = RestartCondition::None;
    let always = RestartCondition::Any;
    assert_eq!(["", "restart: 'no'", "restart: unless-stopped"].map(condition), [never, never, always]);
    let own = spec("cpus: 0.5, mem_limit: 8m, memswap_limit: 12m, pids_limit: 9, scale: 3");
    let resources = own.task.resources.clone().unwrap();
    let limits = own.task.resources.unwrap().limits.unwrap();
    assert_eq!((limits.nano_cpus, limits.memory_bytes, limits.pids), (500_000_000, 8 << 20, 9));
    assert_eq!(
        (resources.swap_bytes, own.mode),
        (Some(4 << 20), skep_base::types::object::ServiceMode::Replicated { replicas: 3 })
    );
}

#[test]
fn the_templates_of_other_programs_stay_text_and_an_empty_entrypoint_clears_the_images() {
    let own = spec(
        "entrypoint: [], environment: {A: '{{range .}}{{.Service.Name}}{{end}}', B: '{{{ \"x\" }}', C: '{{.Task.Slot}}'}",
    );
    let mut container = own.task.container().unwrap().clone();
    skep_base::template::Context::new(&Default::default(), &Default::default()).expand_spec(&mut container).unwrap();
    assert_eq!(container.env[..2], ["A={{range .}}{{.Service.Name}}{{end}}", "B={{{ \"x\" }}"]);
    assert!(!container.env[2].contains('{') && container.command == [""]);
}

#[test]
fn what_compose_keeps_across_a_new_container_or_a_cut_link_stays() {
    let own = spec("volumes: [/data]");
    assert!(own.task.container().unwrap().mounts[0].source.contains("_a.{{.Task.Slot}}-"));
    assert_eq!(["skep.volumes", "skep.disconnect.wait"].map(|key| &own.annotations.labels[key]), ["pin", "never"]);
    let refusal = composed("a: {image: app, devices: ['/dev/a:/dev/b:ro']}", "").map(drop).unwrap_err();
    assert!(refusal.contains("is no device"), "{refusal}");
}

#[test]
fn a_port_with_an_address_listens_only_there() {
    let own = spec("ports: ['127.0.0.1:81:80', '[::1]:81:80', '0.0.0.0:82:80', '[::]:82:80', '10.0.0.1::53/udp']");
    let ports: Vec<_> = settings::ports(&own).iter().map(|port| (port.published_port, port.publish_mode)).collect();
    assert_eq!(ports, [(0, PublishMode::Host), (81, PublishMode::Host), (82, PublishMode::Ingress)]);
    assert_eq!(own_labels(&own), ["skep.port-addresses=10.0.0.1:0:53/udp,127.0.0.1:81:80,[::1]:81:80"]);
    let on_host = spec("network_mode: host, ports: ['80:80']");
    assert!(settings::ports(&on_host).is_empty() && on_host.task.networks[0].target == HOST_NETWORK_ID);
}

#[test]
fn services_are_ordered_and_a_migration_becomes_a_job() {
    let (stack, _) = composed(
        "app: {image: a, links: ['db:sql'], depends_on: {migrate: {condition: service_completed_successfully}}}, \
         migrate: {image: a, depends_on: {db: {condition: service_healthy}, absent: {required: false}}}, \
         db: {image: b, container_name: pg}, z.cache: {image: c}",
        "",
    )
    .unwrap();
    let outline =
        |it: &ServiceDefinition| format!("{} {} {:?}", it.spec.annotations.name, it.spec.mode.name(), it.after);
    assert_eq!(
        stack.services.iter().map(outline).collect::<Vec<_>>(),
        [
            "s_db replicated {}",
            "s_z-cache replicated {}",
            r#"s_migrate replicated-job {"s_db": Healthy}"#,
            r#"s_app replicated {"s_db": Started, "s_migrate": Completed}"#
        ]
    );
    assert_eq!(stack.services[0].spec.task.networks[0].aliases, ["db", "pg", "sql"]);
}

#[test]
fn volumes_are_pinned_and_their_services_are_placed_together() {
    let (stack, _) = composed(
        "a: {image: a, volumes: ['v:/v']}, b: {image: b, volumes: ['v:/v', './files:/f']}, \
         c: {image: c, volumes: ['/etc/localtime:/t', 'w:/w']}, \
         d: {image: d, volumes_from: ['c:ro'], deploy: {placement: {constraints: [node.labels.a==b]}}}",
        "volumes: {v: , w: }",
    )
    .unwrap();
    let outline = |it: &ServiceDefinition| {
        assert_eq!(own_labels(&it.spec), ["skep.volumes=pin"]);
        (it.needs_one_machine(), it.spec.task.placement.as_ref().unwrap().constraints.len())
    };
    assert_eq!(stack.services.iter().map(outline).collect::<Vec<_>>(), [(false, 0), (true, 0), (false, 1), (false, 1)]);
    let bind = &stack.services[1].spec.task.container().unwrap().mounts[1];
    assert!(
        matches!(&bind.kind, MountKind::Bind(options) if options.create_mountpoint) && bind.source == "/srv/app/files"
    );
}

#[test]
fn other_files_have_their_own_directories_and_variables() {
    let (stack, _) = composed(
        "a: {extends: {file: lib/base.yml, service: base}, environment: {OWN: $DOT, SET: '', PRICE: 5$}, env_file: quoted}",
        "include: [lib/more.yml]",
    )
    .unwrap();
    let [own, included] = [0, 1].map(|index| stack.services[index].spec.task.container().unwrap().clone());
    assert_eq!(own.env, ["BASE=1", "OWN=top", "PRICE=5$", "Q=a b", "R=a b!", "SET="]);
    assert_eq!((&*own.image, &*own.mounts[0].source), ("root:latest", "/srv/app/lib/data"));
    assert_eq!(included.env, ["A=top", "B=lib"]);
}

/// The merged services of a file and its override, which have the keys of the service `a`, and the warnings.
#[track_caller]
fn overridden(first: &str, later: &str) -> (serde_json::Value, String) {
    let first = format!("x-skep: {{compose: true}}\nservices: {{a: {{image: i, {first}}}}}");
    let mut warnings = Warnings::default();
    let project = project(&[&first, &format!("services: {{a: {{{later}}}}}")], &[], &mut warnings).unwrap();
    (project.to_json()["services"]["a"].clone(), warnings.messages().concat())
}

#[test]
fn an_override_is_merged_by_composes_rules_and_tags() {
    use serde_json::json;
    for (first, later, path, expected) in [
        ("environment: [A=own]", "env_file: vars", "/environment", json!({ "A": "own", "B": "file" })),
        ("environment: [A=1, B=2]", "environment: {A: !reset null}", "/environment", json!({ "B": "2" })),
        ("environment: [A=1]", "environment: !override {B: !override 010}", "/environment", json!({ "B": "010" })),
        ("env_file: gone, user: u", "env_file: !reset [], user: !reset", "", json!({ "image": "i" })),
        ("dns: [9.9.9.9, 1.1.1.1]", "dns: [8.8.8.8, 9.9.9.9]", "/dns", json!(["9.9.9.9", "1.1.1.1", "8.8.8.8"])),
        ("volumes: ['/x:/a/']", "volumes: ['/y:/a']", "/volumes/0/source", json!("/y")),
        ("volumes: ['/x:/a/']", "volumes: ['/y:/a']", "/volumes/1", json!(null)),
        ("ports: ['8000:81']", "ports: ['8000-8010:80']", "/ports/0/published", json!(8001)),
        ("user: '${SET:-{\"a\":1}}'", "", "/user", json!("here")),
        ("command: a", "command: 'b #c && d'", "/command", json!(["b", "#c"])),
        ("env_file: gone", "profiles: [inactive]", "", json!(null)),
    ] {
        assert_eq!(
            overridden(first, later).0.pointer(path).cloned().unwrap_or_default(),
            expected,
            "{first} and {later}"
        );
    }
    assert!(overridden("dns: [1.1.1.1]", "dns: [!reset 1.1.1.1]").1.contains("put !override on the list"));
    let refusal = load(&["services: {a: {image: i, ports: !reset []}}"]).map(drop).unwrap_err();
    assert!(refusal.ends_with("the tag !reset is not supported (it works with --compose)"), "{refusal}");
}

#[test]
fn a_file_amends_an_included_service_and_an_override_changes_a_secrets_source() {
    let first = "x-skep: {compose: true}\ninclude: [lib/more.yml]\nsecrets: {s: {file: key}}\n\
                 services: {more: {user: u, environment: {B: !reset }, secrets: [s]}}";
    let (stack, _) = load(&[first, "secrets: {s: {environment: SET}}"]).unwrap();
    let container = stack.services[0].spec.task.container().unwrap();
    assert_eq!((&*container.image, &*container.user, &*container.env.concat()), ("m:latest", "u", "A=top"));
    assert_eq!(stack.data[0].spec.as_ref().unwrap().data.0, b"here");
}

#[test]
fn links_on_the_bridge_resolve_through_a_network_of_their_own() {
    let on_bridge = "image: i, network_mode: bridge";
    let services = format!("a: {{{on_bridge}}}, b: {{{on_bridge}}}, c: {{{on_bridge}, links: [a]}}");
    let (stack, _) = composed(&services, "").unwrap();
    assert_eq!(
        stack.services.iter().map(|it| it.networks.concat()).collect::<Vec<_>>(),
        ["s_bridge-links", "", "s_bridge-links"]
    );
    assert_eq!(stack.services[0].spec.task.networks[0].aliases, ["a"]);
}

#[test]
fn the_printed_file_means_the_same() {
    let file = "x-skep: {compose: true}\nservices: {a: {build: ., ports: ['127.0.0.1:81:80'], volumes: ['./a:/a'], \
                depends_on: [b], security_opt: [seccomp=key]}, b: {extends: {file: lib/base.yml, service: base}}}";
    let printed = project(&[file], &[], &mut Warnings::default()).unwrap().to_yaml();
    let specs =
        |text: &str| load(&[text]).unwrap().0.services.into_iter().map(|it| (it.spec, it.after)).collect::<Vec<_>>();
    assert_eq!(specs(&printed), specs(file));
    assert!(load(&[file]).unwrap().1.concat().contains("only `skep up` builds images"));
}

#[test]
fn what_cannot_work_is_refused_with_its_cause() {
    for (services, rest, cause) in [
        ("a: {image: a, depends_on: [b]}", "", "there is no service b"),
        ("a: {image: a, depends_on: [b]}, b: {image: b, depends_on: [a]}", "", "a circle among s_a, s_b"),
        ("a: {extends: b}, b: {extends: a}", "", "extend each other in a circle"),
        ("a: {image: a}", "include: [circle.yml]", "include each other in a circle"),
        ("a: {image: a, network_mode: 'service:b'}", "", "cannot share the network namespace"),
        ("a: {image: a, devices: [nvidia.com/gpu=all]}", "", "is no device"),
        ("a: {image: a, security_opt: [apparmor=own]}", "", "apparmor=own is not supported"),
    ] {
        let error = composed(services, rest).map(drop).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}
