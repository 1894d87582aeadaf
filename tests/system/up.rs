//! `skep up` with each builder of the machine.

use std::time::Duration;

use serde_json::{Value, json};

use crate::frame::{Host, Lan, Runtime};

#[test]
#[ignore = "starts dockerd: run scripts/check --all"]
fn up_builds_with_docker() {
    let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
    let host = lan.host_with("m", Runtime::Runc);
    host.start_engine();
    only_a_change_replaces_tasks(&host, "docker");
}

#[test]
#[ignore = "takes a minute"]
fn up_builds_with_podman() {
    let Some(lan) = Lan::start_with(&["podman"]) else { return };
    let host = lan.host("m");
    only_a_change_replaces_tasks(&host, &podman(&host));
}

#[test]
#[ignore = "starts dockerd: run scripts/check --all"]
fn docker_pushes_a_small_change_and_saves_nothing() {
    let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
    let host = lan.host_with("m", Runtime::Runc);
    host.start_engine();
    a_small_change_is_pushed(&host, "docker");
}

#[test]
#[ignore = "slow"]
fn podman_pushes_a_small_change_and_saves_nothing() {
    let Some(lan) = Lan::start_with(&["podman"]) else { return };
    let host = lan.host("m");
    a_small_change_is_pushed(&host, &podman(&host));
}

#[test]
#[ignore = "starts dockerd: run scripts/check --all"]
fn a_partly_loaded_image_gets_its_tag_only_after_the_load() {
    let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
    let host = lan.host_with("m", Runtime::Runc);
    host.start_engine();
    host.start_node(host.container_flags());
    host.write("app/compose.yaml", "services: {web: {build: ., deploy: {update_config: {monitor: 1ms}}}}");
    let start = "STOPSIGNAL SIGKILL\nCMD [\"/busybox\", \"sleep\", \"1000\"]";
    host.write("app/Dockerfile", format!("FROM scratch\nCOPY busybox /\n{start}\nCOPY version /\n"));
    host.sh("cp $(command -v busybox) app").ok();
    for version in ["1", "2"] {
        host.write("app/version", version);
        host.sh("export XDG_CACHE_HOME=$PWD/cache; cd app; skep up --build-with docker").ok();
        assert_eq!(host.skep("exec app_web /busybox cat /version").ok(), version);
    }

    let tags = host.sh("docker images --format '{{.Repository}}:{{.Tag}}' 'localhost/skep/*'").ok();
    assert_eq!(tags.lines().count(), 2, "{tags}");
    let running = host.sh("docker ps --format '{{.Image}}' --no-trunc").ok();
    let events = "docker events --since 1 --until $(date +%s.%N) --filter event=tag";
    let tagged = host.sh(&format!("{events} --format '{{{{.Actor.Attributes.name}}}}'")).ok();
    assert_eq!(tagged.lines().last(), Some(running.as_str()), "{tagged}");
}

/// Returns the path of a program that runs Podman with a store of the host's own.
fn podman(host: &Host) -> String {
    let own = format!("--root {0}/podman --runroot /run/podman --tmpdir /run/libpod", host.path().display());
    let flags = "--storage-driver vfs --cgroup-manager cgroupfs --events-backend none";
    host.write("builder", format!("#!/bin/sh\nBUILDAH_ISOLATION=chroot exec podman {own} {flags} \"$@\"\n"));
    host.sh("chmod +x builder").ok();
    host.path().join("builder").display().to_string()
}

fn a_small_change_is_pushed(host: &Host, builder: &str) {
    host.start_node("--containers builtin");
    host.write("app/compose.yaml", "services: {web: {build: ., deploy: {update_config: {monitor: 1ms}}}}");
    let start = "STOPSIGNAL SIGKILL\nCMD [\"/busybox\", \"sleep\", \"1000\"]";
    host.write("app/Dockerfile", format!("FROM scratch\nCOPY busybox large /\n{start}\nCOPY version /\n"));
    // With the file `far`, the engine cannot reach the client, as if it ran on another host.
    let far = format!("[ $1 = search -a -e {}/far ] && exit 1", host.path().display());
    let note = format!("echo $1 >>{}/verbs", host.path().display());
    // With the file `fatal`, skep is killed when it has made all its tags.
    let fatal = format!("[ $1 = push -a -e {}/fatal ] && exec kill -KILL $PPID", host.path().display());
    let record = format!("[ $1 = push ] && exec >{}/pushed", host.path().display());
    host.write("noting", format!("#!/bin/sh\n{note}\n{far}\n{fatal}\n{record}\nexec {builder} \"$@\"\n"));
    host.sh("chmod +x noting; cp $(command -v busybox) app; head -c 40M /dev/urandom >app/large").ok();

    let run = |version: &str, flags: &str| {
        host.write("app/version", version);
        let command = format!("skep up --json --build-with {}/noting {flags}", host.path().display());
        host.sh_within(LARGE_IMAGE_PATIENCE, &format!(": >verbs; export XDG_CACHE_HOME=$PWD/cache; cd app; {command}"))
    };
    // Returns the digest of the image, and the commands that have read it from the engine.
    let up = |version: &str, flags: &str| {
        let report = run(version, flags).json();
        (report["images"][0]["digest"].clone(), host.sh("sed -En '/^(push|save)$/p' verbs | sort -u").ok())
    };
    let running_version = || host.skep("exec app_web /busybox cat /version").ok();
    // Docker also pushes the image that it saves, so that the next push skips the large layer.
    assert_eq!(up("1", "").1, if builder == "docker" { "push\nsave" } else { "save" });
    let info = host.sh(&format!("{builder} info")).ok();
    let is_classic = builder == "docker" && !info.contains("io.containerd.snapshotter");
    assert_eq!((up("2", "").1, running_version()), ("push".to_owned(), "2".to_owned()));
    if is_classic {
        assert_eq!(host.sh("grep -c 'Layer already exists' pushed").ok(), "1");
    }

    // The engine has pushed this layer before, but the managers lack it.
    let (unsent_digest, _) = up("3", "--dry-run");
    let (digest, verbs) = up("3", "");
    assert_eq!((&digest, verbs.as_str(), running_version().as_str()), (&unsent_digest, "push", "3"));

    // The image has the same digest whichever way it is read.
    let (pushed_digest, verbs) = up("4", "--dry-run");
    assert!(pushed_digest.is_string() && pushed_digest != digest && verbs == "push", "{pushed_digest} {verbs}");

    host.write("fatal", "");
    run("5", "");
    assert_eq!(host.sh(&format!("rm fatal; {builder} images | grep -c up-")).ok(), "2");
    host.write("far", "");
    assert_eq!(up("4", ""), (pushed_digest, "save".to_owned()));

    // Only containerd's store pushes a large new layer without compressing it.
    host.sh("rm far").ok();
    let way = if is_classic || builder != "docker" { "save" } else { "push" };
    assert_eq!(up(&"6".repeat(4 << 20), "--dry-run").1, way);

    let images = host.sh(&format!("{builder} images --digests")).ok();
    assert!(!images.contains("127.0.0.1") && !images.contains("up-"), "{images}");
}

fn only_a_change_replaces_tasks(host: &Host, builder: &str) {
    host.start_node("--containers builtin");
    host.write("shop/compose.yaml", COMPOSE);
    host.write("shop/Dockerfile", DOCKERFILE);
    host.sh("cp $(command -v busybox) shop; echo 'exec sleep 1000' >shop/start").ok();
    let run = |directory: &str, flags: &str| {
        host.sh(&format!(
            "export XDG_CACHE_HOME=$PWD/cache; cd {directory}; skep up --build-with {builder} {flags} shop"
        ))
    };
    let up = |directory: &str, flags: &str| run(directory, &format!("--json {flags}")).json();
    let tasks = || host.skep("stack ps -q shop").ok();
    let sent = |report: &Value| report["images"][0]["sent_bytes"].as_u64().unwrap();

    let first = up("shop", "");
    let before = tasks();
    assert!(sent(&first) > 500_000, "{first}");
    assert_eq!(first["images"][0]["digest"], first["images"][1]["digest"]);
    assert_eq!((sent(&up("shop", "")), sent(&up("shop", "--no-build")), tasks()), (0, 0, before));

    host.write("shop/start", "echo second; exec sleep 1000");
    let second = up("shop", "");
    assert!((1..100_000).contains(&sent(&second)), "{second}");
    host.until_says("service logs shop_web", "second");

    // As on a new runner: other times, another directory, and no cache.
    host.sh("cp -r shop runner; touch -d 2020-01-01 runner/*; rm -r cache").ok();
    host.write("runner/compose.yaml", COMPOSE.replace("context: .", "context: ., no_cache: true"));
    let before = tasks();
    assert_eq!((sent(&up("runner", "")), tasks()), (0, before));

    host.write("shop/start", "echo out of cheese; exit 3");
    // The volume of a version that has never worked does not stand in the way of the rollback.
    host.write("shop/Dockerfile", format!("{DOCKERFILE}VOLUME /cheese"));
    // The job has completed, and the service has no route, so the deploy is not undone by itself.
    run("shop", "").refused(7, &["| out of cheese", "`skep rollback --to 2 shop`"]);
    host.skep("rollback --to 2 shop").ok();
    host.write("shop/Dockerfile", DOCKERFILE);
    up("shop", "--no-build");
    let image = &host.skep("--json service inspect shop_web").ok();
    assert!(image.contains(second["images"][0]["digest"].as_str().unwrap()), "{image}");

    host.write("shop/start", "echo second; exec sleep 1000");
    let log = run("shop", "--force-recreate 2>&1").ok();
    assert!(log.lines().count() <= 15 && !log.contains("COPY start"), "{log}");
    assert!(log.contains("shop_migrate, shop_web: built"), "{log}");
    let log = run("shop", "--verbose 2>&1").ok();
    assert!(log.contains("COPY start"), "{log}");
    host.write("shop/Dockerfile", format!("{DOCKERFILE}RUN echo no compiler; false"));
    run("shop", "").refused(1, &["no compiler", "cannot build migrate, web"]);
    run("shop", "-q").refused(1, &["no compiler", "cannot build migrate"]);
    let plan = host.sh("cd shop; skep --json stack deploy --compose --dry-run").json();
    let web = plan.as_array().unwrap().iter().find(|step| step["name"] == "shop_web").unwrap();
    assert_eq!(web["action"], json!("keep"));
}

/// The first deploy compresses, copies and unpacks 40 MiB several times. That can take a minute beside other tests.
const LARGE_IMAGE_PATIENCE: Duration = Duration::from_secs(240);

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
COPY start /
CMD ["sh", "/start"]
"#;

const COMPOSE: &str = "
services:
  migrate: {build: {context: .}, command: 'true'}
  web:
    build: {context: .}
    init: true
    deploy: {update_config: {monitor: 1s}}
    depends_on: {migrate: {condition: service_completed_successfully}}
";
