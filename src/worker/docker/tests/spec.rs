//! What the engine is asked to create.

use std::path::Path;

use serde_json::{Value, json};

use super::{launch, node};
use crate::docker::engine::{Engine, Info};
use crate::docker::networks::Plan;
use crate::docker::spec::{self, Setting};
use crate::docker::start::on_node;
use crate::docker::warnings;
use crate::executor::container::TASK_ID_LABEL;
use crate::executor::{Launch, TaskFile};
use crate::shim::{ApiTarget, Reservation};
use skep_base::types::object::*;

fn engine(name: &str, api_minor: u32) -> Engine {
    Engine { socket: "/e".into(), name: name.to_owned(), is_podman: name == "Podman", api_minor, info: Info::default() }
}

fn with_setting<T>(engine: &Engine, mode: &str, reservation: &Reservation, then: impl FnOnce(&Setting<'_>) -> T) -> T {
    let mut plan = Plan::default();
    mode.clone_into(&mut plan.mode);
    then(&Setting { node: &node(Path::new("/data")), engine, plan: &plan, reservation, seccomp_file: None })
}

fn body_for(engine: &Engine, launch: &Launch, mode: &str, reservation: &Reservation) -> Value {
    with_setting(engine, mode, reservation, |setting| {
        spec::body(launch, launch.task.spec.container().unwrap(), setting)
    })
}

fn body(launch: &Launch, mode: &str, reservation: &Reservation) -> Value {
    body_for(&engine("Docker", 41), launch, mode, reservation)
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn mount(kind: MountKind, source: &str) -> Mount {
    let source = source.to_owned();
    let target = "/m".to_owned();
    Mount { kind, source, target, read_only: true, consistency: MountConsistency::Default }
}

#[test]
fn an_empty_spec_keeps_the_defaults_of_the_image_and_cannot_forge_a_label() {
    let labels = [(TASK_ID_LABEL.to_owned(), "other".to_owned())].into();
    let launch = launch(1, ContainerSpec { labels, ..ContainerSpec::default() });
    let body = body(&launch, "", &Reservation::default());
    let fields: Vec<_> = body.as_object().unwrap().keys().collect();
    assert_eq!(
        fields,
        ["Healthcheck", "HostConfig", "Image", "Labels", "NetworkingConfig", "OpenStdin", "StopTimeout", "Tty"]
    );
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
        is_archive: false,
    };
    let launch = Launch {
        secrets: vec![file("a"), file("/etc/b")],
        configs: vec![file("c")],
        ..launch(1, ContainerSpec { mounts, ..ContainerSpec::default() })
    };
    let api =
        Some(ApiTarget::new("/data/docker.sock".into(), None, skep_base::types::workload::docker_socket::Access::Full));
    let config =
        &body(&launch, "", &Reservation { files: Some("/f".into()), api, ..Reservation::default() })["HostConfig"];
    let expected = [("/data/shim/docker.sock", "/m"), ("/f/0", "/run/secrets/a"), ("/f/1", "/etc/b"), ("/f/2", "/c")];
    let bind = |(source, target)| json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": true });
    assert_eq!(config["Mounts"], json!(expected.map(bind)));
    assert_eq!(config["Tmpfs"], json!({ "/m": "ro,size=9,mode=700,exec,uid=1" }));
}

#[test]
fn what_the_engine_would_ignore_is_refused() {
    let check = |kind: MountKind, api_minor| {
        let engine = engine("Docker", api_minor);
        spec::check(&ContainerSpec { mounts: vec![mount(kind, "v")], ..ContainerSpec::default() }, &engine)
    };
    let subpath = MountKind::Volume(VolumeOptions { subpath: "a".to_owned(), ..VolumeOptions::default() });
    assert_eq!(
        check(subpath.clone(), 41).unwrap_err().to_string(),
        "mount /m: volume-subpath needs Engine API 1.45, and Docker has 1.41"
    );
    check(subpath, 45).unwrap();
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

#[test]
fn a_mount_goes_into_binds_if_the_engine_would_ignore_its_options_in_mounts() {
    let config = |engine: Engine, kind: MountKind, source: &str| {
        let spec = ContainerSpec { mounts: vec![mount(kind, source)], ..ContainerSpec::default() };
        spec::check(&spec, &engine)
            .map(|()| body_for(&engine, &launch(1, spec), "", &Reservation::default())["HostConfig"].take())
    };
    let docker = || engine("Docker", 41);
    let podman = || engine("Podman", 41);
    let create = || MountKind::Bind(BindOptions { create_mountpoint: true, ..BindOptions::default() });
    assert_eq!(config(docker(), create(), "/s").unwrap()["Binds"], json!(["/s:/m:ro"]));
    for (engine, source) in [(engine("Docker", 42), "/s"), (docker(), "/a:b"), (docker(), "relative")] {
        assert_eq!(config(engine, create(), source).unwrap()["Mounts"][0]["BindOptions"]["CreateMountpoint"], true);
    }
    let plain = json!([{ "Type": "bind", "Source": "/s", "Target": "/m", "ReadOnly": true }]);
    assert_eq!(config(podman(), create(), "/s").unwrap()["Mounts"], plain);
    let slave = || MountKind::Bind(BindOptions { propagation: MountPropagation::Rslave, ..BindOptions::default() });
    assert_eq!(config(podman(), slave(), "/s").unwrap()["Binds"], json!(["/s:/m:ro,rslave"]));
    assert!(config(podman(), slave(), "/a:b").is_err());
    let no_copy = MountKind::Volume(VolumeOptions { no_copy: true, ..VolumeOptions::default() });
    assert_eq!(config(podman(), no_copy, "v").unwrap()["Binds"], json!(["v:/m:ro,nocopy"]));
    let driver = Some(Driver { name: "nfs".to_owned(), ..Driver::default() });
    assert!(config(podman(), MountKind::Volume(VolumeOptions { driver, ..VolumeOptions::default() }), "").is_err());
}

#[test]
fn a_secret_gets_the_selinux_label_and_the_remapped_owner_of_its_container() {
    let info = json!({ "SecurityOptions": ["name=selinux", "name=userns"], "DockerRootDir": "/d/1000.2000" });
    let engine = Engine { info: Info::parse(&info), ..engine("Docker", 41) };
    let target = FileTarget { name: "a".to_owned(), uid: "7".to_owned(), ..FileTarget::default() };
    let FileTarget { uid, gid, .. } = on_node(&target, &engine);
    assert_eq!([uid, gid], ["1007", "2000"]);
    let secrets = vec![TaskFile { target, data: Default::default(), is_archive: false }];
    let launch = Launch { secrets, ..launch(1, ContainerSpec::default()) };
    let body = body_for(&engine, &launch, "", &Reservation { files: Some("/f".into()), ..Reservation::default() });
    assert_eq!(body["HostConfig"]["Binds"], json!(["/f/0:/run/secrets/a:ro,Z"]));
    assert_eq!(Info::parse(&json!({ "DockerRootDir": "/d/20.10" })).remapped_root, None);
}

#[test]
fn each_setting_without_an_effect_is_named() {
    let ignored = |launch: &Launch, name: &str| -> Vec<String> {
        let spec = launch.task.spec.container().unwrap();
        let warn = |setting: &Setting<'_>| warnings::of_spec(&launch.task, spec, setting, false);
        let warnings = with_setting(&engine(name, 41), "host", &Reservation::default(), warn);
        warnings.iter().map(|warning| warning.split_once(" is ignored: ").unwrap().0.to_owned()).collect()
    };
    assert!(ignored(&launch(1, ContainerSpec::default()), "Podman").is_empty());
    let selinux = Some(SelinuxContext { kind: "t".to_owned(), ..SelinuxContext::default() });
    let no_copy = MountKind::Volume(VolumeOptions { no_copy: true, ..VolumeOptions::default() });
    let spec = ContainerSpec {
        healthcheck: Some(HealthConfig { retries: 1, ..HealthConfig::default() }),
        privileges: Some(Privileges { selinux, ..Privileges::default() }),
        labels: [("skep.data-dir".to_owned(), String::new())].into(),
        hosts: words(&["10.0.0.1", "10.0.0.2 db"]),
        dns: Some(DnsConfig { nameservers: words(&["ns", "::1"]), ..DnsConfig::default() }),
        mounts: vec![mount(MountKind::Tmpfs(TmpfsOptions::default()), "s"), mount(no_copy, "")],
        ..ContainerSpec::default()
    };
    let mut launch = launch(1, spec);
    launch.task.spec.resources = Some(ResourceRequirements { swap_bytes: Some(0), ..Default::default() });
    launch.task.log_driver = Some(Driver { options: [("max-file".into(), "2".into())].into(), ..Driver::default() });
    let port =
        PortConfig { target_port: 80, published_port: 81, publish_mode: PublishMode::Host, ..Default::default() };
    let endpoint = EndpointSpec { ports: vec![port], ..Default::default() };
    launch.task.endpoint = Some(Box::new(Endpoint { spec: endpoint, ..Default::default() }));
    let mut expected = vec![
        "memory-swap",
        "the health check",
        "container label skep.data-dir",
        "host 10.0.0.1",
        "dns ns",
        "published port 81",
        "the source of /m",
        "the SELinux label",
    ];
    assert_eq!(ignored(&launch, "Docker"), expected);
    expected.push("log-opt max-file");
    expected.push("volume-nocopy of /m");
    assert_eq!(ignored(&launch, "Podman"), expected);
}
