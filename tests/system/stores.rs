//! A node finds data in both of its stores, and gives that of an anonymous volume to a named one.

use crate::frame::{Host, IMAGE, Image, Lan, Runtime, quote};

#[test]
#[ignore = "takes half a minute"]
fn a_volume_that_gets_a_name_has_the_last_write_of_its_task() {
    for has_engine in [false, true] {
        let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
        let host = host(&lan, has_engine);
        host.start_node(host.container_flags());
        // By default the node would name the volume when the task starts.
        host.skep("cluster update --pin-volumes=false").ok();
        let script = "trap 'echo last >>/data/log; exit' TERM; echo start >>/data/log; sleep 1d & wait";
        let file = |volume: &str, rest: &str| {
            format!(
                "{{services: {{db: {{image: {IMAGE}, command: [sh, -c, {script:?}], volumes: [{volume:?}]}}}}, {rest}}}"
            )
        };
        host.write("app/compose.yaml", file("/data", ""));
        host.skep("stack deploy -q --detach=false -c app/compose.yaml app").ok();
        host.until("skep exec app_db test -s /data/log");
        host.write("app/compose.yaml", file("data:/data", "volumes: {data: {}}"));
        host.sh(DEPLOY).ok();
        host.until_eq("start\nlast\nstart", || inside(&host, "cat /data/log"));
    }
}

#[test]
#[ignore = "takes a minute"]
fn the_anonymous_volume_of_a_stopped_compose_container_is_copied() {
    for (containers, stops_engine) in [("engine", false), ("builtin", false), ("builtin", true)] {
        let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
        let host = host(&lan, true);
        let labels = "-l com.docker.compose.project=app -l com.docker.compose.service=db";
        host.docker(&format!("run -d --name old --network none {labels} -v /data {IMAGE} sleep 1d")).ok();
        host.docker("exec old sh -c 'echo rows >/data/file; chown -R 7:8 /data; chmod 710 /data'").ok();
        start_node(&host, containers);
        host.write("app/compose.yaml", format!("services: {{db: {{image: {IMAGE}, {IDLE}, volumes: [/data]}}}}"));
        let refused = host.sh(DEPLOY);
        assert!(refused.code != Some(0) && refused.stderr.contains("old"), "{refused:?}");
        host.docker("stop -t 0 old").ok();
        if stops_engine {
            host.kill("engine", "TERM");
            host.sh(r#"sed -i "s|{|{\"data-root\": \"$PWD/engine\", |" /etc/docker/daemon.json"#).ok();
        }
        host.sh(DEPLOY).ok();
        assert_eq!(inside(&host, "cat /data/file; stat -c '%a %u:%g' /data; echo new >/data/file"), "rows\n710 7:8");
        assert_eq!(host.sh("cat engine/volumes/$(ls engine/volumes | grep -xE '.{64}')/_data/file").ok(), "rows");
    }
}

#[test]
#[ignore = "takes half a minute"]
fn after_a_change_of_containers_a_task_names_the_volume_in_the_other_store() {
    for (before, after) in [("engine", "builtin"), ("builtin", "engine")] {
        let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
        let host = host(&lan, true);
        start_node(&host, before);
        host.skep("cluster update --pin-volumes=false").ok();
        for (name, label) in [("pinned", "skep.volumes=pin"), ("loose", "a=b")] {
            let flags = format!("--name {name} --label {label} --mount src={name},dst=/data --stop-signal KILL");
            host.skep(&format!("service create -q {flags} --restart-delay 100ms {IMAGE} sleep 1d")).ok();
            host.skep(&format!("exec {name} touch /data/file")).ok();
        }
        host.kill("node", "TERM");
        start_node(&host, after);
        host.until_says("service why pinned", "`skep volume move pinned m`");
        host.until_says("service why loose", "`skep volume move loose m`");
        host.skep("volume move loose m").ok();
        host.until("skep exec loose ls /data/file");
    }
}

#[test]
#[ignore = "slow"]
fn the_volumes_of_an_image_that_no_node_has_are_read_from_its_registry_or_the_managers() {
    let Some((lan, image)) = Lan::start().zip(Image::busybox()) else { return };
    let host = lan.host("m");
    let image = image.with_volume("data/");
    host.start_node("--containers builtin");
    host.skep(&format!("image push -q {}", image.archive("own:1"))).ok();
    let remote = image.push(&lan, "remote:1");
    let has_volume = |name: &str, flags: &str| {
        host.write("app/compose.yaml", format!("services: {{db: {{image: '{name}', {IDLE}}}}}"));
        host.sh(&format!("cd app; skep stack deploy --compose --dry-run {flags}")).ok().contains("/data")
    };
    let never = "--resolve-image never";
    assert_eq!([has_volume("own:1", ""), has_volume(&remote, ""), has_volume(&remote, never)], [true, true, false]);
}

#[test]
#[ignore = "slow"]
fn a_node_finds_a_writer_of_an_engine_that_it_does_not_ask_and_the_volumes_of_one_that_has_stopped() {
    let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
    let host = host(&lan, true);
    let run = format!("run -d --name old --network none -v $PWD/app/up:/up -v app_data:/data {IMAGE} sleep 1d");
    let id = host.docker(&run).ok();
    host.docker("exec old touch /up/file /data/file").ok();
    let plan = |volume: &str| {
        let service = format!("{{image: {IMAGE}, {IDLE}, volumes: ['{volume}:/data']}}");
        host.write("app/compose.yaml", format!("{{services: {{db: {service}}}, volumes: {{data: {{}}}}}}"));
        host.sh(&format!("{DEPLOY} --dry-run"))
    };
    host.start_node("--containers builtin");
    plan("./up").refused(3, &[&format!("the container {id:.12} ")]);
    host.docker("stop -t 0 old").ok();
    plan("./up").ok();

    host.kill("node", "TERM");
    start_node(&host, "builtin");
    plan("data").refused(3, &["skep volume move app_data m"]);
    // Only a flag names its directory.
    host.kill("engine", "TERM");
    plan("data").refused(3, &["skep volume move app_data m"]);
}

fn host(lan: &Lan, has_engine: bool) -> Host {
    let host = lan.host_with("m", Runtime::Runc);
    if has_engine {
        host.start_engine();
    }
    host
}

/// It looks for an engine at the usual sockets, which are the host's own.
fn start_node(host: &Host, containers: &str) {
    host.spawn("node", &format!("env -u SKEP_ENGINE_SOCKET skep run --containers {containers}"));
    host.until("skep status --timeout 1s");
}

fn inside(host: &Host, script: &str) -> String {
    host.skep(&format!("exec app_db sh -ec {}", quote(script))).ok()
}

const DEPLOY: &str = "cd app; skep stack deploy -q --compose";
const IDLE: &str = "command: sleep 1d, stop_signal: KILL";
