//! What the engine is asked to create.

use std::path::Path;

use serde_json::{Value, json};

use super::{launch, node};
use crate::docker::engine::Engine;
use crate::docker::networks::Plan;
use crate::docker::spec::{self, Setting, TASK_ID_LABEL};
use crate::executor::{Launch, TaskFile};
use crate::shim::{ApiTarget, Reservation};
use crate::types::object::*;

fn body(launch: &Launch, mode: &str, reservation: &Reservation) -> Value {
    let mut plan = Plan::default();
    mode.clone_into(&mut plan.mode);
    let setting = Setting { node: &node(Path::new("/data")), plan: &plan, reservation };
    spec::body(launch, launch.task.spec.container().unwrap(), &setting)
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn mount(kind: MountKind, source: &str) -> Mount {
    let (source, target) = (source.to_owned(), "/m".to_owned());
    Mount { kind, source, target, read_only: true, consistency: MountConsistency::Default }
}

#[test]
fn an_empty_spec_keeps_the_defaults_of_the_image_and_cannot_forge_a_label() {
    let labels = [(TASK_ID_LABEL.to_owned(), "other".to_owned())].into();
    let launch = launch(1, ContainerSpec { labels, ..ContainerSpec::default() });
    let body = body(&launch, "", &Reservation::default());
    let fields = Vec::from_iter(body.as_object().unwrap().keys());
    assert_eq!(fields, ["Healthcheck", "HostConfig", "Image", "Labels", "NetworkingConfig", "OpenStdin", "Tty"]);
    assert_eq!(body["Labels"][TASK_ID_LABEL], launch.task.id.to_string());
}

#[test]
fn confinement_and_limits_reach_the_host_config() {
    let privileges = Privileges {
        selinux: Some(SelinuxContext { kind: "t".to_owned(), ..SelinuxContext::default() }),
        seccomp: Some(Seccomp::Custom(b"{}".to_vec())),
        apparmor: Some(Apparmor::Disabled),
        no_new_privileges: true,
        credential_spec: None,
    };
    let hosts = words(&["::1 a b"]);
    let mut launch =
        launch(1, ContainerSpec { privileges: Some(privileges), hosts, pids_limit: 5, ..Default::default() });
    let limits = Some(ResourceLimits { nano_cpus: 7, memory_bytes: 100, pids: 0 });
    launch.task.spec.resources = Some(ResourceRequirements { limits, swap_bytes: Some(20), ..Default::default() });
    let config = &body(&launch, "", &Reservation::default())["HostConfig"];
    assert_eq!(
        config["SecurityOpt"],
        json!(["label=type:t", "seccomp={}", "apparmor=unconfined", "no-new-privileges"])
    );
    assert_eq!(config["ExtraHosts"], json!(["a:::1", "b:::1"]));
    assert_eq!(["NanoCpus", "Memory", "MemorySwap", "PidsLimit"].map(|name| config[name].clone()), [7, 100, 120, 5]);
}

#[test]
fn ports_are_bound_by_their_mode_and_not_on_the_host_network() {
    let port = |target_port, publish_mode, published_port| PortConfig {
        target_port,
        published_port,
        publish_mode,
        ..PortConfig::default()
    };
    let mut launch = launch(1, ContainerSpec::default());
    let ports = vec![port(80, PublishMode::Ingress, 8080), port(81, PublishMode::Host, 8081)];
    launch.task.endpoint =
        Some(Box::new(Endpoint { spec: EndpointSpec { ports, ..Default::default() }, ..Default::default() }));
    let reservation = Reservation { ports: vec![port(80, PublishMode::Ingress, 20_001)], ..Reservation::default() };
    let expected = json!({
        "80/tcp": [{ "HostIp": "10.0.0.1", "HostPort": "20001" }],
        "81/tcp": [{ "HostIp": "", "HostPort": "8081" }],
    });
    assert_eq!(body(&launch, "", &reservation)["HostConfig"]["PortBindings"], expected);
    assert_eq!(body(&launch, "host", &Reservation::default())["HostConfig"]["PortBindings"], Value::Null);
}

#[test]
fn files_and_the_docker_socket_are_bound_from_the_shim() {
    let tmpfs = TmpfsOptions { size_bytes: 9, mode: 0o700, options: r#"[["exec"],["uid","1"]]"#.to_owned() };
    let mounts = vec![
        mount(MountKind::Bind(BindOptions::default()), "/var/run/docker.sock"),
        mount(MountKind::Tmpfs(tmpfs), ""),
    ];
    let file = |name: &str| TaskFile {
        target: FileTarget { name: name.to_owned(), ..FileTarget::default() },
        data: Default::default(),
    };
    let launch = Launch {
        secrets: vec![file("a"), file("/etc/b")],
        configs: vec![file("c")],
        ..launch(1, ContainerSpec { mounts, ..ContainerSpec::default() })
    };
    let api = Some(ApiTarget { socket: "/data/docker.sock".into(), group: None });
    let config = &body(&launch, "", &Reservation { files: Some("/f".into()), api, ports: Vec::new() })["HostConfig"];
    let expected = [("/data/shim/docker.sock", "/m"), ("/f/0", "/run/secrets/a"), ("/f/1", "/etc/b"), ("/f/2", "/c")];
    let bind = |(source, target)| json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": true });
    assert_eq!(config["Mounts"], json!(expected.map(bind)));
    assert_eq!(config["Tmpfs"], json!({ "/m": "ro,size=9,mode=700,exec,uid=1" }));
}

#[test]
fn what_the_engine_would_ignore_is_refused() {
    let check = |kind: MountKind, api_minor| {
        let engine = Engine { socket: "/e".into(), name: "Docker".to_owned(), is_podman: false, api_minor };
        spec::check(&ContainerSpec { mounts: vec![mount(kind, "v")], ..ContainerSpec::default() }, &engine)
    };
    let subpath = MountKind::Volume(VolumeOptions { subpath: "a".to_owned(), ..VolumeOptions::default() });
    assert_eq!(
        check(subpath.clone(), 41).unwrap_err(),
        "mount /m: volume-subpath needs Engine API 1.45, and Docker has 1.41"
    );
    assert_eq!(check(subpath, 45), Ok(()));
    assert!(check(MountKind::Cluster, 45).is_err());
}

#[test]
fn a_health_check_takes_its_unset_fields_from_the_image() {
    let image =
        json!({ "Shell": ["ash", "-c"], "Healthcheck": { "Test": ["CMD-SHELL", "x"], "Timeout": 2_000_000_000 } });
    let check = |test: &[&str], timeout_ms| {
        let healthcheck = Some(HealthConfig { test: words(test), timeout_ms, ..HealthConfig::default() });
        let check = spec::health_check(&ContainerSpec { healthcheck, ..ContainerSpec::default() }, &image).unwrap();
        check.map(|check| (check.argv.join(" "), check.timeout.as_millis()))
    };
    assert_eq!(check(&[], 5), Some(("ash -c x".to_owned(), 5)));
    assert_eq!(check(&["CMD", "y"], 0), Some(("y".to_owned(), 2000)));
    assert_eq!(check(&["NONE"], 0), None);
}
